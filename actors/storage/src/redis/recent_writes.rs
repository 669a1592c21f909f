//! Acknowledged writes of the last seconds. Redis replicates after it has answered, so a failover may lose acknowledged
//! writes. The node repeats them to the new master.
//!
//! Each write has a batch id, so a server that already has the write skips it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::config::Config;
use super::super::{Batch, BatchId, budget};

/// Older writes are not replayed. Other nodes may have changed the data since, and the batch ids may have expired.
const AGE_MAX: Duration = Duration::from_secs(30 * 60);

/// The maximum bytes that are replayed at once. They must be written within the timeout of one attempt.
const GROUP_BYTES: usize = 1024 * 1024;

/// The recently acknowledged writes, in order.
pub(super) struct RecentWrites {
    time_max: Duration,
    bytes_max: usize,
    batches: VecDeque<RecentBatch>,
    bytes: usize,
    /// The number of batches replayed so far. `None` if no replay is in progress.
    replayed: Option<usize>,
}

/// An acknowledged batch.
pub(super) struct RecentBatch {
    pub(super) slot: u16,
    pub(super) batch: Arc<Batch>,
    pub(super) batch_id: BatchId,
    bytes: usize,
    at: Instant,
}

impl RecentWrites {
    /// Keeps writes within the configured limits.
    pub(super) fn new(config: &Config) -> Self {
        Self {
            time_max: config.recent_writes_time(),
            bytes_max: config.recent_writes_bytes_max,
            batches: VecDeque::new(),
            bytes: 0,
            replayed: None,
        }
    }

    /// Adds an acknowledged batch.
    pub(super) fn push(&mut self, slot: u16, batch: Arc<Batch>, batch_id: BatchId, at: Instant) {
        let bytes = budget::bytes_of(&batch.writes);
        self.bytes += bytes;
        self.batches.push_back(RecentBatch { slot, batch, batch_id, bytes, at });
    }

    /// The slots of the batches that are too old at `now`.
    pub(super) fn expired_slots(&self, now: Instant) -> BTreeSet<u16> {
        let expired = self.batches.iter().take_while(|kept| now.duration_since(kept.at) > self.time_max);
        expired.map(|kept| kept.slot).collect()
    }

    /// The server has answered at `now`, so older writes are safe and can be removed.
    pub(super) fn trim(&mut self, now: Instant) {
        while let Some(kept) = self
            .batches
            .pop_front_if(|kept| self.bytes > self.bytes_max || now.duration_since(kept.at) > self.time_max)
        {
            self.bytes -= kept.bytes;
        }
    }

    /// Another server may have taken over. All writes must be repeated.
    pub(super) fn mark_for_replay(&mut self) {
        self.replayed = (!self.batches.is_empty()).then_some(0);
    }

    /// The next batches to replay, up to the given number. `None` if no replay is in progress.
    pub(super) fn next_to_replay(&mut self, now: Instant, most: usize) -> Option<Vec<&RecentBatch>> {
        let from = self.replayed?;
        if self.batches.back().is_none_or(|last| now.duration_since(last.at) > AGE_MAX) {
            tracing::warn!(
                writes = self.batches.len(),
                "the last writes before the outage are too old to be repeated"
            );
            (self.batches, self.bytes, self.replayed) = (VecDeque::new(), 0, None);
            return None;
        }
        let mut bytes = 0;
        let fits = |kept: &&RecentBatch| {
            let first = bytes == 0;
            bytes += kept.bytes;
            first || bytes <= GROUP_BYTES
        };
        Some(self.batches.iter().skip(from).take(most).take_while(fits).collect())
    }

    /// Records that `count` more batches were replayed. Returns the total number once the replay is complete.
    pub(super) fn advance_replay(&mut self, count: usize) -> Option<usize> {
        let done = self.replayed? + count;
        if done < self.batches.len() {
            self.replayed = Some(done);
            return None;
        }
        self.replayed = None;
        Some(done)
    }
}

#[cfg(test)]
mod tests {
    use muster_store::Write;

    use super::*;
    use crate::contract::document;

    fn keep(recent: &mut RecentWrites, number: u64, at: Instant) {
        let batch = Batch::unfenced(vec![Write::Put(document("a@x"), vec![0; 900])]);
        recent.push(7, Arc::new(batch), BatchId { writer: 1, number }, at);
        recent.trim(at);
    }

    fn numbers(recent: &mut RecentWrites, now: Instant, most: usize) -> Option<Vec<u64>> {
        recent.next_to_replay(now, most).map(|due| due.iter().map(|kept| kept.batch_id.number).collect())
    }

    #[test]
    fn the_last_seconds_and_bytes_are_kept_and_given_in_order() {
        let config =
            Config { recent_writes_seconds_max: 10, recent_writes_bytes_max: 3_000, ..Config::default() };
        let (mut recent, began) = (RecentWrites::new(&config), Instant::now());
        let at = |second| began + Duration::from_secs(second);
        assert_eq!(numbers(&mut recent, at(0), 9), None);
        (1..=3).for_each(|number| keep(&mut recent, number, at(number)));
        keep(&mut recent, 4, at(12));
        assert_eq!(numbers(&mut recent, at(12), 9), None, "while nothing is in doubt");
        recent.mark_for_replay();
        assert_eq!(numbers(&mut recent, at(12), 2), Some(vec![2, 3]), "1 is 11 seconds old");
        assert_eq!(recent.advance_replay(2), None);
        assert_eq!(numbers(&mut recent, at(12), 2), Some(vec![4]));
        assert_eq!(recent.advance_replay(1), Some(3));
        assert_eq!(numbers(&mut recent, at(12), 2), None);
        (5..=9).for_each(|number| keep(&mut recent, number, at(13)));
        recent.mark_for_replay();
        assert_eq!(numbers(&mut recent, at(13), 9), Some(vec![7, 8, 9]), "bytes are bounded");
    }

    #[test]
    fn interrupted_writes_are_repeated_and_old_ones_are_not() {
        let (mut recent, began) = (RecentWrites::new(&Config::default()), Instant::now());
        (1..=3).for_each(|number| keep(&mut recent, number, began));
        recent.mark_for_replay();
        assert_eq!(recent.advance_replay(2), None);
        recent.mark_for_replay();
        assert_eq!(numbers(&mut recent, began, 9), Some(vec![1, 2, 3]));
        assert_eq!(numbers(&mut recent, began + AGE_MAX * 2, 9), None);
        recent.mark_for_replay();
        assert_eq!(numbers(&mut recent, began, 9), None);
    }
}
