//! Decides when a service gets a *recheck*, which is an extra check between its regular ones.
//!
//! The interval `every` says how soon a hang must be found. It must not also decide how soon a
//! recovery is found, because dependents, jobs and alerts wait for that. So a run is rechecked from
//! its start and from each failed check, until it passes one. A failed recheck does not count
//! toward `misses`.

use std::time::Duration;

use woodward_engine::Time;

/// The pause before a recheck for which something waits.
const SHORTEST_PAUSE: Duration = Duration::from_secs(2);
/// The pause before any other recheck.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The next recheck of a service.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recheck {
    pub(super) due: Time,
    /// Whether something waits for its result.
    pub(super) is_awaited: bool,
    earliest: Time,
    /// The pause after it, if it fails.
    next_pause: Duration,
}

impl Recheck {
    /// Returns a recheck at `due` that may be brought forward to `earliest`.
    pub(super) fn between(earliest: Time, due: Time) -> Recheck {
        Recheck { due, is_awaited: false, earliest, next_pause: LONGEST_PAUSE }
    }

    /// Returns the recheck after a check that has not passed at `now`.
    pub(super) fn following(previous: Option<Recheck>, now: Time) -> Recheck {
        let pause = previous.map_or(LONGEST_PAUSE, |previous| previous.next_pause);
        let next_pause = (2 * pause).min(LONGEST_PAUSE);

        Recheck { next_pause, ..Recheck::between(now + SHORTEST_PAUSE, now + pause) }
    }

    /// Returns the earliest recheck, with pauses after it that start short and double.
    pub(super) fn early(self) -> Recheck {
        Recheck { due: self.earliest, next_pause: SHORTEST_PAUSE, ..self }
    }

    pub(super) fn awaited(self) -> Recheck {
        Recheck { due: self.due.min(self.earliest), is_awaited: true, ..self }
    }
}
