//! The state of each group on this node.
//!
//! ```text
//! Absent ─assigned─► Starting ─up─► Active ─handover─► Stopping ─down─► Released ─reassigned─► Absent
//!                       └─────────────┴─────────────────────────────────────┘
//!                            gave up, finished, stopped by an operator
//! ```
//!
//! A group runs at most once per epoch: after it was released, it starts again only if it is
//! assigned again. The exception is a group that this node has retained during an outage; see
//! `outage`. This node accepts an assignment only while its lease is valid, and only if the epoch
//! is later than both the start of its term and every epoch that the group had here.

use super::cleanup::Cleanup;
use super::failback::FailbackState;
use super::machine::Cluster;
use super::outage::stopped_by_an_operator;
use super::prepare::Preparation;
use super::register::{State, Why};
use super::term::Membership;
use super::trial::Trial;
use super::{DiskReport, Down, Effect, Epoch, Fact, Held, MountHistory, Name};
use crate::interface::time::Time;
use std::collections::BTreeMap;

/// The local state of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LocalGroup {
    /// The group's state on this node. Only [`LocalGroup::set_state`] changes it.
    pub state: GroupState,
    /// The last epoch under which the group ran here in this term.
    pub last_epoch: Epoch,
    /// When this node first noticed that the group needs an owner.
    pub unowned_since: Option<Time>,
    /// When to delete the record that the group gave up on this node.
    pub clear_failure_at: Option<Time>,
    pub failback: FailbackState,
    /// The revision of a move request that cannot be carried out and is to be deleted.
    pub move_to_delete: Option<u64>,
    /// When the group leaves this node because of a lost link.
    pub leaves_link_at: Option<Time>,
    /// When the group leaves this node because it waits for a mount.
    pub leaves_mount_at: Option<Time>,
    /// Whether a service of the group can be busy, so that planned handovers have to be prepared.
    pub can_be_busy: bool,
    /// The latest run of the `before_move` command.
    pub preparation: Option<Preparation>,
    /// The trial after a move or a drain.
    pub trial: Option<Trial>,
    pub cleanup: Cleanup,
    /// What this node publishes about the group's disks, if it has any.
    pub disk: Option<DiskReport>,
    /// The history of each disk that this host has mounted, by its mount point in fstab.
    pub mounts: BTreeMap<Name, MountHistory>,
    /// Until when a start also waits for the reports of nodes that seem to be gone.
    pub awaits_all_reports_until: Option<Time>,
    /// When a group that has not cleaned up starts here again, because no other node can take it.
    pub retries_at: Option<Time>,
    /// When a killed process was first and last reported not to have exited.
    pub unkillable: Option<(Time, Time)>,
    /// The epoch in which the group was last reported as stuck.
    pub stuck: Option<Epoch>,
    /// The duration of the group's last start on this node, in milliseconds.
    pub start_took: Option<u64>,
    /// The duration of the group's last stop on this node, in milliseconds.
    pub stop_took: Option<u64>,
}

/// The state of a group on this node. The module documentation shows the transitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum GroupState {
    /// The group is not running here.
    #[default]
    Absent,
    /// The group is starting.
    Starting { epoch: Epoch, since: Time },
    /// The group is up, and none of its services has been restarted since `quiet`.
    Active { epoch: Epoch, quiet: Time },
    /// The group is stopping.
    Stopping { epoch: Epoch, since: Time, then: Handover },
    /// The group has stopped, but the cluster state still names this node as its owner.
    Released { epoch: Epoch, then: Handover },
}

/// The failure reason for a group that was not ready within its `start_within`.
pub(super) const NOT_READY_IN_TIME: &str = "it was not ready in time";

/// Why a group leaves this node, and where it should go.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Handover {
    pub why: Why,
    /// The node to hand the group to, if it is still eligible by then.
    pub to: Option<Name>,
    /// The reason, if the group failed here. This node is then avoided for a while.
    pub failed: Option<String>,
    /// Whether the group starts here again, because its cleanup has failed.
    pub stays: bool,
}

impl Handover {
    pub fn because(why: Why) -> Handover {
        Handover { why, to: None, failed: None, stays: false }
    }

    /// Rebuilds a handover that the previous daemon had begun.
    fn resumed(why: Why) -> Handover {
        let failed = match &why {
            Why::GaveUp(reason) | Why::Rollback(reason) => Some(reason.clone()),
            Why::Late => Some(NOT_READY_IN_TIME.into()),
            _ => None,
        };
        Handover { failed, ..Handover::because(why) }
    }
}

impl LocalGroup {
    /// Sets the state and records its epoch. Nothing else may write `state`.
    pub fn set_state(&mut self, state: GroupState) {
        self.state = state;
        if let Some(epoch) = self.epoch() {
            self.last_epoch = self.last_epoch.max(epoch);
        }
    }

    /// Returns the epoch under which the group runs here, or was released and is not yet
    /// reassigned.
    pub fn epoch(&self) -> Option<Epoch> {
        match self.state {
            GroupState::Absent => None,
            GroupState::Starting { epoch, .. }
            | GroupState::Active { epoch, .. }
            | GroupState::Stopping { epoch, .. }
            | GroupState::Released { epoch, .. } => Some(epoch),
        }
    }

    /// Returns the state to save for the next daemon.
    pub fn held(&self, group: &Name) -> Option<Held> {
        let (epoch, up, stopping) = match &self.state {
            GroupState::Absent | GroupState::Released { .. } => return None,
            GroupState::Starting { epoch, .. } => (*epoch, false, None),
            GroupState::Active { epoch, .. } => (*epoch, true, None),
            GroupState::Stopping { epoch, then, .. } => (*epoch, false, Some(then.why.clone())),
        };
        Some(Held { group: group.clone(), epoch, up, stopping })
    }
}

impl Cluster {
    pub(super) fn resume_groups(&mut self, held: &[Held]) {
        let Membership::Member(_) = self.membership else { return };
        for held in held {
            let Some(i) = self.group_index(&held.group) else { continue };
            let epoch = held.epoch;
            let since = self.now;
            self.local_groups[i].set_state(match &held.stopping {
                Some(why) => {
                    GroupState::Stopping { epoch, since, then: Handover::resumed(why.clone()) }
                }
                None if held.up => GroupState::Active { epoch, quiet: since },
                None => GroupState::Starting { epoch, since },
            });
        }
    }

    /// Tells a resuming daemon which of the groups that it found running to keep, and which to
    /// continue stopping.
    pub(super) fn keep_resumed_groups(&self, effects: &mut Vec<Effect>) {
        if self.active_term().is_none() {
            return;
        }
        for (group, local) in self.config.groups.iter().zip(&self.local_groups) {
            let group = group.name.clone();
            match local.state {
                GroupState::Starting { epoch, .. } | GroupState::Active { epoch, .. } => {
                    effects.push(Effect::Keep { group, epoch })
                }
                GroupState::Stopping { epoch, .. } => {
                    effects.push(Effect::Keep { group: group.clone(), epoch });
                    effects.push(Effect::Stop { group, epoch });
                }
                GroupState::Absent | GroupState::Released { .. } => {}
            }
        }
    }

    /// Starts the groups that were newly assigned to this node, in start order.
    pub(super) fn start_assigned_groups(&mut self, effects: &mut Vec<Effect>) {
        let Some(active) = self.active_term().filter(|active| active.armed) else { return };
        if !self.watch.is_known() || self.leaving.is_some() {
            return;
        }

        let term = active.term;
        let oldest = active.seen;
        for i in 0..self.local_groups.len() {
            let Some(epoch) = self.owned_epoch(i) else { continue };
            let local = &self.local_groups[i];
            let is_new =
                local.state == GroupState::Absent && epoch.0 > oldest && epoch > local.last_epoch;
            if !is_new
                || self.violates_apart(i)
                || !self.may_start(i)
                || !self.is_disk_free(i, epoch)
            {
                continue;
            }

            let local = &mut self.local_groups[i];
            local.set_state(GroupState::Starting { epoch, since: self.now });
            if let Some(report) = &mut local.disk {
                *report = DiskReport::default();
            }
            local.failback.reported_wait = None;
            local.failback.probe_node = None;
            local.failback.probe_requested_at = None;
            local.leaves_mount_at = None;
            local.leaves_link_at = None;
            let group = self.config.groups[i].name.clone();
            effects.push(Effect::Fact(Fact::Starting { group: group.clone(), epoch }));
            effects.push(Effect::Start { group, epoch, term });
        }

        // The newest accepted epoch is saved, so that the next daemon accepts only later ones.
        let newest = self.local_groups.iter().map(|local| local.last_epoch.0).max().unwrap_or(0);
        if let Some(active) = self.active_term_mut() {
            active.accepted = active.accepted.max(newest);
        }
    }

    /// Returns the group's epoch if the cluster state names this node as its owner.
    pub(super) fn owned_epoch(&self, i: usize) -> Option<Epoch> {
        let (epoch, owner) = self.register.owner(&self.config.groups[i].name)?;
        (owner.node.as_ref() == Some(&self.config.me)).then_some(epoch)
    }

    /// Returns whether a group is assigned to this node but will not run under that assignment, and
    /// must be assigned again. This is the case, for example, if it was assigned before this
    /// term or has been released since.
    pub(super) fn is_stale_assignment(&self, i: usize) -> bool {
        let (Some(active), Some(epoch)) = (self.active_term(), self.owned_epoch(i)) else {
            return false;
        };
        let old = epoch.0 <= active.seen || epoch <= self.local_groups[i].last_epoch;
        self.local_groups[i].state == GroupState::Absent
            && (old || self.leaving.is_some() || self.violates_apart(i))
    }

    /// Returns whether this node has a group that must be kept apart from group `i`. This can
    /// happen when two nodes make assignments at the same time.
    pub(super) fn violates_apart(&self, i: usize) -> bool {
        let group = &self.config.groups[i];
        let present = self
            .config
            .groups
            .iter()
            .zip(&self.local_groups)
            .filter(|(_, local)| local.state != GroupState::Absent);
        present
            .map(|(other, _)| other)
            .any(|other| group.apart.contains(&other.name) || other.apart.contains(&group.name))
    }

    /// Stops a group so that it can be handed over as `then` specifies.
    pub(super) fn stop_group(&mut self, i: usize, then: Handover, effects: &mut Vec<Effect>) {
        let (GroupState::Starting { epoch, .. } | GroupState::Active { epoch, .. }) =
            self.local_groups[i].state
        else {
            return;
        };
        self.local_groups[i].set_state(GroupState::Stopping { epoch, since: self.now, then });
        let group = self.config.groups[i].name.clone();
        effects.push(Effect::Fact(Fact::Stopping { group: group.clone(), epoch }));
        effects.push(Effect::Stop { group, epoch });
        self.dirty = true;
    }

    pub(super) fn handle_group_up(
        &mut self,
        group: &Name,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        let now = self.now;
        let Some(i) = self.group_index(group) else { return };
        let GroupState::Starting { epoch: own, since } = self.local_groups[i].state else { return };
        if own != epoch {
            return;
        }
        let took = now.since(since).as_millis() as u64;
        self.local_groups[i].start_took = Some(took);
        self.local_groups[i].cleanup.note_group_up();
        self.local_groups[i].set_state(GroupState::Active { epoch, quiet: now });
        effects.push(Effect::Fact(Fact::Active { group: group.clone(), epoch, took }));
        self.dirty = true;
    }

    pub(super) fn handle_service_restart(&mut self, group: &Name) {
        let now = self.now;
        let Some(i) = self.group_index(group) else { return };
        if let GroupState::Active { epoch, .. } = self.local_groups[i].state {
            self.local_groups[i].set_state(GroupState::Active { epoch, quiet: now });
            self.dirty = true;
        }
    }

    pub(super) fn handle_group_down(
        &mut self,
        group: &Name,
        epoch: Epoch,
        how: Down,
        effects: &mut Vec<Effect>,
    ) {
        let Some(i) =
            self.group_index(group).filter(|&i| self.local_groups[i].epoch() == Some(epoch))
        else {
            return;
        };

        let is_stopped = how == Down::Stopped;
        let (took, then) = match (&self.local_groups[i].state, how) {
            (GroupState::Absent | GroupState::Released { .. }, _) => return,
            (GroupState::Stopping { since, .. }, Down::Stopped) => {
                (Some(*since), Handover::because(stopped_by_an_operator()))
            }
            (GroupState::Stopping { since, then, .. }, _) => (Some(*since), then.clone()),
            (_, Down::GaveUp(why)) => (None, self.handover_after_failure(i, why)),
            (_, Down::Asked) => {
                (None, self.handover_after_failure(i, "it stopped unexpectedly".into()))
            }
            (_, Down::Done) => {
                (None, Handover::because(Why::stopped("stopped because it has finished")))
            }
            (_, Down::Stopped) => (None, Handover::because(stopped_by_an_operator())),
        };
        let took = took.map(|since| self.now.since(since).as_millis() as u64);

        let local = &mut self.local_groups[i];
        local.cleanup.note_group_down();
        local.stop_took = took.or(local.stop_took);
        local.set_state(GroupState::Released { epoch, then });
        if is_stopped {
            self.note_stop(group, epoch);
        }

        effects.push(Effect::Fact(Fact::Down {
            group: group.clone(),
            epoch,
            took: took.unwrap_or(0),
        }));
        self.dirty = true;
    }

    /// Returns the handover for a group that failed on this node. After a failback or during a
    /// trial, the group returns to its previous node.
    pub(super) fn handover_after_failure(&self, i: usize, reason: String) -> Handover {
        let owner = self.register.owner(&self.config.groups[i].name).map(|(_, owner)| owner);
        match owner {
            Some(owner) if owner.why == Why::Failback || self.is_on_trial(i) => {
                let then = Handover::because(Why::Rollback(reason.clone()));
                Handover { to: owner.from.clone(), failed: Some(reason), ..then }
            }
            _ => {
                Handover { failed: Some(reason.clone()), ..Handover::because(Why::GaveUp(reason)) }
            }
        }
    }

    /// Handles a group whose processes do not exit.
    ///
    /// If the group has fence agents, this node ends its term and stays away long enough for the others
    /// to fence it and take over. Otherwise no node may start the group while any of its
    /// processes remains here.
    pub(super) fn handle_group_stuck(
        &mut self,
        group: &Name,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        let Some(i) =
            self.group_index(group).filter(|&i| self.local_groups[i].epoch() == Some(epoch))
        else {
            // The process may be left from before this node rejoined.
            if self.local_group(group).is_some_and(|local| local.cleanup.is_pending) {
                self.note_unkillable_process(group, self.now);
            }
            return;
        };
        if matches!(self.local_groups[i].state, GroupState::Released { .. }) {
            return;
        }
        if self.local_groups[i].stuck.replace(epoch) != Some(epoch) {
            effects.push(Effect::Fact(Fact::Stuck { group: group.clone(), epoch }));
        }
        if self.config.groups[i].fencing.has_agents() {
            self.end_term_for_fencing(
                format!("a process of {group} was killed but has not exited"),
                effects,
            );
        }
    }

    /// Checks that the cluster state still names this node as the owner of its groups.
    ///
    /// No other node may reassign them during this node's term. If that has happened anyway, the
    /// term is ended, because the group might otherwise run twice.
    pub(super) fn verify_ownership(&mut self, effects: &mut Vec<Effect>) {
        for i in 0..self.local_groups.len() {
            let Some(epoch) =
                self.local_groups[i].epoch().filter(|epoch| epoch.0 <= self.register.revision)
            else {
                continue;
            };
            if self.owned_epoch(i) == Some(epoch) {
                continue;
            }
            if matches!(self.local_groups[i].state, GroupState::Released { .. }) {
                self.local_groups[i].set_state(GroupState::Absent);
                self.dirty = true;
            } else {
                let group = self.config.groups[i].name.clone();
                return self.end_term(
                    format!("the owner of {group} was changed in etcd from outside this node"),
                    effects,
                );
            }
        }
    }

    /// Forgets all local groups after the term has ended and they were killed.
    pub(super) fn reset_groups(&mut self) {
        for local in &mut self.local_groups {
            local.set_state(GroupState::Absent);
            local.last_epoch = Epoch::default();
        }
    }

    /// Returns the state to publish for a local group, or `None` if there is nothing new to
    /// publish.
    pub(super) fn state_to_write(&self, i: usize) -> Option<State> {
        use super::register::Phase;
        let local = &self.local_groups[i];
        let (epoch, phase) = match &local.state {
            GroupState::Absent | GroupState::Released { .. } => return None,
            GroupState::Starting { epoch, .. } => (*epoch, Phase::Starting),
            GroupState::Active { epoch, .. } => (*epoch, Phase::Active),
            GroupState::Stopping { epoch, .. } => (*epoch, Phase::Stopping),
        };
        self.state_if_changed(i, epoch, phase)
    }

    /// Returns the state with this epoch and phase, or `None` if the cluster state already has it.
    pub(super) fn state_if_changed(
        &self,
        i: usize,
        epoch: Epoch,
        phase: super::register::Phase,
    ) -> Option<State> {
        let before = self.register.state(&self.config.groups[i].name);
        let local = &self.local_groups[i];
        let start_took = local.start_took.or(before.and_then(|state| state.start_took));
        let stop_took = local.stop_took.or(before.and_then(|state| state.stop_took));
        let state = State { epoch, phase, start_took, stop_took, since: self.wall };
        let same =
            before.is_some_and(|before| State { since: before.since, ..state.clone() } == *before);
        (!same).then_some(state)
    }
}
