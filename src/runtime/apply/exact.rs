//! `rollback --exact`, which infers nothing from the files on disk. It goes back only if the named
//! files are those of its target, so it never has a reason to run an `apply_first` step.

use std::path::PathBuf;

use super::{Applier, Batch, Refused};
use crate::runtime::changes::Refusal;
use crate::tree::named_files::{ChangedPath, Recorded};
use crate::util::report::{Code, Failure};
use crate::util::secrets::hide;
use crate::util::task::spawn_blocking;

/// A refusal lists at most this many files.
const MAX_LISTED: usize = 100;

/// The named files that the disk must have.
#[derive(Clone)]
pub(super) struct ExactFiles {
    pub tree: String,
    pub revision: u64,
    pub file: PathBuf,
    pub recorded: Recorded,
    /// The paths that the running revision has left out as data.
    pub data: Vec<PathBuf>,
    pub secrets: Vec<String>,
}

impl ExactFiles {
    /// Fails with a list of the files that differ. It blocks on the file system.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        let changed = self.recorded.changed(&self.file, &self.data);
        if changed.is_empty() {
            return Ok(());
        }

        let mut lines: Vec<String> = changed.iter().flat_map(ChangedPath::lines).collect();
        let others = lines.len().saturating_sub(MAX_LISTED);
        if others > 0 {
            lines.truncate(MAX_LISTED);
            lines.push(format!("and {others} more"));
        }

        let ExactFiles { tree, revision, .. } = self;
        lines.push(format!(
            "cannot roll back {tree}: the named files are not those of revision {revision}; nothing was changed"
        ));
        let hint = "restore or rebuild these files and repeat the command; if they are only data, leave out --exact";
        Err(Failure::new(Code::Failed, hide(&self.secrets, &lines.join("\n"))).hint(hint).into())
    }
}

impl Applier<'_> {
    /// Compares the files of an exact rollback again, because they may have changed while it waited
    /// or its hooks ran.
    pub(in crate::runtime) async fn check_exact_files(&self, batch: &Batch) -> Result<(), Refusal> {
        let Some(files) = batch.exact_files.clone() else { return Ok(()) };
        spawn_blocking(move || files.check()).await.map_err(|_| Refused::Closed)?
    }
}
