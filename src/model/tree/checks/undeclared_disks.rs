//! Finds the `noauto` disks that a tree relies on without having a `mount` child for them.
//!
//! Only such a child mounts. A hook that was meant to do that would wait for the disk for ever, and
//! a failover group would run without the check for a second mount. The result depends on fstab
//! alone, because a disk that is mounted now will not be mounted after the next boot.
//! [`super::admission`] refuses these trees.

use std::path::{Path, PathBuf};

use super::mounts::MountKeys;
use crate::plan::WorkerPlan;
use crate::plan::container::is_internal_hook;
use crate::plan::mounts::declared_points;
use crate::util::diagnostic::{Diagnostic, Report, Severity};
use crate::util::fstab::{self, MountPoint};

/// How a service relies on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tree) enum Reliance {
    /// A `before_start` hook or a one-shot would wait for it. Another tree may mount it.
    Waits,
    /// It has to move with a failover group, because only one node may mount it.
    Moves,
}

/// A disk that a service relies on, with the error that refuses its tree.
#[derive(Clone, Debug)]
pub(in crate::tree) struct UndeclaredDisk {
    pub service: String,
    /// The mount point, without symbolic links.
    pub point: PathBuf,
    pub reliance: Reliance,
    pub error: Diagnostic,
}

/// Returns each such disk for each service that relies on it. An init waits for no mount.
pub(in crate::tree) fn find(
    report: &Report,
    keys: &MountKeys,
    workers: &[WorkerPlan],
    is_group: bool,
    is_init: bool,
) -> Vec<UndeclaredDisk> {
    let lines = fstab::mount_points();
    if !lines.iter().any(|line| line.is_noauto) {
        return Vec::new();
    }
    let declared = declared_points(workers);
    let waits = !is_init && fstab::is_in_force();

    let mut found = Vec::new();
    for line in lines.iter().filter(|line| line.is_noauto) {
        let point = fstab::resolve(&line.path);
        if declared.contains(&point) {
            continue;
        }
        let disk = Disk { line, point, lines: &lines };
        let moves = is_group && !line.is_shareable();

        for (at, worker) in workers.iter().enumerate() {
            let reliance = if moves && disk.is_used_by(worker) {
                Reliance::Moves
            } else if waits && disk.holds_up_a_hook_of(worker) {
                Reliance::Waits
            } else {
                continue;
            };

            let message = disk.describe(&worker.path, reliance);
            let mut error = match keys.span(at, "directories") {
                Some(span) => report.describe(Severity::Error, span, message),
                None => Diagnostic::new(Severity::Error, message),
            };
            error.hint(disk.hint(reliance));
            let service = worker.path.clone();
            found.push(UndeclaredDisk { service, point: disk.point.clone(), reliance, error });
        }
    }
    found
}

/// A `noauto` line among all the lines of fstab.
struct Disk<'a> {
    line: &'a MountPoint,
    point: PathBuf,
    lines: &'a [MountPoint],
}

impl Disk<'_> {
    /// Returns whether this is the nearest mount point above a directory.
    fn contains(&self, directory: &Path) -> bool {
        let directory = fstab::resolve(directory);
        let is_nearer = |other: &MountPoint| {
            other.path != self.point
                && other.path.starts_with(&self.point)
                && directory.starts_with(&other.path)
        };
        directory.starts_with(&self.point) && !self.lines.iter().any(is_nearer)
    }

    fn holds_up_a_hook_of(&self, worker: &WorkerPlan) -> bool {
        let has_hook = worker.before_start.iter().any(|hook| !is_internal_hook(hook));

        (has_hook || worker.is_step())
            && worker.external.is_none()
            && worker.awaited_directories().any(|directory| self.contains(directory))
    }

    fn is_used_by(&self, worker: &WorkerPlan) -> bool {
        let hooks = worker.before_start.iter().chain(&worker.after_ready).chain(&worker.after_stop);
        let mut arguments =
            hooks.chain(&worker.stop.command).filter(|hook| !is_internal_hook(hook)).flatten();
        let points = [self.line.path.components().as_path(), self.point.as_path()];

        worker.awaited_directories().any(|directory| self.contains(directory))
            || arguments.any(|text| points.iter().any(|point| contains_path(text, point)))
    }

    fn describe(&self, service: &str, reliance: Reliance) -> String {
        let point = self.line.path.display();
        let place = self.line.place();
        match reliance {
            Reliance::Waits => format!(
                "{service} would wait for {point} before it runs any command, but {place} has `noauto`, and no child has `mount` for it"
            ),
            Reliance::Moves => format!(
                "{service} uses {point}, which only one node may mount ({place}), but the failover group has no `mount` child for it"
            ),
        }
    }

    fn hint(&self, reliance: Reliance) -> String {
        let alternative = match reliance {
            Reliance::Waits => "if the tree is not meant to mount it",
            Reliance::Moves => "if each node has a disk of its own",
        };
        format!(
            "add a child with mount = {:?} before the services that use it, and delete the hooks that mount and unmount it; {alternative}, replace `noauto` by `nofail`",
            self.line.path
        )
    }
}

/// Returns whether a text has a path or one below it. `/srv/database` does not count for
/// `/srv/data`.
fn contains_path(text: &str, path: &Path) -> bool {
    let path = path.to_string_lossy();
    let is_in_a_name = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');

    text.match_indices(&*path).any(|(at, _)| {
        !text[..at].ends_with(is_in_a_name) && !text[at + path.len()..].starts_with(is_in_a_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_path_counts() {
        let contains = |text: &str| contains_path(text, Path::new("/srv/data"));

        for text in ["/srv/data", "umount '/srv/data'; true", "--in=/srv/data/pg"] {
            assert!(contains(text), "{text}");
        }
        for text in ["/srv/database", "/backup/srv/data", "/srv/data.old"] {
            assert!(!contains(text), "{text}");
        }
    }
}
