//! The list of open problems, as `GET /v1/problems` returns it. `status`, `top`, the web console,
//! the metrics and the alerts all show this list. The daemon assembles it in `alert`.

// The small build has no alerts, and derives the list from the status.
#![cfg_attr(not(feature = "full"), allow(dead_code))]

use std::cmp::Reverse;
use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use woodward_model::util::sort::StableSort;

use crate::record::analysis::condition::{ProblemKind, Report, RowFault};
use crate::record::analysis::escalation::Level;
use crate::record::format::is_within;
use crate::record::state::Cause;

/// How urgent a problem or a message is. The names are the usual values of Alertmanager's
/// `severity` label.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// No action is needed. An open problem never has this severity.
    Info,
    /// An operator should have a look.
    #[default]
    Warning,
    /// Something is down and needs an operator.
    Critical,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// The open problems of one daemon, worst first, and its silences.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProblemList {
    pub problems: Vec<OpenProblem>,
    pub silences: Vec<Silence>,
}

impl ProblemList {
    /// Derives the list for whole trees whose daemon is gone or keeps no list. `now` is when the
    /// rows were current.
    pub fn derive(report: &Report, now: u64) -> ProblemList {
        ProblemList::merge([ProblemList { problems: report.problems(now), silences: Vec::new() }])
    }

    /// Joins the lists of several daemons, with the most urgent problems first.
    pub fn merge(lists: impl IntoIterator<Item = ProblemList>) -> ProblemList {
        let mut all = ProblemList::default();
        for list in lists {
            all.problems.extend(list.problems);
            all.silences.extend(list.silences);
        }

        all.problems.stable_sort_by_key(OpenProblem::rank);
        all
    }

    /// Keeps what is at, above or below one of `tops`, or keeps a service there down.
    pub fn about(mut self, tops: &[String]) -> ProblemList {
        let is_related =
            |path: &String| tops.iter().any(|top| is_within(path, top) || is_within(top, path));

        self.problems
            .retain(|problem| problem.affected.iter().chain([&problem.path]).any(is_related));
        self.silences.retain(|silence| is_related(&silence.path));
        self
    }

    /// Makes one entry of everything that a daemon cannot write. Programs get separate entries,
    /// because they look for the kinds.
    pub fn with_storage_joined(mut self) -> ProblemList {
        let mut joined: Vec<OpenProblem> = Vec::new();

        for problem in self.problems {
            let is_alike = |other: &&mut OpenProblem| {
                other.kind.is_about_storage() && other.recovering == problem.recovering
            };
            let first = if problem.kind.is_about_storage() {
                joined.iter_mut().find(is_alike)
            } else {
                None
            };
            let Some(first) = first else {
                joined.push(problem);
                continue;
            };

            let prefix = if first.recovering { "Recovering from: " } else { "" };
            first.summary = format!("{prefix}Several kinds of data cannot be written");
            first.cause = format!("{}. Also: {}", first.cause, problem.cause);
            first.since = first.since.min(problem.since);
        }

        self.problems = joined;
        self
    }

    /// Returns whether a problem that is not over has `warning` in its cause.
    pub fn explains(&self, warning: &str) -> bool {
        self.problems.iter().any(|problem| !problem.recovering && problem.cause.contains(warning))
    }

    /// Returns whether a problem or a silence has exactly this path, which need not have a row.
    pub fn mentions(&self, path: &str) -> bool {
        let paths = self.problems.iter().map(|problem| &problem.path);
        !path.is_empty()
            && paths.chain(self.silences.iter().map(|silence| &silence.path)).any(|it| it == path)
    }
}

/// One open problem. Its path and kind identify it. The kind changes with the severity, and at a
/// give-up.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenProblem {
    /// The service, supervisor or failover group. It is empty for a problem of the host.
    pub path: String,
    pub kind: ProblemKind,
    pub severity: Severity,
    /// A headline, such as `shop/db is parked`.
    pub summary: String,
    /// The path of the root cause, such as the service that made a supervisor give up.
    pub root: String,
    /// The root cause, as a sentence.
    pub cause: String,
    /// The typed cause of the state of `root`, if that is a row.
    pub root_cause: Option<Cause>,
    /// The way of the failure from `root` up to `path`, if that supervisor gave up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub escalation: Vec<Level>,
    /// What `root` printed before its last exit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub last_lines: Vec<String>,
    /// The other paths that are down because of this problem.
    pub affected: Vec<String>,
    /// Those of `affected` that are running, but are drained or fail their health checks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub still_running: Vec<String>,
    /// The time of the first sign of trouble, in milliseconds since 1970.
    pub since: u64,
    /// The number of failed runs since then.
    pub failures: u32,
    /// The command that an operator should run next.
    pub next_step: String,
    /// Whether that command is a rollback. Only its own daemon knows this.
    #[serde(skip)]
    pub needs_rollback: bool,
    pub runbook: Option<String>,
    /// Whether the fault is gone, but has not yet stayed away for long enough.
    pub recovering: bool,
    /// The silence that keeps this problem from being announced.
    pub silence: Option<Silence>,
}

impl OpenProblem {
    /// Returns the key by which every list is sorted before it is cut. The problems that need
    /// attention come first, then the silenced ones, and then those that are recovering.
    pub fn rank(&self) -> (bool, bool, Reverse<Severity>) {
        (self.recovering, self.silence.is_some(), Reverse(self.severity))
    }

    /// Returns those of the affected paths that are not running.
    pub fn also_down(&self) -> Vec<String> {
        let running: HashSet<&String> = self.still_running.iter().collect();
        self.affected.iter().filter(|path| !running.contains(path)).cloned().collect()
    }

    /// Returns the problem for a fault that began at `since`. A client uses this where no daemon
    /// keeps a list.
    pub fn of(fault: &RowFault, since: u64) -> OpenProblem {
        OpenProblem {
            path: fault.path.clone(),
            kind: fault.kind.clone(),
            severity: if fault.is_failure { Severity::Critical } else { Severity::Warning },
            summary: summary(fault),
            root: fault.culprit.clone(),
            cause: fault.cause.clone(),
            root_cause: fault.root_cause.clone(),
            affected: fault.affected.clone(),
            still_running: fault.still_running.clone(),
            since,
            next_step: match fault.path.as_str() {
                _ if !fault.next_step.is_empty() => fault.next_step.clone(),
                "" => "woodward events".to_owned(),
                path => format!("woodward why {path}"),
            },
            needs_rollback: fault.needs_rollback,
            ..OpenProblem::default()
        }
    }
}

/// Names the first paths and counts the others, as in `a, b and 3 more`. Returns `None` without
/// paths.
pub fn name_first(paths: &[String], most: usize) -> Option<String> {
    let (named, others) = paths.split_at(paths.len().min(most));

    match others.len() {
        _ if named.is_empty() => None,
        0 => Some(named.join(", ")),
        more => Some(format!("{} and {more} more", named.join(", "))),
    }
}

/// Returns the headline of a fault.
pub fn summary(fault: &RowFault) -> String {
    let what = match &fault.kind {
        kind if fault.path.is_empty() => {
            return kind.event().map_or(kind.name(), |event| event.subject).to_owned();
        }
        _ if matches!(fault.root_cause, Some(Cause::InvalidConfiguration { .. })) => {
            "could not be loaded"
        }
        ProblemKind::Parked => "is parked",
        ProblemKind::TreeEnded => "gave up",
        ProblemKind::CrashLoop if fault.root_cause == Some(Cause::Exited { code: 0 }) => {
            "keeps restarting"
        }
        ProblemKind::JobMissed => "has missed a run",
        ProblemKind::JobSkipped => "overruns its schedule",
        ProblemKind::OutOfMemory => "ran out of memory",
        ProblemKind::LeftDrained => "was left drained",
        ProblemKind::BusyDrainFailed => "cannot be drained",
        ProblemKind::BusyProbeFailed => "has a busy probe that gives no answer",
        ProblemKind::BusyExpired => "was interrupted while busy",
        ProblemKind::BusyOverdue => "makes no progress",
        ProblemKind::Unsupervised => "is not supervised",
        _ if matches!(fault.root_cause, Some(Cause::DeviceMissing { is_mount: true, .. })) => {
            "waits for a mount"
        }
        _ if matches!(fault.root_cause, Some(Cause::DeviceMissing { .. })) => "is missing",
        ProblemKind::Down => "is down",
        ProblemKind::Sick | ProblemKind::CrashLoop
            if matches!(fault.root_cause, Some(Cause::Unhealthy { .. })) =>
        {
            "is unhealthy"
        }
        ProblemKind::CrashLoop => "keeps crashing",
        _ if fault.is_failure => "has failed",
        _ => "is degraded",
    };

    format!("{} {what}", fault.path)
}

/// An operator's request not to announce the problems at or below a path for some time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Silence {
    /// The silenced path. It is empty for a silence of everything, including the problems of the
    /// host.
    pub path: String,
    /// The operator, and the reason that the operator gave.
    pub by: String,
    pub text: Option<String>,
    /// The start and the end, in milliseconds since 1970.
    pub since: u64,
    pub until: u64,
    /// Whether it acknowledges a problem, so that it also ends when that problem is resolved.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub acknowledgement: bool,
}
