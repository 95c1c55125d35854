//! Keeps a group from starting while another live node has its disk mounted.
//!
//! Each node publishes whether it has the disk, with the group's epoch that it had seen before it
//! looked. The owner starts the group only when the other live nodes have reported for its epoch.
//! No report from before the assignment can therefore allow a start, and an operator has no record
//! to delete.
//!
//! A node that has the disk without running the group is a *holder*. Placement chooses no other
//! node, and no node at all if the holder's mount is [stale](super::stale_mounts). A node of an
//! earlier release publishes no report, and is not waited for. A dead node is left to fencing.
//!
//! The disks on the same mount point of two nodes count as one, unless they have different UUIDs,
//! in fstab or else on the devices. Placement trusts any reading of a device, but a start needs
//! readings for its own epoch.

use super::machine::Cluster;
use super::member_entries::{Check, DiskReport, Published};
use super::place::{Placement, PlacementOptions, PlacementResult, Presence};
use super::register::Why;
use super::{Epoch, Group, Name, Register, View};
use crate::interface::time::Time;

/// Returns whether two nodes have different file systems for a mount point. With an `epoch`, a
/// reading of a device counts only if it was made for that epoch.
fn disks_differ(
    group: &str,
    point: &str,
    holder: Published,
    other: Published,
    epoch: Option<Epoch>,
) -> bool {
    let declared = [holder, other].map(|node| node.declared_uuid(point));
    if let [Some(held), Some(uuid)] = declared.map(|uuid| uuid.filter(|it| !it.is_empty())) {
        return !held.eq_ignore_ascii_case(uuid);
    }

    let is_valid = |(at, uuid): (Epoch, &str)| !uuid.is_empty() && epoch.is_none_or(|it| at == it);
    match [holder, other].map(|node| node.probed_uuid(group, point)) {
        [Some(held), Some(reading)] => is_valid(held) && is_valid(reading) && held.1 != reading.1,
        // The other node has yet to read its device, and must not lose the group in the meantime.
        [Some(held), None] => is_valid(held) && epoch.is_none() && declared[1].is_some(),
        [None, _] => false,
    }
}

/// Returns whether the disks of two nodes for a mount point have the same UUID, or `None` if that
/// is not known.
pub(super) fn have_same_uuid(
    group: &str,
    point: &str,
    one: Published,
    other: Published,
) -> Option<bool> {
    let declared =
        [one, other].map(|node| node.declared_uuid(point).filter(|uuid| !uuid.is_empty()));
    let probed = [one, other].map(|node| node.probed_uuid(group, point).map(|(_, uuid)| uuid));
    let probed = probed.map(|uuid| uuid.filter(|uuid| !uuid.is_empty()));

    let (one, other) = match declared {
        [Some(one), Some(other)] => (one, other),
        [one, other] => (probed[0].or(one)?, probed[1].or(other)?),
    };
    Some(one.eq_ignore_ascii_case(other))
}

impl Register {
    /// Returns the mount point in fstab and the actual place of each mount of `node` that may be a
    /// shared disk.
    fn shared_mounts<'r>(&'r self, group: &str, node: &Name) -> Vec<(&'r str, &'r str)> {
        let mounts = Published::of(self, node).mounts(group);
        mounts.filter(|(point, _)| !self.is_local_disk(group, node, point)).collect()
    }

    /// Returns whether the other nodes with the group's tree all have another file system for a
    /// mount point.
    fn is_local_disk(&self, group: &str, node: &Name, point: &str) -> bool {
        let holder = Published::of(self, node);

        let mut others = Vec::new();
        for (_, member) in self.members().filter(|(other, _)| *other != node) {
            let other = Published::among(&member.versions);
            // A node that is leaving announces that it has no trees.
            let has_uuid = other.declared_uuid(point).is_some_and(|it| !it.is_empty())
                || other.probed_uuid(group, point).is_some();
            if has_uuid || member.groups.iter().any(|it| **it == *group) {
                others.push(other);
            }
        }
        !others.is_empty()
            && others.iter().all(|other| disks_differ(group, point, holder, *other, None))
    }

    /// Returns a mount of `node` that is not proved to differ from the disk that `owner` would use
    /// under `epoch`.
    fn unproved_mount(&self, group: &str, node: &Name, owner: &Name, epoch: Epoch) -> Option<&str> {
        let [holder, owner] = [node, owner].map(|node| Published::of(self, node));
        let is_proved = |point: &str| disks_differ(group, point, holder, owner, Some(epoch));

        holder.mounts(group).find(|(point, _)| !is_proved(point)).map(|(_, place)| place)
    }

    /// Returns where `node` has mounted a disk of a group that it does not run.
    pub fn mounted_disk(&self, group: &str, node: &Name) -> Option<String> {
        self.shared_mounts(group, node).first().map(|(_, place)| (*place).to_owned())
    }

    /// Like [`Register::mounted_disk`], but only for a mount that is stale.
    pub fn stale_mount(&self, group: &str, node: &Name) -> Option<&str> {
        let published = Published::of(self, node);
        published
            .mounts(group)
            .find(|(point, _)| published.is_stale(group, point))
            .map(|(_, place)| place)
    }
}

impl Placement<'_> {
    fn live_nodes<'g>(&self, group: &'g Group) -> impl Iterator<Item = &'g Name> {
        group
            .nodes
            .iter()
            .filter(|it| matches!(self.presence(it), Presence::Alive | Presence::Doubtful))
    }

    /// Returns a live node that has a stale mount, with the place of that mount.
    fn stale_holder<'g>(&self, group: &'g Group) -> Option<(&'g Name, &str)> {
        self.live_nodes(group)
            .find_map(|node| Some((node, self.register.stale_mount(&group.name, node)?)))
    }

    /// Returns a clause if a mount keeps the group from starting on `node`. That is a stale mount
    /// on any live node, or any mount on another live node.
    pub(super) fn disk_obstacle(&self, group: &Group, node: &Name) -> Option<String> {
        if let Some((holder, place)) = self.stale_holder(group) {
            return Some(format!("{place} is mounted on {holder}, and that mount is stale"));
        }

        self.live_nodes(group).filter(|other| *other != node).find_map(|other| {
            Some(format!(
                "{} is mounted on {other}",
                self.register.mounted_disk(&group.name, other)?
            ))
        })
    }

    /// Returns a clause if a standby is a holder. That rules out every planned move, also to the
    /// holder, whose cache lacks what the owner has written.
    pub(super) fn disk_held_by_standby(&self, group: &Group) -> Option<String> {
        self.disk_obstacle(group, self.node_of(&group.name)?)
    }
}

impl View {
    /// Returns a live node that has a stale mount of a group's disk.
    pub fn stale_holder<'g>(&self, group: &'g Group) -> Option<&'g Name> {
        self.placement().stale_holder(group).map(|(node, _)| node)
    }

    /// Returns a clause if a group that has not started is waiting for a holder, or for the report
    /// of a node.
    pub fn disk_wait(&self, group: &Group) -> Option<String> {
        let placement = self.placement();
        let (epoch, owner) = self.register.owner(&group.name)?;
        let Some(node) = &owner.node else {
            return group.nodes.iter().find_map(|node| placement.disk_obstacle(group, node));
        };
        if self.register.state(&group.name).is_some_and(|state| state.epoch == epoch) {
            return None;
        }

        let is_late = |other: &&Name| {
            *other != node
                && placement.presence(other) == Presence::Alive
                && Published::of(&self.register, other)
                    .disk_epoch(&group.name)
                    .is_some_and(|at| at != epoch)
        };
        let unproved = |other: &Name| {
            let place = self.register.unproved_mount(&group.name, other, node, epoch)?;
            (other != node && placement.presence(other) == Presence::Alive)
                .then(|| format!("{place} is mounted on {other}, and may be the same disk"))
        };
        match group.nodes.iter().find(is_late) {
            Some(other) if placement.stale_holder(group).is_none() => {
                Some(format!("{other} has not reported whether it has mounted the disk"))
            }
            _ => placement
                .disk_obstacle(group, node)
                .or_else(|| group.nodes.iter().find_map(unproved)),
        }
    }
}

impl Cluster {
    /// Sets this node's report, or `None` if the group has no disk. Call it whenever the group's
    /// epoch or the mounts have changed. Before the first event, the default report makes the
    /// other nodes wait for a real one.
    pub fn report_disk(&mut self, group: &Name, mut report: Option<DiskReport>) {
        let Some(i) = self.group_index(group) else { return };
        let local = &mut self.local_groups[i];

        // The group's own mount must not look like a holder's just after a handover.
        if report
            .as_ref()
            .is_some_and(|report| local.last_epoch > Epoch(0) && report.epoch <= local.last_epoch)
        {
            report = Some(DiskReport::default());
        }
        self.dirty |= local.disk != report;
        local.disk = report;
    }

    pub(super) fn disk_entries(&self) -> Vec<(Name, Name)> {
        let mut entries = Vec::new();
        for (i, group) in self.config.groups.iter().enumerate() {
            if let Some(report) = &self.local_groups[i].disk {
                entries.push(Check::Disks { group: &group.name, report }.entry());
                entries.extend(self.stale_entries(i));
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

    /// Returns whether the mounts let a group start under `epoch`, and otherwise schedules another
    /// check.
    pub(super) fn is_disk_free(&mut self, i: usize, epoch: Epoch) -> bool {
        let must_wait = self.must_wait_for_disk(i, epoch);
        if must_wait {
            self.wake_at(self.now + self.config.timing.beat);
        }
        !must_wait
    }

    /// A node of an earlier release may assign the group to a stale mount, so the owner looks at
    /// its own mounts too.
    fn must_wait_for_disk(&self, i: usize, epoch: Epoch) -> bool {
        let mut others = self.config.groups[i].nodes.iter().filter(|node| **node != self.config.me);
        self.stale_points(i).next().is_some()
            || others.any(|node| self.may_hold_disk(i, node, epoch))
    }

    fn may_hold_disk(&self, i: usize, node: &Name, epoch: Epoch) -> bool {
        let group = &self.config.groups[i].name;
        let has_mount = self.register.mounted_disk(group, node).is_some()
            || self.register.unproved_mount(group, node, &self.config.me, epoch).is_some();
        let is_live = matches!(self.presence(node), Presence::Alive | Presence::Doubtful);

        match Published::of(&self.register, node).disk_epoch(group) {
            Some(_) if is_live && has_mount => true,
            Some(reported) if is_live && reported == epoch => false,
            // During a pause, a node that has died counts as live for hours.
            Some(_)
                if is_live && !(self.current_pause().is_some() && self.is_unresponsive(node)) =>
            {
                true
            }
            _ => self.rejoin_deadline(i, node).is_some_and(|deadline| self.now < deadline),
        }
    }

    /// Returns until when a node without a current report may be about to join. After an outage of
    /// the store, the nodes return at slightly different times.
    fn rejoin_deadline(&self, i: usize, node: &Name) -> Option<Time> {
        let group = &self.config.groups[i].name;
        let (_, owner) = self.register.owner(group)?;
        let was_taken_over =
            owner.from.as_ref() == Some(node) && matches!(owner.why, Why::Dead { .. });
        if was_taken_over || self.register.is_off(node) {
            return None;
        }

        let after_restore = self.local_groups[i].awaits_all_reports_until;
        let has_report = Published::of(&self.register, node).disk_epoch(group).is_some();
        if self.presence(node) == Presence::Silent && has_report {
            return after_restore
                .max(Some(self.active_term()?.since + self.config.timing.wait / 2));
        }
        after_restore
    }

    /// Returns the next owner of a group that is assigned to this node and waits for its disk, with
    /// the reason. That is the holder if it may run the group, or no node if an operator has
    /// stopped the group.
    pub(super) fn handover_for_disk(
        &self,
        i: usize,
        placement: &Placement,
    ) -> Option<(Option<Name>, Why)> {
        let group = &self.config.groups[i];
        let local = &self.local_groups[i];
        let epoch = self.owned_epoch(i)?;
        if !self.must_wait_for_disk(i, epoch) {
            return None;
        }
        if let Some(why) = self.requested_stop(&group.name) {
            return (!local.cleanup.is_pending).then_some((None, why));
        }

        let clause = placement.disk_obstacle(group, &self.config.me)?;
        let holder = match self.way_back(i, placement) {
            Some(origin) if placement.disk_obstacle(group, origin).is_none() => origin.clone(),
            _ if self.register.maintenance().is_some() => return None,
            _ => match placement.place(group, PlacementOptions::default()) {
                PlacementResult::On(node) => node,
                PlacementResult::WaitsFor(_) | PlacementResult::NoEligibleNode(_) => return None,
            },
        };

        let is_current = Published::of(&self.register, &holder).disk_epoch(&group.name)? == epoch;
        let is_first = self.register.owner(&group.name)?.1.why == Why::First;
        let why = if is_first { Why::First } else { Why::Rollback(clause) };
        (is_current && local.cleanup.is_done()).then_some((Some(holder), why))
    }
}
