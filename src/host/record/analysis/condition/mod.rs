//! Computes the condition of every service and supervisor: the one verdict that all commands, pages
//! and metrics display.
//!
//! [`Conditions::compute`] is a pure function of the rows of whole trees and the time. The daemon
//! applies it when it answers a request, because health results change without a new view being
//! published. A client applies it to rows that were rebuilt from the history.

// The small build only serves conditions. It has no command that displays them.
#![cfg_attr(not(feature = "full"), allow(dead_code, unused_imports))]

mod excuses;
mod fault;
#[cfg(test)]
mod fault_tests;
mod flat_row;
mod kind;
mod report;
mod roots;
mod rules;
mod siblings;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::record::state::{Cause, ChildState, Moment, RootCause};
use crate::record::view::{Kind, State};
pub use fault::{CRITICAL_AFTER, Certainty, PROBLEM_AFTER, RowFault};
pub use kind::ProblemKind;
pub use report::{Encoding, ExternalStatus, Externals, Report, Status, json_array};
pub use roots::Roots;
use rules::Forest;
pub use rules::{Input, inputs};

/// Whether a service or supervisor is doing its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// The child is running, or has completed.
    Healthy,
    /// The child is coming up without the help of an operator.
    Starting,
    /// The child fails health checks, cannot be checked or restarts often, or one of its
    /// descendants is down.
    Degraded,
    /// The child is down because of a failure, and its supervisor does not restart it.
    Failed,
    /// The child is down on purpose.
    Stopped,
    /// The daemon does not answer, or reports a condition that this release does not know.
    #[serde(other)]
    Unknown,
}

impl Condition {
    /// Returns whether something in this condition is down until an operator acts.
    pub fn stays_down(self) -> bool {
        matches!(self, Condition::Failed | Condition::Stopped)
    }

    /// Returns the name that is used in JSON, in metrics and on the screen.
    pub fn name(self) -> &'static str {
        match self {
            Condition::Healthy => "healthy",
            Condition::Starting => "starting",
            Condition::Degraded => "degraded",
            Condition::Failed => "failed",
            Condition::Stopped => "stopped",
            Condition::Unknown => "unknown",
        }
    }

    /// Returns a rank for choosing the row that an operator should look at first. Higher is more
    /// urgent.
    pub fn urgency(self) -> u8 {
        match self {
            Condition::Healthy => 0,
            Condition::Starting => 1,
            Condition::Stopped => 2,
            Condition::Degraded => 3,
            Condition::Unknown => 4,
            Condition::Failed => 5,
        }
    }
}

/// The number of services that are up or have completed, out of those that are supposed to run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    pub up: usize,
    pub total: usize,
}

impl Count {
    /// Returns what one row adds to a count. Supervisors and services that wait for a manual start
    /// add nothing. A job whose last run has failed is not up, although it waits for the next
    /// one.
    pub fn for_row(row: &ChildState) -> Count {
        let count = Count::for_state(row.kind, row.state, row.manual);
        if row.job_failure().is_some() { Count { up: 0, ..count } } else { count }
    }

    /// Like [`Count::for_row`], for a child that is not a job.
    pub fn for_state(kind: Kind, state: State, manual: bool) -> Count {
        let counts = kind != Kind::Supervisor && !manual;
        Count {
            up: usize::from(counts && matches!(state, State::Up | State::Done)),
            total: counts.into(),
        }
    }

    /// Counts the services among `rows`.
    pub fn for_rows<'a>(rows: impl IntoIterator<Item = &'a ChildState>) -> Count {
        rows.into_iter().map(Count::for_row).sum()
    }
}

impl std::ops::AddAssign for Count {
    fn add_assign(&mut self, other: Count) {
        self.up += other.up;
        self.total += other.total;
    }
}

impl std::iter::Sum for Count {
    fn sum<I: Iterator<Item = Count>>(counts: I) -> Count {
        let mut sum = Count::default();
        for count in counts {
            sum += count;
        }
        sum
    }
}

impl std::fmt::Display for Count {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} up", self.up, self.total)
    }
}

/// The condition of one row, with its explanation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RowCondition {
    pub condition: Condition,
    /// One sentence. It contains no durations, so it only changes when something happens.
    #[serde(rename = "condition_reason")]
    pub reason: Cow<'static, str>,
    /// The count of the services below a supervisor. It is `None` for a service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<Count>,
    /// The root cause of any condition but a healthy one. [`Status`] writes it.
    #[serde(skip)]
    pub root: Option<Box<RootCause>>,
}

impl RowCondition {
    pub fn new(condition: Condition, reason: impl Into<Cow<'static, str>>) -> RowCondition {
        RowCondition { condition, reason: reason.into(), services: None, root: None }
    }

    /// Returns whether the child at `path`, which this verdict is about, does no work under a hold.
    pub fn is_held(&self, path: &str) -> bool {
        self.root
            .as_ref()
            .is_some_and(|root| root.path == path && matches!(root.cause, Some(Cause::Held { .. })))
    }

    /// Returns the verdict for a row whose daemon does not answer.
    pub fn unknown() -> RowCondition {
        RowCondition::new(Condition::Unknown, "Its daemon does not answer.")
    }
}

static RUNNING: RowCondition = RowCondition {
    condition: Condition::Healthy,
    reason: Cow::Borrowed("It is running."),
    services: None,
    root: None,
};
static COMPLETED: RowCondition = RowCondition {
    condition: Condition::Healthy,
    reason: Cow::Borrowed("It has completed."),
    services: None,
    root: None,
};

/// Returns the verdict for a service about which there is nothing to report.
fn plain_verdict(state: State) -> &'static RowCondition {
    if state == State::Done { &COMPLETED } else { &RUNNING }
}

/// The verdicts for a set of rows. Healthy services take no memory here, since there may be ten
/// thousand of them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Conditions(HashMap<String, RowCondition>);

impl Conditions {
    /// Computes the verdicts. Each supervisor must precede its children.
    pub fn compute<'a>(
        rows: impl IntoIterator<Item = Cow<'a, ChildState>>,
        now: Moment,
    ) -> Conditions {
        Conditions(Forest::new(rows, now).into_verdicts())
    }

    /// Like [`Conditions::compute`], and also returns the faults that cause the bad conditions.
    pub fn with_faults<'a>(
        rows: impl IntoIterator<Item = Cow<'a, ChildState>>,
        now: Moment,
    ) -> (Conditions, Vec<RowFault>) {
        let forest = Forest::new(rows, now);
        let faults = forest.faults(&fault::SPECIFIC_RULES);

        (Conditions(forest.into_verdicts()), faults)
    }

    /// Returns the verdict at `path`. Returns `None` for a healthy service and for a path that does
    /// not exist.
    pub fn at(&self, path: &str) -> Option<&RowCondition> {
        self.0.get(path)
    }

    /// Returns the verdict for one of the rows that these conditions were computed from.
    pub fn get(&self, row: &ChildState) -> &RowCondition {
        self.0.get(&row.path).unwrap_or(plain_verdict(row.state))
    }
}
