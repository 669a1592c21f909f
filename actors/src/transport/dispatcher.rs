//! Receives the messages of other nodes, each on one arbiter, and passes them on at once.

use std::sync::{Arc, OnceLock, Weak};

use jid::BareJid;
use muster_cluster::{Inbox, Lsn, Peer, Role, Slot, Unreadable};
use muster_proto::room::Room;
use muster_proto::session::Session;

use crate::context::NodeContext;
use crate::entity::{Call, EntityKind, EntitySnapshot};
use crate::handover::{Gift, MessageOrigin};
use crate::replication::completion::DeliveryContext;
use crate::replication::journal::{DeliveryJournal, JournalDelta};
use crate::transport::message::{Attempt, Lacking, NodeMessage};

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
            NodeMessage::Session { said, address, input, .. } => {
                let delivery = DeliveryContext { said, ..DeliveryContext::default() };
                self.call::<Session>(&address, Call::Input(input.into_input(), delivery));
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
            NodeMessage::AdoptSession(session, journal) => {
                self.adopt(from, session.address.clone(), session, journal);
            }
            NodeMessage::AdoptRoom(room, journal) => self.adopt(from, room.address.clone(), room, journal),
            NodeMessage::OrphanSession(session, journal) => {
                self.inherit(session.address.clone(), session, journal);
            }
            NodeMessage::OrphanRoom(room, journal) => self.inherit(room.address.clone(), room, journal),
            NodeMessage::Awaited { role, slots, .. } => self.awaited(from, role, slots),
            NodeMessage::SlotsMoved { role, slots, asked, .. } => {
                self.handovers.moved(self, role, Gift { from, asked }, &slots);
            }
            NodeMessage::CopySession { epoch, lsn, session, journal } => {
                self.keep::<Session>((from, epoch), session.address.clone(), lsn, session, journal);
            }
            NodeMessage::CopyRoom { epoch, lsn, room, journal } => {
                self.keep::<Room>((from, epoch), room.address.clone(), lsn, room, journal);
            }
            NodeMessage::SessionChanged { address, lsn, changes, delta, .. } => {
                self.change::<Session>(from, address, lsn, changes, delta);
            }
            NodeMessage::RoomChanged { address, lsn, changes, delta, .. } => {
                self.change::<Room>(from, address, lsn, changes, delta);
            }
            NodeMessage::Backed { role: Role::Sessions, address, lsn } => {
                self.backed::<Session>(from, &address, lsn)
            }
            NodeMessage::Backed { role: Role::Rooms, address, lsn } => {
                self.backed::<Room>(from, &address, lsn)
            }
            NodeMessage::Lacking { role: Role::Sessions, address, lsn, why } => {
                self.lacking::<Session>(from, &address, lsn, why);
            }
            NodeMessage::Lacking { role: Role::Rooms, address, lsn, why } => {
                self.lacking::<Room>(from, &address, lsn, why);
            }
            NodeMessage::Unreadable { number } => self.undelivered(from, number),
            NodeMessage::Question(question) => self.asked(from, question),
            NodeMessage::Answer(answer) => self.answered(answer),
            #[cfg(feature = "next-version")]
            NodeMessage::Steps(_) => {}
            NodeMessage::Acting { epoch } => self.heard_acting(from, epoch),
            NodeMessage::ToNode(message) => self.hear_node(from, message),
            NodeMessage::WriteQueue(state) => drop(self.store_outage.report(from, state)),
            NodeMessage::KeysChanged { account } => self.known.forget(&account),
            NodeMessage::Forget { role: Role::Sessions, address } => {
                self.forget_copy::<Session>(from, &address)
            }
            NodeMessage::Forget { role: Role::Rooms, address } => self.forget_copy::<Room>(from, &address),
        }
    }

    /// Receives a machine, with its journal, from its previous owner.
    fn adopt<M: EntityKind>(
        self: &Arc<Self>,
        from: u64,
        address: BareJid,
        machine: Box<M>,
        journal: DeliveryJournal,
    ) {
        let slot = Slot::of(address.as_str().as_bytes()).0;
        let formers = std::iter::once(from).chain(M::replicas(self).remove(&address)).collect();
        M::registry(self).adopt(self, slot, &address, EntitySnapshot { machine, journal, formers });
        self.pass_on::<M>(&address);
        self.resume_pending::<M>(&[address]);
    }

    /// Receives the replica of a dead owner from the previous backup.
    fn inherit<M: EntityKind>(self: &Arc<Self>, address: BareJid, machine: Box<M>, journal: DeliveryJournal) {
        let slot = Slot::of(address.as_str().as_bytes()).0;
        if self.handovers.has_left(M::ROLE, slot, &address) {
            return;
        }
        M::registry(self).inherit(self, slot, &address, EntitySnapshot { machine, journal, formers: vec![] });
        self.pass_on::<M>(&address);
        self.resume_pending::<M>(&[address]);
    }

    fn keep<M: EntityKind>(
        self: &Arc<Self>,
        (of, epoch): (u64, u64),
        address: BareJid,
        lsn: u64,
        machine: Box<M>,
        journal: DeliveryJournal,
    ) {
        // A removed owner must never commit again, because its replicas belong to its successor now.
        if self.is_dead(of) {
            return;
        }
        let known = EntitySnapshot { machine, journal, formers: vec![] };
        match M::replicas(self).keep(of, (epoch, lsn), address.clone(), known) {
            Some(formers) => {
                self.say_forget::<M>(formers, &address);
                self.say_backed::<M>(of, address, lsn);
            }
            None => self.say_lacking::<M>(of, address, lsn, Lacking::Outdated),
        }
    }

    fn change<M: EntityKind>(
        self: &Arc<Self>,
        of: u64,
        address: BareJid,
        lsn: u64,
        changes: Vec<M::Change>,
        delta: JournalDelta,
    ) {
        if self.is_dead(of) {
            return;
        }
        let time = self.store_outage.journal_time(crate::context::now());
        match M::replicas(self).apply(&self.panic_guard, of, &address, lsn, changes, (delta, time)) {
            true => self.say_backed::<M>(of, address, lsn),
            // Without an answer the owner would wait without end.
            false => self.say_lacking::<M>(of, address, lsn, Lacking::Changes),
        }
    }

    fn say_backed<M: EntityKind>(&self, of: u64, address: BareJid, lsn: u64) {
        let message = NodeMessage::Backed { role: M::ROLE, address, lsn };
        if self.send(of, message).is_err() {
            self.count_dropped("backed");
        }
    }

    fn lacking<M: EntityKind>(self: &Arc<Self>, by: u64, address: &BareJid, lsn: u64, why: Lacking) {
        let slot = Slot::of(address.as_str().as_bytes()).0;
        M::registry(self).call_if_there(slot, address, Call::Lacking(by, Lsn(lsn), why));
    }

    fn backed<M: EntityKind>(self: &Arc<Self>, by: u64, address: &BareJid, lsn: u64) {
        let slot = Slot::of(address.as_str().as_bytes()).0;
        M::registry(self).call_if_there(slot, address, Call::Backed(by, Lsn(lsn)));
    }
}
