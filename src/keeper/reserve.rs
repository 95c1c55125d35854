//! Keeps descriptors free for the work that must go on at the descriptor limit.
//!
//! Nothing that lasts as long as a service may take the last [`RESERVE`] descriptors, in the keeper
//! or in the daemon. They serve commands, hooks, probes and alerts. The keeper also holds a few
//! descriptors that it gives up only to start a daemon.

use std::os::fd::{AsRawFd, RawFd};

use crate::keeper::Keeper;
use crate::start::first_fd_above_windows;
use crate::sys;
use crate::table::ProcessEntry;
use crate::wire::HELPER;

/// The number of descriptors that the first start of a service must leave free.
pub const RESERVE: usize = 24;
/// The number of descriptors that the keeper holds for the start of a daemon, which needs a socket
/// pair, a pidfd and one more to move them.
pub const FOR_DAEMON: usize = 4;
/// The most starts that a daemon requests at once.
const MAX_PENDING_STARTS: usize = 128;

/// Returns the limit on the descriptors of this process.
pub fn limit() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call writes only to `limit`.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) };
    limit.rlim_cur
}

/// Returns whether this process can open `count` more descriptors.
pub fn are_free(count: usize) -> bool {
    // Linux assigns the lowest free number, so far from the limit one call gives the answer.
    let end = RawFd::try_from(limit()).unwrap_or(RawFd::MAX);
    let mut missing = count;
    let mut next = end;
    while missing > 0 && next > 0 {
        let first = (next - missing.max(RESERVE) as RawFd).max(0);
        missing = missing.saturating_sub(count_free(first..next));
        next = first;
    }
    missing == 0
}

fn count_free(numbers: std::ops::Range<RawFd>) -> usize {
    let mut probes: Vec<libc::pollfd> =
        numbers.map(|fd| libc::pollfd { fd, events: 0, revents: 0 }).collect();
    // SAFETY: the call writes only to `probes`, and does not wait.
    if unsafe { libc::poll(probes.as_mut_ptr(), probes.len() as libc::nfds_t, 0) } < 0 {
        // A host that lacks the memory for this check must not lose its starts to it.
        return probes.len();
    }

    // `poll` also rejects a descriptor that was opened with `O_PATH`. Those are held only briefly.
    probes.iter().filter(|probe| probe.revents & libc::POLLNVAL != 0).count()
}

/// Returns whether the process of an entry may start without using up the reserve.
pub(crate) fn allows_start(entry: &ProcessEntry) -> bool {
    let is_service = !entry.name().starts_with(b"+") && !entry.name().contains(&HELPER);
    match entry.start_order {
        _ if !is_service => true,
        0 => are_free(RESERVE),
        // A restart takes back its own descriptor, even while a command uses some of the reserve.
        _ => are_free(RESERVE / 2),
    }
}

impl Keeper {
    /// Returns whether a log pipe that has been received may stay open. The pipes must leave a
    /// descriptor for each of their processes, or many pipes would keep all of them from starting.
    pub fn may_keep_log_pipe(&self) -> bool {
        let unstarted = (self.logs.count() + 1).saturating_sub(self.table.alive_count());
        are_free(RESERVE + unstarted.min(MAX_PENDING_STARTS))
    }

    /// Takes back the descriptors that are held for the start of a daemon, as far as they are free.
    pub fn refill_daemon_reserve(&mut self) {
        let original = self.logs.page.as_raw_fd();
        let above = first_fd_above_windows(self.owners.len());
        while self.daemon_reserve.len() < FOR_DAEMON {
            let copy = sys::copy_above(original, above).or_else(|_| sys::copy_above(original, 3));
            let Ok(copy) = copy else { return };
            self.daemon_reserve.push(copy);
        }
    }
}
