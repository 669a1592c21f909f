//! The numbers of sessions and of connections.

use std::fmt;

use muster_ids::Incarnation;
use serde::{Deserialize, Serialize};

use crate::base::time::Timestamp;

/// Identifies a session within its entity: the time of its start in microseconds, raised
/// above all earlier ids.
///
/// Clients get their ids from the date. Connections of components and servers get them
/// from the cluster time.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct SessionId(pub u64);

impl SessionId {
    /// The id of the next session, which starts at this time.
    pub(crate) fn next_at(self, millis: u64) -> Self {
        Self((millis * 1_000).max(self.0 + 1))
    }

    /// The start of the session, on the clock that gave the id.
    pub(crate) fn start_millis(self) -> u64 {
        self.0 / 1_000
    }

    /// The date at which a client's session started.
    pub fn started_at(self) -> Timestamp {
        Timestamp(self.start_millis())
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A connection on any node of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SocketId {
    /// The incarnation of the node: unique in the cluster for all time.
    pub node: Incarnation,
    /// The number of the connection on that node.
    pub number: u64,
}
