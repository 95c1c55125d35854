//! Finds a woodward or its services again after their run state was deleted.
//!
//! A keeper restores its run state within a second. It cannot do that if it is dead, or if the
//! directory belonged to a login session that has ended. Without the lock and the table of
//! processes, the next `woodward run` would start every service a second time.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::{Pid, getsid};
use woodward_host::os::{self, clock, procfs};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::history_tail;
use woodward_host::record::events::kinds::EventKind;
use woodward_keeper::Noted;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sort::StableSort;

use super::existing::keeper_of;
use crate::control::places::Places;

/// The unit of a process's start time in `/proc`, in milliseconds.
const TICK: u64 = 10;
/// A start is assumed to be recorded within this many milliseconds.
const RECORDING_DELAY: u64 = 2000;
/// A killed keeper remains the parent of its daemon for a moment.
const DYING: std::time::Duration = std::time::Duration::from_millis(300);

/// Makes sure that the run state knows every service that is still running, so that they are
/// adopted or swept. Fails if their woodward is still running too. With `in_any_session`, that
/// includes one whose run state was in a session's directory.
pub fn recover(places: &Places, in_any_session: bool, what: &str) -> Result<(), Failure> {
    let has_table = woodward_keeper::look(&places.run).is_ok();
    if has_table && !in_any_session || woodward_keeper::served(&places.run).is_some() {
        return Ok(());
    }

    let processes = session_leaders();
    let mut supervised = HashSet::new();
    for daemon in processes.iter().filter_map(|pid| Daemon::read(*pid)) {
        let has_same_history = is_same(daemon.history.as_deref(), places.history.as_deref());
        let is_in_session = daemon.run.file_name() == places.run.file_name()
            && daemon.run.parent().is_some_and(|dir| dir.ends_with("woodward"))
            && (has_same_history || daemon.run.starts_with("/run/user"));
        let has_same_state =
            is_same(Some(&daemon.run), Some(&places.run)) && shares(daemon.pid, "mnt");

        if (has_same_state || in_any_session && is_in_session)
            && !os::ends_within(daemon.keeper, DYING)
        {
            let pid = daemon.keeper;
            let run = daemon.run.display();
            let message =
                format!("cannot {what}: another woodward is already running in {run} (pid {pid})");
            return Err(Failure::new(Code::TryAgain, message).hint(format!(
                "if woodward status does not find it, run `kill {pid}`, which stops its services in order"
            )));
        }
        supervised.extend(woodward_keeper::noted(&daemon.run).iter().map(|process| process.pid));
    }

    if has_table {
        return Ok(());
    }

    // The history may be a copy of that of another woodward, whose services must be left alone.
    let is_abandoned = |pid| {
        !supervised.contains(&pid)
            && is_in_this_container(pid)
            && !writes_to_a_running_woodward(pid)
    };
    let found = services(&processes, is_abandoned, &places.run, places.history.as_deref());
    if found.is_empty() {
        return Ok(());
    }

    let run = places.run.display();
    let count = found.len();
    woodward_keeper::restore_table(&places.run, &found).map_err(|error| {
        Failure::new(
            Code::TryAgain,
            format!("cannot {what}: cannot record its running services in {run}: {error}"),
        )
    })?;
    print_stderr(format_args!(
        "warning: the run state in {run} was deleted; services that still run: {count}"
    ));
    Ok(())
}

/// Returns the session leaders. A keeper starts its daemon and every service in a new session.
fn session_leaders() -> Vec<i32> {
    let pids = procfs::pids().into_iter().flatten();
    pids.filter(|pid| {
        getsid(Some(Pid::from_raw(*pid))).is_ok_and(|session| session.as_raw() == *pid)
    })
    .collect()
}

/// Returns whether a process has the PID namespace and the root directory of this process. Every
/// first start waits for the search, so this is tested only for a process that already looks like
/// one of woodward's.
fn is_in_this_container(pid: i32) -> bool {
    shares(pid, "pid") && is_same(Some(&procfs::of(pid).path("root/")), Some(Path::new("/")))
}

/// Returns whether a process is in the same namespace of this kind as this process.
fn shares(pid: i32, namespace: &str) -> bool {
    let link = format!("ns/{namespace}");
    procfs::of(pid).inode(&link).is_some_and(|theirs| Some(theirs) == procfs::OWN.inode(&link))
}

/// Returns whether two paths lead to the same existing file.
fn is_same(one: Option<&Path>, other: Option<&Path>) -> bool {
    let id = |path: Option<&Path>| fs::metadata(path?).ok().map(|meta| (meta.dev(), meta.ino()));
    id(one).is_some_and(|one| Some(one) == id(other))
}

/// A daemon of this user and container whose keeper is alive.
struct Daemon {
    pid: i32,
    keeper: i32,
    run: PathBuf,
    history: Option<PathBuf>,
}

impl Daemon {
    fn read(pid: i32) -> Option<Daemon> {
        // Reading the command line of a process that is stuck on a file server can block, so few
        // are read.
        let channel = procfs::of(pid).link(&format!("fd/{}", woodward_keeper::CHANNEL))?;
        let is_candidate = channel.as_os_str().as_bytes().starts_with(b"socket:")
            && fs::metadata(procfs::of(pid).path("")).ok()?.uid()
                == nix::unistd::geteuid().as_raw()
            && is_in_this_container(pid);
        if !is_candidate {
            return None;
        }

        let keeper = keeper_of(pid);
        let has_keeper = keeper != pid;
        if !has_keeper {
            return None;
        }
        let line = procfs::of(pid).read("cmdline").ok()?;
        let words: Vec<&OsStr> = line.split(|byte| *byte == 0).map(OsStr::from_bytes).collect();
        let value = |flag: &str| {
            words.windows(2).find(|pair| pair[0] == flag).map(|pair| PathBuf::from(pair[1]))
        };
        if words.get(1).is_none_or(|word| *word != "daemon") {
            return None;
        }
        let run = value("--run")?;
        Some(Daemon { pid, keeper, run, history: value("--history") })
    }
}

/// Returns the main processes that belong to the run state `run`, in start order. A process is
/// recognized by the log pipe that it writes to, or by the event of its start.
fn services(
    leaders: &[i32],
    is_abandoned: impl Fn(i32) -> bool,
    run: &Path,
    history: Option<&Path>,
) -> Vec<Noted> {
    let last = last_events(history);
    let by_pid: HashMap<i32, &FactLine> =
        last.values().filter_map(|fact| Some((fact.started_pid()?, fact))).collect();
    let pipes = fs::canonicalize(run).unwrap_or_else(|_| run.to_owned()).join("log");
    let booted = clock::wall().saturating_sub(clock::boottime().0);

    let mut best = HashMap::new();
    for &pid in leaders {
        let start = by_pid.get(&pid);
        let owner = pipe_owner(pid, &pipes);
        if (start.is_none() && owner.is_none()) || !is_abandoned(pid) {
            continue;
        }

        let began = booted + clock::started(pid) * TICK;
        let recorded = start.filter(|fact| {
            (fact.at + 2 * TICK).checked_sub(began).is_some_and(|delay| delay <= RECORDING_DELAY)
        });
        let Some(path) = recorded.map(|fact| fact.path.clone()).or(owner) else {
            continue;
        };

        // A process that is older than the last exit of its service was spared by a stop.
        if last
            .get(&path)
            .is_some_and(|fact| !fact.has_kind(EventKind::Started) && began + 2 * TICK < fact.at)
        {
            continue;
        }

        let of_cgroup = os::restore_cgroup_location(run, &path, pid);
        let generation = recorded
            .map(|fact| fact.generation)
            .or_else(|| generation_of(pid))
            .or(of_cgroup)
            .unwrap_or(1);
        // Hooks and probes write to the same pipe, but are younger than the main process.
        let rank = (recorded.is_some(), generation, Reverse((began, pid)));
        let known = best.entry(path).or_insert(rank);
        *known = rank.max(*known);
    }

    let mut found: Vec<_> = best.into_iter().collect();
    found.stable_sort_by_key(|(_, (.., Reverse(order)))| *order);
    found
        .into_iter()
        .map(|(name, (_, generation, Reverse((_, pid))))| Noted { name, generation, pid })
        .collect()
}

/// Returns the last start or exit of each service in the last run.
fn last_events(history: Option<&Path>) -> HashMap<String, FactLine> {
    let booted = clock::wall().saturating_sub(clock::boottime().0);
    let mut is_first = |fact: &FactLine| fact.at < booted || fact.begins_run();
    let facts =
        history_tail::read_back_to(history, None, &mut is_first).unwrap_or_default().into_iter();
    let matters = |fact: &FactLine| {
        matches!(fact.event_kind(), EventKind::Started | EventKind::Ended | EventKind::StartFailed)
    };
    facts.filter(matters).map(|fact| (fact.path.clone(), fact)).collect()
}

/// Returns the service whose log pipe, in the directory `pipes`, is the standard output or error of
/// a process.
fn pipe_owner(pid: i32, pipes: &Path) -> Option<String> {
    ["fd/1", "fd/2"].into_iter().find_map(|fd| {
        let link = procfs::of(pid).link(fd)?;
        let name = link.strip_prefix(pipes).ok()?.to_str()?;
        let name = name.strip_suffix(" (deleted)").or(is_same(
            Some(&link),
            Some(&procfs::of(pid).path(fd)),
        )
        .then_some(name))?;
        Some(name.strip_suffix(".fifo")?.split('+').next()?.to_owned())
    })
}

/// Returns whether the standard output of a process is a log pipe in a run state that a keeper has
/// locked.
fn writes_to_a_running_woodward(pid: i32) -> bool {
    let Some(link) = procfs::of(pid).link("fd/1") else { return false };
    let mut states = link.ancestors().filter(|dir| dir.ends_with("log")).filter_map(Path::parent);
    link.extension().is_some_and(|end| end == "fifo")
        && states.any(|run| woodward_keeper::served(run).is_some())
}

/// Returns the generation in the environment of a process. A program that sets its title has
/// overwritten it.
fn generation_of(pid: i32) -> Option<u64> {
    let environment = woodward_keeper::environment(pid);
    let value = environment
        .split(|byte| *byte == 0)
        .find_map(|entry| entry.strip_prefix(b"WOODWARD_GENERATION="))?;
    std::str::from_utf8(value).ok()?.parse().ok()
}
