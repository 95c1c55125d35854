//! The commands of a `mount` child, which `commands/mount.rs` implements.
//!
//! The child's process is a proxy, which mounts the file system and runs for as long as that is
//! mounted. The unmount is the child's first `after_stop` hook. The engine, the keeper and the
//! cluster therefore see an ordinary service, and a failed unmount is a failed cleanup.

use std::path::PathBuf;
use std::time::Duration;

use crate::plan::container::OWN;
use crate::plan::outline::after_stop_timeout;
use crate::util::values::encoding;

const MOUNT: [&str; 3] = [OWN, "attend", "--mount"];
const UNMOUNT: [&str; 4] = [OWN, "attend", "--mount", "--end"];

/// The variable that gives the unmount its [`busy_timeout`], in milliseconds.
pub const BUSY_TIMEOUT_VARIABLE: &str = "WOODWARD_BUSY_TIMEOUT";
/// A monitoring script or `updatedb` has usually left the disk by then.
const MAX_BUSY_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns how long a busy disk is tried. The other half of `shutdown` is left for the unmount and
/// the hooks.
pub fn busy_timeout(shutdown: Option<Duration>) -> Duration {
    shutdown
        .map_or(MAX_BUSY_TIMEOUT, |shutdown| MAX_BUSY_TIMEOUT.min(after_stop_timeout(shutdown) / 2))
}

pub(crate) fn mount_command(point: &str) -> Vec<String> {
    MOUNT.into_iter().chain([point]).map(str::to_owned).collect()
}

pub(crate) fn unmount_command(point: &str) -> Vec<String> {
    UNMOUNT.into_iter().chain([point]).map(str::to_owned).collect()
}

/// Returns the mount point, if a hook is an [`unmount_command`].
pub fn unmount_target(hook: &[String]) -> Option<PathBuf> {
    let (point, command) = hook.split_last()?;
    (command == UNMOUNT).then(|| encoding::to_path(point))
}

/// Returns how the message about a failed `after_stop` hook begins.
pub fn cleanup_label(hook: &[String]) -> String {
    match unmount_target(hook) {
        Some(point) => format!("cannot unmount {}", point.display()),
        None if crate::plan::container::is_cleanup(hook) => {
            "cannot clean up the container".to_owned()
        }
        None => format!("after_stop {}", hook.first().map_or("", String::as_str)),
    }
}

/// Why an unmount has failed. The number is the exit status of the hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnmountError {
    #[error("target is busy")]
    Busy = 32,
    #[error("it is still mounted; the log has the reason")]
    StillMounted = 33,
    #[error(
        "its device is still in use, as after `umount -l`, or by another mount or mount namespace"
    )]
    DeviceInUse = 34,
    #[error("its state cannot be checked; the log has the reason")]
    Unproved = 35,
}

impl UnmountError {
    /// Returns the error that an exit status stands for, if the hook is an [`unmount_command`].
    pub fn of(hook: &[String], status: i32) -> Option<UnmountError> {
        unmount_target(hook)?;
        [Self::Busy, Self::StillMounted, Self::DeviceInUse, Self::Unproved]
            .into_iter()
            .find(|it| *it as i32 == status)
    }
}
