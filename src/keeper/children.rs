//! Starts and reaps child processes, from the daemon's request to the state change that is reported.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use crate::daemon::{Life, SECOND};
use crate::foreign::{self, Identity};
use crate::image::Step;
use crate::keeper::{ENTRY_EVENT, Keeper, Owner};
use crate::lease::Right;
use crate::start::{Failure, NO_RIGHT, Source, Start};
use crate::sys;
use crate::table::{Entry, Image, State};
use crate::wire::Status;

/// The delay between SIGCHLD and the scan for orphans. Waiting for any child makes the kernel walk over all
/// children, and reaping an orphan is not urgent.
pub(crate) const ORPHANS: u64 = SECOND / 20;

/// The most table entries that one scan for orphans also reaps. The scan must handle some, because epoll may
/// not be watching an entry's pidfd.
const MISSED: usize = 8;

/// A start that is waiting for a free starter slot.
pub(crate) struct Waiting {
    pub slot: u32,
    pub generation: u64,
    pub cgroup: Option<OwnedFd>,
    pub extras: Vec<(u32, OwnedFd)>,
    pub additions: Vec<u8>,
}

impl Keeper {
    pub fn start_waiting(&mut self, now: u64) {
        while !self.waiting.is_empty() && self.starter.has_room(now) {
            let Some(waiting) = self.waiting.pop_front() else { return };
            self.start(waiting, now);
        }
    }

    fn start(&mut self, waiting: Waiting, now: u64) {
        let slot = waiting.slot;
        self.look_at_deadline();
        let name = self.table.get(slot).map(Entry::name);
        let right = name.map_or(Right::Unbound, |name| self.lease.right(name));
        if right == Right::Over {
            return self.table.set(slot, State::Failed(NO_RIGHT));
        }
        self.table.cloning(slot);
        let Some(entry) = self.table.get(slot) else { return };
        let Some(image) = &entry.image else { return };
        let started = self.starter.start(
            &Start {
                image: match image {
                    Image::File(file, length) => Source::File(file.as_raw_fd(), *length),
                    Image::Once(bytes) => Source::Bytes(bytes),
                },
                additions: &waiting.additions,
                output: entry.output.as_ref().map(AsRawFd::as_raw_fd),
                cgroup: waiting.cgroup.as_ref().map(AsRawFd::as_raw_fd),
                extras: &waiting.extras,
                bound: right == Right::Stands,
            },
            now,
        );
        match started {
            Ok(child) => {
                let data = ENTRY_EVENT | (waiting.generation & 0x0fff_ffff) << 32 | u64::from(slot);
                if self.epoll.add(child.pidfd.as_raw_fd(), libc::EPOLLIN, data).is_err() {
                    // epoll will not report this exit, so the scan for orphans reaps the child.
                    sys::kill(child.pid, libc::SIGKILL, false);
                }
                self.owners[child.slot] = Owner::Entry(slot);
                self.order += 1;
                if let Some(entry) = self.table.get_mut(slot) {
                    entry.pid = child.pid;
                    entry.identity = Identity::of(&child, entry.identity.born[0]);
                    entry.pidfd = Some(child.pidfd);
                    entry.order = self.order;
                    entry.oom_score_adjust = child.oom_score_adjust;
                }
                self.table.set(slot, State::Starting { slot: child.slot });
                self.store(slot);
            }
            Err(failure) => self.table.set(slot, State::Failed(failure)),
        }
    }

    /// Removes a start from the queue and marks it as failed with `ECANCELED`.
    pub fn cancel(&mut self, slot: u32) {
        self.waiting.retain(|w| w.slot != slot);
        self.table.set(slot, State::Failed(Failure { step: Step::Prepare, errno: libc::ECANCELED }));
    }

    /// Checks every start in progress and handles those that have finished.
    pub fn outcomes(&mut self, now: u64) {
        for slot in 0..self.owners.len() {
            match self.owners[slot] {
                Owner::Nobody => {}
                Owner::Daemon => {
                    if let Some(outcome) = self.outcome(slot) {
                        self.daemon_started(outcome, now);
                    }
                }
                Owner::Entry(entry) => match self.outcome(slot) {
                    Some(Ok(())) => self.executed(entry),
                    Some(Err(failure)) => {
                        // The child has exited or is about to. Reap it, but report the failed start instead
                        // of its exit status.
                        if let Some(e) = self.table.get(entry) {
                            wait_for(e.pid);
                        }
                        self.ended(entry, State::Failed(failure));
                    }
                    None => {}
                },
            }
        }
    }

    pub fn outcome(&mut self, slot: usize) -> Option<Result<(), Failure>> {
        let outcome = self.starter.outcome(slot)?;
        self.owners[slot] = Owner::Nobody;
        Some(outcome)
    }

    pub fn executed(&mut self, slot: u32) {
        self.table.set(slot, State::Running);
        if let Some(entry) = self.table.get(slot)
            && let Some(adjust) = entry.oom_score_adjust
            && let Ok(mut file) =
                File::options().write(true).open(format!("/proc/{}/oom_score_adj", entry.pid))
        {
            // This must wait until after the exec. While the child shares the keeper's memory, the value
            // would apply to the keeper too.
            let _ = write!(file, "{adjust}");
        }
    }

    /// Reaps the process in this slot if it has exited. Returns false if it has not.
    pub fn reap(&mut self, slot: u32) -> bool {
        let Some(entry) = self.table.get(slot) else { return false };
        let (state, pid) = (entry.state(), entry.pid);
        let Some(pidfd) = entry.pidfd.as_ref().map(AsRawFd::as_raw_fd) else { return false };
        if let State::Starting { slot: place } = state {
            match self.outcome(place) {
                Some(Ok(())) => {}
                Some(Err(failure)) => {
                    wait_for(pid);
                    self.ended(slot, State::Failed(failure));
                    return true;
                }
                None => return false,
            }
        }
        let Some(status) = wait(pidfd, pid) else { return false };
        self.ended(slot, State::Ended(status));
        true
    }

    fn ended(&mut self, slot: u32, state: State) {
        if let Some(entry) = self.table.get_mut(slot)
            && let Some(pidfd) = entry.pidfd.take()
        {
            self.ended.push(pidfd);
            if matches!(state, State::Failed(_)) {
                entry.pid = 0;
            }
            let generation = entry.generation;
            self.table.set(slot, state);
            self.unstore(slot, generation);
        }
    }

    /// Reaps exited children that are not in the table.
    ///
    /// Each `waitid` call makes the kernel walk over all children. Children in the table are normally reaped
    /// through their pidfds, so the scan handles at most [`MAX_ENTRIES_PER_SCAN`] of them and then tries
    /// again later.
    pub fn reap_orphans(&mut self, now: u64) {
        let mut known_ones = 0;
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
            let known = self.table.iter().find(|(_, e)| e.lives() && e.pid == pid).map(|(slot, _)| slot);
            match (pid, known, &self.daemon.life) {
                (0, ..) => return,
                (_, Some(slot), _) => {
                    known_ones += 1;
                    if known_ones > MISSED || !self.reap(slot) {
                        self.orphans.due = Some(now + ORPHANS);
                        return;
                    }
                }
                (_, None, Life::Alive { pid: daemon, .. }) if *daemon == pid => self.daemon_ended(now),
                _ => {
                    wait_for(pid);
                    self.orphans.reaped += 1;
                }
            }
        }
    }
}

/// Reaps the process of this pidfd and returns its exit status, or `None` if it is still running.
pub(crate) fn wait(pidfd: RawFd, pid: i32) -> Option<Status> {
    // SAFETY: a zeroed `siginfo_t` is valid, and the call writes only to `info`.
    unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        if libc::waitid(libc::P_PIDFD, pidfd as libc::id_t, &mut info, libc::WEXITED | libc::WNOHANG) != 0 {
            // The process is not our child. Either a previous keeper started it, or other code in this
            // program has reaped it.
            return foreign::wait(pidfd, pid);
        }
        match (info.si_pid(), info.si_code) {
            (0, _) => None,
            (_, libc::CLD_EXITED) => Some(Status::Code(info.si_status())),
            _ => Some(Status::Signal(info.si_status())),
        }
    }
}

/// Waits for a child and reaps it. Use this only for a child that is about to exit.
pub(crate) fn wait_for(pid: i32) {
    // SAFETY: a zeroed `siginfo_t` is valid.
    unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        libc::waitid(libc::P_PID, pid as libc::id_t, &mut info, libc::WEXITED);
    }
}
