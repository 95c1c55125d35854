//! Charges a failure to its cause: a child that fails because of a dependency does not count toward any restart limit.
//!
//! This applies under [`crate::spec::Supervisor::contains_failures`], to the siblings in a child's `after`. The engine can
//! learn of the two exits in any order:
//!
//! | The dependency | The child |
//! |---|---|
//! | is down or restarting | waits for it, and then starts |
//! | has restarted under the running child, and has been back for less than [`AFTERMATH`] | starts at once |
//! | exits at most [`GRACE`] later | has been restarted as usual, and that restart is taken off the count |
//!
//! Giving up cannot be taken back, so the restart that would exceed a limit is decided only after [`GRACE`].
//!
//! None of this can repeat without a count. A child starts only when its dependencies are up, so each uncounted restart needs
//! another exit of a dependency.

use crate::event::Gen;
use crate::fact::{Fact, What};
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::NodeIndex;
use crate::records::timers::Alarm;
use crate::spec::Strategy;
use crate::{Effect, Engine};
use std::time::Duration;

/// How much later than a child's exit the exit of its dependency may be reported. A dying server closes its connections
/// before it can be reaped.
const GRACE: Duration = Duration::from_secs(1);
/// How long a child may take to notice that its dependency was restarted.
const AFTERMATH: Duration = Duration::from_secs(5);

impl Engine {
    /// Returns whether the children that name `dependency` in `after` can use it.
    pub(crate) fn is_available(&self, dependency: ChildIndex) -> bool {
        let child = &self.child[dependency];
        let is_giving_up = self.node_of(dependency).sup.contains_failures
            && child.sub.is_some_and(|node_index| self.nodes[node_index].is_ending());
        matches!(child.state, ChildStatus::Up { ready: true } | ChildStatus::Done)
            && !child.mark
            && !is_giving_up
    }

    /// Returns the dependencies to which a failure of `child_index` can be charged.
    fn suspects(&self, child_index: ChildIndex) -> impl Iterator<Item = ChildIndex> + '_ {
        let applies = || self.node_of(child_index).sup.contains_failures && !self.is_external(child_index);
        let edges = self.child[child_index].edges.as_deref().filter(|_| applies());
        let after = edges.into_iter().flat_map(|edges| &edges.after).copied();
        after.filter(|&dependency| !self.child[dependency].summary.job)
    }

    /// Returns the dependency to which a failure of `child_index` is charged now, if there is one.
    pub(crate) fn blamed_dependency(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        let is_down = |&dependency: &ChildIndex| {
            // The child's restart group would start a finished dependency again, and nothing would count that loop.
            let is_revived = self.node_of(dependency).sup.strategy == Strategy::OneForAll
                && self.child[dependency].state == ChildStatus::Down
                && !self.is_held(dependency);
            !self.is_available(dependency) && !is_revived
        };
        let is_just_back = |&dependency: &ChildIndex| {
            let dependency = &self.child[dependency];
            dependency.state == (ChildStatus::Up { ready: true })
                && dependency.generation > self.child[child_index].generation
                && self.now.since(dependency.at) < AFTERMATH
        };
        self.suspects(child_index).find(is_down).or_else(|| self.suspects(child_index).find(is_just_back))
    }

    /// Records that the failure of `child_index` belongs to the incident of `dependency`. See [`Fact::blamed_dependency`].
    pub(crate) fn record_blame(&mut self, child_index: ChildIndex, dependency: ChildIndex) {
        let incident = self.child[dependency].incident;
        (self.current_incident, self.child[child_index].incident) = (incident, incident);
        self.mark_dirty(child_index);
        let what = What::DraggedAlong { with: self.child[dependency].path };
        let path = self.child[child_index].path;
        self.effects.push(Effect::Fact(Fact { incident, path, generation: Gen(0), what }));
    }

    /// Returns whether a dependency of `child_index` may have died without the engine knowing it yet.
    fn has_running_suspect(&self, child_index: ChildIndex) -> bool {
        self.suspects(child_index).any(|dependency| self.child[dependency].state.is_live())
    }

    /// Postpones the decision about a failed child if its restart would exceed the limit and a dependency may still turn out
    /// to be the cause. Returns whether it did.
    pub(crate) fn postpone_verdict(&mut self, node_index: NodeIndex, child_index: ChildIndex) -> bool {
        let (child, node) = (&self.child[child_index], &self.nodes[node_index]);
        let until = child.at + GRACE;
        // Under `one_for_all` the first exit stops all siblings, so a common cause is counted only once anyway.
        let may_wait = self.has_running_suspect(child_index)
            && matches!(child.state, ChildStatus::Ended { .. } | ChildStatus::Pending { .. })
            && self.now < until
            && node.sup.strategy != Strategy::OneForAll
            && !self.follows_long_run(child_index);
        let is_at_limit = || match child.worker().and_then(|worker| worker.limit.as_ref()) {
            Some(limit) => {
                let used =
                    child.extensions.as_ref().map_or(0, |own| own.window.count(self.now, limit.period));
                used >= limit.intensity
            }
            None => node.window.count(self.now, node.sup.period) >= node.sup.intensity,
        };
        let postpones = may_wait && is_at_limit();
        if postpones {
            self.set_state(child_index, ChildStatus::Pending { until: None });
            self.set_timer(child_index, until, Alarm::BackoffElapsed(child_index));
        }
        postpones
    }

    /// Remembers a restart that has just been counted, for as long as it can be taken back.
    pub(crate) fn note_charge(&mut self, child_index: ChildIndex) {
        if self.has_running_suspect(child_index) {
            let now = self.now;
            let charges = &mut self.child[child_index].extensions().charges;
            charges.retain(|&at| now.since(at) <= GRACE);
            charges.push(now);
        }
    }

    /// Takes the latest failures of its dependents off the count, because `dependency` has exited by itself.
    pub(crate) fn take_back_charges(&mut self, dependency: ChildIndex) {
        let child = &self.child[dependency];
        let node_index = child.node;
        let node = &self.nodes[node_index];
        // The exit of a marked child counts as its stop, so the charge of the dependent is the only one.
        let applies = node.sup.contains_failures && !node.is_ending() && !child.mark;
        let Some(edges) = child.edges.as_ref().filter(|_| applies) else { return };
        for child_index in edges.dependents.clone() {
            let charges = self.take_back_charges_of(child_index);
            let state = self.child[child_index].state;
            if charges > 0 || state == (ChildStatus::Pending { until: None }) {
                self.record_blame(child_index, dependency);
                if state.is_pending() && !self.is_held(child_index) {
                    self.restart_group(node_index, child_index, false);
                }
            }
        }
    }

    /// Removes the recent restarts of a child from its restart window and from its backoff. Returns their number.
    fn take_back_charges_of(&mut self, child_index: ChildIndex) -> u32 {
        let child = &mut self.child[child_index];
        let node = &mut self.nodes[child.node];
        let has_own_limit = child.worker().is_some_and(|worker| worker.limit.is_some());
        let Some(extensions) = child.extensions.as_deref_mut() else { return 0 };
        let window = if has_own_limit { &mut extensions.window } else { &mut node.window };
        let mut count = 0;
        for at in extensions.charges.drain(..).filter(|&at| self.now.since(at) <= GRACE) {
            window.remove(at);
            count += 1;
        }
        child.history.tries = child.history.tries.saturating_sub(count);
        self.paths.touch(node.path);
        count
    }
}
