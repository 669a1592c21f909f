//! The state of a node's queue of writes, and the stanzas that are refused in each state.
//!
//! The write of an accepted stanza is never given up. So the queue stays bounded only if stanzas are refused before they
//! have any effect.

use serde::{Deserialize, Serialize};

use crate::stanza::{Condition, ErrorType, IqType, Kind, MessageType, PresenceType, Stanza, StanzaError};

/// The state of a queue of writes, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QueueState {
    /// The store accepts writes.
    #[default]
    Normal,
    /// The store does not accept writes, and the queue has room.
    Stalled,
    /// The queue has reached its limit. New messages are refused.
    Full,
    /// The queue has reached twice its limit. Everything that can cause a write is refused, except for leaving.
    Overfull,
}

impl QueueState {
    /// Whether a new stanza is refused.
    pub fn refuses(self, stanza: &Stanza) -> bool {
        match stanza.kind {
            _ if self < Self::Full => false,
            Kind::Message(kind) => kind != MessageType::Error && !stanza.facts.only_chat_state(),
            Kind::Presence(PresenceType::Unavailable | PresenceType::Error | PresenceType::Probe) => false,
            Kind::Presence(_) | Kind::Iq(IqType::Set) => self == Self::Overfull,
            Kind::Iq(_) => false,
        }
    }
}

/// The error for a refused stanza (RFC 6120 §8.3.3.18).
pub(crate) fn refusal() -> StanzaError {
    let text = "This was not sent, because the server cannot save it now. Please try again later.";
    Condition::ResourceConstraint.text(text).of_type(ErrorType::Wait)
}
