//! What remains to be done for a tree whose files have been replaced. It lets the next command
//! finish a change that has failed or was interrupted. It is stored in `/run`, because a boot
//! starts every unit from its current file.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use woodward_formats::units::Scope;
use woodward_model::util::atomic_file;
use woodward_model::util::report::Failure;
use woodward_runtime::systemd::properties::UnitProperties;

use super::Names;
use crate::systemd::admission::trial;
use crate::systemd::installed::{UnitTexts, runtime_directory};
use crate::systemd::unit_dir::file_error;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::cli::deploy::units) struct Progress {
    #[serde(skip)]
    directory: PathBuf,
    #[serde(skip)]
    file: PathBuf,
    /// The running units that were started from another text than their files have now.
    pub(super) started_from: BTreeMap<String, Run>,
    /// Whether systemd has read the new files. Until then, it restarts a crashed unit from the old
    /// text.
    pub(super) is_loaded: bool,
    /// The units whose start has not been requested yet.
    pub(super) unstarted: Names,
    /// The one-shots that wait for a rolling restart. If that fails, they are still due, even when
    /// the next change goes back to their previous files.
    pub(super) postponed: Names,
    /// The units that have not been seen to come up.
    pub(super) unproven: Names,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Run {
    invocation: String,
    text: String,
}

impl Progress {
    pub(in crate::cli::deploy::units) fn load(scope: Scope, tree: &str) -> Progress {
        let directory = runtime_directory(scope);
        let file = directory.join(format!("{tree}.apply.json"));
        let stored: Option<Progress> =
            fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());

        Progress { directory, file, ..stored.unwrap_or_default() }
    }

    /// Notes the text of each `running` unit whose file is about to change. Returns the `old`
    /// files, corrected for the units that still run an even older text.
    pub(super) fn update(
        &mut self,
        running: &[UnitProperties],
        old: &UnitTexts,
        new: &UnitTexts,
    ) -> UnitTexts {
        let mut earlier = std::mem::take(&mut self.started_from);
        let mut texts = old.clone();

        for unit in running {
            let name = unit.get("Id");
            let invocation = unit.get("InvocationID").to_owned();
            if let Some(run) =
                earlier.remove(name).filter(|run| !self.is_loaded || run.invocation == invocation)
            {
                texts.insert(name.to_owned(), run.text);
            }

            // The files may stay as they are, if the change fails before it replaces them.
            let differs =
                |text: &&String| [old, new].iter().any(|files| text_of(files, name) != Some(*text));
            if let Some(text) = text_of(&texts, name).filter(differs) {
                self.started_from.insert(name.to_owned(), Run { invocation, text: text.clone() });
            }
        }

        self.is_loaded = false;
        texts
    }

    pub(super) fn save(&self) -> Result<(), Failure> {
        if self.started_from.is_empty() && self.unproven.is_empty() {
            self.discard();
            return Ok(());
        }

        // The texts may contain secrets.
        let created = atomic_file::create_public_directory(&self.directory);
        let written = created.and_then(|()| {
            atomic_file::replace_unsynced(&self.file, serde_json::to_vec(self)?, 0o600)
        });

        // The start of a stopped tree must not depend on space in `/run`.
        match written {
            Err(error) if !self.started_from.is_empty() => {
                Err(file_error("write", &self.file, &error))
            }
            _ => Ok(()),
        }
    }

    /// Makes the next start of a unit a trial.
    pub(super) fn request_trial(&self, unit: &str) -> Result<(), Failure> {
        trial::request(&self.directory, unit)
            .map_err(|error| file_error("write to", &self.directory, &error))
    }

    /// Records that nothing remains to be done.
    pub(in crate::cli::deploy::units) fn discard(&self) {
        for unit in &self.unproven {
            trial::cancel(&self.directory, unit);
        }
        // Usually there is no such file.
        let _ = fs::remove_file(&self.file);
    }
}

/// Returns the text of a unit, or of its template.
fn text_of<'t>(texts: &'t UnitTexts, name: &str) -> Option<&'t String> {
    texts.get(name).or_else(|| {
        let (stem, _) = name.split_once('@')?;
        let (_, kind) = name.rsplit_once('.')?;
        texts.get(&format!("{stem}@.{kind}"))
    })
}
