//! Identifiers that the cluster and the state machines share. They have a crate of their own, so
//! that `muster_cluster` and `muster_proto` need not import each other.
//!
//! Begin with [`Slot`] and [`Incarnation`].

mod slot;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use slot::{Slot, hash64};

/// One membership of a node. A restart, or a rejoin after a removal from the view, begins a higher
/// incarnation. The value is the microseconds since 1970 at that start, and is below 2^53. No node
/// has the default value.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
