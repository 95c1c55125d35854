//! Health: what is asked of services that are ready, and whether one that does not answer hangs or starves.
//!
//! * [`watch`]: the watch over one generation, a pure state machine: misses, grace, suspension.
//! * [`schedule`]: one ordered set of moments for all of them, and the spread of their phases.
//! * [`starved`]: readings of pressure in, verdict out.
//!
//! The kernel keeps the [`HealthMonitor`] and looks after it at the end of each turn: its next moment is one more input of the
//! kernel's one alarm, so a thousand services cost no task, no timer and no wake-up but those of their checks. A check
//! that is open is a task for as long as it lasts. The verdict is one event to the engine, which decides.
//!
//! **Who relies on whom** is the engine's answer (`relies_on`): of its siblings and those of the supervisors above it,
//! by dependencies those it is `after`, transitively; by list, under `rest_for_one` and `one_for_all`, those started
//! before it. As long as anything at or below one of these is not up (down, starting, stopping, backing off, parked,
//! stopped by a person), the service is not asked, and its watchdog is not counted.

mod schedule;
mod starved;
pub(crate) mod watch;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;
use woodward_engine::{Engine, Gen, PathId, Time};

use super::inbox::Input;
use super::readiness::{LastLook, NotReady, still_fresh};
use super::running_plan::WorkerRef;
use super::view::{Failure, HealthRecord};
use super::worker::{WorkerEvent, WorkerState, ask_once};
use crate::os::clock;
use crate::plan::{Check, Health};
use crate::record::fact;
use crate::record::format::rfc3339;
use crate::secrets::hide;
use schedule::Schedule;
use watch::{Moment, Todo, Watch};

/// A moment that is heard of later than this was missed by woodward, not by the service: ten times the longest that a
/// task waits on a processor shared by a hundred.
pub(crate) const LATE_AFTER: Duration = Duration::from_secs(1);

/// Why one hangs that says so itself.
pub(super) const TRIGGERED: &str = "it sent WATCHDOG=trigger";

/// What a service says of its own liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    /// `WATCHDOG=1`.
    Alive,
    /// `WATCHDOG=trigger`.
    Trigger,
    /// `WATCHDOG_USEC=`; `None`: it is no longer going to say that.
    Every(Option<Duration>),
}

/// The check of a generation: the tree's, and of a watchdog what the service has said of it since. A check of another kind
/// is the tree's alone.
fn check(planned: Option<&Health>, announced: Option<Option<Duration>>) -> Option<Health> {
    let watchdog = planned.is_none_or(|health| matches!(health.check, Check::Watchdog(_)));
    let Some(announced) = announced.filter(|_| watchdog) else { return planned.cloned() };
    let start_after = planned.map(|health| health.start_after).unwrap_or_default();
    let check = Check::Watchdog(announced?);
    Some(Health { check, every: Duration::ZERO, timeout: Duration::ZERO, misses: 1, start_after })
}

/// What all watches share.
#[derive(Default)]
pub(super) struct HealthMonitor {
    schedule: Schedule,
    /// Paths that are not up.
    down: HashSet<PathId>,
    /// Paths that miss answers.
    doubtful: HashSet<PathId>,
    begun: u32,
}

/// One generation that is watched.
pub(super) struct Watched {
    watch: Watch,
    path: PathId,
    /// Where its `health` stands; another plan may have another one.
    plan: WorkerRef,
    health: Health,
    secrets: Vec<String>,
    asking: Option<AbortHandle>,
    /// At the file that it writes, if that is what shows its health.
    last_look: LastLook,
    /// What it waited for when it was suspended.
    waited_for: String,
    pub(super) record_of_health: HealthRecord,
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(asking) = &self.asking {
            asking.abort();
        }
    }
}

/// What comes of a look at one that is watched.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// A fact: its kind and its text.
    Fact(&'static str, String),
    /// It hangs, because of this.
    Sick(String),
}

impl HealthMonitor {
    /// When something is due.
    pub(super) fn next(&self) -> Option<Time> {
        self.schedule.first()
    }

    /// A path is up, or not.
    pub(super) fn note(&mut self, path: PathId, up: bool) {
        if up {
            self.down.remove(&path)
        } else {
            self.down.insert(path)
        };
    }

    /// Begins to watch a generation that is ready, as its plan says now. `announced`: what it has said of its watchdog;
    /// `secrets`: what is not to be told of its check.
    pub(super) fn begin(
        &mut self,
        generation: Gen,
        path: PathId,
        plan: &WorkerRef,
        announced: Option<Option<Duration>>,
        secrets: &[String],
    ) -> Option<Box<Watched>> {
        let health = check(plan.health.as_ref(), announced)?;
        let watch = Watch::new(&health, self.begun, clock::now());
        self.begun = self.begun.wrapping_add(1);
        self.schedule.set(generation, None, Some(watch.next()));
        Some(Box::new(Watched {
            watch,
            path,
            plan: plan.clone(),
            health,
            secrets: secrets.to_vec(),
            asking: None,
            last_look: LastLook::default(),
            waited_for: String::new(),
            record_of_health: HealthRecord::default(),
        }))
    }

    /// It is not watched any more.
    pub(super) fn end(&mut self, generation: Gen, watched: &Watched) {
        self.schedule.set(generation, Some(watched.watch.next()), None);
        self.doubtful.remove(&watched.path);
    }

    /// A generation whose moment has come, and whether that is heard of too late.
    pub(super) fn due(&mut self, now: Time) -> Option<(Gen, bool)> {
        let (at, generation) = self.schedule.due(now)?;
        Some((generation, now.since(at) > LATE_AFTER))
    }

    /// Its moment has come and was taken from the schedule.
    pub(super) fn look(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        late: bool,
    ) -> Vec<Outcome> {
        if worker.pid().is_none() && !worker.is_task() {
            self.skip(worker.generation, watched);
            return Vec::new();
        }
        self.change(engine, worker, watched, None, late, |watch, moment| watch.due(moment))
    }

    /// It has no process just now. What it missed at its end is no reason any more to wait with a verdict on others.
    fn skip(&mut self, generation: Gen, watched: &mut Watched) {
        watched.watch.skip(clock::now());
        self.schedule.set(generation, None, Some(watched.watch.next()));
        self.doubtful.remove(&watched.path);
    }

    /// A question was answered.
    pub(super) fn answered(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        (n, answer): (u32, Result<(), NotReady>),
    ) -> Vec<Outcome> {
        let at = Some(watched.watch.next());
        let answer = match answer {
            Err(NotReady { why, is_unasked: true }) => {
                watched.watch.unasked(n, clock::now());
                self.schedule.set(worker.generation, at, Some(watched.watch.next()));
                watched.not_well(&hide(&watched.secrets, &format!("not checked: {why}")));
                return Vec::new();
            }
            answer => answer.map_err(|why| why.why),
        };
        self.change(engine, worker, watched, at, false, |watch, moment| watch.answered(n, answer, moment))
    }

    /// The service speaks for itself.
    pub(super) fn spoke(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        life: Life,
    ) -> Vec<Outcome> {
        let at = Some(watched.watch.next());
        match life {
            Life::Alive => {
                self.change(engine, worker, watched, at, false, |watch, moment| watch.alive(moment))
            }
            Life::Every(Some(time)) => self.change(engine, worker, watched, at, false, |watch, moment| {
                watch.watchdog_every(time, moment)
            }),
            Life::Every(None) => Vec::new(),
            Life::Trigger => {
                watched.missed(TRIGGERED);
                vec![Outcome::Sick(TRIGGERED.to_owned())]
            }
        }
    }

    /// One step of a watch, its moment in the schedule being `at`.
    fn change(
        &mut self,
        engine: &Engine,
        worker: &Arc<WorkerState>,
        watched: &mut Watched,
        at: Option<Time>,
        late: bool,
        step: impl FnOnce(&mut Watch, &Moment<'_>) -> Vec<Todo>,
    ) -> Vec<Outcome> {
        let down = relied_on(engine, watched.path, &self.down);
        let moment = Moment {
            now: clock::now(),
            down: down.is_some(),
            doubt: relied_on(engine, watched.path, &self.doubtful).is_some(),
            late,
            pressure: &|| worker.pressure(),
        };
        let todo = step(&mut watched.watch, &moment);
        self.schedule.set(worker.generation, at, Some(watched.watch.next()));
        if watched.watch.is_doubtful() {
            self.doubtful.insert(watched.path);
        } else {
            self.doubtful.remove(&watched.path);
        }
        let health = &watched.health.clone();
        let mut outcomes = Vec::new();
        for todo in todo {
            match todo {
                Todo::Ask(n) => watched.asking = Some(ask(worker, health, &watched.last_look, n)),
                Todo::Abandon => {
                    if let Some(asking) = watched.asking.take() {
                        asking.abort();
                    }
                }
                Todo::Good => watched.good(),
                Todo::Missed(why) => watched.missed(&hide(&watched.secrets, &told(health, &why))),
                Todo::Suspended => {
                    let whom = down.map(|id| engine.path(id)).unwrap_or_default();
                    watched.record_of_health.change(|health| health.waits_for = Some(whom.clone()));
                    let text = format!("health checks are suspended while {whom} is not up");
                    watched.waited_for = whom;
                    outcomes.push(Outcome::Fact("suspended", text));
                }
                Todo::Resumed => {
                    watched.record_of_health.change(|health| health.waits_for = None);
                    let text = format!("health checks resumed: {} is up", watched.waited_for);
                    outcomes.push(Outcome::Fact("resumed", text));
                }
                Todo::Starved(figures) => {
                    watched.record_of_health.change(|health| health.starved = Some(figures.clone()));
                    let text =
                        format!("{}; starved, one grace period: {figures}", watched.record_of_health.why());
                    outcomes.push(Outcome::Fact("starved", text));
                }
                Todo::Sick => {
                    let (why, times) = (watched.record_of_health.why(), health.misses);
                    let many = !matches!(health.check, Check::Watchdog(_)) && times > 1;
                    let times = if many { format!(", {times} times in a row") } else { String::new() };
                    let grace = watched.record_of_health.now().starved;
                    let grace = grace.map(|figures| format!("; it has had its grace period: {figures}"));
                    outcomes.push(Outcome::Sick(format!("{why}{times}{}", grace.unwrap_or_default())));
                }
            }
        }
        outcomes
    }
}

impl Watched {
    /// It is watched by what it says itself.
    pub(super) fn has_watchdog(&self) -> bool {
        matches!(self.health.check, Check::Watchdog(_))
    }

    /// Whether it is watched as this plan says.
    pub(super) fn is_by(&self, plan: &WorkerRef) -> bool {
        self.plan.health == plan.health
    }

    fn good(&mut self) {
        self.record_of_health.count_check(true);
        self.record_of_health.change(|health| health.starved = None);
    }

    fn missed(&mut self, why: &str) {
        self.record_of_health.count_check(false);
        self.not_well(why);
    }

    fn not_well(&mut self, why: &str) {
        let failure = Failure { at: rfc3339(clock::wall()), text: why.to_owned() };
        self.record_of_health.change(|health| health.last_failure = Some(failure));
    }
}

/// The first of `which` that stands at or below something `path` relies on.
fn relied_on(engine: &Engine, path: PathId, which: &HashSet<PathId>) -> Option<PathId> {
    if which.is_empty() {
        return None;
    }
    let mut relied = engine.relies_on(path);
    if relied.is_empty() {
        return None;
    }
    relied.sort_unstable();
    let mut found: Vec<PathId> = which
        .iter()
        .copied()
        .filter(|&id| {
            let above = std::iter::successors(Some(id), |&id| engine.row(id).and_then(|row| row.parent));
            above.into_iter().any(|id| relied.binary_search(&id).is_ok())
        })
        .collect();
    found.sort_unstable();
    found.first().copied()
}

/// Why a check failed, with what was asked: `tcp 127.0.0.1:3201: connection refused`.
pub(crate) fn told(health: &Health, why: &str) -> String {
    let what = match &health.check {
        Check::Probe(probe) => fact::probe(probe),
        Check::Fresh { .. } | Check::Watchdog(_) => return why.to_owned(),
    };
    let target = what.split_once(' ').map_or(&*what, |(_, target)| target);
    let rest = why.strip_prefix(target).and_then(|rest| rest.strip_prefix(": ")).unwrap_or(why);
    format!("{what}: {rest}")
}

/// Asks once; the answer comes to the kernel.
fn ask(worker: &Arc<WorkerState>, health: &Health, last_look: &LastLook, n: u32) -> AbortHandle {
    let (worker, check, last_look) = (worker.clone(), health.check.clone(), last_look.clone());
    let task = tokio::spawn(async move {
        let answer = match &check {
            Check::Probe(probe) => ask_once(&worker, probe).await,
            Check::Fresh { path, max_age } => still_fresh(path, *max_age, &last_look).await,
            Check::Watchdog(_) => return,
        };
        let event = WorkerEvent::Answered(n, answer);
        worker.context.kernel.post(Input::WorkerEvent { generation: worker.generation, event });
    });
    task.abort_handle()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Probe;

    #[test]
    fn one_that_rests_leaves_no_doubt_behind() {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        let text = "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n";
        std::fs::write(file.path(), text).expect("it can be written");
        let mut plan = crate::tree::load(file.path(), &Default::default()).expect("it is a tree").0;
        let (mut monitor, path) = (HealthMonitor::default(), PathId(1));
        let plan = WorkerRef::new(plan.workers.remove(0));
        let said = Some(Some(Duration::from_secs(1)));
        let mut watched = monitor.begin(Gen(1), path, &plan, said, &[]).expect("a watchdog");
        assert!(monitor.due(Time(u64::MAX)).is_some());
        monitor.doubtful.insert(path);
        monitor.skip(Gen(1), &mut watched);
        assert!(monitor.doubtful.is_empty() && monitor.next().is_some());
    }

    #[test]
    fn a_service_has_the_last_word_of_its_watchdog_and_none_of_other_checks() {
        let seconds = Duration::from_secs;
        let planned = |check| Health {
            check,
            every: seconds(10),
            timeout: seconds(3),
            misses: 3,
            start_after: seconds(5),
        };
        let (watchdog, tcp) =
            (planned(Check::Watchdog(seconds(2))), planned(Check::Probe(Probe::Tcp("h:1".to_owned()))));
        let found = |planned, announced| check(planned, announced).map(|health| health.check);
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
