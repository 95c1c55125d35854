//! The rules for problems: a pure function from the children's records and the time to one fault
//! for each root cause. `docs/concepts/states.md` lists the rules for operators.
//!
//! The specific rules recognize a known trouble at once. The general rule beneath them knows no
//! causes, and reports every child that is wanted and does no work. `excuses` has the exceptions.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_model::util::sort::StableSort;

use super::Condition::{self, Degraded, Failed, Healthy, Stopped};
use super::ProblemKind;
use super::excuses::Excuse;
use super::rules::{
    Forest, awaited_dependency, describe_stranded, drained_for, failing_checks, has_finished,
};
use crate::record::format::parent;
use crate::record::state::{Cause, ChildState, STEADY_AFTER};
use crate::record::view::{Kind, State};

/// How long a wanted child may be down before that is a problem.
pub const PROBLEM_AFTER: Duration = Duration::from_secs(60);
/// How long it may be down before the problem is critical.
pub const CRITICAL_AFTER: Duration = Duration::from_secs(300);
/// Outages that begin within this time of each other become problems, and become critical,
/// together. Health checks are staggered, so they do not find a common cause at once.
const TOGETHER: Duration = Duration::from_secs(15);
/// A missed run is a problem of its own unless the next one is due within this time.
const RUN_IS_RARE: Duration = Duration::from_secs(3600);

/// Something that is wrong with one row, or with the host if the path is empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RowFault {
    pub path: String,
    pub kind: ProblemKind,
    /// Whether it is critical: the child has failed or keeps failing, or has been down for
    /// [`CRITICAL_AFTER`].
    pub is_failure: bool,
    /// The explanation, as a sentence.
    pub cause: String,
    /// The service that made a supervisor give up, and otherwise the same as `path`.
    pub culprit: String,
    /// The typed cause of the culprit's state.
    pub root_cause: Option<Cause>,
    /// The other services that are down because of it.
    pub affected: Vec<String>,
    /// Those of `affected` that are running, but are drained or fail their health checks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub still_running: Vec<String>,
    /// The command that an operator should run next. If it is empty, that is `woodward why`.
    pub next_step: String,
    /// Whether a deploy has caused it, so that a rollback is the repair.
    #[serde(skip)]
    pub needs_rollback: bool,
    /// For how many milliseconds the child has been down, or 0 if it is working.
    pub lasted: u64,
    /// How many milliseconds a run of the culprit must last to have outlived the runs that failed.
    pub uptime_needed: u64,
    /// Whether that time counts only up to the last sign of work.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_work: bool,
    /// Whether its cause, or the last output of the culprit, reports a full disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_space: bool,
    #[serde(skip)]
    pub certainty: Certainty,
    /// The service for whose failure woodward has stopped these services, if that is the fault. It
    /// then belongs to the problem of that service, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_for: Option<String>,
}

/// Whether a fault is enough for a problem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Certainty {
    /// It is a single missed check, which is not enough however long the next check takes, or a
    /// stopped sibling that is on its way up.
    Tentative,
    /// It is enough if it lasts.
    #[default]
    Present,
    /// It has lasted.
    Lasting,
}

impl RowFault {
    pub fn new(path: &str, kind: ProblemKind, is_failure: bool, cause: String) -> RowFault {
        RowFault {
            path: path.to_owned(),
            kind,
            is_failure,
            cause,
            culprit: path.to_owned(),
            ..RowFault::default()
        }
    }

    /// Returns the fault of a tree whose woodward has died or does not answer.
    pub fn unsupervised(tree: &str) -> RowFault {
        let cause =
            "Its woodward has died or does not answer, so nothing supervises it.".to_owned();

        RowFault {
            next_step: format!("woodward status {tree}"),
            ..RowFault::new(tree, ProblemKind::Unsupervised, true, cause)
        }
    }
}

/// What a specific rule looks at.
pub(super) struct Suspect<'a> {
    child: &'a ChildState,
    /// Its condition without regard to its children.
    condition: Condition,
    restarts_often: bool,
    keeps_failing: bool,
    is_overdue: bool,
}

/// The kind of a fault, and the test for it.
pub(super) type Rule = (ProblemKind, fn(&Suspect<'_>) -> bool);

/// The rules for children that are failed or degraded. The first one that matches applies.
pub(super) const SPECIFIC_RULES: [Rule; 12] = [
    (ProblemKind::JobFailed, |it| it.child.job_failure().is_some()),
    (ProblemKind::JobMissed, |it| {
        it.child.job.as_ref().is_some_and(|job| job.missed.is_some() && !job.miss_planned)
    }),
    (ProblemKind::JobSkipped, |it| it.child.job_skip().is_some()),
    (ProblemKind::Parked, |it| it.child.state == State::Parked && !it.child.is_temporary()),
    (ProblemKind::TreeEnded, |it| it.is_left_down() && parent(&it.child.path).is_none()),
    (ProblemKind::Ended, |it| it.is_left_down() && parent(&it.child.path).is_some()),
    (ProblemKind::LeftDrained, |it| {
        it.child.protection.as_ref().is_some_and(|it| it.resume_error.is_some())
    }),
    (ProblemKind::BusyProbeFailed, |it| {
        it.child.protection.as_ref().is_some_and(|it| it.probe_error.is_some())
    }),
    (ProblemKind::BusyDrainFailed, |it| {
        it.child.protection.as_ref().is_some_and(|it| it.drain_error.is_some())
    }),
    (ProblemKind::Sick, |it| it.is_unwell()),
    (ProblemKind::BusyOverdue, |it| it.is_overdue),
    (ProblemKind::CrashLoop, |it| it.is_looping()),
];

impl Suspect<'_> {
    fn is_left_down(&self) -> bool {
        match self.child.state {
            State::Parked => self.child.is_temporary(),
            State::Stopping | State::Stopped | State::Waiting => self.condition == Failed,
            _ => false,
        }
    }

    fn is_unwell(&self) -> bool {
        matches!(
            self.child.cause(),
            Some(Cause::DeviceMissing { .. } | Cause::ExternalUnknown { .. })
        ) || self.child.state == State::Up && failing_checks(self.child).is_some()
    }

    fn is_looping(&self) -> bool {
        match (self.child.state, self.child.cause()) {
            // The restarts are due to a sibling or a dependency.
            (_, Some(Cause::RestartedWith { .. } | Cause::DependencyDown { .. })) => false,
            (State::Backoff, _) => true,
            (State::Stopping, Some(Cause::GaveUp { .. })) => self.condition == Degraded,
            (State::Stopping, Some(Cause::Unhealthy { .. })) => self.restarts_often,
            (State::Stopping | State::Waiting, _) => self.keeps_failing,
            (State::Up | State::Starting, _) => self.restarts_often,
            _ => false,
        }
    }
}

impl Forest<'_> {
    /// Returns one fault for each root cause that is not planned.
    pub(super) fn faults(&self, rules: &[Rule]) -> Vec<RowFault> {
        let mut followers: HashMap<usize, Vec<&ChildState>> = HashMap::new();
        let mut own_failures = Vec::new();
        for (at, &root) in self.roots.iter().enumerate().filter(|&(at, &root)| at != root) {
            match self.own_failure(at) {
                Some(fault) => own_failures.push(fault),
                None => followers.entry(root).or_default().push(&self.nodes[at].row),
            }
        }

        for (at, node) in self.nodes.iter().enumerate() {
            if let Some(path) = awaited_dependency(&node.row)
                && self.excuse(at) == Some(Excuse::Dependency)
                && let Some(&dependency) = self.by_path.get(&path)
            {
                followers.entry(self.roots[dependency]).or_default().push(&node.row);
            }
        }

        let mut roots = Vec::new();
        for at in (0..self.nodes.len()).filter(|&at| self.roots[at] == at) {
            match self.root_of_lost_run(at) {
                Some(root) => followers.entry(root).or_default().push(&self.nodes[at].row),
                None if self.awaits_check(at) || self.catches_up_soon(at) => {}
                None => roots.push(at),
            }
        }

        let followers_of = |at: &usize| followers.get(at).map_or(&[][..], Vec::as_slice);
        let times: Vec<Duration> =
            roots.iter().map(|at| self.time_root_down(*at, followers_of(at))).collect();

        let mut faults: Vec<RowFault> = Vec::new();
        let mut by_path = HashMap::new();
        for (at, down) in roots.iter().zip(with_shared_times(&times)) {
            let Some(fault) = self.fault(*at, followers_of(at), rules, down) else { continue };

            // A service says more about its own outage than the supervisor that it has brought down
            // before.
            let position = *by_path.entry(fault.path.clone()).or_insert(faults.len());
            match faults.get_mut(position) {
                Some(earlier) => *earlier = fault,
                None => faults.push(fault),
            }
        }

        let mut faults = self.merge_parked_pools(faults);
        faults.extend(own_failures);
        faults.extend(self.faults_of_stopped_siblings());
        faults
    }

    /// Makes one fault of the instances of a pool that are parked for the same cause. The instance
    /// that was parked first stands for the others, so that a further one opens no new problem.
    fn merge_parked_pools(&self, faults: Vec<RowFault>) -> Vec<RowFault> {
        let mut merged: Vec<RowFault> = Vec::new();
        // The position of each merged fault, and the row that stands for it.
        let mut pools: HashMap<_, Vec<(usize, &ChildState)>> = HashMap::new();

        for mut fault in faults {
            let node = self.by_path.get(&fault.path).map(|&at| &self.nodes[at]);
            let pool = node.and_then(|node| node.row.local.as_ref()).map_or(0, |it| it.parked_pool);
            let (Some(node), 1..) = (node, pool) else {
                merged.push(fault);
                continue;
            };

            let row = &*node.row;
            let known = pools.entry((node.parent, pool)).or_default();
            let is_alike = |at: usize| {
                merged[at].kind == fault.kind && merged[at].root_cause == fault.root_cause
            };
            let Some((at, first)) = known.iter_mut().find(|(at, _)| is_alike(*at)) else {
                known.push((merged.len(), row));
                merged.push(fault);
                continue;
            };

            let shared = &mut merged[*at];
            if row.entered() < first.entered() {
                *first = row;
                std::mem::swap(shared, &mut fault);
            }
            shared.affected.push(fault.path);
            shared.affected.extend(fault.affected);
            shared.still_running.extend(fault.still_running);
        }
        merged
    }

    /// Returns the fault of a service that has failed by itself, and that a dependency now keeps
    /// down.
    fn own_failure(&self, at: usize) -> Option<RowFault> {
        let row = &*self.nodes[at].row;
        // The service comes back by itself with a dependency that is only being restarted.
        let is_brief = self.verdicts[self.roots[at]].condition == Condition::Starting
            && row.age(self.now) < PROBLEM_AFTER;
        if !self.is_stranded(at) || is_brief || self.verdicts[at].condition == Stopped {
            return None;
        }

        let dependency = &self.nodes[self.blocking_sibling(at)?].row.path;
        let cause = describe_stranded(row, dependency, "down");
        Some(RowFault {
            root_cause: row.cause().cloned(),
            ..RowFault::new(&row.path, ProblemKind::Ended, true, cause)
        })
    }

    /// Returns the root cause because of which a job has missed or failed a run, while that lasts.
    fn root_of_lost_run(&self, at: usize) -> Option<usize> {
        let row = &self.nodes[at].row;
        let dependency = *self.by_path.get(row.job.as_ref()?.blamed_dependency.as_ref()?)?;
        let root = self.roots[dependency];
        if row.job_miss().is_some() && !self.is_due_within(row, RUN_IS_RARE) {
            return None;
        }

        // A miss knows itself whether it was planned. A hold also excuses a failure, but a stop
        // does not.
        let is_excused =
            row.job_failure().is_some() && self.nodes[dependency].row.state == State::Up;
        let counts = is_excused || !self.root_cause(root).planned;

        (self.verdicts[dependency].condition != Healthy && counts).then_some(root)
    }

    /// Returns whether the run of a job has just failed, and a dependency may turn out to be the
    /// cause.
    fn awaits_check(&self, at: usize) -> bool {
        let row = &self.nodes[at].row;
        row.job.as_ref().is_some_and(|job| job.awaits_check) && row.age(self.now) < PROBLEM_AFTER
    }

    /// Returns whether a job has lost a run to a dependency that is back, and is about to run
    /// again.
    fn catches_up_soon(&self, at: usize) -> bool {
        let row = &self.nodes[at].row;
        let Some(dependency) = row.job.as_ref().and_then(|job| job.blamed_dependency.as_ref())
        else {
            return false;
        };

        self.by_path
            .get(dependency)
            .is_none_or(|&other| !self.verdicts[other].condition.stays_down())
            && self.is_due_within(row, CRITICAL_AFTER)
    }

    fn is_due_within(&self, job: &ChildState, time: Duration) -> bool {
        job.next
            .is_some_and(|due| Duration::from_millis(due.0.saturating_sub(self.now.wall)) <= time)
    }

    /// Returns for how long a root has been down without an excuse. `followers` are the children
    /// that it keeps down.
    fn time_root_down(&self, at: usize, followers: &[&ChildState]) -> Duration {
        let child = &*self.nodes[at].row;
        let condition = self.verdicts[at].condition;

        // Work that is finished is a problem only for the children that are still waiting for it to
        // run.
        let is_finished =
            condition == Stopped && (has_finished(child) || child.kind == Kind::Supervisor);
        let down = if is_finished {
            let waiting = followers.iter().filter(|follower| {
                let is_waiting =
                    follower.state == State::Waiting || drained_for(follower).is_some();
                is_waiting && child.state == State::Stopped
            });
            self.time_down(at).min(waiting.map(|follower| follower.age(self.now)).max())
        } else {
            self.time_down(at)
        };

        down.max(self.time_culprit_down(at)).unwrap_or_default()
    }

    /// Returns the fault of a root. `down` is its own downtime, and `shared` that of the outages
    /// around it.
    fn fault(
        &self,
        at: usize,
        followers: &[&ChildState],
        rules: &[Rule],
        (down, shared): (Duration, Duration),
    ) -> Option<RowFault> {
        let child = &*self.nodes[at].row;
        let verdict = &self.verdicts[at];
        let mut above = std::iter::successors(self.nodes[at].parent, |&at| self.nodes[at].parent);
        if above.any(|above| self.verdicts[above].condition.stays_down()) {
            return None;
        }

        // A hold and a wait also excuse the troubles of a running service that the specific rules
        // know.
        let is_excused = match self.excuse(at) {
            Some(Excuse::Held) => true,
            Some(Excuse::Wait) => child.protection.as_ref().is_none_or(|it| !it.has_error()),
            _ => false,
        };
        // Of a job's troubles, they excuse only a run that takes too long.
        let is_long_run = child.job_failure().is_none() && self.time_overdue(child).is_some();
        if is_excused && child.state == State::Up && (child.job.is_none() || is_long_run) {
            return None;
        }

        let suspect = Suspect {
            child,
            condition: verdict.condition,
            restarts_often: self.frequent_restarts(at).is_some(),
            keeps_failing: child.keeps_failing(self.now),
            is_overdue: self.time_overdue(child).is_some(),
        };
        let is_troubled = matches!(verdict.condition, Failed | Degraded);
        let specific = rules
            .iter()
            .find(|(_, applies)| is_troubled && applies(&suspect))
            .map(|(kind, _)| kind.clone());

        let has_failed = specific.is_some() && verdict.condition == Failed
            || specific == Some(ProblemKind::LeftDrained);
        let kind = match specific {
            Some(kind) if has_failed || shared < CRITICAL_AFTER => kind,
            _ if shared >= PROBLEM_AFTER => ProblemKind::Down,
            _ => return None,
        };

        let certainty = match kind {
            _ if shared >= PROBLEM_AFTER => Certainty::Lasting,
            ProblemKind::Sick if has_missed_one_check(child) => Certainty::Tentative,
            _ => Certainty::Present,
        };

        let root = self.root_cause(at);
        let proof =
            self.by_path.get(&root.path).and_then(|&culprit| self.nodes[culprit].row.proof());
        let is_culprits_outage =
            verdict.condition != Failed && self.time_culprit_down(at) >= Some(PROBLEM_AFTER);
        let is_affected =
            |other: &&&ChildState| other.kind != Kind::Supervisor && other.path != root.path;
        let running = followers.iter().filter(is_affected).filter(|other| other.state == State::Up);
        Some(RowFault {
            path: if is_culprits_outage { root.path.clone() } else { child.path.clone() },
            kind,
            is_failure: has_failed || suspect.keeps_failing || shared >= CRITICAL_AFTER,
            cause: verdict.reason.to_string(),
            affected: followers
                .iter()
                .filter(is_affected)
                .map(|other| other.path.clone())
                .collect(),
            still_running: running.map(|other| other.path.clone()).collect(),
            next_step: next_step(child, verdict.condition, &root.path),
            lasted: down.as_millis().try_into().unwrap_or(u64::MAX),
            uptime_needed: proof.map_or(0, |proof| proof.uptime.as_millis() as u64),
            needs_work: proof.is_some_and(|proof| proof.needs_work),
            lacks_space: false,
            certainty,
            stopped_for: None,
            needs_rollback: false,
            culprit: root.path,
            root_cause: root.cause,
        })
    }

    /// Returns for how long a child has been wanted and not steadily working. Returns `None` while
    /// it has an excuse.
    pub(super) fn time_down(&self, at: usize) -> Option<Duration> {
        let node = &self.nodes[at];
        let child = &*node.row;
        if self.excuse(at).is_some() {
            return None;
        }
        // A job is not expected to be up, but its run is expected to finish.
        if child.job.is_some() {
            return self.time_overdue(child);
        }

        let age = child.age(self.now);
        let failing = child.failing_since().map(|since| self.now.monotonic.since(since));
        let is_supervisor = child.kind == Kind::Supervisor;

        match child.state {
            State::Done => None,
            State::Up if is_supervisor || child.works(self.now) => self.time_not_working(child),
            State::Up => {
                // The run may yet turn out to work, so its time adds to the outage only if its
                // checks fail.
                let is_failing = failing_checks(child).is_some();
                let in_doubt =
                    if is_failing { Duration::ZERO } else { age.saturating_sub(STEADY_AFTER) };
                failing.map(|time| time.saturating_sub(in_doubt)).max(self.time_not_working(child))
            }
            // Nothing explains these states, but a change of a neighbour shows that an operation
            // makes progress.
            State::Starting | State::Stopping if is_supervisor => Some(age.min(node.quiet_for)),
            State::Waiting if child.keeps_failing(self.now) => failing,
            State::Waiting | State::Stopped
                if !child.cause().is_some_and(Cause::is_failure)
                    || child.state == State::Waiting =>
            {
                Some(node.parent.map_or(age, |above| self.nodes[above].quiet_for))
            }
            _ => failing.or(Some(age)),
        }
    }

    /// Returns for how long the service that made a supervisor give up has been failing, if it
    /// still is. The supervisor is up for a while after each restart, although that service is
    /// not.
    fn time_culprit_down(&self, supervisor: usize) -> Option<Duration> {
        if !matches!(self.verdicts[supervisor].condition, Failed | Degraded) {
            return None;
        }
        let (path, _) = self.nodes[supervisor].row.cause()?.culprit()?;
        let at = *self.by_path.get(path)?;

        self.nodes[at].row.failing_since().and(self.time_down(at))
    }
}

/// Pairs each downtime with that of the first outage which began at most [`TOGETHER`] before it.
fn with_shared_times(times: &[Duration]) -> Vec<(Duration, Duration)> {
    let mut order: Vec<usize> = (0..times.len()).collect();
    order.stable_sort_by_key(|&at| std::cmp::Reverse(times[at]));

    let mut pairs = vec![Default::default(); times.len()];
    let mut first = Duration::MAX;
    for at in order {
        if first - times[at] > TOGETHER {
            first = times[at];
        }
        pairs[at] = (times[at], first);
    }
    pairs
}

/// Returns whether nothing is wrong with a service but one check, which is too few for a verdict.
fn has_missed_one_check(child: &ChildState) -> bool {
    child.health.as_ref().is_some_and(|health| {
        health.failing().saturating_add(health.not_run()) == 1
            && health.unhealthy_since().is_none()
            && health.above_memory_mark().is_none()
    })
}

/// Returns the command that takes an operator furthest with the fault of `child`.
fn next_step(child: &ChildState, condition: Condition, culprit: &str) -> String {
    let has_nothing_to_repair =
        condition == Stopped || matches!(child.cause(), Some(Cause::DroppedWith { .. }));
    let is_hanging = matches!(child.state, State::Starting | State::Stopping)
        && child.pid.is_some()
        && child.failing_since().is_none();

    if let Some(path) = child.dependency_to_start() {
        format!("woodward start {path}")
    } else if has_nothing_to_repair || child.job_miss().is_some() {
        format!("woodward start {}", child.path)
    } else if child.protection.as_ref().is_some_and(|it| it.resume_error.is_some()) {
        format!("woodward restart {}", child.path)
    } else if is_hanging || child.job_skip().is_some() {
        format!("woodward logs -n 20 {culprit}")
    } else if child.state == State::Parked && culprit.contains('#') {
        // The instance has gone with its supervisor, so `why` knows no repair for it.
        format!("woodward why {}", child.path)
    } else {
        format!("woodward why {culprit}")
    }
}
