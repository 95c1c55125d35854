//! The contents of `history.rows`: the state of every child when the history last lost events.

use serde::{Deserialize, Serialize};

use super::{Cause, ChildState, Wanted};

/// The children of all trees of a daemon at one moment, in the order of `status`.
#[derive(Serialize, Deserialize)]
pub struct LastRows {
    /// The moment, in milliseconds since the Unix epoch.
    pub at: u64,
    pub children: Vec<LastRow>,
}

/// As much of a child's record as its events would give.
#[derive(Serialize, Deserialize)]
pub struct LastRow {
    pub row: ChildState,
    pub cause: Option<Cause>,
    pub wanted: Wanted,
}

impl LastRows {
    /// Returns whether the rows describe a history whose first event is at `begin`. Rows that
    /// precede all events are outdated, because an older release has rotated the history since.
    pub fn is_current(&self, begin: u64) -> bool {
        begin <= self.at
    }
}
