//! The queue of a managed stream (XEP-0198): two counters and the unacknowledged stanzas. It
//! outlives its connection. Clients, other servers and components all use it.

use std::collections::VecDeque;
use std::time::Duration;

use jid::FullJid;
use serde::{Deserialize, Serialize};

use crate::entities::machine::{
    ClusterTime, Env, Machine, Resumption, SessionId, SocketId, Step, ToSocket,
};
use crate::model::options::Limits;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::xml::stream::{StreamCondition, StreamError};

// queue: Stanzas that a client has not acknowledged | `limits.resume_queue_max`; {ATTACHED_FACTOR} times as many while connected | FIFO | once after each resumption | The session ends, as after `limits.resume_seconds_max`.

/// The value of [`UnackedStanza::copy_group`] after another client has acknowledged the message.
pub(crate) const DELIVERED_ELSEWHERE: u64 = u64::MAX;

/// The capacity that the queue keeps for a client with little traffic.
const CAPACITY_MIN: usize = 8;

/// A connected peer can have this many times more unacknowledged stanzas than a disconnected
/// one. It is asked for acknowledgements, but thousands of contacts or occupants can send
/// their presence at once.
pub(crate) const ATTACHED_FACTOR: usize = 32;
/// The same factor for bytes, if the peer acknowledges stanzas from time to time: the answer to one
/// request can be large.
pub(crate) const ATTACHED_BYTES_FACTOR: usize = 2;
/// From this number of queues on, an entity shares the limit for unacknowledged bytes among them.
/// So its snapshot stays small enough to be sent to another node.
const QUEUES_WITH_OWN_LIMIT: usize = 4;
/// The maximum time between acknowledgements of a peer with many unacknowledged bytes.
const PROGRESS_TIME: Duration = Duration::from_secs(30);

/// The state of a managed stream. "Client" stands for any peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmQueue {
    /// The secret part of the id for resumption.
    pub nonce: u64,
    /// The time limit for resumption in seconds; 0: the stream cannot be resumed.
    pub resume_seconds_max: u32,
    /// The number of handled stanzas of the client, modulo 2^32.
    pub inbound_handled: u32,
    /// The number of the last stanza for the client.
    pub sent: u32,
    /// The stanzas that the client has not acknowledged, newest last.
    pub queue: VecDeque<UnackedStanza>,
    /// Their size in memory.
    pub bytes: usize,
    /// Set while the client has no connection.
    pub detached: Option<Detached>,
    /// Received stanzas that do not count as handled yet. They are not replicated.
    #[serde(skip)]
    pub pending: PendingInbound,
}

/// Received stanzas of a managed stream. They count as handled when all their effects
/// survive a failover.
#[derive(Clone, Copy, Debug, Default)]
pub struct PendingInbound {
    /// The number of the last stanza, if there are any.
    last: Option<u32>,
    /// Later stanzas are missing, and the connection was asked to repeat them.
    is_repeat_requested: bool,
}

impl PartialEq for PendingInbound {
    /// All values are equal, because a replica has none.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for PendingInbound {}

/// A stanza that the client has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnackedStanza {
    /// The stanza. The connection that writes it shares its memory.
    pub stanza: Stanza,
    /// When it was sent.
    pub at: ClusterTime,
    /// A number that all copies of one message to several clients of the account share; 0: only one
    /// client got the message.
    pub copy_group: u64,
    /// The id of a stored message, which stays in the store until it is acknowledged; 0: the
    /// message was not stored.
    pub offline_id: u64,
}

/// The result of an acknowledgement.
#[derive(Debug, Default)]
pub(crate) struct AckResult {
    /// The share numbers of messages that other clients got too.
    pub(crate) copy_groups: Vec<u64>,
    /// The highest id of a stored message.
    pub(crate) offline_id: u64,
}

/// A queue without a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detached {
    /// The resource ends at this time.
    pub until: ClusterTime,
    /// The number of the last stanza when the connection was lost.
    pub sent: u32,
}

/// The client has acknowledged stanzas that were never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckTooHigh;

impl UnackedStanza {
    /// Whether another client of the account has the message for certain.
    pub fn is_delivered_elsewhere(&self) -> bool {
        self.copy_group == DELIVERED_ELSEWHERE
    }

    /// Whether this is a message for the account that no client has, and that is not in the
    /// offline store.
    pub(crate) fn is_undelivered(&self) -> bool {
        matches!(self.stanza.kind, Kind::Message(_))
            && self.offline_id == 0
            && !self.ends_with_session()
            && !self.is_delivered_elsewhere()
    }

    /// Whether the end of the session only drops the stanza. Other stanzas are delivered again or
    /// answered with an error.
    pub(crate) fn ends_with_session(&self) -> bool {
        self.offline_id == 0 && ends_with_session(&self.stanza)
    }
}

/// Whether no other client needs a stanza that its receiver never acknowledges.
///
/// This decides what may be lost. The socket's `is_transient` decides which acknowledgements are
/// not urgent. So it excludes room messages, headlines with a body, and results.
pub(crate) fn ends_with_session(stanza: &Stanza) -> bool {
    let is_dropped = match stanza.kind {
        Kind::Presence(_) | Kind::Message(MessageType::Groupchat | MessageType::Headline) => true,
        Kind::Message(_) => {
            stanza.facts.contains(Facts::RESULT)
                || stanza.facts.only_chat_state()
                || stanza.facts.contains(Facts::PUBSUB_EVENT | Facts::NO_STORE)
        }
        Kind::Iq(_) => !stanza.is_request(),
    };
    is_dropped && !stanza.facts.contains(Facts::CARBON)
}

impl SmQueue {
    /// Whether the resource waits for a new connection after it has lost its own.
    pub fn is_resumable(&self) -> bool {
        self.resume_seconds_max > 0
    }

    /// Whether the resource has a connection.
    pub fn is_attached(&self) -> bool {
        self.detached.is_none()
    }

    /// The number of stanzas since the connection was lost; `None` while the
    /// resource has a connection.
    pub(crate) fn missed(&self) -> Option<usize> {
        Some(usize::try_from(self.sent.wrapping_sub(self.detached?.sent)).unwrap_or(usize::MAX))
    }

    /// The number of the last acknowledged stanza.
    pub fn acked(&self) -> u32 {
        self.sent
            .wrapping_sub(u32::try_from(self.queue.len()).unwrap_or(u32::MAX))
    }

    /// The number of queued stanzas that an acknowledgement of `h` covers. Numbers wrap at 2^32, so
    /// a number less than half of that behind is old.
    ///
    /// # Errors
    /// The client was sent fewer stanzas.
    pub fn newly_acked(&self, h: u32) -> Result<usize, AckTooHigh> {
        let more = h.wrapping_sub(self.acked());
        match usize::try_from(more) {
            Ok(more) if more <= self.queue.len() => Ok(more),
            _ if more > u32::MAX / 2 => Ok(0),
            _ => Err(AckTooHigh),
        }
    }

    /// Whether a failover may lose a client's acknowledgement of the oldest `count` stanzas. The
    /// connection or the resumption repeats it. If the client never returns, no other client must
    /// get these stanzas.
    pub(crate) fn may_lose_ack(&self, count: usize) -> bool {
        self.queue
            .iter()
            .take(count)
            .all(UnackedStanza::ends_with_session)
    }

    /// Records that the stanzas of the client up to `number` are handled.
    pub(crate) fn set_inbound_handled(&mut self, number: u32) {
        debug_assert!(
            !is_ahead(self.inbound_handled, number),
            "no acknowledgement is undone"
        );

        self.inbound_handled = number;
        self.pending.last.take_if(|last| *last == number);
    }

    /// A copy without the unacknowledged stanzas. The stanzas that are pushed to it get their
    /// numbers.
    pub(crate) fn emptied(&self) -> Self {
        Self {
            sent: self.acked(),
            queue: VecDeque::new(),
            bytes: 0,
            ..*self
        }
    }

    /// Numbers a stanza and adds it to the queue.
    pub(crate) fn push(&mut self, queued: UnackedStanza) {
        self.sent = self.sent.wrapping_add(1);
        self.bytes += queued.stanza.bytes();
        self.queue.push_back(queued);
    }

    /// Removes acknowledged stanzas. A replica never gets some of them, and then only
    /// advances its count.
    pub(crate) fn trim(&mut self, h: u32) -> AckResult {
        let count = self.newly_acked(h).unwrap_or_else(|AckTooHigh| {
            self.sent = h;
            self.queue.len()
        });

        let mut copy_groups = Vec::new();
        let mut offline_id = 0;
        for queued in self.queue.drain(..count) {
            self.bytes = self.bytes.saturating_sub(queued.stanza.bytes());
            offline_id = offline_id.max(queued.offline_id);
            if queued.copy_group != 0 && !queued.is_delivered_elsewhere() {
                copy_groups.push(queued.copy_group);
            }
        }

        // A client that acknowledged many stanzas at once will soon have many again, so the queue
        // keeps its capacity.
        if self.queue.is_empty() && count <= CAPACITY_MIN {
            self.queue.shrink_to(CAPACITY_MIN);
        }

        AckResult {
            copy_groups,
            offline_id,
        }
    }

    /// Resumes with a client that has handled stanzas up to `h`.
    pub(crate) fn resume(&mut self, h: u32) -> AckResult {
        debug_assert!(
            !is_ahead(self.acked(), h),
            "a resumption undoes no acknowledgement"
        );

        let acked = self.trim(h);
        self.detached = None;
        self.pending.is_repeat_requested = false;

        acked
    }

    /// Records that another client has the messages with these share numbers, which are
    /// in ascending order.
    pub(crate) fn mark_delivered_elsewhere(&mut self, shares: &[u64]) {
        debug_assert!(shares.is_sorted(), "a binary search needs the order");

        for queued in &mut self.queue {
            if shares.binary_search(&queued.copy_group).is_ok() {
                queued.copy_group = DELIVERED_ELSEWHERE;
            }
        }
    }

    /// Whether the client may still get the message with this share number.
    pub(crate) fn holds(&self, share: u64) -> bool {
        share != 0 && self.queue.iter().any(|queued| queued.copy_group == share)
    }
}

/// Stanzas from the peer.
impl SmQueue {
    /// The number of the last stanza that was received in order. It is
    /// [`Self::inbound_handled`] or higher.
    pub(crate) fn received(&self) -> u32 {
        self.pending
            .last
            .filter(|last| !is_ahead(self.inbound_handled, *last))
            .unwrap_or(self.inbound_handled)
    }

    /// Whether stanzas were received that do not count as handled yet.
    pub(crate) fn has_pending_inbound(&self) -> bool {
        self.received() != self.inbound_handled
    }

    /// Whether stanzas are missing before an event. `earlier` is the number of the stanza before
    /// it, if the event tells it.
    pub fn has_gap(&self, earlier: Option<u32>) -> bool {
        earlier.map_or(self.pending.is_repeat_requested, |earlier| {
            is_ahead(earlier, self.received())
        })
    }

    /// Whether this is the next stanza. A repeated stanza is not handled again. After a gap no
    /// stanza is handled, and the connection must repeat the missing ones.
    pub(crate) fn accept<M: Machine>(
        &mut self,
        number: u32,
        socket: SocketId,
        step: &mut Step<'_, M>,
    ) -> bool {
        let next = self.received().wrapping_add(1);
        if number == next {
            // The stanza is noted before it is handled: if it causes a panic, it is not repeated.
            self.pending = PendingInbound {
                last: Some(number),
                is_repeat_requested: false,
            };
        } else if is_ahead(number, next) && !self.pending.is_repeat_requested {
            self.request_repeat(socket, step);
        }

        number == next
    }

    /// Answers a request for an acknowledgement. The connection has read `number` stanzas.
    pub(crate) fn acknowledge<M: Machine>(
        &mut self,
        number: u32,
        socket: SocketId,
        step: &mut Step<'_, M>,
    ) {
        step.socket(socket, ToSocket::Ack(self.inbound_handled));
        if is_ahead(number, self.received()) {
            // The former request for a repetition may have been lost.
            self.request_repeat(socket, step);
        }
    }

    fn request_repeat<M: Machine>(&mut self, socket: SocketId, step: &mut Step<'_, M>) {
        step.socket(socket, ToSocket::Repeat(self.received().wrapping_add(1)));
        self.pending.is_repeat_requested = true;
    }

    /// Whether the count of handled stanzas can advance to `number`. Stanzas of an abandoned
    /// connection are not counted.
    pub(crate) fn can_count(&self, number: u32) -> bool {
        is_ahead(number, self.inbound_handled) && !is_ahead(number, self.received())
    }
}

/// Stanzas to the peer.
impl SmQueue {
    /// Sends the next stanza to the connection, if there is one. The caller then
    /// commits it to the queue.
    pub(crate) fn send<M: Machine>(
        &self,
        stanza: &Stanza,
        socket: SocketId,
        step: &mut Step<'_, M>,
    ) {
        if self.is_attached() {
            step.socket(
                socket,
                ToSocket::SmStanza(self.sent.wrapping_add(1), stanza.clone()),
            );
        }
    }

    /// Tells a new connection that it continues the stream, and sends it all
    /// queued stanzas in order.
    pub(crate) fn replay<M: Machine>(
        &self,
        sid: SessionId,
        jid: FullJid,
        socket: SocketId,
        stanza: impl Fn(&UnackedStanza) -> Stanza,
        step: &mut Step<'_, M>,
    ) {
        let resumption = Resumption {
            sid,
            jid,
            handled: self.inbound_handled,
            sent: self.acked(),
            bytes: self.bytes,
        };

        step.socket(socket, ToSocket::Resumed(Box::new(resumption)));
        self.resend(self.acked(), socket, stanza, step);
    }

    /// After a failover, sends the stanzas that the connection has not written. Returns
    /// whether it can continue.
    pub(crate) fn reattach<M: Machine>(
        &self,
        wrote: Option<u32>,
        socket: SocketId,
        step: &mut Step<'_, M>,
    ) -> bool {
        // Without a number, the answer to the request for management is still on its way.
        let continues =
            self.is_attached() && wrote.is_none_or(|wrote| self.newly_acked(wrote).is_ok());

        if let Some(wrote) = wrote.filter(|_| continues) {
            self.resend(wrote, socket, |queued| queued.stanza.clone(), step);
        }

        continues
    }

    /// Sends the queued stanzas with numbers after `wrote`.
    fn resend<M: Machine>(
        &self,
        wrote: u32,
        socket: SocketId,
        stanza: impl Fn(&UnackedStanza) -> Stanza,
        step: &mut Step<'_, M>,
    ) {
        let mut number = self.acked();
        for queued in &self.queue {
            number = number.wrapping_add(1);
            if is_ahead(number, wrote) {
                step.socket(socket, ToSocket::SmStanza(number, stanza(queued)));
            }
        }
    }

    /// Whether the queue exceeds its limits. A disconnected peer is allowed `extra_count` more
    /// stanzas, and a disconnected or stalled peer `extra_bytes` more bytes. See [`bytes_max`].
    pub(crate) fn overflows(
        &self,
        bytes_max: usize,
        extra_count: usize,
        extra_bytes: usize,
        env: &Env<'_>,
    ) -> bool {
        let count_max = env.options.limits.resume_queue_max;
        let is_long = match self.missed() {
            Some(missed) => missed.saturating_sub(extra_count) > count_max,
            None => self.queue.len() > count_max.saturating_mul(ATTACHED_FACTOR),
        };

        let oldest = self.queue.front().map_or(env.now, |queued| queued.at);
        let is_moving = self.is_attached() && env.now.since(oldest) < PROGRESS_TIME;
        let bytes_max = if is_moving {
            bytes_max.saturating_mul(ATTACHED_BYTES_FACTOR)
        } else {
            bytes_max.saturating_add(extra_bytes)
        };

        is_long || self.bytes > bytes_max
    }
}

/// The bytes that each queue may hold without a connection, in an entity with
/// this number of queues.
pub(crate) fn bytes_max(queues: usize, limits: &Limits) -> usize {
    if queues > QUEUES_WITH_OWN_LIMIT {
        limits
            .resume_queue_bytes_max
            .saturating_mul(QUEUES_WITH_OWN_LIMIT)
            / queues
    } else {
        limits.resume_queue_bytes_max
    }
}

/// Ends a connection that cannot continue after a failover.
pub(crate) fn interruption() -> ToSocket {
    let why = "the node that held this session is gone; please reconnect";
    ToSocket::Interrupt(StreamError::with_text(StreamCondition::SystemShutdown, why))
}

/// Ends a connection whose queue exceeds its limits.
pub(crate) fn overflow() -> ToSocket {
    ToSocket::End(StreamError::with_text(
        StreamCondition::PolicyViolation,
        "too many unacknowledged stanzas",
    ))
}

/// Whether a number is higher than another; numbers wrap at 2^32.
pub fn is_ahead(number: u32, of: u32) -> bool {
    number != of && number.wrapping_sub(of) <= u32::MAX / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanza::{IqType, PresenceType};

    fn managed(sent: u32, queued: usize) -> SmQueue {
        let mut managed = SmQueue {
            sent,
            ..SmQueue::default()
        };
        for _ in 0..queued {
            let stanza = Stanza::message(MessageType::Chat);
            managed.push(UnackedStanza {
                stanza,
                at: ClusterTime(1),
                copy_group: 0,
                offline_id: 0,
            });
        }
        managed
    }

    #[test]
    fn an_acknowledgement_counts_from_what_is_known() {
        let managed = managed(7, 3);
        assert_eq!((managed.acked(), managed.sent), (7, 10));
        assert_eq!(
            [7, 8, 10].map(|h| managed.newly_acked(h)),
            [Ok(0), Ok(1), Ok(3)]
        );
        assert_eq!(
            [0, 6].map(|h| managed.newly_acked(h)),
            [Ok(0), Ok(0)],
            "old news"
        );
        assert_eq!(
            [11, 1_000_000].map(|h| managed.newly_acked(h)),
            [Err(AckTooHigh), Err(AckTooHigh)]
        );
    }

    #[test]
    fn only_acknowledgements_of_stanzas_that_end_with_the_session_are_deferrable() {
        let is_deferrable = |kinds: &[Kind], offline_id: u64, count: usize| {
            let mut managed = SmQueue::default();
            for stanza in kinds.iter().copied().map(Stanza::new) {
                managed.push(UnackedStanza {
                    stanza,
                    at: ClusterTime(1),
                    copy_group: 0,
                    offline_id,
                });
            }
            managed.may_lose_ack(count)
        };
        let presence = Kind::Presence(PresenceType::Available);
        let room = Kind::Message(MessageType::Groupchat);
        for kept in [
            Kind::Message(MessageType::Chat),
            Kind::Message(MessageType::Error),
            Kind::Iq(IqType::Get),
        ] {
            let kinds = [presence, room, Kind::Iq(IqType::Result), kept];
            assert!(is_deferrable(&kinds, 0, 3) && !is_deferrable(&kinds, 0, 4));
        }
        assert!(!is_deferrable(&[room], 1, 1), "the message is in the store");
    }

    #[test]
    fn numbers_go_round() {
        let mut managed = managed(u32::MAX - 1, 4);
        assert_eq!((managed.acked(), managed.sent), (u32::MAX - 1, 2));
        assert_eq!(
            [u32::MAX, 0, 2].map(|h| managed.newly_acked(h)),
            [Ok(1), Ok(2), Ok(4)]
        );
        assert_eq!(managed.newly_acked(3), Err(AckTooHigh));
        managed.trim(1);
        assert_eq!((managed.queue.len(), managed.acked()), (1, 1));
        assert_eq!(managed.bytes, managed.queue[0].stanza.bytes());
        managed.trim(2);
        assert_eq!(managed.bytes, 0);
    }
}
