//! Calculates how long a child can keep crashing before it exceeds its restart limit, given its
//! backoff.

use std::time::Duration;

use woodward_engine::spec::{self, Backoff, Kind, Restart};

/// How much crashing a child's restart limit tolerates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Patience {
    /// The time from the first crash until the limit is exceeded, if the child crashes immediately
    /// after every start.
    pub gives_up_after: Duration,
    /// The interval between crashes above which the limit is never exceeded.
    pub slowest: Duration,
    /// The number of restarts that the limit allows within `period`.
    pub intensity: u32,
    /// The time window of the limit.
    pub(crate) period: Duration,
}

impl Patience {
    /// Returns whether the limit can never be exceeded, because the backoff alone spreads the
    /// crashes over more than `period`.
    pub fn never(&self) -> bool {
        self.gives_up_after > self.period + Duration::from_secs(1)
    }
}

/// Returns the crash tolerance of `child` under `supervisor`, or `None` if its restarts are never
/// counted.
pub fn of(supervisor: &spec::Supervisor, child: &spec::Child) -> Option<Patience> {
    if child.restart == Restart::Temporary
        || matches!(&child.kind, Kind::Worker(worker) if worker.is_external() || worker.runs_once())
    {
        return None;
    }
    let (intensity, period) = match &child.kind {
        Kind::Worker(spec::Worker { limit: Some(limit), .. }) => (limit.intensity, limit.period),
        _ => (supervisor.intensity, supervisor.period),
    };
    let period = Duration::from_secs(period.into());
    let gives_up_after =
        child.backoff.as_ref().map_or(Duration::ZERO, |backoff| total_backoff(backoff, intensity));
    Some(Patience { gives_up_after, slowest: period / intensity.max(1), intensity, period })
}

/// Returns the sum of the backoff delays before the given number of restarts, without jitter.
fn total_backoff(backoff: &Backoff, restarts: u32) -> Duration {
    let mut left = restarts.saturating_sub(backoff.immediate);
    let mut delay = backoff.first.min(backoff.max);
    let mut sum = Duration::ZERO;
    while left > 0 && delay < backoff.max && backoff.factor > 1.0 {
        sum += delay;
        left -= 1;
        delay = Duration::try_from_secs_f64(delay.as_secs_f64() * backoff.factor)
            .unwrap_or(backoff.max)
            .min(backoff.max);
    }
    sum.saturating_add(delay.saturating_mul(left))
}
