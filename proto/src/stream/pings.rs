//! Pings in place of acknowledgements, which components (XEP-0114) do not have.
//!
//! Every XMPP library answers pings in stream order (RFC 6120 §8.2.3). So an answer confirms all
//! stanzas before the ping. If a component answers no pings, flushed stanzas count as confirmed.

use std::io::Write as _;

use super::Stream;
use super::framing::StreamStep;
use crate::ns;
use crate::session::SmEvent;
use crate::sm_queue::is_ahead;
use crate::stanza::{IqType, Kind, Stanza};

/// The prefix of a ping's id. The number of the last written stanza follows.
const ID_PREFIX: &str = "read-";

/// The pings of a connection.
#[derive(Debug)]
pub(super) struct Pings {
    /// The local domain that sends the pings.
    from: Box<str>,
    /// The domain of the component.
    to: Box<str>,
    /// Whether the component has answered one.
    pub(super) are_answered: bool,
}

impl Pings {
    /// Writes a ping whose answer confirms the stanzas up to `number`.
    pub(super) fn write(&self, number: u32, bytes: &mut Vec<u8>) {
        let Self { from, to, .. } = self;
        let ping = ns::PING;
        let _ = write!(
            bytes,
            "<iq type='get' id='{ID_PREFIX}{number}' from='{from}' to='{to}'><ping xmlns='{ping}'/></iq>"
        );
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
            from: own.name.as_str().into(),
            to: to.clone(),
            are_answered: false,
        };
        step.write(|_, bytes| pings.write(counters.written, bytes));
        counters.pings = Some(Box::new(pings));
    }

    /// Handles the answer to one of these pings as an acknowledgement. Returns whether the stanza
    /// is such an answer. An error is an answer, too.
    pub(super) fn take_ping_reply(&mut self, stanza: &Stanza, step: &mut StreamStep<'_>) -> bool {
        let Some(counters) = &mut self.sm_counters else {
            return false;
        };
        let Some(pings) = &mut counters.pings else {
            return false;
        };

        let is_answer = matches!(stanza.kind, Kind::Iq(IqType::Result | IqType::Error))
            && stanza
                .to
                .as_ref()
                .is_some_and(|to| to.as_str() == &*pings.from);
        let number = stanza
            .id
            .as_deref()
            .and_then(|id| id.strip_prefix(ID_PREFIX)?.parse().ok());
        let Some(number) = number.filter(|_| is_answer) else {
            return false;
        };

        pings.are_answered = true;
        if is_ahead(number, counters.acked) && !is_ahead(number, counters.written) {
            counters.acked = number;
            step.push(super::Effect::SmEvent(SmEvent::Acked(number)));
        }
        true
    }
}
