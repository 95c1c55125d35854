//! Finds the UUIDs by which `engine/cluster/disks.rs` tells the local disks of two nodes from a shared disk.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use woodward_engine::cluster::{Epoch, Name};

use crate::os::{ExitStatus, Os, Program};
use crate::plan::programs::DEFAULT_PATH;
use crate::runtime::command;
use crate::util::fstab;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the UUID of the file system on `$2`. blkid gets a copy that was read with `O_DIRECT`, because the page
/// cache misses a `mkfs` on another node. The lock keeps processes from piling up on a device that hangs.
const SCRIPT: &str = r#"set -e
PATH=$1 device=$2 copy=/proc/self/fd/3
exec 2>/dev/null 4<$copy
flock -n 4
case $device in /*) ;; *) device=$(findfs "$device") ;; esac
dd if="$device" of=$copy iflag=direct bs=1M count=1
blkid -p -u filesystem -s UUID -o value $copy
: >$copy"#;

/// Returns an entry for each `noauto` line of this host, with its `UUID=` if it has one. The entries are there from
/// the moment that the node joins, so that placement does not depend on which node reads its device first.
pub(super) fn declared_entries() -> Vec<(Name, Name)> {
    let mut entries = Vec::new();
    for line in fstab::mount_points().iter().filter(|line| line.is_noauto) {
        let uuid = if let Some(("UUID", uuid)) = line.tag() { uuid } else { "" };
        let point = line.path.components().as_path().display();
        entries.push((format!("check/uuid/{point}").into(), uuid.into()));
    }
    entries
}

/// A disk of a group.
pub(super) struct Target {
    pub(super) group: Name,
    pub(super) point: PathBuf,
    /// The device, image or tag, if there is exactly one.
    pub(super) source: Option<PathBuf>,
    /// The group's epoch, if a standby has a mount, so that a start depends on a current UUID.
    pub(super) needed_for: Option<Epoch>,
}

#[derive(Default)]
struct Reading {
    /// The text is empty if the device could not be read.
    uuid: Option<String>,
    epoch: Epoch,
    copy: Option<Arc<OwnedFd>>,
}

/// The UUIDs that were last read from this host's devices, by the names of their entries.
#[derive(Default)]
pub(super) struct Readings(BTreeMap<String, Reading>);

impl Readings {
    /// Reads a device once, and then only when needed, so that an ordinary takeover never waits for it.
    pub(super) async fn update(&mut self, os: &Os, target: Target) {
        let name = format!("check/probed/{}{}", target.group, target.point.display());
        let reading = self.0.entry(name).or_default();
        if reading.uuid.is_none() || target.needed_for.is_some() {
            let uuid = probe(os, target.source.as_deref(), &mut reading.copy).await;
            reading.uuid = Some(uuid.unwrap_or_default());
        }
        reading.epoch = target.needed_for.unwrap_or_default();
    }

    pub(super) fn entries(&self) -> Vec<(Name, Name)> {
        let text = |it: &Reading| format!("{} {}", it.epoch.0, it.uuid.as_deref().unwrap_or_default());
        self.0.iter().map(|(name, reading)| (name.as_str().into(), text(reading).into())).collect()
    }
}

async fn probe(os: &Os, source: Option<&Path>, copy: &mut Option<Arc<OwnedFd>>) -> Option<String> {
    static CALLS: AtomicU64 = AtomicU64::new(0);

    let arguments = ["/bin/sh", "-c", SCRIPT, "sh", DEFAULT_PATH, source?.to_str()?].map(str::to_owned);
    if copy.is_none() {
        *copy = memfd_create(c"superblock", MFdFlags::MFD_CLOEXEC).ok().map(Arc::new);
    }
    let descriptors = vec![(3, copy.clone()?)];

    // The name is unique because an earlier call may still be stuck.
    let name = format!("+blkid-{}", CALLS.fetch_add(1, Ordering::Relaxed));
    let program = Program::plain(&name, arguments.to_vec());
    let completed = command::run_program(os, program, Vec::new(), descriptors, TIMEOUT).await.ok()?;

    // A shell can print a warning, such as one about the locale, before it runs the script.
    let uuid = completed.output.lines().last().filter(|line| !line.contains(' '))?;
    (completed.status == ExitStatus::Code(0)).then(|| uuid.to_owned())
}
