//! The messages that wait for the commit delay.
//!
//! A transaction of PostgreSQL costs much more than a row. So all messages of a short time are sent
//! together. Under load that time is longer, because it then saves more transactions.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use muster_cluster::Slot;
use tokio::time::Instant;

/// The node is under load if this number of slots have had messages within [`LOAD_WINDOW`]. The
/// number of messages would be a worse measure: one sender who waits for each acknowledgement gains
/// nothing from a longer delay.
const LOAD_SLOTS: usize = 8;
const LOAD_WINDOW: Duration = Duration::from_secs(1);

/// The state of the commit delay. Requests have the rising ids of the queue.
#[derive(Default)]
pub(super) struct Delay {
    /// The first request of each slot that waits.
    waiting: BTreeMap<Slot, u64>,
    /// The last request before the end of the previous delay.
    last_due: u64,
    is_running: bool,
    /// The last [`LOAD_SLOTS`] slots with messages, and the time of the last message of each.
    /// The oldest is first.
    recent: VecDeque<(Slot, Instant)>,
}

impl Delay {
    /// Whether a delay has ended since this request was made.
    pub(super) fn is_due(&self, id: u64) -> bool {
        id <= self.last_due
    }

    /// Lets the first request of a slot wait. Returns whether it begins a new delay.
    pub(super) fn add(&mut self, slot: Slot, id: u64, now: Instant) -> bool {
        self.recent.retain(|(other, _)| *other != slot);
        if self.recent.len() == LOAD_SLOTS {
            self.recent.pop_front();
        }
        self.recent.push_back((slot, now));

        self.waiting.insert(slot, id);
        !std::mem::replace(&mut self.is_running, true)
    }

    /// Whether many slots have had messages recently.
    pub(super) fn is_under_load(&self, now: Instant) -> bool {
        self.recent.len() == LOAD_SLOTS && now < self.recent[0].1 + LOAD_WINDOW
    }

    /// Removes the waiting request of a slot.
    pub(super) fn take(&mut self, slot: Slot) -> Option<u64> {
        self.waiting.remove(&slot)
    }

    /// Ends the delay for all requests up to this id. Returns the waiting ones.
    pub(super) fn end(&mut self, last_id: u64) -> Vec<u64> {
        self.last_due = last_id;
        self.is_running = false;
        std::mem::take(&mut self.waiting).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_messages_of_many_slots_are_load() {
        let mut delay = Delay::default();
        let now = Instant::now();

        for id in 0..1_000 {
            delay.add(Slot(id % 7), id.into(), now);
        }
        assert!(!delay.is_under_load(now));

        delay.add(Slot(7), 1_000, now);
        assert!(delay.is_under_load(now));
        assert!(!delay.is_under_load(now + LOAD_WINDOW));
    }
}
