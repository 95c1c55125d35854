//! Connects the dispatcher to the [`HealthMonitor`]. At the end of each turn, it updates which paths are up,
//! runs the checks that are due, records the results and reports unhealthy services to the engine.
//!
//! [`HealthMonitor`]: super::super::health::HealthMonitor

use woodward_engine::view::{Row, State};
use woodward_engine::{Event, Gen};

use super::super::health::{Life, Outcome, TRIGGERED};
use super::super::journal::Notified;
use super::super::readiness::NotReady;
use super::Kernel;
use super::tell::secrets;
use crate::os::clock;
use crate::record::fact::FactLine;

/// Returns whether a child counts as down for the health checks of its dependents. A manual service that has
/// never been started does not, because they came up without it.
fn is_missed(row: &Row) -> bool {
    let was_never_there = row.manual && row.generation == Gen(0);
    !matches!(row.state, State::Up | State::Done) && !was_never_there
}

impl Kernel {
    /// Handles the checks and deadlines that are due. Any resulting effects are only queued.
    pub(super) fn make_rounds(&mut self) {
        self.see_who_is_up();
        let now = clock::now();
        while let Some((generation, late)) = self.monitor.due(now) {
            let Kernel { engine, monitor, live, .. } = self;
            let Some(live) = live.get_mut(&generation) else { continue };
            let Some(watched) = &mut live.watched else { continue };
            let outcomes = monitor.look(engine, &live.worker, watched, late);
            self.take_up(generation, outcomes);
        }
    }

    /// Starts and stops watches for the paths that have changed.
    fn see_who_is_up(&mut self) {
        let Kernel { engine, publisher, table, monitor, live, plans, .. } = self;
        for &id in publisher.collect(engine) {
            let Some(row) = engine.row(id) else {
                monitor.note(id, true);
                continue;
            };
            // A temporary child that is gone must not suspend the health checks of other services for ever.
            monitor.note(id, !is_missed(&row) || engine.is_dropped(id));
            let worker = row.key.and_then(|key| table.worker(key));
            let (Some(live), Some(worker)) = (live.get_mut(&row.generation), worker) else { continue };
            let up = row.state == State::Up;
            if let Some(watched) = live.watched.take_if(|watched| !up || !watched.is_by(&worker.plan)) {
                monitor.end(row.generation, &watched);
            }
            if up && live.watched.is_none() {
                let (plans, said) = (plans.load(), live.notified().and_then(Notified::watchdog));
                let secrets = secrets(&plans, &live.worker.child.path);
                live.watched = monitor.begin(row.generation, id, &worker.plan, said, secrets);
            }
        }
    }

    /// Handles a watchdog message from a service.
    pub(super) fn hear_life(&mut self, generation: Gen, life: Life) {
        let Kernel { engine, monitor, live, table, spoken, plans, .. } = self;
        let Some(live) = live.get_mut(&generation) else { return };
        if let Life::Every(time) = life {
            live.remarks().notified.set_watchdog(time);
            spoken.insert(generation);
        }
        let outcomes = match (&mut live.watched, life) {
            (Some(watched), Life::Every(None)) if watched.has_watchdog() => {
                monitor.end(generation, watched);
                live.watched = None;
                Vec::new()
            }
            (Some(watched), life) => monitor.spoke(engine, &live.worker, watched, life),
            (None, Life::Trigger) => vec![Outcome::Sick(TRIGGERED.to_owned())],
            // If the service is not up yet, its watch starts when it is.
            (None, Life::Every(Some(_))) => {
                let row = engine.path_of(generation).and_then(|id| Some((id, engine.row(id)?)));
                if let Some((id, row)) = row.filter(|(_, row)| row.state == State::Up)
                    && let Some(worker) = row.key.and_then(|key| table.worker(key))
                {
                    let (plans, said) = (plans.load(), live.notified().and_then(Notified::watchdog));
                    let secrets = secrets(&plans, &live.worker.child.path);
                    live.watched = monitor.begin(generation, id, &worker.plan, said, secrets);
                }
                Vec::new()
            }
            (None, Life::Alive | Life::Every(None)) => Vec::new(),
        };
        self.take_up(generation, outcomes);
    }

    /// Handles the result of health check number `n`.
    pub(super) fn hear_answer(&mut self, generation: Gen, n: u32, answer: Result<(), NotReady>) {
        let Kernel { engine, monitor, live, .. } = self;
        let Some(live) = live.get_mut(&generation) else { return };
        let Some(watched) = &mut live.watched else { return };
        let outcomes = monitor.answered(engine, &live.worker, watched, (n, answer));
        self.take_up(generation, outcomes);
    }

    fn take_up(&mut self, generation: Gen, outcomes: Vec<Outcome>) {
        for outcome in outcomes {
            let Some(live) = self.live.get_mut(&generation) else { return };
            match outcome {
                Outcome::Fact(kind, text) => {
                    let path = &live.worker.child.path;
                    self.record.fact(FactLine::note(clock::wall(), 0, path, generation.0, kind, text));
                }
                Outcome::Sick(why) => {
                    live.remarks().sick = Some(why);
                    self.tell(Event::Sick { generation });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use woodward_engine::{PathId, Time};

    use super::*;

    #[test]
    fn nobody_misses_what_a_person_has_yet_to_start() {
        let row = |state, manual, generation| Row {
            path: PathId(1),
            parent: None,
            key: None,
            generation: Gen(generation),
            state,
            since: Time(0),
            restarts: 0,
            exit: None,
            reason: None,
            hold: None,
            stopped_by_hand: false,
            manual,
            next: None,
            waits_for: None,
            used: 0,
        };
        for (state, manual, generation, expected) in [
            (State::Up, false, 3, false),
            (State::Stopped, false, 3, true),
            (State::Stopped, true, 0, false),
            (State::Stopped, true, 3, true),
            (State::Backoff, false, 0, true),
        ] {
            assert_eq!(
                is_missed(&row(state, manual, generation)),
                expected,
                "{state:?} {manual} {generation}"
            );
        }
    }
}
