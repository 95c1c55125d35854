//! Finds the `apply_first` steps that a change does not run although they last ran for another
//! release, and names them to the client.

use super::apply_first::skipped_by_going_back;
use super::{Applier, Batch, Forecast, Proposal, Purpose, Refused, What};
use crate::plan::WorkerPlan;
use crate::record::events::fact::FactLine;
use crate::record::format::rfc3339;
use crate::record::state::Cause as ChildCause;
use crate::record::view::State;
use crate::runtime::changes::machine::{Cause, Revision, RevisionLedger};
use crate::runtime::changes::notice;
use crate::runtime::{Handle, Who};
use crate::tree::named_files::Recorded;
use crate::util::values::shell_quote;

/// Each step gets a command of its own, so that no operator runs a migration along with a build.
pub(super) fn note_on_skipped_step(tree: &str, step: &str) -> FactLine {
    let name = shell_quote(&[step.to_owned()]);
    let text = format!(
        "going back skips {step}; unless it is a migration, run woodward restart {name}, and then restart the services that need it"
    );
    notice(tree, text)
}

/// Like [`note_on_skipped_step`], for a step that the next start will run.
fn note_on_overdue_step(tree: &str, step: &str) -> FactLine {
    let skipped = note_on_skipped_step(tree, step).text;
    let text = format!(
        "{skipped}; a reboot will run {step}, so if it refuses the newer schema, deploy a fix or revert the schema first"
    );
    notice(tree, text)
}

/// Returns those of the skipped `steps` that have not completed since `revision` was made.
fn not_run_since(handle: &Handle, revision: &Revision, steps: &[String]) -> Vec<String> {
    let view = handle.view.load();
    let has_run = |step: &str| {
        view.row(step).is_some_and(|child| {
            // A skipped step is done too, but its cause is the change that has skipped it.
            let has_exited = matches!(child.cause.as_deref(), Some(ChildCause::Exited { .. }));
            has_exited
                && child.row.state == State::Done
                && child.row.since > rfc3339(revision.origin.at)
        })
    };
    steps.iter().filter(|step| !has_run(step)).cloned().collect()
}

/// Returns the steps that going back to `revision` has skipped, except those that have completed
/// since.
pub(super) fn still_skipped(handle: &Handle, revision: &Revision) -> Vec<String> {
    not_run_since(handle, revision, &revision.configuration.skipped_steps)
}

/// Returns a sentence if the next start will run a step that going back has skipped. `revision` is
/// the one in effect.
pub(in crate::runtime) fn note_on_overdue_steps(
    handle: &Handle,
    revision: &Revision,
) -> Option<String> {
    let view = handle.view.load();
    let mut steps = not_run_since(handle, revision, &revision.configuration.overdue_steps);
    // A step that has failed meanwhile is a problem already.
    steps.retain(|step| view.row(step).is_some_and(|child| child.row.state == State::Done));

    (!steps.is_empty()).then(|| {
        format!(
            "the next start, such as after a reboot, will run {}, which going back has skipped; a migration may refuse the newer schema then, so deploy a fix or revert the schema first",
            steps.join(", ")
        )
    })
}

/// Corrects the engine's forecast, which does not know that these steps will not run.
pub(super) fn show_as_staying(forecast: &mut Forecast, steps: &[String]) {
    for path in forecast.paths.iter_mut().filter(|it| steps.contains(&it.path)) {
        path.what = What::Stay;
        path.with = None;
        path.changed.clear();
        path.values.clear();
    }
}

impl Proposal {
    /// Returns the steps that going back skips, although their files were replaced in place.
    pub(super) fn steps_replaced_in_place(&self, running: &Recorded) -> Vec<&WorkerPlan> {
        let recorded = self.named();
        let is_replaced = |step: &WorkerPlan| {
            step.files.iter().any(|it| recorded.differs_in_place(running, &it.path))
        };
        self.steps()
            .filter(|step| !self.builds.contains_key(&step.path) && is_replaced(step))
            .collect()
    }
}

impl Applier<'_> {
    /// Returns the steps that the revision of a proposal will have left to the next start.
    pub(super) async fn overdue_steps(
        &self,
        proposal: &Proposal,
        who: &Who,
    ) -> Result<Vec<String>, Refused> {
        let stored = self.runtime.revisions().stored();
        let ledger = stored.ledgers.get(&proposal.source.id);
        let current = ledger.and_then(RevisionLedger::current);
        let earlier =
            current.map(|it| not_run_since(self.runtime, it, &it.configuration.overdue_steps));

        let mut steps = earlier.unwrap_or_default();
        if !steps.is_empty() {
            let forecast = self.preview(proposal, who).await?;
            let stays = |step: &String| {
                forecast.paths.iter().any(|it| it.path == *step && it.what == What::Stay)
            };
            steps.retain(|step| stays(step) && !proposal.skipped_steps.contains(step));
        }

        steps.extend(proposal.skipped_steps.iter().cloned());
        // A build meets no schema. It may have written to the directory of another release.
        steps.retain(|step| {
            let last_run = ledger.and_then(|ledger| ledger.builds.get(step));
            !proposal.builds.contains_key(step) && last_run.is_none_or(|run| run.outputs.is_empty())
        });
        Ok(steps)
    }

    /// Notes in each proposal which steps it skips, and adds a notice for each of them.
    pub(super) async fn name_skipped_steps(&self, batch: &mut Batch) -> Result<(), Refused> {
        for proposal in &mut batch.proposals {
            let is_going_back =
                proposal.purpose == Purpose::Undo && proposal.steps().next().is_some();
            if !is_going_back && proposal.steps_of_other_release.is_empty() {
                continue;
            }

            let forecast = self.preview(proposal, &batch.terms.who).await?;
            let mut skipped = skipped_by_going_back(proposal, &forecast);
            for path in forecast.paths.iter().filter(|it| it.what == What::Stay).map(|it| &it.path)
            {
                let will_run = proposal.builds.get(path).is_some_and(|build| build.is_stale);
                if proposal.steps_of_other_release.contains(path) && !will_run {
                    skipped.push(path.clone());
                }
            }

            if is_going_back {
                proposal.skipped_steps.clone_from(&skipped);
            }
            // After an automatic rollback, the next start reads the failed release from disk.
            let overdue = if is_going_back && !batch.terms.is_automatic {
                self.overdue_steps(proposal, &batch.terms.who).await?
            } else {
                Vec::new()
            };

            let notes = match batch.cause {
                Cause::Rollback => &mut batch.announcements,
                _ if is_going_back => &mut batch.notices,
                _ => &mut batch.remarks,
            };
            for step in &skipped {
                let note = if overdue.contains(step) {
                    note_on_overdue_step
                } else {
                    note_on_skipped_step
                };
                notes.push(note(&proposal.source.id, step));
            }
        }
        Ok(())
    }
}
