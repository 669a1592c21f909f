//! Replicas of owned entities: each change is at the slot's backup node before its effects are released.

mod encoding;
pub mod journal;
pub mod repair;
pub mod replicas;
pub mod sender;
