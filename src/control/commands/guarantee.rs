//! What a successful request guarantees, checked against the published view. `docs/reference/exit-codes.md`
//! has the list.
//!
//! The engine replies as OTP does: a supervisor has started even if one of its children is parked, and the
//! reply to a restart does not cover the siblings that restart with the child. An operator expects more.

use std::collections::{HashMap, HashSet};
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use woodward_engine::trial::MIN_UPTIME;

use super::super::message::Problem;
use super::super::siblings::{is_tried_on_start, min_uptimes};
use super::super::waiting::{Blocker, RowIndex, describe, is_in_transition};
use crate::plan::Plan;
use crate::record::fact::FactLine;
use crate::record::format::{is_within, parent};
use crate::record::kinds::FactKind;
use crate::runtime::view::{Kind, Row, State, View};
use crate::util::report::Code;

/// The children that have to come up for a `start` or `restart` to succeed.
pub(super) struct StartGuarantee {
    verb: &'static str,
    path: String,
    /// The requested path and the siblings that restart with it.
    roots: HashSet<String>,
    /// Children that a restart leaves down, because they were stopped or parked before it.
    exempt: HashSet<String>,
    /// The children that became ready during the request, and when. A later crash that is restarted does not fail the request.
    became_ready: HashMap<String, Instant>,
    /// The requested child became ready, and was then parked or had to wait for a dependency.
    went_down: bool,
    /// A service with a `min_uptime` has started only when it has been ready for that long.
    min_uptimes: HashMap<String, Duration>,
    plan: Option<Arc<Plan>>,
}

/// Whether a [`StartGuarantee`] has been met.
#[derive(Debug, PartialEq)]
pub(super) enum Progress {
    Met,
    Pending,
    Failed(Problem),
}

impl StartGuarantee {
    /// Records what `verb` guarantees for `path` and `siblings`. `view` is the view before the request.
    pub(super) fn new(
        verb: &'static str,
        path: &str,
        siblings: &[String],
        view: &View,
        plan: Option<Arc<Plan>>,
    ) -> StartGuarantee {
        let roots: HashSet<String> = siblings.iter().cloned().chain([path.to_owned()]).collect();
        let is_down = |row: &Row| matches!(row.state, State::Stopped | State::Parked);
        let restarts = verb == "restart" && view.row(path).is_some_and(|row| !is_down(row));
        let exempt = view.rows().filter(|row| match is_within(&row.path, path) {
            true => restarts && row.state == State::Stopped,
            false => (is_down(row) || row.held.is_some()) && is_below_any(&row.path, &roots),
        });
        let exempt = exempt.map(|row| row.path.clone()).collect();
        StartGuarantee {
            verb,
            path: path.to_owned(),
            roots,
            exempt,
            became_ready: HashMap::new(),
            went_down: false,
            min_uptimes: min_uptimes(plan.as_deref()),
            plan,
        }
    }

    /// Takes note of an event about one of the children.
    pub(super) fn record(&mut self, fact: &FactLine) {
        if fact.is(FactKind::Ready) {
            self.became_ready.insert(fact.path.clone(), Instant::now());
        } else if fact.is(FactKind::Parked)
            || fact.blames_dependency()
            || fact.is(FactKind::StartFailed) && self.min_uptimes.contains_key(&fact.path)
        {
            self.went_down |= self.became_ready.remove(&fact.path).is_some() && fact.path == self.path;
        }
    }

    /// Returns whether an exit of this service would still make its start a failure.
    fn is_too_young(&self, row: &Row, now: Instant) -> bool {
        let Some(uptime) = self.became_ready.get(&row.path).map(|&at| now.saturating_duration_since(at))
        else {
            return false;
        };
        row.state == State::Up
            && row.kind != Kind::Supervisor
            && (self.min_uptimes.get(&row.path).is_some_and(|least| uptime <= *least)
                || uptime <= MIN_UPTIME && is_tried_on_start(self.plan.as_deref(), &row.path))
    }

    /// Returns why the engine cannot answer: a requested child waits for a dependency that is stopped or parked.
    pub(super) fn blocked(&self, view: &View) -> Option<Problem> {
        let waits = |row: &&Row| {
            row.state == State::Waiting && row.waits_for.is_some() && is_within(&row.path, &self.path)
        };
        let mut waiting = view.rows().filter(waits).peekable();
        waiting.peek()?;
        let rows = RowIndex::new(view.rows());
        waiting.find_map(|row| match rows.find_blocker(row) {
            Blocker::Stuck(cause) => Some(self.failure(row, cause, &rows)),
            Blocker::InTransition(_) => None,
        })
    }

    /// Checks the guarantee after the engine has reported success. `view` is no older than `now`.
    pub(super) fn progress(&self, view: &View, now: Instant) -> Progress {
        let is_missing = |row: &&Row| {
            // The engine's answer covers the start of the requested child itself.
            (row.path != self.path || self.went_down)
                && !row.is_as_planned()
                && is_below_any(&row.path, &self.roots)
                && !is_below_any(&row.path, &self.exempt)
                && (row.kind == Kind::Supervisor || !self.became_ready.contains_key(&row.path))
        };
        let mut missing = view.rows().filter(is_missing).peekable();
        let is_early = view.rows().any(|row| self.is_too_young(row, now));
        let mut progress = if is_early { Progress::Pending } else { Progress::Met };
        if missing.peek().is_none() {
            return progress;
        }
        let rows = RowIndex::new(view.rows());
        for row in missing.filter(|row| !has_finished(row, &rows)) {
            match rows.find_blocker(row) {
                Blocker::InTransition(cause) if cause.state != State::Backoff => progress = Progress::Pending,
                Blocker::InTransition(cause) | Blocker::Stuck(cause) => {
                    return Progress::Failed(self.failure(row, cause, &rows));
                }
            }
        }
        progress
    }

    /// Explains why the engine refused to restart a running child; `None` if the view does not show it.
    pub(super) fn refusal(&self, view: &View) -> Option<Problem> {
        let rows = RowIndex::new(view.rows());
        let row = rows.get(&self.path).filter(|row| matches!(row.state, State::Up | State::Starting))?;
        let cause = stuck_dependency(row, &rows)?;
        let why = format!("it could not start again, because its dependency {}", describe(cause));
        let problem = Problem::with_code(Code::Failed, format!("cannot {} {}: {why}", self.verb, self.path));
        Some(problem.hint(format!("woodward start {}", cause.path)))
    }

    /// Refuses to run a job whose dependency is stopped or parked. The engine would queue the run, which would then
    /// start at some later time although the request has failed.
    pub(super) fn job_refusal(&self, view: &View) -> Option<Problem> {
        let rows = RowIndex::new(view.rows());
        let row = rows.get(&self.path).filter(|row| matches!(row.state, State::Done | State::Stopped))?;
        rows.get(parent(&self.path)?).filter(|above| matches!(above.state, State::Up | State::Starting))?;
        let cause = stuck_dependency(row, &rows)?;
        let message = format!("cannot {} {}: its dependency {}", self.verb, self.path, describe(cause));
        Some(Problem::with_code(Code::Failed, message).hint(format!("woodward start {}", cause.path)))
    }

    /// Reports that `row` is not up because of `cause`.
    fn failure(&self, row: &Row, cause: &Row, rows: &RowIndex<'_>) -> Problem {
        let why = match &row.path {
            path if *path == cause.path || row.state != State::Waiting => describe(cause),
            path if *path == self.path => format!("its dependency {}", describe(cause)),
            path => format!("{path} is waiting, because {}", describe(cause)),
        };
        let hint = match nearest_held(&cause.path, rows) {
            _ if is_in_transition(cause) || cause.state == State::Waiting => {
                format!("woodward why {}", cause.path)
            }
            _ if cause.state == State::Parked => {
                format!("find the cause with woodward why {0}, then run woodward start {0}", cause.path)
            }
            Some(held) if row.state == State::Stopped => format!("woodward release {}", held.path),
            _ => format!("woodward start {}", cause.path),
        };
        Problem::with_code(Code::Failed, format!("cannot {} {}: {why}", self.verb, self.path)).hint(hint)
    }
}

/// Returns a direct or indirect dependency of `row` that will not come up without an operator.
fn stuck_dependency<'a>(row: &Row, rows: &RowIndex<'a>) -> Option<&'a Row> {
    let above = parent(&row.path)?;
    let mut needed = row.after.iter().filter_map(|id| rows.get(&format!("{above}/{id}")));
    needed.find_map(|needed| match (needed.state, rows.find_blocker(needed)) {
        (State::Stopped, _) => Some(needed),
        (_, Blocker::Stuck(cause)) => Some(cause),
        (_, Blocker::InTransition(_)) => None,
    })
}

/// Returns the nearest row at or above `path` that is held.
pub(super) fn nearest_held<'a>(path: &str, rows: &RowIndex<'a>) -> Option<&'a Row> {
    successors(Some(path), |path| parent(path))
        .filter_map(|path| rows.get(path))
        .find(|row| row.held.is_some())
}

/// Returns whether a transient service has exited successfully by itself, which is not a failure.
fn has_finished(row: &Row, rows: &RowIndex<'_>) -> bool {
    let supervisor = parent(&row.path).and_then(|above| rows.get(above));
    row.state == State::Stopped
        && row.reason.as_deref() == Some("exit 0")
        && supervisor.is_some_and(|above| above.state == State::Up)
        && nearest_held(&row.path, rows).is_none()
}

/// Returns whether `path` is one of `roots` or is below one of them.
pub(super) fn is_below_any(path: &str, roots: &HashSet<String>) -> bool {
    successors(Some(path), |path| parent(path)).any(|path| roots.contains(path))
}
