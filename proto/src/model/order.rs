//! The orders that the server gives to entities, and the data that orders and repairs carry.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use crate::base::time::Timestamp;
use crate::model::ids::{SessionId, SocketId};
use crate::model::roster::Item;
use crate::stanza::{Stanza, StanzaError};

/// An *order*: an input that is no stanza, but a command of the server itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// The account was removed: close every stream and forget it.
    Remove,
    /// Close every stream with `<not-authorized/>`.
    EndStreams,
    /// Close the stream of this resource, if it is bound.
    EndResource(Box<str>),
    /// The server of this remote domain cannot be reached.
    Unreachable(Unreachable),
    /// Clients have lost their access: end their sessions and their push registrations.
    Revoke(Revocation),
    /// This other account was removed: remove it from the roster and from all nodes. An external
    /// domain erases the waiting messages of this account or room instead.
    Forget(BareJid),
    /// This device has invalidated its token to log out (XEP-0484 §3.6): end its
    /// push registrations.
    LogOut(String),
    /// The account moves to another site, or the account or room is reloaded: end all sessions, so
    /// that the clients return.
    Relocate,
    /// The archive of the account or room can exceed a limit: remove its oldest messages.
    CheckArchive,
    /// A message of another partition of this external domain.
    Partition(Box<PartitionMessage>),
    /// The account can have lost sessions: write their last events. See
    /// [`crate::events::sessions`]. An external domain checks its
    /// [stored stanzas](crate::external::stored) instead.
    CheckSessions,
    /// The account was disabled or enabled: read its state, and confirm this change.
    CheckState(StateChange),
    /// An account has returned from a backup: add it to the roster again.
    RestoreContact(Box<RestoredContact>),
    /// See [`crate::next`].
    #[cfg(feature = "next-version")]
    Steps(#[serde(with = "crate::wire::VariantSince::<{ crate::wire::NEXT }>")] u64),
}

/// Why a remote domain cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreachable {
    /// The hosted domain that tried to connect.
    pub from: Box<str>,
    /// The error for the senders of waiting stanzas. `resource-constraint` concerns only the
    /// [sender](crate::machine::Connect::sender) of the attempt.
    pub error: StanzaError,
}

/// The clients of an account that lose their access.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Only this device: see [`tokens::is_device`](crate::sasl::tokens::is_device).
    pub device: Option<String>,
    /// The session with this number continues.
    pub except: Option<SessionId>,
    /// Sessions that began after this time continue. Only a repeated order has a time.
    pub until: Option<Timestamp>,
}

/// The random number of a change that has disabled or enabled an account. Each change has its own
/// record, so the confirmation of an earlier change cannot remove that of a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChange(pub u64);

/// The item of a restored account in one roster. The restored account itself gets an empty item,
/// and then sends its requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredContact {
    /// The restored account.
    pub account: BareJid,
    /// The generation of the receiver: see [`crate::sasl::Credentials::generation`]. A later holder
    /// of its name gets nothing.
    pub receiver_generation: Option<u64>,
    /// The item, as the backup has it.
    pub item: Item,
}

/// A message between two partitions of a domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionMessage {
    /// This partition has the socket of a component's connection with this name.
    Opened(u8, SocketId, Box<str>),
    /// The connection of this socket is lost.
    Closed(SocketId),
    /// This partition knows no connection, and asks for [`Self::Opened`].
    Query(u8),
    /// Write this stanza to this socket.
    Relay(SocketId, Origin, Stanza),
    /// The peer has confirmed the stanzas of the receiving partition up to this one.
    Acked(Origin),
}

/// The place of a stanza in the partition of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The partition.
    pub partition: u8,
    /// The number of the connection there.
    pub sid: SessionId,
    /// The number of the stanza in the queue of that connection.
    pub number: u32,
}

/// Tells whether the session of an account, or a room, is lost.
pub type LostAddresses = std::sync::Arc<dyn Fn(&BareJid) -> bool + Send + Sync>;
