//! The forest: the built-in supervisor of all trees, which never restarts anything.
//!
//! Its children are the root supervisors. They run independently of each other, and its mailbox is
//! always open. A tree ends when its root exits, and the root's `exhausted` setting determines what
//! that means.

use super::child::{ChildIndex, ChildStatus, DesiredState, NO_CHILD};
use super::node::{FOREST_NODE, Node, Phase, WaitKind};
use super::paths::FOREST;
use super::plan::{ChildSpec, SupervisorSpec};
use crate::changes::apply::ApplyToken;
use crate::changes::second_tries::SecondTries;
use crate::interface::effect::{Effect, ErrorKind, TreeEnd};
use crate::interface::event::ReqId;
use crate::interface::fact::What;
use crate::interface::spec::{self, Exhausted, Order, Restart, Shutdown};
use crate::{Engine, Reply};
use std::sync::Arc;

/// The state of a tree in addition to its root's child record.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub root: ChildIndex,
    /// The seed for the jitter of its backoffs.
    pub seed: u64,
    /// Why the tree is ending. The first reason that is recorded is kept.
    pub end: Option<TreeEnd>,
    /// The request and the token of the apply in progress.
    pub applying: Option<(ReqId, ApplyToken)>,
    pub second_tries: SecondTries,
}

/// Returns the specification of a tree's root as a child of the forest.
pub(crate) fn root_spec(tree: spec::Tree) -> ChildSpec {
    ChildSpec::new(spec::Child {
        id: tree.id,
        restart: Restart::Permanent,
        significant: false,
        shutdown: tree.shutdown.map_or(Shutdown::Infinity, Shutdown::Time),
        after: Vec::new(),
        backoff: None,
        kind: spec::Kind::Supervisor(tree.root),
    })
}

pub(crate) fn forest_node() -> Node {
    let sup =
        SupervisorSpec::new(spec::Supervisor { order: Order::Dependencies, ..Default::default() });
    let mut node = Node::new(None, FOREST, Arc::new(sup), Phase::Running);
    node.ready = true;
    node
}

impl Engine {
    pub(crate) fn add_tree(&mut self, id: ReqId, tree: spec::Tree) {
        match self.insert_tree(tree) {
            Some(child_index) if self.has_saved_stop(self.child[child_index].path) => {
                self.child[child_index].desired = DesiredState::Down;
                self.set_tree_end(child_index, TreeEnd::Stopped);
                self.reply(id, Reply::Ok);
            }
            Some(child_index) => {
                self.set_expected_trials();
                self.add_waiter(child_index, id, WaitKind::OperatorStart);
                self.bring_up(child_index);
            }
            None => self.reply(id, Reply::Error(ErrorKind::TreeExists)),
        }
    }

    /// Creates the root's child record in the `Down` state. Returns `None` if a tree with this name
    /// is running or about to restart.
    pub(crate) fn insert_tree(&mut self, tree: spec::Tree) -> Option<ChildIndex> {
        let seed = tree.seed;
        let item = root_spec(tree);
        let place = self.paths.intern(FOREST, &item.id, false);
        if let Some(old) = self.paths[place].child {
            if self.child[old].state.is_live() || self.child[old].state.is_pending() {
                return None;
            }
            self.trees.retain(|t| t.root != old);
            self.drop_child(old);
        }
        self.intern_subtree(place, &item);
        self.mark_saved_stops(&item.id);
        self.reset_backoff_below(place);
        self.forget_finished_below(place);
        let child_index = self.add_child(FOREST_NODE, Arc::new(item), place, ChildStatus::Down);
        self.trees.push(Tree {
            root: child_index,
            seed,
            end: None,
            applying: None,
            second_tries: SecondTries::default(),
        });
        Some(child_index)
    }

    pub(crate) fn stop_tree_by_request(&mut self, id: ReqId, path: &str) {
        let root = self.paths.below(FOREST, path).and_then(|place| self.paths[place].child);
        match root {
            Some(child_index) if self.child[child_index].state.is_live() => {
                self.add_waiter(child_index, id, WaitKind::Stopped);
                self.stop_tree(child_index, self.end_by_request(child_index));
            }
            Some(child_index) if self.child[child_index].state == ChildStatus::Parked => {
                self.cancel_timer(child_index);
                self.paths.stick(self.child[child_index].path, |sticky| sticky.parked = None);
                self.set_state(child_index, ChildStatus::Down);
                self.clear_tree_end(child_index);
                self.set_tree_end(child_index, TreeEnd::Stopped);
                self.report_tree_ended(child_index);
                self.reply(id, Reply::Ok);
            }
            Some(_) | None => self.reply(id, Reply::Error(ErrorKind::Noproc)),
        }
    }

    /// Returns how a tree ends if it is stopped now. The request does not hide a failure that is
    /// already ending the tree, but it does cancel parking, a failover or a reboot.
    pub(crate) fn end_by_request(&self, root: ChildIndex) -> TreeEnd {
        if self.is_bound_to_fail(root) { TreeEnd::GaveUp } else { TreeEnd::Stopped }
    }

    /// Returns whether a tree has been added and has not been forgotten.
    pub fn has_tree(&self, id: &str) -> bool {
        self.paths.below(FOREST, id).is_some_and(|place| self.paths[place].child.is_some())
    }

    /// Forgets a tree that has ended, with everything that an operator has set on its paths.
    pub(crate) fn drop_ended_tree(&mut self, id: &str) {
        let Some(place) = self.paths.below(FOREST, id) else { return };
        let Some(root) = self.paths[place].child else { return };
        if !matches!(self.child[root].state, ChildStatus::Down | ChildStatus::Done) {
            return;
        }

        self.trees.retain(|tree| tree.root != root);
        self.remove_planned_path(place);
        self.drop_child(root);
    }

    pub(crate) fn set_tree_end(&mut self, root: ChildIndex, how: TreeEnd) {
        if let Some(tree) = self.trees.iter_mut().find(|tree| tree.root == root) {
            tree.end.get_or_insert(how);
            self.mark_dirty(root);
        }
    }

    /// Clears the recorded reason for the end of a tree, because the tree was parked or is starting
    /// again.
    pub(crate) fn clear_tree_end(&mut self, root: ChildIndex) {
        if let Some(tree) = self.trees.iter_mut().find(|tree| tree.root == root) {
            tree.end = None;
            self.mark_dirty(root);
        }
    }

    pub(crate) fn seed_of(&self, root: ChildIndex) -> u64 {
        self.trees
            .iter()
            .find(|tree| tree.root == root && root != NO_CHILD)
            .map_or(0, |tree| tree.seed)
    }

    /// Records why a tree ends when its root has given up. Must be called before the root's exit is
    /// handled.
    pub(crate) fn root_gave_up(&mut self, root: ChildIndex, exhausted: Exhausted) {
        self.set_tree_end(
            root,
            match exhausted {
                Exhausted::Failover => TreeEnd::Failover,
                Exhausted::Reboot => TreeEnd::Reboot,
                Exhausted::Escalate | Exhausted::Park | Exhausted::Exit => TreeEnd::GaveUp,
            },
        );
    }

    /// Reports that a tree has ended, after all of its services have stopped.
    pub(crate) fn report_tree_ended(&mut self, root: ChildIndex) {
        self.child[root].desired = DesiredState::Down;
        let Some(tree) = self.trees.iter_mut().find(|tree| tree.root == root) else { return };
        let started = self.child[root].was_ready;
        let how =
            tree.end.take().unwrap_or(if started { TreeEnd::Shutdown } else { TreeEnd::GaveUp });
        self.child[root].was_ready = false;
        let path = self.child[root].path;
        self.record_fact(root, What::TreeEnded { how });
        self.emit(Effect::TreeEnded { path, how });
    }
}
