//! Continues a generation that an earlier daemon started, at the step that it had reached.
//!
//! The keeper knows the generation's latest hook (see [`Hook`]), and the state log knows whether
//! the stop signal was sent. No hook is therefore cut off or repeated, and a service gets one stop
//! signal.
//!
//! The number of a hook's process names its step, and the keeper keeps its exit until the next step
//! (`os/keeper/hooks.rs`). The state log also records the signal for the processes that a main
//! process leaves.

use std::sync::Arc;

use woodward_engine::adopt::SavedState;
use woodward_engine::{Exit, Gen, Incident, Time};
use woodward_host::os::{Found, Hook, Role, clock};
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::Probe;

use super::{
    Child, Goal, Helper, MainProcess, Outcome, Readiness, Step, WorkerContext, WorkerState,
};
use crate::command::to_engine_exit;
use crate::recovery::state_log::StopSent;
use crate::worker::WorkerEvent;

/// What is known about a generation of an earlier daemon.
pub(crate) struct Adoption {
    pub generation: Gen,
    /// The main process, if it has been launched.
    pub main: Option<Found>,
    /// The latest hook or stop command, unless it is not to be continued.
    pub hook: Option<Found>,
    /// The state in the state log.
    pub state: Option<SavedState>,
    /// When the current timeout ends.
    pub until: Option<Time>,
    /// What the service has been sent to make it stop.
    pub stop_sent: Option<StopSent>,
    /// Whether the processes that the main process left have been sent the stop signal.
    pub leftovers_signalled: bool,
    /// Whether this is the first start of the service.
    pub is_first: bool,
}

impl Adoption {
    /// Returns whether the generation is being stopped.
    pub(crate) fn is_stopping(&self) -> bool {
        matches!(self.state, Some(SavedState::Stopping { .. }))
    }

    /// Returns whether the generation is still at the step of this hook.
    pub(crate) fn is_at(&self, hook: Hook) -> bool {
        let is_up = self.state == Some(SavedState::Up { ready: true });
        match hook {
            Hook::BeforeStart(_) => self.main.is_none(),
            Hook::AfterReady(_) => self.main.is_some() && !is_up && !self.is_stopping(),
            Hook::StopCommand => {
                self.main.is_some() && self.is_stopping() && self.stop_sent.is_none()
            }
            Hook::AfterStop(_) => self.main.as_ref().is_none_or(|main| main.ended.is_some()),
        }
    }

    /// Returns the hook at which the generation continues.
    pub(crate) fn hook(&self) -> Option<Hook> {
        Hook::of(self.hook.as_ref()?.role)
    }

    fn step(&self, is_ready: bool) -> Step {
        match self.hook() {
            Some(Hook::BeforeStart(n)) => Step::BeforeStartHook(n),
            Some(Hook::AfterReady(n)) => Step::AfterReadyHook(n),
            Some(Hook::StopCommand) => Step::StopCommand,
            Some(Hook::AfterStop(n)) => Step::AfterStopHook(n),
            None if self.stop_sent.is_some() => Step::Signalled,
            None if is_ready => Step::Serving,
            None => Step::AwaitingReady,
        }
    }

    /// Returns how a generation that has reached its `after_stop` hooks has ended.
    fn outcome(&self) -> Outcome {
        match self.main.as_ref().and_then(|main| main.ended) {
            Some(status) => Outcome::Ended(to_engine_exit(status)),
            None if self.is_stopping() => Outcome::Ended(Exit::Code(0)),
            None => Outcome::Failed(Box::new(
                "the reason was lost when the daemon was replaced".to_owned().into(),
            )),
        }
    }
}

impl WorkerState {
    /// Creates the worker for a generation that an earlier daemon started. `is_ready` is whether it
    /// had become ready.
    pub(crate) fn adopted(
        context: Arc<WorkerContext>,
        child: Arc<Child>,
        adoption: &Adoption,
        is_ready: bool,
    ) -> Arc<WorkerState> {
        let generation = adoption.generation;
        let step = adoption.step(is_ready);
        let worker =
            WorkerState::new(context, child, generation, adoption.is_first, Incident::default());
        let os = &worker.context.os;
        let path = &worker.child.path;
        let plan = &worker.child.plan;

        {
            let mut progress = worker.lock();
            progress.step = step;
            progress.lazy.start_reported = adoption.main.is_some() || plan.lazy;
            if adoption.is_stopping() && !matches!(step, Step::Serving | Step::AwaitingReady) {
                progress.goal = Goal::Stop;
            }
            if let Step::AfterReadyHook(_) = step {
                progress.readiness = Readiness::Met;
            }
        }

        if is_ready {
            worker.note_running_container();
        }

        // Probes and hooks need the variables too. A file that is gone by now does not affect the
        // service.
        let _ = worker.read_step_files();
        if let Some(hook) = &adoption.hook {
            worker.adopt_hook(hook);
        }
        if let Err(error) = os.limit(path, &plan.cgroup_limits()) {
            worker.report(WorkerEvent::Note(
                EventKind::LimitsMissing,
                format!("cannot enforce its limits: {error}"),
            ));
        }
        let first_pending_hook = if let Step::AfterStopHook(n) = step { n } else { 0 };
        worker.record_hooks(first_pending_hook);
        if let Some(main) = &adoption.main {
            worker.adopt_main(main, step, plan.kill_mode());
        }
        if matches!(
            step,
            Step::AfterReadyHook(_) | Step::Serving | Step::Signalled | Step::AfterStopHook(0)
        ) {
            worker.spare_mount_daemons(true);
        }

        // Without a stop, only the end of a one-shot's wait signals the remaining processes.
        let is_run_cut = adoption.leftovers_signalled && !adoption.is_stopping();
        if adoption.leftovers_signalled && !is_run_cut {
            os.resume_stop_of_leftovers(path, generation.0);
        } else if adoption.is_stopping() {
            worker.include_leftovers_in_stop();
        }

        match (step, adoption.stop_sent) {
            (Step::AfterStopHook(_), _) => {
                let is_killed =
                    matches!(adoption.state, Some(SavedState::Stopping { killed: true, .. }));
                let mut progress = worker.lock();
                progress.outcome = Some(adoption.outcome());
                progress.killed = is_killed;
                progress.rare().is_repeating_kill = is_killed;
                drop(progress);
                worker.begin_after_stop();
            }
            (_, Some(StopSent::Signal)) => os.resume_stop(path, generation.0),
            (_, Some(StopSent::Input)) => {
                // The signal follows the input after half of the stop timeout.
                let left = adoption.until.map(|until| until.since(clock::now()));
                let delay = left
                    .zip(worker.child.shutdown)
                    .map(|(left, time)| left.saturating_sub(time / 2));
                worker.signal_after(delay);
            }
            (Step::StopCommand, None)
                if adoption.hook.as_ref().is_some_and(|hook| hook.ended.is_some()) =>
            {
                // The end of the command was not recorded, so `stop.wait` counts from the start of
                // the stop.
                let left = adoption.until.map(|until| until.since(clock::now()));
                let waited =
                    left.zip(worker.child.shutdown).map(|(left, time)| time.saturating_sub(left));
                worker.lock().rare().stop_waited = waited.unwrap_or_default();
            }
            (_, None) => {}
        }
        if is_run_cut && plan.oneshot {
            worker.note_killed_process_group();
        }
        worker
    }

    fn adopt_hook(self: &Arc<WorkerState>, hook: &Found) {
        let Role::Helper(number) = hook.role else { return };
        let ended = self.context.os.adopt_hook(
            hook,
            self.child.plan.kill_mode(),
            self.step_helper_sink(number),
        );
        self.lock().helper = match ended {
            Some(status) => Helper::Finished(Ok(status)),
            None => Helper::Running(number),
        };
    }

    fn adopt_main(
        self: &Arc<WorkerState>,
        main: &Found,
        step: Step,
        kill: woodward_model::plan::KillMode,
    ) {
        let os = &self.context.os;
        let path = &self.child.path;
        let plan = &self.child.plan;
        let generation = main.generation;

        let is_running = main.pid > 0 && main.ended.is_none();
        self.lock().main =
            if is_running { MainProcess::Running { pid: main.pid } } else { MainProcess::Launched };

        // Use the earlier count, so that OOM kills while no daemon was running are detected.
        let before = os.killed_for_memory_before(path, generation);
        let kills = self.oom_kills().map(|now| before.unwrap_or(now));
        self.lock().set_oom_baseline(kills);

        os.recover_sockets(path, generation, &plan.listen);
        if self.wants_notify() {
            self.listen_for_notify();
        }
        if matches!(plan.ready, Some(Probe::Fd(_))) && step == Step::AwaitingReady {
            let newline = self.kept_newline_pipe();
            self.lock().rare().newline = newline;
        }

        if let Some(pid) = os.adopt(path, generation, kill, self.main_sink()) {
            // Set the PID now, because the row is published before the `Started` event arrives.
            self.lock().main = MainProcess::Running { pid };
            self.restore_container_record();
        }
        if matches!(step, Step::StopCommand | Step::AfterStopHook(_)) {
            // The hook must not be killed as a leftover of the main process.
            os.command(path, generation);
        }
        if !matches!(step, Step::AfterStopHook(_)) {
            self.adopt_terminal();
            self.adopt_listener();
        }
    }
}
