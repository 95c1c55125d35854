//! When scheduled jobs run. Everything here is a pure function of its arguments, except for loading
//! a time zone.
//!
//! | Module | Purpose |
//! |---|---|
//! | `expression` | Parses cron's five fields and systemd's calendar syntax. |
//! | `calendar` | Finds the next instant at which an expression matches in a time zone. |
//! | `ledger` | Decides whether a due time is run, skipped or missed. |
//!
//! Instants are whole seconds since the Unix epoch.

mod calendar;
mod expression;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod ledger;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(crate) use calendar::CalendarError;
pub use calendar::{Calendar, Zone};
#[cfg(feature = "full")]
pub use expression::Expression;

use crate::util::values::{durations, fnv1a, quantities};

/// The default of `late`. It covers a restart of the daemon or of a dependency.
pub const DEFAULT_LATE: Duration = Duration::from_secs(60);

/// The `schedule` of a one-shot.
#[derive(Clone, Debug, PartialEq)]
pub struct Schedule {
    pub times: Times,
    /// How long after a due time its run may still start. `None` means no limit.
    pub late: Option<Duration>,
    pub overlap: Overlap,
    /// The upper bound of `offset`.
    pub spread: Duration,
    /// The number of seconds that is added to every due time.
    pub offset: i64,
}

/// The due times of a schedule, before the offset is added.
#[derive(Clone, Debug, PartialEq)]
pub enum Times {
    /// Whenever one of these calendars matches.
    At(Vec<Calendar>),
    /// The multiples of this number of seconds. They are the same on all hosts and after every
    /// restart.
    Every(i64),
}

/// What happens when a job is due while its previous run is still going.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overlap {
    Skip,
    Wait,
    Replace,
}

impl Schedule {
    /// Returns the first due time after `after`, or `None` if there are no more.
    pub fn next(&self, after: i64) -> Option<i64> {
        let after = after.checked_sub(self.offset)?;
        let due = match &self.times {
            Times::At(calendars) => {
                calendars.iter().filter_map(|calendar| calendar.next(after)).min()?
            }
            Times::Every(seconds) => {
                after.div_euclid(*seconds).checked_add(1)?.checked_mul(*seconds)?
            }
        };
        due.checked_add(self.offset)
    }

    /// Returns the last due time up to `now`, given a due time `first` that is not after `now`. It
    /// bisects, so a clock that jumps by decades costs about thirty steps.
    pub(crate) fn latest(&self, first: i64, now: i64) -> i64 {
        let (mut low, mut high) = (first, now);
        while let Some(next) = self.next(low).filter(|next| *next <= high) {
            let middle = next + (high - next) / 2;
            match self.next(middle).filter(|later| *later <= high) {
                Some(later) => low = later,
                None => {
                    low = next;
                    high = middle;
                }
            }
        }
        low
    }

    /// Returns the due times after `after`, in order.
    #[cfg(any(test, feature = "full"))]
    pub fn upcoming(&self, after: i64) -> impl Iterator<Item = i64> + '_ {
        std::iter::successors(self.next(after), |due| self.next(*due))
    }

    /// Derives the offset from the names of a host and a job.
    pub(crate) fn spread_by(&mut self, host: &str, path: &str) {
        let offset = stable_hash(&format!("{host}/{path}")).checked_rem(self.spread.as_secs());
        self.offset = offset.unwrap_or(0).cast_signed();
    }

    /// Returns by how many seconds the due times have moved, if `earlier` describes this schedule
    /// with any offset.
    pub fn shift_from(&self, earlier: &str) -> Option<i64> {
        let rest = earlier.strip_prefix(&Schedule { offset: 0, ..self.clone() }.to_string())?;
        let offset = match rest {
            "" => 0,
            _ => quantities::duration(rest.strip_prefix(", plus ")?).ok()?.as_secs().cast_signed(),
        };
        self.offset.checked_sub(offset)
    }

    /// Returns the host's zone as it was when the schedule was read, if any calendar uses it.
    pub fn host_zone(&self) -> Option<&Zone> {
        let Times::At(calendars) = &self.times else { return None };
        calendars.iter().map(|calendar| &calendar.zone).find(|zone| zone.name.is_none())
    }

    /// Replaces the zone of the calendars that use the host's.
    pub fn set_host_zone(&mut self, zone: &Zone) {
        let Times::At(calendars) = &mut self.times else { return };
        for calendar in calendars.iter_mut().filter(|calendar| calendar.zone.name.is_none()) {
            calendar.zone = zone.clone();
        }
    }

    /// Formats an instant in the schedule's time zone, such as `Sun 2026-09-06 01:00:00 -03`.
    pub fn show(&self, instant: i64) -> String {
        match &self.times {
            Times::At(calendars) if !calendars.is_empty() => calendars[0].zone.show(instant),
            _ => Zone::of_host().unwrap_or_else(|_| Zone::utc()).show(instant),
        }
    }
}

/// Describes the due times, such as `03:00 America/Santiago` or `every 5m`.
impl std::fmt::Display for Schedule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = |n: i64| durations::show(Duration::from_secs(n.unsigned_abs()));
        match &self.times {
            Times::At(calendars) => f.write_str(
                &calendars.iter().map(|one| &*one.text).collect::<Vec<_>>().join(" and "),
            )?,
            Times::Every(interval) => write!(f, "every {}", seconds(*interval))?,
        }
        if self.offset == 0 { Ok(()) } else { write!(f, ", plus {}", seconds(self.offset)) }
    }
}

/// Hashes a text with FNV-1a, whose result is the same in every release.
pub fn stable_hash(text: &str) -> u64 {
    let hash = fnv1a(text.bytes());
    hash ^ (hash >> 32)
}
