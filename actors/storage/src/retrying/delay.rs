//! The messages that wait for the commit delay.
//!
//! A transaction of PostgreSQL costs much more than a row. So all messages of a short time are sent together.

use std::collections::BTreeMap;

use muster_cluster::Slot;

/// The state of the commit delay. Requests have the rising ids of the queue.
#[derive(Default)]
pub(super) struct Delay {
    /// The first request of each slot that waits.
    waiting: BTreeMap<Slot, u64>,
    /// The last request before the end of the previous delay.
    last_due: u64,
    is_running: bool,
}

impl Delay {
    /// Whether a delay has ended since this request was made.
    pub(super) fn is_due(&self, id: u64) -> bool {
        id <= self.last_due
    }

    /// Lets the first request of a slot wait. Returns whether it begins a new delay.
    pub(super) fn add(&mut self, slot: Slot, id: u64) -> bool {
        self.waiting.insert(slot, id);
        !std::mem::replace(&mut self.is_running, true)
    }

    /// Removes the waiting request of a slot.
    pub(super) fn take(&mut self, slot: Slot) -> Option<u64> {
        self.waiting.remove(&slot)
    }

    /// Ends the delay for all requests up to this id. Returns the waiting ones.
    pub(super) fn end(&mut self, last_id: u64) -> Vec<u64> {
        (self.last_due, self.is_running) = (last_id, false);
        std::mem::take(&mut self.waiting).into_values().collect()
    }
}
