//! Starts and reaps child processes, from the daemon's request to the state change that is
//! reported.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use crate::adoption::{self, ProcessIdentity};
use crate::daemon::{DaemonState, SECOND};
use crate::image::Step;
use crate::keeper::{Keeper, SlotOwner, entry_event};
use crate::lease::LeaseState;
use crate::requests::NO_DESCRIPTORS;
use crate::start::{Failure, ImageSource, NO_LEASE, StartRequest};
use crate::table::{EntryImage, EntryState, ProcessEntry};
use crate::wire::Status;
use crate::{reserve, sys};

/// The delay between SIGCHLD and the scan for orphans. Waiting for any child makes the kernel walk
/// over all children, and reaping an orphan is not urgent.
pub(crate) const ORPHAN_REAP_DELAY: u64 = SECOND / 20;

/// The most table entries that one scan for orphans also reaps. The scan must handle some, because
/// epoll may not be watching an entry's pidfd.
const MAX_ENTRIES_PER_SCAN: usize = 8;

/// A start that is waiting for a free starter slot.
pub(crate) struct QueuedStart {
    pub slot: u32,
    pub generation: u64,
    pub cgroup: Option<OwnedFd>,
    pub extras: Vec<(u32, OwnedFd)>,
    pub additions: Vec<u8>,
}

impl Keeper {
    pub fn start_queued(&mut self, now: u64) {
        while !self.start_queue.is_empty() && self.starter.can_start(now) {
            let Some(waiting) = self.start_queue.pop_front() else { return };
            self.start(waiting, now);
        }
    }

    fn start(&mut self, waiting: QueuedStart, now: u64) {
        let slot = waiting.slot;
        self.enforce_lease();
        let name = self.table.get(slot).map(ProcessEntry::name);
        let lease = name.map_or(LeaseState::Unbound, |name| self.lease.state_for(name));
        if lease == LeaseState::Invalid {
            return self.table.set_state(slot, EntryState::Failed(NO_LEASE));
        }

        if self.table.get(slot).is_some_and(|entry| !reserve::allows_start(entry)) {
            return self.table.set_state(slot, EntryState::Failed(NO_DESCRIPTORS));
        }

        self.table.save_cloning(slot);
        let Some(entry) = self.table.get(slot) else { return };
        let Some(image) = &entry.image else { return };
        let started = self.starter.start(
            &StartRequest {
                image: match image {
                    EntryImage::File(file, length) => ImageSource::File(file.as_raw_fd(), *length),
                    EntryImage::Once(bytes) => ImageSource::Bytes(bytes),
                },
                additions: &waiting.additions,
                output: entry.output.as_ref().map(AsRawFd::as_raw_fd),
                cgroup: waiting.cgroup.as_ref().map(AsRawFd::as_raw_fd),
                extras: &waiting.extras,
                has_lease: lease == LeaseState::Valid,
            },
            now,
        );

        match started {
            Ok(child) => {
                let data = entry_event(slot, waiting.generation);
                if self.epoll.add(child.pidfd.as_raw_fd(), libc::EPOLLIN, data).is_err() {
                    // epoll will not report this exit, so the scan for orphans reaps the child.
                    sys::kill(child.pid, libc::SIGKILL, false);
                }

                self.owners[child.slot] = SlotOwner::Entry(slot);
                self.start_count += 1;
                if let Some(entry) = self.table.get_mut(slot) {
                    entry.pid = child.pid;
                    entry.identity = ProcessIdentity::for_child(&child, entry.identity.born[0]);
                    entry.pidfd = Some(child.pidfd);
                    entry.start_order = self.start_count;
                    entry.oom_score_adjust = child.oom_score_adjust;
                }
                self.table.set_state(slot, EntryState::Starting { slot: child.slot });
                self.add_to_fd_store(slot);
            }
            Err(failure) => self.table.set_state(slot, EntryState::Failed(failure)),
        }
    }

    /// Removes a start from the queue and marks it as failed with `ECANCELED`.
    pub fn cancel_start(&mut self, slot: u32) {
        self.start_queue.retain(|w| w.slot != slot);
        self.table.set_state(
            slot,
            EntryState::Failed(Failure { step: Step::Prepare, errno: libc::ECANCELED }),
        );
    }

    /// Checks every start in progress and handles those that have finished.
    pub fn poll_starts(&mut self, now: u64) {
        for slot in 0..self.owners.len() {
            match self.owners[slot] {
                SlotOwner::Free => {}
                SlotOwner::Daemon => {
                    if let Some(outcome) = self.take_start_outcome(slot) {
                        self.handle_daemon_start(outcome, now);
                    }
                }
                SlotOwner::Entry(entry) => match self.take_start_outcome(slot) {
                    Some(Ok(())) => self.mark_running(entry),
                    Some(Err(failure)) => {
                        // The child has exited or is about to. Reap it, but report the failed start
                        // instead of its exit status.
                        if let Some(e) = self.table.get(entry) {
                            reap_blocking(e.pid);
                        }
                        self.record_exit(entry, EntryState::Failed(failure));
                    }
                    None => {}
                },
            }
        }
    }

    pub fn take_start_outcome(&mut self, slot: usize) -> Option<Result<(), Failure>> {
        let outcome = self.starter.outcome(slot)?;
        self.owners[slot] = SlotOwner::Free;
        Some(outcome)
    }

    pub fn mark_running(&mut self, slot: u32) {
        self.table.set_state(slot, EntryState::Running);
        if let Some(entry) = self.table.get(slot)
            && let Some(adjust) = entry.oom_score_adjust
            && let Ok(mut file) =
                File::options().write(true).open(format!("/proc/{}/oom_score_adj", entry.pid))
        {
            // This must wait until after the exec. While the child shares the keeper's memory, the
            // value would apply to the keeper too.
            let _ = write!(file, "{adjust}");
        }
    }

    /// Reaps the process in this slot if it has exited. Returns false if it has not.
    pub fn reap(&mut self, slot: u32) -> bool {
        let Some(entry) = self.table.get(slot) else { return false };
        let state = entry.state();
        let pid = entry.pid;
        let Some(pidfd) = entry.pidfd.as_ref().map(AsRawFd::as_raw_fd) else { return false };
        if let EntryState::Starting { slot: starter_slot } = state {
            match self.take_start_outcome(starter_slot) {
                Some(Ok(())) => {}
                Some(Err(failure)) => {
                    reap_blocking(pid);
                    self.record_exit(slot, EntryState::Failed(failure));
                    return true;
                }
                None => return false,
            }
        }
        let Some(status) = try_wait(pidfd, pid) else { return false };
        self.record_exit(slot, EntryState::Ended(status));
        true
    }

    fn record_exit(&mut self, slot: u32, state: EntryState) {
        if let Some(entry) = self.table.get_mut(slot)
            && let Some(pidfd) = entry.pidfd.take()
        {
            self.reaped_pidfds.push(pidfd);
            if matches!(state, EntryState::Failed(_)) {
                entry.pid = 0;
            }
            let generation = entry.generation;
            self.table.set_state(slot, state);
            self.remove_from_fd_store(slot, generation);
            self.ping_after_exit();
        }
    }

    /// Reaps exited children that are not in the table.
    ///
    /// Each `waitid` call makes the kernel walk over all children. Children in the table are
    /// normally reaped through their pidfds, so the scan handles at most
    /// [`MAX_ENTRIES_PER_SCAN`] of them and then tries again later.
    pub fn reap_orphans(&mut self, now: u64) {
        let mut entries_seen = 0;
        loop {
            // SAFETY: a zeroed `siginfo_t` is valid, and `WNOWAIT` does not reap the child.
            let pid = unsafe {
                let mut info: libc::siginfo_t = std::mem::zeroed();
                let how = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
                if libc::waitid(libc::P_ALL, 0, &mut info, how) != 0 {
                    return;
                }
                info.si_pid()
            };

            let known =
                self.table.iter().find(|(_, e)| e.is_alive() && e.pid == pid).map(|(slot, _)| slot);
            match (pid, known, &self.daemon.state) {
                (0, ..) => return,
                (_, Some(slot), _) => {
                    entries_seen += 1;
                    if entries_seen > MAX_ENTRIES_PER_SCAN || !self.reap(slot) {
                        self.orphans.due = Some(now + ORPHAN_REAP_DELAY);
                        return;
                    }
                }
                (_, None, DaemonState::Alive { pid: daemon, .. }) if *daemon == pid => {
                    self.reap_daemon(now)
                }
                _ => {
                    reap_blocking(pid);
                    self.orphans.reaped += 1;
                }
            }
        }
    }
}

/// Reaps the process of this pidfd and returns its exit status, or `None` if it is still running.
pub(crate) fn try_wait(pidfd: RawFd, pid: i32) -> Option<Status> {
    // SAFETY: a zeroed `siginfo_t` is valid, and the call writes only to `info`.
    unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        if libc::waitid(
            libc::P_PIDFD,
            pidfd as libc::id_t,
            &mut info,
            libc::WEXITED | libc::WNOHANG,
        ) != 0
        {
            // The process is not our child. Either a previous keeper started it, or other code in
            // this program has reaped it.
            return adoption::poll_exit_status(pidfd, pid);
        }
        match (info.si_pid(), info.si_code) {
            (0, _) => None,
            (_, libc::CLD_EXITED) => Some(Status::Code(info.si_status())),
            _ => Some(Status::Signal(info.si_status())),
        }
    }
}

/// Waits for a child and reaps it. Use this only for a child that is about to exit.
pub(crate) fn reap_blocking(pid: i32) {
    // SAFETY: a zeroed `siginfo_t` is valid.
    unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        libc::waitid(libc::P_PID, pid as libc::id_t, &mut info, libc::WEXITED);
    }
}
