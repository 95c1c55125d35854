//! Final exits, and how the final exit of an essential child ends its tree.
//!
//! An exit is *final* if only an operator can start the child again:
//!
//! * The child exited, and its restart type does not restart it.
//! * Its start failed and is not retried.
//! * Its exit status prevents a restart, or its restart limit parks it.
//! * It is a one-shot that has finished, or has [failed its only run](super::failed_run).
//! * It is temporary and was stopped with its restart group.
//!
//! All of these lead to [`Engine::handle_final_exit`], where `essential` ends a tree. The tree
//! then has that child's exit status.
//!
//! A tree also ends if an init step fails, or if a child is parked for good before an essential
//! child that waits for it has ever started.
//!
//! An exit is not final if an operator stopped the child, an apply removed it, or its supervisor is
//! stopping.

use crate::interface::effect::TreeEnd;
use crate::interface::event::{Exit, PathId};
use crate::interface::spec::{FailedRun, Strategy};
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::NodeIndex;
use crate::records::plan::{ChildSpec, SupervisorSpec};
use crate::{Engine, Reason};

impl Engine {
    /// Handles the final exit of `child_index`, and drops its record if the supervisor does not
    /// keep it. Returns whether the tree ends as a result.
    pub(crate) fn handle_final_exit(&mut self, child_index: ChildIndex) -> bool {
        let node_index = self.child[child_index].node;
        let status = self.essential_status(child_index);
        let tree = self.tree_root(node_index);
        let ends = !self.nodes[node_index].is_ending() && !self.is_root(child_index);
        if self.is_dropped_when_down(child_index)
            && self.child[child_index].state != ChildStatus::Parked
        {
            self.remove_from_operation(child_index);
            self.drop_child(child_index);
        }
        if let Some(status) = status
            && ends
        {
            self.stop_tree(tree, TreeEnd::Essential(status));
            return true;
        }
        false
    }

    pub(crate) fn is_init_step(&self, child_index: ChildIndex) -> bool {
        self.child[child_index].worker().is_some_and(|worker| worker.init)
    }

    /// Ends the tree with the exit status of `parked` if that is an init step, or if an essential
    /// child cannot have its first start without it, as after a failed mount. Returns
    /// whether it did.
    pub(crate) fn end_if_essential_is_stranded(&mut self, parked: ChildIndex) -> bool {
        // Whatever runs the tree would start it again, and so repeat the one-shot without end.
        if self.child[parked].worker().is_some_and(|it| it.failed_run == FailedRun::Park) {
            return false;
        }

        let is_stranded = |other: ChildIndex| {
            let child = &self.child[other];
            !child.history.started && !self.is_held(other) && has_essential(&child.item)
        };
        if !self.is_init_step(parked)
            && !self.children_waiting_for(parked).into_iter().any(is_stranded)
        {
            return false;
        }
        let tree = self.tree_root(self.child[parked].node);
        let status = self.final_status(parked);
        self.stop_tree(tree, TreeEnd::Essential(as_failure(status, Reason::Crash)));
        true
    }

    /// Returns the siblings that cannot start before `blocker` is ready.
    fn children_waiting_for(&self, blocker: ChildIndex) -> Vec<ChildIndex> {
        let node = self.node_of(blocker);
        let waits = |other: &ChildIndex| self.child[*other].state == ChildStatus::Waiting;
        if !node.by_dependencies() {
            let keeps_order = match node.sup.strategy {
                Strategy::OneForOne => self.child[blocker].summary.step,
                Strategy::SimpleOneForOne => false,
                Strategy::RestForOne | Strategy::OneForAll => true,
            };
            let is_later = |other: &ChildIndex| {
                keeps_order && self.child[*other].seq > self.child[blocker].seq
            };
            return self
                .children(self.child[blocker].node)
                .filter(is_later)
                .filter(waits)
                .collect();
        }
        let mut found = std::collections::HashSet::new();
        let mut open = vec![blocker];
        while let Some(other) = open.pop() {
            let dependents =
                self.child[other].edges.iter().flat_map(|edges| edges.dependents.iter().copied());
            open.extend(dependents.filter(waits).filter(|&dependent| found.insert(dependent)));
        }
        found.into_iter().collect()
    }

    /// Returns the exit status that the final exit of `child_index` gives its tree, or `None` if
    /// neither `child_index` nor anything below it is essential.
    fn essential_status(&self, child_index: ChildIndex) -> Option<Exit> {
        let child = &self.child[child_index];
        match (child.worker(), child.item.supervisor()) {
            (Some(worker), _) => worker.essential.then(|| self.final_status(child_index)),
            (None, Some(sup)) => match child.gave_up() {
                Some(blamed @ Some(_)) => blamed,
                Some(None) => self
                    .essential_status_below(child.path, sup)
                    .map(|exit| as_failure(exit, Reason::Crash)),
                None => self.essential_status_below(child.path, sup),
            },
            (None, None) => None,
        }
    }

    /// Returns a worker's exit status. A worker that was stopped because of a failure counts as
    /// failed even if it exited with code 0.
    fn final_status(&self, child_index: ChildIndex) -> Exit {
        let child = &self.child[child_index];
        if child.is_unexecuted() {
            return Exit::Reason(Reason::FailedStart);
        }
        let exit = child.history.exit.unwrap_or(Exit::Reason(Reason::Normal));
        match child.history.reason {
            _ if child.is_sick() => as_failure(exit, Reason::Sick),
            Some(Reason::NotReady) => as_failure(exit, Reason::NotReady),
            // The worker was stopped with its restart group because a sibling failed.
            Some(Reason::Shutdown) if exit == Exit::Code(0) => Exit::Reason(Reason::Killed),
            _ => exit,
        }
    }

    /// Returns the last exit status of the first essential worker below a supervisor that is no
    /// longer running.
    fn essential_status_below(&self, above: PathId, sup: &SupervisorSpec) -> Option<Exit> {
        let status = |path: PathId, item: &ChildSpec| match (item.worker(), item.supervisor()) {
            _ if self.paths[path].is_stopped() => None,
            (Some(worker), _) if worker.essential => self.paths[path].history().exit,
            (_, Some(sup)) => self.essential_status_below(path, sup),
            _ => None,
        };
        if sup.is_pool() {
            return self
                .paths
                .all_below(above)
                .into_iter()
                .find_map(|path| status(path, &sup.items[0]));
        }
        sup.items.iter().find_map(|item| status(self.paths.below(above, &item.id)?, item))
    }

    /// Returns the exit status of the essential child that made a supervisor give up.
    pub(crate) fn culprit_status(&self, node_index: NodeIndex) -> Option<Exit> {
        let child_index = self.nodes[node_index]
            .culprit
            .filter(|&child_index| self.child[child_index].node == node_index)?;
        match self.child[child_index].worker() {
            Some(worker) => worker.essential.then(|| self.final_status(child_index)),
            None => self.child[child_index].gave_up().flatten(),
        }
    }

    /// Returns the exit status of the essential child that last made the tree `root` give up, or
    /// `None` if the cause was not an essential child.
    pub fn blamed_exit(&self, root: PathId) -> Option<Exit> {
        let child_index = self.paths[root].child?;
        self.child[child_index].gave_up().flatten().map(|exit| as_failure(exit, Reason::Crash))
    }
}

/// Returns whether a child is an essential worker, or a supervisor that starts one.
fn has_essential(item: &ChildSpec) -> bool {
    item.worker().is_some_and(|worker| worker.essential)
        || item
            .supervisor()
            .is_some_and(|sup| !sup.is_pool() && sup.items.iter().any(|item| has_essential(item)))
}

/// Replaces a successful exit status with `reason`, so that the status shows the failure.
fn as_failure(exit: Exit, reason: Reason) -> Exit {
    match exit {
        Exit::Code(0) => Exit::Reason(reason),
        Exit::Reason(normal) if normal.is_normal() && normal != Reason::FailedStart => {
            Exit::Reason(reason)
        }
        exit => exit,
    }
}
