//! Reads from the events how a failure has climbed the tree, and what the service that caused it
//! printed last.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_model::plan::ChildPath;
use woodward_model::util::values::pluralize;

use super::condition::ProblemKind;
use super::problems::{OpenProblem, ProblemList};
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::typed::EventData;
use crate::record::format::{is_within, leaf, parent, span};
use crate::record::state::ChildState;

/// The number of a path's latest events among which its last exit is looked for.
pub const LATEST_EVENTS: usize = 24;
/// The list is polled, and can have thousands of problems. Only this many get details.
const MAX_DETAILED: usize = 20;
const MAX_LINES: usize = 3;

/// A supervisor that gave up, or a service whose own restart limit made it do so.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Level {
    pub(crate) path: String,
    /// The limit that was used up here, if that is known. A supervisor also gives up when its
    /// start fails.
    pub(crate) limit: Option<UsedLimit>,
}

/// A limit of `intensity` restarts in `period` seconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct UsedLimit {
    pub intensity: u32,
    pub period: u32,
}

impl Display for Level {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let name = leaf(&self.path);
        match self.limit {
            None => write!(f, "{name} gave up"),
            Some(UsedLimit { intensity: 0, .. }) => write!(f, "{name} allowed no restart"),
            Some(UsedLimit { intensity, period }) => {
                let period = span(Duration::from_secs(period.into()));
                write!(f, "{name} used up {} in {period}", pluralize(intensity as usize, "restart"))
            }
        }
    }
}

impl ProblemList {
    /// Adds the escalation and the last lines to the worst problems. `rows` returns at least the
    /// records at and below a path, and `events` the latest events of exactly one path, oldest
    /// first.
    pub fn add_details(
        &mut self,
        rows: &dyn Fn(&str) -> Vec<ChildState>,
        events: &dyn Fn(&str) -> Vec<FactLine>,
    ) {
        use ProblemKind::{CrashLoop, Down, Ended, JobFailed, Parked, TreeEnded};

        let failures = self.problems.iter_mut().filter(|problem| {
            let has_exited = match problem.kind {
                Parked | TreeEnded | Ended | CrashLoop | JobFailed => true,
                Down => problem.failures > 0,
                _ => false,
            };
            has_exited && !problem.recovering && !problem.path.is_empty()
        });
        for problem in failures.take(MAX_DETAILED) {
            problem.last_lines = last_lines(&events(&problem.root));
            if problem.root != problem.path && is_within(&problem.root, &problem.path) {
                problem.escalation = levels(problem, &rows(&problem.path), events);
            }
        }
    }
}

fn last_lines(events: &[FactLine]) -> Vec<String> {
    let is_exit =
        |it: &&FactLine| matches!(it.event_kind(), EventKind::Ended | EventKind::StartFailed);
    let Some(exit) = events.iter().rfind(is_exit) else { return Vec::new() };
    let of_run = events.iter().filter(|it| it.generation == exit.generation);
    let lines =
        of_run.map(FactLine::last_lines).rfind(|lines| !lines.is_empty()).unwrap_or_default();

    let skipped = lines.len().saturating_sub(MAX_LINES);
    lines.into_iter().skip(skipped).map(|line| line.text).collect()
}

/// Returns the levels from the root cause up to the problem's supervisor, unless that is running
/// again.
fn levels(
    problem: &OpenProblem,
    rows: &[ChildState],
    events: &dyn Fn(&str) -> Vec<FactLine>,
) -> Vec<Level> {
    let row = |path: &str| rows.iter().find(|row| row.path == path);
    if !row(&problem.path).is_some_and(ChildState::has_given_up) {
        return Vec::new();
    }
    let used_up = |path: &str| {
        let limit = row(path).and_then(|row| row.limit);
        Level {
            path: path.to_owned(),
            limit: limit.map(|it| UsedLimit { intensity: it.intensity, period: it.period }),
        }
    };

    let mut levels = Vec::new();
    for child in
        ChildPath::new(&problem.root).with_ancestors().take_while(|path| *path != problem.path)
    {
        let Some(supervisor) = parent(child) else { break };
        let gave_up = Level { path: supervisor.to_owned(), limit: None };

        let events = events(child);
        let mut last_run = events.iter().rev().take_while(|it| !it.has_kind(EventKind::Starting));
        match last_run.find(|it| it.has_kind(EventKind::LimitExceeded)).map(FactLine::event) {
            Some(EventData::LimitExceeded { own_limit: Some(true), .. }) => {
                levels.extend([used_up(child), gave_up])
            }
            Some(_) => levels.push(used_up(supervisor)),
            None if row(supervisor).is_some_and(ChildState::has_given_up) => levels.push(gave_up),
            // An essential service ends its tree without the supervisors in between giving up.
            None => {}
        }
    }
    levels
}
