//! Keeps the log file of a detached woodward in place and small. No other program rotates that
//! file.

use std::fs::{self, File, Permissions};
use std::io::{self, stderr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::fstat;
use nix::unistd::{dup2_stderr, dup2_stdout, ftruncate};

use super::console::{LOG, is_one_stream};

/// The size above which the log is rotated.
const MAX_SIZE: i64 = 4 << 20;
const MODE: u32 = 0o640;

/// Returns the log file of a detached woodward, if standard error points to it. The file may have
/// been deleted, because a new daemon inherits it from the keeper.
pub(in crate::record) fn detached_log() -> Option<PathBuf> {
    let target = fs::read_link("/proc/self/fd/2").ok()?;
    let name = target.as_os_str().as_bytes();
    let path =
        Path::new(std::ffi::OsStr::from_bytes(name.strip_suffix(b" (deleted)").unwrap_or(name)));

    path.ends_with(LOG).then(|| path.to_owned())
}

/// Opens the log again if it has been deleted or moved, and rotates it if it is too large.
pub(super) fn prepare_write(log: &Path) {
    let Ok(open) = fstat(stderr()) else { return };
    let is_in_place =
        fs::metadata(log).is_ok_and(|it| (it.dev(), it.ino()) == (open.st_dev, open.st_ino));

    if !is_in_place {
        // The keeper still has a deleted file open, so its space is not freed otherwise.
        if open.st_nlink == 0 {
            let _ = ftruncate(stderr(), 0);
        }
        // The next write tries again.
        let _ = reopen(log);
    } else if open.st_size > MAX_SIZE {
        rotate(log);
    }
}

fn reopen(log: &Path) -> io::Result<()> {
    let is_new = !log.exists();
    // Whatever has taken the place of the log must neither redirect nor block the output.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file =
        File::options().create(true).append(true).mode(MODE).custom_flags(flags).open(log)?;
    if is_new {
        // The mode must not depend on the umask, but a file system without modes will do.
        let _ = file.set_permissions(Permissions::from_mode(MODE));
    }

    if is_one_stream() {
        dup2_stdout(&file)?;
    }
    Ok(dup2_stderr(&file)?)
}

/// Copies and truncates the log, because both the keeper and the daemon have it open. If the copy
/// fails, the log keeps growing.
fn rotate(log: &Path) {
    if fs::copy(log, log.with_extension("log.old")).is_ok() {
        let _ = ftruncate(stderr(), 0);
    }
}
