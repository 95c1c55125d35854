//! Tells the hang-up of a terminal from a request to apply the tree files. Both arrive as SIGHUP.
//!
//! The sender does not distinguish them, because a shell passes its own hang-up on to its jobs.
//! Linux detaches all processes from a terminal that is closed, so a SIGHUP is a hang-up if the
//! keeper has lost its terminal at about the same time.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use woodward_host::os::Stat;
use woodward_model::util::task::spawn;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A shell may pass a hang-up on a moment before the terminal is gone.
const DELAY: Duration = Duration::from_millis(200);
/// Signals that arrive within this time after the loss was noticed belong to it.
const WINDOW: Duration = Duration::from_secs(2);

/// The controlling terminal that the keeper had when this daemon started.
#[derive(Clone)]
pub(super) struct Terminal {
    keeper: i32,
    lost: Arc<OnceLock<Instant>>,
}

impl Terminal {
    /// Starts watching the terminal of the keeper. Returns `None` if the keeper has none.
    pub(super) fn watch(keeper: i32) -> Option<Terminal> {
        if !Stat::of(keeper).has_terminal() {
            return None;
        }
        let terminal = Terminal { keeper, lost: Arc::default() };
        // A background job gets no signal when its terminal is closed, and must not take a later
        // one for a hang-up.
        let watched = terminal.clone();
        spawn(async move {
            while watched.lost_at().is_none() {
                sleep(POLL_INTERVAL).await;
            }
        });
        Some(terminal)
    }

    fn lost_at(&self) -> Option<Instant> {
        (!Stat::of(self.keeper).has_terminal()).then(|| *self.lost.get_or_init(Instant::now))
    }

    /// Returns whether a SIGHUP that has just arrived comes from the closing of the terminal.
    pub(super) async fn has_hung_up(&self) -> bool {
        let arrived = Instant::now();
        sleep(DELAY).await;
        self.lost_at().is_some_and(|lost| arrived < lost + WINDOW)
    }
}
