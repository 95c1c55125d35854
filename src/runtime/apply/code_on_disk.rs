//! Finds out which release the disk has, because going back changes no files and starts whatever is
//! there.
//!
//! Every function here blocks on the file system.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Proposal;
use crate::plan::Plan;
use crate::record::events::fact::FactLine;
use crate::runtime::changes::machine::{Revision, RevisionLedger, Stage};
use crate::runtime::changes::store::Snapshot;
use crate::runtime::changes::{Refusal, Revisions, notice};
use crate::runtime::recovery::applied::{Applied, Source};
use crate::tree::named_files::git::is_tracked;
use crate::tree::named_files::{ChangedPath, LaterRelease, Recorded};
use crate::util::report::{Code, Failure};
use crate::util::values::shell_quote;

pub(super) fn list(paths: &[ChangedPath]) -> String {
    paths.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn advice_to_apply(file: &Path) -> String {
    let apply = ["woodward".to_owned(), "apply".to_owned(), file.display().to_string()];
    format!("restore or rebuild the code you want, and run `{}`", shell_quote(&apply))
}

/// Compares the disk with the revisions of one tree.
pub(super) struct Disk<'a> {
    pub revisions: &'a Revisions,
    pub applied: &'a Applied,
    pub tree: &'a str,
    pub ledger: &'a RevisionLedger,
}

impl<'a> Disk<'a> {
    fn snapshot(&self, revision: &Revision) -> Option<Snapshot> {
        self.revisions.store().read_snapshot(self.tree, &revision.configuration.identity).ok()
    }

    /// Returns the files of the last apply, if it was refused after they had been read.
    fn refused(&self) -> Option<Snapshot> {
        self.ledger.kept_by_refusal()?;
        self.snapshot(self.ledger.revisions.last().filter(|it| it.stage == Stage::Refused)?)
    }

    /// Fails with `refusal` if a link or Git shows that another release has replaced that of the
    /// refused apply. Other differences only get a notice, because a build that fails halfway
    /// causes them too.
    pub(super) fn check_refused_release(
        &self,
        refusal: Refusal,
        plans: &[Arc<Plan>],
    ) -> Result<Option<FactLine>, Refusal> {
        let Some((refused, running)) = self.refused().zip(self.applied.snapshot(self.tree)) else {
            return Ok(None);
        };
        let recorded = refused.named();
        let changed = recorded.changed(&refused.source.file, &[]);
        let lost = recorded.with_other_code(&changed, &[running.as_later_release(&refused)]);
        // A `before_apply` command runs after the files were read, and may have fetched the refused
        // release itself.
        let has_hook =
            plans.iter().any(|plan| *plan.tree.id == *self.tree && !plan.before_apply.is_empty());
        if !has_hook && lost.iter().any(|path| recorded.is_other_checkout(path)) {
            return Err(refusal);
        }

        let text = format!(
            "files have changed since the refused apply read them: {}; woodward has not checked whether these are code; if they are, {}",
            list(&changed),
            advice_to_apply(&refused.source.file)
        );
        Ok((!changed.is_empty()).then(|| notice(self.tree, text)))
    }

    /// Returns the last revision that has served, and whose code an operator has put back.
    pub(super) fn restored_revision(&self) -> Option<&'a Revision> {
        let (file, running) = self.applied.named_files(self.tree)?;
        let refused = self.refused().map(|it| it.named());
        let is_back = |own: Recorded| {
            // An apply that was meant to go back to this very code is not a later release.
            let refused = refused.iter().filter(|it| !it.returns_to(&own, &running));
            own.is_back_in_place_of(&Vec::from_iter([&running].into_iter().chain(refused)), &file)
        };

        let mut earlier =
            self.ledger.served().filter(|it| Some(it.number) != self.ledger.in_effect);
        earlier.find(|it| self.snapshot(it).is_some_and(|it| is_back(it.named())))
    }

    /// Returns the releases after revision `number` whose files may be on disk in place of its own.
    fn later_releases(&self, target: &Snapshot, number: u64) -> Vec<LaterRelease> {
        let all = self.ledger.revisions.iter();
        let later = all.filter(|it| it.number > number && it.configuration.source != Some(number));
        later.filter_map(|it| self.snapshot(it)).map(|it| it.as_later_release(target)).collect()
    }

    /// Fails if the `changed` paths plainly have other code than revision `number`, which going
    /// back would start under the name of that revision. Other differences are usually data, so
    /// they only get a notice.
    pub(super) fn check(
        &self,
        target: &Snapshot,
        number: u64,
        proposal: &Proposal,
        mut changed: Vec<ChangedPath>,
        keeps_environment: bool,
    ) -> Result<Option<FactLine>, Failure> {
        if changed.is_empty() {
            return Ok(None);
        }
        let Source { id, file, .. } = &target.source;
        let recorded = target.named();
        let (_, running) = self.applied.named_files(id).unwrap_or_default();
        let later = self.later_releases(target, number);

        let mut other_code = recorded.with_other_code(&changed, &later);
        for path in other_code.iter_mut().filter(|path| !path.has_only_new_files()) {
            path.files.retain(|file| file.before.is_some());
        }
        // Unless a step has run for another release, what a restart has found may be no more than a
        // cache.
        let unapplied = if proposal.steps_of_other_release.is_empty() {
            Vec::new()
        } else {
            proposal.unapplied_output(&changed, &recorded, self.applied)
        };
        for path in &changed {
            let is_other = unapplied.contains(&path.root)
                || proposal.has_later_output(path, &running, self.ledger);
            if is_other && other_code.iter().all(|it| it.root != path.root) {
                other_code.push(path.clone());
            }
        }
        for build in proposal.builds.values() {
            other_code.retain(|path| !build.outputs.contains(&path.root));
            changed.retain(|path| !build.is_stale || !build.outputs.contains(&path.root));
        }

        if other_code.is_empty() {
            let flag = if keeps_environment { " --environment current" } else { "" };
            let text = format!(
                "the files on disk are not exactly those of revision {number}: {}; woodward has not checked whether these are code; if they are, restore or rebuild them, and run woodward rollback {id} --to {number}{flag}",
                list(&changed)
            );
            return Ok((!changed.is_empty()).then(|| notice(id, text)));
        }

        // An operator who has already checked out something else wants that, and not the target.
        let is_in_place =
            |it: &LaterRelease| !other_code.iter().any(|path| it.recorded.has_moved(&path.root));
        let is_untouched = self.applied.runs_other_release(id) || later.iter().any(is_in_place);
        let has_worked = self.ledger.served().any(|it| it.number == number);
        let hint = match recorded.command_to_restore(&changed) {
            Some(command) if is_untouched && has_worked => {
                format!(
                    "restore the files with `{command}`, rebuild if needed, and run woodward rollback {id} --to {number}"
                )
            }
            _ => {
                let has_steps = !proposal.steps_replaced_in_place(&running).is_empty();
                let caution = if has_steps { ", which also runs migrations" } else { "" };
                advice_to_apply(file) + caution
            }
        };

        let message = format!(
            "cannot roll back {id}: the files of revision {number} are no longer on disk at {}, so nothing was changed",
            list(&other_code)
        );
        Err(Failure::new(Code::Failed, message).hint(hint))
    }
}

impl Proposal {
    /// Returns the paths that a restart has deployed without an apply, if they are all still as it
    /// found them, and a checkout does not restore them. `changed` is how the disk differs from
    /// the `recorded` files.
    pub(super) fn unapplied_output(
        &self,
        changed: &[ChangedPath],
        recorded: &Recorded,
        applied: &Applied,
    ) -> Vec<PathBuf> {
        let mut started_with: HashSet<u64> = HashSet::new();
        for service in self.plan.workers.iter().filter(|worker| !worker.oneshot) {
            if let Some(other) =
                applied.other_files.get(&service.path).filter(|it| it.is_other_release)
            {
                started_with.extend(&other.changes);
            }
        }

        let mut left: Vec<&ChangedPath> =
            changed.iter().filter(|path| started_with.contains(&path.fingerprint())).collect();
        if left.len() < started_with.len() {
            return Vec::new();
        }
        left.retain(|path| !recorded.is_intact(path) && is_tracked(&path.root) == Some(false));
        left.into_iter().map(|path| path.root.clone()).collect()
    }
}
