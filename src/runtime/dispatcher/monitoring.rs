//! Connects the dispatcher to the [`HealthMonitor`]. At the end of each turn, it updates which paths are up,
//! runs the checks that are due, records the results and reports unhealthy services to the engine.
//!
//! [`HealthMonitor`]: super::super::health::HealthMonitor

use woodward_engine::view::{Row, State};
use woodward_engine::{Event, Gen};

use super::super::health::{Outcome, TRIGGERED, WatchdogMessage};
use super::super::readiness::NotReady;
use super::super::state_log::NotifiedState;
use super::Dispatcher;
use super::reporting::secrets;
use crate::os::clock;
use crate::record::fact::FactLine;

/// Returns whether a child counts as down for the health checks of its dependents. A manual service that has
/// never been started does not, because they came up without it.
fn counts_as_down(row: &Row) -> bool {
    let was_never_there = row.manual && row.generation == Gen(0);
    !matches!(row.state, State::Up | State::Done) && !was_never_there
}

impl Dispatcher {
    /// Handles the checks and deadlines that are due. Any resulting effects are only queued.
    pub(super) fn run_health_checks(&mut self) {
        self.update_watches();
        let now = clock::now();
        while let Some((generation, late)) = self.monitor.pop_due(now) {
            let Dispatcher { engine, monitor, live, .. } = self;
            let Some(live) = live.get_mut(&generation) else { continue };
            let Some(watched) = &mut live.watched else { continue };
            let outcomes = monitor.handle_due(engine, &live.worker, watched, late);
            self.apply_health_outcomes(generation, outcomes);
        }
    }

    /// Starts and stops watches for the paths that have changed.
    fn update_watches(&mut self) {
        let Dispatcher { engine, publisher, table, monitor, live, configuration, .. } = self;
        for &id in publisher.take_engine_changes(engine) {
            let Some(row) = engine.row(id) else {
                monitor.set_up(id, true);
                continue;
            };
            // A temporary child that is gone must not suspend the health checks of other services for ever.
            monitor.set_up(id, !counts_as_down(&row) || engine.is_dropped(id));
            let worker = row.key.and_then(|key| table.worker(key));
            let (Some(live), Some(worker)) = (live.get_mut(&row.generation), worker) else { continue };
            let up = row.state == State::Up;
            if let Some(watched) = live.watched.take_if(|watched| !up || !watched.matches_plan(&worker.plan))
            {
                monitor.stop_watch(row.generation, &watched);
            }
            if up && live.watched.is_none() {
                let (plans, said) =
                    (configuration.plans.load(), live.notified().and_then(NotifiedState::watchdog));
                let secrets = secrets(&plans, &live.worker.child.path);
                live.watched = monitor.start_watch(row.generation, id, &worker.plan, said, secrets);
            }
        }
    }

    /// Handles a watchdog message from a service.
    pub(super) fn handle_watchdog_message(&mut self, generation: Gen, life: WatchdogMessage) {
        let Dispatcher { engine, monitor, live, table, persistence, configuration, .. } = self;
        let Some(live) = live.get_mut(&generation) else { return };
        if let WatchdogMessage::Interval(time) = life {
            live.details_mut().notified.set_watchdog(time);
            persistence.unsaved_notifications.insert(generation);
        }
        let outcomes = match (&mut live.watched, life) {
            (Some(watched), WatchdogMessage::Interval(None)) if watched.has_watchdog() => {
                monitor.stop_watch(generation, watched);
                live.watched = None;
                Vec::new()
            }
            (Some(watched), life) => monitor.handle_watchdog(engine, &live.worker, watched, life),
            (None, WatchdogMessage::Trigger) => vec![Outcome::Unhealthy(TRIGGERED.to_owned())],
            // If the service is not up yet, its watch starts when it is.
            (None, WatchdogMessage::Interval(Some(_))) => {
                let row = engine.path_of(generation).and_then(|id| Some((id, engine.row(id)?)));
                if let Some((id, row)) = row.filter(|(_, row)| row.state == State::Up)
                    && let Some(worker) = row.key.and_then(|key| table.worker(key))
                {
                    let (plans, said) =
                        (configuration.plans.load(), live.notified().and_then(NotifiedState::watchdog));
                    let secrets = secrets(&plans, &live.worker.child.path);
                    live.watched = monitor.start_watch(generation, id, &worker.plan, said, secrets);
                }
                Vec::new()
            }
            (None, WatchdogMessage::Alive | WatchdogMessage::Interval(None)) => Vec::new(),
        };
        self.apply_health_outcomes(generation, outcomes);
    }

    /// Handles the result of health check number `n`.
    pub(super) fn handle_check_result(&mut self, generation: Gen, n: u32, answer: Result<(), NotReady>) {
        let Dispatcher { engine, monitor, live, .. } = self;
        let Some(live) = live.get_mut(&generation) else { return };
        let Some(watched) = &mut live.watched else { return };
        let outcomes = monitor.handle_result(engine, &live.worker, watched, (n, answer));
        self.apply_health_outcomes(generation, outcomes);
    }

    fn apply_health_outcomes(&mut self, generation: Gen, outcomes: Vec<Outcome>) {
        for outcome in outcomes {
            let Some(live) = self.live.get_mut(&generation) else { return };
            match outcome {
                Outcome::Fact(kind, text) => {
                    let path = &live.worker.child.path;
                    self.record.fact(FactLine::note(clock::wall(), 0, path, generation.0, kind, text));
                }
                Outcome::Unhealthy(why) => {
                    live.details_mut().health_failure = Some(why);
                    self.feed_engine(Event::Sick { generation });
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
    fn a_manual_service_that_never_started_does_not_count_as_down() {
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
                counts_as_down(&row(state, manual, generation)),
                expected,
                "{state:?} {manual} {generation}"
            );
        }
    }
}
