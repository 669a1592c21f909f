//! Members that are gone: the report for operators, and the removal from the view.

use muster_cluster::{NodeId, TransitionError};

use super::System;

impl System {
    /// Removes a node that is down from the cluster for good.
    ///
    /// # Errors
    /// The node is no member or is not down, or the view could not be changed in time.
    pub async fn remove_node(&self, node: &NodeId) -> Result<(), TransitionError> {
        self.cluster.forget(node).await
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
