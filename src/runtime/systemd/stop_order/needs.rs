//! Finds the units that have to outlast the trees at a shutdown of the host.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use woodward_model::plan::WorkerPlan;
use woodward_model::plan::container::{Engine, Root};
use woodward_model::util::fstab::{self, MountPoint};
use woodward_model::util::mounts::Mount;

pub(super) const DOCKER: &str = "docker.service";
/// At its stop, this unit of lvm2 unmounts every file system on LVM, LUKS or RAID that is not busy.
const BLOCK_DEVICES: &str = "blk-availability.service";
/// The longest name that systemd accepts.
const MAX_UNIT_NAME: usize = 255;

/// What the trees declare about their file systems and their container runtime.
#[derive(Default)]
pub(super) struct Needs {
    /// The directories in use, and all directories above them.
    directories: BTreeSet<PathBuf>,
    /// The mount points of the `mount` children.
    own_mounts: BTreeSet<PathBuf>,
    /// The units that are children of a tree. The tree could not stop one that waits for it.
    pub(super) own_units: BTreeSet<String>,
    pub(super) has_stop_hooks: bool,
    pub(super) uses_docker: bool,
}

impl Needs {
    /// Adds a service. It blocks on the file systems of its paths for a limited time.
    pub(super) fn add(&mut self, worker: &WorkerPlan) {
        for directory in worker.data_directories() {
            self.add_directory(directory);
        }
        self.own_units.extend(worker.unit.clone());

        if let Some(point) = &worker.mount {
            self.add_directory(point);
            self.own_mounts.insert(fstab::resolve(point));
        } else {
            self.has_stop_hooks |= worker.cleanup_commands().next().is_some();
        }

        if let Some(container) = &worker.container {
            self.uses_docker |= container.engine == Engine::Docker;
            if let Root::Directory(root) = &container.root {
                self.add_directory(Path::new(root));
            }
            for (source, _) in container.mounts.iter().filter_map(|mount| mount.split_once(':')) {
                self.add_directory(Path::new(source));
            }
        }
    }

    pub(super) fn add_directory(&mut self, directory: &Path) {
        if directory.is_absolute() && !self.directories.contains(directory) {
            let resolved = fstab::resolve(directory);
            self.directories
                .extend(directory.ancestors().chain(resolved.ancestors()).map(Path::to_owned));
        }
    }

    /// Returns the units to order the trees after, if they are active.
    ///
    /// A service may write to a file system that its tree does not mention, so all mounted lines of
    /// fstab count. `service_of` returns the service unit of a process.
    pub(super) fn units(
        &self,
        mounts: &[Mount],
        fstab: &[MountPoint],
        service_of: impl Fn(i32) -> Option<String>,
    ) -> BTreeSet<String> {
        let mut units = BTreeSet::from([BLOCK_DEVICES.to_owned()]);
        if self.uses_docker {
            units.insert(DOCKER.to_owned());
        }

        for mount in mounts {
            if mount.file_system == "autofs" {
                // An automounter unmounts its idle file systems when it stops.
                let group =
                    mount.super_options.split(',').find_map(|option| option.strip_prefix("pgrp="));
                units.extend(group.and_then(|group| group.parse().ok()).and_then(&service_of));
                continue;
            }

            let is_needed = match fstab.iter().find(|line| line.path == mount.point) {
                Some(line) => !self.may_be_stopped_by_hook(line),
                None => self.directories.contains(&mount.point),
            };
            if is_needed {
                units.extend(mount_unit(&mount.point));
            }
        }

        units.retain(|unit| !self.own_units.contains(unit));
        units
    }

    /// Returns whether a hook may stop the mount with `systemctl`, which would then wait for its
    /// own tree. Such a mount outlasts the tree anyway, because it precedes `local-fs.target`
    /// or `remote-fs.target`.
    fn may_be_stopped_by_hook(&self, line: &MountPoint) -> bool {
        self.has_stop_hooks
            && line.is_noauto
            && !line.has_option("nofail")
            && !self.own_mounts.contains(&line.path)
    }
}

/// Returns the unit of a mount point. The root file system is never unmounted, and needs none.
fn mount_unit(point: &Path) -> Option<String> {
    let below_root = point.as_os_str().as_bytes().strip_prefix(b"/")?;
    let name = format!("{}.mount", escape(below_root));
    (!below_root.is_empty() && name.len() <= MAX_UNIT_NAME).then_some(name)
}

/// Escapes text for a unit name, as `systemd-escape` does.
pub(super) fn escape(text: &[u8]) -> String {
    let mut name = String::new();
    for (at, &byte) in text.iter().enumerate() {
        match byte {
            b'/' => name.push('-'),
            b'.' if at > 0 => name.push('.'),
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b':' | b'_' => name.push(char::from(byte)),
            _ => write!(name, "\\x{byte:02x}").expect("a string takes everything"),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use woodward_model::util::mounts;

    use super::*;

    #[test]
    fn declared_and_listed_mounts_are_named_and_others_are_not() {
        let mounts = mounts::parse(
            b"1 0 8:1 / / rw - ext4 /dev/a rw\n\
              2 1 0:2 / /mnt/my-nas rw - nfs a:/x rw\n\
              3 1 8:3 / /srv/a\\040b rw - ext4 /dev/b rw\n\
              4 1 0:4 / /var/lib/docker/x rw - overlay overlay rw\n\
              5 1 0:5 / /net rw - autofs auto.net rw,fd=6,pgrp=77\n\
              6 1 8:6 / /backup rw - ext4 /dev/c rw\n",
        );
        let fstab = fstab::parse(
            b"a:/x /mnt/my-nas nfs nofail 0 0\n/dev/c /backup ext4 noauto 0 0\n/dev/d /absent ext4 nofail 0 0\n",
        );
        let units = |needs: &Needs| {
            let automounter = |pid| (pid == 77).then(|| "autofs.service".to_owned());
            Vec::from_iter(needs.units(&mounts, &fstab, automounter)).join(" ")
        };

        let mut needs = Needs::default();
        needs.add_directory(Path::new("/srv/a b/data"));
        let mounted = r"mnt-my\x2dnas.mount srv-a\x20b.mount";
        assert_eq!(units(&needs), format!("autofs.service backup.mount {BLOCK_DEVICES} {mounted}"));

        needs.has_stop_hooks = true;
        needs.uses_docker = true;
        needs.own_units.insert("autofs.service".to_owned());
        assert_eq!(units(&needs), format!("{BLOCK_DEVICES} {DOCKER} {mounted}"));
    }
}
