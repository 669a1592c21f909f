//! The replicas that this node keeps as a backup, and its own entities that lack a replica.
//!
//! An owner sends a snapshot of an entity, and then its changes. The [LSN](muster_cluster::Lsn)
//! (log sequence number) counts these entries. Beside the machine, a replica has the
//! [tracker](crate::delivery::tracker).
//!
//! A replica is *stale* when the view no longer requires it here. It is kept for a while, because
//! another node may still need it.
//!
//! A replica is *quiet* when it has had no change for `QUIET_TIME`. It is compressed then, if its
//! kind permits that in its present state, and it is not too large.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::map::HashMap;
use muster_cluster::{Epoch, Incarnation, Role, Slot};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::delivery::tracker::TrackerTime;
use crate::kinds::compressed::QUIET_TIME;
use crate::kinds::{EntityKind, KindId};
use crate::message::body::{EntitySnapshot, LogEntries};
use crate::poison::panic_guard::PanicGuard;
use crate::runtime::executor::Executor;

// queue: Changes for replicas | {QUEUED_MAX} for each shard | FIFO | – | The link reads more slowly.
// queue: Snapshots for new replicas | {IN_FLIGHT_MAX} at once | FIFO | 50 times the duration of a failed snapshot | The entity waits. A change sends its snapshot at once.

/// With so many queued changes in a shard, the thread of the link applies them itself. The link
/// then reads more slowly.
const QUEUED_MAX: usize = 1_024;

/// Applies received changes, and answers their owner.
type QueuedChanges = Box<dyn FnOnce() + Send>;

/// The replicas of one kind, with one shard for each actor thread.
pub struct Replicas {
    shards: Vec<Arc<Shard>>,
}

#[derive(Default)]
struct Shard {
    machines: Mutex<HashMap<BareJid, Replica>>,
    queued: Mutex<Vec<QueuedChanges>>,
    /// Locked while queued changes are applied, which keeps their order.
    applying: Mutex<()>,
    /// No replica has been stale for longer. So no search is needed until this one expires. It is
    /// locked after `machines`.
    stale_since: Mutex<Option<Instant>>,
    /// The time of the last change of each replica that will be compressed, or the time at which
    /// its tracker can shrink.
    to_compress: Mutex<HashMap<BareJid, Instant>>,
}

/// The copy of an entity that another node owns.
pub(crate) struct Replica {
    /// The incarnation of the owner.
    pub(crate) owner: Incarnation,
    pub(crate) slot: Slot,
    /// The epoch of the view in which the snapshot was made.
    epoch: Epoch,
    /// The number of the last applied change.
    pub(crate) lsn: u64,
    /// The replica. If this node handed the machine over, the snapshot also lists the nodes that
    /// keep the older replicas.
    pub(crate) snapshot: EntitySnapshot,
    /// Since when the view no longer requires this replica. Another node may still need it.
    stale: Option<Instant>,
}

impl Shard {
    /// Restarts the time after which a quiet replica is compressed.
    fn compress_later(&self, address: &BareJid) {
        let mut to_compress = self.to_compress.lock();
        match to_compress.get_mut(address) {
            Some(changed) => *changed = Instant::now(),
            None => drop(to_compress.insert(address.clone(), Instant::now())),
        }
    }

    /// Compresses these replicas. The entities of the thread run between two of them.
    async fn compress(self: Arc<Self>, quiet: Vec<(BareJid, Instant)>, time: TrackerTime) {
        for (address, _) in quiet {
            if let Some(Replica { snapshot, .. }) = self.machines().get_mut(&address) {
                if let Some(compressed) = snapshot.machine.compressed() {
                    snapshot.machine = compressed;
                }
                // The tracker frees the keys of silent senders, and tells when it can free more.
                if let Some(wait) = snapshot.tracker.shrink(time) {
                    self.to_compress
                        .lock()
                        .entry(address)
                        .or_insert(Instant::now() + wait);
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Applies all queued changes of this shard, in their order.
    fn apply_queued(&self) {
        let _applying = self.applying.lock();
        let queued = std::mem::take(&mut *self.queued.lock());
        for apply in queued {
            apply();
        }
    }

    /// The replicas with all changes that have arrived. So no snapshot, handover or failover
    /// overtakes a queued change.
    fn machines(&self) -> MutexGuard<'_, HashMap<BareJid, Replica>> {
        self.apply_queued();
        self.machines.lock()
    }
}

impl Replicas {
    /// No replicas, on a node with so many actor threads.
    pub fn new(threads: usize) -> Self {
        Self {
            shards: (0..threads).map(|_| Arc::default()).collect(),
        }
    }

    /// Runs `apply` on the thread of the slot, or earlier on a thread that needs the replicas.
    /// `apply` must use no method of this type except [`Self::apply`].
    pub fn queue(&self, executors: &[Executor], slot: Slot, apply: impl FnOnce() + Send + 'static) {
        let shard = self.shard(slot);
        let count = {
            let mut queued = shard.queued.lock();
            queued.push(Box::new(apply));
            queued.len()
        };

        // Only the first queued change schedules the work, which then applies all
        // that have arrived.
        if count == 1 {
            let shard = shard.clone();
            executors[slot.index() % executors.len()].run(move || shard.apply_queued());
        } else if count >= QUEUED_MAX {
            shard.apply_queued();
        }
    }

    /// Stores a snapshot, unless a newer one is there. Returns whether it did.
    ///
    /// Only the replica of another owner with a higher epoch counts as newer. A snapshot of the
    /// same owner always replaces the replica.
    pub fn insert(
        &self,
        owner: Incarnation,
        epoch: Epoch,
        lsn: u64,
        address: BareJid,
        snapshot: EntitySnapshot,
    ) -> bool {
        let mut machines = self.machines(&address);
        let has_newer = machines
            .get(&address)
            .is_some_and(|replica| replica.owner != owner && replica.epoch > epoch);
        if has_newer {
            return false;
        }

        let slot = slot_of(&address);
        if snapshot.machine.is_candidate() {
            self.shard(slot).compress_later(&address);
        }

        machines.insert(
            address,
            Replica {
                owner,
                slot,
                epoch,
                lsn,
                snapshot,
                stale: None,
            },
        );
        true
    }

    /// Drops a replica, whichever owner has sent it.
    pub fn remove(&self, address: &BareJid) {
        self.machines(address).remove(address);
    }

    /// Applies entries of the log, which are changes and removals of writes. Returns their count.
    ///
    /// `None`: the replica lacks them. After a gap it stays unchanged until the owner sends a
    /// snapshot. If a change fails, the replica is dropped.
    ///
    /// `of` is the sending owner, and a replica of another owner does not count. `lsn` is the
    /// number of the last entry. A *removal of writes* takes the store writes of an earlier step
    /// out of the tracker. It has a number, but no item in `changes`.
    pub fn apply<M: EntityKind>(
        &self,
        panic_guard: &PanicGuard,
        of: Incarnation,
        address: &BareJid,
        entries: LogEntries<M::Change>,
        time: TrackerTime,
    ) -> Option<u64> {
        let LogEntries {
            lsn,
            changes,
            delta,
        } = entries;
        let shard = self.shard(slot_of(address));
        let mut machines = shard.machines.lock();
        let replica = machines
            .get_mut(address)
            .filter(|replica| replica.owner == of)?;

        // An entry that is no change must remove the writes of a step from the tracker. If the
        // numbers disagree, entries are missing.
        let entries = lsn.checked_sub(replica.lsn)?;
        let removals = entries.checked_sub(changes.len() as u64)?;
        if removals > 0 && removals != replica.snapshot.tracker.write_removals(&delta) as u64 {
            return None;
        }

        // The machine can be compressed, or be one that this node has handed over. Both need
        // a conversion first.
        if let Some(machine) = replica.snapshot.machine.unpacked() {
            replica.snapshot.machine = machine;
        }
        let machine = (replica.snapshot.machine.as_mut() as &mut dyn Any).downcast_mut::<M>()?;
        let applied = panic_guard.guard(address.as_str(), || {
            for change in changes {
                machine.apply(change);
            }
        });

        match applied {
            Ok(()) => {
                if replica.snapshot.machine.is_candidate() {
                    shard.compress_later(address);
                }
                replica.lsn = lsn;
                replica
                    .snapshot
                    .tracker
                    .apply(delta, time.with_fanout(M::FANS_OUT));
            }
            Err(_) => drop(machines.remove(address)),
        }

        applied.is_ok().then_some(entries)
    }

    /// Drops a replica that its owner `of` no longer needs. Returns the nodes that
    /// can drop older ones.
    pub fn forget(&self, of: Incarnation, address: &BareJid) -> Vec<Incarnation> {
        let mut machines = self.machines(address);
        let is_its = machines
            .get(address)
            .is_some_and(|replica| replica.owner == of);
        let removed = is_its.then(|| machines.remove(address)).flatten();

        removed
            .map(|replica| replica.snapshot.old_holders)
            .unwrap_or_default()
    }

    /// Compresses the replicas that have become quiet, each on the thread of its slot.
    /// Called periodically.
    pub fn compress_quiet(&self, executors: &[Executor], time: TrackerTime) {
        let now = Instant::now();
        for (shard, executor) in self.shards.iter().zip(executors) {
            let quiet: Vec<_> = shard
                .to_compress
                .lock()
                .extract_if(|_, at| *at + QUIET_TIME <= now)
                .collect();
            if !quiet.is_empty() {
                let shard = shard.clone();
                executor.run(move || drop(actix_rt::spawn(shard.compress(quiet, time))));
            }
        }
    }

    /// Drops all replicas.
    pub fn clear(&self) {
        for shard in self.shards.iter() {
            shard.machines().clear();
        }
    }

    /// Removes and returns replicas, selected by owner and slot.
    pub(crate) fn take(
        &self,
        mut wanted: impl FnMut(Incarnation, Slot) -> bool,
    ) -> Vec<(BareJid, Replica)> {
        self.take_if(|_, replica| wanted(replica.owner, replica.slot))
    }

    /// Removes and returns the replicas that satisfy the condition.
    pub(crate) fn take_if(
        &self,
        mut wanted: impl FnMut(&BareJid, &Replica) -> bool,
    ) -> Vec<(BareJid, Replica)> {
        let mut taken = Vec::new();
        for shard in &self.shards {
            taken.extend(
                shard
                    .machines()
                    .extract_if(|address, replica| wanted(address, replica)),
            );
        }
        taken
    }

    /// Calls a function with each replica.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&BareJid, &Replica)) {
        for shard in &self.shards {
            for (address, replica) in shard.machines().iter() {
                visit(address, replica);
            }
        }
    }

    /// Marks replicas as stale, selected by owner and slot.
    pub fn mark_stale(&self, is_stale: impl Fn(Incarnation, Slot) -> bool) {
        let now = Instant::now();
        for shard in &self.shards {
            let mut machines = shard.machines();
            for replica in machines.values_mut() {
                replica.stale =
                    is_stale(replica.owner, replica.slot).then(|| replica.stale.unwrap_or(now));
            }
            *shard.stale_since.lock() = machines.values().filter_map(|it| it.stale).min();
        }
    }

    /// Drops replicas that have been stale for that time.
    pub fn drop_stale(&self, after: Duration) {
        let is_expired =
            |stale: Option<Instant>| stale.is_some_and(|since| since.elapsed() > after);
        for shard in self
            .shards
            .iter()
            .filter(|shard| is_expired(*shard.stale_since.lock()))
        {
            let mut machines = shard.machines();
            machines.retain(|_, replica| !is_expired(replica.stale));
            *shard.stale_since.lock() = machines.values().filter_map(|it| it.stale).min();
        }
    }

    /// The number of replicas of the selected owners.
    pub fn count_of(&self, is_selected: impl Fn(Incarnation) -> bool) -> usize {
        self.shards
            .iter()
            .map(|shard| {
                shard
                    .machines()
                    .values()
                    .filter(|replica| is_selected(replica.owner))
                    .count()
            })
            .sum()
    }

    /// The number of replicas.
    pub fn count(&self) -> usize {
        self.shards
            .iter()
            .map(|shard| shard.machines.lock().len())
            .sum()
    }

    fn shard(&self, slot: Slot) -> &Arc<Shard> {
        &self.shards[slot.index() % self.shards.len()]
    }

    fn machines(&self, address: &BareJid) -> MutexGuard<'_, HashMap<BareJid, Replica>> {
        self.shard(slot_of(address)).machines()
    }
}

pub(crate) fn slot_of(address: &BareJid) -> Slot {
    Slot::of(address.as_str().as_bytes())
}

/// Snapshots that are sent at once.
pub(crate) const IN_FLIGHT_MAX: usize = 64;

pub(crate) type EntityName = (KindId, BareJid);

/// The entities of this node that have no replica.
pub struct ReplicaRepair {
    /// The number of copies that a committed change needs, including the owner's: one or two.
    pub copies_min: u8,
    /// The entities without a replica, by slot.
    pub(crate) missing: Mutex<HashMap<(Role, Slot), Vec<EntityName>>>,
    pub(crate) in_flight: AtomicUsize,
    pub(crate) waiting: Mutex<VecDeque<EntityName>>,
    /// The entities whose revocations each node has not answered, in the order of the requests.
    pub(crate) revocations: Mutex<HashMap<Incarnation, VecDeque<EntityName>>>,
}

impl ReplicaRepair {
    /// A node on which nothing is missing.
    pub fn new(copies_min: u8) -> Self {
        Self {
            copies_min,
            missing: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            waiting: Mutex::default(),
            revocations: Mutex::default(),
        }
    }

    /// The number of slots with an entity that has no replica at its backup.
    pub fn under_replicated_slots(&self) -> usize {
        self.missing.lock().len()
    }

    /// Whether another snapshot may be sent now.
    pub fn has_room(&self) -> bool {
        self.in_flight.load(Ordering::Acquire) < IN_FLIGHT_MAX
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::machine::{Effect, Machine};
    use muster_proto::session::{Change, Session};

    use super::*;
    use crate::delivery::tracker::{DeliveryTracker, TrackerDelta, writes_of};

    #[test]
    fn a_replica_takes_the_next_change_and_no_later_one() {
        let replicas = Replicas::new(4);
        let panic_guard = PanicGuard::new(None);
        let address = BareJid::new("juliet@capulet.lit").unwrap();
        let machine = Box::new(Session::new(address.clone()));
        replicas.insert(
            Incarnation(1),
            Epoch(1),
            5,
            address.clone(),
            EntitySnapshot {
                machine,
                tracker: DeliveryTracker::default(),
                old_holders: vec![],
            },
        );
        let apply = |of, lsn, count| {
            replicas
                .apply::<Session>(
                    &panic_guard,
                    Incarnation(of),
                    &address,
                    LogEntries {
                        lsn,
                        changes: vec![Change::OfflineStored(lsn); count],
                        delta: TrackerDelta::default(),
                    },
                    muster_proto::machine::ClusterTime::from_millis(1).into(),
                )
                .is_some()
        };
        assert!(apply(1, 6, 1) && apply(1, 8, 2) && apply(1, 8, 0));
        assert!(!apply(1, 10, 1) && !apply(1, 9, 0) && !apply(1, 8, 1) && !apply(2, 9, 1));
        let kept = |machine: &dyn Any| machine.downcast_ref::<Session>().unwrap().offline.count();
        assert_eq!(
            kept(
                replicas.machines(&address)[&address]
                    .snapshot
                    .machine
                    .as_ref()
            ),
            3,
            "it stays as it was"
        );
        assert!(apply(1, 9, 1));
    }

    #[test]
    fn a_removal_of_writes_is_one_entry_and_hides_no_gap() {
        let replicas = Replicas::new(1);
        let address = BareJid::new("juliet@capulet.lit").unwrap();
        let now = muster_proto::machine::ClusterTime::from_millis(1);
        let mut tracker = DeliveryTracker::default();
        let step = tracker
            .add_pending(&[Effect::<Session>::Persist(vec![], None)], None, now)
            .unwrap()
            .number;
        let machine = Box::new(Session::new(address.clone()));
        let snapshot = EntitySnapshot {
            machine,
            tracker,
            old_holders: vec![],
        };
        replicas.insert(Incarnation(1), Epoch(1), 5, address.clone(), snapshot);

        let apply = |lsn, done| {
            let delta = TrackerDelta {
                done,
                ..TrackerDelta::default()
            };
            replicas.apply::<Session>(
                &PanicGuard::new(None),
                Incarnation(1),
                &address,
                LogEntries {
                    lsn,
                    changes: vec![],
                    delta,
                },
                now.into(),
            )
        };

        assert_eq!(apply(6, vec![step]), None);
        assert_eq!(apply(7, vec![writes_of(step)]), None);
        assert_eq!(apply(6, vec![writes_of(step), step]), Some(1));
    }

    #[test]
    fn queued_changes_are_applied_in_order_at_the_limit_before_a_failover_and_by_their_thread() {
        actix::System::new().block_on(async {
            let replicas = Replicas::new(1);
            let applied = Arc::new(AtomicUsize::new(0));
            let queue = |number: usize| {
                let applied = applied.clone();
                replicas.queue(&[Executor::Local], Slot(0), move || {
                    assert_eq!(applied.fetch_add(1, Ordering::Relaxed), number)
                });
            };
            (0..=QUEUED_MAX).for_each(queue);
            assert_eq!(applied.load(Ordering::Relaxed), QUEUED_MAX);
            replicas.take(|_, _| true);
            assert_eq!(applied.load(Ordering::Relaxed), QUEUED_MAX + 1);
            Executor::Local.barrier().await;
            queue(QUEUED_MAX + 1);
            Executor::Local.barrier().await;
            assert_eq!(applied.load(Ordering::Relaxed), QUEUED_MAX + 2);
        });
    }

    #[test]
    fn a_compressed_replica_takes_the_next_change() {
        let replicas = Replicas::new(1);
        let address = BareJid::new("juliet@capulet.lit").unwrap();
        let mut session = Session::new(address.clone());
        session.apply(Change::OfflineStored(1));
        let machine = Box::new(session.clone());
        let tracker = DeliveryTracker::default();
        replicas.insert(
            Incarnation(1),
            Epoch(1),
            1,
            address.clone(),
            EntitySnapshot {
                machine,
                tracker,
                old_holders: vec![],
            },
        );
        let read = || {
            let machines = replicas.machines(&address);
            (machines[&address].snapshot.machine.as_ref() as &dyn Any)
                .downcast_ref::<Session>()
                .cloned()
        };
        for lsn in [2, 3] {
            let quiet = replicas.shards[0].to_compress.lock().drain().collect();
            let time = muster_proto::machine::ClusterTime::from_millis(1).into();
            actix::System::new().block_on(replicas.shards[0].clone().compress(quiet, time));
            assert_eq!(read(), None, "the replica is compressed");
            let entries = LogEntries {
                lsn,
                changes: vec![Change::OfflineStored(lsn)],
                delta: TrackerDelta::default(),
            };
            assert!(
                replicas
                    .apply::<Session>(
                        &PanicGuard::new(None),
                        Incarnation(1),
                        &address,
                        entries,
                        time
                    )
                    .is_some()
            );
            session.apply(Change::OfflineStored(lsn));
            assert_eq!(read().as_ref(), Some(&session));
        }
    }

    #[test]
    fn unused_entries_expire_unless_they_are_used_again() {
        let replicas = Replicas::new(4);
        for name in ["romeo@montague.lit", "juliet@capulet.lit"] {
            let address = BareJid::new(name).unwrap();
            let machine = Box::new(Session::new(address.clone()));
            let snapshot = EntitySnapshot {
                machine,
                tracker: DeliveryTracker::default(),
                old_holders: vec![],
            };
            replicas.insert(Incarnation(1), Epoch(1), 1, address, snapshot);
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
        assert_eq!(
            counts([Duration::MAX, Duration::ZERO]),
            [2, 1],
            "its time comes"
        );
        replicas.mark_stale(|_, _| true);
        assert_eq!(counts([Duration::ZERO; 2]), [0, 0]);
    }
}
