//! Finds out whether this host has mounted a disk of a failover group, for `engine/cluster/disks.rs`.
//!
//! A start on another node waits for the result. This is therefore apart from the other checks of the host, which
//! can wait for a file server or the name service.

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
use woodward_engine::cluster::{DiskReport, Name, View};

use super::disk_uuids::{Readings, Target};
use crate::os::Os;
use crate::os::own_process::run_state::watch_mount_table;
use crate::plan::mounts::exclusive_disks;
use crate::runtime::Handle;
use crate::util::block_devices;
use crate::util::fstab::MountPoint;
use crate::util::mounts::{self, Mount};
use crate::util::task::spawn_blocking;

/// No event announces an edit of fstab, or the end of a lazy unmount.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two checks while the mounts or the cluster state keep changing.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The results of one check, which have to be published together.
pub(super) struct Reports {
    pub(super) groups: GroupReports,
    pub(super) uuids: Vec<(Name, Name)>,
}

/// The report for each group, or `None` if it has no disk.
type GroupReports = Vec<(Name, Option<DiskReport>)>;

/// The devices that were seen mounted, and that have not been proved free since.
type Claimed = BTreeSet<PathBuf>;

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
        let (dispatcher, view) = (dispatcher.clone(), view.load_full());
        let checked = spawn_blocking(move || (check_groups(&dispatcher, &view, &mut claimed), claimed));
        let ((groups, targets), still_claimed) = checked.await.unwrap_or_default();
        claimed = still_claimed;
        for target in targets {
            readings.update(&os, target).await;
        }

        let has_disks = groups.iter().any(|(_, report)| report.is_some());
        // The receiver is gone only when the daemon is exiting.
        let _ = sender.send(Reports { groups, uuids: readings.entries() });

        let mounts_changed = async {
            let Some(table) = &table else { return pending().await };
            let Ok(mut ready) = table.ready(Interest::PRIORITY).await else { return pending().await };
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
) -> (GroupReports, Vec<Target>) {
    let (mut reports, mut targets) = (Vec::new(), Vec::new());
    let Ok(table) = mounts::read() else { return (reports, targets) };

    for group in &view.groups {
        let name = &group.name;
        let disks = dispatcher.plan_of(name).map(|plan| exclusive_disks(&plan.workers)).unwrap_or_default();
        if disks.is_empty() {
            reports.push((name.clone(), None));
            continue;
        }

        // The test claims the device for a moment, which must not disturb a mount by the group.
        let assignment = view.register.owner(name);
        let epoch = assignment.map(|(epoch, _)| epoch).unwrap_or_default();
        let is_owner = assignment.is_some_and(|(_, owner)| owner.node.as_ref() == Some(&view.me));
        let may_be_running = is_owner || view.register.state(name).is_some_and(|state| state.epoch == epoch);
        let is_mounted_elsewhere =
            group.nodes.iter().any(|node| *node != view.me && reports_mount(view, name, node));

        let mut lines = Vec::new();
        for disk in &disks {
            let claimed = claimed.entry(disk.path.clone()).or_default();
            let mut place = find_mount(disk, &table, claimed);
            if place.is_none() && !may_be_running {
                claimed.retain(|device| block_devices::is_in_use(device).unwrap_or(false));
                place = claimed.first().map(|device| format!("{} (without a mount point)", device.display()));
            }
            targets.push(Target {
                group: name.clone(),
                point: disk.path.clone(),
                source: source_of(disk, &table, claimed),
                needed_for: (is_mounted_elsewhere || place.is_some() && !is_owner).then_some(epoch),
            });
            lines.extend(place.map(|place| format!("{}\t{place}", disk.path.display())));
        }

        let mounted = (!lines.is_empty()).then(|| lines.join("\n"));
        reports.push((name.clone(), Some(DiskReport::new(epoch, mounted))));
    }
    (reports, targets)
}

/// Returns whether the report of a node has any mount, even that of a local disk.
fn reports_mount(view: &View, group: &Name, node: &Name) -> bool {
    let entry = format!("check/disk/{group}");
    let Some(member) = view.register.member(node) else { return false };
    member.versions.iter().any(|(name, text)| **name == *entry && text.contains('\t'))
}

/// Returns where to read the UUID of a disk. If several devices are in use for it, any of them may be shared.
fn source_of(disk: &MountPoint, table: &[Mount], claimed: &Claimed) -> Option<PathBuf> {
    let mut devices = claimed.clone();
    devices.extend(block_devices::of_line(disk, table));

    match (devices.pop_first(), disk.tag()) {
        (Some(device), _) => devices.is_empty().then_some(device),
        (None, Some((tag, value))) => Some(format!("{tag}={value}").into()),
        (None, None) => disk.is_image().then(|| disk.source.clone()),
    }
}

/// Describes a mount of a disk, on its own mount point or on any other, and adds its device to `claimed`.
fn find_mount(disk: &MountPoint, table: &[Mount], claimed: &mut Claimed) -> Option<String> {
    let is_shared = block_devices::serves_another_line(disk, table);
    let devices = if is_shared { Vec::new() } else { block_devices::of_line(disk, table) };
    let device_of = |mount: &Mount| block_devices::resolve(&mount.source).filter(|it| devices.contains(it));

    let mount = mounts::at(table, &disk.path).or_else(|| table.iter().find(|it| device_of(it).is_some()))?;
    if mounts::is_for_several_hosts(&mount.file_system) {
        return None;
    }

    // The loop device of an image is given to another image after the unmount.
    if !disk.is_image() {
        claimed.extend(device_of(mount));
    }
    Some(mount.point.display().to_string())
}
