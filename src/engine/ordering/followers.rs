//! `restart_with`: in dependency order, a *follower* restarts with some of its dependencies.
//!
//! | The dependency | The follower |
//! |---|---|
//! | is stopped or restarted on request | stops first, and waits |
//! | crashes or is unhealthy | keeps running, because its cleanup may need the dependency |
//! | is ready again | restarts, once all the dependencies that it follows are ready |
//! | stays down | stops, and waits |
//!
//! A follower is *outdated* from the loss of such a dependency until its own next start. That start
//! does not wait for other dependencies that stay down, because the follower has been running
//! without them. None of these restarts is counted, and a held follower is left alone until its
//! release.

use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::records::paths::FOREST;
use crate::{Engine, Gen, PathId, Time};
use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

/// An external dependency has no restart limit that could park it, so it stays down after this
/// time.
const EXTERNAL_OUTAGE: Duration = Duration::from_secs(300);

/// What has to be examined at the end of each turn, because it can depend on any other child.
#[derive(Clone, Debug, Default)]
pub(crate) struct Followers {
    /// The dependencies whose outdated followers may still be running.
    lost: BTreeSet<PathId>,
    /// The outdated followers that wait only for dependencies which they do not follow.
    returning: BTreeSet<PathId>,
    /// When the next external dependency will have been down for [`EXTERNAL_OUTAGE`].
    pub deadline: Option<Time>,
}

impl Engine {
    pub(crate) fn followers_of(&self, dependency: ChildIndex) -> &[ChildIndex] {
        self.edges(dependency, |edges| &edges.followers)
    }

    pub(super) fn followed_by(&self, follower: ChildIndex) -> &[ChildIndex] {
        self.edges(follower, |edges| &edges.followed)
    }

    /// Returns whether a sibling restarts with the child at this path because of `restart_with`.
    pub fn has_followers(&self, id: PathId) -> bool {
        self.paths[id].child.is_some_and(|child_index| !self.followers_of(child_index).is_empty())
    }

    /// Returns whether the child at this path, or a supervisor above it, will not come up by
    /// itself.
    pub fn is_down_for_good(&self, id: PathId) -> bool {
        let upwards = std::iter::successors(Some(id), |&at| Some(self.paths[at].parent));
        let mut upwards = upwards.take_while(|&at| at != FOREST);
        upwards
            .find_map(|at| self.paths[at].child)
            .is_none_or(|nearest| self.stays_down_without(nearest, None))
    }

    /// Returns whether a child runs or has done its work, so that it has to start again for a new
    /// dependency.
    pub(crate) fn is_in_effect(&self, child_index: ChildIndex) -> bool {
        matches!(
            self.child[child_index].state,
            ChildStatus::Starting | ChildStatus::Up { .. } | ChildStatus::Done
        )
    }

    /// Makes the followers of a child outdated, because the run that they were started for is over.
    pub(crate) fn note_lost_dependency(&mut self, dependency: ChildIndex) {
        if self.followers_of(dependency).is_empty() || self.node_of(dependency).is_ending() {
            return;
        }

        for follower in self.followers_of(dependency).to_vec() {
            if self.is_in_effect(follower) || self.child[follower].state.is_live() {
                self.mark_outdated(follower);
                self.followers.lost.insert(self.child[dependency].path);
            }
        }
    }

    pub(crate) fn mark_outdated(&mut self, follower: ChildIndex) {
        if !self.child[follower].history.is_outdated {
            self.child[follower].history.is_outdated = true;
            self.mark_dirty(follower);
            self.keep_finished_children_down(follower);
        }
    }

    /// Keeps the next incarnation of a supervisor from starting the children that have exited for
    /// good. One that exits later may have done so for lack of the dependency, and comes back.
    fn keep_finished_children_down(&mut self, supervisor: ChildIndex) {
        let Some(node_index) = self.child[supervisor].sub else { return };

        for child_index in self.list_children(node_index) {
            if self.has_finished_alone(child_index) {
                self.child[child_index].history.stays_finished = true;
                self.mark_dirty(child_index);
            }
            self.keep_finished_children_down(child_index);
        }
    }

    /// Returns whether a child has exited for good, and no sibling needs it in order to start.
    pub(crate) fn has_finished_alone(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        child.state == ChildStatus::Down
            && child.desired == DesiredState::Down
            && !self.is_held(child_index)
            && self.edges(child_index, |edges| &edges.dependents).is_empty()
    }

    /// Returns the direct and indirect followers for which `takes_part` is true, in list order.
    /// Each comes with the dependency that it follows.
    pub(crate) fn all_followers(
        &self,
        dependency: ChildIndex,
        takes_part: impl Fn(ChildIndex) -> bool,
    ) -> Vec<(ChildIndex, ChildIndex)> {
        let mut found = Vec::new();
        let mut seen = HashSet::new();
        let mut open = vec![dependency];
        while let Some(followed) = open.pop() {
            for &follower in self.followers_of(followed) {
                if !self.sits_out(follower) && takes_part(follower) && seen.insert(follower) {
                    found.push((follower, followed));
                    open.push(follower);
                }
            }
        }

        found.sort_by_key(|&(follower, _)| self.child[follower].seq);
        found
    }

    /// Stops the direct and indirect followers of a child. They start again when it is ready.
    pub(crate) fn stop_followers(&mut self, dependency: ChildIndex) {
        for (follower, followed) in
            self.all_followers(dependency, |it| self.is_in_effect(it)).into_iter().rev()
        {
            self.restart_follower(follower, followed);
        }
    }

    fn restart_follower(&mut self, follower: ChildIndex, dependency: ChildIndex) {
        self.mark_outdated(follower);
        if self.child[follower].mark {
            return;
        }

        if self.child[follower].state == ChildStatus::Done {
            self.bring_up(follower);
        } else {
            self.child[follower].history.count_restart();
            self.record_sibling_restart(follower, dependency);
            self.mark_to_stop(follower);
        }
    }

    /// Handles [`crate::Input::StopFollowers`].
    pub(crate) fn give_up_on_external(&mut self, generation: Gen) {
        let Some(&dependency) = self.generations.get(&generation) else { return };

        self.child[dependency].extensions().given_up = generation;
        if self.awaits_provider(dependency) {
            self.followers.lost.insert(self.child[dependency].path);
        }
    }

    /// Returns whether the embedder has reported that the provider of an external child will not be
    /// back soon.
    pub(crate) fn is_given_up(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        child.extensions.as_ref().is_some_and(|it| it.given_up == child.generation)
            && self.is_external(child_index)
    }

    /// Brings back an outdated follower that has exited normally, since it may have given up
    /// waiting for its dependency. Returns `false` for any other child.
    pub(crate) fn restart_if_outdated(&mut self, follower: ChildIndex) -> bool {
        let child = &self.child[follower];
        let Some(dependency) = self.lost_dependency(follower) else { return false };
        if !child.history.is_outdated || child.is_temporary() {
            return false;
        }

        self.current_incident = self.child[dependency].incident;
        self.record_sibling_restart(follower, dependency);
        self.restart_group(self.child[follower].node, follower, true);
        true
    }

    /// Returns a followed dependency that is down, or has started after its follower.
    fn lost_dependency(&self, follower: ChildIndex) -> Option<ChildIndex> {
        let is_newer = |it: ChildIndex| self.child[it].generation > self.child[follower].generation;
        self.followed_by(follower)
            .iter()
            .copied()
            .find(|&it| !self.is_available(it) || is_newer(it))
    }

    /// Resumes the handling of an outdated follower whose edges have been restored or replaced.
    pub(crate) fn review_follower(&mut self, follower: ChildIndex) {
        if !self.child[follower].history.is_outdated
            || self.child[follower].mark
            || !self.is_in_effect(follower)
        {
            return;
        }

        if self.lost_dependency(follower).is_none() {
            self.child[follower].history.is_outdated = false;
            self.mark_dirty(follower);
            self.forget_finished_below(self.child[follower].path);
            return;
        }
        for dependency in self.followed_by(follower).to_vec() {
            self.followers.lost.insert(self.child[dependency].path);
        }
    }

    /// Lets the next incarnation of a supervisor start all of its children.
    pub(crate) fn forget_finished_below(&mut self, path: PathId) {
        for below in self.paths.all_below(path) {
            if self.history_of(below).stays_finished {
                self.change_history(below, |history| history.stays_finished = false);
            }
            self.forget_finished_below(below);
        }
    }

    /// Returns whether an outdated follower starts although this sibling in its `after` is down.
    pub(super) fn returns_without(&self, follower: ChildIndex, dependency: ChildIndex) -> bool {
        !self.followed_by(follower).contains(&dependency)
            && (self.awaits_provider(dependency) || self.stays_down_without(dependency, None))
    }

    /// Notes a waiting child that may be able to start although none of its neighbours changes.
    pub(crate) fn note_returning(&mut self, child_index: ChildIndex) {
        if self.child[child_index].history.is_outdated
            && self.followed_by(child_index).iter().all(|&it| self.is_available(it))
        {
            self.followers.returning.insert(self.child[child_index].path);
        }
    }

    pub(super) fn awaits_provider(&self, child_index: ChildIndex) -> bool {
        matches!(
            self.child[child_index].state,
            ChildStatus::Starting | ChildStatus::Up { ready: false }
        ) && self.is_external(child_index)
    }

    /// Returns whether a child will not come up by itself, even if `started` is started.
    pub(crate) fn stays_down_without(
        &self,
        child_index: ChildIndex,
        started: Option<ChildIndex>,
    ) -> bool {
        let awaited = self.awaited_children(child_index, &mut started.into_iter().collect());
        awaited.into_iter().any(|at| self.is_stuck(at))
    }

    /// Returns whether a child is down for a reason of its own, which will not pass by itself.
    fn is_stuck(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        matches!(child.state, ChildStatus::Down | ChildStatus::Parked)
            || self.awaits_provider(child_index)
                && (self.is_given_up(child_index) || child.at + EXTERNAL_OUTAGE <= self.now)
    }

    /// Returns a child and the children that it waits for, directly or not, and adds them to `seen`.
    /// The search does not enter the children that are already there.
    fn awaited_children(
        &self,
        child_index: ChildIndex,
        seen: &mut HashSet<ChildIndex>,
    ) -> Vec<ChildIndex> {
        let mut found = Vec::new();
        let mut open = vec![child_index];
        while let Some(at) = open.pop() {
            if !seen.insert(at) {
                continue;
            }
            found.push(at);

            let child = &self.child[at];
            match child.state {
                ChildStatus::Waiting if child.history.is_outdated => {
                    open.extend(self.followed_by(at))
                }
                ChildStatus::Waiting if child.is_held_back() => {
                    open.extend(self.declared_outages(at).map(|wait| wait.cause))
                }
                ChildStatus::Waiting => open.extend(self.edges(at, |edges| &edges.after)),
                ChildStatus::Pending { .. } => {
                    if let Some(path) = child.awaited_dependency()
                        && let Some(dependency) = self.paths[path].child
                    {
                        open.push(dependency);
                    }
                }
                _ => {}
            }
        }
        found
    }

    /// Stops or restarts the followers of the dependencies that stay down or are back. Returns
    /// whether a supervisor has work to do.
    pub(crate) fn advance_followers(&mut self) -> bool {
        self.followers.deadline = None;
        if self.followers.lost.is_empty() {
            return false;
        }

        let mut coming = HashSet::new();
        for path in std::mem::take(&mut self.followers.lost) {
            let Some(dependency) = self.paths[path].child else { continue };
            if !self.node_of(dependency).is_ending()
                && self.advance_followers_of(dependency, &mut coming)
            {
                self.followers.lost.insert(path);
            }
        }
        !self.runnable.is_empty()
    }

    /// Returns whether the dependency has to be examined again. `coming` has the children that were
    /// found to come up by themselves, because many dependencies can wait for the same ones.
    fn advance_followers_of(
        &mut self,
        dependency: ChildIndex,
        coming: &mut HashSet<ChildIndex>,
    ) -> bool {
        let node = self.node_of(dependency);
        // A new plan may be about to change who follows whom.
        if node.swap.is_some() || node.suspended {
            return true;
        }

        self.current_incident = self.child[dependency].incident;
        if self.is_available(dependency) {
            for follower in self.followers_of(dependency).to_vec() {
                let is_due = self.is_left_behind(follower)
                    && !self.sits_out(follower)
                    && self.followed_by(follower).iter().all(|&it| self.is_available(it));
                if is_due {
                    self.stop_followers(follower);
                    self.restart_follower(follower, dependency);
                }
            }
        } else {
            let awaited = self.awaited_children(dependency, coming);
            if !awaited.iter().any(|&it| self.is_stuck(it)) {
                self.await_external_outages(&awaited);
                return true;
            }
            self.stop_followers(dependency);
        }
        coming.clear();

        self.followers_of(dependency).iter().any(|&it| self.is_left_behind(it) && self.sits_out(it))
    }

    fn is_left_behind(&self, follower: ChildIndex) -> bool {
        self.child[follower].history.is_outdated
            && self.is_in_effect(follower)
            && !self.child[follower].mark
    }

    fn await_external_outages(&mut self, awaited: &[ChildIndex]) {
        let ends = awaited
            .iter()
            .copied()
            .filter(|&it| self.awaits_provider(it))
            .map(|it| self.child[it].at + EXTERNAL_OUTAGE);
        self.followers.deadline = ends.chain(self.followers.deadline).min();
    }

    /// Lets the returning followers start whose remaining dependencies have turned out to stay
    /// down.
    pub(crate) fn retry_returning_followers(&mut self) {
        if self.followers.returning.is_empty() {
            return;
        }

        for path in std::mem::take(&mut self.followers.returning) {
            let Some(follower) = self.paths[path].child else { continue };
            let node_index = self.child[follower].node;
            self.nodes[node_index].notice(follower);
            self.wake(node_index);
        }
        self.run_supervisors();
    }
}
