//! Listed order, as in OTP: one operation at a time, and one child at a time.
//!
//! Every operation, from the initial start to `terminate_child`, is an [`Op`]: stop some children in reverse
//! order, start some in order, and then perform a final action.
//!
//! * While a child is being executed or is stopping, the mailbox is closed.
//! * While the operation only waits for readiness, the mailbox is open, and a new decision is merged into the
//!   operation. The running members of the new restart group stop, and then that group starts together with
//!   the children that were still to be started. The final action is kept.
//! * An operation waits for readiness only if it has another child to start.
//!
//! A pool (`simple_one_for_one`) also uses listed order, but when it stops, all instances are asked to stop
//! at once.

use crate::changes::apply::{ApplyToken, PendingSwap};
use crate::effect::ErrorKind;
use crate::fact::{Incident, What};
use crate::records::child::{ChildIx, ChildStatus, DesiredState};
use crate::records::node::{Msg, NodeIx, WaitKind};
use crate::spec::Strategy;
use crate::{Engine, Reason, Reply};

/// A stack of children that needs no allocation for a single element.
#[derive(Debug, Default)]
pub(crate) struct ChildStack {
    first: Option<ChildIx>,
    more: Vec<ChildIx>,
}

impl ChildStack {
    pub fn one(c: ChildIx) -> ChildStack {
        ChildStack { first: Some(c), more: Vec::new() }
    }

    pub fn push(&mut self, c: ChildIx) {
        match self.first {
            None => self.first = Some(c),
            Some(_) => self.more.push(c),
        }
    }

    pub fn last(&self) -> Option<ChildIx> {
        self.more.last().copied().or(self.first)
    }

    pub fn pop(&mut self) -> Option<ChildIx> {
        self.more.pop().or_else(|| self.first.take())
    }

    pub fn len(&self) -> usize {
        self.more.len() + usize::from(self.first.is_some())
    }

    /// Returns whether `c` is on the stack. The stack must be sorted by `seq`, in either direction.
    pub fn contains(&self, c: ChildIx, seq: impl Fn(ChildIx) -> u32) -> bool {
        let ascends = match (self.first, self.more.last()) {
            (Some(first), Some(&last)) => seq(first) < seq(last),
            _ => true,
        };
        self.first == Some(c)
            || self
                .more
                .binary_search_by(|&x| if ascends { seq(x).cmp(&seq(c)) } else { seq(c).cmp(&seq(x)) })
                .is_ok()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = ChildIx> + '_ {
        self.first.into_iter().chain(self.more.iter().copied())
    }
}

impl FromIterator<ChildIx> for ChildStack {
    fn from_iter<I: IntoIterator<Item = ChildIx>>(children: I) -> ChildStack {
        let mut children = children.into_iter();
        ChildStack { first: children.next(), more: children.collect() }
    }
}

/// An operation of a supervisor: stop some children, start some, and then perform a final action.
#[derive(Debug, Default)]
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
    /// Removes a child from the pending stops and starts.
    pub fn forget(&mut self, c: ChildIx) {
        self.stop = self.stop.iter().filter(|&x| x != c).collect();
        self.start = self.start.iter().filter(|&x| x != c).collect();
    }
}

/// What a supervisor is waiting for after it has advanced as far as it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It waits for an outcome and handles no messages.
    Blocked,
    /// It only waits for readiness, and handles urgent messages.
    AwaitingReady,
    /// It has nothing to do.
    Idle,
}

impl Engine {
    pub(crate) fn begin_listed_start(&mut self, n: NodeIx, children: Vec<ChildIx>) {
        let start = children.into_iter().rev().collect();
        self.begin_operation(n, Op { start, incident: self.current_incident, ..Op::default() });
    }

    /// Marks the children of an operation as changed, because pending stops and starts are part of the saved
    /// state.
    fn mark_operation_dirty(&mut self, op: &Op) {
        for c in op.stop.iter().chain(op.start.iter()) {
            self.mark_dirty(c);
        }
    }

    /// Advances the current operation as far as possible.
    pub(crate) fn advance_operation(&mut self, n: NodeIx) -> Progress {
        loop {
            let Some(op) = &self.nodes[n].op else { return Progress::Idle };
            self.current_incident = op.incident;
            if let Some(c) = op.stop.last() {
                match self.child[c].st {
                    ChildStatus::Up { .. } | ChildStatus::Starting => {
                        self.request_stop(c);
                        return Progress::Blocked;
                    }
                    ChildStatus::Stopping { .. } => return Progress::Blocked,
                    st => {
                        self.pop_stop(n);
                        if let ChildStatus::Ended { reason, .. } = st {
                            self.check_shutdown_error(c, reason);
                        }
                        self.settle_stopped_child(c);
                    }
                }
            } else if op.swap.is_some() {
                let swap = self.nodes[n].op.as_mut().and_then(|op| op.swap.take());
                swap.into_iter().for_each(|swap| self.swap_plans(n, *swap));
                if self.nodes[n].by_dependencies() {
                    return self.advance_by_dependencies(n);
                }
            } else if let Some(c) = op.start.last() {
                match self.child[c].st {
                    ChildStatus::Starting | ChildStatus::Stopping { .. } => return Progress::Blocked,
                    ChildStatus::Up { ready: false } if op.start.len() > 1 => return Progress::AwaitingReady,
                    ChildStatus::Waiting if self.may_start(c) => self.begin_start(c),
                    ChildStatus::Waiting => {
                        self.pop_start(n);
                        self.set_state(c, ChildStatus::Down);
                    }
                    _ => self.pop_start(n),
                }
            } else {
                if let FinalAction::Exit(reason) = op.then {
                    self.finish_supervisor(n, reason);
                    return Progress::Blocked;
                }
                self.nodes[n].op = None;
            }
        }
    }

    /// Returns whether a child may start. A held child starts only at an operator's request.
    pub(crate) fn may_start(&self, c: ChildIx) -> bool {
        !self.is_held(c) || self.has_start_request(c)
    }

    fn pop_stop(&mut self, n: NodeIx) {
        if let Some(c) = self.nodes[n].op.as_mut().and_then(|op| op.stop.pop()) {
            self.mark_dirty(c);
            let time = self.shutdown_time_in_chain(c);
            if let Some(deadline) = &mut self.nodes[n].deadline {
                deadline.left = deadline.left.saturating_sub(time);
            }
        }
    }

    fn pop_start(&mut self, n: NodeIx) {
        if let Some(c) = self.nodes[n].op.as_mut().and_then(|op| op.start.pop()) {
            self.mark_dirty(c);
        }
    }

    /// Begins an operation, or merges it into one that waits for readiness.
    pub(crate) fn begin_operation(&mut self, n: NodeIx, mut op: Op) {
        self.mark_operation_dirty(&op);
        if let Some(old) = self.nodes[n].op.take() {
            let mut start: Vec<ChildIx> = op.start.iter().chain(old.start.iter()).collect();
            start.sort_by_key(|&c| std::cmp::Reverse(self.child[c].seq));
            start.dedup();
            let mut stop: Vec<ChildIx> = op.stop.iter().chain(old.stop.iter()).collect();
            stop.sort_by_key(|&c| self.child[c].seq);
            stop.dedup();
            op = Op {
                stop: stop.into_iter().collect(),
                start: start.into_iter().collect(),
                then: old.then,
                swap: op.swap.or(old.swap),
                token: op.token.or(old.token),
                ..op
            };
        }
        self.nodes[n].op = Some(op);
        self.wake(n);
    }

    pub(crate) fn bring_up_listed(&mut self, n: NodeIx, c: ChildIx) {
        self.begin_operation(
            n,
            Op { start: ChildStack::one(c), incident: self.current_incident, ..Op::default() },
        );
    }

    pub(crate) fn bring_down_listed(&mut self, n: NodeIx, c: ChildIx) {
        self.begin_operation(
            n,
            Op { stop: ChildStack::one(c), incident: self.current_incident, ..Op::default() },
        );
    }

    /// Returns the restart group of `c`, including `c`, in start order.
    pub(crate) fn listed_restart_group(&self, n: NodeIx, c: ChildIx) -> Vec<ChildIx> {
        let seq = self.child[c].seq;
        match self.nodes[n].sup.strategy {
            Strategy::OneForOne | Strategy::SimpleOneForOne => vec![c],
            Strategy::RestForOne => {
                let mut behind: Vec<ChildIx> =
                    self.children(n).rev().take_while(|&x| self.child[x].seq > seq).collect();
                behind.push(c);
                behind.reverse();
                behind
            }
            Strategy::OneForAll => self.list_children(n),
        }
    }

    /// Stops the restart group of `c` and, if `now` is true, starts it again. Otherwise the start waits for a
    /// backoff.
    pub(crate) fn restart_group_listed(&mut self, n: NodeIx, c: ChildIx, group: &[ChildIx], now: bool) {
        let mut stop = ChildStack::default();
        let mut start = Vec::new();
        for &x in group {
            if x != c && (self.is_held(x) || self.child[x].st == ChildStatus::Parked) {
                continue;
            }
            // A temporary child is never restarted, but one that still waits has not had its first start.
            let has_yet_to_start = self.child[x].st == ChildStatus::Waiting;
            if self.child[x].st.is_live() {
                stop.push(x);
                if x != c {
                    self.record_sibling_restart(x, c);
                }
            } else if now || x != c {
                self.cancel_timer(x);
                self.set_state(x, ChildStatus::Waiting);
            }
            self.child[x].want = DesiredState::Up;
            let takes_part = has_yet_to_start || !self.child[x].is_temporary();
            if x == c || takes_part || self.has_waiter(x, WaitKind::OperatorStart) {
                start.push(x);
            }
        }
        let start = if now { start.into_iter().rev().collect() } else { ChildStack::default() };
        self.begin_operation(n, Op { stop, start, incident: self.current_incident, ..Op::default() });
    }

    /// Restarts a single child that is down. This is a fast path that does not allocate.
    pub(crate) fn restart_alone(&mut self, n: NodeIx, c: ChildIx) {
        if self.child[c].st != ChildStatus::Waiting {
            self.cancel_timer(c);
            self.set_state(c, ChildStatus::Waiting);
        }
        self.child[c].want = DesiredState::Up;
        self.bring_up_listed(n, c);
    }

    /// Replaces the current operation with one that stops all children and then exits with `reason`.
    pub(crate) fn stop_all_listed(&mut self, n: NodeIx, reason: Reason) {
        let stop: ChildStack = self.children(n).filter(|&c| self.child[c].st.is_live()).collect();
        if self.nodes[n].sup.is_pool() {
            for c in stop.iter() {
                if matches!(self.child[c].st, ChildStatus::Up { .. } | ChildStatus::Starting) {
                    self.request_stop(c);
                }
            }
        }
        let op =
            Op { stop, then: FinalAction::Exit(reason), incident: self.current_incident, ..Op::default() };
        self.mark_operation_dirty(&op);
        if let Some(old) = self.nodes[n].op.replace(op) {
            self.mark_operation_dirty(&old);
        }
    }

    /// Returns whether the current operation is waiting for `c` to start.
    pub(crate) fn is_in_flight(&self, c: ChildIx) -> bool {
        self.node_of(c).op.as_ref().is_some_and(|op| op.stop.len() == 0 && op.start.last() == Some(c))
    }

    /// Removes the starts that must not proceed from the current operation, after the start of `c` has
    /// failed.
    pub(crate) fn trim_operation_after_failure(&mut self, n: NodeIx, c: ChildIx) {
        let node = &mut self.nodes[n];
        let Some(op) = &mut node.op else { return };
        if matches!(node.sup.strategy, Strategy::OneForOne | Strategy::SimpleOneForOne) {
            op.forget(c);
        } else {
            // Later children wait for the retry, which restarts the whole group. Requested starts continue,
            // and so do starts that an apply has moved in front of the failed child.
            let goes_on = |x: &ChildIx| {
                node.waiters.iter().any(|w| w.child == *x) || self.child[*x].st == ChildStatus::Starting
            };
            let kept = op.start.iter().filter(|x| *x != c && goes_on(x)).collect();
            let dropped = std::mem::replace(&mut op.start, kept);
            dropped.iter().for_each(|c| self.mark_dirty(c));
        }
    }

    /// An operator stops a child that the operation is starting or still has to start. The operation continues without it.
    pub(crate) fn cancel_start(&mut self, n: NodeIx, c: ChildIx) -> bool {
        let Some(op) = &self.nodes[n].op else { return false };
        if !op.start.iter().any(|x| x == c) {
            return false;
        }
        match self.child[c].st {
            ChildStatus::Starting | ChildStatus::Up { ready: false } => {
                // Its exit belongs to the operator's request, not to the start that is cancelled.
                self.child[c].incident = self.current_incident;
                self.request_stop_because(c, crate::records::child::Stop::Declined)
            }
            ChildStatus::Waiting | ChildStatus::Pending { .. } | ChildStatus::Down => {
                if let Some(op) = &mut self.nodes[n].op {
                    op.forget(c);
                }
                self.mark_dirty(c);
                self.reply_to_waiters(c, |of| of != WaitKind::Stopped, Reply::Error(ErrorKind::Overtaken));
                self.settle_stopped_child(c);
            }
            _ => return false,
        }
        self.wake(n);
        true
    }

    /// Begins an operation that starts these children in order.
    pub(crate) fn start_listed(&mut self, n: NodeIx, children: Vec<ChildIx>) {
        let start = children.into_iter().rev().collect();
        self.begin_operation(n, Op { start, incident: self.current_incident, ..Op::default() });
    }

    /// Queues a retry of a failed start at the end of the supervisor's mailbox, so that other messages are
    /// handled first.
    pub(crate) fn queue_retry(&mut self, c: ChildIx) {
        self.set_state(c, ChildStatus::Pending { until: None });
        let (n, path) = (self.child[c].node, self.child[c].path);
        self.post(n, Msg::Retry(path));
    }

    /// Records that the sibling `x` restarts because of `c`.
    pub(crate) fn record_sibling_restart(&mut self, x: ChildIx, c: ChildIx) {
        self.child[x].incident = self.current_incident;
        let with = self.child[c].path;
        self.record_fact(x, What::DraggedAlong { with });
    }
}
