//! Runs a group's `before_move` command, such as a data snapshot, while the group is still running.
//! If the command fails, the group stays.
//!
//! Only moves that can wait are delayed by it: an operator's move, a drain, a failback, and
//! following a colocated group. It does not run when a node dies, shuts down or cannot run the
//! group.
//!
//! The embedder uses the same step to wait for busy services, which also delay an operator's stop
//! of the group.

use super::groups::{GroupState, Handover};
use super::machine::Cluster;
use super::register::Why;
use super::{Effect, Epoch, Fact, Key, Name};
use crate::interface::time::Time;
use std::time::Duration;

/// The delay before a failed command is retried for an automatic move.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// One run of the `before_move` command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Preparation {
    epoch: Epoch,
    why: Why,
    /// The revision of the move or drain request, which distinguishes a repeated request from the
    /// earlier one.
    revision: u64,
    state: PreparationState,
    /// Whether the latest decision still had this reason to leave.
    is_wanted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum PreparationState {
    Running,
    /// The command succeeded at this time. The result is valid only for decisions made at that same
    /// time.
    Done(Time),
    /// The command failed and is not retried before this time. `None` means that an operator has to
    /// repeat the request.
    Failed(Option<Time>),
}

impl Cluster {
    /// Sets the groups that have a service which can be busy.
    pub fn set_busy_groups(&mut self, groups: &[Name]) {
        for (group, local) in self.config.groups.iter().zip(&mut self.local_groups) {
            local.can_be_busy = groups.contains(&group.name);
        }
    }

    /// Returns why a group is to leave this node, if [`Effect::Prepare`] is still awaited for that
    /// reason.
    pub fn preparing_for(&self, group: &Name) -> Option<&Why> {
        let local = self
            .local_group(group)
            .filter(|local| matches!(local.state, GroupState::Active { .. }))?;
        let last =
            local.preparation.as_ref().filter(|last| last.state == PreparationState::Running)?;
        last.is_wanted.then_some(&last.why)
    }

    /// Marks a preparation as unwanted, until [`Cluster::may_leave`] finds that its reason still
    /// applies.
    pub(super) fn doubt_preparation(&mut self, i: usize) {
        if let Some(last) = &mut self.local_groups[i].preparation {
            last.is_wanted = false;
        }
    }

    /// Returns whether a group may leave this node now. Starts the `before_move` command if it has
    /// to run first.
    pub(super) fn may_leave(
        &mut self,
        i: usize,
        epoch: Epoch,
        then: &Handover,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let can_wait = then.why.is_planned();
        // A group that is not up has no data to preserve, and may never come up.
        let is_up = matches!(self.local_groups[i].state, GroupState::Active { .. });
        let can_be_busy = self.local_groups[i].can_be_busy;
        let is_planned_stop = matches!(then.why, Why::Stopped(_)) && self.leaving.is_none();
        let prepares = if can_wait {
            self.config.groups[i].prepares || can_be_busy
        } else {
            can_be_busy && is_planned_stop
        };
        if !prepares || !is_up {
            return true;
        }

        let revision = match then.why {
            Why::Moved(_) | Why::Stopped(_) => {
                self.register.revision_of(&Key::Move(self.config.groups[i].name.clone()))
            }
            Why::Drained(_) => self.register.revision_of(&Key::Drained(self.config.me.clone())),
            _ => 0,
        };
        if let Some(last) = &mut self.local_groups[i].preparation {
            last.is_wanted =
                last.epoch == epoch && last.why == then.why && last.revision == revision;
        }

        let last = self.local_groups[i].preparation.as_ref().filter(|last| last.epoch == epoch);
        match last.map(|last| (&last.state, last.why == then.why, last.revision == revision)) {
            Some((PreparationState::Running, ..))
            | Some((PreparationState::Failed(None), true, true)) => {
                return false;
            }
            Some((PreparationState::Done(at), true, _)) if *at == self.now => return true,
            Some((PreparationState::Failed(Some(again)), true, true)) if *again > self.now => {
                let again = *again;
                self.wake_at(again);
                return false;
            }
            _ => {}
        }

        let why = then.why.clone();
        let state = PreparationState::Running;
        self.local_groups[i].preparation =
            Some(Preparation { epoch, why, revision, state, is_wanted: true });
        effects.push(Effect::Prepare { group: self.config.groups[i].name.clone(), epoch });
        false
    }

    /// Forgets a failed command once the group has no reason to move, for example because a drain
    /// has no target node. The command runs again when there is a new reason.
    pub(super) fn clear_failed_preparation(&mut self, i: usize) {
        self.local_groups[i]
            .preparation
            .take_if(|last| last.state == PreparationState::Failed(None));
    }

    /// Handles the result of the `before_move` command.
    pub(super) fn handle_prepare_result(
        &mut self,
        group: &Name,
        epoch: Epoch,
        result: Result<(), String>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(i) = self.group_index(group) else { return };
        let now = self.now;
        let running = |last: &&mut Preparation| {
            last.epoch == epoch && last.state == PreparationState::Running
        };
        let Some(last) = self.local_groups[i].preparation.as_mut().filter(running) else { return };

        let by_operator = matches!(last.why, Why::Moved(_) | Why::Drained(_) | Why::Stopped(_));
        last.state = match &result {
            Ok(()) => PreparationState::Done(now),
            Err(_) => PreparationState::Failed((!by_operator).then(|| now + RETRY_DELAY)),
        };

        // A stop runs no command, so it fails here only if an operator has cancelled its wait.
        let is_cancelled_stop =
            matches!(last.why, Why::Stopped(_)) && last.is_wanted && self.leaving.is_none();
        let request_revision =
            (is_cancelled_stop || matches!(last.why, Why::Moved(_))).then_some(last.revision);
        self.dirty = true;
        if let Err(reason) = result {
            effects.push(Effect::Fact(Fact::NotMoved { group: group.clone(), why: reason }));
            // A move request that was made in the meantime is a new request, and is kept.
            if request_revision == Some(self.register.revision_of(&Key::Move(group.clone()))) {
                self.local_groups[i].move_to_delete = request_revision;
            }
        }
    }
}
