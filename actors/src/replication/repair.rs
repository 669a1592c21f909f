//! Entities that lost their replica and wait for another. The number of snapshots that are sent at
//! once is limited, so that other messages are not delayed.
//!
//! A [snapshot](muster_cluster::ReplicaSet) is *in flight* until the backup node confirms it.
//! `Call::Replicate` makes an entity send its snapshot, or queue itself if too many are in flight.
//!
//! `missing` lists all entities that lack a replica, by slot. `waiting` is the queue of those that
//! have found no room for their snapshots.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use jid::BareJid;
use muster_cluster::{Role, Slot};

use crate::context::NodeContext;
use crate::kinds::{EntityKind, KindId};
use crate::message::call::Call;
use crate::state::replicas::{EntityName, IN_FLIGHT_MAX, slot_of};

/// Lists an entity without a replica until it is dropped.
pub struct MissingReplica {
    context: Arc<NodeContext>,
    slot: (Role, Slot),
    entity: EntityName,
    in_flight: bool,
}

impl MissingReplica {
    /// Lists an entity of this slot as having no replica.
    pub fn new<M: EntityKind>(context: &Arc<NodeContext>, slot: Slot, address: &BareJid) -> Self {
        let slot = (M::ROLE, slot);
        let entity = (M::ID, address.clone());

        context
            .repair
            .missing
            .lock()
            .entry(slot)
            .or_default()
            .push(entity.clone());

        Self {
            context: context.clone(),
            slot,
            entity,
            in_flight: false,
        }
    }

    /// Sets whether the snapshot was sent.
    pub fn set_in_flight(&mut self, in_flight: bool) {
        let count = &self.context.repair.in_flight;
        match (self.in_flight, in_flight) {
            (false, true) => drop(count.fetch_add(1, Ordering::AcqRel)),
            (true, false) => drop(count.fetch_sub(1, Ordering::AcqRel)),
            (true, true) | (false, false) => {}
        }
        self.in_flight = in_flight;
    }
}

impl Drop for MissingReplica {
    fn drop(&mut self) {
        {
            let mut lacking = self.context.repair.missing.lock();
            if let Some(entities) = lacking.get_mut(&self.slot)
                && let Some(index) = entities.iter().position(|entity| *entity == self.entity)
            {
                entities.swap_remove(index);
                if entities.is_empty() {
                    lacking.remove(&self.slot);
                }
            }
        }

        if self.in_flight {
            self.set_in_flight(false);
            self.context.send_queued_snapshots(1);
        }
    }
}

impl NodeContext {
    /// Sends a snapshot of this entity when there is room.
    pub fn queue_snapshot(&self, kind: KindId, address: BareJid) {
        self.repair.waiting.lock().push_back((kind, address));
    }

    /// Sends missing snapshots. Called repeatedly.
    ///
    /// If no snapshot is in flight or queued, every entity that still lacks a replica tries again.
    /// That reaches the entities whose last snapshot has failed, which are in no queue.
    pub fn send_missing_snapshots(self: &Arc<Self>) {
        self.send_queued_snapshots(IN_FLIGHT_MAX);

        let stuck = self.repair.in_flight.load(Ordering::Acquire) == 0;
        if !stuck || !self.repair.waiting.lock().is_empty() {
            return;
        }

        let missing: Vec<_> = self
            .repair
            .missing
            .lock()
            .values()
            .flatten()
            .cloned()
            .collect();
        for (kind, address) in missing {
            self.call_if_running(kind, &address, Call::Replicate);
        }
    }

    /// Lets at most so many waiting entities send their snapshots, if there is room.
    ///
    /// An entity takes its room only when it runs. So a finished snapshot calls only one: more
    /// would find no room and wait again.
    fn send_queued_snapshots(&self, count_max: usize) {
        let room = IN_FLIGHT_MAX.saturating_sub(self.repair.in_flight.load(Ordering::Acquire));

        // An entity that has changed meanwhile has sent its snapshot already, and is skipped.
        let is_missing = |entity: &EntityName| {
            let (kind, address) = entity;
            let slot = self
                .kinds
                .get(*kind)
                .map(|it| (it.kind.role, slot_of(address)));
            slot.is_some_and(|slot| {
                self.repair
                    .missing
                    .lock()
                    .get(&slot)
                    .is_some_and(|all| all.contains(entity))
            })
        };

        let waiting = std::iter::from_fn(|| self.repair.waiting.lock().pop_front());
        for (kind, address) in waiting.filter(is_missing).take(room.min(count_max)) {
            self.call_if_running(kind, &address, Call::Replicate);
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::hooks::Features;
    use muster_proto::session::Session;

    use super::*;

    #[actix::test]
    async fn each_finished_snapshot_calls_one_entity_that_still_lacks_its_replica() {
        let context = crate::testing::context(Features::new(vec![]), Default::default()).await;
        let missing = |number| {
            let address = BareJid::new(&format!("u{number}@capulet.lit")).unwrap();
            MissingReplica::new::<Session>(&context, slot_of(&address), &address)
        };
        let mut waiting: Vec<_> = (0..110).map(missing).collect();
        let mut sent = waiting.split_off(100);
        for it in sent.iter_mut() {
            it.set_in_flight(true);
        }
        for it in waiting.iter() {
            context.queue_snapshot(Session::ID, it.entity.1.clone());
        }
        waiting.drain(..5);
        drop(sent);
        assert_eq!(context.repair.waiting.lock().len(), 100 - 5 - 10);
    }
}
