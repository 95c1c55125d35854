//! Connects, adopts and stops a service that is an event listener of a `supervisord.conf`.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use woodward_model::plan::Stdin;
use woodward_model::util::task::spawn;

use super::WorkerState;
use crate::supervisord::Run;
use crate::worker::listening::Descriptors;

/// The longest time for which a listener's stop signal waits for it to process the buffered events.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl WorkerState {
    fn listener_run(&self) -> Option<Run> {
        let program =
            self.child.plan.supervisord.clone().filter(|program| program.listener.is_some())?;
        Some(Run {
            path: self.child.path.clone(),
            generation: self.generation.0,
            program,
            log: self.log_pipe(),
        })
    }

    /// Returns the standard output of a main process without a terminal. For a program of a
    /// `supervisord.conf`, it also adds the standard input to `descriptors`.
    pub(super) fn open_output(
        &self,
        descriptors: &mut Descriptors,
    ) -> io::Result<Option<Arc<OwnedFd>>> {
        let Some(run) = self.listener_run() else {
            if self.child.plan.supervisord.is_some() && self.child.plan.stdin == Stdin::Open {
                let input = self.context.supervisord.open_input(&self.child.path)?;
                descriptors.extend(input.map(|input| (libc::STDIN_FILENO, input)));
            }
            return Ok(self.log_pipe());
        };

        // Standard error must not follow standard output into the protocol.
        if descriptors.iter().all(|(number, _)| *number != libc::STDERR_FILENO) {
            descriptors.extend(self.log_pipe().map(|log| (libc::STDERR_FILENO, log)));
        }

        let [input, output] = self.context.supervisord.open_listener(run)?;
        descriptors.push((libc::STDIN_FILENO, input));
        Ok(Some(output))
    }

    pub(super) fn adopt_listener(&self) {
        if let Some(run) = self.listener_run() {
            self.context.supervisord.adopt_listener(run);
        }
    }

    /// Sends a listener its stop signal when it has processed the last events of the other
    /// programs. Returns false for any other service.
    pub(super) fn drain_listener(self: &Arc<WorkerState>) -> bool {
        if !self.child.plan.is_event_listener() {
            return false;
        }

        let timeout = self.child.shutdown.map_or(DRAIN_TIMEOUT, |time| DRAIN_TIMEOUT.min(time / 2));
        let worker = self.clone();
        spawn(async move {
            let _ = tokio::time::timeout(
                timeout,
                worker.context.supervisord.drained(worker.generation.0),
            )
            .await;
            worker.signal_after(Some(Duration::ZERO));
        });
        true
    }
}
