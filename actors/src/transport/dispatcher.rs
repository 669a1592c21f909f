//! Receives the messages of other nodes, each on one arbiter, and passes them on at once.

use std::sync::{Arc, OnceLock, Weak};

use jid::BareJid;
use muster_cluster::{Body, BodyError, Inbox, Lsn, Peer, Slot, Unreadable};

use crate::context::NodeContext;
use crate::entity::registry::EntityRegistry;
use crate::entity::{Call, EntitySnapshot};
use crate::handover::{HandoverReport, MessageOrigin};
use crate::kinds::{EntityKind, KindId};
use crate::replication::completion::DeliveryContext;
use crate::transport::body::ChangesBody;
use crate::transport::message::{Attempt, NodeMessage, ReplicaError};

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
        let now = match message.epoch() {
            Some(epoch) => context.handovers.ahead(&context, epoch, from.incarnation.0, message),
            None => Some(message),
        };
        if let Some(message) = now {
            context.take(from.incarnation.0, message);
        }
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

/// The origin of a message that the node repeats.
fn repeated(from: u64, attempt: Attempt) -> Option<MessageOrigin> {
    match attempt {
        Attempt::First => None,
        Attempt::Again => Some(MessageOrigin::again(from, false)),
        Attempt::SentOnAgain => Some(MessageOrigin::again(from, true)),
    }
}

impl NodeContext {
    /// Handles one message of another node. If this node no longer owns its address, the message goes to the new owner.
    pub fn take(self: &Arc<Self>, from: u64, message: NodeMessage) {
        let _origin = MessageOrigin::from(from, message.epoch().unwrap_or_default());
        if message.is_given() {
            self.handovers.came_from(from);
        }
        match message {
            NodeMessage::Input { said, kind, address, input, .. } => {
                let delivery = DeliveryContext { said, ..DeliveryContext::default() };
                self.call(kind, &address, Call::Input(input, delivery));
            }
            NodeMessage::Delivery { number, key, attempt, routed, .. } => {
                let _origin = repeated(from, attempt);
                self.receive(from, number, key, routed);
            }
            NodeMessage::Confirmed { numbers } => self.confirmed(from, &numbers),
            NodeMessage::Socket { socket, message } if socket.node == self.me() => {
                self.sockets.tell(self, socket, message);
            }
            NodeMessage::Socket { .. } => {}
            NodeMessage::Snapshot { body, .. }
            | NodeMessage::Changes { body, .. }
            | NodeMessage::Handover { body, .. }
            | NodeMessage::Orphan { body, .. } => body.handle(self, from),
            NodeMessage::Awaited { role, slots, .. } => self.awaited(from, role, slots),
            NodeMessage::SlotsMoved { role, slots, asked, .. } => {
                self.handovers.moved(self, role, HandoverReport { from, asked }, &slots);
            }
            NodeMessage::Backed { kind, address, lsn } => {
                self.call_if_there(kind, &address, Call::Backed(from, Lsn(lsn)));
            }
            NodeMessage::Lacking { kind, address, lsn, why } => {
                self.call_if_there(kind, &address, Call::Lacking(from, Lsn(lsn), why));
            }
            NodeMessage::Unreadable { number } => self.undelivered(from, number),
            NodeMessage::Request { id, request } => self.handle_request(from, id, request),
            NodeMessage::Response { id, response } => self.handle_response(id, response),
            #[cfg(feature = "next-version")]
            NodeMessage::Steps(_) => {}
            NodeMessage::Acting { epoch } => self.handle_view_ack(from, epoch),
            NodeMessage::WriteQueue(state) => drop(self.store_outage.report(from, state)),
            NodeMessage::KeysChanged { account } => self.providers.cache.forget(&account),
            NodeMessage::Forget { kind, address } => self.drop_replica(from, kind, &address),
        }
    }

    /// Receives a machine, with its journal, from its previous owner.
    pub(super) fn adopt(
        self: &Arc<Self>,
        registry: &EntityRegistry,
        from: u64,
        address: &BareJid,
        mut known: EntitySnapshot,
    ) {
        let slot = Slot::of(address.as_str().as_bytes()).0;
        known.formers = std::iter::once(from).chain(registry.replicas.remove(address)).collect();
        registry.adopt(self, slot, address, known);
        self.pass_on(registry, slot, address);
        registry.call_if_there(slot, address, Call::Resume);
    }

    /// Receives the replica of a dead owner from the previous backup.
    pub(super) fn inherit(
        self: &Arc<Self>,
        registry: &EntityRegistry,
        address: &BareJid,
        known: EntitySnapshot,
    ) {
        let slot = Slot::of(address.as_str().as_bytes()).0;
        if self.handovers.has_left((registry.kind.role, slot), &(registry.kind.id, address.clone())) {
            return;
        }
        registry.inherit(self, slot, address, known);
        self.pass_on(registry, slot, address);
        registry.call_if_there(slot, address, Call::Resume);
    }

    /// Receives a snapshot from the owner `of`, and keeps it as a replica.
    pub(super) fn keep(
        &self,
        registry: &EntityRegistry,
        of: u64,
        (epoch, lsn): (u64, u64),
        address: BareJid,
        known: EntitySnapshot,
    ) {
        // A removed owner must never commit again, because its replicas belong to its successor now.
        if self.is_dead(of) {
            return;
        }
        let kind = registry.kind.id;
        match registry.replicas.keep(of, (epoch, lsn), address.clone(), known) {
            Some(formers) => {
                self.send_forget(formers, kind, &address);
                self.say_backed(of, kind, address, lsn);
            }
            None => self.send_replica_error(of, kind, address, lsn, ReplicaError::Outdated),
        }
    }

    /// Receives changes from the owner `of`, and applies them to the replica.
    pub(super) fn change<M: EntityKind>(
        &self,
        of: u64,
        lsn: u64,
        (address, changes, delta): ChangesBody<M::Change>,
    ) {
        if self.is_dead(of) {
            return;
        }
        let time = self.store_outage.journal_time(crate::context::now());
        let replicas = &self.kinds.of::<M>().replicas;
        match replicas.apply::<M>(&self.panic_guard, of, &address, lsn, changes, (delta, time)) {
            true => self.say_backed(of, M::ID, address, lsn),
            // Without an answer the owner would wait without end.
            false => self.send_replica_error(of, M::ID, address, lsn, ReplicaError::Changes),
        }
    }

    fn say_backed(&self, of: u64, kind: KindId, address: BareJid, lsn: u64) {
        if self.send(of, NodeMessage::Backed { kind, address, lsn }).is_err() {
            self.count_dropped("backed");
        }
    }

    /// Calls an entity if it is running on this node.
    pub fn call_if_there(&self, kind: KindId, address: &BareJid, call: Call) {
        if let Some(registry) = self.kinds.get(kind) {
            registry.call_if_there(Slot::of(address.as_str().as_bytes()).0, address, call);
        }
    }
}
