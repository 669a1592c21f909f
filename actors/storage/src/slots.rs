//! The slots of a request. Requests of one slot keep their order.

use muster_cluster::Slot;
use muster_store::catalogue::{Flag, has_flag};
use muster_store::{Key, Query, Write};

use super::Batch;
use super::condition_tokens::named_slot;

/// The number of slots.
pub(super) const SLOTS: usize = Slot::COUNT as usize;

/// The slot of a record: that of its owner.
pub(super) fn slot(key: &Key) -> Slot {
    named_slot(key).map_or_else(|| Slot::of(key.owner.as_bytes()), |(slot, _)| slot)
}

/// The slot of a query.
pub(super) fn of_query(query: &Query) -> Slot {
    slot(query.key())
}

/// The slot of these queries. `None`: they have several slots, or none.
pub(super) fn of_queries(queries: &[Query]) -> Option<Slot> {
    let mut slots = queries.iter().map(of_query);
    slots
        .next()
        .filter(|first| slots.all(|slot| slot == *first))
}

/// The slots in which a batch keeps its order, without duplicates. The slot of its fence comes
/// first.
///
/// The slot of an entity's [unordered](Flag::Unordered) write is left out. So the batches of many
/// entities can be in progress at once, each with its own fence and its own outcome.
pub(super) fn of_batch(batch: &Batch) -> Vec<Slot> {
    let is_unordered = |write: &Write| {
        batch.fence.is_some()
            && matches!(write, Write::SetField(..) | Write::RemoveField(..))
            && has_flag(write.key().collection, Flag::Unordered)
    };
    distinct(batch, |write| !is_unordered(write))
}

/// As [`of_batch`], with the slots of unordered writes.
pub(super) fn written_by(batch: &Batch) -> Vec<Slot> {
    distinct(batch, |_| true)
}

/// The slots of the fence and of the selected writes.
fn distinct(batch: &Batch, selects: impl Fn(&Write) -> bool) -> Vec<Slot> {
    let mut slots = Vec::with_capacity(1);
    // One bit for each slot.
    let mut seen = [0_u64; SLOTS / 64];
    let fence = batch.fence.iter().map(|fence| fence.slot);
    let writes = batch.writes.iter().filter(|write| selects(write));

    for slot in fence.chain(writes.map(|write| slot(write.key()))) {
        let word = &mut seen[slot.index() / 64];
        let bit = 1 << (slot.index() % 64);
        if *word & bit == 0 {
            *word |= bit;
            slots.push(slot);
        }
    }
    slots
}
