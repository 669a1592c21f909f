//! The life cycle of a connection to an external domain, and its outgoing stanzas.

use std::collections::BTreeMap;
use std::time::Duration;

use super::erasure::is_placeholder;
use super::partition::{Origin, PartitionMessage};
use super::{Change, ExternalDomain, Protocol};
use crate::entities::machine::{Env, Machine, SessionId, SocketId, Step, ToSocket};
use crate::entities::sm_queue::{self, ATTACHED_BYTES_FACTOR, ATTACHED_FACTOR, Detached, SmQueue};
use crate::stanza::{Condition, Kind, PresenceType, Stanza, StanzaError};
use crate::xml::stream::StreamError;

// queue: Stanzas for a server or component without a connection | {DETACHED_TIME_MAX} | FIFO, in shares | – | The sender gets an error.

/// How long stanzas wait for a connection.
const DETACHED_TIME_MAX: Duration = Duration::from_secs(30);
/// One sender may hold this multiple of the free room in a queue: three quarters of what
/// other senders leave.
const SHARE_FACTOR: usize = 3;
/// The number of a sender's stanzas does not fill its share below this value.
const SHARE_STANZAS_MIN: usize = 16;

impl<P: Protocol> ExternalDomain<P> {
    /// Adds a connection and returns its number.
    pub(crate) fn add(
        &mut self,
        socket: SocketId,
        state: P,
        step: &mut Step<'_, Self>,
    ) -> SessionId {
        let sid = self.sid_last.next_at(step.now.0);
        self.commit(Change::Added(sid, socket, state), step);
        sid
    }

    /// Tells a socket that it serves a connection, and sends it the waiting stanzas. Returns the
    /// number of the connection.
    ///
    /// A socket that replaces a lost one gets another number. The peer counts from the start on
    /// each socket, so its first stanzas would otherwise look like repetitions.
    pub(crate) fn attach(
        &mut self,
        old: SessionId,
        socket: SocketId,
        step: &mut Step<'_, Self>,
    ) -> Option<SessionId> {
        let sid = if self.connection(old)?.socket == socket {
            old
        } else {
            self.remove_placeholders(old, step);
            self.sid_last.next_at(step.now.0)
        };
        let jid = self.entity().with_resource_str(&sid.to_string()).ok()?;
        self.commit(Change::Attached(old, sid, socket), step);
        self.connection(sid)?
            .queue
            .replay(sid, jid, socket, |queued| queued.stanza.clone(), step);
        Some(sid)
    }

    /// Lets the stanzas of a connection wait for a socket.
    pub(crate) fn detach(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some(connection) = self.connection(sid) else {
            return;
        };
        let detached = Detached {
            until: step.now.after(DETACHED_TIME_MAX),
            sent: connection.queue.sent,
        };
        self.commit(Change::Detached(sid, detached), step);
    }

    /// Sends a new stanza, unless its sender has filled its share of a queue. An overflow would end
    /// the connection for all senders.
    pub(super) fn send_within_share(&mut self, stanza: Stanza, step: &mut Step<'_, Self>) {
        let bytes_max = sm_queue::bytes_max(self.connections.len(), &step.options.limits);
        if !self
            .connections
            .iter()
            .any(|it| is_share_full(&it.queue, bytes_max, &stanza, step))
        {
            return P::send(self, stanza, step);
        }
        self.commit(Change::InputRecorded, step);
        let text = format!(
            "This was not delivered: too much of yours is waiting for {}.",
            self.address
        );
        refuse(&stanza, Condition::ResourceConstraint.text(text), step);
    }

    /// Sends a stanza to the socket of a connection, if there is one, and queues it until
    /// the peer confirms it.
    pub(crate) fn write(&mut self, sid: SessionId, stanza: Stanza, step: &mut Step<'_, Self>) {
        let Some(connection) = self.connection(sid) else {
            return;
        };
        if let Some(holder) = connection.holder.filter(|_| connection.queue.is_attached()) {
            let origin = Origin {
                partition: self.partition,
                sid,
                number: connection.queue.sent.wrapping_add(1),
            };
            self.tell(
                holder,
                PartitionMessage::Relay(connection.socket, origin, stanza.clone()),
                step,
            );
        } else {
            connection.queue.send(&stanza, connection.socket, step);
        }
        let is_presence = |stanza: &Stanza| matches!(stanza.kind, Kind::Presence(_));
        // One login can send presence to thousands of contacts before there is a socket. So only
        // its bytes have a limit.
        let presences = match connection.queue.missed() {
            Some(_) if is_presence(&stanza) => usize::MAX,
            Some(missed) if missed >= step.options.limits.resume_queue_max => connection
                .queue
                .queue
                .iter()
                .filter(|queued| is_presence(&queued.stanza))
                .count(),
            Some(_) | None => 0,
        };
        self.commit(Change::Sent(sid, stanza, step.now), step);
        step.out.is_partition_busy |= self.load.count(step.now);
        let bytes_max = sm_queue::bytes_max(self.connections.len(), &step.options.limits);
        if self
            .connection(sid)
            .is_some_and(|it| it.queue.overflows(bytes_max, presences, 0, step))
        {
            self.overflowing.push(sid);
        }
    }

    /// The stanzas of a connection that the peer has not confirmed, without those
    /// of other partitions and without placeholders.
    pub(crate) fn unconfirmed(&self, sid: SessionId) -> Vec<Stanza> {
        let Some(connection) = self.connection(sid) else {
            return vec![];
        };
        let mut number = connection.queue.acked();
        let mut relayed = connection.relayed.iter().peekable();
        let own = connection.queue.queue.iter().filter(|queued| {
            number = number.wrapping_add(1);
            relayed.next_if(|it| it.0 == number).is_none() && !is_placeholder(&queued.stanza)
        });
        own.map(|queued| queued.stanza.clone()).collect()
    }

    /// Removes the stanzas up to `h` from a queue, and informs the partitions of the relayed ones.
    pub(super) fn confirm(&mut self, sid: SessionId, h: u32, step: &mut Step<'_, Self>) {
        let Some(connection) = self.connection(sid) else {
            return;
        };
        let mut newest = BTreeMap::new();
        newest.extend(
            connection
                .relayed_until(h)
                .map(|origin| (origin.partition, origin)),
        );
        for (partition, origin) in newest {
            self.tell(partition, PartitionMessage::Acked(origin), step);
        }
        self.commit(Change::Acked(sid, h), step);
    }

    /// Removes a connection, and answers its unconfirmed stanzas with an error.
    pub(crate) fn refuse_all(
        &mut self,
        sid: SessionId,
        error: &StanzaError,
        step: &mut Step<'_, Self>,
    ) {
        let unconfirmed = self.unconfirmed(sid);
        self.commit(Change::Removed(sid), step);
        for stanza in unconfirmed.iter() {
            refuse(stanza, error.clone(), step);
        }
    }

    /// Ends the stream of a connection.
    pub(crate) fn end(&mut self, sid: SessionId, why: StreamError, step: &mut Step<'_, Self>) {
        let Some(connection) = self.connection(sid) else {
            return;
        };
        if connection.queue.is_attached() {
            step.socket(connection.socket, ToSocket::End(why));
        }
        P::on_connection_lost(self, sid, false, step);
    }

    /// Handles the loss of the selected sockets. See [`Protocol::on_connection_lost`].
    pub(crate) fn handle_lost_sockets(
        &mut self,
        is_gone: impl Fn(SocketId) -> bool,
        is_settled: bool,
        step: &mut Step<'_, Self>,
    ) {
        for sid in
            self.sids(|connection| connection.queue.is_attached() && is_gone(connection.socket))
        {
            P::on_connection_lost(self, sid, is_settled, step);
        }
    }

    /// The time limit of a lost connection has passed, or a queue has exceeded its limit.
    pub(super) fn expire(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some(connection) = self.connection(sid) else {
            return;
        };
        if connection.queue.is_attached() {
            let end = match sm_queue::overflow() {
                // Only an interrupted socket reports its end to the holder.
                ToSocket::End(why) if connection.holder.is_some() => ToSocket::Interrupt(why),
                end => end,
            };
            step.socket(connection.socket, end);
        }
        P::give_up(self, sid, step);
    }
}

/// Whether the sender of a stanza has filled its share of a queue. Only a queue that is three
/// quarters full is searched.
fn is_share_full(queue: &SmQueue, bytes_max: usize, stanza: &Stanza, env: &Env<'_>) -> bool {
    let Some(from) = &stanza.from else {
        return false;
    };
    let factor = if queue.is_attached() {
        ATTACHED_FACTOR
    } else {
        1
    };
    let count_max = env.options.limits.resume_queue_max.saturating_mul(factor);
    let fills =
        |held: usize, all: usize, max: usize| held / SHARE_FACTOR >= max.saturating_sub(all).max(1);
    let length = queue.queue.len();
    let bytes = queue.bytes + stanza.bytes();
    if !fills(length, length, count_max) && !fills(bytes, bytes, bytes_max) {
        return false;
    }
    let mut count = 0;
    let mut own_count = 0;
    let mut own_bytes = 0;
    for queued in queue.queue.iter().map(|it| &it.stanza) {
        let counts = usize::from(queue.is_attached() || !matches!(queued.kind, Kind::Presence(_)));
        count += counts;
        if queued
            .from
            .as_ref()
            .is_some_and(|it| it.as_bare_str() == from.as_bare_str())
        {
            (own_count, own_bytes) = (own_count + counts, own_bytes + queued.bytes());
        }
    }
    // One message of a room has a copy for each occupant. So rooms may use the further bytes
    // of a connected peer.
    let is_room = || env.options.conference(from.domain().as_str()).is_some();
    let has_more = queue.is_attached() && (queue.bytes > bytes_max || is_room());
    let bytes_max = bytes_max.saturating_mul(if has_more { ATTACHED_BYTES_FACTOR } else { 1 });
    own_count >= SHARE_STANZAS_MIN && fills(own_count, count, count_max)
        || fills(own_bytes, bytes, bytes_max)
}

/// Informs a sender that the domain cannot be reached. Unavailable presence and
/// probes need no error.
pub(crate) fn refuse<M: Machine>(stanza: &Stanza, error: StanzaError, step: &mut Step<'_, M>) {
    if !matches!(
        stanza.kind,
        Kind::Presence(PresenceType::Unavailable | PresenceType::Probe)
    ) {
        step.refuse(stanza, error);
    }
}
