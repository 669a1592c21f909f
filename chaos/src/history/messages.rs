//! Messages and their arrivals.

use std::time::Duration;

use muster_testbed::client::ClientId;
use serde::Serialize;

use super::{History, SessionId};

/// The index of a message in the history.
pub type MessageId = usize;

/// The number of the room with subscribers. It lies above the numbers of all other rooms.
pub const SUBSCRIBED_ROOM: usize = 1_000_000;

/// The kind of traffic to which a message belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
pub enum Kind {
    /// A message between two online clients.
    Pair,
    /// A message between two online clients of different clusters.
    Federated,
    /// A room.
    Room,
    /// A message to a client that is mostly offline.
    Offline,
}

/// A message.
#[derive(Clone, Debug, Serialize)]
pub struct Message {
    /// The kind of traffic.
    pub kind: Kind,
    /// The sender.
    pub from: ClientId,
    /// The client it is for, or the room.
    pub to: usize,
    /// When its author composed it, with or without a connection.
    pub composed_at: Duration,
    /// The session that first wrote it, and when.
    pub written: Option<(SessionId, Duration)>,
    /// When the server acknowledged it (XEP-0198 §4). Without an acknowledgement the server
    /// may have it or not.
    pub acked_at: Option<Duration>,
    /// When it first arrived anywhere.
    pub arrived_at: Option<Duration>,
    /// When the server refused it, which ends its responsibility.
    pub refused_at: Option<Duration>,
}

/// An arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ReceivedMessage {
    /// The message.
    pub message: MessageId,
    /// The receiving session.
    pub session: SessionId,
    /// The time since the start of the run.
    pub at: Duration,
}

/// A message archive (XEP-0313).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
pub enum Archive {
    /// The archive of a client's account.
    Account(ClientId),
    /// The archive of a room.
    Room(usize),
}

impl Message {
    /// The archive of the receiving account or room.
    #[must_use]
    pub fn receiver_archive(&self) -> Archive {
        if self.kind == Kind::Room {
            Archive::Room(self.to)
        } else {
            Archive::Account(self.to)
        }
    }
}

impl History {
    /// The archives in which a message is expected after a restart of all nodes.
    #[must_use]
    pub fn archives_of(&self, message: &Message) -> Vec<Archive> {
        match message.kind {
            Kind::Pair | Kind::Offline => {
                vec![Archive::Account(message.from), message.receiver_archive()]
            }
            Kind::Room if self.persistent_rooms.contains_key(&message.to) => {
                vec![message.receiver_archive()]
            }
            Kind::Room | Kind::Federated => vec![],
        }
    }

    /// Whether a message was found in the archive of its receiver.
    #[must_use]
    pub fn is_archived_for_receiver(&self, message: MessageId) -> bool {
        let wanted = self.messages[message].receiver_archive();
        self.final_state
            .archives
            .iter()
            .any(|(archive, found)| *archive == wanted && found.contains(&message))
    }

    /// Whether the message was in flight when poison ended a node. Such deaths can lose an owner,
    /// its backup and their idempotency keys.
    #[must_use]
    pub fn may_be_handled_twice(&self, message: &Message) -> bool {
        /// Sockets and replicas keep a message for this time after its acknowledgement.
        const KEPT: Duration = Duration::from_secs(3);
        let Some((_, written)) = message.written else {
            return false;
        };
        let in_flight = written..message.acked_at.map_or(Duration::MAX, |acked| acked + KEPT);
        self.poison_deaths
            .iter()
            .any(|death| in_flight.contains(death))
    }

    /// Whether multiple faults have ended a session of the receiver that may have held the message.
    /// Its client then queries the archive.
    #[must_use]
    pub fn needs_catch_up(&self, message: &Message) -> bool {
        let mut lost = self
            .failed_resumptions
            .iter()
            .map(|refusal| (&self.sessions[refusal.life], refusal.at));
        self.has_multiple_faults
            && lost.any(|(life, at)| life.client == message.to && at > message.composed_at)
            || self.may_be_in_dead_session(message)
    }
}
