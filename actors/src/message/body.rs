//! The bodies of the messages that carry a machine or its changes. The kind in the
//! message gives their type.
//!
//! A sender encodes the body from references, directly into the frame. A receiver decodes it
//! directly from the frame.
//!
//! A body can contain the [tracker](crate::delivery::tracker) of an entity. A body can also be an
//! [orphan](crate::handover::recovery), which its holder sends to the new owner.

use std::any::Any;

use jid::BareJid;
use muster_cluster::{
    Body, BodyError, Cluster, Incarnation, SendError, Slot, from_bytes, to_bytes,
};

use crate::delivery::tracker::{DeliveryTracker, TrackerDelta};
use crate::kinds::compressed::{self, Compressed};
use crate::kinds::{EntityKind, KindId};
use crate::message::NodeMessage;

/// The body of [`NodeMessage::Snapshot`], [`NodeMessage::Handover`] and [`NodeMessage::Orphan`].
pub type MachineBody<M> = (BareJid, Box<M>, DeliveryTracker);
/// A [`MachineBody`] at its sender.
pub type MachineRef<'a, M> = (&'a BareJid, &'a M, &'a DeliveryTracker);
/// The body of [`NodeMessage::Changes`].
pub type ChangesBody<C> = (BareJid, Vec<C>, TrackerDelta);

/// Consecutive entries of the log of one entity, which the owner sends to the replica.
pub struct LogEntries<C> {
    /// The number of the last entry.
    pub lsn: u64,
    /// The changes of the machine.
    pub changes: Vec<C>,
    /// The changes of the delivery tracker.
    pub delta: TrackerDelta,
}

/// A received [`ChangesBody`], or an address with its [`EntitySnapshot`]. It is empty in a message
/// that this node sends.
#[derive(Default)]
pub struct DecodedBody {
    content: Option<Box<dyn Any + Send>>,
    /// The slot of the address in the content.
    pub(crate) slot: Slot,
}

impl DecodedBody {
    /// The content. `None`: the body is empty.
    ///
    /// # Panics
    /// [`decode`] gives the body of this message another type.
    pub fn take<T: Any>(self) -> Option<T> {
        Some(
            *self
                .content?
                .downcast()
                .expect("a message determines the type of its body"),
        )
    }
}

/// The machine of any kind.
pub trait AnyMachine: Any + Send {
    /// Sends the machine as a [`NodeMessage::Orphan`]. Returns `false` if a later
    /// attempt can succeed.
    fn send_orphan(
        &self,
        cluster: &Cluster<NodeMessage>,
        to: Incarnation,
        address: &BareJid,
        tracker: &DeliveryTracker,
    ) -> bool;

    /// The incarnations of the nodes that have the machine's connections. A
    /// compressed machine has none.
    fn socket_nodes(&self) -> Vec<Incarnation> {
        Vec::new()
    }

    /// See [`compressed::is_candidate`].
    fn is_candidate(&self) -> bool {
        false
    }

    /// The machine as a [`Compressed`] one, if it is a candidate.
    fn compressed(&self) -> Option<Box<dyn AnyMachine>> {
        None
    }

    /// The machine itself, if this is a [`Compressed`] or a [`HandedOver`] one.
    fn unpacked(&self) -> Option<Box<dyn AnyMachine>> {
        None
    }
}

impl<M: EntityKind> AnyMachine for M {
    fn send_orphan(
        &self,
        cluster: &Cluster<NodeMessage>,
        to: Incarnation,
        address: &BareJid,
        tracker: &DeliveryTracker,
    ) -> bool {
        let message = NodeMessage::Orphan {
            kind: M::ID,
            body: DecodedBody::default(),
        };
        let sent = cluster.send_with(to, message, &(address, self, tracker));
        !matches!(sent, Err(SendError::Full(_) | SendError::Unreachable(_)))
    }

    fn socket_nodes(&self) -> Vec<Incarnation> {
        self.peers().iter().map(|peer| peer.socket.node).collect()
    }

    fn is_candidate(&self) -> bool {
        compressed::is_candidate(self)
    }

    fn compressed(&self) -> Option<Box<dyn AnyMachine>> {
        Some(Box::new(
            compressed::is_candidate(self).then(|| Compressed::new(self))??,
        ))
    }
}

impl<M: EntityKind> AnyMachine for Compressed<M> {
    fn send_orphan(
        &self,
        cluster: &Cluster<NodeMessage>,
        to: Incarnation,
        address: &BareJid,
        tracker: &DeliveryTracker,
    ) -> bool {
        M::send_orphan(&self.decompress(), cluster, to, address, tracker)
    }

    fn unpacked(&self) -> Option<Box<dyn AnyMachine>> {
        Some(self.decompress())
    }
}

/// The machine that an old owner keeps as a replica. It has not crossed a link, so it still has its
/// unreplicated fields.
///
/// These fields describe the work of an actor that has ended, such as its unsafe inputs. A
/// promotion removes them.
pub struct HandedOver<M>(pub M);

impl<M: EntityKind> AnyMachine for HandedOver<M> {
    fn send_orphan(
        &self,
        cluster: &Cluster<NodeMessage>,
        to: Incarnation,
        address: &BareJid,
        tracker: &DeliveryTracker,
    ) -> bool {
        self.0.send_orphan(cluster, to, address, tracker)
    }

    fn is_candidate(&self) -> bool {
        self.0.is_candidate()
    }

    fn compressed(&self) -> Option<Box<dyn AnyMachine>> {
        self.0.compressed()
    }

    fn unpacked(&self) -> Option<Box<dyn AnyMachine>> {
        let replica = to_bytes(&self.0).and_then(|bytes| from_bytes::<M>(&bytes));
        if replica.is_none() {
            tracing::error!(
                "{} cannot be read from its own snapshot; report this bug",
                M::NAME
            );
        }

        Some(Box::new(replica.unwrap_or_else(|| self.0.clone())))
    }
}

impl NodeMessage {
    /// The kind and the place of the body, if the message has one.
    pub(crate) fn body_mut(&mut self) -> Option<(KindId, &mut DecodedBody)> {
        match self {
            Self::Snapshot { kind, body, .. }
            | Self::Changes { kind, body, .. }
            | Self::Handover { kind, body, .. }
            | Self::Orphan { kind, body } => Some((*kind, body)),
            _ => None,
        }
    }
}

/// Decodes the body of a message for the kind `M`.
///
/// # Errors
/// The bytes do not have the type of that kind.
pub fn decode<M: EntityKind>(
    message: &NodeMessage,
    body: Body<'_>,
) -> Result<DecodedBody, BodyError> {
    let slot_of = |address: &BareJid| Slot::of(address.as_str().as_bytes());
    if let NodeMessage::Changes { .. } = message {
        let changes: ChangesBody<M::Change> = body.decode()?;
        let (address, ..) = &changes;
        let slot = slot_of(address);
        return Ok(DecodedBody {
            slot,
            content: Some(Box::new(changes)),
        });
    }

    let (address, machine, tracker): MachineBody<M> = body.decode()?;
    let snapshot = EntitySnapshot {
        machine,
        tracker,
        old_holders: vec![],
    };

    Ok(DecodedBody {
        slot: slot_of(&address),
        content: Some(Box::new((address, snapshot))),
    })
}

/// A machine that was received from another node, or restored from a replica.
pub struct EntitySnapshot {
    /// The machine.
    pub machine: Box<dyn AnyMachine>,
    /// The tracker of its previous owner.
    pub tracker: DeliveryTracker,
    /// The other nodes that keep a replica. The entity revokes these replicas
    /// before its next commit.
    pub old_holders: Vec<Incarnation>,
}
