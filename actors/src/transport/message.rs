//! The messages between nodes. [`muster_proto::wire`] has the rules for changing them.

use jid::BareJid;
use muster_cluster::{Message, Role};
use muster_proto::machine::{SocketId, ToSocket};
use muster_proto::room::{self, Room};
use muster_proto::session::{self, Order, Session, SessionRequest, SmEvent};
use muster_proto::stanza::Stanza;
use muster_proto::wire;
use muster_proto::write_queue::QueueState;
use serde::{Deserialize, Serialize};

use crate::nodes::ToNode;
use crate::questions::Numbered;
use crate::replication::completion::IdempotencyKey;
use crate::replication::journal::{DeliveryJournal, JournalDelta};
use crate::transport::deliveries::RoutedMessage;

/// A message between nodes.
#[derive(Debug, Serialize, Deserialize)]
pub enum NodeMessage {
    /// For the session of an account.
    Session {
        /// The epoch of the sender's view.
        epoch: u64,
        /// The socket from which the input came, and its number there.
        said: Option<(SocketId, u64)>,
        /// The account.
        address: BareJid,
        /// The input.
        input: SessionMessage,
    },
    /// For accounts and rooms of the receiver. The receiver confirms the message when it is safe.
    Delivery {
        /// The epoch of the sender's view.
        epoch: u64,
        /// Its number among the sender's messages to the receiver.
        number: u64,
        /// Identifies the message if it can be repeated.
        key: Option<IdempotencyKey>,
        /// Whether the message is repeated.
        attempt: Attempt,
        /// The content.
        routed: RoutedMessage,
    },
    /// Messages of the receiver are safe.
    Confirmed {
        /// Their numbers.
        numbers: Vec<u64>,
    },
    /// For a socket of the receiver.
    Socket {
        /// The socket.
        socket: SocketId,
        /// The content.
        message: ToSocket,
    },
    /// A session moves to the receiver.
    AdoptSession(Box<Session>, DeliveryJournal),
    /// A room moves to the receiver.
    AdoptRoom(Box<Room>, DeliveryJournal),
    /// These slots have moved to the receiver completely.
    SlotsMoved {
        /// The epoch of the sender's view.
        epoch: u64,
        /// The role whose slots these are.
        role: Role,
        /// The slots.
        slots: Vec<u16>,
        /// Whether the receiver requested them.
        asked: bool,
    },
    /// A snapshot of a session. The receiver keeps it as a replica.
    CopySession {
        /// The epoch of the owner's view.
        epoch: u64,
        /// The number of the last change.
        lsn: u64,
        /// The session.
        session: Box<Session>,
        /// Its journal.
        journal: DeliveryJournal,
    },
    /// A snapshot of a room. The receiver keeps it as a replica.
    CopyRoom {
        /// The epoch of the owner's view.
        epoch: u64,
        /// The number of the last change.
        lsn: u64,
        /// The room.
        room: Box<Room>,
        /// Its journal.
        journal: DeliveryJournal,
    },
    /// Changes of a session. The receiver has its replica.
    SessionChanged {
        /// The epoch of the owner's view.
        epoch: u64,
        /// The number of the last change.
        lsn: u64,
        /// The account.
        address: BareJid,
        /// The changes, in order.
        changes: Vec<session::Change>,
        /// The change of its journal.
        delta: JournalDelta,
    },
    /// Changes of a room. The receiver has its replica.
    RoomChanged {
        /// The epoch of the owner's view.
        epoch: u64,
        /// The number of the last change.
        lsn: u64,
        /// The room.
        address: BareJid,
        /// The changes, in order.
        changes: Vec<room::Change>,
        /// The change of its journal.
        delta: JournalDelta,
    },
    /// The sender's replica has every change up to this one.
    Backed {
        /// The role that owns the entity.
        role: Role,
        /// The address.
        address: BareJid,
        /// The number of the change.
        lsn: u64,
    },
    /// A replica is no longer needed.
    Forget {
        /// The role that owns the entity.
        role: Role,
        /// The address.
        address: BareJid,
    },
    /// The sender does not have the replica that the receiver expects there, or misses a change.
    Lacking {
        /// The role that owns the entity.
        role: Role,
        /// The address.
        address: BareJid,
        /// The number of the change that the sender could not apply.
        lsn: u64,
        /// The reason.
        why: Lacking,
    },
    /// The sender acts by the view of that epoch. Everything that it sent by an older one came before.
    Acting {
        /// The epoch.
        epoch: u64,
    },
    /// The password of an account was changed, or the account was removed.
    KeysChanged {
        /// The account.
        account: String,
    },
    /// The sender owns these slots by the view of that epoch, and requests what the receiver has of them.
    Awaited {
        /// The epoch.
        epoch: u64,
        /// The role whose slots these are.
        role: Role,
        /// The slots.
        slots: Vec<u16>,
    },
    /// The replica of a session whose owner is dead. The receiver owns the slot and may lack it.
    OrphanSession(Box<Session>, DeliveryJournal),
    /// The replica of a room whose owner is dead. The receiver owns the slot and may lack it.
    OrphanRoom(Box<Room>, DeliveryJournal),
    /// The sender cannot decode a message of the receiver.
    Unreadable {
        /// Its number.
        number: u64,
    },
    /// A notice or a request for the node itself, not for an account or a room.
    ToNode(ToNode),
    /// A question for an operator.
    Question(Numbered),
    /// Its answer.
    Answer(Numbered),
    /// The state of the sender's queue of writes. It is repeated twice a second unless it is normal.
    WriteQueue(#[serde(with = "wire::VariantSince::<5>")] QueueState),
    /// For tests of upgrades. The next version has one more kind of message.
    #[cfg(feature = "next-version")]
    Steps(#[serde(with = "wire::VariantSince::<{ wire::NEXT }>")] u64),
}

/// Whether a message is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attempt {
    /// It is sent for the first time.
    First,
    /// It was sent to a node that died, before everything that the sender sends now.
    Again,
    /// The sender had forwarded it to a node that died. It is older than messages that its origin repeats.
    SentOnAgain,
}

/// Why a node cannot keep a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lacking {
    /// Changes are missing, or one of them cannot be decoded. A snapshot helps.
    Changes,
    /// It keeps the replica of a later owner.
    Outdated,
    /// It cannot decode the snapshot.
    Unreadable,
}

/// An input of a session that comes from another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SessionMessage {
    /// A socket requests a session.
    Enter {
        /// The socket.
        socket: SocketId,
        /// The request.
        ask: SessionRequest,
        /// The connection that the request would replace. The socket knows of it, and its client is still connected.
        instead_of: Option<SocketId>,
    },
    /// A client sent a stanza.
    Client {
        /// The number of the session.
        sid: u64,
        /// The stanza.
        stanza: Stanza,
    },
    /// A connection ended.
    Closed {
        /// The socket.
        socket: SocketId,
        /// Whether the client may resume.
        resumable: bool,
    },
    /// A stanza arrived for the account.
    Stanza(Stanza),
    /// An order of the administrator or of another session.
    Order(Order),
    /// An event of a managed stream.
    SmEvent {
        /// The number of the session.
        sid: u64,
        /// The socket.
        socket: SocketId,
        /// The event.
        word: SmEvent,
    },
    /// The owner of the session has died, and its socket attaches to the new owner.
    Reattach {
        /// The number of the session.
        sid: u64,
        /// The socket.
        socket: SocketId,
        /// The number of the last stanza that it wrote, if its stream is managed.
        wrote: Option<u32>,
    },
}

impl SessionMessage {
    /// Converts an input. None: the input never crosses links.
    pub fn from_input(input: session::Input) -> Option<Self> {
        Some(match input {
            session::Input::Enter { socket, ask, instead_of } => Self::Enter { socket, ask, instead_of },
            session::Input::Client { sid, stanza } => Self::Client { sid, stanza },
            session::Input::Closed { socket, resumable } => Self::Closed { socket, resumable },
            session::Input::SmEvent { sid, socket, word } => Self::SmEvent { sid, socket, word },
            session::Input::Stanza(stanza) => Self::Stanza(stanza),
            session::Input::Order(order) => Self::Order(order),
            session::Input::Reattach { sid, socket, wrote } => Self::Reattach { sid, socket, wrote },
            session::Input::NodeLost(_) | session::Input::AddressesLost(_) => return None,
        })
    }

    /// Converts back into an input.
    pub fn into_input(self) -> session::Input {
        match self {
            Self::Enter { socket, ask, instead_of } => session::Input::Enter { socket, ask, instead_of },
            Self::Client { sid, stanza } => session::Input::Client { sid, stanza },
            Self::Closed { socket, resumable } => session::Input::Closed { socket, resumable },
            Self::SmEvent { sid, socket, word } => session::Input::SmEvent { sid, socket, word },
            Self::Reattach { sid, socket, wrote } => session::Input::Reattach { sid, socket, wrote },
            Self::Stanza(stanza) => session::Input::Stanza(stanza),
            Self::Order(order) => session::Input::Order(order),
        }
    }
}

impl Message for NodeMessage {
    const VERSION: u8 = wire::VERSION;

    fn with_version<R>(version: u8, work: impl FnOnce() -> R) -> R {
        let _in_force = wire::InForce::new(version);
        work()
    }
}

impl NodeMessage {
    /// Whether the message is part of a handover.
    pub fn is_given(&self) -> bool {
        matches!(
            self,
            Self::AdoptSession(..)
                | Self::AdoptRoom(..)
                | Self::OrphanSession(..)
                | Self::OrphanRoom(..)
                | Self::SlotsMoved { .. }
        )
    }

    /// Whether the message begins new work that can be refused with an answer.
    pub fn begins(&self) -> bool {
        match self {
            // An order has no sender who could be told of a refusal.
            Self::Delivery { routed: RoutedMessage::Session(_, SessionMessage::Order(_)), .. } => false,
            Self::Delivery { attempt, routed, .. } => {
                *attempt == Attempt::First && !matches!(routed, RoutedMessage::Fanout(..))
            }
            Self::Session { input, .. } => {
                matches!(input, SessionMessage::Enter { .. } | SessionMessage::Client { .. })
            }
            _ => false,
        }
    }

    /// The epoch of the view by which the sender chose the receiver. None: neither that nor the order matters.
    pub fn epoch(&self) -> Option<u64> {
        match self {
            Self::Session { epoch, .. }
            | Self::Delivery { epoch, .. }
            | Self::CopySession { epoch, .. }
            | Self::CopyRoom { epoch, .. }
            | Self::SessionChanged { epoch, .. }
            | Self::RoomChanged { epoch, .. }
            | Self::Awaited { epoch, .. }
            | Self::Acting { epoch } => Some(*epoch),
            // The sender may know by its view that a node is dead. Other nodes discard messages of the dead node by the
            // same view.
            Self::SlotsMoved { epoch, .. } => Some(*epoch),
            // These need no view, but earlier messages must be handled first.
            Self::AdoptSession(..) | Self::AdoptRoom(..) => Some(0),
            Self::OrphanSession(..) | Self::OrphanRoom(..) => Some(0),
            Self::Forget { .. } => Some(0),
            Self::Socket { .. } | Self::Confirmed { .. } | Self::KeysChanged { .. } | Self::WriteQueue(_) => {
                None
            }
            Self::Backed { .. } | Self::Lacking { .. } | Self::Unreadable { .. } | Self::ToNode(_) => None,
            Self::Question(_) | Self::Answer(_) => None,
            #[cfg(feature = "next-version")]
            Self::Steps(_) => None,
        }
    }
}
