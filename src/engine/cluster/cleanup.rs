//! Handles a group whose `after_stop` hook has failed. It may still hold a disk that no other node must mount.
//!
//! After a planned move, the group starts here again. If it has to leave and uses fencing, this node ends its
//! term instead of handing the group over, so that the next node fences it like a lost one. Without fencing,
//! nothing protects the group from a lost node either, and it is handed over. A group that was stopped
//! prefers this node at its next start.
//!
//! The failure counts until the group is up again or has been on another node, because the next start may
//! fail on what was left.

use super::groups::{GroupState, Handover};
use super::machine::Cluster;
use super::register::Why;
use super::{Effect, Fencing, Key, Name};

/// The start of the name of an entry in [`super::register::Member::versions`].
const ENTRY: &str = "unclean/";

impl Cluster {
    /// Returns the entries that name the groups whose cleanup has failed on this node.
    pub(super) fn cleanup_entries(&self) -> Vec<(Name, Name)> {
        let groups = self.config.groups.iter().zip(&self.local_groups);
        let unclean = groups.filter(|(_, on)| on.failed_cleanup.is_some() && on.here == GroupState::Absent);
        unclean.map(|(group, _)| (format!("{ENTRY}{}", group.name).into(), Name::default())).collect()
    }

    /// Returns the previous node of a group without an owner, if its cleanup has failed there.
    pub(super) fn unclean_node(&self, group: &Name) -> Option<&Name> {
        let (_, owner) = self.register.owner(group).filter(|(_, owner)| owner.node.is_none())?;
        let node = owner.from.as_ref()?;
        let mut entries = self.register.member(node)?.versions.iter();

        entries.any(|(name, _)| name.strip_prefix(ENTRY) == Some(&**group)).then_some(node)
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
                Why::Stopped(format!("{how}, but its cleanup on {} failed: {failure}", self.config.me))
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
            && self.alternative_node(i, &self.placement()).is_some()
    }

    /// Ends the term if a group needs this node to be fenced. In a shutdown, the other groups stop first.
    pub(super) fn submit_to_fencing(&mut self, effects: &mut Vec<Effect>) {
        let Some(i) = (0..self.local_groups.len()).find(|&i| self.needs_fencing(i)) else { return };
        let is_due = match self.leaving {
            Some(_) => {
                self.config.groups.iter().zip(&self.local_groups).all(|(it, on)| on.held(&it.name).is_none())
            }
            None => self.register.maintenance().is_none(),
        };

        if is_due && self.may_decide() {
            let failure = self.local_groups[i].failed_cleanup.as_deref().unwrap_or_default();
            self.end_term(format!("a cleanup has failed, so this node must be fenced: {failure}"), effects);
            self.delay_rejoin();
        }
    }
}
