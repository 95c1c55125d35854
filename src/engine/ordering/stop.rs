//! Stops children: a graceful stop first, and a kill when the timeout expires.
//!
//! A supervisor's `shutdown` is the deadline for its whole subtree. Each child gets
//! `shutdown × min(1, remaining / L)`, where L is the sum of the shutdown times along the longest
//! chain from that child through those that stop after it. `infinity` counts as the whole deadline.
//! One hanging child therefore leaves time for the children that stop later. At the deadline,
//! everything that is left is killed at once.

use crate::interface::effect::{Effect, TreeEnd};
use crate::interface::fact::What;
use crate::interface::spec::Shutdown;
use crate::interface::time::Time;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, Edges, Stop};
use crate::records::node::{FOREST_NODE, NodeIndex, StopDeadline, WaitKind};
use crate::records::timers::Alarm;
use crate::{Engine, Reason, Reply};
use std::collections::HashMap;
use std::time::Duration;

/// The interval at which a kill is repeated while a process does not exit.
pub(crate) const KILL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Engine {
    pub(crate) fn request_stop(&mut self, child_index: ChildIndex) {
        self.request_stop_because(child_index, Stop::Asked);
    }

    /// Asks a child to stop and sets its stop timeout, or kills it at once under `brutal_kill`.
    pub(crate) fn request_stop_because(&mut self, child_index: ChildIndex, why: Stop) {
        self.clear_count_after_long_run(child_index);
        if why == Stop::Asked {
            self.child[child_index].incident = self.current_incident;
        }

        let within = self.stop_timeout(child_index);
        if within == Some(Duration::ZERO)
            && self.child[child_index].shutdown() == Shutdown::BrutalKill
        {
            if let Some(sub) = self.child[child_index].sub {
                self.set_state(child_index, ChildStatus::Stopping { why, killed: true });
                self.stop_supervisor(sub, Reason::Killed);
                self.kill_subtree(child_index);
            } else {
                self.kill(child_index, why);
            }
            return;
        }

        self.record_fact(child_index, What::Asked { within });
        self.set_state(child_index, ChildStatus::Stopping { why, killed: false });
        self.cancel_timer(child_index);

        if let Some(sub) = self.child[child_index].sub {
            if let Some(within) = within {
                self.nodes[sub].deadline = Some(StopDeadline::new(self.now, within));
                self.set_timer(child_index, self.now + within, Alarm::SubtreeTimeout(child_index));
            }
            self.stop_supervisor(sub, Reason::Shutdown);
        } else {
            let generation = self.child[child_index].generation;
            self.emit(Effect::Ask { generation, within });
            if let Some(within) = within {
                self.set_timer(child_index, self.now + within, Alarm::StopTimeout(child_index));
            }
        }
    }

    /// Kills all processes of a worker, and repeats that every second until they are gone.
    pub(crate) fn kill(&mut self, child_index: ChildIndex, why: Stop) {
        self.set_state(child_index, ChildStatus::Stopping { why, killed: true });
        self.record_fact(child_index, What::Killed);
        let generation = self.child[child_index].generation;
        self.emit(Effect::Kill { generation });
        self.set_timer(child_index, self.now + KILL_RETRY_INTERVAL, Alarm::RepeatKill(child_index));
    }

    /// Kills a worker that has not stopped within its timeout.
    pub(crate) fn handle_stop_timeout(&mut self, child_index: ChildIndex) {
        if let ChildStatus::Stopping { why, killed: false } = self.child[child_index].state {
            self.kill(child_index, why);
        }
    }

    pub(crate) fn repeat_kill(&mut self, child_index: ChildIndex) {
        if let ChildStatus::Stopping { killed: true, .. } = self.child[child_index].state {
            self.record_fact(child_index, What::Stuck);
            let generation = self.child[child_index].generation;
            self.emit(Effect::Kill { generation });
            self.set_timer(
                child_index,
                self.now + KILL_RETRY_INTERVAL,
                Alarm::RepeatKill(child_index),
            );
        }
    }

    /// Kills everything that is still running below the supervisor `child_index`.
    pub(crate) fn kill_subtree(&mut self, child_index: ChildIndex) {
        let Some(node_index) = self.child[child_index].sub else { return };
        for other in self.list_children(node_index) {
            let state = self.child[other].state;
            match (state, self.child[other].sub) {
                (ChildStatus::Ended { .. }, _) => {}
                (_, Some(sub)) if state.is_live() => {
                    if !matches!(state, ChildStatus::Stopping { .. }) {
                        self.set_state(
                            other,
                            ChildStatus::Stopping { why: Stop::Asked, killed: true },
                        );
                    }
                    self.cancel_timer(other);
                    self.stop_supervisor(sub, Reason::Shutdown);
                    self.kill_subtree(other);
                }
                (ChildStatus::Stopping { killed: true, .. }, None) => {}
                (ChildStatus::Stopping { why, .. }, None) => self.kill(other, why),
                (ChildStatus::Starting | ChildStatus::Up { .. }, None) => {
                    self.kill(other, Stop::Asked)
                }
                _ => {}
            }
        }
    }

    /// Postpones a child's start or stop timeout at its request. The deadlines of the supervisors
    /// above it stay as configured.
    pub(crate) fn extend_timeout(&mut self, child_index: ChildIndex, by: Duration) {
        let end = self.now + by;
        if let Some(alarm @ (Alarm::ReadyTimeout(_) | Alarm::StopTimeout(_))) =
            self.child[child_index].timer.timeout_of(child_index)
            && !self.extend_pause(child_index, by)
            && self.child[child_index].deadline < end
        {
            self.set_timer(child_index, end, alarm);
        }
    }

    /// Returns the time that a generation has to become ready, or `None` if there is no limit. For
    /// a one-shot, this includes its `runtime_max`.
    pub fn ready_timeout(&self, generation: crate::Gen) -> Option<Duration> {
        let worker = self.child[*self.generations.get(&generation)?].worker()?;
        worker.ready.within.into_iter().chain(worker.runtime_max).min()
    }

    /// Returns whether a generation is being stopped because it has exceeded its `runtime_max`.
    pub fn has_exceeded_runtime_max(&self, generation: crate::Gen) -> bool {
        self.generations.get(&generation).is_some_and(|&child_index| {
            let child = &self.child[child_index];
            matches!(child.state, ChildStatus::Stopping { why: Stop::TooLate, .. })
                && child.worker().is_some_and(|worker| worker.runtime_max.is_some())
        })
    }

    /// Returns how long the cleanup after the exit of a stopping generation may take under the
    /// deadlines of the supervisors above it, or `None` if they have none.
    pub fn cleanup_limit(&self, generation: crate::Gen) -> Option<Duration> {
        let child_index = *self.generations.get(&generation)?;
        let has_share = self.node_of(child_index).deadline.is_some()
            && self.child[child_index].shutdown() != Shutdown::BrutalKill;
        let share = if has_share { self.stop_timeout(child_index) } else { None };

        let upwards = std::iter::successors(Some(child_index), |&below| self.node_of(below).child);
        let deadlines = upwards.filter_map(|below| self.node_of(below).deadline.as_ref());
        deadlines.map(|deadline| deadline.end.since(self.now)).chain(share).min()
    }

    /// Moves the stop timeout of a generation or, if it has been `killed`, the time at which it
    /// counts as stuck.
    pub(crate) fn move_stop_timer(
        &mut self,
        generation: crate::Gen,
        to: crate::Time,
        killed: bool,
    ) {
        let Some(&child_index) = self.generations.get(&generation) else { return };
        let expected =
            if killed { Alarm::RepeatKill(child_index) } else { Alarm::StopTimeout(child_index) };
        if let Some(alarm) = self.child[child_index].timer.timeout_of(child_index)
            && alarm == expected
        {
            self.set_timer(child_index, to, alarm);
        }
    }

    /// Makes the deadline of each supervisor above a generation count `from` this time, unless it
    /// has expired.
    pub(crate) fn renew_stop_deadlines(&mut self, generation: crate::Gen, from: Time) {
        let Some(mut child_index) = self.generations.get(&generation).copied() else { return };
        let now = self.now;

        while let Some(supervisor) = self.node_of(child_index).child {
            let node_index = self.child[child_index].node;
            if let Some(deadline) =
                self.nodes[node_index].deadline.as_mut().filter(|it| it.end > now)
            {
                let end = from + deadline.whole;
                deadline.end = end;
                self.set_timer(supervisor, end, Alarm::SubtreeTimeout(supervisor));
            }
            child_index = supervisor;
        }
    }

    /// Returns how long `child_index` may take to stop, given its share of the supervisor's
    /// deadline. `None` means no limit.
    fn stop_timeout(&self, child_index: ChildIndex) -> Option<Duration> {
        let own = match self.child[child_index].shutdown() {
            Shutdown::BrutalKill => return Some(Duration::ZERO),
            Shutdown::Time(time) => Some(time),
            Shutdown::Infinity => None,
        };
        let node = self.node_of(child_index);
        let Some(deadline) = &node.deadline else { return own };
        if !node.is_ending() {
            return own;
        }
        let own = own.unwrap_or(deadline.whole);
        let remaining = Duration::from_millis(deadline.end.0.saturating_sub(self.now.0));
        let chain = if node.sup.is_pool() { own } else { deadline.chain_time(child_index) };
        let chain = if self.stops_jointly(child_index) { chain + own } else { chain };
        if chain <= remaining || chain.is_zero() {
            return Some(own.min(remaining));
        }
        Some(own.mul_f64(remaining.as_secs_f64() / chain.as_secs_f64()))
    }

    /// Returns the time that `child_index` contributes to a chain of stops under its supervisor's
    /// deadline.
    pub(crate) fn shutdown_time_in_chain(&self, child_index: ChildIndex) -> Duration {
        match (self.child[child_index].shutdown(), &self.node_of(child_index).deadline) {
            (Shutdown::BrutalKill, _) | (_, None) => Duration::ZERO,
            // These times overlap, so they do not add up.
            _ if self.stops_jointly(child_index) => Duration::ZERO,
            (Shutdown::Time(time), _) => time,
            (Shutdown::Infinity, Some(deadline)) => deadline.whole,
        }
    }

    /// Sets the deadline of a supervisor that begins to stop, and computes how it is divided among
    /// the children.
    pub(crate) fn distribute_stop_deadline(&mut self, node_index: NodeIndex) {
        if self.nodes[node_index].deadline.is_none()
            && let Some(child_index) = self.nodes[node_index].child
            && let Some(time) = self.subtree_timeout(child_index)
        {
            self.nodes[node_index].deadline = Some(StopDeadline::new(self.now, time));
            self.set_timer(child_index, self.now + time, Alarm::SubtreeTimeout(child_index));
        }
        if self.nodes[node_index].deadline.is_none() {
            return;
        }
        let live: Vec<ChildIndex> = self
            .children(node_index)
            .filter(|&child_index| self.child[child_index].state.is_live())
            .collect();
        let mut chains = HashMap::new();
        if self.nodes[node_index].by_dependencies() {
            for &child_index in &live {
                self.compute_chain_times(child_index, &mut chains);
            }
        }
        let left = live.iter().map(|&child_index| self.shutdown_time_in_chain(child_index)).sum();
        if let Some(deadline) = &mut self.nodes[node_index].deadline {
            deadline.left = left;
            deadline.chains = chains;
        }
    }

    /// Restores the saved deadline of a supervisor that was stopping.
    pub(crate) fn restore_deadline(&mut self, node_index: NodeIndex, end: Time) {
        let whole =
            self.nodes[node_index].child.and_then(|child_index| self.subtree_timeout(child_index));
        let whole = whole.unwrap_or_else(|| end.since(self.now));
        self.nodes[node_index].deadline =
            Some(StopDeadline { end, ..StopDeadline::new(self.now, whole) });
    }

    fn subtree_timeout(&self, child_index: ChildIndex) -> Option<Duration> {
        match self.child[child_index].shutdown() {
            Shutdown::Time(time) => Some(time),
            Shutdown::BrutalKill | Shutdown::Infinity => None,
        }
    }

    /// Computes the longest chain of shutdown times from `child_index` through its dependencies,
    /// which stop later. Uses an explicit stack because the graph may be deep.
    fn compute_chain_times(
        &self,
        child_index: ChildIndex,
        chains: &mut HashMap<ChildIndex, Duration>,
    ) {
        let mut stack = vec![child_index];
        while let Some(&other) = stack.last() {
            let after =
                self.child[other].edges.as_deref().map(Edges::stop_later).unwrap_or_default();
            let open = stack.len();
            stack.extend(after.iter().filter(|dependency| !chains.contains_key(dependency)));
            if stack.len() == open {
                let below =
                    after.iter().map(|dependency| chains[dependency]).max().unwrap_or_default();
                let own = if self.child[other].state.is_live() {
                    self.shutdown_time_in_chain(other)
                } else {
                    Duration::ZERO
                };
                chains.insert(other, own + below);
                stack.pop();
            }
        }
    }

    /// Emits OTP's `shutdown_error` report if a child that was being stopped exited with an
    /// unexpected reason.
    pub(crate) fn check_shutdown_error(&mut self, child_index: ChildIndex, reason: Reason) {
        let child = &self.child[child_index];
        let brutal = child.shutdown() == Shutdown::BrutalKill;
        let permanent = child.item.restart == crate::interface::spec::Restart::Permanent;
        let proper = match reason {
            Reason::Killed => brutal,
            Reason::Shutdown => !brutal || !permanent,
            Reason::Normal | Reason::ShutdownTerm => !permanent,
            _ => false,
        };
        let node_index = child.node;
        let is_supervisor_killed =
            self.nodes[node_index].child.is_none() && node_index != FOREST_NODE;
        if proper || is_supervisor_killed {
            return;
        }
        if self.nodes[node_index].is_ending() && self.nodes[node_index].sup.is_pool() {
            let improper = &mut self.nodes[node_index].improper;
            match improper.iter_mut().find(|(r, _)| *r == reason) {
                Some((_, count)) => *count += 1,
                None => improper.push((reason, 1)),
            }
        } else {
            self.record_fact(child_index, What::ReportShutdownError { reason, count: None });
        }
    }

    /// Decides the next state of a child that its supervisor has stopped, or that was already down
    /// when it was due to stop.
    pub(crate) fn settle_stopped_child(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        self.clear_stop_mark(child_index);
        self.cancel_timer(child_index);
        self.note_stop_for_apply(node_index);

        let ending = self.nodes[node_index].is_ending();
        let path = self.child[child_index].path;
        let ran = self.child[child_index].state.is_live();
        // An operator's restart also applies to a child that is held or temporary.
        let requested =
            self.has_waiter(child_index, WaitKind::OperatorStart) && !self.paths.is_kept_down(path);
        let goes_up = !ending
            && self.child[child_index].desired == DesiredState::Up
            && (requested || !self.is_held(child_index));
        if self.child[child_index].state == ChildStatus::Parked {
            return;
        }

        if !goes_up {
            self.reply_to_waiters(
                child_index,
                |of| of != WaitKind::Stopped,
                Reply::Error(crate::interface::effect::ErrorKind::Overtaken),
            );
        }
        self.reply_to_waiters(child_index, |of| of == WaitKind::Stopped, Reply::Ok);

        let delay = self.child[child_index]
            .extensions
            .as_mut()
            .map(|extensions| std::mem::take(&mut extensions.delay))
            .unwrap_or_default();
        if goes_up && !delay.is_zero() {
            let until = (self.child[child_index].at + delay).max(self.now);
            self.set_state(child_index, ChildStatus::Pending { until: Some(until) });
            self.set_timer(child_index, until, Alarm::BackoffElapsed(child_index));
        } else if goes_up && !requested && self.child[child_index].awaited_dependency().is_some() {
            self.queue_retry(child_index);
        } else if goes_up && (requested || !self.child[child_index].is_temporary()) {
            self.set_state(child_index, ChildStatus::Waiting);
        } else if let Some(until) = self.paths[self.child[child_index].path].parked()
            && !ending
        {
            self.park(child_index, until);
        } else {
            self.set_state(child_index, ChildStatus::Down);
            if node_index == FOREST_NODE {
                self.report_tree_ended(child_index);
            } else if !ending
                && self.child[child_index].is_temporary()
                && !self.is_held(child_index)
                && (goes_up || self.child[child_index].is_sick())
            {
                // The child was stopped with its restart group, or because it was unhealthy.
                let reason =
                    if self.child[child_index].is_sick() { Reason::Sick } else { Reason::Killed };
                self.handle_final_exit(child_index);
                self.set_drop_reason(path, reason);
            } else if !ending && self.is_dropped_when_down(child_index) {
                self.drop_child(child_index);
                if ran {
                    self.set_drop_reason(path, Reason::Shutdown);
                }
            }
        }
    }

    /// Stops a whole tree and records why it ends.
    pub(crate) fn stop_tree(&mut self, child_index: ChildIndex, how: TreeEnd) {
        self.set_tree_end(child_index, how);
        self.child[child_index].desired = DesiredState::Down;
        self.bring_down(child_index);
    }
}

impl StopDeadline {
    fn new(now: Time, whole: Duration) -> StopDeadline {
        StopDeadline { end: now + whole, whole, left: Duration::ZERO, chains: HashMap::new() }
    }

    fn chain_time(&self, child_index: ChildIndex) -> Duration {
        self.chains.get(&child_index).copied().unwrap_or(self.left)
    }
}
