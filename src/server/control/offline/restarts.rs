//! Counts the restarts in the last run of each tree, from one event after another.

use std::collections::HashMap;

use woodward_host::record::analysis::tally::Tally;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::ChildPath;

/// The restarts of all children. A child's count is reset at its first start after a start of
/// the root. A child that the restart of the root has left alone keeps its count.
#[derive(Default)]
pub(super) struct Restarts(HashMap<String, TreeRestarts>);

#[derive(Default)]
struct TreeRestarts {
    tally: Tally,
    since_root_start: HashMap<String, u32>,
    /// The counts of the children that have not started since the root has.
    earlier: HashMap<String, u32>,
    /// Whether the next start of the root begins a new run.
    is_over: bool,
}

impl Restarts {
    pub(super) fn of_events(events: &[FactLine]) -> Restarts {
        let mut restarts = Restarts::default();
        for fact in events {
            restarts.count(fact);
        }
        restarts
    }

    pub(super) fn count(&mut self, fact: &FactLine) {
        if fact.begins_run() {
            for tree in self.0.values_mut() {
                tree.is_over = true;
            }
        }
        if !fact.path.is_empty() {
            let root = ChildPath::new(&fact.path).tree();
            self.0.entry(root.to_owned()).or_default().count(fact, fact.path == root);
        }
    }

    pub(super) fn of(&self, path: &str) -> u32 {
        let Some(tree) = self.0.get(ChildPath::new(path).tree()) else { return 0 };
        tree.earlier.get(path).into_iter().chain(tree.since_root_start.get(path)).sum()
    }
}

impl TreeRestarts {
    fn count(&mut self, fact: &FactLine, is_of_root: bool) {
        if fact.has_kind(EventKind::Starting) {
            if is_of_root {
                self.begin_again();
            }
            self.earlier.remove(&fact.path);
        }
        self.is_over |= fact.has_kind(EventKind::TreeEnded);

        let restarts = self.tally.count_restarts(fact);
        if restarts > 0 {
            *self.since_root_start.entry(fact.path.clone()).or_default() += restarts;
        }
    }

    fn begin_again(&mut self) {
        let before = std::mem::take(self);
        if before.is_over {
            return;
        }
        self.earlier = before.earlier;
        for (path, restarts) in before.since_root_start {
            *self.earlier.entry(path).or_default() += restarts;
        }
    }
}
