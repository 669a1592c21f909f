//! The state of a managed stream (XEP-0198) that outlives its connection: two counters and the unacknowledged stanzas.

use std::collections::VecDeque;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};

use crate::machine::Timestamp;
use crate::stanza::Stanza;

/// Another client has the message: see [`Queued::share`].
const READ: u64 = u64::MAX;

/// The capacity that the queue keeps for a client with little traffic.
const FEW: usize = 8;

/// An event of a managed client, in the order of its stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SmEvent {
    /// The client requests stream management.
    Enable {
        /// Whether the client wants to resume.
        resume: bool,
        /// The requested time limit for resumption, in seconds.
        max: Option<u32>,
    },
    /// A stanza and its number.
    Stanza(u32, Stanza),
    /// The stream itself has handled the stanza with that number; this is its answer.
    Answered(u32, Option<Stanza>),
    /// The client has handled the server's stanzas up to that number.
    Acked(u32),
    /// The client requests an acknowledgement. The connection has read this number of its stanzas.
    AckRequested(u32),
    /// Whether the client is in use (XEP-0352). Clients without stream management send this too.
    Active(bool),
    /// All stanzas before [`ToSocket::ReportWritten`](crate::machine::ToSocket::ReportWritten) with this id were
    /// written to the connection. Clients without stream management report this too.
    Written(u64),
}

/// The part of a resource that outlives its connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Managed {
    /// The secret part of the id for resumption.
    pub nonce: u64,
    /// The time limit for resumption in seconds; 0: the stream cannot be resumed.
    pub seconds_max: u32,
    /// The number of handled stanzas of the client, modulo 2^32.
    pub heard: u32,
    /// The number of the last stanza for the client.
    pub sent: u32,
    /// The stanzas that the client has not acknowledged, newest last.
    pub queue: VecDeque<Queued>,
    /// Their size in memory.
    pub bytes: usize,
    /// Set while the client has no connection.
    pub detached: Option<Detached>,
}

/// A stanza that the client has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queued {
    /// The stanza. The connection that writes it shares its memory.
    pub stanza: Stanza,
    /// When it was sent.
    pub at: Timestamp,
    /// A number that all copies of one message to several clients of the account share; 0: only one client got the
    /// message.
    pub share: u64,
    /// The id of a stored message, which stays in the store until it is acknowledged; 0: the message was not stored.
    pub kept: u64,
}

/// The result of an acknowledgement.
#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    /// The share numbers of messages that other clients got too.
    pub(super) shares: Vec<u64>,
    /// The highest id of a stored message.
    pub(super) kept: u64,
}

/// A resource without a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detached {
    /// The resource ends at this time.
    pub until: Timestamp,
    /// The number of the last stanza when the connection was lost.
    pub sent: u32,
}

/// An expired resource, so that its client can still learn which stanzas were handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// The session's number.
    pub sid: u64,
    /// See [`Managed::nonce`].
    pub nonce: u64,
    /// The number of handled stanzas of the client.
    pub heard: u32,
    /// The entry is removed at this time.
    pub until: Timestamp,
}

/// The client has acknowledged stanzas that were never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooHigh;

impl Queued {
    /// Whether another client of the account has the message for certain.
    pub fn is_read(&self) -> bool {
        self.share == READ
    }
}

impl Managed {
    /// Whether the resource waits for a new connection after it has lost its own.
    pub fn is_resumable(&self) -> bool {
        self.seconds_max > 0
    }

    /// Whether the resource has a connection.
    pub fn is_attached(&self) -> bool {
        self.detached.is_none()
    }

    /// The number of stanzas since the connection was lost; `None` while the resource has a connection.
    pub(super) fn missed(&self) -> Option<usize> {
        Some(usize::try_from(self.sent.wrapping_sub(self.detached?.sent)).unwrap_or(usize::MAX))
    }

    /// The number of the last acknowledged stanza.
    pub fn acked(&self) -> u32 {
        self.sent.wrapping_sub(u32::try_from(self.queue.len()).unwrap_or(u32::MAX))
    }

    /// The number of queued stanzas that an acknowledgement of `h` covers. Numbers wrap at 2^32, so a number less than
    /// half of that behind is old.
    ///
    /// # Errors The client was sent fewer stanzas.
    pub fn handled(&self, h: u32) -> Result<usize, TooHigh> {
        let more = h.wrapping_sub(self.acked());
        match usize::try_from(more) {
            Ok(more) if more <= self.queue.len() => Ok(more),
            _ if more > u32::MAX / 2 => Ok(0),
            _ => Err(TooHigh),
        }
    }

    /// Numbers a stanza and adds it to the queue.
    pub(super) fn push(&mut self, queued: Queued) {
        self.sent = self.sent.wrapping_add(1);
        self.bytes += queued.stanza.bytes();
        self.queue.push_back(queued);
    }

    /// Removes acknowledged stanzas.
    pub(super) fn trim(&mut self, h: u32) -> Acknowledged {
        let count = self.handled(h).unwrap_or_default();
        let Acknowledged { mut shares, mut kept } = Acknowledged::default();
        for queued in self.queue.drain(..count) {
            // A node of an older version counted fewer bytes.
            self.bytes = self.bytes.saturating_sub(queued.stanza.bytes());
            kept = kept.max(queued.kept);
            shares.extend(Some(queued.share).filter(|share| *share != 0 && *share != READ));
        }
        // A client that acknowledged many stanzas at once will soon have many again, so the queue keeps its capacity.
        if self.queue.is_empty() && count < FEW {
            self.queue.shrink_to(FEW);
        }
        Acknowledged { shares, kept }
    }

    /// Resumes with a client that has handled stanzas up to `h`. If the client has lost a later acknowledgement, the
    /// count continues at `h`, so that both sides agree.
    pub(super) fn resume(&mut self, h: u32) -> Acknowledged {
        let has = self.trim(h);
        self.sent = h.wrapping_add(u32::try_from(self.queue.len()).unwrap_or(u32::MAX));
        self.detached = None;
        has
    }

    /// Another client has the messages with these share numbers, which are in rising order.
    pub(super) fn mark_read(&mut self, shares: &[u64]) {
        for queued in &mut self.queue {
            if shares.binary_search(&queued.share).is_ok() {
                queued.share = READ;
            }
        }
    }

    /// Whether the client may still get the message with this share number.
    pub(super) fn holds(&self, share: u64) -> bool {
        share != 0 && self.queue.iter().any(|queued| queued.share == share)
    }
}

/// The id for resumption. Clients do not interpret it, and it is only valid for this account.
pub fn id(sid: u64, nonce: u64) -> String {
    STANDARD.encode([sid.to_be_bytes(), nonce.to_be_bytes()].concat())
}

/// The number of the session and the nonce in an id.
pub fn read_id(id: &str) -> Option<(u64, u64)> {
    let bytes: [u8; 16] = STANDARD.decode(id).ok()?.try_into().ok()?;
    let both = u128::from_be_bytes(bytes);
    Some((u64::try_from(both >> 64).ok()?, u64::try_from(both & u128::from(u64::MAX)).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanza::MessageType;

    fn managed(sent: u32, queued: usize) -> Managed {
        let mut managed = Managed { sent, ..Managed::default() };
        for _ in 0..queued {
            let stanza = Stanza::message(MessageType::Chat);
            managed.push(Queued { stanza, at: Timestamp(1), share: 0, kept: 0 });
        }
        managed
    }

    #[test]
    fn an_acknowledgement_counts_from_what_is_known() {
        let managed = managed(7, 3);
        assert_eq!((managed.acked(), managed.sent), (7, 10));
        assert_eq!([7, 8, 10].map(|h| managed.handled(h)), [Ok(0), Ok(1), Ok(3)]);
        assert_eq!([0, 6].map(|h| managed.handled(h)), [Ok(0), Ok(0)], "old news");
        assert_eq!([11, 1_000_000].map(|h| managed.handled(h)), [Err(TooHigh), Err(TooHigh)]);
    }

    #[test]
    fn numbers_go_round() {
        let mut managed = managed(u32::MAX - 1, 4);
        assert_eq!((managed.acked(), managed.sent), (u32::MAX - 1, 2));
        assert_eq!([u32::MAX, 0, 2].map(|h| managed.handled(h)), [Ok(1), Ok(2), Ok(4)]);
        assert_eq!(managed.handled(3), Err(TooHigh));
        managed.trim(1);
        assert_eq!((managed.queue.len(), managed.acked()), (1, 1));
        assert_eq!(managed.bytes, managed.queue[0].stanza.bytes());
        managed.trim(2);
        assert_eq!(managed.bytes, 0);
    }

    #[test]
    fn a_client_that_forgot_what_it_had_and_the_server_count_alike_again() {
        let mut managed = managed(0, 5);
        managed.trim(3);
        managed.resume(1);
        assert_eq!((managed.acked(), managed.sent, managed.queue.len()), (1, 3, 2));
    }

    #[test]
    fn an_id_is_read_as_it_was_written_and_nothing_else_is_one() {
        assert_eq!(read_id(&id(5, u64::MAX)), Some((5, u64::MAX)));
        for other in ["", "=", "AAAA", "juliet", &id(1, 2)[1..], &format!("{}AA", id(1, 2))] {
            assert_eq!(read_id(other), None, "{other}");
        }
    }
}
