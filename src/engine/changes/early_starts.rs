//! Keeps a slow stop in an apply from holding back the starts that it does not concern.
//!
//! Once the removed children are down, the supervisor and its children that are down get the new
//! plan ahead of the swap. The running children keep their specification until the swap, and so
//! nested supervisors and rolling restarts leave alone what a stopping child may still be using.
//! Only if an early start has to [wait for a group](super::order) do the nested supervisors that
//! are ordered by `after` get their parts too.
//!
//! A one-shot waits for the swap, because a migration must not run under the old code. So does
//! every child that starts after it, or after a child that has yet to stop. A one-shot that has
//! [already run](Trial::AlreadyRun) holds nothing back. If an early start fails, it gets a
//! [second try](super::second_tries).

use super::apply::{ApplyPart, Reach};
use super::trial::Trial;
use crate::interface::spec::{Order, Strategy};
use crate::ordering::listed::Op;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::NodeIndex;
use crate::records::plan::{ChildSpec, SupervisorSpec};
use crate::records::timers::Alarm;
use crate::{Engine, PathId};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// How long a start waits for unrelated stops. Ordinary stops are quicker, so they free their ports
/// first.
const DELAY: Duration = Duration::from_secs(1);

/// Returns whether a supervisor starts any child before all stops of its part have finished.
pub(super) fn has_early_starts(sup: &SupervisorSpec) -> bool {
    let has_unrelated_children = match sup.strategy {
        Strategy::OneForOne => true,
        Strategy::RestForOne => sup.order == Order::Dependencies,
        Strategy::OneForAll | Strategy::SimpleOneForOne => false,
    };
    has_unrelated_children && sup.contains_failures
}

impl Engine {
    /// Returns whether `new` is or contains a one-shot that `old` does not have in this form, and
    /// that has yet to run.
    pub(super) fn has_new_oneshot(
        &self,
        path: PathId,
        old: Option<&ChildSpec>,
        new: &ChildSpec,
    ) -> bool {
        let Some(sup) = new.supervisor() else {
            return new.worker().is_some_and(|it| it.oneshot && !it.job)
                && old.is_none_or(|old| old.key != new.key)
                && self.trial(path) != Trial::AlreadyRun;
        };
        let before = old.and_then(ChildSpec::supervisor).into_iter().flat_map(|old| &old.items);
        let before: HashMap<&str, &ChildSpec> = before.map(|item| (&*item.id, &**item)).collect();
        sup.items.iter().any(|item| {
            // The template of a pool has no path of its own.
            let below = self.paths.below(path, &item.id).unwrap_or(path);
            self.has_new_oneshot(below, before.get(&*item.id).copied(), item)
        })
    }

    /// Makes a supervisor look for early starts, unless it has swapped its plans by then.
    pub(crate) fn schedule_early_starts(&mut self, node_index: NodeIndex) {
        let node = &mut self.nodes[node_index];
        if has_early_starts(&node.sup)
            && let Some(swap) = node.pending_swap_mut()
            && swap.review_at.is_none()
        {
            swap.review_at = Some(self.now + DELAY);
            self.timers.set(self.now + DELAY, Alarm::Stalled(node_index));
        }
    }

    /// Queues the early starts if they are due. Returns whether the supervisor has changed.
    pub(crate) fn start_early(&mut self, node_index: NodeIndex) -> bool {
        let Some(swap) = self.nodes[node_index].pending_swap_mut() else { return false };
        if swap.review_at.take_if(|at| *at <= self.now).is_none() {
            return false;
        }
        let part = swap.part.clone();
        let mut to_start = swap.to_start.clone();
        let planned = part.sup.items.iter().map(|item| (&*item.id, &**item)).collect();
        if !self.can_install_early(node_index, &part, &planned) {
            return false;
        }

        self.current_incident = part.incident;
        self.drop_removed(node_index, &part);
        to_start.retain(|&child_index| self.is_child_of(child_index, node_index));
        to_start.extend(self.install_plan(node_index, &part, Reach::DownChildren));
        to_start.sort_by_key(|&child_index| self.child[child_index].seq);
        to_start.dedup();
        let ops = std::mem::take(&mut self.nodes[node_index].ops);
        self.nodes[node_index].ops = ops.into_iter().map(|op| self.sorted(op)).collect();
        if self.nodes[node_index].by_dependencies() {
            self.start_under_new_plan(node_index, &[], false, part.token.clone());
        }

        let held_back = self.held_back(node_index, &to_start, &planned);
        let (late, early): (Vec<_>, Vec<_>) =
            to_start.into_iter().partition(|it| held_back.contains(it));
        for &child_index in &early {
            self.queue_trial(child_index);
        }
        self.mark_involved_children_dirty(node_index);
        let may_wait = |&it: &ChildIndex| {
            self.has_obstacle_in_apply(it) || !self.child[it].item.optional_after().is_empty()
        };
        if early.iter().any(may_wait) {
            self.post_early_parts(node_index, &part, &held_back);
        }

        let node = &mut self.nodes[node_index];
        if let Some(swap) = node.pending_swap_mut() {
            swap.must_be_down.clone_from(&late);
            swap.to_start = late;
            swap.early.extend(&early);
        }
        if !node.by_dependencies() {
            let start = early.into_iter().rev().collect();
            node.ops.push(Op {
                start,
                token: Some(part.token.clone()),
                incident: part.incident,
                ..Op::default()
            });
        }
        true
    }

    /// Sends their parts to the running supervisors that are ordered against a sibling and are not
    /// `held_back`.
    fn post_early_parts(
        &mut self,
        node_index: NodeIndex,
        part: &ApplyPart,
        held_back: &HashSet<ChildIndex>,
    ) {
        for item in &part.sup.items {
            let Some(child_index) = self.child_by_id(node_index, &item.id) else { continue };
            let child = &self.child[child_index];
            let is_ordered = child.edges.is_some() || item.predecessors().next().is_some();
            if child.sub.is_some()
                && is_ordered
                && !held_back.contains(&child_index)
                && !self.is_postponed(child_index)
            {
                self.update_spec(child_index, item.clone());
                self.post_apply_part(child_index, &part.token);
            }
        }
    }

    /// Returns whether the running children can keep their old specification under the new plan.
    fn can_install_early(
        &self,
        node_index: NodeIndex,
        part: &ApplyPart,
        planned: &HashMap<&str, &ChildSpec>,
    ) -> bool {
        let node = &self.nodes[node_index];
        let is_live = |child_index: &ChildIndex| self.child[*child_index].state.is_live();
        let fits = |child_index: ChildIndex| {
            let child = &self.child[child_index];
            let Some(new) = planned.get(&*child.item.id) else { return true };
            // Old and new dependencies together could form a cycle.
            let is_kept =
                |id: &str| new.predecessors().any(|it| it == id) || !planned.contains_key(id);
            let keeps_order = child.item.predecessors().all(is_kept);
            // Once such a child is dropped, only the old plan shows that it has to run again.
            keeps_order
                && !(child.is_temporary()
                    && self.has_new_oneshot(child.path, Some(&child.item), new))
        };

        part.sup.has_rules_of(&node.sup)
            && !self.difference(node_index, &part.sup, &part.token).removed.iter().any(is_live)
            && self.children(node_index).filter(is_live).all(fits)
    }

    /// Returns the children that must not start before the swap.
    fn held_back(
        &self,
        node_index: NodeIndex,
        to_start: &[ChildIndex],
        planned: &HashMap<&str, &ChildSpec>,
    ) -> HashSet<ChildIndex> {
        let node = &self.nodes[node_index];
        let starting: HashSet<&ChildIndex> = to_start.iter().collect();
        let runs_oneshot = |child_index: &ChildIndex| {
            let child = &self.child[*child_index];
            let Some(new) = planned.get(&*child.item.id) else { return false };
            let starts = starting.contains(child_index);
            (starts || child.is_supervisor())
                && self.has_new_oneshot(child.path, (!starts).then_some(&child.item), new)
        };

        let mut open: Vec<ChildIndex> = if node.by_dependencies() {
            self.children(node_index).filter(runs_oneshot).collect()
        } else {
            self.children(node_index).skip_while(|it| !runs_oneshot(it)).collect()
        };
        open.extend(
            to_start.iter().filter(|&&child_index| self.child[child_index].state.is_live()),
        );
        open.extend(node.ops.iter().flat_map(|op| op.stop.iter().chain(op.start.iter())));

        let mut found = HashSet::new();
        while let Some(child_index) = open.pop() {
            if found.insert(child_index) {
                let id = &*self.child[child_index].item.id;
                let later =
                    self.child[child_index].edges.iter().flat_map(|edges| edges.stop_earlier());
                open.extend(
                    later.filter(|&it| self.child[it].item.predecessors().any(|other| other == id)),
                );
            }
        }
        found
    }

    /// Returns the `early` starts that are unfinished, and takes them out of their operations. The
    /// starts after the swap wait for them in listed order.
    pub(super) fn reclaim_early_starts(
        &mut self,
        node_index: NodeIndex,
        mut early: Vec<ChildIndex>,
    ) -> Vec<ChildIndex> {
        let stopping: HashSet<_> =
            self.nodes[node_index].ops.iter().flat_map(|op| op.stop.iter()).collect();
        early.retain(|&it| {
            self.is_child_of(it, node_index) && self.is_on_its_way_up(it) && !stopping.contains(&it)
        });

        let taken: HashSet<&ChildIndex> = early.iter().collect();
        for op in &mut self.nodes[node_index].ops {
            op.start = op.start.iter().filter(|it| !taken.contains(it)).collect();
        }
        early
    }

    pub(crate) fn is_on_its_way_up(&self, child_index: ChildIndex) -> bool {
        matches!(
            self.child[child_index].state,
            ChildStatus::Waiting | ChildStatus::Starting | ChildStatus::Up { ready: false }
        )
    }
}
