//! Replicas of owned entities: each change is at the slot's backup node before its
//! effects are released.
//!
//! While a new backup receives its replicas, an older complete replica always exists. The previous
//! backup keeps one, and so does an owner that has handed the entity over. A node that leaves the
//! cluster stays until the new replica is complete. The owner revokes the older replicas before its
//! next commit, so no replica lacks a committed change. Each snapshot names the epoch of its view,
//! so it never replaces a newer one.

mod backup;
mod encoding;
pub mod repair;
mod revocation;
pub mod sender;
pub(crate) mod unsent;
