//! Timing profiles: the heartbeat interval, the lease time and the takeover delay.

use std::time::Duration;

/// The timing profile of a node, shared by all of its failover groups. Each node publishes its
/// profile, so nodes with different profiles are safe together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// The interval between heartbeats, regardless of whether the previous one was confirmed.
    pub beat: Duration,
    /// The lease time, counted from when a confirmed heartbeat was sent.
    pub hold: Duration,
    /// How long other nodes wait without a heartbeat, on their own clocks, before they consider
    /// this node dead.
    pub wait: Duration,
}

/// The time allowed for killing a node's groups, which must fit between `hold` and `wait`.
///
/// This is the 99th percentile on a host with thirty busy processes per CPU when the keeper has no
/// real-time priority (`benches/failover/lateness`). With real-time priority it is below 1 ms.
pub const KILL: Duration = Duration::from_millis(120);
/// Clock rates are assumed to differ by at most one part in this many (5 %).
pub const DRIFT: u32 = 20;

impl Timing {
    /// The profile for an etcd with a heartbeat interval of 50 ms and an election timeout of 500
    /// ms.
    pub const FAST: Timing = Timing::millis(200, 1200, 1500);
    /// The profile for an etcd with its default settings (100 ms and 1000 ms).
    pub const NORMAL: Timing = Timing::millis(500, 2500, 3000);
    /// The profile for slow disks and busy hosts.
    pub const CALM: Timing = Timing::millis(2000, 20_000, 25_000);

    /// Creates a profile from times in milliseconds.
    pub const fn millis(beat: u64, hold: u64, wait: u64) -> Timing {
        Timing {
            beat: Duration::from_millis(beat),
            hold: Duration::from_millis(hold),
            wait: Duration::from_millis(wait),
        }
    }

    /// Returns the profile for a pause of length `lasts`. The lease covers the whole pause, and
    /// `wait` grows accordingly.
    pub fn lasting(self, lasts: Duration) -> Timing {
        let hold = self.hold.max(lasts);
        Timing { hold, wait: hold + hold / 10 + (self.wait - self.hold), ..self }
    }

    /// Checks that this profile prevents split brain: `hold + KILL < wait` must be true even with
    /// clock drift, and `hold` must span at least three heartbeats. The error names the rule
    /// that is violated.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.beat.is_zero() || self.beat * 3 > self.hold {
            return Err("`hold` must be at least three times as long as `beat`");
        }
        if self.hold + KILL >= self.wait - self.wait / DRIFT {
            return Err("`hold` plus 120 ms must be less than 95 % of `wait`");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn presets_are_safe_and_unsafe_timings_are_refused() {
        for timing in [Timing::FAST, Timing::NORMAL, Timing::CALM] {
            assert_eq!(timing.check(), Ok(()), "{timing:?}");
            for lasts in [1, 60, 86_400].map(Duration::from_secs) {
                assert_eq!(timing.lasting(lasts).check(), Ok(()), "{timing:?} for {lasts:?}");
            }
        }
        for timing in [
            Timing::millis(0, 900, 1200),
            Timing::millis(500, 1200, 2000),
            Timing::millis(200, 1200, 1250),
        ] {
            assert!(timing.check().is_err(), "{timing:?}");
        }
    }
}
