//! The cluster time: a monotonic clock that all nodes share, so that a deadline stays
//! valid on another node.
//!
//! Each node adds an offset to its own monotonic clock. Pings carry the time, and a node that is
//! behind catches up. A new [incarnation](crate::Incarnation) takes the time of its peers before it
//! gives them its own. No wall clock is involved.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::Duration;

/// The time at which a cluster starts. It leaves room for times in the past.
const START: Duration = Duration::from_secs(1_000_000_000);

/// One node's copy of the cluster time. Each `local` is a reading of [`crate::clock`].
pub(crate) struct ClusterClock {
    /// The cluster time minus the local time, in microseconds.
    offset: AtomicI64,
    /// Whether this incarnation has received the time or held a lease. From then on, the
    /// time never goes back.
    is_set: AtomicBool,
}

fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX)
}

impl ClusterClock {
    pub(crate) fn new(local: Duration) -> Self {
        Self {
            offset: AtomicI64::new(micros(START) - micros(local)),
            is_set: AtomicBool::new(false),
        }
    }

    pub(crate) fn time(&self, local: Duration) -> Duration {
        Duration::from_micros(
            micros(local)
                .saturating_add(self.offset.load(Relaxed))
                .unsigned_abs(),
        )
    }

    /// A new incarnation begins, which has no deadlines yet.
    pub(crate) fn unset(&self) {
        self.is_set.store(false, Relaxed);
    }

    /// This node holds a lease, so its entities may use the time.
    pub(crate) fn confirm(&self) {
        self.is_set.store(true, Relaxed);
    }

    /// The time in milliseconds, for a ping. `None`: the time is not set.
    pub(crate) fn time_millis(&self, local: Duration) -> Option<u64> {
        self.is_set
            .load(Relaxed)
            .then(|| micros(self.time(local)).unsigned_abs() / 1_000)
    }

    /// Takes the [`ClusterClock::time_millis`] of a peer. A delayed ping is behind,
    /// and changes nothing.
    pub(crate) fn receive(&self, time_millis: Option<u64>, local: Duration) {
        let Some(time) = time_millis.map(Duration::from_millis) else {
            return;
        };

        let offset = micros(time) - micros(local);
        // A clock that is not set takes the peer's time, even if that is earlier. A clock that is
        // set only moves forward.
        if self.is_set.swap(true, Relaxed) {
            self.offset.fetch_max(offset, Relaxed);
        } else {
            self.offset.store(offset, Relaxed);
        }
    }

    /// Continues the time of an earlier run of the cluster, unless this clock is ahead of it.
    pub(crate) fn advance(&self, time: Duration, local: Duration) {
        let offset = micros(time) - micros(local);
        if self.offset.fetch_max(offset, Relaxed) < offset {
            self.confirm();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_node_takes_the_time_of_the_cluster_and_then_only_catches_up() {
        let at = Duration::from_secs;
        let member = ClusterClock::new(at(900));
        let new = ClusterClock::new(at(0));
        member.confirm();
        member.receive(new.time_millis(at(5_000)), at(910));
        new.receive(member.time_millis(at(910)), at(5_000));
        assert_eq!(
            [member.time(at(911)), new.time(at(5_001))],
            [START + at(11); 2]
        );
        new.receive(member.time_millis(at(911)), at(5_005));
        assert_eq!(new.time(at(5_005)), START + at(15), "a delayed ping");
        new.receive(member.time_millis(at(960)), at(5_006));
        assert_eq!(
            new.time(at(5_006)),
            START + at(60),
            "the local clock stood still"
        );
    }
}
