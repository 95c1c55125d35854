//! The queue of starts that wait for the keeper.
//!
//! The keeper starts only a few processes at a time. Each pending request holds descriptors and a
//! copy of an environment, so ten thousand of them would exceed the limits of a process. A
//! generation therefore gets its worker at once, but that worker waits here until the keeper has
//! capacity. If it is stopped meanwhile, it finishes without a process. A worker that later finds
//! no capacity for a hook or a stop command joins the same queue. The engine is told who enters and
//! leaves the queue, because it pauses their timeouts.
//!
//! The engine's side is `engine/ordering/queued.rs`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use woodward_engine::Input as EngineInput;
use woodward_engine::{Gen, Time};
use woodward_host::os::clock;

use super::{Dispatcher, RETAINED_CAPACITY};
use crate::worker::WorkerState;

/// The polling interval while starts are queued. Polling is needed because the start of a hook
/// frees capacity without producing an input.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// If the queue has not been served for longer than this, the daemon was busy or had no CPU.
const LATE_POLL: Duration = Duration::from_millis(50);

/// The generations that are waiting to start a process.
#[derive(Default)]
pub(super) struct StartQueue {
    waiting: VecDeque<Gen>,
    /// Workers that have left the queue. Capacity is reserved for them until their actors have
    /// run.
    admitted: Vec<Arc<WorkerState>>,
    /// Whether a queued generation may have a paused timeout. A start that is admitted at once
    /// never has one.
    is_backed_up: bool,
    /// When the queue was last served while it was backed up.
    last_poll: Time,
}

impl StartQueue {
    /// Returns when to check for capacity again, or `None` if the queue is empty.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        (!self.waiting.is_empty()).then(|| now + POLL_INTERVAL)
    }
}

impl Dispatcher {
    /// Queues a generation that the engine has just started.
    pub(super) fn queue_start(&mut self, generation: Gen) {
        self.starts.waiting.push_back(generation);
        self.admit_waiting();
        if !self.starts.waiting.is_empty() {
            self.pause_timeout(generation, self.engine.now());
        }
    }

    /// Queues a generation that has needed to launch a hook or a stop command `since` the given
    /// time.
    pub(super) fn queue_helper(&mut self, generation: Gen, since: Time) {
        self.pause_timeout(generation, since);
        self.starts.waiting.push_back(generation);
        self.admit_waiting();
    }

    /// Puts a generation at the head of the queue, because its timeout is not the engine's and
    /// cannot be paused.
    pub(super) fn queue_first(&mut self, generation: Gen) {
        self.starts.waiting.push_front(generation);
        self.admit_waiting();
    }

    fn pause_timeout(&mut self, generation: Gen, since: Time) {
        self.excuse_late_poll();
        if !self.starts.is_backed_up {
            self.starts.is_backed_up = true;
            self.starts.last_poll = clock::now();
        }
        if !self.stop_means_kill(generation) {
            self.feed_engine(EngineInput::EnterQueue { generation, since });
        }
    }

    /// Keeps a delay of the daemon itself from being taken for a stuck queue.
    pub(super) fn excuse_late_poll(&mut self) {
        if self.starts.is_backed_up {
            let now = clock::now();
            let gap = now.since(self.starts.last_poll);
            self.starts.last_poll = now;
            self.step_engine(EngineInput::ExcuseQueue(gap.saturating_sub(LATE_POLL)));
        }
    }

    /// Lets the timeouts of all queued generations run, so that a forced shutdown does not wait for
    /// the queue.
    pub(super) fn end_all_pauses(&mut self) {
        for generation in self.starts.waiting.clone() {
            self.step_engine(EngineInput::LeaveQueue(generation));
        }
        self.collect_effects();
    }

    /// Resumes as many queued workers as the keeper has capacity for.
    pub(super) fn admit_waiting(&mut self) {
        self.excuse_late_poll();
        self.starts.admitted.retain(|worker| worker.is_about_to_resume());
        while let Some(&generation) = self.starts.waiting.front()
            && self.starts.admitted.len() < self.context.os.start_capacity()
        {
            self.starts.waiting.pop_front();
            if self.starts.is_backed_up {
                let now = clock::now();
                self.context.queue_moved.store(now.0, Ordering::Relaxed);
                self.feed_engine(EngineInput::LeaveQueue(generation));
            }
            self.resume_worker(generation);
            if let Some(live) = self.live.get(&generation)
                && live.worker.is_about_to_resume()
            {
                self.starts.admitted.push(live.worker.clone());
            }
        }
        if self.starts.waiting.is_empty() {
            self.starts.is_backed_up = false;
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
