//! Measures how long a child has been failing. The time in its current state would not do, because every
//! retry enters a new state.

use std::time::Duration;

use woodward_engine::Time;

use crate::record::state::STEADY_AFTER;

/// A retry that comes later than this after it was due has waited for something else, such as a hold.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// A series of failures between which the child was never up for [`STEADY_AFTER`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Outage {
    pub(super) since: Time,
    /// When the current generation became ready.
    ready: Option<Time>,
    /// When the next attempt is due. It is unknown after a change of the daemon.
    retry: Option<Time>,
    /// Whether a failure came soon after the child was up, so that being up again proves little.
    has_relapsed: bool,
}

impl Outage {
    pub(super) fn new(since: Time) -> Outage {
        Outage { since, ready: None, retry: None, has_relapsed: false }
    }

    /// Returns the outage after a failure at `now`. A new outage counts from `began`.
    pub(super) fn after_failure(earlier: Option<Outage>, began: Time, now: Time) -> Outage {
        let lasts = |outage: &Outage| outage.ready.is_none_or(|ready| now.since(ready) < STEADY_AFTER);
        let outage = earlier.filter(lasts).unwrap_or(Outage::new(began));
        let has_relapsed = outage.has_relapsed || outage.ready.is_some();

        Outage { since: outage.since, ready: None, retry: Some(now), has_relapsed }
    }

    pub(super) fn ready_at(self, time: Time) -> Outage {
        Outage { ready: Some(time), retry: Some(time), ..self }
    }

    pub(super) fn retried_at(self, time: Time) -> Outage {
        Outage { retry: Some(time), ..self }
    }

    /// Returns whether the child has not come up since its last failure.
    pub(super) fn is_down(&self) -> bool {
        self.ready.is_none()
    }

    /// Returns whether a start at `now` is the retry that this outage has been waiting for.
    pub(super) fn expects_start(&self, now: Time) -> bool {
        self.retry.is_none_or(|retry| now <= retry + MAX_RETRY_DELAY)
    }

    /// Returns the start of the outage, unless the child has come up for the first time since then.
    pub(super) fn failing_since(&self) -> Option<Time> {
        (self.ready.is_none() || self.has_relapsed).then_some(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the outage of a service that fails at 0, and is then up from and to these seconds.
    fn after(runs: &[(u64, u64)]) -> Outage {
        runs.iter().fold(Outage::after_failure(None, Time(0), Time(0)), |outage, (from, to)| {
            let up = outage.ready_at(Time(from * 1000));
            Outage::after_failure(Some(up), Time(to * 1000), Time(to * 1000))
        })
    }

    #[test]
    fn only_a_steady_run_ends_an_outage() {
        assert_eq!(after(&[(1, 10), (40, 41), (300, 309)]).failing_since(), Some(Time(0)));
        assert_eq!(after(&[(1, 10), (40, 50), (300, 309)]).failing_since(), Some(Time(50_000)));
    }

    #[test]
    fn a_start_is_trusted_until_the_child_has_relapsed() {
        let up = |outage: Outage| outage.ready_at(Time(90_000));

        assert_eq!(up(after(&[])).failing_since(), None);
        assert_eq!(up(after(&[(1, 2)])).failing_since(), Some(Time(0)));
    }

    #[test]
    fn a_start_long_after_its_retry_was_due_is_a_first_attempt() {
        assert!(after(&[]).expects_start(Time(60_000)));
        assert!(!after(&[]).expects_start(Time(3_600_000)));
    }
}
