//! Orders and notices that their outbox could not take. Each node offers them again, one at a time and in their order.
//!
//! An attempt has a key of its own, because the journal of the outbox can have recorded the key of the refused one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_cluster::simulation;
use muster_proto::site::entry::{CONTENT_BYTES_MAX, Refusal};
use muster_proto::site::outbox::Append;
use tokio::time::sleep;

use super::logs::LogId;
use crate::admin_rpc::until_safe;
use crate::context::NodeContext;
use crate::lock;
use crate::replication::completion::{Completion, DeliveryContext, IdempotencyKey};

/// The pause after a failed attempt.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The number of entries that one node keeps for one outbox.
const ENTRIES_MAX: usize = 16_384;
/// Their size in bytes.
const BYTES_MAX: usize = 2 * CONTENT_BYTES_MAX;

/// The waiting entries of this node. Each queue has one task.
#[derive(Default)]
pub(super) struct RetryQueues(Mutex<BTreeMap<LogId, RetryQueue>>);

struct RetryQueue {
    entries: VecDeque<(Append, Completion)>,
    bytes: usize,
    /// The key of the latest attempt.
    attempt: IdempotencyKey,
}

/// The result of [`RetryQueues::push`].
#[derive(Debug, PartialEq, Eq)]
enum Queued {
    /// The queue is new, and needs a task.
    First,
    /// The queue has the entry.
    Waiting,
    /// The queue is full. The completion is dropped, so no sender takes the entry for stored.
    Dropped,
}

impl RetryQueues {
    /// Whether entries wait for this outbox.
    pub(super) fn has_entries(&self, log: LogId) -> bool {
        lock(&self.0).contains_key(&log)
    }

    fn push(&self, append: Append, delivery: DeliveryContext) -> Queued {
        let (mut queues, log) = (lock(&self.0), (append.site, append.partition));
        let queued = if queues.contains_key(&log) { Queued::Waiting } else { Queued::First };
        let queue = queues.entry(log).or_insert_with(|| RetryQueue {
            entries: VecDeque::new(),
            bytes: 0,
            attempt: IdempotencyKey::new(simulation::random(), 0, 1),
        });
        // The entry of a refused attempt has kept its place.
        if delivery.key.is_some_and(|key| key.source == queue.attempt.source) {
            return queued;
        }
        let bytes = queue.bytes + append.content.len();
        if queued == Queued::Waiting && (queue.entries.len() >= ENTRIES_MAX || bytes > BYTES_MAX) {
            return Queued::Dropped;
        }
        queue.bytes = bytes;
        queue.entries.push_back((append, delivery.completion));
        queued
    }

    /// The first entry, and the key for its next attempt. An empty queue is removed.
    fn next_attempt(&self, log: LogId) -> Option<(Append, IdempotencyKey)> {
        let mut queues = lock(&self.0);
        let queue = queues.get_mut(&log)?;
        let Some(append) = queue.entries.front().map(|(append, _)| append.clone()) else {
            queues.remove(&log);
            return None;
        };
        queue.attempt.number = queue.attempt.number.wrapping_add(1);
        Some((append, queue.attempt))
    }

    /// Removes the first entry, and returns its completion.
    fn pop(&self, log: LogId) -> Option<Completion> {
        let mut queues = lock(&self.0);
        let queue = queues.get_mut(&log)?;
        let (append, completion) = queue.entries.pop_front()?;
        queue.bytes -= append.content.len();
        Some(completion)
    }
}

impl NodeContext {
    /// Keeps an order or a notice until its outbox has stored it, behind those that wait already.
    pub(super) fn append_later(self: &Arc<Self>, append: Append, delivery: DeliveryContext) {
        let log = (append.site, append.partition);
        match self.site_logs.retries.push(append, delivery) {
            Queued::First => {
                let context = self.clone();
                self.executors[0].run(move || drop(actix_rt::spawn(context.offer_waiting(log))));
            }
            Queued::Waiting => {}
            Queued::Dropped => self.count_refused_entry(log.0, Refusal::Busy),
        }
    }

    async fn offer_waiting(self: Arc<Self>, log: LogId) {
        sleep(RETRY_AFTER).await;
        while let Some((append, key)) = self.site_logs.retries.next_attempt(log) {
            let offer = |done| self.pass_to_outbox(append, DeliveryContext::new(done, Some(key)));
            // During an outage, each attempt would add a copy to the waiting writes.
            if self.store_outage.is_ongoing() || until_safe(offer).await.is_err() {
                sleep(RETRY_AFTER).await;
            } else if let Some(completion) = self.site_logs.retries.pop(log) {
                completion.settle();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::site::entry::Class;
    use muster_proto::site::{Partition, SiteId};

    use super::*;

    const LOG: LogId = (SiteId(1), Partition(3));

    fn entry(content: String) -> Append {
        Append { site: LOG.0, partition: LOG.1, class: Class::Reserved, slot: 0, sender: 0, content }
    }

    #[test]
    fn a_refused_attempt_keeps_its_place_and_a_full_queue_takes_nothing() {
        let queues = RetryQueues::default();
        let push = |append, key| queues.push(append, DeliveryContext::new(Completion::default(), key));
        assert_eq!(push(entry("a".into()), None), Queued::First);
        assert_eq!(push(entry("b".into()), None), Queued::Waiting);
        assert_eq!(push(entry("c".repeat(BYTES_MAX)), None), Queued::Dropped);
        let (refused, key) = queues.next_attempt(LOG).unwrap();
        assert_eq!(push(refused, Some(key)), Queued::Waiting);
        for content in ["a", "b"] {
            let (append, next_key) = queues.next_attempt(LOG).unwrap();
            assert_eq!(append.content, content);
            assert_ne!(next_key, key);
            queues.pop(LOG).unwrap().settle();
        }
        assert!(queues.next_attempt(LOG).is_none() && !queues.has_entries(LOG));
    }
}
