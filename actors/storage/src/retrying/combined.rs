//! Makes one batch of several that have waited in the same slot.

use std::collections::{HashMap, HashSet};

use muster_store::Write;
use muster_store::catalogue::{Flag, has_flag};

use super::super::Batch;

/// One batch with the effect of all these batches in their order. They have the same fence.
///
/// It lacks the [collected](Flag::Collected) writes that a later one replaces or removes. Examples
/// are the earlier heads of a journal, and a stanza that another server has confirmed meanwhile.
pub(super) fn combined<'a>(batches: impl DoubleEndedIterator<Item = &'a Batch>) -> Batch {
    let mut combined = Batch::default();
    let mut set_fields = HashSet::new();
    let mut trimmed = HashMap::new();

    for batch in batches.rev() {
        (combined.fence, combined.retry) = (batch.fence, batch.retry);
        for write in batch.writes.iter().rev() {
            let has_effect = match write {
                _ if !has_flag(write.key().collection, Flag::Collected) => true,
                Write::SetField(map, field, _) => set_fields.insert((map, field)),
                Write::Append(log, id, _) => trimmed.get(log).is_none_or(|last| id > *last),
                Write::Trim(log, last) => {
                    trimmed.entry(log).or_insert(last);
                    true
                }
                _ => true,
            };
            combined.writes.extend(has_effect.then(|| write.clone()));
        }
    }

    combined.writes.reverse();
    combined
}
