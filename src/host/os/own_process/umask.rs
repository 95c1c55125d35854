//! The daemon's umask. Its own files have fixed modes, but the files that it creates for the user,
//! such as the logs of services, follow the umask that woodward was started with.
//!
//! The daemon sets its own umask to 022. Services are children of the keeper, which keeps the umask
//! that woodward was started with. Code that also runs outside the daemon sets the mode of each
//! directory that other users must enter. Log files and saved layers follow the original umask.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::sync::OnceLock;

use nix::sys::stat::{Mode, umask};

const OWN: u32 = 0o022;

static INHERITED: OnceLock<u32> = OnceLock::new();

/// Sets the daemon's own umask, and returns the inherited one.
pub fn set_own() -> u32 {
    *INHERITED.get_or_init(|| umask(Mode::from_bits_truncate(OWN)).bits())
}

/// Gives a file or directory that was just created with `mode` the permissions of the inherited
/// umask.
pub fn apply_inherited(new: &File, mode: u32) -> io::Result<()> {
    let Some(&inherited) = INHERITED.get() else { return Ok(()) };
    // Linux applies no umask in a directory that has a default ACL.
    if mode & inherited == mode & OWN || has_acl(new) {
        return Ok(());
    }

    let setgid = new.metadata()?.mode() & libc::S_ISGID;
    new.set_permissions(Permissions::from_mode(setgid | (mode & !inherited)))
}

fn has_acl(file: &File) -> bool {
    let name = c"system.posix_acl_access";
    // SAFETY: the name is a C string, and with a size of 0 the call writes nothing.
    unsafe { libc::fgetxattr(file.as_raw_fd(), name.as_ptr(), std::ptr::null_mut(), 0) > 0 }
}
