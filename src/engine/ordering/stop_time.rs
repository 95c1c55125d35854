//! Decides how long a child may take to stop.
//!
//! A supervisor's `shutdown` is the deadline for its whole subtree. Each child gets the longer of
//! two times, and never more than its own `shutdown`:
//!
//! * Its *share* is `shutdown × min(1, remaining / L)`, where L is the sum of the shutdown times
//!   along the longest chain from that child through those that stop after it. `infinity` counts as
//!   the whole deadline.
//! * The *spare time* is what remains if every child that stops later needs all its time.
//!
//! One hanging child therefore leaves time for the children that stop later. A default timeout
//! counts as [`SHORT_SHUTDOWN`] in both sums, so that it does not shrink the configured ones.

use crate::Engine;
use crate::interface::spec::{SHORT_SHUTDOWN, Shutdown, ShutdownOrigin};
use crate::interface::time::Time;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, Edges, NO_CHILD};
use crate::records::node::{NodeIndex, StopDeadline};
use crate::records::timers::Alarm;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// The time that the children of a supervisor need if every worker takes its counted timeout.
#[derive(Default)]
struct NeededTimes {
    total: Duration,
    /// For each child, the time of the siblings that stop after it.
    later: HashMap<ChildIndex, Duration>,
}

impl Engine {
    /// Returns how long `child_index` may take to stop. `None` means no limit.
    pub(crate) fn stop_timeout(&self, child_index: ChildIndex) -> Option<Duration> {
        let own = self.own_stop_timeout(child_index);
        let Some(spare) = self.spare_stop_time(child_index) else { return own };

        let share = self.share_of_deadline(child_index)?;
        Some(share.max(spare).min(own.unwrap_or(Duration::MAX)))
    }

    /// Returns the stop timeout of a child without the deadlines of the supervisors above it.
    fn own_stop_timeout(&self, child_index: ChildIndex) -> Option<Duration> {
        let child = &self.child[child_index];
        let shutdown =
            if self.delays_init(child_index) { child.counted_shutdown() } else { child.shutdown() };
        let limit = child.extensions.as_ref().and_then(|it| it.stop_by);

        shutdown.limit().into_iter().chain(limit.map(|end| end.since(self.now))).min()
    }

    /// Returns the share of its supervisor's deadline that a child gets in any case.
    fn share_of_deadline(&self, child_index: ChildIndex) -> Option<Duration> {
        let own = self.child[child_index].counted_shutdown().limit();
        let node = self.node_of(child_index);
        let Some(deadline) = &node.deadline else { return own };

        let own = own.unwrap_or(deadline.whole);
        let remaining = deadline.end.since(self.now);
        let chain = if node.sup.is_pool() { own } else { deadline.chain_time(child_index) };
        let chain = if self.stops_jointly(child_index) { chain + own } else { chain };
        if chain <= remaining || chain.is_zero() {
            return Some(own.min(remaining));
        }
        Some(own.mul_f64(remaining.as_secs_f64() / chain.as_secs_f64()))
    }

    /// Returns the time that a child can take without shortening a later stop, or `None` if no
    /// deadline applies to it.
    fn spare_stop_time(&self, child_index: ChildIndex) -> Option<Duration> {
        let node_index = self.child[child_index].node;
        let node = &self.nodes[node_index];
        if !node.is_ending() {
            return None;
        }

        let above = node.child.and_then(|supervisor| self.spare_stop_time(supervisor));
        let own = node.deadline.as_ref().map(|deadline| deadline.end.since(self.now));
        let remaining = own.into_iter().chain(above).min()?;
        let known = node.deadline.as_ref().and_then(|it| it.needed_later.get(&child_index));
        let later = match known {
            Some(later) => *later,
            None => self.needed_times(node_index).later[&child_index],
        };
        Some(remaining.saturating_sub(later))
    }

    fn needed_times(&self, node_index: NodeIndex) -> NeededTimes {
        let node = &self.nodes[node_index];
        let mut times = NeededTimes::default();

        if node.by_dependencies() {
            let mut chains = HashMap::new();
            for child in self.children(node_index) {
                if !chains.contains_key(&child) {
                    self.compute_chain_times(child, &mut chains, Engine::time_needed);
                }
                let later = self.stop_later(child).iter().map(|it| chains[it]).max();
                times.later.insert(child, later.unwrap_or_default());
                times.total = times.total.max(chains[&child]);
            }
            return times;
        }

        // Neighbours that stop together need only the longest of their times.
        let mut later = Duration::ZERO;
        for child in self.children(node_index) {
            let is_joint = node.sup.is_pool() || self.stops_jointly(child);
            if !is_joint {
                later = times.total;
            }
            times.later.insert(child, later);
            times.total = times.total.max(later.saturating_add(self.time_needed(child)));
            if !is_joint {
                later = times.total;
            }
        }
        times
    }

    /// Returns the time that a child needs if every worker in it takes its counted timeout, and
    /// that time again for its cleanup.
    fn time_needed(&self, child_index: ChildIndex) -> Duration {
        let child = &self.child[child_index];
        if !child.state.is_live() {
            return Duration::ZERO;
        }
        let own = child.counted_shutdown().limit().unwrap_or(Duration::MAX);
        match child.sub {
            Some(sub) => own.min(self.needed_times(sub).total),
            None if child.worker().is_some_and(|it| it.has_cleanup) => own.saturating_mul(2),
            None => own,
        }
    }

    /// Returns whether a worker has the default timeout in an init that is shutting down, and
    /// another worker waits for it to stop. A container runtime soon kills everything, so the last
    /// service must get its stop signal in time.
    fn delays_init(&self, child_index: ChildIndex) -> bool {
        if self.child[child_index].shutdown_origin() != ShutdownOrigin::DefaultInInit {
            return false;
        }
        let root = self.tree_root(self.child[child_index].node);
        if root == NO_CHILD || !self.is_shutting_down(root) {
            return false;
        }

        let upwards = std::iter::successors(Some(child_index), |&below| self.node_of(below).child);
        upwards.take_while(|&it| it != root).any(|it| self.has_later_stop(it))
    }

    /// Returns whether the root of a tree is stopping, other than for an operator's restart.
    fn is_shutting_down(&self, root: ChildIndex) -> bool {
        let root = &self.child[root];
        let is_restarting =
            matches!(root.state, ChildStatus::Stopping { .. }) && root.desired == DesiredState::Up;
        !is_restarting && root.sub.is_some_and(|sub| self.nodes[sub].is_ending())
    }

    /// Returns whether a sibling that stops after this child has a running worker.
    fn has_later_stop(&self, child_index: ChildIndex) -> bool {
        let node_index = self.child[child_index].node;
        let node = &self.nodes[node_index];
        if node.sup.is_pool() {
            return false;
        }
        if !node.by_dependencies() {
            let mut earlier = self.children(node_index).take_while(|&it| it != child_index);
            return earlier.any(|it| self.has_running_worker(it));
        }

        let mut seen = HashSet::new();
        let mut open = self.stop_later(child_index);
        while let Some(other) = open.pop() {
            if self.has_running_worker(other) {
                return true;
            }
            if seen.insert(other) {
                open.extend(self.stop_later(other));
            }
        }
        false
    }

    fn has_running_worker(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        match child.sub {
            Some(sub) => self.children(sub).any(|it| self.has_running_worker(it)),
            None => child.state.is_live() && child.worker().is_some_and(|it| !it.is_external()),
        }
    }

    fn stop_later(&self, child_index: ChildIndex) -> Vec<ChildIndex> {
        self.child[child_index].edges.as_deref().map(Edges::stop_later).unwrap_or_default()
    }

    /// Shortens the default timeouts that were already running when a supervisor began to stop.
    /// They would otherwise use up the time of the children that stop later.
    pub(crate) fn shorten_running_stops(&mut self, node_index: NodeIndex) {
        for child_index in self.list_children(node_index) {
            let child = &self.child[child_index];
            if let Some(sub) = child.sub {
                self.shorten_running_stops(sub);
            } else if child.shutdown_origin() != ShutdownOrigin::Configured
                && matches!(child.state, ChildStatus::Stopping { killed: false, .. })
                && let Some(within) = self.stop_timeout(child_index)
                && Some(within) != child.shutdown().limit()
                && self.now + within < child.deadline
            {
                self.move_stop_timer(child.generation, self.now + within, false);
            }
        }
    }

    /// Makes the stop of a tree finish by `end`, whether it has begun or not.
    pub(crate) fn limit_stop(&mut self, tree: &str, end: Time) {
        let Some(root) = self.find(tree).and_then(|place| self.paths[place].child) else { return };
        self.child[root].extensions().stop_by = Some(end);

        if let Some(sub) = self.child[root].sub
            && self.nodes[sub].is_ending()
            && self.nodes[sub].deadline.as_ref().is_none_or(|deadline| end < deadline.end)
        {
            self.nodes[sub].deadline = None;
            self.distribute_stop_deadline(sub);
            self.shorten_running_stops(sub);
        }
    }

    /// Returns how long the cleanup after the exit of a stopping generation may take, or `None` if
    /// only its own timeout applies.
    pub fn cleanup_limit(&self, generation: crate::Gen) -> Option<Duration> {
        let child_index = *self.generations.get(&generation)?;
        let has_share = self.node_of(child_index).deadline.is_some()
            && self.child[child_index].shutdown() != Shutdown::BrutalKill;
        let share = if has_share { self.stop_timeout(child_index) } else { None };
        let in_init = self.delays_init(child_index).then_some(SHORT_SHUTDOWN);

        let upwards = std::iter::successors(Some(child_index), |&below| self.node_of(below).child);
        let deadlines = upwards.filter_map(|below| self.node_of(below).deadline.as_ref());
        deadlines.map(|deadline| deadline.end.since(self.now)).chain(share).chain(in_init).min()
    }

    /// Makes the deadline of each supervisor above a generation count `from` this time, unless it
    /// has expired.
    pub(crate) fn renew_stop_deadlines(&mut self, generation: crate::Gen, from: Time) {
        let Some(mut child_index) = self.generations.get(&generation).copied() else { return };
        let now = self.now;

        while let Some(supervisor) = self.node_of(child_index).child {
            let node_index = self.child[child_index].node;
            if let Some(deadline) =
                self.nodes[node_index].deadline.as_mut().filter(|it| it.end > now)
            {
                let end = from + deadline.whole;
                deadline.end = end;
                self.set_timer(supervisor, end, Alarm::SubtreeTimeout(supervisor));
            }
            child_index = supervisor;
        }
    }

    /// Returns the time that `child_index` contributes to a chain of stops under its supervisor's
    /// deadline.
    pub(crate) fn shutdown_time_in_chain(&self, child_index: ChildIndex) -> Duration {
        match (self.child[child_index].counted_shutdown(), &self.node_of(child_index).deadline) {
            (Shutdown::BrutalKill, _) | (_, None) => Duration::ZERO,
            // These times overlap, so they do not add up.
            _ if self.stops_jointly(child_index) => Duration::ZERO,
            (Shutdown::Time(time), _) => time,
            (Shutdown::Infinity, Some(deadline)) => deadline.whole,
        }
    }

    /// Sets the deadline of a supervisor that begins to stop, and computes how it is divided among
    /// the children.
    pub(crate) fn distribute_stop_deadline(&mut self, node_index: NodeIndex) {
        if self.nodes[node_index].deadline.is_none()
            && let Some(child_index) = self.nodes[node_index].child
            && let Some(time) = self.subtree_timeout(child_index)
        {
            self.nodes[node_index].deadline = Some(StopDeadline::new(self.now, time));
            self.set_timer(child_index, self.now + time, Alarm::SubtreeTimeout(child_index));
        }
        if self.nodes[node_index].deadline.is_none() {
            return;
        }
        let live: Vec<ChildIndex> = self
            .children(node_index)
            .filter(|&child_index| self.child[child_index].state.is_live())
            .collect();
        let mut chains = HashMap::new();
        if self.nodes[node_index].by_dependencies() {
            for &child_index in &live {
                self.compute_chain_times(child_index, &mut chains, Engine::shutdown_time_in_chain);
            }
        }
        let left = live.iter().map(|&child_index| self.shutdown_time_in_chain(child_index)).sum();
        let needed_later = self.needed_times(node_index).later;
        if let Some(deadline) = &mut self.nodes[node_index].deadline {
            deadline.needed_later = needed_later;
            deadline.left = left;
            deadline.chains = chains;
        }
    }

    /// Restores the saved deadline of a supervisor that was stopping.
    pub(crate) fn restore_deadline(&mut self, node_index: NodeIndex, end: Time) {
        let whole =
            self.nodes[node_index].child.and_then(|child_index| self.subtree_timeout(child_index));
        let whole = whole.unwrap_or_else(|| end.since(self.now));
        self.nodes[node_index].deadline =
            Some(StopDeadline { end, ..StopDeadline::new(self.now, whole) });
    }

    fn subtree_timeout(&self, child_index: ChildIndex) -> Option<Duration> {
        if self.child[child_index].shutdown() == Shutdown::BrutalKill {
            return None;
        }
        self.own_stop_timeout(child_index)
    }

    /// Computes the longest chain of shutdown times from `child_index` through its dependencies,
    /// which stop later. Uses an explicit stack because the graph may be deep.
    fn compute_chain_times(
        &self,
        child_index: ChildIndex,
        chains: &mut HashMap<ChildIndex, Duration>,
        time_of: fn(&Engine, ChildIndex) -> Duration,
    ) {
        let mut stack = vec![child_index];
        while let Some(&other) = stack.last() {
            let after = self.stop_later(other);
            let open = stack.len();
            stack.extend(after.iter().filter(|dependency| !chains.contains_key(dependency)));
            if stack.len() == open {
                let below =
                    after.iter().map(|dependency| chains[dependency]).max().unwrap_or_default();
                let own = if self.child[other].state.is_live() {
                    time_of(self, other)
                } else {
                    Duration::ZERO
                };
                chains.insert(other, own.saturating_add(below));
                stack.pop();
            }
        }
    }
}

impl StopDeadline {
    pub(super) fn new(now: Time, whole: Duration) -> StopDeadline {
        StopDeadline {
            end: now + whole,
            whole,
            left: Duration::ZERO,
            chains: HashMap::new(),
            needed_later: HashMap::new(),
        }
    }

    fn chain_time(&self, child_index: ChildIndex) -> Duration {
        self.chains.get(&child_index).copied().unwrap_or(self.left)
    }
}
