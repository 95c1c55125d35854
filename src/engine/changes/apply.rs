//! Applies a new plan to a running tree, changing only what differs.
//!
//! The new plan arrives as one request for the whole tree. It is passed down as one message (an
//! [`ApplyPart`]) per supervisor, parents before children. Each supervisor compares its children
//! with the new plan and then takes these steps, none of which counts toward the restart limit:
//!
//! 1. Stop the removed and changed children, in reverse order of the old plan.
//! 2. Swap the plans.
//! 3. Start the new and changed children, in the order of the new plan.
//!
//! If the stops take long, the starts that they do not concern [go ahead](super::early_starts). The
//! work of different supervisors [keeps the order of the tree](super::order).
//!
//! | child | result |
//! |---|---|
//! | same id, kind and [`Key`] | keeps running; the rest of its specification changes in place |
//! | different key | restarts, with its restart group and its followers under the *new* plan |
//! | different key, temporary or held | keeps running; its next start uses the new plan |
//! | different key, restart pending | starts at once with its backoff reset (with the same key it keeps its delay) |
//! | different key, finished one-shot (even if temporary) | runs again |
//! | different key, parked | starts; so does a parked supervisor with a change below it |
//! | down, or stopped by an operator | stays down, with the new specification |
//! | never started because it was manual, and no longer manual | starts |
//! | removed, or replaced by another kind | stops and is forgotten, with its operator overrides |
//! | new, or replacing another kind | starts |
//! | added through the API | stays, at the end of the list |
//! | planned but deleted through the API, or temporary and exited | returns with the supervisor's next incarnation |
//! | pool instance | stays if its key is unchanged; otherwise instances restart one at a time |
//! | one of several siblings in a `pool`, under `one_for_one` | likewise, each after the previous one is ready |
//!
//! Restart windows, counters and delays are kept. A supervisor that only waits for readiness
//! handles its part at once; otherwise the part is queued like a request. A newer part replaces one
//! that is still queued. The apply does not wait for an operation that it has nothing to do with.
//!
//! Every child that an apply starts is on trial: see [`crate::trial`].

use crate::changes::difference::Difference;
use crate::changes::trial::Trial;
use crate::interface::effect::ErrorKind;
use crate::interface::event::{Apply, Gen, Key, PathId, ReqId};
use crate::interface::fact::{ByApply, Incident, What};
use crate::interface::spec::{Restart, Tree, Worker};
use crate::ordering::listed::Op;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, NO_CHILD};
use crate::records::forest;
use crate::records::node::{Msg, NodeIndex, Phase, WaitKind};
use crate::records::paths::FOREST;
use crate::records::plan::{ChildSpec, SupervisorSpec};
use crate::records::timers::Alarm;
use crate::{Engine, Reply, Time};
use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// A reference held by every unfinished part of an apply. The request is answered when no part
/// holds it any more. It contains the old and new keys of pool instances.
pub(crate) type ApplyToken = Arc<Vec<(Key, Key)>>;

/// The part of a new plan that concerns one supervisor.
#[derive(Clone, Debug)]
pub(crate) struct ApplyPart {
    pub sup: Arc<SupervisorSpec>,
    pub token: ApplyToken,
    pub incident: Incident,
}

/// An [`ApplyPart`] that waits for children to stop before the plans are swapped.
#[derive(Clone, Debug)]
pub(crate) struct PendingSwap {
    pub part: ApplyPart,
    /// Children to start after the swap, if they still exist.
    pub to_start: Vec<ChildIndex>,
    /// The children that must be down before the swap and may start only after it.
    pub must_be_down: Vec<ChildIndex>,
    /// In dependency order, the children that are marked to stop only because of this swap.
    pub marked: Vec<ChildIndex>,
    /// Children that keep running during the swap and are then restarted one at a time.
    rolling: Vec<ChildIndex>,
    /// The children that were running until the apply stopped them.
    replaced: Vec<ChildIndex>,
    /// The members of its restart groups whose start would repeat a one-shot. They tolerate no
    /// outage.
    repeating: Vec<ChildIndex>,
    /// When the supervisor next looks for children that can start before the swap.
    pub review_at: Option<Time>,
    /// The children that it has let start.
    pub early: Vec<ChildIndex>,
}

/// The children that get their new specification.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reach {
    AllChildren,
    DownChildren,
}

impl Engine {
    /// Returns whether an apply is in progress, so that a supervisor may still follow its previous
    /// plan.
    pub fn is_applying(&self) -> bool {
        self.trees.iter().any(|tree| tree.applying.is_some())
    }

    /// Handles an `Apply` request for the tree at `path`.
    pub(crate) fn apply(&mut self, id: ReqId, path: &str, apply: Apply) {
        let root = match self.validate_apply(path, &apply) {
            Ok(root) => root,
            Err(kind) => return self.reply(id, Reply::Error(kind)),
        };

        let Apply { tree, instances } = apply;
        let token = Arc::new(instances);
        let last_generation = self.last_generation();
        if let Some(of) = self.trees.iter_mut().find(|t| t.root == root) {
            of.seed = tree.seed;
            of.second_tries.begin_apply(last_generation);
            if let Some((earlier, _)) = of.applying.replace((id, token.clone())) {
                self.reply(earlier, Reply::Error(ErrorKind::Overtaken));
            }
        }

        self.replace_root_spec(root, tree);
        self.order_apply(root, &token);
        self.post_apply_part(root, &token);
    }

    /// Gives the root of a tree its new specification, and makes the new paths known.
    pub(super) fn replace_root_spec(&mut self, root: ChildIndex, tree: Tree) {
        let item = Arc::new(forest::root_spec(tree));
        let place = self.child[root].path;
        let old = self.child[root].item.clone();
        if let (Some(old), Some(new)) = (old.supervisor(), item.supervisor()) {
            self.update_planned_paths(place, old, new);
        }

        self.set_expected_trials();
        let is_revived = self.is_unparked_by(root, &item) && !self.is_held(root);
        self.update_spec(root, item);
        if is_revived {
            self.put_on_trial(place);
            self.unpark(root);
        }
    }

    /// Checks an apply request and returns the root of the tree that it concerns.
    pub(crate) fn validate_apply(
        &self,
        path: &str,
        apply: &Apply,
    ) -> Result<ChildIndex, ErrorKind> {
        let root = self.paths.below(FOREST, path).and_then(|place| self.paths[place].child);
        let root = root.ok_or(ErrorKind::NotFound)?;
        let item = forest::root_spec(apply.tree.clone());
        let sound = item.supervisor().is_some_and(|sup| sup.is_sound());
        if *apply.tree.id == *path && sound { Ok(root) } else { Err(ErrorKind::BadSpec) }
    }

    /// Replies to each apply request whose parts have all finished.
    pub(crate) fn reply_to_finished_applies(&mut self) {
        for i in 0..self.trees.len() {
            if !self.is_delayed_by_order(self.trees[i].root)
                && let Some((id, _)) =
                    self.trees[i].applying.take_if(|(_, token)| Arc::strong_count(token) == 1)
            {
                let ends = self.child[self.trees[i].root]
                    .sub
                    .is_some_and(|node_index| self.nodes[node_index].is_ending());
                self.reply(id, if ends { Reply::Error(ErrorKind::Overtaken) } else { Reply::Ok });
            }
        }
    }

    /// Sends the supervisor `child_index` its part of the apply. The child record of `child_index`
    /// must already have the new specification.
    pub(super) fn post_apply_part(&mut self, child_index: ChildIndex, token: &ApplyToken) {
        let (Some(node_index), Some(sup)) =
            (self.child[child_index].sub, self.child[child_index].item.supervisor())
        else {
            return;
        };
        let part =
            ApplyPart { sup: sup.clone(), token: token.clone(), incident: self.current_incident };
        let node = &mut self.nodes[node_index];
        if node.is_ending() {
            return;
        }
        if node.phase == Phase::Opening {
            node.sup = part.sup.clone();
        }
        node.mail.retain(|msg| !matches!(msg, Msg::Apply(_)));
        self.post(node_index, Msg::Apply(Box::new(part)));
    }

    /// Restarts adopted children whose key differs from the plan, in the same way as an apply.
    pub(crate) fn restart_outdated_adoptees(&mut self, node_index: NodeIndex) {
        if self
            .children(node_index)
            .any(|child_index| self.child[child_index].key != self.child[child_index].wanted_key)
        {
            let part = ApplyPart {
                sup: self.nodes[node_index].sup.clone(),
                token: ApplyToken::default(),
                incident: self.current_incident,
            };
            self.post(node_index, Msg::Apply(Box::new(part)));
        }
    }

    /// Handles an [`ApplyPart`] from the supervisor's mailbox by stopping the children that are
    /// removed or changed.
    pub(crate) fn apply_part(&mut self, node_index: NodeIndex, part: ApplyPart) {
        self.current_incident = part.incident;
        if !Arc::ptr_eq(&self.nodes[node_index].sup, &part.sup) {
            // The embedder's rows also show settings that the engine does not know.
            for child_index in self.list_children(node_index) {
                self.mark_dirty(child_index);
            }
        }

        let conflicting =
            self.find_operations(node_index, |op| !self.can_apply_beside(node_index, op, &part));

        let earlier = self.cancel_pending_swap(node_index);
        self.nodes[node_index].roll = None;
        let Difference { removed, mut changed, along } =
            self.difference_in_round(node_index, &part);
        let rolling = self.children_to_roll(node_index, &part.sup, &changed);
        changed.retain(|child_index| !rolling.contains(child_index));
        if self.nodes[node_index].sup.is_pool() && part.sup.is_pool() && removed.is_empty() {
            return self.apply_to_pool(node_index, part, changed);
        }

        // Children that an earlier part stopped, or is stopping, start with this part unless it
        // removes them.
        let mut to_start = Vec::new();
        let mut replaced = Vec::new();
        let mut repeating = Vec::new();
        if let Some(swap) = earlier {
            let on_its_way = |child_index: &ChildIndex| {
                matches!(
                    self.child[*child_index].state,
                    ChildStatus::Stopping { .. } | ChildStatus::Ended { .. }
                )
            };
            let down = |child_index: &ChildIndex| !self.child[*child_index].state.is_live();
            to_start.extend(swap.to_start.iter().copied().filter(down));
            to_start.extend(swap.must_be_down.iter().copied().filter(on_its_way));
            replaced = swap.replaced;
            repeating = swap.repeating;
        }
        to_start.retain(|&child_index| {
            self.is_child_of(child_index, node_index) && !removed.contains(&child_index)
        });
        for &child_index in &to_start {
            self.child[child_index].desired = DesiredState::Up;
        }

        self.prepare_affected_children(&part.sup, &removed, &changed, &along);

        to_start.extend(changed.iter().copied().chain(along.iter().map(|&(other, _)| other)));
        replaced.retain(|&it| self.is_child_of(it, node_index) && !removed.contains(&it));
        replaced.extend(to_start.iter().copied().filter(|&it| self.child[it].state.is_live()));
        repeating.retain(|it| !removed.contains(it) && !changed.contains(it));
        repeating.extend(
            along.iter().map(|&(it, _)| it).filter(|&it| self.child[it].item.starts_a_oneshot()),
        );
        let must_be_down: Vec<ChildIndex> =
            removed.into_iter().chain(to_start.iter().copied()).collect();
        let swap = Box::new(PendingSwap {
            part,
            to_start,
            must_be_down,
            marked: Vec::new(),
            rolling,
            replaced,
            repeating,
            review_at: None,
            early: Vec::new(),
        });

        self.stop_before_swap(node_index, swap, &conflicting);
        self.note_pending_swap(node_index);
        self.schedule_early_starts(node_index);
        self.mark_involved_children_dirty(node_index);
    }

    /// In dependency order, takes the pending swap of an earlier part, and cancels its stops that
    /// have not begun.
    fn cancel_pending_swap(&mut self, node_index: NodeIndex) -> Option<Box<PendingSwap>> {
        let earlier = self.nodes[node_index].swap.take();
        for child_index in earlier.iter().flat_map(|swap| &swap.marked).copied() {
            if self.is_child_of(child_index, node_index)
                && self.child[child_index].mark
                && matches!(
                    self.child[child_index].state,
                    ChildStatus::Up { .. } | ChildStatus::Starting
                )
            {
                self.clear_stop_mark(child_index);
                self.nodes[node_index].changed.push(child_index);
            }
        }
        earlier
    }

    /// Records which children an apply removes and restarts, and sets their desired states. The
    /// lists are those of a [`Difference`].
    fn prepare_affected_children(
        &mut self,
        plan: &SupervisorSpec,
        removed: &[ChildIndex],
        changed: &[ChildIndex],
        along: &[(ChildIndex, ChildIndex)],
    ) {
        for &child_index in removed {
            self.child[child_index].desired = DesiredState::Down;
            self.child[child_index].incident = self.current_incident;
            if self.child[child_index].state.is_live() {
                self.record_fact(child_index, What::ByApply { what: ByApply::Stopped });
            }
        }

        for &child_index in changed {
            self.child[child_index].desired = DesiredState::Up;
            self.child[child_index].incident = self.current_incident;
            self.clear_parked(child_index);
            self.record_fact(child_index, What::ByApply { what: ByApply::Restarted });
        }
        for &(other, because) in along {
            self.child[other].desired = DesiredState::Up;
            self.child[other].incident = self.current_incident;
            if self.child[other].state.is_live() {
                self.record_sibling_restart(other, because);
            }
        }
        let follows = |item: &&Arc<ChildSpec>| !item.restart_with().is_empty();
        let followers: HashSet<&str> =
            plan.items.iter().filter(follows).map(|item| &*item.id).collect();
        for &(other, _) in along {
            if followers.contains(&*self.child[other].item.id) {
                self.mark_outdated(other);
            }
        }
        self.unpark_changed_below(along.iter().map(|&(other, _)| other).collect(), plan);

        // The restart type in the new plan decides whether a child that stops now starts again.
        let planned: HashMap<&str, Restart> =
            plan.items.iter().map(|item| (&*item.id, item.restart)).collect();
        for &child_index in changed.iter().chain(along.iter().map(|(other, _)| other)) {
            let child = &mut self.child[child_index];
            child.summary.restart =
                planned.get(&*child.item.id).copied().unwrap_or(child.summary.restart);
            if child.state.is_live() {
                child.history.count_restart();
            }
        }
    }

    /// Begins to stop the running children that must be down for `swap`. In listed order, the new
    /// operation takes over the `conflicting` ones.
    fn stop_before_swap(
        &mut self,
        node_index: NodeIndex,
        mut swap: Box<PendingSwap>,
        conflicting: &[usize],
    ) {
        let mut live: Vec<ChildIndex> = swap
            .must_be_down
            .iter()
            .copied()
            .filter(|&child_index| self.child[child_index].state.is_live())
            .collect();
        live.sort_by_key(|&child_index| self.child[child_index].seq);
        live.dedup();

        if self.nodes[node_index].by_dependencies() {
            live.retain(|&child_index| !self.is_being_cancelled(child_index));
            for child_index in live.into_iter().rev() {
                if !self.child[child_index].mark {
                    swap.marked.push(child_index);
                }
                self.mark_to_stop(child_index);
            }
            self.nodes[node_index].swap = Some(swap);
            self.wake(node_index);
        } else {
            let token = Some(swap.part.token.clone());
            let stop = live.into_iter().collect();
            let op = Op {
                stop,
                swap: Some(swap),
                token,
                incident: self.current_incident,
                ..Op::default()
            };
            self.merge_operations(node_index, op, conflicting);
        }
    }

    /// Leaves a parked child down, with an empty restart window, so that it can be started.
    fn clear_parked(&mut self, child_index: ChildIndex) {
        if self.child[child_index].state == ChildStatus::Parked {
            self.paths.stick(self.child[child_index].path, |sticky| sticky.parked = None);
            self.child[child_index].extensions().window.clear();
            self.reset_backoff(child_index);
            self.cancel_timer(child_index);
            self.set_state(child_index, ChildStatus::Down);
        }
    }

    /// Lets the next incarnation of these supervisors start the parked children that `plan`
    /// changes. A supervisor that restarts with a sibling gets no part of its own.
    fn unpark_changed_below(&mut self, mut supervisors: Vec<ChildIndex>, plan: &SupervisorSpec) {
        supervisors.retain(|&it| self.child[it].sub.is_some());
        if supervisors.is_empty() {
            return;
        }

        let planned: HashMap<&str, &ChildSpec> =
            plan.items.iter().map(|item| (&*item.id, &**item)).collect();
        for supervisor in supervisors {
            let new =
                planned.get(&*self.child[supervisor].item.id).and_then(|item| item.supervisor());
            let (Some(node_index), Some(new)) = (self.child[supervisor].sub, new) else { continue };

            for item in new.planned_children() {
                let child = self.child_by_id(node_index, &item.id);
                if let Some(child_index) = child.filter(|&it| self.is_retried_by(it, item)) {
                    self.paths.stick(self.child[child_index].path, |sticky| sticky.parked = None);
                }
            }
            self.unpark_changed_below(self.children(node_index).collect(), new);
        }
    }

    /// In dependency order, returns whether a pending swap can proceed because all removed and
    /// changed children are down.
    pub(crate) fn can_swap_plans(&self, node_index: NodeIndex) -> bool {
        let node = &self.nodes[node_index];
        node.swap.as_ref().is_some_and(|swap| {
            let down = |&child_index: &ChildIndex| {
                !self.is_child_of(child_index, node_index)
                    || !self.child[child_index].state.is_live()
            };
            let stays_so = swap.part.sup.order == node.sup.order && !swap.part.sup.is_pool();
            swap.must_be_down.iter().all(down) && (stays_so || node.marked == 0)
        })
    }

    /// In listed order, returns whether `child_index` is to start after the pending swap.
    pub(crate) fn starts_after_swap(&self, child_index: ChildIndex) -> bool {
        let mut swaps = self.node_of(child_index).ops.iter().filter_map(|op| op.swap.as_ref());
        swaps.any(|swap| swap.to_start.contains(&child_index))
    }

    /// In dependency order, returns whether `child_index` must not start before the pending swap.
    pub(crate) fn waits_for_swap(&self, node_index: NodeIndex, child_index: ChildIndex) -> bool {
        self.nodes[node_index]
            .swap
            .as_ref()
            .is_some_and(|swap| swap.must_be_down.contains(&child_index))
    }

    /// Replaces the supervisor's plan with the new one, and starts the new and changed children.
    pub(crate) fn swap_plans(&mut self, node_index: NodeIndex, swap: PendingSwap) {
        let PendingSwap {
            part,
            to_start: mut again,
            rolling: mut rolled,
            mut replaced,
            repeating,
            early,
            ..
        } = swap;
        self.current_incident = part.incident;

        let was_listed = !self.nodes[node_index].by_dependencies();
        let unready = self.reclaim_early_starts(node_index, early);
        self.drop_removed(node_index, &part);
        again.retain(|&child_index| self.is_child_of(child_index, node_index));
        replaced.retain(|&child_index| self.is_child_of(child_index, node_index));
        again.extend(self.install_plan(node_index, &part, Reach::AllChildren));
        for &child_index in &again {
            self.queue_trial(child_index);
        }

        rolled.retain(|&child_index| self.is_child_of(child_index, node_index));
        again.extend(unready);
        self.start_under_new_plan(node_index, &again, was_listed, part.token.clone());
        replaced.extend(&rolled);
        self.tolerate_for_replacements(replaced, &again);
        self.withdraw_tolerance(node_index, repeating, &again);
        self.begin_rolling_restart(node_index, rolled, &again, part.token);
    }

    pub(super) fn queue_trial(&mut self, child_index: ChildIndex) {
        self.put_on_trial(self.child[child_index].path);
        self.queue_for_start(child_index);
    }

    /// Forgets the children that are down and no longer planned.
    pub(super) fn drop_removed(&mut self, node_index: NodeIndex, part: &ApplyPart) {
        let mut removed = self.difference(node_index, &part.sup, &part.token).removed;
        removed.retain(|&child_index| !self.child[child_index].state.is_live());
        for child_index in removed {
            self.reply_to_waiters(child_index, |of| of == WaitKind::Stopped, Reply::Ok);
            self.reply_to_waiters(child_index, |_| true, Reply::Error(ErrorKind::Overtaken));
            self.remove_from_operation(child_index);
            self.drop_child(child_index);
        }
    }

    /// Gives a supervisor its new plan. Returns the children that start because they are new or no
    /// longer manual.
    pub(super) fn install_plan(
        &mut self,
        node_index: NodeIndex,
        part: &ApplyPart,
        reach: Reach,
    ) -> Vec<ChildIndex> {
        let mut again = Vec::new();
        let old = std::mem::replace(&mut self.nodes[node_index].sup, part.sup.clone());
        let mut fresh = Vec::new();
        if !part.sup.is_pool() {
            let known: LazyCell<HashMap<&str, &ChildSpec>, _> = LazyCell::new(|| {
                old.planned_children().iter().map(|item| (&*item.id, &**item)).collect()
            });
            for (at, item) in part.sup.items.iter().enumerate() {
                if let Some(place) = self.paths.below(self.nodes[node_index].path, &item.id) {
                    self.paths[place].nth = at as u32;
                }
                match self.child_by_id(node_index, &item.id) {
                    Some(child_index)
                        if reach == Reach::DownChildren
                            && self.child[child_index].state.is_live() => {}
                    // It restarts as a whole in the next round.
                    Some(child_index)
                        if self.child[child_index].sub.is_some()
                            && self.is_postponed(child_index) =>
                    {
                        self.update_spec(child_index, item.clone())
                    }
                    Some(child_index)
                        if self.child[child_index].state.is_live()
                            && self.child[child_index].is_supervisor() =>
                    {
                        self.update_spec(child_index, item.clone());
                        self.post_apply_part(child_index, &part.token);
                    }
                    Some(child_index) => {
                        if self.gains_autostart(child_index, item) {
                            self.paths.stick(self.child[child_index].path, |sticky| {
                                sticky.stopped = false
                            });
                            self.record_fact(child_index, What::ByApply { what: ByApply::Started });
                            again.push(child_index);
                        }
                        self.update_spec(child_index, item.clone());
                    }
                    None if known
                        .get(&*item.id)
                        .is_some_and(|old| self.stays_dropped(node_index, old, item)) => {}
                    None => fresh.push((at, item.clone())),
                }
            }
        }

        for (at, item) in fresh {
            let place = self.intern_planned_path(self.nodes[node_index].path, at, &item);
            let child_index = self.add_planned(node_index, item, place);
            self.child[child_index].incident = self.current_incident;
            if self.child[child_index].state == ChildStatus::Waiting {
                self.record_fact(child_index, What::ByApply { what: ByApply::Started });
                again.push(child_index);
            }
        }

        self.sort_children_by_plan(node_index);
        self.suspicions.is_plan_changed = true;
        again
    }

    /// Returns whether `child_index` is a manual child that was never started, and the new plan
    /// starts it automatically.
    pub(crate) fn gains_autostart(&self, child_index: ChildIndex, planned: &ChildSpec) -> bool {
        let child = &self.child[child_index];
        let never_ran = child.history.generation == Gen(0) && child.state == ChildStatus::Down;
        child.item.is_manual()
            && !planned.is_manual()
            && never_ran
            && self.paths[child.path].is_stopped()
            && !self.has_saved_stop(child.path)
    }

    /// Queues a child for starting, unless it is live, parked or held.
    fn queue_for_start(&mut self, child_index: ChildIndex) {
        if self.child[child_index].state.is_live()
            || self.child[child_index].state == ChildStatus::Parked
            || self.is_held(child_index)
        {
            return;
        }
        if self.child[child_index].wanted_key != self.child[child_index].key {
            self.child[child_index].history.tries = 0;
        }
        self.child[child_index].desired = DesiredState::Up;
        self.cancel_timer(child_index);
        self.set_state(child_index, ChildStatus::Waiting);
        // An unfinished step holds back only first starts. A waiting child is in no counter of its
        // supervisor that depends on this.
        self.child[child_index].was_ready = false;
    }

    /// Marks the children whose row or saved state can depend on the progress of an apply. It leaves
    /// out those that only stay up or done, because an apply can have a round for each child.
    pub(super) fn mark_involved_children_dirty(&mut self, node_index: NodeIndex) {
        let node = &self.nodes[node_index];
        let is_unsteady = |&it: &ChildIndex| match self.child[it].state {
            ChildStatus::Up { ready: true } => self.child[it].mark,
            ChildStatus::Done => self.is_postponed(it),
            _ => true,
        };

        let mut involved: Vec<ChildIndex> = self.children(node_index).filter(is_unsteady).collect();
        involved.extend(node.ops.iter().flat_map(|op| op.stop.iter().chain(op.start.iter())));
        involved.extend(node.pending_swap().into_iter().flat_map(|swap| &swap.must_be_down));
        for child_index in involved {
            if self.is_child_of(child_index, node_index) {
                self.mark_dirty(child_index);
            }
        }
    }

    /// Rebuilds the dependency graph or the start operation after the plans were swapped.
    pub(super) fn start_under_new_plan(
        &mut self,
        node_index: NodeIndex,
        again: &[ChildIndex],
        was_listed: bool,
        token: ApplyToken,
    ) {
        self.mark_involved_children_dirty(node_index);
        let all = self.list_children(node_index);
        for &child_index in &all {
            self.unlink_edges(child_index);
        }
        self.nodes[node_index].has_changed_step |=
            all.iter().any(|&other| self.child[other].summary.step);
        if self.nodes[node_index].by_dependencies() {
            self.nodes[node_index].ops.clear();
            self.link_all_edges(node_index);
            for child_index in all {
                self.nodes[node_index].notice(child_index);
                self.review_follower(child_index);
            }
        } else {
            for &child_index in &all {
                self.review_follower(child_index);
            }
            let node = &mut self.nodes[node_index];
            node.changed.clear();
            node.barred.clear();
            let old = node.ops.pop().unwrap_or_default();
            let others = std::mem::take(&mut node.ops);
            self.nodes[node_index].ops = others.into_iter().map(|op| self.sorted(op)).collect();

            let mut start: HashSet<ChildIndex> =
                old.start.iter().chain(again.iter().copied()).collect();
            // The waiting members of a restart group belong to the operation that restarts the
            // group.
            if self.nodes[node_index].ops.is_empty() || self.is_restarted_alone(node_index) {
                start.extend(self.unblocked_waiting_children(node_index, was_listed));
            }
            let start =
                all.into_iter().rev().filter(|child_index| start.contains(child_index)).collect();
            self.nodes[node_index].ops.push(Op {
                start,
                swap: None,
                token: Some(token),
                incident: self.current_incident,
                ..old
            });
        }
        self.wake(node_index);
    }

    /// In listed order, returns the waiting children that no operation or pending restart will
    /// start. The sibling that they waited for may have been removed, or the strategy may have
    /// changed.
    pub(crate) fn unblocked_waiting_children(
        &self,
        node_index: NodeIndex,
        was_listed: bool,
    ) -> Vec<ChildIndex> {
        let mut with_another = HashSet::new();
        let holds_up = |child_index: ChildIndex| {
            self.child[child_index].state.is_pending() || self.is_parked_on_trial(child_index)
        };
        for p in
            self.children(node_index).filter(|&child_index| was_listed && holds_up(child_index))
        {
            with_another.extend(self.listed_restart_group(node_index, p));
        }
        let waits = |child_index: &ChildIndex| match self.child[*child_index].state {
            ChildStatus::Waiting => !with_another.contains(child_index),
            // In dependency order several children start at once. The listed start continues after
            // the last of them.
            ChildStatus::Starting | ChildStatus::Up { ready: false } => !was_listed,
            _ => false,
        };
        let ops = &self.nodes[node_index].ops;
        let is_unclaimed =
            |child_index: &ChildIndex| !ops.iter().any(|op| self.is_part_of(op, *child_index));
        self.children(node_index).filter(waits).filter(is_unclaimed).collect()
    }

    /// Sorts the children into the order of the plan, with those added through the API at the end.
    pub(crate) fn sort_children_by_plan(&mut self, node_index: NodeIndex) {
        let position: HashMap<&str, usize> = self.nodes[node_index]
            .sup
            .items
            .iter()
            .enumerate()
            .map(|(i, item)| (&*item.id, i))
            .collect();
        let mut all = self.list_children(node_index);
        all.sort_by_cached_key(|&child_index| {
            position.get(&*self.child[child_index].item.id).copied().unwrap_or(usize::MAX)
        });
        self.relink(node_index, &all);
    }

    /// Links the children of a supervisor in this order.
    pub(crate) fn relink(&mut self, node_index: NodeIndex, all: &[ChildIndex]) {
        let mut last = NO_CHILD;
        self.nodes[node_index].first = NO_CHILD;
        for (&child_index, seq) in all.iter().zip(1..) {
            self.child[child_index].prev = last;
            self.child[child_index].seq = seq;
            self.child[child_index].next = NO_CHILD;
            match last {
                NO_CHILD => self.nodes[node_index].first = child_index,
                last => self.child[last].next = child_index,
            }
            last = child_index;
        }
        let node = &mut self.nodes[node_index];
        node.last = last;
        node.last_seq = all.len() as u32;
    }

    /// Applies a new plan to a pool. Its instances stay, and those whose key has changed restart
    /// one at a time.
    fn apply_to_pool(&mut self, node_index: NodeIndex, part: ApplyPart, changed: Vec<ChildIndex>) {
        let old = self.nodes[node_index].sup.items[0].clone();
        self.nodes[node_index].sup = part.sup.clone();
        let template = part.sup.items[0].clone();
        for child_index in self.list_children(node_index) {
            let wanted = self.wanted_instance_key(child_index, &old, &template, &part.token);
            self.update_spec(child_index, template.clone());
            self.set_wanted_key(child_index, wanted);
        }

        // Instances that do not serve are replaced first, all at once.
        let (serving, others): (Vec<ChildIndex>, Vec<ChildIndex>) =
            changed.into_iter().partition(|&child_index| {
                self.child[child_index].state == ChildStatus::Up { ready: true }
            });
        for &child_index in &others {
            self.child[child_index].incident = self.current_incident;
            self.child[child_index].desired = DesiredState::Up;
            self.child[child_index].history.count_restart();
            self.record_fact(child_index, What::ByApply { what: ByApply::Restarted });
            self.clear_parked(child_index);
            self.queue_for_start(child_index);
        }

        if !others.is_empty() {
            let stop = others
                .iter()
                .copied()
                .filter(|&child_index| self.child[child_index].state.is_live())
                .collect();
            let start = others.iter().rev().copied().collect();
            let token = Some(part.token.clone());
            self.begin_operation(
                node_index,
                Op { stop, start, token, incident: self.current_incident, ..Op::default() },
            );
        }

        self.begin_rolling_restart(node_index, serving, &others, part.token);
    }

    /// Returns the key that the pool instance `child_index` should run when the template changes
    /// from `old` to `new`.
    pub(crate) fn wanted_instance_key(
        &self,
        child_index: ChildIndex,
        old: &ChildSpec,
        new: &ChildSpec,
        keys: &ApplyToken,
    ) -> Key {
        let runs = self.child[child_index].key;
        let wanted = self.child[child_index].wanted_key;
        match keys.iter().find(|(from, _)| *from == wanted || *from == runs) {
            Some(&(_, to)) => to,
            None if wanted == old.key => new.key,
            // This also cancels a replacement that an earlier apply did not get to.
            None => runs,
        }
    }

    pub(crate) fn is_child_of(&self, child_index: ChildIndex, node_index: NodeIndex) -> bool {
        self.child[child_index].node == node_index
            && self.paths[self.child[child_index].path].child == Some(child_index)
    }

    /// Gives a child a new specification. Its `key` still identifies what the running generation
    /// was started with.
    pub(super) fn update_spec(&mut self, child_index: ChildIndex, item: Arc<ChildSpec>) {
        let wanted = item.key;
        if !Arc::ptr_eq(&self.child[child_index].item, &item) {
            self.mark_dirty(child_index);
        }
        self.replace_spec(child_index, item);
        self.set_wanted_key(child_index, wanted);
        // If the new plan removes the readiness probe, a child that waits for it would otherwise
        // wait forever.
        if self.child[child_index].state == (ChildStatus::Up { ready: false })
            && let Some(Worker { oneshot: false, ready, .. }) = self.child[child_index].worker()
            && !ready.probe
        {
            let settled = self.now + ready.settle;
            self.set_timer(child_index, settled, Alarm::Settled(child_index));
        }
    }

    fn set_wanted_key(&mut self, child_index: ChildIndex, key: Key) {
        let child = &mut self.child[child_index];
        let before = (child.wanted_key, child.history.trial, child.history.trial_by_operator);
        child.wanted_key = key;
        // If a release that was applied during an outage has failed, its rollback must be able to
        // start too.
        if child.key != key
            && !child.summary.job
            && let Some(extensions) = &mut child.extensions
        {
            extensions.tolerated.append(&mut extensions.started_despite);
        }

        // A crash can start the new configuration before the apply gets to it, and that start is a
        // trial too.
        match child.history.trial {
            Trial::AlreadyRun => {}
            _ if child.key != key => {
                child.history.trial = Trial::Next;
                child.history.trial_by_operator = false;
            }
            Trial::Next if child.state == (ChildStatus::Up { ready: true }) => {
                child.history.trial = Trial::None
            }
            _ => {}
        }
        if before != (key, child.history.trial, child.history.trial_by_operator) {
            self.mark_dirty(child_index);
        }
    }

    /// Creates path records for newly planned children, and marks those of removed children to be
    /// freed with the child.
    fn update_planned_paths(&mut self, place: PathId, old: &SupervisorSpec, new: &SupervisorSpec) {
        let planned: HashMap<&str, &ChildSpec> =
            new.planned_children().iter().map(|item| (&*item.id, &**item)).collect();
        let mut before: HashMap<&str, &ChildSpec> = HashMap::new();
        for item in old.planned_children() {
            before.insert(&item.id, item);
            if !planned.contains_key(&*item.id)
                && let Some(gone) = self.paths.below(place, &item.id)
            {
                self.remove_planned_path(gone);
            }
        }
        for (at, item) in new.planned_children().iter().enumerate() {
            let below = self.intern_planned_path(place, at, item);
            self.paths[below].dynamic = false;
            let empty = SupervisorSpec::empty();
            let old = before.get(&*item.id).and_then(|old| old.supervisor());
            let new = item.supervisor();
            if old.is_some() || new.is_some() {
                self.update_planned_paths(
                    below,
                    old.map_or(&empty, |sup| sup),
                    new.map_or(&empty, |sup| sup),
                );
            }
        }
    }

    /// Clears the overrides of a path and its descendants, and lets their records be freed once
    /// they have no child.
    pub(crate) fn remove_planned_path(&mut self, place: PathId) {
        for below in self.paths.all_below(place) {
            self.remove_planned_path(below);
        }
        self.paths.stick(place, |sticky| *sticky = Default::default());
        self.paths[place].dynamic = true;
        if self.paths[place].child.is_none() {
            self.paths.vanish(place);
        }
    }
}
