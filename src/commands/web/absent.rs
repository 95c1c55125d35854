//! Tracks the trees that no daemon answers for. A tree that gave up, or whose woodward has died,
//! must stay visible.
//!
//! The history is the first source, because it survives a restart of the console and
//! `woodward forget` clears it. Where it cannot be found, as with `--socket` but no `--state`, the
//! console relies on the events that it followed itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::{Condition, Report};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::is_within;
use woodward_host::record::state::{ChildState, Wanted};
use woodward_host::record::view::{Kind, State};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn_blocking;
use woodward_model::util::values::timestamps::Timestamp;
use woodward_server::control::offline::LastKnown;

use super::history::Histories;

/// The history is read again after this time, and whenever a tree comes or goes.
const HISTORY_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct AbsentTrees {
    pub history: Option<Arc<Histories>>,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    trees: BTreeMap<String, Tree>,
    /// When the history was read, which trees were running then, and the result.
    cached_history: Option<(Instant, Vec<String>, Vec<Recorded>)>,
}

/// The last run of a tree, according to its history.
#[derive(Clone)]
pub(super) struct Recorded {
    pub report: Report,
    /// Whether the tree gave up, or its woodward has died.
    pub is_lost: bool,
}

impl Recorded {
    fn of(last: &LastKnown) -> Recorded {
        Recorded { report: last.report(), is_lost: last.is_lost() }
    }
}

#[derive(Default)]
struct Tree {
    /// The tree's rows when a page last showed them. It is empty if no page has been open.
    rows: Vec<ChildState>,
    /// The tree's `tree_ended` event, unless it has been started since.
    end: Option<FactLine>,
    /// When the console first missed the tree, in milliseconds since 1970.
    missed_at: Option<u64>,
}

impl std::fmt::Debug for AbsentTrees {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Absent").finish_non_exhaustive()
    }
}

impl AbsentTrees {
    pub(super) fn new(history: Option<Arc<Histories>>) -> AbsentTrees {
        AbsentTrees { history, memory: Mutex::default() }
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.locked()
    }

    /// Notes the trees that daemons answer for.
    pub(super) fn note_running(&self, running: &[String]) {
        let mut memory = self.memory();
        for tree in running {
            let known = memory.trees.entry(tree.clone()).or_default();
            known.end = None;
            known.missed_at = None;
        }
    }

    pub(super) fn note_rows(&self, report: &Report) {
        let mut memory = self.memory();
        for (id, tree) in &mut memory.trees {
            let rows: Vec<ChildState> =
                report.rows.iter().filter(|row| is_within(&row.path, id)).cloned().collect();
            if !rows.is_empty() {
                tree.rows = rows;
            }
        }
    }

    /// Notes an event, given as JSON.
    pub(super) fn note_event(&self, json: &str) {
        let Ok(event) = serde_json::from_str::<FactLine>(json) else { return };
        let mut memory = self.memory();
        let Some(tree) = memory.trees.get_mut(&event.path) else { return };
        match event.event_kind() {
            EventKind::TreeEnded => tree.end = Some(event),
            EventKind::Starting => tree.end = None,
            _ => {}
        }
    }

    /// Returns the trees that are not `running` and should be. If `is_in_doubt` because a daemon is
    /// silent or none answers, it also returns the other trees that the console has seen.
    pub(super) async fn report(&self, running: &[String], is_in_doubt: bool) -> Report {
        let recorded = self.read_history(running).await;
        let id =
            |report: &Report| report.rows.first().map(|root| root.path.clone()).unwrap_or_default();
        let mut trees: BTreeMap<String, Report> = BTreeMap::new();
        let mut memory = self.memory();
        for (id, tree) in &mut memory.trees {
            if running.contains(id) {
                tree.missed_at = None;
            } else {
                tree.missed_at.get_or_insert_with(clock::wall);
            }
        }

        for (id, tree) in memory.trees.iter().filter(|(id, _)| !running.contains(id)) {
            let report = tree.report(id);
            // A failed tree that the history does not know has been forgotten.
            if self.history.is_none() || report.condition() != Condition::Failed {
                trees.insert(id.clone(), report);
            }
        }
        trees.retain(|_, tree| is_in_doubt || tree.condition() == Condition::Failed);

        for Recorded { report, is_lost } in recorded {
            // The rows that the console has seen are more complete than those that events leave
            // behind.
            let has_seen_children = trees.get(&id(&report)).map(|seen| seen.rows.len() > 1);
            let is_wanted = match report.condition() {
                Condition::Failed => true,
                Condition::Unknown => match has_seen_children {
                    Some(has_seen_children) => !has_seen_children,
                    None => is_lost,
                },
                _ => has_seen_children.is_some(),
            };
            if is_wanted {
                trees.insert(id(&report), report);
            }
        }

        let mut all = Report::default();
        for (id, mut report) in trees {
            // The last event of a quiet tree can be days older than the death of its woodward.
            if let Some(at) = memory.trees.get(&id).and_then(|tree| tree.missed_at)
                && report.condition() == Condition::Unknown
                && let Some(root) = report.rows.first_mut()
            {
                root.since = Some(Timestamp(at));
            }
            all.extend(report);
        }
        all
    }

    /// Returns the last run of each tree that is not `running` and has a recent history.
    pub(super) async fn read_history(&self, running: &[String]) -> Vec<Recorded> {
        let Some(history) = self.history.clone() else { return Vec::new() };
        if let Some((at, before, reports)) = &self.memory().cached_history
            && at.elapsed() < HISTORY_LIFETIME
            && before == running
        {
            return reports.clone();
        }
        let ids = running.to_vec();
        let read = move || history.last_runs(&ids).iter().map(Recorded::of).collect::<Vec<_>>();
        let reports = spawn_blocking(read).await.unwrap_or_default();
        self.memory().cached_history = Some((Instant::now(), running.to_vec(), reports.clone()));
        reports
    }
}

impl Tree {
    fn report(&self, id: &str) -> Report {
        let now = clock::wall();
        let mut rows = self.rows.clone();
        if rows.is_empty() {
            let root = ChildState::new(id, Kind::Supervisor, State::Stopped);
            rows.push(ChildState { since: Some(Timestamp(now)), ..root });
        }
        let Some(end) = &self.end else { return Report::of(rows, now).into_unknown() };
        for row in
            rows.iter_mut().filter(|row| !matches!(row.state, State::Stopped | State::Parked))
        {
            *row = ChildState {
                state: State::Stopped,
                since: Some(Timestamp(end.at)),
                pid: None,
                next: None,
                health: None,
                reason: None,
                wanted: Wanted::without_cause(row.kind, State::Stopped, row.manual),
                cause: None,
                job: None,
                delayed: None,
                is_busy: false,
                protection: None,
                is_outdated: false,
                ..row.clone()
            };
        }
        rows[0].set_cause(end.tree_failure());
        Report::of(rows, now)
    }
}
