//! Tracks which problems still last, for receivers such as Alertmanager that keep a state for each problem.

use std::collections::BTreeMap;

use crate::record::kinds::FactKind;

/// How urgent a message is. The names are the usual values of Alertmanager's `severity` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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

/// The problems of a host that have started and are not known to be over.
#[derive(Default)]
pub(super) struct OpenProblems {
    /// The problems by kind and path.
    open: BTreeMap<(String, String), Problem>,
}

impl OpenProblems {
    /// Notes an event that needs action, and returns its problem.
    pub(super) fn begin(&mut self, kind: &FactKind, path: &str, summary: &str, since: u64) -> Problem {
        let (course, severity) = match kind {
            FactKind::TreeEnded => (Course::Unattended, Severity::Critical),
            FactKind::Parked | FactKind::Ended | FactKind::JobFailed => (Course::Lasting, Severity::Critical),
            FactKind::HistoryLost | FactKind::JournalLost | FactKind::NotKept => {
                (Course::Lasting, Severity::Warning)
            }
            _ => (Course::Once, Severity::Warning),
        };
        let (kind, path, summary) = (kind.name().to_owned(), path.to_owned(), summary.to_owned());
        let problem = Problem { kind, path, summary, since, severity, course };
        if course != Course::Once {
            self.open.insert((problem.kind.clone(), problem.path.clone()), problem.clone());
        }
        problem
    }

    /// Removes the problems for which `is_over` is true, and returns them.
    pub(super) fn end(&mut self, is_over: impl Fn(&Problem) -> bool) -> Vec<Problem> {
        let (over, open) = std::mem::take(&mut self.open).into_iter().partition(|(_, open)| is_over(open));
        self.open = open;
        let over: BTreeMap<_, _> = over;
        over.into_values().map(|problem| Problem { course: Course::Over, ..problem }).collect()
    }

    /// Removes the problems of one service or tree, and returns them.
    pub(super) fn end_at(&mut self, path: &str) -> Vec<Problem> {
        let kinds = [FactKind::TreeEnded, FactKind::Parked, FactKind::Ended, FactKind::JobFailed];
        let over =
            kinds.iter().filter_map(|kind| self.open.remove(&(kind.name().to_owned(), path.to_owned())));
        over.map(|problem| Problem { course: Course::Over, ..problem }).collect()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Problem> {
        self.open.values()
    }
}
