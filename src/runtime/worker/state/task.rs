//! Runs a generation that is a task instead of a process.
//!
//! A task is spawned, requested to stop and aborted where a process would be forked, signalled and killed.
//! Its exit is reported as an OTP exit reason. Its resources are dropped with its future, so there is nothing
//! to clean up.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn;
use woodward_engine::{Exit, Reason};

use super::{MainProcess, WorkerState};
use crate::runtime::health::WatchdogMessage;
use crate::runtime::task::{self, Body, Notifier, TaskIdentity};
use crate::runtime::worker::WorkerEvent;

/// How long an aborted task may take to reach an `.await` before it is abandoned.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

impl WorkerState {
    /// Returns whether the generation is a running task.
    pub(in crate::runtime) fn is_task(&self) -> bool {
        matches!(self.lock().main, MainProcess::Task(_))
    }

    /// Aborts the task, and abandons it if it is still blocking its thread after [`ABORT_TIMEOUT`].
    pub(super) fn abort_task(self: &Arc<WorkerState>) {
        if let MainProcess::Task(task) = &self.lock().main {
            task.abort();
        }
        let worker = self.clone();
        spawn(async move {
            tokio::time::sleep(ABORT_TIMEOUT).await;
            if worker.is_task() {
                let text = "the task blocks its thread and was abandoned: the thread is unavailable until the task yields";
                worker.report(WorkerEvent::Note("blocked", text.to_owned()));
                worker.update(|progress| progress.main = MainProcess::Emptied(Exit::Reason(Reason::Killed)));
            }
        });
    }

    pub(super) fn launch_task(self: &Arc<WorkerState>, body: Body) {
        let worker = Arc::downgrade(self);
        let words = Arc::downgrade(self);
        let words = Notifier::new(move |word| {
            let Some(worker) = words.upgrade() else { return };
            match word {
                task::Notification::Ready if worker.uses_notify_readiness() => worker.mark_ready(),
                task::Notification::Ready => {}
                task::Notification::Alive => worker.report(WorkerEvent::Watchdog(WatchdogMessage::Alive)),
                task::Notification::Status(text) => worker.report(WorkerEvent::Status(text)),
            }
        });
        let over = move |end: task::TaskExit| {
            let Some(worker) = worker.upgrade() else { return };
            let reason = match end {
                task::TaskExit::Done => Reason::Normal,
                task::TaskExit::Stopped => Reason::Shutdown,
                task::TaskExit::Aborted => Reason::Killed,
                task::TaskExit::Failed(why) => {
                    worker.report(WorkerEvent::ExitCause(why));
                    Reason::Crash
                }
            };
            worker.update(|progress| progress.main = MainProcess::Emptied(Exit::Reason(reason)));
        };
        // Hold the lock until the handle is stored, so that the exit of a very short task is not overwritten.
        let mut progress = self.lock();
        let path = self.child.path.clone();
        let arguments = self.child.plan.environment.clone();
        let place = TaskIdentity { path, generation: self.generation.0, arguments };
        progress.main = MainProcess::Task(task::start(&self.context.tasks, body, place, words, over));
    }
}
