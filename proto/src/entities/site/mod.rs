//! The entities that keep stanzas for other [sites](crate::site), and the receipts of a step.

pub mod held;
pub mod outbox;
pub mod receipts;
