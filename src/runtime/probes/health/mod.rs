//! Health checks of ready services.
//!
//! * [`watch`] is the pure state machine for one generation. It tracks failed checks, the grace
//!   period and suspension.
//! * [`docker`] keeps a failure of the Docker Engine from counting against a container.
//! * [`memory`] compares the memory use of a service with its mark.
//! * [`outage`] decides whether a dependency that is down excuses a failed check.
//! * [`recheck`] adds the checks that find a recovery.
//! * [`schedule`] holds the due times of all checks and spreads them over their intervals.
//! * [`starved`] decides from pressure readings whether a service is starved rather than hung.
//!
//! The dispatcher owns the [`HealthMonitor`] and runs it at the end of each turn. The next due time
//! feeds the dispatcher's single timer, so a service needs no task or timer of its own. Only a
//! check in progress is a task. An unhealthy service is reported to the engine, which decides what
//! to do.
//!
//! A failed check may be due to anything that the service relies on, if that is not up or fails its
//! checks. The engine's `relies_on` chooses among the siblings of the service and of its
//! supervisors:
//!
//! * In dependency order, a child relies on the siblings that it is `after`, transitively.
//! * In list order with `rest_for_one` or `one_for_all`, it relies on the siblings that start
//!   before it.

mod docker;
pub(crate) mod memory;
pub mod outage;
mod recheck;
mod schedule;
mod starved;
pub mod watch;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;
use woodward_engine::view::{Row, State};
use woodward_engine::{Engine, Gen, Input as EngineInput, PathId, Time};
use woodward_host::os::clock;
use woodward_host::record::events::fact;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::rfc3339;
use woodward_host::record::view::{Failure, HealthRecord};
use woodward_model::plan::{Check, Health, Probe, container};
use woodward_model::util::secrets::hide;
use woodward_model::util::sort::StableSort;
use woodward_model::util::task::spawn;

use super::readiness::{LastObservation, NotReady, still_fresh};
use crate::dispatcher::inbox::Input;
use crate::plans::running_plan::WorkerRef;
use crate::worker::{ProbeStart, WorkerEvent, WorkerState, probe_health};
use outage::DependencyOutage;
use schedule::Schedule;
use watch::{StepContext, Watch, WatchAction};

/// If a deadline is handled later than this, the delay is blamed on woodward and not on the
/// service. It is ten times the longest wait for a CPU that a hundred tasks share.
pub const LATE_AFTER: Duration = Duration::from_secs(1);

/// The reason that is recorded when a service declares itself unhealthy.
pub(crate) const TRIGGERED: &str = "it sent WATCHDOG=trigger";

/// A task that is cancelled when its owner is dropped.
pub(crate) struct OwnedTask(AbortHandle);

impl OwnedTask {
    pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> OwnedTask {
        OwnedTask(spawn(task).abort_handle())
    }
}

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A watchdog message from a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchdogMessage {
    /// `WATCHDOG=1`.
    Alive,
    /// `WATCHDOG=trigger`.
    Trigger,
    /// `WATCHDOG_USEC=` sets a new interval. `None` turns the watchdog off.
    Interval(Option<Duration>),
}

/// Returns the health check in effect for a generation. A watchdog interval that the service has
/// `announced` overrides a planned watchdog, but not any other kind of check.
fn effective_check(
    planned: Option<&Health>,
    announced: Option<Option<Duration>>,
) -> Option<Health> {
    let has_other_check = planned.is_some_and(|health| !matches!(health.check, Check::Watchdog(_)));
    if has_other_check {
        return planned.cloned();
    }
    let Some(announced) = announced else { return planned.cloned() };
    let start_after = planned.map(|health| health.start_after).unwrap_or_default();
    let check = Check::Watchdog(announced?);
    Some(Health { check, every: Duration::ZERO, timeout: Duration::ZERO, misses: 1, start_after })
}

/// The health check state that is shared by all services.
#[derive(Default)]
pub(crate) struct HealthMonitor {
    schedule: Schedule,
    /// The paths that are not up, each with the time since when. A child that is stopping may
    /// still work, and has no time yet.
    down: HashMap<PathId, Option<Time>>,
    /// The paths that have failed a check, until they pass one. A restart does not end that.
    failing: HashMap<PathId, Time>,
    /// The paths whose check has been brought forward, until its result is known.
    checking: HashSet<PathId>,
    /// The paths that have just failed, and whose dependencies are to be checked for that.
    suspicious: Vec<PathId>,
    /// The paths that have just excused a failed check of a dependent.
    excusing: Vec<PathId>,
    /// What the engine has yet to be told about the checks.
    pub(crate) for_engine: Vec<EngineInput>,
    /// The number of watches started so far, which determines the phase of the next one.
    watches_started: u32,
    /// The secrets of the latest watch. The watches of a tree share them.
    secrets: Arc<[String]>,
}

/// What has preceded the start of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreviousRun {
    /// There was none, or it has not failed.
    Fine,
    Failed,
    /// It has failed because of a dependency.
    Excused,
}

/// The health check state of one generation.
pub(crate) struct Watched {
    watch: Watch,
    path: PathId,
    /// The plan that `health` came from. It is compared with the plan of a later apply.
    plan: WorkerRef,
    health: Health,
    secrets: Arc<[String]>,
    running_check: Option<AbortHandle>,
    /// The latest check after whose failure the Docker Engine was queried.
    docker_queried_for: Option<u32>,
    /// The last observation of the file, for a check of a file's age.
    pub(crate) last_observation: LastObservation,
    /// The dependency because of which the checks were suspended.
    waited_for: String,
    pub(crate) health_record: HealthRecord,
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.cancel_check();
    }
}

/// A result of a health check step that the dispatcher must act on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// An event to record, with its kind and text.
    Fact(EventKind, String),
    /// The service is unhealthy, for this reason.
    Unhealthy(String),
    /// The service does not work, for this reason, and keeps running.
    Failing(String),
    /// A check has succeeded.
    Passed,
}

impl HealthMonitor {
    /// Returns when the next check or deadline is due.
    pub(crate) fn next_due(&self) -> Option<Time> {
        self.schedule.first()
    }

    /// Records that a path is down in the state of `row`, or that it is up.
    pub(crate) fn set_down(&mut self, path: PathId, row: Option<&Row>) {
        let Some(row) = row else {
            self.down.remove(&path);
            return;
        };

        let since = self.down.entry(path).or_default();
        if since.is_none() && row.state != State::Stopping {
            *since = Some(row.since);
        }
    }

    /// Forgets a path that no longer exists.
    pub(crate) fn forget(&mut self, path: PathId) {
        self.down.remove(&path);
        self.failing.remove(&path);
    }

    /// Continues with a path whose checks have failed under an earlier daemon.
    pub(crate) fn inherit_failure(&mut self, path: PathId, since: Time) {
        self.failing.entry(path).or_insert(since);
    }

    /// Notes that a child has failed, which may be the first sign that one of its dependencies has.
    pub(crate) fn suspect_dependencies_of(&mut self, path: PathId) {
        if self.next_due().is_some() && self.suspicious.last() != Some(&path) {
            self.suspicious.push(path);
        }
    }

    /// Returns everything that the children which have failed since the last call rely on.
    pub(crate) fn take_suspects(&mut self, engine: &Engine) -> HashSet<PathId> {
        self.suspicious.drain(..).flat_map(|path| engine.relies_on(path)).collect()
    }

    /// Brings the next check of a service forward, if it is at or below one of `suspects`. The
    /// checks of a service that is failing keep their pace, so that this hastens no restart.
    pub(crate) fn check_early(
        &mut self,
        engine: &Engine,
        suspects: &HashSet<PathId>,
        generation: Gen,
        watched: &mut Watched,
    ) {
        let mut upwards = std::iter::successors(Some(watched.path), |&id| engine.row(id)?.parent);
        if watched.health_record.failing() > 0 || !upwards.any(|id| suspects.contains(&id)) {
            return;
        }

        let at = watched.watch.next_due();
        let is_soon = watched.watch.check_early(clock::now());
        self.schedule.set(generation, Some(at), Some(watched.watch.next_due()));
        if is_soon && self.checking.insert(watched.path) {
            self.for_engine.push(EngineInput::Checking(generation));
        }
    }

    /// Returns the services that fail their checks while a dependent or a due job waits for them.
    pub(crate) fn take_awaited<'a>(
        &mut self,
        engine: &Engine,
        awaited_by_jobs: impl Iterator<Item = &'a str>,
    ) -> Vec<PathId> {
        let mut awaited = std::mem::take(&mut self.excusing);
        if !self.failing.is_empty() {
            awaited.extend(engine.awaited_checks());
            awaited.extend(awaited_by_jobs.filter_map(|path| engine.find(path)));
        }

        awaited.retain(|path| self.failing.contains_key(path));
        awaited
    }

    /// Repeats the failed check of a service within seconds.
    pub(crate) fn recheck_soon(&mut self, generation: Gen, watched: &mut Watched) {
        let at = watched.watch.next_due();
        watched.watch.recheck_soon();
        self.schedule.set(generation, Some(at), Some(watched.watch.next_due()));
    }

    /// Notes whether a service works for its dependents, and tells the engine unless the engine
    /// knows that already.
    pub(crate) fn conclude(&mut self, generation: Gen, path: PathId, has_passed: bool) {
        let was_checking = self.checking.remove(&path);
        let was_failing = if has_passed {
            self.failing.remove(&path).is_some()
        } else {
            self.failing.entry(path).or_insert_with(clock::now);
            true
        };

        if was_checking || was_failing {
            self.for_engine.push(EngineInput::Checked { generation, has_passed });
        }
    }

    /// Returns a dependency of `path` that has failed its last health check.
    pub(crate) fn failing_dependency(&self, engine: &Engine, path: PathId) -> Option<PathId> {
        dependencies_among(engine, path, &mut self.failing.keys().copied())
            .iter()
            .map(|&(id, _)| id)
            .min()
    }

    /// Returns whether a dependency of `path` is being checked because one of its dependents has
    /// failed.
    pub(crate) fn is_checking_dependency(&self, engine: &Engine, path: PathId) -> bool {
        !dependencies_among(engine, path, &mut self.checking.iter().copied()).is_empty()
    }

    /// Returns the outage of a service's dependencies, and the dependency that best explains a
    /// failed check.
    fn outage(
        &self,
        engine: &Engine,
        watched: &Watched,
        now: Time,
    ) -> Option<(DependencyOutage, PathId)> {
        let mut down = dependencies_among(engine, watched.path, &mut self.down.keys().copied());
        let failing = dependencies_among(engine, watched.path, &mut self.failing.keys().copied());
        let running: Vec<(PathId, bool)> =
            failing.into_iter().filter(|(id, _)| !self.down.contains_key(id)).collect();
        let is_unhealthy = running.iter().any(|&(id, _)| !is_held(engine, id));
        let would_wait = engine.waits_for(watched.path).is_some();
        // Failed starts that are counted would make a supervisor give up during the outage.
        let would_count = down.iter().any(|&(_, is_direct)| is_direct)
            && !engine.is_retried_uncounted(watched.path);
        down.extend(running);

        let since = |id: PathId| match self.down.get(&id) {
            // Each short run of a crash loop would otherwise begin a new outage.
            Some(&Some(latest)) => match engine.down_since(id) {
                Some(first) if watched.watch.has_kept_passing_after(first) => first.min(latest),
                _ => latest,
            },
            Some(None) => now,
            None => self.failing.get(&id).copied().unwrap_or(now),
        };

        // Paths that are parked or stopped outlast those that are being restarted.
        let lasts = |id| {
            engine.row(id).is_some_and(|row| matches!(row.state, State::Parked | State::Stopped))
        };
        // `false` sorts first, so the best cause is one that the service may need, and then one
        // that lasts.
        let rank = |id| (!watched.watch.may_need(since(id)), !lasts(id), id);
        let (_, _, cause) = down.iter().map(|&(id, _)| rank(id)).min()?;

        let outage = DependencyOutage {
            since: down.iter().map(|&(id, _)| since(id)).max()?,
            blocks_start: would_wait || would_count,
            is_unhealthy,
        };
        Some((outage, cause))
    }

    /// Starts monitoring a ready generation. Returns `None` if it has no health check. `announced`
    /// is the watchdog interval that the service has set, and `secrets` are masked in failure
    /// messages.
    pub(crate) fn start_watch(
        &mut self,
        generation: Gen,
        (path, ready, previous): (PathId, Time, PreviousRun),
        plan: &WorkerRef,
        announced: Option<Option<Duration>>,
        secrets: &[String],
    ) -> Option<Box<Watched>> {
        let health = effective_check(plan.health.as_ref(), announced)?;
        // A start that only tries a service again does not show that it has worked without its
        // dependency.
        let ready = if previous == PreviousRun::Excused { Time(0) } else { ready };

        let mut watch = Watch::new(&health, self.watches_started, clock::now())
            .retrying(plan.probing().retry_every)
            .of_task(plan.task)
            .ready_since(ready);
        if previous != PreviousRun::Fine || self.failing.contains_key(&path) {
            watch = watch.after_failure();
        }
        self.watches_started = self.watches_started.wrapping_add(1);
        self.schedule.set(generation, None, Some(watch.next_due()));

        if *self.secrets != *secrets {
            self.secrets = secrets.into();
        }
        Some(Box::new(Watched {
            watch,
            path,
            plan: plan.clone(),
            health,
            secrets: self.secrets.clone(),
            running_check: None,
            docker_queried_for: None,
            last_observation: LastObservation::default(),
            waited_for: String::new(),
            health_record: HealthRecord::default(),
        }))
    }

    /// Stops monitoring a generation.
    pub(crate) fn stop_watch(&mut self, generation: Gen, watched: &Watched) {
        self.schedule.set(generation, Some(watched.watch.next_due()), None);
        self.checking.remove(&watched.path);
    }

    /// Removes a generation that is due from the schedule. Returns it, and whether woodward is late
    /// in handling it.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<(Gen, bool)> {
        let (at, generation) = self.schedule.pop_due(now)?;
        Some((generation, now.since(at) > LATE_AFTER))
    }

    /// Handles a generation that [`HealthMonitor::pop_due`] has returned.
    pub(crate) fn handle_due(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        late: bool,
    ) -> Vec<Outcome> {
        if worker.pid().is_none() && !worker.is_task() && worker.child.plan.external().is_none() {
            self.skip(worker.generation, watched);
            return Vec::new();
        }
        if let Some(outcomes) = watched.excuse_late_probe(worker) {
            self.schedule.set(worker.generation, None, Some(watched.watch.next_due()));
            return outcomes;
        }
        if let Some((n, why)) = watched.watch.overdue_check()
            && watched.query_docker_first(worker, n, &why)
        {
            self.schedule.set(worker.generation, None, Some(watched.watch.next_due()));
            return Vec::new();
        }
        self.run_step(engine, worker, watched, None, late, |watch, context| {
            watch.handle_due(context)
        })
    }

    /// Skips the check of a service that has no process at the moment. Its earlier failures no
    /// longer delay the verdict on its dependents.
    fn skip(&mut self, generation: Gen, watched: &mut Watched) {
        watched.watch.skip(clock::now());
        watched.health_record.forget_excused();
        watched.health_record.set_unhealthy_since(None);
        self.schedule.set(generation, None, Some(watched.watch.next_due()));
        self.conclude(generation, watched.path, true);
    }

    /// Forgets the misses of a service, and delays its next check until a working service would
    /// pass it.
    pub(crate) fn postpone(&mut self, generation: Gen, watched: &mut Watched) {
        let delay = match watched.health.check {
            Check::Fresh { max_age, .. } => max_age.max(watched.health.start_after),
            _ => watched.health.start_after,
        };
        let at = Some(watched.watch.next_due());

        watched.cancel_check();
        watched.watch.skip(clock::now() + delay);
        if !watched.is_unhealthy() {
            watched.health_record.forget_misses();
            watched.health_record.set_unhealthy_since(None);
        }
        self.schedule.set(generation, at, Some(watched.watch.next_due()));
        self.conclude(generation, watched.path, !watched.is_unhealthy());
    }

    /// Handles the result of check number `n`.
    pub(crate) fn handle_result(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        (n, answer): (u32, Result<(), NotReady>),
    ) -> Vec<Outcome> {
        let at = Some(watched.watch.next_due());
        if let Err(why) = &answer
            && why.is_inconclusive
        {
            let outcomes = watched.record_not_run(n, &hide(&watched.secrets, &why.to_string()));
            self.schedule.set(worker.generation, at, Some(watched.watch.next_due()));
            self.conclude(worker.generation, watched.path, watched.health_record.failing() == 0);
            return outcomes;
        }
        if let Err(why) = &answer
            && watched.query_docker_first(worker, n, why)
        {
            self.schedule.set(worker.generation, at, Some(watched.watch.next_due()));
            return Vec::new();
        }
        self.run_step(engine, worker, watched, at, false, |watch, context| {
            watch.handle_result(n, answer, context)
        })
    }

    /// Handles a watchdog message from the service.
    pub(crate) fn handle_watchdog(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        message: WatchdogMessage,
    ) -> Vec<Outcome> {
        let at = Some(watched.watch.next_due());
        match message {
            WatchdogMessage::Alive => {
                self.run_step(engine, worker, watched, at, false, |watch, context| {
                    watch.alive(context)
                })
            }
            WatchdogMessage::Interval(Some(time)) => {
                self.run_step(engine, worker, watched, at, false, |watch, context| {
                    watch.set_watchdog_interval(time, context)
                })
            }
            WatchdogMessage::Interval(None) => Vec::new(),
            WatchdogMessage::Trigger => {
                watched.record_failure(TRIGGERED);
                vec![Outcome::Unhealthy(TRIGGERED.to_owned())]
            }
        }
    }

    /// Runs one step of a watch, reschedules it and carries out the resulting actions. `at` is the
    /// watch's current entry in the schedule.
    fn run_step(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        at: Option<Time>,
        late: bool,
        step: impl FnOnce(&mut Watch, &StepContext<'_>) -> Vec<WatchAction>,
    ) -> Vec<Outcome> {
        let now = clock::now();
        let (outage, down) = self.outage(engine, watched, now).unzip();
        let context = StepContext {
            now,
            dependency_down: outage,
            dependency_failing: self.is_checking_dependency(engine, watched.path),
            late,
            pressure: &|| worker.pressure(),
        };
        let actions = step(&mut watched.watch, &context);
        self.schedule.set(worker.generation, at, Some(watched.watch.next_due()));

        let mut outcomes = Vec::new();
        for action in actions {
            self.carry_out(engine, worker, watched, action, down, &mut outcomes);
        }

        if watched.watch.is_suspended() && watched.watch.running_check().is_none() {
            self.excusing.extend(down);
        }

        if watched.health_record.failing() > 0 && is_held(engine, watched.path) {
            watched.watch.forget_episode();
        }
        watched.health_record.set_unhealthy_since(watched.watch.unhealthy_since());

        // Another dependency may have become the cause of a suspension, and the condition depends
        // on which.
        if watched.watch.is_suspended()
            && let Some(cause) = down.map(|id| engine.path(id))
            && cause != watched.waited_for
        {
            watched.health_record.change(|health| health.waits_for = Some(cause.clone()));
            watched.waited_for = cause;
        }
        outcomes
    }

    /// Carries out one action of a watch, and adds what the dispatcher has to do to `outcomes`.
    /// `down` is the dependency that best explains a failed check.
    fn carry_out(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        action: WatchAction,
        down: Option<PathId>,
        outcomes: &mut Vec<Outcome>,
    ) {
        match action {
            WatchAction::StartCheck(n) => {
                watched.running_check = Some(spawn_check(worker, watched, n))
            }
            WatchAction::CancelCheck => watched.cancel_check(),
            WatchAction::Passed => {
                outcomes.push(Outcome::Passed);
                watched.record_success();
                self.conclude(worker.generation, watched.path, true);
            }
            WatchAction::Missed(why) => {
                let why = describe_failure(&watched.health, &why);
                watched.record_failure(&hide(&watched.secrets, &why));
                self.conclude(worker.generation, watched.path, false);
                if watched.health_record.failing() == 1 {
                    self.suspect_dependencies_of(watched.path);
                }
            }
            // The dependency that is to blame is also a dependency of this service's
            // dependents.
            WatchAction::Excused(why) => {
                watched.record_excused_failure(&why);
                watched.health_record.excuse_misses();
                self.conclude(worker.generation, watched.path, true);
            }
            WatchAction::Uncounted(why) => watched.record_excused_failure(&why),
            WatchAction::Failing => {
                outcomes.push(Outcome::Failing(watched.health_record.why()));
            }
            WatchAction::Suspended => {
                let dependency = down.map(|id| engine.path(id)).unwrap_or_default();
                watched.health_record.change(|health| health.waits_for = Some(dependency.clone()));
                let text =
                    format!("failed health checks do not restart it while {dependency} is down");
                watched.waited_for = dependency;
                outcomes.push(Outcome::Fact(EventKind::Suspended, text));
            }
            WatchAction::Resumed => {
                watched.health_record.change(|health| health.waits_for = None);
                let text = "failed health checks restart it again".to_owned();
                outcomes.push(Outcome::Fact(EventKind::Resumed, text));
            }
            WatchAction::Starved(figures) => {
                watched.health_record.change(|health| health.starved = Some(figures.clone()));
                let text = format!(
                    "{}; starved, one grace period: {figures}",
                    watched.health_record.why()
                );
                outcomes.push(Outcome::Fact(EventKind::Starved, text));
            }
            WatchAction::Unhealthy => outcomes.push(Outcome::Unhealthy(watched.verdict_text())),
        }
    }
}

impl Watched {
    /// Returns whether the service has failed enough checks to be unhealthy, whether or not it is
    /// restarted for that.
    pub(crate) fn is_unhealthy(&self) -> bool {
        let misses = if self.has_watchdog() { 1 } else { self.health.misses };
        let rounds = if self.health_record.now().starved.is_some() { 2 } else { 1 };
        self.health_record.failing() >= misses.saturating_mul(rounds).max(1)
    }

    /// Returns whether a dependency or a hold excuses its failed checks.
    pub(crate) fn is_excused(&self, engine: &Engine) -> bool {
        self.watch.is_suspended() || is_held(engine, self.path)
    }

    /// Returns whether the health check is a watchdog.
    pub(crate) fn has_watchdog(&self) -> bool {
        matches!(self.health.check, Check::Watchdog(_))
    }

    /// Returns whether `plan` has the health check that this watch was started with.
    pub(crate) fn matches_plan(&self, plan: &WorkerRef) -> bool {
        self.plan.health == plan.health && self.plan.probing().has_same_health(plan.probing())
    }

    /// Keeps a probe command from timing out because it has waited for the keeper. Returns `None`
    /// unless the check has been given more time or has been dropped.
    fn excuse_late_probe(&mut self, worker: &WorkerState) -> Option<Vec<Outcome>> {
        let is_command =
            matches!(self.health.check, Check::Probe(woodward_model::plan::Probe::Exec(_)));
        if !is_command {
            return None;
        }
        let n = self.watch.running_check()?;
        match worker.probe_start()? {
            ProbeStart::At(start) => self.watch.count_timeout_from(start).then(Vec::new),
            ProbeStart::Requested(_) if worker.context.os.start_capacity() == 0 => {
                self.cancel_check();
                Some(self.record_not_run(n, "too many other processes were being started"))
            }
            _ => None,
        }
    }

    /// Continues with a service that was unhealthy before this watch began. `reported` is the
    /// failure that has been reported, if any.
    pub(crate) fn continue_failing(&mut self, since: Time, reported: Option<&str>) {
        self.watch.continue_episode(since, reported.is_some());

        if let Some(why) = reported {
            self.record_failure(why);
            self.health_record.set_unhealthy_since(Some(since));
        }
    }

    pub(crate) fn unhealthy_since(&self) -> Option<Time> {
        self.watch.unhealthy_since()
    }

    fn cancel_check(&mut self) {
        if let Some(check) = self.running_check.take() {
            check.abort();
        }
    }

    /// Returns why the service has been found unhealthy.
    fn verdict_text(&self) -> String {
        let mut text = self.health_record.why();
        if !self.has_watchdog() && self.health.misses > 1 {
            text += &format!(", {} times in a row", self.health.misses);
        }
        if let Some(figures) = self.health_record.now().starved {
            text += &format!(
                "; the extra round of checks for an overloaded host is used up: {figures}"
            );
        }
        text
    }

    fn record_success(&mut self) {
        self.health_record.count_check(true);
        self.health_record.change(|health| health.starved = None);
    }

    fn record_failure(&mut self, why: &str) {
        self.health_record.count_check(false);
        self.set_last_failure(why);
    }

    fn record_excused_failure(&mut self, why: &NotReady) {
        self.health_record.count_excused();
        self.set_last_failure(&hide(&self.secrets, &describe_failure(&self.health, why)));
    }

    /// Records a check that woodward could not run. The service is not restarted for it, but no
    /// longer counts as healthy.
    fn record_not_run(&mut self, n: u32, why: &str) -> Vec<Outcome> {
        let report = self.watch.check_not_run(n, clock::now());
        self.health_record.count_not_run(why);
        self.health_record.set_unhealthy_since(self.watch.unhealthy_since());
        self.set_last_failure(&format!("not checked: {why}"));

        if report.is_some() { vec![Outcome::Failing(self.health_record.why())] } else { Vec::new() }
    }

    fn set_last_failure(&mut self, why: &str) {
        let failure = Failure::new(rfc3339(clock::wall()), why.to_owned());
        self.health_record.change(|health| health.last_failure = Some(failure));
    }
}

/// Returns whether a path is at or below a hold.
pub(crate) fn is_held(engine: &Engine, path: PathId) -> bool {
    std::iter::successors(engine.row(path), |row| engine.row(row.parent?))
        .any(|row| row.hold.is_some())
}

/// Returns those of `paths` that are at or below something that `path` relies on, each with whether
/// `path` relies on that child itself.
fn dependencies_among(
    engine: &Engine,
    path: PathId,
    paths: &mut dyn ExactSizeIterator<Item = PathId>,
) -> Vec<(PathId, bool)> {
    if paths.len() == 0 {
        return Vec::new();
    }
    let mut relied = engine.relies_on(path);
    if relied.is_empty() {
        return Vec::new();
    }
    relied.stable_sort();

    let locate = |id| {
        let mut above = std::iter::successors(Some(id), |&id| engine.row(id)?.parent);
        above.find(|above| relied.binary_search(above).is_ok()).map(|found| (id, found == id))
    };
    paths.filter_map(locate).collect()
}

/// Prefixes the reason for a failed check with the probe, as in
/// `tcp 127.0.0.1:3201: connection refused`.
pub fn describe_failure(health: &Health, why: &NotReady) -> String {
    let probe = match &health.check {
        Check::Probe(probe) if probe.closure() != Some("health") => probe,
        _ => return why.to_string(),
    };
    let what = fact::probe(probe);
    let Some(subject) = &why.subject else { return format!("{what}: {why}") };

    // The subject is left out if it is all that the probe names, or the path of its program.
    let is_named = match probe {
        Probe::Exec(command) if probe.closure().is_none() => match container::inside(command) {
            [program] => program == subject,
            [program, ..] => program == subject && program.contains('/'),
            [] => false,
        },
        _ => what.ends_with(subject),
    };
    if !is_named {
        return format!("{what}: {why}");
    }

    // Once a program has run, its directory would only push its message out of sight.
    match subject.rsplit_once('/') {
        Some((_, name)) if why.has_exited => {
            format!("{}: {}", what.replacen(subject, name, 1), why.result)
        }
        _ => format!("{what}: {}", why.result),
    }
}

/// Runs check number `n` in a task, which sends the result to the dispatcher.
fn spawn_check(worker: &Arc<WorkerState>, watched: &Watched, n: u32) -> AbortHandle {
    let worker = worker.clone();
    let check = watched.health.check.clone();
    let timeout = watched.health.timeout;
    let options = watched.plan.probing().clone();
    let last_observation = watched.last_observation.clone();
    let task = spawn(async move {
        let answer = match &check {
            Check::Probe(probe) => probe_health(&worker, options.for_health(probe), timeout).await,
            Check::Fresh { path, max_age } => still_fresh(path, *max_age, &last_observation).await,
            Check::Watchdog(_) => return,
        };
        let event = WorkerEvent::HealthCheckResult(n, answer);
        worker.context.inbox.post(Input::WorkerEvent { generation: worker.generation, event });
    });
    task.abort_handle()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_follows_its_probe_without_repeating_the_address_or_path() {
        let describe = |probe, why| {
            let time = Duration::from_secs(1);
            let check = Check::Probe(probe);
            let health = Health { check, every: time, timeout: time, misses: 1, start_after: time };
            describe_failure(&health, &why)
        };
        let exec = |line: &str| Probe::Exec(line.split(' ').map(str::to_owned).collect());
        let tcp = || Probe::Tcp("h:1".to_owned());
        let exited = |program| NotReady { has_exited: true, ..NotReady::about(program, "exit 1") };

        for (probe, why, expected) in [
            (tcp(), NotReady::about("h:1", "refused"), "tcp h:1: refused"),
            (tcp(), NotReady::new("no answer"), "tcp h:1: no answer"),
            (exec("ping"), exited("ping"), "exec ping: exit 1"),
            (exec("ping -q"), exited("ping"), "exec ping -q: ping: exit 1"),
            (exec("/bin/ping -q"), exited("/bin/ping"), "exec ping -q: exit 1"),
            (exec("/bin/ping"), NotReady::about("/bin/ping", "SIGKILL"), "exec /bin/ping: SIGKILL"),
            (exec("ping"), NotReady::about("user u", "unknown"), "exec ping: user u: unknown"),
        ] {
            assert_eq!(describe(probe, why), expected);
        }
    }

    #[test]
    fn skipping_a_check_clears_the_failing_mark() {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        let text = "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n";
        std::fs::write(file.path(), text).expect("it can be written");
        let mut plan =
            woodward_model::tree::load(file.path(), &Default::default()).expect("it is a tree").0;
        let mut monitor = HealthMonitor::default();
        let path = PathId(1);
        let plan = WorkerRef::new(plan.workers.remove(0));
        let said = Some(Some(Duration::from_secs(1)));
        let mut watched = monitor
            .start_watch(Gen(1), (path, Time(0), PreviousRun::Fine), &plan, said, &[])
            .expect("a watchdog");
        assert!(monitor.pop_due(Time(u64::MAX)).is_some());
        monitor.failing.insert(path, Time(0));
        monitor.skip(Gen(1), &mut watched);
        assert!(monitor.failing.is_empty() && monitor.next_due().is_some());
    }

    #[test]
    fn a_service_can_override_its_watchdog_but_no_other_check() {
        let seconds = Duration::from_secs;
        let planned = |check| Health {
            check,
            every: seconds(10),
            timeout: seconds(3),
            misses: 3,
            start_after: seconds(5),
        };
        let watchdog = planned(Check::Watchdog(seconds(2)));
        let tcp = planned(Check::Probe(Probe::Tcp("h:1".to_owned())));
        let found =
            |planned, announced| effective_check(planned, announced).map(|health| health.check);
        for (planned, announced, expected) in [
            (None, None, None),
            (None, Some(Some(seconds(7))), Some(Check::Watchdog(seconds(7)))),
            (Some(&watchdog), None, Some(watchdog.check.clone())),
            (Some(&watchdog), Some(Some(seconds(7))), Some(Check::Watchdog(seconds(7)))),
            (Some(&watchdog), Some(None), None),
            (Some(&tcp), Some(None), Some(tcp.check.clone())),
            (Some(&tcp), Some(Some(seconds(7))), Some(tcp.check.clone())),
        ] {
            assert_eq!(found(planned, announced), expected, "{planned:?}, {announced:?}");
        }
    }
}
