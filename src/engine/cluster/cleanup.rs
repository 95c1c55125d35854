//! Handles a group whose `after_stop` hook has failed. It may still hold a disk that no other node must mount.
//!
//! After a planned move, the group starts here again. If it has to leave and uses fencing, this node ends its
//! term instead of handing the group over, so that the next node fences it like a lost one. While there is no
//! next node, this one remains the owner and retries. Without fencing, nothing protects the group from a lost
//! node either, and it is handed over. A group that was stopped can start only on this node, until an
//! operator forgives the failure.
//!
//! The failure counts until the group is up again or has been on another node, because the next start may
//! fail on what was left.

use super::groups::{GroupState, Handover};
use super::machine::Cluster;
use super::place::Obstacle;
use super::register::{Owner, Why};
use super::{Condition, Effect, Fencing, Key, Name, Transaction, Value, Write};
use crate::interface::released::{join_failed_cleanup, split_failed_cleanup};

impl Cluster {
    /// Returns the owner record of a stopped group whose cleanup has failed, with the two parts of its reason.
    fn unclean_stop(&self, group: &Name) -> Option<(&Owner, (&str, &str))> {
        let (_, owner) = self.register.owner(group)?;
        let Why::Stopped(reason) = &owner.why else { return None };

        Some((owner, split_failed_cleanup(reason)?))
    }

    /// Returns the only node on which a stopped group may start, if its cleanup has failed there. Fails if that
    /// node cannot run it.
    pub(super) fn required_node(&self, i: usize) -> Result<Option<Name>, String> {
        let group = &self.config.groups[i];
        let Some((Owner { from: Some(node), .. }, (_, failure))) = self.unclean_stop(&group.name) else {
            return Ok(None);
        };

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

    /// Extends a transaction so that it forgets a failed cleanup of a stopped group on `node`, or on any node.
    pub(super) fn forgive_cleanup(&self, group: &Name, node: Option<&Name>, transaction: &mut Transaction) {
        if let Some((owner, (stop, _))) = self.unclean_stop(group)
            && node.is_none_or(|node| owner.from.as_ref() == Some(node))
        {
            let key = Key::Owner(group.clone());
            let clean = Owner { why: Why::Stopped(stop.to_owned()), ..owner.clone() };
            transaction.conditions.push(Condition::At(key.clone(), self.register.revision_of(&key)));
            transaction.writes.push(Write::Put(key, Value::Owner(clean)));
        }
    }

    /// Notes that a cleanup has failed. Call it before [`super::Event::Down`].
    #[doc(hidden)]
    pub fn note_failed_cleanup(&mut self, group: &Name, why: String) {
        if let Some(i) = self.group_index(group) {
            self.local_groups[i].failed_cleanup = Some(why);
        }
    }

    /// Returns the handover of a group that is down, which depends on whether it has cleaned up.
    pub(super) fn handover_after_cleanup(&mut self, i: usize, then: Handover) -> Handover {
        let Some(failure) = self.local_groups[i].failed_cleanup.clone() else { return then };

        match then.why {
            Why::Moved(_) | Why::Drained(_) | Why::Failback | Why::Follows(_) => {
                let drain = self.register.revision_of(&Key::Drained(self.config.me.clone()));
                self.local_groups[i].failed_drain = (drain > 0).then_some(drain);
                Handover { stays: true, ..Handover::because(Why::Rollback(failure)) }
            }
            Why::GaveUp(why) => Handover { why: Why::GaveUp(format!("{why}, and then {failure}")), ..then },
            _ => then,
        }
    }

    /// Returns the reason of an operator's stop, with a cleanup that has failed in it.
    pub(super) fn stop_with_cleanup(&self, i: usize, why: Why) -> Why {
        match (why, &self.local_groups[i].failed_cleanup) {
            (Why::Stopped(how), Some(failure)) if self.owned_epoch(i).is_some() => {
                Why::Stopped(join_failed_cleanup(&how, failure))
            }
            (why, _) => why,
        }
    }

    /// Returns whether a group that is down may run on another node only after this one has been fenced.
    pub(super) fn needs_fencing(&self, i: usize) -> bool {
        let (group, local) = (&self.config.groups[i], &self.local_groups[i]);
        let GroupState::Released { epoch, then } = &local.here else { return false };
        let stays = then.stays && self.leaving.is_none();
        let is_stopped = matches!(then.why, Why::Stopped(_)) || self.requested_stop(&group.name).is_some();

        local.failed_cleanup.is_some()
            && group.fencing != Fencing::None
            && !stays
            && !is_stopped
            && self.owned_epoch(i) == Some(*epoch)
    }

    /// Ends the term if a group needs this node to be fenced. In a shutdown, the other groups stop first.
    pub(super) fn submit_to_fencing(&mut self, effects: &mut Vec<Effect>) {
        for i in 0..self.local_groups.len() {
            if !self.needs_fencing(i) || !self.may_decide() {
                self.local_groups[i].retries_at = None;
                continue;
            }

            let mut groups = self.config.groups.iter().zip(&self.local_groups);
            let is_due = match self.leaving {
                Some(_) => groups.all(|(group, local)| local.held(&group.name).is_none()),
                None if self.register.maintenance().is_some() => false,
                None if self.alternative_node(i, &self.placement()).is_some() => true,
                None => {
                    self.retry_here(i);
                    false
                }
            };
            if is_due {
                let failure = self.local_groups[i].failed_cleanup.as_deref().unwrap_or_default();
                self.end_term(
                    format!("a cleanup has failed, so this node must be fenced: {failure}"),
                    effects,
                );
                return self.delay_rejoin();
            }
        }
    }

    /// Has a group that no other node can take start here again after `wait`. Ending the term would only stop
    /// this node's other groups, and a node that came later would not fence this one for a group without an owner.
    fn retry_here(&mut self, i: usize) {
        let at = *self.local_groups[i].retries_at.get_or_insert(self.now + self.config.timing.wait);
        if at > self.now {
            return self.wake_at(at);
        }

        if let GroupState::Released { epoch, then } = self.local_groups[i].here.clone() {
            let then = Handover { stays: true, ..Handover::because(then.why) };
            self.local_groups[i].set_state(GroupState::Released { epoch, then });
            self.local_groups[i].retries_at = None;
        }
    }
}
