//! The status of a node and its cluster, for operators.

use muster_cluster::{Epoch, Load, MemberStatus, Role, RoutingTable, Slot};
use serde::Serialize;

/// The cluster as one node sees it.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// The epoch of the view that the node has applied.
    pub epoch: Epoch,
    /// The epoch of the view in `nodes`: the newest that the node knows and is about to apply.
    pub view_epoch: Epoch,
    /// This node.
    pub me: String,
    /// Whether the view register answered the last call.
    pub register_reachable: bool,
    /// The voters to which this node has no link, if they are the majority.
    pub missing_majority: Vec<String>,
    /// The number of slots that are moving to this node.
    pub slots_arriving: usize,
    /// The number of slots that are moving away from this node.
    pub slots_leaving: usize,
    /// The number of messages to other nodes that are not confirmed.
    pub deliveries_unconfirmed: usize,
    /// How long the work of users waits at this node, at its busier peers, or for the store.
    pub users_delay_millis: u64,
    /// The load of this node.
    pub load: Load,
    /// All members.
    pub nodes: Vec<NodeStatus>,
}

/// One member.
#[derive(Clone, Debug, Serialize)]
pub struct NodeStatus {
    /// The member's entry in the view, its link, and its gossip.
    #[serde(flatten)]
    pub seen: MemberStatus,
    /// The number of session slots that it owns.
    pub sessions_owned: u16,
    /// The number of session slots that it backs.
    pub sessions_backed: u16,
    /// The number of room slots that it owns.
    pub rooms_owned: u16,
    /// The number of room slots that it backs.
    pub rooms_backed: u16,
}

impl NodeStatus {
    pub(crate) fn of(seen: &MemberStatus, table: &RoutingTable) -> Self {
        let sessions = table.share(Role::Sessions, seen.member.incarnation);
        let rooms = table.share(Role::Rooms, seen.member.incarnation);
        Self {
            seen: seen.clone(),
            sessions_owned: sessions.owned,
            sessions_backed: sessions.backed,
            rooms_owned: rooms.owned,
            rooms_backed: rooms.backed,
        }
    }
}

/// The nodes responsible for an address.
#[derive(Clone, Debug, Serialize)]
pub struct RingStatus {
    /// The bare JID.
    pub jid: String,
    /// Its slot.
    pub slot: Slot,
    /// The current owner.
    pub owner: Option<String>,
    /// All candidates in their order. The first that is up owns the slot.
    pub preference: Vec<String>,
}

/// Some slots of the ring with their owners and backups, as indexes of `nodes`.
#[derive(Clone, Debug, Serialize)]
pub struct RingSample {
    /// The epoch of the view.
    pub epoch: Epoch,
    /// All members by name.
    pub nodes: Vec<String>,
    /// The owner of each slot.
    pub owners: Vec<Option<usize>>,
    /// The backup of each slot.
    pub backups: Vec<Option<usize>>,
}

impl RingSample {
    pub(crate) fn of(table: &RoutingTable, slots: u16) -> Self {
        let members = &table.view().members;
        let index = |node: Option<&muster_cluster::Member>| {
            members
                .iter()
                .position(|member| node.is_some_and(|node| node.node == member.node))
        };
        let step = usize::from((Slot::COUNT / slots.clamp(1, Slot::COUNT)).max(1));
        let sample = || Slot::all().step_by(step);
        Self {
            epoch: table.epoch(),
            nodes: members
                .iter()
                .map(|member| member.node.to_string())
                .collect(),
            owners: sample()
                .map(|slot| index(table.owner(Role::Sessions, slot)))
                .collect(),
            backups: sample()
                .map(|slot| index(table.backup(Role::Sessions, slot)))
                .collect(),
        }
    }
}
