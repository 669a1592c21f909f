//! Replicas of owned entities: each change is at the slot's backup node before its effects are released.
//!
//! While a new backup receives its replicas, an older complete replica always exists. The previous backup keeps one, and so does
//! an owner that has handed the entity over. A node that leaves the cluster stays until the new replica is complete.
//! Each snapshot names the epoch of its view, so it never replaces a newer one.

mod backup;
mod encoding;
pub mod repair;
pub mod sender;
pub(crate) mod unsent;
