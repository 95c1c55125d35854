//! Applies a new plan to a running tree, changing only what differs.
//!
//! The new plan arrives as one request for the whole tree. It is passed down as one message (an
//! [`ApplyPart`]) per supervisor, parents before children. Each supervisor compares its children with the new
//! plan and then takes these steps, none of which counts toward the restart limit:
//!
//! 1. Stop the removed and changed children, in reverse order of the old plan.
//! 2. Swap the plans.
//! 3. Start the new and changed children, in the order of the new plan.
//!
//! | child | result |
//! |---|---|
//! | same id, kind and [`Key`] | keeps running; the rest of its specification changes in place |
//! | different key | restarts, with its restart group under the *new* plan |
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
//! Restart windows, counters and delays are kept. A supervisor that only waits for readiness handles its part
//! at once; otherwise the part is queued like a request. A newer part replaces one that is still queued.
//!
//! Every child that an apply starts is on trial: see [`crate::trial`].

use crate::difference::Difference;
use crate::effect::ErrorKind;
use crate::event::{Apply, Gen, Key, PathId, ReqId};
use crate::fact::{ByApply, Incident, What};
use crate::ordering::listed::Op;
use crate::records::child::{ChildIx, ChildStatus, DesiredState, NO_CHILD};
use crate::records::forest;
use crate::records::node::{Msg, NodeIx, Phase, WaitKind};
use crate::records::paths::FOREST;
use crate::records::plan::{ChildSpec, SupervisorSpec};
use crate::records::timers::Alarm;
use crate::spec::{Restart, Worker};
use crate::trial::Trial;
use crate::{Engine, Reply};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// A reference held by every unfinished part of an apply. The request is answered when no part holds it any
/// more. It contains the old and new keys of pool instances.
pub(crate) type ApplyToken = Arc<Vec<(Key, Key)>>;

/// The part of a new plan that concerns one supervisor.
#[derive(Debug)]
pub(crate) struct ApplyPart {
    sup: Arc<SupervisorSpec>,
    token: ApplyToken,
    incident: Incident,
}

/// An [`ApplyPart`] that waits for children to stop before the plans are swapped.
#[derive(Debug)]
pub(crate) struct PendingSwap {
    part: ApplyPart,
    /// Children to start after the swap, if they still exist.
    to_start: Vec<ChildIx>,
    /// In dependency order, the children that must be down before the swap and may start only after it.
    must_be_down: Vec<ChildIx>,
    /// In dependency order, the children that are marked to stop only because of this swap.
    pub marked: Vec<ChildIx>,
    /// Children that keep running during the swap and are then restarted one at a time.
    rolling: Vec<ChildIx>,
}

impl Engine {
    /// Returns whether an apply is in progress, so that a supervisor may still follow its previous plan.
    #[doc(hidden)]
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
        if let Some(of) = self.trees.iter_mut().find(|t| t.root == root) {
            of.seed = tree.seed;
            if let Some((earlier, _)) = of.applying.replace((id, token.clone())) {
                self.reply(earlier, Reply::Error(ErrorKind::Overtaken));
            }
        }
        let item = Arc::new(forest::root_spec(tree));
        let (place, old) = (self.child[root].path, self.child[root].item.clone());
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
        self.post_apply_part(root, &token);
    }

    /// Checks an apply request and returns the root of the tree that it concerns.
    pub(crate) fn validate_apply(&self, path: &str, apply: &Apply) -> Result<ChildIx, ErrorKind> {
        let root = self.paths.below(FOREST, path).and_then(|place| self.paths[place].child);
        let root = root.ok_or(ErrorKind::NotFound)?;
        let item = forest::root_spec(apply.tree.clone());
        let sound = item.supervisor().is_some_and(|sup| sup.is_sound());
        if *apply.tree.id == *path && sound { Ok(root) } else { Err(ErrorKind::BadSpec) }
    }

    /// Replies to each apply request whose parts have all finished.
    pub(crate) fn reply_to_finished_applies(&mut self) {
        for i in 0..self.trees.len() {
            if let Some((id, _)) = self.trees[i].applying.take_if(|(_, token)| Arc::strong_count(token) == 1)
            {
                let ends = self.child[self.trees[i].root].sub.is_some_and(|n| self.nodes[n].is_ending());
                self.reply(id, if ends { Reply::Error(ErrorKind::Overtaken) } else { Reply::Ok });
            }
        }
    }

    /// Sends the supervisor `c` its part of the apply. The child record of `c` must already have the new
    /// specification.
    fn post_apply_part(&mut self, c: ChildIx, token: &ApplyToken) {
        let (Some(n), Some(sup)) = (self.child[c].sub, self.child[c].item.supervisor()) else { return };
        let part = ApplyPart { sup: sup.clone(), token: token.clone(), incident: self.current_incident };
        let node = &mut self.nodes[n];
        if node.is_ending() {
            return;
        }
        if node.phase == Phase::Opening {
            node.sup = part.sup.clone();
        }
        node.mail.retain(|msg| !matches!(msg, Msg::Apply(_)));
        self.post(n, Msg::Apply(Box::new(part)));
    }

    /// Restarts adopted children whose key differs from the plan, in the same way as an apply.
    pub(crate) fn restart_outdated_adoptees(&mut self, n: NodeIx) {
        if self.children(n).any(|c| self.child[c].key != self.child[c].wanted_key) {
            let part = ApplyPart {
                sup: self.nodes[n].sup.clone(),
                token: ApplyToken::default(),
                incident: self.current_incident,
            };
            self.post(n, Msg::Apply(Box::new(part)));
        }
    }

    /// Handles an [`ApplyPart`] from the supervisor's mailbox by stopping the children that are removed or
    /// changed.
    pub(crate) fn apply_part(&mut self, n: NodeIx, part: ApplyPart) {
        self.current_incident = part.incident;
        let waits = self.nodes[n].swap.take();
        for c in waits.iter().flat_map(|swap| &swap.marked).copied() {
            if self.is_child_of(c, n)
                && self.child[c].mark
                && matches!(self.child[c].st, ChildStatus::Up { .. } | ChildStatus::Starting)
            {
                self.clear_stop_mark(c);
                self.nodes[n].changed.push(c);
            }
        }
        self.nodes[n].roll = None;
        let Difference { removed, mut changed, along } = self.difference(n, &part.sup, &part.token);
        let rolling = self.children_to_roll(n, &part.sup, &changed);
        changed.retain(|c| !rolling.contains(c));
        if self.nodes[n].sup.is_pool() && part.sup.is_pool() && removed.is_empty() {
            return self.apply_to_pool(n, part, changed);
        }
        // Children that an earlier part stopped, or is stopping, start with this part unless it removes them.
        let mut to_start = Vec::new();
        if let Some(swap) = waits {
            let on_its_way = |c: &ChildIx| {
                matches!(self.child[*c].st, ChildStatus::Stopping { .. } | ChildStatus::Ended { .. })
            };
            let down = |c: &ChildIx| !self.child[*c].st.is_live();
            to_start.extend(swap.to_start.iter().copied().filter(down));
            to_start.extend(swap.must_be_down.iter().copied().filter(on_its_way));
        }
        to_start.retain(|&c| self.is_child_of(c, n) && !removed.contains(&c));
        to_start.iter().for_each(|&c| self.child[c].want = DesiredState::Up);
        for &c in &removed {
            self.child[c].want = DesiredState::Down;
            self.child[c].incident = self.current_incident;
            if self.child[c].st.is_live() {
                self.record_fact(c, What::ByApply { what: ByApply::Stopped });
            }
        }
        for &c in &changed {
            self.child[c].want = DesiredState::Up;
            self.child[c].incident = self.current_incident;
            self.clear_parked(c);
            self.record_fact(c, What::ByApply { what: ByApply::Restarted });
        }
        for &(x, because) in &along {
            self.child[x].want = DesiredState::Up;
            if self.child[x].st.is_live() {
                self.record_sibling_restart(x, because);
            }
        }
        // The restart type in the new plan decides whether a child that stops now starts again.
        let planned: HashMap<&str, Restart> =
            part.sup.items.iter().map(|item| (&*item.id, item.restart)).collect();
        for &c in changed.iter().chain(along.iter().map(|(x, _)| x)) {
            let child = &mut self.child[c];
            child.traits.restart = planned.get(&*child.item.id).copied().unwrap_or(child.traits.restart);
            child.past.restarts += u32::from(child.st.is_live());
        }
        to_start.extend(changed.iter().copied().chain(along.iter().map(|&(x, _)| x)));
        let must_be_down: Vec<ChildIx> = removed.into_iter().chain(to_start.iter().copied()).collect();
        let mut live: Vec<ChildIx> =
            must_be_down.iter().copied().filter(|&c| self.child[c].st.is_live()).collect();
        live.sort_by_key(|&c| self.child[c].seq);
        live.dedup();
        if self.nodes[n].by_dependencies() {
            let mut marked = Vec::new();
            live.retain(|&c| !self.is_being_cancelled(c));
            for c in live.into_iter().rev() {
                if !self.child[c].mark {
                    marked.push(c);
                }
                self.mark_to_stop(c);
            }
            self.nodes[n].swap =
                Some(Box::new(PendingSwap { part, to_start, must_be_down, marked, rolling }));
            self.wake(n);
        } else {
            let old = self.nodes[n].op.take().unwrap_or_default();
            let token = Some(part.token.clone());
            let swap =
                Some(Box::new(PendingSwap { part, to_start, must_be_down, marked: Vec::new(), rolling }));
            let stop = live.into_iter().collect();
            self.nodes[n].op = Some(Op { stop, swap, token, incident: self.current_incident, ..old });
            self.wake(n);
        }
        self.mark_children_dirty(n);
    }

    /// Leaves a parked child down, with an empty restart window, so that it can be started.
    fn clear_parked(&mut self, c: ChildIx) {
        if self.child[c].st == ChildStatus::Parked {
            self.paths.stick(self.child[c].path, |s| s.parked = None);
            self.child[c].extensions().window.clear();
            self.reset_backoff(c);
            self.cancel_timer(c);
            self.set_state(c, ChildStatus::Down);
        }
    }

    /// In dependency order, returns whether a pending swap can proceed because all removed and changed
    /// children are down.
    pub(crate) fn can_swap_plans(&self, n: NodeIx) -> bool {
        let node = &self.nodes[n];
        node.swap.as_ref().is_some_and(|swap| {
            let down = |&c: &ChildIx| !self.is_child_of(c, n) || !self.child[c].st.is_live();
            let stays_so = swap.part.sup.order == node.sup.order && !swap.part.sup.is_pool();
            swap.must_be_down.iter().all(down) && (stays_so || node.marked == 0)
        })
    }

    /// In listed order, returns whether `c` is to start after the pending swap.
    pub(crate) fn starts_after_swap(&self, c: ChildIx) -> bool {
        let op = self.node_of(c).op.as_ref();
        op.and_then(|op| op.swap.as_ref()).is_some_and(|swap| swap.to_start.contains(&c))
    }

    /// In dependency order, returns whether `c` must not start before the pending swap.
    pub(crate) fn waits_for_swap(&self, n: NodeIx, c: ChildIx) -> bool {
        self.nodes[n].swap.as_ref().is_some_and(|swap| swap.must_be_down.contains(&c))
    }

    /// Replaces the supervisor's plan with the new one, and starts the new and changed children.
    pub(crate) fn swap_plans(&mut self, n: NodeIx, swap: PendingSwap) {
        let PendingSwap { part, to_start: mut again, rolling: mut rolled, .. } = swap;
        self.current_incident = part.incident;
        let removed = self.difference(n, &part.sup, &part.token).removed;
        for c in removed.into_iter().filter(|&c| !self.child[c].st.is_live()).collect::<Vec<ChildIx>>() {
            self.reply_to_waiters(c, |of| of == WaitKind::Stopped, Reply::Ok);
            self.reply_to_waiters(c, |_| true, Reply::Error(ErrorKind::Overtaken));
            if let Some(op) = &mut self.nodes[n].op {
                op.forget(c);
            }
            again.retain(|&x| x != c);
            self.drop_child(c);
        }
        again.retain(|&c| self.is_child_of(c, n));
        let was_listed = !self.nodes[n].by_dependencies();
        let old = std::mem::replace(&mut self.nodes[n].sup, part.sup.clone());
        let mut fresh = Vec::new();
        if !part.sup.is_pool() {
            let known: HashMap<&str, &ChildSpec> =
                old.items.iter().filter(|_| !old.is_pool()).map(|item| (&*item.id, &**item)).collect();
            for (at, item) in part.sup.items.iter().enumerate() {
                if let Some(place) = self.paths.below(self.nodes[n].path, &item.id) {
                    self.paths[place].nth = at as u32;
                }
                match self.child_by_id(n, &item.id) {
                    Some(c) if self.child[c].st.is_live() && self.child[c].is_supervisor() => {
                        self.update_spec(c, item.clone());
                        self.post_apply_part(c, &part.token);
                    }
                    Some(c) => {
                        if self.gains_autostart(c, item) {
                            self.paths.stick(self.child[c].path, |s| s.stopped = false);
                            self.record_fact(c, What::ByApply { what: ByApply::Started });
                            again.push(c);
                        }
                        self.update_spec(c, item.clone());
                    }
                    None if known.get(&*item.id).is_some_and(|old| self.stays_dropped(n, old, item)) => {}
                    None => fresh.push((at, item.clone())),
                }
            }
        }
        for (at, item) in fresh {
            let place = self.intern_planned_path(self.nodes[n].path, at, &item);
            let c = self.add_planned(n, item, place);
            self.child[c].incident = self.current_incident;
            if self.child[c].st == ChildStatus::Waiting {
                self.record_fact(c, What::ByApply { what: ByApply::Started });
                again.push(c);
            }
        }
        self.sort_children_by_plan(n);
        for &c in &again {
            self.put_on_trial(self.child[c].path);
            self.queue_for_start(c);
        }
        rolled.retain(|&c| self.is_child_of(c, n));
        self.start_under_new_plan(n, &again, was_listed, part.token.clone());
        self.begin_rolling_restart(n, rolled, &again, part.token);
    }

    /// Returns whether `c` is a manual child that was never started, and the new plan starts it
    /// automatically.
    pub(crate) fn gains_autostart(&self, c: ChildIx, planned: &ChildSpec) -> bool {
        let child = &self.child[c];
        let never_ran = child.past.generation == Gen(0) && child.st == ChildStatus::Down;
        child.item.is_manual()
            && !planned.is_manual()
            && never_ran
            && self.paths[child.path].is_stopped()
            && !self.has_saved_stop(child.path)
    }

    /// Queues a child for starting, unless it is live, parked or held.
    fn queue_for_start(&mut self, c: ChildIx) {
        if self.child[c].st.is_live() || self.child[c].st == ChildStatus::Parked || self.is_held(c) {
            return;
        }
        if self.child[c].wanted_key != self.child[c].key {
            self.child[c].past.tries = 0;
        }
        self.child[c].want = DesiredState::Up;
        self.cancel_timer(c);
        self.set_state(c, ChildStatus::Waiting);
    }

    fn mark_children_dirty(&mut self, n: NodeIx) {
        self.list_children(n).into_iter().for_each(|c| self.mark_dirty(c));
    }

    /// Rebuilds the dependency graph or the start operation after the plans were swapped.
    fn start_under_new_plan(&mut self, n: NodeIx, again: &[ChildIx], was_listed: bool, token: ApplyToken) {
        let all = self.list_children(n);
        for &c in &all {
            self.unlink_edges(c);
        }
        if self.nodes[n].by_dependencies() {
            self.nodes[n].op = None;
            self.link_all_edges(n);
            for c in all {
                self.nodes[n].notice(c);
            }
        } else {
            let node = &mut self.nodes[n];
            node.changed.clear();
            node.barred.clear();
            let old = node.op.take().unwrap_or_default();
            let mut start: HashSet<ChildIx> = old.start.iter().chain(again.iter().copied()).collect();
            start.extend(self.unblocked_waiting_children(n, was_listed));
            let start = all.into_iter().rev().filter(|c| start.contains(c)).collect();
            self.nodes[n].op =
                Some(Op { start, swap: None, token: Some(token), incident: self.current_incident, ..old });
        }
        self.mark_children_dirty(n);
        self.wake(n);
    }

    /// In listed order, returns the waiting children that no sibling's pending restart will start. The
    /// sibling that they waited for may have been removed, or the strategy may have changed.
    pub(crate) fn unblocked_waiting_children(&self, n: NodeIx, was_listed: bool) -> Vec<ChildIx> {
        let mut with_another = HashSet::new();
        let holds_up =
            |c: ChildIx| self.child[c].st.is_pending() || self.has_failed_trial(self.child[c].path);
        for p in self.children(n).filter(|&c| was_listed && holds_up(c)) {
            with_another.extend(self.listed_restart_group(n, p));
        }
        let waits = |c: &ChildIx| match self.child[*c].st {
            ChildStatus::Waiting => !with_another.contains(c),
            // In dependency order several children start at once. The listed start continues after the last
            // of them.
            ChildStatus::Starting | ChildStatus::Up { ready: false } => !was_listed,
            _ => false,
        };
        self.children(n).filter(waits).collect()
    }

    /// Sorts the children into the order of the plan, with those added through the API at the end.
    pub(crate) fn sort_children_by_plan(&mut self, n: NodeIx) {
        let position: HashMap<&str, usize> =
            self.nodes[n].sup.items.iter().enumerate().map(|(i, item)| (&*item.id, i)).collect();
        let mut all = self.list_children(n);
        all.sort_by_key(|&c| position.get(&*self.child[c].item.id).copied().unwrap_or(usize::MAX));
        self.relink(n, &all);
    }

    /// Links the children of a supervisor in this order.
    fn relink(&mut self, n: NodeIx, all: &[ChildIx]) {
        let mut last = NO_CHILD;
        self.nodes[n].first = NO_CHILD;
        for (&c, seq) in all.iter().zip(1..) {
            self.child[c].prev = last;
            self.child[c].seq = seq;
            self.child[c].next = NO_CHILD;
            match last {
                NO_CHILD => self.nodes[n].first = c,
                last => self.child[last].next = c,
            }
            last = c;
        }
        let node = &mut self.nodes[n];
        node.last = last;
        node.last_seq = all.len() as u32;
    }

    /// Applies a new plan to a pool. Its instances stay, and those whose key has changed restart one at a
    /// time.
    fn apply_to_pool(&mut self, n: NodeIx, part: ApplyPart, changed: Vec<ChildIx>) {
        let old = self.nodes[n].sup.items[0].clone();
        self.nodes[n].sup = part.sup.clone();
        let template = part.sup.items[0].clone();
        for c in self.list_children(n) {
            let wanted = self.wanted_instance_key(c, &old, &template, &part.token);
            self.update_spec(c, template.clone());
            self.set_wanted_key(c, wanted);
        }
        // Instances that do not serve are replaced first, all at once.
        let (serving, others): (Vec<ChildIx>, Vec<ChildIx>) =
            changed.into_iter().partition(|&c| self.child[c].st == ChildStatus::Up { ready: true });
        for &c in &others {
            self.child[c].incident = self.current_incident;
            self.child[c].want = DesiredState::Up;
            self.child[c].past.restarts += 1;
            self.record_fact(c, What::ByApply { what: ByApply::Restarted });
            self.clear_parked(c);
            self.queue_for_start(c);
        }
        if !others.is_empty() {
            let stop = others.iter().copied().filter(|&c| self.child[c].st.is_live()).collect();
            let start = others.iter().rev().copied().collect();
            let token = Some(part.token.clone());
            self.begin_operation(
                n,
                Op { stop, start, token, incident: self.current_incident, ..Op::default() },
            );
        }
        self.begin_rolling_restart(n, serving, &others, part.token);
    }

    /// Returns the key that the pool instance `c` should run when the template changes from `old` to `new`.
    pub(crate) fn wanted_instance_key(
        &self,
        c: ChildIx,
        old: &ChildSpec,
        new: &ChildSpec,
        keys: &ApplyToken,
    ) -> Key {
        let (runs, wanted) = (self.child[c].key, self.child[c].wanted_key);
        match keys.iter().find(|(from, _)| *from == wanted || *from == runs) {
            Some(&(_, to)) => to,
            None if wanted == old.key => new.key,
            // This also cancels a replacement that an earlier apply did not get to.
            None => runs,
        }
    }

    pub(crate) fn is_child_of(&self, c: ChildIx, n: NodeIx) -> bool {
        self.child[c].node == n && self.paths[self.child[c].path].child == Some(c)
    }

    /// Gives a child a new specification. Its `key` still identifies what the running generation was started
    /// with.
    fn update_spec(&mut self, c: ChildIx, item: Arc<ChildSpec>) {
        let wanted = item.key;
        self.replace_spec(c, item);
        self.set_wanted_key(c, wanted);
        // If the new plan removes the readiness probe, a child that waits for it would otherwise wait
        // forever.
        if self.child[c].st == (ChildStatus::Up { ready: false })
            && let Some(Worker { oneshot: false, ready, .. }) = self.child[c].worker()
            && !ready.probe
        {
            let settled = self.now + ready.settle;
            self.set_timer(c, settled, Alarm::Settled(c));
        }
    }

    fn set_wanted_key(&mut self, c: ChildIx, key: Key) {
        let child = &mut self.child[c];
        child.wanted_key = key;
        // A crash can start the new configuration before the apply gets to it, and that start is a trial too.
        match child.past.trial {
            Trial::AlreadyRun => {}
            _ if child.key != key => child.past.trial = Trial::Next,
            Trial::Next if child.st == (ChildStatus::Up { ready: true }) => child.past.trial = Trial::None,
            _ => {}
        }
        self.paths.touch(self.child[c].path);
    }

    /// Creates path records for newly planned children, and marks those of removed children to be freed with
    /// the child.
    fn update_planned_paths(&mut self, place: PathId, old: &SupervisorSpec, new: &SupervisorSpec) {
        let planned: HashMap<&str, &ChildSpec> =
            new.items.iter().filter(|_| !new.is_pool()).map(|item| (&*item.id, &**item)).collect();
        let mut before: HashMap<&str, &ChildSpec> = HashMap::new();
        for item in old.items.iter().filter(|_| !old.is_pool()) {
            before.insert(&item.id, item);
            if !planned.contains_key(&*item.id)
                && let Some(gone) = self.paths.below(place, &item.id)
            {
                self.remove_planned_path(gone);
            }
        }
        for (at, item) in new.items.iter().enumerate().filter(|_| !new.is_pool()) {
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

    /// Clears the overrides of a path and its descendants, and lets their records be freed once they have no
    /// child.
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
