//! Detaches the process from its terminal, to run it in the background.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Forks a background process in a new session, with stdin on `/dev/null` and stdout and stderr in
/// `log`. Returns the child's PID in the parent, and `None` in the child. Call this while the
/// process has only one thread.
pub fn detach(log: &File) -> io::Result<Option<i32>> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    // SAFETY: there is only one thread, so the child's state is consistent.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            // SAFETY: the calls take no pointers, and the descriptors are open.
            unsafe {
                libc::setsid();
                libc::dup2(null.as_raw_fd(), 0);
                libc::dup2(log.as_raw_fd(), 1);
                libc::dup2(log.as_raw_fd(), 2);
            }
            Ok(None)
        }
        pid => Ok(Some(pid)),
    }
}
