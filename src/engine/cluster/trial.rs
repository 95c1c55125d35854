//! Returns a group to its previous node if a move or a drain has left it unable to run.
//!
//! The group is on trial from its start until the embedder has a verdict on its services. If it
//! fails in that time, it goes back even to a drained node, and stays there until an operator
//! repeats the drain.

use super::groups::Handover;
use super::machine::Cluster;
use super::place::{Obstacle, Placement};
use super::register::Why;
use super::{Epoch, Key, Name};

/// The trial of a group under one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Trial {
    epoch: Epoch,
    /// Why the services have failed, if they have.
    failure: Option<String>,
}

impl Cluster {
    /// Puts a group that is starting on trial, if an operator has moved it here.
    pub fn begin_trial(&mut self, group: &Name, epoch: Epoch) {
        if let Some(i) = self.group_index(group).filter(|i| self.origin(*i).is_some()) {
            self.local_groups[i].trial = Some(Trial { epoch, failure: None });
        }
    }

    /// Ends a trial. A group whose services have failed goes back if its previous node can take it.
    pub fn end_trial(&mut self, group: &Name, epoch: Epoch, result: Result<(), String>) {
        let Some(i) = self.group_index(group).filter(|i| self.is_on_trial(*i)) else { return };
        if self.local_groups[i].epoch() == Some(epoch) {
            self.local_groups[i].trial =
                result.err().map(|why| Trial { epoch, failure: Some(why) });
            self.dirty = true;
        }
    }

    pub(super) fn is_on_trial(&self, i: usize) -> bool {
        let local = &self.local_groups[i];
        local.trial.as_ref().is_some_and(|trial| local.epoch() == Some(trial.epoch))
    }

    /// Returns the node from which an operator has moved a group here.
    fn origin(&self, i: usize) -> Option<&Name> {
        let (_, owner) = self.register.owner(&self.config.groups[i].name)?;
        let is_planned = matches!(owner.why, Why::Moved(_) | Why::Drained(_));

        owner.from.as_ref().filter(|from| is_planned && **from != self.config.me)
    }

    /// Returns that node if it can take the group back.
    pub(super) fn way_back(&self, i: usize, placement: &Placement) -> Option<&Name> {
        self.origin(i).filter(|from| {
            let obstacles = placement.obstacles(&self.config.groups[i], from);
            obstacles.iter().all(|obstacle| matches!(obstacle, Obstacle::Drained(_)))
        })
    }

    /// Returns the handover of a running group that has failed its trial.
    pub(super) fn leave_after_trial(&mut self, i: usize) -> Option<Handover> {
        let why = self.local_groups[i].trial.as_ref()?.failure.clone()?;
        let goes_back = self.is_on_trial(i) && self.way_back(i, &self.placement()).is_some();
        let then = goes_back.then(|| self.handover_after_failure(i, why));

        self.local_groups[i].trial = None;
        then
    }

    /// Returns whether a group has come back since this node was drained. Another attempt would
    /// only interrupt it again.
    pub(super) fn has_returned_to_drained_node(&self, i: usize) -> bool {
        let drained_at = self.register.revision_of(&Key::Drained(self.config.me.clone()));
        self.register.owner(&self.config.groups[i].name).is_some_and(|(epoch, owner)| {
            let has_returned = matches!(owner.why, Why::Rollback(_)) && owner.by != self.config.me;
            (has_returned || self.local_groups[i].cleanup.failure().is_some())
                && (1..epoch.0).contains(&drained_at)
        })
    }
}
