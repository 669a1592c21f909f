//! Counts the messages of an account for the usage of its domain.
//!
//! Clients and sockets repeat messages after a failure. Only the entity recognises a repetition, so
//! the socket cannot count them.

use muster_proto::classify::{Content, classify};
use muster_proto::machine::{Input, SessionId};
use muster_proto::stanza::{Facts, Kind, Stanza};

use super::{EntityActor, EntityKind};
use crate::delivery::completion::DeliveryContext;
use crate::delivery::input::{self, ClientInput};

/// A message of a client that the machine has not handled before.
pub(super) struct NewMessage {
    sid: SessionId,
    /// The number of the stanza in a managed stream.
    number: Option<u32>,
}

impl<M: EntityKind> EntityActor<M> {
    /// Examines an input before its step. Returns it if it is a client's message that is not
    /// counted yet. Receipts, chat states and the like are no messages here.
    pub(super) fn new_message(
        &self,
        input: &Input,
        delivery: &DeliveryContext,
    ) -> Option<NewMessage> {
        // `is_repeated`: a former owner has already begun to handle this input.
        if !M::IS_ACCOUNT || delivery.is_repeated {
            return None;
        }
        let ClientInput::Event { sid, number, .. } = ClientInput::of(input) else {
            return None;
        };
        let stanza = input::stanza(input)?;

        let is_counted = matches!(stanza.kind, Kind::Message(_)) && has_content(stanza);
        // The machine has taken this number before if the client repeats the stanza after a
        // resumption. A stream without XEP-0198 has no numbers.
        let is_known = || number.is_some_and(|number| self.has_accepted(sid, number));
        (is_counted && !is_known()).then_some(NewMessage { sid, number })
    }

    /// Counts the message after its step, unless the machine has ignored it. The client
    /// then sends it again.
    pub(super) fn count_message(&self, message: NewMessage) {
        if message
            .number
            .is_none_or(|number| self.has_accepted(message.sid, number))
        {
            self.context.diagnostics.usage.count_message(&self.address);
        }
    }
}

/// Whether a message has a body, an encrypted payload or a file. No further element can
/// change that answer.
///
/// The facts are flags for the children of the stanza. `VISIBLE` is content that a client shows
/// although it is no body, such as a file. `KEY_TRANSPORT` is an OMEMO element without a payload.
/// `ENCRYPTED` is any element of end-to-end encryption, also a mere marker.
fn has_content(message: &Stanza) -> bool {
    let facts = message.facts;
    if facts.contains(Facts::VISIBLE) {
        return true;
    }
    if facts.contains(Facts::KEY_TRANSPORT) && has_payload_beside_key(message) {
        return true;
    }

    let is_encrypted = facts.contains(Facts::ENCRYPTED) && !facts.contains(Facts::KEY_TRANSPORT);
    (facts.contains(Facts::BODY) || is_encrypted) && !is_only_signal(message)
}

/// Some clients add an empty body or an encryption marker (XEP-0380) to these signals. With a text,
/// a message has another class.
fn is_only_signal(message: &Stanza) -> bool {
    message
        .facts
        .intersects(Facts::CHAT_STATE | Facts::RECEIPT | Facts::MARKER | Facts::KEY_TRANSPORT)
        && matches!(
            classify(message).content,
            Content::Typing | Content::Receipt | Content::KeyTransport
        )
}

/// Whether an OMEMO element without a payload accompanies the payload of XEP-0384,
/// XEP-0373 or XEP-0027.
fn has_payload_beside_key(message: &Stanza) -> bool {
    let count = |name| message.tags(name).count();
    // A private message in a room has one `<x/>` that is no payload.
    let of_room = usize::from(message.facts.contains(Facts::MUC_USER));
    count("payload") > 0 || count("openpgp") > 0 || count("x") > of_room
}
