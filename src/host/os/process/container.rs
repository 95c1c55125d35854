//! Observes the container that a wrapper process (`woodward contain`) stands for.
//!
//! The wrapper has a recognizable name, and keeps `/proc/PID/cgroup` of the container's first
//! process open. Any daemon can find the container from that, even one that has adopted the
//! wrapper, and a service without a container costs one small read. A wrapper whose container is
//! not on this host takes another name.

use std::fs;
use std::path::{Path, PathBuf};

use crate::os::cgroups::cgroup::directory_of;
use crate::os::procfs;

/// The process name of a wrapper.
const WRAPPER_NAME: &str = "woodward-ctr";
/// The process name of a wrapper that has no container to show.
#[cfg(feature = "full")]
const REMOTE_WRAPPER_NAME: &str = "woodward-remote";

/// What the main process of a service stands for.
pub enum Wrapped {
    /// The service is not a container, or its processes are not on this host.
    Nothing,
    /// The container has not started yet.
    Starting,
    Running(ContainerProcess),
}

/// The first process of a container.
pub struct ContainerProcess {
    pid: i32,
    wrapper: i32,
}

/// Returns the container of the service whose main process is `main`.
pub fn wrapped_by(main: i32) -> Wrapped {
    let wrapper = procfs::of(main);
    if !wrapper.has_name(WRAPPER_NAME) {
        return Wrapped::Nothing;
    }
    let Some(files) = wrapper.open_files() else { return Wrapped::Nothing };
    let mut pids = files.filter_map(|(_, file)| {
        let (pid, name) = file.to_str()?.strip_prefix("/proc/")?.split_once('/')?;
        Some((pid.parse::<i32>().ok()?, name.to_owned()))
    });
    // The wrapper also opens its own `cgroup` file for a moment.
    let found = pids.find_map(|(pid, name)| match (pid == main, name.as_str()) {
        (false, "cgroup") => Some(Wrapped::Running(ContainerProcess { pid, wrapper: main })),
        // This is how the wrappers of earlier releases show that the container is not on this host.
        (true, "limits") => Some(Wrapped::Nothing),
        _ => None,
    });
    found.unwrap_or(Wrapped::Starting)
}

/// Marks this process as a wrapper.
#[cfg(feature = "full")]
pub fn name_wrapper() {
    // Without the name, the service is only measured as an ordinary one.
    if let Ok(name) = std::ffi::CString::new(WRAPPER_NAME) {
        let _ = nix::sys::prctl::set_name(&name);
    }
}

/// Makes the container's first process known for the rest of this wrapper's life. `None` means that
/// it is not on this host.
#[cfg(feature = "full")]
pub fn announce(first: Option<i32>) -> Option<ContainerProcess> {
    let found = first.and_then(|pid| Some((pid, procfs::of(pid).open("cgroup").ok()?)));
    // Unlike `prctl`, this file names the process whichever thread writes it. If that fails, the
    // service only lacks its figures.
    let _ = fs::write(
        "/proc/self/comm",
        if found.is_some() { WRAPPER_NAME } else { REMOTE_WRAPPER_NAME },
    );

    let (pid, file) = found?;
    std::mem::forget(file);
    Some(ContainerProcess { pid, wrapper: std::process::id().cast_signed() })
}

/// Returns a process of the container with this ID. The runtime reports `pid`, which is wrong if it
/// runs in another PID namespace.
#[cfg(feature = "full")]
pub fn find_by_id(id: &str, pid: i32) -> Option<i32> {
    let is_member = |pid: &i32| cgroups_of_main_thread(*pid).as_str().contains(id);
    if !has_container_id(id) {
        return None;
    }
    let all = procfs::pids().ok()?;
    if is_member(&pid) {
        return Some(pid);
    }

    // PIDs wrap around, so the lowest one may belong to a child that is about to exit.
    let by_age = all.filter(is_member).map(|pid| (crate::os::clock::started(pid), pid));
    by_age.filter(|(started, _)| *started != 0).min().map(|(_, pid)| pid)
}

/// Reads the file of the thread, because an open `/proc/PID/cgroup` would look like an
/// announcement.
#[cfg(feature = "full")]
fn cgroups_of_main_thread(pid: i32) -> procfs::Cgroups {
    procfs::Cgroups::read(procfs::of(pid).path(&format!("task/{pid}/cgroup")))
}

fn has_container_id(name: &str) -> bool {
    name.split(|c: char| !c.is_ascii_hexdigit()).any(|digits| digits.len() == 64)
}

/// Returns the cgroup of a process for a controller, and whether that controller is on cgroup v1.
fn cgroup_of(pid: i32, controller: &str) -> Option<(PathBuf, bool)> {
    let cgroups = procfs::of(pid).cgroups();
    let groups = || cgroups.entries();
    let v1 =
        groups().find(|(controllers, _)| controllers.split(',').any(|name| name == controller));
    let (_, group) = v1.or_else(|| groups().find(|(controllers, _)| controllers.is_empty()))?;
    Some((group.into(), v1.is_some()))
}

/// The cgroup of a container for one controller.
pub struct ContainerCgroup {
    directory: PathBuf,
    is_v1: bool,
}

impl ContainerCgroup {
    /// Reads a file, whose name depends on the cgroup version.
    pub(crate) fn read(&self, v1: &str, v2: &str) -> Option<String> {
        fs::read_to_string(self.directory.join(if self.is_v1 { v1 } else { v2 })).ok()
    }

    /// Reads a file that contains one number.
    pub(crate) fn number(&self, v1: &str, v2: &str) -> Option<u64> {
        self.read(v1, v2)?.trim().parse().ok()
    }

    /// Returns whether the OOM killer has killed a process in this memory cgroup.
    #[cfg(feature = "full")]
    pub fn has_oom_kills(&self) -> bool {
        let events = self.read("memory.oom_control", "memory.events").unwrap_or_default();
        events.lines().filter_map(|line| line.strip_prefix("oom_kill ")).any(|count| count != "0")
    }
}

impl ContainerProcess {
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Returns the container's cgroup for a controller, unless the container shares it with the
    /// wrapper.
    pub fn cgroup(&self, controller: &str) -> Option<ContainerCgroup> {
        let (group, is_v1) = cgroup_of(self.pid, controller)?;
        let (outside, _) = cgroup_of(self.wrapper, controller)?;
        // An init in the container may have moved itself into a cgroup below the container's.
        let is_top = |group: &&Path| {
            group.file_name().is_some_and(|name| has_container_id(&name.to_string_lossy()))
        };
        let top = group.ancestors().find(is_top).into_iter();
        let group = top.chain([group.as_path()]).find(|group| !outside.starts_with(group))?;
        let directory = if is_v1 {
            Path::new("/sys/fs/cgroup").join(controller).join(group.strip_prefix("/").ok()?)
        } else {
            directory_of(group.to_str()?)?
        };
        Some(ContainerCgroup { directory, is_v1 })
    }

    /// Returns the bytes of memory that the container uses.
    pub(crate) fn memory(&self) -> Option<u64> {
        self.cgroup("memory")?.number("memory.usage_in_bytes", "memory.current")
    }

    /// Returns whether a socket in the container's network namespace listens on a TCP port, other
    /// than on a loopback address.
    pub fn is_listening(&self, port: u16) -> bool {
        let listeners = crate::os::channels::address_holders::tcp_listeners(procfs::of(self.pid));
        listeners.iter().any(|(address, _)| address.port() == port && !address.ip().is_loopback())
    }
}

/// Moves a process into the cgroups of this process's parent, so that it outlives this service.
#[cfg(feature = "full")]
pub fn move_to_parent_cgroups(pid: i32) {
    let groups = cgroups_of_main_thread(nix::unistd::getppid().as_raw());
    for (controllers, group) in groups.entries() {
        let directory = match controllers {
            "" => directory_of(group),
            _ => Some(
                format!("/sys/fs/cgroup/{}{group}", controllers.trim_start_matches("name=")).into(),
            ),
        };
        // A hierarchy that this user cannot write to is not one in which the service is stopped.
        if let Some(directory) = directory {
            let _ = fs::write(directory.join("cgroup.procs"), pid.to_string());
        }
    }
}
