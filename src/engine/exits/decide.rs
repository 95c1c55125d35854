//! Decides what follows when a child exits unrequested or fails its health check.
//!
//! Every restart takes the same steps:
//!
//! 1. Decide: check the restart type, count the restart unless [a dependency is to
//!    blame](super::blame), and give up if the limit is exceeded.
//! 2. Stop the restart group.
//! 3. Wait for the backoff.
//! 4. Start the restart group.
//!
//! A restart is counted when the exit or the retry message is handled, and not again when its
//! backoff ends. A parent handles the exit of a supervisor like that of any other child, so
//! escalation needs no mechanism of its own.

use super::restart::{self, ExitDecision};
use crate::interface::effect::ErrorKind;
use crate::interface::event::{Exit, FailedStart, PathId};
use crate::interface::fact::{RestartReason, What};
use crate::interface::spec::{AutoShutdown, Exhausted, InitialStart, Limit, Restart, Strategy};
use crate::interface::time::Time;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, SpecSummary, Stop};
use crate::records::node::{FOREST_NODE, Msg, NodeIndex, Phase, WaitKind};
use crate::records::timers::Alarm;
use crate::{Engine, Gen, Reason, Reply};
use std::time::Duration;

impl Engine {
    /// Handles the message that a child exited without being asked to.
    pub(crate) fn handle_unrequested_exit(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
    ) {
        let ChildStatus::Ended { reason, early } = self.child[child_index].state else { return };
        if self.child[child_index].summary.job {
            return self.finish_job_run(child_index, reason, Reply::Ok);
        }

        let exit = self.child[child_index].history.exit.unwrap_or(Exit::Unknown);
        if node_index == FOREST_NODE && !early {
            self.set_state(child_index, ChildStatus::Down);
            self.report_tree_ended(child_index);
            return;
        }

        let SpecSummary { restart, plain, .. } = self.child[child_index].summary;
        let ends =
            if plain { None } else { self.child[child_index].worker().map(|worker| &worker.ends) };
        let verdict = restart::verdict(restart, reason, exit, ends);
        if self.is_held(child_index) && !self.has_waiter(child_index, WaitKind::StartChild) {
            self.handle_exit_while_held(child_index, early || verdict == ExitDecision::Restart);
            return;
        }
        if early {
            let why = if self.child[child_index].is_supervisor() {
                FailedStart::Child
            } else {
                FailedStart::Ended(exit)
            };
            self.fail_start(child_index, why);
            return;
        }

        if verdict == ExitDecision::LeaveDown && self.restart_if_outdated(child_index) {
            return;
        }

        if restart == Restart::Permanent || !reason.is_normal() {
            self.record_fact(child_index, What::ReportChildTerminated { reason });
        }
        match verdict {
            ExitDecision::Restart if self.fails_trial(child_index) => self.fail_trial(child_index),
            ExitDecision::LeaveDown if self.is_unproven(child_index) && !reason.is_normal() => {
                self.fail_trial(child_index)
            }
            ExitDecision::Restart => {
                self.count_and_restart(node_index, child_index);
                if self.is_given_up(child_index) {
                    self.stop_followers(child_index);
                }
            }
            ExitDecision::Park => self.park(child_index, None),
            ExitDecision::LeaveDown => self.leave_down(node_index, child_index),
        }
    }

    /// Handles the exit of a held child, which is neither counted nor restarted. A later release
    /// starts it if `would_restart` is set.
    fn handle_exit_while_held(&mut self, child_index: ChildIndex, would_restart: bool) {
        self.reply_to_waiters(child_index, |_| true, Reply::Error(ErrorKind::Held));
        if would_restart && self.has_failed_its_only_run(child_index) {
            self.park_while_held(child_index);
        } else if self.is_dropped_when_down(child_index) && !would_restart {
            self.drop_child(child_index);
        } else {
            self.child[child_index].desired =
                if would_restart { DesiredState::Up } else { DesiredState::Down };
            self.set_state(child_index, ChildStatus::Down);
        }
    }

    fn leave_down(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        self.child[child_index].desired = DesiredState::Down;
        self.set_state(child_index, ChildStatus::Down);
        let shuts_down = self.triggers_auto_shutdown(node_index, child_index);
        let failed = if shuts_down { self.failed_significant_child(node_index) } else { None };
        if shuts_down && failed.is_none() {
            self.record_fact(child_index, What::AutoShutdown);
        }
        let path = self.child[child_index].path;
        let gave_up = self.child[child_index].gave_up().is_some();
        let tree_ends = self.handle_final_exit(child_index);
        if gave_up {
            self.set_drop_reason(path, Reason::Crash);
        }
        if !tree_ends && shuts_down {
            match failed {
                Some(failed) => self.give_up_on_parked(node_index, failed),
                None => self.stop_supervisor(node_index, Reason::Shutdown),
            }
        }
    }

    fn triggers_auto_shutdown(&self, node_index: NodeIndex, child_index: ChildIndex) -> bool {
        self.child[child_index].summary.significant
            && match self.nodes[node_index].sup.auto_shutdown {
                AutoShutdown::Never => false,
                AutoShutdown::AnySignificant => true,
                AutoShutdown::AllSignificant => self.nodes[node_index].live_significant == 0,
            }
    }

    /// Handles a failed health check like an abnormal exit, except that the child still has to be
    /// stopped.
    pub(crate) fn handle_unhealthy(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        if self.is_held(child_index) || node_index == FOREST_NODE {
            return;
        }
        self.child[child_index].extensions().sick = self.child[child_index].generation;
        self.mark_dirty(child_index);
        self.record_fact(child_index, What::ReportChildTerminated { reason: Reason::Sick });
        if self.child[child_index].summary.job {
            // The run fails as if its time were up, and nothing is restarted.
            self.request_stop_because(child_index, Stop::TooLate);
        } else if self.child[child_index].is_temporary() {
            self.child[child_index].desired = DesiredState::Down;
            self.bring_down(child_index);
        } else {
            self.count_and_restart(node_index, child_index);
        }
    }

    /// Handles the retry message that follows a failed restart.
    pub(crate) fn retry_failed_start(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        if self.is_held(child_index) && self.has_failed_its_only_run(child_index) {
            self.park_while_held(child_index);
        } else if self.is_held(child_index) {
            self.set_state(child_index, ChildStatus::Down);
        } else if self.is_init_step(child_index) {
            self.park(child_index, None);
        } else {
            self.count_and_restart(node_index, child_index);
        }
    }

    /// Starts a child whose backoff or parking time has elapsed, without counting the restart
    /// again, or makes a decision that was postponed.
    pub(crate) fn handle_delay_elapsed(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        match self.child[child_index].state {
            ChildStatus::Pending { until: Some(_) } if self.is_held(child_index) => {
                self.set_state(child_index, ChildStatus::Down)
            }
            ChildStatus::Pending { until: Some(_) } => {
                self.restart_group(node_index, child_index, false)
            }
            ChildStatus::Pending { until: None } => {
                self.retry_failed_start(node_index, child_index)
            }
            ChildStatus::Parked if !self.is_held(child_index) => self.retry_parked(child_index),
            _ => {}
        }
    }

    /// Counts a restart of `child_index`, and either restarts its group or handles the exceeded
    /// limit.
    fn count_and_restart(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        if self.has_failed_its_only_run(child_index) {
            return self.handle_failed_run(child_index);
        }

        let is_excused = self.is_exit_excused(child_index);
        if self.restart_if_blameless(child_index)
            || (!is_excused && self.postpone_verdict(node_index, child_index))
        {
            return;
        }

        let plain = self.child[child_index].summary.plain;
        let own = if plain {
            None
        } else {
            self.child[child_index].worker().and_then(|worker| worker.limit.clone())
        };
        let is_external = own.is_some() && self.is_external(child_index);
        let after_long_run = self.follows_long_run(child_index);

        let node = &mut self.nodes[node_index];
        let (reason, intensity, period) = match &own {
            Some(limit) if after_long_run => {
                (RestartReason::AfterLongRun, limit.intensity, limit.period)
            }
            _ if is_external || is_excused => {
                (RestartReason::External, node.sup.intensity, node.sup.period)
            }
            Some(limit) => {
                let count = self.child[child_index].extensions().window.add(self.now, limit.period);
                (RestartReason::Counted { count, own_limit: true }, limit.intensity, limit.period)
            }
            None => {
                self.paths.touch(node.path);
                let count = node.window.add(self.now, node.sup.period);
                (
                    RestartReason::Counted { count, own_limit: false },
                    node.sup.intensity,
                    node.sup.period,
                )
            }
        };

        if let RestartReason::Counted { count, .. } = reason {
            if count > intensity {
                return self.handle_limit_exceeded(node_index, child_index, own);
            }
            self.note_charge(child_index);
        }

        // With a minimum uptime of zero, only the backoff keeps a crash loop from using a whole
        // CPU.
        let delay = if after_long_run && self.min_uptime(child_index) != Some(Duration::ZERO) {
            self.child[child_index].history.tries = 0;
            Duration::ZERO
        } else {
            self.next_backoff_delay(child_index)
        };

        let (alone, many);
        let group: &[ChildIndex] = if self.is_restarted_alone(node_index) {
            alone = [child_index];
            &alone
        } else {
            many = self.restart_group_of(node_index, child_index);
            &many
        };

        let others = group.len() as u32 - 1;
        let strategy = self.nodes[node_index].sup.strategy;
        self.child[child_index].incident = self.current_incident;
        self.record_fact(
            child_index,
            What::Restart { reason, strategy, others, intensity, period },
        );
        self.restart_with_delay(node_index, child_index, group, delay);
    }

    /// Notes that the coming exit of a generation has a cause outside the tree.
    pub(crate) fn excuse_exit(&mut self, generation: Gen) {
        if let Some(&child_index) = self.generations.get(&generation) {
            self.child[child_index].extensions().excused_exit = Some(generation);
        }
    }

    pub(crate) fn is_exit_excused(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        child.extensions.as_ref().is_some_and(|it| it.excused_exit == Some(child.generation))
    }

    /// Returns whether `child_index` stands for a service that runs elsewhere. See
    /// [`crate::spec::Worker::external`].
    pub(crate) fn is_external(&self, child_index: ChildIndex) -> bool {
        self.child[child_index].worker().is_some_and(|worker| worker.is_external())
    }

    fn handle_limit_exceeded(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
        own: Option<Limit>,
    ) {
        if self.is_on_trial(child_index) {
            // It is reported like a limit of the child's own, because only the child is parked.
            self.record_fact(
                child_index,
                What::LimitExceeded { then: Exhausted::Park, own_limit: true },
            );
            if own.is_none() {
                // Otherwise the next crash of any sibling would end the supervisor because of this
                // release.
                self.nodes[node_index].window.clear();
            }
            self.fail_trial(child_index);
            return;
        }
        let then =
            own.as_ref().map_or(self.nodes[node_index].sup.exhausted, |limit| limit.exhausted);
        self.record_fact(child_index, What::LimitExceeded { then, own_limit: own.is_some() });
        match own {
            Some(Limit { exhausted: Exhausted::Park, retry_after, .. }) => {
                let until = retry_after.map(|after| self.now + after);
                self.park(child_index, until);
            }
            _ => self.give_up(node_index, child_index),
        }
    }

    /// Gives up as OTP does: the restart that exceeded the limit is skipped, the remaining children
    /// stop, and the supervisor exits.
    pub(super) fn give_up(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        if !self.child[child_index].state.is_live()
            || matches!(self.child[child_index].state, ChildStatus::Ended { .. })
        {
            self.set_state(child_index, ChildStatus::Down);
        }
        self.nodes[node_index].gave_up = Some(self.nodes[node_index].sup.exhausted);
        self.nodes[node_index].culprit = Some(child_index);
        // Otherwise the rest of the escalation would pass as a part of the supervisor's start.
        if let Some(supervisor) = self.nodes[node_index].child {
            self.child[supervisor].incident = self.current_incident;
        }
        self.stop_supervisor(node_index, Reason::Shutdown);
    }

    /// Returns whether a supervisor is going to exit with a failure. Either it is stopping its
    /// children for that reason, or a supervisor below it is, and there is no restart left for
    /// that one.
    pub(crate) fn is_bound_to_fail(&self, child_index: ChildIndex) -> bool {
        let Some(node_index) = self.child[child_index].sub else { return false };
        let node = &self.nodes[node_index];
        let exits = matches!(node.sup.exhausted, Exhausted::Escalate | Exhausted::Exit);
        if let Phase::Ending(reason) = node.phase {
            return reason == Reason::FailedStart || exits && node.gave_up.is_some();
        }

        let has_no_restart_left =
            node.window.clone().add(self.now, node.sup.period) > node.sup.intensity;
        let is_fatal = |below: ChildIndex| {
            let child = &self.child[below];
            let fails_start =
                self.is_initial_start(below) && node.sup.initial_start == InitialStart::Fail;
            let is_counted = child.summary.restart == Restart::Permanent
                && !self.has_waiter(below, WaitKind::StartChild)
                && !self.is_on_trial(below)
                // The request has already marked the root as stopped, which `is_held` would count.
                && !self.paths[child.path].is_held_itself();

            !matches!(child.state, ChildStatus::Stopping { .. })
                && (fails_start || is_counted && exits && has_no_restart_left)
        };
        self.children(node_index).any(|below| self.is_bound_to_fail(below) && is_fatal(below))
    }

    fn next_backoff_delay(&mut self, child_index: ChildIndex) -> Duration {
        if self.child[child_index].summary.plain {
            return Duration::ZERO;
        }
        let tries = self.child[child_index].history.tries;
        let Some(backoff) = &self.child[child_index].item.backoff else { return Duration::ZERO };
        let tree = self.tree_root(self.child[child_index].node);
        let salt = restart::jitter_salt(
            self.seed_of(tree),
            &self.paths.spell(self.child[child_index].path),
        );
        let delay = restart::backoff_delay(backoff, tries, salt);
        self.child[child_index].history.tries = tries.saturating_add(1);
        delay
    }

    /// Resets the backoff of a child and of everything below it, which all starts afresh.
    pub(crate) fn reset_backoff(&mut self, child_index: ChildIndex) {
        self.child[child_index].history.tries = 0;
        self.mark_dirty(child_index);
        if self.child[child_index].is_supervisor() {
            self.reset_backoff_below(self.child[child_index].path);
            self.forget_finished_below(self.child[child_index].path);
        }
    }

    pub(crate) fn reset_backoff_below(&mut self, path: PathId) {
        for below in self.paths.all_below(path) {
            self.paths[below].forget_tries();
            if let Some(child_index) = self.paths[below].child {
                self.child[child_index].history.tries = 0;
            }
            self.paths.touch(below);
            self.reset_backoff_below(below);
        }
    }

    /// Stops the restart group at once, and starts it when it is down and `delay` has passed. The
    /// delay counts from the exit of the process.
    fn restart_with_delay(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
        group: &[ChildIndex],
        delay: Duration,
    ) {
        let until = self.child[child_index].at + delay;
        let lives = matches!(self.child[child_index].state, ChildStatus::Up { .. });
        if delay.is_zero() || (!lives && until <= self.now) {
            self.begin_group_restart(node_index, child_index, group, true);
            return;
        }

        let nth = self.child[child_index].history.tries.saturating_sub(1);
        self.child[child_index].desired = DesiredState::Up;
        if lives {
            self.child[child_index].extensions().delay = delay;
            self.record_fact(child_index, What::Backoff { until: self.now + delay, n: nth });
        } else {
            self.set_state(child_index, ChildStatus::Pending { until: Some(until) });
            self.set_timer(child_index, until, Alarm::BackoffElapsed(child_index));
            self.record_fact(child_index, What::Backoff { until, n: nth });
            if group.len() == 1 {
                return;
            }
        }

        self.begin_group_restart(node_index, child_index, group, false);
    }

    /// Restarts the group of `child_index`, or `only` that child, without counting the restart.
    pub(crate) fn restart_group(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
        only: bool,
    ) {
        let group =
            if only { vec![child_index] } else { self.restart_group_of(node_index, child_index) };
        self.begin_group_restart(node_index, child_index, &group, true);
    }

    /// Stops the running members of `group`. If `now` is false, the group starts only after the
    /// backoff of `child_index`.
    pub(crate) fn begin_group_restart(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
        group: &[ChildIndex],
        now: bool,
    ) {
        self.child[child_index].incident = self.current_incident;
        if let ChildStatus::Ended { .. } = self.child[child_index].state {
            self.set_state(child_index, ChildStatus::Waiting);
        }

        for &other in group {
            if other != child_index && self.sits_out(other) {
                if self.shelters_held(other) {
                    self.child[other].extensions().passed_over = self.child[other].generation;
                    self.mark_dirty(other);
                }
                continue;
            }
            let child = &mut self.child[other];
            // A delayed restart is added to the child's statistics when the delay ends.
            let is_restarted = if other == child_index { now } else { child.state.is_live() };
            if is_restarted {
                child.history.count_restart();
            }
            self.mark_dirty(other);
        }

        if self.nodes[node_index].by_dependencies() {
            self.restart_group_by_dependencies(node_index, child_index, group, now);
        } else if group.len() == 1 && now && !self.child[child_index].state.is_live() {
            self.restart_alone(node_index, child_index);
        } else {
            self.restart_group_listed(node_index, child_index, group, now);
        }
    }

    pub(crate) fn is_restarted_alone(&self, node_index: NodeIndex) -> bool {
        matches!(
            self.nodes[node_index].sup.strategy,
            Strategy::OneForOne | Strategy::SimpleOneForOne
        )
    }

    pub(crate) fn restart_group_of(
        &self,
        node_index: NodeIndex,
        child_index: ChildIndex,
    ) -> Vec<ChildIndex> {
        if self.is_restarted_alone(node_index) || self.child[child_index].summary.job {
            vec![child_index]
        } else if self.nodes[node_index].by_dependencies() {
            self.group_by_dependencies(node_index, child_index)
        } else {
            self.listed_restart_group(node_index, child_index)
        }
    }

    /// Parks a child until an operator starts it or `until` is reached. The parking is stored with
    /// the path, so it survives restarts of the supervisors above.
    pub(crate) fn park(&mut self, child_index: ChildIndex, until: Option<Time>) {
        let node_index = self.child[child_index].node;
        self.reply_to_waiters(child_index, |_| true, Reply::Error(ErrorKind::StartFailed));
        if self.nodes[node_index].is_ending() {
            self.set_state(child_index, ChildStatus::Down);
            return;
        }
        if matches!(self.child[child_index].state, ChildStatus::Up { .. }) {
            // An unhealthy child is still running and has to be stopped first.
            self.paths.stick(self.child[child_index].path, |sticky| sticky.parked = Some(until));
            self.child[child_index].desired = DesiredState::Down;
            self.bring_down(child_index);
            return;
        }

        let path = self.child[child_index].path;
        self.cancel_timer(child_index);
        self.paths.stick(path, |sticky| sticky.parked = Some(until));
        self.clear_stop_mark(child_index);
        self.set_state(child_index, ChildStatus::Parked);
        self.record_fact(child_index, What::Parked { until });
        if let Some(until) = until {
            self.set_timer(child_index, until, Alarm::Unpark(child_index));
        }

        if self.is_on_trial(child_index) {
            // A failed trial does not end the tree, even if the child is essential or significant.
            self.wake(node_index);
            return;
        }

        // Parking an essential worker ends the tree even if a retry is planned, so that whatever
        // runs the tree notices the failure.
        let is_over = until.is_none() || self.child[child_index].worker().is_some();
        if is_over && self.handle_final_exit(child_index) {
            return;
        }
        if until.is_none()
            && !self.is_root(child_index)
            && self.end_if_essential_is_stranded(child_index)
        {
            return;
        }

        if self.triggers_auto_shutdown(node_index, child_index) {
            match self.failed_significant_child(node_index) {
                Some(failed) => self.give_up_on_parked(node_index, failed),
                None => {
                    self.record_fact(child_index, What::AutoShutdown);
                    self.stop_supervisor(node_index, Reason::Shutdown);
                }
            }
        }
        self.wake(node_index);
    }

    /// Returns a significant child that is parked, which makes an automatic shutdown a failure. As
    /// in OTP, every exit of a temporary child is expected.
    fn failed_significant_child(&self, node_index: NodeIndex) -> Option<ChildIndex> {
        self.children(node_index).find(|&child_index| {
            let child = &self.child[child_index];
            child.summary.significant
                && child.state == ChildStatus::Parked
                && !child.is_temporary()
                && !self.paths[child.path].is_stopped()
                && !self.is_on_trial(child_index)
        })
    }

    /// Gives up because of a parked child, which the supervisor's next incarnation starts again.
    fn give_up_on_parked(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        self.paths.stick(self.child[child_index].path, |sticky| sticky.parked = None);
        self.cancel_timer(child_index);
        self.give_up(node_index, child_index);
    }

    /// Starts a parked child together with its restart group, which the crash that parked it has
    /// left running.
    pub(crate) fn retry_parked(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        let group = self.restart_group_of(node_index, child_index);
        if group.len() == 1 {
            return self.unpark(child_index);
        }

        self.end_parking(child_index);
        self.begin_group_restart(node_index, child_index, &group, true);
    }

    /// Lets a parked child wait for its start, and clears its restart window and backoff.
    fn end_parking(&mut self, child_index: ChildIndex) {
        let path = self.child[child_index].path;
        self.paths.stick(path, |sticky| sticky.parked = None);
        self.cancel_timer(child_index);
        if let Some(extensions) = &mut self.child[child_index].extensions {
            extensions.window.clear();
        }
        self.reset_backoff(child_index);
        self.set_state(child_index, ChildStatus::Waiting);
    }

    /// Starts a parked child alone, without counting a restart.
    pub(crate) fn unpark(&mut self, child_index: ChildIndex) {
        self.end_parking(child_index);
        self.bring_up(child_index);
        let node_index = self.child[child_index].node;
        if !self.nodes[node_index].by_dependencies() {
            // The siblings later in the list may have been waiting for this child.
            let waiting = self.unblocked_waiting_children(node_index, true);
            self.start_listed(node_index, waiting);
        }
    }

    /// Starts a child that is down, as an operation of its own.
    pub(crate) fn bring_up(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        self.cancel_timer(child_index);
        self.child[child_index].desired = DesiredState::Up;
        self.child[child_index].incident = self.current_incident;
        self.set_state(child_index, ChildStatus::Waiting);
        if !self.nodes[node_index].by_dependencies() {
            self.bring_up_listed(node_index, child_index);
        }
    }

    /// Stops a child. Its `desired` field decides whether it starts again.
    pub(crate) fn bring_down(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        if self.nodes[node_index].is_ending() {
            return;
        }
        if self.nodes[node_index].by_dependencies() {
            self.bring_down_by_dependencies(child_index);
        } else {
            self.bring_down_listed(node_index, child_index);
        }
    }

    /// Handles the release of a hold. Starts, in order, the children that exited during the hold
    /// and would have been restarted, and the parked children whose retry time has passed.
    pub(crate) fn resume_after_release(&mut self, node_index: NodeIndex) {
        let down: Vec<ChildIndex> = self
            .children(node_index)
            .filter(|&child_index| {
                self.child[child_index].state == ChildStatus::Down
                    && self.child[child_index].desired == DesiredState::Up
                    && !self.is_held(child_index)
            })
            .collect();
        for &child_index in &down {
            self.set_state(child_index, ChildStatus::Waiting);
        }

        let overdue = |child_index: &ChildIndex| {
            self.paths[self.child[*child_index].path]
                .parked()
                .flatten()
                .is_some_and(|at| at <= self.now)
        };
        let parked: Vec<ChildIndex> = self
            .children(node_index)
            .filter(|child_index| {
                self.child[*child_index].state == ChildStatus::Parked && !self.is_held(*child_index)
            })
            .filter(overdue)
            .collect();
        for child_index in parked {
            self.retry_parked(child_index);
        }

        if !self.nodes[node_index].by_dependencies() && !down.is_empty() {
            self.start_listed(node_index, down);
        }
        self.catch_up_on_restart(node_index);
    }

    pub(crate) fn handle_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::ReadyTimeout(child_index) => self.handle_ready_timeout(child_index),
            Alarm::Settled(child_index) => {
                if self.child[child_index].state == (ChildStatus::Up { ready: false }) {
                    self.mark_ready(child_index);
                }
            }
            Alarm::StopTimeout(child_index) => self.handle_stop_timeout(child_index),
            Alarm::RepeatKill(child_index) => self.repeat_kill(child_index),
            Alarm::SubtreeTimeout(child_index) => self.kill_subtree(child_index),
            Alarm::BackoffElapsed(child_index) | Alarm::Unpark(child_index) => {
                let node_index = self.child[child_index].node;
                let generation = self.child[child_index].generation;
                self.post(node_index, Msg::DelayElapsed(child_index, generation));
            }
            Alarm::Stalled(node_index) => self.wake(node_index),
            Alarm::Release(path) => self.release(path),
        }
    }

    /// Restarts a child at an operator's request, with the same restart group as a crash but
    /// without counting the restart.
    pub(crate) fn restart_by_operator(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
        only: bool,
    ) {
        let strategy = self.nodes[node_index].sup.strategy;
        let group =
            if only { vec![child_index] } else { self.restart_group_of(node_index, child_index) };
        let others = group.len() as u32 - 1;
        let intensity = self.nodes[node_index].sup.intensity;
        let period = self.nodes[node_index].sup.period;
        let followers = self.all_followers(child_index, |it| self.is_in_effect(it));
        // The followers of a child that is down keep running until it is back, as after its crash.
        let stops_followers = self.child[child_index].state.is_ready_or_done();

        self.tolerate_outages_with(child_index, &group);
        self.put_group_on_trial(child_index, &group);
        for (follower, _) in followers {
            self.put_group_on_trial(follower, &[]);
        }
        self.child[child_index].incident = self.current_incident;
        self.record_fact(
            child_index,
            What::Restart { reason: RestartReason::Requested, strategy, others, intensity, period },
        );

        self.begin_group_restart(node_index, child_index, &group, true);
        if stops_followers {
            self.stop_followers(child_index);
        }
    }

    pub(crate) fn has_start_request(&self, child_index: ChildIndex) -> bool {
        [WaitKind::StartChild, WaitKind::RestartChild, WaitKind::OperatorStart]
            .iter()
            .any(|&of| self.has_waiter(child_index, of))
    }

    pub(crate) fn is_being_cancelled(&self, child_index: ChildIndex) -> bool {
        matches!(self.child[child_index].state, ChildStatus::Stopping { why: Stop::Declined, .. })
    }
}
