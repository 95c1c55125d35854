//! Lists the processes of all generations by cgroup, and signals a single one of them.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use serde::{Deserialize, Serialize};

use crate::os::cgroups::cgroup::Cgroups;
use crate::os::keeper::client::Client;

/// The live processes of one generation of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The path of the service.
    pub path: String,
    /// The generation number.
    pub generation: u64,
    /// The PIDs, in the order in which the kernel lists them.
    pub pids: Vec<i32>,
}

impl Cgroups {
    /// Returns each cgroup that contains processes, as its relative path (such as `acs/naming+17`)
    /// and its PIDs.
    fn populated(&self) -> Vec<(String, Vec<i32>)> {
        let mut found = Vec::new();
        for group in self.all() {
            let text =
                std::fs::read_to_string(group.directory().join("cgroup.procs")).unwrap_or_default();
            let pids: Vec<i32> = text.lines().filter_map(|line| line.parse().ok()).collect();
            if !pids.is_empty()
                && let Some(place) = self.relative_path(group.directory())
            {
                found.push((place, pids));
            }
        }
        found
    }
}

impl Client {
    /// See [`crate::os::Os::processes`].
    pub fn processes(&self) -> Option<Vec<Members>> {
        let inhabited = self.cgroups.as_ref()?.populated();
        let table = self.lock();
        let mut found: BTreeMap<(String, u64), Vec<i32>> = BTreeMap::new();
        for (place, pids) in inhabited {
            let known = table
                .owner_of_cgroup(&place)
                .map(|(path, generation)| (path.to_string(), generation));
            found.entry(known.unwrap_or((place, 0))).or_default().extend(pids);
        }
        let members = |((path, generation), pids)| Members { path, generation, pids };
        Some(found.into_iter().map(members).collect())
    }

    /// See [`crate::os::Os::signal_member`].
    pub fn signal_member(
        &self,
        path: &str,
        generation: u64,
        pid: i32,
        signal: i32,
    ) -> io::Result<()> {
        // SAFETY: the call takes no pointers.
        let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new and has no other owner.
        let process = unsafe { OwnedFd::from_raw_fd(fd as i32) };
        // The pidfd is already open, so the signal cannot reach another process even if the PID is
        // reused after this check.
        if !self.owner(pid).is_some_and(|(owner, of)| *owner == *path && of == generation) {
            return Err(io::Error::from_raw_os_error(libc::ESRCH));
        }
        let none = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: the pidfd is open, and a null `siginfo_t` pointer is allowed.
        let sent = unsafe {
            libc::syscall(libc::SYS_pidfd_send_signal, process.as_raw_fd(), signal, none, 0)
        };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }
}
