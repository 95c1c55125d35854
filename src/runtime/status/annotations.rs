//! Derives from the facts of each path the cause of its state, and how long it has been failing.
//! The records of the view are built from both ([`super::rows`]). The cause is also recorded in the
//! events, from which the views without a daemon read it.

use std::sync::Arc;
use std::time::Duration;

use woodward_engine::effect::TreeEnd;
use woodward_engine::view::State;
use woodward_engine::{
    Blame, ByApply, Engine, Exit, Fact, FailedStart, Incident, PathId, Reason, RestartReason, Time,
    What, spec,
};
use woodward_host::record::analysis::condition::PROBLEM_AFTER;
use woodward_host::record::events::fact::Extras;
use woodward_host::record::events::typed::Marks;
use woodward_host::record::format::parent;
use woodward_host::record::state::{Cause, STEADY_AFTER, StoppedFor};
use woodward_model::plan::ChildPath;
use woodward_model::util::hash::FastMap;
use woodward_model::util::sort::StableSort;

use super::outage::{FailedRuns, Outage, Run, RunEnd, Work};
use super::siblings::StoppedSiblings;
use crate::Who;
use crate::plans::table::RestartBudget;
use crate::recovery::state_log::SavedAnnotation;
use crate::worker::StartError;

/// The signals that point to a bug in the program, and not to a lost connection. SIGABRT is not
/// among them, because a C++ client that does not catch the error of a lost connection aborts.
const BUG_SIGNALS: [i32; 6] =
    [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGSYS, libc::SIGTRAP];

/// The details of each path's record that are derived from facts.
#[derive(Default)]
pub(crate) struct Annotations {
    by_path: FastMap<Box<str>, Annotation>,
    /// The paths whose annotation has changed since it was written to the state log.
    changed: Vec<Box<str>>,
    siblings: StoppedSiblings,
    /// The paths whose rows are out of date because of a fact about another path.
    stale: Vec<Box<str>>,
    /// The latest `planned_at` of any path.
    planned_at: Time,
    /// Whether that has changed since the failed children were last examined.
    has_new_plan: bool,
}

#[derive(Default)]
pub(crate) struct Annotation {
    /// The cause of the last change.
    pub(crate) cause: Option<Box<Cause>>,
    /// Whether the cause has been set since an event last recorded it.
    is_unrecorded: bool,
    /// The cause that [`Cause::Unkillable`] has replaced, which applies again when the child has
    /// exited.
    cause_before_stuck: Option<Box<Cause>>,
    /// The incident of that change, and the cause that descendants inherit from it.
    inheritance: Option<(Incident, Inheritance)>,
    pub(crate) outage: Option<Box<Outage>>,
    pub(crate) failed_runs: Option<Box<FailedRuns>>,
    /// Whether the dependency that it waits for does not explain its exit.
    pub(crate) has_failed_by_itself: bool,
    /// The time of the last such exit. The tries that follow it in the same outage continue that
    /// failure.
    failed_by_itself_at: Option<Time>,
    /// Whether its last failure is charged to a dependency or to a planned stop, whatever its
    /// cause says.
    pub(crate) is_excused: bool,
    /// When it last exited, and when it was ready again. They are equal until then.
    absence: (Time, Time),
    /// When an operator last stopped, started or released it, or stopped its provider.
    planned_at: Time,
    /// When its last run or start failed, unless it has been started or repaired since.
    failed_at: Option<Time>,
    /// Whether an operator has stopped or started what it relies on since it last failed.
    pub(crate) is_repaired: bool,
    /// Whether the main process exited successfully and its background processes were killed.
    daemonized: bool,
    /// The operator who stopped the child.
    pub(crate) operator: Option<Who>,
    /// The operator who held the child. A hold outlasts stops and starts.
    pub(crate) holder: Option<Box<Who>>,
    /// The backoff delay before the next start.
    delay: Option<Duration>,
    /// The error of the most recent failed start.
    error: Option<StartError>,
    /// For a supervisor, the latest failure below it, as the cause with which it would give up.
    failure_below: Option<Arc<(Incident, Cause)>>,
}

/// The cause that the descendants of a supervisor get when they follow its change.
#[derive(Clone, Copy)]
enum Inheritance {
    /// They get the supervisor's own cause.
    Same,
    Stopped,
    Started,
    Restarted,
}

/// What the dispatcher knows about a fact besides its content.
pub(crate) struct Circumstances<'a> {
    /// The details that are recorded in its event.
    pub(crate) extras: &'a Extras<'a>,
    pub(crate) engine: &'a Engine,
    pub(crate) now: Time,
    /// The restart limit that applies to the child.
    pub(crate) budget: Option<RestartBudget>,
    /// The explanation of a failure or of an apply.
    pub(crate) detail: Option<&'a str>,
    /// The run of the generation, if it has become ready.
    pub(crate) run: Option<Run>,
}

fn is_requested_restart(what: What) -> bool {
    matches!(what, What::Restart { reason: RestartReason::Requested, .. })
}

/// Returns the cause of a supervisor that gave up for a reason that names no service.
fn gave_up_because(detail: &str) -> Cause {
    Cause::GaveUp {
        path: None,
        essential: false,
        last: Box::new(Cause::Ended { detail: detail.to_owned() }),
    }
}

/// Returns how a run has failed, if the fact is about that.
fn run_end(what: What, known: &Circumstances<'_>) -> Option<RunEnd> {
    let end = match what {
        What::Sick | What::Ended { reason: Reason::Sick, .. } => {
            match known.run.map_or(Work::Unknown, |run| run.work) {
                Work::Unchecked => RunEnd::NeverWorked,
                work => RunEnd::Hang(work),
            }
        }
        What::Ended { reason: Reason::NotReady, .. } | What::StartFailed { .. } => RunEnd::Crash,
        What::Ended { asked: false, reason, .. } if reason.is_normal() => RunEnd::Harmless,
        What::Ended { asked: false, .. } => RunEnd::Crash,
        _ => return None,
    };

    let Extras { worker, is_external, .. } = *known.extras;
    let is_service = !is_external && worker.is_some_and(|plan| plan.schedule.is_none());
    Some(if is_service { end } else { RunEnd::Harmless })
}

fn is_up(path: &str, engine: &Engine) -> bool {
    engine.find(path).and_then(|id| engine.row(id)).is_some_and(|row| row.state == State::Up)
}

impl Annotations {
    /// Updates the annotation of `path` for a fact.
    pub(crate) fn update(&mut self, path: &str, fact: &Fact, known: &Circumstances<'_>) {
        self.follow_repairs(path, fact, known);
        self.follow_runs(path, fact, known);
        self.follow_outage(path, fact, known);
        self.follow_absence(path, fact.what, known.now);
        self.follow_siblings(path, fact, known);

        let is_stuck = || self.cause(path) == Some(&Cause::Unkillable);
        match fact.what {
            What::StoppedByHand => self.set_operator(path, known.extras.who.cloned()),
            What::StartedByHand => self.set_operator(path, None),
            What::Held { .. } => self.set_holder(path, known.extras.who),
            What::Released => self.set_holder(path, None),
            What::Backoff { until, .. } => {
                self.get_or_insert(path).delay = Some(until.since(known.now))
            }
            What::Stuck if !is_stuck() => {
                let annotation = self.get_or_insert(path);
                annotation.cause_before_stuck = annotation.cause.take();
                return self.set_cause(path, Some(Cause::Unkillable));
            }
            What::Ended { .. } | What::StartFailed { .. } if is_stuck() => {
                let before = self.get_or_insert(path).cause_before_stuck.take();
                self.set_cause(path, before.map(|cause| *cause));
            }
            What::TreeEnded { how } => return self.tree_ended(path, fact.incident, how),
            What::Starting => {
                if let Some(cause) = self.gave_up(path).cloned() {
                    self.set_cause(path, Some(Cause::RestartedAfter { last: Box::new(cause) }));
                }
            }
            _ => {}
        }

        let has_exited =
            matches!(fact.what, What::Ended { .. } | What::Done | What::StartFailed { .. });
        let has_daemonized = has_exited
            && self
                .by_path
                .get_mut(path)
                .is_some_and(|found| std::mem::take(&mut found.daemonized));
        let cause = if has_daemonized {
            Some(Cause::Daemonized)
        } else {
            self.own_cause(path, fact, known)
        };
        let Some(cause) = cause else {
            // A stop request can reach a supervisor that is giving up, and its failure still
            // explains the end.
            if let What::Ended { .. } = fact.what
                && let Some(cause) = self.gave_up(path).cloned()
            {
                self.pass_failure_up(path, fact, &cause);
            }
            if matches!(fact.what, What::Ended { .. } | What::Starting) {
                self.inherit_cause(path, fact);
            }
            return;
        };

        let inheritance = match fact.what {
            What::DraggedAlong { .. } => Inheritance::Same,
            What::StoppedByHand | What::ByApply { what: ByApply::Stopped } => Inheritance::Stopped,
            What::StartedByHand | What::ByApply { what: ByApply::Started } => Inheritance::Started,
            _ => Inheritance::Restarted,
        };
        self.get_or_insert(path).inheritance = Some((fact.incident, inheritance));
        self.pass_failure_up(path, fact, &cause);
        self.set_cause(path, Some(cause));
    }

    /// Makes a dependency the cause of the child's failure, so that the child has no outage of its
    /// own.
    ///
    /// The engine counts no failure while a dependency is down. But a dependency does not explain
    /// the exit of a service that has worked without it, and never replaces a failed check as
    /// the cause. Returns the marks that record this in the event.
    pub(crate) fn blame(&mut self, blame: &Blame, engine: &Engine, now: Time) -> Marks<'static> {
        let path = engine.path(blame.path);
        let dependency = engine.path(blame.dependency);
        let missing_for =
            engine.down_since(blame.dependency).map(|since| now.since(since)).unwrap_or_default();
        let (went_down, came_back) = self.get(&dependency).map(|it| it.absence).unwrap_or_default();

        let annotation = self.get_or_insert(&path);
        let worked = annotation.failed_runs.as_ref().map_or(Duration::ZERO, |runs| runs.last);
        let worked_alone = worked.min(missing_for);
        // An idle service may notice the restart of a dependency late, so that still excuses its
        // failure.
        let worked_before_return =
            worked.saturating_sub(now.since(came_back)).min(came_back.since(went_down));
        let has_other_cause = matches!(annotation.cause.as_deref(), Some(Cause::Unhealthy { .. }))
            || missing_for.is_zero() && worked_before_return >= PROBLEM_AFTER;
        let is_bug = match annotation.cause.as_deref() {
            Some(Cause::Killed { signal }) => BUG_SIGNALS.contains(signal),
            _ => false,
        };
        let required = if is_bug { STEADY_AFTER } else { PROBLEM_AFTER };
        let is_own = worked_alone >= required
            || annotation.failed_by_itself_at.is_some_and(|at| now.since(at) < missing_for);
        // A lost connection can trigger a bug. That belongs to the dependency's problem, if there
        // is one.
        let has_failed_by_itself = is_own || is_bug && !self.has_failed(blame.dependency, engine);
        let keeps_cause = has_failed_by_itself || has_other_cause;

        let annotation = self.get_or_insert(&path);
        annotation.inheritance = Some((blame.incident, Inheritance::Same));
        annotation.outage = None;
        annotation.has_failed_by_itself = has_failed_by_itself;
        annotation.failed_by_itself_at = has_failed_by_itself.then_some(now);
        if !is_own {
            annotation.failed_runs = None;
        }
        if !keeps_cause {
            self.set_cause(&path, Some(Cause::DependencyDown { path: dependency }));
        }
        self.get_or_insert(&path).is_excused = !is_own;

        if !has_failed_by_itself {
            let excused = self.siblings.excuse(&path, now);
            self.note_unmarked(excused);
        }

        self.changed.push(path.as_str().into());
        Marks { own_failure: is_own, keeps_cause: keeps_cause && !is_own, ..Marks::default() }
    }

    /// Notes that the exit of an external child is due to a planned stop of its provider.
    pub(crate) fn excuse_exit(&mut self, path: &str, now: Time) {
        self.get_or_insert(path).is_excused = true;
        self.note_plan(path, now);
    }

    fn note_plan(&mut self, path: &str, now: Time) {
        self.get_or_insert(path).planned_at = now;
        self.planned_at = now;
        self.has_new_plan = true;
    }

    /// Notes the failures and the operators' commands from which a repair follows.
    fn follow_repairs(&mut self, path: &str, fact: &Fact, known: &Circumstances<'_>) {
        let is_job = known.extras.worker.is_some_and(|plan| plan.schedule.is_some());

        match fact.what {
            // Nothing waits for the run of a job, and each run has its own result.
            _ if is_job => {}
            // A script may start a running service again and again, which repairs nothing.
            What::StartedByHand if is_up(path, known.engine) => {}
            What::StoppedByHand | What::StartedByHand | What::Released => {
                self.note_plan(path, known.now)
            }
            What::Starting => {
                self.forget_failures_if_repaired(path, known.engine);
                if let Some(annotation) = self.by_path.get_mut(path) {
                    annotation.failed_at = None;
                }
            }
            what if run_end(what, known).is_some() => {
                let annotation = self.get_or_insert(path);
                annotation.failed_at = Some(known.now);
                annotation.is_repaired = false;
            }
            _ => {}
        }
    }

    /// Treats a failed child as if an operator had started it, if one has stopped or started its
    /// supervisor or its dependency since the failure. Its next start is then a first attempt.
    fn forget_failures_if_repaired(&mut self, path: &str, engine: &Engine) {
        let failed_at = self.get(path).and_then(|annotation| annotation.failed_at);
        let Some(failed_at) = failed_at.filter(|at| *at < self.planned_at) else { return };
        let Some(id) = engine.find(path) else { return };

        let is_planned = |other: &str| self.get(other).is_some_and(|it| it.planned_at > failed_at);
        let is_repaired = ChildPath::new(path).with_ancestors().any(is_planned)
            || engine.relies_on(id).into_iter().any(|other| is_planned(&engine.path(other)));
        // A child that an earlier daemon has started may be running already.
        if !is_repaired || is_up(path, engine) {
            return;
        }

        let annotation = self.get_or_insert(path);
        annotation.failed_at = None;
        annotation.is_repaired = true;
        annotation.outage = None;
        if let Some(runs) = &mut annotation.failed_runs {
            **runs = runs.after_repair();
        }
        self.changed.push(path.into());
        self.stale.push(path.into());
    }

    fn follow_absence(&mut self, path: &str, what: What, now: Time) {
        match (what, self.by_path.get_mut(path)) {
            (What::Ended { .. }, _) => self.get_or_insert(path).absence = (now, now),
            (What::Ready, Some(annotation)) if annotation.absence.0 != Time(0) => {
                annotation.absence.1 = now
            }
            _ => {}
        }
    }

    /// Marks a child that is stopped for the failure of another service, or removes that mark.
    fn follow_siblings(&mut self, path: &str, fact: &Fact, known: &Circumstances<'_>) {
        let failed = match fact.what {
            What::DraggedAlong { with } => {
                self.unexcused_failure(&known.engine.path(with), fact.incident)
            }
            What::Ended { asked: true, .. } => self.failure_above(path, fact.incident),
            // A parked child has a problem of its own.
            What::Ready | What::Done | What::Declined | What::Parked { .. } => {
                if self.siblings.remove(path) {
                    self.changed.push(path.into());
                }
                None
            }
            What::StoppedByHand
            | What::ByApply { what: ByApply::Stopped }
            | What::TreeEnded { .. } => {
                let unwanted = self.siblings.remove_within(path);
                self.note_unmarked(unwanted);
                None
            }
            _ => None,
        };

        // A job reports its lost run itself, and the stop of an external child stops nothing.
        let is_job = known.extras.worker.is_some_and(|plan| plan.schedule.is_some());
        if let Some(failed) = failed
            && failed != path
            && !is_job
            && !known.extras.is_external
        {
            self.siblings.add(path, StoppedFor { failed, since: known.now });
            self.changed.push(path.into());
        }
    }

    /// Returns the service whose failure has taken `path` down, unless that has an excuse.
    fn unexcused_failure(&self, path: &str, incident: Incident) -> Option<String> {
        let annotation = self.get(path)?;
        let cause = annotation.cause.as_deref()?;
        let is_current = annotation.inheritance.is_some_and(|(own, _)| own == incident)
            || annotation.outage.as_deref().is_some_and(Outage::is_down);
        let has_failed =
            cause.is_failure() && (annotation.has_failed_by_itself || !annotation.is_excused);

        match cause {
            _ if !is_current => None,
            _ if has_failed => {
                Some(cause.culprit().map_or(path, |(culprit, _)| culprit).to_owned())
            }
            Cause::RestartedWith { .. } => Some(self.siblings.get(path)?.failed.clone()),
            _ => None,
        }
    }

    /// Returns the service for whose failure a supervisor of `path` is stopped, or gives up, in
    /// this incident. A tree that gives up has a problem of its own until it is run again.
    fn failure_above(&self, path: &str, incident: Incident) -> Option<String> {
        ChildPath::new(path).ancestors().filter(|above| parent(above).is_some()).find_map(|above| {
            let annotation = self.get(above)?;
            if let Some(cause) = self.gave_up(above)
                && annotation.failure_below.as_ref().is_some_and(|failure| failure.0 == incident)
            {
                return Some(cause.culprit()?.0.to_owned());
            }

            let is_current = annotation.inheritance.is_some_and(|(own, _)| own == incident);
            if is_current { Some(self.siblings.get(above)?.failed.clone()) } else { None }
        })
    }

    fn note_unmarked(&mut self, paths: Vec<Box<str>>) {
        self.changed.extend(paths.iter().cloned());
        self.stale.extend(paths);
    }

    /// Returns the failure of another service for which `path` was stopped, until `path` is back.
    pub(super) fn stopped_for(&self, path: &str) -> Option<&StoppedFor> {
        self.siblings.get(path)
    }

    /// Returns the paths whose rows have changed since the last call without a fact of their own.
    pub(crate) fn take_stale(&mut self, engine: &Engine) -> Vec<Box<str>> {
        // A repair must show before the next start, or the wait for it would count as a crash loop.
        if self.has_new_plan {
            self.has_new_plan = false;
            let failed =
                self.by_path.iter().filter(|(_, annotation)| annotation.failed_at.is_some());
            for path in failed.map(|(path, _)| path.clone()).collect::<Vec<_>>() {
                self.forget_failures_if_repaired(&path, engine);
            }
        }

        std::mem::take(&mut self.stale)
    }

    /// Returns whether a child, or one that it waits for, has failed and was not stopped or held.
    fn has_failed(&self, id: PathId, engine: &Engine) -> bool {
        let root = std::iter::successors(engine.row(id), |row| engine.row(row.waits_for?)).last();

        root.is_some_and(|row| {
            let has_outage = self.get(&engine.path(row.path)).is_some_and(|it| it.outage.is_some());
            !row.stopped_by_hand
                && row.hold.is_none()
                && (has_outage || engine.failing_since(row.path).is_some())
        })
    }

    /// Notes that a health check has shown work at `uptime`. Returns whether the service has
    /// counted as down until then.
    pub(crate) fn pass_check(&mut self, path: &str, uptime: Duration) -> bool {
        let Some(annotation) = self.by_path.get_mut(path) else { return false };
        let Some(before) = annotation.failed_runs.as_deref().copied() else { return false };
        let after = before.after_work(uptime);
        if after == Some(before) {
            return false;
        }

        self.changed.push(path.into());
        annotation.failed_runs = after.map(Box::new);
        annotation.outage.take().is_some() && before.awaits_work()
    }

    /// Returns for how long a service has done no work, if that includes time in which it was up.
    pub(crate) fn time_without_work(&self, path: &str, what: What, now: Time) -> Option<Duration> {
        let annotation = self.by_path.get(path)?;
        let runs = annotation.failed_runs.as_ref()?;
        let applies = match what {
            What::Ready => runs.awaits_work(),
            What::Sick if !runs.were_useless() && !runs.hung_for.is_zero() => {
                return Some(runs.hung_for);
            }
            What::Sick | What::Ended { asked: false, .. } => runs.were_useless(),
            _ => false,
        };

        applies.then_some(now.since(annotation.outage.as_ref()?.since))
    }

    /// Returns the cause that a fact gives its child. A start or a requested exit has none of its
    /// own.
    fn own_cause(&self, path: &str, fact: &Fact, known: &Circumstances<'_>) -> Option<Cause> {
        let detail = || known.detail.map(str::to_owned);
        let detail_or = |default: &str| known.detail.unwrap_or(default).to_owned();
        let operator = || known.extras.who.cloned();

        Some(match fact.what {
            // The cause says more than the exit reason of a supervisor, which is always `shutdown`.
            What::Ended { asked: false, .. }
            | What::StartFailed { .. }
            | What::LimitExceeded { .. }
                if self.gave_up(path).is_some() =>
            {
                self.cause(path)?.clone()
            }
            What::Ended { reason: Reason::NotReady, .. }
            | What::StartFailed { why: FailedStart::TooLate } => {
                Cause::NotReady { detail: detail() }
            }
            What::Ended { exit, asked: false, .. } => match detail() {
                Some(detail) if known.extras.is_out_of_memory => Cause::OutOfMemory { detail },
                Some(detail) => Cause::Ended { detail },
                None => Cause::of_exit(exit),
            },
            What::StartFailed { why: FailedStart::Ended(exit) } => {
                Cause::of_early_exit(exit, known.detail)
            }
            What::StartFailed { why: FailedStart::Error } => {
                Cause::StartFailed { detail: detail_or("could not be started") }
            }
            What::StartFailed { why: FailedStart::Child } => match self.failure_below(path) {
                Some((_, cause)) => cause.clone(),
                None => gave_up_because("a child could not be started"),
            },
            What::Sick => Cause::Unhealthy { detail: detail() },
            What::LimitExceeded { .. } => {
                let last = self
                    .cause(path)
                    .cloned()
                    .unwrap_or_else(|| Cause::Ended { detail: "ended".to_owned() });
                let Some(RestartBudget { intensity, period, .. }) = known.budget else {
                    return Some(last);
                };

                // Nothing but the failure is kept, so that causes cannot nest ever deeper.
                Cause::LimitExceeded { intensity, period, last: Box::new(last.innermost().clone()) }
            }

            What::DraggedAlong { with } => Cause::RestartedWith { path: known.engine.path(with) },
            what if is_requested_restart(what) => Cause::Restarted { operator: operator() },
            What::ByApply { what: ByApply::Stopped } => Cause::Removed,
            What::ByApply { .. } => Cause::Applied { detail: detail_or("by apply") },
            What::StoppedByHand => Cause::Stopped { operator: operator(), saved: false },
            What::StartedByHand => Cause::Started { operator: operator() },
            _ => return None,
        })
    }

    /// Begins, continues or ends the outage of `path`.
    fn follow_outage(&mut self, path: &str, fact: &Fact, known: &Circumstances<'_>) {
        let now = known.now;
        let of = |path: &str| self.by_path.get(path)?.outage.as_deref().copied();

        let runs = self
            .by_path
            .get(path)
            .and_then(|it| it.failed_runs.as_deref().copied())
            .unwrap_or_default();

        let outage = match fact.what {
            What::Ended { reason: Reason::NotReady, .. }
            | What::StartFailed { why: FailedStart::TooLate } => {
                // Only a longer timeout than the default indicates that a slow start is expected.
                let waited = known
                    .extras
                    .within
                    .filter(|within| *within <= PROBLEM_AFTER)
                    .unwrap_or_default();
                let began = Time(now.0.saturating_sub(waited.as_secs() * 1000));
                Some(Outage::after_failure(of(path), began, now).including(runs))
            }
            What::Ended { asked: false, .. }
            | What::Ended { reason: Reason::Sick, .. }
            | What::StartFailed { .. }
            | What::Sick => Some(Outage::after_failure(of(path), now, now).including(runs)),

            What::Ready => of(path).map(|outage| outage.ready_at(now)),
            What::Adopted => of(path).map(|outage| {
                let up = known.engine.row(fact.path).filter(|row| row.state == State::Up);
                up.map_or(outage, |row| outage.ready_at(row.since))
            }),
            What::Backoff { until, .. } | What::Parked { until: Some(until) } => {
                of(path).map(|outage| outage.retried_at(until))
            }
            // A supervisor that gave up is retried together with its children.
            What::Starting => of(path).filter(|own| {
                own.expects_start(now)
                    || ChildPath::new(path)
                        .ancestors()
                        .filter_map(of)
                        .any(|above| above.expects_start(now))
            }),

            // A child that was up when it was asked to stop is no longer failing.
            What::Asked { .. } | What::Ended { .. } => of(path).filter(Outage::is_down),
            What::Done
            | What::Declined
            | What::StoppedByHand
            | What::StartedByHand
            | What::ByApply { .. } => None,
            what if is_requested_restart(what) => None,
            _ => return,
        };

        let annotation = if outage.is_some() {
            Some(self.get_or_insert(path))
        } else {
            self.by_path.get_mut(path)
        };
        match (annotation.map(|annotation| &mut annotation.outage), outage) {
            (Some(Some(stored)), Some(outage)) if stored.since == outage.since => **stored = outage,
            (None | Some(None), None) | (None, Some(_)) => {}
            (Some(stored), outage) => {
                *stored = outage.map(Box::new);
                self.changed.push(path.into());
            }
        }
    }

    /// Adds a run to the failed runs of `path`, or forgets those.
    fn follow_runs(&mut self, path: &str, fact: &Fact, known: &Circumstances<'_>) {
        let working = known.run.filter(|run| run.work != Work::Suspended);
        let length = working.map(|run| known.now.since(run.ready)).unwrap_or_default();
        let end = run_end(fact.what, known);
        let annotation =
            if end.is_some() { Some(self.get_or_insert(path)) } else { self.by_path.get_mut(path) };
        let Some(annotation) = annotation else { return };

        let before = annotation.failed_runs.as_deref().copied();
        let after = match (end, fact.what) {
            // The stop of a hung run looks orderly, and its length proves nothing.
            (Some(_), _) | (None, What::Ended { .. })
                if before.is_some_and(|runs| runs.generation == fact.generation.0) =>
            {
                before
            }
            (Some(end), _) => {
                Some(before.unwrap_or_default().add(fact.generation.0, known.now, length, end))
            }
            (None, What::Done | What::Declined) => None,
            (None, What::Ended { .. }) => {
                before.filter(|runs| runs.needs_work() || length < runs.uptime_to_outlive())
            }
            (None, What::StoppedByHand | What::StartedByHand | What::ByApply { .. }) => {
                before.map(FailedRuns::after_repair)
            }
            (None, what) if is_requested_restart(what) => before.map(FailedRuns::after_repair),
            _ => before,
        };

        let is_back =
            fact.what == What::Starting && std::mem::take(&mut annotation.has_failed_by_itself);
        if after != before || is_back {
            annotation.failed_runs = after.map(Box::new);
            self.changed.push(path.into());
        }
    }

    /// Ends the outage of `path`, and begins a new one if `since` is given.
    pub(crate) fn reset_outage(&mut self, path: &str, since: Option<Time>) {
        self.get_or_insert(path).outage = since.map(|since| Box::new(Outage::new(since)));
        self.changed.push(path.into());
    }

    /// Passes a failure of `path` up, so that a supervisor that gives up can name the service that
    /// caused it.
    fn pass_failure_up(&mut self, path: &str, fact: &Fact, cause: &Cause) {
        let gives_up = match fact.what {
            What::LimitExceeded { then, own_limit } => {
                !(own_limit && then == spec::Exhausted::Park)
            }
            What::Ended { .. } | What::StartFailed { .. } | What::Sick => false,
            _ => return,
        };
        let cause = match cause {
            Cause::GaveUp { .. } => cause.clone(),
            _ => Cause::GaveUp {
                path: Some(path.to_owned()),
                essential: false,
                last: Box::new(cause.clone()),
            },
        };

        if gives_up && let Some(supervisor) = parent(path) {
            self.set_cause(supervisor, Some(cause.clone()));
        }

        let failure = Arc::new((fact.incident, cause));
        for above in ChildPath::new(path).ancestors() {
            self.get_or_insert(above).failure_below = Some(failure.clone());
        }
    }

    /// Sets the cause of a root so that it shows whether its tree failed.
    fn tree_ended(&mut self, path: &str, incident: Incident, how: TreeEnd) {
        let below = self.failure_below(path);

        let cause = match how {
            TreeEnd::Stopped if self.gave_up(path).is_some() => return self.set_cause(path, None),
            TreeEnd::Stopped | TreeEnd::Shutdown => return,
            TreeEnd::Essential(Exit::Code(0) | Exit::Reason(Reason::Normal)) => return,
            _ if self.gave_up(path).is_some() => return,
            TreeEnd::Essential(exit) => {
                let culprit =
                    below.filter(|(of, _)| *of == incident).and_then(|(_, cause)| cause.culprit());
                Cause::GaveUp {
                    path: culprit.map(|(path, _)| path.to_owned()),
                    essential: true,
                    last: Box::new(
                        culprit.map_or_else(|| Cause::of_exit(exit), |(_, last)| last.clone()),
                    ),
                }
            }
            TreeEnd::GaveUp | TreeEnd::Failover | TreeEnd::Reboot => below
                .map_or_else(|| gave_up_because("a service failed"), |(_, cause)| cause.clone()),
        };

        self.set_cause(path, Some(cause));
    }

    fn failure_below(&self, path: &str) -> Option<&(Incident, Cause)> {
        self.by_path.get(path)?.failure_below.as_deref()
    }

    /// Returns the cause if `path` is a supervisor that gave up and has not been started since.
    pub(crate) fn gave_up(&self, path: &str) -> Option<&Cause> {
        self.cause(path).filter(|cause| matches!(cause, Cause::GaveUp { .. }))
    }

    /// Gives a child that is started or stopped the cause of its nearest ancestor in the same
    /// incident. Without one, a stop clears the cause, which came from an earlier incident.
    fn inherit_cause(&mut self, path: &str, fact: &Fact) {
        let in_incident = |path: &str| {
            let (incident, inheritance) = self.by_path.get(path)?.inheritance?;
            (incident == fact.incident).then_some(inheritance)
        };
        if in_incident(path).is_some() {
            return;
        }
        if self.gave_up(path).is_some() {
            // Readers of the history take a stop without a cause to clear that of an earlier
            // incident.
            self.get_or_insert(path).is_unrecorded = true;
            return;
        }

        let inherited = ChildPath::new(path).ancestors().find_map(|above| {
            Some(match (in_incident(above)?, self.cause(above)) {
                (Inheritance::Same, Some(cause)) if !cause.is_failure() => cause.clone(),
                (Inheritance::Stopped, _) => Cause::StoppedWith { path: above.to_owned() },
                (Inheritance::Started, _) => Cause::StartedWith { path: above.to_owned() },
                (Inheritance::Restarted | Inheritance::Same, _) => {
                    Cause::RestartedWith { path: above.to_owned() }
                }
            })
        });

        if inherited.is_some() || matches!(fact.what, What::Ended { .. }) {
            self.get_or_insert(path).inheritance =
                inherited.is_some().then_some((fact.incident, Inheritance::Same));
            self.set_cause(path, inherited);
        }
    }

    /// Records that a service's background processes were killed. The fact of its exit follows
    /// next.
    pub(crate) fn mark_daemonized(&mut self, path: &str) {
        self.get_or_insert(path).daemonized = true;
    }

    fn set_cause(&mut self, path: &str, cause: Option<Cause>) {
        let annotation = self.get_or_insert(path);
        annotation.is_excused = false;
        annotation.is_unrecorded |= cause.is_some() || annotation.cause.is_some();
        if annotation.cause.as_deref() != cause.as_ref() {
            annotation.cause = cause.map(Box::new);
            self.changed.push(path.into());
        }
    }

    fn set_operator(&mut self, path: &str, hand: Option<Who>) {
        let annotation = self.get_or_insert(path);
        if annotation.operator != hand {
            annotation.operator = hand;
            self.changed.push(path.into());
        }
    }

    fn set_holder(&mut self, path: &str, holder: Option<&Who>) {
        self.get_or_insert(path).holder = holder.cloned().map(Box::new);
        self.changed.push(path.into());
    }

    /// Returns the annotations that have changed since the last call, or all of them with `all`.
    pub(crate) fn take_changed(&mut self, all: bool) -> Vec<SavedAnnotation> {
        let mut changed = std::mem::take(&mut self.changed);
        if all {
            changed = self.by_path.keys().cloned().collect();
        }
        changed.stable_sort();
        changed.dedup();
        let to_saved = |path: Box<str>| {
            let annotation = self.by_path.get(&path)?;
            let stopped_for =
                self.siblings.get(&path).map(|stop| (stop.failed.clone(), stop.since.0));
            Some(SavedAnnotation {
                stopped_for,
                path: path.into(),
                reason: None,
                cause: annotation.cause.clone(),
                failing_since: annotation.outage.as_ref().map(|outage| outage.since.0),
                failed_runs: annotation.failed_runs.as_deref().copied(),
                has_failed_by_itself: annotation.has_failed_by_itself,
                hand: annotation.operator.as_ref().or(annotation.holder.as_deref()).cloned(),
                holder: annotation.holder.clone(),
            })
        };
        changed.into_iter().filter_map(to_saved).collect()
    }

    /// Forgets which annotations have changed, if there is no state log to write them to.
    pub(crate) fn discard_changes(&mut self) {
        self.changed.clear();
    }

    /// Restores an annotation from the state log.
    pub(crate) fn restore(&mut self, annotation: SavedAnnotation) {
        let SavedAnnotation {
            path,
            reason: _,
            cause,
            failing_since,
            failed_runs,
            has_failed_by_itself,
            hand,
            holder,
            stopped_for,
        } = annotation;
        self.siblings.remove(&path);
        if let Some((failed, since)) = stopped_for {
            self.siblings.add(&path, StoppedFor { failed, since: Time(since) });
        }

        let restored = self.get_or_insert(&path);
        restored.cause = cause;
        let outage = failing_since.map(|since| Outage::new(Time(since)));
        let has_relapsed = failed_runs.is_some_and(|runs| runs.were_useless());
        restored.outage =
            outage.map(|outage| Box::new(if has_relapsed { outage.relapsed() } else { outage }));
        restored.failed_at = failing_since.map(Time);
        restored.failed_runs = failed_runs.map(Box::new);
        restored.has_failed_by_itself = has_failed_by_itself;
        restored.holder = holder.or_else(|| hand.clone().map(Box::new));
        restored.operator = hand;
    }

    /// Returns the cause of a path's last change.
    pub(crate) fn cause(&self, path: &str) -> Option<&Cause> {
        self.by_path.get(path)?.cause.as_deref()
    }

    /// Returns whether the cause of `path` has been set since the last call.
    pub(crate) fn take_unrecorded(&mut self, path: &str) -> bool {
        self.by_path.get_mut(path).is_some_and(|found| std::mem::take(&mut found.is_unrecorded))
    }

    /// Returns and clears the backoff delay that preceded the current start.
    pub(crate) fn take_delay(&mut self, path: &str) -> Option<Duration> {
        self.by_path.get_mut(path)?.delay.take()
    }

    /// Returns the error text to record: the full text, or the short one if the error is the same
    /// as last time.
    pub(crate) fn error_text_to_record<'a>(
        &mut self,
        path: &str,
        error: &'a StartError,
    ) -> &'a str {
        let last = &mut self.get_or_insert(path).error;
        if last.as_ref() == Some(error) {
            return &error.short;
        }
        *last = Some(error.clone());
        &error.text
    }

    /// Drops the annotation of a path that no longer exists.
    pub(crate) fn forget(&mut self, path: &str) {
        self.by_path.remove(path);
        self.siblings.remove(path);
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Annotation> {
        self.by_path.get(path)
    }

    fn get_or_insert(&mut self, path: &str) -> &mut Annotation {
        self.by_path.entry(path.into()).or_default()
    }
}
