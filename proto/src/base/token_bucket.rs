//! Token buckets: a burst size and a refill rate.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The size of a bucket, and the time in which an empty bucket becomes full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// Tokens in a full bucket.
    pub tokens: u64,
    /// The time in which an empty bucket is refilled.
    pub period: Duration,
}

/// A bucket. It stores only the time at which it will be full again. The default is a full bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenBucket {
    /// In microseconds, because every session keeps some buckets.
    full_at: u64,
}

#[inline]
fn micros(time: Duration) -> u64 {
    time.as_secs()
        .saturating_mul(1_000_000)
        .saturating_add(time.subsec_micros().into())
}

impl Rate {
    /// The refill time for `tokens`, in microseconds.
    #[inline]
    fn micros(&self, tokens: u64) -> u64 {
        let micros =
            u128::from(micros(self.period)) * u128::from(tokens) / u128::from(self.tokens.max(1));
        u64::try_from(micros).unwrap_or(u64::MAX)
    }
}

// Each read of a socket uses a bucket. With a constant rate, the inlined methods need no division.
impl TokenBucket {
    /// The time until `tokens` are available. A request above the capacity succeeds when
    /// the bucket is full.
    #[inline]
    pub fn wait_time(&self, tokens: u64, rate: &Rate, now: Duration) -> Duration {
        let spare = micros(rate.period).saturating_sub(rate.micros(tokens));
        Duration::from_micros(
            self.full_at
                .saturating_sub(micros(now))
                .saturating_sub(spare),
        )
    }

    /// Takes `tokens`, even if the bucket goes into debt.
    #[inline]
    pub fn charge(&mut self, tokens: u64, rate: &Rate, now: Duration) {
        self.full_at = self
            .full_at
            .max(micros(now))
            .saturating_add(rate.micros(tokens));
    }

    /// Takes `tokens` if they are available now.
    pub fn take(&mut self, tokens: u64, rate: &Rate, now: Duration) -> bool {
        let is_there = self.wait_time(tokens, rate, now).is_zero();
        if is_there {
            self.charge(tokens, rate, now);
        }
        is_there
    }

    /// Gives tokens back that were not used.
    #[inline]
    pub fn refund(&mut self, tokens: u64, rate: &Rate) {
        self.full_at = self.full_at.saturating_sub(rate.micros(tokens));
    }

    /// Whether the bucket is full. A full bucket need not be kept.
    pub fn is_full(&self, now: Duration) -> bool {
        self.full_at() <= now
    }

    /// The time at which the bucket is full.
    pub fn full_at(&self) -> Duration {
        Duration::from_micros(self.full_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate {
        tokens: 10,
        period: Duration::from_secs(60),
    };

    #[test]
    fn a_bucket_gives_what_it_holds_and_then_what_comes_back() {
        let mut bucket = TokenBucket::default();
        let now = Duration::from_secs(1_000);
        assert_eq!((0..100).filter(|_| bucket.take(1, &RATE, now)).count(), 10);
        assert_eq!(bucket.wait_time(1, &RATE, now), Duration::from_secs(6));
        assert!(!bucket.take(1, &RATE, now + Duration::from_secs(5)));
        assert!(bucket.take(1, &RATE, now + Duration::from_secs(6)));
        bucket.refund(1, &RATE);
        assert!(bucket.take(1, &RATE, now + Duration::from_secs(6)));
        assert!(!bucket.is_full(now + Duration::from_secs(65)));
        assert!(bucket.is_full(now + Duration::from_secs(66)));
    }

    #[test]
    fn more_than_the_bucket_holds_needs_a_full_one_and_is_paid_later() {
        let mut bucket = TokenBucket::default();
        let now = Duration::from_secs(1_000);
        assert!(bucket.take(30, &RATE, now));
        assert_eq!(bucket.wait_time(1, &RATE, now), Duration::from_secs(126));
        assert_eq!(bucket.wait_time(30, &RATE, now), Duration::from_secs(180));
    }
}
