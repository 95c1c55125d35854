//! Follows the processes that a helper command leaves behind on purpose, such as the delivery that
//! `sendmail` starts in the background.

use std::collections::HashSet;

use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getpgid, getpid};

use crate::os::cgroups::cgroup::Group;
use crate::os::process::process_tree::{is_zombie, session};
use crate::os::{Os, procfs};

/// The processes that a command has left behind.
#[derive(Debug)]
pub struct Leftovers(Members);

#[derive(Debug)]
enum Members {
    Cgroup(Group),
    /// The children of `reaper` whose PID, process group or session is among `ids`.
    Orphans {
        reaper: i32,
        ids: HashSet<i32>,
    },
}

/// The children of a subreaper before a command starts. Without a cgroup, the command's leftovers
/// are the children that the subreaper gains. Nothing else identifies them, because a mail program
/// starts a new session and clears its environment.
pub struct ChildrenBefore {
    reaper: i32,
    pids: HashSet<i32>,
}

/// Returns the PID, the process group and the session of a process, or 0 for those that are gone.
fn ids_of(pid: i32) -> [i32; 3] {
    [pid, getpgid(Some(Pid::from_raw(pid))).map_or(0, Pid::as_raw), session(pid)]
}

impl ChildrenBefore {
    fn of(reaper: i32) -> ChildrenBefore {
        ChildrenBefore { reaper, pids: procfs::of(reaper).children().into_iter().collect() }
    }

    /// Lists the children of this process. It gains orphans only if it is a subreaper.
    pub fn of_this_process() -> ChildrenBefore {
        ChildrenBefore::of(getpid().as_raw())
    }

    /// Returns the leftovers of a command that has exited since.
    pub fn leftovers(self) -> Leftovers {
        let gained =
            procfs::of(self.reaper).children().into_iter().filter(|pid| !self.pids.contains(pid));
        let shared = ids_of(self.reaper);
        let ids = gained.flat_map(ids_of).filter(|id| *id != 0 && !shared.contains(id)).collect();

        Leftovers(Members::Orphans { reaper: self.reaper, ids })
    }
}

impl Leftovers {
    /// Returns whether all of them have exited, and reaps those that are children of this process.
    pub fn are_gone(&self) -> bool {
        let (reaper, ids) = match &self.0 {
            Members::Cgroup(group) => return group.is_empty(),
            Members::Orphans { reaper, ids } => (*reaper, ids),
        };

        let is_member = |pid: &i32| ids_of(*pid).iter().any(|id| ids.contains(id));
        let members =
            || procfs::of(reaper).children().into_iter().filter(is_member).collect::<Vec<i32>>();
        let found = members();
        if !found.iter().all(|pid| is_zombie(*pid)) {
            return false;
        }
        if reaper == getpid().as_raw() {
            for pid in &found {
                // Another thread may have reaped it.
                let _ = waitpid(Pid::from_raw(*pid), Some(WaitPidFlag::WNOHANG));
            }
        }

        // A member may have forked and exited between the listing and the check.
        members().iter().all(|pid| found.contains(pid))
    }
}

impl Os {
    /// Lists the keeper's children for [`Os::leftovers`], unless cgroups make that unnecessary.
    pub fn children_before(&self) -> Option<ChildrenBefore> {
        self.client.cgroups.is_none().then(|| ChildrenBefore::of(self.keeper()))
    }

    /// Returns the processes that a generation with the kill mode `process` has left behind.
    pub fn leftovers(
        &self,
        path: &str,
        generation: u64,
        before: Option<ChildrenBefore>,
    ) -> Option<Leftovers> {
        match self.client.group(path, generation) {
            Some(group) => Some(Leftovers(Members::Cgroup(group))),
            None => before.map(ChildrenBefore::leftovers),
        }
    }
}
