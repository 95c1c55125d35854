//! A disk for each group, which a start mounts and an `after_stop` hook unmounts unless it is busy.
//!
//! I9: a disk is never mounted on two live nodes, except after `forgive`, or when a group that
//! waits neither for required fencing nor for an operator has lost contact with its node.
//!
//! I10: a group does not start while a node whose heartbeats arrive has had its disk mounted since
//! before the assignment.
//!
//! I11: a group does not start on a mount beside which its node has seen a run on another node
//! begin.

use super::{MS, SimEvent, World};
use std::collections::BTreeMap;
use woodward_engine::cluster::{
    Check, DiskReport, Epoch, Event, Fencing, HeartbeatStatus, Name, OwnMount, Request,
};

/// The disks that one host has mounted, by group.
pub type Mounts = BTreeMap<Name, Mount>;

#[derive(Default)]
pub struct Mount {
    /// Whether the hook has yet to run.
    is_pending: bool,
    has_failed: bool,
    /// Whether one of the invariant's exceptions applies.
    is_excused: bool,
    /// The incarnation of the daemon that is running the hook late.
    late_hook: Option<u64>,
}

/// A disk that an operator has mounted for writing.
pub struct ManualMount {
    /// The store's revision at that time.
    since: u64,
    /// The epoch of the latest run that the host's daemon had seen when it first found the mount.
    first_seen: Option<Epoch>,
    /// Whether the daemon has seen a later run on another node.
    is_stale: bool,
}

impl World {
    pub(super) fn mount(&mut self, n: usize, group: &Name) {
        if !self.plan.has_disks {
            return;
        }

        let has_it =
            |other: &usize| self.hosts[*other].mounts.get(group).is_some_and(|it| !it.is_excused);
        if let Some(other) = (0..self.hosts.len()).filter(|other| *other != n).find(has_it) {
            self.checker.report_violation(|| {
                format!("I9: {group} is mounted on n{} and n{}", other + 1, n + 1)
            });
        }

        let mount = self.hosts[n].mounts.entry(group.clone()).or_default();
        *mount = Mount { is_pending: true, has_failed: mount.has_failed, ..Mount::default() };
    }

    pub(super) fn mount_manually(&mut self, g: usize, n: usize, begins: bool) {
        let (group, host) = (&self.plan.groups[g], &mut self.hosts[n]);
        if !begins {
            host.manual_mounts.remove(&group.name);
        } else if host.power && group.nodes.contains(&self.plan.nodes[n]) {
            host.manual_mounts.entry(group.name.clone()).or_insert(ManualMount {
                since: self.store.register.revision,
                first_seen: None,
                is_stale: false,
            });
        }
    }

    pub(super) fn check_manual_mounts(&mut self, n: usize, group: &Name, epoch: Epoch) {
        if self.hosts[n].manual_mounts.get(group).is_some_and(|mount| mount.is_stale) {
            self.checker
                .report_violation(|| format!("I11: {group} starts on a stale mount on n{}", n + 1));
        }

        for other in (0..self.hosts.len()).filter(|other| *other != n) {
            if self.hosts[other].manual_mounts.get(group).is_none_or(|mount| mount.since >= epoch.0)
            {
                continue;
            }
            let view = self.hosts[n].daemon.as_ref().expect("it starts the group").view();
            let is_heard = view.seen.iter().any(|(node, sight)| {
                *node == self.plan.nodes[other]
                    && matches!(sight, HeartbeatStatus::Fresh { at } if view.now.since(*at) < self.plan.timing.wait)
            });
            if is_heard {
                self.checker.report_violation(|| {
                    format!("I10: {group} starts on n{}, but n{} has its disk", n + 1, other + 1)
                });
            }
        }
    }

    /// Reports the mounts of a host to its daemon. When the faults heal, the operator removes what
    /// hooks have left.
    pub(super) fn report_disks(&mut self, n: usize) {
        let host = &mut self.hosts[n];
        let (Some(daemon), true) = (&mut host.daemon, self.plan.reports_disks) else { return };
        let register = daemon.view().register;
        daemon.set_versions(vec![Check::DeclaredUuid { point: "/srv", uuid: "shared" }.entry()]);

        for group in self.plan.groups.iter().map(|group| &group.name) {
            let is_left = |mount: &Mount| mount.is_pending || self.now < self.plan.heal * MS;
            let is_mounted = host.manual_mounts.contains_key(group)
                || host.mounts.get(group).is_some_and(is_left);
            let epoch = register.owner(group).map(|(epoch, _)| epoch).unwrap_or_default();

            let manual = host.manual_mounts.get_mut(group);
            let identity = manual.as_ref().map(|mount| mount.since).unwrap_or_default().to_string();
            if let Some(mount) = manual.filter(|_| register.revision > 0) {
                let run = register.state(group).map(|state| state.epoch).unwrap_or_default();
                let owner = register.owner(group).and_then(|(_, owner)| owner.node.as_ref());
                let is_elsewhere =
                    run == epoch && owner.is_some_and(|node| *node != self.plan.nodes[n]);
                mount.is_stale |= run > *mount.first_seen.get_or_insert(run) && is_elsewhere;
            }

            let own = is_mounted.then(|| OwnMount::new("/srv".into(), identity.into(), true));
            daemon.report_mounts(group, Vec::from_iter(own));
            daemon.report_disk(
                group,
                Some(DiskReport::new(epoch, is_mounted.then(|| "/srv".to_owned()))),
            );
        }
    }

    /// Runs the hook of a group that has no process left.
    pub(super) fn unmount(&mut self, n: usize, group: &Name) {
        let host = &mut self.hosts[n];
        match host.mounts.get_mut(group) {
            _ if host.keeper.runs.contains_key(group) => {}
            Some(mount) if host.busy_disks > 0 => {
                (mount.is_pending, mount.has_failed) = (false, true)
            }
            _ => drop(host.mounts.remove(group)),
        }
    }

    /// Does what a daemon does before a turn: it starts late hooks, and reports the state of the
    /// cleanups.
    pub(super) fn report_cleanups(&mut self, n: usize, event: &Event) {
        if !self.plan.has_disks {
            return;
        }
        self.hosts[n].is_leaving |= matches!(event, Event::Request { request: Request::Leave, .. });
        if let Event::Request { request: Request::Forgive { group, .. }, .. } = event {
            self.forgiven.push(group.clone());
        }

        for g in 0..self.plan.groups.len() {
            let group = self.plan.groups[g].name.clone();
            self.excuse_mounts(n, g, matches!(event, Event::Request { .. }));

            let host = &mut self.hosts[n];
            let life = host.daemon_incarnation;
            let mut unmounted = Mount::default();
            let mount = host.mounts.get_mut(&group).unwrap_or(&mut unmounted);
            let failure = mount.has_failed.then(|| "umount: the disk is busy".to_owned());
            host.daemon.as_mut().expect("it gets an event").set_cleanup(
                &group,
                mount.is_pending,
                failure,
            );

            let is_late = mount.is_pending && !host.keeper.runs.contains_key(&group);
            if is_late && mount.late_hook.replace(life) != Some(life) {
                self.schedule_within(2000 * MS, SimEvent::LateHook(n, life, group));
            }
        }
    }

    pub(super) fn forget_forgiven_cleanups(&mut self, n: usize) {
        let host = &mut self.hosts[n];
        for group in host.daemon.as_mut().expect("it has had a turn").take_forgiven_cleanups() {
            host.mounts.entry(group).and_modify(|mount| mount.has_failed = false);
        }
    }

    /// Notes the exceptions to the invariant. Node `n` judges a request by its own view of the
    /// others.
    fn excuse_mounts(&mut self, n: usize, g: usize, is_request: bool) {
        let group = &self.plan.groups[g];
        let seen = if is_request {
            self.hosts[n].daemon.as_ref().expect("it is asked").view().seen
        } else {
            Vec::new()
        };

        for (host, node) in self.hosts.iter_mut().zip(&self.plan.nodes) {
            let Some(mount) = host.mounts.get_mut(&group.name) else { continue };
            let is_lost = host.is_leaving
                || self.store.register.member(node).is_none_or(|member| member.fenced.is_some())
                || seen.iter().any(|(of, sight)| {
                    of == node && !matches!(sight, HeartbeatStatus::Fresh { .. })
                });

            mount.is_excused |= self.forgiven.contains(&group.name)
                || is_lost && matches!(group.fencing, Fencing::None | Fencing::BestEffort);
        }
    }
}
