//! Reconstructs the last known state of trees whose daemon is not running, by replaying their
//! histories.

mod latest;
mod restarts;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};

use woodward_keeper::Noted;

use super::target;
use crate::control::client::Client;
use crate::control::places::{Host, Kept};
use crate::control::resolve;
use crate::os::process::started_containers::StartedContainers;
use crate::os::{clock, pacemaker};
use crate::plan::ChildPath;
#[cfg(feature = "full")]
use crate::record::analysis::availability::timeline::{self, Timelines};
use crate::record::analysis::condition::{self, Condition, Report};
use crate::record::analysis::escalation::LATEST_EVENTS;
use crate::record::analysis::problems::ProblemList;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::steady::steady;
use crate::record::events::typed::{CauseAndIntent, EventData};
use crate::record::events::{history, history_tail};
use crate::record::format;
use crate::record::state::last_rows::{LastRow, LastRows};
use crate::record::state::{Cause, ChildState, Wanted};
pub(crate) use crate::record::view::blank;
use crate::record::view::{Held, Kind, State};
use crate::runtime::status::last_rows;
use crate::util::input::{self, hang};
use crate::util::report::{Code, Failure};
use crate::util::sort::StableSort;
use latest::LatestEvents;
use restarts::Restarts;

/// A tree that has not been seen for this long (in milliseconds) is no longer reported as missing
/// or failed.
pub const MAX_TREE_AGE: u64 = 7 * 86_400_000;

/// The last known state of one tree.
#[derive(Clone, Debug)]
pub struct LastKnown {
    /// The events that were read, oldest first. The function that returns the tree says which
    /// events these are.
    pub all_events: Vec<FactLine>,
    /// The index of the first event of the tree's last run.
    last_run_start: usize,
    /// The status rows after the last event.
    pub rows: Vec<ChildState>,
    /// The time of the daemon's last event, in milliseconds since the Unix epoch.
    pub last_seen: u64,
    /// Whether its keeper is alive, so that its daemon is being replaced, hangs, or has another
    /// socket.
    has_keeper: bool,
    /// Whether its run state was found. Without that, its keeper may be alive in another runtime
    /// directory.
    pub(crate) has_run_state: bool,
    /// The paths of the daemon's services whose Docker container is running on this host.
    running_containers: Vec<String>,
    /// Whether Pacemaker started its last run. Only Pacemaker knows whether it should still be on
    /// this node.
    is_placed_by_pacemaker: bool,
    /// The directory of its history.
    #[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build has no reports"))]
    history: Option<PathBuf>,
}

/// The events that were read from the history of a daemon, and the restarts that it records.
struct Reading {
    events: Vec<FactLine>,
    restarts: Restarts,
}

impl Reading {
    fn of(events: Vec<FactLine>) -> Reading {
        Reading { restarts: Restarts::of_events(&events), events }
    }
}

/// Builds a status row by replaying events.
pub(crate) struct RowBuilder {
    /// The row after the events so far.
    pub row: ChildState,
    /// The incident that the row's cause comes from.
    incident: u64,
    /// What is wanted of the child, if an event has recorded that since its last start.
    wanted: Option<Wanted>,
}

/// Returns all trees that have a readable history.
///
/// `elsewhere` means that a socket was given explicitly. The default histories may then belong to
/// another daemon, so only the history in `state` is used.
pub fn known_trees(state: Option<&Path>, elsewhere: bool) -> Vec<LastKnown> {
    trees_with_events(state, elsewhere, &read_events)
}

/// Like [`known_trees`], but with only the [latest events](latest) of each tree's last run.
pub(crate) fn last_runs(state: Option<&Path>, elsewhere: bool) -> Vec<LastKnown> {
    read_trees(state, elsewhere, &|kept| read_last_run(kept, 0))
}

/// Like [`known_trees`], with the events that `read` returns for each history.
pub(crate) fn trees_with_events(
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
pub(crate) fn histories(host: &Host, state: Option<&Path>) -> Vec<(String, Kept)> {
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

/// Explains how to reach the history, if [`known_trees`] has not looked for one because a socket
/// was given.
pub(crate) fn with_history_hint(
    failure: Failure,
    state: Option<&Path>,
    elsewhere: bool,
) -> Failure {
    if !elsewhere || state.is_some() || failure.code != Code::NoDaemon {
        return failure;
    }
    let start = pacemaker::hint_or("To start a daemon, use woodward run FILE");
    failure.hint(format!(
        "to read the history, add --state DIR if the tree was run with that option; if not, repeat the command without --socket and WOODWARD_SOCKET. {start}"
    ))
}

/// Adds to the hint of a missing daemon what to do about the processes that `known` trees have left
/// running.
pub(crate) fn with_leftovers_hint(failure: Failure, known: &[LastKnown]) -> Failure {
    let alive = known.iter().filter(|last| LastKnown::count_live_processes(&last.rows) > 0);
    let trees: Vec<&str> =
        alive.filter_map(|last| last.rows.first()).map(|root| &*root.path).collect();
    if trees.is_empty() || failure.code != Code::NoDaemon {
        return failure;
    }
    let earlier = failure.hint.as_ref().map(|hint| format!("{hint}. ")).unwrap_or_default();
    let takeover =
        if pacemaker::is_running() { "" } else { "woodward run FILE takes them over, and " };
    failure.hint(format!(
        "{earlier}Services of {} are still running: if their woodward was killed, {takeover}woodward sweep FILE stops them",
        trees.join(", ")
    ))
}

/// Returns the trees that ran lately and are not among `running`. Histories of running trees are
/// not read, and each tree has only the [latest events](latest) of its last run.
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
pub(crate) fn not_running_in_full(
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

/// Returns the rows of those trees that gave up, or whose woodward has died.
pub fn failed<'a>(trees: impl IntoIterator<Item = &'a LastKnown>) -> Report {
    let mut failed = Report::default();
    for tree in trees.into_iter().filter(|tree| tree.is_lost()) {
        failed.extend(tree.report());
    }
    failed
}

/// Reads all stored events of a tree, with their times corrected for changes of the clock.
pub fn read_events(kept: &Kept) -> Option<Vec<FactLine>> {
    history::read_with(kept.history.as_deref(), kept.run.as_deref()).ok().map(steady)
}

/// Reads the latest events since the first daemon of the last boot in which a tree was started. If
/// the last event is older than `oldest`, only that event is read.
fn read_last_run(kept: &Kept, oldest: u64) -> Option<Reading> {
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

/// Returns the error for a known tree whose daemon is not running, although other daemons are.
pub fn daemon_not_running() -> Failure {
    Failure::new(Code::NoDaemon, "cannot reach its daemon: it is not running")
        .hint(pacemaker::hint_or("woodward run FILE"))
}

/// Returns the error for a path that is in a history but that no daemon has. Either its daemon is
/// not running, or the path was removed from the running tree.
pub fn path_not_running(client: &Client, path: &str) -> Failure {
    if is_in_running_tree(client, path) {
        let message = format!("cannot find {path}: it is no longer part of the running tree");
        return Failure::new(Code::NoDaemon, message)
            .hint("run `woodward status --all` to list all paths");
    }
    daemon_not_running()
}

/// Returns whether `path` is below the root of a tree that runs.
pub(crate) fn is_in_running_tree(client: &Client, path: &str) -> bool {
    let tree = ChildPath::new(path).tree();
    path != tree && client.locate(tree).is_ok_and(|(_, found)| found == tree)
}

/// Resolves `asked` to one tree and a full path in it.
pub fn locate<'a>(known: &'a [LastKnown], asked: &str) -> Result<(&'a LastKnown, String), Failure> {
    let paths = || known.iter().flat_map(|last| last.rows.iter().map(|row| row.path.as_str()));
    let found = resolve::candidates(asked, paths());
    match found.as_slice() {
        [path] => known
            .iter()
            .find(|last| last.rows.iter().any(|row| row.path == *path))
            .map(|last| (last, (*path).to_owned()))
            .ok_or_else(|| Failure::usage(format!("cannot find {asked}: no such path"))),
        [] => {
            let failure =
                Failure::usage(format!("cannot find {asked}: no such path in the history"));
            Err(match resolve::nearest(asked, paths()) {
                Some(path) => failure.hint(format!("did you mean {path}?")),
                None => failure.hint("woodward status"),
            })
        }
        several => {
            let several = resolve::listed(several);
            Err(Failure::usage(format!("{asked} is ambiguous; it matches:{several}"))
                .hint("use a longer path"))
        }
    }
}

/// Returns whether `pid` belongs to the service `path`, judging by `WOODWARD_PATH` in its
/// environment. A process that has overwritten its environment is not recognized.
fn belongs_to_service(pid: i32, path: &str) -> bool {
    let wanted = format!("WOODWARD_PATH={path}");
    std::fs::read(format!("/proc/{pid}/environ")).is_ok_and(|environ| {
        environ.split(|byte| *byte == 0).any(|entry| entry == wanted.as_bytes())
    })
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

impl LastKnown {
    /// Returns the trees of a daemon. If its events no longer reach back to the start of its run,
    /// the rows that it has stored supply the children without events.
    fn of(Reading { events: all, restarts }: Reading, kept: &Kept) -> Vec<LastKnown> {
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
                row.row.restarts += restarts.of(&row.row.path);
            }
        }
        trees
    }

    /// Returns the availability timelines of the tree up to `now`.
    #[cfg(feature = "full")]
    pub(crate) fn timelines(&self, now: u64) -> Timelines {
        let root = self.rows.first().map_or("", |root| root.path.as_str());
        let mut stored = self.history.as_deref().and_then(last_rows::read);
        if let Some(stored) = &mut stored {
            stored.children.retain(|child| format::is_within(&child.row.path, root));
        }
        timeline::build(&self.all_events, stored.as_ref(), now, false)
    }

    /// Splits a daemon's history by tree. Each tree gets its own events and those about woodward
    /// itself. The first tree also gets the events of trees from earlier runs.
    fn split_by_tree(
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
            has_keeper: run.is_some_and(super::container::has_keeper),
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
            last.rows[0].row.kind = Kind::Supervisor;
            last.rows[0].set_cause(Some(cause));
        }
        last
    }

    /// Returns the event that ended the last run of the tree, if its daemon recorded one.
    pub fn end_event(&self) -> Option<&FactLine> {
        let root = &self.rows.first()?.path;
        self.last_run_events()
            .iter()
            .rfind(|fact| fact.has_kind(EventKind::TreeEnded) && fact.path == *root)
    }

    /// Returns the last failure or exit of the service that made the tree give up.
    pub(crate) fn culprit_event(&self) -> Option<&FactLine> {
        let recorded = self.end_event().and_then(FactLine::tree_failure);
        let is_culprit = |path: &str| match recorded.as_ref().and_then(Cause::culprit) {
            Some((culprit, _)) => path == culprit,
            None => self.rows.iter().any(|row| row.path == path && row.kind != Kind::Supervisor),
        };

        self.last_run_events()
            .iter()
            .rfind(|fact| fact.is_unrequested_end() && is_culprit(&fact.path))
    }

    fn cause_of_failure(&self) -> Option<Cause> {
        let end = self.end_event()?;
        let recorded = end.tree_failure()?;
        // Earlier releases did not record the cause, so the last failure of a service stands in for
        // it.
        if end.give_up_text().is_none()
            && let Some(fact) = self.culprit_event()
        {
            return Some(Cause::GaveUp {
                path: Some(fact.path.clone()),
                essential: false,
                last: Box::new(Cause::Ended { detail: fact.outcome().to_owned() }),
            });
        }
        Some(recorded)
    }

    /// Returns whether the tree was invalid at the start of a woodward that is still running. That
    /// woodward reports the tree itself, until the file is fixed or removed.
    fn is_invalid_in_running_daemon(&self) -> bool {
        self.has_keeper
            && matches!(self.cause_of_failure(), Some(Cause::InvalidConfiguration { .. }))
    }

    /// Returns whether the tree should be running: it gave up, or its woodward has died.
    pub(crate) fn is_lost(&self) -> bool {
        match self.end_event() {
            Some(_) => self.report().condition() == Condition::Failed,
            None if self.is_placed_by_pacemaker => false,
            // A failover group has events on a node that has never run it.
            None => {
                // The history may have no event of a quiet tree left.
                let is_wanted =
                    |root: &ChildState| root.generation != 0 && root.wanted == Wanted::Running;
                let has_run = self.last_run_events().iter().any(|fact| fact.generation != 0);
                !self.has_keeper && (has_run || self.rows.first().is_some_and(is_wanted))
            }
        }
    }

    /// Returns the rows with their conditions. These are unknown if the daemon disappeared while
    /// the tree ran.
    pub fn report(&self) -> Report {
        let mut report = Report::of(self.rows.clone(), self.last_seen);
        if self.end_event().is_some() {
            return report;
        }

        // The tree has been unsupervised since some time after its last event.
        if let Some(root) = report.rows.first_mut() {
            root.since = format::rfc3339(self.last_seen);
        }
        report.into_unknown()
    }

    /// Returns the problem of a tree that gave up, or whose woodward has died.
    pub(crate) fn problems(&self) -> ProblemList {
        self.problems_in_boot(clock::boot().as_deref(), clock::boottime().0)
    }

    /// Like [`LastKnown::problems`], on a host that has been up for `uptime` milliseconds.
    fn problems_in_boot(&self, boot: Option<&str>, uptime: u64) -> ProblemList {
        if !self.is_lost() {
            return ProblemList::default();
        }

        // The usual next step is `status`, which would only show this problem again.
        let mut list = ProblemList::derive(&self.report(), self.last_seen);
        let has_rebooted = self.is_of_earlier_boot(boot);
        let is_booting = has_rebooted && u128::from(uptime) < condition::PROBLEM_AFTER.as_millis();

        let is_unsupervised =
            |kind: &condition::ProblemKind| *kind == condition::ProblemKind::Unsupervised;
        list.problems.retain(|problem| !is_booting || !is_unsupervised(&problem.kind));
        for problem in list.problems.iter_mut().filter(|problem| is_unsupervised(&problem.kind)) {
            let next_step = if pacemaker::is_running() {
                "woodward cluster status"
            } else {
                "woodward run FILE"
            };
            next_step.clone_into(&mut problem.next_step);
            if has_rebooted {
                "It has not been started since the host went down.".clone_into(&mut problem.cause);
            }
        }

        list.add_details(&|_| self.rows.clone(), &|path| {
            let own: Vec<&FactLine> = self.all_events.iter().filter(|it| it.path == path).collect();
            own[own.len().saturating_sub(LATEST_EVENTS)..].iter().copied().cloned().collect()
        });
        list
    }

    /// Returns whether its last daemon is known to have run in another boot than `boot`.
    fn is_of_earlier_boot(&self, boot: Option<&str>) -> bool {
        let last_boot = self.all_events.iter().rev().find_map(FactLine::boot);
        last_boot.zip(boot).is_some_and(|(last, now)| last != now)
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

    /// Returns the number of rows whose process is still alive.
    pub fn count_live_processes(rows: &[ChildState]) -> usize {
        rows.iter().filter(|row| row.pid.is_some()).count()
    }

    /// Returns how many of `rows` have no process except for a Docker container that outlived its
    /// stop.
    pub(crate) fn count_surviving_containers(&self, rows: &[ChildState]) -> usize {
        rows.iter()
            .filter(|row| row.pid.is_none() && self.running_containers.contains(&row.path))
            .count()
    }

    /// Returns the events of the last run, oldest first.
    pub fn last_run_events(&self) -> &[FactLine] {
        &self.all_events[self.last_run_start..]
    }
}

/// Returns the stored rows of the children of `tree` that have no start among its `events`.
fn stored_rows<'a>(stored: &'a LastRows, tree: &str, events: &[FactLine]) -> Vec<&'a LastRow> {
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
fn replay_last_run(facts: &[FactLine], start: usize, stored: &[&LastRow]) -> Vec<ChildState> {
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
        RowBuilder { row: ChildState::new(blank(path)), incident: 0, wanted: None }
    }

    fn resume(stored: &LastRow) -> RowBuilder {
        let mut builder =
            RowBuilder { row: ChildState::new(stored.row.clone()), incident: 0, wanted: None };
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
            self.row.since = format::rfc3339(fact.at);
            self.row.next = next.map(format::rfc3339);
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
                row.held =
                    Some(Held { by: who.by, text: who.text, until: until.map(format::rfc3339) });
            }
            EventData::Plain(EventKind::Released) => row.held = None,
            _ => {}
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replay(facts: Vec<FactLine>) -> LastKnown {
        LastKnown::of(Reading::of(facts), &Kept { history: None, run: None }).remove(0)
    }

    #[test]
    fn the_latest_events_of_a_long_run_give_the_same_answers_as_all_of_them() {
        use crate::record::analysis::why::{Known, explain};

        let mut facts = Vec::new();
        let mut record = |incident: u64, path: &str, kinds: &[&str]| {
            for kind in kinds {
                let seq = facts.len() as u64 + 1;
                let text = if *kind == "ended" { "ended: exit 1" } else { kind };
                let fact = FactLine::note(seq, incident, path, incident, kind, text.to_owned());
                facts.push(FactLine { seq, ..fact });
            }
        };
        let crash = ["ended", "restart", "starting", "started", "ready"];
        record(0, "", &["daemon_started"]);
        record(1, "t", &["starting"]);
        for path in ["t/quiet", "t/held", "t/once", "t/often"] {
            record(1, path, &crash[2..]);
        }
        record(2, "t/held", &["held"]);
        record(3, "t/once", &crash);
        for incident in 4..3004 {
            record(incident, "t/often", &crash);
            record(0, "t/held", &["job_skipped"]);
        }

        let directory = tempfile::tempdir().unwrap();
        let mut lines = Vec::new();
        for fact in &facts {
            history::encode(fact, &mut lines);
        }
        std::fs::write(history::history_file(directory.path()), lines).unwrap();
        let kept = Kept { history: Some(directory.path().to_owned()), run: None };
        let reduced = LastKnown::of(read_last_run(&kept, 0).unwrap(), &kept).remove(0);
        let whole = replay(facts);

        assert!(reduced.all_events.len() <= 2000, "{} events", reduced.all_events.len());
        assert_eq!(format!("{:?}", reduced.rows), format!("{:?}", whole.rows));
        assert_eq!(reduced.rows.iter().map(|row| row.restarts).max(), Some(3000));
        for row in &whole.rows {
            let why = |last: &LastKnown| {
                let facts = last.last_run_events();
                explain(&Known { path: &row.path, facts, rows: &[], lines: &[], now: 0, zone: 0 })
            };
            assert_eq!(why(&reduced), why(&whole));
        }
    }

    #[test]
    fn the_last_run_is_replayed_into_rows() {
        let mut at = 0;
        let mut fact = |path: &str, generation, kind: &str, text: &str| {
            at += 1000;
            FactLine::note(at, 1, path, generation, kind, text.to_owned())
        };
        let facts = vec![
            fact("t", 1, "starting", ""),
            fact("t/old", 2, "starting", ""),
            fact("t", 3, "starting", ""),
            fact("t/a", 4, "starting", ""),
            fact("t/g", 5, "starting", ""),
            fact("t/a", 4, "started", "").with("pid", i32::MAX),
            fact("t/a", 4, "ready", "ready"),
            fact("t/g/b", 6, "starting", ""),
            fact("t/g/b", 6, "ended", "ended: exit 1"),
            fact("t/g/b", 6, "restart", "one_for_one: restart 1"),
        ];

        let last = replay(facts);
        let seen: Vec<_> =
            last.rows.iter().map(|row| (row.path.as_str(), row.kind, row.state)).collect();
        assert_eq!(
            seen,
            [
                ("t", Kind::Supervisor, State::Stopped),
                ("t/a", Kind::Service, State::Stopped),
                ("t/g", Kind::Supervisor, State::Stopped),
                ("t/g/b", Kind::Service, State::Stopped),
            ]
        );
        let reasons: Vec<_> = last.rows.iter().map(|row| row.reason.as_deref()).collect();
        assert_eq!(
            reasons,
            [None, Some("exited while no daemon was running"), None, Some("exit 1")]
        );
        assert_eq!(last.rows[3].restarts, 1);
        assert_eq!(last.last_seen, 10_000);
    }

    #[test]
    fn a_child_keeps_its_cause_over_a_restart_of_the_root_but_not_over_a_new_run() {
        let fact = |path: &str, kind: &str, text: &str| {
            FactLine::note(1, 1, path, 1, kind, text.to_owned())
        };
        let crash = [
            fact("t", "starting", ""),
            fact("t/a", "starting", ""),
            fact("t/a", "ended", "ended: exit 1"),
            fact("t/a", "restart", "one_for_one: restart 1"),
        ];
        let reason_after = |later: &[FactLine]| {
            let last = replay([&crash, later].concat());
            last.rows.iter().find(|row| row.path == "t/a").and_then(|row| row.reason.clone())
        };

        assert_eq!(reason_after(&[fact("t", "starting", "")]).as_deref(), Some("exit 1"));
        assert_eq!(reason_after(&[fact("t", "tree_ended", ""), fact("t", "starting", "")]), None);
    }

    #[test]
    fn a_service_stays_in_its_tree_when_the_start_of_the_history_is_gone() {
        let facts = vec![FactLine::note(1, 1, "t/g/c", 7, "ready", String::new())];
        let last = replay(facts);

        assert_eq!(
            last.rows.iter().map(|row| row.path.as_str()).collect::<Vec<_>>(),
            ["t", "t/g", "t/g/c"]
        );
    }

    #[test]
    fn a_shared_history_is_split_by_tree() {
        let fact = |at, path: &str, kind: &str| FactLine::note(at, 1, path, 1, kind, String::new());
        let of = |facts: &[FactLine]| {
            let all = LastKnown::split_by_tree(facts.to_vec(), None, None).into_iter();
            let paths = |last: LastKnown| {
                last.rows.into_iter().map(|row| row.path.clone()).collect::<Vec<_>>().join(" ")
            };
            all.map(|last| (last.last_seen, paths(last))).collect::<Vec<_>>()
        };
        let mut facts = vec![
            fact(1, "", "daemon_started"),
            fact(2, "old", "starting"),
            fact(3, "old", "tree_ended"),
            fact(4, "a", "starting"),
            fact(5, "a/x", "starting"),
            fact(6, "b", "starting"),
            fact(7, "b/y", "starting"),
        ];
        assert_eq!(of(&facts), [(7, "a a/x".to_owned()), (7, "b b/y".to_owned())]);
        // Restarting one tree does not affect the other.
        facts.extend([fact(8, "b", "tree_ended"), fact(9, "b", "starting")]);
        assert_eq!(of(&facts), [(9, "a a/x".to_owned()), (9, "b".to_owned())]);
        // After a power failure, only one of the trees came back.
        facts.extend([fact(10, "", "daemon_started"), fact(11, "b", "starting")]);
        assert_eq!(of(&facts), [(11, "b".to_owned())]);
    }

    #[test]
    fn a_tree_that_is_not_running_has_no_pending_retries() {
        let fact = |at, path: &str, kind: &str| {
            FactLine::note(at, 1, path, 1, kind, "ended: exit 1".to_owned())
        };
        let facts = vec![
            fact(1, "t", "starting"),
            fact(2, "t/a", "ended"),
            fact(3, "t/a", "backoff").with("until", 9),
            fact(4, "t/b", "parked").with("until", 9),
            fact(5, "t", "ended"),
        ];
        let last = replay(facts);
        let seen: Vec<_> = last.rows.iter().map(|row| (row.state, row.next.as_deref())).collect();
        assert_eq!(seen, [(State::Stopped, None), (State::Stopped, None), (State::Parked, None)]);
    }

    #[test]
    fn a_tree_that_went_down_with_its_host_gets_a_minute_to_start() {
        let started =
            EventData::DaemonStarted { follows: false, planned: false, boot: Some("one") };
        let last = replay(vec![
            FactLine::new(1, 0, "", 0, started, String::new()),
            FactLine::note(2, 1, "t", 1, "starting", String::new()),
            FactLine::note(3, 1, "t/a", 2, "starting", String::new()),
            FactLine::note(4, 1, "t/a", 2, "started", String::new()).with("pid", i32::MAX),
        ]);
        assert_eq!(last.rows[1].reason.as_deref(), Some("went down with the host"));

        let cause = |boot, uptime| {
            last.problems_in_boot(Some(boot), uptime).problems.pop().map(|it| it.cause)
        };

        assert!(cause("one", 5_000).is_some_and(|cause| cause.contains("has died")));
        assert_eq!(cause("two", 5_000), None);
        assert!(cause("two", 60_000).is_some_and(|cause| cause.contains("the host went down")));
    }

    #[test]
    fn an_unrelated_process_is_not_attributed_to_a_service() {
        assert!(!belongs_to_service(std::process::id().cast_signed(), "t/a"));
    }
}
