//! Finds out whether this host has mounted a disk of a failover group, for
//! `engine/cluster/disks.rs`.
//!
//! A start on another node waits for the result. This is therefore apart from the other checks of
//! the host, which can wait for a file server or the name service.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::io::Interest;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;
use woodward_engine::cluster::{DiskReport, Name, OwnMount, Published, View};
use woodward_host::os::own_process::run_state::watch_mount_table;
use woodward_host::os::{Os, clock};
use woodward_model::plan::mounts::exclusive_disks;
use woodward_model::util::block_devices::{self, Medium};
use woodward_model::util::fstab::MountPoint;
use woodward_model::util::mounts::{self, Mount};
use woodward_model::util::task::spawn_blocking;
use woodward_runtime::Handle;

use super::disk_uuids::{Readings, Target, Uuids};

/// No event announces an edit of fstab, or the end of a lazy unmount.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two checks while the mounts or the cluster state keep changing.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The results of one check, which have to be published together.
pub(super) struct Reports {
    pub(super) groups: Vec<GroupReport>,
    pub(super) uuids: Uuids,
}

pub(super) struct GroupReport {
    pub(super) group: Name,
    /// `None` if the group has no disk.
    pub(super) report: Option<DiskReport>,
    pub(super) mounts: Vec<OwnMount>,
}

/// The file system of a mount, as it was when the mount was last seen.
#[derive(Clone, Copy)]
struct Superblock {
    /// See [`block_devices::superblock`].
    id: Option<u64>,
    is_writable: bool,
}

impl Superblock {
    fn of(mount: &Mount) -> Superblock {
        let id = block_devices::resolve(&mount.source)
            .and_then(|device| block_devices::superblock(&device));
        Superblock { id, is_writable: mount.has_writable_superblock() }
    }

    fn own_mount(self, point: &str) -> OwnMount {
        let identity =
            format!("{} {}", clock::boot().unwrap_or_default(), self.id.unwrap_or_default());
        OwnMount::new(point.into(), identity.into(), self.is_writable)
    }
}

/// The devices that were seen mounted, and that have not been proved free since.
type Claimed = BTreeMap<PathBuf, (Option<Medium>, Superblock)>;

/// Sends new reports whenever the mounts change or `outdated` is notified, forever.
pub(super) async fn watch(
    os: Os,
    dispatcher: Handle,
    view: Arc<ArcSwap<View>>,
    outdated: Arc<Notify>,
    sender: UnboundedSender<Reports>,
) {
    let table = watch_mount_table().ok();
    let mut claimed = BTreeMap::new();
    let mut readings = Readings::default();

    loop {
        // The view is taken first, so that the mounts are newer than its epochs.
        let view = view.load_full();
        let dispatcher = dispatcher.clone();
        let checked =
            spawn_blocking(move || (check_groups(&dispatcher, &view, &mut claimed), claimed));
        let ((groups, targets), still_claimed) = checked.await.unwrap_or_default();
        claimed = still_claimed;
        for target in targets {
            if readings.update(&os, &target).await {
                claimed.remove(&target.line.path);
            }
        }

        let has_disks = groups.iter().any(|it| it.report.is_some());
        // The receiver is gone only when the daemon is exiting.
        let _ = sender.send(Reports { groups, uuids: readings.uuids() });

        let mounts_changed = async {
            let Some(table) = &table else { return pending().await };
            let Ok(mut ready) = table.ready(Interest::PRIORITY).await else {
                return pending().await;
            };
            ready.clear_ready();
        };
        sleep(MIN_INTERVAL).await;
        tokio::select! {
            () = mounts_changed, if has_disks => {}
            () = outdated.notified() => {}
            () = sleep(INTERVAL) => {}
        }
    }
}

fn check_groups(
    dispatcher: &Handle,
    view: &View,
    claimed: &mut BTreeMap<PathBuf, Claimed>,
) -> (Vec<GroupReport>, Vec<Target>) {
    let mut reports = Vec::new();
    let mut targets = Vec::new();
    let Ok(table) = mounts::read() else { return (reports, targets) };

    for group in &view.groups {
        let name = &group.name;
        let disks =
            dispatcher.plan_of(name).map(|plan| exclusive_disks(&plan.workers)).unwrap_or_default();
        if disks.is_empty() {
            reports.push(GroupReport { group: name.clone(), report: None, mounts: Vec::new() });
            continue;
        }

        let assignment = view.register.owner(name);
        let epoch = assignment.map(|(epoch, _)| epoch).unwrap_or_default();
        let is_owner = assignment.is_some_and(|(_, owner)| owner.node.as_ref() == Some(&view.me));
        let may_be_running =
            is_owner || view.register.state(name).is_some_and(|state| state.epoch == epoch);
        // Even the mount of a local disk needs current UUIDs, which prove that it is one.
        let has_mount =
            |node: &Name| Published::of(&view.register, node).mounts(name).next().is_some();
        let is_mounted_elsewhere =
            group.nodes.iter().any(|node| *node != view.me && has_mount(node));

        let mut places = Vec::new();
        let mut own_mounts = Vec::new();
        for disk in disks {
            let claimed = claimed.entry(disk.path.clone()).or_default();
            claimed.retain(|device, (medium, _)| block_devices::medium(device) == *medium);
            let found = find_mount(&disk, &table, claimed)
                .or_else(|| find_detached(claimed, may_be_running));
            let needed_for =
                (is_mounted_elsewhere || found.is_some() && !is_owner).then_some(epoch);

            if let Some((place, superblock)) = found {
                let point = disk.path.display().to_string();
                own_mounts.push(superblock.own_mount(&point));
                places.push((point, place));
            }
            targets.push(Target {
                group: name.clone(),
                source: source_of(&disk, &table, claimed),
                unnamed: if is_owner { None } else { only_unnamed_device(&disk, &table, claimed) },
                needed_for,
                line: disk,
            });
        }

        let report = Some(DiskReport::of_mounts(epoch, &places));
        reports.push(GroupReport { group: name.clone(), report, mounts: own_mounts });
    }
    (reports, targets)
}

/// Returns where to read the UUID of a disk. If several devices are in use for it, any of them may
/// be shared.
fn source_of(disk: &MountPoint, table: &[Mount], claimed: &Claimed) -> Option<PathBuf> {
    let mut devices: BTreeSet<PathBuf> = claimed.keys().cloned().collect();
    devices.extend(block_devices::of_line(disk, table));

    match devices.pop_first() {
        Some(device) => devices.is_empty().then_some(device),
        None if disk.tag().is_some() || disk.is_image() => disk.disk(),
        None => None,
    }
}

/// Returns a device on the mount point that fstab does not name, unless another device is in use
/// for the disk too.
fn only_unnamed_device(disk: &MountPoint, table: &[Mount], claimed: &Claimed) -> Option<PathBuf> {
    let unnamed = block_devices::unnamed_on(disk, table)?;
    let devices = block_devices::of_line(disk, table);
    let mounted = table.iter().filter_map(|mount| block_devices::resolve(&mount.source));

    let mut in_use =
        mounted.filter(|device| devices.contains(device)).chain(claimed.keys().cloned());
    in_use.all(|device| device == unnamed).then_some(unnamed)
}

/// Describes a mount of a disk, on its own mount point or on any other, and adds its device to
/// `claimed`.
fn find_mount(
    disk: &MountPoint,
    table: &[Mount],
    claimed: &mut Claimed,
) -> Option<(String, Superblock)> {
    let mut devices = block_devices::of_line(disk, table);
    if block_devices::serves_another_line(disk, &devices, table) {
        devices.clear();
    }
    let device_of =
        |mount: &Mount| block_devices::resolve(&mount.source).filter(|it| devices.contains(it));

    let mount = mounts::at(table, &disk.path)
        .or_else(|| table.iter().find(|it| device_of(it).is_some()))?;
    if mounts::is_for_several_hosts(&mount.file_system) {
        return None;
    }

    let superblock = Superblock::of(mount);
    // The loop device of an image is given to another image after the unmount.
    if !disk.is_image()
        && let Some(device) = device_of(mount)
    {
        let medium = block_devices::medium(&device);
        claimed.insert(device, (medium, superblock));
    }
    Some((mount.point.display().to_string(), superblock))
}

/// Describes a claimed device that is still in use although it has no mount point, as after
/// `umount -l`.
fn find_detached(claimed: &mut Claimed, may_be_running: bool) -> Option<(String, Superblock)> {
    // This test claims the device for a moment, which must not disturb a mount by the group.
    if !may_be_running {
        claimed.retain(|device, _| block_devices::is_in_use(device).unwrap_or(false));
    }

    let (device, (_, superblock)) = claimed.iter().find(|(device, (_, superblock))| {
        !may_be_running
            || superblock.id.is_some_and(|id| block_devices::superblock(device) == Some(id))
    })?;
    Some((format!("{} (without a mount point)", device.display()), *superblock))
}
