//! Observations of the nodes, several in each second.

use std::time::Duration;

use muster_testbed::Member;
use serde::Serialize;

/// The last known state of all nodes at one time. The status of a node can be older than that time.
#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    /// The time since the start of the run.
    pub at: Duration,
    /// The status of each node. Empty if the node does not run or does not answer.
    pub nodes: Vec<Option<NodeSample>>,
}

/// The status of a node.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NodeSample {
    /// The process id.
    pub pid: u32,
    /// The number of restores before the start of that process. The epochs begin again
    /// after each restore.
    pub restores: usize,
    /// Whether the node reports that it is ready.
    pub ready: bool,
    /// The epoch of the node's active view.
    pub epoch: u64,
    /// The epoch of the newest view that it knows.
    pub view_epoch: u64,
    /// The members of that view.
    pub members: Vec<Member>,
    /// Slots that are being handed over to or from the node.
    pub moving: usize,
    /// Slots without a replica, if the node reports them.
    pub under_replicated: Option<u64>,
    /// Resident memory, in KiB.
    pub rss_kib: u64,
    /// The entries for other sites in the outboxes that the node owns.
    pub backlog: u64,
}
