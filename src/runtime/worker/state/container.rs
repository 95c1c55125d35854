//! Gives a Docker container its stop timeout even if its wrapper has exited.
//!
//! The container does not die with the service's cgroup. The first `after_stop` hook,
//! `contain --end`, stops it, and may take `shutdown` for that unless the service was killed on
//! purpose. If a kill comes while the hook waits, the hook is run again without any time to wait.
//!
//! Whether the container has outlived all that is known from `os/process/started_containers.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::os::process::container::{Wrapped, wrapped_by};
use woodward_host::os::process::started_containers::StartedContainer;
use woodward_model::plan::container::{
    ENGINE_UNSEEN_VARIABLE, Engine, STOP_SIGNAL_VARIABLE, STOP_TIME_VARIABLE, TIDYING, WAITING,
};
use woodward_model::plan::outline::after_stop_timeout;

use super::{Goal, Helper, Outcome, Step, WorkerState};
use crate::probes::readiness::NotReady;
use crate::worker::WorkerEvent;
use crate::worker::commands::ExtraVariables;

/// Whether a container is to be killed instead of stopped.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ContainerKill {
    #[default]
    No,
    Wanted,
    /// The hook that waits for the container has been killed, and has to run again.
    HookInterrupted,
}

fn stop_time_variable(time: Option<Duration>) -> (&'static str, String) {
    let value = match time {
        Some(time) => time.as_millis().to_string(),
        None => "infinity".to_owned(),
    };
    (STOP_TIME_VARIABLE, value)
}

impl WorkerState {
    /// Returns the variables for the wrapper of a Docker container.
    pub(super) fn wrapper_variables(&self) -> ExtraVariables {
        if !self.child.plan.is_docker_container() {
            return Vec::new();
        }

        let mut variables = vec![
            stop_time_variable(self.shutdown()),
            self.context.record.started_containers().variable(),
        ];
        if !self.context.has_seen_docker.load(Ordering::Relaxed) {
            variables.push((ENGINE_UNSEEN_VARIABLE, "1".to_owned()));
        }
        variables
    }

    /// Notes that the service is running. For a Docker container, that shows that the engine has
    /// been available.
    pub(super) fn note_running_container(&self) {
        if self.child.plan.is_docker_container() {
            self.context.has_seen_docker.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the name of the service's container, if that is a Docker container.
    fn docker_container_name(&self) -> Option<String> {
        let container =
            self.child.plan.container.as_ref().filter(|it| it.engine == Engine::Docker)?;
        Some(container.name_at(&self.child.path))
    }

    /// Records the running container if its record is missing. A wrapper of 0.9 or earlier writes
    /// none, and the run state may have been deleted.
    pub(super) fn restore_container_record(&self) {
        let Some(name) = self.docker_container_name() else { return };

        let containers = self.context.record.started_containers();
        if containers.find(&name).is_none()
            && let Some(wrapper) = self.pid()
            && let Wrapped::Running(first) = wrapped_by(wrapper)
        {
            // A run state that cannot be written is reported by the state log.
            let _ = containers.add(&StartedContainer::new(
                self.child.path.to_string(),
                name,
                Some(first.pid()),
            ));
        }
    }

    /// Keeps the event of a stop from claiming that no process is left, unless that was seen.
    pub(super) fn report_surviving_container(&self) {
        let Some(name) = self.docker_container_name() else { return };

        let is_stop = self.lock().goal > Goal::Run;
        if is_stop && self.context.record.started_containers().find(&name).is_some() {
            self.report(WorkerEvent::ExitCause(
                "but its container may still be running".to_owned(),
            ));
        }
    }

    /// Returns the variables for the `after_stop` hook `n`, if that cleans up a Docker container.
    pub(super) fn container_cleanup_variables(&self, n: usize) -> ExtraVariables {
        if n > 0 || !self.child.plan.is_docker_container() {
            return Vec::new();
        }

        let mut variables = vec![
            stop_time_variable(self.container_stop_time()),
            self.context.record.started_containers().variable(),
        ];
        let signal = self.plan().stop.signal;
        // SIGTERM stands for the container's own stop signal.
        if signal != libc::SIGTERM {
            variables.push((STOP_SIGNAL_VARIABLE, signal.to_string()));
        }
        variables
    }

    /// Returns how long the cleanup may wait for a container that still runs, or `None` for no
    /// limit.
    pub(super) fn container_stop_time(&self) -> Option<Duration> {
        if !self.child.plan.is_docker_container() {
            return Some(Duration::ZERO);
        }

        let progress = self.lock();
        let is_killed = progress.killed
            || matches!(progress.outcome, Some(Outcome::Failed(_)))
            || progress.rare.as_ref().is_some_and(|rare| rare.container_kill != ContainerKill::No);
        drop(progress);
        if is_killed { Some(Duration::ZERO) } else { self.shutdown() }
    }

    /// Notes whether the wrapper waits for the Docker Engine, which is then the reason why no probe
    /// succeeds.
    pub(super) fn note_wrapper_status(&self, status: &str) {
        if !self.child.plan.is_docker_container() {
            return;
        }

        let is_waiting = status.starts_with(WAITING);
        let mut progress = self.lock();
        let rare = progress.rare();
        if is_waiting || rare.is_container_waiting {
            rare.not_ready = is_waiting.then(|| NotReady::new(status));
        }
        rare.is_container_waiting = is_waiting;
    }

    /// Notes a signal that an operator has sent to the main process. A wrapper cannot pass on
    /// SIGKILL.
    pub(crate) fn note_manual_signal(&self, signal: i32) {
        if signal == libc::SIGKILL && self.child.plan.is_docker_container() {
            self.lock().rare().container_kill = ContainerKill::Wanted;
        }
    }

    /// Makes a cleanup that may be waiting for its container kill it now, and gives it time for
    /// that. Returns whether there is such a cleanup.
    pub(super) fn hurry_container_cleanup(self: &Arc<WorkerState>) -> bool {
        if self.step() != Step::AfterStopHook(0)
            || self.container_stop_time() == Some(Duration::ZERO)
        {
            return false;
        }

        let mut progress = self.lock();
        let running = match progress.helper {
            Helper::Running(number) => Some(number),
            Helper::Idle | Helper::Finished(_) => None,
        };
        progress.rare().container_kill =
            if running.is_some() { ContainerKill::HookInterrupted } else { ContainerKill::Wanted };
        progress.rare().cleanup_deadline = Some(clock::now() + TIDYING);
        progress.hooks_timed_out = false;
        let began = progress.lazy.since;
        drop(progress);

        if let Some(number) = running {
            self.kill_helper(number);
        }
        self.start_hook_timeout(TIDYING, began);
        true
    }

    /// Returns whether the hook that has just exited was interrupted by
    /// [`Self::hurry_container_cleanup`].
    pub(super) fn take_interrupted_cleanup(&self) -> bool {
        let mut progress = self.lock();
        match &mut progress.rare {
            Some(rare) if rare.container_kill == ContainerKill::HookInterrupted => {
                rare.container_kill = ContainerKill::Wanted;
                true
            }
            _ => false,
        }
    }

    /// Keeps the service's own hooks from getting the time that the cleanup of its container has
    /// not used.
    pub(super) fn limit_hooks_after_container(self: &Arc<WorkerState>) {
        if let Some(time) = self.container_stop_time().filter(|time| !time.is_zero()) {
            let began = self.lock().lazy.since;
            self.start_hook_timeout(after_stop_timeout(time).max(TIDYING), began);
        }
    }
}
