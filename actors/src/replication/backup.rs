//! The work of a node as a backup: it promotes, passes on and drops replicas.

use jid::BareJid;
use muster_cluster::map::HashSet;
use muster_cluster::{Role, Slot, reached};

use crate::context::NodeContext;
use crate::kinds::KindId;
use crate::message::call::Call;
use crate::message::{NodeMessage, ReplicaError};
use crate::runtime::metrics::count_dropped;
use crate::state::moving_slots::SLOT_MOVE_MAX;
use crate::state::replicas::{Replica, slot_of};

impl NodeContext {
    /// Turns replicas of dead owners into entities, before any message is routed to them here. `wanted` gets the role,
    /// the owner and the slot of each replica.
    pub fn promote(&self, wanted: impl Fn(Role, u64, u16) -> bool) -> Vec<(KindId, BareJid)> {
        let mut promoted = Vec::new();
        for registry in self.kinds.iter() {
            for (address, replica) in registry.replicas.take(|of, slot| wanted(registry.kind.role, of, slot))
            {
                registry.inherit(replica.slot, &address, replica.snapshot);
                promoted.push((registry.kind.id, address));
            }
        }
        promoted
    }

    /// Repeats the pending effects of the previous owners of these entities, by the current table.
    pub fn resume_pending(&self, promoted: &[(KindId, BareJid)]) {
        promoted.iter().for_each(|(kind, address)| self.call_if_running(*kind, address, Call::Resume));
    }

    /// Sends the replicas of dead owners in these slots to the new owner. Returns the slots for which not all could be
    /// sent.
    pub fn send_orphans(&self, new_owner: u64, role: Role, slots: &HashSet<u16>) -> HashSet<u16> {
        let mut failed = HashSet::default();
        for registry in self.kinds.iter().filter(|registry| registry.kind.role == role) {
            let orphans =
                registry.replicas.take(|owner, slot| slots.contains(&slot) && self.membership.is_dead(owner));
            for (address, Replica { owner, lsn, snapshot, .. }) in orphans {
                reached!("backup-sends-replica-to-new-owner");
                let send =
                    |cluster| snapshot.machine.send_orphan(cluster, new_owner, &address, &snapshot.tracker);
                if !self.cluster().is_some_and(send) {
                    failed.insert(slot_of(&address));
                    registry.replicas.insert(owner, (0, lsn), address, snapshot);
                }
            }
        }
        failed
    }

    /// Marks replicas as stale if another node is the backup or the owner now.
    pub fn mark_stale_replicas(&self) {
        let (table, me) = (self.membership.table(), self.membership.me());
        for registry in self.kinds.iter() {
            registry.replicas.mark_stale(|of, slot| {
                let owner = table.owner(registry.kind.role, Slot(slot)).map(|member| member.incarnation.0);
                let backup = table.backup(registry.kind.role, Slot(slot)).map(|member| member.incarnation.0);
                // The previous owner of a slot that is moving here could still die.
                owner != Some(me) && (backup != Some(me) || owner != Some(of))
            });
        }
    }

    /// Drops replicas that no node has requested.
    pub fn drop_unclaimed_replicas(&self) {
        self.kinds.iter().for_each(|registry| registry.replicas.drop_stale(SLOT_MOVE_MAX));
    }

    /// Tells an owner that its replica here lacks the change of that number.
    pub fn send_replica_error(&self, of: u64, kind: KindId, address: BareJid, lsn: u64, why: ReplicaError) {
        if self.send(of, NodeMessage::ReplicaNack { kind, address, lsn, why }).is_err() {
            count_dropped("replica_nack");
        }
    }

    /// Tells these nodes that their replicas are no longer needed.
    pub fn send_drop_replica(&self, holders: Vec<u64>, kind: KindId, address: &BareJid) {
        for holder in holders {
            if self.send(holder, NodeMessage::DropReplica { kind, address: address.clone() }).is_err() {
                count_dropped("replica_removal");
            }
        }
    }

    /// The owner no longer needs its replica here, and no other node needs the older ones.
    pub fn drop_replica(&self, of: u64, kind: KindId, address: &BareJid) {
        if let Some(registry) = self.kinds.get(kind) {
            self.send_drop_replica(registry.replicas.forget(of, address), kind, address);
        }
    }

    /// Sends snapshots of all entities whose slot has another backup now.
    pub fn replicate_to_new_backups(&self, moved: impl Fn(Role, u16) -> bool) {
        for registry in self.kinds.iter() {
            registry.call_in_slots(|(role, slot)| moved(role, slot), |_, _| Some(Call::Replicate));
        }
    }
}
