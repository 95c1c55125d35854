//! Stops children: a graceful stop first, and a kill when the timeout expires.
//!
//! A supervisor's `shutdown` is the deadline for its whole subtree. Each child gets
//! `shutdown × min(1, remaining / L)`, where L is the sum of the shutdown times along the longest chain from
//! that child through those that stop after it. `infinity` counts as the whole deadline. One hanging child
//! therefore leaves time for the children that stop later. At the deadline, everything that is left is killed
//! at once.

use crate::effect::{Effect, TreeEnd};
use crate::fact::What;
use crate::records::child::{ChildIx, ChildStatus, DesiredState, Stop};
use crate::records::node::{FOREST_NODE, NodeIx, StopDeadline, WaitKind};
use crate::records::timers::Alarm;
use crate::spec::Shutdown;
use crate::time::Time;
use crate::{Engine, Reason, Reply};
use std::collections::HashMap;
use std::time::Duration;

/// The interval at which a kill is repeated while a process does not exit.
pub(crate) const KILL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Engine {
    pub(crate) fn request_stop(&mut self, c: ChildIx) {
        self.request_stop_because(c, Stop::Asked);
    }

    /// Asks a child to stop and sets its stop timeout, or kills it at once under `brutal_kill`.
    pub(crate) fn request_stop_because(&mut self, c: ChildIx, why: Stop) {
        self.clear_count_after_long_run(c);
        if why == Stop::Asked {
            self.child[c].incident = self.current_incident;
        }
        let within = self.stop_timeout(c);
        if within == Some(Duration::ZERO) && self.child[c].shutdown() == Shutdown::BrutalKill {
            if let Some(sub) = self.child[c].sub {
                self.set_state(c, ChildStatus::Stopping { why, killed: true });
                self.stop_supervisor(sub, Reason::Killed);
                self.kill_subtree(c);
            } else {
                self.kill(c, why);
            }
            return;
        }
        self.record_fact(c, What::Asked { within });
        self.set_state(c, ChildStatus::Stopping { why, killed: false });
        self.cancel_timer(c);
        if let Some(sub) = self.child[c].sub {
            if let Some(within) = within {
                self.nodes[sub].deadline = Some(StopDeadline::new(self.now, within));
                self.set_timer(c, self.now + within, Alarm::SubtreeTimeout(c));
            }
            self.stop_supervisor(sub, Reason::Shutdown);
        } else {
            let generation = self.child[c].generation;
            self.effects.push(Effect::Ask { generation, within });
            if let Some(within) = within {
                self.set_timer(c, self.now + within, Alarm::StopTimeout(c));
            }
        }
    }

    /// Kills all processes of a worker, and repeats that every second until they are gone.
    pub(crate) fn kill(&mut self, c: ChildIx, why: Stop) {
        self.set_state(c, ChildStatus::Stopping { why, killed: true });
        self.record_fact(c, What::Killed);
        let generation = self.child[c].generation;
        self.effects.push(Effect::Kill { generation });
        self.set_timer(c, self.now + KILL_RETRY_INTERVAL, Alarm::RepeatKill(c));
    }

    /// Kills a worker that has not stopped within its timeout.
    pub(crate) fn handle_stop_timeout(&mut self, c: ChildIx) {
        if let ChildStatus::Stopping { why, killed: false } = self.child[c].st {
            self.kill(c, why);
        }
    }

    pub(crate) fn repeat_kill(&mut self, c: ChildIx) {
        if let ChildStatus::Stopping { killed: true, .. } = self.child[c].st {
            self.record_fact(c, What::Stuck);
            let generation = self.child[c].generation;
            self.effects.push(Effect::Kill { generation });
            self.set_timer(c, self.now + KILL_RETRY_INTERVAL, Alarm::RepeatKill(c));
        }
    }

    /// Kills everything that is still running below the supervisor `c`.
    pub(crate) fn kill_subtree(&mut self, c: ChildIx) {
        let Some(n) = self.child[c].sub else { return };
        for x in self.list_children(n) {
            let st = self.child[x].st;
            match (st, self.child[x].sub) {
                (ChildStatus::Ended { .. }, _) => {}
                (_, Some(sub)) if st.is_live() => {
                    if !matches!(st, ChildStatus::Stopping { .. }) {
                        self.set_state(x, ChildStatus::Stopping { why: Stop::Asked, killed: true });
                    }
                    self.cancel_timer(x);
                    self.stop_supervisor(sub, Reason::Shutdown);
                    self.kill_subtree(x);
                }
                (ChildStatus::Stopping { killed: true, .. }, None) => {}
                (ChildStatus::Stopping { why, .. }, None) => self.kill(x, why),
                (ChildStatus::Starting | ChildStatus::Up { .. }, None) => self.kill(x, Stop::Asked),
                _ => {}
            }
        }
    }

    /// Postpones a child's start or stop timeout at its request. The deadlines of the supervisors above it
    /// stay as configured.
    pub(crate) fn extend_timeout(&mut self, c: ChildIx, by: Duration) {
        let end = self.now + by;
        if let Some(alarm @ (Alarm::ReadyTimeout(_) | Alarm::StopTimeout(_))) =
            self.child[c].timer.timeout_of(c)
            && !self.extend_pause(c, by)
            && self.child[c].deadline < end
        {
            self.set_timer(c, end, alarm);
        }
    }

    /// Returns the time that a generation has to become ready, or `None` if there is no limit. For a one-shot, this includes its
    /// `runtime_max`.
    #[doc(hidden)]
    pub fn ready_timeout(&self, generation: crate::Gen) -> Option<Duration> {
        let worker = self.child[*self.generations.get(&generation)?].worker()?;
        worker.ready.within.into_iter().chain(worker.runtime_max).min()
    }

    /// Moves the stop timeout of a generation or, if it has been `killed`, the time at which it counts as stuck.
    /// The embedder calls this when it delays the signal to collect evidence.
    #[doc(hidden)]
    pub fn move_stop_deadline(&mut self, generation: crate::Gen, to: crate::Time, killed: bool) {
        let Some(&c) = self.generations.get(&generation) else { return };
        let alarm = self.child[c].timer.timeout_of(c);
        if let (Some(alarm @ Alarm::StopTimeout(_)), false) | (Some(alarm @ Alarm::RepeatKill(_)), true) =
            (alarm, killed)
        {
            self.set_timer(c, to, alarm);
        }
    }

    /// Returns how long `c` may take to stop, given its share of the supervisor's deadline. `None` means no
    /// limit.
    fn stop_timeout(&self, c: ChildIx) -> Option<Duration> {
        let own = match self.child[c].shutdown() {
            Shutdown::BrutalKill => return Some(Duration::ZERO),
            Shutdown::Time(time) => Some(time),
            Shutdown::Infinity => None,
        };
        let node = self.node_of(c);
        let Some(deadline) = node.deadline.as_ref().filter(|_| node.is_ending()) else { return own };
        let own = own.unwrap_or(deadline.whole);
        let remaining = Duration::from_millis(deadline.end.0.saturating_sub(self.now.0));
        let chain = if node.sup.is_pool() { own } else { deadline.chain_time(c) };
        if chain <= remaining || chain.is_zero() {
            return Some(own.min(remaining));
        }
        Some(own.mul_f64(remaining.as_secs_f64() / chain.as_secs_f64()))
    }

    /// Returns the time that `c` contributes to a chain of stops under its supervisor's deadline.
    pub(crate) fn shutdown_time_in_chain(&self, c: ChildIx) -> Duration {
        match (self.child[c].shutdown(), &self.node_of(c).deadline) {
            (Shutdown::BrutalKill, _) | (_, None) => Duration::ZERO,
            (Shutdown::Time(time), _) => time,
            (Shutdown::Infinity, Some(deadline)) => deadline.whole,
        }
    }

    /// Sets the deadline of a supervisor that begins to stop, and computes how it is divided among the
    /// children.
    pub(crate) fn distribute_stop_deadline(&mut self, n: NodeIx) {
        if self.nodes[n].deadline.is_none()
            && let Some(c) = self.nodes[n].child
            && let Some(time) = self.subtree_timeout(c)
        {
            self.nodes[n].deadline = Some(StopDeadline::new(self.now, time));
            self.set_timer(c, self.now + time, Alarm::SubtreeTimeout(c));
        }
        if self.nodes[n].deadline.is_none() {
            return;
        }
        let live: Vec<ChildIx> = self.children(n).filter(|&c| self.child[c].st.is_live()).collect();
        let mut chains = HashMap::new();
        if self.nodes[n].by_dependencies() {
            for &c in &live {
                self.compute_chain_times(c, &mut chains);
            }
        }
        let left = live.iter().map(|&c| self.shutdown_time_in_chain(c)).sum();
        if let Some(deadline) = &mut self.nodes[n].deadline {
            deadline.left = left;
            deadline.chains = chains;
        }
    }

    /// Restores the saved deadline of a supervisor that was stopping.
    pub(crate) fn restore_deadline(&mut self, n: NodeIx, end: Time) {
        let whole = self.nodes[n].child.and_then(|c| self.subtree_timeout(c));
        let whole = whole.unwrap_or_else(|| end.since(self.now));
        self.nodes[n].deadline = Some(StopDeadline { end, ..StopDeadline::new(self.now, whole) });
    }

    fn subtree_timeout(&self, c: ChildIx) -> Option<Duration> {
        match self.child[c].shutdown() {
            Shutdown::Time(time) => Some(time),
            Shutdown::BrutalKill | Shutdown::Infinity => None,
        }
    }

    /// Computes the longest chain of shutdown times from `c` through its dependencies, which stop later. Uses
    /// an explicit stack because the graph may be deep.
    fn compute_chain_times(&self, c: ChildIx, chains: &mut HashMap<ChildIx, Duration>) {
        let mut stack = vec![c];
        while let Some(&x) = stack.last() {
            let after = self.child[x].edges.as_ref().map(|e| e.after.as_slice()).unwrap_or_default();
            let open = stack.len();
            stack.extend(after.iter().filter(|a| !chains.contains_key(a)));
            if stack.len() == open {
                let below = after.iter().map(|a| chains[a]).max().unwrap_or_default();
                let own =
                    if self.child[x].st.is_live() { self.shutdown_time_in_chain(x) } else { Duration::ZERO };
                chains.insert(x, own + below);
                stack.pop();
            }
        }
    }

    /// Emits OTP's `shutdown_error` report if a child that was being stopped exited with an unexpected
    /// reason.
    pub(crate) fn check_shutdown_error(&mut self, c: ChildIx, reason: Reason) {
        let child = &self.child[c];
        let brutal = child.shutdown() == Shutdown::BrutalKill;
        let permanent = child.item.restart == crate::spec::Restart::Permanent;
        let proper = match reason {
            Reason::Killed => brutal,
            Reason::Shutdown => !brutal || !permanent,
            Reason::Normal | Reason::ShutdownTerm => !permanent,
            _ => false,
        };
        let n = child.node;
        if proper || self.nodes[n].child.is_none() && n != FOREST_NODE {
            return;
        }
        if self.nodes[n].is_ending() && self.nodes[n].sup.is_pool() {
            let improper = &mut self.nodes[n].improper;
            match improper.iter_mut().find(|(r, _)| *r == reason) {
                Some((_, count)) => *count += 1,
                None => improper.push((reason, 1)),
            }
        } else {
            self.record_fact(c, What::ReportShutdownError { reason, count: None });
        }
    }

    /// Decides the next state of a child that its supervisor has stopped, or that was already down when it
    /// was due to stop.
    pub(crate) fn settle_stopped_child(&mut self, c: ChildIx) {
        let n = self.child[c].node;
        self.clear_stop_mark(c);
        self.cancel_timer(c);
        let ending = self.nodes[n].is_ending();
        let (path, ran) = (self.child[c].path, self.child[c].st.is_live());
        // An operator's restart also applies to a child that is held or temporary.
        let requested = self.has_waiter(c, WaitKind::OperatorStart) && !self.paths.is_kept_down(path);
        let goes_up = !ending && self.child[c].want == DesiredState::Up && (requested || !self.is_held(c));
        if self.child[c].st == ChildStatus::Parked {
            return;
        }
        if !goes_up {
            self.reply_to_waiters(
                c,
                |of| of != WaitKind::Stopped,
                Reply::Error(crate::effect::ErrorKind::Overtaken),
            );
        }
        self.reply_to_waiters(c, |of| of == WaitKind::Stopped, Reply::Ok);
        let delay =
            self.child[c].extensions.as_mut().map(|b| std::mem::take(&mut b.delay)).unwrap_or_default();
        if goes_up && !delay.is_zero() {
            let until = (self.child[c].at + delay).max(self.now);
            self.set_state(c, ChildStatus::Pending { until: Some(until) });
            self.set_timer(c, until, Alarm::BackoffElapsed(c));
        } else if goes_up && (requested || !self.child[c].is_temporary()) {
            self.set_state(c, ChildStatus::Waiting);
        } else if let Some(until) = self.paths[self.child[c].path].parked().filter(|_| !ending) {
            self.park(c, until);
        } else {
            self.set_state(c, ChildStatus::Down);
            if n == FOREST_NODE {
                self.report_tree_ended(c);
            } else if !ending
                && self.child[c].is_temporary()
                && !self.is_held(c)
                && (goes_up || self.child[c].is_sick())
            {
                // The child was stopped with its restart group, or because it was unhealthy.
                let reason = if self.child[c].is_sick() { Reason::Sick } else { Reason::Killed };
                self.handle_final_exit(c);
                self.set_drop_reason(path, reason);
            } else if !ending && self.is_dropped_when_down(c) {
                self.drop_child(c);
                if ran {
                    self.set_drop_reason(path, Reason::Shutdown);
                }
            }
        }
    }

    /// Stops a whole tree and records why it ends.
    pub(crate) fn stop_tree(&mut self, c: ChildIx, how: TreeEnd) {
        self.set_tree_end(c, how);
        self.child[c].want = DesiredState::Down;
        self.bring_down(c);
    }
}

impl StopDeadline {
    fn new(now: Time, whole: Duration) -> StopDeadline {
        StopDeadline { end: now + whole, whole, left: Duration::ZERO, chains: HashMap::new() }
    }

    fn chain_time(&self, c: ChildIx) -> Duration {
        self.chains.get(&c).copied().unwrap_or(self.left)
    }
}
