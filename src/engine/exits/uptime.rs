//! Restart limits with a [minimum uptime](crate::spec::Limit::min_uptime), which count only failed
//! starts.
//!
//! * A worker that exits before it has been ready for that time has failed to start, whatever its
//!   exit status. The start is counted and retried, even if the worker is temporary.
//! * A longer run clears the count. If the restart type restarts the worker afterwards, that
//!   restart is not counted.

use crate::Engine;
use crate::interface::event::Reason;
use crate::records::child::{ChildIndex, ChildStatus};
use std::time::Duration;

impl Engine {
    pub(crate) fn min_uptime(&self, child_index: ChildIndex) -> Option<Duration> {
        if self.child[child_index].summary.plain {
            return None;
        }
        self.child[child_index].worker()?.limit.as_ref()?.min_uptime
    }

    /// Returns whether a running worker has reached its minimum uptime, or `None` if it has no such
    /// time.
    pub(crate) fn has_reached_min_uptime(&self, child_index: ChildIndex) -> Option<bool> {
        let least = self.min_uptime(child_index)?;
        let child = &self.child[child_index];
        Some(child.state == (ChildStatus::Up { ready: true }) && self.now.since(child.at) >= least)
    }

    /// Forgets the failed starts of a worker whose run is ending, if that run was long enough.
    pub(crate) fn clear_count_after_long_run(&mut self, child_index: ChildIndex) {
        if self.has_reached_min_uptime(child_index) == Some(true)
            && let Some(extensions) = &mut self.child[child_index].extensions
        {
            extensions.window.clear();
        }
    }

    /// Returns whether the restart that is being decided follows a run of at least the minimum
    /// uptime.
    pub(crate) fn follows_long_run(&self, child_index: ChildIndex) -> bool {
        self.has_reached_min_uptime(child_index).is_some_and(|reached| {
            match self.child[child_index].state {
                ChildStatus::Ended { reason, early } => !early && reason != Reason::NotReady,
                _ => reached,
            }
        })
    }
}
