//! Children that an apply starts are on trial: their failure parks them and never ends their
//! supervisor. So are the children that an operator starts or restarts. Without
//! [`crate::spec::Supervisor::contains_failures`], their trial ends as soon as they are ready,
//! because OTP's `restart_child` excuses only a failed start.
//!
//! OTP has no equivalent of the rest. A restart cannot repair a bad release or a typo in a
//! service's own configuration, and escalating the failure would stop the services that the change
//! did not touch.
//!
//! ```text
//!  apply ─► Next ─► Starting ─► Probation ─► None
//!             start   ready for 1 s   ready for 10 s
//! ```
//!
//! After an apply, a child also stays in `Starting` until it has been ready for its own minimum
//! uptime.

use crate::Engine;
use crate::interface::event::PathId;
use crate::interface::time::Time;
use crate::records::child::{Child, ChildIndex, ChildStatus};
use crate::records::paths::PathHistory;
use std::time::Duration;

/// A service has failed to start if it exits within this time of becoming ready. Many report
/// readiness before they have loaded the application, and many have no readiness condition at all.
pub const MIN_UPTIME: Duration = Duration::from_secs(1);
/// The trial is over when one process has been ready for this long.
pub(crate) const PROBATION: Duration = Duration::from_secs(10);

/// The stage of a child's trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trial {
    /// The child is not on trial.
    #[default]
    None,
    /// The child's next start begins a trial.
    Next,
    /// The child has not come up yet. A failure parks it at once and is not counted.
    Starting,
    /// The child came up recently. It is restarted as usual, but is parked when its supervisor
    /// would otherwise give up.
    Probation,
    /// A one-shot that the embedder has already run for this apply. Its next start succeeds without
    /// a process.
    AlreadyRun,
}

impl Child {
    /// Returns its trial, taking into account how long the current process has been ready.
    pub(crate) fn trial_at(&self, now: Time) -> Trial {
        let trial = self.history.trial;
        if !matches!(trial, Trial::Starting | Trial::Probation) {
            return trial;
        }
        let ready_for = now.since(self.history.since);
        let min_uptime = self.worker().and_then(|worker| worker.limit.as_ref()?.min_uptime);
        let is_short_run =
            !self.history.trial_by_operator && min_uptime.is_some_and(|least| ready_for < least);

        match self.state {
            ChildStatus::Done => Trial::None,
            _ if is_short_run => trial,
            ChildStatus::Up { ready: true } if ready_for >= PROBATION => Trial::None,
            ChildStatus::Up { ready: true } if ready_for >= MIN_UPTIME => Trial::Probation,
            _ => trial,
        }
    }
}

impl Engine {
    /// Returns the trial of a path. It has to be saved together with [`Engine::saved`].
    pub fn trial(&self, id: PathId) -> Trial {
        self.history_of(id).trial
    }

    /// Returns whether a path is parked because it failed the trial of an apply.
    pub fn has_failed_trial(&self, id: PathId) -> bool {
        self.paths[id].child.is_some_and(|child_index| {
            self.is_parked_on_trial(child_index)
                && !self.child[child_index].history.trial_by_operator
        })
    }

    /// Returns whether an apply has started a path, and none of its processes has since been ready
    /// for long enough to end the trial.
    pub fn is_on_apply_trial(&self, id: PathId) -> bool {
        self.paths[id].child.is_some_and(|child_index| {
            self.is_on_trial(child_index) && !self.child[child_index].history.trial_by_operator
        })
    }

    pub(crate) fn is_parked_on_trial(&self, child_index: ChildIndex) -> bool {
        self.child[child_index].state == ChildStatus::Parked && self.is_on_trial(child_index)
    }

    /// Returns whether an apply has started a path, or is about to, and the path has not come up
    /// yet or has failed its trial.
    pub fn is_unfinished(&self, id: PathId) -> bool {
        let Some(child_index) =
            self.paths[id].child.filter(|&child_index| !self.is_held(child_index))
        else {
            return false;
        };
        let trial = self.child[child_index].trial_at(self.now);
        match self.child[child_index].state {
            _ if self.child[child_index].history.trial_by_operator => false,
            ChildStatus::Waiting => matches!(trial, Trial::Next | Trial::Starting),
            ChildStatus::Starting | ChildStatus::Up { .. } => trial == Trial::Starting,
            ChildStatus::Pending { .. }
                if self.child[child_index].awaited_dependency().is_some() =>
            {
                trial == Trial::Starting
            }
            ChildStatus::Parked => self.is_on_trial(child_index),
            _ => false,
        }
    }

    /// Sets those of the expected trials whose paths are known by now.
    pub(crate) fn set_expected_trials(&mut self) {
        for (path, trial) in std::mem::take(&mut self.expected_trials) {
            match self.paths.find(&path) {
                Some(id) => self.set_trial(id, trial),
                None => self.expected_trials.push((path, trial)),
            }
        }
    }

    pub(crate) fn set_trial(&mut self, id: PathId, trial: Trial) {
        self.change_history(id, |history| history.trial = trial);
    }

    pub(crate) fn history_of(&self, id: PathId) -> PathHistory {
        let place = &self.paths[id];
        place.child.map_or_else(|| place.history(), |child_index| self.child[child_index].history)
    }

    pub(crate) fn change_history(&mut self, id: PathId, change: impl FnOnce(&mut PathHistory)) {
        match self.paths[id].child {
            Some(child_index) => change(&mut self.child[child_index].history),
            None => {
                let mut history = self.paths[id].history();
                change(&mut history);
                self.paths[id].remember(history);
            }
        }
        self.paths.touch(id);
    }

    /// Makes the next start of a path, and of everything below it, a trial.
    pub(crate) fn put_on_trial(&mut self, id: PathId) {
        if self.trial(id) != Trial::AlreadyRun {
            self.change_history(id, |history| {
                history.trial = Trial::Next;
                history.trial_by_operator = false;
            });
        }
        for below in self.paths.all_below(id) {
            self.put_on_trial(below);
        }
    }

    /// Puts a child that an operator starts on trial, together with the members of `group` that
    /// restart with it.
    pub(crate) fn put_group_on_trial(&mut self, child_index: ChildIndex, group: &[ChildIndex]) {
        let is_contained = self.node_of(child_index).sup.contains_failures;
        self.put_on_operator_trial(self.child[child_index].path, is_contained);
        for &other in group.iter().filter(|&&other| other != child_index) {
            if !self.child[other].is_temporary() && !self.stays_down(self.child[other].path) {
                self.put_on_operator_trial(self.child[other].path, is_contained);
            }
        }
    }

    fn stays_down(&self, id: PathId) -> bool {
        self.paths[id].is_held_itself() || self.paths[id].parked().is_some()
    }

    /// `is_contained` is whether the supervisor above `id` contains failures.
    fn put_on_operator_trial(&mut self, id: PathId, is_contained: bool) {
        if let Some(sup) = self.spec_at(id).and_then(|item| item.supervisor().cloned()) {
            for below in self.paths.all_below(id) {
                if !self.stays_down(below) {
                    self.put_on_operator_trial(below, sup.contains_failures);
                }
            }
            return;
        }

        // A worker with a minimum uptime has its own rule for failed starts, as in supervisord.
        let min_uptime =
            self.spec_at(id).and_then(|item| item.worker()?.limit.as_ref()?.min_uptime);
        let applies = is_contained || min_uptime.is_none();
        let now = self.now;
        let trial =
            self.paths[id].child.map_or(self.trial(id), |child| self.child[child].trial_at(now));
        if applies && trial != Trial::AlreadyRun {
            // The unfinished trial of an apply stays that of the apply.
            self.change_history(id, |history| {
                history.trial_by_operator |= trial == Trial::None;
                history.trial = Trial::Next;
            });
        }
    }

    /// Advances the trial of a child that is about to start. Returns whether the start is to be
    /// skipped.
    pub(crate) fn begin_trial(&mut self, child_index: ChildIndex) -> bool {
        let is_exempt = self.is_exempt_from_trials(self.child[child_index].path);
        let child = &self.child[child_index];
        let has_run =
            child.history.trial == Trial::AlreadyRun || self.repeats_skipped_step(child_index);
        let skip = has_run && child.worker().is_some_and(|worker| worker.oneshot);
        if skip {
            self.note_skip_in_apply(child_index);
        }

        let child = &mut self.child[child_index];
        child.history.trial = match child.history.trial {
            _ if skip || child.is_supervisor() => Trial::None,
            // The failure of a service on another host says nothing about the release that was
            // applied here.
            Trial::Next if child.worker().is_some_and(|worker| worker.is_external()) => Trial::None,
            Trial::Next if is_exempt => Trial::None,
            Trial::Next | Trial::AlreadyRun => Trial::Starting,
            trial => trial,
        };
        skip
    }

    /// Ends the trial of a manual start under OTP's semantics, for a child that has just become
    /// ready.
    pub(crate) fn end_trial_at_readiness(&mut self, child_index: ChildIndex) {
        let is_manual =
            self.is_unproven(child_index) && self.child[child_index].history.trial_by_operator;
        if is_manual && !self.node_of(child_index).sup.contains_failures {
            self.child[child_index].history.trial = Trial::None;
        }
    }

    /// Sets whether the starts in a tree are trials from now on. By default they are.
    pub(crate) fn enable_trials(&mut self, tree: &str, enabled: bool) {
        self.trees_without_trials.retain(|other| other != tree);
        if !enabled {
            self.trees_without_trials.push(tree.to_owned());
        }
    }

    fn is_exempt_from_trials(&self, id: PathId) -> bool {
        let mut roots = self.trees_without_trials.iter().filter_map(|tree| self.paths.find(tree));
        roots.any(|root| self.paths.is_below(id, root))
    }

    pub(crate) fn is_on_trial(&self, child_index: ChildIndex) -> bool {
        matches!(self.child[child_index].trial_at(self.now), Trial::Starting | Trial::Probation)
    }

    /// Returns whether a child has not come up since its trial began.
    pub(crate) fn is_unproven(&self, child_index: ChildIndex) -> bool {
        self.child[child_index].history.trial == Trial::Starting
    }

    /// Returns whether the failure of a child that would be restarted parks it at once, or leaves
    /// it to its second try.
    pub(crate) fn fails_trial(&self, child_index: ChildIndex) -> bool {
        (self.is_unproven(child_index) || self.has_second_try(child_index))
            && self.blamed_dependency(child_index).is_none()
            && !self.is_exit_excused(child_index)
    }

    /// Parks a child that failed its trial. It is retried only if its own `limit` has a
    /// `retry_after`, and never after the failed run of a one-shot that runs once.
    pub(crate) fn fail_trial(&mut self, child_index: ChildIndex) {
        if self.has_second_try(child_index) {
            return self.await_second_try(child_index);
        }
        if self.has_failed_its_only_run(child_index) {
            return self.park(child_index, None);
        }

        let retry_after =
            self.child[child_index].worker().and_then(|worker| worker.limit.as_ref()?.retry_after);
        self.park(child_index, retry_after.map(|after| self.now + after));
    }
}
