//! The dispatcher's single timer.

use std::time::Duration;

use tokio::sync::watch;
use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_model::util::task::spawn;

use super::inbox::Inbox;

/// The timer is not reset for a deadline that moves later by at most this much.
const SLACK: Duration = Duration::from_millis(20);

/// Requests a turn when the next deadline is due. It may fire up to [`SLACK`] early, which only
/// costs one idle turn.
pub(super) struct Timer {
    at: watch::Sender<Option<Time>>,
}

impl Timer {
    pub(super) fn start(inbox: Inbox) -> Timer {
        let (at, mut set) = watch::channel(None::<Time>);
        spawn(async move {
            loop {
                let next = *set.borrow_and_update();
                let due = async {
                    match next {
                        Some(at) => tokio::time::sleep(at.since(clock::now())).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    changed = set.changed() => if changed.is_err() { return },
                    () = due => {
                        inbox.request_turn();
                        // The turn sets the next deadline.
                        if set.changed().await.is_err() { return }
                    }
                }
            }
        });
        Timer { at }
    }

    pub(super) fn set(&mut self, next: Option<Time>) {
        let now = clock::now();
        self.at.send_if_modified(|at| {
            let rings_first = match (*at, next) {
                (Some(at), Some(next)) => now < at && at <= next && next.since(at) <= SLACK,
                (None, None) => true,
                _ => false,
            };
            if rings_first {
                return false;
            }
            *at = next;
            true
        });
    }
}
