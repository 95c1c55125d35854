//! What a node does and knows by itself while the store is away.
//!
//! An operator's stop cannot be stored then. The owner notes it, and so does each standby that
//! hears of it in a failsafe question. Whichever of them next assigns the group stores the stop
//! instead.
//!
//! The owner also *retains* a stopped failsafe group: it keeps asking for promises as if the group
//! were running, and sends no release before the store has confirmed a later heartbeat. No other
//! node can have run a retained group, so an operator can start it again under the same epoch.
//!
//! In the daemon, `cluster/stops.rs` stores the stops, and `control/cluster/outage.rs` has the
//! refusals and previews.

use super::failsafe::Message;
use super::groups::{GroupState, Handover};
use super::machine::Cluster;
use super::register::{Owner, Phase, State, Why};
use super::{Effect, Epoch, Fact, HeartbeatStatus, Key, Name, Value, View};
use crate::interface::time::Time;
use std::collections::BTreeMap;

/// The knowledge of this node that is not in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Outage {
    /// The groups that an operator has stopped, each with the epoch that the stop has ended.
    stops: BTreeMap<Name, Epoch>,
    /// The retained groups, each with the time of its stop.
    retained: BTreeMap<Name, Time>,
    /// The latest failsafe question about each group, and until when it describes the group.
    questions: BTreeMap<Name, (Message, Time)>,
}

pub(super) fn stopped_by_an_operator() -> Why {
    Why::stopped("stopped by an operator")
}

impl Cluster {
    /// Returns the stops that are not in the store yet. The embedder keeps them across a reboot.
    pub fn unstored_stops(&self) -> &BTreeMap<Name, Epoch> {
        &self.outage.stops
    }

    /// Adds the [`Cluster::unstored_stops`] of an earlier daemon, before the first
    /// [`Cluster::handle`].
    pub fn resume_stops(&mut self, stops: BTreeMap<Name, Epoch>) {
        for (group, epoch) in stops {
            if self.local_group(&group).is_some_and(|local| local.state == GroupState::Absent) {
                self.outage.stops.insert(group, epoch);
            }
        }
    }

    /// Returns whether a stopped group can be started on this node without the store.
    pub fn is_retained(&self, group: &Name) -> bool {
        self.outage.retained.contains_key(group)
    }

    /// Returns whether an operator has stopped a group that this node still owns in `epoch`.
    pub(super) fn was_stopped(&self, group: &Name, epoch: Epoch) -> bool {
        self.is_retained(group) || self.outage.stops.get(group) == Some(&epoch)
    }

    pub(super) fn retained_groups(&self) -> BTreeMap<Name, Epoch> {
        let groups = self.outage.retained.keys();
        groups
            .filter_map(|group| Some((group.clone(), self.local_group(group)?.epoch()?)))
            .collect()
    }

    pub(super) fn resume_retained_groups(&mut self, groups: BTreeMap<Name, Epoch>) {
        for (group, epoch) in groups {
            let Some(i) = self.group_index(&group) else { continue };
            let then = Handover::because(stopped_by_an_operator());
            self.local_groups[i].set_state(GroupState::Released { epoch, then });
            self.note_stop(&group, epoch);
        }
    }

    /// Notes that an operator has stopped a group on this node.
    pub(super) fn note_stop(&mut self, group: &Name, epoch: Epoch) {
        self.outage.stops.insert(group.clone(), epoch);
        if !self.has_standbys(group) || self.leaving.is_some() {
            return;
        }

        let now = self.now;
        let Some(active) = self.active_term_mut() else { return };
        active.next_beat = now;
        self.outage.retained.insert(group.clone(), now);
        self.notify_standbys();
    }

    pub(super) fn noted_stop(&self, group: &Name) -> Option<Why> {
        let (epoch, _) = self.register.owner(group)?;
        (self.outage.stops.get(group) == Some(&epoch)).then(stopped_by_an_operator)
    }

    /// Forgets the stops of groups that have been assigned since.
    pub(super) fn forget_stored_stops(&mut self) {
        let register = &self.register;
        self.outage.stops.retain(|group, stopped| {
            register.revision < stopped.0
                || register.owner(group).is_some_and(|(epoch, _)| epoch == *stopped)
        });
    }

    /// Gives up the groups that were stopped up to `time`, so that their release can be stored.
    pub(super) fn release_retained_groups(&mut self, time: Time) {
        let before = self.outage.retained.len();
        self.outage.retained.retain(|_, stopped| *stopped > time);
        self.dirty |= self.outage.retained.len() < before;
    }

    /// Starts a group again if it is retained, and returns whether it was.
    pub(super) fn start_retained_group(&mut self, group: &Name, effects: &mut Vec<Effect>) -> bool {
        let Some(term) = self.active_term().map(|active| active.term) else { return false };
        let Some(i) = self.group_index(group) else { return false };
        let GroupState::Released { epoch, .. } = self.local_groups[i].state else { return false };
        if self.leaving.is_some() || self.outage.retained.remove(group).is_none() {
            return false;
        }

        self.outage.stops.remove(group);
        self.local_groups[i].set_state(GroupState::Starting { epoch, since: self.now });
        self.notify_standbys();
        self.dirty = true;

        effects.push(Effect::Fact(Fact::Starting { group: group.clone(), epoch }));
        effects.push(Effect::Start { group: group.clone(), epoch, term });
        true
    }

    /// Returns the phase of a group that runs or is retained on this node.
    pub(super) fn local_phase(&self, group: &Name) -> Option<Phase> {
        match self.local_group(group)?.state {
            GroupState::Absent => None,
            GroupState::Starting { .. } => Some(Phase::Starting),
            GroupState::Active { .. } => Some(Phase::Active),
            GroupState::Stopping { .. } => Some(Phase::Stopping),
            GroupState::Released { .. } => self.is_retained(group).then_some(Phase::Stopped),
        }
    }

    /// Learns from an owner's question, unless it is replayed or its epoch is over.
    pub(super) fn note_question(&mut self, question: &Message) {
        let Message { group, epoch, sent, .. } = question;
        let last = self.outage.questions.get(group);
        let is_replayed = last.is_some_and(|(last, _)| (last.epoch, last.sent) >= (*epoch, *sent));
        if is_replayed || self.register.owner(group).is_some_and(|(known, _)| known > *epoch) {
            return;
        }

        if question.phase == Some(Phase::Stopped) {
            self.outage.stops.insert(group.clone(), *epoch);
        } else {
            self.outage.stops.remove(group);
        }

        // An owner that has the store tests the connection once in `hold`.
        let lasts =
            if question.hold.is_zero() { self.config.timing.wait * 2 } else { question.hold };
        self.outage.questions.insert(group.clone(), (question.clone(), self.now + lasts));
    }

    /// Returns whether the latest question of a group's owner has only tested the connection.
    pub(super) fn owner_has_store(&self, group: &Name) -> bool {
        self.outage.questions.get(group).is_some_and(|(question, _)| question.hold.is_zero())
    }

    /// Returns whether this node's copy of the cluster state may be out of date, because no recent
    /// heartbeat of its own was confirmed.
    pub fn is_cut_off(&self) -> bool {
        let hold = self.config.timing.hold;
        self.is_lease_promised()
            || self.active_term().is_none_or(|active| !active.is_heard(self.now, hold))
    }

    /// Returns [`Cluster::view`] with what this node knows better than its copy of the cluster
    /// state. It is only for reports. An assignment that the copy lacks has no reason, author
    /// or time.
    pub fn informed_view(&self) -> View {
        let mut view = self.view();
        let is_cut_off = self.is_cut_off();

        for (group, local) in self.config.groups.iter().zip(&self.local_groups) {
            let name = &group.name;
            if let Some((epoch, phase)) = local.epoch().zip(self.local_phase(name)) {
                // The store still calls a retained group active, also when it is starting again.
                if is_cut_off || phase != Phase::Active && self.has_standbys(name) {
                    view.correct(name, Some(&self.config.me), epoch, phase);
                }
            } else if let Some(question) = self.informative_question(name, is_cut_off) {
                view.correct(
                    name,
                    Some(&question.owner),
                    question.epoch,
                    question.phase.unwrap_or(Phase::Active),
                );
                view.mark_alive(&question.owner);
            } else if let Some(epoch) = self.outage.stops.get(name)
                && is_cut_off
            {
                view.correct(name, None, *epoch, Phase::Stopped);
            } else if let Some(epoch) = local.epoch()
                && is_cut_off
            {
                // The group is down, but its handover is not complete.
                view.correct(name, Some(&self.config.me), epoch, Phase::Stopping);
            }
        }

        if is_cut_off {
            for node in self.promising_nodes() {
                view.mark_alive(node);
            }
        }
        view
    }

    /// Returns the owner's latest question, if it may say more than this node's copy of the store.
    /// That is so while either of the two nodes cannot reach the store.
    fn informative_question(&self, group: &Name, is_cut_off: bool) -> Option<&Message> {
        let (question, valid_until) = self.outage.questions.get(group)?;
        if *valid_until <= self.now {
            return None;
        }

        // A `hold` of zero only tests the connection, so the owner still has the store.
        let is_owner_silent = self.is_overdue(&question.owner) && !question.hold.is_zero();
        if is_cut_off || is_owner_silent { Some(question) } else { None }
    }
}

impl View {
    fn correct(&mut self, group: &Name, node: Option<&Name>, epoch: Epoch, phase: Phase) {
        let known = self.register.owner(group).map(|(known, _)| known);
        if known > Some(epoch) {
            return;
        }

        if known < Some(epoch) || node.is_none() {
            let why = if node.is_some() { Why::First } else { stopped_by_an_operator() };
            let owner =
                Owner { node: node.cloned(), from: None, why, by: Name::default(), since: 0 };
            self.register.entries.insert(Key::Owner(group.clone()), (epoch.0, Value::Owner(owner)));
        }

        if self
            .register
            .state(group)
            .is_none_or(|state| state.epoch != epoch || state.phase != phase)
        {
            let state = State { epoch, phase, start_took: None, stop_took: None, since: 0 };
            self.register.entries.insert(Key::State(group.clone()), (epoch.0, Value::State(state)));
        }
    }

    fn mark_alive(&mut self, node: &Name) {
        let status = HeartbeatStatus::Fresh { at: self.now };
        match self.seen.binary_search_by(|(name, _)| name.cmp(node)) {
            Ok(at) => self.seen[at].1 = status,
            Err(at) => self.seen.insert(at, (node.clone(), status)),
        }
    }
}
