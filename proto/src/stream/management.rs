//! Stream management (XEP-0198): its elements, and the numbers of this connection. The session keeps all state that
//! outlives the connection.

use std::io::Write as _;

use jid::FullJid;
use minidom::Element;

use super::framing::Output;
use super::oversize::Egress;
use super::pings::Pings;
use super::{Effect, Framing, Input, Profile, State, Stream, StreamCondition, StreamError};
use crate::machine::{Env, Resumption};
use crate::ns;
use crate::session::{SessionRequest, SmEvent};
use crate::sm_queue::is_ahead;
use crate::stanza::{Condition, Stanza};
use crate::xml::reader::Reader;
use crate::xml::{Build, el};

/// The number of stanzas after which an acknowledgement is requested.
const ASK_EVERY: u32 = 8;
const ASK: &[u8] = b"<r xmlns='urn:xmpp:sm:3'/>";

/// The result of writing a numbered stanza.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The stanza was written now.
    Now,
    /// The stanza was written before.
    Before,
    /// The stanza was not written, because an earlier stanza is missing.
    NotYet,
    /// The stanza exceeds a limit of the other side and counts as written. The caller passes this error to the session, like
    /// [`Effect::Stanza`].
    Refused(Option<Stanza>),
}

/// The counters of a managed stream, modulo 2^32.
#[derive(Debug, Default)]
pub(super) struct SmCounters {
    /// The number of the last received stanza.
    heard: u32,
    /// The number of the last written stanza.
    pub(super) wrote: u32,
    /// Stanzas written since the last request for an acknowledgement.
    unasked: u32,
    /// The number that the client acknowledged last. An acknowledgement that repeats it costs the session nothing.
    pub(super) acked: u32,
    /// The highest number that this server has acknowledged.
    told: u32,
    /// The other side does not support stream management. Written stanzas count as acknowledged, and only the session
    /// counts.
    is_silent: bool,
    /// Set if the other side is a component.
    pub(super) pings: Option<Box<Pings>>,
    /// Set if the other side is a component or a server.
    egress: Option<Box<Egress>>,
    /// The difference between the numbers of the session and the count of the other side.
    base: u32,
    /// The number of the last stanza that was received before the peer began to count. Only other servers begin late.
    heard_base: u32,
}

/// `<r/>` or `<a/>`, which managed clients send with every few stanzas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AckElement {
    /// `<r/>`
    Asks,
    /// `<a/>`
    Has(u32),
}

impl SmCounters {
    /// The counters of a connection that resumes a session.
    fn resumed(how: &Resumption) -> Self {
        let Resumption { heard, sent, .. } = *how;
        Self { heard, wrote: sent, acked: sent, told: heard, ..Self::default() }
    }

    /// The counters of a new connection of an external domain. A peer that acknowledges stanzas starts counting here.
    pub(super) fn joined(how: &Resumption, is_acknowledged: bool, egress: Egress) -> Self {
        let egress = Some(Box::new(egress));
        Self {
            base: how.sent,
            heard_base: how.heard,
            is_silent: !is_acknowledged,
            egress,
            ..Self::resumed(how)
        }
    }

    /// The number to acknowledge when the session reports `h`. It never decreases, although the report of a former owner can
    /// arrive late.
    fn tell(&mut self, h: u32) -> u32 {
        if is_ahead(h, self.told) {
            self.told = h;
        }
        self.told
    }

    /// Counts a stanza of the other side, and returns its number.
    fn count(&mut self) -> u32 {
        self.heard = self.heard.wrapping_add(1);
        self.heard
    }

    /// Whether the peer confirms stanzas, by acknowledgements or by answers to pings.
    fn is_answered(&self) -> bool {
        !self.is_silent || self.pings.as_ref().is_some_and(|pings| pings.are_answered)
    }

    /// Writes a request for an acknowledgement: `<r/>`, or a ping for a component.
    fn write_question(&mut self, bytes: &mut Vec<u8>) {
        self.unasked = 0;
        match &self.pings {
            Some(pings) => pings.write(self.wrote, bytes),
            None => bytes.extend_from_slice(ASK),
        }
    }

    fn take(&mut self, short: AckElement, out: &mut Output<'_>) {
        let AckElement::Has(h) = short else {
            return out.push(Effect::SmEvent(SmEvent::AckRequested(self.heard)));
        };
        if let Some(egress) = &mut self.egress {
            self.base = self.base.wrapping_add(egress.acknowledge(h.wrapping_add(self.base)));
        }
        let h = h.wrapping_add(self.base);
        if h != self.acked {
            self.acked = h;
            out.push(Effect::SmEvent(SmEvent::Acked(h)));
        }
    }
}

impl Stream {
    /// Handles an element of stream management.
    pub(super) fn manage(
        &mut self,
        state: State,
        element: &Element,
        out: &mut Output<'_>,
    ) -> Result<State, StreamError> {
        match (state, element.name(), &mut self.numbers) {
            (State::Open(jid), "enable", None) => match enable(element) {
                Some(word) => {
                    out.push(Effect::SmEvent(word));
                    Ok(State::Enabling(jid))
                }
                None => Ok(refuse(State::Open(jid), Condition::BadRequest, out)),
            },
            // §3: at most one attempt.
            (State::Open(..), "enable", Some(_)) => {
                write_failed(None, Condition::UnexpectedRequest, out);
                let why = "stream management is enabled already";
                Err(StreamError::because(StreamCondition::PolicyViolation, why))
            }
            (State::Unbound, "resume", _) => Ok(Self::resume(element, out)),
            (state @ State::Open(..), "r", Some(numbers)) => {
                numbers.take(AckElement::Asks, out);
                Ok(state)
            }
            (state @ State::Open(..), "a", Some(numbers)) => match h(element) {
                Some(h) => {
                    numbers.take(AckElement::Has(h), out);
                    Ok(state)
                }
                None => Ok(refuse(state, Condition::BadRequest, out)),
            },
            // §3: before login or bind; acknowledgements without stream management; resumption after binding a
            // resource.
            (state, "enable" | "resume" | "a" | "r", _) => {
                Ok(refuse(state, Condition::UnexpectedRequest, out))
            }
            _ => Err(StreamCondition::UnsupportedStanzaType.into()),
        }
    }

    /// Consumes `<r/>` or `<a/>` in its usual spelling without the XML parser. These elements are frequent, and parsing one
    /// costs half as much as a stanza.
    pub(super) fn take_ack_element(&mut self, bytes: &mut &[u8], out: &mut Output<'_>) -> bool {
        let (State::Open(_), Some(numbers)) = (&self.state, &mut self.numbers) else { return false };
        if numbers.is_silent {
            return false;
        }
        let is_between = self.reader.as_ref().is_some_and(Reader::is_between);
        let Some((short, rest)) = short(bytes).filter(|_| is_between) else { return false };
        numbers.take(short, out);
        *bytes = rest;
        true
    }

    /// Handles an answer of the session about stream management, or the timeout for an acknowledgement request.
    pub(super) fn managed(
        &mut self,
        state: State,
        input: Input<'_>,
        env: &Env<'_>,
        out: &mut Output<'_>,
    ) -> State {
        match (state, input) {
            (State::Enabling(jid), Input::Enabled { id, max }) => self.enabled(jid, id, max, out),
            (State::Enabling(jid), Input::NotEnabled(condition)) => refuse(State::Open(jid), condition, out),
            (State::Joining, Input::Resumed(how)) => self.joined(how, env, out),
            (State::Resuming(id), Input::Resumed(how)) => self.resumed(id, how, out),
            (State::Resuming(_), Input::NotResumed(h)) => {
                // §5: the client may bind a resource now.
                write_failed(h, Condition::ItemNotFound, out);
                State::Unbound
            }
            (state, Input::Timeout(_)) if self.needs_ack_request() => {
                self.ask(out);
                state
            }
            // The input is outdated.
            (state, _) => state,
        }
    }

    /// Confirms `<enable/>` and starts counting.
    fn enabled(&mut self, jid: FullJid, id: Option<String>, max: u32, out: &mut Output<'_>) -> State {
        out.element(&enabled(id, max));
        self.numbers = Some(Box::default());
        State::Open(jid)
    }

    /// Handles `<resume/>` (§5).
    fn resume(element: &Element, out: &mut Output<'_>) -> State {
        let Some((id, h)) = session(element) else {
            return refuse(State::Unbound, Condition::BadRequest, out);
        };
        out.push(Effect::Enter(SessionRequest::Resume { id: id.clone(), h }));
        State::Resuming(id)
    }

    /// The session continues on this connection.
    fn resumed(&mut self, previd: String, how: Resumption, out: &mut Output<'_>) -> State {
        let (jid, resumed) = self.resumed_as(previd, how);
        out.element(&resumed);
        State::Open(jid)
    }

    /// Restores the counters of a resumed session. Returns the client's address and `<resumed/>`.
    pub(super) fn resumed_as(&mut self, previd: String, how: Resumption) -> (FullJid, Element) {
        self.numbers = Some(Box::new(SmCounters::resumed(&how)));
        (how.jid, el("resumed", ns::SM).with("previd", previd).with("h", how.heard.to_string()))
    }

    /// Whether the session counts the client's stanzas.
    pub fn is_managed(&self) -> bool {
        self.numbers.is_some()
    }

    /// Whether the connection ends without the end of the stream: the node stops, and the client can resume at another one.
    /// RFC 7395 §3.6 expects `<close/>` before a WebSocket closes.
    pub(super) fn may_stay_unfinished(&self, error: &StreamError) -> bool {
        error.condition == StreamCondition::SystemShutdown
            && self.is_client()
            && self.is_managed()
            && self.framing() == Framing::Document
    }

    /// Counts a stanza of the client; its number, if the stream is managed.
    pub(super) fn count(&mut self) -> Option<u32> {
        self.numbers.as_mut().filter(|numbers| !numbers.is_silent).map(|numbers| numbers.count())
    }

    /// Passes a stanza of the peer to its session, with a number if the stream is managed.
    pub(super) fn forward(&mut self, stanza: Stanza, out: &mut Output<'_>) {
        out.push(match self.count() {
            Some(number) => Effect::SmEvent(SmEvent::Stanza(number, stanza)),
            None => Effect::Stanza(stanza),
        });
    }

    /// The stream itself answers a stanza. Counted stanzas must pass the session, in both directions.
    pub(super) fn answer(&mut self, answer: Option<Stanza>, jid: &FullJid, out: &mut Output<'_>) {
        let number = match (self.profile, &mut self.numbers) {
            // The session chooses the connection to another server, so it needs the answer also without stream management.
            (Profile::Server, Some(numbers)) => Some(numbers.count()),
            _ => self.count(),
        };
        let to_client = |answer: Stanza| if self.is_client() { answer.with_to(jid.clone()) } else { answer };
        match (number, answer.map(to_client)) {
            (Some(number), answer) => out.push(Effect::SmEvent(SmEvent::Answered(number, answer))),
            (None, Some(answer)) => out.stanza(&answer),
            (None, None) => {}
        }
    }

    /// Asks a managed client for an acknowledgement, perhaps only to check the connection. Returns whether the client
    /// is managed.
    pub(super) fn ask(&mut self, out: &mut Output<'_>) -> bool {
        let Some(numbers) = self.numbers.as_mut().filter(|numbers| numbers.is_answered()) else {
            return false;
        };
        out.write(|framing, bytes| framing.enclose(bytes, |bytes| numbers.write_question(bytes)));
        true
    }

    /// Writes a numbered stanza if it is the next one. Requests an acknowledgement after every few stanzas.
    pub fn write_counted(&mut self, number: u32, stanza: &Stanza, bytes: &mut Vec<u8>) -> WriteOutcome {
        let framing = self.framing();
        let Some(numbers) = self.numbers.as_mut() else { return WriteOutcome::NotYet };
        if number != numbers.wrote.wrapping_add(1) {
            return if is_ahead(number, numbers.wrote) { WriteOutcome::NotYet } else { WriteOutcome::Before };
        }
        let (mut wrote, start) = (WriteOutcome::Now, bytes.len());
        match &mut numbers.egress {
            None => framing.stanza(stanza, bytes),
            Some(egress) => {
                wrote = egress.write(stanza, bytes);
                if bytes.len() == start && !numbers.is_silent {
                    egress.skipped.push_back(number);
                }
            }
        }
        numbers.wrote = number;
        if !numbers.is_answered() {
            return wrote;
        }
        numbers.unasked += 1;
        if numbers.unasked >= ASK_EVERY {
            framing.enclose(bytes, |bytes| numbers.write_question(bytes));
        }
        wrote
    }

    /// Writes `<a/>` with the number of stanzas that the session has handled.
    pub fn write_handled(&mut self, h: u32, bytes: &mut Vec<u8>) {
        let framing = self.framing();
        let Some(numbers) = &mut self.numbers else { return };
        let h = numbers.tell(h).wrapping_sub(numbers.heard_base);
        framing.enclose(bytes, |bytes| drop(write!(bytes, "<a xmlns='{}' h='{h}'/>", ns::SM)));
    }

    /// The other server has enabled stream management. From now on both sides count.
    pub(super) fn acknowledge(&mut self) {
        if let Some(numbers) = &mut self.numbers {
            (numbers.is_silent, numbers.base) = (false, numbers.wrote);
            numbers.egress.iter_mut().for_each(|egress| egress.skipped.clear());
        }
        self.start_counting();
    }

    /// The other server counts its stanzas from now on.
    pub(super) fn start_counting(&mut self) {
        if let Some(numbers) = &mut self.numbers {
            (numbers.heard_base, numbers.told) = (numbers.heard, numbers.heard);
        }
    }

    /// The peer has refused stream management.
    pub(super) fn stop_counting(&mut self) {
        if let Some(numbers) = &mut self.numbers {
            numbers.is_silent = true;
        }
    }

    /// Reports that all output of [`Stream::write_counted`] was flushed. For a peer without acknowledgements, returns the
    /// number of the last stanza if it is new.
    pub fn has_left(&mut self) -> Option<u32> {
        let numbers = self.numbers.as_mut().filter(|it| !it.is_answered() && it.acked != it.wrote)?;
        numbers.acked = numbers.wrote;
        Some(numbers.wrote)
    }

    /// The number of the last stanza that was written, if the stream is managed.
    pub fn wrote(&self) -> Option<u32> {
        self.numbers.as_ref().map(|numbers| numbers.wrote)
    }

    /// Whether stanzas were written since the last request for an acknowledgement; see [`super::Timeout::Ack`].
    pub fn needs_ack_request(&self) -> bool {
        self.numbers.as_ref().is_some_and(|numbers| numbers.unasked > 0)
    }
}

/// The answer to a client whose stream is managed from now on. With an id, the session can be resumed within this
/// number of seconds.
pub(crate) fn enabled(id: Option<String>, max: u32) -> Element {
    let resume = id.is_some().then_some("true");
    let max = id.is_some().then(|| max.to_string());
    el("enabled", ns::SM).with_some("resume", resume).with_some("id", id).with_some("max", max)
}

/// Reads `<enable/>`.
pub(crate) fn enable(element: &Element) -> Option<SmEvent> {
    let resume = match element.attr("resume") {
        None | Some("false" | "0") => false,
        Some("true" | "1") => true,
        Some(_) => return None,
    };
    let max = match element.attr("max").map(str::trim) {
        None => None,
        Some(max) if !max.is_empty() && max.bytes().all(|byte| byte.is_ascii_digit()) => {
            Some(max.parse().unwrap_or(u32::MAX))
        }
        Some(_) => return None,
    };
    Some(SmEvent::Enable { resume, max })
}

/// Reads `<r/>` or `<a/>` at the front of these bytes, if it is written as nearly all clients do. Returns the rest,
/// too.
fn short(bytes: &[u8]) -> Option<(AckElement, &[u8])> {
    let (name, rest) = bytes.strip_prefix(b"<")?.split_first()?;
    let single = rest.strip_prefix(b" xmlns='urn:xmpp:sm:3'");
    let rest = single.or_else(|| rest.strip_prefix(b" xmlns=\"urn:xmpp:sm:3\""))?;
    let (short, rest) = match name {
        b'r' => (AckElement::Asks, rest),
        b'a' => {
            let (quote, rest) = rest.strip_prefix(b" h=")?.split_first()?;
            let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
            let h = std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()?;
            let rest = rest[digits..].strip_prefix(&[*quote])?;
            (AckElement::Has(h), Some(rest).filter(|_| matches!(quote, b'\'' | b'"'))?)
        }
        _ => return None,
    };
    let end = rest.strip_prefix(b"/>").or_else(|| rest.strip_prefix(b" />"));
    Some((short, end?))
}

/// The session that a client wants to resume, and how many stanzas it has handled there.
pub(super) fn session(element: &Element) -> Option<(String, u32)> {
    Some((element.attr("previd")?.to_owned(), h(element)?))
}

fn h(element: &Element) -> Option<u32> {
    element.attr("h")?.trim().parse().ok()
}

fn refuse(state: State, condition: Condition, out: &mut Output<'_>) -> State {
    write_failed(None, condition, out);
    state
}

/// The request of the client failed (§6).
fn write_failed(h: Option<u32>, condition: Condition, out: &mut Output<'_>) {
    out.element(&failed(h, condition));
}

/// Builds `<failed/>`, with the number of the client's handled stanzas if it is known.
pub(crate) fn failed(h: Option<u32>, condition: Condition) -> Element {
    let failed = el("failed", ns::SM).with_some("h", h.map(|h| h.to_string()));
    failed.child(el(condition.name(), ns::STANZAS))
}
