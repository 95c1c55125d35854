//! Releases the log pipes, cgroups, keys and counters of children that an apply has removed.
//!
//! A site that deploys under ever new names would otherwise run out of descriptors. The events of a
//! removed child stay in the history.
//!
//! They are released once they have stopped and no apply is running.

use woodward_host::record::format::is_within;
use woodward_model::util::sort::StableSort;

use super::Dispatcher;
use crate::plans::table::Unplanned;

/// The most children that are released in one turn, so that a large removal does not delay
/// restarts.
const PER_TURN: usize = 32;

/// The removed children that have not been released yet.
#[derive(Default)]
pub(super) struct RemovedChildren {
    /// The children that are looked at after each turn. Supervisors precede their children.
    stopping: Vec<Unplanned>,
    /// The children whose spared processes may still write output, or whose plan is still in use.
    /// They are looked at after the next removal.
    lingering: Vec<Unplanned>,
}

impl Dispatcher {
    /// Releases the removed children that have stopped. Returns whether another turn is needed for
    /// the rest.
    pub(super) fn release_removed(&mut self) -> bool {
        let mut new = self.table.take_unplanned();
        if !new.is_empty() {
            self.removed.stopping.append(&mut new);
            self.removed.stopping.append(&mut self.removed.lingering);
            self.removed.stopping.stable_sort();
            self.removed.stopping.dedup();
        }

        // A supervisor that an apply has not reached yet may still start a child of the previous
        // plan.
        if self.removed.stopping.is_empty()
            || self.engine.is_applying()
            || self.configuration.runs_first.is_some()
            || !self.queues.effects.is_empty()
        {
            return false;
        }

        let mut waiting = Vec::<Unplanned>::new();
        let mut released = 0;
        while released < PER_TURN
            && let Some(child) = self.removed.stopping.pop()
        {
            let path = &*child.path;
            if self.table.is_planned(path) {
                continue;
            }

            let contains_any = |others: &[Unplanned]| {
                child.is_supervisor && others.iter().any(|other| is_within(&other.path, path))
            };
            if contains_any(&waiting)
                || self.engine.find(path).and_then(|id| self.engine.row(id)).is_some()
            {
                waiting.push(child);
            } else if child.spares_processes && !self.context.os.is_known_to_be_empty(path) {
                self.removed.lingering.push(child);
            } else {
                // The function of a task stays registered, because a later apply may bring the task
                // back.
                self.children.remove(path);
                self.annotations.forget(path);
                self.context.os.forget_subtree(path);
                self.record.forget_subtree(path);
                // This comes last, because the slot of the last generation refers to the plan.
                if !self.table.forget(path) || contains_any(&self.removed.lingering) {
                    self.removed.lingering.push(child);
                }
                released += 1;
            }
        }

        self.removed.stopping.extend(waiting.into_iter().rev());
        released == PER_TURN
    }
}
