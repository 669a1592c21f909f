//! Applies the [rules](crate::rules) to the stanzas of an entity.

mod answer;
pub mod ask;
mod stanzas;

pub(crate) use answer::{refusing_rule, remove_marks, result_of};
pub(crate) use ask::{enforce_at_service, enforce_in_room};
pub use stanzas::{against_inviter, of_incoming, of_outgoing, of_room};
pub(crate) use stanzas::{enforce, of_external, of_service};
