//! The owner's side of failsafe mode: publishes who may claim its groups, and asks those nodes for
//! promises.

use super::{Message, Promise, Saved};
use crate::cluster::groups::{GroupState, Handover};
use crate::cluster::machine::Cluster;
use crate::cluster::member_entries::{self, Published};
use crate::cluster::register::{Member, Why};
use crate::cluster::{Effect, Epoch, Name};
use crate::interface::time::Time;
use std::time::Duration;

/// The number of questions within `hold`. They begin after half of it, so a few of them may be
/// lost.
const QUESTIONS_PER_LEASE: u32 = 10;

impl Cluster {
    /// Returns the entries that this node adds to its membership record.
    pub(in crate::cluster) fn failsafe_entries(&self) -> Vec<(Name, Name)> {
        let Some(address) = &self.failsafe.config.address else { return Vec::new() };
        let groups = self.config.groups.iter().filter(|group| {
            self.failsafe.config.groups.contains(&group.name)
                && group.nodes.contains(&self.config.me)
        });
        let lists = groups.map(|group| member_entries::failsafe_nodes(&group.name, &group.nodes));
        lists.chain([member_entries::failsafe_address(address)]).collect()
    }

    /// Returns the nodes whose promises `owner` needs for a group, each with its address, or why it
    /// cannot get them.
    pub(super) fn standbys_of(
        &self,
        owner: &Name,
        group: &Name,
    ) -> Result<Vec<(Name, Name)>, String> {
        let address_of = |node: &Name| {
            let member = self
                .register
                .member(node)
                .ok_or_else(|| format!("{node} has not joined the cluster"))?;
            let address =
                Published::among(&member.versions).failsafe_address().ok_or_else(|| {
                    format!("{node} has no `failsafe_address` or runs an earlier release")
                })?;
            Ok::<_, String>((node.clone(), Name::from(address)))
        };
        address_of(owner)?;
        let list = Published::of(&self.register, owner).failsafe_nodes(group);
        let list = list.ok_or_else(|| format!("`failsafe` is off for {group} on {owner}"))?;
        // An earlier release would claim the group even if it is not on the list.
        let has_group = |node: &&Name| {
            self.register.member(node).is_some_and(|member| member.groups.contains(group))
        };
        for node in self.nodes().filter(has_group) {
            address_of(node)?;
        }
        list.into_iter()
            .filter(|node| *node != &**owner)
            .map(|node| address_of(&node.into()))
            .collect()
    }

    /// Derives the nodes to ask from the published lists. While those are unknown, the saved result
    /// applies.
    pub(in crate::cluster) fn update_standbys(&mut self) {
        let published = self.register.revision_of(&self.own_epoch_key());
        if self.failsafe.saved.is_changing
            || self.active_term().is_none_or(|active| active.revision != published)
        {
            return;
        }
        if self.failsafe.config.address.is_none() {
            self.failsafe.saved.standbys.clear();
            return;
        }
        let standbys = self.config.groups.iter().filter_map(|group| {
            Some((group.name.clone(), self.standbys_of(&self.config.me, &group.name).ok()?))
        });
        self.failsafe.saved.standbys = standbys.collect();
    }

    /// Returns whether this node may now replace its membership record with `new`, and prepares for
    /// that. Promises do not count while a change of the lists is in flight, so such a change
    /// waits until the store responds.
    pub(in crate::cluster) fn begin_announcement(&mut self, new: &Member) -> bool {
        let is_same = |known: &Member| {
            Published::among(&known.versions)
                .has_same_failsafe_entries(Published::among(&new.versions))
        };
        if self.register.member(&self.config.me).is_some_and(is_same) {
            return true;
        }
        if self.needs_promises() && self.may_ask() {
            return false;
        }
        self.failsafe.saved = Saved { is_changing: true, ..Saved::default() };
        true
    }

    pub(in crate::cluster) fn are_lists_changing(&self) -> bool {
        self.failsafe.saved.is_changing
    }

    /// Records that this node's epoch key has a new revision, which voids every write that is still
    /// in flight.
    pub(in crate::cluster) fn settle_lists(&mut self) {
        self.failsafe.saved.is_changing = false;
    }

    /// Forgets what belonged to a term that has ended.
    pub(in crate::cluster) fn reset_failsafe_term(&mut self) {
        let failsafe = &mut self.failsafe;
        failsafe.saved = Saved::default();
        failsafe.extended = None;
        failsafe.asked = None;
        failsafe.received.clear();
    }

    /// Returns the groups that may have processes on this node, now or after an operator's start.
    pub(super) fn running_groups(&self) -> impl Iterator<Item = (&Name, Epoch)> {
        let groups = self.config.groups.iter().zip(&self.local_groups);
        let running = groups.filter(|(group, local)| {
            !matches!(local.state, GroupState::Released { .. }) || self.is_retained(&group.name)
        });
        running.filter_map(|(group, local)| Some((&group.name, local.epoch()?)))
    }

    /// Returns whether a group may run on promises.
    pub(in crate::cluster) fn has_standbys(&self, group: &Name) -> bool {
        self.failsafe.saved.standbys.contains_key(group)
    }

    /// Returns the standbys whose promises are valid.
    pub(in crate::cluster) fn promising_nodes(&self) -> impl Iterator<Item = &Name> {
        let valid = self.failsafe.received.iter().filter(|(_, promise)| promise.until > self.now);
        valid.map(|((_, standby), _)| standby)
    }

    /// Makes the next questions due. They need a later time than the last ones, or they would count
    /// as replays.
    pub(in crate::cluster) fn notify_standbys(&mut self) {
        self.failsafe.notify_at = Some(self.now + Duration::from_millis(1));
    }

    fn needs_promises(&self) -> bool {
        self.active_term().is_some_and(|active| !active.is_heard(self.now, self.config.timing.hold))
    }

    /// Returns whether promises could extend the lease. One lease covers all groups, so each of
    /// them must allow it.
    fn may_ask(&self) -> bool {
        let standbys = &self.failsafe.saved.standbys;
        !standbys.is_empty()
            && self.running_groups().next().is_some()
            && self.running_groups().all(|(group, _)| standbys.contains_key(group))
    }

    /// Returns when the next questions are due. While the store responds, they only test the
    /// connections.
    pub(in crate::cluster) fn failsafe_deadline(&self) -> Option<Time> {
        if self.active_term().is_none() || !self.may_ask() {
            return None;
        }
        let timing = self.config.timing;
        let (last, interval) = if self.needs_promises() {
            (self.failsafe.asked, (timing.hold / QUESTIONS_PER_LEASE).max(Duration::from_millis(1)))
        } else {
            (self.failsafe.tested, timing.hold)
        };
        let due = last.map_or(self.now, |last| last + interval);
        Some(self.failsafe.notify_at.map_or(due, |at| at.min(due)).max(self.now))
    }

    pub(in crate::cluster) fn ask_standbys_if_due(&mut self, effects: &mut Vec<Effect>) {
        if self.failsafe_deadline().is_none_or(|due| due > self.now) {
            return;
        }

        self.failsafe.notify_at = None;
        let mut question = Message {
            owner: self.config.me.clone(),
            address: self.failsafe.config.address.clone().unwrap_or_default(),
            term: self.active_term().map(|active| active.term).unwrap_or_default(),
            sent: self.now,
            ..Message::default()
        };
        if self.needs_promises() {
            question.hold = self.config.timing.hold;
            question.wait = self.config.timing.wait;
            self.failsafe.asked = Some(self.now);
            self.stop_groups_to_leave(effects);
        } else {
            self.failsafe.tested = Some(self.now);
        }

        let mut questions = Vec::new();
        for (group, epoch) in self.running_groups() {
            for (standby, address) in self.failsafe.saved.standbys.get(group).into_iter().flatten()
            {
                let message = Message {
                    standby: standby.clone(),
                    group: group.clone(),
                    epoch,
                    phase: self.local_phase(group),
                    ..question.clone()
                };
                questions.push((address.clone(), message));
            }
        }
        self.failsafe.outbox.append(&mut questions);

        // A group that lists only this node needs no answer.
        self.extend_lease_by_promises(effects);
    }

    /// Stops the groups of a node that is shutting down. It cannot hand them over, but its lease
    /// then expires.
    fn stop_groups_to_leave(&mut self, effects: &mut Vec<Effect>) {
        if self.leaving.is_some() {
            self.release_retained_groups(self.now);
            for i in 0..self.local_groups.len() {
                self.stop_group(i, Handover::because(Why::Left), effects);
            }
        }
    }

    pub(super) fn handle_promise(&mut self, message: Message, effects: &mut Vec<Effect>) {
        let Message { owner, standby, group, epoch, term, sent, hold, is_leaving, .. } = message;
        let is_own =
            owner == self.config.me && self.active_term().is_some_and(|active| active.term == term);
        if !is_own
            || sent > self.now
            || !self.running_groups().any(|running| running == (&group, epoch))
        {
            return;
        }
        self.failsafe.contacts.insert(standby.clone(), self.now);
        let key = (group, standby);
        let is_newer = self
            .failsafe
            .received
            .get(&key)
            .is_none_or(|last| (last.epoch, last.sent) < (epoch, sent));
        if is_newer && !hold.is_zero() {
            if is_leaving {
                self.note_departing_standby(&key.1);
            }
            self.failsafe.received.insert(key, Promise { epoch, sent, until: sent + hold });
            self.extend_lease_by_promises(effects);
        }
    }

    /// Returns until when every running group has the promises of all its standbys.
    fn promised_until(&self) -> Option<Time> {
        let hold = self.config.timing.hold;
        let asked = self.failsafe.asked?;
        if !self.may_ask() {
            return None;
        }
        let mut until = asked + hold;
        for (group, epoch) in self.running_groups() {
            for (standby, _) in self.failsafe.saved.standbys.get(group)? {
                let promise = self.failsafe.received.get(&(group.clone(), standby.clone()));
                let promise = promise.filter(|promise| promise.epoch == epoch)?;
                until = until.min(promise.until).min(promise.sent + hold);
            }
        }
        Some(until)
    }

    fn extend_lease_by_promises(&mut self, effects: &mut Vec<Effect>) {
        let Some(until) = self.promised_until() else { return };
        let Some(active) = self.active_term_mut().filter(|active| active.deadline < until) else {
            return;
        };
        active.deadline = until;
        self.failsafe.extended = Some(until);
        self.send_deadline_to_keeper(effects);
    }

    /// Returns the part of the lease that promises have granted, if the deadline rests on them.
    pub(in crate::cluster) fn lease_from_promises(&self) -> Option<Time> {
        if self.is_lease_promised() { self.promised_until() } else { None }
    }

    /// Returns whether the deadline rests on promises. No group may start then, because they were
    /// given for others.
    pub(in crate::cluster) fn is_lease_promised(&self) -> bool {
        self.failsafe.extended.is_some()
    }

    /// Records that a confirmed heartbeat has granted a lease until `deadline`.
    pub(in crate::cluster) fn replace_promises(&mut self, deadline: Time) {
        self.dirty |= self.failsafe.extended.take_if(|extended| *extended <= deadline).is_some();
    }

    /// Returns why the lease has expired, with the standbys whose promises were missing.
    pub(in crate::cluster) fn expiry_reason(&self) -> String {
        let mut missing: Vec<&str> = Vec::new();
        if self.failsafe.asked.is_some() {
            for (group, _) in self.running_groups() {
                for (standby, _) in self.failsafe.saved.standbys.get(group).into_iter().flatten() {
                    let promise = self.failsafe.received.get(&(group.clone(), standby.clone()));
                    if promise.is_none_or(|promise| promise.until <= self.now)
                        && !missing.contains(&&**standby)
                    {
                        missing.push(standby);
                    }
                }
            }
        }

        let reason = "no heartbeat was confirmed in time";
        if missing.is_empty() {
            reason.into()
        } else {
            format!("{reason}, and no failsafe promise came from {}", missing.join(", "))
        }
    }
}
