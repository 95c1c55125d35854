//! Handles the outcomes that children report, which may arrive in any order and at any time.
//!
//! A start has two outcomes: *started* (the program is running; in OTP, the start function
//! returned) and *ready*. A child that exits between the two has failed to start, unless it is a
//! one-shot that succeeded. An outcome that does not fit the state of its generation is ignored.

use super::restart::{self, ExitDecision};
use crate::interface::effect::{Effect, ErrorKind};
use crate::interface::event::{Exit, FailedStart, Gen};
use crate::interface::fact::What;
use crate::interface::spec::{Ends, InitialStart, Strategy, Worker};
use crate::interface::time::Time;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, Stop};
use crate::records::node::{Msg, Node, Phase, WaitKind};
use crate::records::plan::ChildKind;
use crate::records::timers::Alarm;
use crate::{Engine, Reason, Reply};
use std::time::Duration;

/// The exit status rules for a worker that configures none.
static DEFAULT_ENDS: Ends =
    Ends { success: Vec::new(), prevent: Vec::new(), force: Vec::new(), stop_signal: 0 };

impl Engine {
    /// Begins a start attempt with a new generation.
    pub(crate) fn begin_start(&mut self, child_index: ChildIndex) {
        self.cancel_timer(child_index);
        if let Some(extensions) = &mut self.child[child_index].extensions {
            extensions.started_despite = std::mem::take(&mut extensions.tolerated);
        }
        if self.child[child_index].is_supervisor() {
            self.tolerate_outages(child_index);
        }
        if self.child[child_index].summary.job {
            return self.begin_job_start(child_index);
        }

        let history = &mut self.child[child_index].history;
        history.is_outdated = false;
        history.stays_finished = false;
        self.note_lost_dependency(child_index);
        self.note_attempt(child_index);

        if self.begin_trial(child_index) {
            self.child[child_index].key = self.child[child_index].wanted_key;
            self.record_fact(child_index, What::Done);
            return self.finish_without_process(child_index, Reply::Ok, false);
        }
        self.start_generation(child_index);
    }

    pub(crate) fn start_generation(&mut self, child_index: ChildIndex) {
        let generation = self.new_generation();
        self.generations.insert(generation, child_index);
        self.count_start(child_index);

        let child = &mut self.child[child_index];
        child.generation = generation;
        child.incident = self.current_incident;
        child.desired = DesiredState::Up;
        child.key = child.wanted_key;
        let path = child.path;
        child.history.generation = generation;
        let first = !child.history.started;
        child.history.started = true;

        self.set_state(child_index, ChildStatus::Starting);
        self.record_fact(child_index, What::Starting);

        let child = &mut self.child[child_index];
        let key = child.key;
        if child.summary.plain {
            self.emit(Effect::Start { generation, path, key, first });
            return;
        }
        if let Some(extensions) = &mut child.extensions {
            extensions.gave_up = None;
        }

        match &child.item.kind {
            ChildKind::Worker(_) => {
                self.emit(Effect::Start { generation, path, key, first });
                self.set_start_timeout(child_index);
            }
            ChildKind::Supervisor(sup) => {
                let node = Node::new(Some(child_index), path, sup.clone(), Phase::Opening);
                child.sub = Some(self.nodes.add(node));
                self.emit(Effect::Open { generation, path });
                if self.is_root(child_index) {
                    self.clear_tree_end(child_index);
                }
            }
        }
    }

    /// Sets the timer within which a worker must become ready or, if it is a one-shot, finish.
    pub(crate) fn set_start_timeout(&mut self, child_index: ChildIndex) {
        let Some(worker) = self.child[child_index].worker() else { return };
        let limit = if worker.oneshot {
            min(worker.runtime_max, worker.ready.within)
        } else {
            worker.ready.within
        };
        if let Some(limit) = limit {
            self.set_timer(child_index, self.now + limit, Alarm::ReadyTimeout(child_index));
        }
    }

    pub(crate) fn handle_started(&mut self, child_index: ChildIndex) {
        let state = self.child[child_index].state;
        if let Some(node_index) = self.child[child_index].sub {
            if self.nodes[node_index].phase == Phase::Opening {
                self.record_fact(child_index, What::Started);
                self.current_incident = self.child[child_index].incident;
                if matches!(state, ChildStatus::Stopping { .. }) {
                    self.finish_supervisor(node_index, Reason::Shutdown);
                } else {
                    self.begin_initial_start(node_index);
                }
            }
            return;
        }
        if state == ChildStatus::Starting {
            self.worker_started(child_index, true);
        }
    }

    /// Continues the start of a worker whose program was executed. `first` is true if that has not
    /// been recorded yet.
    pub(crate) fn worker_started(&mut self, child_index: ChildIndex, first: bool) {
        if first {
            self.record_fact(child_index, What::Started);
        }
        if self.child[child_index].summary.plain {
            self.mark_ready(child_index);
            return;
        }
        if self.child[child_index].summary.job {
            return self.set_state(child_index, ChildStatus::Up { ready: true });
        }
        let Some(worker) = self.child[child_index].worker() else { return };
        let settle = worker.ready.settle;
        let waits = worker.ready.probe || worker.oneshot;
        if !waits && settle.is_zero() {
            self.cancel_timer(child_index);
            self.mark_ready(child_index);
        } else {
            self.set_state(child_index, ChildStatus::Up { ready: false });
            if !waits {
                self.set_timer(child_index, self.now + settle, Alarm::Settled(child_index));
            }
        }
    }

    pub(crate) fn handle_ready(&mut self, child_index: ChildIndex) {
        if self.child[child_index].state == ChildStatus::Starting {
            self.handle_started(child_index);
        }
        let Some(Worker { oneshot: false, ready, .. }) = self.child[child_index].worker() else {
            return;
        };
        if self.child[child_index].state != (ChildStatus::Up { ready: false }) || !ready.probe {
            return;
        }
        let settle = ready.settle;
        if settle.is_zero() {
            self.cancel_timer(child_index);
            self.mark_ready(child_index);
        } else {
            self.set_timer(child_index, self.now + settle, Alarm::Settled(child_index));
        }
    }

    /// Marks a child as ready. It stays ready until this generation stops or exits.
    pub(crate) fn mark_ready(&mut self, child_index: ChildIndex) {
        self.child[child_index].at = self.now;
        if let Some(extensions) = &mut self.child[child_index].extensions {
            extensions.given_up = Gen(0);
        }
        self.end_trial_at_readiness(child_index);
        self.set_state(child_index, ChildStatus::Up { ready: true });
        self.record_fact(child_index, What::Ready);
        self.reply_to_waiters(child_index, |of| of != WaitKind::Stopped, Reply::Ok);
    }

    /// Forgets a generation that is over.
    fn retire_generation(&mut self, generation: Gen) {
        self.generations.remove(&generation);
        self.roll_holders.remove(&generation);
    }

    /// Handles a child that declined to start (OTP's `ignore`).
    pub(crate) fn handle_declined(&mut self, child_index: ChildIndex) {
        self.retire_generation(self.child[child_index].generation);
        self.drop_unopened_supervisor(child_index);
        self.record_fact(child_index, What::Declined);
        match self.child[child_index].state {
            state if state.is_live() && self.child[child_index].summary.job => {
                self.finish_job_run(child_index, Reason::Normal, Reply::Ignored)
            }
            ChildStatus::Starting | ChildStatus::Up { ready: false } => {
                self.finish_without_process(child_index, Reply::Ignored, false)
            }
            ChildStatus::Stopping { why, .. } => {
                self.finish_stop(child_index, why, Reason::Shutdown)
            }
            _ => {}
        }
    }

    /// Finishes a start that leaves no process and is not an error: a one-shot succeeded, the child
    /// declined, or an operator cancelled the start (`by_operator`). The specification is kept.
    fn finish_without_process(&mut self, child_index: ChildIndex, reply: Reply, by_operator: bool) {
        self.cancel_timer(child_index);
        if by_operator {
            self.reply_to_waiters(
                child_index,
                |of| of == WaitKind::OperatorStart,
                Reply::Error(ErrorKind::Overtaken),
            );
        }
        self.reply_to_waiters(child_index, |of| of != WaitKind::Stopped, reply);
        self.reply_to_waiters(child_index, |of| of == WaitKind::Stopped, Reply::Ok);
        self.child[child_index].at = self.now;
        // A start that an operator cancelled has not done its work.
        self.set_state(
            child_index,
            if by_operator { ChildStatus::Down } else { ChildStatus::Done },
        );
        let path = self.child[child_index].path;
        if self.is_root(child_index) {
            self.report_tree_ended(child_index);
        } else if !by_operator {
            self.handle_final_exit(child_index);
        } else if self.is_dropped_when_down(child_index) {
            self.remove_from_operation(child_index);
            self.drop_child(child_index);
        }
        self.set_drop_reason(path, if by_operator { Reason::Shutdown } else { Reason::Normal });
    }

    pub(crate) fn remove_from_operation(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        for op in &mut self.nodes[node_index].ops {
            op.forget(child_index);
        }
    }

    pub(crate) fn handle_failed(&mut self, child_index: ChildIndex, why: FailedStart) {
        if !self.is_starting(child_index)
            && !matches!(self.child[child_index].state, ChildStatus::Stopping { .. })
        {
            return;
        }
        if self.child[child_index]
            .sub
            .is_some_and(|node_index| self.nodes[node_index].phase != Phase::Opening)
        {
            return;
        }
        self.retire_generation(self.child[child_index].generation);
        self.drop_unopened_supervisor(child_index);
        if self.child[child_index].summary.job {
            self.handle_failed_job_start(child_index, why);
        } else if let ChildStatus::Stopping { why: stop, .. } = self.child[child_index].state {
            self.finish_stop(child_index, stop, Reason::Shutdown);
        } else {
            self.fail_start(child_index, why);
        }
    }

    /// Returns whether a child has been started and is not ready yet, or is a job that has not
    /// finished.
    fn is_starting(&self, child_index: ChildIndex) -> bool {
        match self.child[child_index].state {
            ChildStatus::Starting | ChildStatus::Up { ready: false } => true,
            ChildStatus::Up { ready: true } => self.child[child_index].summary.job,
            _ => false,
        }
    }

    /// Frees the record of a supervisor that was never opened.
    fn drop_unopened_supervisor(&mut self, child_index: ChildIndex) {
        let Some(node_index) = self.child[child_index]
            .sub
            .filter(|&node_index| self.nodes[node_index].phase == Phase::Opening)
        else {
            return;
        };
        self.child[child_index].sub = None;
        let node = &mut self.nodes[node_index];
        node.phase = Phase::Gone;
        for msg in std::mem::take(&mut node.mail) {
            if let Msg::Request(request) = msg {
                self.reply(request.id, Reply::Error(ErrorKind::Noproc));
            }
        }
        self.nodes.free(node_index);
    }

    /// Handles a failed start after all of its processes are gone. What follows depends on who
    /// requested the start.
    pub(crate) fn fail_start(&mut self, child_index: ChildIndex, why: FailedStart) {
        let node_index = self.child[child_index].node;
        self.cancel_timer(child_index);
        self.clear_stop_mark(child_index);
        self.child[child_index].at = self.now;
        self.child[child_index].extensions().failed_start = Some(self.child[child_index].incident);
        self.record_fact(child_index, What::StartFailed { why });
        if why == FailedStart::Error
            && self.child[child_index]
                .worker()
                .is_some_and(|worker| worker.essential || worker.init || worker.runs_once())
        {
            self.child[child_index].extensions().unexecuted = self.child[child_index].generation;
        }

        let error = Reply::Error(ErrorKind::StartFailed);
        if self.nodes[node_index].is_ending() {
            self.set_state(child_index, ChildStatus::Down);
        } else if self.is_root(child_index) {
            self.set_state(child_index, ChildStatus::Down);
            self.reply_to_waiters(child_index, |of| of != WaitKind::Stopped, error);
            self.report_tree_ended(child_index);
        } else if self.has_waiter(child_index, WaitKind::StartChild) {
            self.reply_to_waiters(child_index, |of| of != WaitKind::Stopped, error);
            self.remove_from_operation(child_index);
            self.drop_child(child_index);
        } else if self.has_waiter(child_index, WaitKind::RestartChild) {
            self.reply_to_waiters(child_index, |_| true, error);
            self.remove_from_operation(child_index);
            self.child[child_index].desired = DesiredState::Down;
            self.set_state(child_index, ChildStatus::Down);
        } else {
            self.reply_to_waiters(child_index, |_| true, error);
            self.record_fact(child_index, What::ReportStartError);
            self.decide_after_failed_start(child_index);
        }

        self.wake(node_index);
    }

    /// Applies the supervisor's policy to a failed start: park the child, fail the supervisor, drop
    /// the child, or retry.
    fn decide_after_failed_start(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        if self.fails_trial(child_index) && !self.is_held(child_index) {
            self.trim_operation_after_failure(node_index, child_index);
            self.set_state(child_index, ChildStatus::Down);
            self.fail_trial(child_index);
            return;
        }

        if self.is_init_step(child_index) && !self.is_held(child_index) {
            self.trim_operation_after_failure(node_index, child_index);
            // The tree ends when this message is handled. It must not end while it is being
            // restored.
            self.queue_retry(child_index);
            return;
        }

        if self.is_initial_start(child_index)
            && self.nodes[node_index].sup.initial_start == InitialStart::Fail
            && !self.is_external(child_index)
        {
            self.park_for_next_incarnation(child_index);
            self.set_state(child_index, ChildStatus::Down);
            self.nodes[node_index].culprit = Some(child_index);
            self.stop_supervisor(node_index, Reason::FailedStart);
            return;
        }

        self.trim_operation_after_failure(node_index, child_index);
        let is_final =
            self.child[child_index].is_temporary() && self.min_uptime(child_index).is_none();
        if is_final && self.blocks_siblings(child_index) {
            self.set_state(child_index, ChildStatus::Down);
            self.park(child_index, None);
        } else if is_final {
            let path = self.child[child_index].path;
            self.handle_final_exit(child_index);
            self.set_drop_reason(path, Reason::FailedStart);
        } else if self.is_held(child_index) && !self.has_failed_its_only_run(child_index) {
            self.set_state(child_index, ChildStatus::Down);
        } else {
            self.queue_retry(child_index);
        }
    }

    /// Returns whether a failed child that is not retried must be parked instead of dropped. If a
    /// one-shot or a dependency were dropped, the siblings that wait for it would start as if
    /// it had succeeded. OTP has neither.
    fn blocks_siblings(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        let node = self.node_of(child_index);
        let is_waited_for = child.edges.as_ref().is_some_and(|edges| !edges.dependents.is_empty());
        let is_first_of_group = !node.by_dependencies()
            && !matches!(node.sup.strategy, Strategy::OneForOne | Strategy::SimpleOneForOne)
            && self.children(child.node).any(|other| {
                self.child[other].seq > child.seq && self.child[other].state == ChildStatus::Waiting
            });
        !node.sup.is_pool()
            && (child.worker().is_some_and(|worker| worker.oneshot)
                || is_waited_for
                || is_first_of_group)
    }

    /// Returns whether the supervisor is in its initial start and `child_index` has not been ready
    /// yet.
    pub(super) fn is_initial_start(&self, child_index: ChildIndex) -> bool {
        self.node_of(child_index).phase == Phase::Starting && !self.child[child_index].was_ready
    }

    /// Handles the exit of a process, task or supervisor. `parks` is set for a supervisor that gave
    /// up and is to be parked, and contains its retry time.
    pub(crate) fn handle_exit(
        &mut self,
        child_index: ChildIndex,
        exit: Exit,
        parks: Option<Option<Time>>,
    ) {
        let state = self.child[child_index].state;
        let node_index = self.child[child_index].node;
        let (asked, killed, late) = match state {
            ChildStatus::Stopping { killed, why } => (true, killed, why == Stop::TooLate),
            _ => (false, false, false),
        };
        if !state.is_live() || matches!(state, ChildStatus::Ended { .. }) {
            return;
        }

        let generation = self.child[child_index].generation;
        self.retire_generation(generation);
        self.cancel_timer(child_index);
        self.child[child_index].history.exit = Some(exit);

        let ends = if self.child[child_index].summary.plain && !asked {
            Some(&DEFAULT_ENDS)
        } else {
            self.child[child_index].worker().map(|worker| &worker.ends)
        };
        let reason = match (exit, ends) {
            _ if late => Reason::NotReady,
            (Exit::Reason(reason), _) => reason,
            (exit, Some(ends)) => restart::exit_reason(
                exit,
                ends,
                !matches!(state, ChildStatus::Starting | ChildStatus::Up { .. }),
                killed,
            ),
            (_, None) => Reason::Crash,
        };

        let mut blamed = None;
        if state == (ChildStatus::Up { ready: true })
            && !self.child[child_index].is_supervisor()
            && !self.child[child_index].summary.job
        {
            let restarts = || {
                restart::verdict(self.child[child_index].summary.restart, reason, exit, ends)
                    == ExitDecision::Restart
                    && !self.is_held(child_index)
                    && !self.nodes[node_index].is_ending()
            };
            if let Some(dependency) = self.blamed_dependency(child_index)
                && restarts()
            {
                blamed = Some(dependency);
            }
            self.child[child_index].incident = match blamed {
                Some(dependency) => self.child[dependency].incident,
                None => self.new_incident(),
            };
        }
        if let Some(dependency) = blamed {
            self.note_independence(child_index, dependency);
        }

        self.reset_backoff_if_stable(child_index);
        let is_short_run = self.has_reached_min_uptime(child_index) == Some(false);
        self.clear_count_after_long_run(child_index);
        self.child[child_index].at = self.now;
        self.child[child_index].history.reason = Some(reason);
        self.record_fact(child_index, What::Ended { exit, reason, asked });

        if self.child[child_index].summary.job {
            return self.handle_job_exit(child_index, reason);
        }
        if let Some(until) = parks {
            self.set_state(child_index, ChildStatus::Ended { reason, early: false });
            self.park(child_index, until);
            return;
        }

        match state {
            ChildStatus::Stopping { why, .. } => self.finish_stop(child_index, why, reason),
            ChildStatus::Up { ready: true } => {
                let early = is_short_run && !self.prevents_restart(child_index, reason, exit);
                self.set_state(child_index, ChildStatus::Ended { reason, early });
                self.post(node_index, Msg::Exited(child_index, generation));
                // The exit of a marked child counts as its stop, so no decision follows that could
                // name the cause.
                if let Some(dependency) = blamed
                    && self.child[child_index].mark
                {
                    self.record_blame(child_index, dependency);
                }
                self.take_back_charges(child_index);
            }
            _ => self.handle_exit_before_ready(child_index, exit, reason, generation),
        }
    }

    /// Continues after a child that was being stopped has exited, or has turned out never to have
    /// started.
    fn finish_stop(&mut self, child_index: ChildIndex, why: Stop, reason: Reason) {
        let node_index = self.child[child_index].node;
        self.cancel_timer(child_index);

        match why {
            Stop::Asked => self.finish_requested_stop(child_index, reason),
            Stop::Declined => self.finish_without_process(child_index, Reply::Ignored, true),
            Stop::TooLate => {
                if self.is_initial_start(child_index)
                    || self.is_in_flight(child_index)
                    || self.has_waiter(child_index, WaitKind::StartChild)
                    || self.has_waiter(child_index, WaitKind::RestartChild)
                    || self.nodes[node_index].is_ending()
                {
                    self.fail_start(child_index, FailedStart::TooLate);
                } else {
                    self.child[child_index].extensions().failed_start =
                        Some(self.child[child_index].incident);
                    self.reply_to_waiters(
                        child_index,
                        |of| of == WaitKind::OperatorStart,
                        Reply::Error(ErrorKind::StartFailed),
                    );
                    self.set_state(
                        child_index,
                        ChildStatus::Ended { reason: Reason::NotReady, early: false },
                    );
                    self.post(
                        node_index,
                        Msg::Exited(child_index, self.child[child_index].generation),
                    );
                }
            }
        }
    }

    fn prevents_restart(&self, child_index: ChildIndex, reason: Reason, exit: Exit) -> bool {
        let child = &self.child[child_index];
        child.worker().is_some_and(|worker| {
            restart::verdict(child.item.restart, reason, exit, Some(&worker.ends))
                == ExitDecision::Park
        })
    }

    fn handle_exit_before_ready(
        &mut self,
        child_index: ChildIndex,
        exit: Exit,
        reason: Reason,
        generation: Gen,
    ) {
        let node_index = self.child[child_index].node;
        let worker = self.child[child_index].worker();
        let is_done = worker.is_some_and(|worker| worker.oneshot)
            && matches!(reason, Reason::Normal | Reason::Shutdown | Reason::ShutdownTerm);
        let prevented = self.prevents_restart(child_index, reason, exit);

        if is_done {
            self.record_fact(child_index, What::Done);
            self.finish_without_process(child_index, Reply::Ok, false);
        } else if self.nodes[node_index].is_ending() {
            self.set_state(child_index, ChildStatus::Down);
        } else if prevented && !self.has_waiter(child_index, WaitKind::StartChild) {
            self.set_state(child_index, ChildStatus::Ended { reason, early: true });
            self.park(child_index, None);
        } else if self.is_in_flight(child_index) || self.child[child_index].mark {
            let why = if self.child[child_index].is_supervisor() {
                FailedStart::Child
            } else {
                FailedStart::Ended(exit)
            };
            if self.child[child_index].mark {
                self.finish_requested_stop(child_index, reason)
            } else {
                self.fail_start(child_index, why)
            }
        } else {
            self.set_state(child_index, ChildStatus::Ended { reason, early: true });
            self.post(node_index, Msg::Exited(child_index, generation));
        }
    }

    /// Records that a child has stopped as requested, and wakes its supervisor to continue.
    pub(crate) fn finish_requested_stop(&mut self, child_index: ChildIndex, reason: Reason) {
        self.set_state(child_index, ChildStatus::Ended { reason, early: false });
        let node_index = self.child[child_index].node;
        self.wake(node_index);
    }

    /// Stops a child that was not ready in time. A child that is about to be stopped anyway is left
    /// to be stopped in its turn.
    pub(crate) fn handle_ready_timeout(&mut self, child_index: ChildIndex) {
        let node = self.node_of(child_index);
        let goes = node.is_ending()
            || self.child[child_index].mark
            || node.ops.iter().any(|op| op.stop.iter().any(|other| other == child_index));
        if !goes && self.is_starting(child_index) {
            self.current_incident = self.child[child_index].incident;
            self.request_stop_because(child_index, Stop::TooLate);
        }
    }

    /// Records a failed health check and queues it for the supervisor, unless this generation is
    /// already known to be unhealthy.
    pub(crate) fn report_unhealthy(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        if matches!(child.state, ChildStatus::Up { .. })
            && child.worker().is_some()
            && !child.is_sick()
        {
            self.child[child_index].incident = self.new_incident();
            self.record_fact(child_index, What::Sick);
            let node_index = self.child[child_index].node;
            let generation = self.child[child_index].generation;
            self.post(node_index, Msg::Unhealthy(child_index, generation));
        }
    }

    /// Resets the backoff of a child that has been ready for `reset_after` without interruption.
    fn reset_backoff_if_stable(&mut self, child_index: ChildIndex) {
        let child = &mut self.child[child_index];
        if let Some(backoff) = &child.item.backoff
            && child.state == (ChildStatus::Up { ready: true })
            && self.now.since(child.at) >= backoff.reset_after
        {
            child.history.tries = 0;
        }
    }
}

fn min(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
