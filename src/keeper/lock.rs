//! The lock on the state directory, which keeps two keepers from running on it.

use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use crate::adoption::ProcStat;

/// The file in the state directory that the keeper locks. It contains the keeper's PID.
pub(crate) const LOCK: &str = "keeper.pid";

/// Locks a state directory. Returns the lock file, or the PID of the current holder as the inner
/// error.
pub(crate) fn lock(state: &Path) -> io::Result<Result<std::fs::File, i32>> {
    let mut options = std::fs::File::options();
    let mut file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(state.join(LOCK))?;
    if let Some(pid) = lock_or_find_holder(&mut file, libc::LOCK_EX)? {
        return Ok(Err(pid));
    }
    // Like any PID file, it is for everyone who can enter its directory. A file system without
    // modes will do.
    let _ = file.set_permissions(std::fs::Permissions::from_mode(0o644));
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())?;
    Ok(Ok(file))
}

/// Returns the PID of the process that has locked a state directory.
///
/// The check briefly takes a shared lock. A keeper that starts at that moment finds no live PID in
/// the file, so it retries.
pub(crate) fn locked_by(state: &Path) -> Option<i32> {
    lock_or_find_holder(&mut std::fs::File::open(state.join(LOCK)).ok()?, libc::LOCK_SH).ok()?
}

/// Takes an `flock` of the given kind and returns `None`, or returns the PID of the process that
/// holds the lock.
fn lock_or_find_holder(file: &mut std::fs::File, kind: i32) -> io::Result<Option<i32>> {
    let mut retries = 1000;
    // SAFETY: plain call.
    while unsafe { libc::flock(file.as_raw_fd(), kind | libc::LOCK_NB) } != 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::WouldBlock {
            return Err(error);
        }
        let mut text = String::new();
        file.rewind()?;
        file.read_to_string(&mut text)?;
        let pid = text.trim().parse().unwrap_or(0);
        if retries == 0 || ProcStat::read(pid).is_some_and(|stat| !stat.zombie) {
            return Ok(Some(pid));
        }
        // The holder has just died. Either the kernel has not closed its descriptors yet, or a
        // child that it was cloning has not run yet.
        retries -= 1;
        // SAFETY: with no descriptors, the call only sleeps for ten milliseconds.
        unsafe { libc::poll(std::ptr::null_mut(), 0, 10) };
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checking_the_lock_does_not_look_like_a_running_keeper() {
        let state = std::env::temp_dir().join(format!("woodward-lock-{}", std::process::id()));
        std::fs::create_dir(&state).expect("a directory");
        let lock = lock(&state).expect("a lock").expect("it is not locked");
        let during = locked_by(&state);
        lock.set_len(0).expect("written");
        drop(lock);
        // A child forked by another test may hold the lock for a moment.
        let after = locked_by(&state);
        let text = std::fs::read_to_string(state.join(LOCK)).expect("a file");
        std::fs::remove_dir_all(&state).expect("removed");
        assert_eq!((during, after, text.as_str()), (Some(std::process::id() as i32), None, ""));
    }
}
