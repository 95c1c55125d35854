//! Builds the trees of a daemon from its events, and from the processes that are still alive.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use woodward_host::os::process::started_containers::StartedContainers;
use woodward_host::os::{clock, pacemaker};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format;
use woodward_host::record::state::Cause;
use woodward_host::record::state::last_rows::{LastRow, LastRows};
use woodward_host::record::view::{Kind, State};
use woodward_keeper::Noted;
use woodward_model::plan::ChildPath;
use woodward_runtime::status::last_rows;

use super::LastKnown;
use super::reading::Reading;
use super::rows::{replay_last_run, stored_rows};
use crate::control::container;
use crate::control::places::Kept;

impl LastKnown {
    /// Returns the trees of a daemon. If its events no longer reach back to the start of its run,
    /// the rows that it has stored supply the children without events.
    pub(super) fn of(Reading { events: all, restarts }: Reading, kept: &Kept) -> Vec<LastKnown> {
        let is_current =
            |stored: &LastRows| all.first().is_some_and(|first| stored.is_current(first.at));
        let stored = match &kept.history {
            Some(history) if !all.iter().any(FactLine::begins_run) => {
                last_rows::read(history).filter(is_current)
            }
            _ => None,
        };

        let mut trees = LastKnown::split_by_tree(all, kept.run.as_deref(), stored.as_ref());
        let is_placed_by_pacemaker =
            kept.history.as_deref().is_some_and(pacemaker::has_started_last_run);
        for tree in &mut trees {
            tree.is_placed_by_pacemaker = is_placed_by_pacemaker;
            tree.history.clone_from(&kept.history);
            for row in &mut tree.rows {
                row.restarts += restarts.of(&row.path);
            }
        }
        trees
    }

    /// Splits a daemon's history by tree. Each tree gets its own events and those about woodward
    /// itself. The first tree also gets the events of trees from earlier runs.
    pub(super) fn split_by_tree(
        all: Vec<FactLine>,
        run: Option<&Path>,
        stored: Option<&LastRows>,
    ) -> Vec<LastKnown> {
        let mut trees = trees_of_last_run(&all);
        let roots =
            stored.iter().flat_map(|it| &it.children).filter(|it| !it.row.path.contains('/'));
        let is_quiet = |tree: &String| !all.iter().any(|fact| format::is_within(&fact.path, tree));
        trees.extend(roots.map(|root| root.row.path.clone()).filter(is_quiet));

        let Some(last_seen) = all.last().map(|fact| fact.at) else { return Vec::new() };
        let rows_of = |tree: Option<&String>, events: &[FactLine]| match (stored, tree) {
            (Some(stored), Some(tree)) => stored_rows(stored, tree, events),
            _ => Vec::new(),
        };
        if trees.len() < 2 {
            let rows = rows_of(trees.first(), &all);
            return vec![LastKnown::from_events(all, &rows, last_seen, run)];
        }

        let mut parts = vec![Vec::new(); trees.len()];
        for fact in all {
            if fact.path.is_empty() {
                for part in &mut parts {
                    part.push(fact.clone());
                }
            } else {
                let whose = trees.iter().position(|tree| format::is_within(&fact.path, tree));
                parts[whose.unwrap_or(0)].push(fact);
            }
        }
        let last = |(tree, part): (&String, Vec<FactLine>)| {
            let rows = rows_of(Some(tree), &part);
            LastKnown::from_events(part, &rows, last_seen, run)
        };
        trees.iter().zip(parts).map(last).collect()
    }

    /// Builds the last known state from a tree's events and `stored` rows. `run` is the run state
    /// directory, where the keeper records the running processes.
    fn from_events(
        all_events: Vec<FactLine>,
        stored: &[&LastRow],
        last_seen: u64,
        run: Option<&Path>,
    ) -> LastKnown {
        let root = |fact: &FactLine| !fact.path.contains('/');
        // Each run of a tree begins with the start of its root.
        let last_run_start = all_events
            .iter()
            .rposition(|fact| root(fact) && fact.has_kind(EventKind::Starting))
            .unwrap_or(0);
        let mut last = LastKnown {
            rows: replay_last_run(&all_events, last_run_start, stored),
            all_events,
            last_run_start,
            last_seen,
            has_keeper: run.is_some_and(container::has_keeper),
            has_run_state: run.is_some(),
            running_containers: run
                .map(|run| StartedContainers::in_run_state(run).paths_running_here())
                .unwrap_or_default(),
            is_placed_by_pacemaker: false,
            history: None,
        };
        last.reconcile_with_processes(&run.map(woodward_keeper::noted).unwrap_or_default());
        // The process of an `apply_first` one-shot has a path of its own, which is not a service of
        // the tree.
        last.rows.retain(|row| row.pid.is_some() || !row.path.ends_with("#apply"));
        if let Some(cause) = last.cause_of_failure() {
            // A tree that could not be read has no children by which to recognize its root.
            last.rows[0].kind = Kind::Supervisor;
            last.rows[0].set_cause(Some(cause));
        }
        last
    }

    /// Corrects the rows for the absence of a daemon: a service with a live process is up, and
    /// nothing is starting, stopping or waiting.
    fn reconcile_with_processes(&mut self, noted: &[Noted]) {
        // If two processes have the same name, the first one wins.
        let noted: HashMap<&str, i32> =
            noted.iter().rev().map(|noted| (noted.name.as_str(), noted.pid)).collect();
        let detail = if self.is_of_earlier_boot(clock::boot().as_deref()) {
            "went down with the host"
        } else {
            "exited while no daemon was running"
        };

        for row in self.rows.iter_mut().filter(|row| row.kind != Kind::Supervisor) {
            let known = noted.get(row.path.as_str()).copied();
            // External children and supervisors without children never have a process.
            let had_process = row.pid.is_some();

            row.pid = known.or_else(|| row.pid.filter(|pid| belongs_to_service(*pid, &row.path)));
            row.next = None;
            match (row.pid, row.state) {
                (Some(_), _) => row.state = State::Up,
                (None, State::Up | State::Stopping | State::Starting) if had_process => {
                    row.state = State::Stopped;
                    row.set_cause(Some(Cause::Ended { detail: detail.to_owned() }));
                }
                (None, State::Stopped | State::Done | State::Parked) => {}
                (None, _) => row.state = State::Stopped,
            }
        }

        let up = self.rows.iter().filter(|row| row.pid.is_some());
        let with_processes: HashSet<String> =
            up.flat_map(|row| ChildPath::new(&row.path).ancestors()).map(str::to_owned).collect();
        for row in self.rows.iter_mut().filter(|row| row.kind == Kind::Supervisor) {
            row.next = None;
            if row.state != State::Parked && !with_processes.contains(&row.path) {
                row.state = State::Stopped;
            }
        }
    }
}

/// Returns whether `pid` belongs to the service `path`, judging by `WOODWARD_PATH` in its
/// environment. A process that has overwritten its environment is not recognized.
pub(super) fn belongs_to_service(pid: i32, path: &str) -> bool {
    woodward_host::os::environment_of(pid).get("WOODWARD_PATH").is_some_and(|own| own == path)
}

/// Returns the IDs of the trees that the daemon was last running, in start order.
fn trees_of_last_run(facts: &[FactLine]) -> Vec<String> {
    // The flag is whether the tree has finished.
    let mut trees: Vec<(&str, bool)> = Vec::new();
    for fact in facts {
        let root = ChildPath::new(&fact.path).tree();
        let starts = fact.path == root && fact.has_kind(EventKind::Starting);
        let boots = fact.begins_run();
        // All trees seen so far belong to an earlier run.
        if boots || starts && trees.iter().all(|(_, over)| *over) {
            trees.clear();
        }
        if root.is_empty() {
            continue;
        }
        let at = trees.iter().position(|(tree, _)| *tree == root).unwrap_or(trees.len());
        if at == trees.len() {
            trees.push((root, false));
        }
        let (_, has_finished) = &mut trees[at];
        if starts {
            *has_finished = false;
        } else if fact.path == root && fact.has_kind(EventKind::TreeEnded) {
            *has_finished = true;
        }
    }
    trees.into_iter().map(|(tree, _)| tree.to_owned()).collect()
}
