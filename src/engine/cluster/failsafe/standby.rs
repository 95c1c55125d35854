//! The standby's side of failsafe mode: gives promises, and delays whatever would break them.

use super::{Message, Promise};
use crate::cluster::fencing::FenceState;
use crate::cluster::machine::Cluster;
use crate::cluster::{Key, Name, Published};
use crate::interface::time::Time;

impl Cluster {
    pub(super) fn handle_question(&mut self, question: Message) {
        if question.standby != self.config.me || question.owner == self.config.me {
            return;
        }
        self.failsafe.contacts.insert(question.owner.clone(), self.now);
        self.note_question(&question);
        if !question.hold.is_zero() {
            let key = (question.group.clone(), question.owner.clone());
            let epoch = question.epoch;
            let sent = question.sent;
            let last = self.failsafe.given.get(&key);
            // A replayed question must not renew the promise, or it could block the takeover from a
            // dead owner.
            if last.is_some_and(|last| last.epoch == epoch && last.sent >= sent)
                || !self.may_promise(&question)
            {
                return;
            }
            let until = last.map_or(self.now, |last| last.until).max(self.now + question.wait);
            self.failsafe.given.insert(key, Promise { epoch, sent, until });
            // A store that has not reached this token has lost data, which a new daemon could not
            // know otherwise.
            self.observe_revision(epoch.0);
        }
        let promise =
            Message { is_promise: true, is_leaving: self.announces_departure(), ..question };
        self.failsafe.outbox.push((promise.address.clone(), promise));
    }

    /// Returns whether the owner of a group is running it on the promises of this node.
    pub(in crate::cluster) fn is_asked_for_promises(&self, group: &Name) -> bool {
        let silence = self.config.timing.hold / 2;
        let is_asking =
            |owner| self.failsafe.contacts.get(owner).is_some_and(|at| self.now < *at + silence);
        let mut given = self.failsafe.given.iter();

        given.any(|((of, owner), promise)| {
            of == group && promise.until > self.now && is_asking(owner)
        }) && !self.owner_has_store(group)
    }

    fn may_promise(&self, question: &Message) -> bool {
        let Message { owner, group, epoch, term, .. } = question;
        let is_still_owner = self.register.owner(group).is_some_and(|(at, _)| at == *epoch)
            && self
                .register
                .member(owner)
                .is_some_and(|member| member.fenced.is_none() && member.term == *term)
            && !self.register.is_off(owner);
        // A takeover can succeed for as long as the keys that it requires are unchanged.
        let is_claimed = self.failsafe.claims.get(owner) == Some(&self.liveness_revisions(owner));
        let is_fenced = self
            .fences
            .get(owner)
            .is_some_and(|fence| matches!(fence.state, FenceState::Running { .. }));
        (is_still_owner || self.register.revision < epoch.0)
            && !is_claimed
            && !is_fenced
            && self.outdated_revision.is_none()
            && self.running_groups().all(|(running, _)| running != group)
    }

    fn liveness_revisions(&self, node: &Name) -> [u64; 2] {
        [Key::Epoch, Key::Beat].map(|key| self.register.revision_of(&key(node.clone())))
    }

    /// Records that this node is sending a transaction that ends the term of `node`.
    pub(in crate::cluster) fn record_claim(&mut self, node: Name) {
        if self.failsafe.config.address.is_some() {
            let revisions = self.liveness_revisions(&node);
            self.failsafe.claims.insert(node, revisions);
        }
    }

    /// Returns when the last promise runs out among those that `select` accepts by group and owner.
    pub(in crate::cluster) fn promises_end(&self, select: impl Fn(&Name, &Name) -> bool) -> Time {
        let given = self.failsafe.given.iter().filter(|((group, owner), _)| select(group, owner));
        given.map(|(_, promise)| promise.until).max().unwrap_or_default()
    }

    /// Returns from when this node may take a group without its owner's consent, or `None` if it
    /// never may.
    pub(in crate::cluster) fn claim_time(&self, group: &Name) -> Option<Time> {
        let me = &self.config.me;
        let assignment = self.register.owner(group).map(|(_, owner)| owner);
        let owner = assignment.and_then(|owner| owner.node.as_ref()).filter(|node| *node != me);
        let last_owner = owner.or(assignment.and_then(|owner| owner.from.as_ref()));
        // A node that has left cleanly runs nothing.
        let member = last_owner.and_then(|node| {
            self.register.member(node).filter(|one| one.fenced.as_ref() != Some(node))
        });
        let list =
            member.and_then(|member| Published::among(&member.versions).failsafe_nodes(group));
        if let (Some(owner), Some(list)) = (owner, &list)
            && !list.contains(&&**me)
            && !self.register.is_off(owner)
        {
            return None;
        }
        let promised = self.promises_end(|of, _| of == group);
        let is_failsafe = list.is_some() || self.failsafe.config.groups.contains(group);
        let wait =
            list.and(last_owner).and_then(|node| self.register.wait_for(node)).unwrap_or_default();
        match self.failsafe.config.started {
            // An earlier daemon may have given promises until this one started.
            Some(started) if is_failsafe => {
                Some(promised.max(started + wait.max(self.config.timing.wait)))
            }
            _ => Some(promised),
        }
    }

    /// Returns whether this node may take a group now. If it may do so later, that time is added to
    /// `wake`.
    pub(in crate::cluster) fn may_claim(&self, group: &Name, wake: &mut Vec<Time>) -> bool {
        let Some(at) = self.claim_time(group) else { return false };
        if at > self.now {
            wake.push(at);
        }
        at <= self.now
    }

    /// Returns from when this node may end the term of `node` or fence it, or `None` if it never
    /// may. A node that can claim none of the groups has not been asked, so it cannot tell
    /// whether `node` runs on promises.
    pub(in crate::cluster) fn takeover_time(&self, node: &Name) -> Option<Time> {
        let promised = self.promises_end(|_, owner| owner == node);
        let published = Published::of(&self.register, node);
        let owned =
            || self.owned_groups().filter(|(_, owner)| *owner == node).map(|(group, _)| group);
        if owned().all(|group| published.failsafe_nodes(group).is_none()) {
            return Some(promised);
        }
        let known = owned().filter(|group| self.group_index(group).is_some());
        known.filter_map(|group| self.claim_time(group)).min().map(|at| at.max(promised))
    }

    /// Returns whether a group that is assigned to this node may start now. The node that assigned
    /// it may be of an earlier release, which knows nothing about this node's promises.
    pub(in crate::cluster) fn may_start(&mut self, i: usize) -> bool {
        let group = &self.config.groups[i].name;
        let is_checked = self.register.owner(group).is_some_and(|(_, owner)| {
            owner.by == self.config.me || owner.from.as_ref() == Some(&owner.by)
        });
        if let Some(at) = self.claim_time(group)
            && !is_checked
            && at > self.now
        {
            self.wake_at(at);
            return false;
        }
        !self.is_lease_promised()
    }
}
