//! Continues the timelines of the children whose last event has been rotated out of the history.
//! Their state comes from the rows that the daemon stores at each rotation.

use std::collections::{HashMap, HashSet};
use std::iter::successors;
use std::sync::Arc;

use woodward_model::plan::ChildPath;

use super::{Cause, Condition, TimelineBuilder, Track, new_cause};
use crate::record::state::last_rows::{LastRow, LastRows};
use crate::record::state::{self, Wanted};
use crate::record::view::{Kind, State};

/// The stored rows, in the terms of a timeline and in the order of `status`.
#[derive(Default)]
pub(crate) struct StoredStates(Vec<Stored>);

#[derive(Clone, PartialEq)]
pub(in crate::record::analysis::availability) struct Stored {
    path: String,
    /// When the child entered its state.
    since: u64,
    condition: Condition,
    cause: Arc<Cause>,
    generation: u64,
    kind: Kind,
    wanted: Wanted,
    hold: Option<Arc<Cause>>,
    has_saved_stop: bool,
}

impl StoredStates {
    /// Converts the rows that are stored beside a history whose first event is at `begin`.
    pub(crate) fn new(rows: Option<&LastRows>, begin: u64) -> StoredStates {
        let Some(rows) = rows.filter(|rows| rows.is_current(begin)) else {
            return StoredStates::default();
        };
        let by_path: HashMap<&str, &LastRow> =
            rows.children.iter().map(|child| (child.row.path.as_str(), child)).collect();

        StoredStates(
            rows.children.iter().filter_map(|child| Stored::new(child, &by_path)).collect(),
        )
    }

    /// Returns the children that have been in their state since before `begin`.
    pub(in crate::record::analysis::availability) fn quiet_at(&self, begin: u64) -> Vec<Stored> {
        self.0.iter().filter(|child| child.since < begin).cloned().collect()
    }
}

impl Stored {
    /// Returns `None` for a child that has no timeline, because it has never been meant to run.
    fn new(child: &LastRow, rows: &HashMap<&str, &LastRow>) -> Option<Stored> {
        let row = &child.row;
        let has_saved_stop = matches!(child.cause, Some(state::Cause::Stopped { saved: true, .. }));
        if row.generation == 0 && child.wanted != Wanted::Running && !has_saved_stop {
            return None;
        }

        let (condition, cause) = condition_of(child, rows);
        Some(Stored {
            path: row.path.clone(),
            since: row.since?.0,
            condition,
            cause,
            generation: row.generation,
            kind: row.kind,
            wanted: child.wanted,
            hold: hold_of(child),
            has_saved_stop,
        })
    }
}

fn hold_of(child: &LastRow) -> Option<Arc<Cause>> {
    child.row.held.as_ref().map(|held| new_cause(&child.row.path, &format!("held by {}", held.by)))
}

/// Returns whether a child is up. If it is not, its root cause decides whether that is planned.
fn condition_of(child: &LastRow, rows: &HashMap<&str, &LastRow>) -> (Condition, Arc<Cause>) {
    let has_failed_run =
        child.wanted == Wanted::Idle && child.cause.as_ref().is_some_and(state::Cause::is_failure);
    let has_finished = child.row.state == State::Stopped
        && child.wanted == Wanted::Completed
        && child.row.kind != Kind::Oneshot;
    let is_working = matches!(child.row.state, State::Up | State::Done) && !has_failed_run;
    if is_working || has_finished {
        return (Condition::Up, new_cause("", ""));
    }

    // The limit ends a chain of causes that is circular.
    let chain =
        successors(Some(child), |child| rows.get(awaited_path(child)?).copied()).take(rows.len());
    let root = chain.last().unwrap_or(child);
    let path = root.row.path.as_str();

    let mut with_supervisors =
        ChildPath::new(path).with_ancestors().filter_map(|path| rows.get(path).copied());
    let decision = with_supervisors.find_map(|child| match &child.cause {
        Some(cause) if child.wanted == Wanted::Down => {
            Some(new_cause(&child.row.path, &cause.to_string()))
        }
        _ => hold_of(child),
    });

    match (decision, &root.cause) {
        (Some(decision), _) => (Condition::Planned, decision),
        (None, Some(cause @ state::Cause::ExternalStopped)) => {
            (Condition::Planned, new_cause(path, &cause.to_string()))
        }
        (None, Some(cause)) => (Condition::Down, new_cause(path, &cause.innermost().to_string())),
        (None, None) => (Condition::Down, new_cause(path, "did not come up")),
    }
}

/// Returns the child that keeps this child down, if its cause names one.
fn awaited_path(child: &LastRow) -> Option<&str> {
    match child.cause.as_ref()? {
        state::Cause::WaitingFor { path }
        | state::Cause::DependencyDown { path }
        | state::Cause::RestartedWith { path }
        | state::Cause::StoppedWith { path } => Some(path),
        _ => None,
    }
}

impl TimelineBuilder {
    /// Gives the `quiet` children their stored state from the time `at` on.
    pub(in crate::record::analysis::availability) fn resume(&mut self, quiet: &[Stored], at: u64) {
        for child in quiet {
            self.resume_child(child, at);
        }
    }

    fn resume_child(&mut self, child: &Stored, at: u64) {
        let path = &child.path;
        let track = self.tracks.entry(path.clone()).or_insert_with(|| {
            self.order.push(path.clone());
            Track::new(at, Condition::Absent, self.no_cause.clone())
        });

        track.set(at, child.condition, child.cause.clone());
        track.generation = child.generation;
        track.supervisor = child.kind == Kind::Supervisor;
        track.done = child.condition == Condition::Up
            && matches!(child.wanted, Wanted::Completed | Wanted::Idle);
        track.has_finished = track.done;

        if child.kind == Kind::Oneshot && child.wanted == Wanted::Idle {
            self.jobs.insert(path.clone());
        }
        if child.has_saved_stop {
            self.saved_stops.insert(path.clone());
        }
        if let Some(hold) = &child.hold {
            self.held.insert(path.clone(), hold.clone());
        }
        self.follow(path);
    }

    /// Adds the stored children that no event has mentioned, and restores the order of the tree,
    /// which the first events no longer show.
    pub(super) fn complete_from(&mut self, stored: &StoredStates) {
        for child in &stored.0 {
            if !self.tracks.contains_key(&child.path) {
                self.resume_child(child, child.since.max(self.begin));
            }
        }

        let stored_paths: HashSet<&String> = stored.0.iter().map(|child| &child.path).collect();
        self.order.retain(|path| !stored_paths.contains(path));
        self.order.splice(..0, stored.0.iter().map(|child| child.path.clone()));
    }
}
