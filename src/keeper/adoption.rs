//! Adopts the processes of a previous keeper that was killed.
//!
//! ```text
//! state in keeper.tab    what is found                             new state
//! alive, PID known       the same process                          running, watched through a pidfd
//!                        no process, or the PID was reused         ended, status unknown
//! cloning                a matching process in that generation     running
//!                        no such process                           ended, status unknown
//! ended, failed                                                    unchanged
//! ```
//!
//! Adopted processes are not children of this keeper. Their pidfd signals their exit, and another
//! process reaps them. The exit status is available if the kernel keeps it for the pidfd (Linux
//! 6.15 and later), or while the process is still a zombie. Otherwise it is reported as unknown.
//! Signals are sent through the pidfd, because the PID may be reused.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::time::Duration;

use crate::daemon::{DAEMON_KILL_TIMEOUT, DaemonState};
use crate::keeper::{Keeper, entry_event};
use crate::log::log_line;
use crate::saved_table::{self, SavedEntry, Stage};
use crate::start::ClonedChild;
use crate::table::EntryState;
use crate::wire::Status;
use crate::{sweep, sys};

/// A function that returns the PIDs of a generation, given the state directory and the name and
/// generation that the daemon assigned.
pub type Members = fn(&Path, &str, u64) -> Vec<i32>;

/// Identifies a process even if its PID is reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProcessIdentity {
    pub pid: i32,
    /// The inode of the process's pidfd, which is unique until the next boot. 0 if the kernel has
    /// no such inodes.
    pub inode: u64,
    /// Boot clock readings from before and after the process was cloned, in nanoseconds.
    pub born: [u64; 2],
}

impl ProcessIdentity {
    /// Returns the identity of a child that was just cloned. `before` is the boot clock reading
    /// from before the clone.
    pub fn for_child(child: &ClonedChild, before: u64) -> ProcessIdentity {
        let inode = sys::pidfd_inode(child.pidfd.as_raw_fd()).unwrap_or(0);
        ProcessIdentity { pid: child.pid, inode, born: [before, sys::since_boot()] }
    }

    /// Returns the identity of an existing process, from its pidfd and its start time.
    pub fn for_found(pid: i32, pidfd: &OwnedFd, stat: &ProcStat) -> ProcessIdentity {
        let inode = sys::pidfd_inode(pidfd.as_raw_fd()).unwrap_or(0);
        ProcessIdentity { pid, inode, born: [stat.started * sys::tick_nanos(); 2] }
    }

    /// Opens a pidfd if the PID still belongs to this process, whether it is running or a zombie.
    pub fn open(&self) -> Option<OwnedFd> {
        let pidfd = sys::pidfd_open(self.pid)?;
        self.matches(Some(&pidfd)).then_some(pidfd)
    }

    /// Returns whether the PID still belongs to this process. This also works without `pidfd_open`,
    /// which RHEL 8 lacks.
    pub fn exists(&self) -> bool {
        self.matches(sys::pidfd_open(self.pid).as_ref())
    }

    fn matches(&self, pidfd: Option<&OwnedFd>) -> bool {
        match pidfd.and_then(|pidfd| sys::pidfd_inode(pidfd.as_raw_fd())) {
            Some(inode) if self.inode != 0 => inode == self.inode,
            _ => ProcStat::read(self.pid).is_some_and(|stat| {
                // The start time is in clock ticks, so allow one tick of error on each side.
                let tick = sys::tick_nanos();
                let born = stat.started.saturating_mul(tick);
                self.born[0].saturating_sub(tick) <= born
                    && born <= self.born[1].saturating_add(tick)
            }),
        }
    }
}

/// Selected fields of `/proc/PID/stat`.
pub(crate) struct ProcStat {
    pub zombie: bool,
    pub has_main_thread_exited: bool,
    pub parent: i32,
    pub session: i32,
    /// The start time, in clock ticks since boot.
    pub started: u64,
    /// The exit status in the format of `wait`. It also reads as 0 if we lack the permission to
    /// see it.
    status: i32,
    /// The kernel's `PF_*` flags of the process.
    flags: u64,
    /// The start and end addresses of the environment. Both are zero during an exec.
    environment: [u64; 2],
}

impl ProcStat {
    pub fn read(pid: i32) -> Option<ProcStat> {
        let mut text = [0; sys::STAT_SIZE];
        let text = sys::read_stat(pid, &mut text)?;
        let end = text.iter().rposition(|&b| b == b')')?;
        let rest = std::str::from_utf8(text.get(end + 2..)?).ok()?;
        // Index 0 is the third field of the file.
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        let has_main_thread_exited = matches!(*fields.first()?, "Z" | "X");
        Some(ProcStat {
            // If only the main thread has exited, the process is still alive.
            zombie: has_main_thread_exited && matches!(*fields.get(17)?, "0" | "1"),
            has_main_thread_exited,
            parent: fields.get(1)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            started: fields.get(19)?.parse().ok()?,
            status: fields.get(49)?.parse().ok()?,
            flags: fields.get(6)?.parse().ok()?,
            environment: [fields.get(47)?.parse().ok()?, fields.get(48)?.parse().ok()?],
        })
    }

    /// Returns whether the process has an environment, or will have one when its exec completes.
    /// Used after reading the environment returned nothing.
    pub fn may_have_environment(&self) -> bool {
        const PF_EXITING: u64 = 4;
        const PF_KTHREAD: u64 = 0x0020_0000;
        let [begin, end] = self.environment;
        !self.zombie && self.flags & (PF_EXITING | PF_KTHREAD) == 0 && (begin != end || end == 0)
    }
}

/// Returns the exit status of a process that is not our child, or `None` if it is still running.
pub(crate) fn poll_exit_status(pidfd: RawFd, pid: i32) -> Option<Status> {
    if !sys::readable(pidfd, Duration::ZERO) {
        return None;
    }
    let status = sys::pidfd_exit_status(pidfd)
        .or_else(|| {
            ProcStat::read(pid).filter(|stat| stat.zombie && sys::is_root()).map(|stat| stat.status)
        })
        // The process may have been reaped between the two previous attempts.
        .or_else(|| sys::pidfd_exit_status(pidfd));
    Some(match status {
        Some(status) if libc::WIFEXITED(status) => Status::Code(libc::WEXITSTATUS(status)),
        Some(status) => Status::Signal(libc::WTERMSIG(status)),
        None => Status::Unknown,
    })
}

impl Keeper {
    /// Adopts the entries that a previous keeper saved. Runs before the first daemon starts.
    ///
    /// `held` contains the pidfds that systemd's fd store kept open. Returns the number of
    /// processes that are still running and the number that have exited.
    pub fn take_over(
        &mut self,
        saved_entries: Vec<(usize, SavedEntry)>,
        held: &mut Vec<OwnedFd>,
        members: &dyn Fn(&str, u64) -> Vec<i32>,
    ) -> (u32, u32) {
        let (mut alive, mut ended) = (0, 0);
        for (at, saved) in saved_entries {
            if at == saved_table::DAEMON_INDEX {
                kill_previous_daemon(&saved);
                continue;
            }

            let slot = (at - 1) as u32;
            let (identity, process) = match saved.stage {
                Stage::Idle => continue,
                Stage::Cloning => find_unrecorded(&saved, members),
                Stage::Alive => (
                    saved.identity,
                    saved.identity.open().or_else(|| take_stored_pidfd(held, &saved.identity)),
                ),
                Stage::Ended(_) | Stage::Failed(_) => (saved.identity, None),
            };

            let Some(entry) = self.table.define(slot, &saved.name) else { continue };
            entry.generation = saved.generation;
            entry.pid = identity.pid;
            entry.identity = identity;
            entry.start_order = saved.start_order;
            self.start_count = self.start_count.max(saved.start_order);

            let state = match (saved.stage, process) {
                (Stage::Ended(status), _) => EntryState::Ended(status),
                (Stage::Failed(failure), _) => EntryState::Failed(failure),
                (_, Some(pidfd)) => {
                    let data = entry_event(slot, saved.generation);
                    let _ = self.epoll.add(pidfd.as_raw_fd(), libc::EPOLLIN, data);
                    entry.pidfd = Some(pidfd);
                    EntryState::Running
                }
                (_, None) => EntryState::Ended(Status::Unknown),
            };
            self.table.adopt(slot, state);
            self.reap(slot);
            if self.table.get(slot).is_some_and(|entry| entry.is_alive()) {
                alive += 1
            } else {
                ended += 1
            }
        }

        // Nothing waits for the adopted helpers other than hooks any more, so kill them now. Their
        // children can only be found while they are alive.
        let living = self
            .table
            .iter()
            .filter(|(_, entry)| entry.is_alive() && !entry.is_main() && !entry.is_hook());
        sweep::kill_sessions(living.map(|(_, entry)| &entry.identity));
        (alive, ended)
    }
}

impl Keeper {
    /// Makes `pid` the main process of a generation (`MAINPID=`), and returns false if that is not
    /// possible. The previous main process is reaped as an orphan, like any other process that
    /// a service leaves behind.
    pub fn follow(&mut self, slot: u32, generation: u64, pid: i32) -> bool {
        // A host program reaps its own children.
        let state = match self.table.get(slot).filter(|entry| entry.generation == generation) {
            Some(entry) if !matches!(self.daemon.state, DaemonState::HostProgram) => entry.state(),
            _ => return false,
        };
        if let EntryState::Starting { slot: starter_slot } = state {
            match self.take_start_outcome(starter_slot) {
                Some(Ok(())) => self.mark_running(slot),
                // A process that sends notifications has executed its program. If its start has no
                // outcome yet, `poll_starts` collects it later.
                _ => return false,
            }
        } else if !matches!(state, EntryState::Running | EntryState::Ended(_)) {
            return false;
        }

        let (Some(stat), Some(pidfd)) = (ProcStat::read(pid), sys::pidfd_open(pid)) else {
            return false;
        };
        let data = entry_event(slot, generation);
        let Some(entry) = self.table.get_mut(slot) else { return false };

        if let Some(former) = entry.pidfd.take() {
            self.epoll.remove(former.as_raw_fd());
        }
        let _ = self.epoll.add(pidfd.as_raw_fd(), libc::EPOLLIN, data);
        entry.identity = ProcessIdentity::for_found(pid, &pidfd, &stat);
        entry.pid = pid;
        entry.pidfd = Some(pidfd);

        self.table.set_state(slot, EntryState::Running);
        self.remove_from_fd_store(slot, generation);
        self.add_to_fd_store(slot);
        true
    }
}

/// Finds a process that was cloned but not recorded. It is the oldest session leader in its
/// generation that started no earlier than the clone.
fn find_unrecorded(
    saved: &SavedEntry,
    members: &dyn Fn(&str, u64) -> Vec<i32>,
) -> (ProcessIdentity, Option<OwnedFd>) {
    let name = String::from_utf8_lossy(&saved.name);
    let tick = sys::tick_nanos();
    let oldest = members(&name, saved.generation)
        .into_iter()
        .filter_map(|pid| Some((pid, ProcStat::read(pid)?)))
        .filter(|(pid, stat)| {
            stat.session == *pid && (stat.started + 1) * tick >= saved.identity.born[0]
        })
        .min_by_key(|(pid, stat)| (stat.started, *pid));
    let Some((pid, stat)) = oldest else { return (ProcessIdentity::default(), None) };
    let Some(pidfd) = sys::pidfd_open(pid) else { return (ProcessIdentity::default(), None) };
    (ProcessIdentity::for_found(pid, &pidfd, &stat), Some(pidfd))
}

/// Removes the pidfd of this process from `held` and returns it, if it is there.
fn take_stored_pidfd(held: &mut Vec<OwnedFd>, identity: &ProcessIdentity) -> Option<OwnedFd> {
    let is_it = |fd: &OwnedFd| {
        identity.inode != 0 && sys::pidfd_inode(fd.as_raw_fd()) == Some(identity.inode)
    };
    let at = held.iter().position(is_it)?;
    Some(held.swap_remove(at))
}

/// Kills the previous keeper's daemon, because two daemons would compete for the control socket and
/// the log pipes. A daemon exits by itself when its keeper dies, unless it hangs.
fn kill_previous_daemon(saved: &SavedEntry) {
    if saved.stage != Stage::Alive {
        return;
    }
    if let Some(pidfd) = saved.identity.open() {
        sys::pidfd_signal(pidfd.as_raw_fd(), libc::SIGKILL, false);
        if !sys::readable(pidfd.as_raw_fd(), Duration::from_nanos(DAEMON_KILL_TIMEOUT)) {
            log_line(
                "the daemon of the previous keeper is stuck in the kernel; continuing without it",
            );
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts a program")]
mod tests {
    use super::*;

    #[test]
    fn a_reused_pid_is_not_mistaken_for_the_original_process() {
        let before = sys::since_boot();
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().expect("a process");
        let pid = child.id() as i32;
        let inode =
            sys::pidfd_open(pid).and_then(|fd| sys::pidfd_inode(fd.as_raw_fd())).unwrap_or(0);
        let born = [before, sys::since_boot()];
        let second = 1_000_000_000;
        let earlier = [born[0] - 2 * second, born[0] - second];
        let is_it = |inode, born| ProcessIdentity { pid, inode, born }.open().is_some();
        assert!(is_it(inode, born), "the process itself");
        assert!(is_it(0, born), "and by its time alone");
        assert!(inode == 0 || !is_it(inode + 1, born), "another one with this number");
        assert!(!is_it(0, earlier), "one that began later than the one that is looked for");
        child.kill().expect("killed");
        let fd = sys::pidfd_open(pid).expect("not reaped yet");
        assert!(sys::readable(fd.as_raw_fd(), Duration::from_secs(60)));
        assert!(is_it(inode, born), "its zombie");
        child.wait().expect("reaped");
        assert!(!is_it(inode, born), "nobody");
    }

    #[test]
    fn the_exit_status_is_known_when_another_waiter_reaps_the_process() {
        let mut child =
            std::process::Command::new("sh").args(["-c", "exit 7"]).spawn().expect("a process");
        let pid = child.id() as i32;
        let fd = sys::pidfd_open(pid).expect("not reaped yet");
        assert!(sys::readable(fd.as_raw_fd(), Duration::from_secs(60)));
        if sys::is_root() {
            assert_eq!(poll_exit_status(fd.as_raw_fd(), pid), Some(Status::Code(7)), "its zombie");
        }
        child.wait().expect("reaped");
        let known = if sys::pidfd_exit_status(fd.as_raw_fd()).is_some() {
            Status::Code(7)
        } else {
            Status::Unknown
        };
        assert_eq!(poll_exit_status(fd.as_raw_fd(), pid), Some(known));
    }
}
