//! Receives the messages of other nodes, each on one arbiter, and passes them on at once.

mod unreadable;

use std::sync::{Arc, OnceLock, Weak};

use jid::BareJid;
use muster_cluster::{Body, BodyError, Inbox, Lsn, Peer, Slot, Unreadable, reached, simulation};
use muster_proto::machine::ToSocket;

use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::handover::HandoverReport;
use crate::kinds::KindId;
use crate::message::batch::{Acks, Batch};
use crate::message::body::{DecodedBody, EntitySnapshot};
use crate::message::call::Call;
use crate::message::{Attempt, NodeMessage, ReplicaError};
use crate::runtime::metrics::count_dropped;
use crate::state::moving_slots::view_acks::MessageOrigin;
use crate::state::registry::EntityRegistry;

/// With fewer actor threads, the thread of a link applies changes itself. That saves a wake-up.
const QUEUE_THREADS_MIN: usize = 4;
/// In simulations, the changes of one in so many slots are queued.
const SIMULATED_QUEUE_SLOTS: u16 = 7;

/// The inbox of the node. The cluster starts before the [`NodeContext`] exists, so that is set later.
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
        let Some(context) = self.0.get().and_then(Weak::upgrade) else { return };
        handle_or_defer(&context, from.incarnation.0, message);
    }

    fn decode_body(&self, message: &mut NodeMessage, body: Body<'_>) -> Result<(), BodyError> {
        let Some((kind, _)) = message.body_mut() else { return body.decode() };
        let Some(context) = self.0.get().and_then(Weak::upgrade) else { return Ok(()) };
        let registry = context.kinds.get(kind).ok_or(BodyError::UNKNOWN_TYPE)?;
        let decoded = (registry.kind.decode)(message, body)?;
        if let Some((_, body)) = message.body_mut() {
            *body = decoded;
        }
        Ok(())
    }

    fn unreadable(&self, from: &Peer, message: &Unreadable<'_>) {
        let Some(context) = self.0.get().and_then(Weak::upgrade) else { return };
        context.refuse_unreadable(from.incarnation.0, message);
    }
}

/// Handles a message, unless it must wait for a view.
fn handle_or_defer(context: &Arc<NodeContext>, from: u64, message: NodeMessage) {
    let now = match message.epoch() {
        Some(epoch) => context.handovers.defer_if_early(&context.membership, epoch, from, message),
        None => Some(message),
    };
    if let Some(message) = now {
        context.handle_message(from, message);
    }
}

fn handle_batch(context: &Arc<NodeContext>, from: u64, mut batch: Batch) {
    if batch.unpack(|message| handle_or_defer(context, from, message)).is_none() {
        count_dropped("unreadable");
    }
    handle_acks(context, from, &batch.acks);
}

fn handle_acks(context: &NodeContext, from: u64, acks: &Acks) {
    for (kind, address, lsn) in &acks.replicas {
        context.call_if_running(*kind, address, Call::ReplicaAck(from, Lsn(*lsn)));
    }
    if !acks.deliveries.is_empty() {
        context.confirmed(from, acks.numbers());
    }
}

/// The origin of a message that the node repeats.
fn repeated(from: u64, attempt: Attempt) -> Option<MessageOrigin> {
    match attempt {
        Attempt::First => None,
        Attempt::Repeated => Some(MessageOrigin::repeated(from, false)),
        Attempt::ForwardedRepeated => Some(MessageOrigin::repeated(from, true)),
    }
}

impl NodeContext {
    /// Handles one message of another node. If this node no longer owns its address, the message goes to the new owner.
    pub fn handle_message(self: &Arc<Self>, from: u64, message: NodeMessage) {
        let _origin = MessageOrigin::from(from, message.epoch().unwrap_or_default());
        if message.is_handover() {
            self.handovers.note_progress(from);
        }
        match message {
            NodeMessage::Input { origin, kind, address, input, .. } => {
                let delivery = DeliveryContext { origin, ..DeliveryContext::default() };
                self.call(kind, &address, Call::Input(input, delivery));
            }
            NodeMessage::Delivery { number, key, attempt, routed, arrival, .. } => {
                let _origin = repeated(from, attempt);
                self.receive(from, number, key, routed, arrival);
            }
            NodeMessage::Batch(batch) => handle_batch(self, from, batch),
            NodeMessage::Socket { socket, message } if socket.node == self.membership.me() => match message {
                ToSocket::Unreplicated(output) => self.sockets.receive_output(self, from, socket, *output),
                // They could confirm an output that the copy has refused.
                ToSocket::Ack(_) | ToSocket::Handled(_) if self.sockets.is_sealed(socket, from) => {}
                message => self.sockets.send(self, socket, message),
            },
            NodeMessage::RequestCopy { kind, address, socket, dead_owner } => {
                let copy = Box::new(self.sockets.seal_copy(socket, dead_owner));
                // The new owner repeats its request after an error.
                drop(self.send(from, NodeMessage::SocketCopy { kind, address, socket, copy }));
            }
            NodeMessage::SocketCopy { kind, address, socket, copy } => {
                self.call_if_running(kind, &address, Call::SocketCopy(socket, copy));
            }
            NodeMessage::Socket { .. } => {}
            NodeMessage::Snapshot { epoch, lsn, kind, body } => {
                self.receive_snapshot(from, (epoch, lsn), kind, body)
            }
            NodeMessage::Changes { lsn, kind, body, .. } => receive_changes(self, from, lsn, kind, body),
            NodeMessage::Handover { kind, body } => self.receive_handover(from, kind, body),
            NodeMessage::Orphan { kind, body } => self.receive_orphan(kind, body),
            NodeMessage::RequestSlots { role, slots, .. } => self.handle_slot_request(from, role, slots),
            NodeMessage::SlotsMoved { role, slots, is_requested, .. } => {
                self.handle_slots_moved(role, HandoverReport { from, is_requested }, &slots);
            }
            NodeMessage::ReplicaNack { kind, address, lsn, why } => {
                self.call_if_running(kind, &address, Call::ReplicaNack(from, Lsn(lsn), why));
            }
            NodeMessage::Unreadable { number } => self.undelivered(from, number),
            NodeMessage::Request(message) => self.requests.receive(from, message),
            #[cfg(feature = "next-version")]
            NodeMessage::Steps(_) => {}
            NodeMessage::ViewAck { epoch } => self.handle_view_ack(from, epoch),
            NodeMessage::LostState(lost) => self.handle_lost_state(lost),
            NodeMessage::WriteQueue(state) => drop(self.store_outage.report(from, state)),
            NodeMessage::KeysChanged { account } => self.providers.cache.evict(&account),
            NodeMessage::DropReplica { kind, address } => self.drop_replica(from, kind, &address),
        }
    }

    fn unpack(
        &self,
        kind: KindId,
        body: DecodedBody,
    ) -> Option<(&EntityRegistry, (BareJid, EntitySnapshot))> {
        self.kinds.get(kind).zip(body.take())
    }

    /// Receives a machine, with its tracker, from its previous owner.
    fn receive_handover(&self, from: u64, kind: KindId, body: DecodedBody) {
        let Some((registry, (ref address, mut snapshot))) = self.unpack(kind, body) else { return };
        let slot = Slot::of(address.as_str().as_bytes()).0;
        snapshot.old_holders = std::iter::once(from).chain(registry.replicas.remove(address)).collect();
        simulation::adopts(registry.kind.name, address.as_str());
        registry.adopt(slot, address, snapshot);
        self.forward_entity(registry, slot, address);
        registry.call_if_running(slot, address, Call::Resume);
    }

    /// Receives the replica of a dead owner from the previous backup.
    fn receive_orphan(&self, kind: KindId, body: DecodedBody) {
        let Some((registry, (ref address, snapshot))) = self.unpack(kind, body) else { return };
        let slot = Slot::of(address.as_str().as_bytes()).0;
        if self.handovers.has_left((registry.kind.role, slot), &(registry.kind.id, address.clone())) {
            reached!("replica-arrives-after-entity-left");
            return;
        }
        registry.inherit(slot, address, snapshot);
        self.forward_entity(registry, slot, address);
        registry.call_if_running(slot, address, Call::Resume);
    }

    /// Receives a snapshot from the owner `of`, and keeps it as a replica.
    fn receive_snapshot(&self, owner: u64, (epoch, lsn): (u64, u64), kind: KindId, body: DecodedBody) {
        let Some((registry, (address, snapshot))) = self.unpack(kind, body) else { return };
        // A removed owner must never commit again, because its replicas belong to its successor now.
        if self.membership.is_dead(owner) {
            return;
        }
        match registry.replicas.insert(owner, (epoch, lsn), address.clone(), snapshot) {
            Some(old_holders) => {
                self.send_drop_replica(old_holders, kind, &address);
                self.link(owner).confirm_replica(kind, address, lsn);
            }
            None => self.send_replica_error(owner, kind, address, lsn, ReplicaError::Outdated),
        }
    }
}

/// Receives changes from their owner, and applies them to the replica.
fn receive_changes(context: &Arc<NodeContext>, owner: u64, lsn: u64, kind: KindId, body: DecodedBody) {
    if context.membership.is_dead(owner) {
        return;
    }
    let (slot, time) = (body.slot, context.store_outage.tracker_time(context.now()));
    let apply = move |context: &NodeContext| {
        let Some(registry) = context.kinds.get(kind) else { return };
        match (registry.kind.apply)(&registry.replicas, &context.panic_guard, (owner, lsn), body, time) {
            None => {}
            Some((address, true)) => context.link(owner).confirm_replica(kind, address, lsn),
            // Without an answer the owner would wait without end.
            Some((address, false)) => {
                context.send_replica_error(owner, kind, address, lsn, ReplicaError::Changes)
            }
        }
    };
    let is_queued = context.executors.len() >= QUEUE_THREADS_MIN
        || simulation::is_active() && slot.is_multiple_of(SIMULATED_QUEUE_SLOTS);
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
