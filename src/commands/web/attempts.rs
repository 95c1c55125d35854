//! Throttles login attempts.
//!
//! Verifying a password takes memory and time, so only two are verified at once. After a wrong
//! password, further attempts with the same name from the same address wait, even if the first
//! client has disconnected. Other users are not delayed.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Mutex as Turn, Semaphore};
use woodward_model::util::report::print_stderr;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{spawn, spawn_blocking};

/// The delay after a wrong password.
const FAILURE_DELAY: Duration = Duration::from_millis(500);

/// One lock for each pair of name and address, so that its attempts run one at a time.
type ClientLocks = HashMap<(String, IpAddr), Arc<Turn<()>>>;

/// The throttle for login attempts.
#[derive(Clone, Debug)]
pub(crate) struct LoginThrottle {
    verifications: Arc<Semaphore>,
    client_locks: Arc<Mutex<ClientLocks>>,
}

impl Default for LoginThrottle {
    fn default() -> Self {
        LoginThrottle { verifications: Arc::new(Semaphore::new(2)), client_locks: Arc::default() }
    }
}

impl LoginThrottle {
    /// Runs the slow password `check` under the throttle, and returns its result.
    pub async fn check(
        &self,
        name: &str,
        from: IpAddr,
        check: impl FnOnce() -> bool + Send + 'static,
    ) -> bool {
        let own = (name.to_owned(), from);
        let turn = self.client_locks().entry(own).or_default().clone();
        let waits = LockCleanup(self.client_locks.clone());

        // If the client disconnects while it waits here, its password is never verified.
        let guard = turn.lock_owned().await;
        let place = self.verifications.clone().acquire_owned().await;

        // Use a separate task, so that a client cannot skip the delay by disconnecting.
        let attempt = spawn(async move {
            let is_right = spawn_blocking(check).await.unwrap_or(false);
            drop(place);
            if !is_right {
                // This line is for tools that count failed logins. It omits the name, which may be
                // a password typed into the wrong field.
                print_stderr(format_args!("wrong name or password from {from}"));
                tokio::time::sleep(FAILURE_DELAY).await;
            }
            drop(guard);
            drop(waits);
            is_right
        });
        attempt.await.unwrap_or(false)
    }

    fn client_locks(&self) -> std::sync::MutexGuard<'_, ClientLocks> {
        self.client_locks.locked()
    }
}

/// Removes unused client locks when an attempt is over.
struct LockCleanup(Arc<Mutex<ClientLocks>>);

impl Drop for LockCleanup {
    fn drop(&mut self) {
        let mut turns = self.0.locked();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_correct_password_is_not_delayed_by_other_users_failures() {
        let attempts = LoginThrottle::default();
        let start = Instant::now();
        let one = |name: &'static str, right: bool| {
            let attempts = attempts.clone();
            async move {
                assert_eq!(
                    attempts.check(name, Ipv4Addr::LOCALHOST.into(), move || right).await,
                    right
                );
                start.elapsed()
            }
        };
        let (first, other, again, right) =
            tokio::join!(one("x", false), one("y", false), one("x", false), one("ana", true));
        assert!(right < FAILURE_DELAY, "{right:?}");
        assert!(
            first >= FAILURE_DELAY && other >= FAILURE_DELAY && again >= FAILURE_DELAY * 2,
            "{first:?} {other:?} {again:?}"
        );
        assert!(attempts.client_locks().is_empty(), "nothing is left of them");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_disconnects_while_waiting_causes_no_delay() {
        let attempts = LoginThrottle::default();
        let start = Instant::now();
        let one = |right: bool| attempts.check("x", Ipv4Addr::LOCALHOST.into(), move || right);
        let first = tokio::spawn({
            let attempts = attempts.clone();
            async move { attempts.check("x", Ipv4Addr::LOCALHOST.into(), || false).await }
        });
        tokio::task::yield_now().await;
        for _ in 0..100 {
            assert!(
                tokio::time::timeout(Duration::from_millis(1), one(false)).await.is_err(),
                "it waits"
            );
        }
        assert!(one(true).await);
        assert!(start.elapsed() < FAILURE_DELAY * 2, "{:?}", start.elapsed());
        assert!(!first.await.expect("it goes on"));
        assert!(attempts.client_locks().is_empty(), "nothing is left of them");
    }
}
