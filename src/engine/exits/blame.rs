//! Charges a failure to its cause: a child that fails because of a dependency does not count toward
//! any restart limit.
//!
//! This applies under [`crate::spec::Supervisor::contains_failures`], to the child's
//! [suspects](super::suspects). The engine can learn of the two exits in any order:
//!
//! | The dependency | The child |
//! |---|---|
//! | is down or restarting, or fails its health check | [waits](super::waits) for it, and then starts |
//! | has restarted under the running child | starts at once |
//! | exits at most [`GRACE`] later | has been restarted as usual, and that restart is taken off the count |
//!
//! Giving up cannot be taken back, so the restart that would exceed a limit is decided only after
//! [`GRACE`], and after the health checks that the failure has prompted.
//!
//! A crash loop cannot escape the count, because each uncounted restart needs another exit of a
//! dependency, or another [`INDEPENDENCE`] for which the dependency is down.

use crate::interface::spec::Strategy;
use crate::ordering::declared::Wait;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::NodeIndex;
use crate::records::timers::Alarm;
use crate::{Blame, Engine, Exit, Gen, Output, PathId, Time};
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::time::Duration;

/// How much later than a child's exit the exit of its dependency may be reported. A dying server
/// closes its connections before it can be reaped.
pub(super) const GRACE: Duration = Duration::from_secs(1);
/// The longest time for which a decision waits for the health check of a dependency.
const MAX_CHECK_TIME: Duration = Duration::from_secs(30);
/// How long after the restart of a dependency any failure is charged to it.
const AFTERMATH: Duration = Duration::from_secs(5);
/// How long an idle child may take to notice the restart of a dependency. An even later failure is
/// charged to the dependency only if it would otherwise exceed a limit.
pub(super) const LATE_NOTICE: Duration = Duration::from_secs(600);
/// The longest delay by an inferred dependency. A child that has already run for this long without
/// the dependency is not delayed at all.
pub(super) const INDEPENDENCE: Duration = Duration::from_secs(60);
/// SIGKILL, which always comes from outside. It shares a cause with a dependency only if both die
/// together.
const SIGKILL: i32 = 9;
/// SIGABRT and SIGPIPE, which are the signals that a lost connection can lead to.
const OWN_SIGNALS: [i32; 2] = [6, 13];

/// Returns the signal that has killed a program. A launcher script reports it as 128 plus its
/// number.
fn fatal_signal(exit: Exit) -> Option<i32> {
    match exit {
        Exit::Signal(signal) => Some(signal),
        Exit::Code(code @ 129..=192) => Some(code - 128),
        _ => None,
    }
}

/// The failures that a dependency has caused, or may yet turn out to have caused.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspicions {
    /// The children that have failed within [`GRACE`], oldest first.
    recent: VecDeque<(Time, ChildIndex)>,
    /// The suspects of those children, so that the exit of any other child needs no search.
    suspected: HashSet<ChildIndex>,
    /// The children that wait for each dependency. Some may have stopped waiting.
    pub(super) waiting: BTreeMap<PathId, BTreeSet<ChildIndex>>,
    /// The starts that each declared dependency holds back. Some may have gone ahead.
    pub held_back: BTreeMap<Wait, BTreeSet<ChildIndex>>,
    /// An apply may have changed what the waiting children depend on.
    pub is_plan_changed: bool,
}

impl Suspicions {
    fn expire(&mut self, now: Time) {
        let expired = self.recent.partition_point(|&(at, _)| now.since(at) > GRACE);
        self.recent.drain(..expired);
        if self.recent.is_empty() {
            self.suspected.clear();
        }
    }
}

impl Engine {
    /// Returns the dependency to which a failure of `child_index` is charged now, if there is one.
    pub(crate) fn blamed_dependency(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        self.missing_dependency(child_index).or_else(|| self.restarted_dependency(child_index))
    }

    /// Returns a dependency that has come back under the child, if the failure can be a result of
    /// that.
    fn restarted_dependency(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        let child = &self.child[child_index];
        let signal = child.history.exit.and_then(fatal_signal);
        let was_killed =
            !child.is_sick() && signal.is_some_and(|signal| !OWN_SIGNALS.contains(&signal));
        let aftermath = if was_killed && signal == Some(SIGKILL) { GRACE } else { AFTERMATH };
        let attempt =
            child.attempt().filter(|it| !was_killed && self.now.since(it.started) < LATE_NOTICE);

        self.suspects(child_index).find(|&dependency| {
            let dependency = &self.child[dependency];
            if attempt.is_some_and(|attempt| attempt.without == dependency.path) {
                return true;
            }

            let elapsed = self.now.since(dependency.at);
            dependency.state == (ChildStatus::Up { ready: true })
                && dependency.generation > child.generation
                && (elapsed < aftermath
                    || !was_killed && (elapsed < LATE_NOTICE || self.is_at_limit(child_index)))
        })
    }

    /// Returns whether one more counted restart of the child would exceed its limit.
    fn is_at_limit(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        let node = self.node_of(child_index);
        match child.worker().and_then(|worker| worker.limit.as_ref()) {
            Some(limit) => {
                let used = child
                    .extensions
                    .as_ref()
                    .map_or(0, |own| own.window.count(self.now, limit.period));
                used >= limit.intensity
            }
            None => node.window.count(self.now, node.sup.period) >= node.sup.intensity,
        }
    }

    /// Records that the failure of `child_index` belongs to the incident of `dependency`.
    pub(crate) fn record_blame(&mut self, child_index: ChildIndex, dependency: ChildIndex) {
        let incident = self.child[dependency].incident;
        self.current_incident = incident;
        self.child[child_index].incident = incident;
        self.child[child_index].extensions().is_excused = true;
        self.mark_dirty(child_index);

        let child = &self.child[child_index];
        let dependency = self.child[dependency].path;
        self.outputs.push(Output::Blame(Blame {
            incident,
            path: child.path,
            generation: child.generation,
            dependency,
        }));
    }

    /// Restarts a failed child without a count, now or after a wait. Returns `false` if no
    /// dependency is to blame.
    pub(crate) fn restart_if_blameless(&mut self, child_index: ChildIndex) -> bool {
        if self.child[child_index].awaited_dependency().is_none() {
            let Some(dependency) = self.blamed_dependency(child_index) else { return false };
            self.record_blame(child_index, dependency);
            if self.child[child_index].state == (ChildStatus::Up { ready: true }) {
                self.note_independence(child_index, dependency);
            }
        }

        self.restart_or_wait(child_index);
        true
    }

    /// Notes the result of a health check. A failure excuses the dependents that have just failed.
    pub(crate) fn note_check(&mut self, generation: Gen, has_passed: bool) {
        let Some(child_index) = self.checked_child(generation) else { return };
        let now = self.now;

        let extensions = self.child[child_index].extensions();
        extensions.checking_since = None;
        let was_failing = extensions.failing_since.is_some();
        extensions.failing_since =
            if has_passed { None } else { extensions.failing_since.or(Some(now)) };

        if was_failing == has_passed {
            self.mark_dirty(child_index);
        }
        if !has_passed {
            // The exits that it causes must not pass as part of its last start.
            if !was_failing {
                self.child[child_index].incident = self.new_incident();
            }
            self.take_back_charges(child_index);
        }
    }

    /// Returns since when the child at this path has failed its health checks, also under earlier
    /// engines.
    pub fn failing_since(&self, id: PathId) -> Option<Time> {
        self.child[self.paths[id].child?].extensions.as_ref()?.failing_since
    }

    /// Notes that the result of a health check is about to arrive.
    pub(crate) fn await_check(&mut self, generation: Gen) {
        let Some(child_index) = self.checked_child(generation) else { return };
        let now = self.now;

        self.child[child_index].extensions().checking_since = Some(now);
    }

    /// Returns the child of a generation, if it is a worker that is ready.
    fn checked_child(&self, generation: Gen) -> Option<ChildIndex> {
        let child_index = *self.generations.get(&generation)?;
        let child = &self.child[child_index];

        let is_ready_worker =
            child.worker().is_some() && child.state == (ChildStatus::Up { ready: true });
        is_ready_worker.then_some(child_index)
    }

    /// Returns whether a health check that the last failure of `child_index` has prompted is under
    /// way.
    fn awaits_check(&self, child_index: ChildIndex) -> bool {
        let failed = self.child[child_index].at;
        let is_checking = |dependency: ChildIndex| {
            let since = self.child[dependency].extensions.as_ref().and_then(|it| it.checking_since);
            since.is_some_and(|since| since <= failed + GRACE && self.now < since + MAX_CHECK_TIME)
        };

        self.suspects(child_index).any(is_checking)
    }

    /// Returns whether a dependency of `child_index` may have died without the engine knowing it
    /// yet.
    fn has_running_suspect(&self, child_index: ChildIndex) -> bool {
        self.suspects(child_index).any(|dependency| self.child[dependency].state.is_live())
    }

    /// Postpones the decision about a failed child if its restart would exceed the limit and a
    /// dependency may still turn out to be the cause. Returns whether it did.
    pub(crate) fn postpone_verdict(
        &mut self,
        node_index: NodeIndex,
        child_index: ChildIndex,
    ) -> bool {
        let child = &self.child[child_index];
        let node = &self.nodes[node_index];
        let until =
            if self.awaits_check(child_index) { self.now + GRACE } else { child.at + GRACE };
        // Under `one_for_all` the first exit stops all siblings, so a common cause is counted only
        // once anyway.
        let may_wait = self.has_running_suspect(child_index)
            && matches!(child.state, ChildStatus::Ended { .. } | ChildStatus::Pending { .. })
            && self.now < until
            && node.sup.strategy != Strategy::OneForAll
            && !self.follows_long_run(child_index);
        let postpones = may_wait && self.is_at_limit(child_index);
        if postpones {
            self.suspect_dependencies(child_index);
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
            self.suspect_dependencies(child_index);
        }
    }

    /// Makes the exit of any dependency within [`GRACE`] excuse the latest failure of a child.
    fn suspect_dependencies(&mut self, child_index: ChildIndex) {
        let suspects: Vec<ChildIndex> = self.suspects(child_index).collect();
        self.suspicions.expire(self.now);
        self.suspicions.suspected.extend(suspects);
        self.suspicions.recent.push_back((self.now, child_index));
    }

    /// Takes the latest failures of its dependents off the count, because `dependency` has failed.
    pub(crate) fn take_back_charges(&mut self, dependency: ChildIndex) {
        self.suspicions.expire(self.now);
        // The exit of a marked child counts as its stop, so the charge of the dependent is the only
        // one.
        let is_stop = self.child[dependency].mark || self.node_of(dependency).is_ending();
        if is_stop || !self.suspicions.suspected.contains(&dependency) {
            return;
        }

        for (at, child_index) in std::mem::take(&mut self.suspicions.recent) {
            if !self.is_child_of(child_index, self.child[child_index].node)
                || self.node_of(child_index).is_ending()
            {
                continue;
            }
            if self.suspects(child_index).any(|suspect| suspect == dependency) {
                self.excuse(child_index, dependency);
            } else {
                self.suspicions.recent.push_back((at, child_index));
            }
        }
    }

    /// Charges the latest failures of a child to `dependency` after all.
    fn excuse(&mut self, child_index: ChildIndex, dependency: ChildIndex) {
        let charges = self.take_back_charges_of(child_index);
        let child = &self.child[child_index];
        let is_undecided = child.state == (ChildStatus::Pending { until: None })
            && child.awaited_dependency().is_none();
        if charges == 0 && !is_undecided {
            return;
        }

        self.record_blame(child_index, dependency);
        if !self.child[child_index].state.is_pending() || self.is_held(child_index) {
            return;
        }

        if self.declared_cause(child_index).is_some_and(|wait| !wait.outage.awaits_check()) {
            self.restart_group(self.child[child_index].node, child_index, false);
        } else {
            self.child[child_index].extensions().awaited_dependency =
                Some(self.child[dependency].path);
            self.cancel_timer(child_index);
            self.queue_retry(child_index);
        }
    }

    /// Removes the recent restarts of a child from its restart window and from its backoff. Returns
    /// their number.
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
