//! Dependency order (`order = "dependencies"`): children start and stop in parallel, as far as `after`
//! allows.
//!
//! There is no operation object, and the mailbox is always open. Each child has a state and a stop mark.
//! After every change, two rules are evaluated for the child and its neighbours:
//!
//! * A marked child may stop when none of its dependents is both running and marked. The check looks through
//!   dependents that are down to the ones that depend on them.
//! * A waiting child may start when all of its dependencies are ready or done and unmarked, **and** no
//!   transitive dependent (under `one_for_all`, no sibling) is marked and still running. A child thus never
//!   starts while a dependent still has to stop.
//!
//! A crash marks the running members of its restart group and makes the others wait, so overlapping groups
//! merge automatically. If a marked child exits by itself, that counts as its stop. An operator's stop
//! affects only the named child, and its dependents keep running.

use super::listed::Progress;
use crate::Engine;
use crate::records::child::{ChildIx, ChildStatus, DesiredState, Edges};
use crate::records::node::{NodeIx, Phase};
use crate::spec::Strategy;
use std::collections::HashSet;

impl Engine {
    /// Applies the start and stop rules to every changed child and its neighbours, until nothing changes any
    /// more.
    pub(crate) fn advance_by_dependencies(&mut self, n: NodeIx) -> Progress {
        let mut batch = Vec::new();
        loop {
            std::mem::swap(&mut batch, &mut self.nodes[n].changed);
            if batch.is_empty() {
                if !self.can_swap_plans(n) {
                    break;
                }
                let swap = self.nodes[n].swap.take();
                swap.into_iter().for_each(|swap| self.swap_plans(n, *swap));
                if !self.nodes[n].by_dependencies() {
                    return self.advance_operation(n);
                }
            }
            for c in batch.drain(..) {
                if self.child[c].node == n {
                    self.advance_child(n, c);
                    self.advance_neighbours(n, c);
                }
            }
        }
        match self.nodes[n].phase {
            Phase::Ending(reason) => {
                if self.nodes[n].live == 0 {
                    self.finish_supervisor(n, reason);
                }
                Progress::Blocked
            }
            _ => Progress::Idle,
        }
    }

    fn advance_child(&mut self, n: NodeIx, c: ChildIx) {
        let child = &self.child[c];
        match child.st {
            ChildStatus::Ended { reason, .. } if child.mark => {
                self.current_incident = child.incident;
                self.check_shutdown_error(c, reason);
                self.settle_stopped_child(c);
            }
            ChildStatus::Up { .. } | ChildStatus::Starting if child.mark && self.may_stop(c) => {
                self.current_incident = child.incident;
                self.request_stop(c);
            }
            ChildStatus::Waiting if !self.may_start(c) => self.set_state(c, ChildStatus::Down),
            ChildStatus::Waiting if self.dependencies_are_ready(n, c) => {
                if self.is_blocked_by_sibling(n, c) {
                    self.nodes[n].barred.push(c);
                } else {
                    self.current_incident = child.incident;
                    self.begin_start(c);
                }
            }
            _ => {}
        }
    }

    fn advance_neighbours(&mut self, n: NodeIx, c: ChildIx) {
        let mut affected = self.edges(c, |e| &e.dependents).to_vec();
        affected.retain(|&x| self.child[x].st == ChildStatus::Waiting);
        // Their rows name the dependency that they wait for.
        affected.iter().for_each(|&x| self.mark_dirty(x));
        if self.nodes[n].marked > 0 {
            affected.extend(self.nearest_live(c, |e| &e.after));
        }
        self.nodes[n].barred.extend(affected);
        if !self.child[c].st.is_live() || self.child[c].st == (ChildStatus::Up { ready: true }) {
            for x in std::mem::take(&mut self.nodes[n].barred) {
                if self.child[x].node == n {
                    self.advance_child(n, x);
                }
            }
        }
    }

    fn may_stop(&self, c: ChildIx) -> bool {
        self.nearest_live(c, |e| &e.dependents).iter().all(|&d| !self.child[d].mark)
    }

    /// Returns the nearest live children along the edges that `which` selects, in reverse list order. The
    /// search continues through children that are down.
    fn nearest_live(&self, c: ChildIx, which: impl Fn(&Edges) -> &Vec<ChildIx>) -> Vec<ChildIx> {
        let mut found = Vec::new();
        let mut seen = HashSet::new();
        let mut open = vec![c];
        while let Some(x) = open.pop() {
            for &y in self.edges(x, &which) {
                if seen.insert(y) {
                    if self.child[y].st.is_live() { found.push(y) } else { open.push(y) }
                }
            }
        }
        found.sort_by_key(|&x| std::cmp::Reverse(self.child[x].seq));
        found
    }

    fn dependencies_are_ready(&self, n: NodeIx, c: ChildIx) -> bool {
        let is_ready = |&a: &ChildIx| {
            matches!(self.child[a].st, ChildStatus::Up { ready: true } | ChildStatus::Done)
                && !self.child[a].mark
        };
        // A job that is not asked to run only becomes idle. Its dependencies are checked when a run is due.
        let becomes_idle = self.child[c].traits.job && !self.has_start_request(c);
        !self.nodes[n].is_ending()
            && !self.waits_for_swap(n, c)
            && (becomes_idle || self.edges(c, |e| &e.after).iter().all(is_ready))
    }

    /// Returns whether `c` could not start again after a restart, because it waits for a child that is stopped or parked.
    /// `with_siblings`: the restart also starts the siblings that are down and not held.
    pub(crate) fn lacks_dependency(&self, c: ChildIx, with_siblings: bool) -> bool {
        let mut seen = HashSet::new();
        let mut open = vec![c];
        while let Some(x) = open.pop() {
            for &a in self.edges(x, |e| &e.after) {
                match self.child[a].st {
                    ChildStatus::Parked => return true,
                    ChildStatus::Down if !with_siblings || self.is_held(a) => return true,
                    ChildStatus::Waiting if seen.insert(a) => open.push(a),
                    _ => {}
                }
            }
        }
        false
    }

    /// Returns whether `c` must wait for a sibling that is marked to stop or, under `one_for_all`, is in
    /// backoff.
    fn is_blocked_by_sibling(&self, n: NodeIx, c: ChildIx) -> bool {
        let node = &self.nodes[n];
        if node.sup.strategy == Strategy::OneForAll {
            let delayed = |x: ChildIx| matches!(self.child[x].st, ChildStatus::Pending { until: Some(_) });
            return node.marked > 0 || node.phase == Phase::Running && self.children(n).any(delayed);
        }
        node.marked > 0
            && self.dependents(c).iter().any(|&d| self.child[d].mark && self.child[d].st.is_live())
    }

    fn edges(&self, c: ChildIx, which: impl Fn(&Edges) -> &Vec<ChildIx>) -> &[ChildIx] {
        self.child[c].edges.as_deref().map_or(&[], |e| which(e).as_slice())
    }

    /// Returns the transitive dependents of `c`, excluding `c`, in no particular order.
    fn dependents(&self, c: ChildIx) -> Vec<ChildIx> {
        let mut found = Vec::new();
        let mut seen = HashSet::from([c]);
        let mut open = vec![c];
        while let Some(x) = open.pop() {
            for &d in self.edges(x, |e| &e.dependents) {
                if seen.insert(d) {
                    found.push(d);
                    open.push(d);
                }
            }
        }
        found
    }

    /// Returns the restart group of `c`, including `c`, in list order.
    pub(crate) fn group_by_dependencies(&self, n: NodeIx, c: ChildIx) -> Vec<ChildIx> {
        match self.nodes[n].sup.strategy {
            Strategy::OneForAll => self.list_children(n),
            _ => {
                let mut group = self.dependents(c);
                group.push(c);
                group.sort_by_key(|&x| self.child[x].seq);
                group
            }
        }
    }

    /// Marks the running members of a restart group to stop, and queues the others for starting. `c` itself
    /// is not queued while its backoff lasts.
    pub(crate) fn restart_group_by_dependencies(
        &mut self,
        n: NodeIx,
        c: ChildIx,
        group: &[ChildIx],
        now: bool,
    ) {
        let takes_part = |x: ChildIx| x == c || !(self.is_held(x) || self.child[x].st == ChildStatus::Parked);
        let group: Vec<ChildIx> = group.iter().copied().filter(|&x| takes_part(x)).collect();
        let (live, down): (Vec<ChildIx>, Vec<ChildIx>) =
            group.into_iter().partition(|&x| self.child[x].st.is_live());
        for x in live.into_iter().rev() {
            self.child[x].want = DesiredState::Up;
            if x != c {
                self.record_sibling_restart(x, c);
            }
            self.mark_to_stop(x);
        }
        for x in down.into_iter().filter(|&x| now || x != c) {
            self.child[x].want = DesiredState::Up;
            self.child[x].incident = self.current_incident;
            self.cancel_timer(x);
            self.set_state(x, ChildStatus::Waiting);
        }
        self.wake(n);
    }

    pub(crate) fn mark_to_stop(&mut self, c: ChildIx) {
        let n = self.child[c].node;
        if !std::mem::replace(&mut self.child[c].mark, true) {
            self.nodes[n].marked += 1;
            self.mark_dirty(c);
        } else if let Some(swap) = &mut self.nodes[n].swap {
            swap.marked.retain(|&x| x != c);
        }
        self.nodes[n].changed.push(c);
        self.wake(n);
    }

    pub(crate) fn clear_stop_mark(&mut self, c: ChildIx) {
        if std::mem::take(&mut self.child[c].mark) {
            let n = self.child[c].node;
            self.nodes[n].marked -= 1;
            self.mark_dirty(c);
        }
    }

    /// Stops one child without stopping its dependents.
    pub(crate) fn bring_down_by_dependencies(&mut self, c: ChildIx) {
        match self.child[c].st {
            ChildStatus::Up { .. } | ChildStatus::Starting => {
                self.mark_to_stop(c);
                self.request_stop(c);
            }
            st if st.is_live() => self.mark_to_stop(c),
            _ => self.settle_stopped_child(c),
        }
    }

    /// Marks every running child to stop, because the supervisor is stopping.
    pub(crate) fn mark_all_to_stop(&mut self, n: NodeIx) {
        self.nodes[n].barred.clear();
        for c in self.list_children(n).into_iter().rev() {
            if self.child[c].st.is_live() {
                self.child[c].incident = self.current_incident;
                self.mark_to_stop(c);
            }
        }
    }

    /// Stops a child and its transitive dependents at an operator's request, dependents first.
    pub(crate) fn stop_with_dependents(&mut self, n: NodeIx, c: ChildIx) {
        for x in self.dependents(c) {
            let path = self.child[x].path;
            self.paths.stick(path, |s| s.stopped = true);
            self.record_path_fact(path, crate::What::StoppedByHand);
            self.child[x].want = DesiredState::Down;
            self.child[x].incident = self.current_incident;
            if self.child[x].st.is_live() { self.mark_to_stop(x) } else { self.settle_stopped_child(x) }
        }
        self.child[c].want = DesiredState::Down;
        if self.child[c].st.is_live() {
            self.mark_to_stop(c);
        }
        self.wake(n);
    }

    pub(crate) fn link_all_edges(&mut self, n: NodeIx) {
        for c in self.list_children(n) {
            self.link_dependencies(c);
        }
    }

    /// Adds the edges of a new child: to its dependencies, and from the siblings that already name it in
    /// `after`.
    pub(crate) fn link_edges(&mut self, c: ChildIx) {
        let n = self.child[c].node;
        if !self.nodes[n].by_dependencies() {
            return;
        }
        self.link_dependencies(c);
        let id = self.child[c].item.id.clone();
        for d in self.list_children(n) {
            if self.child[d].item.after.iter().any(|after| **after == *id) {
                self.link(d, c);
            }
        }
    }

    fn link_dependencies(&mut self, c: ChildIx) {
        let (n, item) = (self.child[c].node, self.child[c].item.clone());
        for id in &item.after {
            if let Some(a) = self.child_by_id(n, id) {
                self.link(c, a);
            }
        }
    }

    fn link(&mut self, c: ChildIx, after: ChildIx) {
        self.child[c].edges.get_or_insert_default().after.push(after);
        self.child[after].edges.get_or_insert_default().dependents.push(c);
    }

    pub(crate) fn unlink_edges(&mut self, c: ChildIx) {
        let Some(edges) = self.child[c].edges.take() else { return };
        let n = self.child[c].node;
        for &a in &edges.after {
            if let Some(e) = &mut self.child[a].edges {
                e.dependents.retain(|&x| x != c);
            }
        }
        for &d in &edges.dependents {
            if let Some(e) = &mut self.child[d].edges {
                e.after.retain(|&x| x != c);
            }
        }
        // These neighbours may have been waiting only for `c`, to stop or to start.
        for x in edges.after.into_iter().chain(edges.dependents) {
            self.nodes[n].notice(x);
        }
        self.wake(n);
    }
}
