//! Names the `apply_first` steps that going back skips, and those that an apply repeats.

use woodward_host::record::state::Cause as ChildCause;
use woodward_host::record::view::State;
use woodward_model::util::values::shell_quote;
use woodward_model::util::values::timestamps::Timestamp;

use super::apply_first::skipped_by_going_back;
use super::{Applier, Batch, Forecast, Proposal, Purpose, Refused, What};
use crate::changes::machine::{Cause, Revision, RevisionLedger};
use crate::changes::notice;
use crate::{Handle, Who};

/// Each step gets a command of its own, so that no operator runs a migration along with a build.
fn describe_skipped(step: &str) -> String {
    let name = shell_quote(&[step.to_owned()]);
    format!(
        "going back skips {step}; unless it is a migration, run woodward restart {name}, and then restart the services that need it"
    )
}

/// Returns those of the skipped `steps` that have not completed since `revision` was made.
fn not_run_since(handle: &Handle, revision: &Revision, steps: &[String]) -> Vec<String> {
    let view = handle.view.load();
    let has_run = |step: &str| {
        view.row(step).is_some_and(|child| {
            // A skipped step is done too, but its cause is the change that has skipped it.
            let has_exited = matches!(child.cause.as_deref(), Some(ChildCause::Exited { .. }));
            has_exited
                && child.state == State::Done
                && child.since > Some(Timestamp(revision.origin.at))
        })
    };
    steps.iter().filter(|step| !has_run(step)).cloned().collect()
}

/// Returns a sentence if the next start will run a step that going back has skipped. `revision` is
/// the one in effect.
pub(crate) fn note_on_overdue_steps(handle: &Handle, revision: &Revision) -> Option<String> {
    let view = handle.view.load();
    let mut steps = not_run_since(handle, revision, &revision.configuration.overdue_steps);
    // A step that has failed meanwhile is a problem already.
    steps.retain(|step| view.row(step).is_some_and(|child| child.state == State::Done));

    (!steps.is_empty()).then(|| {
        format!(
            "the next start, such as after a reboot, will run {}, which going back has skipped",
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
        Ok(steps)
    }

    /// Notes in each proposal which steps it skips. Adds a notice for each of them, and for each
    /// step that runs although the forecast shows no change.
    pub(super) async fn name_steps(&self, batch: &mut Batch) -> Result<(), Refused> {
        for proposal in &mut batch.proposals {
            let is_going_back =
                proposal.purpose == Purpose::Undo && proposal.steps().next().is_some();
            if !is_going_back && proposal.stale_steps.is_empty() {
                continue;
            }

            let tree = proposal.source.id.clone();
            let forecast = self.preview(proposal, &batch.terms.who).await?;
            let staying = forecast.paths.iter().filter(|it| it.what == What::Stay);
            let stale = staying.map(|it| it.path.clone());
            let stale: Vec<String> = stale.filter(|it| proposal.stale_steps.contains(it)).collect();

            if !is_going_back {
                for step in stale {
                    let text = format!(
                        "{step} runs again, because its last run failed or was for another release"
                    );
                    batch.data_notes.push(notice(&tree, text));
                }
                continue;
            }

            proposal.skipped_steps = [skipped_by_going_back(proposal, &forecast), stale].concat();
            let notes = match batch.cause {
                Cause::Rollback => &mut batch.announcements,
                _ => &mut batch.notices,
            };
            notes.extend(
                proposal.skipped_steps.iter().map(|it| notice(&tree, describe_skipped(it))),
            );
        }
        Ok(())
    }
}
