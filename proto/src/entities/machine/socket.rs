//! Connections, and the messages that entities send to them.

use std::collections::VecDeque;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::{ClusterTime, SessionId};
use crate::model::ids::SocketId;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::stream::StreamError;

/// A request for a connection to another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    /// The local domain.
    pub from: Box<str>,
    /// The bare address of the sender of the oldest waiting stanza. The attempt
    /// counts for its share.
    pub sender: Box<str>,
    /// The [address](crate::external::partition::address) of the partition of the remote domain.
    pub to: BareJid,
    /// A connection was lost a moment ago, so this one is delayed.
    pub is_reconnect: bool,
}

/// A message of an owner to a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToSocket {
    /// Write this stanza to the client.
    Stanza(Stanza),
    /// The resource is bound.
    Bound {
        /// The number of the session. All later inputs of the client contain it.
        sid: SessionId,
        /// The full JID.
        jid: jid::FullJid,
        /// The result of the requests that the client sent with its login: `<bound/>`
        /// as text (XEP-0386).
        inline: Option<Box<str>>,
    },
    /// The resource could not be bound.
    Refused(StanzaError),
    /// End the stream.
    End(StreamError),
    /// This number of the client's stanzas has been handled, so that the connection can read more.
    Handled(u64),
    /// The stream is managed from now on (XEP-0198).
    Enabled {
        /// The id for resumption, if the stream can be resumed.
        id: Option<String>,
        /// The time limit for resumption, in seconds.
        max: u32,
    },
    /// The stream is not managed.
    NotEnabled(Condition),
    /// The session continues on this connection.
    Resumed(Box<Resumption>),
    /// The session cannot be resumed. Contains the number of handled stanzas if it is still known.
    NotResumed(Option<u32>),
    /// This number of stanzas of the managed client has been handled.
    Ack(u32),
    /// Write this stanza to the managed client. A gap in the numbers shows that a message was lost.
    SmStanza(u32, Stanza),
    /// End the connection. The client can resume its session.
    Interrupt(StreamError),
    /// A stanza of the managed client was lost inside the cluster. Repeat all unhandled stanzas,
    /// starting with this number.
    Repeat(u32),
    /// Another connection holds the requested session. Repeat the request if this
    /// connection still exists.
    HeldBy(SocketId),
    /// Stored messages up to this id were sent. Tell the session when they are written to the
    /// socket. A managed client is asked for an acknowledgement instead.
    ReportWritten(u64),
    /// The account is over its budget: read nothing from the client for this
    /// number of milliseconds.
    SlowDown(u32),
    /// The session has received this number of the client's stanzas, but they wait for the store.
    /// The connection keeps them and reads more.
    Received(u64),
    /// Write this stanza, unless a former owner has sent it. The actor of an entity makes this
    /// message from [`Self::Stanza`].
    KeyedStanza(StanzaKey, Stanza),
    /// The node of the connection adds this output to its [`SocketCopy`], and passes the stanzas on
    /// as [`Self::SmStanza`].
    Unreplicated(Box<UnreplicatedOutput>),
    /// See [`crate::next`].
    #[cfg(feature = "next-version")]
    Steps(#[serde(with = "crate::wire::VariantSince::<{ crate::wire::NEXT }>")] u64),
}

/// The changes of one step for one managed client, which the backup node lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreplicatedOutput {
    /// The number of the last change that the backup node has. A new value shows that it has
    /// all earlier outputs.
    pub replicated: u64,
    /// The number of a delivery that the node must confirm, and whether a client waits for that.
    pub receipt: Option<(u64, bool)>,
    /// The source and the number of the idempotency key for the stanzas.
    pub key: Option<(u64, u32)>,
    /// The stanzas with their numbers, in order.
    pub stanzas: Vec<(u32, Stanza)>,
    /// The new number of handled stanzas of the client.
    pub handled: Option<u32>,
}

/// The state of a managed stream that the node of its connection keeps for the
/// session's next owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketCopy {
    /// Each [`UnreplicatedOutput::key`], oldest first.
    pub keys: Vec<(u64, u32)>,
    /// The unacknowledged stanzas of these outputs, with their numbers and the
    /// times of their arrival.
    pub stanzas: VecDeque<(u32, ClusterTime, Stanza)>,
    /// The client has acknowledged the stanzas up to this number.
    pub acked: Option<u32>,
    /// The highest [`UnreplicatedOutput::handled`].
    pub handled: Option<u32>,
}

/// Identifies a stanza that the next owner can derive again from a repeated input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StanzaKey {
    /// A hash of the input's source and of the stanza's position among the effects.
    pub source: u64,
    /// The number of the input at its source.
    pub number: u32,
    /// All inputs of that source with lower numbers are safe.
    pub watermark: u32,
    /// The number of failovers that the sending entity has had. It distinguishes the owners. See
    /// also [`Self::REPEATED`].
    pub failovers: u32,
}

impl StanzaKey {
    /// Replaces the number of failovers if a request runs again. The first copy can then come from
    /// any owner, also from this one.
    pub const REPEATED: u32 = u32::MAX;
}

/// The state with which a managed stream continues (XEP-0198 §5).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    /// The number of the session.
    pub sid: SessionId,
    /// The full JID.
    pub jid: jid::FullJid,
    /// The number of handled stanzas of the client.
    pub handled: u32,
    /// The client has the server's stanzas up to this number. The others follow.
    pub sent: u32,
    /// The size of those stanzas, in bytes.
    pub bytes: usize,
}
