//! Finds the dependencies that can be the cause of a child's failure.
//!
//! These are the children that a chain of `after` leads to, from the child itself or from a
//! supervisor above it. A supervisor in that chain stands for its services too. Those that are not
//! [declared](crate::ordering::declared) are *inferred*.

use crate::Engine;
use crate::interface::event::PathId;
use crate::interface::spec::Strategy;
use crate::ordering::declared::Wait;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::records::plan::ChildSpec;
use std::cmp::Reverse;
use std::collections::{HashSet, VecDeque};

/// A breadth-first search. It follows paths instead of edges, because a temporary one-shot loses
/// its record and its edges when it has finished.
struct Suspects<'a> {
    engine: &'a Engine,
    open: VecDeque<PathId>,
    seen: HashSet<PathId>,
}

impl Suspects<'_> {
    fn add(&mut self, paths: impl Iterator<Item = PathId>) {
        self.open.extend(paths.filter(|&path| self.seen.insert(path)));
    }

    fn add_dependencies(&mut self, path: PathId, item: &ChildSpec) {
        let paths = &self.engine.paths;
        self.add(item.after.iter().filter_map(|id| paths.below(paths[path].parent, id)));
    }

    /// Adds the children that are meant to run for as long as their supervisor does.
    fn add_services_of(&mut self, supervisor: ChildIndex) {
        let engine = self.engine;
        let Some(node_index) = engine.child[supervisor].sub else { return };

        let children = engine.children(node_index).map(|child_index| &engine.child[child_index]);
        let services = children.filter(|child| {
            let is_oneshot = child.worker().is_some_and(|worker| worker.oneshot);
            !is_oneshot && !child.item.is_manual() && !engine.paths[child.path].dynamic
        });
        self.add(services.map(|child| child.path));
    }
}

impl Iterator for Suspects<'_> {
    type Item = ChildIndex;

    fn next(&mut self) -> Option<ChildIndex> {
        loop {
            let path = self.open.pop_front()?;
            let place = &self.engine.paths[path];
            let Some(node_index) = self.engine.node_at(place.parent) else { continue };
            let node = &self.engine.nodes[node_index];

            let item = match place.child {
                Some(child_index) => Some(&self.engine.child[child_index].item),
                None => node.sup.items.iter().find(|item| item.id == place.name),
            };
            if let Some(item) = item
                && node.by_dependencies()
            {
                self.add_dependencies(path, item);
            }

            if let Some(child_index) = place.child.filter(|&it| !self.engine.child[it].summary.job)
            {
                self.add_services_of(child_index);
                return Some(child_index);
            }
        }
    }
}

impl Engine {
    /// Returns the dependencies to which a failure of `child_index` can be charged, nearest first.
    pub(super) fn suspects(
        &self,
        child_index: ChildIndex,
    ) -> impl Iterator<Item = ChildIndex> + '_ {
        let mut suspects = Suspects { engine: self, open: VecDeque::new(), seen: HashSet::new() };

        let upwards = std::iter::successors(Some(child_index), |&below| self.node_of(below).child);
        for at in upwards
            .take_while(|&at| self.node_of(at).sup.contains_failures && !self.is_external(at))
        {
            if self.node_of(at).by_dependencies() {
                suspects.add_dependencies(self.child[at].path, &self.child[at].item);
            }
        }
        suspects
    }

    /// Returns whether the children that name `dependency` in `after` can use it.
    pub(crate) fn is_available(&self, dependency: ChildIndex) -> bool {
        let child = &self.child[dependency];
        let is_giving_up = self.node_of(dependency).sup.contains_failures
            && child.sub.is_some_and(|node_index| self.nodes[node_index].is_ending());
        child.state.is_ready_or_done() && !child.mark && !is_giving_up
    }

    /// Returns whether `dependency` is available, and has not failed its last health check.
    pub(super) fn is_working(&self, dependency: ChildIndex) -> bool {
        self.is_available(dependency) && self.child[dependency].failing_since().is_none()
    }

    /// Returns whether a child stays down although no operator keeps it down.
    pub(crate) fn has_exited_for_good(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        child.state == ChildStatus::Down
            && child.desired == DesiredState::Down
            && !self.is_held(child_index)
    }

    /// Returns whether an indirect dependency is worth waiting for. It is not if it has exited for
    /// good, or if another instance of its pool does its work.
    pub(super) fn is_missing(&self, dependency: ChildIndex) -> bool {
        let child = &self.child[dependency];
        let stands_in =
            |other: ChildIndex| self.are_in_one_pool(dependency, other) && self.is_working(other);
        let is_in_pool = child.worker().is_some_and(|worker| worker.pool != 0);

        !(self.is_working(dependency)
            || self.has_exited_for_good(dependency)
            || is_in_pool && self.children(child.node).any(stands_in))
    }

    /// Returns a dependency of `child_index` that is down: a declared one, or else the one that
    /// went down last. The child may have been working without the others.
    pub(super) fn missing_dependency(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        if let Some(wait) = self.declared_cause(child_index) {
            return Some(wait.cause);
        }

        let mut inferred: Vec<ChildIndex> =
            self.suspects(child_index).filter(|&it| !self.is_working(it)).collect();
        inferred.sort_by_key(|&it| Reverse(self.child[it].last_worked(self.now)));
        inferred.into_iter().find(|&it| self.is_missing(it))
    }

    /// Returns the declared dependency to which a failure of the child is charged now.
    pub(super) fn declared_cause(&self, child_index: ChildIndex) -> Option<Wait> {
        if !self.node_of(child_index).sup.contains_failures || self.is_external(child_index) {
            return None;
        }

        self.declared_outages(child_index)
            .filter(|&wait| self.excuses_failure(child_index, wait))
            .min_by_key(|wait| wait.outage.awaits_check())
    }

    fn excuses_failure(&self, child_index: ChildIndex, wait: Wait) -> bool {
        let dependency = wait.dependency;
        if self.child[dependency].summary.job {
            return false;
        }
        if wait.outage.awaits_check() {
            return self.is_missing(dependency);
        }

        // The child's restart group would start a finished dependency again, and nothing would
        // count that loop.
        let is_revived = !self.is_inherited(child_index, wait)
            && self.node_of(dependency).sup.strategy == Strategy::OneForAll
            && self.child[dependency].state == ChildStatus::Down
            && !self.is_held(dependency);
        !is_revived
    }
}
