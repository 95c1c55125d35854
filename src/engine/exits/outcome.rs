//! Handles the outcomes that children report, which may arrive in any order and at any time.
//!
//! A start has two outcomes: *started* (the program is running; in OTP, the start function returned) and
//! *ready*. A child that exits between the two has failed to start, unless it is a one-shot that succeeded.
//! An outcome that does not fit the state of its generation is ignored.

use super::restart::{self, Verdict};
use crate::effect::{Effect, ErrorKind};
use crate::event::{Exit, FailedStart, Gen};
use crate::fact::What;
use crate::records::child::{ChildIx, ChildStatus, DesiredState, Stop};
use crate::records::node::{Msg, Node, Phase, WaitKind};
use crate::records::plan::ChildKind;
use crate::records::timers::Alarm;
use crate::spec::{Ends, InitialStart, Strategy, Worker};
use crate::time::Time;
use crate::{Engine, Reason, Reply};
use std::time::Duration;

/// The exit status rules for a worker that configures none.
static DEFAULT_ENDS: Ends =
    Ends { success: Vec::new(), prevent: Vec::new(), force: Vec::new(), stop_signal: 0 };

impl Engine {
    /// Begins a start attempt with a new generation.
    pub(crate) fn begin_start(&mut self, c: ChildIx) {
        self.cancel_timer(c);
        if self.child[c].traits.job {
            return self.begin_job_start(c);
        }
        if self.begin_trial(c) {
            self.child[c].key = self.child[c].wanted_key;
            self.record_fact(c, What::Done);
            return self.finish_without_process(c, Reply::Ok, false);
        }
        self.start_generation(c);
    }

    pub(crate) fn start_generation(&mut self, c: ChildIx) {
        let generation = self.new_generation();
        self.generations.insert(generation, c);
        let child = &mut self.child[c];
        child.generation = generation;
        child.incident = self.current_incident;
        child.want = DesiredState::Up;
        child.key = child.wanted_key;
        let path = child.path;
        child.past.generation = generation;
        let first = !std::mem::replace(&mut child.past.started, true);
        self.set_state(c, ChildStatus::Starting);
        self.record_fact(c, What::Starting);
        let child = &mut self.child[c];
        if child.traits.plain {
            self.effects.push(Effect::Start { generation, path, key: child.key, first });
            return;
        }
        if let Some(extensions) = &mut child.extensions {
            extensions.gave_up = None;
        }
        match &child.item.kind {
            ChildKind::Worker(_) => {
                self.effects.push(Effect::Start { generation, path, key: child.key, first });
                self.set_start_timeout(c);
            }
            ChildKind::Supervisor(sup) => {
                let node = Node::new(Some(c), path, sup.clone(), Phase::Opening);
                child.sub = Some(self.nodes.add(node));
                self.effects.push(Effect::Open { generation, path });
                if self.is_root(c) {
                    self.clear_tree_end(c);
                }
            }
        }
    }

    /// Sets the timer within which a worker must become ready or, if it is a one-shot, finish.
    pub(crate) fn set_start_timeout(&mut self, c: ChildIx) {
        let Some(worker) = self.child[c].worker() else { return };
        let limit =
            if worker.oneshot { min(worker.runtime_max, worker.ready.within) } else { worker.ready.within };
        if let Some(limit) = limit {
            self.set_timer(c, self.now + limit, Alarm::ReadyTimeout(c));
        }
    }

    pub(crate) fn handle_started(&mut self, c: ChildIx) {
        let st = self.child[c].st;
        if let Some(n) = self.child[c].sub {
            if self.nodes[n].phase == Phase::Opening {
                self.record_fact(c, What::Started);
                self.current_incident = self.child[c].incident;
                if matches!(st, ChildStatus::Stopping { .. }) {
                    self.finish_supervisor(n, Reason::Shutdown);
                } else {
                    self.begin_initial_start(n);
                }
            }
            return;
        }
        if st == ChildStatus::Starting {
            self.worker_started(c, true);
        }
    }

    /// Continues the start of a worker whose program was executed. `first` is true if that has not been
    /// recorded yet.
    pub(crate) fn worker_started(&mut self, c: ChildIx, first: bool) {
        if first {
            self.record_fact(c, What::Started);
        }
        if self.child[c].traits.plain {
            self.mark_ready(c);
            return;
        }
        if self.child[c].traits.job {
            return self.set_state(c, ChildStatus::Up { ready: true });
        }
        let Some(worker) = self.child[c].worker() else { return };
        let settle = worker.ready.settle;
        let waits = worker.ready.probe || worker.oneshot;
        if !waits && settle.is_zero() {
            self.cancel_timer(c);
            self.mark_ready(c);
        } else {
            self.set_state(c, ChildStatus::Up { ready: false });
            if !waits {
                self.set_timer(c, self.now + settle, Alarm::Settled(c));
            }
        }
    }

    pub(crate) fn handle_ready(&mut self, c: ChildIx) {
        if self.child[c].st == ChildStatus::Starting {
            self.handle_started(c);
        }
        let Some(Worker { oneshot: false, ready, .. }) = self.child[c].worker() else { return };
        if self.child[c].st != (ChildStatus::Up { ready: false }) || !ready.probe {
            return;
        }
        let settle = ready.settle;
        if settle.is_zero() {
            self.cancel_timer(c);
            self.mark_ready(c);
        } else {
            self.set_timer(c, self.now + settle, Alarm::Settled(c));
        }
    }

    /// Marks a child as ready. It stays ready until this generation stops or exits.
    pub(crate) fn mark_ready(&mut self, c: ChildIx) {
        self.child[c].at = self.now;
        self.set_state(c, ChildStatus::Up { ready: true });
        self.record_fact(c, What::Ready);
        self.reply_to_waiters(c, |of| of != WaitKind::Stopped, Reply::Ok);
    }

    /// Handles a child that declined to start (OTP's `ignore`).
    pub(crate) fn handle_declined(&mut self, c: ChildIx) {
        self.generations.remove(&self.child[c].generation);
        self.drop_unopened_supervisor(c);
        self.record_fact(c, What::Declined);
        match self.child[c].st {
            st if st.is_live() && self.child[c].traits.job => {
                self.finish_job_run(c, Reason::Normal, Reply::Ignored)
            }
            ChildStatus::Starting | ChildStatus::Up { ready: false } => {
                self.finish_without_process(c, Reply::Ignored, false)
            }
            ChildStatus::Stopping { .. } => self.finish_requested_stop(c, Reason::Shutdown),
            _ => {}
        }
    }

    /// Finishes a start that leaves no process and is not an error: a one-shot succeeded, the child declined,
    /// or an operator cancelled the start (`by_hand`). The specification is kept.
    fn finish_without_process(&mut self, c: ChildIx, reply: Reply, by_hand: bool) {
        self.cancel_timer(c);
        if by_hand {
            self.reply_to_waiters(c, |of| of == WaitKind::OperatorStart, Reply::Error(ErrorKind::Overtaken));
        }
        self.reply_to_waiters(c, |of| of != WaitKind::Stopped, reply);
        self.reply_to_waiters(c, |of| of == WaitKind::Stopped, Reply::Ok);
        self.child[c].at = self.now;
        // A start that an operator cancelled has not done its work.
        self.set_state(c, if by_hand { ChildStatus::Down } else { ChildStatus::Done });
        let path = self.child[c].path;
        if self.is_root(c) {
            self.report_tree_ended(c);
        } else if !by_hand {
            self.handle_final_exit(c);
        } else if self.is_dropped_when_down(c) {
            self.remove_from_operation(c);
            self.drop_child(c);
        }
        self.set_drop_reason(path, if by_hand { Reason::Shutdown } else { Reason::Normal });
    }

    pub(crate) fn remove_from_operation(&mut self, c: ChildIx) {
        let n = self.child[c].node;
        if let Some(op) = &mut self.nodes[n].op {
            op.forget(c);
        }
    }

    pub(crate) fn handle_failed(&mut self, c: ChildIx, why: FailedStart) {
        if !self.is_starting(c) && !matches!(self.child[c].st, ChildStatus::Stopping { .. }) {
            return;
        }
        if self.child[c].sub.is_some_and(|n| self.nodes[n].phase != Phase::Opening) {
            return;
        }
        self.generations.remove(&self.child[c].generation);
        self.drop_unopened_supervisor(c);
        if self.child[c].traits.job {
            self.handle_failed_job_start(c, why);
        } else if let ChildStatus::Stopping { .. } = self.child[c].st {
            self.finish_requested_stop(c, Reason::Shutdown);
        } else {
            self.fail_start(c, why);
        }
    }

    /// Returns whether a child has been started and is not ready yet, or is a job that has not finished.
    fn is_starting(&self, c: ChildIx) -> bool {
        match self.child[c].st {
            ChildStatus::Starting | ChildStatus::Up { ready: false } => true,
            ChildStatus::Up { ready: true } => self.child[c].traits.job,
            _ => false,
        }
    }

    /// Frees the record of a supervisor that was never opened.
    fn drop_unopened_supervisor(&mut self, c: ChildIx) {
        let Some(n) = self.child[c].sub.filter(|&n| self.nodes[n].phase == Phase::Opening) else { return };
        self.child[c].sub = None;
        let node = &mut self.nodes[n];
        node.phase = Phase::Gone;
        for msg in std::mem::take(&mut node.mail) {
            if let Msg::Request(request) = msg {
                self.reply(request.id, Reply::Error(ErrorKind::Noproc));
            }
        }
        self.nodes.free(n);
    }

    /// Handles a failed start after all of its processes are gone. What follows depends on who requested the
    /// start.
    pub(crate) fn fail_start(&mut self, c: ChildIx, why: FailedStart) {
        let n = self.child[c].node;
        self.cancel_timer(c);
        self.clear_stop_mark(c);
        self.child[c].at = self.now;
        self.record_fact(c, What::StartFailed { why });
        if why == FailedStart::Error && self.child[c].worker().is_some_and(|w| w.essential) {
            self.child[c].extensions().unexecuted = self.child[c].generation;
        }
        let error = Reply::Error(ErrorKind::StartFailed);
        if self.nodes[n].is_ending() {
            self.set_state(c, ChildStatus::Down);
        } else if self.is_root(c) {
            self.set_state(c, ChildStatus::Down);
            self.reply_to_waiters(c, |of| of != WaitKind::Stopped, error);
            self.report_tree_ended(c);
        } else if self.has_waiter(c, WaitKind::StartChild) {
            self.reply_to_waiters(c, |_| true, error);
            self.remove_from_operation(c);
            self.drop_child(c);
        } else if self.has_waiter(c, WaitKind::RestartChild) {
            self.reply_to_waiters(c, |_| true, error);
            self.remove_from_operation(c);
            self.child[c].want = DesiredState::Down;
            self.set_state(c, ChildStatus::Down);
        } else {
            self.reply_to_waiters(c, |_| true, error);
            self.record_fact(c, What::ReportStartError);
            self.decide_after_failed_start(c);
        }
        self.wake(n);
    }

    /// Applies the supervisor's policy to a failed start: park the child, fail the supervisor, drop the
    /// child, or retry.
    fn decide_after_failed_start(&mut self, c: ChildIx) {
        let n = self.child[c].node;
        if self.is_unproven(c) && !self.is_held(c) {
            self.trim_operation_after_failure(n, c);
            self.set_state(c, ChildStatus::Down);
            self.fail_trial(c);
            return;
        }
        if self.is_initial_start(c)
            && self.nodes[n].sup.initial_start == InitialStart::Fail
            && !self.is_external(c)
        {
            self.set_state(c, ChildStatus::Down);
            self.nodes[n].culprit = Some(c);
            self.stop_supervisor(n, Reason::FailedStart);
            return;
        }
        self.trim_operation_after_failure(n, c);
        let is_final = self.child[c].is_temporary() && self.min_uptime(c).is_none();
        if is_final && self.blocks_siblings(c) {
            self.set_state(c, ChildStatus::Down);
            self.park(c, None);
        } else if is_final {
            let path = self.child[c].path;
            self.handle_final_exit(c);
            self.set_drop_reason(path, Reason::FailedStart);
        } else if self.is_held(c) {
            self.set_state(c, ChildStatus::Down);
        } else {
            self.queue_retry(c);
        }
    }

    /// Returns whether a failed child that is not retried must be parked instead of dropped. If a one-shot or
    /// a dependency were dropped, the siblings that wait for it would start as if it had succeeded. OTP has
    /// neither.
    fn blocks_siblings(&self, c: ChildIx) -> bool {
        let child = &self.child[c];
        let node = self.node_of(c);
        let is_waited_for = child.edges.as_ref().is_some_and(|edges| !edges.dependents.is_empty());
        let is_first_of_group = !node.by_dependencies()
            && !matches!(node.sup.strategy, Strategy::OneForOne | Strategy::SimpleOneForOne)
            && self
                .children(child.node)
                .any(|x| self.child[x].seq > child.seq && self.child[x].st == ChildStatus::Waiting);
        !node.sup.is_pool()
            && (child.worker().is_some_and(|w| w.oneshot) || is_waited_for || is_first_of_group)
    }

    /// Returns whether the supervisor is in its initial start and `c` has not been ready yet.
    fn is_initial_start(&self, c: ChildIx) -> bool {
        self.node_of(c).phase == Phase::Starting && !self.child[c].was_ready
    }

    /// Handles the exit of a process, task or supervisor. `parks` is set for a supervisor that gave up and is
    /// to be parked, and contains its retry time.
    pub(crate) fn handle_exit(&mut self, c: ChildIx, exit: Exit, parks: Option<Option<Time>>) {
        let st = self.child[c].st;
        let n = self.child[c].node;
        let (asked, killed, late) = match st {
            ChildStatus::Stopping { killed, why } => (true, killed, why == Stop::TooLate),
            _ => (false, false, false),
        };
        if !st.is_live() || matches!(st, ChildStatus::Ended { .. }) {
            return;
        }
        let generation = self.child[c].generation;
        self.generations.remove(&generation);
        self.cancel_timer(c);
        let ends = match self.child[c].traits.plain && !asked {
            true => Some(&DEFAULT_ENDS),
            false => self.child[c].worker().map(|w| &w.ends),
        };
        let reason = match (exit, ends) {
            _ if late => Reason::NotReady,
            (Exit::Reason(reason), _) => reason,
            (exit, Some(ends)) => restart::exit_reason(
                exit,
                ends,
                !matches!(st, ChildStatus::Starting | ChildStatus::Up { .. }),
                killed,
            ),
            (_, None) => Reason::Crash,
        };
        if st == (ChildStatus::Up { ready: true })
            && !self.child[c].is_supervisor()
            && !self.child[c].traits.job
        {
            self.child[c].incident = self.new_incident();
        }
        self.reset_backoff_if_stable(c);
        let is_short_run = self.has_reached_min_uptime(c) == Some(false);
        self.clear_count_after_long_run(c);
        self.child[c].at = self.now;
        let past = &mut self.child[c].past;
        (past.exit, past.reason) = (Some(exit), Some(reason));
        self.record_fact(c, What::Ended { exit, reason, asked });
        if self.child[c].traits.job {
            return self.handle_job_exit(c, reason);
        }
        if let Some(until) = parks {
            self.set_state(c, ChildStatus::Ended { reason, early: false });
            self.park(c, until);
            return;
        }
        match st {
            ChildStatus::Stopping { why: Stop::Asked, .. } => self.finish_requested_stop(c, reason),
            ChildStatus::Stopping { why: Stop::Declined, .. } => {
                self.finish_without_process(c, Reply::Ignored, true)
            }
            ChildStatus::Stopping { why: Stop::TooLate, .. } => {
                if self.is_initial_start(c) || self.is_in_flight(c) || self.nodes[n].is_ending() {
                    self.fail_start(c, FailedStart::TooLate);
                } else {
                    self.reply_to_waiters(
                        c,
                        |of| of == WaitKind::OperatorStart,
                        Reply::Error(ErrorKind::StartFailed),
                    );
                    self.set_state(c, ChildStatus::Ended { reason, early: false });
                    self.post(n, Msg::Exited(c, generation));
                }
            }
            ChildStatus::Up { ready: true } => {
                let early = is_short_run && !self.prevents_restart(c, reason, exit);
                self.set_state(c, ChildStatus::Ended { reason, early });
                self.post(n, Msg::Exited(c, generation));
            }
            _ => self.handle_exit_before_ready(c, exit, reason, generation),
        }
    }

    fn prevents_restart(&self, c: ChildIx, reason: Reason, exit: Exit) -> bool {
        let child = &self.child[c];
        child.worker().is_some_and(|w| {
            restart::verdict(child.item.restart, reason, exit, Some(&w.ends)) == Verdict::Park
        })
    }

    fn handle_exit_before_ready(&mut self, c: ChildIx, exit: Exit, reason: Reason, generation: Gen) {
        let n = self.child[c].node;
        let worker = self.child[c].worker();
        let is_done = worker.is_some_and(|w| w.oneshot)
            && matches!(reason, Reason::Normal | Reason::Shutdown | Reason::ShutdownTerm);
        let prevented = self.prevents_restart(c, reason, exit);
        if is_done {
            self.record_fact(c, What::Done);
            self.finish_without_process(c, Reply::Ok, false);
        } else if self.nodes[n].is_ending() {
            self.set_state(c, ChildStatus::Down);
        } else if prevented {
            self.set_state(c, ChildStatus::Ended { reason, early: true });
            self.park(c, None);
        } else if self.is_in_flight(c) || self.child[c].mark {
            let why =
                if self.child[c].is_supervisor() { FailedStart::Child } else { FailedStart::Ended(exit) };
            if self.child[c].mark { self.finish_requested_stop(c, reason) } else { self.fail_start(c, why) }
        } else {
            self.set_state(c, ChildStatus::Ended { reason, early: true });
            self.post(n, Msg::Exited(c, generation));
        }
    }

    /// Records that a child has stopped as requested, and wakes its supervisor to continue.
    pub(crate) fn finish_requested_stop(&mut self, c: ChildIx, reason: Reason) {
        self.set_state(c, ChildStatus::Ended { reason, early: false });
        let n = self.child[c].node;
        self.wake(n);
    }

    /// Stops a child that was not ready in time. A child that is about to be stopped anyway is left to be
    /// stopped in its turn.
    pub(crate) fn handle_ready_timeout(&mut self, c: ChildIx) {
        let node = self.node_of(c);
        let goes = node.is_ending()
            || self.child[c].mark
            || node.op.as_ref().is_some_and(|op| op.stop.iter().any(|x| x == c));
        if !goes && self.is_starting(c) {
            self.current_incident = self.child[c].incident;
            self.request_stop_because(c, Stop::TooLate);
        }
    }

    /// Records a failed health check and queues it for the supervisor, unless this generation is already
    /// known to be unhealthy.
    pub(crate) fn report_unhealthy(&mut self, c: ChildIx) {
        let child = &self.child[c];
        if matches!(child.st, ChildStatus::Up { .. }) && child.worker().is_some() && !child.is_sick() {
            self.child[c].incident = self.new_incident();
            self.record_fact(c, What::Sick);
            let (n, generation) = (self.child[c].node, self.child[c].generation);
            self.post(n, Msg::Unhealthy(c, generation));
        }
    }

    /// Resets the backoff of a child that has been ready for `reset_after` without interruption.
    fn reset_backoff_if_stable(&mut self, c: ChildIx) {
        let child = &mut self.child[c];
        if let Some(backoff) = &child.item.backoff
            && child.st == (ChildStatus::Up { ready: true })
            && self.now.since(child.at) >= backoff.reset_after
        {
            child.past.tries = 0;
        }
    }
}

fn min(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
