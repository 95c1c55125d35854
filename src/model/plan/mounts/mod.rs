//! Finds the mounts that a service needs, and the disks that a tree mounts itself.

pub mod proxy;

use std::cell::{LazyCell, OnceCell};
use std::path::{Path, PathBuf};

use super::{Output, WorkerPlan};
use crate::util::fstab::{self, BareMounts, MountPoint};
use crate::util::input::hang;

const CAP_SYS_ADMIN: u8 = 21;
/// Directories that every user may enter, and in which not even root can create a file.
const EMPTY_DIRECTORIES: [&str; 2] = ["/proc/tty/ldisc", "/proc/fs/nfsd"];

/// Returns a working directory in which a relative path can neither find nor create a file.
fn empty_directory() -> Option<PathBuf> {
    let is_empty =
        |directory: &PathBuf| directory.read_dir().is_ok_and(|mut all| all.next().is_none());
    EMPTY_DIRECTORIES.into_iter().map(PathBuf::from).find(is_empty)
}

impl WorkerPlan {
    /// Returns the required environment files that were missing when the tree was read, and still
    /// are.
    #[doc(hidden)]
    pub fn missing_environment_files(&self) -> impl Iterator<Item = &Path> {
        let late = self.environment_files.iter().filter(|file| !file.may_miss && !file.there);
        late.map(|file| file.path.as_path()).filter(|path| hang::stat(path).is_err())
    }

    /// Returns the directories whose file systems have to be mounted before the service starts.
    #[doc(hidden)]
    pub fn awaited_directories(&self) -> impl Iterator<Item = &Path> {
        // supervisord knows no such wait, and systemd waits for the mounts of a unit by itself.
        let waits = self.supervisord.is_none() && self.unit.is_none() && !self.task;
        let own = self.directories.iter().chain(self.written_directory()).map(PathBuf::as_path);
        own.chain(self.mount.as_deref().and_then(Path::parent)).filter(move |_| waits)
    }

    /// Returns the commands that run when the service stops, apart from those for its container or
    /// unit.
    #[cfg(feature = "full")]
    #[doc(hidden)]
    pub fn cleanup_commands(&self) -> impl Iterator<Item = &Vec<String>> {
        self.after_stop
            .iter()
            .chain(&self.stop.command)
            .filter(|it| !super::container::is_internal_hook(it))
    }
}

/// Returns the first bare mount point above one of `paths`.
pub fn first_bare<'a>(mut paths: impl Iterator<Item = &'a Path>) -> Option<MountPoint> {
    let bare = LazyCell::new(BareMounts::read);
    paths.find_map(|path| bare.above(path).cloned())
}

/// Looks for bare mount points on behalf of the services of one tree.
pub struct MountCheck {
    bare: OnceCell<BareMounts>,
    declared: Vec<PathBuf>,
}

impl MountCheck {
    pub fn new(workers: &[WorkerPlan]) -> MountCheck {
        MountCheck { bare: OnceCell::new(), declared: declared_points(workers) }
    }

    /// Returns each key of a service that names a path below a bare mount point, with a message. A
    /// mount point that a `mount` child mounts is left out.
    pub fn obstacles(&self, worker: &WorkerPlan) -> Vec<(&'static str, String)> {
        let bare = self.bare.get_or_init(BareMounts::read);
        if bare.is_empty() || worker.supervisord.is_some() || worker.external.is_some() {
            return Vec::new();
        }

        let mut found = Vec::new();
        let mut check = |key: &'static str, path: &Path, effect: &str| {
            let Some(point) = bare.above(path) else { return };
            if !self.declared.contains(&point.path) {
                found.push((key, format!("{point}, so {effect}")));
            }
        };
        for directory in worker.awaited_directories() {
            let is_listed = worker.directories.iter().any(|listed| listed == directory);
            let key = if is_listed { "directories" } else { "working_directory" };
            check(key, directory, "the service waits for it");
        }
        for (key, output) in ["output", "stderr"].into_iter().zip(worker.outputs()) {
            if let Output::File { file, .. } = output {
                check(key, file, "the log cannot be written");
            }
        }

        found.dedup_by(|one, other| one.1 == other.1);
        found
    }
}

/// Returns the mount points of the `mount` children, without symbolic links.
pub fn declared_points(workers: &[WorkerPlan]) -> Vec<PathBuf> {
    workers.iter().filter_map(|worker| worker.mount.as_deref()).map(fstab::resolve).collect()
}

/// Returns whether only one host may mount a file system. That is assumed while fstab has no line
/// for it.
pub(crate) fn is_for_one_host(point: &Path) -> bool {
    fstab::line_of(point).is_none_or(|line| !line.is_shareable())
}

/// Why a `mount` child cannot start on this host.
#[derive(Debug, thiserror::Error)]
pub enum Unmountable {
    #[error("/etc/fstab has no line for it")]
    NoLine,
    #[error("woodward lacks the right to mount, which needs root with CAP_SYS_ADMIN")]
    NoRight,
}

impl Unmountable {
    pub(crate) fn hint(&self, point: &str) -> String {
        match self {
            Unmountable::NoLine => {
                format!("add a line such as `LABEL=data {} ext4 noauto 0 0`", point.replace(' ', "\\040"))
            }
            Unmountable::NoRight => {
                "run woodward as root with that capability, or give the line in /etc/fstab the option `user`"
                    .to_owned()
            }
        }
    }
}

/// Returns the line of fstab for a mount point, if this process may mount it.
pub fn mountable_line(point: &Path) -> Result<MountPoint, Unmountable> {
    let line = fstab::line_of(point).ok_or(Unmountable::NoLine)?;
    let may_mount = if nix::unistd::geteuid().is_root() {
        woodward_keeper::rights::capable(CAP_SYS_ADMIN)
    } else {
        ["user", "users", "owner", "group"].iter().any(|option| line.has_option(option))
    };

    if may_mount { Ok(line) } else { Err(Unmountable::NoRight) }
}

/// Returns the mount point that an `after_stop` hook unmounts, if it is the unmount of a `mount`
/// child.
pub fn unmounted_by(hook: &[String]) -> Option<PathBuf> {
    Some(fstab::resolve(&proxy::unmount_target(hook)?))
}

/// Returns the line of fstab for a mount point, if only one host may mount it.
fn exclusive_line(point: &Path) -> Option<MountPoint> {
    fstab::line_of(point).filter(|line| !line.is_shareable())
}

/// Like [`unmounted_by`], but only for a disk that only one host may mount.
pub fn disk_released_by(hook: &[String]) -> Option<PathBuf> {
    Some(exclusive_line(&proxy::unmount_target(hook)?)?.path)
}

/// Returns the disks that move with a failover group.
#[cfg(feature = "full")]
pub fn exclusive_disks(workers: &[WorkerPlan]) -> Vec<MountPoint> {
    workers.iter().filter_map(|worker| exclusive_line(worker.mount.as_deref()?)).collect()
}

/// Returns the working directory for an `after_stop` hook. Unlike a start, it cannot wait for a
/// mount, and it must not write below a bare mount point.
pub fn cleanup_directory(worker: &WorkerPlan) -> Option<PathBuf> {
    let own = worker.working_directory.as_deref()?;
    let bare = first_bare(worker.awaited_directories().filter(|it| *it == own));
    if bare.is_some()
        && let Some(empty) = empty_directory()
    {
        return Some(empty);
    }
    Some(own.to_owned())
}
