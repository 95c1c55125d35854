//! Finds the tree key and the rule behind each line of a unit.
//!
//! The file is compared line by line with what the tree generates now. A line that the tree does
//! not generate is a manual edit if the file has changed since it was generated. Otherwise the tree
//! or the rendering options have changed. Lines in drop-ins are always manual.

use super::model::{Line, Section, Unit, Why};
use super::read::{Assignment, Loaded};

/// A line of a unit, with its origin.
#[derive(Clone, Debug, PartialEq)]
pub struct Explained {
    /// The section name, such as `Service`.
    pub section: String,
    /// The systemd key.
    pub key: String,
    /// The assigned value.
    pub value: String,
    /// The unit file or drop-in that contains the line.
    pub file: String,
    /// The line number in that file, from 1, or 0 if the line is missing.
    pub line: u32,
    /// The origin of the line.
    pub origin: Origin,
}

/// The origin of a line.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// The tree generates the line.
    Tree(Why),
    /// The line marks the file as generated.
    Mark,
    /// The line is in a drop-in, which woodward never generates.
    DropIn,
    /// The line was edited manually.
    Hand,
    /// The line was generated earlier, but the tree no longer generates it.
    Former,
    /// The tree generates the line, but the file does not contain it.
    Missing(Why),
}

/// The `[X-Woodward]` keys that are added when a file is written.
const MARKER_KEYS: &[&str] = &["Tree", "Path", "Hash"];

/// The tree keys of a supervisor. In a child's `[Unit]` section, they refer to the child's parent.
const SUPERVISOR_KEYS: &[&str] =
    &["auto_shutdown", "exhausted", "intensity", "order", "period", "strategy"];

/// Explains each line of a unit. `rendered` is what the tree generates now. `whole` is true if the
/// file has not been edited since it was generated.
pub fn explain(loaded: &Loaded, rendered: Option<&Unit>, whole: bool) -> Vec<Explained> {
    let mut unmatched: Vec<_> = rendered.into_iter().flat_map(|unit| &unit.lines).collect();
    let fragment = loaded.files.first().cloned().unwrap_or_default();

    let mut found = Vec::new();
    for assignment in &loaded.assignments {
        let position = unmatched.iter().position(|line| {
            line.key == assignment.key
                && line.section.to_string() == assignment.section
                && line.value == assignment.value
        });
        let origin = match position {
            _ if assignment.file.name != fragment => Origin::DropIn,
            Some(at) => Origin::Tree(attributed_reason(rendered, unmatched.remove(at))),
            None if assignment.section == "X-Woodward"
                && MARKER_KEYS.contains(&&*assignment.key) =>
            {
                Origin::Mark
            }
            None if whole => Origin::Former,
            None => Origin::Hand,
        };
        found.push(explained_line(assignment, origin));
    }

    let missing = unmatched.into_iter().map(|line| Explained {
        section: line.section.to_string(),
        key: line.key.to_owned(),
        value: line.value.clone(),
        file: fragment.clone(),
        line: 0,
        origin: Origin::Missing(attributed_reason(rendered, line)),
    });
    found.extend(missing);
    found
}

/// Returns the reason for a line. A supervisor's key in a child's `[Unit]` section is attributed to
/// the parent.
fn attributed_reason(unit: Option<&Unit>, line: &Line) -> Why {
    let mut why = line.why.clone();
    let Some((above, id)) = line.why.path.rsplit_once('/') else { return why };
    let stem = unit.and_then(|unit| unit.name.rsplit_once('.')).map_or("", |(stem, _)| stem);
    let is_child = stem.trim_end_matches('@').ends_with(id);
    if is_child && line.section == Section::Unit && SUPERVISOR_KEYS.contains(&why.key) {
        above.clone_into(&mut why.path);
    }
    why
}

fn explained_line(assignment: &Assignment, origin: Origin) -> Explained {
    Explained {
        section: assignment.section.clone(),
        key: assignment.key.clone(),
        value: assignment.value.clone(),
        file: assignment.file.name.clone(),
        line: assignment.key_at.0,
        origin,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::read::{Entry, SearchPath};
    use std::sync::Arc;

    fn rendered() -> Unit {
        let mut unit = Unit::new("t-a.service", "t/a");
        unit.set(Section::Service, "ExecStart", "/bin/true", "command", "what it runs");
        unit.set(
            Section::Service,
            "TimeoutStopSec",
            "5s",
            "shutdown",
            "asked, and killed after this time",
        );
        unit
    }

    /// Checks the origin of each line of a unit file and its drop-in.
    fn check(text: &str, drop_in: &str, whole: bool, expected: &[&str]) {
        let mut search_path = SearchPath::default();
        let at = search_path.directory("/etc");
        search_path.put(at, "t-a.service", Entry::Text(Arc::from(text.as_bytes())));
        if !drop_in.is_empty() {
            search_path.put(
                at,
                "t-a.service.d/10-x.conf",
                Entry::Text(Arc::from(drop_in.as_bytes())),
            );
        }
        let loaded = search_path.load("t-a.service").unwrap();
        let word = |explained: Explained| {
            let origin = format!("{:?}", explained.origin);
            let word =
                origin.split(|c: char| !c.is_alphabetic()).next().unwrap_or_default().to_owned();
            format!("{}={} {word}", explained.key, explained.value)
        };
        let found: Vec<String> =
            explain(&loaded, Some(&rendered()), whole).into_iter().map(word).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn each_line_is_attributed_to_the_tree_or_a_manual_change() {
        let same = format!("{}\n[X-Woodward]\nTree=t\n", rendered());
        check(
            &same,
            "",
            true,
            &["ExecStart=/bin/true Tree", "TimeoutStopSec=5s Tree", "Tree=t Mark"],
        );

        let other = same.replace("5s", "7s");
        let with = |word: &str| {
            [
                "ExecStart=/bin/true Tree",
                &format!("TimeoutStopSec=7s {word}"),
                "Tree=t Mark",
                "TimeoutStopSec=5s Missing",
            ]
            .map(str::to_owned)
        };
        check(&other, "", true, &with("Former").each_ref().map(String::as_str));
        check(&other, "", false, &with("Hand").each_ref().map(String::as_str));

        let drop_in = "[Service]\nTimeoutStopSec=9s\n";
        check(
            &same,
            drop_in,
            true,
            &[
                "ExecStart=/bin/true Tree",
                "TimeoutStopSec=5s Tree",
                "Tree=t Mark",
                "TimeoutStopSec=9s DropIn",
            ],
        );
    }
}
