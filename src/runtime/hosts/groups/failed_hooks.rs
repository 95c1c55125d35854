//! The `after_stop` hooks of failover groups that have failed, recorded in the run state.
//!
//! A hook's record lasts until the hook succeeds or is removed from the tree. A disk that the hook
//! should have unmounted gets a record of its own, which lasts until the disk is unmounted. All
//! records end when the host reboots or the cluster forgives them.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use woodward_host::os::clock;
use woodward_model::plan::ChildPath;
use woodward_model::util::mounts;
use woodward_model::util::values::fnv1a;

use super::pending_hooks::{directory, file, write};

const HOOK_EXTENSION: &str = "failed";
const DISK_EXTENSION: &str = "disk";

/// The record of a failed hook. Its file has the form `PATH: WHY\0BOOT`, which 0.10 also reads and
/// writes. The name of the file is only a hash of the path.
#[derive(Debug, PartialEq)]
struct FailedHook<'a> {
    /// The path of the service, or `None` in a damaged file.
    path: Option<&'a str>,
    why: &'a str,
    /// The boot ID, which the files of earlier releases lack.
    boot: Option<&'a str>,
}

impl FailedHook<'_> {
    fn message(&self) -> String {
        match self.path {
            Some(path) => format!("{path}: {}", self.why),
            None => self.why.to_owned(),
        }
    }

    fn encode(&self) -> String {
        match self.boot {
            Some(boot) => format!("{}\0{boot}", self.message()),
            None => self.message(),
        }
    }

    #[cfg(feature = "full")]
    fn decode(contents: &str) -> FailedHook<'_> {
        let (message, boot) = match contents.rsplit_once('\0') {
            Some((message, boot)) => (message, Some(boot)),
            None => (contents, None),
        };
        match message.split_once(": ") {
            Some((path, why)) => FailedHook { path: Some(path), why, boot },
            None => FailedHook { path: None, why: message, boot },
        }
    }
}

#[derive(Serialize, Deserialize)]
struct MountedDisk {
    point: PathBuf,
    failure: String,
    boot: String,
}

/// The run state may be on a disk, where it outlasts the mounts that a hook has left.
fn boot() -> String {
    clock::boot().unwrap_or_default()
}

fn hook_file(run: &Path, path: &str, hook: usize) -> PathBuf {
    // Earlier releases have one file for all hooks of a service.
    let extension =
        if hook == 0 { HOOK_EXTENSION.to_owned() } else { format!("{hook}.{HOOK_EXTENSION}") };
    file(run, path).with_extension(extension)
}

fn files(run: &Path, group: &str, extension: &'static str) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(directory(run, group))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    files.filter(move |file| file.extension().is_some_and(|it| it == extension))
}

fn store(file: &Path, contents: Option<Vec<u8>>) {
    if let Err(error) = write(file, contents) {
        tracing::warn!(target: "woodward::runtime::hosts::groups::failed_hooks", file = %file.display(), %error, "cannot record the result of an after_stop hook");
    }
}

/// Records why the hook with this index has failed, and the mount point of the `disk` that it
/// unmounts.
pub fn record_failure(run: &Path, path: &str, hook: usize, why: &str, disk: Option<PathBuf>) {
    let boot = boot();
    let failed = FailedHook { path: Some(path), why, boot: Some(&boot) };
    store(&hook_file(run, path, hook), Some(failed.encode().into_bytes()));

    if let Some(point) = disk {
        let name = format!("{:016x}.{DISK_EXTENSION}", fnv1a(point.to_string_lossy().bytes()));
        let record = MountedDisk { point, failure: failed.message(), boot };
        store(&file(run, path).with_file_name(name), serde_json::to_vec(&record).ok());
    }
}

pub fn record_success(run: &Path, path: &str, hook: usize) {
    store(&hook_file(run, path, hook), None);
    review_disks(run, ChildPath::new(path).tree());
}

/// Removes the records of the disks that are unmounted by now, and returns the failure of one that
/// is not.
fn review_disks(run: &Path, group: &str) -> Option<String> {
    let is_mounted =
        |point: &Path| mounts::read().map_or(true, |table| mounts::at(&table, point).is_some());

    let mut failures = Vec::new();
    for file in files(run, group, DISK_EXTENSION) {
        let Ok(contents) = fs::read(&file) else { continue };
        match serde_json::from_slice::<MountedDisk>(&contents) {
            Ok(disk) if disk.boot == boot() && is_mounted(&disk.point) => {
                failures.push(disk.failure)
            }
            _ => store(&file, None),
        }
    }
    failures.into_iter().min()
}

/// Returns a failure of a group since the host has booted. Of a service's hooks it is the first,
/// which usually explains the others. The records for whose service and index `is_obsolete` returns
/// true are removed.
#[cfg(feature = "full")]
pub fn failure(
    run: &Path,
    group: &str,
    is_obsolete: impl Fn(&str, usize) -> bool,
) -> Option<String> {
    let mut failures = Vec::new();
    for file in files(run, group, HOOK_EXTENSION) {
        let Ok(contents) = fs::read_to_string(&file) else { continue };
        let failed = FailedHook::decode(&contents);
        if failed.boot.is_some_and(|recorded| recorded != boot()) {
            continue;
        }

        let hook: usize = file
            .with_extension("")
            .extension()
            .and_then(|it| it.to_str()?.parse().ok())
            .unwrap_or(0);
        if failed.path.is_some_and(|path| is_obsolete(path, hook)) {
            store(&file, None);
        } else {
            failures.push((hook, failed.message()));
        }
    }

    let of_disk = review_disks(run, group);
    failures.into_iter().min().map(|(_, failure)| failure).or(of_disk)
}

#[cfg(feature = "full")]
pub fn forget(run: &Path, group: &str) {
    for file in files(run, group, HOOK_EXTENSION).chain(files(run, group, DISK_EXTENSION)) {
        store(&file, None);
    }
}

#[cfg(all(test, feature = "full"))]
mod tests {
    use super::*;

    #[test]
    fn a_record_keeps_the_format_of_earlier_releases() {
        for (contents, path, why, boot) in [
            ("g/a: umount: exit 32\0b1", Some("g/a"), "umount: exit 32", Some("b1")),
            ("g/a: exit 1", Some("g/a"), "exit 1", None),
            ("", None, "", None),
        ] {
            let record = FailedHook { path, why, boot };
            assert_eq!(FailedHook::decode(contents), record);
            assert_eq!(record.encode(), contents);
        }
    }

    #[test]
    fn the_first_failure_is_reported_and_ends_with_its_hook_unless_its_disk_is_mounted() {
        let directory = tempfile::tempdir().unwrap();
        let run = directory.path();
        record_failure(run, "g/a", 0, "exit 32", Some("/no/disk".into()));
        record_failure(run, "g/a", 1, "exit 1", None);

        assert_eq!(failure(run, "g", |_, _| false).as_deref(), Some("g/a: exit 32"));
        assert_eq!(
            failure(run, "g", |path, hook| (path, hook) == ("g/a", 0)).as_deref(),
            Some("g/a: exit 1")
        );
        assert_eq!(failure(run, "g", |_, _| true), None);

        record_failure(run, "g/a", 0, "exit 32", Some("/proc".into()));
        record_success(run, "g/a", 0);
        assert_eq!(failure(run, "g", |_, _| true).as_deref(), Some("g/a: exit 32"));
        forget(run, "g");
        assert_eq!(failure(run, "g", |_, _| false), None);
    }
}
