//! Tracks the unfinished handovers of all nodes. If an old owner dies, its traffic with the sockets of the moved sessions can be lost.
//! So these sockets fail over, although their slots keep the new owner.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use muster_cluster::Role;
use muster_proto::site::SiteId;
use serde::{Deserialize, Serialize};

use crate::context::NodeContext;
use crate::requests::Request;
use crate::state::moving_slots::table_diff::TableDiff;
use crate::state::moving_slots::{SLOTS, SlotKey};

/// All nodes have received the messages of this node for the slots that it has given away up to this epoch.
#[derive(Serialize, Deserialize)]
pub(crate) struct HandoverEnd {
    node: u64,
    epoch: u64,
}

impl Request for HandoverEnd {
    const NAME: &'static str = "handover-end";
    const TIME_MAX: Duration = Duration::from_secs(2);
    type State = NodeContext;
    type Response = ();

    async fn answer(self, context: Arc<NodeContext>, _from: SiteId) -> Result<(), String> {
        context.handovers.old_owners.lock().retain(|node, it| *node != self.node || it.epoch > self.epoch);
        Ok(())
    }
}

impl NodeContext {
    /// Records the handovers of a new view. Returns for each slot whether its sockets must fail over, unless none must.
    pub(super) fn track_old_owners(&self, diff: &TableDiff, epoch: u64) -> Option<Vec<bool>> {
        let mut old_owners = self.handovers.old_owners.lock();
        for (slot, node) in &diff.moved {
            let given = old_owners.entry(*node).or_default();
            given.epoch = epoch;
            given.slots.insert(*slot);
        }
        let interrupted = old_owners.extract_if(|node, _| !diff.is_alive(*node)).flat_map(|(_, it)| it.slots);
        let all = interrupted.chain(diff.owner_died.iter().copied());
        let mut lost = vec![false; usize::from(SLOTS)];
        all.filter(|it| it.0 == Role::Sessions).for_each(|(_, slot)| lost[usize::from(slot)] = true);
        lost.contains(&true).then_some(lost)
    }

    /// Whether another node has an unfinished handover of the slot. If its target has died, it sends the remaining entities to the
    /// next owner. They would replace those that this owner had loaded from the store.
    pub(super) fn is_handed_over_by_other(&self, slot_key: SlotKey) -> bool {
        let (me, old_owners) = (self.membership.me(), self.handovers.old_owners.lock());
        old_owners.iter().any(|(node, given)| *node != me && given.slots.contains(&slot_key))
    }

    /// Tells all nodes that the slots of this node have left. `None`: some have not left, or all nodes know it.
    pub fn announce_handover_end(&self) -> Option<impl Future<Output = ()> + use<>> {
        let (node, epoch) = (self.membership.me(), self.handovers.applied_epoch.load(Ordering::Acquire));
        let is_old_owner = self.handovers.old_owners.lock().contains_key(&node);
        if !is_old_owner || self.handovers.leaving_count() > 0 {
            return None;
        }
        let (requests, others) = (self.requests.clone(), self.membership.others());
        Some(async move {
            let barriers = join_all(others.iter().map(|it| requests.barrier(*it, HandoverEnd::TIME_MAX)));
            let end = HandoverEnd { node, epoch };
            if barriers.await.iter().all(Result::is_ok)
                && requests.ask_each(others, &end).await.iter().all(Result::is_ok)
            {
                drop(requests.answer_here(end).await);
            }
        })
    }
}
