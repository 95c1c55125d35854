//! Replays events into status rows.

use std::collections::{HashMap, HashSet};

use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{CauseAndIntent, EventData};
use woodward_host::record::format;
use woodward_host::record::state::last_rows::{LastRow, LastRows};
use woodward_host::record::state::{Cause, ChildState, Hold, Wanted};
use woodward_host::record::view::{Kind, State};
use woodward_model::plan::ChildPath;
use woodward_model::util::values::timestamps::Timestamp;

/// Builds a status row by replaying events.
pub struct RowBuilder {
    /// The row after the events so far.
    pub row: ChildState,
    /// The incident that the row's cause comes from.
    incident: u64,
    /// What is wanted of the child, if an event has recorded that since its last start.
    wanted: Option<Wanted>,
}

/// Returns the stored rows of the children of `tree` that have no start among its `events`.
pub(super) fn stored_rows<'a>(
    stored: &'a LastRows,
    tree: &str,
    events: &[FactLine],
) -> Vec<&'a LastRow> {
    let later = events.iter().filter(|fact| fact.path == tree && fact.at > stored.at);
    let mut since_end = later.skip_while(|fact| !fact.has_kind(EventKind::TreeEnded));
    if since_end.any(|fact| fact.has_kind(EventKind::Starting)) {
        // The rows are of an earlier run of the tree.
        return Vec::new();
    }

    let starts = events.iter().filter(|fact| fact.has_kind(EventKind::Starting));
    let started: HashSet<&str> = starts.map(|fact| fact.path.as_str()).collect();
    let is_missing = |path: &str| format::is_within(path, tree) && !started.contains(path);
    stored.children.iter().filter(|child| is_missing(&child.row.path)).collect()
}

/// Replays the events from `start`, the last start of the root. A restart of the root leaves some
/// children alone, such as parked services and jobs, so these keep the causes that they had before
/// it.
pub(super) fn replay_last_run(
    facts: &[FactLine],
    start: usize,
    stored: &[&LastRow],
) -> Vec<ChildState> {
    let (before, last_run) = facts.split_at(start);
    let is_fresh_start = |fact: &FactLine| fact.begins_run() || fact.has_kind(EventKind::TreeEnded);
    let before = &before[before.iter().rposition(is_fresh_start).map_or(0, |at| at + 1)..];

    let starts = last_run.iter().filter(|fact| fact.has_kind(EventKind::Starting));
    let started: HashSet<&str> = starts.map(|fact| fact.path.as_str()).collect();
    let earlier =
        replay_rows(&[], before.iter().filter(|fact| !started.contains(fact.path.as_str())));
    let with_cause = earlier.iter().filter(|row| row.cause.is_some()).map(|row| row.path.as_str());
    let kept: HashSet<&str> =
        with_cause.chain(stored.iter().map(|child| child.row.path.as_str())).collect();

    replay_rows(
        stored,
        before.iter().filter(|fact| kept.contains(fact.path.as_str())).chain(last_run),
    )
}

/// Replays events into status rows, on top of the `stored` ones. Each supervisor precedes its
/// children, and siblings are in order of first appearance.
fn replay_rows<'a>(
    stored: &[&'a LastRow],
    facts: impl Iterator<Item = &'a FactLine>,
) -> Vec<ChildState> {
    let mut order: Vec<&str> = stored.iter().map(|child| child.row.path.as_str()).collect();
    let mut folded: HashMap<&str, RowBuilder> =
        stored.iter().map(|child| (child.row.path.as_str(), RowBuilder::resume(child))).collect();

    let stored = stored.iter().map(|child| (child.row.path.as_str(), None));
    let events =
        facts.filter(|fact| !fact.path.is_empty()).map(|fact| (fact.path.as_str(), Some(fact)));
    for (path, fact) in stored.chain(events) {
        // The history may have been rotated since the last events of the supervisors above.
        for above in ChildPath::new(path).ancestors() {
            folded.entry(above).or_insert_with(|| {
                order.push(above);
                RowBuilder::new(above)
            });
        }

        let row = folded.entry(path).or_insert_with(|| {
            order.push(path);
            RowBuilder::new(path)
        });
        if let Some(fact) = fact {
            row.apply_event(fact);
        }
    }

    mark_waiting_followers(&mut folded);

    for parent in order.iter().filter_map(|path| format::parent(path)) {
        folded.entry(parent).and_modify(|supervisor| supervisor.row.kind = Kind::Supervisor);
    }

    let sorted = format::in_tree_order(order.iter().copied());
    sorted.into_iter().filter_map(|path| Some(folded.remove(path)?.row)).collect()
}

/// Gives the children that an operator's stop has taken down through their `restart_with` the cause
/// that the daemon shows. No event records it, because waiting is not a change.
fn mark_waiting_followers(rows: &mut HashMap<&str, RowBuilder>) {
    let stops = rows.values().filter(|it| matches!(it.row.cause(), Some(Cause::Stopped { .. })));
    let stops: HashSet<u64> = stops.map(|it| it.incident).collect();
    let is_in_state = |path: &str, state| rows.get(path).is_some_and(|it| it.row.state == state);

    let mut waiting = Vec::new();
    for (&path, follower) in rows.iter().filter(|(_, it)| stops.contains(&it.incident)) {
        if let Some(Cause::RestartedWith { path: leader }) = follower.row.cause()
            && let Some(above) =
                format::parent(path).filter(|&it| format::parent(leader) == Some(it))
            && is_in_state(above, State::Up)
            && is_in_state(path, State::Stopped)
            && is_in_state(leader, State::Stopped)
        {
            waiting.push((path, leader.clone()));
        }
    }

    for (path, leader) in waiting {
        if let Some(follower) = rows.get_mut(path) {
            follower.row.set_cause(Some(Cause::WaitingFor { path: leader }));
        }
    }
}

impl RowBuilder {
    /// Creates a blank row.
    pub fn new(path: &str) -> RowBuilder {
        RowBuilder { row: ChildState::blank(path), incident: 0, wanted: None }
    }

    fn resume(stored: &LastRow) -> RowBuilder {
        let mut builder = RowBuilder { row: stored.row.clone(), incident: 0, wanted: None };
        builder.set_standing(CauseAndIntent {
            cause: stored.cause.clone(),
            wanted: Some(stored.wanted),
        });
        builder.row.wanted = stored.wanted;
        builder
    }

    fn set_standing(&mut self, CauseAndIntent { cause, wanted }: CauseAndIntent) {
        let is_declared_normal =
            wanted == Some(Wanted::Completed) && cause != Some(Cause::Exited { code: 0 });
        self.row.reason = cause.as_ref().map(|cause| cause.describe(is_declared_normal));
        self.row.cause = cause.map(Box::new);
        self.wanted = wanted;
    }

    /// Updates the row with an event.
    pub fn apply_event(&mut self, fact: &FactLine) {
        self.row.generation = self.row.generation.max(fact.generation);
        if fact.has_kind(EventKind::Starting) {
            self.wanted = None;
        }

        if let Some(standing) = fact.standing(self.incident) {
            self.set_standing(standing);
            // Saving a stop is not an incident, so the stop that is under way keeps its own.
            if !fact.has_kind(EventKind::Saved) {
                self.incident = fact.incident;
            }
        }

        if let Some((state, next)) = self.follow(fact) {
            self.row.state = state;
            self.row.since = Some(Timestamp(fact.at));
            self.row.next = next.map(Timestamp);
            if !matches!(state, State::Up | State::Starting | State::Stopping) {
                self.row.pid = None;
            }
        }
        self.row.wanted = self.wanted.unwrap_or(Wanted::usual(self.row.kind, self.row.state));
    }

    /// Notes the process and the hold. Returns the new state, if there is one, and when it ends.
    fn follow(&mut self, fact: &FactLine) -> Option<(State, Option<u64>)> {
        let row = &mut self.row;

        match fact.event() {
            EventData::Starting { .. } => return Some((State::Starting, None)),
            EventData::Plain(EventKind::Ready) => return Some((State::Up, None)),
            EventData::Plain(EventKind::Done | EventKind::Declined) => {
                return Some((State::Done, None));
            }
            EventData::Ended { .. }
            | EventData::StartFailed { .. }
            | EventData::Plain(EventKind::StoppedByHand) => {
                return Some((State::Stopped, None));
            }
            EventData::Asked { .. } | EventData::Stopping { .. } => {
                return Some((State::Stopping, None));
            }
            EventData::Backoff { until, .. } => return Some((State::Backoff, until)),
            EventData::Parked { until } => return Some((State::Parked, until)),
            EventData::DependencyDown { .. } if row.state == State::Stopped => {
                return Some((State::Waiting, None));
            }

            EventData::Started { pid, .. } => row.pid = pid,
            EventData::Held { until } => {
                let who = fact.operator().unwrap_or_default();
                row.held = Some(Hold { by: who.by, text: who.text, until: until.map(Timestamp) });
            }
            EventData::Plain(EventKind::Released) => row.held = None,
            _ => {}
        }

        None
    }
}
