//! The programs that get [events](crate::events), and the lengths of their queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};

use crate::store::QueueState;

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// A message has arrived at an account.
    Message,
    /// An account has sent a message.
    MessageSent,
    /// A message was sent to a room.
    RoomMessage,
    /// An occupant has sent a private message through a room.
    RoomPrivateMessage,
    /// A client has entered a room.
    Joined,
    /// A client has left a room.
    Left,
    /// The affiliation of a user with a room has changed.
    Affiliation,
    /// An account was created, removed, disabled or enabled, or has a new password.
    Account,
    /// An account was added to a shared group, or removed from it.
    GroupMember,
    /// A client has logged in.
    Connected,
    /// The session of a client has ended.
    Disconnected,
    /// A client has become available.
    Available,
    /// A client has become unavailable.
    Unavailable,
    /// The availability, the show or the status of a client or of a published presence has changed.
    Presence,
    /// The subscriptions between an account and a contact have changed.
    Subscription,
    /// An important stanza has arrived for a user or a client that is offline, inactive or
    /// does not confirm it.
    PushNeeded,
    /// A rule or its filter has stopped a stanza. Each journal gets these events.
    Refused,
    /// A user should get a password link. The link is a secret, so this event enters no queue, and
    /// only webhooks get it.
    PasswordLink,
    /// A presence or an IQ has a text for another user: see [`texts`](crate::events::texts).
    Text,
}

/// The events that one receiver gets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receiver {
    /// The name of the receiver in the queues.
    pub name: String,
    /// The events that it gets.
    pub kinds: Vec<EventKind>,
    /// The accounts, rooms and domains whose events it gets; `*` means all.
    pub addresses: Vec<String>,
    /// For a journal, the number of waiting records that its senders share. `None`: the
    /// receiver is no journal.
    pub journal_max: Option<u64>,
    /// Whether its events of the kind [`EventKind::PushNeeded`] have the stanza.
    pub has_push_content: bool,
}

/// The backlog of each receiver, as this node has last read it.
pub type Backlogs = Arc<ArcSwap<BTreeMap<String, Backlog>>>;

/// The waiting records of one receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Their number.
    pub waiting: u64,
    /// The full shares, by the first name of their path, and the others with spaces between them.
    pub full: BTreeMap<String, BTreeMap<String, QueueState>>,
}
