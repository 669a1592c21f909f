//! The state that a client needs to resume its session on another connection (XEP-0198).

use std::collections::{BTreeMap, BTreeSet};

use muster_kit::protocol::Unacked;
use tokio::time::Instant;

/// The type of a receiver.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// To an account.
    Chat,
    /// To a room.
    Room,
}

/// A message, as the oracle identifies it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Message {
    /// The type of the receiver.
    pub kind: Kind,
    /// The sender.
    pub from: usize,
    /// The receiving account or room.
    pub to: usize,
    /// The number of the message among those from this sender to this receiver.
    pub number: u32,
}

impl Message {
    /// The stanza id, which contains the sender's session.
    pub fn id(&self, session: u32) -> String {
        let kind = if self.kind == Kind::Chat { 'c' } else { 'r' };
        format!("{kind}-{}-{}-{}-{session}", self.from, self.to, self.number)
    }

    /// Parses a stanza id.
    pub fn read(id: &str) -> Option<(Self, u32)> {
        let mut parts = id.split('-');
        let kind = match parts.next()? {
            "c" => Kind::Chat,
            "r" => Kind::Room,
            _ => return None,
        };
        let mut number = || parts.next()?.parse::<u32>().ok();
        let from = number()?;
        let to = number()?;
        let count = number()?;
        let session = number()?;
        let at = |number: u32| usize::try_from(number).unwrap_or_default();
        Some((
            Self {
                kind,
                from: at(from),
                to: at(to),
                number: count,
            },
            session,
        ))
    }
}

/// An unacknowledged stanza.
#[derive(Clone, Debug)]
pub struct UnackedStanza {
    /// The stanza as text.
    pub xml: String,
    /// The message, if the oracle follows it.
    pub message: Option<Message>,
}

/// A session of a client.
#[derive(Debug, Default)]
pub struct Session {
    /// The number of the session among those of this client.
    pub number: u32,
    /// The id for resumption.
    pub id: String,
    /// The number of received stanzas.
    pub received: u32,
    /// The unacknowledged stanzas.
    pub unacked: Unacked<UnackedStanza>,
    /// The occupants of each room, as this client was told.
    pub rooms: BTreeMap<usize, BTreeSet<String>>,
    /// Notifications that the client is not in a room any more. They may concern its former
    /// session, if a request to enter is answered in this one.
    pub put_out: BTreeMap<usize, String>,
    /// When the client requested to enter a room.
    pub asked: BTreeMap<usize, Instant>,
}

impl Session {
    /// Messages that the server may not have.
    pub fn unacknowledged(mut self) -> impl Iterator<Item = Message> {
        self.unacked
            .take()
            .into_iter()
            .filter_map(|sent| sent.message)
    }

    /// Whether the client is in a room.
    pub fn is_in(&self, room: usize, nick: &str) -> bool {
        self.rooms
            .get(&room)
            .is_some_and(|occupants| occupants.contains(nick))
    }
}
