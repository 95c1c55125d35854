//! Notices when a file system above the stored files is mounted or unmounted. A mount causes no
//! inotify event, and neither does the lazy unmount of a file system that is in use.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use woodward_host::os::own_process::run_state::watch_mount_table;
use woodward_model::util::mounts;
use woodward_model::util::sync::Locked;

/// How the mounts above the stored files compare with those of the first write.
#[derive(Default, PartialEq)]
pub(super) enum Mounted {
    #[default]
    AsAtFirst,
    /// There is this number of additional mounts.
    Covered(usize),
    /// The file system at this mount point is gone.
    Missing(PathBuf),
}

pub(super) struct MountWatcher {
    table: AsyncFd<OwnedFd>,
    first_points: Vec<PathBuf>,
    /// The directories of the stored files, without symbolic links.
    directories: Mutex<BTreeSet<PathBuf>>,
}

fn mount_points() -> io::Result<Vec<PathBuf>> {
    Ok(mounts::read()?.into_iter().map(|mount| mount.point).collect())
}

impl MountWatcher {
    pub(super) fn new() -> io::Result<MountWatcher> {
        let table = watch_mount_table()?;
        Ok(MountWatcher { table, first_points: mount_points()?, directories: Mutex::default() })
    }

    /// Watches the mounts above a directory. It blocks on the file system.
    pub(super) fn add(&self, directory: &Path) {
        if !self.directories.locked().contains(directory) {
            let resolved = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
            self.directories.locked().insert(resolved);
        }
    }

    /// Waits until any mount has changed, which may be an unrelated one. It is safe to cancel.
    pub(super) async fn changed(&self) -> Mounted {
        loop {
            let Ok(mut ready) = self.table.ready(Interest::PRIORITY).await else {
                return pending().await;
            };
            ready.clear_ready();
            if let Ok(points) = mount_points() {
                return self.compare(points);
            }
        }
    }

    /// Returns the mount point of a file system that is gone now.
    pub(super) fn missing(&self) -> Option<PathBuf> {
        match self.compare(mount_points().ok()?) {
            Mounted::Missing(point) => Some(point),
            Mounted::AsAtFirst | Mounted::Covered(_) => None,
        }
    }

    fn compare(&self, mut points: Vec<PathBuf>) -> Mounted {
        let directories = self.directories.locked();
        let is_above =
            |point: &PathBuf| directories.iter().any(|directory| directory.starts_with(point));
        points.retain(is_above);

        for first in self.first_points.iter().filter(|point| is_above(point)) {
            let Some(at) = points.iter().position(|point| point == first) else {
                return Mounted::Missing(first.clone());
            };
            points.swap_remove(at);
        }
        if points.is_empty() { Mounted::AsAtFirst } else { Mounted::Covered(points.len()) }
    }
}
