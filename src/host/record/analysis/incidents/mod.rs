//! Condenses the events of a time range into incidents, for `woodward incidents` and the web
//! console.
//!
//! The engine numbers each crash and its consequences. An incident in this module is what an
//! operator would tell the next shift: it lasts until everything that went down is up again, so a
//! crash loop and the commands that ended it are one entry.

mod builder;
#[cfg(test)]
mod tests;
mod window;

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn_blocking;

use crate::os::clock;
use crate::record::analysis::problems::OpenProblem;
use crate::record::events::fact::FactLine;
use crate::record::events::other_histories;
use crate::record::events::steady::steady;
use crate::record::state::ChildState;
use crate::record::view::State;
use crate::record::{Line, Record, TIMEOUT};
use builder::Builder;
use window::Window;

/// The length of the time range if no start is given, in milliseconds.
pub const DEFAULT_RANGE: u64 = 86_400_000;
/// The number of incidents that are listed by default, and the most that can be requested.
pub const DEFAULT_COUNT: usize = 200;
pub const MAX_COUNT: usize = 10_000;

/// Selects incidents. All times in this module are in milliseconds since 1970 (UTC).
#[derive(Clone, Debug)]
pub struct Query {
    /// Full paths. An incident must affect something at or below one of them, unless there are
    /// none.
    pub paths: Vec<String>,
    pub since: u64,
    /// The end of the range, or `None` for the present.
    pub until: Option<u64>,
    /// The most incidents to list.
    pub count: usize,
}

/// What a running daemon knows beyond its events.
pub struct Present {
    pub children: Vec<ChildState>,
    pub problems: Vec<OpenProblem>,
}

/// The incidents of a time range.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Incidents {
    pub since: u64,
    pub until: u64,
    /// When the history begins, if that is after `since`. For several daemons, it is the latest of
    /// their times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_since: Option<u64>,
    /// The number of incidents that were omitted because of the requested count.
    pub left_out: usize,
    /// The incidents, oldest first.
    pub incidents: Vec<Incident>,
}

/// One cause, with everything that followed from it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Incident {
    /// The time and the sequence number of the first event.
    pub(crate) id: String,
    pub kind: Kind,
    /// Whether an operator's decision is why the services are down: a command, or a hold during a
    /// failure.
    #[serde(default)]
    pub(crate) planned: bool,
    /// The child at which the incident began. It is empty if the incident concerns the whole host.
    pub path: String,
    /// The cause in one clause, such as `exit 3` or `stopped by ana`.
    pub cause: String,
    pub began: u64,
    /// `None` while the incident is open.
    pub ended: Option<u64>,
    /// The time from the beginning to the end, or to the present.
    pub duration_ms: u64,
    pub outcome: Outcome,
    /// The number of crashes, failed starts and failed health checks.
    pub failures: u32,
    /// The first of the other services that were stopped or restarted, and the number of all of
    /// them.
    pub affected: Vec<String>,
    pub affected_count: usize,
    /// The first of the services that are still down.
    pub down: Vec<String>,
    pub escalations: Vec<Escalation>,
    pub actions: Vec<Action>,
    /// The last output of the most recent failure that had any.
    pub lines: Vec<Line>,
}

/// What began an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A service failed.
    Failure,
    /// An operator gave a command.
    Operator,
    /// Something happened to woodward, its host or its cluster. Kinds of later releases are read as
    /// this one.
    #[serde(other)]
    Host,
}

/// How an incident ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Something is still down, or is on the list of problems.
    Open,
    /// Everything is up again.
    Recovered,
    /// What was down has been stopped or removed on request.
    Stopped,
    /// A service that went down is not meant to come back, such as a temporary instance of a
    /// template.
    NotRestarted,
    /// A command is complete, or the incident is a single event.
    Done,
    /// No daemon has seen the end.
    #[serde(other)]
    Unknown,
}

/// An event that made an incident worse, such as an exceeded restart limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Escalation {
    pub at: u64,
    pub path: String,
    pub text: String,
}

/// A command that an operator gave during an incident or just before it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Action {
    pub at: u64,
    pub by: String,
    /// The name of the command, or `input` for a line typed into a console.
    pub action: String,
    pub path: String,
    /// For `set`, the limit as `KEY=VALUE`. The value is empty if the limit was reset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// The operator's comment.
    pub text: Option<String>,
}

impl Incidents {
    /// Combines the incidents of two daemons.
    pub fn merge(mut self, other: Incidents) -> Incidents {
        self.incidents.extend(other.incidents);
        self.incidents.stable_sort_by_key(|incident| incident.began);
        Incidents {
            since: self.since.min(other.since),
            until: self.until.max(other.until),
            records_since: self.records_since.max(other.records_since),
            left_out: self.left_out + other.left_out,
            incidents: self.incidents,
        }
    }

    /// Keeps at most `count` incidents. Open incidents are kept first, and then the newest.
    pub fn limited(mut self, count: usize) -> Incidents {
        let excess = self.incidents.len().saturating_sub(count);
        let closed = self.incidents.iter().filter(|incident| incident.ended.is_some()).count();
        let mut open_to_drop = excess.saturating_sub(closed);
        let mut closed_to_drop = excess;
        self.incidents.retain(|incident| {
            let to_drop =
                if incident.ended.is_some() { &mut closed_to_drop } else { &mut open_to_drop };
            if *to_drop == 0 {
                return true;
            }
            *to_drop -= 1;
            false
        });
        Incidents { left_out: self.left_out + excess, ..self }
    }
}

/// Lists the incidents in a history directory and a run state. No daemon is needed.
pub fn of_history(
    history: Option<&Path>,
    run: Option<&Path>,
    query: &Query,
) -> io::Result<Incidents> {
    let window = Window::read(history, run, query.since)?;
    let records_since = window.records_since;
    Ok(Incidents { records_since, ..condense(window.events(), None, query, clock::wall()) })
}

/// Lists the incidents of a running daemon, including those of earlier daemons.
pub async fn of_daemon(record: &Record, present: Present, query: Query) -> io::Result<Incidents> {
    record.flush_events();
    let _ = tokio::time::timeout(TIMEOUT, record.0.sinks.flushed()).await;
    let record = record.clone();
    let list = move || {
        let places = &record.0.places;
        let window = Window::read(places.history.as_deref(), Some(&places.run), query.since)?;
        let mut records_since = window.records_since;
        let mut events = window.events().peekable();
        let start = events.peek().map_or(u64::MAX, |first| first.at);
        let earlier =
            events_of_failed(&record, &present.children).into_iter().filter(|fact| fact.at < start);
        let mut found = condense(earlier.chain(events), Some(&present), &query, clock::wall());
        let trees: Vec<String> = present
            .children
            .iter()
            .filter(|row| !row.path.contains('/'))
            .map(|row| row.path.clone())
            .collect();
        let others =
            places.history.iter().flat_map(|own| other_histories::events(own, &trees, query.since));
        for events in others {
            // The other history has the time before this daemon's own history.
            if let Some(first) = events.first() {
                records_since =
                    records_since.map(|own| own.min(first.at)).filter(|at| *at > query.since);
            }
            found = found.merge(of_other_history(events, &trees, &query));
        }
        Ok(Incidents { records_since, ..found }.limited(query.count))
    };
    spawn_blocking(list).await.map_err(io::Error::other)?
}

/// Lists the incidents that `trees` had under a daemon with another history. None of them is still
/// open.
fn of_other_history(events: Vec<FactLine>, trees: &[String], query: &Query) -> Incidents {
    let last = events.last().map_or(0, |fact| fact.at);
    let paths = if query.paths.is_empty() { trees.to_vec() } else { query.paths.clone() };
    let mut found = condense(events.into_iter(), None, &Query { paths, ..query.clone() }, last);
    for incident in found.incidents.iter_mut().filter(|incident| incident.ended.is_none()) {
        incident.ended = Some(last);
        incident.outcome = Outcome::Unknown;
        incident.down = Vec::new();
    }
    found.incidents.retain(|incident| incident.ended >= Some(query.since));
    found
}

/// Returns whether a child is down because of a failure.
fn has_failed(row: &ChildState) -> bool {
    matches!(row.state, State::Parked | State::Backoff) || row.job_failure().is_some()
}

/// Returns the events in memory that concern the children that are down now. They explain an open
/// incident that began before the time range, without reading the history before the range.
fn events_of_failed(record: &Record, children: &[ChildState]) -> Vec<FactLine> {
    let mut numbers = Vec::new();
    for row in children.iter().filter(|row| has_failed(row)) {
        let own = record.0.store.locked().within(&row.path);
        numbers.extend(own.iter().map(|fact| fact.incident).filter(|number| *number != 0));
    }
    if numbers.is_empty() {
        return Vec::new();
    }
    let facts = record.0.store.locked().in_incidents(&numbers);
    // The events about the daemon are only needed to correct the times.
    steady(facts).into_iter().filter(|fact| !fact.path.is_empty()).collect()
}

/// Builds the incidents from events, oldest first. `present` is set if a daemon is running.
fn condense(
    events: impl Iterator<Item = FactLine>,
    present: Option<&Present>,
    query: &Query,
    now: u64,
) -> Incidents {
    let mut builder = Builder::default();
    for fact in events {
        // Later events are needed only until the incidents of the range have ended.
        if query.until.is_some_and(|until| fact.at > until && builder.is_settled(until, fact.at)) {
            break;
        }
        builder.add(fact);
    }
    if let Some(present) = present {
        builder.compare_with(&present.children, now);
        builder.compare_with_problems(&present.problems, now);
    }
    let (since, until) = (query.since, query.until.unwrap_or(now));
    let incidents = builder.finish(query, now);
    Incidents { since, until, incidents, ..Incidents::default() }.limited(query.count)
}
