//! The token bucket that enforces `log_rate_limit`.

use woodward_engine::Time;
use woodward_model::plan::RateLimit;

/// A token bucket with one token per line. It starts full, so that an initial burst of `lines`
/// passes at once.
#[derive(Debug)]
pub(in crate::record) struct TokenBucket {
    limit: RateLimit,
    /// The number of tokens available.
    tokens: f64,
    last_refill: Time,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub(in crate::record) fn new(limit: RateLimit, now: Time) -> TokenBucket {
        TokenBucket { limit, tokens: f64::from(limit.lines), last_refill: now }
    }

    /// Takes up to `wanted` tokens and returns how many were available.
    pub(in crate::record) fn take(&mut self, wanted: usize, now: Time) -> usize {
        let full = f64::from(self.limit.lines);
        let passed =
            now.since(self.last_refill).as_secs_f64() / self.limit.per.as_secs_f64().max(0.001);
        self.tokens = (self.tokens + passed * full).min(full);
        self.last_refill = now;
        let given = wanted.min(self.tokens as usize);
        self.tokens -= given as f64;
        given
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_bucket_allows_a_burst_and_refills_evenly() {
        let limit = RateLimit { lines: 100, per: Duration::from_secs(1) };
        let mut bucket = TokenBucket::new(limit, Time(0));
        assert_eq!(bucket.take(70, Time(0)), 70);
        assert_eq!(bucket.take(70, Time(0)), 30);
        assert_eq!(bucket.take(70, Time(500)), 50);
        assert_eq!(bucket.take(1000, Time(60_000)), 100);
        assert_eq!(bucket.take(1, Time(60_001)), 0);
    }
}
