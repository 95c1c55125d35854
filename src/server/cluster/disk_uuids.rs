//! Finds the UUIDs by which `engine/cluster/disks.rs` tells the local disks of two nodes from a
//! shared disk.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use woodward_engine::cluster::{Check, Epoch, Name};
use woodward_host::os::{ExitStatus, Os, Program};
use woodward_model::plan::programs::DEFAULT_PATH;
use woodward_model::util::block_devices;
use woodward_model::util::fstab::{self, MountPoint};
use woodward_runtime::command;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A disk of a group.
pub(super) struct Target {
    pub(super) group: Name,
    pub(super) line: MountPoint,
    /// The device, image or tag, if there is exactly one.
    pub(super) source: Option<PathBuf>,
    /// The device on the mount point of a standby, if the line does not name it and nothing else
    /// is mounted.
    pub(super) unnamed: Option<PathBuf>,
    /// The group's epoch, if a standby has a mount, so that a start depends on a current UUID.
    pub(super) needed_for: Option<Epoch>,
}

/// What this node publishes about the UUIDs of its disks.
#[derive(Default, PartialEq)]
pub(super) struct Uuids {
    probed: Vec<(Name, Name)>,
    /// The groups and mount points for which another file system is mounted than fstab names.
    pub(super) foreign: Vec<(Name, PathBuf)>,
}

impl Uuids {
    /// Returns an entry for each `noauto` line of this host, and the readings. The former are there
    /// from the moment that the node joins, so that placement does not depend on which node
    /// reads its device first.
    pub(super) fn entries(&self) -> Vec<(Name, Name)> {
        let mut entries = Vec::new();
        for line in fstab::mount_points().iter().filter(|line| line.is_noauto) {
            // The other nodes have to compare their disks with the file system that is really
            // there.
            let is_foreign = self.foreign.iter().any(|(_, point)| *point == line.path);
            let uuid = if is_foreign { "" } else { line.uuid().unwrap_or_default() };
            let point = &line.path.components().as_path().to_string_lossy();
            entries.push(Check::DeclaredUuid { point, uuid }.entry());
        }

        entries.extend_from_slice(&self.probed);
        entries
    }
}

#[derive(Default)]
struct Reading {
    /// The text is empty if the device could not be read.
    uuid: Option<String>,
    epoch: Epoch,
    /// Whether the UUID is that of another file system than fstab names.
    is_foreign: bool,
    scratch: Option<Arc<OwnedFd>>,
}

impl Reading {
    /// Returns the UUID of the mounted device, if that is known to differ from the one that `line`
    /// names.
    async fn foreign_uuid(&mut self, os: &Os, line: &MountPoint, mounted: &Path) -> Option<String> {
        let named = match line.uuid() {
            Some(uuid) => uuid.to_owned(),
            None => self.probe(os, &line.disk()?).await?,
        };
        self.probe(os, mounted).await.filter(|uuid| !uuid.eq_ignore_ascii_case(&named))
    }

    async fn probe(&mut self, os: &Os, source: &Path) -> Option<String> {
        static CALLS: AtomicU64 = AtomicU64::new(0);

        let arguments = block_devices::uuid_command(source, DEFAULT_PATH)?;
        if self.scratch.is_none() {
            self.scratch = memfd_create(c"superblock", MFdFlags::MFD_CLOEXEC).ok().map(Arc::new);
        }
        let descriptors = vec![(3, self.scratch.clone()?)];

        // The name is unique because an earlier call may still be stuck.
        let name = format!("+blkid-{}", CALLS.fetch_add(1, Ordering::Relaxed));
        let program = Program::plain(&name, arguments);
        let completed =
            command::run_program(os, program, Vec::new(), descriptors, TIMEOUT).await.ok()?;

        if completed.status != ExitStatus::Code(0) {
            return None;
        }
        block_devices::uuid_in(&completed.output)
    }
}

/// The UUIDs that were last read from this host's devices, by group and mount point.
#[derive(Default)]
pub(super) struct Readings(BTreeMap<(Name, PathBuf), Reading>);

impl Readings {
    /// Reads a device once, and then only when needed, so that an ordinary takeover never waits for
    /// it. Returns whether [`Target::unnamed`] has another file system than fstab names.
    pub(super) async fn update(&mut self, os: &Os, target: &Target) -> bool {
        let reading = self.0.entry((target.group.clone(), target.line.path.clone())).or_default();
        let foreign = match &target.unnamed {
            Some(device) => reading.foreign_uuid(os, &target.line, device).await,
            None => None,
        };
        let was_foreign = std::mem::replace(&mut reading.is_foreign, foreign.is_some());

        if foreign.is_some() {
            reading.uuid = foreign;
        } else if reading.uuid.is_none() || was_foreign || target.needed_for.is_some() {
            let uuid = match &target.source {
                Some(source) => reading.probe(os, source).await,
                None => None,
            };
            reading.uuid = Some(uuid.unwrap_or_default());
        }
        reading.epoch = target.needed_for.unwrap_or_default();
        reading.is_foreign
    }

    pub(super) fn uuids(&self) -> Uuids {
        let mut uuids = Uuids::default();
        for ((group, path), reading) in &self.0 {
            let point = &path.to_string_lossy();
            let uuid = reading.uuid.as_deref().unwrap_or_default();
            uuids
                .probed
                .push(Check::ProbedUuid { group, point, epoch: reading.epoch, uuid }.entry());
            if reading.is_foreign {
                uuids.foreign.push((group.clone(), path.clone()));
            }
        }
        uuids
    }
}
