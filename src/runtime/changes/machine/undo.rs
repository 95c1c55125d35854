//! Remembers which revisions `apply --undo` restores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cause, Machine, RevisionLedger, Role, Stage};

/// The state before the daemon's last change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Undo {
    /// The earlier revision of each changed tree, or `None` if the tree was added.
    Revisions(BTreeMap<String, Option<u64>>),
    /// The earlier layer of `woodward set`, whose limits belong to no revision.
    Limits { tree: String, layer: String },
}

impl Undo {
    /// Returns the part that concerns one tree.
    pub(crate) fn of_tree(&self, id: &str) -> Option<Undo> {
        match self {
            Undo::Revisions(trees) => {
                Some(Undo::Revisions([(id.to_owned(), *trees.get(id)?)].into()))
            }
            Undo::Limits { tree, .. } => (tree == id).then(|| self.clone()),
        }
    }
}

impl Machine {
    /// Notes the revision in effect of a tree that the change `id` is about to switch.
    pub(super) fn prepare_undo(&mut self, id: u64, tree: &str, role: Role) {
        let new = match role {
            Role::Creates(number) => self.revision(tree, number),
            Role::Removes => None,
            Role::Joins(_) | Role::Adjusts => return,
        };
        let current = self.ledgers.get(tree).and_then(RevisionLedger::current);
        if current.zip(new).is_some_and(|(current, new)| current.is_same(new)) {
            return;
        }

        // A release that never came up is not worth going back to, so an undo after several
        // attempts restores the last good one.
        let follows_failure = current.zip(new).is_some_and(|(current, new)| {
            (current.stage == Stage::Failed || current.crash_loop.is_some())
                && !current.has_served()
                && [current, new].iter().all(|it| it.configuration.cause == Cause::Apply)
        });
        let earlier =
            current.and_then(|it| if follows_failure { it.fallback } else { Some(it.number) });

        let continues =
            self.change_mut(id).is_some_and(|it| std::mem::replace(&mut it.is_undoable, true));
        let mut trees = match self.undo.take() {
            Some(Undo::Revisions(trees)) if continues => trees,
            _ => BTreeMap::new(),
        };
        trees.insert(tree.to_owned(), earlier);
        self.undo = Some(Undo::Revisions(trees));
    }
}
