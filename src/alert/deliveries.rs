//! Keeps track of the deliveries that `sendmail` has left running in the background.
//!
//! Exim and dma queue a message, exit, and deliver it from another process. If woodward or its unit
//! exits first, that process may be killed, and the message waits for the next run of the queue.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::os::Leftovers;
use crate::util::sync::Locked;

/// How often an exiting process checks whether the deliveries have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The deliveries that may still be running. Clones share the list.
#[derive(Clone, Debug, Default)]
pub(super) struct Deliveries(Arc<Mutex<Vec<Leftovers>>>);

impl Deliveries {
    pub(super) fn add(&self, delivery: Leftovers) {
        self.0.locked().push(delivery);
        self.forget_finished();
    }

    /// Returns the number of deliveries that are still running.
    fn forget_finished(&self) -> usize {
        let mut running = self.0.locked();
        running.retain(|delivery| !delivery.are_gone());
        running.len()
    }

    /// Waits until all deliveries have finished, but no longer than `within`.
    pub(super) async fn wait(&self, within: Duration) {
        let deadline = Instant::now() + within;

        while self.forget_finished() > 0 {
            if Instant::now() >= deadline {
                tracing::warn!(
                    "sendmail is still delivering an alert; it may stay in the mail queue"
                );
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
