//! The errors that a client gets when the store has failed.

use crate::stanza::{Condition, ErrorType, StanzaError};
use crate::store::StoreError;

/// The error for a client when a query of the store has failed: it should try again.
pub fn store_error(error: &StoreError) -> StanzaError {
    let condition = match error {
        StoreError::Unavailable(_) | StoreError::Stale => Condition::ResourceConstraint,
        StoreError::Failed(_) | StoreError::Damaged(_) => Condition::InternalServerError,
    };
    condition
        .text("The database has failed. Please try again later.")
        .of_type(ErrorType::Wait)
}

/// The error for a change that the store may have, or may still commit.
///
/// Only the condition of RFC 6120 §8.3.3.17 does not say that the request was refused. XEP-0086
/// equates it with HTTP status 504.
pub fn unknown_outcome() -> StanzaError {
    Condition::RemoteServerTimeout
        .text("This change may or may not be saved. Please try again later.")
}
