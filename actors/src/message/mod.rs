//! The messages between nodes. [`muster_proto::wire`] has the rules for changing them.

pub mod batch;
pub mod body;
pub mod call;
pub mod draft;

use jid::{BareJid, Jid};
use muster_cluster::handover::Transfer;
use muster_cluster::{Epoch, Incarnation, Message, Role, SendError, Slot};
use muster_proto::machine::{Arrival, Input, SocketCopy, SocketId, ToSocket};
use muster_proto::options::Options;
use muster_proto::stanza::{Condition, Kind, MessageType, Stanza};
use muster_proto::wire;
use muster_proto::write_queue::QueueState;
use serde::{Deserialize, Serialize};

use crate::delivery::completion::{IdempotencyKey, InputOrigin};
use crate::delivery::input;
use crate::kinds::KindId;
use crate::message::body::DecodedBody;
use crate::requests::RequestMessage;

/// A message between nodes.
#[derive(Serialize, Deserialize)]
pub enum NodeMessage {
    /// An input from a socket, which keeps it until the entity has handled it.
    Input {
        /// The epoch of the sender's view.
        epoch: Epoch,
        /// The socket from which the input came, and its number there.
        origin: Option<InputOrigin>,
        /// See
        /// [`DeliveryContext::first_epoch`](crate::delivery::completion::DeliveryContext::first_epoch).
        /// `None`: it equals `epoch`.
        first_epoch: Option<Epoch>,
        /// The kind of the entity.
        kind: KindId,
        /// Its address.
        address: BareJid,
        /// The input.
        input: Input,
    },
    /// For entities of the receiver. The receiver confirms the message when it is safe.
    Delivery {
        /// The epoch of the sender's view.
        epoch: Epoch,
        /// Its number among the sender's messages to the receiver.
        number: u64,
        /// Identifies the message if it can be repeated.
        key: Option<IdempotencyKey>,
        /// See
        /// [`DeliveryContext::first_epoch`](crate::delivery::completion::DeliveryContext::first_epoch).
        /// `None`: it equals `epoch`.
        first_epoch: Option<Epoch>,
        /// The content.
        routed: RoutedMessage,
        /// The entry that has brought it from another site.
        arrival: Option<Box<Arrival>>,
    },
    /// Related deliveries or outputs, and acknowledgements.
    Batch(batch::Batch),
    /// For a socket of the receiver.
    Socket {
        /// The socket.
        socket: SocketId,
        /// The content.
        message: ToSocket,
    },
    /// An entity moves to the receiver.
    Handover {
        /// The epoch of the sender's view.
        epoch: Epoch,
        /// The nodes that keep replicas of the entity, besides the sender.
        holders: Vec<Incarnation>,
        /// The kind of the entity.
        kind: KindId,
        /// A [`MachineBody`](body::MachineBody). Its bytes follow the message.
        #[serde(skip)]
        body: DecodedBody,
    },
    /// The sender has sent all that it has of these slots.
    SlotsMoved {
        /// The epoch of the sender's view.
        epoch: Epoch,
        /// The role whose slots these are.
        role: Role,
        /// The slots.
        slots: Vec<Slot>,
        /// The extent of that statement.
        transfer: Transfer,
        /// Some entities may have died with all their replicas.
        may_lack_state: bool,
    },
    /// A snapshot of an entity. The receiver keeps it as a replica.
    Snapshot {
        /// The epoch of the owner's view.
        epoch: Epoch,
        /// The number of the last change.
        lsn: u64,
        /// The kind of the entity.
        kind: KindId,
        /// A [`MachineBody`](body::MachineBody). Its bytes follow the message.
        #[serde(skip)]
        body: DecodedBody,
    },
    /// Changes of an entity. The receiver has its replica.
    Changes {
        /// The epoch of the owner's view.
        epoch: Epoch,
        /// The number of the last change.
        lsn: u64,
        /// The kind of the entity.
        kind: KindId,
        /// A [`ChangesBody`](body::ChangesBody). Its bytes follow the message.
        #[serde(skip)]
        body: DecodedBody,
    },
    /// The entity has ended, and the sender's replica of it is no longer needed.
    DropReplica {
        /// The kind of the entity.
        kind: KindId,
        /// The address.
        address: BareJid,
    },
    /// The sender does not have the replica that the receiver expects there, or misses a change.
    ReplicaNack {
        /// The kind of the entity.
        kind: KindId,
        /// The address.
        address: BareJid,
        /// The number of the change that the sender could not apply.
        lsn: u64,
        /// The reason.
        why: ReplicaError,
    },
    /// The sender has applied the view of that epoch. All messages that it sent with an older
    /// view have arrived.
    ViewAck {
        /// The epoch.
        epoch: Epoch,
    },
    /// The password of an account was changed, or the account was removed.
    KeysChanged {
        /// The account. Empty: any account, because a full link has refused earlier notices.
        account: String,
    },
    /// The sender waits for these slots. The receiver sends their replicas, and answers with
    /// [`Self::SlotsMoved`]. Its answer omits the slots that are still leaving.
    RequestSlots {
        /// The epoch.
        epoch: Epoch,
        /// The role whose slots these are.
        role: Role,
        /// The slots.
        slots: Vec<Slot>,
        /// The extent of the request.
        transfer: Transfer,
    },
    /// The replica of an entity whose owner is dead. The receiver owns the slot and may lack it.
    Orphan {
        /// The kind of the entity.
        kind: KindId,
        /// A [`MachineBody`](body::MachineBody). Its bytes follow the message.
        #[serde(skip)]
        body: DecodedBody,
    },
    /// The sender cannot decode a message of the receiver.
    Unreadable {
        /// Its number.
        number: u64,
    },
    /// A request for the node itself, not for an account or a room, or a response.
    Request(RequestMessage),
    /// The state of the sender's queue of writes. It is repeated twice a second
    /// unless it is normal.
    WriteQueue(QueueState),
    /// The sender has taken over slots whose replicas may have been incomplete.
    LostState(LostState),
    /// The sender has taken over an entity, and needs the copy that the receiver
    /// keeps for a connection.
    RequestCopy {
        /// The kind of the entity.
        kind: KindId,
        /// Its address.
        address: BareJid,
        /// The connection.
        socket: SocketId,
        /// The previous owner.
        dead_owner: Incarnation,
    },
    /// The answer to [`Self::RequestCopy`].
    SocketCopy {
        /// The kind of the entity.
        kind: KindId,
        /// Its address.
        address: BareJid,
        /// The connection.
        socket: SocketId,
        /// The copy.
        copy: Box<SocketCopy>,
    },
    /// The sender wants to commit without the receiver's replica of an entity. The receiver drops
    /// it, whichever owner has sent it.
    RevokeReplica {
        /// The epoch of the sender's view.
        epoch: Epoch,
        /// The kind of the entity.
        kind: KindId,
        /// Its address.
        address: BareJid,
    },
    /// The answer to the oldest unanswered [`Self::RevokeReplica`].
    ReplicaRevoked,
    /// The receiver answers when it has passed on all earlier messages of the sender.
    Flush {
        /// The epoch of the sender's view.
        epoch: Epoch,
    },
    /// The answer to [`Self::Flush`].
    Flushed,
    /// For tests of upgrades. The next version has one more kind of message.
    #[cfg(feature = "next-version")]
    Steps(#[serde(with = "wire::VariantSince::<{ wire::NEXT }>")] Epoch),
}

/// Why a node cannot keep a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaError {
    /// Changes are missing, or one of them cannot be decoded. A snapshot helps.
    Changes,
    /// It keeps the replica of a later owner.
    Outdated,
    /// It cannot decode the snapshot.
    Unreadable,
}

impl Message for NodeMessage {
    const VERSION: u8 = wire::VERSION;

    fn with_version<R>(version: u8, work: impl FnOnce() -> R) -> R {
        let _in_force = wire::VersionGuard::new(version);
        work()
    }

    /// A backup and a receiver can be different nodes, so no order holds between
    /// changes and effects.
    fn may_overtake_draft(&self) -> bool {
        matches!(self, Self::Changes { .. })
    }

    /// A link takes an essential message even when it is full. Each of these belongs to one view,
    /// slot or replica, which bounds their number.
    fn is_essential(&self) -> bool {
        matches!(
            self,
            Self::ViewAck { .. }
                | Self::Flush { .. }
                | Self::Flushed
                | Self::SlotsMoved { .. }
                | Self::LostState(_)
                | Self::RevokeReplica { .. }
                | Self::ReplicaRevoked
                | Self::DropReplica { .. }
                | Self::ReplicaNack { .. }
        )
    }
}

impl NodeMessage {
    /// Whether the message begins new work that can be refused with an answer. `NodeContext::send`
    /// only offers such a message to a link, which refuses it when it is loaded.
    pub fn is_new_work(&self) -> bool {
        match self {
            // An order has no sender who could be told of a refusal.
            Self::Delivery {
                routed: RoutedMessage::Input(_, _, Input::Order(_) | Input::Outbox(_)),
                ..
            } => false,
            // With a `first_epoch`, an earlier view has routed the delivery, so it is forwarded or
            // repeated work. A fan-out is the result of a step that has already run.
            Self::Delivery {
                first_epoch,
                routed,
                ..
            } => first_epoch.is_none() && !matches!(routed, RoutedMessage::Fanout(..)),
            Self::Input { input, .. } => {
                matches!(input, Input::Login { .. } | Input::Client { .. })
            }
            // The new owner repeats a refused request.
            Self::RequestSlots { .. } => true,
            _ => false,
        }
    }

    /// The epoch of the view by which the sender chose the receiver. None: neither that nor
    /// the order matters.
    pub fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Input { epoch, .. }
            | Self::Delivery { epoch, .. }
            | Self::Snapshot { epoch, .. }
            | Self::Changes { epoch, .. }
            | Self::RequestSlots { epoch, .. }
            | Self::LostState(LostState { epoch, .. })
            | Self::Handover { epoch, .. }
            | Self::Flush { epoch }
            | Self::RevokeReplica { epoch, .. }
            | Self::ViewAck { epoch } => Some(*epoch),
            // The sender's view may show that a node is dead. The receiver must apply that view
            // first, to discard the dead node's messages.
            Self::SlotsMoved { epoch, .. } => Some(*epoch),
            // These need no view, but earlier messages must be handled first.
            Self::Orphan { .. } | Self::DropReplica { .. } => Some(Epoch::ZERO),
            Self::Socket { .. } | Self::KeysChanged { .. } | Self::WriteQueue(_) => None,
            Self::ReplicaNack { .. }
            | Self::Unreadable { .. }
            | Self::ReplicaRevoked
            | Self::Flushed => None,
            Self::Request(_) | Self::RequestCopy { .. } | Self::SocketCopy { .. } => None,
            // Each message of a batch has its own epoch.
            Self::Batch(_) => None,
            #[cfg(feature = "next-version")]
            Self::Steps(_) => None,
        }
    }
}

/// Whether the stanza is one that a local entity sends to many receivers. Only the tracker of that
/// entity waits for its confirmation, which is therefore not urgent. For other stanzas, a
/// connection can wait for the confirmation before it reads more.
///
/// A room's message with only a chat state does not count, because the tracker does not record it.
/// The confirmation of the sender's input waits for it instead.
pub(crate) fn is_broadcast(stanza: &Stanza, options: &Options) -> bool {
    let Some(from) = &stanza.from else {
        return false;
    };

    let is_for_many = match stanza.kind {
        Kind::Presence(_) => true,
        Kind::Message(MessageType::Groupchat) => !stanza.facts.only_chat_state(),
        Kind::Message(MessageType::Headline) => !from.is_full(),
        _ => false,
    };

    is_for_many && options.host(from.domain().as_str()).is_some()
}

/// The message that was not sent, and the reason as a condition of XMPP.
pub fn with_condition<M>(error: SendError<M>) -> (M, Condition) {
    match error {
        SendError::Full(message) => (message, Condition::ResourceConstraint),
        SendError::Unreachable(message) => (message, Condition::RecipientUnavailable),
        SendError::Unknown(message) => (message, Condition::FeatureNotImplemented),
        SendError::TooLarge(message) => (message, Condition::PolicyViolation),
    }
}

/// The sessions and rooms of some slots are lost, except for those that the new owner has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LostState {
    /// The epoch of the view in which the sender owns the slots.
    pub epoch: Epoch,
    /// The slots, each with its role.
    pub slots: Vec<(Role, Slot)>,
    /// The [`muster_cluster::hash64`] of the address of each entity that was not lost.
    pub survivors: Vec<u64>,
}

/// A message with its receivers.
#[derive(Clone, Serialize, Deserialize)]
pub enum RoutedMessage {
    /// For one entity.
    Input(KindId, BareJid, Input),
    /// For many accounts. The `to` of the stanza is ignored.
    Fanout(Stanza, Vec<Jid>),
}

impl RoutedMessage {
    /// Whether the message waits for a full link. Other messages are refused, and their
    /// senders can repeat them.
    pub(crate) fn must_be_delivered(&self) -> bool {
        match self {
            Self::Input(_, _, Input::Stanza(stanza)) => input::must_be_delivered(stanza),
            Self::Input(..) | Self::Fanout(..) => true,
        }
    }

    /// Whether a client usually waits for the confirmation. Otherwise only the tracker of the
    /// sending entity does. The receiver confirms an awaited message at once, and lets other
    /// confirmations wait for the next batch on the link.
    pub(crate) fn is_awaited(&self, options: &Options) -> bool {
        match self {
            Self::Input(_, _, input) => input::routed(input).last().is_none_or(|stanza| {
                stanza.kind == Kind::Message(MessageType::Groupchat)
                    || !is_broadcast(stanza, options)
            }),
            Self::Fanout(stanza, _) => !is_broadcast(stanza, options),
        }
    }

    pub(crate) fn stanza(&self) -> Option<&Stanza> {
        match self {
            Self::Input(_, _, input) => input::routed(input).last(),
            Self::Fanout(stanza, _) => Some(stanza),
        }
    }
}
