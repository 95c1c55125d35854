//! Watches a device node with inotify, from before it exists until it is removed or replaced.
//!
//! The path usually leads through directories and a symbolic link that udev creates and deletes
//! with the device. So every directory on the way is watched for the one name that the path uses in
//! it.
//!
//! `runtime/dispatcher/devices.rs` ends the external child's generation at a replug, and saves the
//! identity of the device in the state log.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use tokio::io::unix::AsyncFd;
use woodward_model::util::task::spawn_blocking;

use super::NotReady;

/// A device counts as present once nothing on its path has changed for this long. udev sets
/// permissions and replaces links after the node has appeared, and a loose plug comes and goes
/// several times.
const QUIET_TIME: Duration = Duration::from_millis(250);
/// The delay before a watch that could not be set up is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of symbolic links that Linux follows in one path.
const MAX_LINKS: usize = 40;

/// What the watch has found out.
#[derive(Debug)]
pub enum DeviceEvent {
    /// The device is not there yet, for this reason.
    Absent(NotReady),
    /// The device exists. The text identifies this appearance of it, and is passed to [`watch`] by
    /// the next daemon.
    Present(String),
    /// The device was removed or replaced, as this clause says. It is the last event.
    Gone(&'static str),
    /// The path cannot be watched, for this reason.
    Unwatched(String),
}

/// Reports on the device at `path` until it has been present and is gone. `known` is the identity
/// that was last reported.
pub async fn watch(path: PathBuf, mut known: Option<String>, report: impl Fn(DeviceEvent)) {
    loop {
        match follow(&path, &mut known, &report).await {
            Ok(how) => return report(DeviceEvent::Gone(how)),
            Err(error) => {
                report(DeviceEvent::Unwatched(format!("cannot watch {}: {error}", path.display())))
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn follow(
    path: &Path,
    known: &mut Option<String>,
    report: &impl Fn(DeviceEvent),
) -> io::Result<&'static str> {
    let mut watcher = Watcher::new()?;
    // Nothing is known about the time before the watch began.
    let mut change = Change::Unknown;
    loop {
        match (watcher.inspect(path).await?, known.as_deref()) {
            (Err(_), Some(_)) => return Ok("was removed"),
            (Ok(node), Some(before)) if !change.allows(before, &node) => {
                return Ok("was replugged");
            }
            (Err(why), None) => report(DeviceEvent::Absent(NotReady::about(path.display(), why))),
            (Ok(node), before) => {
                if before.is_none()
                    && let Ok(early) = tokio::time::timeout(QUIET_TIME, watcher.next_change()).await
                {
                    early?;
                    continue;
                }
                *known = Some(node.clone());
                report(DeviceEvent::Present(node));
            }
        }
        change = watcher.next_change().await?;
    }
}

/// What has happened on the path, ordered by how much doubt it casts on the device being the same
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    /// Permissions have changed, or an entry was created or atomically replaced, as udev does for a
    /// device that stays.
    Touched,
    /// Events may have been missed.
    Unknown,
    /// An entry was deleted.
    Deleted,
}

impl Change {
    /// Returns whether two results of [`identify`], from before and after this change, are the same
    /// appearance of a device.
    fn allows(self, before: &str, after: &str) -> bool {
        match self {
            Change::Touched => before.split(' ').next() == after.split(' ').next(),
            Change::Unknown => before == after,
            Change::Deleted => false,
        }
    }
}

/// Returns the inode of a device node and, after a space, the time of its creation. Inode numbers
/// are reused. A file system without creation times gives the time of the last change of
/// attributes.
fn identify(node: &Metadata) -> String {
    let created = node.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let time = created.map_or_else(
        || format!("{}.{}", node.ctime(), node.ctime_nsec()),
        |time| time.as_nanos().to_string(),
    );
    format!("{}:{}:{} {time}", node.dev(), node.ino(), node.rdev())
}

/// The names that a path uses, each with the watch of its directory.
type Names = Vec<(WatchDescriptor, OsString)>;

struct Watcher {
    inotify: Arc<Inotify>,
    readable: AsyncFd<OwnedFd>,
    names: Names,
}

impl Watcher {
    fn new() -> io::Result<Watcher> {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
        let readable = woodward_host::os::own_process::run_state::watch_readable(
            inotify.as_fd().try_clone_to_owned()?,
        )?;
        Ok(Watcher { inotify: Arc::new(inotify), readable, names: Vec::new() })
    }

    /// Watches the path as it is now. Returns the identity of the device, or the reason why there
    /// is none.
    async fn inspect(&mut self, path: &Path) -> io::Result<Result<String, &'static str>> {
        let inotify = self.inotify.clone();
        let path = path.to_owned();
        let (names, found) = spawn_blocking(move || {
            let mut names = Vec::new();
            let found = walk(&inotify, &path, &mut names);
            (names, found)
        })
        .await?;
        self.names = names;
        match found {
            Ok(node) if node.file_type().is_char_device() || node.file_type().is_block_device() => {
                Ok(Ok(identify(&node)))
            }
            Ok(_) => Ok(Err("is not a device")),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(Err("does not exist"))
            }
            Err(error) => Err(error),
        }
    }

    /// Waits for events that concern the path, and returns the most serious one.
    async fn next_change(&self) -> io::Result<Change> {
        loop {
            let mut ready = self.readable.readable().await?;
            let Ok(events) = ready.try_io(|_| self.inotify.read_events().map_err(io::Error::from))
            else {
                continue;
            };
            if let Some(change) = events?.iter().filter_map(|event| self.classify(event)).max() {
                return Ok(change);
            }
        }
    }

    fn classify(&self, event: &InotifyEvent) -> Option<Change> {
        if event.mask.intersects(AddWatchFlags::IN_Q_OVERFLOW | AddWatchFlags::IN_UNMOUNT) {
            return Some(Change::Unknown);
        }
        let is_on_path = self
            .names
            .iter()
            .any(|(watch, name)| *watch == event.wd && event.name.as_ref() == Some(name));
        if !is_on_path {
            return None;
        }
        let is_deletion =
            event.mask.intersects(AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVED_FROM);
        Some(if is_deletion { Change::Deleted } else { Change::Touched })
    }
}

/// Resolves an absolute path. Each directory is watched before it is searched, so that no change
/// can be missed.
fn walk(inotify: &Inotify, path: &Path, names: &mut Names) -> io::Result<Metadata> {
    let events = AddWatchFlags::IN_CREATE
        | AddWatchFlags::IN_DELETE
        | AddWatchFlags::IN_MOVE
        | AddWatchFlags::IN_ATTRIB;
    let reversed =
        |path: &Path| -> Vec<OsString> { path.iter().rev().map(ToOwned::to_owned).collect() };

    let mut rest = reversed(path);
    let mut current = PathBuf::new();
    let mut links = 0;
    while let Some(name) = rest.pop() {
        if name == "/" || name == "." || name == ".." {
            current.push(name);
            continue;
        }

        let watch = inotify.add_watch(current.as_path(), events);
        let entry = current.join(&name);
        match watch {
            Ok(watch) => names.push((watch, name)),
            // A directory that can only be passed through, such as another user's home, cannot be
            // watched.
            Err(Errno::EACCES) if entry.symlink_metadata().is_ok_and(|entry| entry.is_dir()) => {}
            Err(errno) => return Err(errno.into()),
        }

        if !entry.symlink_metadata()?.is_symlink() {
            current = entry;
        } else if links < MAX_LINKS {
            links += 1;
            rest.extend(reversed(&fs::read_link(entry)?));
        } else {
            return Err(Errno::ELOOP.into());
        }
    }

    current.symlink_metadata()
}
