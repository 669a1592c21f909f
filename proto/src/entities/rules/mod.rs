//! Applies the [rules](crate::rules) to the stanzas of an entity.

pub mod ask;
mod stanzas;

pub use stanzas::{against_inviter, of_incoming, of_outgoing, of_room};
pub(crate) use stanzas::{enforce, of_external, of_service};
