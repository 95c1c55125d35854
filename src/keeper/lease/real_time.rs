//! Locks the keeper's memory and gives it a real-time priority while it enforces a lease, so that
//! it meets the deadline.
//!
//! Neither is inherited: a new program has no locked memory, and `SCHED_RESET_ON_FORK` resets a
//! child's priority. If either is denied, the keeper logs a warning. On a busy host it may then
//! miss the deadline by milliseconds.

use crate::log::log_line;
use crate::wire::lease::{MEMORY, REAL_TIME};

/// The lowest real-time priority, which is enough to run before all ordinary processes.
const PRIORITY: i32 = 1;
/// `MCL_ONFAULT`, which locks each page only when it is first used. Not every libc defines it.
const MCL_ONFAULT: i32 = 4;
const CAP_IPC_LOCK: u32 = 14;

#[derive(Default)]
pub(crate) struct RealTime {
    memory_locked: bool,
    has_priority: bool,
    /// The previous scheduling policy and priority.
    previous_policy: Option<(i32, i32)>,
    warned: bool,
}

impl RealTime {
    /// Returns the flags that are reported to the daemon.
    pub fn bits(&self) -> u8 {
        let bit = |has, bit| if has { bit } else { 0 };
        bit(self.memory_locked, MEMORY) | bit(self.has_priority, REAL_TIME)
    }

    /// Locks the memory and raises the priority, as far as that is permitted and not done yet.
    pub fn acquire(&mut self) {
        let mut refused = Vec::new();
        if !self.memory_locked {
            self.memory_locked = lock_memory();
            if !self.memory_locked {
                refused.push("locked memory");
            }
        }
        if !self.has_priority {
            // SAFETY: a zeroed `sched_param` is valid, and the pointers refer to local values.
            unsafe {
                let mut former: libc::sched_param = std::mem::zeroed();
                let policy = libc::sched_getscheduler(0);
                libc::sched_getparam(0, &mut former);
                self.previous_policy =
                    self.previous_policy.or(Some((policy, former.sched_priority)));
                let mut wanted: libc::sched_param = std::mem::zeroed();
                wanted.sched_priority = PRIORITY;
                let policy = libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK;
                self.has_priority = libc::sched_setscheduler(0, policy, &wanted) == 0;
            }
            if !self.has_priority {
                refused.push("a real-time priority");
            }
        }
        if !refused.is_empty() && !self.warned {
            self.warned = true;
            log_line(&format!(
                "the keeper process runs without {}: on a busy host it may kill failover groups too late when the lease expires",
                refused.join(" and ")
            ));
        }
    }

    /// Unlocks the memory and restores the previous scheduling policy.
    pub fn release(&mut self) {
        if self.memory_locked {
            self.memory_locked = false;
            // SAFETY: the call takes no arguments.
            unsafe { libc::munlockall() };
        }
        // The previous policy is forgotten even if the priority was denied.
        if let Some((policy, priority)) = self.previous_policy.take()
            && self.has_priority
        {
            self.has_priority = false;
            // SAFETY: a zeroed `sched_param` is valid, and the pointer refers to a local value.
            unsafe {
                let mut former: libc::sched_param = std::mem::zeroed();
                former.sched_priority = priority;
                libc::sched_setscheduler(0, policy, &former);
            }
        }
    }
}

/// Locks all current and future memory, and returns whether it succeeded. Does nothing if locked
/// memory is limited, because a later allocation could then fail.
fn lock_memory() -> bool {
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | MCL_ONFAULT;
    // SAFETY: the call takes no pointers.
    may_lock_all() && unsafe { libc::mlockall(flags) } == 0
}

fn may_lock_all() -> bool {
    // SAFETY: a zeroed `rlimit` is valid, and the call writes only to it.
    let unlimited = unsafe {
        let mut limit: libc::rlimit = std::mem::zeroed();
        libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut limit) == 0
            && limit.rlim_cur == libc::RLIM_INFINITY
    };
    let mut sets = [[0u32; 3]; 2];
    let head = [0x2008_0522u32, 0];
    // SAFETY: version 3 of `capget` writes two sets of three words, which is the size of `sets`.
    let known = unsafe { libc::syscall(libc::SYS_capget, head.as_ptr(), sets.as_mut_ptr()) == 0 };
    unlimited || (known && sets[0][0] >> CAP_IPC_LOCK & 1 == 1)
}
