//! Limits how often a task's notifications reach the dispatcher, so that a tight loop cannot flood
//! its inbox.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::boxed;

use super::WorkerState;
use crate::worker::WorkerEvent;

/// The least time between two reports. It is well within the grace that a watchdog gives a late
/// keep-alive.
const INTERVAL: Duration = Duration::from_millis(20);

/// Reports an event at once, and of those that follow within [`INTERVAL`] only the latest, at its
/// end.
pub(super) struct Throttle {
    worker: Weak<WorkerState>,
    /// The dispatcher's runtime, because the caller may have none.
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_paused: bool,
    latest: Option<WorkerEvent>,
}

impl Throttle {
    pub(super) fn new(worker: &Arc<WorkerState>) -> Arc<Throttle> {
        Arc::new(Throttle {
            worker: Arc::downgrade(worker),
            runtime: Handle::current(),
            state: Mutex::default(),
        })
    }

    pub(super) fn report(self: &Arc<Throttle>, event: WorkerEvent) {
        let mut state = self.state.locked();
        state.latest = Some(event);
        if state.is_paused {
            return;
        }
        state.is_paused = true;
        self.send(&mut state);
        drop(state);

        let throttle = self.clone();
        self.runtime.spawn(boxed(async move {
            loop {
                tokio::time::sleep(INTERVAL).await;
                let mut state = throttle.state.locked();
                state.is_paused = state.latest.is_some();
                if !state.is_paused {
                    return;
                }
                throttle.send(&mut state);
            }
        }));
    }

    /// Reports the event that is being held back, so that it precedes the caller's next event.
    pub(super) fn flush(&self) {
        self.send(&mut self.state.locked());
    }

    fn send(&self, state: &mut State) {
        if let Some(event) = state.latest.take()
            && let Some(worker) = self.worker.upgrade()
        {
            worker.report(event);
        }
    }
}
