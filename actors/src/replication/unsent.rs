//! Changes that the owner has applied, and that the next frame to the backup will carry.
//!
//! A deferred change has its second copy elsewhere (`entity/socket_copies.rs`), or needs none. A
//! *batch* has the steps that ran while an earlier frame was unconfirmed, or while further inputs
//! waited. Their effects wait for the backup as usual (group commit).
//!
//! A replica is *stale* if it still has stanzas that a client has acknowledged, or lacks the
//! idempotency keys of handled inputs.

use crate::delivery::completion::IdempotencyKey;
use crate::delivery::tracker::{PendingEffects, TrackerDelta};

/// The size of a batch, in bytes. A step that does not fit is sent at once,
/// together with the batch.
const BATCH_BYTES_MAX: usize = 64 * 1024;
/// The number of deferred inputs. The owner and the nodes of the sockets keep a key for each.
const DEFERRED_INPUTS_MAX: usize = 256;
/// More inputs stay deferred only for a moment. Meanwhile a client acknowledges a burst, which then
/// needs no replication.
const STALE_INPUTS_MAX: usize = 64;
/// The size of all changes that were deferred since the last frame, in bytes.
pub(crate) const DEFERRED_BYTES_MAX: usize = 256 * 1024;
/// The bytes of acknowledged stanzas that a replica may keep for longer than a moment.
const STALE_BYTES_MAX: usize = 4 * 1024;

/// The unsent changes of one entity. `C` is the change type of its machine.
pub(crate) struct Unsent<C> {
    /// The changes that the log has counted, oldest first.
    changes: Vec<C>,
    /// The inputs that these steps have handled.
    seen: Vec<IdempotencyKey>,
    /// Their pending effects.
    pub(super) pending: Vec<PendingEffects>,
    batch_bytes: usize,
    /// The later changes.
    deferred: Vec<C>,
    deferred_bytes: usize,
    /// The bytes of acknowledged stanzas at the replica.
    stale_bytes: usize,
    /// Numbers of pending effects that are safe.
    pub(super) done: Vec<u32>,
}

impl<C> Default for Unsent<C> {
    fn default() -> Self {
        Self {
            changes: vec![],
            seen: vec![],
            pending: vec![],
            batch_bytes: 0,
            deferred: vec![],
            deferred_bytes: 0,
            stale_bytes: 0,
            done: vec![],
        }
    }
}

impl<C> Unsent<C> {
    /// Defers a step whose changes have so many bytes. `add` adds them, and returns the bytes that
    /// become stale at the replica.
    pub(crate) fn defer(
        &mut self,
        seen: Option<IdempotencyKey>,
        bytes: usize,
        add: impl FnOnce(&mut Vec<C>) -> usize,
    ) {
        self.seen.extend(seen);
        self.deferred_bytes += bytes;
        self.stale_bytes += add(&mut self.deferred);
    }

    /// Whether the deferred changes have reached a limit.
    pub(crate) fn is_full(&self) -> bool {
        self.seen.len() >= DEFERRED_INPUTS_MAX || self.deferred_bytes >= DEFERRED_BYTES_MAX
    }

    /// Whether the replica keeps too many acknowledged stanzas, or lacks too many keys.
    pub(crate) fn is_stale(&self) -> bool {
        self.stale_bytes > STALE_BYTES_MAX || self.seen.len() > STALE_INPUTS_MAX
    }

    /// Whether there are deferred changes, and nothing needs them now.
    pub(super) fn can_wait(&self) -> bool {
        !self.deferred.is_empty()
            && self.changes.is_empty()
            && !self.has_batch()
            && !self.is_stale()
    }

    /// Puts the deferred changes into the next frame, and returns their number.
    pub(super) fn count_deferred(&mut self) -> usize {
        let count = self.deferred.len();
        self.changes.append(&mut self.deferred);
        count
    }

    /// Moves the changes of a step to the batch, if their bytes fit. Returns whether they fit.
    pub(super) fn batch(
        &mut self,
        changes: &mut Vec<C>,
        seen: Option<IdempotencyKey>,
        bytes: usize,
    ) -> bool {
        let total = self.batch_bytes + bytes.max(1);
        if total > BATCH_BYTES_MAX {
            return false;
        }

        self.batch_bytes = total;
        self.changes.append(changes);
        self.seen.extend(seen);
        true
    }

    /// Whether effects wait for some of the changes.
    pub(super) fn has_batch(&self) -> bool {
        self.batch_bytes > 0
    }

    /// Puts everything before the changes of a later step.
    ///
    /// `deferred` is not included. The caller has moved it with `count_deferred`.
    pub(super) fn prepend_to(self, changes: &mut Vec<C>, delta: &mut TrackerDelta) {
        debug_assert!(self.deferred.is_empty(), "a frame omits no deferred change");
        drop(changes.splice(..0, self.changes));
        delta.seen_earlier = self.seen;
        drop(delta.pending_earlier.splice(..0, self.pending));
        delta.done = self.done;
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::machine::ClusterTime;

    use super::*;
    use crate::delivery::tracker::DeliveryTracker;

    #[test]
    fn one_frame_has_all_changes_in_order_and_the_keys_of_all_steps() {
        let keys = [1, 2, 3].map(IdempotencyKey::single);
        let mut unsent = Unsent::<u8>::default();
        unsent.defer(None, 1, |deferred| {
            deferred.push(1);
            0
        });
        assert_eq!(unsent.count_deferred(), 1);
        unsent.done.push(7);
        unsent.pending.push(PendingEffects {
            number: 8,
            at: 0,
            key: None,
            items: vec![],
        });
        assert!(!unsent.has_batch());
        assert!(unsent.batch(&mut vec![2, 3], Some(keys[0]), 1) && unsent.has_batch());
        assert!(unsent.batch(&mut vec![4], Some(keys[1]), BATCH_BYTES_MAX - 1));
        let mut changes = vec![5];
        assert!(
            !unsent.batch(&mut changes, Some(keys[2]), 1),
            "the batch is full"
        );

        let mut delta = TrackerDelta {
            seen: Some(keys[2]),
            ..TrackerDelta::default()
        };
        unsent.prepend_to(&mut changes, &mut delta);
        assert_eq!(changes, [1, 2, 3, 4, 5]);
        assert_eq!(delta.done, [7]);
        let mut replica = DeliveryTracker::default();
        replica.apply(delta, ClusterTime::from_millis(1));
        assert!(!replica.is_settled());
        assert!(keys.into_iter().all(|key| replica.contains(key)));
    }
}
