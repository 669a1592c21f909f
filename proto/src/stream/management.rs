//! Stream management (XEP-0198): its elements, and the numbers of this connection. The session
//! keeps all state that outlives the connection.
//!
//! Every counted stanza passes the session, also an answer that the stream gives itself. Each input
//! names its connection, so a resumed session ignores the previous one. A resumption id names no
//! node, so any node can resume the session.

use std::io::Write as _;

use jid::FullJid;
use minidom::Element;

use super::closing::Closing;
use super::framing::StreamStep;
use super::oversize::Egress;
use super::pings::Pings;
use super::{Effect, Framing, Input, Profile, State, Stream, StreamCondition, StreamError};
use crate::entities::machine::Resumption;
use crate::entities::session::SmEvent;
use crate::entities::session::stream_management::{enabled, failed, parse_enable};
use crate::entities::sm_queue::is_ahead;
use crate::ns;
use crate::stanza::{Condition, Stanza};
use crate::xml::reader::Reader;
use crate::xml::{Build, el};

/// The number of stanzas after which an acknowledgement is requested.
const ACK_REQUEST_INTERVAL: u32 = 8;
/// The same for a ping to another server, which costs both sides as much as two stanzas.
const SERVER_PING_INTERVAL: u32 = 128;
/// The number of flushed stanzas that can stay unconfirmed while a peer has answered no ping.
const UNANSWERED_MAX: u32 = 1_024;
const ACK_REQUEST: &[u8] = b"<r xmlns='urn:xmpp:sm:3'/>";

/// The result of writing a numbered stanza.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The stanza was written now.
    Written,
    /// The stanza was written before.
    Duplicate,
    /// The stanza was not written, because an earlier stanza is missing.
    OutOfOrder,
    /// The stanza exceeds a limit of the other side and counts as written. The caller passes this
    /// error to the session, like [`Effect::Stanza`].
    Refused(Option<Stanza>),
}

/// The counters of a managed stream, modulo 2^32.
#[derive(Debug, Default)]
pub(super) struct SmCounters {
    /// The number of the last received stanza.
    received: u32,
    /// The number of the last written stanza.
    pub(super) written: u32,
    /// Stanzas written since the last request for an acknowledgement.
    since_ack_request: u32,
    /// The number that the client acknowledged last. An acknowledgement that repeats it costs
    /// the session nothing.
    pub(super) acked: u32,
    /// The highest number that this server has acknowledged.
    pub(super) ack_sent: u32,
    /// The other side does not support stream management. Only the session counts, and
    /// [pings](super::pings) confirm the written stanzas.
    pub(super) is_unacknowledged: bool,
    /// Set if the other side is a component, or a server that reads stanzas on this stream.
    pub(super) pings: Option<Box<Pings>>,
    /// Set if the other side is a component or a server.
    egress: Option<Box<Egress>>,
    /// The difference between the numbers of the session and the count of the other side.
    base: u32,
    /// The number of the last stanza that was received before the peer began to count. Only other
    /// servers begin late.
    received_base: u32,
    /// Set when a planned close has begun.
    pub(super) closing: Option<Box<Closing>>,
}

/// A client's `<resume/>` (§5).
#[derive(Debug)]
pub(super) struct ResumeRequest {
    /// The id of the session.
    pub(super) previd: String,
    /// The number of stanzas that the client has handled in that session.
    pub(super) h: u32,
}

/// `<r/>` or `<a/>`, which managed clients send with every few stanzas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AckElement {
    /// `<r/>`
    Request,
    /// `<a/>`
    Ack(u32),
}

impl SmCounters {
    /// The counters of a connection that resumes a session.
    fn resumed(resumption: &Resumption) -> Self {
        let Resumption { handled, sent, .. } = *resumption;
        Self {
            received: handled,
            written: sent,
            acked: sent,
            ack_sent: handled,
            ..Self::default()
        }
    }

    /// The counters of a new connection of an external domain. A peer that acknowledges stanzas
    /// starts counting here.
    pub(super) fn joined(resumption: &Resumption, is_acknowledged: bool, egress: Egress) -> Self {
        let egress = Some(Box::new(egress));
        Self {
            base: resumption.sent,
            received_base: resumption.handled,
            is_unacknowledged: !is_acknowledged,
            egress,
            ..Self::resumed(resumption)
        }
    }

    /// The number to acknowledge when the session reports `h`. It never decreases, although the
    /// report of a former owner can arrive late.
    fn next_ack(&mut self, h: u32) -> u32 {
        if is_ahead(h, self.ack_sent) {
            self.ack_sent = h;
        }
        self.ack_sent
    }

    /// The number of the last received stanza, if the other side still needs its acknowledgement.
    pub(super) fn unacknowledged(&self) -> Option<u32> {
        (!self.is_unacknowledged && self.ack_sent != self.received).then_some(self.received)
    }

    /// Counts a stanza of the other side, and returns its number.
    fn count(&mut self) -> u32 {
        self.received = self.received.wrapping_add(1);
        self.received
    }

    /// Whether the peer confirms stanzas, by acknowledgements or by answers to pings.
    pub(super) fn peer_confirms(&self) -> bool {
        !self.is_unacknowledged || self.pings.as_ref().is_some_and(|pings| pings.are_answered)
    }

    /// Writes a request for an acknowledgement: `<r/>`, or a ping.
    fn write_ack_request(&mut self, bytes: &mut Vec<u8>) {
        self.since_ack_request = 0;
        match self.pings.as_ref().filter(|_| self.is_unacknowledged) {
            Some(pings) => pings.write(self.written, bytes),
            None => bytes.extend_from_slice(ACK_REQUEST),
        }
    }

    /// Passes `<r/>` or `<a/>` to the session. The peer's count is first converted to the
    /// numbers of the session.
    fn handle_ack_element(&mut self, ack: AckElement, step: &mut StreamStep<'_>) {
        let AckElement::Ack(h) = ack else {
            return step.push(Effect::SmEvent(SmEvent::AckRequested(self.received)));
        };

        // The peer has not counted the stanzas that were too large to write.
        if let Some(egress) = &mut self.egress {
            self.base = self
                .base
                .wrapping_add(egress.acknowledge(h.wrapping_add(self.base)));
        }

        let h = h.wrapping_add(self.base);
        if h != self.acked {
            self.acked = h;
            step.push(Effect::SmEvent(SmEvent::Acked(h)));
        }
    }
}

impl Stream {
    /// Handles an element of stream management.
    pub(super) fn handle_sm_element(
        &mut self,
        state: State,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        match (state, element.name(), &mut self.sm_counters) {
            (State::Open(jid), "enable", None) => match parse_enable(element) {
                Some(word) => {
                    step.push(Effect::SmEvent(word));
                    Ok(State::Enabling(jid))
                }
                None => Ok(refuse(State::Open(jid), Condition::BadRequest, step)),
            },
            // §3: at most one attempt.
            (State::Open(..), "enable", Some(_)) => {
                write_failed(None, Condition::UnexpectedRequest, step);
                let why = "stream management is enabled already";
                Err(StreamError::with_text(
                    StreamCondition::PolicyViolation,
                    why,
                ))
            }
            (State::Unbound, "resume", _) => Ok(self.resume(element, step)),
            (state @ State::Open(..), "r", Some(counters)) => {
                counters.handle_ack_element(AckElement::Request, step);
                Ok(state)
            }
            (state @ State::Open(..), "a", Some(counters)) => match h(element) {
                Some(h) => {
                    counters.handle_ack_element(AckElement::Ack(h), step);
                    Ok(state)
                }
                None => Ok(refuse(state, Condition::BadRequest, step)),
            },
            // §3: before login or bind; acknowledgements without stream management; resumption
            // after binding a resource.
            (state, "enable" | "resume" | "a" | "r", _) => {
                Ok(refuse(state, Condition::UnexpectedRequest, step))
            }
            _ => Err(StreamCondition::UnsupportedStanzaType.into()),
        }
    }

    /// Consumes `<r/>` or `<a/>` in its usual spelling without the XML parser. These elements are
    /// frequent, and parsing one costs half as much as a stanza.
    pub(super) fn take_ack_element(
        &mut self,
        bytes: &mut &[u8],
        step: &mut StreamStep<'_>,
    ) -> bool {
        let (State::Open(_), Some(counters)) = (&self.state, &mut self.sm_counters) else {
            return false;
        };
        if counters.is_unacknowledged {
            return false;
        }

        let is_between = self.reader.as_ref().is_some_and(Reader::is_between_stanzas);
        let Some((ack, rest)) = parse_ack_element(bytes).filter(|_| is_between) else {
            return false;
        };

        counters.handle_ack_element(ack, step);
        *bytes = rest;
        true
    }

    /// Handles an answer of the session about stream management, or the timeout for an
    /// acknowledgement request.
    pub(super) fn handle_sm_input(
        &mut self,
        state: State,
        input: Input<'_>,
        step: &mut StreamStep<'_>,
    ) -> State {
        match (state, input) {
            (State::Enabling(jid), Input::Enabled { id, max }) => self.enabled(jid, id, max, step),
            (State::Enabling(jid), Input::NotEnabled(condition)) => {
                refuse(State::Open(jid), condition, step)
            }
            (State::AwaitingDomain, Input::Resumed(resumption)) => self.joined(resumption, step),
            (State::Resuming(id), Input::Resumed(resumption)) => self.resumed(id, resumption, step),
            (State::Resuming(_), Input::NotResumed(h)) => {
                self.abandon_resumption();
                // §5: the client may bind a resource now.
                write_failed(h, Condition::ItemNotFound, step);
                State::Unbound
            }
            (state, Input::Timeout(_)) if self.needs_ack_request() => {
                self.request_ack(step);
                state
            }
            // The input is outdated.
            (state, _) => state,
        }
    }

    /// Confirms `<enable/>` and starts counting.
    fn enabled(
        &mut self,
        jid: FullJid,
        id: Option<String>,
        max: u32,
        step: &mut StreamStep<'_>,
    ) -> State {
        step.element(&enabled(id, max));
        self.sm_counters = Some(Box::default());
        State::Open(jid)
    }

    /// Handles `<resume/>` (§5).
    fn resume(&mut self, element: &Element, step: &mut StreamStep<'_>) -> State {
        let Some(ResumeRequest { previd, h }) = parse_resume(element) else {
            return refuse(State::Unbound, Condition::BadRequest, step);
        };

        let request = self.resumption_request(&previd, h, step);
        step.push(request);
        State::Resuming(previd)
    }

    /// The session continues on this connection.
    fn resumed(
        &mut self,
        previd: String,
        resumption: Resumption,
        step: &mut StreamStep<'_>,
    ) -> State {
        let (jid, resumed) = self.restore_counters(previd, resumption);
        step.element(&resumed);
        State::Open(jid)
    }

    /// Restores the counters of a resumed session. Returns the client's address and `<resumed/>`.
    pub(super) fn restore_counters(
        &mut self,
        previd: String,
        resumption: Resumption,
    ) -> (FullJid, Element) {
        self.sm_counters = Some(Box::new(SmCounters::resumed(&resumption)));
        let resumed = el("resumed", ns::SM)
            .with("previd", previd)
            .with("h", resumption.handled.to_string());
        (resumption.jid, resumed)
    }

    /// Whether the session counts the client's stanzas.
    pub fn is_managed(&self) -> bool {
        self.sm_counters.is_some()
    }

    /// Whether the peer gets acknowledgements, and so knows which stanzas it must send again.
    pub fn peer_gets_acks(&self) -> bool {
        self.sm_counters
            .as_ref()
            .is_some_and(|counters| !counters.is_unacknowledged)
    }

    /// Whether the connection ends without the end of the stream: the node stops, and the client
    /// can resume at another one. RFC 7395 §3.6 expects `<close/>` before a WebSocket closes.
    pub(super) fn skips_stream_close(&self, error: &StreamError) -> bool {
        error.condition == StreamCondition::SystemShutdown
            && self.is_client()
            && self.is_managed()
            && self.framing() == Framing::Document
    }

    /// Counts a stanza of the client; its number, if the stream is managed.
    pub(super) fn count(&mut self) -> Option<u32> {
        self.sm_counters
            .as_mut()
            .filter(|counters| !counters.is_unacknowledged)
            .map(|counters| counters.count())
    }

    /// Passes a stanza of the peer to its session, with a number if the stream is managed.
    pub(super) fn forward(&mut self, stanza: Stanza, step: &mut StreamStep<'_>) {
        step.push(match self.count() {
            Some(number) => Effect::SmEvent(SmEvent::Stanza(number, stanza)),
            None => Effect::Stanza(stanza),
        });
    }

    /// Sends the stream's own answer to a stanza of the peer, if there is one. On a managed stream
    /// the session counts all stanzas in both directions, so the answer passes through the session.
    pub(super) fn answer(
        &mut self,
        answer: Option<Stanza>,
        jid: &FullJid,
        step: &mut StreamStep<'_>,
    ) {
        let number = match (self.profile, &mut self.sm_counters) {
            // The session chooses the connection to another server, so it needs the answer also
            // without stream management.
            (Profile::Server, Some(counters)) => Some(counters.count()),
            _ => self.count(),
        };

        let to_client = |answer: Stanza| {
            if self.is_client() {
                answer.with_to(jid.clone())
            } else {
                answer
            }
        };

        match (number, answer.map(to_client)) {
            (Some(number), answer) => step.push(Effect::SmEvent(SmEvent::Answered(number, answer))),
            (None, Some(answer)) => step.stanza(&answer),
            (None, None) => {}
        }
    }

    /// Asks a managed client for an acknowledgement, perhaps only to check the connection. Returns
    /// whether the client is managed.
    pub(super) fn request_ack(&mut self, step: &mut StreamStep<'_>) -> bool {
        let Some(counters) = self
            .sm_counters
            .as_mut()
            .filter(|counters| counters.peer_confirms() || counters.pings_server())
        else {
            return false;
        };

        step.write(|framing, bytes| {
            framing.enclose(bytes, |bytes| counters.write_ack_request(bytes))
        });
        true
    }

    /// Writes a numbered stanza if it is the next one. Requests an acknowledgement after
    /// every few stanzas.
    pub fn write_counted(
        &mut self,
        number: u32,
        stanza: &Stanza,
        bytes: &mut Vec<u8>,
    ) -> WriteOutcome {
        let framing = self.framing();
        let Some(counters) = self.sm_counters.as_mut() else {
            return WriteOutcome::OutOfOrder;
        };

        if number != counters.written.wrapping_add(1) {
            return if is_ahead(number, counters.written) {
                WriteOutcome::OutOfOrder
            } else {
                WriteOutcome::Duplicate
            };
        }

        let mut wrote = WriteOutcome::Written;
        let start = bytes.len();
        match &mut counters.egress {
            None => framing.stanza(stanza, bytes),
            Some(egress) => {
                wrote = egress.write(stanza, bytes);
                if bytes.len() == start && !counters.is_unacknowledged {
                    egress.skipped.push_back(number);
                }
            }
        }

        counters.written = number;
        let interval = if counters.pings_server() {
            SERVER_PING_INTERVAL
        } else if counters.peer_confirms() {
            ACK_REQUEST_INTERVAL
        } else {
            return wrote;
        };

        counters.since_ack_request += 1;
        if counters.since_ack_request >= interval {
            framing.enclose(bytes, |bytes| counters.write_ack_request(bytes));
        }
        wrote
    }

    /// Writes `<a/>` with the number of stanzas that the session has handled.
    pub fn write_handled(&mut self, h: u32, bytes: &mut Vec<u8>) {
        let framing = self.framing();
        let Some(counters) = &mut self.sm_counters else {
            return;
        };

        let h = counters.next_ack(h).wrapping_sub(counters.received_base);
        framing.enclose(bytes, |bytes| {
            drop(write!(bytes, "<a xmlns='{}' h='{h}'/>", ns::SM))
        });
    }

    /// The other server has enabled stream management. From now on both sides count.
    pub(super) fn enable_acks(&mut self) {
        if let Some(counters) = &mut self.sm_counters {
            counters.is_unacknowledged = false;
            counters.base = counters.written;
            if let Some(egress) = &mut counters.egress {
                egress.skipped.clear();
            }
        }

        self.start_counting();
    }

    /// The other server counts its stanzas from now on.
    pub(super) fn start_counting(&mut self) {
        if let Some(counters) = &mut self.sm_counters {
            counters.received_base = counters.received;
            counters.ack_sent = counters.received;
        }
    }

    /// The peer has refused stream management.
    pub(super) fn disable_acks(&mut self) {
        if let Some(counters) = &mut self.sm_counters {
            counters.is_unacknowledged = true;
        }
    }

    /// Reports that all output of [`Stream::write_counted`] was flushed. For a peer that confirms
    /// nothing, returns the number of the last stanza that counts as confirmed, if it is new.
    pub fn confirm_flushed(&mut self) -> Option<u32> {
        let counters = self.sm_counters.as_mut().filter(|it| !it.peer_confirms())?;
        // A component need not answer the closing tag, and a planned close must repeat nothing.
        let waits =
            counters.pings_server() || counters.pings.is_some() && counters.closing.is_none();
        let held = if waits { UNANSWERED_MAX } else { 0 };
        counters.confirm(counters.written.wrapping_sub(held))
    }

    /// The number of the last stanza that was written, if the stream is managed.
    pub fn last_written(&self) -> Option<u32> {
        self.sm_counters.as_ref().map(|counters| counters.written)
    }

    /// The number that the peer has acknowledged last, if the stream is managed.
    pub fn last_acked(&self) -> Option<u32> {
        self.sm_counters.as_ref().map(|counters| counters.acked)
    }

    /// Whether stanzas were written since the last request for an acknowledgement; see
    /// [`super::Timeout::Ack`].
    pub fn needs_ack_request(&self) -> bool {
        self.sm_counters
            .as_ref()
            .is_some_and(|counters| counters.since_ack_request > 0)
    }
}

/// Reads `<r/>` or `<a/>` at the front of these bytes, if it is written as nearly all clients do.
/// Returns the rest, too.
fn parse_ack_element(bytes: &[u8]) -> Option<(AckElement, &[u8])> {
    let (name, rest) = bytes.strip_prefix(b"<")?.split_first()?;
    let single = rest.strip_prefix(b" xmlns='urn:xmpp:sm:3'");
    let rest = single.or_else(|| rest.strip_prefix(b" xmlns=\"urn:xmpp:sm:3\""))?;

    let (ack, rest) = match name {
        b'r' => (AckElement::Request, rest),
        b'a' => {
            let (quote, rest) = rest.strip_prefix(b" h=")?.split_first()?;
            let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
            let h = std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()?;
            let rest = rest[digits..].strip_prefix(&[*quote])?;
            (
                AckElement::Ack(h),
                matches!(quote, b'\'' | b'"').then_some(rest)?,
            )
        }
        _ => return None,
    };

    let end = rest
        .strip_prefix(b"/>")
        .or_else(|| rest.strip_prefix(b" />"));
    Some((ack, end?))
}

/// Reads `<resume/>`. `None`: an attribute is missing or invalid.
pub(super) fn parse_resume(element: &Element) -> Option<ResumeRequest> {
    Some(ResumeRequest {
        previd: element.attr("previd")?.to_owned(),
        h: h(element)?,
    })
}

/// The attribute `h`: the number of stanzas that the sender has handled.
fn h(element: &Element) -> Option<u32> {
    element.attr("h")?.trim().parse().ok()
}

fn refuse(state: State, condition: Condition, step: &mut StreamStep<'_>) -> State {
    write_failed(None, condition, step);
    state
}

/// The request of the client failed (§6).
fn write_failed(h: Option<u32>, condition: Condition, step: &mut StreamStep<'_>) {
    step.element(&failed(h, condition));
}
