//! Decides what follows when a child exits unrequested or fails its health check.
//!
//! Every restart takes the same steps:
//!
//! 1. Decide: check the restart type, count the restart, and give up if the limit is exceeded.
//! 2. Stop the restart group.
//! 3. Wait for the backoff.
//! 4. Start the restart group.
//!
//! A restart is counted when the exit or the retry message is handled, and not again when its backoff ends. A
//! parent handles the exit of a supervisor like that of any other child, so escalation needs no mechanism of
//! its own.

use super::restart::{self, Verdict};
use crate::effect::ErrorKind;
use crate::event::{Exit, FailedStart, PathId};
use crate::fact::What;
use crate::records::child::{ChildIx, ChildStatus, DesiredState, SpecSummary, Stop};
use crate::records::node::{FOREST_NODE, Msg, NodeIx, WaitKind};
use crate::records::timers::Alarm;
use crate::spec::{AutoShutdown, Exhausted, Limit, Restart, Strategy};
use crate::time::Time;
use crate::{Engine, Reason, Reply};
use std::time::Duration;

impl Engine {
    /// Handles the message that a child exited without being asked to.
    pub(crate) fn handle_unrequested_exit(&mut self, n: NodeIx, c: ChildIx) {
        let ChildStatus::Ended { reason, early } = self.child[c].st else { return };
        if self.child[c].traits.job {
            return self.finish_job_run(c, reason, Reply::Ok);
        }
        let exit = self.child[c].past.exit.unwrap_or(Exit::Unknown);
        if n == FOREST_NODE && !early {
            self.set_state(c, ChildStatus::Down);
            self.report_tree_ended(c);
            return;
        }
        let SpecSummary { restart, plain, .. } = self.child[c].traits;
        let ends = if plain { None } else { self.child[c].worker().map(|w| &w.ends) };
        let verdict = restart::verdict(restart, reason, exit, ends);
        if self.is_held(c) {
            self.handle_exit_while_held(c, early || verdict == Verdict::Restart);
            return;
        }
        if early {
            let why =
                if self.child[c].is_supervisor() { FailedStart::Child } else { FailedStart::Ended(exit) };
            self.fail_start(c, why);
            return;
        }
        if restart == Restart::Permanent || !reason.is_normal() {
            self.record_fact(c, What::ReportChildTerminated { reason });
        }
        match verdict {
            Verdict::Restart if self.is_unproven(c) => self.fail_trial(c),
            Verdict::LeaveDown if self.is_unproven(c) && !reason.is_normal() => self.fail_trial(c),
            Verdict::Restart => self.count_and_restart(n, c),
            Verdict::Park => self.park(c, None),
            Verdict::LeaveDown => self.leave_down(n, c),
        }
    }

    /// Handles the exit of a held child, which is neither counted nor restarted. A later release starts it if
    /// `would_restart` is set.
    fn handle_exit_while_held(&mut self, c: ChildIx, would_restart: bool) {
        self.reply_to_waiters(c, |_| true, Reply::Error(ErrorKind::Held));
        if self.is_dropped_when_down(c) && !would_restart {
            self.drop_child(c);
        } else {
            self.child[c].want = if would_restart { DesiredState::Up } else { DesiredState::Down };
            self.set_state(c, ChildStatus::Down);
        }
    }

    fn leave_down(&mut self, n: NodeIx, c: ChildIx) {
        self.child[c].want = DesiredState::Down;
        self.set_state(c, ChildStatus::Down);
        let shuts_down = self.triggers_auto_shutdown(n, c);
        if shuts_down {
            self.record_fact(c, What::AutoShutdown);
        }
        let (path, gave_up) = (self.child[c].path, self.child[c].gave_up().is_some());
        let tree_ends = self.handle_final_exit(c);
        if gave_up {
            self.set_drop_reason(path, Reason::Crash);
        }
        if !tree_ends && shuts_down {
            self.stop_supervisor(n, Reason::Shutdown);
        }
    }

    fn triggers_auto_shutdown(&self, n: NodeIx, c: ChildIx) -> bool {
        self.child[c].traits.significant
            && match self.nodes[n].sup.auto_shutdown {
                AutoShutdown::Never => false,
                AutoShutdown::AnySignificant => true,
                AutoShutdown::AllSignificant => self.nodes[n].live_significant == 0,
            }
    }

    /// Handles a failed health check like an abnormal exit, except that the child still has to be stopped.
    pub(crate) fn handle_unhealthy(&mut self, n: NodeIx, c: ChildIx) {
        if self.is_held(c) || n == FOREST_NODE {
            return;
        }
        self.child[c].extensions().sick = self.child[c].generation;
        self.mark_dirty(c);
        self.record_fact(c, What::ReportChildTerminated { reason: Reason::Sick });
        if self.child[c].is_temporary() {
            self.child[c].want = DesiredState::Down;
            self.bring_down(c);
        } else {
            self.count_and_restart(n, c);
        }
    }

    /// Handles the retry message that follows a failed restart.
    pub(crate) fn retry_failed_start(&mut self, n: NodeIx, c: ChildIx) {
        if self.is_held(c) {
            self.set_state(c, ChildStatus::Down);
        } else {
            self.count_and_restart(n, c);
        }
    }

    /// Starts a child whose backoff or parking time has elapsed. The restart is not counted again.
    pub(crate) fn handle_delay_elapsed(&mut self, n: NodeIx, c: ChildIx) {
        match self.child[c].st {
            ChildStatus::Pending { until: Some(_) } if self.is_held(c) => {
                self.set_state(c, ChildStatus::Down)
            }
            ChildStatus::Pending { until: Some(_) } => self.restart_group(n, c, false),
            ChildStatus::Parked if !self.is_held(c) => self.unpark(c),
            _ => {}
        }
    }

    /// Counts a restart of `c`, and either restarts its group or handles the exceeded limit.
    fn count_and_restart(&mut self, n: NodeIx, c: ChildIx) {
        let plain = self.child[c].traits.plain;
        let own = if plain { None } else { self.child[c].worker().and_then(|w| w.limit.clone()) };
        let is_external = own.is_some() && self.is_external(c);
        let after_long_run = self.follows_long_run(c);
        let node = &mut self.nodes[n];
        let (count, intensity, period) = match &own {
            // The period of 0 distinguishes this restart from others that are not counted.
            Some(limit) if after_long_run => (0, limit.intensity, 0),
            _ if is_external => (0, node.sup.intensity, node.sup.period),
            Some(limit) => {
                let window = &mut self.child[c].extensions().window;
                (window.add(self.now, limit.period), limit.intensity, limit.period)
            }
            None => {
                self.paths.touch(node.path);
                (node.window.add(self.now, node.sup.period), node.sup.intensity, node.sup.period)
            }
        };
        if count > intensity {
            self.handle_limit_exceeded(n, c, own);
            return;
        }
        // With a minimum uptime of zero, only the backoff keeps a crash loop from using a whole CPU.
        let delay = if after_long_run && self.min_uptime(c) != Some(Duration::ZERO) {
            self.child[c].past.tries = 0;
            Duration::ZERO
        } else {
            self.next_backoff_delay(c)
        };
        let (alone, many);
        let group: &[ChildIx] = if self.is_restarted_alone(n) {
            alone = [c];
            &alone
        } else {
            many = self.restart_group_of(n, c);
            &many
        };
        let others = group.len() as u32 - 1;
        let strategy = self.nodes[n].sup.strategy;
        self.child[c].incident = self.current_incident;
        self.record_fact(
            c,
            What::Restart { strategy, others, count, intensity, period, own_limit: own.is_some() },
        );
        self.restart_with_delay(n, c, group, delay);
    }

    /// Returns whether `c` stands for a service that runs elsewhere. See [`crate::spec::Worker::external`].
    pub(crate) fn is_external(&self, c: ChildIx) -> bool {
        self.child[c].worker().is_some_and(|worker| worker.is_external())
    }

    fn handle_limit_exceeded(&mut self, n: NodeIx, c: ChildIx, own: Option<Limit>) {
        if self.is_on_trial(c) {
            // It is reported like a limit of the child's own, because only the child is parked.
            self.record_fact(c, What::LimitExceeded { then: Exhausted::Park, own_limit: true });
            if own.is_none() {
                // Otherwise the next crash of any sibling would end the supervisor because of this release.
                self.nodes[n].window.clear();
            }
            self.fail_trial(c);
            return;
        }
        let then = own.as_ref().map_or(self.nodes[n].sup.exhausted, |limit| limit.exhausted);
        self.record_fact(c, What::LimitExceeded { then, own_limit: own.is_some() });
        match own {
            Some(Limit { exhausted: Exhausted::Park, retry_after, .. }) => {
                let until = retry_after.map(|after| self.now + after);
                self.park(c, until);
            }
            _ => self.give_up(n, c),
        }
    }

    /// Gives up as OTP does: the restart that exceeded the limit is skipped, the remaining children stop, and
    /// the supervisor exits.
    fn give_up(&mut self, n: NodeIx, c: ChildIx) {
        if !self.child[c].st.is_live() || matches!(self.child[c].st, ChildStatus::Ended { .. }) {
            self.set_state(c, ChildStatus::Down);
        }
        self.nodes[n].gave_up = Some(self.nodes[n].sup.exhausted);
        self.nodes[n].culprit = Some(c);
        self.stop_supervisor(n, Reason::Shutdown);
    }

    fn next_backoff_delay(&mut self, c: ChildIx) -> Duration {
        if self.child[c].traits.plain {
            return Duration::ZERO;
        }
        let n = self.child[c].past.tries;
        let Some(backoff) = &self.child[c].item.backoff else { return Duration::ZERO };
        let tree = self.tree_root(self.child[c].node);
        let salt = restart::jitter_salt(self.seed_of(tree), &self.paths.spell(self.child[c].path));
        let delay = restart::backoff_delay(backoff, n, salt);
        self.child[c].past.tries = n.saturating_add(1);
        delay
    }

    /// Resets the backoff of a child and of everything below it.
    pub(crate) fn reset_backoff(&mut self, c: ChildIx) {
        self.child[c].past.tries = 0;
        self.mark_dirty(c);
        if self.child[c].is_supervisor() {
            self.reset_backoff_below(self.child[c].path);
        }
    }

    pub(crate) fn reset_backoff_below(&mut self, path: PathId) {
        for below in self.paths.all_below(path) {
            self.paths[below].forget_tries();
            if let Some(c) = self.paths[below].child {
                self.child[c].past.tries = 0;
            }
            self.paths.touch(below);
            self.reset_backoff_below(below);
        }
    }

    /// Stops the restart group at once, and starts it when it is down and `delay` has passed. The delay
    /// counts from the exit of the process.
    fn restart_with_delay(&mut self, n: NodeIx, c: ChildIx, group: &[ChildIx], delay: Duration) {
        let until = self.child[c].at + delay;
        let lives = matches!(self.child[c].st, ChildStatus::Up { .. });
        if delay.is_zero() || (!lives && until <= self.now) {
            self.begin_group_restart(n, c, group, true);
            return;
        }
        let nth = self.child[c].past.tries.saturating_sub(1);
        self.child[c].want = DesiredState::Up;
        if lives {
            self.child[c].extensions().delay = delay;
            self.record_fact(c, What::Backoff { until: self.now + delay, n: nth });
        } else {
            self.set_state(c, ChildStatus::Pending { until: Some(until) });
            self.set_timer(c, until, Alarm::BackoffElapsed(c));
            self.record_fact(c, What::Backoff { until, n: nth });
            if group.len() == 1 {
                return;
            }
        }
        self.begin_group_restart(n, c, group, false);
    }

    /// Restarts the group of `c`, or `only` that child, without counting the restart.
    pub(crate) fn restart_group(&mut self, n: NodeIx, c: ChildIx, only: bool) {
        let group = if only { vec![c] } else { self.restart_group_of(n, c) };
        self.begin_group_restart(n, c, &group, true);
    }

    /// Stops the running members of `group`. If `now` is false, the group starts only after the backoff of
    /// `c`.
    fn begin_group_restart(&mut self, n: NodeIx, c: ChildIx, group: &[ChildIx], now: bool) {
        self.child[c].incident = self.current_incident;
        if let ChildStatus::Ended { .. } = self.child[c].st {
            self.set_state(c, ChildStatus::Waiting);
        }
        for &x in group {
            let child = &mut self.child[x];
            // A delayed restart is added to the child's statistics when the delay ends.
            child.past.restarts += u32::from(if x == c { now } else { child.st.is_live() });
            self.mark_dirty(x);
        }
        if self.nodes[n].by_dependencies() {
            self.restart_group_by_dependencies(n, c, group, now);
        } else if group.len() == 1 && now && !self.child[c].st.is_live() {
            self.restart_alone(n, c);
        } else {
            self.restart_group_listed(n, c, group, now);
        }
    }

    fn is_restarted_alone(&self, n: NodeIx) -> bool {
        matches!(self.nodes[n].sup.strategy, Strategy::OneForOne | Strategy::SimpleOneForOne)
    }

    fn restart_group_of(&self, n: NodeIx, c: ChildIx) -> Vec<ChildIx> {
        if self.is_restarted_alone(n) || self.child[c].traits.job {
            vec![c]
        } else if self.nodes[n].by_dependencies() {
            self.group_by_dependencies(n, c)
        } else {
            self.listed_restart_group(n, c)
        }
    }

    /// Parks a child until an operator starts it or `until` is reached. The parking is stored with the path,
    /// so it survives restarts of the supervisors above.
    pub(crate) fn park(&mut self, c: ChildIx, until: Option<Time>) {
        let n = self.child[c].node;
        self.reply_to_waiters(c, |_| true, Reply::Error(ErrorKind::StartFailed));
        if self.nodes[n].is_ending() {
            self.set_state(c, ChildStatus::Down);
            return;
        }
        if matches!(self.child[c].st, ChildStatus::Up { .. }) {
            // An unhealthy child is still running and has to be stopped first.
            self.paths.stick(self.child[c].path, |s| s.parked = Some(until));
            self.child[c].want = DesiredState::Down;
            self.bring_down(c);
            return;
        }
        let path = self.child[c].path;
        self.cancel_timer(c);
        self.paths.stick(path, |s| s.parked = Some(until));
        self.clear_stop_mark(c);
        self.set_state(c, ChildStatus::Parked);
        self.record_fact(c, What::Parked { until });
        if let Some(until) = until {
            self.set_timer(c, until, Alarm::Unpark(c));
        }
        if self.is_on_trial(c) {
            // A failed apply does not end the tree, even if the child is essential or significant.
            self.wake(n);
            return;
        }
        // Parking an essential worker ends the tree even if a retry is planned, so that whatever runs the
        // tree notices the failure.
        let is_over = until.is_none() || self.child[c].worker().is_some();
        if is_over && self.handle_final_exit(c) {
            return;
        }
        if self.triggers_auto_shutdown(n, c) {
            self.record_fact(c, What::AutoShutdown);
            self.stop_supervisor(n, Reason::Shutdown);
        }
        self.wake(n);
    }

    /// Starts a parked child without counting a restart, and clears its restart window and backoff.
    pub(crate) fn unpark(&mut self, c: ChildIx) {
        let path = self.child[c].path;
        self.paths.stick(path, |s| s.parked = None);
        self.cancel_timer(c);
        if let Some(extensions) = &mut self.child[c].extensions {
            extensions.window.clear();
        }
        self.reset_backoff(c);
        self.set_state(c, ChildStatus::Waiting);
        self.bring_up(c);
        let n = self.child[c].node;
        if !self.nodes[n].by_dependencies() {
            // The siblings later in the list may have been waiting for this child.
            let waiting = self.unblocked_waiting_children(n, true);
            self.start_listed(n, waiting);
        }
    }

    /// Starts a child that is down, as an operation of its own.
    pub(crate) fn bring_up(&mut self, c: ChildIx) {
        let n = self.child[c].node;
        self.cancel_timer(c);
        self.child[c].want = DesiredState::Up;
        self.set_state(c, ChildStatus::Waiting);
        if !self.nodes[n].by_dependencies() {
            self.bring_up_listed(n, c);
        }
    }

    /// Stops a child. Its `want` field decides whether it starts again.
    pub(crate) fn bring_down(&mut self, c: ChildIx) {
        let n = self.child[c].node;
        if self.nodes[n].is_ending() {
            return;
        }
        if self.nodes[n].by_dependencies() {
            self.bring_down_by_dependencies(c);
        } else {
            self.bring_down_listed(n, c);
        }
    }

    /// Handles the release of a hold. Starts, in order, the children that exited during the hold and would
    /// have been restarted, and the parked children whose retry time has passed.
    pub(crate) fn resume_after_release(&mut self, n: NodeIx) {
        let down: Vec<ChildIx> = self
            .children(n)
            .filter(|&c| {
                self.child[c].st == ChildStatus::Down
                    && self.child[c].want == DesiredState::Up
                    && !self.is_held(c)
            })
            .collect();
        for &c in &down {
            self.set_state(c, ChildStatus::Waiting);
        }
        let overdue =
            |c: &ChildIx| self.paths[self.child[*c].path].parked().flatten().is_some_and(|at| at <= self.now);
        let parked: Vec<ChildIx> = self
            .children(n)
            .filter(|c| self.child[*c].st == ChildStatus::Parked && !self.is_held(*c))
            .filter(overdue)
            .collect();
        for c in parked {
            self.unpark(c);
        }
        if !self.nodes[n].by_dependencies() && !down.is_empty() {
            self.start_listed(n, down);
        }
    }

    pub(crate) fn handle_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::ReadyTimeout(c) => self.handle_ready_timeout(c),
            Alarm::Settled(c) => {
                if self.child[c].st == (ChildStatus::Up { ready: false }) {
                    self.mark_ready(c);
                }
            }
            Alarm::StopTimeout(c) => self.handle_stop_timeout(c),
            Alarm::RepeatKill(c) => self.repeat_kill(c),
            Alarm::SubtreeTimeout(c) => self.kill_subtree(c),
            Alarm::BackoffElapsed(c) | Alarm::Unpark(c) => {
                let (n, generation) = (self.child[c].node, self.child[c].generation);
                self.post(n, Msg::DelayElapsed(c, generation));
            }
            Alarm::Release(path) => self.release(path),
        }
    }

    /// Restarts a child at an operator's request, with the same restart group as a crash but without counting
    /// the restart.
    pub(crate) fn restart_by_operator(&mut self, n: NodeIx, c: ChildIx, only: bool) {
        let strategy = self.nodes[n].sup.strategy;
        let group = if only { vec![c] } else { self.restart_group_of(n, c) };
        let (others, intensity, period) =
            (group.len() as u32 - 1, self.nodes[n].sup.intensity, self.nodes[n].sup.period);
        self.child[c].incident = self.current_incident;
        self.record_fact(
            c,
            What::Restart { strategy, others, count: 0, intensity, period, own_limit: false },
        );
        self.begin_group_restart(n, c, &group, true);
    }

    pub(crate) fn has_start_request(&self, c: ChildIx) -> bool {
        [WaitKind::StartChild, WaitKind::RestartChild, WaitKind::OperatorStart]
            .iter()
            .any(|&of| self.has_waiter(c, of))
    }

    pub(crate) fn is_being_cancelled(&self, c: ChildIx) -> bool {
        matches!(self.child[c].st, ChildStatus::Stopping { why: Stop::Declined, .. })
    }
}
