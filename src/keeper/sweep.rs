//! Stops the processes of a run whose keeper is gone, when no new keeper is going to adopt them.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use crate::adoption::{ProcStat, ProcessIdentity};
use crate::process_tree::process_tree;
use crate::saved_table::{self, Stage, TableFile};
use crate::{lock, sys};

/// The maximum number of `/proc` scans. A process that is forked during one round of kills is found
/// by the next scan.
const MAX_SCANS: usize = 100;

/// Stops the processes that a previous keeper left in this state directory:
///
/// 1. Sends them SIGTERM in reverse start order.
/// 2. Sends SIGKILL to those that are still running after `within`.
/// 3. Calls `rest`, which should kill the processes that they left behind.
/// 4. Clears the saved table.
///
/// Returns the number of processes that were running. If a keeper is still using the directory, the
/// inner error is its PID.
pub fn sweep(
    state: &Path,
    within: Duration,
    rest: impl FnOnce(),
) -> io::Result<Result<usize, i32>> {
    let _lock = match lock::lock(state)? {
        Ok(lock) => lock,
        Err(pid) => return Ok(Err(pid)),
    };
    let (mut table, past) = TableFile::open(state)?;

    let alive = past.iter().filter(|(_, entry)| entry.stage == Stage::Alive);
    let running = alive
        .clone()
        .filter(|(at, entry)| *at != saved_table::DAEMON_INDEX && entry.identity.exists())
        .count();
    let mut left: Vec<(bool, u64, OwnedFd)> = alive
        .filter_map(|(at, entry)| {
            Some((*at == saved_table::DAEMON_INDEX, entry.start_order, entry.identity.open()?))
        })
        .collect();
    left.sort_by_key(|(daemon, order, _)| (!daemon, std::cmp::Reverse(*order)));

    for (daemon, _, pidfd) in &left {
        sys::pidfd_signal(
            pidfd.as_raw_fd(),
            if *daemon { libc::SIGKILL } else { libc::SIGTERM },
            false,
        );
    }
    let end = sys::now() + within.as_nanos() as u64;
    for (_, _, pidfd) in &left {
        if !sys::readable(pidfd.as_raw_fd(), Duration::from_nanos(end.saturating_sub(sys::now()))) {
            sys::pidfd_signal(pidfd.as_raw_fd(), libc::SIGKILL, false);
            sys::pidfd_signal(pidfd.as_raw_fd(), libc::SIGKILL, true);
        }
    }

    rest();
    // Without cgroups or `pidfd_open`, the remaining processes are found by their sessions.
    let noted = past
        .iter()
        .filter(|(at, entry)| *at != saved_table::DAEMON_INDEX && entry.stage == Stage::Alive);
    kill_sessions(noted.map(|(_, entry)| &entry.identity));

    for (at, mut entry) in past {
        entry.stage = Stage::Idle;
        table.write(at, &entry);
    }
    Ok(Ok(running))
}

/// Kills all processes in the sessions that `leaders` created. A leader whose PID now belongs to
/// another process is skipped.
pub(crate) fn kill_sessions<'i>(leaders: impl Iterator<Item = &'i ProcessIdentity>) {
    let leads = |identity: &&ProcessIdentity| {
        identity.pid > 1 && (identity.exists() || ProcStat::read(identity.pid).is_none())
    };
    let leaders: Vec<i32> = leaders.filter(leads).map(|identity| identity.pid).collect();
    if leaders.is_empty() {
        return;
    }
    for _ in 0..MAX_SCANS {
        let left = process_tree(&leaders, &[]);
        if left.is_empty() {
            return;
        }
        for pid in left {
            sys::kill(pid, libc::SIGKILL, false);
        }
        // Killed processes take a moment to exit.
        sys::sleep(Duration::from_millis(1));
    }
}
