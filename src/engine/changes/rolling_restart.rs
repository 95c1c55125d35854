//! Rolling restarts: applies a new plan to a running pool, one instance at a time.
//!
//! Siblings with the same `pool` number do the same work. If the strategy restarts each of them
//! alone, an apply restarts one instance and waits for it to be ready before it restarts the next.
//! Meanwhile the others keep running their old configuration.
//!
//! If the rolling restart stalls, the apply request is answered anyway, because the stall may last
//! indefinitely.
//!
//! The embedder can guard an instance that may be busy. The rolling restart then waits for its
//! permission to stop it.
//!
//! A retry starts whatever is on disk by then. The embedder therefore lets the retried generation
//! hold up the rolling restart, unless it has started from the files that were applied.

use super::apply::ApplyToken;
use crate::changes::trial::MIN_UPTIME;
use crate::interface::event::{Gen, PathId};
use crate::interface::fact::{ByApply, Incident, What};
use crate::interface::spec::Strategy;
use crate::ordering::listed::Op;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::records::node::{Msg, NodeIndex};
use crate::records::plan::SupervisorSpec;
use crate::{Engine, Time, Verb};
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How long an instance that hangs in its start or stop delays the routine restarts of the rest of
/// its pool.
const LONGEST_TURN: Duration = Duration::from_secs(300);

/// A rolling restart in progress.
#[derive(Clone, Debug)]
pub(crate) struct RollingRestart {
    /// The instances that still run the old configuration.
    remaining: VecDeque<(ChildIndex, Gen)>,
    /// Children that have to be ready before the next instance restarts.
    awaited: Vec<ChildIndex>,
    /// The instance that was replaced first. The roll also halts if it fails after it was ready.
    canary: Option<ChildIndex>,
    /// The children at which the rolling restart has halted. Their further starts are retries.
    halted_at: BTreeSet<ChildIndex>,
    /// The child whose retry holds up the rolling restart. Stopping that child does not change it.
    held_by: Option<ChildIndex>,
    /// The guarded generation that is next.
    guarded: Option<Gen>,
    /// The token of the apply, kept until the rolling restart has finished or stalled.
    token: Option<ApplyToken>,
    incident: Incident,
}

impl RollingRestart {
    /// Returns the children that have to be ready before the next instance restarts, or else that
    /// instance.
    pub fn awaited_or_next(&self) -> Vec<ChildIndex> {
        let next = self.remaining.front().map(|&(child_index, _)| child_index);
        if self.awaited.is_empty() { Vec::from_iter(next) } else { self.awaited.clone() }
    }
}

/// Returns the ids of the children in `plan` that follow one of `dependencies`, directly or
/// indirectly.
fn followers_in<'a>(
    plan: &'a SupervisorSpec,
    dependencies: impl Iterator<Item = &'a str>,
) -> HashSet<&'a str> {
    let mut direct: HashMap<&str, Vec<&str>> = HashMap::new();
    for item in &plan.items {
        for followed in item.restart_with() {
            direct.entry(followed).or_default().push(&item.id);
        }
    }

    let mut found = HashSet::new();
    let mut open: Vec<&str> = dependencies.collect();
    while let Some(dependency) = open.pop() {
        let followers = direct.remove(dependency).unwrap_or_default();
        open.extend(followers.into_iter().filter(|&follower| found.insert(follower)));
    }
    found
}

impl Engine {
    /// Sets whether a rolling restart needs a permission to stop this generation.
    pub(crate) fn set_roll_guard(&mut self, generation: Gen, is_guarded: bool) {
        if is_guarded {
            self.roll_guards.insert(generation);
        } else {
            self.roll_guards.remove(&generation);
        }
    }

    /// Returns whether a rolling restart waits for the permission to stop this generation.
    pub fn is_roll_waiting(&self, generation: Gen) -> bool {
        let roll = self
            .generations
            .get(&generation)
            .and_then(|&child_index| self.node_of(child_index).roll.as_ref());
        roll.is_some_and(|roll| roll.guarded == Some(generation))
            && self.roll_guards.contains(&generation)
    }

    /// Permits a rolling restart to stop this generation.
    pub(crate) fn permit_roll(&mut self, generation: Gen) {
        self.roll_guards.remove(&generation);
        if let Some(&child_index) = self.generations.get(&generation) {
            self.wake(self.child[child_index].node);
        }
    }

    /// Gives up the rolling restart that waits for this generation.
    pub(crate) fn cancel_roll(&mut self, generation: Gen) {
        if let Some(&child_index) = self.generations.get(&generation)
            && self.is_roll_waiting(generation)
        {
            let node_index = self.child[child_index].node;
            self.nodes[node_index].roll = None;
            self.cancel_next_round(child_index);
            self.wake(node_index);
        }
    }

    /// Returns whether this generation is the retry of a child at which a rolling restart has
    /// halted.
    pub fn is_retry_in_roll(&self, generation: Gen) -> bool {
        let Some(&child_index) = self.generations.get(&generation) else { return false };
        let roll = self.node_of(child_index).roll.as_ref();
        roll.is_some_and(|roll| roll.halted_at.contains(&child_index))
    }

    /// Returns whether this generation keeps a rolling restart from stopping further instances.
    pub fn is_holding_roll(&self, generation: Gen) -> bool {
        self.roll_holders.contains(&generation)
    }

    pub(crate) fn set_roll_holder(&mut self, generation: Gen, is_holding: bool) {
        if is_holding {
            self.roll_holders.insert(generation);
        } else {
            self.roll_holders.remove(&generation);
        }
    }

    /// Continues the rolling restart that this generation has held up.
    pub(crate) fn release_roll(&mut self, generation: Gen) {
        if self.roll_holders.remove(&generation)
            && let Some(&child_index) = self.generations.get(&generation)
        {
            let node_index = self.child[child_index].node;
            if let Some(roll) = &mut self.nodes[node_index].roll
                && roll.held_by == Some(child_index)
            {
                roll.held_by = None;
            }
            self.wake(node_index);
        }
    }

    /// Returns a child that holds up the rolling restart of this supervisor.
    fn roll_holder(&self, node_index: NodeIndex) -> Option<ChildIndex> {
        let mut holders = self.roll_holders.iter().filter_map(|it| self.generations.get(it));
        holders.find(|&&child_index| self.is_child_of(child_index, node_index)).copied()
    }

    /// Returns whether a routine restart of this generation has to wait so that its pool keeps
    /// serving: another instance is being restarted, or has not come back from its restart.
    pub fn waits_for_pool(&self, now: Time, generation: Gen) -> bool {
        let Some(&child_index) = self.generations.get(&generation) else { return false };
        let node = self.node_of(child_index);
        let is_peer =
            |&other: &ChildIndex| other != child_index && self.are_in_one_pool(child_index, other);

        let is_restarting = |other: ChildIndex| {
            let peer = &self.child[other];
            let elapsed = now.since(peer.history.since);
            match peer.state {
                ChildStatus::Up { ready: true } => {
                    peer.mark || elapsed < MIN_UPTIME && !self.is_new_instance(other)
                }
                ChildStatus::Parked => self.is_on_trial(other) && !self.is_held(other),
                ChildStatus::Down | ChildStatus::Done | ChildStatus::Pending { .. } => false,
                _ => elapsed < LONGEST_TURN && !self.is_new_instance(other),
            }
        };
        let is_queued_restart = |msg: &Msg| match msg {
            Msg::Request(request) if matches!(request.verb, Verb::Restart { .. }) => {
                self.paths[request.to].child.as_ref().is_some_and(is_peer)
            }
            _ => false,
        };

        self.children(self.child[child_index].node).filter(is_peer).any(is_restarting)
            || node.mail.iter().any(is_queued_restart)
    }

    /// Returns whether a child was added at run time and has never been restarted. Such children
    /// can come and go all the time.
    fn is_new_instance(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        self.paths[child.path].dynamic && child.history.restarts == 0
    }

    /// Returns whether this child is the instance that a rolling restart is replacing.
    pub(crate) fn is_rolling(&self, child_index: ChildIndex) -> bool {
        let roll = self.node_of(child_index).roll.as_ref();
        roll.is_some_and(|roll| roll.awaited.contains(&child_index))
            && self.are_in_one_pool(child_index, child_index)
    }

    /// Returns whether two siblings do the same work.
    pub(crate) fn are_in_one_pool(&self, one: ChildIndex, other: ChildIndex) -> bool {
        let pool = |child_index: ChildIndex| {
            self.child[child_index].worker().map_or(0, |worker| worker.pool)
        };
        self.node_of(one).sup.is_pool() || pool(one) != 0 && pool(one) == pool(other)
    }

    /// Returns the `changed` children that are to be restarted one at a time.
    pub(crate) fn children_to_roll(
        &self,
        node_index: NodeIndex,
        new: &SupervisorSpec,
        changed: &[ChildIndex],
    ) -> Vec<ChildIndex> {
        let has_pools = new.items.iter().any(|item| item.worker().is_some_and(|it| it.pool != 0));
        if !has_pools || new.strategy != Strategy::OneForOne || self.nodes[node_index].sup.is_pool()
        {
            return Vec::new();
        }

        let mut sizes: HashMap<u32, u32> = HashMap::new();
        let mut pools: HashMap<&str, u32> = HashMap::new();
        for item in &new.items {
            let pool = item.worker().map_or(0, |worker| worker.pool);
            *sizes.entry(pool).or_default() += 1;
            pools.insert(&item.id, pool);
        }

        // The followers of an instance stop first, and would have to do so again for each further
        // instance.
        let followed: HashSet<&str> =
            new.items.iter().flat_map(|item| item.restart_with()).map(|id| &**id).collect();
        let is_one_of_many = |child_index: ChildIndex| {
            let id = &*self.child[child_index].item.id;
            let pool = pools.get(id).copied().unwrap_or(0);
            pool != 0 && !followed.contains(id) && sizes.get(&pool).is_some_and(|&size| size > 1)
        };
        let serves = |child_index: ChildIndex| {
            self.child[child_index].state == ChildStatus::Up { ready: true }
        };

        // A follower cannot keep serving while its dependency restarts.
        let stopped =
            followers_in(new, changed.iter().map(|&child_index| &*self.child[child_index].item.id));
        let can_stay =
            |child_index: ChildIndex| !stopped.contains(&*self.child[child_index].item.id);

        changed
            .iter()
            .copied()
            .filter(|&child_index| {
                serves(child_index) && is_one_of_many(child_index) && can_stay(child_index)
            })
            .collect()
    }

    /// Begins the rolling restart of `instances` after the plans were swapped. `again` are the
    /// children that the swap starts.
    pub(crate) fn begin_rolling_restart(
        &mut self,
        node_index: NodeIndex,
        instances: Vec<ChildIndex>,
        again: &[ChildIndex],
        token: ApplyToken,
    ) {
        if instances.is_empty() {
            return;
        }

        let pool = |child_index: ChildIndex| {
            self.child[child_index].worker().map_or(0, |worker| worker.pool)
        };
        let pools: HashMap<u32, ChildIndex> =
            instances.iter().map(|&child_index| (pool(child_index), child_index)).collect();
        // An instance that serves is stopped only when its replacement could start: not while a
        // migration runs, for example.
        let needed: HashSet<PathId> = pools
            .values()
            .flat_map(|&child_index| self.relies_on(self.child[child_index].path))
            .collect();
        let is_earlier_oneshot = |child_index: ChildIndex| {
            !self.nodes[node_index].by_dependencies()
                && self.child[child_index].worker().is_some_and(|worker| worker.oneshot)
                && pools.values().any(|&other| self.child[child_index].seq < self.child[other].seq)
        };
        let comes_first = |&child_index: &ChildIndex| {
            pools.contains_key(&pool(child_index))
                || needed.contains(&self.child[child_index].path)
                || is_earlier_oneshot(child_index)
        };

        // A roll that continues an earlier one, after a daemon restart or a repeated apply, waits
        // where that one waited.
        let unfinished: Vec<ChildIndex> = self
            .children(node_index)
            .filter(|&child_index| {
                self.is_unfinished(self.child[child_index].path)
                    || self.is_stopped_on_trial(child_index) && self.is_unproven(child_index)
            })
            .collect();
        let awaited = again.iter().chain(&unfinished).copied().filter(comes_first);
        let awaited =
            awaited.filter(|&child_index| !self.is_left_to_next_round(child_index)).collect();

        let is_replaced = |child_index: &ChildIndex| {
            pools.contains_key(&pool(*child_index))
                && !again.contains(child_index)
                && self.child[*child_index].key == self.child[*child_index].wanted_key
        };
        let canary = unfinished.into_iter().find(is_replaced);

        let remaining = instances
            .into_iter()
            .map(|child_index| (child_index, self.child[child_index].generation))
            .collect();
        let roll = RollingRestart {
            remaining,
            awaited,
            canary,
            halted_at: BTreeSet::new(),
            held_by: None,
            guarded: None,
            token: Some(token),
            incident: self.current_incident,
        };
        self.nodes[node_index].roll = Some(Box::new(roll));
        self.wake(node_index);
    }

    /// Returns whether an operator has stopped an instance before it passed the trial of an apply.
    /// The stop proves nothing about the release, so the rolling restart keeps waiting for it.
    fn is_stopped_on_trial(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        self.is_held(child_index)
            && self.are_in_one_pool(child_index, child_index)
            && self.is_on_apply_trial(child.path)
            && child.state != (ChildStatus::Up { ready: true })
    }

    /// Returns whether `child_index` has failed, or waits for something that is not on its way up.
    fn is_stalled(&self, child_index: ChildIndex) -> bool {
        let is_down = |child_index: ChildIndex| {
            matches!(
                self.child[child_index].state,
                ChildStatus::Pending { .. } | ChildStatus::Parked | ChildStatus::Down
            )
        };
        let node = self.child[child_index].node;
        let mut needed = self
            .relies_on(self.child[child_index].path)
            .into_iter()
            .filter_map(|id| self.paths[id].child);
        // These are the steps and services that the listed order puts in its way.
        let mut in_its_way = std::iter::successors(Some(child_index), |&it| {
            let is_waiting = self.child[it].state == ChildStatus::Waiting;
            is_waiting.then(|| self.step_before(it).or_else(|| self.service_before(it)))?
        });
        in_its_way.any(is_down)
            || self.child[child_index].is_held_back() && self.stays_down_without(child_index, None)
            || self.child[child_index].state == ChildStatus::Waiting
                && needed.any(|other| self.child[other].node == node && is_down(other))
    }

    /// Returns whether an operation has to finish before the rolling restart continues.
    fn delays_roll(&self, node_index: NodeIndex, op: &Op, roll: &RollingRestart) -> bool {
        let is_of_same_apply =
            op.token.as_ref().zip(roll.token.as_ref()).is_some_and(|(a, b)| Arc::ptr_eq(a, b));
        let instances = roll.remaining.iter().map(|&(child_index, _)| child_index);
        is_of_same_apply
            || !self.can_run_beside(node_index, op, instances.chain(roll.awaited.iter().copied()))
    }

    /// Restarts the next instance if the previous one is ready. Returns whether a restart was
    /// begun.
    pub(crate) fn advance_rolling_restart(&mut self, node_index: NodeIndex) -> bool {
        let Some(mut roll) = self.nodes[node_index].roll.take() else { return false };
        if self.nodes[node_index].is_ending() {
            return false;
        }
        if self.nodes[node_index].ops.iter().any(|op| self.delays_roll(node_index, op, &roll)) {
            self.nodes[node_index].roll = Some(roll);
            return false;
        }

        roll.guarded = None;
        let is_awaited = |child_index: &ChildIndex| {
            if !self.is_child_of(*child_index, node_index) {
                return false;
            }
            let child = &self.child[*child_index];
            let is_wanted = child.desired == DesiredState::Up && !self.is_held(*child_index);
            let is_settled = matches!(
                child.state,
                ChildStatus::Up { ready: true } | ChildStatus::Done | ChildStatus::Down
            );
            // A request to start it ends the operator's stop before the instance starts.
            let is_not_back = matches!(child.state, ChildStatus::Down | ChildStatus::Parked)
                && roll.halted_at.contains(child_index)
                && self.are_in_one_pool(*child_index, *child_index);
            is_wanted && !is_settled || is_not_back || self.is_stopped_on_trial(*child_index)
        };

        let has_failed = |child_index: &ChildIndex| {
            self.is_child_of(*child_index, node_index)
                && self.has_failed_trial(self.child[*child_index].path)
        };
        if let Some(canary) = roll.canary
            && has_failed(&canary)
            && !roll.awaited.contains(&canary)
        {
            roll.awaited.push(canary);
        }
        roll.awaited.retain(is_awaited);

        if !roll.awaited.is_empty() {
            for &child_index in &roll.awaited {
                if self.is_stalled(child_index) {
                    roll.token = None;
                    roll.halted_at.insert(child_index);
                }
            }
            self.nodes[node_index].roll = Some(roll);
            return false;
        }

        while let Some((child_index, generation)) = roll.remaining.pop_front() {
            let is_still_due = self.is_child_of(child_index, node_index)
                && self.is_current(child_index, generation)
                && self.child[child_index].key != self.child[child_index].wanted_key
                && self.restarts_on_key_change(child_index, self.child[child_index].item.restart);
            if !is_still_due {
                continue;
            }
            roll.held_by = roll.held_by.or_else(|| self.roll_holder(node_index));
            if let Some(holder) = roll.held_by {
                roll.remaining.push_front((child_index, generation));
                roll.awaited.push(holder);
                roll.halted_at.insert(holder);
                roll.token = None;
                self.nodes[node_index].roll = Some(roll);
                return false;
            }

            let is_early = self.await_turn_in_apply(child_index);
            let is_behind_step = !is_early
                && self
                    .step_above(child_index)
                    .is_some_and(|it| self.is_unfinished(self.child[it].path));
            if is_behind_step {
                roll.token = None;
            }
            if is_early || is_behind_step || self.roll_guards.contains(&generation) {
                roll.remaining.push_front((child_index, generation));
                roll.guarded = (!is_early && !is_behind_step).then_some(generation);
                self.nodes[node_index].roll = Some(roll);
                return false;
            }

            roll.awaited.push(child_index);
            roll.canary.get_or_insert(child_index);
            self.current_incident = roll.incident;
            self.nodes[node_index].roll = Some(roll);

            self.child[child_index].incident = self.current_incident;
            self.record_fact(child_index, What::ByApply { what: ByApply::Restarted });
            self.child[child_index].history.count_restart();
            self.tolerate_lasting_outages(child_index);
            if self.nodes[node_index].by_dependencies() {
                self.restart_group_by_dependencies(node_index, child_index, &[child_index], true);
            } else {
                self.restart_group_listed(node_index, child_index, &[child_index], true);
            }
            return true;
        }

        false
    }
}
