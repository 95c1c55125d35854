//! Stops children: a graceful stop first, and a kill when the timeout expires. At a supervisor's
//! deadline, everything that is left below it is killed at once. [`super::stop_time`] decides the
//! timeouts.

use crate::interface::effect::{Effect, TreeEnd};
use crate::interface::fact::What;
use crate::interface::spec::Shutdown;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, Stop};
use crate::records::node::{FOREST_NODE, StopDeadline, WaitKind};
use crate::records::timers::Alarm;
use crate::{Engine, Reason, Reply};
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
