//! Delays the stop signal of a service that has been asked to exit in another way: by `stop.input`,
//! or by a stop command with `stop.wait`.

use std::sync::Arc;
use std::time::Duration;

use woodward_model::util::task::spawn;

use super::{Goal, MainProcess, Step, WorkerState};
use crate::worker::WorkerEvent;

impl WorkerState {
    /// Continues a stop whose command has succeeded.
    ///
    /// The keeper keeps the command's exit until the signal is recorded, so a new daemon arrives
    /// here too.
    pub(super) fn after_stop_command(self: &Arc<WorkerState>) -> Step {
        let Some(wait) = self.plan().stop_wait else { return self.send_stop_signal() };
        if !self.is_yet_to_exit() {
            return self.send_stop_signal();
        }
        let waited = {
            let mut progress = self.lock();
            // The timer may expire before the caller has stored the step.
            progress.step = Step::Signalled;
            progress.rare().stop_waited
        };

        self.context.os.command_over(&self.child.path, self.generation.0);
        // With a `stop.wait` of zero, the signal is part of every stop.
        let report = (!wait.is_zero()).then_some(WorkerEvent::StopWaitExpired(wait));
        self.signal_later(wait.saturating_sub(waited), report);
        Step::Signalled
    }

    /// Sends the stop signal after `delay`, unless the service has exited by then.
    pub(super) fn signal_after(self: &Arc<WorkerState>, delay: Option<Duration>) {
        if let Some(delay) = delay {
            self.signal_later(delay, None);
        }
    }

    /// Like [`WorkerState::signal_after`], and sends `report` before the signal.
    fn signal_later(self: &Arc<WorkerState>, delay: Duration, report: Option<WorkerEvent>) {
        let worker = Arc::downgrade(self);

        spawn(async move {
            tokio::time::sleep(delay).await;
            if let Some(worker) = worker.upgrade()
                && worker.step() == Step::Signalled
                && worker.is_yet_to_exit()
            {
                if let Some(report) = report {
                    worker.report(report);
                }
                worker.send_stop_signal();
            }
        });
    }

    fn is_yet_to_exit(&self) -> bool {
        let progress = self.lock();
        progress.goal == Goal::Stop && matches!(progress.main, MainProcess::Running { .. })
    }
}
