//! Lets the other processes of a job or one-shot finish after its main process has succeeded.
//!
//! A shell does not wait for `tee >(gzip >backup)`, so a kill at its exit would truncate the backup.
//! The rest of the process group therefore gets the `shutdown` time, and the run fails if any of it
//! is killed. A process that has left the group, such as `gpg-agent`, may never exit. It gets a short
//! time, and fails nothing.
//!
//! A new daemon gets the exit from the keeper again, and begins the wait again.

use std::sync::Arc;
use std::time::Duration;

use woodward_engine::Exit;
use woodward_engine::spec::Status;
use woodward_host::os::{Remaining, clock};
use woodward_host::record::format;
use woodward_model::util::task::spawn;

use super::{Goal, Outcome, Step, WorkerState};
use crate::worker::WorkerEvent;

/// How long the processes that have left the process group may outlast it.
const DETACHED_TIME: Duration = Duration::from_secs(5);
/// Nothing signals that a process group is empty, so it is polled at intervals that grow to this.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);
const KILLED: Exit = Exit::Signal(libc::SIGKILL);

impl WorkerState {
    /// Defers the kill of the remaining processes, if this exit of the main process calls for that.
    /// It must be called from the sink, because the keeper's client kills them right after it.
    pub(super) fn await_rest_of_run(self: &Arc<WorkerState>, exit: Exit) {
        if !self.child.plan.awaits_process_group() || !self.is_success(exit) {
            return;
        }
        let progress = self.lock();
        let is_over = progress.goal > Goal::Run || matches!(progress.step, Step::AfterStopHook(_));
        drop(progress);
        if is_over || self.remaining() == Remaining::Nothing {
            return;
        }

        self.lock().rare().awaits_process_group = true;
        self.context.os.command(&self.child.path, self.generation.0);
        let worker = self.clone();
        spawn(async move {
            let has_finished = worker.await_process_group().await;
            worker.lock().rare().awaits_process_group = false;
            if has_finished {
                worker.await_detached().await;
            }
            worker.context.os.command_over(&worker.child.path, worker.generation.0);
        });
    }

    /// Returns whether the process group has finished. Otherwise the run has failed, and the group
    /// has been told to stop or has been killed.
    async fn await_process_group(&self) -> bool {
        let began = clock::now();
        let mut interval = Duration::from_millis(1);

        loop {
            let remaining = self.remaining();
            let goal = self.lock().goal;
            // The group is empty after a kill too.
            if goal == Goal::Kill || self.context.groups.is_expired(&self.child.path) {
                self.cut_run(KILLED);
                return false;
            }
            if !matches!(remaining, Remaining::Group(_)) {
                return true;
            }
            if goal == Goal::Stop {
                self.cut_run(Exit::Signal(self.plan().stop.signal));
                self.signal_leftovers();
                return false;
            }
            if let Some(timeout) = self.shutdown()
                && clock::now().since(began) >= timeout
            {
                self.kill_process_group(remaining, timeout);
                return false;
            }

            tokio::time::sleep(interval).await;
            interval = (interval * 2).min(MAX_POLL_INTERVAL);
        }
    }

    async fn await_detached(&self) {
        let end = clock::now() + DETACHED_TIME;
        let is_awaited = || self.remaining() != Remaining::Nothing && self.lock().goal == Goal::Run;
        if is_awaited() {
            // These processes must not fail the run through `runtime_max` either.
            self.report(WorkerEvent::Extended(2 * DETACHED_TIME));
        }

        while is_awaited() && clock::now() < end {
            tokio::time::sleep(MAX_POLL_INTERVAL).await;
        }
    }

    fn kill_process_group(&self, remaining: Remaining, timeout: Duration) {
        let who = remaining.describe().map(|who| format!(" ({who})")).unwrap_or_default();
        self.report(WorkerEvent::ExitCause(format!(
            "its command succeeded, but its process group{who} was still running after the `shutdown` time of {}",
            format::span(timeout)
        )));
        // The keeper only knows the successful exit, so the state log must have the failure.
        self.report(WorkerEvent::LeftoversSignalled);
        self.note_killed_process_group();
        self.kill_processes();
    }

    /// Makes the run fail, because this daemon or an earlier one has killed its process group.
    pub(super) fn note_killed_process_group(&self) {
        self.cut_run(KILLED);
        self.lock().killed = true;
    }

    /// Replaces the successful exit of the main process.
    fn cut_run(&self, exit: Exit) {
        self.lock().outcome = Some(Outcome::Ended(exit));
    }

    fn is_success(&self, exit: Exit) -> bool {
        match exit {
            Exit::Code(code) => code == 0 || self.child.success.contains(&Status::Code(code)),
            Exit::Signal(signal) => self.child.success.contains(&Status::Signal(signal)),
            Exit::Reason(_) | Exit::Unknown => false,
        }
    }

    fn remaining(&self) -> Remaining {
        self.context.os.remaining(&self.child.path, self.generation.0)
    }
}
