//! Determines from when a service has been busy or drained for too long. The rules for problems do the rest.

use std::time::Duration;

use woodward_engine::{Gen, Time};

use crate::runtime::dispatcher::Dispatcher;

/// The multiple of `busy.max` that is beyond any legitimate work.
const OVERDUE_FACTOR: u32 = 2;
/// An operation may keep a service drained for this long, however short `max` is.
const SHORTEST_DRAIN: Duration = Duration::from_secs(600);

/// Since when a service has been busy, and drained, without an interruption or an excuse.
#[derive(Clone, Copy, Default)]
pub(super) struct Spells {
    busy: Option<Time>,
    drained: Option<Time>,
    pub(super) overdue_from: Option<Time>,
}

impl Spells {
    /// Continues the spells. Each bound is `None` unless its spell is going on.
    fn advance(self, now: Time, busy_bound: Option<Duration>, drain_bound: Option<Duration>) -> Spells {
        let busy = busy_bound.map(|_| self.busy.unwrap_or(now));
        let drained = drain_bound.map(|_| self.drained.unwrap_or(now));

        let ends = [busy.zip(busy_bound), drained.zip(drain_bound)].into_iter().flatten();
        let overdue_from = ends.map(|(since, bound)| since + bound.saturating_mul(OVERDUE_FACTOR)).min();
        Spells { busy, drained, overdue_from }
    }
}

impl Dispatcher {
    /// Updates the spells of all services with `busy`, and marks the rows that have changed.
    pub(super) fn measure_spells(&mut self, now: Time) {
        // A drained service also waits for the other services of its operation.
        let longest_wait = self.busy.services.values().map(|it| it.busy.max).fold(SHORTEST_DRAIN, Ord::max);

        for generation in self.busy.generations().collect::<Vec<Gen>>() {
            let path = self.engine.path_of(generation);
            let is_busy = self.busy.is_busy(generation);
            let is_drained = self.busy.drains.contains_key(&generation);
            let is_checked = self.live.get(&generation).is_some_and(|live| live.watched.is_some());
            let lacks_dependency = (is_busy || is_drained)
                && path.is_some_and(|path| self.monitor.has_dependency_down(&self.engine, path));
            let is_protected = self.busy.operations.iter().any(|it| it.protected.contains(&generation));
            let is_awaiting_others =
                is_protected && self.busy.operations.iter().any(|it| !it.remote.is_empty());
            let Some(watched) = self.busy.services.get_mut(&generation) else { continue };

            // A service with `drain` may work without pause, and then only a health check can tell a hang.
            let may_stay_busy = watched.busy.drain.is_some() && is_checked && !is_drained;
            let busy_bound =
                (is_busy && watched.error.is_none() && !may_stay_busy).then_some(watched.busy.max);
            let drain_bound =
                (is_drained && !lacks_dependency && !is_awaiting_others).then_some(longest_wait);

            let before = watched.spells.overdue_from;
            watched.spells = watched.spells.advance(now, busy_bound, drain_bound);
            if watched.spells.overdue_from != before {
                self.publisher.touch(path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spell_is_overdue_at_twice_its_bound_and_a_pause_ends_it() {
        let seconds = |count| Some(Duration::from_secs(count));
        let mut spells = Spells::default();

        for (now, busy, drained, overdue_from) in [
            (0, seconds(10), None, Some(20)),
            (15, seconds(10), seconds(600), Some(20)),
            (16, None, seconds(600), Some(1215)),
            (17, None, None, None),
            (18, seconds(10), None, Some(38)),
        ] {
            spells = spells.advance(Time(now * 1000), busy, drained);
            assert_eq!(spells.overdue_from.map(Time::seconds), overdue_from, "at {now}");
        }
    }
}
