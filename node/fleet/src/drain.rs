//! The graceful shutdown of a node, with timeouts: its slots move to other nodes or to the store,
//! and then it leaves the cluster.

use std::future::Future;
use std::time::Duration;

use muster_actors::{IncompleteStop, System};
use muster_config::Node;

/// Moves all slots to other nodes, after the delay for load balancers. Returns whether
/// the node is empty.
pub async fn drain(system: &System, node: &Node) -> bool {
    system
        .announce_drain(Duration::from_secs(node.drain_delay_seconds))
        .await;
    system
        .drain(Duration::from_secs(node.drain_seconds_max))
        .await
}

/// Drains the node, leaves the cluster and closes the store. `last_writes` runs between the drain
/// and the stop. `abort` cuts the waits short, except those for the store.
///
/// # Errors
/// The node has ended without saving all its sessions and rooms.
pub async fn leave(
    system: &System,
    node: &Node,
    last_writes: impl Future<Output = ()>,
    abort: impl Future<Output = ()>,
) -> Result<(), IncompleteStop> {
    let mut abort = std::pin::pin!(async {
        abort.await;
        tracing::warn!("second stop signal: not waiting for the drain");
    });
    tokio::select! {
        drained = drain(system, node) => if !drained {
            tracing::warn!(
                seconds = node.drain_seconds_max,
                "the drain stalled for node.drain_seconds_max; this node stops now"
            );
        },
        () = &mut abort => return system.stop(async {}).await,
    }
    last_writes.await;
    system.stop(abort).await
}
