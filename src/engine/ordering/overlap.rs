//! Lets a supervisor in listed order work around an operation that is held up by one of its
//! children.
//!
//! In OTP, a child that hangs in its start or stop blocks everything else that its supervisor has
//! to do. Under [`crate::spec::Supervisor::contains_failures`], an operation is *set aside* while
//! it waits for readiness, and once it has waited for [`STALL`] for a child to be executed or to
//! stop. It then delays only the messages that conflict with it.
//!
//! | Strategy | What goes ahead | How |
//! |---|---|---|
//! | `one_for_one`, pools | Anything about other children, but first starts keep their order | As another operation |
//! | `rest_for_one`, `one_for_all` | Commands for a single earlier child | Merged into the operation |
//! | Any, even with OTP's semantics | An apply that stops and starts none of the children | As another operation |
//!
//! A child is never part of two operations.

use super::listed::{Op, Progress};
use crate::changes::apply::ApplyPart;
use crate::changes::difference::Difference;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::{Msg, NodeIndex, Request};
use crate::records::plan::ChildSpec;
use crate::records::timers::Alarm;
use crate::{Engine, Time, Verb};
use std::collections::HashMap;
use std::time::Duration;

/// How long an operation may block its supervisor. Ordinary starts and stops are quicker, so they
/// still happen one at a time.
const STALL: Duration = Duration::from_secs(1);

impl Engine {
    /// Returns the time from which an operation counts as stalled.
    fn stalls_at(&self, op: &Op) -> Option<Time> {
        let child = &self.child[op.current()?];
        let is_awaited =
            matches!(child.state, ChildStatus::Starting | ChildStatus::Stopping { .. });
        is_awaited.then(|| child.history.since + STALL)
    }

    fn is_held_up(&self, op: &Op) -> bool {
        self.awaits_readiness(op) || self.stalls_at(op).is_some_and(|at| at <= self.now)
    }

    fn is_set_aside(&self, node_index: NodeIndex, op: &Op) -> bool {
        let sup = &self.nodes[node_index].sup;
        sup.contains_failures
            && self.is_held_up(op)
            && op.swap.as_ref().is_none_or(|swap| swap.part.sup.has_rules_of(sup))
    }

    /// Returns whether an operation still has to stop or start this child.
    pub(crate) fn is_part_of(&self, op: &Op, child_index: ChildIndex) -> bool {
        let seq = |other: ChildIndex| self.child[other].seq;
        op.stop.contains(child_index, seq)
            || op.start.contains(child_index, seq)
            || op.swap.as_ref().is_some_and(|swap| swap.must_be_down.contains(&child_index))
    }

    /// Returns whether an operation still has to stop this child.
    pub(crate) fn is_queued_to_stop(&self, child_index: ChildIndex) -> bool {
        let seq = |other: ChildIndex| self.child[other].seq;
        self.node_of(child_index).ops.iter().any(|op| op.stop.contains(child_index, seq))
    }

    /// Returns the child that an operation starts next, if it is a planned child that has never
    /// been ready.
    fn first_start_in(&self, op: &Op) -> Option<ChildIndex> {
        op.start.last().filter(|&next| {
            let child = &self.child[next];
            !child.was_ready && !child.summary.job && !self.paths[child.path].dynamic
        })
    }

    /// Returns whether stopping or starting this child alone has to wait for an operation.
    fn conflicts_with_child(&self, op: &Op, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        if !self.is_restarted_alone(child.node) {
            return op.stop.len() > 0
                || op.start.last().is_none_or(|next| self.child[next].seq <= child.seq);
        }

        // A one-shot, such as a migration, also precedes the later children that have run before.
        let precedes = |first: ChildIndex| {
            let first = &self.child[first];
            first.seq < child.seq
                && (!child.was_ready || first.worker().is_some_and(|worker| worker.oneshot))
        };
        self.is_part_of(op, child_index) || self.first_start_in(op).is_some_and(precedes)
    }

    fn conflicts_with_new_child(&self, node_index: NodeIndex, op: &Op) -> bool {
        !self.is_restarted_alone(node_index)
            || op.swap.is_some()
            || self.first_start_in(op).is_some()
    }

    /// Returns whether an operation on these children can run beside `op`, instead of being merged
    /// with it.
    pub(crate) fn can_run_beside(
        &self,
        node_index: NodeIndex,
        op: &Op,
        mut children: impl Iterator<Item = ChildIndex>,
    ) -> bool {
        self.is_restarted_alone(node_index)
            && self.is_set_aside(node_index, op)
            && !children.any(|child_index| self.conflicts_with_child(op, child_index))
    }

    /// Returns whether a new plan can be applied beside `op`.
    pub(crate) fn can_apply_beside(
        &self,
        node_index: NodeIndex,
        op: &Op,
        part: &ApplyPart,
    ) -> bool {
        let old = &self.nodes[node_index].sup;
        if !self.is_held_up(op) || op.swap.is_some() || !part.sup.has_rules_of(old) {
            return false;
        }

        let Difference { removed, changed, .. } =
            self.difference(node_index, &part.sup, &part.token);
        let mut affected = [removed, changed].concat();
        let mut adds_child = false;
        let known: HashMap<&str, &ChildSpec> =
            old.items.iter().map(|item| (&*item.id, &**item)).collect();
        let planned: &[_] = if old.is_pool() { &[] } else { &part.sup.items };
        for item in planned {
            match self.child_by_id(node_index, &item.id) {
                Some(child_index) => {
                    let child = &self.child[child_index];
                    let starts_changed =
                        child.state == ChildStatus::Waiting && child.wanted_key != item.key;
                    if starts_changed || self.gains_autostart(child_index, item) {
                        affected.push(child_index);
                    }
                }
                None => {
                    adds_child |= !known
                        .get(&*item.id)
                        .is_some_and(|old| self.stays_dropped(node_index, old, item))
                }
            }
        }

        let keeps_list =
            old.items.iter().map(|item| &item.id).eq(part.sup.items.iter().map(|item| &item.id));
        if keeps_list && affected.is_empty() && !adds_child {
            return true;
        }
        self.can_run_beside(node_index, op, affected.into_iter())
            && !(adds_child && self.conflicts_with_new_child(node_index, op))
    }

    /// Returns whether a message may be handled before an operation has finished.
    fn admits(&self, node_index: NodeIndex, op: &Op, msg: &Msg) -> bool {
        if self.awaits_readiness(op) && msg.is_urgent() {
            return true;
        }

        let can_restart =
            |child: Option<ChildIndex>| self.can_run_beside(node_index, op, child.into_iter());
        match msg {
            Msg::Apply(part) => self.can_apply_beside(node_index, op, part),
            _ if !self.is_set_aside(node_index, op) => false,
            Msg::Exited(child, _) | Msg::Unhealthy(child, _) | Msg::DelayElapsed(child, _) => {
                can_restart(Some(*child))
            }
            Msg::Retry(path) => can_restart(self.paths[*path].child),
            Msg::Release | Msg::DependencyChanged => {
                self.is_restarted_alone(node_index) && op.swap.is_none()
                    || self.awaits_readiness(op)
            }
            Msg::Request(request) => !self.conflicts_with_request(node_index, op, request),
        }
    }

    fn conflicts_with_request(&self, node_index: NodeIndex, op: &Op, request: &Request) -> bool {
        let target = match &request.verb {
            Verb::StopSelf(_) => return true,
            Verb::GetChildspec(_) | Verb::WhichChildren | Verb::CountChildren => return false,
            Verb::StartInstance { .. } => None,
            Verb::StartChild(child) => self.child_by_id(node_index, &child.id),
            Verb::TerminateChild(id) | Verb::RestartChild(id) | Verb::DeleteChild(id) => {
                self.child_by_id(node_index, id)
            }
            _ => self.paths[request.to].child,
        };
        let Some(child_index) = target else {
            return self.conflicts_with_new_child(node_index, op);
        };

        let child = &self.child[child_index];
        let restarts_group =
            request.verb == (Verb::Restart { only: false }) || child.state.is_pending();
        let restarts_siblings =
            restarts_group && !child.summary.job && !self.is_restarted_alone(node_index);
        restarts_siblings || self.conflicts_with_child(op, child_index)
    }

    /// Takes the first message that all unfinished operations admit.
    pub(crate) fn take_admitted_message(
        &mut self,
        node_index: NodeIndex,
        progress: Progress,
    ) -> Option<Msg> {
        let holds_part = self.hold_part(node_index);
        let is_due = |msg: &Msg| !(holds_part && matches!(msg, Msg::Apply(_)));

        let node = &self.nodes[node_index];
        if progress == Progress::Idle {
            let at = node.mail.iter().position(is_due)?;
            return self.nodes[node_index].mail.remove(at);
        }
        if node.mail.is_empty() && node.roll.is_none() {
            return None;
        }

        if let Some(op) = node.ops.iter().find(|op| !self.is_held_up(op)) {
            let may_pass = node.sup.contains_failures || self.is_applying();
            if let Some(at) = self.stalls_at(op)
                && may_pass
                && node.stall_check <= self.now
            {
                self.nodes[node_index].stall_check = at;
                self.timers.set(at, Alarm::Stalled(node_index));
            }
            return None;
        }

        let is_admitted = |msg: &Msg| node.ops.iter().all(|op| self.admits(node_index, op, msg));
        let at = node.mail.iter().position(|msg| is_due(msg) && is_admitted(msg))?;
        self.nodes[node_index].mail.remove(at)
    }
}
