//! Keeps the stored heads of the [journals](crate::events::journal) equal to the replicated ones.

use std::collections::BTreeMap;

use jid::BareJid;

use super::LastEvent;
use super::journal::JOURNAL_HEADS;
use crate::entities::hooks::{FeatureChange, States};
use crate::store::{Reply, StoreError, Write};

/// Adds the stored [`JOURNAL_HEADS`] to the states of a loaded account or room.
pub(crate) fn restore(states: &mut States, owner: &str, heads: Reply) -> Result<(), StoreError> {
    let heads = BTreeMap::from_iter(JOURNAL_HEADS.decode(owner, heads)?);
    if let Some(id) = heads.values().map(|head| head.id).max() {
        states.apply(FeatureChange::new::<LastEvent>(&LastEvent { id, heads }));
    }
    Ok(())
}

/// The writes of the heads after a failover. A new owner repeats only unfinished steps, and those
/// can contain older heads.
pub(crate) fn after_takeover(
    address: &BareJid,
    states: &States,
    repeated_writes: usize,
) -> Option<Vec<Write>> {
    let last = states
        .get::<LastEvent>()
        .filter(|last| repeated_writes > 0 && !last.heads.is_empty())?;
    Some(
        last.heads
            .iter()
            .map(|(name, head)| JOURNAL_HEADS.set(address, name, head))
            .collect(),
    )
}
