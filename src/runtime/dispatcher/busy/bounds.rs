//! Determines from when a service has been busy or drained for too long. The rules for problems do
//! the rest.
//!
//! A *spell* is a time in which a service is busy, or drained, without an interruption or an
//! excuse. Its start is saved, so that a new daemon does not take a hung service for one that has
//! just begun its work.

use std::time::Duration;

use woodward_engine::{Gen, Time};

use crate::dispatcher::Dispatcher;
use crate::probes::health::is_held;

/// The multiple of `busy.max` that is beyond any legitimate work.
const OVERDUE_FACTOR: u32 = 2;
/// An operation may keep a service drained for this long, however short `max` is.
const SHORTEST_DRAIN: Duration = Duration::from_secs(600);

/// Continues the spells that have a bound, and ends the others. Returns when the first one is
/// overdue.
fn advance(
    spells: &mut [Option<u64>; 2],
    bounds: [Option<Duration>; 2],
    now: Time,
) -> Option<Time> {
    let mut first_overdue: Option<Time> = None;
    for (since, bound) in spells.iter_mut().zip(bounds) {
        let Some(bound) = bound else {
            *since = None;
            continue;
        };
        let since = Time(*since.get_or_insert(now.0));
        let overdue = since + bound.saturating_mul(OVERDUE_FACTOR);
        first_overdue = Some(first_overdue.map_or(overdue, |first| first.min(overdue)));
    }
    first_overdue
}

impl Dispatcher {
    /// Updates the spells of all services with `busy`, and marks the rows that have changed.
    pub(super) fn measure_spells(&mut self, now: Time) {
        // A drained service also waits for the other services of its operation.
        let longest_wait =
            self.busy.services.values().map(|it| it.busy.max).fold(SHORTEST_DRAIN, Ord::max);

        for generation in self.busy.generations().collect::<Vec<Gen>>() {
            let Some(bounds) = self.spell_bounds(generation, longest_wait) else { continue };
            let Some(live) = self.live.get_mut(&generation) else { continue };
            let Some(watched) = self.busy.services.get_mut(&generation) else { continue };

            let mut spells = live.notified().map(|notified| notified.spells).unwrap_or_default();
            let overdue_from = advance(&mut spells, bounds, now);
            let has_moved = watched.overdue_from != overdue_from;
            watched.overdue_from = overdue_from;
            if has_moved || live.notified().is_some_and(|notified| notified.spells != spells) {
                live.details_mut().notified.spells = spells;
                self.notification_changed(generation);
            }
        }
    }

    /// Returns the bounds for being busy and drained, if these spells are going on. Returns `None`
    /// before the first probe.
    fn spell_bounds(
        &self,
        generation: Gen,
        longest_wait: Duration,
    ) -> Option<[Option<Duration>; 2]> {
        let watched = self.busy.services.get(&generation)?;
        let path = self.engine.path_of(generation)?;
        if watched.is_unprobed() {
            return None;
        }

        let is_busy = self.busy.is_busy(generation) && watched.error.is_none();
        let is_drained = self.busy.drains.contains_key(&generation);
        if (!is_busy && !is_drained) || is_held(&self.engine, path) {
            return Some([None; 2]);
        }

        // A service with `drain` may work without pause, and then only a health check can tell a
        // hang.
        let is_checked = self.live.get(&generation)?.watched.is_some();
        let may_stay_busy = watched.busy.drain.is_some() && is_checked && !is_drained;

        let mut operations =
            self.busy.operations.iter().filter(|it| it.protected.contains(&generation));
        let has_drain_bound = operations.all(|it| it.remote.is_empty())
            && self.busy.drains.get(&generation).is_some_and(|drained| drained.kept_for.is_none());

        Some([
            (is_busy && !may_stay_busy).then_some(watched.busy.max),
            has_drain_bound.then_some(longest_wait),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spell_is_overdue_at_twice_its_bound_and_a_pause_ends_it() {
        let seconds = |count| Some(Duration::from_secs(count));
        let mut spells = [None; 2];

        for (now, busy, drained, overdue_from) in [
            (0, seconds(10), None, Some(20)),
            (15, seconds(10), seconds(600), Some(20)),
            (16, None, seconds(600), Some(1215)),
            (17, None, None, None),
            (18, seconds(10), None, Some(38)),
        ] {
            let found = advance(&mut spells, [busy, drained], Time(now * 1000));
            assert_eq!(found.map(Time::seconds), overdue_from, "at {now}");
        }
    }
}
