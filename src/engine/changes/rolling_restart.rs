//! Rolling restarts: applies a new plan to a running pool, one instance at a time.
//!
//! Siblings with the same `pool` number do the same work. If the strategy restarts each of them alone, an
//! apply restarts one instance and waits for it to be ready before it restarts the next. Meanwhile the others
//! keep running their old configuration.
//!
//! If the rolling restart stalls, the apply request is answered anyway, because the stall may last
//! indefinitely.

use super::apply::ApplyToken;
use crate::Engine;
use crate::event::{Gen, PathId};
use crate::fact::{ByApply, Incident, What};
use crate::records::child::{ChildIx, ChildStatus, DesiredState};
use crate::records::node::NodeIx;
use crate::records::plan::SupervisorSpec;
use crate::spec::Strategy;
use std::collections::{HashMap, HashSet, VecDeque};

/// A rolling restart in progress.
#[derive(Debug)]
pub(crate) struct RollingRestart {
    /// The instances that still run the old configuration.
    remaining: VecDeque<(ChildIx, Gen)>,
    /// Children that have to be ready before the next instance restarts.
    awaited: Vec<ChildIx>,
    /// The instance that was replaced first. The roll also halts if it fails after it was ready.
    canary: Option<ChildIx>,
    /// The token of the apply, kept until the rolling restart has finished or stalled.
    token: Option<ApplyToken>,
    incident: Incident,
}

impl Engine {
    /// Returns the `changed` children that are to be restarted one at a time.
    pub(crate) fn children_to_roll(
        &self,
        n: NodeIx,
        new: &SupervisorSpec,
        changed: &[ChildIx],
    ) -> Vec<ChildIx> {
        if new.strategy != Strategy::OneForOne || self.nodes[n].sup.is_pool() {
            return Vec::new();
        }
        let mut sizes: HashMap<u32, u32> = HashMap::new();
        let mut pools: HashMap<&str, u32> = HashMap::new();
        for item in &new.items {
            let pool = item.worker().map_or(0, |worker| worker.pool);
            *sizes.entry(pool).or_default() += 1;
            pools.insert(&item.id, pool);
        }
        let is_one_of_many = |c: ChildIx| {
            let pool = pools.get(&*self.child[c].item.id).copied().unwrap_or(0);
            pool != 0 && sizes.get(&pool).is_some_and(|&size| size > 1)
        };
        let serves = |c: ChildIx| self.child[c].st == ChildStatus::Up { ready: true };
        changed.iter().copied().filter(|&c| serves(c) && is_one_of_many(c)).collect()
    }

    /// Begins the rolling restart of `instances` after the plans were swapped. `again` are the children that
    /// the swap starts.
    pub(crate) fn begin_rolling_restart(
        &mut self,
        n: NodeIx,
        instances: Vec<ChildIx>,
        again: &[ChildIx],
        token: ApplyToken,
    ) {
        if instances.is_empty() {
            return;
        }
        let pool = |c: ChildIx| self.child[c].worker().map_or(0, |worker| worker.pool);
        let pools: HashMap<u32, ChildIx> = instances.iter().map(|&c| (pool(c), c)).collect();
        // An instance that serves is stopped only when its replacement could start: not while a migration runs, for example.
        let needed: HashSet<PathId> =
            pools.values().flat_map(|&c| self.relies_on(self.child[c].path)).collect();
        let is_earlier_oneshot = |c: ChildIx| {
            !self.nodes[n].by_dependencies()
                && self.child[c].worker().is_some_and(|worker| worker.oneshot)
                && pools.values().any(|&x| self.child[c].seq < self.child[x].seq)
        };
        let comes_first = |&c: &ChildIx| {
            pools.contains_key(&pool(c)) || needed.contains(&self.child[c].path) || is_earlier_oneshot(c)
        };
        // A roll that continues an earlier one, after a daemon restart or a repeated apply, waits where that one waited.
        let unfinished: Vec<ChildIx> =
            self.children(n).filter(|&c| self.is_unfinished(self.child[c].path)).collect();
        let awaited = again.iter().chain(&unfinished).copied().filter(comes_first).collect();
        let is_replaced = |c: &ChildIx| {
            pools.contains_key(&pool(*c))
                && !again.contains(c)
                && self.child[*c].key == self.child[*c].wanted_key
        };
        let canary = unfinished.into_iter().find(is_replaced);
        let remaining = instances.into_iter().map(|c| (c, self.child[c].generation)).collect();
        let roll = RollingRestart {
            remaining,
            awaited,
            canary,
            token: Some(token),
            incident: self.current_incident,
        };
        self.nodes[n].roll = Some(Box::new(roll));
        self.wake(n);
    }

    /// Returns whether `c` has failed, or waits for something that is not on its way up.
    fn is_stalled(&self, c: ChildIx) -> bool {
        let is_down = |c: ChildIx| {
            matches!(self.child[c].st, ChildStatus::Pending { .. } | ChildStatus::Parked | ChildStatus::Down)
        };
        let node = self.child[c].node;
        let mut needed = self.relies_on(self.child[c].path).into_iter().filter_map(|id| self.paths[id].child);
        is_down(c)
            || self.child[c].st == ChildStatus::Waiting
                && needed.any(|x| self.child[x].node == node && is_down(x))
    }

    /// Restarts the next instance if the previous one is ready. Called when the supervisor is idle. Returns
    /// whether a restart was begun.
    pub(crate) fn advance_rolling_restart(&mut self, n: NodeIx) -> bool {
        let Some(mut roll) = self.nodes[n].roll.take() else { return false };
        if self.nodes[n].is_ending() {
            return false;
        }
        let is_awaited = |c: &ChildIx| {
            let child = &self.child[*c];
            let is_wanted = self.is_child_of(*c, n) && child.want == DesiredState::Up && !self.is_held(*c);
            is_wanted
                && !matches!(
                    child.st,
                    ChildStatus::Up { ready: true } | ChildStatus::Done | ChildStatus::Down
                )
        };
        let has_failed = |c: &ChildIx| self.is_child_of(*c, n) && self.has_failed_trial(self.child[*c].path);
        let failed = roll.canary.filter(|c| has_failed(c) && !roll.awaited.contains(c));
        roll.awaited.extend(failed);
        roll.awaited.retain(is_awaited);
        if !roll.awaited.is_empty() {
            if roll.awaited.iter().any(|&c| self.is_stalled(c)) {
                roll.token = None;
            }
            self.nodes[n].roll = Some(roll);
            return false;
        }
        while let Some((c, generation)) = roll.remaining.pop_front() {
            let still = self.is_child_of(c, n)
                && self.is_current(c, generation)
                && self.child[c].key != self.child[c].wanted_key
                && self.restarts_on_key_change(c, self.child[c].item.restart);
            if !still {
                continue;
            }
            roll.awaited.push(c);
            roll.canary.get_or_insert(c);
            self.current_incident = roll.incident;
            self.nodes[n].roll = Some(roll);
            self.child[c].incident = self.current_incident;
            self.record_fact(c, What::ByApply { what: ByApply::Restarted });
            self.child[c].past.restarts += 1;
            if self.nodes[n].by_dependencies() {
                self.restart_group_by_dependencies(n, c, &[c], true);
            } else {
                self.restart_group_listed(n, c, &[c], true);
            }
            return true;
        }
        false
    }
}
