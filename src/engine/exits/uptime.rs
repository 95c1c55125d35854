//! Restart limits with a [minimum uptime](crate::spec::Limit::min_uptime), which count only failed starts.
//!
//! * A worker that exits before it has been ready for that time has failed to start, whatever its exit status. The start is
//!   counted and retried, even if the worker is temporary.
//! * A longer run clears the count. If the restart type restarts the worker afterwards, that restart is not counted.

use crate::Engine;
use crate::event::Reason;
use crate::records::child::{ChildIx, ChildStatus};
use std::time::Duration;

impl Engine {
    pub(crate) fn min_uptime(&self, c: ChildIx) -> Option<Duration> {
        if self.child[c].traits.plain {
            return None;
        }
        self.child[c].worker()?.limit.as_ref()?.min_uptime
    }

    /// Returns whether a running worker has reached its minimum uptime, or `None` if it has no such time.
    pub(crate) fn has_reached_min_uptime(&self, c: ChildIx) -> Option<bool> {
        let (least, child) = (self.min_uptime(c)?, &self.child[c]);
        Some(child.st == (ChildStatus::Up { ready: true }) && self.now.since(child.at) >= least)
    }

    /// Forgets the failed starts of a worker whose run is ending, if that run was long enough.
    pub(crate) fn clear_count_after_long_run(&mut self, c: ChildIx) {
        if self.has_reached_min_uptime(c) == Some(true)
            && let Some(extensions) = &mut self.child[c].extensions
        {
            extensions.window.clear();
        }
    }

    /// Returns whether the restart that is being decided follows a run of at least the minimum uptime.
    pub(crate) fn follows_long_run(&self, c: ChildIx) -> bool {
        self.has_reached_min_uptime(c).is_some_and(|reached| match self.child[c].st {
            ChildStatus::Ended { reason, early } => !early && reason != Reason::NotReady,
            _ => reached,
        })
    }
}
