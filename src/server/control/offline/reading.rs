//! Finds the histories on this host, and reads as much of each as a question needs.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;

use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::steady::steady;
use woodward_host::record::events::{history, history_tail};
use woodward_host::record::format;
use woodward_host::record::view::Kind;
use woodward_model::util::input::{self, hang};
use woodward_model::util::sort::StableSort;

use super::latest::LatestEvents;
use super::restarts::Restarts;
use super::{LastKnown, MAX_TREE_AGE};
use crate::control::places::{Host, Kept};
use crate::control::target;

/// The events that were read from the history of a daemon, and the restarts that it records.
pub(super) struct Reading {
    pub events: Vec<FactLine>,
    pub restarts: Restarts,
}

impl Reading {
    pub(super) fn of(events: Vec<FactLine>) -> Reading {
        Reading { restarts: Restarts::of_events(&events), events }
    }
}

/// Returns all trees that have a readable history.
///
/// `elsewhere` means that a socket was given explicitly. The default histories may then belong to
/// another daemon, so only the history in `state` is used.
pub fn known_trees(state: Option<&Path>, elsewhere: bool) -> Vec<LastKnown> {
    trees_with_events(state, elsewhere, &read_events)
}

/// Like [`known_trees`], but with only the [latest events](super::latest) of each tree's last run.
pub fn last_runs(state: Option<&Path>, elsewhere: bool) -> Vec<LastKnown> {
    read_trees(state, elsewhere, &|kept| read_last_run(kept, 0))
}

/// Like [`known_trees`], with the events that `read` returns for each history.
pub fn trees_with_events(
    state: Option<&Path>,
    elsewhere: bool,
    read: &dyn Fn(&Kept) -> Option<Vec<FactLine>>,
) -> Vec<LastKnown> {
    read_trees(state, elsewhere, &|kept| read(kept).map(Reading::of))
}

fn read_trees(
    state: Option<&Path>,
    elsewhere: bool,
    read: &dyn Fn(&Kept) -> Option<Reading>,
) -> Vec<LastKnown> {
    if elsewhere && state.is_none() {
        return Vec::new();
    }
    let trees = histories(&target::last_host(), state)
        .into_iter()
        .filter_map(|(_, kept)| Some(LastKnown::of(read(&kept)?, &kept)))
        .flatten();
    one_per_tree(trees)
}

/// Returns the stored data of daemons and of programs that embed a tree, each with a name for
/// messages. Such a program chooses its own directory, which may be `state` or be in it.
pub fn histories(host: &Host, state: Option<&Path>) -> Vec<(String, Kept)> {
    let mut found = Vec::from_iter(host.kept(state));
    let Some(state) = state else { return found };

    for directory in input::list(state).unwrap_or_default().into_iter().chain([state.to_owned()]) {
        if history::history_file(&directory).is_file() {
            found.push((
                directory.display().to_string(),
                Kept { history: Some(directory), run: None },
            ));
        }
    }
    found
}

/// Combines what several histories know about one tree, which happens after its daemon's first tree
/// has changed. The latest run gives the rows. An earlier run that still has processes stays
/// separate.
fn one_per_tree(trees: impl Iterator<Item = LastKnown>) -> Vec<LastKnown> {
    let root = |last: &LastKnown| last.rows.first().map(|row| row.path.clone());
    // Subtrees that ran on their own have the same root, but no service in common.
    let is_same_tree = |one: &LastKnown, other: &LastKnown| {
        let services: HashSet<&str> = one
            .rows
            .iter()
            .filter(|row| row.kind != Kind::Supervisor)
            .map(|row| &*row.path)
            .collect();
        other.rows.iter().any(|row| services.contains(&*row.path))
    };

    let mut all: Vec<LastKnown> = Vec::new();
    for mut tree in trees {
        let same =
            all.iter_mut().find(|known| root(known) == root(&tree) && is_same_tree(known, &tree));
        let Some(latest) = same else {
            all.push(tree);
            continue;
        };

        if tree.last_seen > latest.last_seen {
            std::mem::swap(latest, &mut tree);
        }
        if LastKnown::count_live_processes(&tree.rows) > 0 {
            all.push(tree);
            continue;
        }

        let last_run = latest.all_events.split_off(latest.last_run_start);
        latest.all_events.extend(tree.all_events);
        latest.all_events.stable_sort_by_key(|fact| fact.at);
        latest.last_run_start = latest.all_events.len();
        latest.all_events.extend(last_run);
    }
    all
}

/// Returns the trees that ran lately and are not among `running`. Histories of running trees are
/// not read, and each tree has only the [latest events](super::latest) of its last run.
pub fn not_running(
    host: &Host,
    state: Option<&Path>,
    elsewhere: bool,
    running: &[String],
) -> Vec<LastKnown> {
    if elsewhere && state.is_none() {
        return Vec::new();
    }
    read_not_running(host, state, running, read_last_run)
}

/// Like [`not_running`], with all recorded events of each tree.
#[cfg(all(feature = "full", feature = "web"))]
pub fn not_running_in_full(
    host: &Host,
    state: Option<&Path>,
    running: &[String],
) -> Vec<LastKnown> {
    read_not_running(host, state, running, |kept, _| read_events(kept).map(Reading::of))
}

fn read_not_running(
    host: &Host,
    state: Option<&Path>,
    running: &[String],
    read: fn(&Kept, u64) -> Option<Reading>,
) -> Vec<LastKnown> {
    let is_running = |id: &str| running.iter().any(|tree| format::is_within(tree, id));
    let is_side_note = state.is_none() && !running.is_empty();
    let kept = if is_side_note {
        kept_without_waiting(host, running)
    } else {
        kept_except(host, state, running)
    };
    let oldest = clock::wall().saturating_sub(MAX_TREE_AGE);
    let trees = kept
        .into_values()
        .filter_map(|kept| Some(LastKnown::of(read(&kept, oldest)?, &kept)))
        .flatten()
        .filter(|last| last.rows.first().is_some_and(|root| !is_running(&root.path)))
        .filter(|last| running.is_empty() || !last.is_invalid_in_running_daemon())
        .filter(|last| last.last_seen >= oldest);
    one_per_tree(trees)
}

/// Returns the stored data of the trees that are not `running`.
fn kept_except(host: &Host, state: Option<&Path>, running: &[String]) -> BTreeMap<String, Kept> {
    host.kept_where(state, |name| {
        // The daemon of a subtree stores its data under a name such as `acs+logging`.
        let id = name.split_once('+').map_or(name, |(id, _)| id);
        !running.iter().any(|tree| format::is_within(tree, id))
    })
}

/// Like [`kept_except`], but returns only the run states if the state directory hangs. That must
/// not hold up an answer about the running trees.
fn kept_without_waiting(host: &Host, running: &[String]) -> BTreeMap<String, Kept> {
    let Some(directory) = &host.state else { return kept_except(host, None, running) };
    let whole = host.clone();
    let ids = running.to_vec();

    hang::within(directory, hang::CHECK_TIMEOUT, move |_| Ok(kept_except(&whole, None, &ids)))
        .unwrap_or_else(|_| kept_except(&Host { state: None, ..host.clone() }, None, running))
}

/// Reads all stored events of a tree, with their times corrected for changes of the clock.
pub fn read_events(kept: &Kept) -> Option<Vec<FactLine>> {
    history::read_with(kept.history.as_deref(), kept.run.as_deref()).ok().map(steady)
}

/// Reads the latest events since the first daemon of the last boot in which a tree was started. If
/// the last event is older than `oldest`, only that event is read.
pub(super) fn read_last_run(kept: &Kept, oldest: u64) -> Option<Reading> {
    let (history, run) = (kept.history.as_deref(), kept.run.as_deref());
    let last = history_tail::read_back_to(history, run, &mut |_| true).ok()?;
    if last.iter().all(|fact| fact.at < oldest) {
        return Some(Reading::of(last));
    }

    let mut latest = LatestEvents::default();
    let mut restarts = Restarts::default();
    history_tail::visit_last_run(history, run, &mut |fact| {
        restarts.count(&fact);
        latest.push(fact);
    })
    .ok()?;
    Some(Reading { events: steady(latest.into_events()), restarts })
}
