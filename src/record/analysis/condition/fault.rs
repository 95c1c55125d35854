//! The rows that are the cause of a bad condition, as opposed to those that only show its consequences. Alerts report these.

use serde::{Deserialize, Serialize};

use super::{Condition, Verdict, give_up_cause};
use crate::record::format::{is_within, parent};
use crate::record::view::{Row, State};

/// The kind of a fault that consists of frequent restarts.
pub(crate) const CRASH_LOOP: &str = "restart";

/// Something that is wrong with one row, or with the host if the path is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub path: String,
    /// The kind of event that usually starts it.
    pub kind: String,
    /// Whether the row has failed. Otherwise it is degraded.
    pub is_failure: bool,
    /// The explanation, as a sentence.
    pub cause: String,
    /// The service that made a supervisor give up, and otherwise the same as `path`.
    pub culprit: String,
}

impl Fault {
    pub(crate) fn new(path: &str, kind: &str, is_failure: bool, cause: String) -> Fault {
        Fault { path: path.to_owned(), kind: kind.to_owned(), is_failure, cause, culprit: path.to_owned() }
    }

    /// Returns the fault of a row, given its verdict without regard to its children. `restarts_often` is set if that
    /// verdict is about frequent restarts.
    pub(super) fn of(row: &Row, verdict: &Verdict, restarts_often: bool) -> Option<Fault> {
        let is_failure = verdict.condition == Condition::Failed;
        let reason = row.reason.as_deref().unwrap_or_default();
        let kind = match row.state {
            _ if !is_failure && verdict.condition != Condition::Degraded => return None,
            State::Waiting => return None,
            State::Parked => "parked",
            _ if is_failure && row.job_failure().is_some() => "job_failed",
            _ if is_failure && parent(&row.path).is_none() => "tree_ended",
            _ if is_failure => "ended",
            _ if row.job_miss().is_some() => "job_missed",
            _ if row.schedule().is_some() => "job_skipped",
            State::Up | State::Starting if !restarts_often => "sick",
            // The restarts are due to a sibling or a dependency.
            _ if reason.starts_with("restarted with ") || reason.starts_with("exited when ") => return None,
            _ => CRASH_LOOP,
        };
        let mut fault = Fault::new(&row.path, kind, is_failure, verdict.reason.to_string());
        let blamed = give_up_cause(row).and_then(|cause| cause.split_once(": "));
        if let Some((culprit, _)) = blamed.filter(|(path, _)| is_within(path, &row.path)) {
            culprit.clone_into(&mut fault.culprit);
        }
        Some(fault)
    }
}
