//! Rooms as a kind of entity.

use std::sync::Arc;

use jid::BareJid;
use muster_cluster::{Lsn, Role};
use muster_proto::machine::SocketId;
use muster_proto::room::{Change, Input, Room};
use muster_proto::stanza::{Condition, Stanza};

use crate::context::NodeContext;
use crate::entity::EntityKind;
use crate::entity::kind::LARGE;
use crate::entity::registry::EntityRegistry;
use crate::poison::{Fingerprint, Reason};
use crate::replication::completion::DeliveryContext;
use crate::replication::journal::{DeliveryJournal, JournalDelta};
use crate::replication::replicas::Replicas;
use crate::transport::deliveries::RoutedMessage;
use crate::transport::message::NodeMessage;

impl EntityKind for Room {
    const ROLE: Role = Role::Rooms;
    const NAME: &'static str = "room";
    const MULTIPLIES: bool = true;

    fn registry(context: &NodeContext) -> &EntityRegistry<Self> {
        &context.rooms
    }

    fn replicas(context: &NodeContext) -> &Replicas<Self> {
        &context.room_replicas
    }

    fn address(&self) -> &BareJid {
        &self.address
    }

    fn is_large(&self) -> bool {
        self.records() > LARGE
    }

    fn stanza(input: &Input) -> Option<&Stanza> {
        match input {
            Input::Stanza(stanza) => Some(stanza),
            Input::AddressesLost(_) => None,
        }
    }

    fn refuse(context: &Arc<NodeContext>, input: Input, condition: Condition, delivery: &DeliveryContext) {
        if let Input::Stanza(stanza) = input {
            context.route_error(&stanza, condition, delivery);
        }
    }

    fn fingerprint(address: &BareJid, input: &Input) -> Option<Fingerprint> {
        Self::stanza(input).map(|stanza| Fingerprint::of_stanza(address, stanza))
    }

    fn refuse_poison(
        context: &Arc<NodeContext>,
        _address: &BareJid,
        input: Input,
        delivery: &DeliveryContext,
    ) -> Option<Input> {
        context.refuse_poison(Self::stanza(&input)?, Reason::Quarantine, delivery);
        None
    }

    fn routed(address: &BareJid, input: Input) -> Result<RoutedMessage, Input> {
        match input {
            Input::Stanza(stanza) => Ok(RoutedMessage::Room(address.clone(), stanza)),
            input @ Input::AddressesLost(_) => Err(input),
        }
    }

    fn send(
        _: &NodeContext,
        _: u64,
        _: &BareJid,
        _: Input,
        _: Option<(SocketId, u64)>,
    ) -> Result<(), (Input, Condition)> {
        Ok(()) // What a node tells itself of losses does not cross links.
    }

    fn give(
        self,
        context: &NodeContext,
        to: u64,
        journal: &DeliveryJournal,
    ) -> Result<(), (Self, Condition)> {
        context.send(to, NodeMessage::AdoptRoom(Box::new(self), journal.clone())).map_err(
            |(message, condition)| {
                let NodeMessage::AdoptRoom(room, _) = message else {
                    unreachable!("the message that was given back")
                };
                (*room, condition)
            },
        )
    }

    fn copy(self, epoch: u64, lsn: Lsn, journal: DeliveryJournal) -> NodeMessage {
        NodeMessage::CopyRoom { epoch, lsn: lsn.0, room: Box::new(self), journal }
    }

    fn orphan(self, journal: DeliveryJournal) -> NodeMessage {
        NodeMessage::OrphanRoom(Box::new(self), journal)
    }

    fn changes(&self, epoch: u64, lsn: Lsn, changes: Vec<Change>, delta: JournalDelta) -> NodeMessage {
        NodeMessage::RoomChanged { epoch, lsn: lsn.0, address: self.address.clone(), changes, delta }
    }
}
