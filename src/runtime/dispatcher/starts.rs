//! The queue of starts that wait for the keeper.
//!
//! The keeper starts only a few processes at a time. Each pending request holds descriptors and a copy of an
//! environment, so ten thousand of them would exceed the limits of a process. A generation therefore gets its
//! worker at once, but that worker waits here until the keeper has capacity. If it is stopped meanwhile, it
//! finishes without a process. A worker that later finds no capacity for a hook or a stop command joins the
//! same queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Gen, Time};

use super::{Dispatcher, RETAINED_CAPACITY};
use crate::runtime::worker::WorkerState;

/// The polling interval while starts are queued. Polling is needed because the start of a hook frees capacity
/// without producing an input.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The generations that are waiting to start a process.
#[derive(Default)]
pub(super) struct StartQueue {
    waiting: VecDeque<Gen>,
    /// Workers that have left the queue. Capacity is reserved for them until their actors have run.
    admitted: Vec<Arc<WorkerState>>,
}

impl StartQueue {
    /// Returns when to check for capacity again, or `None` if the queue is empty.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        (!self.waiting.is_empty()).then(|| now + POLL_INTERVAL)
    }
}

impl Dispatcher {
    /// Queues a generation, so that its worker continues after those ahead of it.
    pub(super) fn queue_start(&mut self, generation: Gen) {
        self.starts.waiting.push_back(generation);
        self.admit_waiting();
    }

    /// Resumes as many queued workers as the keeper has capacity for.
    pub(super) fn admit_waiting(&mut self) {
        self.starts.admitted.retain(|worker| worker.is_about_to_resume());
        while let Some(&generation) = self.starts.waiting.front()
            && self.starts.admitted.len() < self.context.os.start_capacity()
        {
            self.starts.waiting.pop_front();
            self.resume_worker(generation);
            let worker = self.live.get(&generation).map(|live| &live.worker);
            self.starts.admitted.extend(worker.filter(|worker| worker.is_about_to_resume()).cloned());
        }
        if self.starts.waiting.is_empty() {
            self.starts.waiting.shrink_to(RETAINED_CAPACITY);
        }
    }

    /// Lets a worker take its next steps, in its actor if it needs one.
    pub(super) fn resume_worker(&mut self, generation: Gen) {
        if let Some(live) = self.live.get(&generation) {
            live.worker.resume();
            self.advance_worker(generation);
        }
    }
}
