//! Sends signals to services, also in a container whose root can change its user but lacks
//! CAP_KILL.

use std::io;
use std::sync::atomic::{AtomicI32, Ordering};

use crate::log::log_line;

/// Sends a signal to a process or, with `group`, to its process group, and logs it if that is not
/// permitted. This is safe from PID reuse only for children that have not been reaped yet.
pub fn kill(pid: i32, signal: i32, group: bool) {
    static LAST_REFUSED: AtomicI32 = AtomicI32::new(0);

    let target = if group { -pid } else { pid };
    // SAFETY: the call takes no pointers.
    if pid <= 1 || unsafe { libc::kill(target, signal) } == 0 {
        return;
    }

    let error = io::Error::last_os_error();
    if error.raw_os_error() != Some(libc::EPERM) {
        return;
    }

    let Some(user) = user_of(pid) else { return };
    // A kill is repeated until the process has exited, and one report is enough.
    if !kill_as(user, target, signal) && LAST_REFUSED.swap(pid, Ordering::Relaxed) != pid {
        log_line(&format!(
            "cannot send signal {signal} to pid {pid} of user {user} without CAP_KILL: {error}"
        ));
    }
}

/// Returns the real user ID of a process.
fn user_of(pid: i32) -> Option<libc::uid_t> {
    let status = std::fs::read(format!("/proc/{pid}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// Sends the signal from a child that runs as `user`, as a stop command would. The child changes
/// only its effective ID, so that this user cannot suspend it while its parent waits.
fn kill_as(user: libc::uid_t, target: i32, signal: i32) -> bool {
    const UNCHANGED: libc::uid_t = libc::uid_t::MAX;

    // SAFETY: the child only makes system calls and exits, and `status` outlives the wait.
    unsafe {
        let child = if libc::getuid() == 0 { libc::fork() } else { -1 };
        if child == 0 {
            libc::syscall(libc::SYS_setresuid, UNCHANGED, user, UNCHANGED);
            let is_refused =
                libc::kill(target, signal) != 0 && *libc::__errno_location() == libc::EPERM;
            libc::_exit(is_refused.into());
        }

        let mut status = 1;
        while child > 0
            && libc::waitpid(child, &mut status, 0) < 0
            && *libc::__errno_location() == libc::EINTR
        {}
        status == 0
    }
}
