//! Events that a connection has sent to its session and that are not confirmed. They are repeated
//! when the session gets another owner.
//!
//! The new owner also gets the number of the last stanza that was written to the client, and sends
//! the rest. It gets the client's last acknowledgement too, which its replica can lack.
//!
//! An *event* is a stanza of the peer or a stream management element. The socket numbers its
//! events, and stops reading when too many are unhandled. That limit is the *window*.
//!
//! The users of another server or a component share one window. It is larger while a rule asks a
//! filter, so that a stanza that waits for the answer does not stop the other users.
//!
//! The session confirms an event when it is safe. The session of another server or a component is
//! the entity of its domain.

use std::borrow::Cow;
use std::collections::VecDeque;

use actix::Context;
use jid::BareJid;
use muster_cluster::clock;
use muster_proto::component::Component;
use muster_proto::external::partition;
use muster_proto::machine::{Input, SessionId};
use muster_proto::remote_domain::RemoteDomain;
use muster_proto::rules::{FILTER_WINDOW, FILTER_WINDOW_BYTES};
use muster_proto::session::{Session, SmEvent};
use muster_proto::sm_queue::is_ahead;
use muster_proto::stanza::{IqType, Kind, Stanza};
use muster_proto::stream::{Profile, StreamCondition, StreamError};

use super::Socket;
use super::ack_requests::AckRequests;
use crate::delivery::completion::DeliveryContext;
use crate::kinds::EntityKind;
use crate::message::call::Call;

// queue: Stanzas of a client that its session has not confirmed | {WINDOW}, or {WINDOW_BYTES}; more for servers and components while a rule asks a filter | FIFO | once after each failover | The socket stops reading.

/// The number of a client's stanzas that may be in flight to its session. At this limit the
/// socket stops reading.
const WINDOW: u64 = 64;
/// The same for their bytes. All small stanzas that the session has not reported yet are less
/// than half of this.
const WINDOW_BYTES: u32 = 512 * 1024;
/// The capacity that an idle connection keeps.
const IDLE_CAPACITY: usize = 4;

/// An event for the session.
#[derive(Clone)]
pub(super) enum SessionEvent {
    Client(Stanza),
    SmEvent(SmEvent),
}

impl SessionEvent {
    fn stanza(&self) -> Option<&Stanza> {
        match self {
            Self::Client(stanza) | Self::SmEvent(SmEvent::Stanza(_, stanza)) => Some(stanza),
            Self::SmEvent(_) => None,
        }
    }

    /// The number among the stanzas of a managed client.
    fn number(&self) -> Option<u32> {
        match self {
            Self::SmEvent(SmEvent::Stanza(number, _) | SmEvent::Answered(number, _)) => {
                Some(*number)
            }
            Self::SmEvent(_) | Self::Client(_) => None,
        }
    }
}

/// An unconfirmed event.
struct UnackedEvent {
    /// Its number at this connection.
    number: u64,
    /// The total size of all stanzas up to this one. The sum wraps around.
    bytes: u32,
    event: SessionEvent,
}

/// Numbers the events of a connection, and keeps the unconfirmed ones.
#[derive(Default)]
pub(super) struct UnackedEvents {
    /// The number of the last event that was sent to the session.
    sent: u64,
    /// The number of the last event that the session has confirmed.
    handled: u64,
    /// The events up to this number wait for the store at the session. They do not
    /// count for the window.
    received: u64,
    /// The events after `handled`, except those that were sent while the node was alone.
    kept: VecDeque<UnackedEvent>,
}

impl UnackedEvents {
    /// The number of the last event.
    pub(super) fn last_number(&self) -> u64 {
        self.sent
    }

    /// Whether the session has confirmed the events up to that number.
    pub(super) fn is_confirmed(&self, number: u64) -> bool {
        self.handled >= number
    }

    /// Whether the session has confirmed all events.
    pub(super) fn are_all_confirmed(&self) -> bool {
        self.handled == self.sent
    }

    /// Whether a window for that number of events and bytes is full.
    fn fill(&self, window: u64, window_bytes: u32) -> bool {
        self.sent - self.handled.max(self.received) >= window || self.bytes() >= window_bytes
    }

    /// The session has the events up to that number, but the store is unavailable. They stay
    /// unconfirmed, but no longer stop the reads.
    pub(super) fn note_received(&mut self, number: u64) {
        self.received = self.received.max(number);
    }

    /// The events up to that number are safe.
    pub(super) fn confirm(&mut self, number: u64) {
        self.handled = self.handled.max(number);

        while self
            .kept
            .pop_front_if(|unacked| unacked.number <= number)
            .is_some()
        {}
        if self.kept.is_empty() {
            self.kept.shrink_to(IDLE_CAPACITY);
        }
    }

    /// The size of the stanzas in the window. The first one does not count, so a single large
    /// stanza never fills the window.
    fn bytes(&self) -> u32 {
        let total = |unacked: Option<&UnackedEvent>| unacked.map_or(0, |unacked| unacked.bytes);
        let first = self
            .kept
            .partition_point(|unacked| unacked.number <= self.received);
        total(self.kept.back()).wrapping_sub(total(self.kept.get(first).or(self.kept.back())))
    }

    /// Gives an event its number. With `is_kept`, it keeps a copy until the confirmation.
    fn push(&mut self, event: &SessionEvent, is_kept: bool) -> u64 {
        self.sent += 1;
        if !is_kept {
            return self.sent;
        }

        let size = event.stanza().map_or(0, Stanza::content_bytes);
        let before = self.kept.back().map_or(0, |unacked| unacked.bytes);
        let bytes = before.wrapping_add(u32::try_from(size).unwrap_or(u32::MAX));
        self.kept.push_back(UnackedEvent {
            number: self.sent,
            bytes,
            event: event.clone(),
        });
        self.sent
    }

    /// Whether each unconfirmed event can be repeated.
    fn are_all_kept(&self) -> bool {
        u64::try_from(self.kept.len()).ok() == Some(self.sent - self.handled)
    }

    /// Whether the kept stanzas of a managed client begin no later than the one with that number.
    fn reach_back_to(&self, number: u32) -> bool {
        let first = self.kept.iter().find_map(|unacked| unacked.event.number());
        first.is_some_and(|first| !is_ahead(first, number))
    }

    /// Copies of the kept events with their numbers, oldest first.
    fn repetitions(&self) -> impl Iterator<Item = (u64, SessionEvent)> {
        self.kept
            .iter()
            .map(|unacked| (unacked.number, unacked.event.clone()))
    }

    /// Replaces the request that this response completes by an event without content, so that no
    /// owner answers it again.
    /// The event keeps its place, because the session still counts and confirms it.
    pub(super) fn answered(&mut self, account: &BareJid, response: &Stanza) {
        let mut events = self.kept.iter_mut().map(|unacked| &mut unacked.event);
        if let Some(event) = events.find(|event| {
            event
                .stanza()
                .is_some_and(|it| completes(response, it, account))
        }) {
            // No stored message has the id 0.
            let empty = event.number().map_or(SmEvent::Written(0), |number| {
                SmEvent::Answered(number, None)
            });
            *event = SessionEvent::SmEvent(empty);
        }
    }
}

/// Whether a request of the account's client needs no repetition after this response.
///
/// Another entity may still need the repetition of a `set` for its other effects. Its second
/// response has the same idempotency key. So only a `get`, or a request to the own account or
/// domain, is complete. A missing address stands for the account.
fn completes(response: &Stanza, request: &Stanza, account: &BareJid) -> bool {
    let [to, from] = [&request.to, &response.from]
        .map(|jid| jid.as_ref().map_or(account.as_str(), |jid| jid.as_str()));
    request.is_request()
        && request.id == response.id
        && to == from
        && (request.kind == Kind::Iq(IqType::Get)
            || to == account.as_str()
            || to == account.domain().as_str())
}

impl Socket {
    /// Whether the window is full. Then the socket stops reading.
    pub(super) fn is_window_full(&self) -> bool {
        if !self.stream.is_client() && self.context.options.rules.asks() {
            self.events.fill(FILTER_WINDOW, FILTER_WINDOW_BYTES)
        } else {
            self.events.fill(WINDOW, WINDOW_BYTES)
        }
    }

    /// The address of the entity of this connection, which has authenticated as `account`. A remote
    /// domain or a component can have several [partitions](muster_proto::external::partition) to
    /// spread its load.
    pub(super) fn entity_address<'a>(&self, account: &'a BareJid) -> Cow<'a, BareJid> {
        match self.partition {
            0 => Cow::Borrowed(account),
            number => Cow::Owned(partition::address(account, number)),
        }
    }

    /// Sends an input to the entity that this connection belongs to.
    pub(super) fn call_entity(&self, address: &BareJid, input: Input, delivery: DeliveryContext) {
        let kind = match self.listener.profile {
            Profile::Client => Session::ID,
            Profile::Server => RemoteDomain::ID,
            Profile::Component => Component::ID,
        };
        self.context.call(
            kind,
            &self.entity_address(address),
            Call::Input(input, delivery),
        );
    }

    /// Whether the event is a client's acknowledgement that needs no confirmation, because
    /// [`Self::owner_lost`] repeats it.
    ///
    /// It must cover all written stanzas. The stream drops repetitions, so a client cannot
    /// evade the window. No event may be unconfirmed, because the confirmation would also
    /// release that event.
    fn is_complete_ack(&self, event: &SessionEvent) -> bool {
        matches!(event, SessionEvent::SmEvent(SmEvent::Acked(h)) if Some(*h) == self.stream.last_written())
            && self.events.are_all_confirmed()
            && self.stream.is_client()
    }

    /// Sends an acknowledgement of the client that the session does not confirm. See
    /// [`DeliveryContext::may_wait`].
    pub(super) fn send_ack(&self, h: Option<u32>, may_wait: bool) {
        if let (Some(h), Some(sid), Some(account)) =
            (h, self.attachment.sid(), self.stream.account())
        {
            let input = Input::SmEvent {
                sid,
                socket: self.id,
                event: SmEvent::Acked(h),
            };
            self.call_entity(
                account,
                input,
                DeliveryContext {
                    may_wait,
                    ..DeliveryContext::default()
                },
            );
        }
    }

    /// Sends an event to the session, and keeps it for the next owner.
    /// Without a session, the event is dropped.
    pub(super) fn send_event(&mut self, event: SessionEvent) {
        if self.is_complete_ack(&event) && !self.context.membership.is_alone() {
            // An acknowledgement costs no account anything, so it counts for the connection's
            // read rate. If no stanza has followed our request (`QUIET`), it may wait for other
            // traffic on the link.
            self.read_rate.element(clock::now());
            return self.send_ack(
                self.stream.last_written(),
                self.ack_requests.contains(AckRequests::QUIET),
            );
        }

        let (Some(sid), Some(account)) = (self.attachment.sid(), self.stream.account()) else {
            return;
        };

        // Send a delayed acknowledgement first. This event can cause a replication, which would
        // otherwise include stanzas that the client has already acknowledged.
        if matches!(
            event,
            SessionEvent::SmEvent(SmEvent::Stanza(..) | SmEvent::Active(_))
        ) {
            self.send_delayed_ack(false, |_| ());
        }

        // The account's rate limits pay for a stanza, so the connection's read rate is refunded.
        // The stanza still uses a part of what the socket may read before it waits for the pacer.
        match event.stanza() {
            Some(stanza) => {
                self.read_rate.stanza(stanza.content_bytes());
                self.gate.charge();
            }
            None => self.read_rate.element(clock::now()),
        }

        // A single node has no next owner, so it keeps no events.
        let number = self
            .events
            .push(&event, !self.context.membership.is_alone());
        self.deliver_event(account, sid, number, event);
    }

    /// Sends an event to the session with its number. During a failover it sends nothing, because
    /// the socket repeats its events afterwards.
    fn deliver_event(&self, account: &BareJid, sid: SessionId, number: u64, said: SessionEvent) {
        let input = match said {
            SessionEvent::Client(stanza) => Input::Client { sid, stanza },
            SessionEvent::SmEvent(event) => Input::SmEvent {
                sid,
                socket: self.id,
                event,
            },
        };
        self.unless_failing_over(|| {
            self.call_entity(account, input, DeliveryContext::of_socket(self.id, number))
        });
    }

    /// Handles the session's report that it lacks the client's stanza with the number `next`.
    /// Repeats all unconfirmed events if they include that stanza. Otherwise a dead owner without a
    /// replica had handled it, and only the client still has it.
    pub(super) fn repeat(&mut self, next: u32, ctx: &mut Context<Self>) {
        if self.events.reach_back_to(next) {
            self.resend(ctx)
        } else {
            self.end_after_loss(ctx)
        }
    }

    /// Ends the stream, so that the client resumes and repeats its unacknowledged stanzas.
    fn end_after_loss(&mut self, ctx: &mut Context<Self>) {
        let why = "a stanza was lost; please resume";
        self.end(
            StreamError::with_text(StreamCondition::ResourceConstraint, why),
            ctx,
        );
    }

    /// Repeats all unconfirmed events, or ends the stream if some were not kept.
    pub(super) fn resend(&mut self, ctx: &mut Context<Self>) {
        if self.attachment.has_session() && !self.events.are_all_kept() {
            self.end_after_loss(ctx)
        } else {
            self.resend_kept()
        }
    }

    /// Sends all kept events again, in order and with their original numbers.
    pub(super) fn resend_kept(&self) {
        let (Some(sid), Some(account)) = (self.attachment.sid(), self.stream.account()) else {
            return;
        };

        for (number, event) in self.events.repetitions() {
            self.deliver_event(account, sid, number, event);
        }
    }

    /// Tells the session which stanza was written last, so that it sends the later ones again. That
    /// is needed when the session has another owner, or when one of its messages was lost.
    pub(super) fn reattach(&mut self) {
        let (Some(sid), Some(account)) = (self.attachment.sid(), self.stream.account().cloned())
        else {
            return;
        };

        let input = Input::Reattach {
            sid,
            socket: self.id,
            last_written: self.stream.last_written(),
        };
        self.call_entity(&account, input, DeliveryContext::default());
    }

    /// The owner of the session has died. The connection continues with the next owner, and the
    /// client notices nothing.
    pub(super) fn owner_lost(&mut self, ctx: &mut Context<Self>) {
        if self.attachment.has_session() {
            self.reattach();
            self.resend(ctx);
            // `false`: this acknowledgement must not wait for other traffic on the link.
            return self.send_ack(
                self.stream.last_acked().filter(|_| self.stream.is_client()),
                false,
            );
        }

        if self.attachment.awaits_answer() {
            self.send_session_request(None);
        }
    }
}
