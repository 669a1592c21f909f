//! Errors that several requests to a room share. Clients show their texts to people.

use crate::stanza::{Condition, ErrorType, StanzaError};

/// The room does not exist. A locked room gives the same answer (XEP-0045 §7.2.10).
pub(super) fn no_room() -> StanzaError {
    Condition::ItemNotFound.text("This room does not exist, or it is not open yet.")
}

/// The sender is not an occupant.
pub(super) fn not_inside() -> StanzaError {
    Condition::NotAcceptable.text("You are not in this room.")
}

/// No occupant has the nickname.
pub(super) fn no_occupant() -> StanzaError {
    Condition::ItemNotFound.text("Nobody in this room has that nickname.")
}

/// The request needs an owner of the room.
pub(super) fn owners_only() -> StanzaError {
    Condition::Forbidden.text("Only owners of this room may do that.")
}

/// The request does not follow the protocol.
pub(super) fn malformed(what: &str) -> StanzaError {
    Condition::BadRequest.text(format!(
        "The room does not understand this request: {what}."
    ))
}

/// The lists of the room are full.
pub(super) fn lists_full() -> StanzaError {
    Condition::ResourceConstraint
        .text("The lists of this room are full.")
        .of_type(ErrorType::Cancel)
}
