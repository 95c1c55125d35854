//! Delays the stop signal of a service that has been asked to exit in another way: by `stop.input`, or by a
//! stop command with `stop.wait`.

use std::sync::Arc;
use std::time::Duration;

use super::{Goal, MainProcess, Step, WorkerState};
use crate::util::task::spawn;

impl WorkerState {
    /// Continues a stop whose command has succeeded.
    ///
    /// The keeper keeps the command's exit until the signal is recorded, so a new daemon arrives here too.
    pub(super) fn after_stop_command(self: &Arc<WorkerState>) -> Step {
        let Some(wait) = self.plan().stop_wait.filter(|_| self.is_yet_to_exit()) else {
            return self.send_stop_signal();
        };
        let waited = {
            let mut progress = self.lock();
            // The timer may expire before the caller has stored the step.
            progress.step = Step::Signalled;
            progress.rare().stop_waited
        };

        self.context.os.command_over(&self.child.path, self.generation.0);
        self.signal_after(Some(wait.saturating_sub(waited)));
        Step::Signalled
    }

    /// Sends the stop signal after `delay`, unless the service has exited by then.
    pub(super) fn signal_after(self: &Arc<WorkerState>, delay: Option<Duration>) {
        let Some(delay) = delay else { return };
        let worker = Arc::downgrade(self);

        spawn(async move {
            tokio::time::sleep(delay).await;
            if let Some(worker) = worker.upgrade()
                && worker.step() == Step::Signalled
                && worker.is_yet_to_exit()
            {
                worker.send_stop_signal();
            }
        });
    }

    fn is_yet_to_exit(&self) -> bool {
        let progress = self.lock();
        progress.goal == Goal::Stop && matches!(progress.main, MainProcess::Running { .. })
    }
}
