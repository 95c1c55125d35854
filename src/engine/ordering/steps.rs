//! Holds back the children that are listed after a *step*, which is a one-shot that must succeed.
//!
//! An operation passes over a child whose start has failed. After a failed migration, that would
//! start the application on unmigrated data. So the children after an unfinished step leave their
//! operation and keep waiting, and a new operation starts them when the step has succeeded or is
//! gone.
//!
//! Only first starts and the starts of an apply are held back. A running child is still restarted
//! after a crash, and a start that is requested for the child itself goes ahead. A supervisor that
//! is already running has no start to hold back, so the starts that an apply makes below it wait.
//!
//! A one-shot in turn [waits for the services before it](super::oneshots).
//!
//! Nothing is saved, because the unfinished step follows from the states of the children.

use crate::changes::trial::Trial;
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

    fn first_unfinished_step(&self, node_index: NodeIndex) -> Option<ChildIndex> {
        let node = &self.nodes[node_index];
        if node.by_dependencies() || node.sup.is_pool() {
            return None;
        }
        self.children(node_index).find(|&other| self.is_unfinished_step(other))
    }

    /// Returns the unfinished step that keeps a child from starting.
    pub(crate) fn step_before(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        let child = &self.child[child_index];
        let is_new = !child.was_ready || self.is_unproven(child_index);
        if !is_new || self.has_start_request(child_index) {
            return None;
        }

        let own = self.node_of(child_index).unfinished_step;
        own.filter(|&step| self.child[step].seq < child.seq)
            .or_else(|| self.inherited_step(child_index))
    }

    /// Returns the step above a child that keeps an apply from starting that child.
    pub(crate) fn inherited_step(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        if self.is_due_for_apply(child_index) && !self.has_start_request(child_index) {
            self.step_above(child_index)
        } else {
            None
        }
    }

    fn is_due_for_apply(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        !child.was_ready && child.history.trial == Trial::Next && !child.history.trial_by_operator
    }

    /// Returns an unfinished step that is listed before a running supervisor above this child.
    pub(crate) fn step_above(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        let above = |&below: &ChildIndex| self.node_of(below).child;
        let supervisors = std::iter::successors(above(&child_index), above);

        // A supervisor that is still starting has passed the step, or was started without it.
        supervisors.take_while(|&it| self.child[it].state.is_ready_or_done()).find_map(|it| {
            let node = self.node_of(it);
            let step = if node.has_changed_step {
                self.first_unfinished_step(self.child[it].node)
            } else {
                node.unfinished_step
            };
            step.filter(|&step| self.child[step].seq < self.child[it].seq)
        })
    }

    /// Has the supervisors below this one examine their rolling restarts again, which stall when a
    /// step fails. If a step `may_be_over`, they also examine the starts of an apply.
    fn review_applies_below(&mut self, node_index: NodeIndex, may_be_over: bool) {
        let nested: Vec<NodeIndex> =
            self.children(node_index).filter_map(|it| self.child[it].sub).collect();
        for below in nested {
            if self.nodes[below].roll.is_some() {
                self.wake(below);
            }
            for child_index in self.list_children(below) {
                if may_be_over && self.is_due_for_apply(child_index) {
                    self.review_start(child_index);
                }
            }
            self.review_applies_below(below, may_be_over);
        }
    }

    /// Finds the first unfinished step if a step has changed, and starts the children that no
    /// longer wait for one. Returns whether it has begun an operation.
    pub(crate) fn review_steps(&mut self, node_index: NodeIndex) -> bool {
        let node = &mut self.nodes[node_index];
        if !std::mem::take(&mut node.has_changed_step) || node.is_ending() {
            return false;
        }

        let is_listed = !node.by_dependencies() && !node.sup.is_pool();
        let step = self.first_unfinished_step(node_index);
        let before = std::mem::replace(&mut self.nodes[node_index].unfinished_step, step);
        if before != step {
            // The rows of these children name the step.
            for other in self.list_children(node_index) {
                if self.child[other].state == ChildStatus::Waiting {
                    self.mark_dirty(other);
                }
            }
        }
        self.review_applies_below(node_index, step.is_none() || before != step);
        if !is_listed || !self.is_restarted_alone(node_index) {
            return false;
        }

        let mut released = self.unblocked_waiting_children(node_index, true);
        released.retain(|&other| {
            self.step_before(other).is_none() && !self.await_earlier_services(other)
        });
        if released.is_empty() {
            return false;
        }
        self.start_listed(node_index, released);
        true
    }
}
