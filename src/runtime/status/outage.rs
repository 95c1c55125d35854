//! Measures how long a child has been failing, and what its next run must show. The time in its
//! current state would not do, because every retry enters a new state.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_host::record::analysis::condition::{CRITICAL_AFTER, PROBLEM_AFTER};
use woodward_host::record::state::{Proof, STEADY_AFTER};

/// The number of failed runs in a row that are no longer chance.
const LOOP_RUNS: u32 = 3;
/// Two hangs are related unless the service has worked between them for this many times their
/// length.
const WORK_PER_HANG: u32 = 5;
/// A retry that comes later than this after it was due has waited for something else, such as a
/// hold.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The time since a generation became ready.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Run {
    pub(crate) ready: Time,
    pub(crate) work: Work,
}

/// What the health check has shown about a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Work {
    /// It has no check, or has not passed one since it was adopted, held or drained.
    Unknown,
    /// It has neither passed its check nor had an excuse for failing it.
    Unchecked,
    /// Its checks fail while a dependency is down.
    Suspended,
    /// It has last passed a probe, or sent a keep-alive, at this uptime.
    Answered(Duration),
    /// It has last written its file at this uptime.
    Wrote(Duration),
}

impl Run {
    /// Notes a check that has passed, and returns the uptime at which it shows work. `file_age` is
    /// set for the check of a file.
    pub(crate) fn pass_check(&mut self, now: Time, file_age: Option<Duration>) -> Duration {
        let uptime = now.since(self.ready).saturating_sub(file_age.unwrap_or_default());
        self.work = if file_age.is_some() { Work::Wrote(uptime) } else { Work::Answered(uptime) };

        uptime
    }

    /// Returns the time since the last sign of work, if that is known.
    pub(crate) fn idle_for(&self, now: Time) -> Option<Duration> {
        match self.work {
            Work::Unknown | Work::Suspended => None,
            Work::Unchecked => Some(now.since(self.ready)),
            Work::Answered(uptime) | Work::Wrote(uptime) => {
                Some(now.since(self.ready).saturating_sub(uptime))
            }
        }
    }
}

/// How a run has failed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RunEnd {
    /// It has exited with an error, or has never become ready.
    Crash,
    /// It has stopped passing its health check.
    Hang(Work),
    /// It has failed its health check without having passed it once.
    NeverWorked,
    /// It has exited successfully, or is an external child. That says nothing about the next run.
    Harmless,
}

/// The runs of a service that have failed since it last outlived such runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FailedRuns {
    /// Their number since an operator last started or changed the service.
    count: u32,
    /// How many of those came before the latest failure that ended a run of a minute or more.
    #[serde(skip_serializing_if = "is_zero")]
    before_long_run: u32,
    /// When the first of those failed, or began if it was short or never worked, on the monotonic
    /// clock.
    since: u64,
    /// The longest time for which one of them has worked.
    longest: Duration,
    /// How long the latest one has worked, and its generation, which may have several events.
    pub(crate) last: Duration,
    pub(crate) generation: u64,
    /// Whether the latest one never passed its health check.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_never_worked: bool,
    /// The time from the last sign of work to the end of the latest one, if it has hung.
    #[serde(skip_serializing_if = "Duration::is_zero")]
    pub(crate) hung_for: Duration,
    /// Whether that hang has followed another one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_hung_again: bool,
    /// Whether the latest one has stopped writing its file soon after its start.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_stalled: bool,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl FailedRuns {
    /// Returns how long a run must last to have outlived these. No two runs fail after exactly the
    /// same time.
    pub(crate) fn uptime_to_outlive(&self) -> Duration {
        (2 * self.longest).clamp(STEADY_AFTER, CRITICAL_AFTER)
    }

    /// Returns how long a run must last so that its crash does not continue this series. The first
    /// crash may have ended a long run, which says nothing about the length of the next ones.
    pub(crate) fn uptime_to_forget(&self) -> Duration {
        self.uptime_to_outlive().max(PROBLEM_AFTER)
    }

    /// Adds a run that has failed at `now`, after `length`.
    pub(crate) fn add(
        self,
        generation: u64,
        now: Time,
        length: Duration,
        end: RunEnd,
    ) -> FailedRuns {
        let worked = match end {
            RunEnd::Hang(Work::Answered(uptime) | Work::Wrote(uptime)) => uptime.min(length),
            RunEnd::Hang(_) if self.needs_work() => Duration::ZERO,
            RunEnd::NeverWorked => Duration::ZERO,
            _ => length,
        };
        let is_hang = matches!(end, RunEnd::Hang(_));
        let is_failure = end != RunEnd::Harmless;

        let required = if is_failure { self.uptime_to_forget() } else { self.uptime_to_outlive() };
        let has_worked = worked >= required;
        let earlier = if has_worked { FailedRuns::default() } else { self };
        let is_short = is_failure && worked < PROBLEM_AFTER;
        let lost = if is_short { length } else { length - worked };

        FailedRuns {
            count: earlier.count.saturating_add(u32::from(is_failure)),
            before_long_run: if is_failure && !is_short {
                earlier.count
            } else {
                earlier.before_long_run
            },
            since: if earlier.count == 0 {
                now.0.saturating_sub(lost.as_millis() as u64)
            } else {
                earlier.since
            },
            longest: if is_failure && worked < CRITICAL_AFTER {
                earlier.longest.max(worked)
            } else {
                earlier.longest
            },
            last: worked,
            generation,
            has_never_worked: end == RunEnd::NeverWorked,
            hung_for: if is_hang { length - worked } else { Duration::ZERO },
            has_hung_again: is_hang && worked < WORK_PER_HANG * self.hung_for,
            has_stalled: is_short && matches!(end, RunEnd::Hang(Work::Wrote(_))),
        }
    }

    /// Returns what is left to remember after a sign of work at `uptime`.
    pub(crate) fn after_work(self, uptime: Duration) -> Option<FailedRuns> {
        if self.has_never_worked
            || uptime >= self.uptime_to_forget().max(WORK_PER_HANG * self.hung_for)
        {
            None
        } else if uptime >= self.uptime_to_outlive() {
            Some(FailedRuns { has_hung_again: false, has_stalled: false, ..self })
        } else {
            Some(self)
        }
    }

    /// Returns whether a passed check proves nothing by itself, because the hung runs have passed
    /// it too.
    pub(crate) fn needs_work(&self) -> bool {
        self.has_hung_again || self.has_stalled
    }

    /// Returns whether the service counts as down until its health check shows that it works.
    pub(crate) fn awaits_work(&self) -> bool {
        self.has_never_worked || self.needs_work()
    }

    /// Returns whether a restart is not known to cure a hang that was long enough for a problem.
    fn keeps_hanging(&self) -> bool {
        self.needs_work() && self.hung_for >= PROBLEM_AFTER
    }

    /// Starts counting again after a repair, which still has to outlive these runs.
    pub(crate) fn after_repair(self) -> FailedRuns {
        FailedRuns { longest: self.longest, has_stalled: self.has_stalled, ..FailedRuns::default() }
    }

    /// Returns whether the time for which these runs were up counts as downtime.
    pub(crate) fn were_useless(&self) -> bool {
        self.awaits_work() && self.count > 0 || self.count >= LOOP_RUNS
    }

    pub(crate) fn proof(&self, needs_check: bool) -> Proof {
        // A check that has not foreseen repeated crashes cannot show that they are over.
        let is_check_enough =
            needs_check && !self.needs_work() && (self.count < 2 || self.has_never_worked);
        let in_quick_succession = self.count.saturating_sub(self.before_long_run);

        Proof {
            needs_check,
            uptime: if is_check_enough { Duration::ZERO } else { self.uptime_to_outlive() },
            needs_work: self.needs_work(),
            is_looping: in_quick_succession >= LOOP_RUNS && self.last < PROBLEM_AFTER
                || self.keeps_hanging(),
        }
    }
}

/// A series of failures between which the child never worked.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Outage {
    pub(crate) since: Time,
    /// When the current generation became ready.
    ready: Option<Time>,
    /// When the next attempt is due. It is unknown after a change of the daemon.
    retry: Option<Time>,
    /// Whether a failure came soon after the child was up, so that being up again proves little.
    has_relapsed: bool,
}

impl Outage {
    pub(crate) fn new(since: Time) -> Outage {
        Outage { since, ready: None, retry: None, has_relapsed: false }
    }

    /// Returns the outage after a failure at `now`. A new outage counts from `began`.
    pub(crate) fn after_failure(earlier: Option<Outage>, began: Time, now: Time) -> Outage {
        let lasts =
            |outage: &Outage| outage.ready.is_none_or(|ready| now.since(ready) < STEADY_AFTER);
        let outage = earlier.filter(lasts).unwrap_or(Outage::new(began));
        let has_relapsed = outage.has_relapsed || outage.ready.is_some();

        Outage { since: outage.since, ready: None, retry: Some(now), has_relapsed }
    }

    /// Extends the outage over the failed runs, once they are known to have done no work.
    pub(crate) fn including(self, runs: FailedRuns) -> Outage {
        if !runs.were_useless() {
            return self;
        }
        Outage { since: self.since.min(Time(runs.since)), ..self.relapsed() }
    }

    /// Makes the next start count for nothing until it has been shown to work.
    pub(crate) fn relapsed(self) -> Outage {
        Outage { has_relapsed: true, ..self }
    }

    pub(crate) fn ready_at(self, time: Time) -> Outage {
        Outage { ready: Some(time), retry: Some(time), ..self }
    }

    pub(crate) fn retried_at(self, time: Time) -> Outage {
        Outage { retry: Some(time), ..self }
    }

    /// Returns whether the child has not come up since its last failure.
    pub(crate) fn is_down(&self) -> bool {
        self.ready.is_none()
    }

    /// Returns whether a start at `now` is the retry that this outage has been waiting for.
    pub(crate) fn expects_start(&self, now: Time) -> bool {
        self.retry.is_none_or(|retry| now <= retry + MAX_RETRY_DELAY)
    }

    /// Returns the start of the outage, unless the child has come up for the first time since then.
    pub(crate) fn failing_since(&self) -> Option<Time> {
        (self.ready.is_none() || self.has_relapsed).then_some(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the outage of a service that fails at 0, and is then up from and to these seconds.
    fn after(runs: &[(u64, u64)]) -> Outage {
        history(runs).0
    }

    fn history(runs: &[(u64, u64)]) -> (Outage, FailedRuns) {
        let first = Outage::after_failure(None, Time(0), Time(0));
        let start = (
            first,
            FailedRuns::default().add(0, Time(0), Duration::from_secs(86_400), RunEnd::Crash),
        );

        runs.iter().fold(start, |(outage, failed), (from, to)| {
            let (ready, end) = (Time(from * 1000), Time(to * 1000));
            let failed = failed.add(*to, end, end.since(ready), RunEnd::Crash);
            (
                Outage::after_failure(Some(outage.ready_at(ready)), end, end).including(failed),
                failed,
            )
        })
    }

    #[test]
    fn only_a_run_that_outlives_the_failed_ones_ends_an_outage() {
        for (runs, since) in [
            (&[(1, 10), (40, 41), (300, 359)][..], 0),
            (&[(1, 10), (40, 100), (300, 309)], 100),
            // The second failure may be chance, but the third is not.
            (&[(1, 26)], 26),
            (&[(1, 26), (27, 52)], 0),
            (&[(1, 400), (401, 800), (801, 1200)], 1200),
        ] {
            assert_eq!(after(runs).failing_since(), Some(Time(since * 1000)), "{runs:?}");
        }
    }

    #[test]
    fn a_run_must_pass_its_check_or_outlive_the_failed_runs() {
        let seconds = |runs: FailedRuns, needs_check| runs.proof(needs_check).uptime.as_secs();
        let once = FailedRuns::default().add(1, Time(0), Duration::from_secs(25), RunEnd::Crash);
        let twice = once.add(2, Time(0), Duration::from_secs(20), RunEnd::Crash);

        assert_eq!(
            [
                seconds(history(&[]).1, false),
                seconds(once, false),
                seconds(once.after_repair(), false)
            ],
            [10, 50, 50]
        );
        assert_eq!([seconds(once, true), seconds(twice, true)], [0, 50]);
    }

    #[test]
    fn three_short_runs_are_a_loop_unless_they_exit_successfully() {
        for (length, end, expected) in [
            (30, RunEnd::Crash, true),
            (75, RunEnd::Crash, false),
            (180, RunEnd::NeverWorked, true),
            (30, RunEnd::Hang(Work::Wrote(Duration::ZERO)), true),
            (1500, RunEnd::Hang(Work::Wrote(Duration::from_secs(900))), true),
            (86_400, RunEnd::Hang(Work::Wrote(Duration::from_secs(85_800))), false),
            (1, RunEnd::Harmless, false),
        ] {
            let length = Duration::from_secs(length);
            let runs =
                (1..=3).fold(FailedRuns::default(), |runs, n| runs.add(n, Time(0), length, end));
            assert_eq!(runs.proof(false).is_looping, expected, "{length:?} {end:?}");
        }
    }

    #[test]
    fn the_length_of_the_run_before_a_loop_does_not_matter() {
        let is_looping = |lengths: &[u64]| {
            let add = |runs: FailedRuns, length: &u64| {
                runs.add(0, Time(0), Duration::from_secs(*length), RunEnd::Crash)
            };
            lengths.iter().fold(FailedRuns::default(), add).proof(false).is_looping
        };

        for before in [1, 75, 299, 86_400] {
            assert!(is_looping(&[before, 1, 1]) && !is_looping(&[before, 1]), "{before}");
        }
        assert!(!is_looping(&[75, 75, 1]) && !is_looping(&[75, 1, 75, 1]));
    }

    #[test]
    fn a_start_is_trusted_until_the_child_has_relapsed() {
        let up = |outage: Outage| outage.ready_at(Time(90_000));

        assert_eq!(up(after(&[])).failing_since(), None);
        assert_eq!(up(after(&[(1, 2)])).failing_since(), Some(Time(0)));
    }

    #[test]
    fn a_start_long_after_its_retry_was_due_is_a_first_attempt() {
        assert!(after(&[]).expects_start(Time(60_000)));
        assert!(!after(&[]).expects_start(Time(3_600_000)));
    }
}
