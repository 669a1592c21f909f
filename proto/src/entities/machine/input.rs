//! The inputs that the cluster brings to entities. Each kind of entity handles
//! those that concern it.

use serde::{Deserialize, Serialize};

use super::sm_event::SmEvent;
use super::{Incarnation, SessionId, SocketId, Timestamp};
use crate::model::order::{LostAddresses, Order};
use crate::model::site::link::Cursor;
use crate::model::site::{Partition, SiteId};
use crate::stanza::Stanza;

/// An input of an entity. A new variant goes before those that never cross links, because serde
/// numbers these differently.
#[derive(Clone, Serialize, Deserialize)]
pub enum Input {
    /// A socket has logged in and wants a session.
    Login {
        /// The connection.
        socket: SocketId,
        /// The session.
        request: SessionRequest,
        /// Another connection holds the requested session. The requesting connection was informed
        /// and has confirmed that it still exists
        /// ([`ToSocket::HeldBy`](crate::machine::ToSocket::HeldBy)).
        instead_of: Option<SocketId>,
    },
    /// A client of this account sent a stanza. `from` is not set yet.
    Client {
        /// The session.
        sid: SessionId,
        /// The stanza.
        stanza: Stanza,
    },
    /// An event of stream management (XEP-0198) or client state.
    SmEvent {
        /// The session.
        sid: SessionId,
        /// The connection.
        socket: SocketId,
        /// The event.
        event: SmEvent,
    },
    /// The owner of this account has died, but the connection has not. It continues
    /// with the new owner.
    Reattach {
        /// The session.
        sid: SessionId,
        /// The connection.
        socket: SocketId,
        /// The number of the last stanza that the connection has written, if its stream is managed.
        last_written: Option<u32>,
    },
    /// A connection is closed.
    Closed {
        /// The connection.
        socket: SocketId,
        /// Whether the client may resume its session. For a server or a component: no planned close
        /// has settled its stream.
        resumable: bool,
    },
    /// A stanza has arrived for this entity.
    Stanza(Stanza),
    /// An order of an administrator, or of another account's session.
    Order(Order),
    /// An input for the outbox of a log to another site.
    Outbox(Box<crate::model::site::outbox_input::Input>),
    /// The stanzas of one answer, from one account or room to one client of this account. The
    /// client gets all of them or none.
    Bundle(Vec<Stanza>),
    /// All connections of this node are lost.
    #[serde(skip)]
    NodeLost(Incarnation),
    /// The sessions of these accounts, and these rooms, were lost with their nodes.
    #[serde(skip)]
    AddressesLost(LostAddresses),
    /// The domain has become inactive.
    #[serde(skip)]
    Shutdown,
    /// The node has read a change of the shared groups or the rules that can concern this entity.
    /// An account also gets this when a node of an older version has joined.
    #[serde(skip)]
    GroupsChanged,
    /// A step of the repair after a cut from another site.
    #[serde(skip)]
    Repair(crate::model::site::repair::Repair),
    /// This entity has accepted the stanza before a stop, and has lost the queue
    /// in which it waited.
    #[serde(skip)]
    Undelivered(Stanza),
}

/// The request of an authenticated connection for a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SessionRequest {
    /// A request for a new resource.
    Bind {
        /// The resource that the client asked for; the server chooses if `None`.
        resource: Option<String>,
        /// The client has logged in by SASL ANONYMOUS: the account ends with the session.
        anonymous: bool,
        /// Further requests of the client: its `<bind/>` as text (XEP-0386).
        inline: Option<Box<str>>,
    },
    /// A request to resume a session (XEP-0198 §5).
    Resume {
        /// The id from [`ToSocket::Enabled`](crate::machine::ToSocket::Enabled).
        id: String,
        /// The client has handled our stanzas up to this number.
        h: u32,
    },
    /// A request of another server's connection, to its
    /// [`RemoteDomain`](crate::remote_domain::RemoteDomain).
    Server(Direction),
    /// A request of a component's connection, to its [`Component`](crate::component::Component).
    Component,
}

/// The side that sends stanzas on a connection between two servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// Only the other server sends.
    Inbound,
    /// Only this local domain sends.
    Outbound(Box<str>),
    /// This local domain and the other server both send (XEP-0288).
    Bidirectional(Box<str>),
}

impl Direction {
    /// The local domain that sends.
    pub(crate) fn sender(&self) -> Option<&str> {
        match self {
            Self::Inbound => None,
            Self::Outbound(local) | Self::Bidirectional(local) => Some(local),
        }
    }
}

/// The entry that has brought an input from another site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    /// The sending site.
    pub site: SiteId,
    /// The partition.
    pub partition: Partition,
    /// The id of the entry.
    pub cursor: Cursor,
    /// When the entry was written, by the clock of this site.
    pub written_at: Timestamp,
    /// The entry has waited, so many more can follow faster than their senders wrote them.
    pub is_backlog: bool,
    /// This site has handled the entry before its recovery: see [`crate::site::replay`].
    pub is_replay: bool,
    /// The [sender](crate::site::receipts::sender) of an entry that has overtaken an earlier one at
    /// its receiver. Each owner finds that out itself.
    #[serde(skip)]
    pub overtaker: Option<u64>,
}
