//! Refuses a rollback or an undo unless the named files are those of its target. Going back changes
//! no files, so it would start other code under the name of that revision.

use woodward_model::tree::named_files::{describe_refused_rollback, list_paths};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::secrets::hide;
use woodward_model::util::task::spawn_blocking;

use super::{Applier, Batch, Refused};
use crate::changes::Revisions;
use crate::changes::drift::Drift;
use crate::changes::store::Snapshot;

/// The revision whose named files the disk must have.
#[derive(Clone)]
pub(super) struct ExactFiles {
    pub number: u64,
    pub snapshot: Snapshot,
    /// The command of the request, without `--exact`.
    pub command: String,
    pub secrets: Vec<String>,
}

impl ExactFiles {
    /// Returns the refusal that lists the files which differ. It blocks on the file system.
    pub(super) fn refusal(&self, revisions: &Revisions, drift: &Drift) -> Failure {
        let ExactFiles { number, command, .. } = self;
        let tree = &self.snapshot.source.id;

        let mut hints = Vec::new();
        if drift.paths.iter().all(|it| it.has_only_new_files()) {
            hints.push(
                "uploads and caches do not count once the key \"directories\" lists them"
                    .to_owned(),
            );
        }
        hints.push(format!("{}, and repeat the command", advice_to_restore(drift)));
        if let Some(other) = self.revision_on_disk(revisions, drift) {
            hints.push(format!(
                "the files on disk are those of revision {other}; to go there, run woodward rollback {tree} --to {other}"
            ));
        }
        hints.push(format!("to start the files that are on disk, run {command} --exact=false"));

        let message = describe_refused_rollback(tree, *number, &drift.paths);
        self.failure(&message, &hints.join("\nhint: "))
    }

    /// Returns the refusal of an automatic rollback that has no configuration to restore. It is one
    /// line, because it becomes part of the failed apply's error.
    pub(super) fn nothing_to_restore(&self, drift: &Drift) -> Failure {
        let tree = &self.snapshot.source.id;
        let message = format!(
            "cannot roll back {tree}: the apply has changed only files, which a rollback does not restore: {}",
            list_paths(&drift.paths)
        );
        let hint = format!("{}, and run woodward rollback {tree}", advice_to_restore(drift));
        self.failure(&message, &hint)
    }

    fn failure(&self, message: &str, hint: &str) -> Failure {
        Failure::new(Code::Failed, hide(&self.secrets, message)).hint(hide(&self.secrets, hint))
    }

    /// Returns the newest earlier revision that has worked, and whose files are in the very places
    /// that differ from the target.
    fn revision_on_disk(&self, revisions: &Revisions, drift: &Drift) -> Option<u64> {
        let tree = &self.snapshot.source.id;
        let stored = revisions.stored();
        let ledger = stored.ledgers.get(tree)?;
        let applied = revisions.applied();
        let (_, running) = applied.named_files(tree).unwrap_or_default();

        let is_on_disk = |snapshot: Snapshot| {
            let named = snapshot.named();
            named.digests() != running.digests()
                && drift.paths.iter().all(|path| named.has_files(&path.root))
                && Drift::from_stored(&applied, &snapshot).is_empty()
        };
        let mut served = ledger.revisions.iter().rev().filter(|it| it.has_served());
        let found = served.find(|it| {
            revisions.store().read_snapshot(tree, &it.configuration.identity).is_ok_and(&is_on_disk)
        });
        found.map(|it| it.number)
    }
}

fn advice_to_restore(drift: &Drift) -> String {
    match drift.command_to_restore() {
        Some(command) => format!("restore the files with `{command}`, rebuild if needed"),
        None => "restore or rebuild these files".to_owned(),
    }
}

impl Applier<'_> {
    /// Compares the files again, because they may have changed while the change waited or its hooks
    /// ran.
    pub(crate) async fn check_exact_files(&self, batch: &Batch) -> Result<(), Failure> {
        for files in batch.exact_files.clone() {
            let (handle, applied) = (self.runtime.clone(), batch.earlier.clone());
            let check = move || {
                let drift = Drift::from_stored(&applied, &files.snapshot);
                if drift.is_empty() {
                    Ok(())
                } else {
                    Err(files.refusal(handle.revisions(), &drift))
                }
            };
            spawn_blocking(check).await.map_err(|_| Refused::Closed)??;
        }
        Ok(())
    }
}
