//! Says which siblings a request is addressed to. Verdicts and waits for busy services ask here for
//! every request, so the cost depends only on the restart group. A [forecast](crate::forecast) says
//! how it ends.

use crate::records::child::{ChildIndex, ChildStatus};
use crate::{Engine, PathId, Verb};
use std::collections::HashSet;

/// What a start, stop or restart of a child does to other children. Siblings are listed in start
/// order.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Impact {
    /// The siblings that are meant to start with the child. Those that are running stop first.
    pub starts: Vec<PathId>,
    /// The siblings that stop and stay down.
    pub stops: Vec<PathId>,
    /// For a stop, the siblings that depend on the child and are left alone.
    pub stays_up: Vec<PathId>,
    /// The paths below the child and below `starts` that the request does not start.
    pub stays_down: Vec<PathId>,
}

impl Engine {
    /// Returns what `verb` would do now, besides its effect on the child at `id` itself.
    pub fn impact(&self, id: PathId, verb: &Verb) -> Impact {
        let Some(child_index) = self.paths[id].child else { return Impact::default() };
        let mut impact = match *verb {
            Verb::Start => self.impact_of_start(child_index),
            Verb::Stop { .. } => self.impact_of_stop(child_index),
            Verb::Restart { only } => self.impact_of_restart(child_index, only),
            _ => Impact::default(),
        };

        for sibling in impact.starts.clone() {
            self.collect_passed_over(sibling, true, &mut impact.stays_down);
        }
        impact
    }

    fn impact_of_start(&self, child_index: ChildIndex) -> Impact {
        let is_up = self.child[child_index].state == ChildStatus::Up { ready: true };
        let starts = if is_up { Vec::new() } else { self.returning_with(child_index) };
        Impact { starts: self.paths_in_order(starts), ..Impact::default() }
    }

    fn impact_of_stop(&self, child_index: ChildIndex) -> Impact {
        // The stop of a finished one-shot leaves its work done.
        let ends = self.child[child_index].state != ChildStatus::Done;
        let followers =
            self.all_followers(child_index, |_| ends).into_iter().map(|(follower, _)| follower);
        let followers: HashSet<ChildIndex> = followers.collect();

        let stops = followers.iter().copied().filter(|&it| self.child[it].state.is_live());
        let stays_up =
            self.dependents(child_index).into_iter().filter(|it| !followers.contains(it));
        Impact {
            stops: self.paths_in_order(stops),
            stays_up: self.paths_in_order(stays_up),
            ..Impact::default()
        }
    }

    fn impact_of_restart(&self, child_index: ChildIndex, only: bool) -> Impact {
        let child = &self.child[child_index];
        let group = if only { Vec::new() } else { self.restart_group_of(child.node, child_index) };
        let group =
            group.into_iter().filter(|&other| other != child_index && !self.sits_out(other));

        let comes_back = |&other: &ChildIndex| {
            let other = &self.child[other];
            !other.summary.job && (!other.is_temporary() || other.state == ChildStatus::Waiting)
        };
        let (starts, stops): (Vec<ChildIndex>, Vec<ChildIndex>) =
            group.chain(self.returning_with(child_index)).partition(comes_back);
        let stops = stops.into_iter().filter(|&other| self.child[other].state.is_live());

        let mut stays_down = Vec::new();
        self.collect_passed_over(child.path, false, &mut stays_down);
        Impact {
            starts: self.paths_in_order(starts),
            stops: self.paths_in_order(stops),
            stays_down,
            ..Impact::default()
        }
    }

    /// Returns the followers that start again once a new run of this child is ready.
    fn returning_with(&self, child_index: ChildIndex) -> Vec<ChildIndex> {
        let returns = |it: ChildIndex| match self.child[it].state {
            ChildStatus::Waiting => !self.stays_down_without(it, Some(child_index)),
            ChildStatus::Stopping { .. } => self.child[it].history.is_outdated,
            _ => self.is_in_effect(it),
        };
        self.all_followers(child_index, returns).into_iter().map(|(follower, _)| follower).collect()
    }

    /// Collects the paths below a restarting supervisor that an operator keeps down. With
    /// `is_sibling` it also collects the parked ones, whose failure is not that of the request.
    fn collect_passed_over(&self, path: PathId, is_sibling: bool, into: &mut Vec<PathId>) {
        for below in self.paths.all_below(path) {
            let place = &self.paths[below];
            if place.is_held_itself() || is_sibling && place.parked().is_some() {
                into.push(below);
            } else {
                self.collect_passed_over(below, is_sibling, into);
            }
        }
    }

    fn paths_in_order(&self, children: impl IntoIterator<Item = ChildIndex>) -> Vec<PathId> {
        let mut children: Vec<ChildIndex> = children.into_iter().collect();
        children.sort_by_key(|&it| self.child[it].seq);
        children.dedup();
        children.into_iter().map(|it| self.child[it].path).collect()
    }

    /// Returns the path `id` and those of the siblings that its restart stops or starts.
    pub fn restarted_with(&self, id: PathId) -> Vec<PathId> {
        let Impact { starts, stops, .. } = self.impact(id, &Verb::Restart { only: false });
        let all = [id].into_iter().chain(starts).chain(stops);
        self.paths_in_order(all.filter_map(|path| self.paths[path].child))
    }

    /// Returns the siblings that cannot start before the child at `id` is ready.
    pub fn started_after(&self, id: PathId) -> Vec<PathId> {
        let Some(child_index) = self.paths[id].child else { return Vec::new() };
        let child = &self.child[child_index];
        if self.nodes[child.node].by_dependencies() {
            return self.paths_in_order(self.dependents(child_index));
        }

        let siblings = self.list_children(child.node).into_iter();
        self.paths_in_order(siblings.filter(|&other| self.child[other].seq > child.seq))
    }
}
