//! Answers and reports the inputs that [`crate::poison`] refuses.

use std::sync::Arc;

use muster_proto::machine::{SocketId, ToSocket};
use muster_proto::session::SmEvent;
use muster_proto::stanza::Stanza;

use crate::completion::DeliveryContext;
use crate::context::NodeContext;
use crate::poison::Reason;

impl NodeContext {
    /// Counts and logs a refusal. `sender` is the account or room from which the input or effect came.
    pub fn report_poison(&self, sender: Option<&jid::Jid>, stanza: Option<&Stanza>, reason: Reason) {
        crate::metrics::muster_poison_refused_total(reason.name()).increment(1);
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
