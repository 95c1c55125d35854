//! Detects kills for the memory limit that woodward shares with all its services, such as that of a
//! container.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use woodward_model::plan::resources::without_leaf;
use woodward_model::util::mounts;

use super::limits::read_oom_kills;
use crate::os::procfs;

/// cgroup v1 shows a value above this one if there is no limit.
const UNLIMITED: u64 = 1 << 60;

/// The memory cgroup in which woodward was started.
pub struct SharedMemoryLimit {
    limit: PathBuf,
    events: PathBuf,
    /// The number of kills that are older than this daemon, or have been matched with an exit.
    explained: AtomicU64,
}

impl SharedMemoryLimit {
    /// Finds the cgroup, which may be mounted read-only.
    pub fn find() -> Option<SharedMemoryLimit> {
        let groups = procfs::OWN.cgroups();
        let mounts = mounts::read().ok()?;

        groups.entries().find_map(|(controllers, group)| {
            let (file_system, limit, events) = match controllers {
                "" => ("cgroup2", "memory.max", "memory.events"),
                "memory" => ("cgroup", "memory.limit_in_bytes", "memory.oom_control"),
                _ => return None,
            };

            mounts.iter().filter(|mount| mount.file_system == file_system).find_map(|mount| {
                let directory = mount.locate(without_leaf(group))?;
                let events = directory.join(events);
                let explained = read_oom_kills(&events)?.into();
                Some(SharedMemoryLimit { limit: directory.join(limit), events, explained })
            })
        })
    }

    /// Matches one new kill with a process that has died of SIGKILL, and returns the limit in
    /// bytes. Linux does not report which process it has killed, so the match is only likely.
    pub fn explain_kill(&self) -> Option<u64> {
        if read_oom_kills(&self.events)? <= self.explained.load(Ordering::Relaxed) {
            return None;
        }

        self.explained.fetch_add(1, Ordering::Relaxed);
        fs::read_to_string(&self.limit).ok()?.trim().parse().ok().filter(|limit| *limit < UNLIMITED)
    }
}
