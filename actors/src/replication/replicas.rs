//! The replicas that this node keeps as a backup. When an owner dies, its replicas become entities.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::map::{HashMap, HashSet};
use muster_cluster::{Role, Slot};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::entity::panic_guard::PanicGuard;
use crate::entity::{Call, EntitySnapshot};
use crate::handover::SLOT_MOVE_MAX;
use crate::kinds::{EntityKind, KindId};
use crate::metrics::count_dropped;
use crate::replication::journal::{JournalDelta, JournalTime};
use crate::transport::message::{NodeMessage, ReplicaError};

/// The replicas of one kind.
#[derive(Default)]
pub struct Replicas {
    machines: Mutex<HashMap<BareJid, Replica>>,
    /// Whether some replicas may be stale. If not, no search is needed.
    some_stale: AtomicBool,
}

struct Replica {
    /// The incarnation of the owner.
    owner: u64,
    /// The epoch of the view in which the snapshot was made.
    epoch: u64,
    /// The number of the last applied change.
    lsn: u64,
    /// The replica. If this node handed the machine over, the snapshot also lists the nodes that keep the older replicas.
    snapshot: EntitySnapshot,
    /// Since when the view no longer requires this replica. Another node may still need it.
    stale: Option<Instant>,
}

impl Replicas {
    /// Stores a snapshot, unless a newer one is there. Returns the nodes that can drop older replicas.
    pub fn insert(
        &self,
        owner: u64,
        (epoch, lsn): (u64, u64),
        address: BareJid,
        snapshot: EntitySnapshot,
    ) -> Option<Vec<u64>> {
        let mut machines = self.machines();
        if machines.get(&address).is_some_and(|replica| replica.owner != owner && replica.epoch > epoch) {
            return None;
        }
        Some(old_holders(machines.insert(address, Replica { owner, epoch, lsn, snapshot, stale: None })))
    }

    /// The entity itself is on this node now. Returns the nodes that keep older replicas.
    pub fn remove(&self, address: &BareJid) -> Vec<u64> {
        old_holders(self.machines().remove(address))
    }

    /// Applies changes; `lsn` is the number of the last one. Returns whether the replica has them now. After a gap it
    /// stays unchanged until the owner sends a snapshot. If a change fails, the replica is dropped.
    pub fn apply<M: EntityKind>(
        &self,
        panic_guard: &PanicGuard,
        of: u64,
        address: &BareJid,
        lsn: u64,
        changes: Vec<M::Change>,
        (delta, time): (JournalDelta, JournalTime),
    ) -> bool {
        let mut machines = self.machines();
        let follows =
            |replica: &&mut Replica| replica.owner == of && replica.lsn + changes.len() as u64 == lsn;
        let Some(replica) = machines.get_mut(address).filter(follows) else { return false };
        let Some(machine) = (replica.snapshot.machine.as_mut() as &mut dyn Any).downcast_mut::<M>() else {
            return false;
        };
        let applied = panic_guard
            .guard(address.as_str(), || changes.into_iter().for_each(|change| machine.apply(change)));
        match applied {
            Ok(()) => {
                replica.lsn = lsn;
                replica.snapshot.journal.apply(delta, time);
            }
            Err(_) => drop(machines.remove(address)),
        }
        applied.is_ok()
    }

    /// The replica is no longer needed. Returns the nodes that can drop older ones.
    pub fn forget(&self, of: u64, address: &BareJid) -> Vec<u64> {
        let mut machines = self.machines();
        let is_its = machines.get(address).is_some_and(|replica| replica.owner == of);
        old_holders(is_its.then(|| machines.remove(address)).flatten())
    }

    /// Drops all replicas.
    pub fn clear(&self) {
        self.machines().clear();
    }

    /// Removes and returns replicas, selected by owner and slot.
    fn take(&self, mut wanted: impl FnMut(u64, u16) -> bool) -> Vec<(BareJid, Replica)> {
        self.machines().extract_if(|address, replica| wanted(replica.owner, slot_of(address))).collect()
    }

    /// Marks replicas as stale, selected by owner and slot.
    pub fn mark_stale(&self, is_stale: impl Fn(u64, u16) -> bool) {
        let mut some = false;
        let mut machines = self.machines();
        for (address, replica) in machines.iter_mut() {
            match is_stale(replica.owner, slot_of(address)) {
                true => drop(replica.stale.get_or_insert_with(Instant::now)),
                false => replica.stale = None,
            }
            some |= replica.stale.is_some();
        }
        self.some_stale.store(some, Ordering::Relaxed);
    }

    /// Drops replicas that have been stale for that time.
    pub fn drop_stale(&self, after: Duration) {
        if !self.some_stale.load(Ordering::Relaxed) {
            return;
        }
        let mut some = false;
        let mut machines = self.machines();
        machines.retain(|_, replica| {
            let stays = replica.stale.is_none_or(|since| since.elapsed() <= after);
            some |= stays && replica.stale.is_some();
            stays
        });
        self.some_stale.store(some, Ordering::Relaxed);
    }

    /// The number of replicas whose owners are alive.
    pub fn count_of(&self, is_alive: impl Fn(u64) -> bool) -> usize {
        self.machines().values().filter(|replica| is_alive(replica.owner)).count()
    }

    /// The number of replicas.
    pub fn count(&self) -> usize {
        self.machines().len()
    }

    fn machines(&self) -> MutexGuard<'_, HashMap<BareJid, Replica>> {
        self.machines.lock()
    }
}

fn old_holders(replica: Option<Replica>) -> Vec<u64> {
    replica.map(|replica| replica.snapshot.old_holders).unwrap_or_default()
}

fn slot_of(address: &BareJid) -> u16 {
    Slot::of(address.as_str().as_bytes()).0
}

impl NodeContext {
    /// Turns replicas of dead owners into entities, before any message is routed to them here. `wanted` gets the role,
    /// the owner and the slot of each replica.
    pub fn promote(self: &Arc<Self>, wanted: impl Fn(Role, u64, u16) -> bool) -> Vec<(KindId, BareJid)> {
        let mut promoted = Vec::new();
        for registry in self.kinds.iter() {
            for (address, replica) in registry.replicas.take(|of, slot| wanted(registry.kind.role, of, slot))
            {
                registry.inherit(self, slot_of(&address), &address, replica.snapshot);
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
                if snapshot.machine.send_orphan(self, new_owner, &address, &snapshot.journal).is_err() {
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
            registry
                .call_each(|address| moved(registry.kind.role, slot_of(address)).then_some(Call::Replicate));
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::machine::Machine;
    use muster_proto::session::{Change, Session};

    use super::*;
    use crate::replication::journal::DeliveryJournal;

    #[test]
    fn a_replica_takes_the_next_change_and_no_later_one() {
        let (replicas, panic_guard) = (Replicas::default(), PanicGuard::new(None));
        let address = BareJid::new("juliet@capulet.lit").unwrap();
        let machine = Box::new(Session::new(address.clone()));
        replicas.insert(
            1,
            (1, 5),
            address.clone(),
            EntitySnapshot { machine, journal: DeliveryJournal::default(), old_holders: vec![] },
        );
        let apply = |of, lsn, count| {
            replicas.apply::<Session>(
                &panic_guard,
                of,
                &address,
                lsn,
                vec![Change::OfflineStored(lsn); count],
                (JournalDelta::default(), crate::clock::now().into()),
            )
        };
        assert!(apply(1, 6, 1) && apply(1, 8, 2) && apply(1, 8, 0));
        assert!(!apply(1, 10, 1) && !apply(1, 9, 0) && !apply(1, 8, 1) && !apply(2, 9, 1));
        let kept = |machine: &dyn Any| machine.downcast_ref::<Session>().unwrap().offline.count;
        assert_eq!(kept(replicas.machines()[&address].snapshot.machine.as_ref()), 3, "it stays as it was");
        assert!(apply(1, 9, 1));
    }

    #[test]
    fn unused_entries_expire_unless_they_are_used_again() {
        let replicas = Replicas::default();
        for name in ["romeo@montague.lit", "juliet@capulet.lit"] {
            let address = BareJid::new(name).unwrap();
            let machine = Box::new(Session::new(address.clone()));
            let snapshot =
                EntitySnapshot { machine, journal: DeliveryJournal::default(), old_holders: vec![] };
            replicas.insert(1, (1, 1), address, snapshot);
        }
        let romeo = slot_of(&BareJid::new("romeo@montague.lit").unwrap());
        let counts = |times: [Duration; 2]| {
            times.map(|time| {
                replicas.drop_stale(time);
                replicas.count()
            })
        };
        assert_eq!(counts([Duration::ZERO; 2]), [2, 2]);
        replicas.mark_stale(|_, slot| slot == romeo);
        replicas.mark_stale(|_, _| false);
        assert_eq!(counts([Duration::ZERO; 2]), [2, 2], "wanted again");
        replicas.mark_stale(|_, slot| slot == romeo);
        assert_eq!(counts([Duration::MAX, Duration::ZERO]), [2, 1], "its time comes");
        replicas.mark_stale(|_, _| true);
        assert_eq!(counts([Duration::ZERO; 2]), [0, 0]);
    }
}
