//! Dependency order (`order = "dependencies"`): children start and stop in parallel, as far as
//! `after` allows.
//!
//! There is no operation object, and the mailbox is always open. Each child has a state and a stop
//! mark. After every change, two rules are evaluated for the child and its neighbours:
//!
//! * A marked child may stop when none of its dependents is both running and marked. The check
//!   looks through dependents that are down or removed to the ones that depend on them.
//! * A waiting child may start when no [declared dependency](super::declared) holds it back,
//!   **and** no transitive dependent (under `one_for_all`, no sibling) is marked and still running.
//!   The exception is a crashed service under `one_for_one`, which a dependent may need for its
//!   stop.
//!
//! A crash marks the running members of its restart group and makes the others wait, so overlapping
//! groups merge automatically. If a marked child exits by itself, that counts as its stop. An
//! operator's stop affects only the named child, and its dependents keep running unless they
//! [follow](super::followers) it.

use super::listed::Progress;
use crate::Engine;
use crate::changes::trial::Trial;
use crate::interface::spec::Strategy;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, Edges};
use crate::records::node::{NodeIndex, Phase};
use std::collections::{HashMap, HashSet};

impl Engine {
    /// Applies the start and stop rules to every changed child and its neighbours, until nothing
    /// changes any more.
    pub(crate) fn advance_by_dependencies(&mut self, node_index: NodeIndex) -> Progress {
        let mut batch = Vec::new();
        loop {
            std::mem::swap(&mut batch, &mut self.nodes[node_index].changed);
            if batch.is_empty() {
                if !self.can_swap_plans(node_index) {
                    break;
                }
                let swap = self.nodes[node_index].swap.take();
                if let Some(swap) = swap {
                    self.swap_plans(node_index, *swap);
                }
                if !self.nodes[node_index].by_dependencies() {
                    return self.advance_operation(node_index);
                }
            }

            for child_index in batch.drain(..) {
                if self.child[child_index].node == node_index {
                    self.advance_child(node_index, child_index);
                    self.advance_neighbours(node_index, child_index);
                }
            }
        }

        match self.nodes[node_index].phase {
            Phase::Ending(reason) => {
                if self.nodes[node_index].live == 0 {
                    self.finish_supervisor(node_index, reason);
                }
                Progress::Blocked
            }
            _ => Progress::Idle,
        }
    }

    fn advance_child(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        let child = &self.child[child_index];
        match child.state {
            ChildStatus::Ended { reason, .. } if child.mark => {
                self.current_incident = child.incident;
                self.check_shutdown_error(child_index, reason);
                if self.is_stopping_in_turn(node_index) {
                    // Otherwise each later stop would search through all the children that are
                    // down.
                    self.keep_stop_order(child_index);
                    self.unlink_edges(child_index);
                }
                self.settle_stopped_child(child_index);
            }
            ChildStatus::Up { .. } | ChildStatus::Starting
                if child.mark && self.may_stop(child_index) =>
            {
                self.current_incident = child.incident;
                if let Some(edges) = &mut self.child[child_index].edges {
                    edges.are_dependents_gone = self.nodes[node_index].is_ending();
                }
                self.request_stop(child_index);
            }
            ChildStatus::Waiting if !self.may_start(child_index) => {
                self.set_state(child_index, ChildStatus::Down)
            }
            ChildStatus::Waiting => {
                let is_open = !self.nodes[node_index].is_ending()
                    && !self.waits_for_swap(node_index, child_index);
                if !is_open || self.hold_back(child_index) {
                    self.note_returning(child_index);
                } else if self.is_blocked_by_sibling(node_index, child_index) {
                    self.nodes[node_index].barred.push(child_index);
                } else if !self.await_first_attempts(child_index) {
                    self.current_incident = self.child[child_index].incident;
                    self.begin_start(child_index);
                }
            }
            _ => {}
        }
    }

    fn advance_neighbours(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        let mut affected = self.edges(child_index, |edges| &edges.dependents).to_vec();
        affected.retain(|&other| self.child[other].state == ChildStatus::Waiting);
        // Their rows name the dependency that they wait for.
        for &other in &affected {
            self.mark_dirty(other);
        }
        if self.nodes[node_index].marked > 0 {
            affected.extend(self.nearest_live_dependencies(child_index));
        }
        self.nodes[node_index].barred.extend(affected);
        if !self.child[child_index].state.is_live()
            || self.child[child_index].state == (ChildStatus::Up { ready: true })
        {
            for other in std::mem::take(&mut self.nodes[node_index].barred) {
                if self.child[other].node == node_index {
                    self.advance_child(node_index, other);
                }
            }
        }
    }

    /// Returns whether no running dependent has to stop first. The search continues through
    /// children that are down.
    fn may_stop(&self, child_index: ChildIndex) -> bool {
        let is_stopping = |&it: &ChildIndex| self.child[it].mark && self.child[it].state.is_live();
        let mut seen = HashSet::new();
        let mut open = vec![child_index];
        while let Some(at) = open.pop() {
            let Some(edges) = self.child[at].edges.as_deref() else { continue };
            if edges.are_dependents_gone {
                continue;
            }

            let earlier = edges.dependents.iter().chain(&edges.indirect_dependents);
            if earlier.clone().any(is_stopping) {
                return false;
            }
            open.extend(earlier.filter(|&&it| !self.child[it].state.is_live() && seen.insert(it)));
        }
        true
    }

    /// Returns the nearest live children that stop after this one, in reverse list order. The
    /// search continues through children that are down.
    fn nearest_live_dependencies(&self, child_index: ChildIndex) -> Vec<ChildIndex> {
        let mut found = Vec::new();
        let mut seen = HashSet::new();
        let mut open = vec![child_index];
        while let Some(other) = open.pop() {
            let Some(edges) = self.child[other].edges.as_deref() else { continue };
            for &neighbour in edges.after.iter().chain(&edges.indirect_after) {
                if seen.insert(neighbour) {
                    if self.child[neighbour].state.is_live() {
                        found.push(neighbour)
                    } else {
                        open.push(neighbour)
                    }
                }
            }
        }
        found.sort_by_key(|&other| std::cmp::Reverse(self.child[other].seq));
        found
    }

    /// Returns whether `child_index` could not start again after a restart, because it waits for a
    /// child that is stopped or parked. `with_siblings`: the restart also starts the siblings
    /// that are down and not held.
    pub(crate) fn lacks_dependency(&self, child_index: ChildIndex, with_siblings: bool) -> bool {
        let mut seen = HashSet::new();
        let mut open = vec![child_index];
        while let Some(other) = open.pop() {
            // The children that the command itself starts pass over their inherited dependencies.
            let is_requested = other == child_index || with_siblings;
            for wait in self.declared_outages(other) {
                let dependency = wait.cause;
                if self.is_inherited(other, wait)
                    && (is_requested || self.child[dependency].summary.job)
                {
                    continue;
                }
                match self.child[dependency].state {
                    ChildStatus::Parked => return true,
                    ChildStatus::Down if !with_siblings || self.is_held(dependency) => return true,
                    ChildStatus::Waiting if seen.insert(dependency) => open.push(dependency),
                    _ => {}
                }
            }
        }
        false
    }

    /// Returns whether `child_index` must wait for a sibling that is marked to stop or, under
    /// `one_for_all`, is in backoff.
    fn is_blocked_by_sibling(&self, node_index: NodeIndex, child_index: ChildIndex) -> bool {
        let node = &self.nodes[node_index];
        if node.sup.strategy == Strategy::OneForAll {
            return node.marked > 0 || node.phase == Phase::Running && node.in_backoff > 0;
        }
        // The start of a one-shot that has already run has no process that could meet a dependent.
        node.marked > 0
            && self.child[child_index].history.trial != Trial::AlreadyRun
            && !self.restarts_beside_dependents(node_index, child_index)
            && self.each_dependent(child_index).any(|dependent| {
                self.child[dependent].mark && self.child[dependent].state.is_live()
            })
    }

    /// Returns whether the start replaces a failed run under `one_for_one`. Such a restart leaves
    /// the dependents alone, so it does not matter that one of them is stopping for another reason.
    fn restarts_beside_dependents(&self, node_index: NodeIndex, child_index: ChildIndex) -> bool {
        let (node, child) = (&self.nodes[node_index], &self.child[child_index]);
        let has_failed = child.history.reason.is_some_and(|reason| !reason.is_normal());
        let is_planned = node.swap.is_some() || child.history.trial == Trial::Next;
        // The start of a job or of an external child brings up nothing that a dependent could use.
        let is_service = !child.summary.job && !self.is_external(child_index);

        node.sup.strategy == Strategy::OneForOne && is_service && has_failed && !is_planned
    }

    pub(crate) fn edges(
        &self,
        child_index: ChildIndex,
        which: impl Fn(&Edges) -> &Vec<ChildIndex>,
    ) -> &[ChildIndex] {
        self.child[child_index].edges.as_deref().map_or(&[], |edges| which(edges).as_slice())
    }

    /// Returns the transitive dependents of `child_index`, excluding `child_index`, in no
    /// particular order.
    pub(crate) fn dependents(&self, child_index: ChildIndex) -> Vec<ChildIndex> {
        self.each_dependent(child_index).collect()
    }

    /// Finds the [dependents](Engine::dependents) one by one, so that a search can end early.
    fn each_dependent(&self, child_index: ChildIndex) -> impl Iterator<Item = ChildIndex> + '_ {
        let direct = |of: ChildIndex| self.edges(of, |edges| &edges.dependents).iter();
        let mut seen = HashSet::from([child_index]);
        let mut open = Vec::new();
        let mut next = direct(child_index);
        std::iter::from_fn(move || {
            loop {
                if let Some(&dependent) = next.find(|&&it| seen.insert(it)) {
                    open.push(dependent);
                    return Some(dependent);
                }
                next = direct(open.pop()?);
            }
        })
    }

    /// Returns the restart group of `child_index`, including `child_index`, in list order.
    pub(crate) fn group_by_dependencies(
        &self,
        node_index: NodeIndex,
        child_index: ChildIndex,
    ) -> Vec<ChildIndex> {
        match self.nodes[node_index].sup.strategy {
            Strategy::OneForAll => self.list_children(node_index),
            _ => {
                let mut group = self.dependents(child_index);
                group.push(child_index);
                group.sort_by_key(|&other| self.child[other].seq);
                group
            }
        }
    }

    /// Marks the running members of a restart group to stop, and queues the others for starting.
    /// `child_index` itself is not queued while its backoff lasts.
    pub(crate) fn restart_group_by_dependencies(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
        group: &[ChildIndex],
        now: bool,
    ) {
        let takes_part = |other: ChildIndex| other == child_index || !self.sits_out(other);
        let group: Vec<ChildIndex> =
            group.iter().copied().filter(|&other| takes_part(other)).collect();
        let (live, down): (Vec<ChildIndex>, Vec<ChildIndex>) =
            group.into_iter().partition(|&other| self.child[other].state.is_live());
        for other in live.into_iter().rev() {
            self.child[other].desired = DesiredState::Up;
            if other != child_index {
                self.record_sibling_restart(other, child_index);
            }
            self.mark_to_stop(other);
        }
        for other in down.into_iter().filter(|&other| now || other != child_index) {
            self.child[other].desired = DesiredState::Up;
            self.child[other].incident = self.current_incident;
            self.cancel_timer(other);
            self.set_state(other, ChildStatus::Waiting);
        }
        self.wake(node_index);
    }

    pub(crate) fn mark_to_stop(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        if !self.child[child_index].mark {
            self.child[child_index].mark = true;
            self.nodes[node_index].marked += 1;
            self.mark_dirty(child_index);
        } else if let Some(swap) = &mut self.nodes[node_index].swap {
            swap.marked.retain(|&other| other != child_index);
        }
        self.nodes[node_index].changed.push(child_index);
        self.wake(node_index);
    }

    pub(crate) fn clear_stop_mark(&mut self, child_index: ChildIndex) {
        if std::mem::take(&mut self.child[child_index].mark) {
            let node_index = self.child[child_index].node;
            self.nodes[node_index].marked -= 1;
            self.mark_dirty(child_index);
        }
    }

    /// Stops one child after its followers, and leaves its other dependents running.
    pub(crate) fn bring_down_by_dependencies(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        // An unhealthy child is of no use for the cleanup of its followers.
        let stops_followers = !self.followers_of(child_index).is_empty() && !child.is_sick();

        match child.state {
            ChildStatus::Up { .. } | ChildStatus::Starting if stops_followers => {
                self.child[child_index].incident = self.current_incident;
                self.stop_followers(child_index);
                self.mark_to_stop(child_index);
            }
            ChildStatus::Up { .. } | ChildStatus::Starting => {
                self.mark_to_stop(child_index);
                self.request_stop(child_index);
            }
            state if state.is_live() => self.mark_to_stop(child_index),
            _ => self.settle_stopped_child(child_index),
        }
    }

    /// Marks every running child to stop, because the supervisor is stopping.
    pub(crate) fn mark_all_to_stop(&mut self, node_index: NodeIndex) {
        self.nodes[node_index].barred.clear();
        for child_index in self.list_children(node_index).into_iter().rev() {
            if self.child[child_index].state.is_live() {
                self.child[child_index].incident = self.current_incident;
                self.mark_to_stop(child_index);
            }
        }
    }

    /// Stops a child and its transitive dependents at an operator's request, dependents first.
    pub(crate) fn stop_with_dependents(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        for other in self.dependents(child_index) {
            let path = self.child[other].path;
            self.paths.stick(path, |sticky| sticky.stopped = true);
            self.record_path_fact(path, crate::What::StoppedByHand);
            self.child[other].desired = DesiredState::Down;
            self.child[other].incident = self.current_incident;
            if self.child[other].state.is_live() {
                self.mark_to_stop(other)
            } else {
                self.settle_stopped_child(other)
            }
        }
        self.child[child_index].desired = DesiredState::Down;
        if self.child[child_index].state.is_live() {
            self.mark_to_stop(child_index);
        }
        self.wake(node_index);
    }

    pub(crate) fn link_all_edges(&mut self, node_index: NodeIndex) {
        for child_index in self.list_children(node_index) {
            self.link_dependencies(child_index);
        }
        self.link_through_removed(node_index);
    }

    /// Adds the edges of a new child: to its dependencies, and from the siblings that already name
    /// it in `after`.
    pub(crate) fn link_edges(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        if !self.nodes[node_index].by_dependencies() {
            return;
        }
        self.link_dependencies(child_index);
        let id = self.child[child_index].item.id.clone();
        for dependent in self.list_children(node_index) {
            if self.child[dependent].item.after.iter().any(|after| **after == *id) {
                self.link(dependent, child_index);
            }
            if self.child[dependent].item.optional_after().iter().any(|after| **after == *id) {
                self.link_indirectly(dependent, child_index);
            }
        }
        if self.nodes[node_index].sup.items.iter().any(|item| item.id == id) {
            self.link_through_removed(node_index);
        }
    }

    /// Restores the stop order that planned children gave before they were removed.
    fn link_through_removed(&mut self, node_index: NodeIndex) {
        let sup = self.nodes[node_index].sup.clone();
        let removed =
            sup.items.iter().filter(|item| self.child_by_id(node_index, &item.id).is_none());
        let removed: HashMap<&str, &[Box<str>]> =
            removed.map(|item| (&*item.id, &*item.after)).collect();
        if removed.is_empty() {
            return;
        }

        for child_index in self.list_children(node_index) {
            let item = self.child[child_index].item.clone();
            let mut seen = HashSet::new();
            let mut open: Vec<&[Box<str>]> =
                item.after.iter().filter_map(|id| removed.get(&**id).copied()).collect();
            while let Some(ids) = open.pop() {
                for id in ids.iter().filter(|&id| seen.insert(id)) {
                    match self.child_by_id(node_index, id) {
                        Some(dependency) => self.link_indirectly(child_index, dependency),
                        None => open.extend(removed.get(&**id)),
                    }
                }
            }
        }
    }

    /// Keeps the stop order between the dependents and the dependencies of a child that is being
    /// removed.
    pub(crate) fn keep_stop_order(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        let node = &self.nodes[child.node];
        let Some(edges) = child.edges.as_deref() else { return };
        let is_all_stopped = node.live == 0 && node.is_ending();
        if is_all_stopped {
            return;
        }

        let dependencies = edges.stop_later();
        for dependent in edges.stop_earlier() {
            for &dependency in &dependencies {
                self.link_indirectly(dependent, dependency);
            }
        }
    }

    fn is_stopping_in_turn(&self, node_index: NodeIndex) -> bool {
        let node = &self.nodes[node_index];
        node.sup.stops_in_turn && node.by_dependencies() && node.is_ending()
    }

    /// Chains the stops of the running children under [`crate::spec::Supervisor::stops_in_turn`].
    /// Each child joins the chain after its dependencies, so that no cycle arises.
    pub(crate) fn link_stops_in_turn(&mut self, node_index: NodeIndex) {
        if !self.is_stopping_in_turn(node_index) {
            return;
        }

        let mut open: Vec<ChildIndex> = self.children(node_index).rev().collect();
        let mut expanded = HashSet::new();
        let mut placed = HashSet::new();
        let mut last = None;
        while let Some(child_index) = open.pop() {
            let child = &self.child[child_index];
            if expanded.insert(child_index) {
                open.push(child_index);
                open.extend(child.edges.as_deref().map(Edges::stop_later).unwrap_or_default());
            } else if child.state.is_live()
                && placed.insert(child_index)
                && let Some(previous) = last.replace(child_index)
            {
                self.link_indirectly(child_index, previous);
            }
        }
    }

    fn link_indirectly(&mut self, child_index: ChildIndex, after: ChildIndex) {
        self.child[child_index].edges.get_or_insert_default().indirect_after.insert(after);
        self.child[after].edges.get_or_insert_default().indirect_dependents.insert(child_index);
    }

    fn link_dependencies(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        let item = self.child[child_index].item.clone();
        for id in &item.after {
            if let Some(dependency) = self.child_by_id(node_index, id) {
                self.link(child_index, dependency);
            }
        }
        for id in item.optional_after() {
            if let Some(earlier) = self.child_by_id(node_index, id) {
                self.link_indirectly(child_index, earlier);
            }
        }
    }

    fn link(&mut self, child_index: ChildIndex, after: ChildIndex) {
        self.child[child_index].edges.get_or_insert_default().after.push(after);
        self.child[after].edges.get_or_insert_default().dependents.push(child_index);

        let is_followed = self.child[child_index]
            .item
            .restart_with()
            .iter()
            .any(|id| **id == *self.child[after].item.id);
        if is_followed && !self.child[after].summary.job {
            self.child[child_index].edges.get_or_insert_default().followed.push(after);
            self.child[after].edges.get_or_insert_default().followers.push(child_index);
        }
    }

    pub(crate) fn unlink_edges(&mut self, child_index: ChildIndex) {
        let Some(edges) = self.child[child_index].edges.take() else { return };
        let node_index = self.child[child_index].node;
        let dependencies = edges.stop_later();
        let dependents = edges.stop_earlier();
        for &dependency in &dependencies {
            if let Some(edges) = &mut self.child[dependency].edges {
                edges.dependents.retain(|&other| other != child_index);
                edges.followers.retain(|&other| other != child_index);
                edges.indirect_dependents.remove(&child_index);
            }
        }
        for &dependent in &dependents {
            if let Some(edges) = &mut self.child[dependent].edges {
                edges.after.retain(|&other| other != child_index);
                edges.followed.retain(|&other| other != child_index);
                edges.indirect_after.remove(&child_index);
            }
        }
        // These neighbours may have been waiting only for `child_index`, to stop or to start.
        for other in dependencies.into_iter().chain(dependents) {
            self.nodes[node_index].notice(other);
        }
        self.wake(node_index);
    }
}
