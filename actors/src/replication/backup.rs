//! The work of a node as a backup: it passes on and drops replicas.
//!
//! A node drops a replica when the owner [revokes](muster_cluster::ReplicaSet) it, and promotes a
//! replica after the owner has died.

use jid::BareJid;
use muster_cluster::map::HashSet;
use muster_cluster::{Epoch, Incarnation, Role, RoutingTable, Slot, reached};

use crate::context::NodeContext;
use crate::kinds::KindId;
use crate::message::call::Call;
use crate::message::{NodeMessage, ReplicaError};
use crate::state::replicas::{Replica, slot_of};

impl NodeContext {
    /// Sends the replicas of a dead owner in these slots to its successor. Returns the slots for
    /// which the link had no room.
    /// Called when the successor asks for these slots.
    ///
    /// The successor starts the entities from these orphans. A replica that was sent is removed
    /// here, as is one that can never be sent, for example because it is too large.
    pub fn send_orphans(
        &self,
        dead_owner: Incarnation,
        new_owner: Incarnation,
        role: Role,
        slots: &HashSet<Slot>,
    ) -> HashSet<Slot> {
        let mut failed = HashSet::default();

        for registry in self
            .kinds
            .iter()
            .filter(|registry| registry.kind.role == role)
        {
            let orphans = registry
                .replicas
                .take(|owner, slot| owner == dead_owner && slots.contains(&slot));

            for (address, Replica { lsn, snapshot, .. }) in orphans {
                reached!("backup-sends-replica-to-new-owner");
                let send = |cluster| {
                    snapshot
                        .machine
                        .send_orphan(cluster, new_owner, &address, &snapshot.tracker)
                };
                if self.cluster().is_some_and(send) {
                    // Former backup nodes can still have older replicas of this entity.
                    self.send_drop_replica(snapshot.old_holders, registry.kind.id, &address);
                } else {
                    // The replica stays here until the new owner asks for its slot again.
                    failed.insert(slot_of(&address));
                    // With epoch zero, it does not keep a later snapshot of another owner
                    // from replacing it.
                    registry
                        .replicas
                        .insert(dead_owner, Epoch::ZERO, lsn, address, snapshot);
                }
            }
        }

        failed
    }

    /// Drops the replicas from an earlier time of an owner that gets their slot again.
    ///
    /// If an owner in between has died, no entity knows of such a replica, and so none revokes it.
    /// The next death would promote it. An entity that has never left sends a new snapshot.
    ///
    /// A replica stays while its entity is on its way to this node. No owner has been in between,
    /// and the replica is the second copy.
    pub fn drop_replicas_of_returning_owners(&self, old: &RoutingTable, new: &RoutingTable) {
        for registry in self.kinds.iter() {
            let owns = |table: &RoutingTable, node, slot| {
                table
                    .owner(registry.kind.role, slot)
                    .is_some_and(|owner| owner.incarnation == node)
            };
            let is_awaited = |owner, slot| {
                self.handovers.with_slot((registry.kind.role, slot), |it| {
                    it.handover.awaits_owner(owner)
                }) == Some(true)
            };

            let outdated = registry.replicas.take(|of, slot| {
                !owns(old, of, slot) && owns(new, of, slot) && !is_awaited(of, slot)
            });
            for (address, replica) in outdated {
                // On this error, an entity that still sends its changes here sends a new snapshot.
                self.send_replica_error(
                    replica.owner,
                    registry.kind.id,
                    address,
                    replica.lsn,
                    ReplicaError::Outdated,
                );
            }
        }
    }

    /// Marks replicas as stale if another node is the backup or the owner now. Called for each
    /// new view. `drop_unclaimed_replicas` drops them later, when the cluster no longer needs
    /// them as a second copy.
    pub fn mark_stale_replicas(&self) {
        let table = self.membership.table();
        let me = self.membership.me();

        for registry in self.kinds.iter() {
            registry.replicas.mark_stale(|of, slot| {
                let owner = table
                    .owner(registry.kind.role, slot)
                    .map(|member| member.incarnation);
                let backup = table
                    .backup(registry.kind.role, slot)
                    .map(|member| member.incarnation);
                backup != Some(me) || owner != Some(of)
            });
        }
    }

    /// Tells an owner that its replica here lacks the change of that number.
    pub fn send_replica_error(
        &self,
        of: Incarnation,
        kind: KindId,
        address: BareJid,
        lsn: u64,
        why: ReplicaError,
    ) {
        self.send_essential(
            of,
            NodeMessage::ReplicaNack {
                kind,
                address,
                lsn,
                why,
            },
        );
    }

    /// Tells these nodes that their replicas are no longer needed.
    pub fn send_drop_replica(&self, holders: Vec<Incarnation>, kind: KindId, address: &BareJid) {
        for holder in holders {
            self.send_essential(
                holder,
                NodeMessage::DropReplica {
                    kind,
                    address: address.clone(),
                },
            );
        }
    }

    /// Drops a replica that its owner no longer needs, and tells the holders of older
    /// replicas to drop theirs.
    ///
    /// Nothing happens if the replica here belongs to another owner than `of`.
    pub fn drop_replica(&self, of: Incarnation, kind: KindId, address: &BareJid) {
        if let Some(registry) = self.kinds.get(kind) {
            self.send_drop_replica(registry.replicas.forget(of, address), kind, address);
        }
    }

    /// Sends snapshots of all entities whose slot has another backup now.
    ///
    /// `moved` selects these slots. Each entity sends its snapshot itself, when
    /// it handles the call.
    pub fn replicate_to_new_backups(&self, moved: impl Fn(Role, Slot) -> bool) {
        for registry in self.kinds.iter() {
            registry.call_in_slots(
                |(role, slot)| moved(role, slot),
                |_, _| Some(Call::Replicate),
            );
        }
    }
}
