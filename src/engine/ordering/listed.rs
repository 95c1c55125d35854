//! Listed order, as in OTP: one operation at a time, and one child at a time.
//!
//! Every operation, from the initial start to `terminate_child`, is an [`Op`]: stop some children
//! in reverse order, start some in order, and then perform a final action.
//!
//! * While a child is being executed or is stopping, the mailbox is closed.
//! * While the operation only waits for readiness, the mailbox is open, and a new decision is
//!   merged into the operation. The running members of the new restart group stop, and then that
//!   group starts together with the children that were still to be started. The final action is
//!   kept.
//! * An operation waits for readiness only if it has another child to start.
//! * Unrelated work can pass an operation that is held up: see [`super::overlap`].
//! * A one-shot that must succeed holds back the children after it: see [`super::steps`].
//! * A one-shot waits for the services before it: see [`super::oneshots`].
//!
//! A pool (`simple_one_for_one`) also uses listed order, but when it stops, all instances are asked
//! to stop at once. Added children can stop [together](Engine::stops_jointly) in the same way.

use crate::changes::apply::{ApplyToken, PendingSwap};
use crate::changes::trial::Trial;
use crate::interface::effect::ErrorKind;
use crate::interface::fact::{Incident, What};
use crate::interface::spec::{Restart, Strategy};
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::records::node::{Msg, NodeIndex, WaitKind};
use crate::{Engine, Reason, Reply, Time};
use std::collections::HashSet;

/// A stack of children that needs no allocation for a single element.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChildStack {
    first: Option<ChildIndex>,
    more: Vec<ChildIndex>,
}

impl ChildStack {
    pub fn one(child_index: ChildIndex) -> ChildStack {
        ChildStack { first: Some(child_index), more: Vec::new() }
    }

    pub fn push(&mut self, child_index: ChildIndex) {
        match self.first {
            None => self.first = Some(child_index),
            Some(_) => self.more.push(child_index),
        }
    }

    pub fn last(&self) -> Option<ChildIndex> {
        self.more.last().copied().or(self.first)
    }

    pub fn pop(&mut self) -> Option<ChildIndex> {
        self.more.pop().or_else(|| self.first.take())
    }

    pub fn len(&self) -> usize {
        self.more.len() + usize::from(self.first.is_some())
    }

    /// Returns whether `child_index` is on the stack. The stack must be sorted by `seq`, in either
    /// direction.
    pub fn contains(&self, child_index: ChildIndex, seq: impl Fn(ChildIndex) -> u32) -> bool {
        let ascends = match (self.first, self.more.last()) {
            (Some(first), Some(&last)) => seq(first) < seq(last),
            _ => true,
        };
        self.first == Some(child_index)
            || self
                .more
                .binary_search_by(|&other| {
                    if ascends {
                        seq(other).cmp(&seq(child_index))
                    } else {
                        seq(child_index).cmp(&seq(other))
                    }
                })
                .is_ok()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = ChildIndex> + '_ {
        self.first.into_iter().chain(self.more.iter().copied())
    }
}

impl FromIterator<ChildIndex> for ChildStack {
    fn from_iter<I: IntoIterator<Item = ChildIndex>>(children: I) -> ChildStack {
        let mut children = children.into_iter();
        ChildStack { first: children.next(), more: children.collect() }
    }
}

/// An operation of a supervisor: stop some children, start some, and then perform a final action.
#[derive(Clone, Debug, Default)]
pub(crate) struct Op {
    /// The children to stop, in start order. The last one stops first.
    pub stop: ChildStack,
    /// The children to start, in reverse start order. The last one starts first.
    pub start: ChildStack,
    pub then: FinalAction,
    pub incident: Incident,
    /// A swap of plans to carry out between the stops and the starts.
    pub swap: Option<Box<PendingSwap>>,
    /// The apply that this operation is part of.
    pub token: Option<ApplyToken>,
}

/// What a supervisor does when its operation has finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FinalAction {
    /// The supervisor keeps running, as after the initial start, a restart or a request.
    #[default]
    KeepRunning,
    /// The supervisor exits with this reason.
    Exit(Reason),
}

impl Op {
    /// Returns the child whose turn it is to stop or start.
    pub fn current(&self) -> Option<ChildIndex> {
        self.stop.last().or(self.start.last())
    }

    /// Removes a child from the pending stops and starts.
    pub fn forget(&mut self, child_index: ChildIndex) {
        self.stop = self.stop.iter().filter(|&other| other != child_index).collect();
        self.start = self.start.iter().filter(|&other| other != child_index).collect();
    }
}

/// What a supervisor is waiting for after it has advanced as far as it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It waits for an outcome, and handles no messages until the operation has stalled.
    Blocked,
    /// It only waits for readiness, and handles urgent messages.
    AwaitingReady,
    /// It has nothing to do.
    Idle,
}

impl Engine {
    pub(crate) fn begin_listed_start(&mut self, node_index: NodeIndex, children: Vec<ChildIndex>) {
        let start = children.into_iter().rev().collect();
        self.begin_operation(
            node_index,
            Op { start, incident: self.current_incident, ..Op::default() },
        );
    }

    /// Marks the children of an operation as changed, because pending stops and starts are part of
    /// the saved state.
    fn mark_operation_dirty(&mut self, op: &Op) {
        for child_index in op.stop.iter().chain(op.start.iter()) {
            self.mark_dirty(child_index);
        }
    }

    /// Advances the supervisor's operations as far as possible.
    pub(crate) fn advance_operation(&mut self, node_index: NodeIndex) -> Progress {
        // A step can finish or replace any operation, so the search begins again after each one.
        while self.review_steps(node_index)
            || (0..self.nodes[node_index].ops.len()).any(|at| self.take_step(node_index, at))
        {
        }

        let node = &self.nodes[node_index];
        if node.by_dependencies() {
            self.advance_by_dependencies(node_index)
        } else if node.is_ending() || !node.ops.iter().all(|op| self.awaits_readiness(op)) {
            Progress::Blocked
        } else if node.ops.is_empty() {
            self.nodes[node_index].stall_check = Time(0);
            Progress::Idle
        } else {
            Progress::AwaitingReady
        }
    }

    /// Returns whether an operation waits only for the readiness of a child, in order to start the
    /// next one.
    pub(crate) fn awaits_readiness(&self, op: &Op) -> bool {
        let is_unready = |child_index: ChildIndex| match self.child[child_index].state {
            ChildStatus::Up { ready } => !ready,
            // The child failed while it was not its turn, and the message about that is still
            // queued.
            ChildStatus::Ended { early, .. } => {
                early && self.node_of(child_index).sup.contains_failures
            }
            _ => false,
        };
        op.stop.len() == 0
            && op.swap.is_none()
            && op.start.len() > 1
            && op.start.last().is_some_and(is_unready)
    }

    /// Takes the next step of the operation at index `at`. Returns `false` if the operation has to
    /// wait.
    fn take_step(&mut self, node_index: NodeIndex, at: usize) -> bool {
        let op = &mut self.nodes[node_index].ops[at];
        self.current_incident = op.incident;

        if let Some(child_index) = op.stop.last() {
            return self.take_stop_step(node_index, at, child_index);
        }
        if let Some(swap) = op.swap.take() {
            // The swap adds its starts to the last operation.
            self.nodes[node_index].ops[at..].rotate_left(1);
            self.swap_plans(node_index, *swap);
            return true;
        }
        if let Some(child_index) = op.start.last() {
            return self.take_start_step(node_index, at, child_index);
        }

        match op.then {
            FinalAction::Exit(reason) => self.finish_supervisor(node_index, reason),
            FinalAction::KeepRunning => {
                self.nodes[node_index].ops.remove(at);
            }
        }
        true
    }

    fn take_stop_step(
        &mut self,
        node_index: NodeIndex,
        at: usize,
        child_index: ChildIndex,
    ) -> bool {
        match self.child[child_index].state {
            ChildStatus::Up { .. } | ChildStatus::Starting if self.stops_jointly(child_index) => {
                self.request_joint_stop(node_index, at)
            }
            ChildStatus::Up { .. } | ChildStatus::Starting => self.request_stop(child_index),
            ChildStatus::Stopping { .. } => return false,
            state => {
                self.pop_stop(node_index, at);
                if let ChildStatus::Ended { reason, .. } = state {
                    self.check_shutdown_error(child_index, reason);
                }
                self.settle_stopped_child(child_index);
            }
        }
        true
    }

    /// Returns whether a child of a stopping supervisor stops together with its neighbours of the
    /// same kind. An added child that is not permanent may be gone at any time, so no sibling
    /// relies on its position.
    pub(crate) fn stops_jointly(&self, child_index: ChildIndex) -> bool {
        self.node_of(child_index).is_ending() && self.can_stop_jointly(child_index)
    }

    /// Like [`Engine::stops_jointly`], for a stop of the supervisor that is yet to come.
    pub(crate) fn can_stop_jointly(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        let node = self.node_of(child_index);

        self.uses_joint_stops
            && !node.by_dependencies()
            && node.sup.strategy == Strategy::OneForOne
            && self.paths[child.path].is_undeclared
            && self.paths[child.path].dynamic
            && child.summary.restart != Restart::Permanent
    }

    /// Asks the next children of an operation to stop, up to the first one that must wait for them.
    fn request_joint_stop(&mut self, node_index: NodeIndex, at: usize) {
        let mut needed: HashSet<&str> = HashSet::new();
        let mut together = Vec::new();
        for child_index in self.nodes[node_index].ops[at].stop.iter().rev() {
            let child = &self.child[child_index];
            if !self.stops_jointly(child_index) || needed.contains(&*child.item.id) {
                break;
            }
            needed.extend(child.item.predecessors());
            if matches!(child.state, ChildStatus::Up { .. } | ChildStatus::Starting) {
                together.push(child_index);
            }
        }

        for child_index in together {
            self.request_stop(child_index);
        }
    }

    fn take_start_step(
        &mut self,
        node_index: NodeIndex,
        at: usize,
        child_index: ChildIndex,
    ) -> bool {
        let op = &self.nodes[node_index].ops[at];
        if self.awaits_readiness(op) {
            // An apply that was merged into the operation waits only for its own starts, which are
            // trials.
            let is_on_trial = |other: ChildIndex| self.child[other].history.trial != Trial::None;
            if op.token.is_some() && !op.start.iter().any(is_on_trial) {
                self.nodes[node_index].ops[at].token = None;
            }
            return false;
        }

        match self.child[child_index].state {
            ChildStatus::Starting | ChildStatus::Stopping { .. } => return false,
            ChildStatus::Waiting if self.may_start(child_index) => {
                if self.hold_back(child_index)
                    || self.step_before(child_index).is_some()
                    || self.await_earlier_services(child_index)
                    || self.await_first_attempts(child_index)
                {
                    self.pop_start(node_index, at);
                } else {
                    self.begin_start(child_index);
                }
            }
            ChildStatus::Waiting => {
                self.pop_start(node_index, at);
                self.set_state(child_index, ChildStatus::Down);
            }
            _ => self.pop_start(node_index, at),
        }
        true
    }

    /// Returns whether a child may start. A held child starts only at an operator's request.
    pub(crate) fn may_start(&self, child_index: ChildIndex) -> bool {
        !self.is_held(child_index) || self.has_start_request(child_index)
    }

    fn pop_stop(&mut self, node_index: NodeIndex, at: usize) {
        if let Some(child_index) = self.nodes[node_index].ops[at].stop.pop() {
            self.mark_dirty(child_index);
            let time = self.shutdown_time_in_chain(child_index);
            if let Some(deadline) = &mut self.nodes[node_index].deadline {
                deadline.left = deadline.left.saturating_sub(time);
            }
        }
    }

    fn pop_start(&mut self, node_index: NodeIndex, at: usize) {
        if let Some(child_index) = self.nodes[node_index].ops[at].start.pop() {
            self.mark_dirty(child_index);
        }
    }

    /// Begins an operation, and merges it with the unfinished operations that it cannot run beside.
    pub(crate) fn begin_operation(&mut self, node_index: NodeIndex, op: Op) {
        self.mark_operation_dirty(&op);
        let conflicts =
            |old: &Op| !self.can_run_beside(node_index, old, op.stop.iter().chain(op.start.iter()));
        let conflicting = self.find_operations(node_index, conflicts);
        self.merge_operations(node_index, op, &conflicting);
    }

    /// Returns the indices of the operations that match, in ascending order.
    pub(crate) fn find_operations(
        &self,
        node_index: NodeIndex,
        matches: impl Fn(&Op) -> bool,
    ) -> Vec<usize> {
        let ops = &self.nodes[node_index].ops;
        (0..ops.len()).filter(|&at| matches(&ops[at])).collect()
    }

    /// Adds an operation, which takes over the remaining work of the operations at the indices
    /// `others`.
    pub(crate) fn merge_operations(&mut self, node_index: NodeIndex, mut op: Op, others: &[usize]) {
        for &at in others.iter().rev() {
            let old = self.nodes[node_index].ops.remove(at);
            op = self.sorted(Op {
                stop: op.stop.iter().chain(old.stop.iter()).collect(),
                start: op.start.iter().chain(old.start.iter()).collect(),
                then: old.then,
                swap: op.swap.or(old.swap),
                token: op.token.or(old.token),
                ..op
            });
        }

        let ops = &mut self.nodes[node_index].ops;
        // Most supervisors never have a second operation.
        ops.reserve_exact(1);
        ops.push(op);
        self.wake(node_index);
    }

    /// Puts the stops and starts of an operation into the current order of the children.
    pub(crate) fn sorted(&self, op: Op) -> Op {
        let in_start_order = |stack: &ChildStack| {
            let mut children: Vec<ChildIndex> = stack.iter().collect();
            children.sort_by_key(|&child_index| self.child[child_index].seq);
            children.dedup();
            children.into_iter()
        };
        Op {
            stop: in_start_order(&op.stop).collect(),
            start: in_start_order(&op.start).rev().collect(),
            ..op
        }
    }

    pub(crate) fn bring_up_listed(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        self.begin_operation(
            node_index,
            Op {
                start: ChildStack::one(child_index),
                incident: self.current_incident,
                ..Op::default()
            },
        );
    }

    pub(crate) fn bring_down_listed(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        self.begin_operation(
            node_index,
            Op {
                stop: ChildStack::one(child_index),
                incident: self.current_incident,
                ..Op::default()
            },
        );
    }

    /// Returns the restart group of `child_index`, including `child_index`, in start order.
    pub(crate) fn listed_restart_group(
        &self,
        node_index: NodeIndex,
        child_index: ChildIndex,
    ) -> Vec<ChildIndex> {
        let seq = self.child[child_index].seq;
        match self.nodes[node_index].sup.strategy {
            Strategy::OneForOne | Strategy::SimpleOneForOne => vec![child_index],
            Strategy::RestForOne => {
                let mut behind: Vec<ChildIndex> = self
                    .children(node_index)
                    .rev()
                    .take_while(|&other| self.child[other].seq > seq)
                    .collect();
                behind.push(child_index);
                behind.reverse();
                behind
            }
            Strategy::OneForAll => self.list_children(node_index),
        }
    }

    /// Stops the restart group of `child_index` and, if `now` is true, starts it again. Otherwise
    /// the start waits for a backoff.
    pub(crate) fn restart_group_listed(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
        group: &[ChildIndex],
        now: bool,
    ) {
        let mut stop = ChildStack::default();
        let mut start = Vec::new();
        for &other in group {
            if other != child_index && self.sits_out(other) {
                continue;
            }

            // A temporary child is never restarted, but one that still waits has not had its first
            // start.
            let has_yet_to_start = self.child[other].state == ChildStatus::Waiting;
            if self.child[other].state.is_live() {
                stop.push(other);
                if other != child_index {
                    self.record_sibling_restart(other, child_index);
                }
            } else if now || other != child_index {
                self.cancel_timer(other);
                self.set_state(other, ChildStatus::Waiting);
            }

            self.child[other].desired = DesiredState::Up;
            let takes_part = has_yet_to_start || !self.child[other].is_temporary();
            if other == child_index || takes_part || self.has_waiter(other, WaitKind::OperatorStart)
            {
                start.push(other);
            }
        }

        let start = if now { start.into_iter().rev().collect() } else { ChildStack::default() };
        self.begin_operation(
            node_index,
            Op { stop, start, incident: self.current_incident, ..Op::default() },
        );
    }

    /// Restarts a single child that is down. This is a fast path that does not allocate.
    pub(crate) fn restart_alone(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        if self.child[child_index].state != ChildStatus::Waiting {
            self.cancel_timer(child_index);
            self.set_state(child_index, ChildStatus::Waiting);
        }
        self.child[child_index].desired = DesiredState::Up;
        self.bring_up_listed(node_index, child_index);
    }

    /// Replaces all operations with one that stops all children and then exits with `reason`.
    pub(crate) fn stop_all_listed(&mut self, node_index: NodeIndex, reason: Reason) {
        if self.uses_joint_stops {
            self.restore_declared_order(node_index);
        }
        let stop: ChildStack = self
            .children(node_index)
            .filter(|&child_index| self.child[child_index].state.is_live())
            .collect();
        if self.nodes[node_index].sup.is_pool() {
            for child_index in stop.iter() {
                if matches!(
                    self.child[child_index].state,
                    ChildStatus::Up { .. } | ChildStatus::Starting
                ) {
                    self.request_stop(child_index);
                }
            }
        }
        let op = Op {
            stop,
            then: FinalAction::Exit(reason),
            incident: self.current_incident,
            ..Op::default()
        };
        self.mark_operation_dirty(&op);
        for old in std::mem::replace(&mut self.nodes[node_index].ops, vec![op]) {
            self.mark_operation_dirty(&old);
        }
    }

    /// Returns whether the current operation is waiting for `child_index` to start.
    pub(crate) fn is_in_flight(&self, child_index: ChildIndex) -> bool {
        self.node_of(child_index)
            .ops
            .iter()
            .any(|op| op.stop.len() == 0 && op.start.last() == Some(child_index))
    }

    /// Removes the starts that must not proceed from the current operation, after the start of
    /// `child_index` has failed.
    pub(crate) fn trim_operation_after_failure(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
    ) {
        if self.is_restarted_alone(node_index) {
            return self.remove_from_operation(child_index);
        }

        // The other strategies have at most one operation.
        let node = &mut self.nodes[node_index];
        if let Some(op) = node.ops.first_mut() {
            // Later children wait for the retry, which restarts the whole group. Requested starts
            // continue, and so do starts that an apply has moved in front of the failed
            // child.
            let goes_on = |other: &ChildIndex| {
                node.waiters.iter().any(|waiter| waiter.child == *other)
                    || self.child[*other].state == ChildStatus::Starting
            };
            let kept =
                op.start.iter().filter(|other| *other != child_index && goes_on(other)).collect();
            let dropped = std::mem::replace(&mut op.start, kept);
            for child_index in dropped.iter() {
                self.mark_dirty(child_index);
            }
        }
    }

    /// An operator stops a child that the operation is starting or still has to start. The
    /// operation continues without it.
    pub(crate) fn cancel_start(&mut self, node_index: NodeIndex, child_index: ChildIndex) -> bool {
        if !self.nodes[node_index]
            .ops
            .iter()
            .any(|op| op.start.iter().any(|other| other == child_index))
        {
            return false;
        }
        match self.child[child_index].state {
            ChildStatus::Starting | ChildStatus::Up { ready: false } => {
                // Its exit belongs to the operator's request, not to the start that is cancelled.
                self.child[child_index].incident = self.current_incident;
                self.request_stop_because(child_index, crate::records::child::Stop::Declined)
            }
            ChildStatus::Waiting | ChildStatus::Pending { .. } | ChildStatus::Down => {
                self.remove_from_operation(child_index);
                self.mark_dirty(child_index);
                self.reply_to_waiters(
                    child_index,
                    |of| of != WaitKind::Stopped,
                    Reply::Error(ErrorKind::Overtaken),
                );
                self.settle_stopped_child(child_index);
            }
            _ => return false,
        }
        self.wake(node_index);
        true
    }

    /// Begins an operation that starts these children in order.
    pub(crate) fn start_listed(&mut self, node_index: NodeIndex, children: Vec<ChildIndex>) {
        let start = children.into_iter().rev().collect();
        self.begin_operation(
            node_index,
            Op { start, incident: self.current_incident, ..Op::default() },
        );
    }

    /// Queues a retry of a failed start at the end of the supervisor's mailbox, so that other
    /// messages are handled first.
    pub(crate) fn queue_retry(&mut self, child_index: ChildIndex) {
        self.set_state(child_index, ChildStatus::Pending { until: None });
        let node_index = self.child[child_index].node;
        let path = self.child[child_index].path;
        self.post(node_index, Msg::Retry(path));
    }

    /// Records that the sibling `other` restarts because of `child_index`.
    pub(crate) fn record_sibling_restart(&mut self, other: ChildIndex, child_index: ChildIndex) {
        self.child[other].incident = self.current_incident;
        let with = self.child[child_index].path;
        self.record_fact(other, What::DraggedAlong { with });
    }
}
