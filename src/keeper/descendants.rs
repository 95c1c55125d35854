//! Finds and signals all processes below this one. For PID 1 these are all other processes in the
//! namespace, and for a subreaper its descendants. Before this process exits, it sends them SIGTERM
//! and, if necessary, SIGKILL.
//!
//! The processes are found in `/proc`. If `/proc` is missing or belongs to another namespace, PID 1
//! uses `kill(-1)`. A subreaper cannot find them in that case.

use std::collections::{HashMap, HashSet};
use std::os::fd::AsRawFd;
use std::time::Duration;

use crate::process_tree::process_tree_among;
use crate::sys;

/// The maximum number of `/proc` scans for one signal. A process that is forked during one scan is
/// found by the next. Zombies are reaped between scans, because a fork bomb would otherwise fill
/// the process table.
const MAX_SCANS: usize = 8;
/// How long [`await_entered`] waits, in nanoseconds.
const ENTERED_TIMEOUT: u64 = 2_000_000_000;
/// The process flag that marks kernel threads.
const KTHREAD: u64 = 0x0020_0000;

/// A running process.
struct Process {
    pid: i32,
    parent: i32,
    stopped: bool,
    /// The start time in clock ticks. Together with the PID, it identifies the process.
    start_time: u64,
}

/// Signals all descendants, and remembers which ones have been signalled.
#[derive(Default)]
pub(crate) struct Descendants {
    signalled: HashSet<i32>,
}

impl Descendants {
    /// Sends `signal` to every descendant, including those that were signalled before. Returns
    /// false if the processes cannot be found.
    pub fn signal_all(&mut self, signal: i32, reap: impl Fn()) -> bool {
        self.signalled.clear();
        self.signal_new(signal, reap)
    }

    /// Sends `signal` to the descendants that have not been signalled yet. Returns false if the
    /// processes cannot be found.
    pub fn signal_new(&mut self, signal: i32, reap: impl Fn()) -> bool {
        for _ in 0..MAX_SCANS {
            reap();
            let Some(processes) = list_descendants() else {
                // SAFETY: the call takes no pointers. It signals every process but this one.
                return std::process::id() == 1 && unsafe { libc::kill(-1, signal) } == 0;
            };
            let new: Vec<Process> =
                processes.into_iter().filter(|p| !self.signalled.contains(&p.pid)).collect();
            if new.is_empty() {
                return true;
            }
            for process in &new {
                send_signal(process, signal);
                if process.stopped {
                    // A stopped process cannot handle the signal until it is continued.
                    send_signal(process, libc::SIGCONT);
                }
            }
            self.signalled.extend(new.iter().map(|p| p.pid));
        }
        true
    }
}

/// Sends SIGKILL to all descendants.
pub(crate) fn kill_all(reap: impl Fn()) {
    if std::process::id() == 1 {
        // SAFETY: the call takes no pointers. It signals every process but this one.
        unsafe { libc::kill(-1, libc::SIGKILL) };
    } else {
        Descendants::default().signal_new(libc::SIGKILL, reap);
    }
}

/// Kills the descendants that have an environment variable starting with one of `marks`, and the
/// processes related to them. Other descendants are spared, because the program that executed
/// woodward may have had children of its own.
pub(crate) fn kill_marked(marks: &[Vec<u8>]) {
    for walk in 0..MAX_SCANS {
        let mut left = list_descendants().unwrap_or_default();
        let marked = process_tree_among(left.iter().map(|process| process.pid), &[], marks);
        left.retain(|process| marked.contains(&process.pid));
        if left.is_empty() {
            return;
        }
        for process in &left {
            send_signal(process, libc::SIGKILL);
        }
        // Killed processes take a moment to exit, and longer on a busy machine.
        sys::sleep(Duration::from_millis(1 << walk));
    }
}

/// Returns whether any descendant is left. Zombies must be reaped before this is called.
pub(crate) fn any_left() -> bool {
    if std::process::id() == 1 {
        if let Some(processes) = list_descendants() {
            return !processes.is_empty();
        }
        // SAFETY: the call takes no pointers, and signal 0 only checks for processes.
        return unsafe { libc::kill(-1, 0) } == 0;
    }
    // If there is any descendant, there is also a child.
    // SAFETY: a zeroed `siginfo_t` is valid, and `WNOWAIT` does not reap the child.
    unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        libc::waitid(libc::P_ALL, 0, &mut info, libc::WEXITED | libc::WNOHANG | libc::WNOWAIT) == 0
    }
}

/// As PID 1, waits briefly for the processes that have entered the container, as with
/// `docker exec`. After a shutdown command, one of them must be able to report the result. No other
/// exit waits, because an open shell would use up the time that the container has to stop.
pub(crate) fn await_entered() {
    let until = sys::now() + ENTERED_TIMEOUT;
    // A parent in another PID namespace has the PID 0.
    let has_entered =
        || list_descendants().unwrap_or_default().iter().any(|process| process.parent == 0);

    while std::process::id() == 1 && has_entered() && sys::now() < until {
        sys::sleep(Duration::from_millis(20));
    }
}

fn send_signal(process: &Process, signal: i32) {
    // The PID may have been reused, so the start time is checked again after opening the pidfd.
    // SAFETY: a null `siginfo_t` pointer is allowed.
    unsafe {
        let held = sys::owned(libc::syscall(libc::SYS_pidfd_open, process.pid, 0) as i32);
        let same =
            read_process(process.pid).is_some_and(|now| now.start_time == process.start_time);
        let Ok(held) = held else {
            // The process is gone, or an old container runtime blocks `pidfd_open`. Fall back to
            // the PID, which was just checked.
            if same {
                sys::kill(process.pid, signal, false);
            }
            return;
        };
        if same && !sys::pidfd_signal(held.as_raw_fd(), signal, false) {
            sys::kill(process.pid, signal, false);
        }
    }
}

/// Lists the running descendants, or returns `None` if there is no `/proc` for this PID namespace.
fn list_descendants() -> Option<Vec<Process>> {
    let own = std::process::id() as i32;
    let name = std::fs::read_link("/proc/self").ok()?;
    if name.to_str()?.parse() != Ok(own) {
        return None;
    }
    let all = std::fs::read_dir("/proc").ok()?;
    let numbers = all.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut processes: Vec<Process> =
        numbers.filter(|pid| *pid != own).filter_map(read_process).collect();
    if own != 1 {
        let parents: HashMap<i32, i32> = processes.iter().map(|p| (p.pid, p.parent)).collect();
        let is_below = |mut pid: i32| {
            // Limit the steps to the number of processes. Parents can change during the scan, which
            // could form a cycle.
            for _ in 0..parents.len() {
                match parents.get(&pid) {
                    Some(parent) if *parent == own => return true,
                    Some(parent) => pid = *parent,
                    None => return false,
                }
            }
            false
        };
        processes.retain(|p| is_below(p.pid));
    }
    Some(processes)
}

/// Reads a process from `/proc`. Returns `None` if it has exited or is a kernel thread.
fn read_process(pid: i32) -> Option<Process> {
    let mut text = [0; sys::STAT_SIZE];
    let stat = sys::read_stat(pid, &mut text)?;
    // The process name may not be valid UTF-8: it can be Latin-1, or cut off in the middle of a
    // character.
    parse_stat(pid, &String::from_utf8_lossy(stat))
}

fn parse_stat(pid: i32, stat: &str) -> Option<Process> {
    let mut fields = [""; 20];
    let values = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    for (field, text) in fields.iter_mut().zip(values) {
        *field = text;
    }
    let number = |n: usize| fields.get(n)?.parse::<u64>().ok();
    let state = fields[0];
    // If `main` has called pthread_exit(3), the process shows as a zombie while its other threads
    // keep running.
    let living = (!matches!(state, "Z" | "X") || number(17)? > 1) && number(6)? & KTHREAD == 0;
    living.then_some(Process {
        pid,
        parent: number(1)? as i32,
        stopped: matches!(state, "T" | "t"),
        start_time: number(19)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_with_a_non_utf8_name_is_found() {
        // A thread has its own entry in `/proc`, with its own name.
        // SAFETY: the name is a valid C string.
        let thread = unsafe {
            libc::prctl(libc::PR_SET_NAME, c"Gr\xf6\xdfe".as_ptr());
            libc::syscall(libc::SYS_gettid) as i32
        };
        assert!(read_process(thread).is_some());
    }

    #[test]
    fn a_process_is_alive_if_only_its_main_thread_exited() {
        let stat = |threads: u8| {
            format!("7 (a) b) Z 1 7 7 0 -1 4227084 9 0 0 0 5 3 0 0 20 0 {threads} 0 2965951 0 0")
        };
        assert!(
            parse_stat(7, &stat(2))
                .is_some_and(|process| (process.parent, process.start_time) == (1, 2_965_951))
        );
        assert!(parse_stat(7, &stat(1)).is_none());
    }
}
