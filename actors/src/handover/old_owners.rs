//! Tracks the unfinished handovers of all nodes. If an old owner dies, its traffic with the
//! sockets of the moved sessions can be lost. So these sockets fail over, although their slots
//! keep the new owner.
//!
//! An *old owner* is a live node that a view has taken slots from. Every node lists it until it
//! announces the end of its handover. In a *failover*, a socket repeats its unconfirmed events.

use std::sync::Arc;
use std::time::Duration;

use muster_cluster::{Epoch, Incarnation, Role, Slot};
use muster_proto::site::SiteId;
use serde::{Deserialize, Serialize};

use super::HandoverDriver;
use crate::context::NodeContext;
use crate::requests::Request;
use crate::state::moving_slots::table_diff::TableDiff;

/// All nodes have received the messages of this node for the slots that it has given
/// away up to this epoch.
#[derive(Serialize, Deserialize)]
pub(crate) struct HandoverEnd {
    node: Incarnation,
    epoch: Epoch,
}

impl Request for HandoverEnd {
    const NAME: &'static str = "handover-end";
    const TIME_MAX: Duration = Duration::from_secs(2);
    type State = NodeContext;
    type Response = ();

    async fn answer(self, context: Arc<NodeContext>, _from: SiteId) -> Result<(), String> {
        context.handovers.with(|moves| {
            moves
                .old_owners
                .retain(|node, it| *node != self.node || it.epoch > self.epoch)
        });
        Ok(())
    }
}

impl HandoverDriver<'_> {
    /// Records the handovers of a new view. Returns for each slot whether its sockets must fail
    /// over, unless none must. Only the slots of sessions count, because rooms have no sockets.
    pub(super) fn track_old_owners(&self, diff: &TableDiff, epoch: Epoch) -> Option<Vec<bool>> {
        let mut interrupted = diff.owner_died.clone();
        self.handovers.with(|moves| {
            // `moved` has the slots that any live node hands over, each with that old owner.
            for (slot, node) in &diff.moved {
                let given = moves.old_owners.entry(*node).or_default();
                given.epoch = epoch;
                given.slots.add(*slot);
            }

            for (_, given) in moves
                .old_owners
                .extract_if(.., |node, _| !diff.is_alive(*node))
            {
                interrupted.extend(given.slots.keys());
            }
        });

        let mut lost = vec![false; usize::from(Slot::COUNT)];
        for (_, slot) in interrupted
            .into_iter()
            .filter(|(role, _)| *role == Role::Sessions)
        {
            lost[slot.index()] = true;
        }
        lost.contains(&true).then_some(lost)
    }

    /// Returns a future that tells all nodes that the slots of this node have left. `None`: some
    /// have not left, or all nodes know it already.
    ///
    /// The node's periodic task calls this, and so does a node that has drained. A slot counts as
    /// leaving until the other nodes have confirmed that they have this node's earlier messages.
    pub fn announce_handover_end(&self) -> Option<impl Future<Output = ()> + use<>> {
        let node = self.membership.me();
        let epoch = self.handovers.applied_epoch();
        let is_old_owner = self
            .handovers
            .with(|moves| moves.old_owners.contains_key(&node));
        if !is_old_owner || self.handovers.leaving_count() > 0 {
            return None;
        }

        let requests = self.context.requests.clone();
        let others = self.membership.others();
        Some(async move {
            let end = HandoverEnd { node, epoch };
            // This node removes its own entry last. While the entry exists, the next
            // call announces again.
            if requests.unconfirmed(others, &end).await.is_empty() {
                drop(requests.answer_here(end).await);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::State::{Down, Up};
    use muster_proto::hooks::Features;

    use super::*;
    use crate::testing;

    #[actix::test]
    async fn an_announcement_is_repeated_for_a_silent_member_but_not_for_a_removed_one() {
        let context = testing::context(Features::new(vec![]), Default::default()).await;
        context
            .membership
            .set_table(testing::table(2, &[("me", 7, Up), ("peer", 8, Up)]).into());
        context
            .handovers
            .with(|moves| moves.old_owners.insert(Incarnation(7), Default::default()));

        context.handover().announce_handover_end().unwrap().await;
        let repetition = context
            .handover()
            .announce_handover_end()
            .expect("the peer has not answered");

        context
            .membership
            .set_table(testing::table(3, &[("me", 7, Up), ("peer", 8, Down)]).into());
        repetition.await;
        assert!(context.handover().announce_handover_end().is_none());
    }
}
