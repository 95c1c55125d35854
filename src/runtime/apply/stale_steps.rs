//! Finds the `apply_first` steps whose last run does not belong to the revision in effect.
//!
//! The engine runs a step again if it differs from the revision in effect. That is not enough after
//! a refused apply: its build may have replaced the output, which an apply of the good commit must
//! not deploy. The ledger therefore records each run, until an apply or a way back takes effect.

use woodward_model::plan::WorkerPlan;
use woodward_model::util::values::fnv1a;

use super::{Applier, Proposal};
use crate::changes::machine::{Build, ChangeInput, RevisionLedger};
use crate::recovery::applied::Applied;

/// Returns a digest of the command and the files of a step.
fn input_of(step: &WorkerPlan) -> u64 {
    let files = step.files.iter().filter_map(|named| named.digest).flat_map(u64::to_le_bytes);
    fnv1a(step.command.join("\0").bytes().chain(files))
}

impl Proposal {
    /// Notes the steps whose last run has failed, or had another command or other files.
    pub(super) fn find_stale_steps(&mut self, ledger: &RevisionLedger, applied: &Applied) {
        let is_stale = |step: &&WorkerPlan| {
            let last_run = ledger.builds.get(&step.path);
            // A `restart` runs a step from the files on disk, without an apply.
            applied.other_files.contains_key(&step.path)
                || last_run.is_some_and(|run| run.input != Some(input_of(step)))
        };
        self.stale_steps = self.steps().filter(is_stale).map(|step| step.path.clone()).collect();
    }
}

impl Applier<'_> {
    /// Records a run of a step. A run that has only begun counts as failed, in case the daemon dies.
    pub(super) async fn record_run(&self, proposal: &Proposal, step: &str, has_succeeded: bool) {
        let input = proposal.steps().find(|it| has_succeeded && it.path == step).map(input_of);
        let (tree, step) = (proposal.source.id.clone(), step.to_owned());
        self.changes.feed(ChangeInput::Built { tree, step, build: Build::new(input) }).await;
    }

    /// Makes the steps of a tree count as run for the revision in effect. Otherwise the next
    /// unrelated apply would run the old migration that a rollback has skipped.
    pub(super) async fn settle_steps(&self, tree: &str) {
        let stored = self.runtime.revisions().stored();
        if stored.ledgers.get(tree).is_some_and(|ledger| !ledger.builds.is_empty()) {
            self.changes.feed(ChangeInput::StepsSettled(tree.to_owned())).await;
        }
    }
}
