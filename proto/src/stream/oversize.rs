//! Stanzas over a limit, in both directions. The sender gets an error and the stream
//! continues (XEP-0478 §4).

use std::collections::VecDeque;

use jid::FullJid;
use minidom::Element;

use super::framing::StreamStep;
use super::{Effect, Profile, State, Stream, StreamCondition, StreamError, WriteOutcome};
use crate::entities::machine::Env;
use crate::entities::sm_queue::is_ahead;
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use crate::xml::limits::{Outbound, server_bytes_max};
use crate::xml::{Build, el};

/// Every server accepts stanzas of this size in bytes (RFC 6120 §13.12).
const STANZA_BYTES_MIN: usize = 10_000;

/// The outgoing direction of a stream that many users share.
#[derive(Debug)]
pub(super) struct Egress {
    limits: Outbound,
    profile: Profile,
    /// The other server reads no stanzas on this stream.
    is_receive_only: bool,
    /// The numbers of unacknowledged stanzas that were not written. The session counts them, but
    /// the other side does not. The queue of the session bounds the length.
    pub(super) skipped: VecDeque<u32>,
}

impl Egress {
    /// Writes a stanza that is within the limits. Otherwise writes an error in place of an
    /// answer, or nothing.
    pub(super) fn write(&self, stanza: &Stanza, bytes: &mut Vec<u8>) -> WriteOutcome {
        if self.is_receive_only {
            return WriteOutcome::Refused(None);
        }
        let Err(excess) = self.write_checked(stanza, bytes) else {
            return WriteOutcome::Written;
        };

        let error = refusal("The receiving server or service", &excess);
        if stanza.is_answer()
            && self
                .write_checked(&failed_answer(stanza, &error), bytes)
                .is_err()
        {
            tracing::debug!(
                trace = stanza.trace.0,
                "the head of an answer exceeds the limit of the peer"
            );
        }

        WriteOutcome::Refused(without_content(stanza).error(error))
    }

    /// Writes a stanza. If it exceeds a limit of the peer, removes it from `bytes` again and
    /// returns the excess.
    fn write_checked(&self, stanza: &Stanza, bytes: &mut Vec<u8>) -> Result<(), StreamError> {
        // A component announces no limit, and can request a roster that is larger than any stanza.
        let is_requested =
            self.profile == Profile::Component && stanza.kind == Kind::Iq(IqType::Result);
        let limits = if is_requested {
            self.limits.of_any_size()
        } else {
            self.limits
        };

        let start = bytes.len();
        stanza.without_internal().write(bytes);
        limits
            .check(&bytes[start..])
            .inspect_err(|_| bytes.truncate(start))
    }

    /// The other side has acknowledged `number`. Removes and counts the skipped stanzas
    /// before its next stanza.
    pub(super) fn acknowledge(&mut self, number: u32) -> u32 {
        let mut count = 0;
        while self
            .skipped
            .pop_front_if(|skipped| !is_ahead(*skipped, number.wrapping_add(count + 1)))
            .is_some()
        {
            count += 1;
        }
        count
    }
}

impl Stream {
    /// The outgoing direction of this stream. A server that announces no limit is assumed to have
    /// the configured one.
    pub(super) fn egress(&self, env: &Env<'_>) -> Egress {
        let limits = &env.options.limits;
        let bytes_max = match &self.server {
            Some(server) => server.bytes_max.unwrap_or(limits.stanza_bytes_max),
            None => server_bytes_max(&limits.xml()),
        };

        Egress {
            limits: Outbound::new(&limits.xml(), bytes_max),
            profile: self.profile,
            is_receive_only: self.profile == Profile::Server
                && !self.is_outgoing()
                && !self.is_bidirectional(),
            skipped: VecDeque::new(),
        }
    }

    /// The other side sent a stanza over a limit or with malformed XML. The reader has skipped
    /// its `bytes` bytes.
    pub(super) fn handle_skipped(
        &mut self,
        jid: FullJid,
        stanza: Stanza,
        bytes: usize,
        fault: &StreamError,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let mut error = refusal("The server", fault);
        let reason = fault.text.clone().unwrap_or_default();
        if fault.condition == StreamCondition::PolicyViolation {
            step.push(Effect::TooLarge {
                stanza: stanza.clone(),
                bytes,
                reason,
            });
        } else {
            error.condition = Condition::BadRequest;
            step.push(Effect::Refused {
                stanza: stanza.clone(),
                invalid: None,
                reason,
            });
        }

        if stanza.is_answer() && (self.is_client() || stanza.to.is_some()) {
            self.handle_stanza(jid, failed_answer(&stanza, &error), step)
        } else {
            self.refuse_stanza(jid, stanza, error, step)
        }
    }
}

/// The limit that this server announces to another one (XEP-0478 §3).
pub(super) fn announcement(env: &Env<'_>) -> Element {
    let bytes = el("max-bytes", ns::STREAM_LIMITS)
        .text_of(server_bytes_max(&env.options.limits.xml()).to_string());
    el("limits", ns::STREAM_LIMITS).child(bytes)
}

/// The limit in bytes that another server announces in its features or in `<bidi/>`.
pub(super) fn announced(parent: &Element) -> Option<usize> {
    let bytes = parent
        .get_child("limits", ns::STREAM_LIMITS)?
        .get_child("max-bytes", ns::STREAM_LIMITS)?;
    Some(STANZA_BYTES_MIN.max(bytes.text().trim().parse().ok()?))
}

/// The error for the sender of a stanza over a limit. `subject` names the party that has the limit.
fn refusal(subject: &str, excess: &StreamError) -> StanzaError {
    let reason = excess.text.as_deref().unwrap_or(excess.condition.name());
    Condition::PolicyViolation.text(format!("{subject} does not accept this content: {reason}."))
}

/// A copy of the stanza without its children and its language.
pub(super) fn without_content(stanza: &Stanza) -> Stanza {
    let mut head = stanza.clone();
    head.set_children([]);
    head.lang = None;
    head
}

/// The error that replaces an answer. An answer must not be answered (RFC 6120 §8.3.1), and its
/// receiver waits for it.
fn failed_answer(answer: &Stanza, error: &StanzaError) -> Stanza {
    let mut failed = without_content(answer);
    if failed.kind == Kind::Iq(IqType::Result) {
        failed.kind = Kind::Iq(IqType::Error);
    }
    failed.with(&error.to_element())
}
