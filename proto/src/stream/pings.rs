//! Pings in place of acknowledgements, for components (XEP-0114) and for servers without stream
//! management.
//!
//! Every XMPP library answers pings in stream order (RFC 6120 §8.2.3). So an answer confirms all
//! stanzas before the ping. Until a peer has answered a ping, a stanza counts as confirmed if its
//! connection survives it.
//!
//! A server usually answers on a connection of its own, which can reach another node. So the id of
//! its ping names the connection, and the machine of the domain returns the answer to that socket.

use std::io::Write as _;

use super::Stream;
use super::framing::StreamStep;
use super::management::SmCounters;
use crate::entities::external::partition;
use crate::entities::external::pings::{ID_PREFIX, is_answer, server_prefix};
use crate::entities::machine::Resumption;
use crate::entities::session::SmEvent;
use crate::entities::sm_queue::is_ahead;
use crate::ns;
use crate::stanza::Stanza;

/// The pings of a connection.
#[derive(Debug)]
pub(super) struct Pings {
    /// The id of each ping, without its number.
    prefix: Box<str>,
    /// The local domain that sends the pings.
    from: Box<str>,
    /// The domain of the peer.
    to: Box<str>,
    /// Whether the peer is a server, and no component.
    is_for_server: bool,
    /// Whether the peer has answered one.
    pub(super) are_answered: bool,
}

impl Pings {
    /// Writes a ping whose answer confirms the stanzas up to `number`.
    pub(super) fn write(&self, number: u32, bytes: &mut Vec<u8>) {
        let Self {
            prefix, from, to, ..
        } = self;
        let ping = ns::PING;
        let _ = write!(
            bytes,
            "<iq type='get' id='{prefix}{number}' from='{from}' to='{to}'><ping xmlns='{ping}'/></iq>"
        );
    }

    /// The number in the id of an answer to one of these pings.
    fn number_in(&self, answer: &Stanza) -> Option<u32> {
        let number = answer.id.as_deref()?.strip_prefix(&*self.prefix)?;
        number.parse().ok()
    }
}

impl SmCounters {
    /// Whether the peer is a server that confirms stanzas by pings.
    pub(super) fn pings_server(&self) -> bool {
        self.is_unacknowledged && self.pings.as_ref().is_some_and(|it| it.is_for_server)
    }

    /// Counts the stanzas up to `number` as confirmed. Returns the number if that is new.
    pub(super) fn confirm(&mut self, number: u32) -> Option<u32> {
        let is_new = is_ahead(number, self.acked) && !is_ahead(number, self.written);
        if is_new {
            self.acked = number;
        }
        is_new.then_some(number)
    }
}

impl Stream {
    /// Sends the first ping, which shows whether the component answers pings.
    pub(super) fn begin_pings(&mut self, step: &mut StreamStep<'_>) {
        let (Some(counters), Some(to), Some(own)) = (
            &mut self.sm_counters,
            &self.domain,
            step.options.domains.first(),
        ) else {
            return;
        };

        let pings = Pings {
            prefix: ID_PREFIX.into(),
            from: own.name.as_str().into(),
            to: to.clone(),
            is_for_server: false,
            are_answered: false,
        };
        step.write(|_, bytes| pings.write(counters.written, bytes));
        counters.pings = Some(Box::new(pings));
    }

    /// Prepares the pings for another server. They follow stanzas while the stream is not managed.
    pub(super) fn prepare_server_pings(&mut self, Resumption { sid, jid, .. }: &Resumption) {
        if !self.is_outgoing() && !self.is_bidirectional() {
            return;
        }
        let (Some(counters), Some(own)) = (&mut self.sm_counters, &self.domain) else {
            return;
        };

        counters.pings = Some(Box::new(Pings {
            prefix: server_prefix(partition::number(jid), *sid).into(),
            from: own.clone(),
            to: jid.domain().as_str().into(),
            is_for_server: true,
            are_answered: false,
        }));
    }

    /// Handles a component's answer to a ping as an acknowledgement. Returns whether the stanza
    /// is such an answer. An error is an answer, too.
    pub(super) fn take_ping_reply(&mut self, stanza: &Stanza, step: &mut StreamStep<'_>) -> bool {
        let pings = self.sm_counters.as_ref().and_then(|it| it.pings.as_ref());
        let is_reply = is_answer(stanza)
            && pings.is_some_and(|pings| {
                !pings.is_for_server
                    && pings.number_in(stanza).is_some()
                    && stanza
                        .to
                        .as_ref()
                        .is_some_and(|to| to.as_str() == &*pings.from)
            });

        if !is_reply {
            return false;
        }

        // No ping has followed the stanzas that were written before the first answer.
        let needs_ping = self.last_unanswered().is_some();
        if let Some(number) = self.confirm_answered(stanza) {
            step.push(super::Effect::SmEvent(SmEvent::Acked(number)));
        }
        if needs_ping {
            self.request_ack(step);
        }
        true
    }

    /// Handles the answer to a ping. Returns the number of the last confirmed stanza if it is new.
    pub fn confirm_answered(&mut self, answer: &Stanza) -> Option<u32> {
        let counters = self.sm_counters.as_mut()?;
        let pings = counters.pings.as_mut()?;
        let number = pings.number_in(answer)?;

        pings.are_answered = true;
        // After stream management has begun, only its counts confirm stanzas.
        counters
            .is_unacknowledged
            .then(|| counters.confirm(number))?
    }

    /// The number of the last written stanza, if it waits for a peer that has answered no ping.
    pub fn last_unanswered(&self) -> Option<u32> {
        let counters = self.sm_counters.as_ref()?;
        let is_silent = counters.pings.is_some() && !counters.peer_confirms();
        (is_silent && counters.acked != counters.written).then_some(counters.written)
    }

    /// Reports that the connection has long survived the stanzas up to `number`. That confirms them
    /// if the peer answers no pings. Returns the number if it is new.
    pub fn confirm_survived(&mut self, number: u32) -> Option<u32> {
        self.last_unanswered()?;
        self.sm_counters.as_mut()?.confirm(number)
    }

    /// Reports the closing tag of a peer without stream management. It confirms all stanzas if the
    /// peer answers no pings, or if a server answers our tag. Returns their last number if new.
    pub fn confirm_closed(&mut self) -> Option<u32> {
        let is_silent = self.last_unanswered().is_some();
        let is_answer = self.has_sent_end();
        let counters = self.sm_counters.as_mut()?;
        (is_silent || is_answer && counters.pings_server())
            .then(|| counters.confirm(counters.written))?
    }
}
