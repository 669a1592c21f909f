//! Recovers the slots of a dead owner. Any member can have its replicas, or entities that were
//! on their way to it.
//!
//! So the new owner asks all members. A member answers when it has sent all that it has, and the
//! new owner repeats its question until then. A live previous owner gets the same question, because
//! it may have missed the view that moved the slot.
//!
//! An *orphan* is a replica of a dead owner. The new owner promotes it. A `Transfer` is the extent
//! of a question and of its answer: all from before the view of an epoch, and perhaps also the
//! replicas of a dead owner.

use std::collections::BTreeMap;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::handover::Transfer;
use muster_cluster::map::{HashMap, HashSet};
use muster_cluster::{Epoch, Incarnation, Role, Slot, reached};

use super::HandoverDriver;
use crate::kinds::KindId;
use crate::message::NodeMessage;
use crate::message::body::EntitySnapshot;
use crate::message::call::Call;
use crate::runtime::metrics::count_dropped;
use crate::state::moving_slots::SlotKey;
use crate::state::registry::EntityRegistry;
use crate::state::replicas::{EntityName, slot_of};

/// A replica that the view does not need stays at least for this time. No safety rests on it: see
/// [`muster_cluster::ReplicaSet`].
const UNCLAIMED_TIME_MAX: Duration = Duration::from_secs(120);

impl HandoverDriver<'_> {
    /// Those of these nodes whose last gossip satisfies [`muster_cluster::Load::is_settled`].
    pub(super) fn settled_nodes(
        &self,
        nodes: &HashSet<Incarnation>,
        epoch: Epoch,
    ) -> HashSet<Incarnation> {
        let Some(cluster) = self.context.cluster().filter(|_| !nodes.is_empty()) else {
            return HashSet::default();
        };
        let reports = cluster
            .status()
            .members
            .into_iter()
            .filter_map(|member| member.gossip);
        let settled = reports.filter(|it| it.load.is_settled(epoch));
        settled
            .map(|it| it.incarnation)
            .filter(|node| nodes.contains(node))
            .collect()
    }

    /// Drops old replicas that the view does not need. Called periodically.
    ///
    /// Such a replica can be the only second copy of its entity, or the only copy after a death. So
    /// it stays while a slot moves here, and until all other active members have reported their
    /// slots and replicas.
    pub fn drop_unclaimed_replicas(&self) {
        let others = self.membership.active_others().into_iter().collect();
        if self.handovers.has_moves()
            || self.settled_nodes(&others, self.membership.epoch()) != others
        {
            return;
        }

        for registry in self.context.kinds.iter() {
            // A replica is stale since the view in which its slot got another owner or
            // another backup node.
            registry.replicas.drop_stale(UNCLAIMED_TIME_MAX);
        }
    }

    /// Asks each node for the slots that wait for it. Called after a death, and periodically.
    pub fn request_slots(&self) {
        let mut requests: BTreeMap<_, Vec<Slot>> = BTreeMap::new();
        self.handovers.with(|moves| {
            for ((role, slot), moving) in moves.slots.iter() {
                for (node, transfer) in moving.handover.requests() {
                    requests
                        .entry((node, role, transfer))
                        .or_default()
                        .push(slot);
                }
            }
        });

        let epoch = self.membership.epoch();
        for ((node, role, transfer), slots) in requests {
            let request = NodeMessage::RequestSlots {
                epoch,
                role,
                slots,
                transfer,
            };
            if self.context.send(node, request).is_err() {
                count_dropped("slot_request"); // the request is repeated later
            }
        }
    }

    /// Answers a new owner that waits for these slots. If their owner is dead, this node first
    /// sends its replicas of them. The answer omits slots that are still leaving this node, or
    /// whose replicas did not fit into the link. The new owner asks for those again.
    pub fn handle_slot_request(
        &self,
        new_owner: Incarnation,
        role: Role,
        mut slots: Vec<Slot>,
        transfer: Transfer,
    ) {
        // A full link would take an answer to each repetition.
        if self.context.is_full(new_owner) {
            return;
        }

        // A leaving entity adds a replica here, so the departures are checked first.
        let count = slots.len();
        self.handovers.with(|moves| {
            let handover = |slot: &Slot| {
                moves
                    .slots
                    .get((role, *slot))
                    .map(|moving| &moving.handover)
            };
            slots.retain(|slot| handover(slot).is_none_or(|it| it.has_handed_over(transfer.epoch)));
        });
        reached!("slot-waits-for-earlier-owner", if transfer.replicas_of.is_some() && slots.len() < count);

        if let Some(dead_owner) = transfer.replicas_of {
            let failed = self.context.send_orphans(
                dead_owner,
                new_owner,
                role,
                &slots.iter().copied().collect(),
            );
            slots.retain(|slot| !failed.contains(slot));
        }

        // `false`: this answer does not claim that entities may have been lost.
        self.send_slots_moved(new_owner, role, slots, transfer, false);
    }

    /// Keeps the replica of a dead owner until all members have answered. The entity itself can
    /// still arrive before that.
    pub fn keep_orphan(&self, role: Role, entity: EntityName, snapshot: EntitySnapshot) {
        let (_, address) = &entity;
        let slot_key = (role, slot_of(address));

        // The replica is dropped unless the slot still waits for the replicas of a dead owner.
        self.handovers.with_slot(slot_key, |moving| {
            if moving
                .handover
                .requests()
                .any(|(_, transfer)| transfer.replicas_of.is_some())
            {
                moving.orphans.push((entity, snapshot));
            }
        });
    }

    /// Turns the replicas of these slots into entities. Each slot comes with its dead owner.
    ///
    /// Only that owner's replicas have all commits. A replica from an earlier owner can be
    /// older than the store.
    pub(super) fn promote(&self, slots: &HashMap<SlotKey, Incarnation>) -> Vec<EntityName> {
        if slots.is_empty() {
            return Vec::new();
        }

        let mut replicas = Vec::new();
        for registry in self.context.kinds.iter() {
            // An entity that has moved on can have returned to the dead owner. Then a later arrival
            // needs its replica.
            let eligible = registry.replicas.take_if(|address, replica| {
                slots.get(&(registry.kind.role, replica.slot)) == Some(&replica.owner)
                    && !self.has_moved_on(registry, address)
            });
            for (address, replica) in eligible {
                replicas.push(((registry.kind.id, address), replica.snapshot));
            }
        }

        // The replicas that other members have sent follow those of this node. If an entity has
        // several, the first one starts it.
        for slot_key in slots.keys() {
            self.handovers
                .with_slot(*slot_key, |moving| replicas.append(&mut moving.orphans));
        }

        let mut promoted = Vec::new();
        for ((kind, address), snapshot) in replicas {
            if self.promote_replica(kind, &address, snapshot) {
                promoted.push((kind, address));
            }
        }

        if !promoted.is_empty() {
            tracing::info!(
                count = promoted.len(),
                "this node has taken over sessions and rooms from their replicas"
            );
        }
        promoted
    }

    /// Starts an entity from its replica. Returns `false` if the entity runs here
    /// already, or has moved on.
    fn promote_replica(&self, kind: KindId, address: &BareJid, snapshot: EntitySnapshot) -> bool {
        let Some(registry) = self.context.kinds.get(kind) else {
            return false;
        };
        let slot = slot_of(address);
        if self.has_moved_on(registry, address) || registry.is_running(slot, address) {
            reached!("replica-of-surviving-entity");
            return false;
        }

        registry.inherit(slot, address, snapshot);
        true
    }

    /// Whether the entity is leaving this node, or has left it during the present move of its slot.
    fn has_moved_on(&self, registry: &EntityRegistry, address: &BareJid) -> bool {
        let entity = (registry.kind.id, address.clone());

        // A leaving entity is in one of both lists at any moment.
        let has_moved = self
            .handovers
            .with_slot((registry.kind.role, slot_of(address)), |moving| {
                moving.leaving.contains(&entity) || moving.passed.contains(&entity)
            });
        has_moved == Some(true)
    }

    /// Lets promoted entities repeat the pending effects of their previous owner, by
    /// the current table.
    pub(super) fn resume_promoted(&self, promoted: &[EntityName]) {
        for (kind, address) in promoted {
            let Some(registry) = self.context.kinds.get(*kind) else {
                continue;
            };
            let slot = slot_of(address);
            // The entity can have missed reports of lost sessions and rooms, and its slot
            // can be leaving again.
            self.repeat_losses(registry, slot, address);
            self.forward_entity(registry, slot, address);
            registry.call_if_running(slot, address, Call::Resume);
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::State::{Down, Up};
    use muster_proto::hooks::Features;
    use muster_proto::machine::Machine;
    use muster_proto::session::Session;

    use super::*;
    use crate::delivery::tracker::DeliveryTracker;
    use crate::testing;

    #[actix::test]
    async fn the_replica_of_a_dead_owner_stays_while_a_late_member_can_ask_for_it() {
        let context = testing::context(Features::new(vec![]), Default::default()).await;
        let table = |epoch, late| {
            testing::table(
                epoch,
                &[("me", 7, Up), ("dead", 8, Down), ("late", 9, late)],
            )
        };
        let replicas = &context.kinds.of::<Session>().replicas;
        let address = BareJid::new("juliet@capulet.lit").unwrap();
        let machine = Box::new(Session::new(address.clone()));
        let snapshot = EntitySnapshot {
            machine,
            tracker: DeliveryTracker::default(),
            old_holders: vec![],
        };
        replicas.insert(Incarnation(8), Epoch(1), 1, address, snapshot);

        context.membership.set_table(table(2, Up).into());
        context.mark_stale_replicas();
        tokio::time::pause();
        tokio::time::advance(2 * UNCLAIMED_TIME_MAX).await;
        context.handover().drop_unclaimed_replicas();
        assert_eq!(replicas.count(), 1);

        context.membership.set_table(table(3, Down).into());
        context.handover().drop_unclaimed_replicas();
        assert_eq!(replicas.count(), 0);
    }
}
