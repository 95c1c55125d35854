//! Reads the named files again after an `apply_first` step, so that the revision has what the step
//! has written.

use std::path::PathBuf;
use std::sync::Arc;

use woodward_model::plan::WorkerPlan;
use woodward_model::tree::named_files::Recorded;
use woodward_model::tree::{self, Files, Options};
use woodward_model::util::task::spawn_blocking;

use super::{Applier, Proposal, Refused};
use crate::Who;
use crate::changes::machine::Phase;
use crate::changes::store::Snapshot;

impl Proposal {
    pub(super) fn named(&self) -> Recorded {
        self.options.files.named(&self.source.file)
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &WorkerPlan> {
        self.plan.workers.iter().filter(|worker| worker.apply_first)
    }

    fn files_of(&self, steps: &[String]) -> Vec<PathBuf> {
        let named =
            self.steps().filter(|step| steps.contains(&step.path)).flat_map(|step| &step.files);
        named.map(|it| it.path.clone()).collect()
    }

    /// Reads the named files again, except those in `kept`. Returns whether any have changed. It
    /// blocks on the file system.
    fn rehash(&mut self, kept: &[PathBuf]) -> bool {
        let file = &self.source.file;
        let mut recorded = self.named();
        recorded.refresh(file, kept);
        if recorded == self.named() {
            return false;
        }

        recorded.submitted_version = Some(self.submitted_version);
        let files = Files::as_seen(self.options.files.seen());
        files.record_named(file, recorded.clone());
        let options = Options { files, ..self.options.clone() };
        let Some(new) = tree::read_without_keys(file, &options).plan else { return false };

        self.options.files.record_named(file, recorded);
        let plan = Arc::make_mut(&mut self.plan);
        plan.version = new.version;
        for (worker, new) in plan.workers.iter_mut().zip(new.workers) {
            worker.files = new.files;
        }
        true
    }
}

impl Applier<'_> {
    /// Records what the last of the steps that `ran` has written, in the proposal and in its
    /// revision.
    pub(super) async fn record_step(
        &self,
        proposal: &mut Proposal,
        ran: &[String],
        who: &Who,
    ) -> Result<(), Refused> {
        if !proposal.has_checked_files() || proposal.named().is_empty() {
            return Ok(());
        }
        // No dry run can know the output of a build, so the digest is checked before it changes.
        let is_as_expected =
            proposal.expected.is_some() && self.preview(proposal, who).await.is_ok();

        let is_followed =
            self.runtime.revisions().stored().changes.iter().any(|it| it.phase == Phase::Queued);
        let sources = proposal.files_of(ran);
        let mut new = proposal.clone();
        let read = spawn_blocking(move || {
            // If the next deploy has begun, it may have written the files, and the steps must still
            // run for it.
            let is_overtaken =
                is_followed || sources.iter().any(|root| new.named().has_moved(root));
            let has_changed = new.rehash(if is_overtaken { &sources[..] } else { &[] });
            (new, has_changed)
        });
        let (new, has_changed) = read.await.map_err(|_| Refused::Closed)?;
        *proposal = new;

        if has_changed && let Some(revision) = &mut proposal.revision {
            let snapshot = Snapshot::new(proposal.source.clone(), proposal.options.files.used());
            revision.configuration.identity = snapshot.identity();
            self.changes.amend(revision.number, snapshot).await;
        }
        if has_changed && is_as_expected {
            proposal.expected = None;
            proposal.expected = self.preview(proposal, who).await?.digest;
        }
        Ok(())
    }
}
