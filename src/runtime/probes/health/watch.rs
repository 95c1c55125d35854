//! The health state machine of one generation. It reads no clock and makes no system calls.
//!
//! ```text
//!            due                  failure or timeout
//! Waiting ────────► Checking ──────────────────────────► miss ── consecutive misses ──► verdict
//!    ▲                │ success                                                           │
//!    └────────────────┴──────────── grace period, once per episode ◄── starved ───────────┤
//!                                                                                         └──► unhealthy
//! ```
//!
//! A watchdog is never probed. Each keep-alive moves its deadline, and a single missed deadline
//! leads to a verdict.
//!
//! * An *episode* lasts from the first miss to the next success. It has at most one grace period,
//!   which allows the same number of misses again. A service that still fails after that is
//!   unhealthy, even if it is starved.
//! * After a miss, checks follow each other at the retry interval, if there is one. A grace period
//!   uses the normal interval, because its purpose is to give an overloaded host time.
//! * A check that fails while a dependency is down *suspends* the restart, unless the service does
//!   not need that dependency. [`super::outage`] decides that, and whether the failure is excused.
//!   The suspension and the resumption are each recorded once.
//! * [Rechecks](super::recheck) look for a recovery between the regular checks.
//! * While it is not known whether a dependency passes its own checks, the verdict is deferred.
//!   Otherwise one hung service would get all its dependents restarted.
//! * A service that keeps failing and gets no verdict is reported, once per episode.
//! * After a timeout, the watch waits another [`RESPONSE_GRACE`], because a response may have
//!   arrived while the daemon was not running.
//! * If woodward itself handles a deadline late, the service gets its grace period as if it were
//!   starved.

use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::cgroups::pressure::Pressure;
use woodward_host::record::format::span;
use woodward_model::plan::{Check, Health};

use super::outage::{Blame, DependencyOutage, Evidence, INDEPENDENT_AFTER};
use super::recheck::{LONGEST_PAUSE, Recheck};
use super::schedule::Phase;
use super::starved::starved;
use crate::probes::readiness::NotReady;

/// How long after its timeout a response is still accepted.
const RESPONSE_GRACE: Duration = Duration::from_millis(100);
/// How long a verdict may be put off before the service is reported as not working.
const REPORT_AFTER: Duration = Duration::from_secs(60);

/// The least time between the start of a check and that of one which is brought forward.
const EARLY_CHECK_GAP: Duration = Duration::from_millis(500);

/// How a service is checked.
struct Settings {
    every: Duration,
    retry_every: Option<Duration>,
    timeout: Duration,
    /// The number of consecutive misses that lead to a verdict.
    misses: u32,
    /// The keep-alive interval, if the check is a watchdog. The service may change it.
    watchdog: Option<Duration>,
    /// Whether the child is a task, whose keep-alive is a call.
    is_task: bool,
    /// How old the work that a successful check proves may be.
    max_age: Duration,
}

impl Settings {
    fn new(health: &Health) -> Settings {
        let (watchdog, max_age) = match health.check {
            Check::Watchdog(time) => (Some(time), Duration::ZERO),
            Check::Fresh { max_age, .. } => (None, max_age),
            Check::Probe(_) => (None, Duration::ZERO),
        };
        Settings {
            every: health.every,
            retry_every: None,
            timeout: health.timeout,
            misses: if watchdog.is_some() { 1 } else { health.misses },
            watchdog,
            is_task: false,
            max_age,
        }
    }
}

/// The health state machine of one generation.
pub struct Watch {
    settings: Settings,

    // The schedule.
    phase: Phase,
    /// When `start_after` ends.
    checked_from: Time,
    recheck: Option<Recheck>,
    /// While a recheck runs, when the next regular check is due. It takes that check's place if it
    /// lasts so long.
    displaced: Option<Time>,

    // The current check.
    state: State,
    checks_started: u32,
    /// When the latest check started.
    last_start: Time,
    /// `Some` during [`RESPONSE_GRACE`]. The value is whether woodward noticed the timeout late.
    timed_out: Option<bool>,

    // The results so far.
    missed: u32,
    grace_used: bool,
    suspended: bool,
    last_success: Time,
    evidence: Evidence,
    /// When the first check of this episode failed or could not be run, and how many have done so.
    episode: Option<(Time, u32)>,
    /// When the latest unbroken series of successful checks began.
    passing_since: Option<Time>,
}

/// What the watch is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The time of the next check, or the deadline of a watchdog.
    Waiting(Time),
    /// The result of check number `n`, which times out at `until`.
    Checking { n: u32, until: Time },
}

/// The inputs of one step of a [`Watch`]: the time, the state of the service's dependencies, and
/// the pressure on it.
#[derive(Clone, Copy)]
pub struct StepContext<'a> {
    pub now: Time,
    /// The dependencies that are down, if there are any.
    pub dependency_down: Option<DependencyOutage>,
    /// Whether a dependency may turn out to be down, because of its health checks.
    pub dependency_failing: bool,
    /// Whether the daemon is handling this deadline late.
    pub late: bool,
    /// Reads the current pressure on the service.
    pub pressure: &'a dyn Fn() -> Pressure,
}

/// An action or result that a step of the watch produces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchAction {
    /// Start check number n.
    StartCheck(u32),
    /// Cancel the running check.
    CancelCheck,
    /// Failed checks no longer restart the service.
    Suspended,
    /// The suspension has ended.
    Resumed,
    /// The check failed for this reason because of a dependency, which also excuses the earlier
    /// misses.
    Excused(NotReady),
    /// The check failed for this reason, and does not count because a dependency was down until
    /// just now.
    Uncounted(NotReady),
    /// The service does not work, but gets no verdict and keeps running.
    Failing,
    /// The check succeeded.
    Passed,
    /// The check failed, for this reason.
    Missed(NotReady),
    /// The service gets its grace period. The text describes the pressure.
    Starved(String),
    /// The service is unhealthy.
    Unhealthy,
}

impl Watch {
    /// Creates the watch for a service that has just become ready. `n` numbers the watches of this
    /// daemon and sets the phase.
    pub fn new(health: &Health, n: u32, now: Time) -> Watch {
        let phase = Phase::nth(n);
        let from = now + health.start_after;
        let settings = Settings::new(health);
        let first = match settings.watchdog {
            Some(time) => from + time,
            None => phase.next(from, health.every),
        };

        // A problem may have outlasted a reboot or a daemon, and then waits for the first success.
        let earliest = from.max(now + EARLY_CHECK_GAP);
        let due =
            if health.every > LONGEST_PAUSE { phase.next(earliest, LONGEST_PAUSE) } else { first };

        let recheck = settings.watchdog.is_none().then(|| Recheck::between(earliest, due));
        Watch {
            settings,
            phase,
            checked_from: from,
            recheck,
            displaced: None,
            state: State::Waiting(first),
            checks_started: 0,
            last_start: now,
            timed_out: None,
            missed: 0,
            grace_used: false,
            suspended: false,
            last_success: now,
            evidence: Evidence { ready: now, worked: None, is_at_fault: false },
            episode: None,
            passing_since: None,
        }
    }

    /// Makes the first check early, because the previous run has failed.
    pub(crate) fn after_failure(self) -> Watch {
        Watch { recheck: self.recheck.map(Recheck::early), ..self }
    }

    /// Repeats a failed check within seconds, because something waits for the service.
    pub(crate) fn recheck_soon(&mut self) {
        if self.settings.watchdog.is_none() {
            self.recheck = self.recheck.map(Recheck::awaited);
        }
    }

    /// Returns whether the service has passed every check for [`INDEPENDENT_AFTER`], all of it
    /// after `time`.
    pub(super) fn has_kept_passing_after(&self, time: Time) -> bool {
        let series = self.passing_since.zip(self.evidence.worked);
        series.is_some_and(|(first, last)| last >= first.max(time) + INDEPENDENT_AFTER)
    }

    /// Sets when the service became ready, which may have been under an earlier daemon.
    pub(crate) fn ready_since(mut self, ready: Time) -> Watch {
        self.evidence.ready = ready;
        self
    }

    /// Continues the episode of an earlier watch, which may have reported it already.
    pub(crate) fn continue_episode(&mut self, since: Time, is_reported: bool) {
        self.episode = Some((since, self.settings.misses));
        self.evidence.is_at_fault = is_reported;
    }

    /// Forgets since when the service has been failing, because that time is excused.
    pub fn forget_episode(&mut self) {
        self.episode = None;
        self.evidence.is_at_fault = false;
    }

    /// Returns the start of the episode, once it has enough misses for a verdict.
    pub fn unhealthy_since(&self) -> Option<Time> {
        self.episode.filter(|(_, count)| *count >= self.settings.misses).map(|(since, _)| since)
    }

    /// Counts a check that has not succeeded.
    fn extend_episode(&mut self, now: Time) {
        let (_, count) = self.episode.get_or_insert((now, 0));
        *count = count.saturating_add(1);
    }

    /// Reports the service if it has been unhealthy for `time`, unless that was done before.
    fn report_after(&mut self, time: Duration, now: Time) -> Option<WatchAction> {
        let is_due = self.unhealthy_since().is_some_and(|since| now.since(since) >= time);
        if !is_due || self.evidence.is_at_fault {
            return None;
        }
        self.evidence.is_at_fault = true;
        Some(WatchAction::Failing)
    }

    /// Returns whether a dependency that went down at `since` may be why the service fails.
    pub(super) fn may_need(&self, since: Time) -> bool {
        let outage = DependencyOutage { since, blocks_start: false, is_unhealthy: false };
        self.evidence.blame(Some(outage)) == Blame::Dependency
    }

    /// Sets the interval from the start of a failed check to the start of the next one.
    pub fn retrying(mut self, retry_every: Option<Duration>) -> Watch {
        self.settings.retry_every = retry_every;
        self
    }

    /// Sets whether the child is a task.
    pub(crate) fn of_task(mut self, is_task: bool) -> Watch {
        self.settings.is_task = is_task;
        self
    }

    /// Returns when [`Watch::handle_due`] must be called next.
    pub fn next_due(&self) -> Time {
        match self.state {
            State::Waiting(at) => self.recheck.map_or(at, |recheck| recheck.due.min(at)),
            State::Checking { until, .. } => until,
        }
    }

    /// Brings the next check forward as far as `start_after` allows. Returns whether it then runs
    /// at once.
    pub(super) fn check_early(&mut self, now: Time) -> bool {
        if self.settings.watchdog.is_some() {
            return false;
        }
        let earliest = now.max(self.checked_from).max(self.last_start + EARLY_CHECK_GAP);
        match &mut self.state {
            State::Waiting(at) => {
                *at = earliest.min(*at);
                *at <= now + EARLY_CHECK_GAP
            }
            State::Checking { .. } => {
                self.displaced = None;
                true
            }
        }
    }

    /// Returns whether checks have failed since the last success, unless they are suspended.
    #[cfg(any(test, feature = "full"))]
    pub fn is_failing(&self) -> bool {
        (self.missed > 0 || self.grace_used) && !self.suspended
    }

    /// Returns whether restarts are suspended for a dependency.
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended
    }

    /// Starts the next check or handles a timeout, when the time from [`Watch::next_due`] has come.
    pub fn handle_due(&mut self, context: &StepContext<'_>) -> Vec<WatchAction> {
        if let State::Waiting(regular) = self.state {
            let is_recheck = self.next_due() < regular;
            if self.settings.watchdog.is_none() {
                self.displaced = is_recheck.then_some(regular);
                return self.start_check(context);
            }
            // A watchdog cannot be probed, but any keep-alive would have cancelled the recheck.
            if is_recheck {
                self.plan_recheck(context.now);
                return Vec::new();
            }
        }

        let Some(late) = self.timed_out.take() else {
            self.timed_out = Some(context.late);
            let (State::Waiting(at) | State::Checking { until: at, .. }) = &mut self.state;
            *at = context.now + RESPONSE_GRACE;
            return Vec::new();
        };
        let context = &StepContext { late, ..*context };
        match self.state {
            // Only a watchdog times out while it is waiting.
            State::Waiting(_) => {
                let time = self.settings.watchdog.unwrap_or(self.settings.timeout);
                self.state = State::Waiting(context.now + time);
                let keep_alive =
                    if self.settings.is_task { "call of alive()" } else { "WATCHDOG=1" };
                let reason = NotReady::new(format!("no {keep_alive} within {}", span(time)));
                let actions = self.count_miss(reason, context);
                self.plan_recheck(context.now);
                actions
            }
            State::Checking { .. } => {
                let reason = self.timeout_reason();
                let mut actions = vec![WatchAction::CancelCheck];
                actions.extend(self.finish_failed_check(reason, context));
                actions
            }
        }
    }

    /// Resets and reschedules the watch of a service that has no process. A check would start a
    /// lazy service by connecting to it.
    pub(crate) fn skip(&mut self, now: Time) {
        self.missed = 0;
        self.grace_used = false;
        self.timed_out = None;
        self.last_success = now;
        self.forget_episode();
        self.recheck = None;
        self.checked_from = now;
        let due = match self.settings.watchdog {
            Some(time) => now + time,
            None => self.next_check_time(now),
        };
        self.state = State::Waiting(due);
    }

    fn start_check(&mut self, context: &StepContext<'_>) -> Vec<WatchAction> {
        let is_over = self.evidence.blame(context.dependency_down) == Blame::Service;
        let mut actions = if is_over { self.resume() } else { Vec::new() };
        self.checks_started = self.checks_started.wrapping_add(1);
        let n = self.checks_started;
        self.last_start = context.now;
        self.state = State::Checking { n, until: context.now + self.settings.timeout };
        actions.push(WatchAction::StartCheck(n));
        actions
    }

    /// Handles the result of check number `n`. The result of a check that has timed out is ignored.
    pub fn handle_result(
        &mut self,
        n: u32,
        answer: Result<(), NotReady>,
        context: &StepContext<'_>,
    ) -> Vec<WatchAction> {
        if self.running_check() != Some(n) {
            return Vec::new();
        }
        match answer {
            Ok(()) => {
                self.state = State::Waiting(self.next_check_time(context.now));
                let age = u64::try_from(self.settings.max_age.as_millis()).unwrap_or(u64::MAX);
                self.count_success(Time(self.last_start.0.saturating_sub(age)), context)
            }
            Err(why) => self.finish_failed_check(why, context),
        }
    }

    /// Returns the number of the check whose result is awaited.
    pub(super) fn running_check(&self) -> Option<u32> {
        if let State::Checking { n, .. } = self.state { Some(n) } else { None }
    }

    fn timeout_reason(&self) -> NotReady {
        NotReady::new(format!("no answer within {}", span(self.settings.timeout)))
    }

    /// Returns the number of the check that fails at the due time that has come, and the reason. A
    /// timeout that woodward has handled late is left out, because the watch may forgive it.
    pub(super) fn overdue_check(&self) -> Option<(u32, NotReady)> {
        let n = self.running_check()?;
        (self.timed_out == Some(false)).then(|| (n, self.timeout_reason()))
    }

    /// Waits for the result of the running check until `deadline`.
    pub(super) fn extend_check(&mut self, deadline: Time) {
        if let State::Checking { until, .. } = &mut self.state {
            *until = deadline;
            self.timed_out = None;
        }
    }

    /// Restarts the running check's timeout at `start`, the time at which its command was executed.
    /// Returns whether this made the deadline later.
    pub(super) fn count_timeout_from(&mut self, start: Time) -> bool {
        let State::Checking { until, .. } = &mut self.state else { return false };
        let is_later = start + self.settings.timeout > *until;
        if is_later {
            *until = start + self.settings.timeout;
            self.timed_out = None;
        }
        is_later
    }

    /// Handles a check that woodward could not run. It never leads to a restart, and the next one
    /// runs on schedule.
    pub fn check_not_run(&mut self, n: u32, now: Time) -> Option<WatchAction> {
        if self.running_check() != Some(n) {
            return None;
        }

        self.timed_out = None;
        self.recheck = Some(Recheck::following(self.recheck, now));
        if self.end_recheck(now) {
            return None;
        }

        self.state = State::Waiting(self.next_retry_time(now));
        self.extend_episode(now);
        self.report_after(REPORT_AFTER, now)
    }

    /// Handles `WATCHDOG=1`.
    pub(crate) fn alive(&mut self, context: &StepContext<'_>) -> Vec<WatchAction> {
        let Some(time) = self.settings.watchdog else { return Vec::new() };
        self.state = State::Waiting(context.now + time);
        self.count_success(context.now, context)
    }

    /// Handles `WATCHDOG_USEC=`, which sets a new interval and also counts as a keep-alive.
    pub(crate) fn set_watchdog_interval(
        &mut self,
        time: Duration,
        context: &StepContext<'_>,
    ) -> Vec<WatchAction> {
        if self.settings.watchdog.is_some() {
            self.settings.watchdog = Some(time);
        }
        self.alive(context)
    }

    /// Counts a check which shows that the service was working at `worked`.
    fn count_success(&mut self, worked: Time, context: &StepContext<'_>) -> Vec<WatchAction> {
        // A recheck is planned from the start, and from any failure, until a check succeeds.
        if self.recheck.is_some() || self.passing_since.is_none() {
            self.passing_since = Some(worked);
        }
        self.missed = 0;
        self.grace_used = false;
        self.last_success = context.now;
        self.timed_out = None;
        self.recheck = None;
        self.evidence.worked = Some(worked);
        self.forget_episode();

        let mut actions = self.resume();
        actions.push(WatchAction::Passed);
        actions
    }

    fn finish_failed_check(
        &mut self,
        why: NotReady,
        context: &StepContext<'_>,
    ) -> Vec<WatchAction> {
        self.timed_out = None;
        let actions = if self.end_recheck(context.now) {
            self.note_failed_recheck(why, context)
        } else {
            let actions = self.count_miss(why, context);
            self.state = State::Waiting(self.next_retry_time(context.now));
            actions
        };

        self.plan_recheck(context.now);
        actions
    }

    /// Returns to the regular schedule after a recheck. Returns `false` after a check that counts.
    fn end_recheck(&mut self, now: Time) -> bool {
        let Some(regular) = self.displaced.take().filter(|regular| now < *regular) else {
            return false;
        };
        self.state = State::Waiting(regular);
        true
    }

    /// Lets a service that keeps others waiting become a problem, although its verdict may be hours
    /// away.
    fn note_failed_recheck(
        &mut self,
        why: NotReady,
        context: &StepContext<'_>,
    ) -> Vec<WatchAction> {
        if !self.recheck.is_some_and(|recheck| recheck.is_awaited) {
            return Vec::new();
        }
        if self.evidence.blame(context.dependency_down) == Blame::Dependency {
            return self.excuse(why);
        }

        let is_first = self.episode.is_none() && self.missed == 0;
        self.extend_episode(context.now);

        let mut actions = if is_first { vec![WatchAction::Missed(why)] } else { Vec::new() };
        actions.extend(self.report_after(REPORT_AFTER, context.now));
        actions
    }

    /// Plans the recheck of a service that still fails at `now`.
    fn plan_recheck(&mut self, now: Time) {
        self.recheck = Some(Recheck::following(self.recheck, now));
    }

    fn excuse(&mut self, why: NotReady) -> Vec<WatchAction> {
        self.forget_episode();
        let mut actions = self.suspend();
        actions.push(WatchAction::Excused(why));
        actions
    }

    fn count_miss(&mut self, why: NotReady, context: &StepContext<'_>) -> Vec<WatchAction> {
        match self.evidence.blame(context.dependency_down) {
            Blame::Dependency => return self.excuse(why),
            Blame::Unclear => {
                self.extend_episode(context.now);
                let mut actions = self.suspend();
                actions.push(WatchAction::Missed(why));
                actions.extend(self.report_after(Duration::ZERO, context.now));
                return actions;
            }
            Blame::Service => {}
        }

        let was_suspended = self.suspended;
        let mut actions = self.resume();
        if was_suspended {
            actions.push(WatchAction::Uncounted(why));
            return actions;
        }

        actions.push(WatchAction::Missed(why));
        self.extend_episode(context.now);
        if context.late && !self.grace_used {
            self.grace_used = true;
            self.missed = 0;
            actions.push(WatchAction::Starved(
                "woodward itself was not running when the health check response was due".to_owned(),
            ));
            return actions;
        }

        self.missed += 1;
        if self.missed < self.settings.misses {
            return actions;
        }
        if context.dependency_failing {
            actions.extend(self.report_after(REPORT_AFTER, context.now));
            return actions;
        }

        self.missed = 0;
        let figures = if self.grace_used {
            None
        } else {
            starved((context.pressure)(), context.now.since(self.last_success))
        };
        match figures {
            Some(figures) => {
                self.grace_used = true;
                actions.push(WatchAction::Starved(figures));
            }
            None => {
                self.evidence.is_at_fault = true;
                actions.push(WatchAction::Unhealthy);
            }
        }
        actions
    }

    fn suspend(&mut self) -> Vec<WatchAction> {
        self.missed = 0;
        self.grace_used = false;
        if self.suspended {
            return Vec::new();
        }
        self.suspended = true;
        vec![WatchAction::Suspended]
    }

    fn resume(&mut self) -> Vec<WatchAction> {
        if !self.suspended {
            return Vec::new();
        }
        self.suspended = false;
        vec![WatchAction::Resumed]
    }

    /// Returns when the check after an unsuccessful one is due.
    fn next_retry_time(&self, now: Time) -> Time {
        if let Some(interval) = self.settings.retry_every
            && self.missed > 0
            && !self.grace_used
        {
            return (self.last_start + interval).max(now + Duration::from_millis(1));
        }
        self.next_check_time(now)
    }

    fn next_check_time(&self, now: Time) -> Time {
        self.phase.next(now + Duration::from_millis(1), self.settings.every)
    }
}

#[cfg(test)]
mod tests {
    use woodward_host::os::cgroups::pressure::Source;
    use woodward_model::plan::Probe;

    use super::*;

    const IDLE: Pressure =
        Pressure::Stall { source: Source::Group, cpu: 0.0, io: 0.0, memory: 0.0 };
    const PRESSED: Pressure =
        Pressure::Stall { source: Source::Group, cpu: 99.0, io: 0.0, memory: 0.0 };

    fn health(check: Check) -> Health {
        let seconds = Duration::from_secs;
        Health {
            check,
            every: seconds(10),
            timeout: seconds(3),
            misses: 3,
            start_after: seconds(5),
        }
    }

    fn tcp() -> Watch {
        Watch::new(&health(Check::Probe(Probe::Tcp("h:1".to_owned()))), 0, Time(0))
    }

    /// Advances the watch to its next due time and returns the resulting actions. If it starts a
    /// check, the check fails if `bad` is set.
    fn round(watch: &mut Watch, bad: bool, set: impl Fn(&mut StepContext<'_>)) -> String {
        let mut moment = StepContext {
            now: watch.next_due(),
            dependency_down: None,
            dependency_failing: false,
            late: false,
            pressure: &|| IDLE,
        };
        set(&mut moment);
        let mut actions = watch.handle_due(&moment);
        if watch.timed_out.is_some() {
            actions.extend(watch.handle_due(&StepContext {
                now: watch.next_due(),
                late: false,
                ..moment
            }));
        }
        if let Some(&WatchAction::StartCheck(n)) = actions.last() {
            actions.pop();
            let answer = if bad { Err(NotReady::new("refused")) } else { Ok(()) };
            actions.extend(watch.handle_result(n, answer, &moment));
        }
        actions.iter().map(action_name).collect::<Vec<_>>().join(" ")
    }

    fn action_name(action: &WatchAction) -> &'static str {
        match action {
            WatchAction::StartCheck(_) => "ask",
            WatchAction::CancelCheck => "abandon",
            WatchAction::Suspended => "suspended",
            WatchAction::Resumed => "resumed",
            WatchAction::Excused(_) => "excused",
            WatchAction::Uncounted(_) => "uncounted",
            WatchAction::Failing => "failing",
            WatchAction::Passed => "good",
            WatchAction::Missed(_) => "missed",
            WatchAction::Starved(_) => "starved",
            WatchAction::Unhealthy => "sick",
        }
    }

    fn down_since(second: u64) -> Option<DependencyOutage> {
        Some(DependencyOutage {
            since: Time(second * 1000),
            blocks_start: false,
            is_unhealthy: false,
        })
    }

    fn plain(_: &mut StepContext<'_>) {}

    fn at(now: u64) -> StepContext<'static> {
        StepContext {
            now: Time(now),
            dependency_down: None,
            dependency_failing: false,
            late: false,
            pressure: &|| IDLE,
        }
    }

    #[test]
    fn enough_consecutive_misses_make_a_service_unhealthy() {
        let mut watch = tcp();
        assert_eq!(
            watch.next_due(),
            Time(10_000),
            "nothing before start_after, then its place in the interval"
        );
        for (bad, expected) in [
            (false, "good"),
            (true, "missed"),
            (true, "missed"),
            (false, "good"),
            (true, "missed"),
            (true, "missed"),
            (true, "missed sick"),
            (true, "missed"),
        ] {
            assert_eq!(round(&mut watch, bad, plain), expected);
        }
    }

    #[test]
    fn the_retry_interval_applies_from_a_miss_until_a_success_or_a_grace_period() {
        let starts = |retry_every: Option<u64>,
                      results: &[bool],
                      pressure: &'static dyn Fn() -> Pressure| {
            let mut watch = tcp().retrying(retry_every.map(Duration::from_secs));
            let start = |bad: &bool| {
                let second = watch.next_due().0 / 1000;
                round(&mut watch, *bad, |moment| moment.pressure = pressure);
                second
            };
            results.iter().map(start).collect::<Vec<_>>()
        };
        let results = [false, true, true, false, true, true, true];
        assert_eq!(starts(None, &results, &|| IDLE), [10, 20, 30, 40, 50, 60, 70]);
        assert_eq!(starts(Some(2), &results, &|| IDLE), [10, 20, 22, 24, 30, 32, 34]);
        assert_eq!(starts(Some(2), &[true; 6], &|| PRESSED), [10, 12, 14, 20, 30, 40]);
    }

    /// Returns how long a watch takes to find a service that hangs right after a successful check.
    fn time_to_find_a_hang(mut watch: Watch) -> Duration {
        let hang = watch.next_due();
        assert_eq!(round(&mut watch, false, plain), "good");
        loop {
            let now = watch.next_due();
            if watch.handle_due(&at(now.0)).contains(&WatchAction::Unhealthy) {
                return now.since(hang);
            }
        }
    }

    #[test]
    fn a_hung_service_of_the_grid_site_is_gone_within_its_interval_plus_ten_seconds() {
        use woodward_engine::spec::{Kind, Shutdown};

        /// The time that is left for starting the new process.
        const RESTART: Duration = Duration::from_millis(500);
        let file =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../supervisors/grid.toml");
        let plan = woodward_model::tree::load(&file, &Default::default()).expect("it is a tree").0;

        let mut supervisors = vec![&plan.tree.root];
        let mut checked = 0;
        while let Some(supervisor) = supervisors.pop() {
            let children = woodward_model::plan::outline::children(supervisor);
            for (child, group) in children.iter().zip((0..).map(supervisor.restart_groups())) {
                let spec = match &child.kind {
                    Kind::Worker(spec) => spec,
                    Kind::Supervisor(inner) => {
                        supervisors.push(inner);
                        continue;
                    }
                };
                let worker = &plan.workers[spec.key.0 as usize];
                let Some(health) = &worker.health else { continue };
                if worker.probing().reports_only {
                    continue;
                }

                // The siblings that restart too are stopped first, and may be waiting for the hung
                // service.
                let siblings =
                    group.iter().map(|at| &children[*at]).filter(|other| other.id != child.id);
                let own = spec.unhealthy_shutdown(child.shutdown);
                let timeout = |shutdown| match shutdown {
                    Shutdown::Time(time) => time,
                    _ => panic!("{} needs a stop timeout", worker.path),
                };
                let stop: Duration =
                    siblings.map(|other| other.shutdown).chain([own]).map(timeout).sum();
                let evidence =
                    worker.before_kill.as_ref().map(|hook| hook.within).unwrap_or_default();

                for (every, limit) in [(20, 30), (40, 50), (60, 70)] {
                    let health = Health { every: Duration::from_secs(every), ..health.clone() };
                    for phase in 0..20 {
                        let watch = Watch::new(&health, phase, Time(0))
                            .retrying(worker.probing().retry_every);
                        let total = time_to_find_a_hang(watch) + evidence + stop + RESTART;
                        assert!(total <= Duration::from_secs(limit), "{}: {total:?}", worker.path);
                    }
                }
                checked += 1;
            }
        }

        assert_eq!(checked, 4);
    }

    #[test]
    fn a_check_that_times_out_is_a_miss() {
        let mut watch = tcp();
        let quiet = at(10_000);
        let Some(&WatchAction::StartCheck(n)) = watch.handle_due(&quiet).first() else {
            panic!("it asks")
        };
        assert_eq!(watch.next_due(), Time(13_000));
        assert_eq!(
            watch.handle_due(&StepContext { now: Time(13_000), ..quiet }),
            [],
            "what was said is heard first"
        );
        let over = StepContext { now: Time(13_100), ..quiet };
        let missed = WatchAction::Missed(NotReady::new("no answer within 3s"));
        assert_eq!(watch.handle_due(&over), [WatchAction::CancelCheck, missed]);
        assert_eq!(watch.next_due(), Time(20_000));
        assert_eq!(
            watch.handle_result(n, Ok(()), &over),
            [],
            "an answer that comes too late is not heard"
        );
    }

    #[test]
    fn a_check_that_could_not_run_is_neither_miss_nor_success() {
        let mut watch = tcp();
        assert_eq!(round(&mut watch, true, plain), "missed");
        let now = watch.next_due();
        let Some(&WatchAction::StartCheck(n)) = watch.handle_due(&at(now.0)).first() else {
            panic!("it asks")
        };
        watch.check_not_run(n, now);
        assert_eq!(
            watch.next_due(),
            Time(now.0 + 10_000),
            "it is asked again when it would be anyway"
        );
        assert_eq!(round(&mut watch, true, plain), "missed");
        assert_eq!(
            round(&mut watch, true, plain),
            "missed sick",
            "those before and after it count"
        );
    }

    #[test]
    fn a_starved_service_gets_one_grace_period_per_episode() {
        let mut watch = tcp();
        let pressed = |moment: &mut StepContext<'_>| moment.pressure = &|| PRESSED;
        let mut heard = Vec::new();
        for bad in [true, true, true, true, true, true, false, true, true, true] {
            heard.push(round(&mut watch, bad, pressed));
        }
        let expected = [
            "missed",
            "missed",
            "missed starved",
            "missed",
            "missed",
            "missed sick",
            "good",
            "missed",
            "missed",
            "missed starved",
        ];
        assert_eq!(heard, expected);
    }

    #[test]
    fn a_deadline_that_woodward_handles_late_is_forgiven_once() {
        let mut watch = Watch::new(&health(Check::Watchdog(Duration::from_secs(2))), 0, Time(0));
        let late = |moment: &mut StepContext<'_>| moment.late = true;
        assert_eq!(watch.next_due(), Time(7000), "counted from readiness and start_after");
        assert_eq!(round(&mut watch, true, late), "missed starved");
        assert_eq!(round(&mut watch, true, late), "missed sick");
        assert_eq!(watch.alive(&at(12_000)), [WatchAction::Passed]);
        assert_eq!(round(&mut watch, true, late), "missed starved");
    }

    #[test]
    fn each_keep_alive_moves_the_watchdog_deadline() {
        let mut watch = Watch::new(&health(Check::Watchdog(Duration::from_secs(2))), 0, Time(0));
        assert_eq!(watch.alive(&at(6000)), [WatchAction::Passed]);
        assert_eq!(watch.next_due(), Time(8000));
        watch.set_watchdog_interval(Duration::from_secs(60), &at(7000));
        assert_eq!(watch.next_due(), Time(67_000));
        assert_eq!(round(&mut watch, true, plain), "missed sick");
    }

    #[test]
    fn a_service_without_a_process_is_not_checked() {
        for check in
            [Check::Probe(Probe::Tcp("h:1".to_owned())), Check::Watchdog(Duration::from_secs(10))]
        {
            let mut watch = Watch::new(&health(check), 0, Time(0));
            assert!(round(&mut watch, true, plain).starts_with("missed"));
            let before = watch.next_due();
            watch.skip(before);
            assert!(!watch.is_failing());
            assert_eq!(watch.next_due(), before + Duration::from_secs(10));
        }
    }

    #[test]
    fn a_service_that_has_worked_without_a_dependency_is_not_excused_by_it() {
        let down = |moment: &mut StepContext<'_>| moment.dependency_down = down_since(0);

        for (successes, expected) in [
            (1, ["suspended missed", "missed", "missed failing", "missed"]),
            (6, ["missed", "missed", "missed sick", "missed"]),
        ] {
            let mut watch = tcp();
            (0..successes).for_each(|_| assert_eq!(round(&mut watch, false, down), "good"));
            assert_eq!(expected.map(|_| round(&mut watch, true, down)), expected);
            assert_eq!(watch.unhealthy_since(), Some(Time((successes + 1) * 10_000)));
        }
    }

    #[test]
    fn a_file_proves_only_the_time_at_which_it_may_have_been_written() {
        let check = Check::Fresh { path: "/beat".into(), max_age: Duration::from_secs(30) };
        let mut watch = Watch::new(&health(check), 0, Time(0));
        let down = |moment: &mut StepContext<'_>| moment.dependency_down = down_since(0);

        let results = [false, false, false, true].map(|bad| round(&mut watch, bad, down));
        assert_eq!(results, ["good", "good", "good", "suspended excused"]);
    }

    #[test]
    fn checks_are_suspended_while_a_dependency_is_down() {
        let mut watch = tcp();
        let down = |moment: &mut StepContext<'_>| moment.dependency_down = down_since(25);
        assert_eq!(round(&mut watch, true, plain), "missed");
        assert_eq!(round(&mut watch, true, plain), "missed");
        assert_eq!(round(&mut watch, true, down), "suspended excused");
        assert!(!watch.is_failing());
        assert_eq!(round(&mut watch, true, down), "excused");
        assert_eq!(
            round(&mut watch, true, plain),
            "resumed missed",
            "asked again; the old misses are forgiven"
        );
        assert_eq!(round(&mut watch, true, plain), "missed");
        assert_eq!(round(&mut watch, true, plain), "missed sick");
    }

    #[test]
    fn a_check_in_progress_does_not_count_when_a_dependency_dies() {
        let mut watch = tcp();
        let quiet = at(10_000);
        let Some(&WatchAction::StartCheck(n)) = watch.handle_due(&quiet).first() else {
            panic!("it asks")
        };
        let down = StepContext { dependency_down: down_since(10), ..quiet };
        let actions = watch.handle_result(n, Err(NotReady::new("refused")), &down);
        assert_eq!(
            actions,
            [WatchAction::Suspended, WatchAction::Excused(NotReady::new("refused"))]
        );
    }

    #[test]
    fn a_watchdog_restarts_its_deadline_when_a_dependency_returns() {
        let mut watch = Watch::new(&health(Check::Watchdog(Duration::from_secs(2))), 0, Time(0));
        let down = |moment: &mut StepContext<'_>| moment.dependency_down = down_since(6);
        assert_eq!(round(&mut watch, true, down), "suspended excused");
        assert_eq!(round(&mut watch, true, plain), "resumed uncounted");
        assert_eq!(round(&mut watch, true, plain), "missed sick");
    }

    #[test]
    fn the_verdict_is_deferred_while_a_dependency_is_failing() {
        let mut watch = tcp();
        let doubt = |moment: &mut StepContext<'_>| moment.dependency_failing = true;
        for count in 0..9 {
            let expected = if count == 6 { "missed failing" } else { "missed" };
            assert_eq!(round(&mut watch, true, doubt), expected);
        }
        assert_eq!(round(&mut watch, true, plain), "missed sick");
    }

    /// Returns a watch whose regular checks are due at each full hour.
    fn hourly(misses: u32) -> Watch {
        let health = health(Check::Probe(Probe::Tcp("h:1".to_owned())));
        Watch::new(&Health { every: Duration::from_secs(3600), misses, ..health }, 0, Time(0))
    }

    #[test]
    fn an_awaited_check_is_repeated_within_seconds_without_hastening_the_verdict() {
        let mut watch = hourly(3);
        assert_eq!([false, true].map(|bad| round(&mut watch, bad, plain)), ["good", "missed"]);
        assert_eq!(watch.next_due(), Time(3_660_000), "nothing waits yet");

        for second in (3602..=10_800).step_by(2) {
            watch.recheck_soon();
            assert_eq!(watch.next_due(), Time(second * 1000));

            let expected = match second {
                3660 => "failing",
                7200 => "missed",
                10_800 => "missed sick",
                _ => "",
            };
            assert_eq!(round(&mut watch, true, plain), expected);
            assert_eq!(watch.unhealthy_since(), (second > 3602).then_some(Time(3_600_000)));
        }
    }

    #[test]
    fn after_a_failure_the_first_checks_are_early_and_do_not_count() {
        assert_eq!(hourly(1).next_due(), Time(60_000));

        let mut watch = hourly(1).after_failure();
        for second in [5, 7, 11, 19, 35, 67, 127] {
            assert_eq!(watch.next_due(), Time(second * 1000));
            assert_eq!(round(&mut watch, true, plain), "");
        }
        assert_eq!(round(&mut watch, false, plain), "good");

        watch.recheck_soon();
        assert_eq!(watch.next_due(), Time(3_600_000));
    }

    #[test]
    fn only_an_unbroken_minute_of_successes_shows_that_a_crash_loop_does_not_matter() {
        let mut watch = tcp();
        while watch.next_due() < Time(100_000) {
            round(&mut watch, false, |_| {});
        }
        round(&mut watch, true, |_| {});
        assert!(watch.has_kept_passing_after(Time(0)));
        assert!(!watch.has_kept_passing_after(Time(50_000)));

        round(&mut watch, false, |_| {});
        assert!(!watch.has_kept_passing_after(Time(0)));
    }

    #[test]
    fn an_inconclusive_late_result_leaves_the_next_check_its_response_grace() {
        let mut watch = tcp();
        assert_eq!(watch.handle_due(&at(10_000)), [WatchAction::StartCheck(1)]);
        assert_eq!(watch.handle_due(&at(13_000)), []);
        watch.check_not_run(1, Time(13_050));
        assert_eq!(watch.handle_due(&at(20_000)), [WatchAction::StartCheck(2)]);
        assert_eq!(watch.handle_due(&at(23_000)), []);
    }
}
