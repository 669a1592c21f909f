//! Messages between nodes: their types, unconfirmed messages, and messages that cannot be decoded.

pub mod body;
pub mod deliveries;
pub mod dispatcher;
pub mod message;
pub mod unreadable;
