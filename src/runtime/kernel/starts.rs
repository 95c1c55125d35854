//! Starts that wait for their turn.
//!
//! The keeper starts a few processes at a time. Each order that waits for it has descriptors and a copy of its environment: those
//! of ten thousand are more than a process may have. So a generation gets its worker at once, and that begins when the keeper has
//! room; until then it is a number in a queue, and if it is stopped meanwhile it ends without a process. A worker that finds no
//! room later, for a hook or a stop command, comes into the same queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Gen, Time};

use super::{Kernel, ROOM};
use crate::runtime::worker::WorkerState;

/// While some wait, a turn is due so soon at the latest: that a hook has been started makes room, and nobody says so.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// Generations that have a process to start.
#[derive(Default)]
pub(super) struct Starts {
    waiting: VecDeque<Gen>,
    /// Room is kept for them until their actors have run.
    admitted: Vec<Arc<WorkerState>>,
}

impl Starts {
    /// When to look for room again.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        (!self.waiting.is_empty()).then(|| now + LOOK_AGAIN)
    }
}

impl Kernel {
    /// Its worker goes on as soon as those before it have.
    pub(super) fn in_turn(&mut self, generation: Gen) {
        self.starts.waiting.push_back(generation);
        self.admit_waiting();
    }

    /// As many go on as there is room for.
    pub(super) fn admit_waiting(&mut self) {
        self.starts.admitted.retain(|worker| worker.is_about_to_go_on());
        while let Some(&generation) = self.starts.waiting.front()
            && self.starts.admitted.len() < self.context.os.room_for_starts()
        {
            self.starts.waiting.pop_front();
            self.go_on(generation);
            let worker = self.live.get(&generation).map(|live| &live.worker);
            self.starts.admitted.extend(worker.filter(|worker| worker.is_about_to_go_on()).cloned());
        }
        if self.starts.waiting.is_empty() {
            self.starts.waiting.shrink_to(ROOM);
        }
    }

    /// A worker takes the steps that are due, or its actor does.
    pub(super) fn go_on(&mut self, generation: Gen) {
        if let Some(live) = self.live.get(&generation) {
            live.worker.go_on();
            self.take_steps(generation);
        }
    }
}
