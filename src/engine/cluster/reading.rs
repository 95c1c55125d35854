//! Keeps the local copy of the cluster state up to date, and detects a store that has lost data.
//!
//! The whole state is read once and then followed with a watch. After a gap in the watch it is read again.
//!
//! Revisions only increase, so a store that reports a lower revision than was seen before has been emptied or
//! restored. The current term is then ended, and the store is not trusted until its revision has caught up.
//! An operator can force that with [`super::Request::Restored`], after which all nodes trust the store again.

use super::machine::Cluster;
use super::register::{Owner, Why};
use super::{Effect, Epoch, Fact, Key, Value};
use crate::time::Time;
use std::collections::BTreeMap;

/// How current the local copy of the cluster state is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Reading {
    /// No read has been requested yet.
    Not,
    /// A read was requested at `since`, when `seen` was the highest known revision.
    Asked { since: Time, seen: u64 },
    /// The state has been read and is being watched.
    Known,
    /// The store is older than data already seen. It is read again at `again`.
    Doubted { again: Time },
}

impl Reading {
    pub fn is_known(&self) -> bool {
        *self == Reading::Known
    }
}

impl Cluster {
    /// Requests a read of the whole cluster state, unless one is in progress.
    pub(super) fn ask(&mut self, effects: &mut Vec<Effect>) {
        if !matches!(self.reading, Reading::Asked { .. }) {
            self.reading = Reading::Asked { since: self.now, seen: self.seen };
            self.behind = None;
            effects.push(Effect::Read);
        }
    }

    pub(super) fn read_if_need_be(&mut self, effects: &mut Vec<Effect>) {
        let patience = self.config.timing.hold;
        match &mut self.reading {
            Reading::Not => {
                if let super::term::Life::Ending { term, .. } = self.life {
                    effects.push(Effect::End { term });
                }
                self.keep_what_was_found(effects);
                self.ask(effects);
            }
            Reading::Asked { since, .. } if *since + patience <= self.now => {
                *since = self.now;
                effects.push(Effect::Read);
            }
            Reading::Doubted { again } if *again <= self.now => self.ask(effects),
            Reading::Known if self.behind.is_some_and(|since| since + patience / 2 <= self.now) => {
                self.ask(effects)
            }
            _ => {}
        }
    }

    pub(super) fn reading_deadline(&self) -> Option<Time> {
        let patience = self.config.timing.hold;
        match &self.reading {
            Reading::Not => Some(self.now),
            Reading::Asked { since, .. } => Some(*since + patience),
            Reading::Doubted { again } => Some(*again),
            Reading::Known => self.behind.map(|since| since + patience / 2),
        }
    }

    pub(super) fn read(&mut self, revision: u64, entries: Vec<(Key, u64, Value)>, effects: &mut Vec<Effect>) {
        match self.reading {
            Reading::Asked { seen, .. } if revision < seen => return self.doubt(revision, effects),
            Reading::Asked { .. } => {}
            // This is a late response to an earlier read.
            _ if revision < self.register.revision || !self.reading.is_known() => return,
            _ => {}
        }
        let first = self.register.revision == 0;
        self.reading = Reading::Known;
        self.older = None;
        self.dirty = true;
        let now: BTreeMap<Key, (u64, Value)> =
            entries.into_iter().map(|(key, revision, value)| (key, (revision, value))).collect();
        let maintenance = self.register.maintenance().is_some();
        let before = std::mem::take(&mut self.register.entries);
        self.register.revision = revision;
        for key in before.keys().filter(|key| !now.contains_key(*key)) {
            self.notice(key, None, false, effects);
        }
        for (key, (at, value)) in &now {
            if before.get(key).is_none_or(|(before, _)| before != at) {
                self.notice(key, Some(value), false, effects);
                if let (false, Key::Owner(_), Value::Owner(owner)) = (first, key, value) {
                    self.tell_owner(key, *at, owner, effects);
                }
            }
        }
        self.register.entries = now;
        self.tell_maintenance(maintenance, effects);
        self.news(revision, effects);
    }

    pub(super) fn changed(
        &mut self,
        revision: u64,
        changes: Vec<(Key, Option<Value>)>,
        effects: &mut Vec<Effect>,
    ) {
        if !self.reading.is_known() || revision <= self.register.revision {
            return;
        }
        let maintenance = self.register.maintenance().is_some();
        self.register.revision = revision;
        for (key, value) in changes {
            self.notice(&key, value.as_ref(), true, effects);
            if let Some(Value::Owner(owner)) = &value {
                self.tell_owner(&key, revision, owner, effects);
            }
            match value {
                Some(value) => drop(self.register.entries.insert(key, (revision, value))),
                None => drop(self.register.entries.remove(&key)),
            }
        }
        self.tell_maintenance(maintenance, effects);
        self.news(revision, effects);
    }

    fn tell_maintenance(&mut self, before: bool, effects: &mut Vec<Effect>) {
        let on = self.register.maintenance().is_some();
        let paused = self.pause.clone();
        self.look_at_the_pause();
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
    fn news(&mut self, revision: u64, effects: &mut Vec<Effect>) {
        self.know(revision);
        if self.register.revision >= self.seen {
            self.behind = None;
        }
        self.dirty |= self.deciding.waits_for_news() || self.reporting.waits_for_news();
        if self.dirty {
            self.look_at_the_epoch(effects);
            self.look_at_the_owners(effects);
        }
    }

    /// Records that the store has reached `revision`, and notes whether the watch is behind.
    pub(super) fn know(&mut self, revision: u64) {
        self.seen = self.seen.max(revision);
        if self.register.revision < self.seen {
            self.behind.get_or_insert(self.now);
        }
    }

    pub(super) fn lost(&mut self, effects: &mut Vec<Effect>) {
        if self.reading.is_known() {
            self.ask(effects);
        }
    }

    /// Handles a store that is older than data already seen, by ending the term and discarding the local
    /// copy.
    pub(super) fn doubt(&mut self, revision: u64, effects: &mut Vec<Effect>) {
        let first = self.older.replace(revision).is_none();
        if first {
            effects.push(Effect::Fact(Fact::StoreOlder { revision, seen: self.seen }));
        }
        let older = "etcd has older data than this node has already seen";
        self.removing.clear();
        let lost = std::mem::take(&mut self.unseen).into_iter();
        effects.extend(lost.map(|(_, id)| Effect::Reply { id, result: Err(older.into()) }));
        self.end_term(older.into(), effects);
        if first {
            self.rest();
        }
        let at_work = self.sights.iter().filter_map(|(node, seen)| {
            let member = self.register.member(node).filter(|member| member.fenced.is_none())?;
            Some(seen.at + member.timing.wait)
        });
        self.others = at_work.fold(self.others, Time::max);
        self.register = super::Register::default();
        self.sights.clear();
        self.behind = None;
        self.reading = Reading::Doubted { again: self.now + self.config.timing.hold };
    }

    /// Reads an outdated store again at once, because an operator may just have confirmed it.
    pub(super) fn look_again(&mut self) {
        if let Reading::Doubted { again } = &mut self.reading {
            *again = self.now;
        }
    }

    /// Handles the change of one key. `live` is true if the watch has just delivered it, and false if a full
    /// read found it.
    fn notice(&mut self, key: &Key, value: Option<&Value>, live: bool, effects: &mut Vec<Effect>) {
        match key {
            Key::Epoch(node) | Key::Beat(node) if *node == self.config.me => {
                // During its own term, these writes come from this node itself.
                if self.standing().is_none() {
                    self.named = self.now;
                }
                let own = self
                    .register
                    .member(node)
                    .is_none_or(|own| own.fenced.is_some() || own.term <= self.mine);
                if live && !own && matches!(key, Key::Beat(_)) && !std::mem::replace(&mut self.taken, true) {
                    effects.push(Effect::Fact(Fact::NameTaken));
                }
            }
            // The deletion of a heartbeat key is not a sign of life.
            Key::Beat(node) if *node != self.config.me && value.is_some() => {
                self.beat_seen(node, false, live, effects)
            }
            Key::Epoch(node) if *node != self.config.me => match value {
                Some(Value::Epoch(member)) if member.fenced.is_none() => {
                    self.beat_seen(node, true, live, effects)
                }
                _ => self.term_seen_to_end(node),
            },
            Key::Owner(group) => {
                if let (Some(i), Some(Value::Owner(owner))) = (self.index(group), value)
                    && matches!(owner.why, Why::Failback | Why::Rollback(_))
                {
                    self.parts[i].flapped = Some(self.now);
                }
            }
            _ => {}
        }
        self.dirty |= !matches!(key, Key::Beat(_));
    }

    /// Reports a new owner if this node made the decision or is the new owner.
    fn tell_owner(&self, key: &Key, revision: u64, owner: &Owner, effects: &mut Vec<Effect>) {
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
