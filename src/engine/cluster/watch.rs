//! Keeps the local copy of the cluster state up to date, and detects a store that has lost data.
//!
//! The whole state is read once and then followed with a watch. After a gap in the watch it is read
//! again.
//!
//! Revisions only increase, so a store that reports a lower revision than was seen before has been
//! emptied or restored. The current term is then ended, and the store is not trusted until its
//! revision has caught up. An operator can force that with [`super::Request::Restored`], after
//! which all nodes trust the store again.
//!
//! A restore can also raise the store's revision. It then shows in keys that are older than this
//! node has seen them, and the store is not trusted for as long as one of them is. The embedder
//! stores such revisions, so that a restore is also noticed after a reboot ([`Cluster::remember`]).

use super::machine::Cluster;
use super::register::{Owner, Why};
use super::{Effect, Epoch, Fact, Key, Value};
use crate::interface::time::Time;
use std::collections::BTreeMap;

/// How current the local copy of the cluster state is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum WatchState {
    /// No read has been requested yet.
    Initial,
    /// A read was requested at `since`, when `seen` was the highest known revision.
    Requested { since: Time, seen: u64 },
    /// The state has been read and is being watched.
    Known,
    /// The store is older than data already seen. It is read again at `again`.
    Outdated { again: Time },
}

impl WatchState {
    pub fn is_known(&self) -> bool {
        *self == WatchState::Known
    }
}

impl Cluster {
    /// Requests a read of the whole cluster state, unless one is in progress.
    pub(super) fn request_read(&mut self, effects: &mut Vec<Effect>) {
        if !matches!(self.watch, WatchState::Requested { .. }) {
            self.watch = WatchState::Requested { since: self.now, seen: self.seen };
            self.behind_since = None;
            effects.push(Effect::Read);
        }
    }

    pub(super) fn read_if_needed(&mut self, effects: &mut Vec<Effect>) {
        let timeout = self.config.timing.hold;
        match &mut self.watch {
            WatchState::Initial => {
                if let super::term::Membership::Ending { term, .. } = self.membership {
                    effects.push(Effect::End { term });
                }
                self.keep_resumed_groups(effects);
                self.request_read(effects);
            }
            WatchState::Requested { since, .. } if *since + timeout <= self.now => {
                *since = self.now;
                effects.push(Effect::Read);
            }
            WatchState::Outdated { again } if *again <= self.now => self.request_read(effects),
            WatchState::Known
                if self.behind_since.is_some_and(|since| since + timeout / 2 <= self.now) =>
            {
                self.request_read(effects)
            }
            _ => {}
        }
    }

    pub(super) fn watch_deadline(&self) -> Option<Time> {
        let timeout = self.config.timing.hold;
        match &self.watch {
            WatchState::Initial => Some(self.now),
            WatchState::Requested { since, .. } => Some(*since + timeout),
            WatchState::Outdated { again } => Some(*again),
            WatchState::Known => self.behind_since.map(|since| since + timeout / 2),
        }
    }

    pub(super) fn handle_read(
        &mut self,
        revision: u64,
        entries: Vec<(Key, u64, Value)>,
        effects: &mut Vec<Effect>,
    ) {
        match self.watch {
            WatchState::Requested { seen, .. } if revision < seen => {
                return self.handle_outdated_store(revision, effects);
            }
            WatchState::Requested { .. } => {}
            // This is a late response to an earlier read.
            _ if revision < self.register.revision || !self.watch.is_known() => return,
            _ => {}
        }
        if self.finds_lost_writes(revision, &entries) {
            return self.handle_outdated_store(revision, effects);
        }

        let first = self.register.revision == 0;
        self.watch = WatchState::Known;
        self.outdated_revision = None;
        self.dirty = true;

        let mut current: BTreeMap<Key, (u64, Value)> =
            entries.into_iter().map(|(key, revision, value)| (key, (revision, value))).collect();
        let maintenance = self.register.maintenance().is_some();
        let before = std::mem::take(&mut self.register.entries);
        let earlier = std::mem::replace(&mut self.register.revision, revision);
        // A partial watch may have delivered heartbeats that are newer than this read.
        let newer =
            before.iter().filter(|(key, (at, _))| matches!(key, Key::Beat(_)) && *at > revision);
        current.extend(newer.map(|(key, entry)| (key.clone(), entry.clone())));

        for key in before.keys().filter(|key| !current.contains_key(*key)) {
            self.handle_key_change(key, None, false, effects);
        }
        for (key, (at, value)) in &current {
            if before.get(key).is_none_or(|(before, _)| before != at) {
                self.handle_key_change(key, Some(value), false, effects);
                if !first
                    && let Key::Owner(_) = key
                    && let Value::Owner(owner) = value
                {
                    self.report_new_owner(key, *at, owner, effects);
                }
            }
        }

        self.register.entries = current;
        self.date_unwatched_heartbeats(earlier);
        self.report_maintenance_change(maintenance, effects);
        self.after_state_update(revision, effects);
    }

    /// Adds what this node has stored about the cluster state: a revision that the store has
    /// reached, and the revisions of some keys. The next read must not be older.
    pub fn remember(&mut self, revision: u64, keys: Vec<(u64, Key)>) {
        self.seen = self.seen.max(revision);
        // Of two revisions of a key the later entry counts, which is the one that this daemon has
        // seen.
        self.lost_writes.splice(..0, keys);
    }

    /// Returns whether a read at `revision` lacks a write that it should include.
    fn finds_lost_writes(&mut self, revision: u64, entries: &[(Key, u64, Value)]) -> bool {
        let earlier: BTreeMap<Key, u64> =
            self.lost_writes.drain(..).map(|(at, key)| (key, at)).collect();
        for (key, at, _) in entries {
            let known = earlier.get(key).copied().unwrap_or_else(|| self.register.revision_of(key));
            if *at < known && known <= revision {
                self.lost_writes.push((known, key.clone()));
            }
        }

        !self.lost_writes.is_empty()
    }

    pub(super) fn handle_changes(
        &mut self,
        revision: u64,
        changes: Vec<(Key, Option<Value>)>,
        effects: &mut Vec<Effect>,
    ) {
        if !self.watch.is_known() || revision <= self.register.revision {
            return;
        }
        if self.scope.is_some() {
            return self.handle_unordered_changes(revision, changes, effects);
        }
        let maintenance = self.register.maintenance().is_some();
        self.register.revision = revision;
        for (key, value) in changes {
            self.handle_key_change(&key, value.as_ref(), true, effects);
            if let Some(Value::Owner(owner)) = &value {
                self.report_new_owner(&key, revision, owner, effects);
            }
            match value {
                Some(value) => {
                    self.register.entries.insert(key, (revision, value));
                }
                None => {
                    self.register.entries.remove(&key);
                }
            }
        }
        self.report_maintenance_change(maintenance, effects);
        self.after_state_update(revision, effects);
    }

    fn report_maintenance_change(&mut self, before: bool, effects: &mut Vec<Effect>) {
        let on = self.register.maintenance().is_some();
        let paused = self.pause.clone();
        self.track_pause();
        match self.register.pause() {
            Some((_, pause)) if self.pause != paused => {
                let lasts = pause.lasts.as_millis() as u64;
                effects.push(Effect::Fact(Fact::Paused { lasts }));
            }
            _ if on != before => effects.push(Effect::Fact(Fact::Maintenance { on })),
            _ => {}
        }
    }

    /// Reacts to an update of the local copy that reached `revision`.
    fn after_state_update(&mut self, revision: u64, effects: &mut Vec<Effect>) {
        self.observe_revision(revision);
        if self.watched_revision() >= self.seen {
            self.behind_since = None;
        }
        self.dirty |= self.decision_slot.waits_for_watch() || self.status_slot.waits_for_watch();
        if self.dirty {
            self.verify_own_epoch_key(effects);
            self.verify_ownership(effects);
        }
    }

    /// Records that the store has reached `revision`, and notes whether the watch is behind.
    pub(super) fn observe_revision(&mut self, revision: u64) {
        self.seen = self.seen.max(revision);
        if self.watched_revision() < self.seen {
            self.behind_since.get_or_insert(self.now);
        }
    }

    pub(super) fn handle_watch_lost(&mut self, effects: &mut Vec<Effect>) {
        if self.watch.is_known() {
            self.request_read(effects);
        }
    }

    /// Handles a store that is older than data already seen, by ending the term and discarding the
    /// local copy.
    pub(super) fn handle_outdated_store(&mut self, revision: u64, effects: &mut Vec<Effect>) {
        let first = self.outdated_revision.replace(revision).is_none();
        if first {
            effects.push(Effect::Fact(Fact::StoreOlder { revision, seen: self.seen }));
        }

        let older = "etcd has older data than this node has already seen";
        self.removing.clear();
        let lost = std::mem::take(&mut self.awaiting_watch).into_iter();
        effects.extend(lost.map(|(_, id)| Effect::Reply { id, result: Err(older.into()) }));
        self.end_term(older.into(), effects);
        if first {
            self.delay_rejoin();
        }

        let at_work = self.peers.iter().filter_map(|(node, seen)| {
            let member = self.register.member(node).filter(|member| member.fenced.is_none())?;
            if self.is_watched(node) {
                return Some(seen.at + member.timing.wait);
            }
            // The node may have sent heartbeats until now, and may have announced a pause since the
            // last read.
            let pause =
                self.register.pause().map(|(_, pause)| member.timing.lasting(pause.lasts).wait);
            Some(self.now + member.timing.wait.max(pause.unwrap_or_default()))
        });
        self.others_active_until =
            at_work.fold(self.others_active_until, Time::max).max(self.promises_end(|_, _| true));

        self.register = super::Register::default();
        for local in &mut self.local_groups {
            local.cleanup.note_lost_writes();
        }
        self.peers.clear();
        self.scope = None;
        self.behind_since = None;
        self.watch = WatchState::Outdated { again: self.now + self.config.timing.hold };
    }

    /// Reads an outdated store again at once, because an operator may just have confirmed it.
    pub(super) fn recheck_outdated_store(&mut self) {
        if let WatchState::Outdated { again } = &mut self.watch {
            *again = self.now;
        }
    }

    /// Handles the change of one key. `live` is true if the watch has just delivered it, and false
    /// if a full read found it.
    pub(super) fn handle_key_change(
        &mut self,
        key: &Key,
        value: Option<&Value>,
        live: bool,
        effects: &mut Vec<Effect>,
    ) {
        match key {
            Key::Epoch(node) | Key::Beat(node) if *node == self.config.me => {
                // During its own term, these writes come from this node itself.
                if self.active_term().is_none() {
                    self.own_keys_changed_at = self.now;
                }
                let own = self
                    .register
                    .member(node)
                    .is_none_or(|own| own.fenced.is_some() || own.term <= self.last_own_term);
                if live && !own && matches!(key, Key::Beat(_)) && !self.name_conflict {
                    self.name_conflict = true;
                    effects.push(Effect::Fact(Fact::NameTaken));
                }
            }
            // The deletion of a heartbeat key is not a sign of life.
            Key::Beat(node) if *node != self.config.me && value.is_some() => {
                self.record_heartbeat(node, false, live, effects)
            }
            Key::Epoch(node) if *node != self.config.me => match value {
                Some(Value::Epoch(member)) if member.fenced.is_none() => {
                    self.record_heartbeat(node, true, live, effects)
                }
                _ => self.record_peer_term_end(node),
            },
            Key::Owner(group) => {
                if let (Some(i), Some(Value::Owner(owner))) = (self.group_index(group), value)
                    && matches!(owner.why, Why::Failback | Why::Rollback(_))
                {
                    self.local_groups[i].failback.last_seen_at = Some(self.now);
                }
            }
            _ => {}
        }

        self.dirty |= !matches!(key, Key::Beat(_));
    }

    /// Reports a new owner if this node made the decision or is the new owner.
    fn report_new_owner(&self, key: &Key, revision: u64, owner: &Owner, effects: &mut Vec<Effect>) {
        let Key::Owner(group) = key else { return };
        let me = &self.config.me;
        if owner.by != *me && owner.node.as_ref() != Some(me) {
            return;
        }
        effects.push(Effect::Fact(Fact::Given {
            group: group.clone(),
            epoch: Epoch(revision),
            from: owner.from.clone(),
            to: owner.node.clone(),
            why: owner.why.clone(),
        }));
        if let (None, Why::Broken(why)) = (&owner.node, &owner.why) {
            effects.push(Effect::Fact(Fact::Broken { group: group.clone(), why: why.clone() }));
        }
    }
}
