//! Describes a child that a request is waiting for, or that has made it fail.

use woodward_host::record::state::ChildState;
use woodward_host::record::view::{Kind, State};

/// Returns whether the state of `row` will change without an operator.
pub fn is_in_transition(row: &ChildState) -> bool {
    matches!(row.state, State::Starting | State::Stopping | State::Backoff)
}

/// Describes the state of a child that is not up: `t/db is parked (exit 1, 4 times in 5s)`.
pub fn describe(row: &ChildState) -> String {
    let state = match row.state {
        State::Waiting => "is still waiting to start",
        State::Starting => "is still starting",
        State::Up => "is up",
        State::Backoff => "has failed and will be retried",
        State::Stopping => "is stopping",
        State::Stopped => "is stopped",
        State::Done => "is done",
        State::Parked => "is parked",
    };
    format!("{} {state}{}", row.path, in_parentheses(row.reason.as_deref()))
}

/// Describes the next change of a child in transition, to follow the words "waiting for".
pub fn next_change(row: &ChildState) -> String {
    let (change, detail) = match row.state {
        // A job has its schedule in `waits_for`.
        State::Stopping if row.kind == Kind::Oneshot => ("to stop", None),
        State::Stopping => ("to stop", row.waits_for.as_deref()),
        State::Backoff => ("to be restarted", row.reason.as_deref()),
        State::Starting if row.kind == Kind::Oneshot => ("to finish", None),
        _ => ("to become ready", row.waits_for.as_deref()),
    };
    format!("{} {change}{}", row.path, in_parentheses(detail))
}

pub(crate) fn in_parentheses(text: Option<&str>) -> String {
    text.map(|text| format!(" ({text})")).unwrap_or_default()
}
