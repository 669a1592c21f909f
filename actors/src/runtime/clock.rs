//! The time of this node, which a simulation replaces.

use muster_cluster::simulation;
use muster_proto::machine::{Clocks, ClusterTime, Timestamp};

/// The date and the monotonic clock of this machine, for work without a cluster.
pub fn local_clocks() -> Clocks {
    let millis = u64::try_from(muster_cluster::clock::now().as_millis()).unwrap_or(u64::MAX);
    Clocks {
        now: ClusterTime::from_millis(millis),
        date: now(),
    }
}

/// The wall clock, for dates. It can jump, so it measures no limit and no timer.
pub fn now() -> Timestamp {
    Timestamp(u64::try_from(simulation::wall_clock().as_millis()).unwrap_or(u64::MAX))
}
