//! Keeps track of the deliveries that `sendmail` has left running in the background.
//!
//! Exim and dma queue a message, exit, and deliver it from another process. If woodward or its unit
//! exits first, that process may be killed, and the message waits for the next run of the queue.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use woodward_host::os::Leftovers;
use woodward_model::util::sync::Locked;

/// How often an exiting process checks whether the deliveries have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The deliveries that may still be running. Clones share the list.
#[derive(Clone, Debug, Default)]
pub(super) struct Deliveries(Arc<Mutex<Vec<Delivery>>>);

#[derive(Debug)]
struct Delivery {
    processes: Leftovers,
    /// When sendmail exited.
    began: Instant,
}

impl Deliveries {
    pub(super) fn add(&self, processes: Leftovers) {
        self.0.locked().push(Delivery { processes, began: Instant::now() });
        self.forget_finished();
    }

    /// Returns when the latest of the deliveries that are still running began.
    fn forget_finished(&self) -> Option<Instant> {
        let mut running = self.0.locked();
        running.retain(|delivery| !delivery.processes.are_gone());
        running.last().map(|delivery| delivery.began)
    }

    /// Waits until each delivery has finished, or has run for the time `within`.
    ///
    /// The time counts from the start of a delivery, because some leftovers never exit. dma retries
    /// an unreachable relay for days, and msmtp's password command can start a `gpg-agent`.
    pub(super) async fn wait(&self, within: Duration) {
        let wait_began = Instant::now();

        while let Some(began) = self.forget_finished() {
            let deadline = began + within;
            if deadline <= wait_began {
                return;
            }
            if Instant::now() >= deadline {
                tracing::warn!(
                    target: "woodward::alert::deliveries",
                    "sendmail is still delivering an alert; it may stay in the mail queue"
                );
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
