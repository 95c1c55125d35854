//! Rolling restarts: applies a new plan to a running pool, one instance at a time.
//!
//! Siblings with the same `pool` number do the same work. If the strategy restarts each of them alone, an
//! apply restarts one instance and waits for it to be ready before it restarts the next. Meanwhile the others
//! keep running their old configuration.
//!
//! If the rolling restart stalls, the apply request is answered anyway, because the stall may last
//! indefinitely.
//!
//! The embedder can guard an instance that may be busy. The rolling restart then waits for its permission to stop it.

use super::apply::ApplyToken;
use crate::event::{Gen, PathId};
use crate::fact::{ByApply, Incident, What};
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::records::node::NodeIndex;
use crate::records::plan::SupervisorSpec;
use crate::spec::Strategy;
use crate::{Effect, Engine, Time};
use std::collections::{HashMap, HashSet, VecDeque};

/// A rolling restart in progress.
#[derive(Debug)]
pub(crate) struct RollingRestart {
    /// The instances that still run the old configuration.
    remaining: VecDeque<(ChildIndex, Gen)>,
    /// Children that have to be ready before the next instance restarts.
    awaited: Vec<ChildIndex>,
    /// The instance that was replaced first. The roll also halts if it fails after it was ready.
    canary: Option<ChildIndex>,
    /// The guarded generation that is next.
    guarded: Option<Gen>,
    /// The token of the apply, kept until the rolling restart has finished or stalled.
    token: Option<ApplyToken>,
    incident: Incident,
}

impl Engine {
    /// Sets whether a rolling restart needs [`Engine::continue_roll`] to stop this generation.
    #[doc(hidden)]
    pub fn guard_roll(&mut self, generation: Gen, is_guarded: bool) {
        if is_guarded {
            self.roll_guards.insert(generation);
        } else {
            self.roll_guards.remove(&generation);
        }
    }

    /// Returns whether a rolling restart waits for the permission to stop this generation.
    #[doc(hidden)]
    pub fn is_roll_waiting(&self, generation: Gen) -> bool {
        let roll = self
            .generations
            .get(&generation)
            .and_then(|&child_index| self.node_of(child_index).roll.as_ref());
        roll.is_some_and(|roll| roll.guarded == Some(generation)) && self.roll_guards.contains(&generation)
    }

    /// Permits a rolling restart to stop this generation.
    #[doc(hidden)]
    pub fn continue_roll(&mut self, now: Time, generation: Gen, effects: &mut Vec<Effect>) {
        self.begin_turn(now, effects);
        self.roll_guards.remove(&generation);
        if let Some(&child_index) = self.generations.get(&generation) {
            self.wake(self.child[child_index].node);
        }
        self.end_turn(effects);
    }

    /// Returns the `changed` children that are to be restarted one at a time.
    pub(crate) fn children_to_roll(
        &self,
        node_index: NodeIndex,
        new: &SupervisorSpec,
        changed: &[ChildIndex],
    ) -> Vec<ChildIndex> {
        if new.strategy != Strategy::OneForOne || self.nodes[node_index].sup.is_pool() {
            return Vec::new();
        }
        let mut sizes: HashMap<u32, u32> = HashMap::new();
        let mut pools: HashMap<&str, u32> = HashMap::new();
        for item in &new.items {
            let pool = item.worker().map_or(0, |worker| worker.pool);
            *sizes.entry(pool).or_default() += 1;
            pools.insert(&item.id, pool);
        }
        let is_one_of_many = |child_index: ChildIndex| {
            let pool = pools.get(&*self.child[child_index].item.id).copied().unwrap_or(0);
            pool != 0 && sizes.get(&pool).is_some_and(|&size| size > 1)
        };
        let serves =
            |child_index: ChildIndex| self.child[child_index].state == ChildStatus::Up { ready: true };
        changed
            .iter()
            .copied()
            .filter(|&child_index| serves(child_index) && is_one_of_many(child_index))
            .collect()
    }

    /// Begins the rolling restart of `instances` after the plans were swapped. `again` are the children that
    /// the swap starts.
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
        let pool = |child_index: ChildIndex| self.child[child_index].worker().map_or(0, |worker| worker.pool);
        let pools: HashMap<u32, ChildIndex> =
            instances.iter().map(|&child_index| (pool(child_index), child_index)).collect();
        // An instance that serves is stopped only when its replacement could start: not while a migration runs, for example.
        let needed: HashSet<PathId> =
            pools.values().flat_map(|&child_index| self.relies_on(self.child[child_index].path)).collect();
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
        // A roll that continues an earlier one, after a daemon restart or a repeated apply, waits where that one waited.
        let unfinished: Vec<ChildIndex> = self
            .children(node_index)
            .filter(|&child_index| self.is_unfinished(self.child[child_index].path))
            .collect();
        let awaited = again.iter().chain(&unfinished).copied().filter(comes_first).collect();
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
            guarded: None,
            token: Some(token),
            incident: self.current_incident,
        };
        self.nodes[node_index].roll = Some(Box::new(roll));
        self.wake(node_index);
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
        let mut needed =
            self.relies_on(self.child[child_index].path).into_iter().filter_map(|id| self.paths[id].child);
        is_down(child_index)
            || self.child[child_index].state == ChildStatus::Waiting
                && needed.any(|other| self.child[other].node == node && is_down(other))
    }

    /// Restarts the next instance if the previous one is ready. Called when the supervisor is idle. Returns
    /// whether a restart was begun.
    pub(crate) fn advance_rolling_restart(&mut self, node_index: NodeIndex) -> bool {
        let Some(mut roll) = self.nodes[node_index].roll.take() else { return false };
        if self.nodes[node_index].is_ending() {
            return false;
        }
        roll.guarded = None;
        let is_awaited = |child_index: &ChildIndex| {
            let child = &self.child[*child_index];
            let is_wanted = self.is_child_of(*child_index, node_index)
                && child.desired == DesiredState::Up
                && !self.is_held(*child_index);
            is_wanted
                && !matches!(
                    child.state,
                    ChildStatus::Up { ready: true } | ChildStatus::Done | ChildStatus::Down
                )
        };
        let has_failed = |child_index: &ChildIndex| {
            self.is_child_of(*child_index, node_index) && self.has_failed_trial(self.child[*child_index].path)
        };
        let failed =
            roll.canary.filter(|child_index| has_failed(child_index) && !roll.awaited.contains(child_index));
        roll.awaited.extend(failed);
        roll.awaited.retain(is_awaited);
        if !roll.awaited.is_empty() {
            if roll.awaited.iter().any(|&child_index| self.is_stalled(child_index)) {
                roll.token = None;
            }
            self.nodes[node_index].roll = Some(roll);
            return false;
        }
        while let Some((child_index, generation)) = roll.remaining.pop_front() {
            let still = self.is_child_of(child_index, node_index)
                && self.is_current(child_index, generation)
                && self.child[child_index].key != self.child[child_index].wanted_key
                && self.restarts_on_key_change(child_index, self.child[child_index].item.restart);
            if !still {
                continue;
            }
            if self.roll_guards.contains(&generation) {
                roll.remaining.push_front((child_index, generation));
                roll.guarded = Some(generation);
                self.nodes[node_index].roll = Some(roll);
                return false;
            }
            roll.awaited.push(child_index);
            roll.canary.get_or_insert(child_index);
            self.current_incident = roll.incident;
            self.nodes[node_index].roll = Some(roll);
            self.child[child_index].incident = self.current_incident;
            self.record_fact(child_index, What::ByApply { what: ByApply::Restarted });
            self.child[child_index].history.restarts += 1;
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
