//! Finds the processes of a generation without cgroups.
//!
//! Every service starts in its own session and process group. A process that leaves both and loses
//! its parent is reparented to the keeper, which is a subreaper. It is then identified by its
//! environment marker ([`MARK`]). A program that sets its process title overwrites its environment,
//! so sessions and ancestors are used too.
//!
//! This is weaker than a cgroup. A process that leaves its session, overwrites its environment and
//! loses its parent is not found. If the keeper is a thread, it inherits no orphans, so losing the
//! parent is enough.

use std::io;
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use woodward_model::util::sort::StableSort;

use crate::os::procfs::{self, Stat};

/// The environment variable that marks the processes of a generation. Its value is
/// `path#generation`.
pub(in crate::os) use woodward_keeper::wire::MARK;

/// The processes of one generation.
#[derive(Clone, Debug)]
pub(in crate::os) struct ProcessTree {
    /// The keeper's PID.
    pub keeper: i32,
    /// The PID of the main process, which leads the session, or 0 if there was none.
    pub leader: i32,
    /// The value of [`MARK`].
    pub mark: String,
}

impl ProcessTree {
    /// Returns the processes that remain after the main process has been reaped: the keeper's
    /// orphans with this marker or session, and their relatives. A negative value stands for
    /// the process group.
    ///
    /// Fails if the processes cannot be listed, for example without a free descriptor.
    pub fn remaining(&self) -> io::Result<Vec<i32>> {
        let own = std::process::id() as i32;
        let mut orphans = procfs::of(self.keeper).try_children()?;
        orphans.retain(|&pid| pid != own && pid != self.leader && !is_zombie(pid));
        let mut left: Vec<i32> = orphans
            .iter()
            .copied()
            .filter(|&pid| session(pid) == self.leader || self.is_marked(pid))
            .collect();

        // Include other members of their sessions and their descendants, which may have overwritten
        // their environment.
        let sessions: Vec<i32> = left.iter().map(|&pid| session(pid)).collect();
        let ours = [session(0), session(self.keeper), 0];
        let related = |pid: &i32| {
            let session = session(*pid);
            !ours.contains(&session) && sessions.contains(&session) && !left.contains(pid)
        };
        let more: Vec<i32> = orphans.iter().copied().filter(related).collect();
        left.extend(more);

        let mut at = 0;
        while let Some(&pid) = left.get(at) {
            let below = procfs::of(pid).children();
            left.extend(below.into_iter().filter(|&pid| !is_zombie(pid)));
            at += 1;
        }

        if self.leader > 1 && process_group_is_alive(self.leader) {
            left.push(-self.leader);
        }
        Ok(left)
    }

    /// Like [`ProcessTree::remaining`], but with the process group expanded into PIDs.
    pub fn members(&self) -> Vec<i32> {
        let mut members = self.remaining().unwrap_or_default();
        if members.iter().any(|pid| *pid < 0) {
            members.retain(|pid| *pid > 0);
            members.extend(woodward_keeper::process_tree(&[self.leader], &[]));
        }
        members.stable_sort();
        members.dedup();
        members
    }

    /// Waits until no process is left. With `kill`, it keeps killing them meanwhile. Nothing
    /// signals their exit, so this polls at growing intervals.
    pub async fn wait_until_empty(&self, kill: bool) {
        let mut pause = Duration::from_millis(1);
        loop {
            let left = self.remaining();
            if left.as_ref().is_ok_and(Vec::is_empty) {
                return;
            }
            if kill && let Ok(left) = left {
                for pid in left {
                    // A negative PID is a process group.
                    woodward_keeper::kill(pid.abs(), libc::SIGKILL, pid < 0);
                }
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_secs(1));
        }
    }

    fn is_marked(&self, pid: i32) -> bool {
        is_marked(pid, &self.mark)
    }
}

/// Returns all processes with this environment marker.
pub(in crate::os) fn marked(mark: &str) -> Vec<i32> {
    procfs::pids().into_iter().flatten().filter(|&pid| is_marked(pid, mark)).collect()
}

/// Returns all processes of a tree. `leaders` are its known main processes.
pub(in crate::os) fn tree_processes(tree: &str, leaders: &[i32]) -> Vec<i32> {
    woodward_keeper::process_tree(leaders, &[format!("{MARK}={tree}/").into_bytes()])
}

/// Keeps killing the processes of a tree, and resolves when none is left.
pub(in crate::os) async fn kill_tree(tree: &str, leaders: &[i32]) {
    loop {
        let left = tree_processes(tree, leaders);
        // Without a free descriptor the list is empty too, which proves nothing.
        if left.is_empty() && procfs::pids().is_ok() {
            return;
        }
        for pid in left {
            woodward_keeper::kill(pid.abs(), libc::SIGKILL, pid < 0);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn is_marked(pid: i32, mark: &str) -> bool {
    let environment = woodward_keeper::environment(pid);
    let mark = format!("{MARK}={mark}");
    environment.split(|&b| b == 0).any(|variable| variable == mark.as_bytes())
}

/// Describes processes briefly, as in `nginx, pid 4711, and 3 more`. Returns `None` if they are
/// already exiting.
pub(in crate::os) fn describe(mut pids: Vec<i32>) -> Option<String> {
    pids.retain(|&pid| !is_zombie(pid));
    pids.stable_sort();
    let first = *pids.first()?;
    let name = procfs::of(first).name()?;
    let more = match pids.len() - 1 {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    Some(format!("{}, pid {first}{more}", name.trim_end()))
}

/// Returns the session ID of a process, or 0 if the process does not exist.
pub(in crate::os) fn session(pid: i32) -> i32 {
    // SAFETY: the call takes no pointers.
    unsafe { libc::getsid(pid) }.max(0)
}

/// Returns the process group of a process, if the process exists.
pub(in crate::os) fn process_group(pid: i32) -> Option<i32> {
    nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(pid))).ok().map(nix::unistd::Pid::as_raw)
}

/// Returns whether this process group contains a process that is not a zombie.
pub(in crate::os) fn process_group_is_alive(group: i32) -> bool {
    // SAFETY: the call takes no pointers, and signal 0 only checks for processes.
    if unsafe { libc::kill(-group, 0) } != 0
        && io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH)
    {
        return false;
    }
    let Ok(mut pids) = procfs::pids() else { return true };
    pids.any(|pid| {
        let stat = Stat::of(pid);
        !stat.has_ended() && stat.field(5) == Some(group)
    })
}

/// Opens a pidfd. Fails with `ESRCH` if the process does not exist.
pub(in crate::os) fn pidfd(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    let fd = i32::try_from(fd).map_err(io::Error::other)?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Returns whether the kernel lacks `pidfd_open`, as RHEL 8 does, or a container runtime blocks the
/// call.
pub fn lacks_pidfd_open() -> bool {
    pidfd(std::process::id() as i32)
        .is_err_and(|e| matches!(e.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)))
}

/// Waits up to `time` for a process to exit, and returns whether it has.
pub fn ends_within(pid: i32, time: Duration) -> bool {
    let pidfd = match pidfd(pid) {
        Ok(pidfd) => pidfd,
        Err(error) => return error.raw_os_error() == Some(libc::ESRCH) || poll_for_exit(pid, time),
    };
    let time = PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX);
    poll(&mut [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)], time).is_ok_and(|ended| ended > 0)
}

/// Returns whether a process will never run its own code again, because each of its threads is
/// exiting or has SIGKILL pending. Its descriptors stay open for as long as one thread is stuck in
/// the kernel.
pub fn is_dying(pid: i32) -> bool {
    const PF_EXITING: u64 = 0x4;
    const PF_SIGNALED: u64 = 0x400;
    const SIGKILL_BIT: u64 = 1 << (libc::SIGKILL - 1);

    let threads = procfs::of(pid).threads();
    let is_doomed = |stat: Stat| {
        let has_bits =
            |field, bits| stat.field::<u64>(field).is_some_and(|value| value & bits != 0);
        stat.state().is_none() || has_bits(9, PF_EXITING | PF_SIGNALED) || has_bits(31, SIGKILL_BIT)
    };
    let read = |thread: &i32| Stat::of_thread(pid, *thread);

    !threads.is_empty() && threads.iter().all(|thread| read(thread).is_ok_and(is_doomed))
}

/// Like [`ends_within`], for when no pidfd can be opened, such as at the descriptor limit.
fn poll_for_exit(pid: i32, time: Duration) -> bool {
    const INTERVAL_MS: u16 = 50;
    let has_exited = || {
        // An entry that is missing proves nothing, because `hidepid` hides those of other users.
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), None)
            == Err(nix::errno::Errno::ESRCH)
            || Stat::read(pid).is_ok_and(|stat| stat.state().is_some() && stat.has_ended())
    };
    for _ in 0..time.as_millis().div_ceil(INTERVAL_MS.into()) {
        if has_exited() {
            return true;
        }
        let _ = poll(&mut [], INTERVAL_MS);
    }
    has_exited()
}

/// Returns whether a process is stopped by a signal such as SIGSTOP. A stop by a debugger does not
/// count.
pub fn is_suspended(pid: i32) -> bool {
    Stat::of(pid).state() == Some('T')
}

/// Returns whether a process is a zombie or does not exist.
pub(in crate::os) fn is_zombie(pid: i32) -> bool {
    Stat::read(pid).is_ok_and(|stat| stat.has_ended())
}
