//! The graceful shutdown of a node, with timeouts: its slots move to other nodes, and then it leaves the cluster.

use std::future::Future;
use std::time::Duration;

use muster_actors::System;
use tokio::time::error::Elapsed;

use crate::config::Node;

/// The time limit for leaving after everything has moved, including the last writes to the store. Nodes that leave at
/// the same time do so one after the other.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(25);

/// Moves all slots to other nodes. The timeout starts after the delay for load balancers.
///
/// # Errors The time limit was exceeded; the move continues.
pub(crate) async fn drain(system: &System, node: &Node) -> Result<(), Elapsed> {
    system.announce_drain(Duration::from_secs(node.drain_delay_seconds)).await;
    tokio::time::timeout(Duration::from_secs(node.drain_seconds_max), system.drain()).await
}

/// Drains the node, leaves the cluster and closes the store. The last argument is a future that cuts the drain short.
pub(crate) async fn leave(system: &System, node: &Node, abort: impl Future<Output = ()>) {
    tokio::select! {
        drained = drain(system, node) => if drained.is_err() {
            tracing::warn!(
                seconds = node.drain_seconds_max,
                "the drain took longer than node.drain_seconds_max; this node stops now"
            );
        },
        () = abort => tracing::warn!("second stop signal: not waiting for the drain"),
    }
    if tokio::time::timeout(LEAVE_TIME_MAX, system.stop()).await.is_err() {
        tracing::warn!("leaving the cluster took too long; other nodes will detect it");
        system.kill();
    }
}
