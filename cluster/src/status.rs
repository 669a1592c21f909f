//! The state of the cluster as one node reports it to operators.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Epoch, Fitness, Incarnation, Member, NodeId};

/// The load of a node, as it reports it by gossip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Client connections.
    pub connections: u64,
    /// The logins that wait in the admission queue, and the admitted ones that wait
    /// for a busy cluster.
    #[serde(default)]
    pub waiting_logins: u64,
    /// Client sessions of the accounts that it owns.
    pub sessions: u64,
    /// Rooms it owns.
    pub rooms: u64,
    /// The number of owned slots with an entity that has no replica.
    #[serde(default)]
    pub lacking: u64,
    /// The epoch of the view for which `lacking` was counted. It is older than the node's current
    /// view until the node has checked its replicas.
    #[serde(default)]
    pub epoch: Epoch,
    /// The phase of the node's life.
    pub phase: Phase,
    /// How long the work of online users waits, in milliseconds.
    #[serde(default)]
    pub delay_millis: u64,
    /// How long new clients wait for their admission, in milliseconds.
    #[serde(default)]
    pub admission_wait_millis: u64,
    /// The used share of its processor time, in percent.
    #[serde(default)]
    pub utilization_percent: u8,
    /// The processor time that its slowest thread gets while it has work, in thousandths of a core.
    #[serde(default)]
    pub thread_millicores: u16,
    /// The number of slots that are moving to it.
    #[serde(default)]
    pub arriving: u64,
}

impl Load {
    /// The one limit of overload control: with a longer [`Self::delay`], online users *wait*.
    /// Logins, drains, handovers and backups then slow down. A message passes four threads, so it
    /// takes half a second.
    pub const DELAY_TARGET: Duration = Duration::from_millis(125);

    /// How long the work of online users waits.
    pub fn delay(&self) -> Duration {
        Duration::from_millis(self.delay_millis)
    }

    /// The longer of the delay of online users and the wait of new clients.
    pub fn longest_wait(&self) -> Duration {
        Duration::from_millis(self.delay_millis.max(self.admission_wait_millis))
    }

    /// The utilization, from 0 to 1, plus the longest wait in seconds. Below 1, the rest is
    /// headroom. Above 1, work waits.
    pub fn level(&self) -> f64 {
        f64::from(self.utilization_percent) / 100.0 + self.longest_wait().as_secs_f64()
    }

    /// Whether the node can take more work.
    pub fn has_headroom(&self) -> bool {
        self.level() < 1.0
    }

    /// Whether work and new clients wait at most [`Self::DELAY_TARGET`]. Such a node can take more
    /// work even without headroom, because it combines more messages in each write.
    pub fn keeps_up(&self) -> bool {
        self.longest_wait() <= Self::DELAY_TARGET
    }

    /// Whether work waits for a second or more at a busy node, which its users notice.
    pub fn is_overloaded(&self) -> bool {
        self.level() >= 2.0
    }

    /// Whether every entity that the node owns by the view of that epoch has a replica.
    pub fn is_replicated(&self, epoch: Epoch) -> bool {
        self.epoch >= epoch && self.lacking == 0
    }

    /// Whether the node [has its replicas](Self::is_replicated) in the view of that epoch, and no
    /// slot is still moving to it.
    pub fn is_settled(&self, epoch: Epoch) -> bool {
        self.is_replicated(epoch) && self.arriving == 0
    }
}

/// The phase of a node's life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Not yet serving.
    #[default]
    Starting,
    /// Serving.
    Serving,
    /// Handing over its slots.
    Draining,
}

/// Whether this incarnation is a member, was removed, or has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// It is a member, or is about to join.
    Member,
    /// Others declared this incarnation down, or a newer one took its place: it must stop acting as
    /// an owner. [`Cluster::rejoin`](crate::Cluster::rejoin) takes a new incarnation.
    Evicted,
    /// Another process, which started later, has this node's name. This process must end.
    Replaced,
    /// The store belongs to other nodes; [`Cluster::conflict`](crate::Cluster::conflict) says why.
    /// This process must end.
    Refused,
    /// It left the cluster or was stopped.
    Stopped,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// The epoch of the view.
    pub epoch: Epoch,
    /// The reporting node.
    pub me: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Whether the register answered the last call.
    pub register: bool,
    /// All members, by name.
    pub members: Vec<MemberStatus>,
}

impl Status {
    /// The voters that do not answer this node, if they are more than half of all voters. Otherwise
    /// the list is empty.
    ///
    /// A voter whose link is stalled still answers.
    pub fn missing_majority(&self) -> Vec<NodeId> {
        let voters = || self.members.iter().filter(|seen| seen.member.voter);
        let missing: Vec<_> = voters()
            .filter(|seen| seen.is_missing())
            .map(|seen| seen.member.node.clone())
            .collect();

        if 2 * missing.len() > voters().count() {
            missing
        } else {
            Vec::new()
        }
    }
}

/// A member as one node sees it.
#[derive(Clone, Debug, Serialize)]
pub struct MemberStatus {
    /// The member's entry in the view.
    pub member: Member,
    /// The state of the link to it.
    pub link: LinkStatus,
    /// The member answers, but its link is closed because it passes no messages
    /// or no large packets.
    #[serde(skip)]
    pub is_link_stalled: bool,
    /// The member's build cannot work with this one: the two have no version of messages in common,
    /// or the member keeps refusing the test of a new link.
    #[serde(skip)]
    pub is_incompatible: bool,
    /// The last round-trip time, if the link is established.
    pub rtt: Option<Duration>,
    /// Bytes that wait for it.
    pub outbox_bytes: usize,
    /// The member's entry in gossip, if it has one.
    pub gossip: Option<GossipReport>,
}

impl MemberStatus {
    /// The entry in gossip, unless it belongs to another incarnation of the node.
    pub(crate) fn report(&self) -> Option<&GossipReport> {
        self.gossip
            .as_ref()
            .filter(|it| it.incarnation == self.member.incarnation)
    }

    fn is_missing(&self) -> bool {
        self.link == LinkStatus::Lost && !self.is_link_stalled
    }

    /// The last load that the member has reported.
    pub(crate) fn load(&self) -> Option<Load> {
        self.report().map(|it| it.load)
    }

    /// Whether [`Cluster::forget`](crate::Cluster::forget) accepts the member.
    pub fn is_removable(&self) -> bool {
        self.member.is_removable(self.link != LinkStatus::Lost)
    }
}

/// The state of the link to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkStatus {
    /// It is this node.
    Own,
    /// The link is established.
    Up,
    /// The link is broken and is tried again.
    Lost,
    /// No link is attempted, because the member is down.
    Idle,
}

/// The data that a node publishes by gossip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GossipReport {
    /// Whether the failure detector of gossip considers the node alive.
    pub alive: bool,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The version of its software.
    pub version: String,
    /// The highest epoch that it knows.
    pub epoch: Epoch,
    /// Its link listener.
    pub link: Option<SocketAddr>,
    /// The load of the node.
    pub load: Load,
    /// How many links with members that are up it has lacked for a while.
    pub missing: u16,
    /// Whether it reaches the view register, and writes there for nodes that do not. None: its
    /// version does not say.
    pub register: Option<bool>,
    /// Whether the node can do its work.
    pub fitness: Fitness,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_have_not_checked_a_view_may_lack_replicas() {
        let load = |epoch, lacking| Load {
            epoch: Epoch(epoch),
            lacking,
            ..Load::default()
        };
        assert!(load(7, 0).is_replicated(Epoch(7)) && load(8, 0).is_replicated(Epoch(7)));
        assert!(!load(7, 1).is_replicated(Epoch(7)));
        assert!(
            !load(6, 0).is_replicated(Epoch(7)),
            "by the view before it lacked none"
        );
    }

    #[test]
    fn a_node_is_settled_only_with_all_its_slots_and_replicas() {
        let load = |arriving, lacking| Load {
            epoch: Epoch(7),
            arriving,
            lacking,
            ..Load::default()
        };
        assert!(load(0, 0).is_settled(Epoch(7)));
        assert!(!load(0, 0).is_settled(Epoch(8)));
        assert!(!load(1, 0).is_settled(Epoch(7)));
        assert!(!load(0, 1).is_settled(Epoch(7)));
    }

    #[test]
    fn a_voter_behind_a_stalled_link_is_not_missing() {
        let lost = MemberStatus {
            link: LinkStatus::Lost,
            ..crate::health::tests::member((1, &Fitness::Normal))
        };

        assert!(lost.is_missing());
        assert!(
            !MemberStatus {
                is_link_stalled: true,
                ..lost
            }
            .is_missing()
        );
    }
}
