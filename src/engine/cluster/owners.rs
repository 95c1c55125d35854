//! Assigns owners to groups: handovers by the owner, takeovers from dead nodes, and groups without
//! an owner.
//!
//! Everything that can be decided at one time goes into one transaction, based on the local copy of
//! the cluster state. The transaction requires these keys to be unchanged:
//!
//! * this node's epoch key;
//! * the owner key of each group that is assigned;
//! * the epoch key of each node that receives a group;
//! * to end a dead node's term, its epoch key *and its heartbeat key*, so that the transaction
//!   fails if the node is alive.
//!
//! During a node's term, only that node reassigns its groups. A group is *unowned* if it has no
//! owner or its owner's term has ended. Any node that has the group's tree may assign it. The
//! receiving node does so at once; the others follow at staggered times in case it does not.

use super::groups::{GroupState, Handover};
use super::machine::Cluster;
use super::place::{Obstacle, Placement, PlacementOptions, PlacementResult, Presence};
use super::register::{Avoid, Member, Owner, Phase, Why};
use super::transactions::Purpose;
use super::{Condition, Effect, Epoch, Fencing, Key, Name, Term, Transaction, Value, Write};
use crate::interface::time::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// The delay between nodes that would otherwise attempt the same decision at the same time.
pub(super) const STAGGER: Duration = Duration::from_millis(50);

/// A transaction under construction.
#[derive(Default)]
pub(super) struct TransactionDraft {
    pub conditions: Vec<Condition>,
    pub writes: Vec<Write>,
}

impl TransactionDraft {
    /// Adds the condition that `key` was last written at `revision`.
    pub fn require(&mut self, key: Key, revision: u64) {
        let condition = Condition::At(key, revision);
        if !self.conditions.contains(&condition) {
            self.conditions.push(condition);
        }
    }

    /// Returns whether the transaction is close to etcd's default limit of 128 conditions and 128
    /// writes (`--max-txn-ops`). Whatever does not fit goes into the next transaction.
    pub fn is_full(&self) -> bool {
        self.conditions.len().max(self.writes.len()) > 120
    }

    pub fn put(&mut self, key: Key, value: Value) {
        self.writes.push(Write::Put(key, value));
    }
}

/// Why this node may assign a group.
enum Unowned {
    /// The group never had an owner, or no node was able to run it.
    NoOwner,
    /// The term of the group's owner has ended.
    OwnerGone { node: Name, why: Why },
}

impl Cluster {
    pub(super) fn placement(&self) -> Placement<'_> {
        let mut presence: BTreeMap<Name, Presence> =
            self.nodes().map(|node| (node.clone(), self.presence(node))).collect();
        presence.insert(self.config.me.clone(), self.presence(&self.config.me));
        Placement::new(&self.register, &self.config.groups, presence)
    }

    /// Returns whether this node may make decisions. It needs a lease that the keeper has
    /// acknowledged, and a copy of the cluster state that is no older than its term.
    pub(super) fn may_decide(&self) -> bool {
        self.watch.is_known()
            && self
                .active_term()
                .is_some_and(|active| active.armed && active.revision <= self.register.revision)
    }

    /// Sends one transaction with all ownership changes that are due, if there are any.
    pub(super) fn decide_owners(&mut self, effects: &mut Vec<Effect>) {
        if !self.may_decide() {
            return;
        }
        self.track_unowned_groups();
        if !self.slot_is_free(|cluster| &mut cluster.decision_slot) {
            return;
        }

        let mut draft = TransactionDraft::default();
        let mut wake = Vec::new();
        let mut placement = self.placement();
        self.store_cleanups(&mut draft);
        self.reassign_own_groups(&mut placement, &mut draft, &mut wake);
        let mut claimed = None;
        if self.register.maintenance().is_none() {
            claimed = self.take_over_from_dead_node(&mut placement, &mut draft, &mut wake);
            self.assign_unowned_groups(&mut placement, &mut draft, &mut wake);
        }

        self.delete_expired_avoids(&mut draft, &mut wake);
        self.delete_dropped_moves(&mut draft);
        self.delete_expired_pause(&mut draft, &mut wake);
        drop(placement);

        if let Some(node) = claimed {
            self.record_claim(node);
        }
        for at in wake {
            self.wake_at(at);
        }

        if !draft.writes.is_empty() {
            let revision = self.active_term().map_or(0, |active| active.revision);
            draft.require(Key::Epoch(self.config.me.clone()), revision);
            let transaction = Transaction { conditions: draft.conditions, writes: draft.writes };
            self.send_in_slot(
                transaction,
                Purpose::Decision,
                |cluster| &mut cluster.decision_slot,
                effects,
            );
        }
    }

    /// Adds a change of the group's owner to the transaction, on condition that the owner key is
    /// unchanged. A group that an operator wants stopped gets no owner, whatever `to` is.
    fn assign(
        &self,
        i: usize,
        to: Option<&Name>,
        why: Why,
        placement: &mut Placement,
        draft: &mut TransactionDraft,
    ) {
        let group = &self.config.groups[i].name;
        let before = self.register.owner(group);
        let from = before.and_then(|(_, owner)| owner.node.clone().or_else(|| owner.from.clone()));
        if matches!(why, Why::Dead { fenced: Some(true), .. }) {
            self.forgive_cleanup(group, from.as_ref(), draft);
        }

        let (to, why) = match self.requested_stop(group) {
            Some(stopped) => (None, stopped),
            None => (to, why),
        };
        let why = self.stop_with_cleanup(i, why);
        if self.register.wish(group).is_some() {
            // The request is deleted below, so it must not have been replaced or withdrawn in the
            // meantime.
            let key = Key::Move(group.clone());
            draft.require(key.clone(), self.register.revision_of(&key));
        }

        let key = Key::Owner(group.clone());
        draft.require(key.clone(), self.register.revision_of(&key));
        if let Some(to) = to.filter(|to| **to != self.config.me) {
            let epoch = Key::Epoch(to.clone());
            let revision = self.register.revision_of(&epoch);
            draft.require(epoch, revision);
        }

        draft.put(
            key,
            Value::Owner(Owner {
                node: to.cloned(),
                from,
                why,
                by: self.config.me.clone(),
                since: self.wall,
            }),
        );
        for key in [Key::Move(group.clone()), Key::Probe(group.clone())] {
            if self.register.entries.contains_key(&key) {
                draft.writes.push(Write::Delete(key));
            }
        }

        placement.give(group, to.cloned());
    }

    // ------------------------------------------------------------------ handovers from this node

    /// Reassigns the groups that this node has released, and those whose assignment to this node is
    /// stale.
    fn reassign_own_groups(
        &self,
        placement: &mut Placement,
        draft: &mut TransactionDraft,
        wake: &mut Vec<Time>,
    ) {
        let maintenance = self.register.maintenance().is_some();
        for i in 0..self.local_groups.len() {
            if draft.is_full() {
                return;
            }

            let stops = self.requested_stop(&self.config.groups[i].name).is_some();
            match &self.local_groups[i].state {
                GroupState::Released { .. } if self.is_retained(&self.config.groups[i].name) => {}
                GroupState::Released { .. } if self.is_contained(i) => {}
                GroupState::Released { epoch, then } if self.owned_epoch(i) == Some(*epoch) => {
                    let by_operator =
                        matches!(then.why, Why::Moved(_) | Why::Stopped(_) | Why::Left);
                    let goes_back = matches!(then.why, Why::Rollback(_))
                        && self.way_back(i, placement).is_some();
                    if by_operator || goes_back || then.stays || stops || !maintenance {
                        self.reassign_released(i, *epoch, then, placement, draft);
                    }
                }
                GroupState::Absent if self.is_stale_assignment(i) && (stops || !maintenance) => {
                    if !self.may_claim(&self.config.groups[i].name, wake)
                        || !self.local_groups[i].cleanup.is_done()
                    {
                        continue;
                    }
                    let why = if self.leaving.is_some() { Why::Left } else { Why::Rejoined };
                    let stays = PlacementOptions {
                        prefer: Some(&self.config.me),
                        ..PlacementOptions::default()
                    };
                    self.assign_to_best_node(i, why, stays, placement, draft);
                }
                GroupState::Absent => {
                    if let Some((to, why)) = self.handover_for_disk(i, placement)
                        && self.may_claim(&self.config.groups[i].name, wake)
                    {
                        self.assign(i, to.as_ref(), why, placement, draft);
                    }
                }
                _ => {}
            }
        }
    }

    fn reassign_released(
        &self,
        i: usize,
        epoch: Epoch,
        then: &Handover,
        placement: &mut Placement,
        draft: &mut TransactionDraft,
    ) {
        let group = &self.config.groups[i];
        let me = &self.config.me;
        if let Some(reason) = &then.failed {
            if self.register.avoid(&group.name, me).is_none() {
                let avoid = Avoid { why: reason.clone(), since: self.wall };
                draft.put(Key::Avoid(group.name.clone(), me.clone()), Value::Avoid(avoid));
            }
            placement.pending_avoids.push((group.name.clone(), me.clone(), reason.clone()));
        }

        if let Why::Stopped(_) = then.why {
            if let Some(state) = self.state_if_changed(i, epoch, Phase::Stopped) {
                draft.put(Key::State(group.name.clone()), Value::State(state));
            }
            return self.assign(i, None, then.why.clone(), placement, draft);
        }

        if let Some(state) = self.state_if_changed(i, epoch, Phase::Stopping) {
            draft.put(Key::State(group.name.clone()), Value::State(state));
        }

        if then.stays && self.leaving.is_none() {
            return self.assign(i, Some(me), then.why.clone(), placement, draft);
        }

        if let Some(origin) = self.way_back(i, placement)
            && matches!(then.why, Why::Rollback(_))
        {
            return self.assign(i, Some(origin), then.why.clone(), placement, draft);
        }

        let requested = self.register.wish(&group.name).and_then(|request| request.node());
        let except = if then.to.as_ref() == Some(me) { None } else { Some(me) };
        let is_planned = then.why.is_planned();
        let elsewhere = PlacementOptions {
            prefer: then.to.as_ref().or(requested),
            except,
            patient: false,
            is_planned,
            may_start_empty: false,
        };
        match placement.place(group, elsewhere) {
            // The target may have died or have got another release while the group was stopping.
            PlacementResult::On(node)
                if matches!(then.why, Why::Failback | Why::Follows(_))
                    && (self.is_overdue(&node) || self.changes_release(&group.name, &node)) =>
            {
                let why =
                    Why::Rollback(format!("{node} missed a heartbeat or has a different release"));
                let stays = PlacementOptions { prefer: Some(me), ..PlacementOptions::default() };
                self.assign_to_best_node(i, why, stays, placement, draft);
            }
            PlacementResult::On(node) => {
                self.assign(i, Some(&node), then.why.clone(), placement, draft)
            }
            // A drain never leaves a group without a node, even if its target was drained during
            // the stop.
            PlacementResult::NoEligibleNode(_)
                if is_planned
                    && matches!(placement.obstacles(group, me)[..], [Obstacle::Drained(_)]) =>
            {
                self.assign(
                    i,
                    Some(me),
                    Why::Rollback("no other node could take it".into()),
                    placement,
                    draft,
                )
            }
            // Run the group here again rather than nowhere, unless it failed here or this node is
            // leaving.
            _ => self.assign_to_best_node(
                i,
                then.why.clone(),
                PlacementOptions::default(),
                placement,
                draft,
            ),
        }
    }

    /// Assigns a group to the best eligible node, or marks it as broken if there is none.
    fn assign_to_best_node(
        &self,
        i: usize,
        why: Why,
        wanted: PlacementOptions,
        placement: &mut Placement,
        draft: &mut TransactionDraft,
    ) {
        match placement.place(&self.config.groups[i], wanted) {
            PlacementResult::On(node) => self.assign(i, Some(&node), why, placement, draft),
            PlacementResult::NoEligibleNode(reasons) => {
                self.assign(i, None, Why::Broken(reasons), placement, draft)
            }
            PlacementResult::WaitsFor(_) => {}
        }
    }

    /// Returns whether this node still owns groups that it must reassign before it can leave.
    pub(super) fn has_groups_to_reassign(&self) -> bool {
        self.register.maintenance().is_none()
            && (0..self.local_groups.len()).any(|i| self.owned_epoch(i).is_some())
    }

    // -------------------------------------------------------- taking over the groups of dead nodes

    /// Ends the term of one silent node that owns groups, and reassigns those groups that need no
    /// fencing. Returns that node.
    fn take_over_from_dead_node(
        &self,
        placement: &mut Placement,
        draft: &mut TransactionDraft,
        wake: &mut Vec<Time>,
    ) -> Option<Name> {
        for (node, peer) in self.peers.iter().filter(|(_, peer)| peer.silent) {
            let Some(member) = self.register.member(node).filter(|member| member.fenced.is_none())
            else {
                continue;
            };
            if !self.owns_anything(node) {
                continue;
            }

            let wait = self.register.wait_for(node).unwrap_or(member.timing.wait);
            let Some(allowed) = self.takeover_time(node) else { continue };
            let moment = allowed.max(peer.at + wait).max(self.time_to_rejoin(node, peer.at))
                + STAGGER * self.takeover_rank(node);
            if moment > self.now {
                wake.push(moment);
                continue;
            }

            for key in [Key::Epoch(node.clone()), Key::Beat(node.clone())] {
                let revision = self.register.revision_of(&key);
                draft.require(key, revision);
            }
            let ended = Member {
                term: Term(member.term.0 + 1),
                fenced: Some(self.config.me.clone()),
                ..member.clone()
            };
            draft.put(Key::Epoch(node.clone()), Value::Epoch(ended));

            let silent = self.now.since(peer.at).as_millis() as u64;
            for i in 0..self.local_groups.len() {
                let group = &self.config.groups[i];
                let owner =
                    self.register.owner(&group.name).and_then(|(_, owner)| owner.node.as_ref());
                if owner == Some(node)
                    && group.fencing == Fencing::None
                    && !draft.is_full()
                    && self.may_claim(&group.name, wake)
                {
                    self.assign_to_best_node(
                        i,
                        Why::Dead { silent, fenced: None },
                        PlacementOptions::default(),
                        placement,
                        draft,
                    );
                }
            }
            return Some(node.clone());
        }

        None
    }

    /// Returns until when this node waits for an owner that it has not seen in its own term. After
    /// a power cut or an outage of the store, both come back at about the same time. Only the
    /// owner may know that an operator has stopped a group meanwhile, and an outdated node
    /// waits longer still.
    fn time_to_rejoin(&self, owner: &Name, last_seen: Time) -> Time {
        let mut groups = self.owned_groups().filter(|(_, node)| *node == owner);
        let is_outdated =
            groups.any(|(group, _)| self.register.is_outdated(group, &self.config.me));

        let term = self.active_term().filter(|active| last_seen <= active.since);
        let timeout =
            if is_outdated { self.config.timing.wait * 2 } else { self.config.timing.wait / 2 };
        term.map_or(last_seen, |active| active.since + timeout)
    }

    fn owns_anything(&self, node: &Name) -> bool {
        self.register.entries.values().any(
            |(_, value)| matches!(value, Value::Owner(owner) if owner.node.as_ref() == Some(node)),
        )
    }

    /// Returns how many live nodes get to act on a dead node before this one does. Nodes are ranked
    /// by their position in the list of the dead node's first group, then by name.
    pub(super) fn takeover_rank(&self, dead: &Name) -> u32 {
        let first = self.config.groups.iter().find(|group| {
            self.register
                .owner(&group.name)
                .is_some_and(|(_, owner)| owner.node.as_ref() == Some(dead))
        });
        let place = |node: &Name| {
            let nodes = first.map_or(&[][..], |group| &group.nodes);
            (nodes.iter().position(|n| n == node).unwrap_or(usize::MAX), node.clone())
        };
        let own = place(&self.config.me);
        let alive = self.nodes().filter(|node| self.presence(node) == Presence::Alive);
        alive.filter(|node| place(node) < own).count() as u32
    }

    // ------------------------------------------------------------------ groups without an owner

    /// Records since when each group has been unowned, on this node's clock.
    fn track_unowned_groups(&mut self) {
        for i in 0..self.local_groups.len() {
            if self.unowned(i).is_some() {
                self.local_groups[i].unowned_since.get_or_insert(self.now);
            } else {
                self.local_groups[i].unowned_since = None;
            }
        }
    }

    /// Returns why a group is unowned, or `None` if it has an owner or is meant to stay stopped.
    fn unowned(&self, i: usize) -> Option<Unowned> {
        let Some((_, owner)) = self.register.owner(&self.config.groups[i].name) else {
            return Some(Unowned::NoOwner);
        };
        let Some(node) = &owner.node else {
            return (!matches!(owner.why, Why::Stopped(_))).then_some(Unowned::NoOwner);
        };
        if *node == self.config.me {
            return None;
        }
        let why = match self.register.member(node) {
            Some(member) if member.fenced.is_none() => return None,
            Some(member) if member.fenced.as_ref() == Some(node) => Why::Left,
            _ => Why::Dead { silent: self.silence_millis(node), fenced: None },
        };
        Some(Unowned::OwnerGone { node: node.clone(), why })
    }

    /// Milliseconds since a node was last seen.
    pub(super) fn silence_millis(&self, node: &Name) -> u64 {
        self.peers.get(node).map_or(0, |peer| self.now.since(peer.at).as_millis() as u64)
    }

    /// Assigns each unowned group to the best node.
    fn assign_unowned_groups(
        &self,
        placement: &mut Placement,
        draft: &mut TransactionDraft,
        wake: &mut Vec<Time>,
    ) {
        let Some(active) = self.active_term() else { return };
        let watched = active.since + self.config.timing.wait;

        for i in 0..self.local_groups.len() {
            let group = &self.config.groups[i];
            if draft.is_full() {
                return;
            }
            let Some(unowned) = self.unowned(i) else { continue };
            let Some(since) = self.local_groups[i].unowned_since else { continue };
            if !self.may_claim(&group.name, wake) {
                continue;
            }

            let (why, since) = match unowned {
                Unowned::NoOwner => (Why::First, since),
                Unowned::OwnerGone { node, why } => match (why, group.fencing) {
                    (Why::Dead { silent, .. }, fencing) if fencing != Fencing::None => {
                        match self.fenced_since(&node, fencing) {
                            Some((fenced, at)) => (Why::Dead { silent, fenced: Some(fenced) }, at),
                            None => continue,
                        }
                    }
                    // The owner's epoch key was deleted manually. After `wait`, the owner has
                    // noticed that.
                    (why, _) if self.register.member(&node).is_none() => {
                        (why, since + self.config.timing.wait)
                    }
                    (why, _) => (why, since),
                },
            };

            let is_first_start = self.register.owner(&group.name).is_none();
            let patient = self.now < watched && is_first_start;
            match placement
                .place(group, PlacementOptions { patient, ..PlacementOptions::default() })
            {
                PlacementResult::On(node) => {
                    let moment = since + STAGGER * self.assignment_rank(group, &node, placement);
                    if moment > self.now {
                        wake.push(moment);
                    } else {
                        self.assign(i, Some(&node), why, placement, draft);
                    }
                }
                // Either the awaited node sends a heartbeat, which triggers a new decision, or the
                // wait for it times out.
                PlacementResult::WaitsFor(_) => {
                    if watched > self.now {
                        wake.push(watched);
                    }
                }
                PlacementResult::NoEligibleNode(reasons) => {
                    let owner = self.register.owner(&group.name).map(|(_, owner)| owner);
                    let reported = owner.is_some_and(|owner| {
                        matches!(owner.why, Why::Broken(_)) && owner.node.is_none()
                    });
                    let moment = watched.max(
                        since + STAGGER * self.assignment_rank(group, &self.config.me, placement),
                    );
                    if moment > self.now {
                        wake.push(moment);
                    } else if !reported {
                        self.assign(i, None, Why::Broken(reasons), placement, draft);
                    }
                }
            }
        }
    }

    /// Returns how many nodes get to assign a group to `to` before this one does. The receiving
    /// node comes first, then the others by name.
    fn assignment_rank(&self, group: &super::Group, to: &Name, placement: &Placement) -> u32 {
        let me = &self.config.me;
        if to == me {
            return 0;
        }
        let others = group.nodes.iter().filter(|node| placement.presence(node) == Presence::Alive);
        1 + others.filter(|node| **node != *to && **node < *me).count() as u32
    }

    /// Deletes the expired records of groups that gave up on this node.
    fn delete_expired_avoids(&self, draft: &mut TransactionDraft, wake: &mut Vec<Time>) {
        for (group, local) in self.config.groups.iter().zip(&self.local_groups) {
            let Some(at) = local.clear_failure_at else { continue };
            let key = Key::Avoid(group.name.clone(), self.config.me.clone());
            if at > self.now {
                wake.push(at);
            } else if !draft.is_full() && self.register.entries.contains_key(&key) {
                draft.require(key.clone(), self.register.revision_of(&key));
                draft.writes.push(Write::Delete(key));
            }
        }
    }

    /// Deletes move requests that cannot be carried out.
    fn delete_dropped_moves(&self, draft: &mut TransactionDraft) {
        for (group, local) in self.config.groups.iter().zip(&self.local_groups) {
            let key = Key::Move(group.name.clone());
            if let Some(revision) = local.move_to_delete
                && self.register.revision_of(&key) == revision
                && !draft.is_full()
            {
                draft.require(key.clone(), revision);
                draft.writes.push(Write::Delete(key));
            }
        }
    }

    /// Sets the expiry time of each record that a group gave up on this node.
    pub(super) fn schedule_avoid_expiry(&mut self) {
        for i in 0..self.local_groups.len() {
            let group = &self.config.groups[i];
            let noted = self.register.avoid(&group.name, &self.config.me).is_some();
            let at = self.now + group.failure_timeout;
            let local = &mut self.local_groups[i];
            if noted {
                local.clear_failure_at.get_or_insert(at);
            } else {
                local.clear_failure_at = None;
            }
        }
    }
}
