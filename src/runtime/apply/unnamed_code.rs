//! Says that a change cannot deploy or restore the code of services that do not name their `files`.

use std::collections::HashMap;
use std::sync::Arc;

use woodward_model::plan::{Plan, WorkerPlan, diff};

use super::{Proposal, Purpose};

/// Returns whether a service runs code from this host's disk, and does not name it. A one-shot
/// loads its code at each run.
fn has_unnamed_code(worker: &WorkerPlan) -> bool {
    worker.files.is_empty()
        && !worker.oneshot
        && !worker.command.is_empty()
        && worker.container.is_none()
        && worker.unit.is_none()
        && worker.mount.is_none()
        && worker.supervisord.is_none()
}

impl Proposal {
    /// Returns one line for the client, if the outcome could be mistaken for a deploy or a rollback
    /// of code. `is_idle` is whether an apply has no purpose that woodward can see.
    pub(super) fn note_on_unnamed_code(
        &self,
        running: &[Arc<Plan>],
        is_idle: bool,
    ) -> Option<String> {
        let old = running.iter().find(|old| old.tree.id == self.plan.tree.id)?;
        let old: HashMap<&str, &WorkerPlan> =
            old.workers.iter().map(|it| (&*it.path, it)).collect();
        let stays =
            |new: &WorkerPlan| old.get(&*new.path).is_some_and(|old| diff::is_same(old, new));
        let workers = || self.plan.workers.iter();
        let mut unnamed = workers().filter(|worker| has_unnamed_code(worker));

        if self.purpose == Purpose::Undo {
            let text = "going back changes no files of services without `files`, so they run the code that is on disk now";
            return unnamed.any(|worker| !stays(worker)).then(|| text.to_owned());
        }

        // In a tree that uses the key, the other services are usually databases and the like.
        let does_nothing = is_idle && old.len() == workers().len() && workers().all(stays);
        let uses_key = workers().any(|worker| !worker.files.is_empty());
        let text = "woodward cannot tell whether services without `files` run old code; name their code in that key, or restart them";
        (self.is_from_disk && does_nothing && !uses_key && unnamed.next().is_some())
            .then(|| text.to_owned())
    }
}
