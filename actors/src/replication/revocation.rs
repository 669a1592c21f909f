//! The messages with which an owner revokes a replica before it commits without it: see
//! [`muster_cluster::ReplicaSet`].
//!
//! Without a revocation, a failover could start the entity from a copy that lacks committed
//! changes.
//!
//! `send_essential` sends a message that even a full link takes. It is lost only if one of the two
//! nodes is no longer a member.

use jid::BareJid;
use muster_cluster::{Incarnation, reached};

use crate::context::NodeContext;
use crate::kinds::KindId;
use crate::message::NodeMessage;
use crate::message::call::Call;

impl NodeContext {
    /// Asks a node to drop its replica. The entity gets [`Call::ReplicaRevoked`] later.
    /// Returns `false`, and does nothing, if the node is no longer a member.
    pub(super) fn revoke_replica(
        &self,
        holder: Incarnation,
        kind: KindId,
        address: &BareJid,
    ) -> bool {
        // The lock gives the queue the order of the link. It also keeps this call from missing the
        // death of the holder.
        let mut revocations = self.repair.revocations.lock();
        if self.membership.is_dead(holder) {
            return false;
        }

        let epoch = self.membership.epoch();
        revocations
            .entry(holder)
            .or_default()
            .push_back((kind, address.clone()));
        self.send_essential(
            holder,
            NodeMessage::RevokeReplica {
                epoch,
                kind,
                address: address.clone(),
            },
        );
        true
    }

    /// Drops a replica at the request of its owner, and confirms that.
    pub fn handle_revocation(&self, owner: Incarnation, kind: KindId, address: &BareJid) {
        // A removed owner must never commit again, because its replicas belong to
        // its successor now.
        if self.membership.is_dead(owner) {
            return;
        }

        if let Some(registry) = self.kinds.get(kind) {
            registry.replicas.remove(address);
        }
        self.send_essential(owner, NodeMessage::ReplicaRevoked);
    }

    /// Passes the confirmation of `holder` to the entity that waits for it. The confirmation names
    /// no entity, because it answers the oldest open request.
    pub fn handle_revoked(&self, holder: Incarnation) {
        let mut revocations = self.repair.revocations.lock();
        let entity = revocations
            .get_mut(&holder)
            .and_then(|queue| queue.pop_front());
        revocations.retain(|_, queue| !queue.is_empty());
        drop(revocations);

        if let Some((kind, address)) = entity {
            self.call_if_running(kind, &address, Call::ReplicaRevoked(holder));
        }
    }

    /// Completes the revocations that wait for a node which a view has removed. That is safe,
    /// because a removed node drops all its replicas before it joins again.
    pub(crate) fn end_revocations(&self, dead: Incarnation) {
        let waiting = self.repair.revocations.lock().remove(&dead);
        for (kind, address) in waiting.into_iter().flatten() {
            reached!("view-ends-revocation");
            self.call_if_running(kind, &address, Call::ReplicaRevoked(dead));
        }
    }
}
