//! The graceful shutdown of a node, with timeouts: its slots move to other nodes, and then it leaves the cluster.

use std::future::Future;
use std::time::Duration;

use muster_actors::System;

use muster_config::Node;

/// The time limit for leaving after everything has moved, including the last writes to the store. Nodes that leave at
/// the same time do so one after the other.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(25);

/// Moves all slots to other nodes, after the delay for load balancers. Returns whether the node is empty.
pub async fn drain(system: &System, node: &Node) -> bool {
    system.announce_drain(Duration::from_secs(node.drain_delay_seconds)).await;
    system.drain(Duration::from_secs(node.drain_seconds_max)).await
}

/// Drains the node, leaves the cluster and closes the store. The last argument is a future that cuts the drain short.
pub async fn leave(system: &System, node: &Node, abort: impl Future<Output = ()>) {
    tokio::select! {
        drained = drain(system, node) => if !drained {
            tracing::warn!(
                seconds = node.drain_seconds_max,
                "the drain stalled for node.drain_seconds_max; this node stops now"
            );
        },
        () = abort => tracing::warn!("second stop signal: not waiting for the drain"),
    }
    if tokio::time::timeout(LEAVE_TIME_MAX, system.stop()).await.is_err() {
        tracing::warn!("leaving the cluster took too long; other nodes will detect it");
        system.kill();
    }
}
