//! Keeps a group assigned to this node while it may still hold a disk that no other node must
//! mount: after a failed [cleanup](super::cleanup), or with a process that cannot be killed.
//!
//! After a planned move or a rejoin, the group starts here again. If it has to leave and uses
//! fencing, this node ends its term, so that the next node fences it like a lost one. Otherwise it
//! is retried here, which also repeats its hooks. Without fencing, nothing protects a group from a
//! lost node, so it is handed over when this node shuts down.
//!
//! With [`Fencing::Manual`], no fence would follow the end of the term, so the group is retried
//! here. A node that shuts down ends its term all the same, and the takeover waits for an operator.

use super::groups::{GroupState, Handover};
use super::machine::Cluster;
use super::place::{PlacementOptions, PlacementResult};
use super::register::Why;
use super::{Effect, Fencing, Name};
use crate::interface::time::Time;
use std::time::Duration;

/// How long a killed process of a running group may take to exit. Freeing much memory takes
/// seconds.
const EXIT_TIME: Duration = Duration::from_secs(10);
/// A process has exited if it has not been reported for this long.
const REPORT_GAP: Duration = Duration::from_secs(4);

impl Cluster {
    /// Notes that a killed process of a group has still not exited. Call it about once a second.
    pub fn note_unkillable_process(&mut self, group: &Name, now: Time) {
        let Some(i) = self.group_index(group) else { return };
        let reports = &mut self.local_groups[i].unkillable;

        *reports = match *reports {
            Some((first, last)) if now < last + REPORT_GAP => Some((first, now)),
            _ => Some((now, now)),
        };
        self.dirty = true;
    }

    /// Returns whether a group that is down must not be assigned yet.
    pub(super) fn is_contained(&self, i: usize) -> bool {
        let group = &self.config.groups[i];
        let local = &self.local_groups[i];
        let GroupState::Released { epoch, then } = &local.state else { return false };
        if local.cleanup.is_done() || self.owned_epoch(i) != Some(*epoch) {
            return false;
        }

        let is_stopped =
            matches!(then.why, Why::Stopped(_)) || self.requested_stop(&group.name).is_some();
        let may_be_assigned = match self.leaving {
            Some(_) => group.fencing == Fencing::None,
            None => then.stays && group.nodes.contains(&self.config.me) && !self.violates_apart(i),
        };
        local.cleanup.is_pending || !(is_stopped || may_be_assigned)
    }

    /// Restarts the groups that cannot leave, or ends the term so that this node is fenced.
    pub(super) fn contain_groups(&mut self, effects: &mut Vec<Effect>) {
        if !self.may_decide() {
            return;
        }

        for i in 0..self.local_groups.len() {
            if let Some(why) =
                self.contain_failed_cleanup(i).or_else(|| self.contain_unkillable_process(i))
            {
                return self.end_term_for_fencing(why, effects);
            }
        }
    }

    /// Returns whether ending the term would let another node run a group. In a shutdown, the other
    /// groups stop first.
    fn is_fencing_due(&self, i: usize) -> bool {
        let fencing = self.config.groups[i].fencing;
        if fencing == Fencing::None {
            return false;
        }
        if self.leaving.is_some() {
            let mut groups = self.config.groups.iter().zip(&self.local_groups);
            groups.all(|(group, local)| local.held(&group.name).is_none())
        } else {
            fencing.has_agents() && self.register.maintenance().is_none() && self.has_successor(i)
        }
    }

    /// Returns whether another node could start a group after a takeover. As in any takeover, that
    /// node need not have the data.
    fn has_successor(&self, i: usize) -> bool {
        let wanted = PlacementOptions {
            except: Some(&self.config.me),
            is_planned: true,
            may_start_empty: true,
            ..PlacementOptions::default()
        };
        matches!(self.placement().place(&self.config.groups[i], wanted), PlacementResult::On(_))
    }

    /// Returns why this node must be fenced, if it must.
    fn contain_unkillable_process(&self, i: usize) -> Option<String> {
        let (first, last) = self.local_groups[i].unkillable?;
        let is_stuck = first + EXIT_TIME <= last && self.now < last + REPORT_GAP;

        if is_stuck && self.owned_epoch(i).is_some() && self.is_fencing_due(i) {
            Some(format!(
                "a process of {} was killed but has not exited",
                self.config.groups[i].name
            ))
        } else {
            None
        }
    }

    /// Returns why this node must be fenced, if it must.
    fn contain_failed_cleanup(&mut self, i: usize) -> Option<String> {
        let retries_at = self.local_groups[i].retries_at.take();
        let failure = self.local_groups[i].cleanup.failure()?.clone();
        if self.local_groups[i].cleanup.is_pending {
            return None;
        }

        let group = &self.config.groups[i].name;
        let is_suspended = self.register.maintenance().is_some()
            && self.leaving.is_none()
            && self.requested_stop(group).is_none();
        let why = match &self.local_groups[i].state {
            GroupState::Released { then, .. } => then.why.clone(),
            _ if is_suspended
                || !self.is_stale_assignment(i)
                || !self.may_claim(group, &mut Vec::new()) =>
            {
                return None;
            }
            _ => Why::Rejoined,
        };
        if why.is_planned() {
            self.restart_here(i, Why::Rollback(failure.clone()));
        } else if why == Why::Rejoined {
            self.restart_here(i, Why::Rejoined);
        }

        if !self.is_contained(i) || is_suspended {
            return None;
        }
        if self.is_fencing_due(i) {
            return Some(format!("a cleanup has failed, so this node must be fenced: {failure}"));
        }

        let at = retries_at.unwrap_or(self.now + self.config.timing.wait);
        let is_restarting =
            matches!(&self.local_groups[i].state, GroupState::Released { then, .. } if then.stays);
        if at > self.now {
            self.local_groups[i].retries_at = Some(at);
            self.wake_at(at);
        } else if !is_restarting {
            let why = match why {
                Why::GaveUp(why) => Why::GaveUp(format!("{why}, and then {failure}")),
                why => why,
            };
            self.restart_here(i, why);
        }
        None
    }

    fn restart_here(&mut self, i: usize, why: Why) {
        if let Some(epoch) = self.local_groups[i].epoch().or(self.owned_epoch(i)) {
            let then = Handover { stays: true, ..Handover::because(why) };
            self.local_groups[i].set_state(GroupState::Released { epoch, then });
        }
    }
}
