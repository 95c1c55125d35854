//! A generation that is a task: a future of this program instead of a process.
//!
//! It is started, asked to end and made to end where a process would be forked, signalled and killed; its end is said in
//! OTP's words. What it holds goes with the future, so that there is nothing left to be cleared.

use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Exit, Reason};

use super::{Main, WorkerState};
use crate::runtime::health::Life;
use crate::runtime::task::{self, Body, Place, Words};
use crate::runtime::worker::WorkerEvent;

/// Time for a task that is dropped to come to a point of waiting.
const UNBLOCKED: Duration = Duration::from_secs(2);

impl WorkerState {
    /// Whether it is a task that runs.
    pub(in crate::runtime) fn is_task(&self) -> bool {
        matches!(self.lock().main, Main::Task(_))
    }

    /// It is dropped; if it blocks its thread it is given up.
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
        // Locked until the reins are in: a task that ends at once is heard after that.
        let mut log = self.lock();
        let (path, arguments) = (self.child.path.clone(), self.child.plan.environment.clone());
        let place = Place { path, generation: self.generation.0, arguments };
        log.main = Main::Task(task::start(&self.context.tasks, body, place, words, over));
    }
}
