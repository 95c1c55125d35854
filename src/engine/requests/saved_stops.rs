//! Stops that outlast the engine. The embedder stores them, and names them before it adds a tree.
//!
//! A path with a saved stop begins as stopped, like a manual child, so it is never started for a
//! moment. Starting a supervisor above it does not start it.

use std::collections::BTreeSet;

use crate::Engine;
use crate::interface::event::PathId;

impl Engine {
    /// Replaces the set of paths whose stop is saved. This neither stops nor starts a running
    /// tree's children.
    pub(crate) fn replace_saved_stops(&mut self, paths: BTreeSet<String>) {
        let earlier = std::mem::replace(&mut self.saved_stops, paths);
        let changed: Vec<String> =
            earlier.symmetric_difference(&self.saved_stops).cloned().collect();
        for path in changed {
            let Some(place) = self.paths.find(&path) else { continue };
            self.paths.touch(place);
            // A failover group may return to a node that still knows its paths from an earlier
            // activation.
            let root = path.split('/').next().and_then(|root| self.paths.find(root));
            if root.is_some_and(|root| self.node_at(root).is_none()) {
                let is_manual = self.spec_at(place).is_some_and(|item| item.is_manual());
                let stopped = is_manual || self.saved_stops.contains(&path);
                self.paths.stick(place, |sticky| sticky.stopped = stopped);
            }
        }
    }

    /// Returns the known paths that are not marked as stopped although their stop is saved.
    pub fn unenforced_saved_stops(&self) -> Vec<String> {
        let is_unenforced =
            |path: &&String| self.paths.find(path).is_some_and(|at| !self.paths[at].is_stopped());
        self.saved_stops.iter().filter(is_unenforced).cloned().collect()
    }

    pub(crate) fn has_saved_stop(&self, path: PathId) -> bool {
        !self.saved_stops.is_empty() && self.saved_stops.contains(&self.paths.spell(path))
    }

    /// Marks the saved stops of a tree that is about to start.
    pub(crate) fn mark_saved_stops(&mut self, tree: &str) {
        let of_tree = self.saved_stops.iter().filter(|path| path.split('/').next() == Some(tree));
        for place in of_tree.filter_map(|path| self.paths.find(path)).collect::<Vec<_>>() {
            self.paths.stick(place, |sticky| sticky.stopped = true);
        }
    }
}
