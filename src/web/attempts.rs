//! Throttles login attempts.
//!
//! Verifying a password takes memory and time, so only two are verified at once. After a wrong password,
//! further attempts with the same name from the same address wait, even if the first client has disconnected.
//! Other users are not delayed.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Mutex as Turn, Semaphore};

use crate::report::say;

/// The delay after a wrong password.
const PAUSE: Duration = Duration::from_millis(500);

/// One lock for each pair of name and address, so that its attempts run one at a time.
type Turns = HashMap<(String, IpAddr), Arc<Turn<()>>>;

/// The throttle for login attempts.
#[derive(Clone, Debug)]
pub struct Attempts {
    places: Arc<Semaphore>,
    turns: Arc<Mutex<Turns>>,
}

impl Default for Attempts {
    fn default() -> Self {
        Attempts { places: Arc::new(Semaphore::new(2)), turns: Arc::default() }
    }
}

impl Attempts {
    /// Runs the slow password `check` under the throttle, and returns its result.
    pub async fn check(
        &self,
        name: &str,
        from: IpAddr,
        check: impl FnOnce() -> bool + Send + 'static,
    ) -> bool {
        let own = (name.to_owned(), from);
        let turn = self.turns().entry(own).or_default().clone();
        let waits = Waits(self.turns.clone());
        // If the client disconnects while it waits here, its password is never verified.
        let guard = turn.lock_owned().await;
        let place = self.places.clone().acquire_owned().await;
        // Use a separate task, so that a client cannot skip the delay by disconnecting.
        let attempt = tokio::spawn(async move {
            let is_right = tokio::task::spawn_blocking(check).await.unwrap_or(false);
            drop(place);
            if !is_right {
                // This line is for tools that count failed logins. It omits the name, which may be a password
                // typed into the wrong field.
                say(format_args!("wrong name or password from {from}"));
                tokio::time::sleep(PAUSE).await;
            }
            drop(guard);
            drop(waits);
            is_right
        });
        attempt.await.unwrap_or(false)
    }

    fn turns(&self) -> std::sync::MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes unused client locks when an attempt is over.
struct Waits(Arc<Mutex<Turns>>);

impl Drop for Waits {
    fn drop(&mut self) {
        let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_right_password_does_not_wait_for_wrong_ones() {
        let attempts = Attempts::default();
        let start = Instant::now();
        let one = |name: &'static str, right: bool| {
            let attempts = attempts.clone();
            async move {
                assert_eq!(attempts.check(name, Ipv4Addr::LOCALHOST.into(), move || right).await, right);
                start.elapsed()
            }
        };
        let (first, other, again, right) =
            tokio::join!(one("x", false), one("y", false), one("x", false), one("ana", true));
        assert!(right < PAUSE, "{right:?}");
        assert!(first >= PAUSE && other >= PAUSE && again >= PAUSE * 2, "{first:?} {other:?} {again:?}");
        assert!(attempts.turns().is_empty(), "nothing is left of them");
    }

    #[tokio::test(start_paused = true)]
    async fn one_who_hangs_up_before_the_own_turn_delays_nobody() {
        let attempts = Attempts::default();
        let start = Instant::now();
        let one = |right: bool| attempts.check("x", Ipv4Addr::LOCALHOST.into(), move || right);
        let first = tokio::spawn({
            let attempts = attempts.clone();
            async move { attempts.check("x", Ipv4Addr::LOCALHOST.into(), || false).await }
        });
        tokio::task::yield_now().await;
        for _ in 0..100 {
            assert!(tokio::time::timeout(Duration::from_millis(1), one(false)).await.is_err(), "it waits");
        }
        assert!(one(true).await);
        assert!(start.elapsed() < PAUSE * 2, "{:?}", start.elapsed());
        assert!(!first.await.expect("it goes on"));
        assert!(attempts.turns().is_empty(), "nothing is left of them");
    }
}
