//! Recreates the run state directory if it or its contents are deleted while the daemon runs.
//!
//! Cleanup jobs for `/tmp` and `/run` do that, and so do operators. The keeper restores its own
//! files in the same way.

use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::inotify::AddWatchFlags;
use tokio::io::{Interest, unix::AsyncFd};

use super::watches::Watches;
use crate::os::cgroups::cgroup;
use crate::os::procfs;

/// The delay between the first deletion and the repair. Without it, a recursive delete would find
/// the directory filled again.
const RESTORE_DELAY: Duration = Duration::from_secs(1);
/// The delay before a failed repair is retried.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Calls `on_removal` shortly after each deletion in this directory. Before that, it recreates the
/// directory and the cgroup location file if possible. Returns if inotify is unavailable.
pub async fn watch(directory: PathBuf, on_removal: impl Fn()) {
    let location_file = directory.join(cgroup::LOCATION_FILE);
    let location = fs::read(&location_file);
    let mut watched = watch_removals(&directory);
    let mut public = public_ancestors(&directory);
    let mut _kept = keep_from_ageing(&directory);

    loop {
        match &watched {
            Ok(removals) => {
                if removals.events().await.is_err() {
                    return;
                }
                tokio::time::sleep(RESTORE_DELAY).await;
            }
            Err(_) if directory.exists() => return,
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }

        let _ = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        for ancestor in &public {
            restore_permissions(ancestor);
        }
        public = public_ancestors(&directory);
        _kept = keep_from_ageing(&directory);

        // Watch first, so that a deletion during the repair is not missed.
        watched = watch_removals(&directory);
        if let Ok(location) = &location
            && !location_file.exists()
        {
            let _ = fs::write(&location_file, location);
        }
        on_removal();
    }
}

/// Resolves shortly after `file` has disappeared.
pub async fn removal_of(file: PathBuf) {
    let watched = file.parent().and_then(|directory| watch_removals(directory).ok());
    while fs::symlink_metadata(&file).is_ok() {
        let Some(removals) = &watched else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        if removals.events().await.is_err() {
            break;
        }
    }
    tokio::time::sleep(RESTORE_DELAY).await;
}

/// Locks a directory until the result is dropped. systemd-tmpfiles deletes old files in `/tmp`, but
/// skips locked directories.
pub fn keep_from_ageing(directory: &Path) -> Option<fs::File> {
    fs::File::open(directory).ok().filter(|directory| directory.try_lock_shared().is_ok())
}

/// Returns the directory and those of its ancestors that other users can access. Services that run
/// as other users need that access.
fn public_ancestors(directory: &Path) -> Vec<(PathBuf, Metadata)> {
    let all =
        directory.ancestors().filter_map(|path| Some((path.to_owned(), fs::metadata(path).ok()?)));
    all.filter(|(_, found)| found.mode() & 0o077 != 0).collect()
}

/// Restores the previous permissions of a directory that was recreated as private.
fn restore_permissions((path, before): &(PathBuf, Metadata)) {
    // Also compare the creation time, because file systems reuse inode numbers.
    let which = |found: &Metadata| (found.dev(), found.ino(), found.created().ok());
    let is_new = |now: &Metadata| which(now) != which(before) && now.mode() & 0o777 == 0o700;
    if fs::metadata(path).is_ok_and(|now| is_new(&now)) {
        // This fails if another user owns the directory.
        let _ = fs::set_permissions(path, before.permissions());
    }
}

/// Returns a watch that has an event when the directory or a file in it is deleted.
fn watch_removals(directory: &Path) -> io::Result<Watches> {
    let watches = Watches::new()?;
    let events =
        AddWatchFlags::IN_DELETE | AddWatchFlags::IN_DELETE_SELF | AddWatchFlags::IN_MOVE_SELF;
    watches.add(directory, events | AddWatchFlags::IN_ONLYDIR)?;
    Ok(watches)
}

/// Returns a descriptor that has priority data after each change of the mount table.
pub fn watch_mount_table() -> io::Result<AsyncFd<OwnedFd>> {
    let table = OwnedFd::from(procfs::OWN.open("mountinfo")?);
    // SAFETY: an owned descriptor stays the same and open as long as its owner.
    Ok(unsafe { AsyncFd::register_with_interest(table, Interest::PRIORITY) }?)
}

/// Registers a non-blocking descriptor with the async runtime, so that a task can wait until it is
/// readable.
pub fn watch_readable(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an owned descriptor stays the same and open as long as its owner.
    Ok(unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }?)
}
