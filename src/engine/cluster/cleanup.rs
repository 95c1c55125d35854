//! Keeps track of `after_stop` hooks that have failed. `containment` decides what becomes of their
//! groups.
//!
//! The embedder knows the failures of its host until the hook succeeds or the host reboots. This
//! node copies each failure to the cluster state, in the same transaction as any release of the
//! group. An operator forgives it by deleting that record, and so does a node that has fenced this
//! one.
//!
//! The reason of a stopped group has the failure too, and keeps the group on that node.

use super::machine::Cluster;
use super::owners::TransactionDraft;
use super::place::{Obstacle, Presence};
use super::register::{Avoid, Owner, Stop, Why};
use super::watch::WatchState;
use super::{Fencing, Key, Name, Register, Value, Write};

/// What one group may have left on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Cleanup {
    /// Whether processes or hooks of the last run remain, as they do for a while after a lost
    /// lease.
    pub is_pending: bool,
    failure: Option<Failure>,
    /// Whether the embedder has yet to learn that the failure no longer counts.
    is_forgiven: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Failure {
    why: String,
    /// The record to store. Its time tells it from an earlier record whose deletion is in flight.
    record: Option<Avoid>,
    is_stored: bool,
    /// Whether an earlier daemon has left it. That daemon has stored it if it has released the
    /// group.
    is_inherited: bool,
    /// Whether the group has come up since the embedder last reported the failure.
    is_unconfirmed: bool,
}

impl Cleanup {
    pub fn failure(&self) -> Option<&String> {
        self.failure.as_ref().map(|failure| &failure.why)
    }

    pub fn is_done(&self) -> bool {
        !self.is_pending && self.failure.is_none()
    }

    pub fn note_group_up(&mut self) {
        if let Some(failure) = &mut self.failure {
            failure.is_unconfirmed = true;
        }
    }

    /// The embedder reports a failure before each stop, so a whole run without a report has cleaned
    /// up.
    pub fn note_group_down(&mut self) {
        self.failure.take_if(|failure| failure.is_unconfirmed);
    }

    /// A record that the store has lost was not forgiven.
    pub fn note_lost_writes(&mut self) {
        if let Some(Failure { why, .. }) = self.failure.take() {
            self.failure = Some(Failure { why, ..Failure::default() });
        }
    }
}

impl Register {
    /// Returns the nodes on which the cleanup of a group has failed, each with the failure.
    pub fn failed_cleanups(&self, group: &Name) -> Vec<(Name, &str)> {
        let entries = self.entries.range(Key::Cleanup(group.clone(), Name::default())..);
        let failures = entries.map_while(|entry| match entry {
            (Key::Cleanup(of, node), (_, Value::Avoid(record))) if of == group => {
                Some((node.clone(), record.why.as_str()))
            }
            _ => None,
        });

        failures.filter(|(node, _)| !self.is_off(node)).collect()
    }
}

impl Cluster {
    /// Sets whether processes or hooks of a group remain on this host, and which hook has failed.
    /// Call it at least before the first event, [`super::Event::Down`] and
    /// [`super::Event::Fired`].
    pub fn set_cleanup(&mut self, group: &Name, is_pending: bool, failure: Option<String>) {
        let Some(i) = self.group_index(group) else { return };
        let cleanup = &mut self.local_groups[i].cleanup;

        if cleanup.failure() != failure.as_ref() {
            let is_inherited = self.watch == WatchState::Initial;
            cleanup.failure =
                failure.map(|why| Failure { why, is_inherited, ..Failure::default() });
            self.dirty = true;
        }
        if let Some(failure) = &mut cleanup.failure {
            failure.is_unconfirmed = false;
        }
        self.dirty |= cleanup.is_pending != is_pending;
        cleanup.is_pending = is_pending;
    }

    /// Returns the groups whose failed cleanup the embedder must forget.
    pub fn take_forgiven_cleanups(&mut self) -> Vec<Name> {
        let mut forgiven = Vec::new();
        for (group, local) in self.config.groups.iter().zip(&mut self.local_groups) {
            if std::mem::take(&mut local.cleanup.is_forgiven) {
                forgiven.push(group.name.clone());
            }
        }
        forgiven
    }

    /// Ends the failures that an operator has forgiven, or for which this node was fenced.
    pub(super) fn follow_cleanup_records(&mut self) {
        if !self.may_decide() {
            return;
        }

        let me = &self.config.me;
        for (group, local) in self.config.groups.iter().zip(&mut self.local_groups) {
            let Some(failure) = &mut local.cleanup.failure else { continue };
            let own = failure
                .record
                .get_or_insert_with(|| Avoid { why: failure.why.clone(), since: self.wall });
            let stored = self.register.get(&Key::Cleanup(group.name.clone(), me.clone()));
            failure.is_stored |= matches!(stored, Some(Value::Avoid(record)) if record == own);

            let owner = self.register.owner(&group.name).map(|(_, owner)| owner);
            let departure = owner.filter(|owner| owner.node.as_ref() != Some(me));
            let was_fenced = departure.is_some_and(|owner| {
                owner.from.as_ref() == Some(me)
                    && matches!(owner.why, Why::Dead { fenced: Some(true), .. })
            });
            let was_stored = failure.is_stored || failure.is_inherited && departure.is_some();

            if was_fenced || was_stored && stored.is_none() {
                local.cleanup.failure = None;
                local.cleanup.is_forgiven = true;
            }
        }
    }

    /// Adds the writes that make this node's records match its failures.
    pub(super) fn store_cleanups(&self, draft: &mut TransactionDraft) {
        for (group, local) in self.config.groups.iter().zip(&self.local_groups) {
            let key = Key::Cleanup(group.name.clone(), self.config.me.clone());
            let revision = self.register.revision_of(&key);
            if draft.is_full() {
                return;
            }
            match &local.cleanup.failure {
                Some(Failure { record: Some(record), is_stored: false, .. }) => {
                    draft.require(key.clone(), revision);
                    draft.put(key, Value::Avoid(record.clone()));
                }
                None if revision > 0 => {
                    self.forgive_cleanup(&group.name, Some(&self.config.me), draft)
                }
                _ => {}
            }
        }
    }

    /// Adds the writes that forget the failed cleanup of a group on `node`, or on any node.
    pub(super) fn forgive_cleanup(
        &self,
        group: &Name,
        node: Option<&Name>,
        draft: &mut TransactionDraft,
    ) {
        for of in self.nodes().filter(|of| node.is_none_or(|node| node == *of)) {
            let key = Key::Cleanup(group.clone(), of.clone());
            if let Some((revision, _)) = self.register.entries.get(&key) {
                draft.require(key.clone(), *revision);
                draft.writes.push(Write::Delete(key));
            }
        }

        if let Some((owner, (stop, _))) = self.unclean_stop(group)
            && node.is_none_or(|node| owner.from.as_ref() == Some(node))
        {
            let key = Key::Owner(group.clone());
            let clean =
                Owner { why: Why::stopped(stop), by: self.config.me.clone(), ..owner.clone() };
            draft.require(key.clone(), self.register.revision_of(&key));
            draft.put(key, Value::Owner(clean));
        }
    }

    /// Returns the reason of an operator's stop, with a cleanup that has failed in it.
    pub(super) fn stop_with_cleanup(&self, i: usize, why: Why) -> Why {
        match (why, self.local_groups[i].cleanup.failure()) {
            (Why::Stopped(stop), Some(failure)) if self.owned_epoch(i).is_some() => {
                Why::Stopped(Stop { failed_cleanup: Some(failure.clone()), ..stop })
            }
            (why, _) => why,
        }
    }

    /// Returns the owner record of a stopped group whose cleanup has failed, with the two parts of
    /// its reason.
    fn unclean_stop(&self, group: &Name) -> Option<(&Owner, (&str, &str))> {
        let (_, owner) = self.register.owner(group)?;
        let Why::Stopped(stop) = &owner.why else { return None };

        Some((owner, (&stop.clause, stop.failed_cleanup.as_deref()?)))
    }

    /// Returns the only node on which a stopped group may start, if its cleanup has failed there.
    /// Fails if that node cannot run it.
    pub(super) fn required_node(&self, i: usize) -> Result<Option<Name>, String> {
        let group = &self.config.groups[i];
        let Some((Owner { from: Some(node), .. }, (_, failure))) = self.unclean_stop(&group.name)
        else {
            return Ok(None);
        };
        let is_dead = matches!(self.presence(node), Presence::Silent | Presence::Fenced);
        if self.register.is_off(node) || is_dead && group.fencing == Fencing::None {
            return Ok(None);
        }

        let obstacles = self.placement().obstacles(group, node);
        match obstacles.iter().find(|obstacle| !matches!(obstacle, Obstacle::Avoided(_))) {
            None => Ok(Some(node.clone())),
            Some(obstacle) => Err(format!(
                "its cleanup has failed on {node} ({failure}), and it cannot run there ({obstacle}); clean up on \
                 {node}, and then run `woodward cluster forgive {}`",
                group.name
            )),
        }
    }
}
