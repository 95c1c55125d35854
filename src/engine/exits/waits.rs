//! Decides when a child starts again whose failure is [charged to a dependency](super::blame) that
//! is down.
//!
//! What the user has declared may hold a child back. What the engine has inferred may only delay
//! it.
//!
//! | The dependency | The child starts |
//! |---|---|
//! | is [declared](crate::ordering::declared) | when it works again |
//! | is *inferred*, as every other [suspect](super::suspects) is | then too, and is tried after each [`INDEPENDENCE`] |
//!
//! A declared dependency that is not up holds back the start itself. In all other cases the child's
//! retry stays pending. A new engine repeats pending retries, so these waits need not be saved.
//!
//! A child that has run for [`INDEPENDENCE`] without an inferred dependency, or beside an unhealthy
//! declared one, does not wait for it.

use super::blame::INDEPENDENCE;
use crate::interface::spec::Strategy;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::Msg;
use crate::records::timers::Alarm;
use crate::{Engine, PathId, Time};

/// A start that finds out whether a child needs a dependency that is down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub without: PathId,
    pub started: Time,
}

impl Engine {
    /// Restarts a child whose failure is not counted, or makes it wait.
    pub(super) fn restart_or_wait(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        let node_index = child.node;
        let is_independent =
            child.extensions.as_ref().is_some_and(|it| it.independent == Some(child.generation));

        match self.declared_cause(child_index) {
            _ if is_independent => {}
            Some(wait) if !wait.outage.awaits_check() => {}
            Some(wait) => return self.wait_for_dependency(child_index, wait.cause, None),
            None => {
                if let Some(dependency) = self.missing_dependency(child_index) {
                    let due = self.next_attempt(child_index, dependency);
                    if self.now < due {
                        return self.wait_for_dependency(child_index, dependency, Some(due));
                    }
                    self.end_first_start(child_index);
                }
            }
        }
        self.restart_group(node_index, child_index, false);
    }

    /// Returns when a failed child is tried without an inferred dependency.
    fn next_attempt(&self, child_index: ChildIndex, dependency: ChildIndex) -> Time {
        let child = &self.child[child_index];
        if child.awaited_dependency().is_some_and(|path| !self.is_missing_at(path)) {
            return self.now;
        }

        // A child that runs without ever becoming ready may serve in part, so a long attempt gets
        // no pause.
        let from = match child.attempt() {
            Some(attempt) if attempt.without == self.child[dependency].path => attempt.started,
            _ if matches!(child.state, ChildStatus::Up { .. }) => self.now,
            _ => child.at,
        };
        from + INDEPENDENCE
    }

    /// Lets the supervisor become ready without a service whose attempts no restart limit will ever
    /// end.
    fn end_first_start(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        if child.was_ready || child.summary.step || matches!(child.state, ChildStatus::Up { .. }) {
            return;
        }

        // The supervisor does not count a waiting child as unready, so its counter stays right.
        self.cancel_timer(child_index);
        self.set_state(child_index, ChildStatus::Waiting);
        self.child[child_index].was_ready = true;
    }

    /// Notes whether a child that is starting still lacks the dependency to which its last failure
    /// was charged.
    pub(super) fn note_attempt(&mut self, child_index: ChildIndex) {
        let Some(extensions) = &mut self.child[child_index].extensions else { return };
        extensions.attempt = None;

        if std::mem::take(&mut extensions.is_excused)
            && let Some(dependency) = self.missing_dependency(child_index)
        {
            let attempt = Attempt { without: self.child[dependency].path, started: self.now };
            self.child[child_index].extensions().attempt = Some(attempt);
        }
    }

    /// Notes whether a ready child that is failing now has long done without `dependency`.
    pub(super) fn note_independence(&mut self, child_index: ChildIndex, dependency: ChildIndex) {
        let since = self.child[child_index].at.max(self.child[dependency].last_worked(self.now));
        if self.now.since(since) >= INDEPENDENCE {
            self.child[child_index].extensions().independent =
                Some(self.child[child_index].generation);
        }
    }

    /// Stops the restart group of a failed child, and keeps its retry pending until `dependency` is
    /// back or `due` has come.
    fn wait_for_dependency(
        &mut self,
        child_index: ChildIndex,
        dependency: ChildIndex,
        due: Option<Time>,
    ) {
        let path = self.child[dependency].path;
        self.child[child_index].extensions().awaited_dependency = Some(path);
        self.suspicions.waiting.entry(path).or_default().insert(child_index);

        // An unhealthy child is stopped first, and is then retried.
        if !matches!(self.child[child_index].state, ChildStatus::Up { .. }) {
            self.set_state(child_index, ChildStatus::Pending { until: None });
            match due {
                Some(due) => self.set_timer(child_index, due, Alarm::BackoffElapsed(child_index)),
                None => self.cancel_timer(child_index),
            }
        }

        // Under `one_for_all` the group can include the dependency, so it is left alone until the
        // retry.
        let node_index = self.child[child_index].node;
        let node = &self.nodes[node_index];
        let group = if node.by_dependencies() && node.sup.strategy == Strategy::OneForAll {
            vec![child_index]
        } else {
            self.restart_group_of(node_index, child_index)
        };
        self.begin_group_restart(node_index, child_index, &group, false);
    }

    /// Queues the retries of the children whose dependency is back or gone. Returns whether there
    /// are any.
    pub(crate) fn retry_waiting_dependents(&mut self) -> bool {
        let is_plan_changed = std::mem::take(&mut self.suspicions.is_plan_changed);
        self.review_held_back_starts(is_plan_changed);

        let is_over = |&path: &PathId| is_plan_changed || !self.is_missing_at(path);
        let over: Vec<PathId> = self.suspicions.waiting.keys().copied().filter(is_over).collect();

        for path in over {
            for child_index in self.suspicions.waiting.remove(&path).unwrap_or_default() {
                if self.awaits(child_index, path) {
                    self.post(
                        self.child[child_index].node,
                        Msg::Retry(self.child[child_index].path),
                    );
                }
            }
        }
        !self.runnable.is_empty()
    }

    fn awaits(&self, child_index: ChildIndex, dependency: PathId) -> bool {
        let child = &self.child[child_index];
        self.is_child_of(child_index, child.node) && child.awaited_dependency() == Some(dependency)
    }

    fn is_missing_at(&self, path: PathId) -> bool {
        self.paths[path].child.is_some_and(|dependency| self.is_missing(dependency))
    }

    /// Returns the children whose health check must pass before a failed dependent starts again.
    pub fn awaited_checks(&self) -> Vec<PathId> {
        let awaited = self.suspicions.waiting.iter().filter(|&(&path, dependents)| {
            self.failing_since(path).is_some() && dependents.iter().any(|&it| self.awaits(it, path))
        });
        awaited.map(|(&path, _)| path).collect()
    }

    /// Returns whether a failure of the child at this path would be charged to an inferred
    /// dependency, so that the child would be tried again without a count.
    pub fn is_retried_uncounted(&self, id: PathId) -> bool {
        let Some(child_index) = self.paths[id].child else { return false };
        let child = &self.child[child_index];
        let runs_once = child.worker().is_some_and(|worker| worker.runs_once());
        if child.is_temporary() || child.summary.job || runs_once || self.is_held(child_index) {
            return false;
        }

        self.declared_cause(child_index).is_none() && self.missing_dependency(child_index).is_some()
    }

    /// Returns since when the child at this path has been down for its dependents. Failed retries
    /// do not reset that time.
    pub fn down_since(&self, id: PathId) -> Option<Time> {
        let child_index = self.paths[id].child?;
        (!self.is_working(child_index)).then(|| self.child[child_index].last_worked(self.now))
    }
}
