//! Clients of a node that has lost its lease. Their requests wait for a while, because the lease
//! may return. Then their connections are closed, so that they resume at another node.
//!
//! `cluster/src/membership/suspicion.rs` explains the grace for members that lack processor time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_cluster::Epoch;
use muster_proto::stream::{StreamCondition, StreamError};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::registry::SocketRegistry;
use crate::context::NodeContext;

/// The time for which a node without a lease keeps its client connections. The grace of
/// the cluster is added.
pub const FENCED_TIME_MAX: Duration = Duration::from_secs(2);

/// Tracks how long the node has been without a lease.
#[derive(Default)]
pub struct Fence {
    since: Mutex<Option<Instant>>,
    closed: AtomicBool,
}

impl Fence {
    /// Whether client connections are closed.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }
}

impl SocketRegistry {
    /// Closes the client connections if the node has been without a lease for too long.
    /// Called periodically.
    pub fn update_fence(&self, context: &NodeContext) {
        let mut since = self.fence.since.lock();
        // A node that is not a member yet has no clients.
        // The epoch is zero until the node has got its first view of the cluster.
        if !context.is_fenced() || context.membership.epoch() == Epoch::ZERO {
            *since = None;
            if self.fence.closed.swap(false, Ordering::Relaxed) {
                tracing::info!("this node accepts clients again");
            }
            return;
        }

        if since.get_or_insert_with(Instant::now).elapsed() < FENCED_TIME_MAX + context.grace() {
            return;
        }

        let clients = self.count();
        let is_first = !self.fence.closed.swap(true, Ordering::Relaxed);
        if is_first && clients > 0 {
            tracing::warn!(
                clients,
                "this node is still cut off, and closes its client connections"
            );
        }

        let why = StreamError::with_text(
            StreamCondition::SystemShutdown,
            "this node is cut off from others",
        );
        // This ends all connections, also those of servers and components. Later calls are for
        // connections that were accepted meanwhile. They must not fill the mailboxes of a slow
        // node, so the limit 1 skips each socket that has a message waiting.
        self.close_all(&why, if is_first { usize::MAX } else { 1 });
    }
}
