//! Contains poison messages: inputs whose handling ends the process, for example by exhausting its memory.
//!
//! Sockets, nodes, journals, clients and other servers all repeat inputs that a dead owner has not confirmed. Two mechanisms
//! end that:
//!
//! - **Repetition limits.** The holder of a stanza counts the owners that died before they confirmed it. This needs no restart and no store,
//!   but cannot tell the poison from the stanzas beside it.
//! - **The quarantine.** After a death, each node records in a file which inputs it is handling. A restarted node publishes that record.
//!   This finds the exact input, also if its holder has died or a client repeats it in a new session.

mod crash_log;
mod fingerprint;
mod quarantine;

use std::sync::Arc;

use muster_proto::machine::{SocketId, ToSocket};
use muster_proto::session::SmEvent;
use muster_proto::stanza::{Condition, Stanza, StanzaError};

use crate::context::NodeContext;
use crate::replication::completion::DeliveryContext;
pub use fingerprint::Fingerprint;
pub use quarantine::{Quarantine, follow_quarantine};

/// A stanza is refused when this number of owners has died without confirming it.
pub const INPUT_DEATHS_MAX: u8 = 3;
/// The same limit for pending effects. It is higher, so that they outlast the deaths that a poisonous input causes.
pub const EFFECT_DEATHS_MAX: u8 = 8;

/// Why an input or an effect is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It has reached its repetition limit. It may be harmless, and a dead owner may have delivered it.
    Repetitions,
    /// Processes died while they handled it.
    Quarantine,
}

impl Reason {
    fn name(self) -> &'static str {
        match self {
            Self::Repetitions => "repetitions",
            Self::Quarantine => "quarantine",
        }
    }

    fn error(self) -> StanzaError {
        match self {
            Self::Repetitions => Condition::ResourceConstraint
                .text("The server failed several times. This may not have been delivered."),
            Self::Quarantine => Condition::PolicyViolation
                .text("The server cannot process this. Please do not send it again."),
        }
    }

    /// The error for the sender of a stanza. It does not repeat the content, which may be the cause.
    fn answer(self, stanza: &Stanza) -> Option<Stanza> {
        let mut head = stanza.clone();
        head.set_children([]);
        head.error(self.error())
    }
}

impl NodeContext {
    /// Counts and logs a refusal. `sender` is the account or room from which the input or effect came.
    pub fn report_poison(&self, sender: Option<&jid::Jid>, stanza: Option<&Stanza>, reason: Reason) {
        metrics::counter!("muster_poison_refused_total", "reason" => reason.name()).increment(1);
        tracing::error!(
            reason = reason.name(),
            from = sender.map(|jid| display(self.redacted(jid))),
            to = stanza.and_then(|stanza| stanza.to.as_ref()).map(|jid| display(self.redacted(jid))),
            kind = stanza.map(|stanza| stanza.kind.name()),
            bytes = stanza.map(Stanza::content_bytes),
            "a possible poison message was refused"
        );
    }

    /// Routes an error to the sender of a stanza. The caller settles the completion.
    pub fn refuse_poison(self: &Arc<Self>, stanza: &Stanza, reason: Reason, delivery: &DeliveryContext) {
        self.report_poison(stanza.from.as_ref(), Some(stanza), reason);
        if let Some(error) = reason.answer(stanza) {
            self.route(error, delivery.for_effect(crate::router::REFUSED, 0));
        }
    }

    /// Refuses a stanza that a connection of `account` has read. `number` is its number in a managed stream.
    ///
    /// Returns the event that replaces the stanza, so that the numbers of the connection have no gap.
    pub fn refuse_poison_of_socket(
        self: &Arc<Self>,
        (account, socket): (&jid::BareJid, SocketId),
        number: Option<u32>,
        stanza: &Stanza,
        reason: Reason,
    ) -> SmEvent {
        // Only stanzas of other servers and components have a sender here. Their errors may need another connection.
        let error = if stanza.from.is_some() {
            self.refuse_poison(stanza, reason, &DeliveryContext::default());
            None
        } else {
            self.report_poison(Some(account), Some(stanza), reason);
            reason.answer(stanza)
        };
        if let Some(number) = number {
            return SmEvent::Answered(number, error);
        }
        if let Some(error) = error {
            self.send_to_socket(socket, ToSocket::Stanza(error));
        }
        // No stored message has the id 0, so this event has no effect.
        SmEvent::Written(0)
    }
}

#[cfg(test)]
mod tests;
