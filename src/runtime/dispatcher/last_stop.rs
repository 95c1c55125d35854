//! Saves the order in which the services stop if the program that embeds the tree dies. See
//! [`last_stop`].

use std::collections::HashSet;

use woodward_host::os::keeper::last_stop::{self, StopOrder};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::parent;

use super::Dispatcher;
use crate::worker::Child;

/// The paths whose place in the saved order is known to be right. Saving takes time in proportion
/// to the tree, so a restart or a new task does not do it.
#[derive(Default)]
pub(super) struct SavedOrder(HashSet<String>);

impl SavedOrder {
    /// Makes the next start of a service save the order again.
    pub(super) fn invalidate(&mut self) {
        self.0.clear();
    }

    fn covers(&self, path: &str) -> bool {
        let is_instance = path.contains('#');
        self.0.contains(path)
            || is_instance && parent(path).is_some_and(|pool| self.0.contains(pool))
    }
}

impl Dispatcher {
    /// Makes sure that the saved order has a child that is about to run.
    pub(super) fn include_in_stop_order(&mut self, child: &Child) {
        if !child.plan.task && !self.stop_order.covers(&child.path) {
            self.save_stop_order();
        }
    }

    /// Saves the current order. It does nothing in the daemon.
    pub(super) fn save_stop_order(&mut self) {
        let Some(state) = self.tasks.directory() else { return };
        let stages = self.engine.stop_stages().into_iter();
        let order: StopOrder = stages.map(|(id, stage)| (self.engine.path(id), stage)).collect();

        if let Err(error) = last_stop::save_order(state, &order) {
            let text = format!(
                "cannot save the stop order, so the services may stop at once if this program dies: {error}"
            );
            self.record.note("", 0, EventKind::NotKept, text);
        }
        self.stop_order = SavedOrder(order.into_keys().collect());
    }
}
