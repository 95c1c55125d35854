//! Lets a one-shot wait for the services that are listed before it under `one_for_one`.
//!
//! An operation passes over a service whose start has failed. A migration would then fail for lack
//! of its database, and [is not run again](crate::exits::failed_run). So the one-shot leaves its
//! operation while such a service is starting, in backoff or parked, and the [review of the
//! steps](super::steps) starts it afterwards. It does not wait for a child that nothing is going to
//! start, and a start that is requested for the one-shot itself goes ahead.
//!
//! This applies under [`crate::spec::Supervisor::contains_failures`]. Nothing is saved, because
//! the wait follows from the states of the children.

use crate::changes::trial::Trial;
use crate::interface::spec::Strategy;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::{Engine, PathId, Reason};

impl Engine {
    /// Returns the earlier service that keeps a one-shot from starting.
    pub(crate) fn service_before(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        let child = &self.child[child_index];
        let node = self.node_of(child_index);
        let must_wait = !child.summary.plain
            && child.worker().is_some_and(|worker| worker.oneshot && !worker.job)
            // Before the swap, skipping the run would release the services of the previous plan.
            && (child.history.trial != Trial::AlreadyRun || self.awaits_swap(node.path))
            && node.sup.strategy == Strategy::OneForOne
            && node.sup.contains_failures
            && !node.by_dependencies()
            && !self.has_start_request(child_index);
        if !must_wait {
            return None;
        }

        let mut earlier = self.children(child.node).take_while(|&other| other != child_index);
        earlier.find_map(|other| self.unready_within(other))
    }

    /// Returns whether the one-shot at this path waits for an earlier service, and its last run has
    /// succeeded. An apply that is undone need not run it, because it has changed nothing.
    #[doc(hidden)]
    pub fn awaits_service_after_success(&self, id: PathId) -> bool {
        self.paths[id].child.is_some_and(|child_index| {
            let child = &self.child[child_index];
            child.state == ChildStatus::Waiting
                && child.history.reason == Some(Reason::Normal)
                && self.service_before(child_index).is_some()
        })
    }

    /// Returns this child, or a service below it, if that is expected to come up and is not ready.
    fn unready_within(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        let child = &self.child[child_index];
        let is_optional = child.is_temporary()
            || child.summary.job
            || child.item.is_manual()
            || self.paths[child.path].is_stopped();

        match child.state {
            _ if is_optional => None,
            // A supervisor stays ready while one of its services is parked or restarting.
            ChildStatus::Up { ready: true } => {
                let below = child.sub.filter(|&it| !self.nodes[it].sup.is_pool())?;
                self.children(below).find_map(|it| self.unready_within(it))
            }
            ChildStatus::Starting
            | ChildStatus::Up { ready: false }
            | ChildStatus::Pending { .. }
            | ChildStatus::Parked => Some(child_index),
            ChildStatus::Ended { .. } | ChildStatus::Stopping { .. } => {
                (child.desired == DesiredState::Up).then_some(child_index)
            }
            // A child that waits for its turn is either in front of the one-shot in its operation,
            // or behind another child that decides the matter.
            ChildStatus::Waiting | ChildStatus::Down | ChildStatus::Done => None,
        }
    }

    /// Makes a one-shot wait if a service before it is not up. Returns whether it did.
    pub(crate) fn await_earlier_services(&mut self, child_index: ChildIndex) -> bool {
        let must_wait = self.service_before(child_index).is_some();
        if must_wait {
            self.waiting_oneshots.insert(child_index);
            // Its row names the service.
            self.mark_dirty(child_index);
        }
        must_wait
    }

    /// Has the supervisors of the waiting one-shots examine them again. A supervisor would not
    /// notice a change further down, or the stop of a parked child.
    pub(crate) fn review_waiting_oneshots(&mut self) {
        if self.waiting_oneshots.is_empty() {
            return;
        }

        for child_index in std::mem::take(&mut self.waiting_oneshots) {
            let node_index = self.child[child_index].node;
            if self.is_child_of(child_index, node_index)
                && self.child[child_index].state == ChildStatus::Waiting
            {
                self.waiting_oneshots.insert(child_index);
                self.nodes[node_index].has_changed_step = true;
                self.wake(node_index);
            }
        }
    }
}
