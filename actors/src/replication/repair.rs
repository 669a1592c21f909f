//! Entities that lost their replica and wait for another. The number of snapshots that are sent at once is limited, so
//! that other messages are not delayed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use jid::BareJid;
use muster_cluster::Role;
use muster_cluster::map::HashSet;

use crate::call::Call;
use crate::context::NodeContext;
use crate::kinds::KindId;
use crate::replicas::IN_FLIGHT_MAX;

/// Counts an entity without a replica until it is dropped.
pub struct MissingReplica {
    context: Arc<NodeContext>,
    slot: (Role, u16),
    in_flight: bool,
}

impl MissingReplica {
    /// An entity of this slot has no replica.
    pub fn new(context: &Arc<NodeContext>, role: Role, slot: u16) -> Self {
        *context.repair.missing.lock().entry((role, slot)).or_default() += 1;
        Self { context: context.clone(), slot: (role, slot), in_flight: false }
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
            if let Some(count) = lacking.get_mut(&self.slot) {
                *count -= 1;
                if *count == 0 {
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
        let slots: HashSet<(Role, u16)> = self.repair.missing.lock().keys().copied().collect();
        if !slots.is_empty() {
            self.replicate_to_new_backups(|role, slot| slots.contains(&(role, slot)));
        }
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
