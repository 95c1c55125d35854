//! Declared children that their supervisor has dropped.
//!
//! OTP forgets a temporary child when it exits, and so does the supervisor here. An operator still
//! has to see that a declared service is down, so the view keeps a row for a child that failed or
//! was stopped by an operator. The row is derived from the last exit reason of the path, which is
//! saved with the run state. It has no influence on supervision.

use super::node::Phase;
use crate::interface::event::PathId;
use crate::{Engine, Reason};

/// Returns whether a child whose last exit reason is `reason` has failed.
pub(crate) fn is_failure(reason: Option<Reason>) -> bool {
    !matches!(reason, None | Some(Reason::Normal | Reason::Shutdown | Reason::ShutdownTerm))
}

impl Engine {
    /// Returns whether the supervisor above `id` is running and has no child at that path.
    pub fn is_dropped(&self, id: PathId) -> bool {
        let place = &self.paths[id];
        place.child.is_none()
            && self
                .node_at(place.parent)
                .is_some_and(|node_index| self.nodes[node_index].phase != Phase::Opening)
    }

    /// Returns whether `id` is a declared child that was dropped because it failed.
    pub(crate) fn has_failed(&self, id: PathId) -> bool {
        let place = &self.paths[id];
        self.is_dropped(id)
            && !place.dynamic
            && !place.is_undeclared
            && is_failure(place.history().reason)
    }

    /// Returns whether the dropped child at `id` is still shown.
    pub(crate) fn keeps_row(&self, id: PathId) -> bool {
        let place = &self.paths[id];
        let stopped =
            !place.dynamic && place.is_stopped() && place.history().reason != Some(Reason::Normal);
        stopped && !place.is_undeclared || self.has_failed(id)
    }

    /// Records why the child at `id` was dropped, where its exit status does not show it. Does
    /// nothing if it was not dropped.
    pub(crate) fn set_drop_reason(&mut self, id: PathId, reason: Reason) {
        let place = &mut self.paths[id];
        if place.child.is_none() {
            let mut history = place.history();
            history.reason = Some(reason);
            place.remember(history);
        }
    }
}
