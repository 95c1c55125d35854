//! Records which of this node's mounts are *stale*, so that a group never runs on one.
//!
//! Linux caches a mounted file system, and does not notice what another host writes to the disk. A
//! writable mount is therefore stale if it was there while another node ran the group, and the two
//! disks are known to have the same UUID. Neither the owner key nor the mount table shows that
//! later, so the node keeps a history of each mount. The history ends with the mount.
//!
//! A node counts as having run the group beside a mount in two cases:
//!
//! * Its run began after the mount was first seen, even if this node was away until that run was
//!   over.
//! * It was assigned the group when the mount was first seen, and it is alive in the same term. A
//!   node that has lost the store goes by what it saw last.
//!
//! `disks` acts on the result.

use super::disks::have_same_uuid;
use super::machine::Cluster;
use super::member_entries::{Check, Published};
use super::place::Presence;
use super::register::Phase;
use super::{Epoch, Name, Term};
use std::collections::BTreeMap;

/// A disk of a group that this host has mounted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct OwnMount {
    point: Name,
    identity: Name,
    is_writable: bool,
}

impl OwnMount {
    /// `point` is the mount point in fstab. `identity` must change at a reboot, and should change
    /// whenever the disk is mounted again with an empty cache.
    pub fn new(point: Name, identity: Name, is_writable: bool) -> OwnMount {
        OwnMount { point, identity, is_writable }
    }
}

/// What has happened beside one mount. The embedder keeps it for the next daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct MountHistory {
    /// See [`OwnMount::new`].
    pub identity: Name,
    /// Whether the mount is writable, or has been so since another node ran the group.
    pub is_writable: bool,
    /// The epoch of the group's latest run that has been accounted for. `None` until the cluster
    /// state is known.
    pub last_run: Option<Epoch>,
    /// The other nodes that have run the group, each with whether its disk is known to have the
    /// same UUID.
    pub beside: BTreeMap<Name, bool>,
    /// The term of the group's owner when this daemon first looked. An owner with a later term has
    /// lost that run.
    owner_term: Option<Term>,
}

impl MountHistory {
    fn is_stale(&self) -> bool {
        self.is_writable && self.beside.values().any(|is_same_disk| *is_same_disk)
    }
}

impl Cluster {
    /// Sets the disks of a group that this host has mounted. Call it together with
    /// [`Cluster::report_disk`].
    pub fn report_mounts(&mut self, group: &Name, mounts: Vec<OwnMount>) {
        let Some(i) = self.group_index(group) else { return };
        let known = &self.local_groups[i].mounts;

        let mut histories = BTreeMap::new();
        for OwnMount { point, identity, is_writable } in mounts {
            let mut history = match known.get(&point) {
                Some(history) if history.identity == identity => history.clone(),
                _ => MountHistory { identity, ..MountHistory::default() },
            };
            // A remount as read-only keeps the cache.
            history.is_writable = is_writable || history.is_writable && !history.beside.is_empty();
            histories.insert(point, history);
        }
        self.set_mount_histories(i, histories);
    }

    /// Returns the history of each mount, with its group and its mount point.
    pub fn mount_histories(&self) -> impl Iterator<Item = (&Name, &Name, &MountHistory)> {
        let groups = self.config.groups.iter().zip(&self.local_groups);
        groups.flat_map(|(group, local)| {
            local.mounts.iter().map(|(point, it)| (&group.name, point, it))
        })
    }

    /// Continues a history of an earlier daemon. The first [`Cluster::report_mounts`] ends it if
    /// its mount has gone.
    pub fn resume_mount_history(&mut self, group: &Name, point: Name, history: MountHistory) {
        if let Some(i) = self.group_index(group) {
            self.local_groups[i].mounts.insert(point, MountHistory { owner_term: None, ..history });
        }
    }

    fn set_mount_histories(&mut self, i: usize, histories: BTreeMap<Name, MountHistory>) {
        self.dirty |= self.local_groups[i].mounts != histories;
        self.local_groups[i].mounts = histories;
    }

    /// Adds the runs that the cluster state shows to the histories of the mounts.
    pub(super) fn follow_runs_beside_mounts(&mut self) {
        if self.register.revision == 0 {
            return;
        }

        for i in 0..self.local_groups.len() {
            let mut histories = self.local_groups[i].mounts.clone();
            for (point, history) in &mut histories {
                self.note_runs(i, history);
                self.compare_disks(i, point, history);
            }
            self.set_mount_histories(i, histories);
        }
    }

    fn note_runs(&self, i: usize, history: &mut MountHistory) {
        let group = &self.config.groups[i];
        let me = &self.config.me;
        let latest = self.register.state(&group.name).map(|state| state.epoch).unwrap_or_default();
        let assignment = self.register.owner(&group.name).filter(|(epoch, _)| *epoch == latest);
        let runner = assignment.and_then(|(_, owner)| owner.node.as_ref());

        let mut last_run = history.last_run.unwrap_or(latest);
        let last_epoch = self.local_groups[i].last_epoch;
        let own_run = if runner == Some(me) { latest.max(last_epoch) } else { last_epoch };
        if own_run > last_run {
            last_run = own_run;
            history.beside.clear();
        }
        history.last_run = Some(last_run.max(latest));

        let term = runner.and_then(|node| self.register.member(node)).map(|member| member.term);
        let is_same_term =
            term == Some(*history.owner_term.get_or_insert(term.unwrap_or_default()));
        let has_run = |node: &Name| match runner {
            Some(runner) if runner != node => false,
            Some(_) => {
                latest > last_run || is_same_term && self.is_running_on(&group.name, node, latest)
            }
            // The cluster state does not say where a run was that is over.
            None => latest > last_run,
        };
        for node in group.nodes.iter().filter(|node| *node != me && has_run(node)) {
            history.beside.entry(node.clone()).or_default();
        }
    }

    /// Returns whether the owner of a group is known to run it under `epoch`.
    fn is_running_on(&self, group: &Name, owner: &Name, epoch: Epoch) -> bool {
        // A node that has rejoined and keeps its old assignment reports its disks for that epoch,
        // like a standby.
        self.presence(owner) == Presence::Alive
            && self.register.state(group).is_some_and(|state| state.phase != Phase::Stopped)
            && Published::of(&self.register, owner).disk_epoch(group) != Some(epoch)
    }

    /// An earlier result stays while a UUID is unknown, because an encrypted disk is closed when
    /// its group stops.
    fn compare_disks(&self, i: usize, point: &str, history: &mut MountHistory) {
        let group = &self.config.groups[i].name;
        let own = Published::among(&self.config.versions);

        for (node, is_same_disk) in &mut history.beside {
            let other = Published::of(&self.register, node);
            *is_same_disk = have_same_uuid(group, point, own, other).unwrap_or(*is_same_disk);
        }
    }

    /// Returns the mount points of a group's disks whose mounts on this host are stale.
    pub(super) fn stale_points(&self, i: usize) -> impl Iterator<Item = &Name> {
        self.local_groups[i]
            .mounts
            .iter()
            .filter(|(_, history)| history.is_stale())
            .map(|(point, _)| point)
    }

    pub(super) fn stale_entries(&self, i: usize) -> impl Iterator<Item = (Name, Name)> {
        let group = &self.config.groups[i].name;
        self.stale_points(i).map(move |point| Check::Stale { group, point }.entry())
    }
}
