//! Keeps a group from starting while another live node has its disk mounted.
//!
//! Each node publishes whether it has the disk, with the group's epoch that it had seen before it looked. The
//! owner starts the group only when the other live nodes have reported for its epoch. No report from before the
//! assignment can therefore allow a start, and an operator has no record to delete.
//!
//! A node that has the disk without running the group is a *holder*. Placement chooses no other node. A node of
//! an earlier release publishes no report, and is not waited for. A dead node is left to fencing.
//!
//! The disks on the same mount point of two nodes count as one, unless they have different UUIDs, in fstab or else
//! on the devices. Placement trusts any reading of a device, but a start needs readings for its own epoch.

use super::machine::Cluster;
use super::mounts::entry;
use super::place::{Placement, PlacementOptions, PlacementResult, Presence};
use super::register::{Member, Why};
use super::{Epoch, Group, Key, Name, Register, Value, View};
use crate::interface::time::Time;

/// The start of the name of a group's entry. Its text is the epoch, a space, and the mounts.
const ENTRY: &str = "check/disk/";
/// The same for the UUID that a node's fstab has for a mount point. The text is empty if the line has none.
const UUID: &str = "check/uuid/";
/// The same for a group and a mount point. The text is an epoch, a space, and the UUID on the device, if known.
const PROBED: &str = "check/probed/";

/// What a node has found out about the disks of a group.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct DiskReport {
    epoch: Epoch,
    mounted: Option<String>,
}

impl DiskReport {
    /// `mounted` has a line for each disk that the host has mounted, with its mount point in fstab. A tab and
    /// another place follow if the disk is there instead. It must have been looked up after `epoch` was seen.
    pub fn new(epoch: Epoch, mounted: Option<String>) -> DiskReport {
        DiskReport { epoch, mounted }
    }
}

/// Returns whether two nodes have different file systems for a mount point. With an `epoch`, a reading of a device
/// counts only if it was made for that epoch.
fn disks_differ(group: &str, point: &str, holder: &Member, other: &Member, epoch: Option<Epoch>) -> bool {
    let declared = [holder, other].map(|member| entry(&member.versions, UUID, point));
    if let [Some(held), Some(uuid)] = declared.map(|uuid| uuid.filter(|it| !it.is_empty())) {
        return !held.eq_ignore_ascii_case(uuid);
    }

    let is_valid =
        |(at, uuid): (&str, &str)| !uuid.is_empty() && epoch.is_none_or(|it| at == it.0.to_string());
    let disk = format!("{group}{point}");
    match [holder, other]
        .map(|member| entry(&member.versions, PROBED, &disk).and_then(|it| it.split_once(' ')))
    {
        [Some(held), Some(reading)] => is_valid(held) && is_valid(reading) && held.1 != reading.1,
        // The other node has yet to read its device, and must not lose the group in the meantime.
        [Some(held), None] => is_valid(held) && epoch.is_none() && declared[1].is_some(),
        [None, _] => false,
    }
}

/// Returns the mount point in fstab and the actual place of each mount in a report.
fn split_mounts(mounts: &str) -> impl Iterator<Item = (&str, &str)> {
    mounts.lines().map(|line| line.split_once('\t').unwrap_or((line, line)))
}

impl Register {
    fn disk_report(&self, group: &str, node: &Name) -> Option<DiskReport> {
        let (epoch, mounts) = entry(&self.member(node)?.versions, ENTRY, group)?.split_once(' ')?;
        let shared = split_mounts(mounts).find(|(point, _)| !self.is_local_disk(group, node, point));
        Some(DiskReport::new(Epoch(epoch.parse().ok()?), shared.map(|(_, place)| place.to_owned())))
    }

    /// Returns whether the other nodes with the group's tree all have another file system for a mount point.
    fn is_local_disk(&self, group: &str, node: &Name, point: &str) -> bool {
        let Some(holder) = self.member(node) else { return false };

        let mut others = Vec::new();
        for (key, (_, value)) in &self.entries {
            if let (Key::Epoch(other), Value::Epoch(member)) = (key, value)
                && other != node
            {
                // A node that is leaving announces that it has no trees.
                let has_uuid = entry(&member.versions, UUID, point).is_some_and(|it| !it.is_empty())
                    || entry(&member.versions, PROBED, &format!("{group}{point}")).is_some();
                if has_uuid || member.groups.iter().any(|it| **it == *group) {
                    others.push(member);
                }
            }
        }
        !others.is_empty() && others.iter().all(|other| disks_differ(group, point, holder, other, None))
    }

    /// Returns a mount of `node` that is not proved to differ from the disk that `owner` would use under `epoch`.
    fn unproved_mount(&self, group: &str, node: &Name, owner: &Name, epoch: Epoch) -> Option<&str> {
        let holder = self.member(node)?;
        let (_, mounts) = entry(&holder.versions, ENTRY, group)?.split_once(' ')?;
        let is_proved = |point: &str| {
            self.member(owner).is_some_and(|it| disks_differ(group, point, holder, it, Some(epoch)))
        };
        split_mounts(mounts).find(|(point, _)| !is_proved(point)).map(|(_, place)| place)
    }

    /// Returns where `node` has mounted a disk of a group that it does not run.
    #[doc(hidden)]
    pub fn mounted_disk(&self, group: &str, node: &Name) -> Option<String> {
        self.disk_report(group, node)?.mounted
    }
}

impl Placement<'_> {
    /// Returns a clause if a live node other than `node` is a holder.
    pub(super) fn disk_held_elsewhere(&self, group: &Group, node: &Name) -> Option<String> {
        let others = group.nodes.iter().filter(|other| *other != node);
        let mut live = others.filter(|it| matches!(self.presence(it), Presence::Alive | Presence::Doubtful));

        live.find_map(|other| {
            Some(format!("{} is mounted on {other}", self.register.mounted_disk(&group.name, other)?))
        })
    }

    /// Returns a clause if a standby is a holder. That rules out every planned move, also to the holder, whose
    /// cache lacks what the owner has written.
    pub(super) fn disk_held_by_standby(&self, group: &Group) -> Option<String> {
        self.disk_held_elsewhere(group, self.node_of(&group.name)?)
    }
}

impl View {
    /// Returns a clause if a group that has not started is waiting for a holder, or for the report of a node.
    #[doc(hidden)]
    pub fn disk_wait(&self, group: &Group) -> Option<String> {
        let placement = self.placement();
        let (epoch, owner) = self.register.owner(&group.name)?;
        let Some(node) = &owner.node else {
            return group.nodes.iter().find_map(|node| placement.disk_held_elsewhere(group, node));
        };
        if self.register.state(&group.name).is_some_and(|state| state.epoch == epoch) {
            return None;
        }

        let is_late = |other: &&Name| {
            *other != node
                && placement.presence(other) == Presence::Alive
                && self.register.disk_report(&group.name, other).is_some_and(|report| report.epoch != epoch)
        };
        let unproved = |other: &Name| {
            let place = self.register.unproved_mount(&group.name, other, node, epoch)?;
            (other != node && placement.presence(other) == Presence::Alive)
                .then(|| format!("{place} is mounted on {other}, and may be the same disk"))
        };
        match group.nodes.iter().find(is_late) {
            Some(other) => Some(format!("{other} has not reported whether it has mounted the disk")),
            None => {
                placement.disk_held_elsewhere(group, node).or_else(|| group.nodes.iter().find_map(unproved))
            }
        }
    }
}

impl Cluster {
    /// Sets this node's report, or `None` if the group has no disk. Call it whenever the group's epoch or the mounts
    /// have changed. Before the first event, the default report makes the other nodes wait for a real one.
    #[doc(hidden)]
    pub fn report_disk(&mut self, group: &Name, mut report: Option<DiskReport>) {
        let Some(i) = self.group_index(group) else { return };
        let local = &mut self.local_groups[i];

        // The group's own mount must not look like a holder's just after a handover.
        if report.as_ref().is_some_and(|report| local.seen > Epoch(0) && report.epoch <= local.seen) {
            report = Some(DiskReport::default());
        }
        self.dirty |= local.disk != report;
        local.disk = report;
    }

    pub(super) fn disk_entries(&self) -> Vec<(Name, Name)> {
        let mut entries = Vec::new();
        for (group, local) in self.config.groups.iter().zip(&self.local_groups) {
            if let Some(DiskReport { epoch, mounted }) = &local.disk {
                let text = format!("{} {}", epoch.0, mounted.as_deref().unwrap_or_default());
                entries.push((format!("{ENTRY}{}", group.name).into(), text.into()));
            }
        }
        entries
    }

    /// A restored store may not know a node, or take it for gone, so all nodes get time to join it.
    pub(super) fn expect_disk_reports_after_restore(&mut self) {
        if self.outdated_revision.is_some() {
            for local in self.local_groups.iter_mut().filter(|local| local.disk.is_some()) {
                local.awaits_all_reports_until = Some(self.now + self.config.timing.wait * 2);
            }
        }
    }

    /// Returns whether the other nodes let a group start under `epoch`, and otherwise schedules another check.
    pub(super) fn is_disk_free(&mut self, i: usize, epoch: Epoch) -> bool {
        let mut others = self.config.groups[i].nodes.iter().filter(|node| **node != self.config.me);
        let must_wait = others.any(|node| self.may_hold_disk(i, node, epoch));
        if must_wait {
            self.wake_at(self.now + self.config.timing.beat);
        }
        !must_wait
    }

    fn may_hold_disk(&self, i: usize, node: &Name, epoch: Epoch) -> bool {
        let report = self.register.disk_report(&self.config.groups[i].name, node);
        let unproved =
            self.register.unproved_mount(&self.config.groups[i].name, node, &self.config.me, epoch);
        let is_live = matches!(self.presence(node), Presence::Alive | Presence::Doubtful);

        match report {
            Some(DiskReport { mounted: Some(_), .. }) if is_live => true,
            Some(_) if is_live && unproved.is_some() => true,
            Some(report) if is_live && report.epoch == epoch => false,
            // During a pause, a node that has died counts as live for hours.
            Some(_) if is_live && !(self.current_pause().is_some() && self.is_unresponsive(node)) => true,
            _ => self.rejoin_deadline(i, node).is_some_and(|deadline| self.now < deadline),
        }
    }

    /// Returns until when a node without a current report may be about to join. After an outage of the store,
    /// the nodes return at slightly different times.
    fn rejoin_deadline(&self, i: usize, node: &Name) -> Option<Time> {
        let group = &self.config.groups[i].name;
        let (_, owner) = self.register.owner(group)?;
        let was_taken_over = owner.from.as_ref() == Some(node) && matches!(owner.why, Why::Dead { .. });
        if was_taken_over || self.register.is_off(node) {
            return None;
        }

        let after_restore = self.local_groups[i].awaits_all_reports_until;
        if self.presence(node) == Presence::Silent && self.register.disk_report(group, node).is_some() {
            return after_restore.max(Some(self.active_term()?.since + self.config.timing.wait / 2));
        }
        after_restore
    }

    /// Returns the next owner of a group that is assigned to this node and waits for its disk, with the reason.
    /// That is the holder if it may run the group, or no node if an operator has stopped the group.
    pub(super) fn handover_for_disk(&self, i: usize, placement: &Placement) -> Option<(Option<Name>, Why)> {
        let (group, local) = (&self.config.groups[i], &self.local_groups[i]);
        let epoch = self.owned_epoch(i)?;
        let mut others = group.nodes.iter().filter(|node| **node != self.config.me);
        if !others.any(|node| self.may_hold_disk(i, node, epoch)) {
            return None;
        }
        if let Some(why) = self.requested_stop(&group.name) {
            return (!local.cleanup.is_pending).then_some((None, why));
        }

        let clause = placement.disk_held_elsewhere(group, &self.config.me)?;
        let holder = match self.way_back(i, placement) {
            Some(origin) if placement.disk_held_elsewhere(group, origin).is_none() => origin.clone(),
            _ if self.register.maintenance().is_some() => return None,
            _ => match placement.place(group, PlacementOptions::default()) {
                PlacementResult::On(node) => node,
                PlacementResult::WaitsFor(_) | PlacementResult::NoEligibleNode(_) => return None,
            },
        };

        let is_current = self.register.disk_report(&group.name, &holder)?.epoch == epoch;
        let is_first = self.register.owner(&group.name)?.1.why == Why::First;
        let why = if is_first { Why::First } else { Why::Rollback(clause) };
        (is_current && local.cleanup.is_done()).then_some((Some(holder), why))
    }
}
