//! Connects the dispatcher to the [`HealthMonitor`]. At the end of each turn, it updates which
//! paths are up, runs the checks that are due, records the results and reports unhealthy services
//! to the engine.
//!
//! [`HealthMonitor`]: crate::probes::health::HealthMonitor

use woodward_engine::view::{Row, State};
use woodward_engine::{Event, Gen, Time};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed;
use woodward_host::record::state::Cause;
use woodward_model::plan::probe_options::MemoryMark;

use super::Dispatcher;
use super::reporting::secrets;
use super::workers::LiveGeneration;
use crate::Who;
use crate::probes::health::memory::MemoryWatch;
use crate::probes::health::{Outcome, PreviousRun, TRIGGERED, WatchdogMessage, is_held};
use crate::probes::readiness::NotReady;
use crate::recovery::state_log::NotifiedState;
use crate::status::annotations::Annotation;
use crate::status::outage::Work;

/// Returns whether a child counts as down for the health checks of its dependents. A manual service
/// that has never been started does not, because they came up without it.
fn counts_as_down(row: &Row) -> bool {
    let was_never_there = row.manual && row.generation == Gen(0);
    !matches!(row.state, State::Up | State::Done) && !was_never_there
}

fn previous_run(annotation: Option<&Annotation>) -> PreviousRun {
    let Some(annotation) = annotation else { return PreviousRun::Fine };

    // A failure that a dependency explains is not among the failed runs.
    if annotation.failed_runs.is_some() {
        return PreviousRun::Failed;
    }
    let was_dependency_down =
        matches!(annotation.cause.as_deref(), Some(Cause::DependencyDown { .. }));
    if annotation.is_excused || was_dependency_down {
        PreviousRun::Excused
    } else {
        PreviousRun::Fine
    }
}

/// Starts, replaces or stops the watch of a generation's memory mark.
fn update_memory_watch(live: &mut LiveGeneration, wanted: Option<MemoryMark>) {
    if live.details.as_ref().and_then(|details| Some(details.memory_watch.as_ref()?.mark)) == wanted
    {
        return;
    }
    let watch = wanted.map(|mark| MemoryWatch::start(&live.worker, mark));
    let details = live.details_mut();
    details.memory_watch = watch;
    let reported = if wanted.is_some() { details.notified.reported_memory.clone() } else { None };
    if let Some(record) = live.health_record() {
        record.set_above_memory_mark(reported);
    }
}

impl Dispatcher {
    /// Handles the checks and deadlines that are due. Any resulting effects are only queued.
    pub(super) fn run_health_checks(&mut self) {
        self.update_watches();
        self.check_suspects();

        let now = clock::now();
        while let Some((generation, late)) = self.monitor.pop_due(now) {
            if self.busy.is_resting(generation) {
                self.postpone_health_checks(generation);
                continue;
            }

            let Dispatcher { engine, monitor, live, .. } = self;
            let Some(live) = live.get_mut(&generation) else { continue };
            let Some(watched) = &mut live.watched else { continue };
            let outcomes = monitor.handle_due(engine, &live.worker, watched, late);
            self.apply_health_outcomes(generation, outcomes);
        }

        self.recheck_awaited();

        for job in self.jobs.assign_blame(&self.engine, &self.monitor) {
            self.publisher.touch(Some(job));
        }
    }

    /// Checks at once the dependencies of the children that have just failed. Otherwise a client
    /// would be parked for the fault of a server whose next check is still seconds away.
    fn check_suspects(&mut self) {
        let Dispatcher { engine, monitor, live, .. } = self;
        let suspects = monitor.take_suspects(engine);

        if !suspects.is_empty() {
            for (generation, live) in live.iter_mut() {
                let Some(watched) = &mut live.watched else { continue };
                monitor.check_early(engine, &suspects, *generation, watched);
            }
        }
        self.report_checks();
    }

    /// Brings forward the rechecks for which a dependent or a job waits.
    fn recheck_awaited(&mut self) {
        for path in self.monitor.take_awaited(&self.engine, self.jobs.awaited_dependencies()) {
            if let Some(Row { generation, .. }) = self.engine.row(path)
                && let Some(watched) =
                    self.live.get_mut(&generation).and_then(|live| live.watched.as_mut())
            {
                self.monitor.recheck_soon(generation, watched);
            }
        }
    }

    /// Tells the engine which services fail their checks.
    fn report_checks(&mut self) {
        for input in std::mem::take(&mut self.monitor.for_engine) {
            self.feed_engine(input);
        }
    }

    /// Gives a generation that is drained, or has just been resumed, time to do some work before
    /// its next check.
    pub(super) fn postpone_health_checks(&mut self, generation: Gen) {
        if let Some(run) = self.live.get_mut(&generation).and_then(|live| live.run.as_mut()) {
            run.work = Work::Unknown;
        }
        if let Some(watched) = self.live.get_mut(&generation).and_then(|live| live.watched.as_mut())
        {
            self.monitor.postpone(generation, watched);
            self.save_unhealthy_since(generation);
            self.report_checks();
        }
    }

    /// Starts and stops watches for the paths that have changed.
    fn update_watches(&mut self) {
        let Dispatcher {
            engine, publisher, table, monitor, live, configuration, annotations, ..
        } = self;
        let mut unchecked = Vec::new();
        let mut resumed = Vec::new();

        for &id in publisher.take_engine_changes(engine) {
            let Some(row) = engine.row(id) else {
                monitor.forget(id);
                continue;
            };

            // A temporary child that is gone must not suspend the health checks of other services
            // for ever.
            let is_down = counts_as_down(&row) && !engine.is_dropped(id);
            monitor.set_down(id, is_down.then_some(&row));
            let worker = row.key.and_then(|key| table.worker(key));
            let Some(worker) = worker else { continue };
            let Some(live) = live.get_mut(&row.generation) else { continue };

            let up = row.state == State::Up;
            if let Some(watched) =
                live.watched.take_if(|watched| !up || !watched.matches_plan(&worker.plan))
            {
                monitor.stop_watch(row.generation, &watched);
                if up && watched.health_record.now().waits_for.is_some() {
                    resumed.push(row.generation);
                }
            }
            if up && live.watched.is_none() {
                if let Some(since) = engine.failing_since(id) {
                    monitor.inherit_failure(id, since);
                }
                let plans = configuration.plans.load();
                let announced = live.notified().and_then(NotifiedState::watchdog);
                let secrets = secrets(&plans, &live.worker.child.path);
                let run = (id, row.since, previous_run(annotations.get(&live.worker.child.path)));
                live.watched =
                    monitor.start_watch(row.generation, run, &worker.plan, announced, secrets);
                // A service that an earlier daemon reported as unhealthy stays degraded until a
                // check succeeds.
                let reported =
                    live.notified().and_then(|notified| notified.reported_failure.clone());
                // Earlier releases saved no time.
                let since = live.notified().and_then(|notified| notified.unhealthy_since).map(Time);
                let since = since.or_else(|| reported.as_ref().map(|_| clock::now()));
                if live.watched.is_none() || reported.is_some() {
                    monitor.conclude(row.generation, id, live.watched.is_none());
                }
                match (&mut live.watched, since) {
                    (Some(watched), Some(since)) => {
                        watched.continue_failing(since, reported.as_deref())
                    }
                    (None, Some(_)) => unchecked.push(row.generation),
                    (_, None) => {}
                }
            }

            let memory_mark = if up { worker.plan.probing().memory } else { None };
            update_memory_watch(live, memory_mark);
        }

        for generation in resumed {
            let event = typed::EventData::Plain(EventKind::Resumed);
            self.record_health_change(generation, event, "its health check has changed".to_owned());
        }
        for generation in unchecked {
            self.end_report(generation, "it has no health check any more");
            self.save_unhealthy_since(generation);
        }
    }

    /// Handles a watchdog message from a service.
    pub(super) fn handle_watchdog_message(&mut self, generation: Gen, message: WatchdogMessage) {
        let Dispatcher {
            engine, monitor, live, table, persistence, configuration, publisher, ..
        } = self;
        let Some(live) = live.get_mut(&generation) else { return };
        if let WatchdogMessage::Interval(time) = message {
            live.details_mut().notified.set_watchdog(time);
            persistence.unsaved_notifications.insert(generation);
        }

        let outcomes = match (&mut live.watched, message) {
            (Some(watched), WatchdogMessage::Interval(None)) if watched.has_watchdog() => {
                monitor.stop_watch(generation, watched);
                if let Some(id) = engine.path_of(generation) {
                    monitor.conclude(generation, id, true);
                }
                publisher.touch(engine.path_of(generation));
                live.watched = None;
                Vec::new()
            }
            (Some(watched), message) => {
                monitor.handle_watchdog(engine, &live.worker, watched, message)
            }
            (None, WatchdogMessage::Trigger) => vec![Outcome::Unhealthy(TRIGGERED.to_owned())],
            // If the service is not up yet, its watch starts when it is.
            (None, WatchdogMessage::Interval(Some(_))) => {
                let row = engine.path_of(generation).and_then(|id| Some((id, engine.row(id)?)));
                if let Some((id, row)) = row.filter(|(_, row)| row.state == State::Up)
                    && let Some(worker) = row.key.and_then(|key| table.worker(key))
                {
                    let plans = configuration.plans.load();
                    let announced = live.notified().and_then(NotifiedState::watchdog);
                    let secrets = secrets(&plans, &live.worker.child.path);
                    let run = (
                        id,
                        row.since,
                        previous_run(self.annotations.get(&live.worker.child.path)),
                    );
                    live.watched =
                        monitor.start_watch(generation, run, &worker.plan, announced, secrets);
                }
                Vec::new()
            }
            (None, WatchdogMessage::Alive | WatchdogMessage::Interval(None)) => Vec::new(),
        };

        self.apply_health_outcomes(generation, outcomes);
    }

    /// Handles the result of health check number `n`.
    pub(super) fn handle_check_result(
        &mut self,
        generation: Gen,
        n: u32,
        answer: Result<(), NotReady>,
    ) {
        if self.busy.is_resting(generation) {
            return self.postpone_health_checks(generation);
        }

        let Dispatcher { engine, monitor, live, .. } = self;
        let Some(live) = live.get_mut(&generation) else { return };
        let Some(watched) = &mut live.watched else { return };
        let outcomes = monitor.handle_result(engine, &live.worker, watched, (n, answer));
        self.apply_health_outcomes(generation, outcomes);
    }

    /// Handles a reading of the memory mark. It reports or restarts a service that has stayed above
    /// the mark.
    pub(super) fn handle_memory_reading(&mut self, generation: Gen, bytes: Option<u64>) {
        let is_held = self.engine.path_of(generation).is_some_and(|id| is_held(&self.engine, id));

        let Some(live) = self.live.get_mut(&generation) else { return };
        let worker = live.worker.clone();
        let record = live.health_record().cloned();
        let details = live.details_mut();
        let (Some(watch), Some(record)) = (&mut details.memory_watch, record) else { return };

        let reading = watch.count(bytes);
        record.set_above_memory_mark(reading.clone());
        let path = &worker.child.path;
        let reports_only = worker.plan().probing().reports_only;
        let note = |kind, text| FactLine::plain(clock::wall(), 0, path, generation.0, kind, text);

        let Some(reading) = reading else {
            if details.notified.reported_memory.take().is_some() {
                self.record.fact(note(
                    EventKind::HealthRestored,
                    "its memory use is below the mark again".to_owned(),
                ));
                self.notification_changed(generation);
            }
            return;
        };

        if !watch.is_exceeded() {
            return;
        }
        let earlier = details.notified.reported_memory.replace(reading.clone());
        if earlier.is_none() {
            self.record.fact(if reports_only {
                note(EventKind::HealthFailing, format!("its {reading}; it keeps running"))
            } else {
                note(EventKind::MemoryMark, format!("its {reading}"))
            });
            self.notification_changed(generation);
        }

        if !reports_only && !is_held {
            let who = Who { by: "its memory mark".to_owned(), text: Some(reading) };
            self.restart_when_idle(generation, who);
        }
    }

    /// Records that a service that keeps running has become unhealthy or healthy, and saves that
    /// for the next daemon.
    fn record_health_change(&mut self, generation: Gen, event: typed::EventData<'_>, text: String) {
        let Some(live) = self.live.get(&generation) else { return };
        let now = clock::now();
        let has_always_passed = live
            .health_record()
            .map(|record| record.now())
            .is_some_and(|it| it.good > 1 && it.good == it.asked);

        let mut marks = typed::Marks::default();
        match (live.run, &event) {
            (Some(run), typed::EventData::HealthFailing { .. }) => {
                marks.down_ms = run.idle_for(now).map(|time| time.as_millis() as u64);
            }
            (Some(run), typed::EventData::HealthRestored { .. }) if has_always_passed => {
                marks.up_ms = Some(now.since(run.ready).as_millis() as u64);
            }
            _ => {}
        }

        let line =
            FactLine::new(clock::wall(), 0, &live.worker.child.path, generation.0, event, text);
        self.record.fact(line.with_part(marks));
        self.notification_changed(generation);
    }

    fn begin_report(&mut self, generation: Gen, why: String) {
        let Some(live) = self.live.get_mut(&generation) else { return };
        let text = format!("its health check failed: {why}; it keeps running");

        let earlier = live.details_mut().notified.reported_failure.replace(why);
        if earlier.is_none() {
            self.record_health_change(
                generation,
                typed::EventData::HealthFailing { check: true },
                text,
            );
        }
    }

    /// Handles a check that has passed. It may end the outage of earlier runs.
    fn pass_check(&mut self, generation: Gen) {
        const TEXT: &str = "its health check succeeds again";
        let Some(live) = self.live.get_mut(&generation) else { return };
        let is_reported =
            live.notified().is_some_and(|notified| notified.reported_failure.is_some());

        let mut uptime = std::time::Duration::ZERO;
        if let (Some(run), Some(watched)) = (&mut live.run, &live.watched) {
            uptime = run.pass_check(clock::now(), watched.last_observation.age());
            watched.health_record.set_worked_for(uptime);
            // A lazy service rests without any sign of work.
            if live.worker.plan().lazy {
                run.work = Work::Unknown;
            }
        }

        if self.annotations.pass_check(&live.worker.child.path, uptime) && !is_reported {
            self.record_health_change(
                generation,
                typed::EventData::HealthRestored { check: true },
                TEXT.to_owned(),
            );
        }
        self.end_report(generation, TEXT);
    }

    fn end_report(&mut self, generation: Gen, text: &str) {
        let details = self.live.get_mut(&generation).and_then(|live| live.details.as_mut());

        if details.and_then(|details| details.notified.reported_failure.take()).is_some() {
            self.record_health_change(
                generation,
                typed::EventData::HealthRestored { check: true },
                text.to_owned(),
            );
        }
    }

    /// Saves since when a generation has been unhealthy, so that a new daemon does not delay its
    /// problem.
    fn save_unhealthy_since(&mut self, generation: Gen) {
        let Some(live) = self.live.get_mut(&generation) else { return };
        let since = live
            .watched
            .as_ref()
            .and_then(|watched| watched.unhealthy_since())
            .map(|since| since.0);

        if live.notified().and_then(|notified| notified.unhealthy_since) != since {
            live.details_mut().notified.unhealthy_since = since;
            self.notification_changed(generation);
        }
    }

    fn apply_health_outcomes(&mut self, generation: Gen, outcomes: Vec<Outcome>) {
        self.save_unhealthy_since(generation);
        self.report_checks();

        if let Some(LiveGeneration { run: Some(run), watched: Some(watched), .. }) =
            self.live.get_mut(&generation)
            && watched.is_excused(&self.engine)
        {
            let is_suspended = watched.health_record.now().waits_for.is_some();
            run.work = if is_suspended { Work::Suspended } else { Work::Unknown };
        }

        for outcome in outcomes {
            let Some(live) = self.live.get_mut(&generation) else { return };
            match outcome {
                Outcome::Fact(kind, text) => {
                    let path = &live.worker.child.path;
                    let line = FactLine::plain(clock::wall(), 0, path, generation.0, kind, text);
                    let awaited = live.health_record().and_then(|record| record.now().waits_for);
                    let marks =
                        typed::Marks { down_dependency: awaited.as_deref(), ..Default::default() };
                    self.record.fact(line.with_part(marks));
                }
                Outcome::Unhealthy(why) if live.worker.plan().probing().reports_only => {
                    self.begin_report(generation, why)
                }
                Outcome::Failing(why) => self.begin_report(generation, why),
                Outcome::Passed => self.pass_check(generation),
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
    use woodward_engine::PathId;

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
