//! What the API of versions 0.1 to 0.3 needs besides today's: the encodings for types that cannot
//! grow, and the methods that change the engine's state, as wrappers around [`Engine::step`].

use crate::changes::trial::Trial;
use crate::interface::spec;
use crate::{
    Blame, Effect, Engine, Event, Fact, Found, Gen, Input, Output, PathId, RestartReason, Saved,
    Time, What,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// Converts an output for the released methods, which report blame as [`Fact::blamed_dependency`]
/// reads it.
fn to_effect(output: Output) -> Option<Effect> {
    match output {
        Output::Effect(effect) => Some(effect),
        Output::Added { .. } | Output::Removed { .. } => None,
        Output::Blame(Blame { incident, path, dependency, .. }) => {
            let what = What::DraggedAlong { with: dependency };
            Some(Effect::Fact(Fact { incident, path, generation: Gen(0), what }))
        }
    }
}

impl Fact {
    /// Returns the dependency, if this event of [`Engine::handle`] stands for an [`Output::Blame`].
    #[doc(hidden)]
    pub fn blamed_dependency(&self) -> Option<PathId> {
        match self.what {
            What::DraggedAlong { with } if self.generation == Gen(0) => Some(with),
            _ => None,
        }
    }
}

impl RestartReason {
    /// Reads the `count`, `period` and `own_limit` of a [`What::Restart`].
    #[doc(hidden)]
    pub fn from_numbers(count: u32, period: u32, own_limit: bool) -> RestartReason {
        match (count, period, own_limit) {
            (0, _, false) => RestartReason::Requested,
            (0, 0, true) => RestartReason::AfterLongRun,
            (0, _, true) => RestartReason::External,
            _ => RestartReason::Counted { count, own_limit },
        }
    }

    /// The reverse of [`RestartReason::from_numbers`], given the period of the limit that applies.
    #[doc(hidden)]
    pub fn to_numbers(self, period: u32) -> (u32, u32, bool) {
        match self {
            RestartReason::Requested => (0, period, false),
            RestartReason::AfterLongRun => (0, 0, true),
            RestartReason::External => (0, period, true),
            RestartReason::Counted { count, own_limit } => (count, period, own_limit),
        }
    }
}

impl What {
    /// Returns why the child is restarted, if this is a [`What::Restart`].
    pub fn restart_reason(self) -> Option<RestartReason> {
        let What::Restart { count, period, own_limit, .. } = self else { return None };
        Some(RestartReason::from_numbers(count, period, own_limit))
    }
}

/// Separates the stored reason of a group's stop from the failure of its cleanup. The released
/// owner record and cluster status have no field for that failure, and earlier releases show the
/// text as it is. Never reword it.
const CLEANUP_FAILED: &str = "; its cleanup failed: ";

pub(crate) fn join_failed_cleanup(stop: &str, failure: &str) -> String {
    format!("{stop}{CLEANUP_FAILED}{failure}")
}

/// Splits the reason of a stop into the stop itself and the failure of its cleanup, if there was
/// one.
pub fn split_failed_cleanup(reason: &str) -> Option<(&str, &str)> {
    reason.rsplit_once(CLEANUP_FAILED)
}

impl Engine {
    fn step_to_effects(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        // The engine's own buffer is unused between steps, and borrowing it saves an allocation.
        let mut outputs = std::mem::take(&mut self.outputs);
        self.step(now, input, &mut outputs);
        effects.extend(outputs.drain(..).filter_map(to_effect));
        self.outputs = outputs;
    }

    /// Like [`Engine::step`], for an embedder that needs only [`Event`]s and [`Effect`]s.
    pub fn handle(&mut self, now: Time, event: Event, effects: &mut Vec<Effect>) {
        self.step_to_effects(now, Input::Event(event), effects);
    }

    /// Like [`Engine::adopt_tree`], for an embedder that needs only [`Effect`]s.
    pub fn adopt(
        &mut self,
        now: Time,
        tree: spec::Tree,
        saved: &Saved,
        found: Vec<Found>,
        effects: &mut Vec<Effect>,
    ) -> Option<Vec<Found>> {
        let mut outputs = Vec::new();
        let unwanted = self.adopt_tree(now, tree, saved, found, &mut outputs);
        effects.extend(outputs.into_iter().filter_map(to_effect));
        unwanted
    }

    /// Sends [`Input::RunJob`].
    #[doc(hidden)]
    pub fn run_job(&mut self, now: Time, id: PathId, effects: &mut Vec<Effect>) {
        self.step_to_effects(now, Input::RunJob(self.path(id).into()), effects);
    }

    /// Sends [`Input::CancelJobRun`].
    #[doc(hidden)]
    pub fn cancel_job_run(&mut self, now: Time, id: PathId, effects: &mut Vec<Effect>) {
        self.step_to_effects(now, Input::CancelJobRun(self.path(id).into()), effects);
    }

    /// Sends [`Input::ContinueRoll`].
    #[doc(hidden)]
    pub fn continue_roll(&mut self, now: Time, generation: Gen, effects: &mut Vec<Effect>) {
        self.step_to_effects(now, Input::ContinueRoll(generation), effects);
    }

    /// Sends [`Input::ForgetTree`]. Returns `false` if the tree still runs.
    #[doc(hidden)]
    pub fn forget_tree(&mut self, now: Time, id: &str, effects: &mut Vec<Effect>) -> bool {
        self.step_to_effects(now, Input::ForgetTree(id.into()), effects);
        !self.has_tree(id)
    }

    /// Sends [`Input::GuardRoll`].
    #[doc(hidden)]
    pub fn guard_roll(&mut self, generation: Gen, is_guarded: bool) {
        self.step_to_effects(
            self.now,
            Input::GuardRoll { generation, is_guarded },
            &mut Vec::new(),
        );
    }

    /// Sends [`Input::EnterQueue`].
    #[doc(hidden)]
    pub fn enter_queue(&mut self, now: Time, generation: Gen, since: Time) {
        self.step_to_effects(now, Input::EnterQueue { generation, since }, &mut Vec::new());
    }

    /// Sends [`Input::LeaveQueue`]. Returns whether a timer has changed.
    #[doc(hidden)]
    pub fn leave_queue(&mut self, now: Time, generation: Gen) -> bool {
        let was_paused = self.is_paused(generation);
        self.step_to_effects(now, Input::LeaveQueue(generation), &mut Vec::new());
        was_paused
    }

    /// Sends [`Input::ExcuseQueue`].
    #[doc(hidden)]
    pub fn excuse_queue(&mut self, now: Time, time: Duration) {
        self.step_to_effects(now, Input::ExcuseQueue(time), &mut Vec::new());
    }

    /// Sends [`Input::RefundLaunchTime`].
    #[doc(hidden)]
    pub fn refund_launch_time(&mut self, generation: Gen, waited: Duration) {
        self.step_to_effects(
            self.now,
            Input::RefundLaunchTime { generation, waited },
            &mut Vec::new(),
        );
    }

    /// Sends [`Input::MoveStopDeadline`].
    #[doc(hidden)]
    pub fn move_stop_deadline(&mut self, generation: Gen, to: Time, killed: bool) {
        self.step_to_effects(
            self.now,
            Input::MoveStopDeadline { generation, to, killed },
            &mut Vec::new(),
        );
    }

    /// Sends [`Input::ExpectTrials`].
    #[doc(hidden)]
    pub fn expect_trials(&mut self, trials: Vec<(String, Trial)>) {
        self.step_to_effects(self.now, Input::ExpectTrials(trials), &mut Vec::new());
    }

    /// Sends [`Input::UseTrials`].
    #[doc(hidden)]
    pub fn use_trials(&mut self, tree: &str, enabled: bool) {
        self.step_to_effects(
            self.now,
            Input::UseTrials { tree: tree.into(), enabled },
            &mut Vec::new(),
        );
    }

    /// Sends [`Input::SetSavedStops`].
    #[doc(hidden)]
    pub fn set_saved_stops(&mut self, paths: BTreeSet<String>) {
        self.step_to_effects(self.now, Input::SetSavedStops(paths), &mut Vec::new());
    }
}
