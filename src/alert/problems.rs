//! The problems that a message reports, for receivers such as Alertmanager that keep a state for each problem.

use serde::{Deserialize, Serialize};

/// How urgent a message is. The names are the usual values of Alertmanager's `severity` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Severity {
    /// No action is needed.
    Info,
    /// An operator should have a look, but nothing is known to be down.
    Warning,
    /// Something stays down until an operator acts.
    Critical,
}

impl Severity {
    pub(super) fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// What is known about the end of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Course {
    /// It is a single event that has no end.
    Once,
    /// It lasts, and reminders follow until it is over.
    Lasting,
    /// It lasts, but no reminder may follow, for example because the daemon exits.
    Unattended,
    Over,
}

/// One problem. Its kind and path identify it on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The kind of the event that started it.
    pub kind: String,
    /// The service, tree or failover group. It is empty for a problem of the whole host.
    pub path: String,
    pub summary: String,
    /// The time of that event, in milliseconds since 1970.
    pub since: u64,
    pub severity: Severity,
    pub course: Course,
}
