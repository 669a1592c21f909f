//! Receives the messages of other nodes, and passes each at once to an entity, a socket, a replica
//! or the handover. The links of `muster_cluster` call it on their threads.
//!
//! The process of a [dead](crate::runtime::membership::Membership::is_dead) node can still run and
//! send. `call_if_running` drops a call if this node has no entity at the address, whereas `call`
//! routes it to the owner.

mod unreadable;

use std::sync::{Arc, OnceLock, Weak};

use jid::BareJid;
use muster_cluster::{
    Body, BodyError, Epoch, Inbox, Incarnation, Lsn, Peer, Role, Slot, Unreadable, simulation,
};
use muster_proto::machine::{SocketId, ToSocket};
use muster_proto::stanza::Condition;

use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::kinds::KindId;
use crate::message::batch::{Acks, Batch};
use crate::message::body::{DecodedBody, EntitySnapshot};
use crate::message::call::Call;
use crate::message::{NodeMessage, ReplicaError};
use crate::runtime::metrics::count_dropped;
use crate::state::lifecycle::Stage;
use crate::state::registry::EntityRegistry;

/// With fewer actor threads, the thread of a link applies changes itself. That saves a wake-up.
const QUEUE_THREADS_MIN: usize = 4;
/// In simulations, the changes of one in so many slots are queued.
const SIMULATED_QUEUE_SLOTS: u16 = 7;

/// The inbox of the node. The cluster starts before the [`NodeContext`] exists, so
/// that is set later.
#[derive(Default)]
pub struct Dispatcher(OnceLock<Weak<NodeContext>>);

impl Dispatcher {
    /// Sets the context that receives messages from now on.
    pub fn open(&self, context: &Arc<NodeContext>) {
        drop(self.0.set(Arc::downgrade(context)));
    }
}

impl Inbox<NodeMessage> for Dispatcher {
    fn receive(&self, from: &Peer, message: NodeMessage) {
        let Some(context) = self.0.get().and_then(Weak::upgrade) else {
            return;
        };
        handle_or_defer(&context, from.incarnation, message);
    }

    fn decode_body(&self, message: &mut NodeMessage, body: Body<'_>) -> Result<(), BodyError> {
        // Snapshots and changes have a body that follows the message. Its type depends on the kind
        // of the entity, so the link cannot decode it.
        let Some((kind, _)) = message.body_mut() else {
            return body.decode();
        };
        let Some(context) = self.0.get().and_then(Weak::upgrade) else {
            return Ok(());
        };

        let registry = context.kinds.get(kind).ok_or(BodyError::UNKNOWN_TYPE)?;
        let decoded = (registry.kind.decode)(message, body)?;

        if let Some((_, body)) = message.body_mut() {
            *body = decoded;
        }
        Ok(())
    }

    fn unreadable(&self, from: &Peer, message: &Unreadable<'_>) {
        let Some(context) = self.0.get().and_then(Weak::upgrade) else {
            return;
        };
        context.refuse_unreadable(from.incarnation, message);
    }
}

/// Handles a message, unless its sender had a newer view than this node. Such a message waits until
/// this node has that view.
fn handle_or_defer(context: &Arc<NodeContext>, from: Incarnation, message: NodeMessage) {
    let now = match message.epoch() {
        Some(epoch) => context
            .handovers
            .defer_if_early(&context.membership, epoch, from, message),
        None => Some(message),
    };
    if let Some(message) = now {
        context.handle_message(from, message);
    }
}

/// Handles the messages of a batch in their order, and then its acknowledgements.
fn handle_batch(context: &Arc<NodeContext>, from: Incarnation, mut batch: Batch) {
    if batch
        .unpack(|message| handle_or_defer(context, from, message))
        .is_none()
    {
        count_dropped("unreadable");
    }

    handle_acks(context, from, &batch.acks);
}

/// Passes on the confirmations of replicated changes and of deliveries.
fn handle_acks(context: &NodeContext, from: Incarnation, acks: &Acks) {
    for (kind, address, lsn) in &acks.replicas {
        context.call_if_running(*kind, address, Call::ReplicaAck(from, Lsn(*lsn)));
    }
    if !acks.deliveries.is_empty() {
        context.confirmed(from, acks.numbers());
    }
}

impl NodeContext {
    /// Handles one message of another node. If this node no longer owns its address, the message
    /// goes to the new owner.
    pub fn handle_message(self: &Arc<Self>, from: Incarnation, message: NodeMessage) {
        match message {
            NodeMessage::Input {
                epoch,
                origin,
                first_epoch,
                kind,
                address,
                input,
            } => {
                // The epoch of the first routing orders the inputs that wait for a moving slot.
                // Forwarding keeps it.
                let first_epoch = first_epoch.or(Some(epoch));
                let delivery = DeliveryContext {
                    origin,
                    first_epoch,
                    ..DeliveryContext::default()
                };
                self.call(kind, &address, Call::Input(input, delivery));
            }
            NodeMessage::Delivery {
                epoch,
                number,
                key,
                first_epoch,
                routed,
                arrival,
            } => {
                self.receive(
                    from,
                    number,
                    key,
                    first_epoch.unwrap_or(epoch),
                    routed,
                    arrival,
                );
            }
            NodeMessage::Batch(batch) => handle_batch(self, from, batch),
            NodeMessage::Socket { socket, message } => {
                self.receive_for_socket(from, socket, message)
            }
            NodeMessage::RequestCopy {
                kind,
                address,
                socket,
                dead_owner,
            } => self.send_socket_copy(from, kind, address, socket, dead_owner),
            NodeMessage::SocketCopy {
                kind,
                address,
                socket,
                copy,
            } => {
                self.call_if_running(kind, &address, Call::SocketCopy(socket, copy));
            }
            NodeMessage::Snapshot {
                epoch,
                lsn,
                kind,
                body,
            } => self.receive_snapshot(from, epoch, lsn, kind, body),
            NodeMessage::Changes {
                lsn, kind, body, ..
            } => receive_changes(self, from, lsn, kind, body),
            NodeMessage::Handover {
                holders,
                kind,
                body,
                ..
            } => self.receive_handover(from, holders, kind, body),
            NodeMessage::Orphan { kind, body } => self.receive_orphan(kind, body),
            NodeMessage::RequestSlots {
                role,
                slots,
                transfer,
                ..
            } => self
                .handover()
                .handle_slot_request(from, role, slots, transfer),
            NodeMessage::SlotsMoved {
                role,
                slots,
                transfer,
                may_lack_state,
                ..
            } => self
                .handover()
                .handle_slots_moved(from, role, &slots, transfer, may_lack_state),
            // A link keeps its order. So the answer shows that this node has passed on all earlier
            // messages of the sender.
            NodeMessage::Flush { .. } => self.send_essential(from, NodeMessage::Flushed),
            NodeMessage::Flushed => self.handover().handle_flushed(from),
            NodeMessage::RevokeReplica { kind, address, .. } => {
                self.handle_revocation(from, kind, &address)
            }
            NodeMessage::ReplicaRevoked => self.handle_revoked(from),
            NodeMessage::ReplicaNack {
                kind,
                address,
                lsn,
                why,
            } => {
                self.call_if_running(kind, &address, Call::ReplicaNack(from, Lsn(lsn), why));
            }
            // The other node could not decode that delivery, so its sender gets an error.
            NodeMessage::Unreadable { number } => {
                self.undelivered(from, number, Condition::FeatureNotImplemented)
            }
            NodeMessage::Request(message) => self.requests.receive(from, message),
            #[cfg(feature = "next-version")]
            NodeMessage::Steps(_) => {}
            NodeMessage::ViewAck { epoch } => self.handover().handle_view_ack(from, epoch),
            NodeMessage::LostState(lost) => self.handover().handle_lost_state(lost),
            NodeMessage::WriteQueue(state) => drop(self.store_outage.report(from, state)),
            // The password of the account has changed, or the account was removed.
            NodeMessage::KeysChanged { account } => self.providers.cache.evict(&account),
            NodeMessage::DropReplica { kind, address } => self.drop_replica(from, kind, &address),
        }
    }

    /// Passes a message to a socket of this node. A message for any other node is dropped.
    fn receive_for_socket(
        self: &Arc<Self>,
        from: Incarnation,
        socket: SocketId,
        message: ToSocket,
    ) {
        if socket.node != self.membership.me() {
            return;
        }

        match message {
            // This node keeps a copy of such an output, because the backup node does not get it.
            ToSocket::Unreplicated(output) => {
                self.sockets.receive_output(self, from, socket, *output)
            }
            // The copy is sealed: the sender has died, and the new owner has read the copy. These
            // late messages could confirm an output that the copy has refused.
            ToSocket::Ack(_) | ToSocket::Handled(_) if self.sockets.is_sealed(socket, from) => {}
            message => self.sockets.send(self, socket, message),
        }
    }

    /// Sends the copy of a connection to the new owner of its entity. The copy has the changes that
    /// the dead owner has sent to this node instead of its backup node. Later outputs of the dead
    /// owner are dropped.
    fn send_socket_copy(
        &self,
        new_owner: Incarnation,
        kind: KindId,
        address: BareJid,
        socket: SocketId,
        dead_owner: Incarnation,
    ) {
        let copy = Box::new(self.sockets.seal_copy(socket, dead_owner));
        let message = NodeMessage::SocketCopy {
            kind,
            address,
            socket,
            copy,
        };

        // The new owner repeats its request after an error.
        drop(self.send(new_owner, message));
    }

    /// Returns the registry of a kind, and the address and the snapshot in a message's body.
    fn unpack(
        &self,
        kind: KindId,
        body: DecodedBody,
    ) -> Option<(&EntityRegistry, (BareJid, EntitySnapshot))> {
        self.kinds.get(kind).zip(body.take())
    }

    /// Receives a machine from its previous owner, with the tracker of its unconfirmed effects.
    /// `holders` are the other nodes that keep a replica of it.
    fn receive_handover(
        self: &Arc<Self>,
        from: Incarnation,
        mut holders: Vec<Incarnation>,
        kind: KindId,
        body: DecodedBody,
    ) {
        // This node is stopping, and would not store the entity any more. The sender keeps its
        // replica.
        if self.lifecycle.has_reached(Stage::Ending) {
            return;
        }

        let Some((registry, (ref address, mut snapshot))) = self.unpack(kind, body) else {
            return;
        };

        let slot = Slot::of(address.as_str().as_bytes());
        // A slot starts after all its entities have arrived, unless the store has lost views. The
        // slot has newer state then.
        if !self.handovers.awaits(registry.kind.role, slot) {
            tracing::warn!(
                slot = slot.0,
                "a session or room has arrived for a slot that does not move here; it is not used"
            );
            return self.send_drop_replica(vec![from], kind, address);
        }

        registry.replicas.remove(address);
        // The entity revokes these older replicas before its next commit.
        holders.retain(|node| *node != self.membership.me() && *node != from);
        holders.push(from);
        snapshot.old_holders = holders;

        simulation::adopts(registry.kind.name, address.as_str());
        registry.adopt(slot, address, snapshot);
        // Other sessions and rooms can have been lost while the entity was on its way. The entity
        // may know that already. A repeated report is harmless for a session, but a room would drop
        // new occupants silently.
        if registry.kind.role == Role::Sessions {
            self.handover().repeat_losses(registry, slot, address);
        }
        // If the slot is leaving this node again, the entity follows it.
        self.handover().forward_entity(registry, slot, address);
        // The entity begins its takeover with this call.
        registry.call_if_running(slot, address, Call::Resume);
    }

    /// Receives the replica of a dead owner from another node. A new owner asks all members
    /// for such replicas. It keeps this one until all have answered, and drops it if it has no
    /// such request open.
    fn receive_orphan(self: &Arc<Self>, kind: KindId, body: DecodedBody) {
        let Some((registry, (address, snapshot))) = self.unpack(kind, body) else {
            return;
        };
        self.handover()
            .keep_orphan(registry.kind.role, (kind, address), snapshot);
    }

    /// Receives a snapshot from its owner, and keeps it as a replica.
    fn receive_snapshot(
        &self,
        owner: Incarnation,
        epoch: Epoch,
        lsn: u64,
        kind: KindId,
        body: DecodedBody,
    ) {
        let Some((registry, (address, snapshot))) = self.unpack(kind, body) else {
            return;
        };

        // A removed owner must never commit again, because its replicas belong to
        // its successor now.
        if self.membership.is_dead(owner) {
            return;
        }

        // `insert` refuses the snapshot if this node has a replica from another owner
        // with a higher epoch.
        if registry
            .replicas
            .insert(owner, epoch, lsn, address.clone(), snapshot)
        {
            self.link(owner).confirm_replica(kind, address, lsn);
        } else {
            self.send_replica_error(owner, kind, address, lsn, ReplicaError::Outdated);
        }
    }
}

/// Receives changes from their owner, and applies them to the replica. `lsn` is the number of the
/// last change. With enough threads, the thread of the slot does the work.
fn receive_changes(
    context: &Arc<NodeContext>,
    owner: Incarnation,
    lsn: u64,
    kind: KindId,
    body: DecodedBody,
) {
    // A removed owner gets no confirmation, because it must never commit again.
    if context.membership.is_dead(owner) {
        return;
    }

    let slot = body.slot;
    let time = context.tracker_time();
    let apply = move |context: &NodeContext| {
        let Some(registry) = context.kinds.get(kind) else {
            return;
        };
        match (registry.kind.apply)(
            &registry.replicas,
            &context.panic_guard,
            (owner, lsn),
            body,
            time,
        ) {
            // The body has nothing new, so the owner needs no answer. Otherwise the flag says
            // whether the changes could be applied.
            None => {}
            Some((address, true)) => context.link(owner).confirm_replica(kind, address, lsn),
            // Without an answer the owner would wait without end.
            Some((address, false)) => {
                context.send_replica_error(owner, kind, address, lsn, ReplicaError::Changes)
            }
        }
    };

    let is_queued = context.executors.len() >= QUEUE_THREADS_MIN
        || simulation::is_active() && slot.0.is_multiple_of(SIMULATED_QUEUE_SLOTS);
    let Some(registry) = context.kinds.get(kind).filter(|_| is_queued) else {
        return apply(context.as_ref());
    };

    let weak = Arc::downgrade(context);
    registry.replicas.queue(&context.executors, slot, move || {
        if let Some(context) = weak.upgrade() {
            apply(context.as_ref());
        }
    });
}
