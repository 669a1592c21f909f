//! The two clocks of a step. The wall clock gives dates, and can jump. The cluster time measures
//! limits and timers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The greatest difference between two correct wall clocks.
pub const SKEW_MAX: Duration = Duration::from_secs(5);

/// The whole milliseconds of a duration, or `u64::MAX` if it has more. Both clocks and many stored
/// records count in this unit.
#[inline]
pub const fn millis(duration: Duration) -> u64 {
    duration
        .as_secs()
        .saturating_mul(1_000)
        .saturating_add(duration.subsec_millis() as u64)
}

/// A date: milliseconds since 1970-01-01 UTC, by the wall clock of some node.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The date that is later by `duration`.
    #[must_use]
    pub const fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis(duration)))
    }

    /// The date that is earlier by `duration`, but not before 1970.
    #[must_use]
    pub const fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(millis(duration)))
    }

    /// The duration since an earlier date. It is zero for a later date.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Whether this stored deadline still holds at `date`. Its writer has set it at most
    /// `ahead_max` ahead. A later deadline comes from a wrong clock, and does not hold.
    pub fn is_pending(self, date: Self, ahead_max: Duration) -> bool {
        self > date && self.since(date) <= ahead_max.saturating_add(SKEW_MAX)
    }
}

/// Milliseconds of the monotonic clock that all nodes of one cluster share. Zero is long ago.
///
/// A value stays valid through failovers, handovers and orderly stops. It means nothing at another
/// site, or after all nodes have died. Other crates cannot read its number, so the API gets a date
/// only from [`Clocks::date_of`].
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ClusterTime(pub(crate) u64);

impl ClusterTime {
    /// A reading of the clock.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// The duration since an earlier time. It is zero for a later time.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// The duration since the arbitrary origin of the clock, for token buckets and counters.
    pub fn since_origin(self) -> Duration {
        Duration::from_millis(self.0)
    }

    /// The time that is later by `duration`.
    #[must_use]
    pub const fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis(duration)))
    }

    /// The time that is earlier by `duration`, but not before the origin of the clock.
    #[must_use]
    pub const fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(millis(duration)))
    }
}

/// One reading of both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// The cluster time.
    pub now: ClusterTime,
    /// The wall clock.
    pub date: Timestamp,
}

impl Clocks {
    /// The date of a cluster time, by the present setting of the wall clock.
    pub fn date_of(self, time: ClusterTime) -> Timestamp {
        Timestamp(
            self.date
                .0
                .saturating_add(time.0)
                .saturating_sub(self.now.0),
        )
    }

    /// The cluster time of a date, by the present setting of the wall clock.
    pub fn time_of(self, date: Timestamp) -> ClusterTime {
        ClusterTime(
            self.now
                .0
                .saturating_add(date.0)
                .saturating_sub(self.date.0),
        )
    }
}
