//! Orders and notices that their outbox could not take. Each node offers them again, one at a time
//! and in their order.
//!
//! An attempt has a key of its own, because the delivery tracker of the outbox can have recorded
//! the key of the refused one.
//!
//! A queue drops no entry. While a queue is full, the sources of such entries wait or fail: see
//! [`muster_actors::other_sites::SiteHandle::are_retries_full`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_actors::extension::{Completion, DeliveryContext, IdempotencyKey, until_safe};
use muster_actors::requests::RequestError;
use muster_cluster::map::HashSet;
use muster_cluster::simulation;
use muster_proto::site::entry::{CONTENT_BYTES_MAX, Refusal};
use muster_proto::site::outbox::Append;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{LogId, Logs};

// queue: Orders and notices that an outbox has refused | {ENTRIES_MAX} for each outbox | FIFO | the first entry every {RETRY_AFTER} | Their sources wait or fail.

/// The pause after a failed attempt.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// A queue is full with this number of entries.
const ENTRIES_MAX: usize = 16_384;
/// A queue is full with this number of bytes.
const BYTES_MAX: usize = 2 * CONTENT_BYTES_MAX;

/// The waiting entries of this node. Each queue has one task.
#[derive(Default)]
pub(crate) struct RetryQueues {
    queues: Mutex<BTreeMap<LogId, RetryQueue>>,
    is_any_full: Arc<AtomicBool>,
}

struct RetryQueue {
    entries: VecDeque<(Append, DeliveryContext)>,
    /// The keys of the entries.
    keys: HashSet<IdempotencyKey>,
    bytes: usize,
    /// The key of the latest attempt.
    attempt: IdempotencyKey,
}

impl RetryQueue {
    fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_MAX || self.bytes >= BYTES_MAX
    }

    /// Whether another node repeats the entry, and no repetition is lost as a duplicate. A delivery
    /// tracker can have recorded its key.
    fn can_leave_to_sender(&self, delivery: &DeliveryContext) -> bool {
        delivery.from_node.is_some() && delivery.key.is_none_or(|key| self.keys.contains(&key))
    }
}

/// The result of [`RetryQueues::push`].
#[derive(Debug, PartialEq, Eq)]
enum Queued {
    /// The queue is new, and needs a task.
    First,
    /// The queue has the entry.
    Waiting,
    /// The queue is full. The node that has sent the entry gets no confirmation, so it keeps and
    /// repeats the entry.
    LeftToSender,
}

impl RetryQueues {
    pub(crate) fn new(is_any_full: Arc<AtomicBool>) -> Self {
        Self {
            queues: Mutex::default(),
            is_any_full,
        }
    }

    /// Whether entries wait for this outbox.
    pub(crate) fn has_entries(&self, log: LogId) -> bool {
        self.queues.lock().contains_key(&log)
    }

    /// Adds an entry to the queue of its outbox, and creates the queue if it is missing.
    fn push(&self, append: Append, delivery: DeliveryContext) -> Queued {
        let mut queues = self.queues.lock();
        let log = (append.site, append.partition);
        let queued = if queues.contains_key(&log) {
            Queued::Waiting
        } else {
            Queued::First
        };
        let queue = queues.entry(log).or_insert_with(|| RetryQueue {
            entries: VecDeque::new(),
            keys: HashSet::default(),
            bytes: 0,
            attempt: IdempotencyKey::single(simulation::random()),
        });

        // The entry of a refused attempt has kept its place.
        if delivery
            .key
            .is_some_and(|key| key.source == queue.attempt.source)
        {
            return queued;
        }
        if queue.is_full() && queue.can_leave_to_sender(&delivery) {
            return Queued::LeftToSender;
        }

        queue.bytes += append.content.len();
        queue.keys.extend(delivery.key);
        queue.entries.push_back((append, delivery));
        self.is_any_full
            .fetch_or(queue.is_full(), Ordering::Relaxed);
        queued
    }

    /// The first entry, and the key for its next attempt. An empty queue is removed.
    fn next_attempt(&self, log: LogId) -> Option<(Append, IdempotencyKey)> {
        let mut queues = self.queues.lock();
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
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&log)?;
        let (append, delivery) = queue.entries.pop_front()?;
        queue.bytes -= append.content.len();
        if let Some(key) = &delivery.key {
            queue.keys.remove(key);
        }

        self.is_any_full
            .store(queues.values().any(RetryQueue::is_full), Ordering::Relaxed);
        Some(delivery.completion)
    }
}

impl Logs {
    /// As [`until_safe`], for a function that appends orders or notices. It is not called while too
    /// many of them wait.
    pub(crate) async fn until_appended(
        &self,
        append: impl FnOnce(Completion),
    ) -> Result<(), RequestError> {
        if self.sites.are_retries_full() {
            return Err(RequestError::Busy);
        }
        until_safe(append).await
    }

    /// Keeps an order or a notice until its outbox has stored it, behind those that wait already.
    pub(crate) fn append_later(self: &Arc<Self>, append: Append, delivery: DeliveryContext) {
        let log = (append.site, append.partition);
        match self.retries.push(append, delivery) {
            Queued::First => {
                let logs = self.clone();
                let tasks = self.tasks.clone();
                self.executors[0].run(move || {
                    tasks.serve("site-retries", async move || {
                        logs.clone().offer_waiting(log).await
                    })
                });
            }
            Queued::Waiting => {}
            Queued::LeftToSender => self.count_refused_entry(log.0, Refusal::Busy),
        }
    }

    /// Offers the entries of one queue to their outbox, one at a time, until the queue is empty.
    async fn offer_waiting(self: Arc<Self>, log: LogId) {
        sleep(RETRY_AFTER).await;
        while let Some((append, key)) = self.retries.next_attempt(log) {
            let offer = |done| self.pass_to_outbox(append, DeliveryContext::new(done, Some(key)));
            // During an outage, each attempt would add a copy to the waiting writes.
            if self.store_outage.is_ongoing() || until_safe(offer).await.is_err() {
                sleep(RETRY_AFTER).await;
            } else if let Some(completion) = self.retries.pop(log) {
                completion.settle();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::Incarnation;
    use muster_cluster::Slot;
    use muster_proto::site::entry::Class;
    use muster_proto::site::{Partition, SiteId};
    use muster_proto::stanza::Stanza;

    use super::*;
    use crate::testing;

    const LOG: LogId = (SiteId(1), Partition(3));

    fn entry(content: String) -> Append {
        Append {
            site: LOG.0,
            partition: LOG.1,
            class: Class::Reserved,
            slot: Slot(0),
            sender: 0,
            content,
        }
    }

    #[test]
    fn a_refused_attempt_keeps_its_place() {
        let queues = RetryQueues::default();
        let push =
            |append, key| queues.push(append, DeliveryContext::new(Completion::default(), key));
        assert_eq!(push(entry("a".into()), None), Queued::First);
        assert_eq!(push(entry("b".into()), None), Queued::Waiting);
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

    #[test]
    fn a_full_queue_keeps_each_entry_that_no_other_node_repeats() {
        let queues = RetryQueues::default();
        let push = |content: &str, is_forwarded: bool, key| {
            queues.push(
                entry(content.into()),
                DeliveryContext {
                    from_node: is_forwarded.then_some(Incarnation(1)),
                    key,
                    ..Default::default()
                },
            )
        };
        let key = Some(IdempotencyKey::single(1));
        assert_eq!(push(&"x".repeat(BYTES_MAX), true, None), Queued::First);
        assert_eq!(push("own", false, None), Queued::Waiting);
        assert_eq!(push("repeated", true, None), Queued::LeftToSender);
        assert_eq!(push("with key", true, key), Queued::Waiting);
        assert_eq!(push("with key", true, key), Queued::LeftToSender);
        for content in ["own", "with key"] {
            queues.pop(LOG).unwrap().settle();
            assert_eq!(queues.next_attempt(LOG).unwrap().0.content, content);
        }
    }

    #[test]
    fn tasks_and_rooms_answer_with_errors_until_a_full_queue_has_room() {
        actix_rt::System::new().block_on(async {
            let context = testing::context().await;
            let local = crate::LocalSite::attach(&context);
            let retries = &local.logs.retries;
            let is_refused_by_room = async || {
                let xml = "<iq xmlns='jabber:client' type='set' id='1' to='hall@conference.capulet.lit'>\
                    <query xmlns='http://jabber.org/protocol/muc#admin'/></iq>";
                let answer = context
                    .request_entity(Stanza::parse(xml.as_bytes()).unwrap())
                    .await
                    .unwrap();
                String::from_utf8_lossy(&answer.inner).contains("resource-constraint")
            };
            for _ in 0..ENTRIES_MAX { _ = retries.push(entry("a".into()), DeliveryContext::default()); }
            assert_eq!(local.logs.until_appended(Completion::settle).await, Err(RequestError::Busy));
            assert!(is_refused_by_room().await);
            retries.pop(LOG).unwrap().settle();
            assert_eq!(local.logs.until_appended(Completion::settle).await, Ok(()));
            assert!(!is_refused_by_room().await);
        });
    }
}
