//! Counts the messages of an account for the usage of its domain.
//!
//! Clients and sockets repeat messages after a failure. Only the entity recognises a repetition, so the socket cannot count them.

use muster_proto::classify::{Content, classify};
use muster_proto::machine::{Input, SessionId};
use muster_proto::stanza::Kind;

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
    /// Examines an input before its step. Receipts, chat states and the like are no messages here.
    pub(super) fn new_message(&self, input: &Input, delivery: &DeliveryContext) -> Option<NewMessage> {
        if !M::IS_ACCOUNT || delivery.is_repeated {
            return None;
        }
        let ClientInput::Event { sid, number, .. } = ClientInput::of(input) else { return None };
        let stanza = input::stanza(input)?;

        let is_text = matches!(stanza.kind, Kind::Message(_)) && classify(stanza).content == Content::Text;
        let is_known = || number.is_some_and(|number| self.has_accepted(sid, number));
        (is_text && !is_known()).then_some(NewMessage { sid, number })
    }

    /// Counts the message after its step, unless the machine has ignored it. The client then sends it again.
    pub(super) fn count_message(&self, message: NewMessage) {
        if message.number.is_none_or(|number| self.has_accepted(message.sid, number)) {
            self.context.diagnostics.usage.count_message(&self.address);
        }
    }
}
