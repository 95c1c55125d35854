//! Decides what a child waits for. Every start, every run of a job and every row asks
//! [`Engine::wait_of`].
//!
//! The *declared* dependencies of a child are those in its own `after` and, under
//! [`crate::spec::Supervisor::contains_failures`], those that it *inherits* from the `after` of
//! each supervisor above it. The engine does not start the child while one of them is down. These
//! starts are the exceptions:
//!
//! | The start | Does not wait for |
//! |---|---|
//! | is requested for this very child | inherited dependencies |
//! | is not the scheduled run of a job | health checks |
//! | brings back a [follower](super::followers) | other siblings that stay down |
//! | belongs to the start of a supervisor or to a restart group | the outages that it [tolerates](Engine::tolerate_outages) |
//! | replaces a running child in an apply | inherited dependencies that are not on their way up |
//!
//! The check of a dependency may pass only while its clients run, as that of a queue does. So it
//! keeps a service down only after a failure that is charged to it, which `exits/waits.rs` decides.
//!
//! A child that is held back is `Waiting`. In listed order it leaves its operation, so that its
//! supervisor stays responsive. It is saved as a pending start, which a new engine holds back
//! again.

use super::optional::Turn;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::{Msg, NodeIndex, WaitKind};
use crate::{Engine, PathId, Reason};
use std::collections::HashSet;

/// The way in which a dependency is down. An operator most needs to know about the first variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outage {
    /// It is stopped or parked.
    Stopped,
    /// It has [done its work](Engine::has_done_its_work) without being a one-shot. This outage is
    /// not inherited.
    Exited,
    Waiting,
    /// It is starting, stopping or in backoff.
    Changing,
    /// It is a finished one-shot that has to run again.
    DueAgain,
    /// It is still up, and is about to be stopped.
    Leaving,
    /// It is up, and has failed its last health check.
    Unhealthy,
}

impl Outage {
    /// Returns whether the dependency is up, and only has to pass a health check.
    pub fn awaits_check(self) -> bool {
        self == Outage::Unhealthy
    }
}

/// A declared dependency that is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Wait {
    pub dependency: ChildIndex,
    pub outage: Outage,
    /// The child to name as the reason. A one-shot that is due again still looks finished, so its
    /// cause is the child whose return it awaits.
    pub cause: ChildIndex,
}

impl Engine {
    /// Returns the declared dependency that would hold back a start of the child at this path now.
    pub fn waits_for(&self, id: PathId) -> Option<PathId> {
        let wait = self.wait_of(self.paths[id].child?)?;
        Some(self.child[wait.cause].path)
    }

    /// Returns what would hold back a start of this child now.
    pub(crate) fn wait_of(&self, child_index: ChildIndex) -> Option<Wait> {
        self.declared_outages(child_index)
            .filter(|&wait| !self.passes_over(child_index, wait))
            .min_by_key(|wait| wait.outage)
    }

    /// Returns the declared dependencies of a child that are down, nearest first.
    pub(crate) fn declared_outages(
        &self,
        child_index: ChildIndex,
    ) -> impl Iterator<Item = Wait> + '_ {
        let is_contained = |at: ChildIndex| self.node_of(at).sup.contains_failures;
        let upwards = std::iter::successors(Some(child_index), move |&below| {
            let above = self.node_of(below).child?;
            // The start of an external child only begins to watch its provider.
            (is_contained(below) && is_contained(above) && !self.is_external(below))
                .then_some(above)
        });

        upwards
            .flat_map(|at| self.edges(at, |edges| &edges.after))
            .filter_map(|&dependency| self.outage_of(dependency))
            .filter(move |&wait| {
                wait.outage != Outage::Exited || !self.is_inherited(child_index, wait)
            })
    }

    /// Returns whether a declared dependency of the child comes from a supervisor above it.
    pub(crate) fn is_inherited(&self, child_index: ChildIndex, wait: Wait) -> bool {
        self.child[wait.dependency].node != self.child[child_index].node
    }

    fn outage_of(&self, dependency: ChildIndex) -> Option<Wait> {
        let child = &self.child[dependency];
        let outage = match child.state {
            ChildStatus::Down if self.has_done_its_work(dependency) => Outage::Exited,
            ChildStatus::Down | ChildStatus::Parked => Outage::Stopped,
            ChildStatus::Waiting => Outage::Waiting,
            state if !state.is_ready_or_done() => Outage::Changing,
            _ if !self.is_available(dependency) => Outage::Leaving,
            ChildStatus::Done => {
                let cause = self.cause_of_next_run(dependency)?;
                return Some(Wait { dependency, outage: Outage::DueAgain, cause });
            }
            _ if child.failing_since().is_none() => return None,
            _ => Outage::Unhealthy,
        };
        Some(Wait { dependency, outage, cause: dependency })
    }

    /// Returns whether a service without a readiness probe has exited successfully for good.
    /// `after` has only asked for its launch, and a group that waited for its return could not
    /// even finish its first start.
    fn has_done_its_work(&self, dependency: ChildIndex) -> bool {
        let child = &self.child[dependency];
        self.has_exited_for_good(dependency)
            && child.history.reason == Some(Reason::Normal)
            && child.worker().is_some_and(|worker| !worker.ready.probe)
    }

    /// Returns why a finished one-shot will run again: it is outdated, or follows a child that is.
    fn cause_of_next_run(&self, oneshot: ChildIndex) -> Option<ChildIndex> {
        if self.followed_by(oneshot).is_empty() || !self.node_of(oneshot).sup.contains_failures {
            return None;
        }

        let mut outdated = None;
        let mut seen = HashSet::new();
        let mut open = vec![oneshot];
        while let Some(at) = open.pop() {
            if !seen.insert(at) || self.paths[self.child[at].path].is_stopped() {
                continue;
            }
            if self.child[at].history.is_outdated {
                if let Some(&lost) = self.followed_by(at).iter().find(|&&it| !self.is_available(it))
                {
                    return Some(lost);
                }
                outdated = Some(at);
            }
            open.extend(self.followed_by(at));
        }
        outdated
    }

    /// Returns whether the next start of a child is one of the exceptions in the module's table.
    fn passes_over(&self, child_index: ChildIndex, wait: Wait) -> bool {
        let child = &self.child[child_index];
        let is_inherited = self.is_inherited(child_index, wait);
        let outage = (self.child[wait.cause].path, self.child[wait.cause].last_worked(self.now));
        let is_tolerated =
            child.extensions.as_ref().is_some_and(|it| it.tolerated.contains(&outage));

        if self.child[wait.dependency].summary.job && (is_inherited || child.summary.job) {
            true
        } else if wait.outage.awaits_check() {
            !child.summary.job || self.has_start_request(child_index)
        } else if is_inherited {
            is_tolerated || self.is_started_by_name(child_index)
        } else {
            child.history.is_outdated && self.returns_without(child_index, wait.dependency)
        }
    }

    /// Returns whether a request starts this child itself, as opposed to everything below a
    /// supervisor.
    pub(super) fn is_started_by_name(&self, child_index: ChildIndex) -> bool {
        self.node_of(child_index).waiters.iter().any(|waiter| {
            waiter.child == child_index
                && !matches!(waiter.of, WaitKind::Stopped | WaitKind::JobResult)
                && !self.shared_replies.contains_key(&waiter.id)
        })
    }

    /// Lets the next start of a child go ahead despite the present outages of its inherited
    /// dependencies, because it completes a start that has already passed over them. A later
    /// outage holds it back.
    pub(crate) fn tolerate_outages(&mut self, child_index: ChildIndex) {
        self.tolerate(child_index, |_, wait| !wait.outage.awaits_check());
    }

    /// Lets an apply replace a child that has been running without an inherited dependency. The
    /// child still waits for a dependency that is on its way up, which the same apply may have
    /// restarted.
    pub(crate) fn tolerate_lasting_outages(&mut self, child_index: ChildIndex) {
        self.tolerate(child_index, |engine, wait| {
            engine.child[wait.cause].state.is_pending()
                || engine.awaits_provider(wait.cause)
                || engine.stays_down_without(wait.cause, None)
        });
    }

    /// Tolerates lasting outages for the running children that an apply has `replaced`, and for
    /// those of its other `starts` that they have to wait for, such as a migration.
    pub(crate) fn tolerate_for_replacements(
        &mut self,
        replaced: Vec<ChildIndex>,
        starts: &[ChildIndex],
    ) {
        let Some(last) = replaced.iter().map(|&it| self.child[it].seq).max() else { return };
        let mut unvisited: HashSet<ChildIndex> = starts.iter().chain(&replaced).copied().collect();
        let is_earlier_step = |&it: &ChildIndex| {
            !self.node_of(it).by_dependencies()
                && self.child[it].summary.step
                && self.child[it].seq < last
        };

        let mut open = replaced;
        open.extend(starts.iter().copied().filter(is_earlier_step));
        while let Some(at) = open.pop() {
            if !unvisited.remove(&at) {
                continue;
            }
            open.extend(self.edges(at, |edges| &edges.after));
            if self.child[at].state == ChildStatus::Waiting {
                self.tolerate_lasting_outages(at);
            }
        }
    }

    /// Lets `children` wait for every outage. In listed order, the later `starts` must not overtake
    /// them.
    pub(crate) fn withdraw_tolerance(
        &mut self,
        node_index: NodeIndex,
        mut children: Vec<ChildIndex>,
        starts: &[ChildIndex],
    ) {
        children.retain(|&it| self.is_child_of(it, node_index));
        let Some(first) = children.iter().map(|&it| self.child[it].seq).min() else { return };
        if !self.nodes[node_index].by_dependencies() {
            children.extend(starts.iter().copied().filter(|&it| self.child[it].seq > first));
        }

        for child_index in children {
            if let Some(extensions) = &mut self.child[child_index].extensions {
                extensions.tolerated.clear();
            }
        }
    }

    fn tolerate(&mut self, child_index: ChildIndex, is_tolerated: fn(&Engine, Wait) -> bool) {
        let waits = self.declared_outages(child_index).filter(|&wait| is_tolerated(self, wait));
        let causes = waits.map(|wait| &self.child[wait.cause]);
        let outages: Vec<_> =
            causes.map(|cause| (cause.path, cause.last_worked(self.now))).collect();

        if !outages.is_empty() && !self.sits_out(child_index) {
            self.child[child_index].extensions().tolerated = outages;
        }
    }

    /// Tolerates the present outages for the followers of a child, and for the members of `group`.
    pub(crate) fn tolerate_outages_with(&mut self, child_index: ChildIndex, group: &[ChildIndex]) {
        let followers =
            self.all_followers(child_index, |_| true).into_iter().map(|(follower, _)| follower);
        for other in followers.chain(group.iter().copied()) {
            self.tolerate_outages(other);
        }
    }

    /// Passes the outages that a supervisor was started with on to the children that start with it.
    pub(crate) fn hand_down_tolerance(&mut self, node_index: NodeIndex, children: &[ChildIndex]) {
        let Some(supervisor) = self.nodes[node_index].child else { return };
        let Some(extensions) = &mut self.child[supervisor].extensions else { return };

        let tolerated = std::mem::take(&mut extensions.tolerated);
        if !tolerated.is_empty() {
            for &child_index in children {
                self.child[child_index].extensions().tolerated.clone_from(&tolerated);
            }
        }
    }

    /// Holds back a waiting child whose turn has come, if a declared dependency is down or an apply
    /// starts it later. Returns whether it did.
    pub(crate) fn hold_back(&mut self, child_index: ChildIndex) -> bool {
        // A job that is not asked to run only becomes idle. Its dependencies are checked when a run
        // is due.
        if self.child[child_index].summary.job && !self.has_start_request(child_index) {
            return false;
        }
        let Some(wait) = self.wait_of(child_index) else {
            let is_early =
                self.await_turn_in_apply(child_index) || self.inherited_step(child_index).is_some();
            if is_early {
                self.mark_held_back(child_index);
            }
            return is_early;
        };

        self.dissolve_queue(child_index);
        // A supervisor notices by itself when the state of one of its children changes.
        if self.is_inherited(child_index, wait) || self.is_available(wait.dependency) {
            self.mark_held_back(child_index);
            self.suspicions.held_back.entry(wait).or_default().insert(child_index);
        }
        true
    }

    /// Notes that a child waits for something whose change its supervisor would not notice.
    pub(super) fn mark_held_back(&mut self, child_index: ChildIndex) {
        self.child[child_index].extensions().is_held_back = true;
        self.nodes[self.child[child_index].node].held_back.insert(child_index);
        self.mark_dirty(child_index);
    }

    /// Has the starts examined again whose dependency has changed. An apply may change any
    /// dependency.
    pub(crate) fn review_held_back_starts(&mut self, is_plan_changed: bool) {
        let exists = |it: ChildIndex| self.is_child_of(it, self.child[it].node);
        let has_changed = |wait: &Wait| {
            is_plan_changed
                || !exists(wait.dependency)
                || self.outage_of(wait.dependency) != Some(*wait)
        };
        let changed: Vec<Wait> =
            self.suspicions.held_back.keys().copied().filter(has_changed).collect();

        for wait in changed {
            for child_index in self.suspicions.held_back.remove(&wait).unwrap_or_default() {
                self.review_start(child_index);
            }
        }
    }

    /// Has the supervisor examine the start of a child again, if it is held back.
    pub(crate) fn review_start(&mut self, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        if !self.is_child_of(child_index, node_index) || !self.child[child_index].is_held_back() {
            return;
        }

        self.mark_dirty(child_index);
        if !matches!(self.nodes[node_index].mail.back(), Some(Msg::DependencyChanged)) {
            self.post(node_index, Msg::DependencyChanged);
        }
    }

    /// Gives the children of a supervisor that were held back another turn.
    pub(crate) fn resume_held_back_starts(&mut self, node_index: NodeIndex) {
        let is_listed = !self.nodes[node_index].by_dependencies();
        let mut children = if is_listed {
            self.unblocked_waiting_children(node_index, true)
        } else {
            let mut held_back =
                Vec::from_iter(std::mem::take(&mut self.nodes[node_index].held_back));
            held_back.retain(|&it| self.is_child_of(it, node_index));
            held_back.sort_by_key(|&it| self.child[it].seq);
            held_back
        };
        // A queued child gets its turn from the child in front of it.
        let is_queued = |it: ChildIndex| matches!(self.turn_of(it), Some(Turn::Behind(_)));
        children.retain(|&it| self.child[it].is_held_back() && !is_queued(it));

        for &child_index in &children {
            self.child[child_index].extensions().is_held_back = false;
            self.nodes[node_index].notice(child_index);
            self.mark_dirty(child_index);
        }
        if is_listed && let Some(&first) = children.first() {
            self.current_incident = self.child[first].incident;
            self.start_listed(node_index, children);
        }
    }
}
