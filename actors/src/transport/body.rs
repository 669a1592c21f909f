//! The bodies of the messages that carry a machine or its changes. The kind in the message gives their type.
//!
//! A sender encodes the body from references, directly into the frame. A receiver decodes it directly from the frame.

use std::any::Any;
use std::sync::Arc;

use jid::BareJid;
use muster_cluster::{Body, BodyError, Encoded, Incarnation};
use muster_proto::stanza::Condition;
use serde::Serialize;

use crate::context::NodeContext;
use crate::entity::EntitySnapshot;
use crate::kinds::{EntityKind, KindId};
use crate::replication::journal::{DeliveryJournal, JournalDelta};
use crate::router::with_condition;
use crate::transport::message::NodeMessage;

/// The body of [`NodeMessage::Snapshot`], [`NodeMessage::Handover`] and [`NodeMessage::Orphan`].
pub type MachineBody<M> = (BareJid, Box<M>, DeliveryJournal);
/// A [`MachineBody`] at its sender.
pub type MachineRef<'a, M> = (&'a BareJid, &'a M, &'a DeliveryJournal);
/// The body of [`NodeMessage::Changes`].
pub type ChangesBody<C> = (BareJid, Vec<C>, JournalDelta);

type Handle = Box<dyn FnOnce(&Arc<NodeContext>, u64) + Send>;

/// A received body, with the code of its kind that handles it. It is empty in a message that this node sends.
#[derive(Default)]
pub struct DecodedBody(Option<Handle>);

impl DecodedBody {
    fn new(handle: impl FnOnce(&Arc<NodeContext>, u64) + Send + 'static) -> Self {
        Self(Some(Box::new(handle)))
    }

    /// Handles the message of that node.
    pub fn handle(self, context: &Arc<NodeContext>, from: u64) {
        if let Some(handle) = self.0 {
            handle(context, from);
        }
    }
}

/// The machine of any kind.
pub trait AnyMachine: Any + Send {
    /// Sends the machine as a [`NodeMessage::Orphan`].
    ///
    /// # Errors
    /// As [`NodeContext::send`].
    fn send_orphan(
        &self,
        context: &NodeContext,
        to: u64,
        address: &BareJid,
        journal: &DeliveryJournal,
    ) -> Result<(), Condition>;
}

impl<M: EntityKind> AnyMachine for M {
    fn send_orphan(
        &self,
        context: &NodeContext,
        to: u64,
        address: &BareJid,
        journal: &DeliveryJournal,
    ) -> Result<(), Condition> {
        let message = NodeMessage::Orphan { kind: M::ID, body: DecodedBody::default() };
        context.send_with(to, message, &(address, self, journal))
    }
}

impl NodeMessage {
    /// The kind and the place of the body, if the message has one.
    pub(super) fn body_mut(&mut self) -> Option<(KindId, &mut DecodedBody)> {
        match self {
            Self::Snapshot { kind, body, .. }
            | Self::Changes { kind, body, .. }
            | Self::Handover { kind, body }
            | Self::Orphan { kind, body } => Some((*kind, body)),
            _ => None,
        }
    }
}

/// Decodes the body of a message for the kind `M`.
///
/// # Errors
/// The bytes do not have the type of that kind, or the message has no body.
pub fn decode<M: EntityKind>(message: &NodeMessage, body: Body<'_>) -> Result<DecodedBody, BodyError> {
    if let NodeMessage::Changes { lsn, .. } = *message {
        let changes: ChangesBody<M::Change> = body.decode()?;
        return Ok(DecodedBody::new(move |context, from| context.receive_changes::<M>(from, lsn, changes)));
    }
    let (address, machine, journal): MachineBody<M> = body.decode()?;
    let snapshot = EntitySnapshot { machine, journal, old_holders: vec![] };
    Ok(match *message {
        NodeMessage::Snapshot { epoch, lsn, .. } => DecodedBody::new(move |context, from| {
            context.receive_snapshot(context.kinds.of::<M>(), from, (epoch, lsn), address, snapshot);
        }),
        NodeMessage::Handover { .. } => DecodedBody::new(move |context, from| {
            context.receive_handover(context.kinds.of::<M>(), from, &address, snapshot)
        }),
        NodeMessage::Orphan { .. } => DecodedBody::new(move |context, _| {
            context.receive_orphan(context.kinds.of::<M>(), &address, snapshot)
        }),
        _ => return Err(BodyError::UNKNOWN_TYPE),
    })
}

impl NodeContext {
    /// Sends a message with its body.
    ///
    /// # Errors
    /// As [`NodeContext::send`].
    pub fn send_with(&self, to: u64, message: NodeMessage, body: &impl Serialize) -> Result<(), Condition> {
        let cluster = self.cluster().ok_or(Condition::RecipientUnavailable)?;
        cluster.send_with(Incarnation(to), message, body).map_err(|error| with_condition(error).1)
    }

    /// Encodes a message with its body for that node.
    ///
    /// # Errors
    /// As [`NodeContext::send`].
    pub fn encode(&self, to: u64, message: NodeMessage, body: &impl Serialize) -> Result<Encoded, Condition> {
        let cluster = self.cluster().ok_or(Condition::RecipientUnavailable)?;
        cluster.encode(Incarnation(to), message, body).map_err(|error| with_condition(error).1)
    }
}
