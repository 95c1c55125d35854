//! Probes whether a service is busy.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::os::clock;
use crate::plan::Busy;
use crate::runtime::inbox::Input;
use crate::runtime::worker::{WorkerEvent, WorkerState, probe_busy};

/// Probes a service at its interval, and at once when `ask` is notified. The dispatcher gets only the answers that it has
/// asked for or that differ from the previous one, so an unchanged service causes no turn.
pub(in crate::runtime) async fn run(worker: Arc<WorkerState>, busy: Busy, ask: Arc<Notify>) {
    let mut was_busy = false;
    let mut is_asked = false;
    loop {
        let probed_at = clock::now();
        // A probe would start a lazy service by connecting to it.
        let is_running = worker.pid().is_some() || worker.is_task();
        let is_busy = is_running && timeout(busy.timeout, probe_busy(&worker, &busy.probe)).await == Ok(true);
        if is_asked || is_busy != was_busy {
            let event = WorkerEvent::BusyProbed { is_busy, probed_at };
            worker.context.inbox.post(Input::WorkerEvent { generation: worker.generation, event });
        }
        was_busy = is_busy;
        is_asked = tokio::select! {
            () = ask.notified() => true,
            () = sleep(busy.every) => false,
        };
    }
}
