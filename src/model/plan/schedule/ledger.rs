//! Decides what becomes of each due time of a job: it is run, skipped or missed, and never more
//! than one of these.
//!
//! The ledger remembers only how far the due times are settled. A timer that fires early or a clock
//! that is set back therefore finds nothing to do, and any number of overdue times lead to at most
//! one run.

use serde::{Deserialize, Serialize};

use super::{Overlap, Schedule};

/// A clock that is set back by more than this many seconds was wrong before, so the schedule
/// follows the new time instead of waiting for the old one. cron uses the same limit.
const MAX_SETBACK: i64 = 3 * 3600;

/// Whether a job could start now.
#[derive(Clone, Debug, PartialEq)]
pub enum Availability {
    Ready,
    /// Its previous run has not finished.
    Running,
    /// An operator has stopped it.
    Suspended,
    /// It cannot start, for this reason.
    Blocked(String),
}

/// What the caller has to do or to report.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// Start the run for this due time.
    Run(i64),
    /// Stop the previous run, to make room for this due time.
    Replace(i64),
    /// The due times from `first` to `last` are dropped because the previous run is still going.
    Skipped { first: i64, last: i64 },
    /// The due times from `first` to `last` are dropped for this reason.
    Missed { first: i64, last: i64, why: String },
}

/// The progress of one job through its due times.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobLedger {
    /// All due times up to this instant are settled.
    pub settled: i64,
    /// The due time of the last run. It is not run again even if the clock is corrected.
    last_run: Option<i64>,
    /// The open due time waits for the previous run, so `late` does not apply to it.
    queued: bool,
    /// Why the open due time could not be run at the last attempt.
    #[serde(skip)]
    obstacle: Option<String>,
    /// How far the due times were settled before the clock went back. The new time may be the
    /// wrong one, as after a boot without a battery-backed clock.
    #[serde(skip)]
    settled_before_setback: Option<i64>,
}

impl JobLedger {
    /// Returns the ledger of a job that has no due times up to `now`.
    pub fn starting_at(now: i64) -> JobLedger {
        JobLedger { settled: now, ..JobLedger::default() }
    }

    /// Returns the first due time that is not settled. It may be in the past.
    pub fn next(&self, schedule: &Schedule) -> Option<i64> {
        let next = schedule.next(self.settled)?;
        if Some(next) == self.last_run { schedule.next(next) } else { Some(next) }
    }

    /// Returns the due time that would be run now, if any.
    pub fn open(&self, schedule: &Schedule, now: i64) -> Option<i64> {
        let first = self.next(schedule).filter(|first| *first <= now)?;
        let due = schedule.latest(first, now);
        if Some(due) == self.last_run {
            return None;
        }
        if self.queued || !is_too_late(schedule, due, now) { Some(due) } else { None }
    }

    /// Marks all due times up to `due` as settled.
    pub fn settle(&mut self, due: i64) {
        self.settled = due;
        self.queued = false;
        self.obstacle = None;
    }

    /// Settles the due times up to `now` as far as possible. `absence` explains why the caller did
    /// not call in time, if it turns out that it did not.
    pub fn advance(
        &mut self,
        schedule: &Schedule,
        now: i64,
        job: &Availability,
        absence: &str,
    ) -> Vec<Decision> {
        self.follow_clock(schedule, now);

        let Some(first) = self.next(schedule).filter(|first| *first <= now) else {
            return Vec::new();
        };
        let due = schedule.latest(first, now);
        if *job == Availability::Suspended || Some(due) == self.last_run {
            self.settle(due);
            return Vec::new();
        }

        let why = self.obstacle.clone().unwrap_or_else(|| absence.to_owned());
        let is_running = *job == Availability::Running;
        if is_running && schedule.overlap == Overlap::Skip {
            self.settle(due);
            return vec![Decision::Skipped { first, last: due }];
        }
        if !self.queued && is_too_late(schedule, due, now) {
            self.settle(due);
            return vec![Decision::Missed { first, last: due, why }];
        }

        let mut decisions = Vec::new();
        if first < due {
            let last = schedule.latest(first, due - 1);
            decisions.push(if self.queued {
                Decision::Skipped { first, last }
            } else {
                Decision::Missed { first, last, why }
            });
            self.settled = last;
        }

        match job {
            Availability::Blocked(why) => self.obstacle = Some(why.clone()),
            Availability::Running => {
                if !self.queued && schedule.overlap == Overlap::Replace {
                    decisions.push(Decision::Replace(due));
                }
                self.queued = true;
            }
            Availability::Ready | Availability::Suspended => {
                self.settle(due);
                self.last_run = Some(due);
                decisions.push(Decision::Run(due));
            }
        }
        decisions
    }

    /// Follows a clock that was set far back. If the clock then jumps forward again, the due times
    /// that were settled before stay settled.
    fn follow_clock(&mut self, schedule: &Schedule, now: i64) {
        if self.settled.saturating_sub(now) > MAX_SETBACK {
            self.settled_before_setback = self.settled_before_setback.max(Some(self.settled));
            self.settle(now);
        }

        if let Some(before) = self.settled_before_setback.take_if(|before| now >= *before) {
            let has_jumped =
                self.next(schedule).is_some_and(|next| now.saturating_sub(next) > MAX_SETBACK);
            if has_jumped {
                self.settle(before.max(self.settled));
            }
        }
    }

    /// Limits the wait of the open due time by `late` again, because it now waits for `obstacle`
    /// instead of the previous run.
    pub fn unqueue(&mut self, obstacle: &str) {
        if self.queued {
            self.queued = false;
            self.obstacle = Some(format!("it waited for the previous run, and then {obstacle}"));
        }
    }

    /// Moves the progress by this many seconds, because all due times have moved.
    pub fn shift(&mut self, seconds: i64) {
        self.settled = self.settled.saturating_add(seconds);
        self.last_run = self.last_run.map(|due| due.saturating_add(seconds));
    }
}

fn is_too_late(schedule: &Schedule, due: i64, now: i64) -> bool {
    schedule.late.is_some_and(|late| now.abs_diff(due) > late.as_secs())
}

/// Returns whether a node may claim `due` when `claimed` is the last due time that any node has
/// claimed.
#[cfg(feature = "full")]
pub fn may_claim(due: i64, claimed: i64) -> bool {
    due > claimed || claimed.saturating_sub(due) > MAX_SETBACK
}
