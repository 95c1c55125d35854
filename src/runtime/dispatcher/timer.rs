//! The dispatcher's single timer.

use std::time::Duration;

use tokio::sync::watch;
use woodward_engine::Time;

use super::super::inbox::Inbox;
use crate::os::{Os, clock};
use crate::util::task::spawn;

/// The timer is not reset for a deadline that moves later by at most this much.
const SLACK: Duration = Duration::from_millis(20);

/// The keeper is never given an earlier deadline than this, so that frequent deadlines rarely wake it.
const LEAST_NOTICE: Duration = Duration::from_secs(5);

/// Requests a turn when the next deadline is due. It may fire up to [`SLACK`] early, which only costs one
/// idle turn.
pub(super) struct Timer {
    at: watch::Sender<Option<Time>>,
    /// The deadline that the keeper knows.
    announced: Option<Time>,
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
        Timer { at, announced: None }
    }

    /// Keeps the keeper informed of the next deadline that a frozen daemon would miss.
    pub(super) fn announce(&mut self, next: Option<Time>, now: Time, os: &Os) {
        let wanted = next.map(|next| next.max(now + LEAST_NOTICE));
        let is_covered = match (self.announced, next.zip(wanted)) {
            (Some(announced), Some((next, wanted))) => {
                now < announced && next <= announced && announced <= wanted + LEAST_NOTICE
            }
            (None, None) => true,
            _ => false,
        };

        if !is_covered {
            self.announced = wanted;
            os.announce_deadline(wanted.map(|wanted| wanted.since(now)));
        }
    }

    pub(super) fn set(&mut self, next: Option<Time>) {
        let now = clock::now();
        self.at.send_if_modified(|at| {
            let rings_first = match (*at, next) {
                (Some(at), Some(next)) => now < at && at <= next && next.since(at) <= SLACK,
                (None, None) => true,
                _ => false,
            };
            if !rings_first {
                *at = next;
            }
            !rings_first
        });
    }
}
