//! Finds the child that blocks another child, from the rows of the published view.
//!
//! The daemon uses this to fail a request that can no longer succeed. The command line uses it to say what it
//! is waiting for.

use std::collections::HashMap;

use crate::record::format::parent;
use crate::runtime::view::{Kind, Row, State};

/// The child that has to change before another child can be up.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Blocker<'a> {
    /// The child is starting, stopping or backing off, so waiting can succeed.
    InTransition(&'a Row),
    /// The child is parked or stopped, so waiting is pointless.
    Stuck(&'a Row),
}

/// Rows, indexed by path.
pub(crate) struct RowIndex<'a> {
    by_path: HashMap<&'a str, &'a Row>,
    /// For each supervisor, the child that is most likely to block its siblings.
    busy_child: HashMap<&'a str, &'a Row>,
}

impl<'a> RowIndex<'a> {
    /// Indexes rows that are in start order.
    pub(crate) fn new(rows: impl IntoIterator<Item = &'a Row>) -> RowIndex<'a> {
        let mut index = RowIndex { by_path: HashMap::new(), busy_child: HashMap::new() };
        for row in rows {
            index.by_path.insert(&row.path, row);
            if let Some(above) = parent(&row.path)
                && (is_in_transition(row) || row.state == State::Parked)
            {
                let busy = index.busy_child.entry(above).or_insert(row);
                if !is_in_transition(busy) && is_in_transition(row) {
                    *busy = row;
                }
            }
        }
        index
    }

    /// Returns the row of `path`.
    pub(crate) fn get(&self, path: &str) -> Option<&'a Row> {
        self.by_path.get(path).copied()
    }

    /// Returns the nearest row at or above `path` that is held.
    pub(crate) fn nearest_held(&self, path: &str) -> Option<&'a Row> {
        let paths = std::iter::successors(Some(path), |path| parent(path));
        paths.filter_map(|path| self.get(path)).find(|row| row.held.is_some())
    }

    /// Follows dependencies, siblings and supervisors to the child that blocks `row`. That may be `row`
    /// itself.
    pub(crate) fn find_blocker(&self, mut row: &'a Row) -> Blocker<'a> {
        // The limit only matters for rows that contradict each other.
        for _ in 0..=self.by_path.len() {
            row = match row.state {
                State::Parked => return Blocker::Stuck(row),
                State::Stopped => {
                    // The children of a supervisor that is not running are shown as stopped.
                    let above = std::iter::successors(parent(&row.path), |path| parent(path));
                    let mut above = above.filter_map(|path| self.get(path));
                    match above.find(|above| above.state != State::Stopped) {
                        Some(above) if above.state != State::Up => above,
                        _ => return Blocker::Stuck(row),
                    }
                }
                State::Waiting => match row.waits_for.as_deref().and_then(|path| self.get(path)) {
                    Some(needed) if needed.state == State::Stopped => return Blocker::Stuck(needed),
                    Some(needed) => needed,
                    None => match parent(&row.path).and_then(|above| self.busy_child.get(above)) {
                        Some(sibling) => sibling,
                        None => return Blocker::Stuck(row),
                    },
                },
                State::Starting | State::Stopping => match self.child_in_transition(&row.path) {
                    Some(child) => child,
                    None => break,
                },
                State::Up | State::Done | State::Backoff => break,
            };
        }

        Blocker::InTransition(row)
    }

    /// Returns a child of the supervisor at `path` that is starting, stopping or backing off.
    pub(crate) fn child_in_transition(&self, path: &str) -> Option<&'a Row> {
        self.busy_child.get(path).copied().filter(|row| is_in_transition(row))
    }
}

/// Returns whether the state of `row` will change without an operator.
pub(crate) fn is_in_transition(row: &Row) -> bool {
    matches!(row.state, State::Starting | State::Stopping | State::Backoff)
}

/// Describes the state of a child that is not up: `t/db is parked (exit 1, 4 times in 5s)`.
pub(crate) fn describe(row: &Row) -> String {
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
pub(crate) fn next_change(row: &Row) -> String {
    let (change, detail) = match row.state {
        State::Stopping => ("to stop", None),
        State::Backoff => ("to be restarted", row.reason.as_deref()),
        State::Starting if row.kind == Kind::Oneshot => ("to finish", None),
        _ => ("to become ready", row.waits_for.as_deref()),
    };
    format!("{} {change}{}", row.path, in_parentheses(detail))
}

pub(super) fn in_parentheses(text: Option<&str>) -> String {
    text.map(|text| format!(" ({text})")).unwrap_or_default()
}
