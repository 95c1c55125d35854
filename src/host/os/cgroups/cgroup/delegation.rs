//! Delegates a service's cgroup to a container runtime. These functions run in the service's own
//! processes, not in the daemon.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use woodward_model::plan::resources::{Controller, Home};
use woodward_model::util::mounts;

use super::{AFTER_KILL, GENERATION_MARK, Group, LEAF, directory_of};
use crate::os::procfs;

/// The cgroup in which systemd runs the control commands of a unit with delegation.
const SYSTEMD_CONTROL: &str = ".control";

/// Delegates this process's cgroup, so that a container runtime can create child cgroups with
/// controllers in it. This process moves into a leaf.
///
/// Returns the path of the delegated cgroup as `/proc/PID/cgroup` shows it, or `None` if there is
/// no writable cgroup.
pub fn lend() -> Option<String> {
    let name = lent()?;
    let aside = directory_of(&name)?.join(LEAF);
    match fs::create_dir(&aside) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return None,
        _ => {}
    }
    fs::write(aside.join("cgroup.procs"), "0").ok()?;
    Some(name)
}

/// Returns the path of the cgroup that [`lend`] delegates, or has delegated, for this process.
pub fn lent() -> Option<String> {
    let own = procfs::OWN.cgroups().unified()?;
    let ours = |(_, last): &(&str, &str)| [LEAF, AFTER_KILL, SYSTEMD_CONTROL].contains(last);
    let above = own.rsplit_once('/').filter(ours).map(|(above, _)| above);
    Some(above.map_or(own.clone(), str::to_owned))
}

/// Returns whether a container runtime would fail to enable a controller of cgroup v2 for the
/// delegated cgroup `name`, because a cgroup above it contains processes. woodward leaves its own
/// cgroup only to enforce a limit.
pub fn is_controller_blocked(name: &str, controller: Controller) -> bool {
    let Some(dir) = directory_of(name) else { return false };
    if *controller.home() != Home::V2 {
        return false;
    }
    let lacking = dir.ancestors().take_while(|dir| !controller.is_in(dir));

    // The root of the hierarchy has no type, and may contain processes.
    lacking.filter_map(Path::parent).any(|above| {
        above.join("cgroup.type").exists()
            && fs::read(above.join("cgroup.procs")).is_ok_and(|processes| !processes.is_empty())
    })
}

/// Strips the generation from a path that [`lent`] returned. The result is the same for all
/// generations of a service.
pub fn child_of(name: &str) -> &str {
    let own = format!("/{}", std::env::var("WOODWARD_GENERATION").unwrap_or_default());
    match name.rsplit_once(GENERATION_MARK) {
        Some((child, number)) if !number.contains('/') => child,
        // This is the nested layout.
        _ => name.strip_suffix(&own).unwrap_or(name),
    }
}

/// Returns whether a container's cgroup below the delegated one contains processes. Returns `None`
/// if nothing was delegated.
pub fn has_guests() -> Option<bool> {
    let dir = directory_of(&lent()?)?;
    let below =
        fs::read_dir(&dir).ok()?.flatten().filter(|e| e.file_type().is_ok_and(|t| t.is_dir()));
    let below = below
        .filter(|entry| entry.file_name() != AFTER_KILL && entry.file_name() != SYSTEMD_CONTROL);
    let (aside, guests): (Vec<_>, Vec<_>) = below.partition(|entry| entry.file_name() == LEAF);
    (!aside.is_empty()).then(|| guests.iter().any(|entry| !Group::new(entry.path()).is_empty()))
}

/// Waits until process `pid` exits, then kills everything in the delegated cgroup, including this
/// process.
pub fn kill_with(pid: i32) {
    // Kill the whole delegated cgroup, because the container is not in the same leaf as its
    // wrapper.
    let kill_file = lent().and_then(|name| Some(directory_of(&name)?.join("cgroup.kill")));
    while !crate::os::process::process_tree::ends_within(pid, Duration::from_secs(3600)) {}
    if let Some(kill_file) = kill_file {
        let _ = fs::write(kill_file, "1");
    }
}

/// Removes the cgroups that a container runtime has left at and below this path in the v1
/// hierarchies.
pub fn clear_v1(name: &str) {
    let v1 = mounts::read()
        .unwrap_or_default()
        .into_iter()
        .filter(|mount| mount.file_system == "cgroup");
    for dir in v1.map(|mount| mount.point.join(name.trim_start_matches('/'))) {
        for below in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let _ = fs::remove_dir(below.path());
        }
        // Also remove woodward's own parent cgroups if they are empty.
        let ours = |dir: &&Path| dir.to_string_lossy().contains("/woodward-");
        let _ = dir.ancestors().take_while(ours).try_for_each(fs::remove_dir);
    }
}
