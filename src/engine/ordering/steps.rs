//! Holds back the children that are listed after a *step*, which is a one-shot that must succeed.
//!
//! An operation passes over a child whose start has failed. After a failed migration, that would
//! start the application on unmigrated data. So the children after an unfinished step leave their
//! operation and keep waiting, and a new operation starts them when the step has succeeded or is
//! gone.
//!
//! Only first starts and the starts of an apply are held back. A running child is still restarted
//! after a crash, and a start that is requested for the child itself goes ahead.
//!
//! Nothing is saved, because the unfinished step follows from the states of the children.

use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::NodeIndex;
use crate::{Engine, Reason};

impl Engine {
    /// Returns whether a child is a step that has yet to succeed.
    fn is_unfinished_step(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        child.summary.step
            && match child.state {
                ChildStatus::Parked => true,
                // In a restart group, the later children already wait for the retry.
                _ if !self.is_restarted_alone(child.node) => false,
                ChildStatus::Done => false,
                // A step that an operator has stopped before its first run is left out.
                ChildStatus::Down => {
                    child.history.started && child.history.reason != Some(Reason::Normal)
                }
                _ => true,
            }
    }

    /// Returns the unfinished step that keeps a child from starting.
    pub(crate) fn step_before(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        let child = &self.child[child_index];
        let step = self.node_of(child_index).unfinished_step?;
        let is_new = !child.was_ready || self.is_unproven(child_index);

        let must_wait =
            self.child[step].seq < child.seq && is_new && !self.has_start_request(child_index);
        must_wait.then_some(step)
    }

    /// Finds the first unfinished step if a step has changed, and starts the children that no
    /// longer wait for one. Returns whether it has begun an operation.
    pub(crate) fn review_steps(&mut self, node_index: NodeIndex) -> bool {
        let node = &mut self.nodes[node_index];
        if !std::mem::take(&mut node.has_changed_step) || node.is_ending() {
            return false;
        }

        let is_listed = !node.by_dependencies() && !node.sup.is_pool();
        let step =
            self.children(node_index).find(|&other| is_listed && self.is_unfinished_step(other));
        let before = std::mem::replace(&mut self.nodes[node_index].unfinished_step, step);
        if before != step {
            // The rows of these children name the step.
            for other in self.list_children(node_index) {
                if self.child[other].state == ChildStatus::Waiting {
                    self.mark_dirty(other);
                }
            }
        }
        if !is_listed || !self.is_restarted_alone(node_index) {
            return false;
        }

        let mut released = self.unblocked_waiting_children(node_index, true);
        released.retain(|&other| self.step_before(other).is_none());
        if released.is_empty() {
            return false;
        }
        self.start_listed(node_index, released);
        true
    }
}
