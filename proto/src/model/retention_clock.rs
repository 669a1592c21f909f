//! The date by which old data is deleted. A deletion cannot be undone, so it does not follow the
//! clock of one node.
//!
//! The store keeps the *accepted date*. It follows the clock of each node that agrees with it. If
//! no node agrees, it advances by the elapsed time alone, until the difference has lasted as long
//! as it is large. A server cannot tell a wrong clock from a long downtime, so both are treated
//! alike.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::base::time::{Clocks, ClusterTime, Timestamp};
use crate::store::{CLUSTER, Store, StoreError, table};

table! {
    /// The date on which the cluster relies.
    pub ACCEPTED_DATE: Document<AcceptedDate> = "accepted-date", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

/// A clock that differs by less agrees with the accepted date.
pub(super) const TOLERANCE: Duration = Duration::from_hours(1);
/// A later date is accepted after this time at most.
const AHEAD_DOUBT_MAX: Duration = Duration::from_hours(30 * 24);
/// An earlier date deletes nothing, so it is accepted sooner.
const BEHIND_DOUBT_MAX: Duration = Duration::from_hours(24);
/// The stored date is rewritten when it is wrong by this time.
const PRECISION: Duration = Duration::from_mins(1);

/// The accepted date, as the store keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedDate {
    date: Timestamp,
    /// The last accepted date with which the clock of a node has agreed.
    agreed: Timestamp,
}

impl AcceptedDate {
    /// A date with which a clock agrees.
    pub const fn agreed(date: Timestamp) -> Self {
        Self { date, agreed: date }
    }

    /// The latest date that agrees with this one.
    pub(super) fn latest(self) -> Timestamp {
        self.date.after(TOLERANCE)
    }

    /// The value after a node has read its clocks. `last` is that node's previous result.
    fn next(mut self, last: Option<(Self, ClusterTime)>, clocks: Clocks) -> Self {
        // If another node has agreed meanwhile, its date already includes the elapsed time.
        if let Some((last, at)) = last.filter(|(last, _)| last.agreed == self.agreed) {
            self.date = self.date.max(last.date.after(clocks.now.since(at)));
        }

        let difference = distance(self.date, clocks.date);
        let doubt_max = if clocks.date > self.date {
            AHEAD_DOUBT_MAX
        } else {
            BEHIND_DOUBT_MAX
        };
        let has_lasted = self.date.since(self.agreed) >= difference.min(doubt_max);
        if difference <= TOLERANCE || has_lasted {
            Self::agreed(clocks.date)
        } else {
            self
        }
    }
}

pub(super) fn distance(one: Timestamp, other: Timestamp) -> Duration {
    Duration::from_millis(one.0.abs_diff(other.0))
}

/// One node's copy of the accepted date. Clones share their state. A new clock follows the wall
/// clock, as a command without a node does.
#[derive(Clone, Debug, Default)]
pub struct RetentionClock(Arc<State>);

#[derive(Debug)]
struct State {
    /// The range of the dates that agree with the accepted one.
    earliest: AtomicU64,
    latest: AtomicU64,
    last: Mutex<Option<(AcceptedDate, ClusterTime)>>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            earliest: AtomicU64::new(0),
            latest: AtomicU64::new(u64::MAX),
            last: Mutex::default(),
        }
    }
}

impl RetentionClock {
    /// The date for a deletion. A clock that is ahead does not advance it.
    pub fn date(&self, clocks: Clocks) -> Timestamp {
        Timestamp(clocks.date.0.min(self.0.latest.load(Ordering::Relaxed)))
    }

    /// The date from which the age of new data counts. A clock that is behind does not make that
    /// data old.
    #[inline]
    pub fn creation_date(&self, date: Timestamp) -> Timestamp {
        Timestamp(date.0.max(self.0.earliest.load(Ordering::Relaxed)))
    }

    /// Lets nothing expire until the next successful [`Self::synchronize`].
    pub fn pause(&self) {
        self.0.latest.store(0, Ordering::Relaxed);
    }

    /// The work of [`Self::synchronize`]. Only the first call awaits `read_first`.
    pub(super) async fn advance(
        &self,
        store: &(impl Store + ?Sized),
        read_first: impl Future<Output = Result<AcceptedDate, StoreError>>,
        clocks: Clocks,
    ) -> Result<Duration, StoreError> {
        let last = *self.0.last.lock();
        let first = match last {
            Some((last, _)) => last,
            None => read_first.await?,
        };

        let mut accepted = first;
        let advance = |stored: Option<&AcceptedDate>| {
            accepted = stored.unwrap_or(&first).next(last, clocks);
            let is_current = stored.is_some_and(|it| {
                distance(it.date, accepted.date).max(distance(it.agreed, accepted.agreed))
                    < PRECISION
            });
            if let Some(stored) = stored.filter(|_| is_current) {
                accepted.agreed = stored.agreed;
            }
            Ok::<_, StoreError>((!is_current).then_some(accepted))
        };
        ACCEPTED_DATE.update(store, CLUSTER, advance).await?;

        *self.0.last.lock() = Some((accepted, clocks.now));
        let date = accepted.date;
        let State {
            earliest, latest, ..
        } = &*self.0;
        earliest.store(date.before(TOLERANCE).0, Ordering::Relaxed);
        latest.store(accepted.latest().0, Ordering::Relaxed);
        Ok(distance(date, clocks.date))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::millis;

    const HOUR: u64 = millis(Duration::from_hours(1));
    const DAY: u64 = 24 * HOUR;
    const START: u64 = 20_000 * DAY;

    /// Runs nodes whose clocks are wrong by these days. Returns the first hour at which the
    /// accepted date is wrong too.
    fn hour_of_acceptance(errors: &[i64]) -> Option<u64> {
        let mut stored = AcceptedDate::agreed(Timestamp(START));
        let mut last = vec![None; errors.len()];
        (0..100 * 24).find(|hour| {
            errors.iter().zip(&mut last).any(|(error, last)| {
                let date = START + hour * HOUR;
                let clocks = Clocks {
                    now: ClusterTime::from_millis(hour * HOUR),
                    date: Timestamp(date.strict_add_signed(error * DAY.cast_signed())),
                };
                stored = stored.next(*last, clocks);
                *last = Some((stored, clocks.now));
                stored.date.0.abs_diff(date) > HOUR
            })
        })
    }

    #[test]
    fn a_wrong_clock_is_never_accepted_while_another_one_is_right() {
        for errors in [[40, 0, 0], [0, 1, 1], [-40, 0, 400], [-19_000, -19_000, 0]] {
            assert_eq!(hour_of_acceptance(&errors), None, "{errors:?}");
        }
    }

    #[test]
    fn a_difference_of_all_clocks_is_accepted_when_it_has_lasted_as_long_as_it_is_large() {
        for (error, days) in [(2, 2), (-2, 1), (40, 30), (4_000, 30)] {
            for nodes in [1, 3] {
                assert_eq!(hour_of_acceptance(&vec![error; nodes]), Some(days * 24));
            }
        }
    }
}
