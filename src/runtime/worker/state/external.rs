//! The generation of an external child, which has no process. It is ready when its probe succeeds
//! or when the dispatcher has found its provider, and it is over as soon as it is asked to stop.

use std::sync::Arc;

use woodward_engine::{Exit, Gen, Incident, Reason};

use super::{Child, MainProcess, Readiness, Step, WorkerContext, WorkerState};

/// The state in which the generation of an external child ends.
pub(super) const ENDED: MainProcess = MainProcess::Emptied(Exit::Reason(Reason::Shutdown));

impl WorkerState {
    /// Creates the worker for a generation that an earlier daemon began. `ready` is whether it had
    /// become ready.
    pub(crate) fn adopted_external(
        context: Arc<WorkerContext>,
        child: Arc<Child>,
        generation: Gen,
        ready: bool,
    ) -> Arc<WorkerState> {
        let worker = WorkerState::new(context, child, generation, false, Incident::default());
        {
            let mut progress = worker.lock();
            progress.step = if ready { Step::Serving } else { Step::AwaitingReady };
            progress.main = MainProcess::External;
        }
        worker
    }

    /// Returns whether the generation has yet to be marked as ready.
    pub(crate) fn awaits_provider(&self) -> bool {
        let progress = self.lock();
        progress.step != Step::Serving && !matches!(progress.readiness, Readiness::Met)
    }

    /// Ends the generation, because the life of the provider that it stands for is over.
    pub(crate) fn end_external(self: &Arc<WorkerState>) {
        self.update(|progress| progress.main = ENDED);
    }
}
