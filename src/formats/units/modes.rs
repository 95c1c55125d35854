//! The mode that each supervisor has in a tree's existing units. A change of mode stops all
//! services below the supervisor, so only `--mode` makes one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use woodward_model::plan::Plan;

use super::{Error, Mode, Options, Rendering};

/// The supervisors of a tree's existing units. The default describes a tree that has none.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Modes {
    native: BTreeSet<String>,
    /// The path of each supervised unit, with its reason.
    supervised: BTreeMap<String, String>,
}

impl Modes {
    /// Reads the markers in the texts of unit files.
    pub fn of<'t>(texts: impl Iterator<Item = &'t str>) -> Modes {
        let mut modes = Modes::default();

        for text in texts {
            modes.supervised.extend(supervised_subtree(text));
            if let Some(path) = marker(text, "Path=")
                && let Some((supervisor, _)) = path.rsplit_once('/')
            {
                modes.native.insert(supervisor.to_owned());
            }
        }
        modes
    }

    /// Renders a tree with these modes as far as it can. `auto` chooses only for a new supervisor,
    /// which is supervised if `unproved` has a reason for its path.
    pub fn render(
        &self,
        plan: &Plan,
        options: &Options,
        mut unproved: BTreeMap<String, String>,
    ) -> Result<Rendering, Error> {
        unproved.retain(|path, _| !self.native.contains(path));

        super::generate_keeping(plan, options, self.supervised.clone(), &unproved)
    }

    /// Fails with the reason if a supervisor has another mode in `rendering`.
    pub fn check_kept(&self, rendering: &Rendering) -> Result<(), String> {
        for choice in &rendering.choices {
            let path = &choice.path;
            if choice.mode == Mode::Supervised && self.native.contains(path) {
                return Err(format!("cannot keep the native units of {path}: {}", choice.reason));
            }
            if choice.mode == Mode::Native && self.supervised.contains_key(path) {
                return Err(format!(
                    "cannot keep the supervised unit of {path}: it has an essential service"
                ));
            }
        }
        Ok(())
    }
}

/// Returns the path of the subtree and the reason for its mode, if `text` is that of a supervised
/// unit.
pub fn supervised_subtree(text: &str) -> Option<(String, String)> {
    if marker(text, "Mode=")? != Mode::Supervised.name() {
        return None;
    }
    let reason = marker(text, "Reason=").unwrap_or_default().replace("%%", "%");

    Some((marker(text, "Path=")?.to_owned(), reason))
}

fn marker<'t>(text: &'t str, key: &str) -> Option<&'t str> {
    text.lines().rev().find_map(|line| line.strip_prefix(key))
}
