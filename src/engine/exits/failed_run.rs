//! Keeps a one-shot from running again after its command has failed.
//!
//! Such a command may have done half of its work, and only its author knows whether it is safe to
//! repeat. So neither a restart limit nor the failure of a dependency leads to another run. See
//! [`FailedRun`].

use crate::interface::fact::What;
use crate::interface::spec::{FailedRun, InitialStart};
use crate::records::child::{ChildIndex, ChildStatus};
use crate::{Engine, PathId};

impl Engine {
    /// Returns whether the failure of a child is that of a run which must not be repeated.
    pub(crate) fn has_failed_its_only_run(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        let Some(worker) = child.worker() else { return false };
        let is_forced = |exit| worker.ends.force.iter().any(|status| status.matches(exit));

        worker.runs_once() && !child.is_unexecuted() && !child.history.exit.is_some_and(is_forced)
    }

    /// Parks a one-shot after its failed run, or makes its tree give up.
    pub(super) fn handle_failed_run(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        let is_vital = child.summary.step
            && child.worker().is_some_and(|worker| worker.failed_run == FailedRun::GiveUp)
            && !self.is_on_trial(child_index);

        match self.child[self.tree_root(child.node)].sub {
            Some(root) if is_vital && !self.nodes[root].ready && !self.nodes[root].is_ending() => {
                self.give_up(root, child_index)
            }
            _ => self.park(child_index, None),
        }
    }

    /// Parks a held one-shot, which the release would otherwise run again. As after any exit during
    /// a hold, its tree keeps running.
    pub(super) fn park_while_held(&mut self, child_index: ChildIndex) {
        self.paths.stick(self.child[child_index].path, |sticky| sticky.parked = Some(None));
        self.set_state(child_index, ChildStatus::Parked);
        self.record_fact(child_index, What::Parked { until: None });
    }

    /// Parks a one-shot whose failed run fails the start of its supervisor, so that it does not run
    /// again when that start is retried. A tree whose whole start fails begins afresh.
    pub(super) fn park_for_next_incarnation(&mut self, child_index: ChildIndex) {
        let fails_its_supervisor = |it: ChildIndex| {
            self.is_root(it)
                || self.is_initial_start(it)
                    && self.node_of(it).sup.initial_start == InitialStart::Fail
        };
        let fails_tree = std::iter::successors(Some(child_index), |&it| self.node_of(it).child)
            .all(fails_its_supervisor);

        if self.has_failed_its_only_run(child_index) && !fails_tree {
            self.paths.stick(self.child[child_index].path, |sticky| sticky.parked = Some(None));
        }
    }

    /// Returns a service that may not have been ready for the parked one-shot at this path. That is
    /// the last service before it that counts as ready as soon as it is executed.
    #[doc(hidden)]
    pub fn unprobed_predecessor(&self, id: PathId) -> Option<PathId> {
        let child_index = self.paths[id].child.filter(|&it| self.has_failed_its_only_run(it))?;
        let oneshot = &self.child[child_index];
        let is_unprobed = |it: &ChildIndex| {
            self.child[*it].history.started
                && self.child[*it].worker().is_some_and(|worker| {
                    !worker.oneshot && !worker.ready.probe && worker.ready.settle.is_zero()
                })
        };

        let found = if self.node_of(child_index).by_dependencies() {
            self.edges(child_index, |edges| &edges.after).iter().copied().rfind(is_unprobed)
        } else {
            let is_earlier = |it: &ChildIndex| self.child[*it].seq < oneshot.seq;
            self.children(oneshot.node).filter(is_earlier).rfind(is_unprobed)
        };
        found.map(|it| self.child[it].path)
    }
}
