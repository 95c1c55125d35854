//! Notices through inotify when another program deletes, moves or edits a stored file.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use nix::sys::inotify::{AddWatchFlags, WatchDescriptor};
use woodward_host::os::own_process::watches::Watches;
use woodward_model::util::sync::Locked;

use super::mounts::{MountWatcher, Mounted};

/// Adds to the events that are watched already. See inotify(7).
const ADD: AddWatchFlags = AddWatchFlags::from_bits_retain(libc::IN_MASK_ADD);

pub(super) enum Change {
    Removed(PathBuf),
    Edited(PathBuf),
    /// A whole directory was moved, deleted or unmounted, or events were lost.
    Unknown,
    /// The mount table has changed.
    Mounts(Mounted),
}

pub(super) struct Watcher {
    watches: Watches,
    directories: Mutex<HashMap<WatchDescriptor, PathBuf>>,
    /// It is `None` without `/proc`.
    mounts: Option<MountWatcher>,
}

impl Watcher {
    pub(super) fn new() -> io::Result<Watcher> {
        let watches = Watches::new()?;
        Ok(Watcher { watches, directories: Mutex::default(), mounts: MountWatcher::new().ok() })
    }

    /// Watches the files in a directory. It blocks on the file system.
    ///
    /// A file that is replaced by a rename causes no change, because woodward writes in that way.
    /// Two daemons that share a file would otherwise overwrite it in turns for ever.
    pub(super) fn add(&self, directory: &Path) -> io::Result<()> {
        if let Some(mounts) = &self.mounts {
            mounts.add(directory);
        }

        let of_files =
            AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVED_FROM | AddWatchFlags::IN_CLOSE_WRITE;
        let watch = self.watches.add(directory, of_files | AddWatchFlags::IN_MOVE_SELF)?;
        self.directories.locked().insert(watch, directory.to_owned());

        for above in directory.ancestors().skip(1) {
            // A user may not be allowed to read the directories above the state directory.
            let _ = self.watches.add(above, AddWatchFlags::IN_MOVE_SELF | ADD);
        }
        Ok(())
    }

    /// See [`MountWatcher::missing`].
    pub(super) fn missing_mount(&self) -> Option<PathBuf> {
        self.mounts.as_ref()?.missing()
    }

    /// Waits for the next changes. It is safe to cancel.
    pub(super) async fn changes(&self) -> Vec<Change> {
        let Some(mounts) = &self.mounts else { return self.file_changes().await };
        tokio::select! {
            changes = self.file_changes() => changes,
            mounted = mounts.changed() => vec![Change::Mounts(mounted)],
        }
    }

    async fn file_changes(&self) -> Vec<Change> {
        let Ok(events) = self.watches.events().await else { return std::future::pending().await };

        let mut directories = self.directories.locked();
        let mut changes = Vec::new();
        for event in events {
            if event.mask.contains(AddWatchFlags::IN_IGNORED) {
                directories.remove(&event.wd);
            }
            let file = directories.get(&event.wd).zip(event.name).map(|(at, name)| at.join(name));
            changes.push(match file {
                Some(file) if event.mask.contains(AddWatchFlags::IN_CLOSE_WRITE) => {
                    Change::Edited(file)
                }
                Some(file) => Change::Removed(file),
                None => Change::Unknown,
            });
        }
        changes
    }
}
