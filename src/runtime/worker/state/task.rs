//! Runs a generation that is a task instead of a process.
//!
//! A task is spawned, requested to stop and aborted where a process would be forked, signalled and
//! killed. Its exit is reported as an OTP exit reason. A blocked thread cannot be killed, so it is
//! abandoned, and the starts of the child fail until it has returned.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use woodward_engine::{Exit, Reason};
use woodward_host::record::events::kinds::EventKind;
use woodward_model::util::task::spawn;

use super::throttle::Throttle;
use super::{MainProcess, WorkerState};
use crate::embedding::task::{self, Body, Notifier, TaskIdentity};
use crate::probes::health::WatchdogMessage;
use crate::probes::readiness::NotReady;
use crate::worker::{StartError, WorkerEvent};

/// How long an aborted task may take to reach an `.await` before it is abandoned.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the first start waits for an abandoned run before it fails.
const PREVIOUS_RUN_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for an actor, whose start may take this long by default.
const PREVIOUS_ACTOR_TIMEOUT: Duration = Duration::from_secs(60);

const STILL_BLOCKED: &str = "the thread of its previous run has not returned";

/// How far a start has come in its wait for an abandoned run.
#[derive(Default)]
pub(super) enum PreviousRun {
    #[default]
    Unchecked,
    Awaited,
    WaitOver,
}

impl WorkerState {
    /// Returns whether the generation is a running task.
    pub(crate) fn is_task(&self) -> bool {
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
            worker.finish_task(Reason::Killed);
        });
    }

    /// Ends the generation, unless it has ended already. Whatever still runs of the task is
    /// abandoned.
    fn finish_task(self: &Arc<WorkerState>, reason: Reason) {
        let is_over = match &self.lock().main {
            MainProcess::Task(task) => task.is_over(),
            _ => return,
        };
        if !is_over {
            let text = "the task blocks its thread and was abandoned: it cannot start again until it returns";
            self.report(WorkerEvent::Note(EventKind::Blocked, text.to_owned()));
        }

        let reason = if is_over || reason == Reason::Crash { reason } else { Reason::Killed };
        self.update(|progress| progress.main = MainProcess::Emptied(Exit::Reason(reason)));
    }

    /// Keeps a start from overlapping with an abandoned run. Returns `None` while it waits for that
    /// run; the step is then repeated when the wait is over.
    pub(super) fn await_previous_run(self: &Arc<WorkerState>) -> Option<Result<(), StartError>> {
        let Some(run) = self.context.tasks.unfinished_run(&self.child.path) else {
            return Some(Ok(()));
        };

        let before = std::mem::replace(&mut self.lock().rare().previous_run, PreviousRun::Awaited);
        match before {
            // If every start waited, the failures might be too far apart to exceed the restart
            // limit.
            PreviousRun::Unchecked if run.begin_wait() => {}
            PreviousRun::Awaited => return None,
            PreviousRun::Unchecked | PreviousRun::WaitOver => {
                return Some(Err(STILL_BLOCKED.to_owned().into()));
            }
        }

        self.mark_not_ready(NotReady::new(STILL_BLOCKED));
        self.report(WorkerEvent::Status("waiting for the thread of its previous run".to_owned()));
        let timeout = if run.is_actor() { PREVIOUS_ACTOR_TIMEOUT } else { PREVIOUS_RUN_TIMEOUT };
        let worker = Arc::downgrade(self);
        spawn(async move {
            let _ = tokio::time::timeout(timeout, run.over()).await;
            let Some(worker) = worker.upgrade() else { return };

            worker.report(WorkerEvent::Status(String::new()));
            worker.update(|progress| {
                progress.rare().previous_run = PreviousRun::WaitOver;
                progress.rare().not_ready = None;
            });
        });
        None
    }

    pub(super) fn launch_task(self: &Arc<WorkerState>, body: Body) {
        let worker = Arc::downgrade(self);
        let statuses = Throttle::new(self);
        let notifier = self.notifier(statuses.clone());
        let over = move |end: task::TaskExit| {
            let Some(worker) = worker.upgrade() else { return };
            statuses.flush();
            let reason = match end {
                task::TaskExit::Done => Reason::Normal,
                task::TaskExit::Stopped => Reason::Shutdown,
                task::TaskExit::Aborted => Reason::Killed,
                task::TaskExit::Failed(why) => {
                    worker.report(WorkerEvent::ExitCause(why));
                    Reason::Crash
                }
            };
            worker.finish_task(reason);
        };
        let thread_timeout =
            self.child.shutdown.unwrap_or(Duration::MAX).saturating_add(ABORT_TIMEOUT);

        // Hold the lock until the handle is stored, so that the exit of a very short task is not
        // overwritten.
        let mut progress = self.lock();
        let path = self.child.path.clone();
        let arguments = self.child.plan.environment.clone();
        let place = TaskIdentity { path, generation: self.generation.0, arguments };
        progress.main = MainProcess::Task(task::start(
            &self.context.tasks,
            body,
            place,
            notifier,
            thread_timeout,
            over,
        ));
    }

    /// Returns the receiver of a task's notifications, which may come in a tight loop.
    fn notifier(self: &Arc<WorkerState>, statuses: Arc<Throttle>) -> Notifier {
        let worker = Arc::downgrade(self);
        let keep_alives = Throttle::new(self);
        let awaits_ready = AtomicBool::new(self.uses_notify_readiness());

        Notifier::new(move |notification| match notification {
            task::Notification::Ready => {
                if awaits_ready.swap(false, Ordering::Relaxed)
                    && let Some(worker) = worker.upgrade()
                {
                    statuses.flush();
                    worker.mark_ready();
                }
            }
            task::Notification::Alive => {
                keep_alives.report(WorkerEvent::Watchdog(WatchdogMessage::Alive))
            }
            task::Notification::Status(text) => statuses.report(WorkerEvent::Status(text)),
        })
    }
}
