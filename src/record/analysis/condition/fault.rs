//! The rules for problems: a pure function from the children's records and the time to one fault for each
//! root cause. `docs/concepts/states.md` lists the rules for operators.
//!
//! The specific rules recognize a known trouble at once. The general rule beneath them knows no causes, and
//! reports every child that is wanted and does no work. `excuses` has the exceptions.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Condition::{self, Degraded, Failed, Stopped};
use super::ProblemKind;
use super::excuses::Excuse;
use super::rules::{Forest, awaited_dependency, drained_for, failing_checks, has_finished};
use crate::record::format::parent;
use crate::record::state::{Cause, ChildState, STEADY_AFTER};
use crate::record::view::{Kind, State};

/// How long a wanted child may be down before that is a problem.
pub(crate) const PROBLEM_AFTER: Duration = Duration::from_secs(60);
/// How long it may be down before the problem is critical.
const CRITICAL_AFTER: Duration = Duration::from_secs(300);

/// Something that is wrong with one row, or with the host if the path is empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Fault {
    pub path: String,
    pub kind: ProblemKind,
    /// Whether it is critical: the child has failed, or has been down for [`CRITICAL_AFTER`].
    pub is_failure: bool,
    /// The explanation, as a sentence.
    pub cause: String,
    /// The service that made a supervisor give up, and otherwise the same as `path`.
    pub culprit: String,
    /// The typed cause of the culprit's state.
    pub root_cause: Option<Cause>,
    /// The other services that are down because of it.
    pub affected: Vec<String>,
    /// The command that an operator should run next. If it is empty, that is `woodward why`.
    pub next_step: String,
    /// Whether a deploy has caused it, so that a rollback is the repair.
    #[serde(skip)]
    pub needs_rollback: bool,
    /// For how many milliseconds the child has been down, or 0 if it is working.
    pub lasted: u64,
}

impl Fault {
    pub(crate) fn new(path: &str, kind: ProblemKind, is_failure: bool, cause: String) -> Fault {
        Fault { path: path.to_owned(), kind, is_failure, cause, culprit: path.to_owned(), ..Fault::default() }
    }

    /// Returns the fault of a tree whose woodward has died or does not answer.
    pub(crate) fn unsupervised(tree: &str) -> Fault {
        let cause = "Its woodward has died or does not answer, so nothing supervises it.".to_owned();

        Fault {
            next_step: format!("woodward status {tree}"),
            ..Fault::new(tree, ProblemKind::Unsupervised, true, cause)
        }
    }
}

/// What a specific rule looks at.
pub(super) struct Suspect<'a> {
    child: &'a ChildState,
    /// Its condition without regard to its children.
    condition: Condition,
    restarts_often: bool,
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
    (ProblemKind::Parked, |it| it.child.state == State::Parked && !it.child.is_temporary),
    (ProblemKind::TreeEnded, |it| it.is_left_down() && parent(&it.child.path).is_none()),
    (ProblemKind::Ended, |it| it.is_left_down() && parent(&it.child.path).is_some()),
    (ProblemKind::LeftDrained, |it| it.child.protection.as_ref().is_some_and(|it| it.resume_error.is_some())),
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
            State::Parked => self.child.is_temporary,
            State::Stopping | State::Stopped => self.condition == Failed,
            _ => false,
        }
    }

    fn is_unwell(&self) -> bool {
        matches!(self.child.cause(), Some(Cause::DeviceMissing { .. } | Cause::ExternalUnknown { .. }))
            || self.child.state == State::Up && failing_checks(self.child).is_some()
    }

    fn is_looping(&self) -> bool {
        match (self.child.state, self.child.cause()) {
            // The restarts are due to a sibling or a dependency.
            (_, Some(Cause::RestartedWith { .. } | Cause::DependencyDown { .. })) => false,
            (State::Backoff, _) => true,
            (State::Stopping, Some(Cause::GaveUp { .. })) => self.condition == Degraded,
            (State::Up | State::Starting, _) => self.restarts_often,
            _ => false,
        }
    }
}

impl Forest<'_> {
    /// Returns one fault for each root cause that is not planned.
    pub(super) fn faults(&self, rules: &[Rule]) -> Vec<Fault> {
        let mut followers: HashMap<usize, Vec<&ChildState>> = HashMap::new();
        for (at, &root) in self.roots.iter().enumerate().filter(|&(at, &root)| at != root) {
            followers.entry(root).or_default().push(&self.nodes[at].row);
        }

        for (at, node) in self.nodes.iter().enumerate() {
            let dependency =
                awaited_dependency(&node.row).filter(|_| self.excuse(at) == Some(Excuse::Dependency));
            if let Some(&dependency) = dependency.and_then(|path| self.by_path.get(&path)) {
                followers.entry(self.roots[dependency]).or_default().push(&node.row);
            }
        }

        let mut faults: Vec<Fault> = Vec::new();
        let mut by_path = HashMap::new();
        for at in (0..self.nodes.len()).filter(|&at| self.roots[at] == at) {
            let followers = followers.remove(&at).unwrap_or_default();
            let Some(fault) = self.fault(at, &followers, rules) else { continue };

            // A service says more about its own outage than the supervisor that it has brought down before.
            let position = *by_path.entry(fault.path.clone()).or_insert(faults.len());
            match faults.get_mut(position) {
                Some(earlier) => *earlier = fault,
                None => faults.push(fault),
            }
        }

        faults
    }

    /// Returns the fault of a root. `followers` are the children that it keeps down.
    fn fault(&self, at: usize, followers: &[&ChildState], rules: &[Rule]) -> Option<Fault> {
        let child = &*self.nodes[at].row;
        let verdict = &self.verdicts[at];
        let mut above = std::iter::successors(self.nodes[at].parent, |&at| self.nodes[at].parent);
        if above.any(|above| self.verdicts[above].condition.stays_down()) {
            return None;
        }

        // A hold and a wait also excuse the troubles of a running service that the specific rules know.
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
            is_overdue: self.time_overdue(child).is_some(),
        };
        let is_troubled = matches!(verdict.condition, Failed | Degraded);
        let specific =
            rules.iter().find(|(_, applies)| is_troubled && applies(&suspect)).map(|(kind, _)| kind.clone());

        // Work that is finished is a problem only for the children that are still waiting for it to run.
        let is_finished =
            verdict.condition == Stopped && (has_finished(child) || child.kind == Kind::Supervisor);
        let down = if is_finished {
            let waiting = followers
                .iter()
                .filter(|follower| follower.state == State::Waiting || drained_for(follower).is_some())
                .filter(|_| child.state == State::Stopped);
            self.time_down(at).min(waiting.map(|follower| follower.age(self.now)).max())
        } else {
            self.time_down(at)
        };
        // A supervisor is up for a while after each restart, although the service that makes it give up is
        // not.
        let culprit_down = self.time_culprit_down(child).filter(|_| is_troubled);
        let down = down.max(culprit_down).unwrap_or_default();

        let has_failed =
            specific.is_some() && verdict.condition == Failed || specific == Some(ProblemKind::LeftDrained);
        let kind = match specific {
            Some(kind) if has_failed || down < CRITICAL_AFTER => kind,
            _ if down >= PROBLEM_AFTER => ProblemKind::Down,
            _ => return None,
        };

        let root = self.root_cause(at);
        let is_culprits_outage = verdict.condition != Failed && culprit_down >= Some(PROBLEM_AFTER);
        let is_affected = |other: &&&ChildState| other.kind != Kind::Supervisor && other.path != root.path;
        Some(Fault {
            path: if is_culprits_outage { root.path.clone() } else { child.path.clone() },
            kind,
            is_failure: has_failed || down >= CRITICAL_AFTER,
            cause: verdict.reason.to_string(),
            affected: followers.iter().filter(is_affected).map(|other| other.path.clone()).collect(),
            next_step: next_step(child, verdict.condition, &root.path),
            lasted: down.as_millis().try_into().unwrap_or(u64::MAX),
            needs_rollback: false,
            culprit: root.path,
            root_cause: root.cause,
        })
    }

    /// Returns for how long a child has been wanted and not steadily working. Returns `None` while it has an
    /// excuse.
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
        let failing = child.failing_since.map(|since| self.now.monotonic.since(since));
        let is_supervisor = child.kind == Kind::Supervisor;

        match child.state {
            State::Done => None,
            State::Up => {
                failing.filter(|_| age < STEADY_AFTER && !is_supervisor).max(self.time_not_working(child))
            }
            // Nothing explains these states, but a change of a neighbour shows that an operation makes
            // progress.
            State::Starting | State::Stopping if is_supervisor => Some(age.min(node.quiet_for)),
            State::Waiting | State::Stopped
                if !child.cause().is_some_and(Cause::is_failure) || child.state == State::Waiting =>
            {
                Some(node.parent.map_or(age, |above| self.nodes[above].quiet_for))
            }
            _ => failing.or(Some(age)),
        }
    }

    /// Returns for how long the service that made a supervisor give up has been failing, if it still is.
    fn time_culprit_down(&self, supervisor: &ChildState) -> Option<Duration> {
        let (path, _) = supervisor.cause()?.culprit()?;
        let at = *self.by_path.get(path)?;

        self.nodes[at].row.failing_since.and(self.time_down(at))
    }
}

/// Returns the command that takes an operator furthest with the fault of `child`.
fn next_step(child: &ChildState, condition: Condition, culprit: &str) -> String {
    let has_nothing_to_repair =
        condition == Stopped || matches!(child.cause(), Some(Cause::DroppedWith { .. }));
    let is_hanging = matches!(child.state, State::Starting | State::Stopping)
        && child.pid.is_some()
        && child.failing_since.is_none();

    if has_nothing_to_repair || child.job_miss().is_some() {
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
