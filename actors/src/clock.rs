//! The time of this node, which a simulation replaces.

use muster_cluster::simulation;
use muster_proto::machine::Timestamp;

/// The wall clock, for timestamps.
pub fn now() -> Timestamp {
    Timestamp(u64::try_from(simulation::wall_clock().as_millis()).unwrap_or(u64::MAX))
}
