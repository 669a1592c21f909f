//! The state of a node's queue of writes, and the stanzas that are refused in each state.
//!
//! The write of an accepted stanza is never given up. So the queue stays bounded only if stanzas
//! are refused before they have any effect.

pub use muster_store::QueueState;

use crate::stanza::{
    Condition, ErrorType, IqType, Kind, MessageType, PresenceType, Stanza, StanzaError,
};

/// Checks that the store can take the writes that a new stanza may cause. `record_refusal` must
/// commit a change, so that the next owner does not accept a repetition of the stanza.
pub(crate) fn check(
    stanza: &Stanza,
    queue: QueueState,
    record_refusal: impl FnOnce(),
) -> Result<(), StanzaError> {
    // A room decides about its own messages.
    if refuses(queue, stanza) && stanza.kind != Kind::Message(MessageType::Groupchat) {
        record_refusal();
        return Err(refusal());
    }
    Ok(())
}

/// Whether a new stanza is refused in this state of the queue.
pub(crate) fn refuses(queue: QueueState, stanza: &Stanza) -> bool {
    match stanza.kind {
        _ if queue < QueueState::Full => false,
        Kind::Message(kind) => kind != MessageType::Error && !stanza.facts.only_chat_state(),
        Kind::Presence(PresenceType::Unavailable | PresenceType::Error | PresenceType::Probe) => {
            false
        }
        Kind::Presence(_) | Kind::Iq(IqType::Set) => queue == QueueState::Overfull,
        Kind::Iq(_) => false,
    }
}

/// The error for a refused stanza (RFC 6120 §8.3.3.18).
pub(crate) fn refusal() -> StanzaError {
    let text = "This was not sent, because the server cannot save it now. Please try again later.";
    Condition::ResourceConstraint
        .text(text)
        .of_type(ErrorType::Wait)
}
