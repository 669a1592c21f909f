//! The entities, replicas and messages that a node holds. [`crate::context`] shares them, and the
//! later layers change them.

pub mod lifecycle;
pub mod lock_messages;
pub mod maintenance;
pub mod moving_slots;
pub mod registry;
pub mod replicas;
pub mod stops;
pub mod unconfirmed;
