//! Checks the published view against the forecast of an apply. This defines what exit code 0 of `apply`
//! guarantees.

use std::collections::HashSet;

use woodward_engine::trial::MIN_UPTIME;

use crate::os::clock;
use crate::plan::Plan;
use crate::record::format::from_rfc3339;
use crate::runtime::apply::{Forecast, What};
use crate::runtime::view::{Kind, Row, State, View};
use crate::runtime::waiting::{Blocker, RowIndex, describe, next_change};

/// The progress of an apply.
pub(super) enum Progress {
    /// Everything that the apply starts is up.
    Done,
    /// The apply is not finished. The text completes the phrase "waiting for".
    Waiting(String),
    /// Waiting is pointless. `path` and `generation` identify the process whose output explains why. `why` describes the
    /// present state, and `history` is still true after a rollback.
    Failed { why: String, history: String, path: String, generation: u64 },
    /// The tree had given up before the apply, and the apply does not start it.
    TreeDown(String),
}

/// A path that has to come up.
struct ExpectedStart {
    path: String,
    /// The generation that has to be replaced, or 0.
    replaces: u64,
}

/// What an apply has to achieve.
pub(super) struct ApplyExpectations<'a> {
    /// The root, unless a cluster decides whether it runs here.
    root: Option<&'a str>,
    /// The paths that start or restart.
    starting: Vec<ExpectedStart>,
    /// The highest generation before the apply. Higher ones were started by it.
    last_generation: u64,
}

impl<'a> ApplyExpectations<'a> {
    pub(super) fn new(
        forecast: &'a Forecast,
        plan: Option<&Plan>,
        last_generation: u64,
    ) -> ApplyExpectations<'a> {
        let starting = forecast.paths.iter().filter(|path| matches!(path.what, What::Restart | What::Start));
        let starting =
            starting.map(|path| ExpectedStart { path: path.path.clone(), replaces: path.generation });
        let root = plan.is_some_and(|plan| plan.failover.is_none()).then_some(&*forecast.tree);
        ApplyExpectations { root, starting: starting.collect(), last_generation }
    }

    /// Also expects these paths, which an earlier apply has started. Returns whether any of them was not expected yet.
    pub(super) fn add(&mut self, mut paths: Vec<String>) -> bool {
        let known: HashSet<&str> = self.starting.iter().map(|start| &*start.path).collect();
        paths.retain(|path| !known.contains(&**path));
        let is_more = !paths.is_empty();
        self.starting.extend(paths.into_iter().map(|path| ExpectedStart { path, replaces: 0 }));
        is_more
    }

    /// Evaluates the progress of the apply. `is_carried_out` is whether the engine has issued every stop and
    /// start that it can.
    pub(super) fn progress(&self, view: &View, is_carried_out: bool) -> Progress {
        let rows = RowIndex::new(view.rows());
        let (mut waiting, mut blocked) = (None, None);
        for expected in &self.starting {
            // A temporary child that has finished has no row.
            let Some(row) = rows.get(&expected.path) else { continue };
            let is_service = row.kind != Kind::Supervisor;
            let is_new = row.generation > self.last_generation;
            match (row.state, rows.find_blocker(row)) {
                (State::Parked | State::Backoff, _) if is_new || is_carried_out => {
                    return self.failed(row, row);
                }
                (State::Up, _) if is_service && row.generation == expected.replaces => {
                    blocked = blocked.or(Some((row, row)));
                }
                (State::Up, _) if is_service && is_too_young(row) => {
                    waiting = waiting.or_else(|| Some(format!("{} to stay up", row.path)));
                }
                (State::Up | State::Done, _) => {}
                (State::Stopped, _)
                    if is_new && row.exit.as_deref() == Some("exit 0") && !is_stopped_by_hand(row) => {}
                (_, Blocker::InTransition(cause)) if cause.state != State::Backoff => {
                    waiting = waiting.or_else(|| Some(next_change(cause)));
                }
                (_, Blocker::InTransition(cause) | Blocker::Stuck(cause)) => {
                    blocked =
                        blocked.filter(|(row, cause): &(&Row, &Row)| row != cause).or(Some((row, cause)));
                }
            }
        }
        match (waiting, blocked, self.root.and_then(|root| rows.get(root))) {
            (Some(what), ..) => Progress::Waiting(what),
            _ if !is_carried_out => {
                let busy = view.rows().find(|row| {
                    row.strategy.is_none() && matches!(row.state, State::Starting | State::Stopping)
                });
                let delay =
                    || view.rows().find_map(|row| Some(format!("{}, which is {}", row.path, row.delay()?)));
                Progress::Waiting(
                    busy.map(next_change).or_else(delay).unwrap_or_else(|| "the apply to finish".to_owned()),
                )
            }
            (_, Some((row, cause)), _) => self.failed(row, cause),
            (_, _, Some(root))
                if matches!(root.state, State::Parked | State::Stopped) && !is_stopped_by_hand(root) =>
            {
                Progress::TreeDown(describe(root))
            }
            _ => Progress::Done,
        }
    }

    fn failed(&self, row: &Row, cause: &Row) -> Progress {
        let why = match row.state {
            State::Up => format!("{} still runs the previous configuration", row.path),
            _ if row.path == cause.path => describe(row),
            _ => format!("{} cannot start because {}", row.path, describe(cause)),
        };
        let history = match (cause.state, &cause.reason) {
            (State::Parked | State::Backoff, Some(reason)) => format!("{} failed ({reason})", cause.path),
            (State::Up, _) => format!("{} was not restarted", row.path),
            _ => format!("{} did not start because {}", row.path, describe(cause)),
        };
        Progress::Failed { why, history, path: cause.path.clone(), generation: cause.generation }
    }
}

pub(super) fn is_stopped_by_hand(row: &Row) -> bool {
    row.reason.as_deref().is_some_and(|reason| reason.starts_with("stopped by"))
}

/// Returns whether an exit of this service would still count as a failed start.
fn is_too_young(row: &Row) -> bool {
    let uptime = from_rfc3339(&row.since).map(|since| clock::wall().abs_diff(since));
    uptime.is_some_and(|uptime| u128::from(uptime) <= MIN_UPTIME.as_millis())
}
