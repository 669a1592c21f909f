//! Entities that lost their replica and wait for another. The number of snapshots that are sent at once is limited, so
//! that other messages are not delayed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use jid::BareJid;
use muster_cluster::Role;

use crate::call::Call;
use crate::context::NodeContext;
use crate::kinds::{EntityKind, KindId};
use crate::replicas::IN_FLIGHT_MAX;

/// Lists an entity without a replica until it is dropped.
pub struct MissingReplica {
    context: Arc<NodeContext>,
    slot: (Role, u16),
    entity: (KindId, BareJid),
    in_flight: bool,
}

impl MissingReplica {
    /// An entity of this slot has no replica.
    pub fn new<M: EntityKind>(context: &Arc<NodeContext>, slot: u16, address: &BareJid) -> Self {
        let (slot, entity) = ((M::ROLE, slot), (M::ID, address.clone()));
        context.repair.missing.lock().entry(slot).or_default().push(entity.clone());
        Self { context: context.clone(), slot, entity, in_flight: false }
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
            self.context.send_queued_snapshots();
        }
    }
}

impl NodeContext {
    /// Sends a snapshot of this entity when there is room.
    pub fn queue_snapshot(&self, kind: KindId, address: BareJid) {
        self.repair.waiting.lock().push_back((kind, address));
    }

    /// Sends missing snapshots. Called repeatedly.
    pub fn send_missing_snapshots(self: &Arc<Self>) {
        if self.repair.has_room() {
            self.send_queued_snapshots();
        }
        let stuck = self.repair.in_flight.load(Ordering::Acquire) == 0;
        if !stuck || !self.repair.waiting.lock().is_empty() {
            return;
        }
        let missing: Vec<_> = self.repair.missing.lock().values().flatten().cloned().collect();
        missing.into_iter().for_each(|(kind, address)| self.call_if_running(kind, &address, Call::Replicate));
    }

    /// Lets waiting entities send their snapshots, up to the limit.
    pub fn send_queued_snapshots(&self) {
        let room = IN_FLIGHT_MAX.saturating_sub(self.repair.in_flight.load(Ordering::Acquire));
        let next: Vec<_> = {
            let mut waiting = self.repair.waiting.lock();
            let count = room.min(waiting.len());
            waiting.drain(..count).collect()
        };
        next.into_iter().for_each(|(kind, address)| self.call_if_running(kind, &address, Call::Replicate));
    }
}
