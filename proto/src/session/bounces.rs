//! A *bounce* is the error for a message of the user. It can arrive days after the sending
//! session has ended.
//!
//! RFC 6121 §8.5.3.2.1 ignores such an error, so the user would take an acknowledged message for
//! delivered. The account treats it like a chat message instead: other clients get it, or it waits
//! offline. The archive also takes it.

use minidom::Element;

use super::Session;
use crate::classify::classify;
use crate::machine::Env;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::write_queue::QueueState;

/// A bounce as it is stored. It lacks the repeated content, which hints and retractions could not
/// remove from the store.
pub fn without_content(bounce: &Stanza) -> Stanza {
    let is_kept = |child: &&Element| {
        (Facts::ERROR | Facts::STANZA_ID | Facts::MUC_USER)
            .contains(Facts::of(child.name(), &child.ns()))
            || child.is("origin-id", ns::SID)
    };

    let mut stored = bounce.clone();
    stored.set_children(bounce.children().iter().filter(is_kept));
    stored
}

impl Session {
    /// Whether the stanza is a bounce that the account can store now. `is_bounce` excludes errors
    /// for chat states and receipts. `Overfull` means that the queue of writes to the store has
    /// reached twice its limit.
    #[inline]
    pub fn keeps_bounce(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        stanza.kind == Kind::Message(MessageType::Error)
            && classify(stanza).is_bounce()
            && self.exists
            && env.queue != QueueState::Overfull
    }

    /// The kind whose delivery rules apply to the stanza.
    #[inline]
    pub fn delivery_kind(&self, stanza: &Stanza, env: &Env<'_>) -> Kind {
        if self.keeps_bounce(stanza, env) {
            Kind::Message(MessageType::Chat)
        } else {
            stanza.kind
        }
    }
}
