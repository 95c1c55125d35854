//! Recognizes the processes and the run state of a woodward that is already running.

use std::path::Path;

use woodward_host::os::{self, procfs};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sort::StableSort;

/// Fails if `state` is a copy of another woodward's run state, such as a restored backup. That
/// woodward's services would be mistaken for leftover processes.
pub fn reject_copied_state(state: &Path, what: &str) -> Result<(), Failure> {
    let Some(pid) = os::original_of(state) else { return Ok(()) };
    let at = state.display();
    let message =
        format!("cannot {what}: {at} is a copy of the run state of another woodward, pid {pid}");
    Err(Failure::new(Code::TryAgain, message).hint(format!(
        "remove the copy with rm -r {at} (it does not contain the history of events)"
    )))
}

/// Returns the trees other than those in `named` whose services a killed woodward has left in this
/// run state.
pub fn other_trees_left(state: &Path, named: &[String]) -> Vec<String> {
    if woodward_keeper::served(state).is_some() {
        return Vec::new();
    }

    let running = woodward_keeper::noted(state);
    let mut others: Vec<&str> =
        running.iter().map(|process| ChildPath::new(&process.name).tree()).collect();
    // A name that starts with a plus sign belongs to one of the daemon's own commands.
    others.retain(|tree| {
        !tree.starts_with('+') && !named.iter().any(|id| ChildPath::new(id).tree() == *tree)
    });
    others.stable_sort();
    others.dedup();
    others.into_iter().map(str::to_owned).collect()
}

/// Announces that `run` will stop the services of trees other than those in `named`, because they
/// share a run state.
pub fn announce_other_trees(state: &Path, named: &[String]) {
    let others = other_trees_left(state, named);
    if !others.is_empty() {
        let (named, others) = (named.join(", "), others.join(", "));
        print_stderr(format_args!(
            "warning: {named} ran in one woodward with other trees; this also stops: {others}"
        ));
    }
}

/// Returns the PID of the `woodward run` process: the parent of `daemon` if it runs the same
/// program, and otherwise `daemon` itself.
pub fn keeper_of(daemon: i32) -> i32 {
    let program = |pid: i32| procfs::of(pid).program();
    match os::Stat::of(daemon).parent() {
        Some(parent) if program(parent).is_some_and(|exe| Some(exe) == program(daemon)) => parent,
        _ => daemon,
    }
}

/// Returns whether a process is in the cgroup of a systemd unit, or below it.
pub fn is_in_unit(pid: i32, unit: &str) -> bool {
    let cgroups = procfs::of(pid).cgroups();
    // systemd puts an underscore before a name that could clash with a file of the cgroup.
    cgroups
        .as_str()
        .split(['/', '\n'])
        .any(|name| name == unit || name.strip_prefix('_') == Some(unit))
}

/// Returns the systemd service that contains a process. The manager of a user does not count.
pub fn unit_of_process(pid: i32) -> Option<String> {
    let cgroups = procfs::of(pid).cgroups();
    let mut names = cgroups.as_str().split(['/', '\n']);

    names.find(|name| name.ends_with(".service") && !name.starts_with("user@")).map(str::to_owned)
}

/// Returns the unit of which this process is a command, if systemd has started it directly.
pub fn own_unit() -> Option<String> {
    std::env::var_os("INVOCATION_ID")?;
    if !procfs::of(nix::unistd::getppid().as_raw()).has_name("systemd") {
        return None;
    }
    unit_of_process(std::process::id().cast_signed())
}

/// Makes a container start from scratch after it was killed with all its processes. In a shared PID
/// namespace, its run state looks like that of a keeper that has crashed.
pub fn forget_killed_container(places: &crate::control::places::Places, is_init: bool) {
    let has_other_root = procfs::of(1).has_other_root();
    // The root of another user's process cannot be inspected. `pause` is the first process of a
    // pod.
    let is_in_pod = procfs::of(1).has_name("pause");

    if (is_init || has_other_root || is_in_pod)
        && std::os::unix::net::UnixStream::connect(&places.socket).is_err()
    {
        woodward_keeper::forget_dead_run(&places.run);
    }
}
