//! Observations of the nodes, several in each second.

use std::time::Duration;

use serde::Serialize;

use crate::testbed::Member;

/// The state of all nodes at one time.
#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    /// When.
    pub at: Duration,
    /// The status of each node. Empty if the node does not run or does not answer.
    pub nodes: Vec<Option<NodeSample>>,
}

/// The status of a node.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NodeSample {
    /// Which process.
    pub pid: u32,
    /// Whether it says that clients may be sent to it.
    pub ready: bool,
    /// The epoch that it acts by.
    pub epoch: u64,
    /// The epoch of the newest view that it knows.
    pub view_epoch: u64,
    /// The members of that view.
    pub members: Vec<Member>,
    /// Slots on their way to it or from it.
    pub moving: usize,
    /// Slots with one copy, if it tells.
    pub under_replicated: Option<u64>,
    /// Resident memory, in KiB.
    pub rss_kib: u64,
}
