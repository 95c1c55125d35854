//! Probes whether a service is busy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use woodward_host::os::clock;
use woodward_host::record::format::span;
use woodward_model::plan::{Busy, Probe};
use woodward_model::util::input::hang::Task;
use woodward_model::util::task::spawn;

use crate::dispatcher::inbox::Input;
use crate::worker::{WorkerEvent, WorkerState, probe_busy};

/// The pause between two looks at a file while an operation waits for a gap in the service's work.
const FILE_PAUSE: Duration = Duration::from_millis(20);
/// The least such pause for the probes that the service itself may have to answer.
const QUERY_PAUSE: Duration = Duration::from_millis(100);
/// That pause is also this many times as long as the probe took, so that an expensive probe adds
/// little load.
const PAUSE_FACTOR: u32 = 4;

/// The task that probes one service. Dropping it stops the task.
pub(crate) struct Prober {
    _task: Task,
    requests: Arc<Requests>,
}

#[derive(Default)]
struct Requests {
    probe_now: Notify,
    is_awaited: AtomicBool,
}

impl Prober {
    pub fn start(worker: Arc<WorkerState>, busy: Busy) -> Prober {
        let requests = Arc::<Requests>::default();
        Prober { _task: Task(spawn(run(worker, busy, requests.clone())).abort_handle()), requests }
    }

    /// Requests a fresh answer.
    pub fn probe_now(&self) {
        self.requests.probe_now.notify_one();
    }

    /// Sets whether an operation waits for the service, which is then probed more often.
    pub fn set_awaited(&self, is_awaited: bool) {
        self.requests.is_awaited.store(is_awaited, Ordering::Relaxed);
    }
}

/// Probes a service at its interval and on request. The dispatcher gets only the answers that it
/// has requested or that differ from the previous one, so an unchanged service causes no turn.
async fn run(worker: Arc<WorkerState>, busy: Busy, requests: Arc<Requests>) {
    let mut previous = None;
    let mut is_requested = false;

    loop {
        let probed_at = clock::now();
        // A probe would start a lazy service by connecting to it.
        if worker.is_at_work() {
            let answer = timeout(busy.timeout, probe_busy(&worker, &busy.probe)).await;
            let answer =
                answer.unwrap_or_else(|_| Err(format!("timed out after {}", span(busy.timeout))));

            if is_requested || previous.as_ref() != Some(&answer) {
                previous = Some(answer.clone());
                let event = WorkerEvent::BusyProbed { answer, probed_at };
                worker
                    .context
                    .inbox
                    .post(Input::WorkerEvent { generation: worker.generation, event });
            }
        }

        let seeks_gap =
            requests.is_awaited.load(Ordering::Relaxed) && !matches!(previous, Some(Err(_)));
        let pause = match busy.probe {
            _ if !seeks_gap => busy.every,
            Probe::File { .. } => FILE_PAUSE,
            _ => QUERY_PAUSE.max(clock::now().since(probed_at) * PAUSE_FACTOR),
        };
        is_requested = tokio::select! {
            () = requests.probe_now.notified() => true,
            () = sleep(pause.min(busy.every)) => false,
        };
    }
}
