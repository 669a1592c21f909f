//! Handles each input once: completions, idempotency keys, and the record of handled inputs and pending effects.

pub mod completion;
pub mod input;
pub mod store_outage;
pub mod tracker;
