//! Slots: the unit of ownership, replication, handover and fencing.

mod handled;
pub mod handover;
mod replica_set;

pub use handled::HandledNumbers;
pub use replica_set::{Lsn, ReplicaSet};
