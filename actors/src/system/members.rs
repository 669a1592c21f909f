//! Members that are gone: the report for operators, and the removal from the view.

use std::time::Duration;

use muster_cluster::{NodeId, TransitionError};
use tokio::time::{Instant, sleep};

use super::System;
use crate::connection::fence::FENCED_TIME_MAX;

/// The pause before a waiting request looks for the lease again.
const LEASE_POLL: Duration = Duration::from_millis(50);

impl System {
    /// Removes a node that is down from the cluster for good.
    ///
    /// # Errors
    /// The node is no member or is not down, or the view could not be changed in time.
    pub async fn remove_node(&self, node: &NodeId) -> Result<(), TransitionError> {
        self.cluster.forget(node).await
    }

    /// Waits for a lease as long as the requests of clients do.
    ///
    /// # Errors
    /// The node still has none. The text says why, and what to do.
    pub async fn await_lease(&self) -> Result<(), &'static str> {
        let began = Instant::now();
        while self.context.is_fenced() {
            if began.elapsed() >= FENCED_TIME_MAX + self.context.grace() {
                return Err(self.why_no_lease());
            }
            sleep(LEASE_POLL).await;
        }
        Ok(())
    }

    /// The reason for the readiness check while this node has no lease.
    pub(super) fn why_no_lease(&self) -> &'static str {
        if self.cluster.status().missing_majority().is_empty() {
            return "no lease: this node does not reach most of the others, or was paused";
        }
        "no lease: most members of the stored view do not answer. Start them, or check the network. If they are gone \
         permanently, as after a restore onto other or fewer nodes, run `muster cluster recover`"
    }
}
