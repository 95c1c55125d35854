//! Runs a generation that is a task instead of a process.
//!
//! A task is spawned, requested to stop and aborted where a process would be forked, signalled and killed.
//! Its exit is reported as an OTP exit reason. Its resources are dropped with its future, so there is nothing
//! to clean up.

use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Exit, Reason};

use super::{Main, WorkerState};
use crate::runtime::health::Life;
use crate::runtime::task::{self, Body, Place, Words};
use crate::runtime::worker::WorkerEvent;

/// How long an aborted task may take to reach an `.await` before it is abandoned.
const UNBLOCKED: Duration = Duration::from_secs(2);

impl WorkerState {
    /// Returns whether the generation is a running task.
    pub(in crate::runtime) fn is_task(&self) -> bool {
        matches!(self.lock().main, Main::Task(_))
    }

    /// Aborts the task, and abandons it if it is still blocking its thread after [`ABORT_TIMEOUT`].
    pub(super) fn drop_task(self: &Arc<WorkerState>) {
        if let Main::Task(task) = &self.lock().main {
            task.pull();
        }
        let worker = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(UNBLOCKED).await;
            if worker.is_task() {
                let text =
                    "it blocks its thread and was abandoned: the thread is unavailable until the task yields";
                worker.say(WorkerEvent::Note("blocked", text.to_owned()));
                worker.record(|log| log.main = Main::Emptied(Exit::Reason(Reason::Killed)));
            }
        });
    }

    pub(super) fn launch_task(self: &Arc<WorkerState>, body: Body) {
        let (worker, words) = (Arc::downgrade(self), Arc::downgrade(self));
        let words = Words::new(move |word| {
            let Some(worker) = words.upgrade() else { return };
            match word {
                task::Word::Ready if worker.is_ready_by_word() => worker.holds(),
                task::Word::Ready => {}
                task::Word::Alive => worker.say(WorkerEvent::Life(Life::Alive)),
                task::Word::Status(text) => worker.say(WorkerEvent::Status(text)),
            }
        });
        let over = move |end: task::End| {
            let Some(worker) = worker.upgrade() else { return };
            let reason = match end {
                task::End::Done => Reason::Normal,
                task::End::Aborted => Reason::Killed,
                task::End::Failed(why) => {
                    worker.say(WorkerEvent::Cause(why));
                    Reason::Crash
                }
            };
            worker.record(|log| log.main = Main::Emptied(Exit::Reason(reason)));
        };
        // Hold the lock until the handle is stored, so that the exit of a very short task is not overwritten.
        let mut log = self.lock();
        let (path, arguments) = (self.child.path.clone(), self.child.plan.environment.clone());
        let place = Place { path, generation: self.generation.0, arguments };
        log.main = Main::Task(task::start(&self.context.tasks, body, place, words, over));
    }
}
