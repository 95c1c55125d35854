//! The one way in which tests wait for a condition.
//!
//! A timeout only bounds how long a failing test takes, so it is generous. `WOODWARD_TEST_SCALE`
//! multiplies every timeout: use 3 on a slow machine, or 0.1 to see a failure sooner.
#![allow(dead_code, reason = "several test programs include this file, and each uses a part of it")]
#![allow(
    clippy::disallowed_methods,
    reason = "this is the one place where tests read the clock and sleep"
)]

use std::time::{Duration, Instant};

/// Multiplies a timeout by the scale factor.
pub fn scaled(timeout: Duration) -> Duration {
    let factor = std::env::var("WOODWARD_TEST_SCALE")
        .map_or(1.0, |text| text.parse().expect("WOODWARD_TEST_SCALE is a number"));
    timeout.mul_f64(factor)
}

/// Returns the timeout for anything that involves a few processes.
pub fn timeout() -> Duration {
    scaled(Duration::from_secs(60))
}

/// Returns the timeout for anything that involves a booted systemd or a cluster.
pub fn long_timeout() -> Duration {
    5 * timeout()
}

/// Bounds a polling loop.
pub struct Deadline {
    start: Instant,
    timeout: Duration,
}

impl Deadline {
    /// Expires after [`timeout`].
    pub fn normal() -> Deadline {
        Deadline::after(timeout())
    }

    /// Expires after [`long_timeout`].
    pub fn long() -> Deadline {
        Deadline::after(long_timeout())
    }

    /// Expires after `timeout`.
    pub fn after(timeout: Duration) -> Deadline {
        Deadline { start: Instant::now(), timeout }
    }

    /// Returns whether the deadline has passed.
    pub fn has_passed(&self) -> bool {
        self.start.elapsed() > self.timeout
    }

    /// Sleeps until the next poll, or fails the test with `message` if the deadline has passed.
    #[track_caller]
    pub fn pause(&self, message: impl FnOnce() -> String) {
        assert!(!self.has_passed(), "timed out after {:?}: {}", self.timeout, message());
        // Most polls start a process. Polling less often as time passes leaves the CPU to whatever
        // the test is waiting for.
        std::thread::sleep(
            (self.start.elapsed() / 8).clamp(Duration::from_millis(2), Duration::from_millis(200)),
        );
    }

    /// Polls until `condition` is true.
    #[track_caller]
    pub fn until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        while !condition() {
            self.pause(|| format!("waiting for {what}"));
        }
    }
}

/// Polls until `condition` is true, for at most [`timeout`].
#[track_caller]
pub fn until(what: &str, condition: impl FnMut() -> bool) {
    Deadline::normal().until(what, condition);
}

/// Polls until `find` returns a value, for at most [`timeout`].
#[track_caller]
pub fn until_some<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let deadline = Deadline::normal();
    loop {
        if let Some(found) = find() {
            return found;
        }
        deadline.pause(|| format!("waiting for {what}"));
    }
}

/// Sleeps until a lease of the `hold = "…s"` in `tree` has expired, to prove that nothing happens
/// at that time.
pub fn outlast_lease(tree: &str) {
    let seconds =
        tree.split_once("hold = \"").and_then(|(_, rest)| rest.split_once("s\"")?.0.parse().ok());
    std::thread::sleep(
        Duration::from_secs(seconds.expect("the tree sets `hold` in seconds"))
            + Duration::from_secs(2),
    );
}

/// Waits until a stop signal no longer belongs to the request that woodward has already acted on.
pub fn outlast_stop_request() {
    std::thread::sleep(Duration::from_millis(1100));
}

/// Waits until the keeper would have replaced a daemon that has just stalled.
pub fn outlast_daemon_stall() {
    std::thread::sleep(Duration::from_secs(8));
}
