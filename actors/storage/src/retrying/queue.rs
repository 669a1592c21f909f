//! The requests that wait for the store, in the order of the calls within each slot.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_backoff::Backoff;
use muster_cluster::{Slot, simulation};
use muster_store::{Query, QueueState, Reply, StoreError};
use tokio::time::Instant;

use super::super::pending::{AnswerSender, abandoned};
use super::super::{Backend, Batch, BatchId, Pending, Retry, budget, slots};
use super::combined::combined;
use super::delay::Delay;
use super::report::OutageReporter;

// queue: Writes that wait for the store | `storage.queue_bytes_max` | FIFO for each slot | {RETRY} | Senders get errors.

/// How long a query may wait behind a write of its slot.
const QUERY_TIME_MAX: Duration = Duration::from_secs(5);
/// The queue is stalled if the store has not written a batch in this time.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// The pauses before a write is repeated.
const RETRY: Backoff = Backoff::millis(20, 500);
/// The maximum number of batches of one slot that are combined into one.
const COMBINED_BATCHES_MAX: usize = 256;
/// No further batch joins a combined one of this size.
const COMBINED_BYTES_MAX: usize = 4 << 20;
/// So many waiting batches end the commit delay of their slot.
const DELAYED_BATCHES_MAX: usize = 64;
/// Batches with a timeout are combined only if they were queued within this time, because they then
/// share the timeout of the first.
const COMBINED_SPAN_MAX: Duration = Duration::from_millis(500);

/// The waiting requests.
pub(super) struct Queue {
    bytes_max: usize,
    time_max: Duration,
    /// The random id of this queue in each [`BatchId`].
    writer: u64,
    batch_number: u64,
    last_id: u64,
    bytes: usize,
    /// All requests by their ids, which rise with each new request.
    entries: BTreeMap<u64, Entry>,
    /// The ids of the requests of each slot, in the order in which they must run.
    slots: HashMap<Slot, VecDeque<u64>>,
    /// For each slot, whether `slots` has it. Queries read this without the lock of the queue.
    pub(super) busy_slots: Arc<[AtomicBool]>,
    /// Slots that have become empty. They stay busy until the store has their last query.
    idle_slots: Vec<Slot>,
    /// Requests that may be first in all their slots now.
    ready: Vec<u64>,
    /// Requests that have a timeout or were sent. Only these need a periodic check.
    timed: BTreeSet<u64>,
    /// `None`: the store has no commit delay.
    delay: Option<Delay>,
    is_stalled: bool,
    /// The number of batches that wait for a retry.
    backing_off: usize,
    /// Set when the queue is closed. It has the callers that wait until the queue is empty.
    closed: Option<Vec<AnswerSender<()>>>,
    pub(super) report: OutageReporter,
}

struct Entry {
    slots: Vec<Slot>,
    bytes: usize,
    queued_at: Instant,
    body: RequestBody,
}

enum RequestBody {
    Query(Query, AnswerSender<Reply>),
    Write {
        batch: Arc<Batch>,
        answer: AnswerSender<()>,
        /// Whether the batch must not be combined with others.
        alone: bool,
    },
    /// A batch that is in flight or waits for a retry, with the original batches that it combines.
    Started {
        batch: Arc<Batch>,
        batch_id: BatchId,
        parts: Vec<SentBatch>,
        first_sent: Instant,
        failures: u32,
        retry_at: Option<Instant>,
    },
}

impl RequestBody {
    fn batch(&self) -> Option<&Batch> {
        match self {
            Self::Query(..) => None,
            Self::Write { batch, .. } | Self::Started { batch, .. } => Some(batch),
        }
    }

    /// The batch of a waiting write that may be combined with others.
    fn combinable(&self) -> Option<&Batch> {
        match self {
            Self::Write {
                batch,
                alone: false,
                ..
            } => Some(batch),
            _ => None,
        }
    }

    fn has_timeout(&self) -> bool {
        self.batch()
            .is_none_or(|batch| batch.retry == Retry::UntilTimeout)
    }
}

/// A batch that was sent, perhaps combined with others.
struct SentBatch {
    /// The id and the slots that it has had while it waited.
    id: u64,
    slots: Vec<Slot>,
    batch: Arc<Batch>,
    answer: AnswerSender<()>,
    bytes: usize,
}

/// A sent request and its answer.
pub(super) enum SentRequest {
    Write(u64, Pending<()>),
    Query(Pending<Reply>, AnswerSender<Reply>),
    /// A write has begun the commit delay. The caller calls [`Queue::end_delay`] after that time.
    Delayed {
        is_under_load: bool,
    },
}

/// Requests that have timed out.
#[derive(Default)]
pub(super) struct ExpiredRequests {
    writes: Vec<(AnswerSender<()>, StoreError)>,
    queries: Vec<(AnswerSender<Reply>, StoreError)>,
}

impl ExpiredRequests {
    /// Sends the errors to the callers.
    pub(super) fn send_errors(self) {
        for (answer, error) in self.writes {
            answer.send(Err(error));
        }
        for (answer, error) in self.queries {
            answer.send(Err(error));
        }
    }
}

impl Queue {
    /// An empty queue.
    pub(super) fn new(bytes_max: usize, time_max: Duration, has_delay: bool) -> Self {
        Self {
            bytes_max,
            time_max,
            writer: simulation::random(),
            batch_number: 0,
            last_id: 0,
            bytes: 0,
            entries: BTreeMap::new(),
            slots: HashMap::new(),
            busy_slots: (0..slots::SLOTS).map(|_| AtomicBool::new(false)).collect(),
            idle_slots: Vec::new(),
            ready: Vec::new(),
            timed: BTreeSet::new(),
            delay: has_delay.then(Delay::default),
            is_stalled: false,
            backing_off: 0,
            closed: None,
            report: OutageReporter::default(),
        }
    }

    /// The number of requests.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The arrival of the oldest request.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.entries.values().next().map(|entry| entry.queued_at)
    }

    /// The state of the queue.
    pub(super) fn state(&self) -> QueueState {
        // How many times the queue has reached its limit of bytes or of requests.
        let fill =
            (self.bytes / self.bytes_max.max(1)).max(self.entries.len() / budget::REQUESTS_MAX);
        match fill {
            0 if self.is_stalled && !self.entries.is_empty() => QueueState::Stalled,
            0 => QueueState::Normal,
            1 => QueueState::Full,
            _ => QueueState::Overfull,
        }
    }

    /// Whether a query can be sent at once, because no write of its slot waits. In a stalled queue
    /// only writes to its key count, because a store with a full disk still answers queries.
    pub(super) fn can_bypass(&self, query: &Query) -> bool {
        self.slots
            .get(&slots::of_query(query))
            .is_none_or(|waiting| {
                let batches = waiting
                    .iter()
                    .filter_map(|id| self.entries.get(id)?.body.batch());
                self.is_stalled
                    && batches
                        .flat_map(|batch| &batch.writes)
                        .all(|write| write.key() != query.key())
            })
    }

    /// Queues a query behind the writes of its slot.
    pub(super) fn push_query(
        &mut self,
        query: Query,
        answer: AnswerSender<Reply>,
        now: Instant,
    ) -> Result<(), StoreError> {
        let slots = vec![slots::of_query(&query)];
        let bytes = budget::bytes_of_query(&query);
        self.push(slots, bytes, now, RequestBody::Query(query, answer))
    }

    /// Queues a batch behind earlier requests of its slots.
    pub(super) fn push_write(
        &mut self,
        batch: Batch,
        answer: AnswerSender<()>,
        now: Instant,
    ) -> Result<(), StoreError> {
        let slots = slots::of_batch(&batch);
        let bytes = batch.bytes();
        if slots.is_empty() {
            answer.send(Ok(()));
            return Ok(());
        }

        // A condition must not apply to the writes of another batch.
        let alone = batch.is_conditional();
        self.push(
            slots,
            bytes,
            now,
            RequestBody::Write {
                batch: Arc::new(batch),
                answer,
                alone,
            },
        )
    }

    /// Adds a request to the queue of each of its slots. Fails if the queue is closed, or if it is
    /// full and the request has a timeout.
    fn push(
        &mut self,
        slots: Vec<Slot>,
        bytes: usize,
        queued_at: Instant,
        body: RequestBody,
    ) -> Result<(), StoreError> {
        if self.closed.is_some() {
            return Err(StoreError::Unavailable("it was closed".to_owned()));
        }

        let full =
            self.bytes + bytes > self.bytes_max || self.entries.len() >= budget::REQUESTS_MAX;
        // A single large batch is accepted if no other request waits.
        if full && body.has_timeout() && !self.entries.is_empty() {
            self.report.refused(self.bytes, self.entries.len());
            return Err(StoreError::Unavailable("its queue is full".to_owned()));
        }

        self.last_id += 1;
        for slot in &slots {
            self.slots.entry(*slot).or_default().push_back(self.last_id);
            self.busy_slots[slot.index()].store(true, Ordering::Release);
            // The new request can end the delay of its slot.
            self.ready
                .extend(self.delay.as_mut().and_then(|delay| delay.take(*slot)));
        }

        self.bytes += bytes;
        self.timed
            .extend(body.has_timeout().then_some(self.last_id));
        self.entries.insert(
            self.last_id,
            Entry {
                slots,
                bytes,
                queued_at,
                body,
            },
        );
        self.ready.push(self.last_id);
        Ok(())
    }

    /// Sends each request that is first in all its slots and neither in progress nor paused.
    ///
    /// The calls happen under the lock, so that they have the order of the queue.
    pub(super) fn start(&mut self, store: &dyn Backend) -> Vec<SentRequest> {
        let mut sent = Vec::new();
        while let Some(id) = self.ready.pop() {
            let Some(entry) = self.entries.get(&id) else {
                continue;
            };
            if !entry
                .slots
                .iter()
                .all(|slot| self.slots[slot].front() == Some(&id))
            {
                continue;
            }

            match &entry.body {
                RequestBody::Query(..) => sent.extend(self.send_query(id, store)),
                RequestBody::Write { .. }
                    if entry.slots.len() == 1 && self.can_wait(id, entry.slots[0]) =>
                {
                    let now = Instant::now();
                    if let Some(delay) = &mut self.delay
                        && delay.add(entry.slots[0], id, now)
                    {
                        sent.push(SentRequest::Delayed {
                            is_under_load: delay.is_under_load(now),
                        });
                    }
                }
                RequestBody::Write { .. } => {
                    self.combine(id, store.is_sharded());
                    sent.extend(self.send(id, store));
                }
                RequestBody::Started {
                    retry_at: Some(_), ..
                } => sent.extend(self.send(id, store)),
                RequestBody::Started { retry_at: None, .. } => {}
            }
        }

        for slot in self.idle_slots.drain(..) {
            self.busy_slots[slot.index()].store(self.slots.contains_key(&slot), Ordering::Release);
        }
        sent
    }

    /// Whether the first write of this slot can wait for the commit delay. It cannot if any request
    /// of the slot is not a message.
    fn can_wait(&self, id: u64, slot: Slot) -> bool {
        let is_message = |entry: &Entry| {
            let batch = entry.body.combinable();
            batch.is_some_and(Batch::only_records_messages)
        };

        self.delay.as_ref().is_some_and(|delay| !delay.is_due(id))
            && self.bytes < self.bytes_max / 2
            && self.slots[&slot].len() < DELAYED_BATCHES_MAX
            && self.slots[&slot]
                .iter()
                .all(|id| self.entries.get(id).is_some_and(is_message))
    }

    /// Ends the commit delay for all writes so far.
    pub(super) fn end_delay(&mut self) {
        if let Some(delay) = &mut self.delay {
            self.ready.extend(delay.end(self.last_id));
        }
    }

    /// Removes a query from the queue, and sends it to the store unless its caller has gone.
    fn send_query(&mut self, id: u64, store: &dyn Backend) -> Option<SentRequest> {
        match self.remove(id)?.body {
            RequestBody::Query(query, answer) if !answer.is_abandoned() => {
                Some(SentRequest::Query(store.query(query), answer))
            }
            RequestBody::Query(_, answer) => {
                Some(SentRequest::Query(Pending::ready(Err(abandoned())), answer))
            }
            RequestBody::Write { .. } | RequestBody::Started { .. } => None,
        }
    }

    /// The ids of a waiting write and of those that can join it. These follow it directly in all
    /// their slots. They have the same first slot, the same fence and no condition.
    fn joining(&self, id: u64, is_sharded: bool) -> Vec<u64> {
        let mut ids = vec![id];
        let first = &self.entries[&id];
        let queue = &self.slots[&first.slots[0]];
        let Some(batch) = first.body.combinable().filter(|_| queue.len() > 1) else {
            return ids;
        };

        // Several servers write the parts of a batch one after the other. A later batch could then
        // precede a part of an earlier one, which only the records of messages permit.
        let is_split = |batch| is_sharded && slots::written_by(batch).len() > 1;
        let mut has_parts = is_split(batch);
        let mut has_only_messages = batch.only_records_messages();
        // For each slot, the number of requests that belong to the combined batch.
        let mut taken = BTreeMap::from_iter(first.slots.iter().map(|slot| (*slot, 1)));
        let mut bytes = first.bytes;

        for id in queue.iter().skip(1).take(COMBINED_BATCHES_MAX - 1) {
            let next = &self.entries[id];
            let Some(further) = next.body.combinable() else {
                break;
            };
            has_parts |= is_split(further);
            has_only_messages &= further.only_records_messages();

            let is_next_in = |slot: &Slot| {
                let at = taken.get(slot);
                at.is_some_and(|at| self.slots[slot].get(*at) == Some(id))
            };
            let joins = further.fence == batch.fence
                && next.slots[0] == first.slots[0]
                && next.slots.iter().all(is_next_in)
                && next.body.has_timeout() == first.body.has_timeout()
                && (next.queued_at <= first.queued_at + COMBINED_SPAN_MAX
                    || !next.body.has_timeout())
                && (has_only_messages || !has_parts)
                && bytes < COMBINED_BYTES_MAX;
            if !joins {
                break;
            }

            for slot in &next.slots {
                *taken.entry(*slot).or_default() += 1;
            }
            bytes += next.bytes;
            ids.push(*id);
        }
        ids
    }

    /// Turns a waiting write and those that [join](Self::joining) it into a started one, with a
    /// new [`BatchId`].
    fn combine(&mut self, id: u64, is_sharded: bool) {
        let ids = self.joining(id, is_sharded);
        let queued_at = self.entries[&id].queued_at;

        let mut parts = Vec::with_capacity(ids.len());
        for id in ids {
            if let Some(Entry {
                slots,
                bytes,
                body: RequestBody::Write { batch, answer, .. },
                ..
            }) = self.entries.remove(&id)
            {
                self.timed.remove(&id);
                // A further part is directly behind the first one in each of its slots.
                for slot in slots.iter().filter(|_| !parts.is_empty()) {
                    self.slots.get_mut(slot).and_then(|queue| queue.remove(1));
                }
                parts.push(SentBatch {
                    id,
                    slots,
                    batch,
                    answer,
                    bytes,
                });
            }
        }

        // The started batch has the place of its first part.
        let slots = std::mem::take(&mut parts[0].slots);
        let batch = match &parts[..] {
            [one] => one.batch.clone(),
            parts => Arc::new(combined(parts.iter().map(|part| &*part.batch))),
        };

        self.batch_number += 1;
        let batch_id = BatchId::new(self.writer, self.batch_number);
        let bytes = parts.iter().map(|part| part.bytes).sum();
        let body = RequestBody::Started {
            batch,
            batch_id,
            parts,
            first_sent: Instant::now(),
            failures: 0,
            retry_at: None,
        };

        self.timed.insert(id);
        self.entries.insert(
            id,
            Entry {
                slots,
                bytes,
                queued_at,
                body,
            },
        );
    }

    /// Sends a started batch to the store. A retry has the same [`BatchId`], so it
    /// takes effect once.
    fn send(&mut self, id: u64, store: &dyn Backend) -> Option<SentRequest> {
        let RequestBody::Started {
            batch,
            batch_id,
            retry_at,
            ..
        } = &mut self.entries.get_mut(&id)?.body
        else {
            return None;
        };

        if retry_at.take().is_some() {
            self.backing_off -= 1;
        }
        Some(SentRequest::Write(
            id,
            store.write_once(*batch_id, batch.clone()),
        ))
    }

    /// Handles the answer to a sent request. Returns the senders to inform.
    pub(super) fn handle_result(
        &mut self,
        id: u64,
        outcome: Result<(), StoreError>,
        now: Instant,
    ) -> Vec<(AnswerSender<()>, Result<(), StoreError>)> {
        let Some(entry) = self.entries.get_mut(&id) else {
            return Vec::new();
        };

        let is_over = entry.body.has_timeout() && now >= entry.queued_at + self.time_max;
        let RequestBody::Started {
            parts,
            failures,
            retry_at,
            ..
        } = &mut entry.body
        else {
            return Vec::new();
        };

        match &outcome {
            Err(StoreError::Unavailable(reason)) if !is_over => {
                *retry_at = Some(now + RETRY.pause(*failures, simulation::random()));
                *failures = failures.saturating_add(1);
                self.backing_off += 1;
                self.report.record_retry(reason);
                return Vec::new();
            }
            // One of the combined batches may have caused the error, so each is sent alone.
            Err(StoreError::Failed(_)) if parts.len() > 1 => {
                self.split(id);
                return Vec::new();
            }
            _ => {}
        }

        self.report.record_result(&outcome);
        match self.remove(id).map(|entry| entry.body) {
            Some(RequestBody::Started { parts, .. }) => parts
                .into_iter()
                .map(|part| (part.answer, outcome.clone()))
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Splits a failed combined batch, and queues its parts again before later requests.
    fn split(&mut self, id: u64) {
        let Some(Entry {
            slots,
            queued_at,
            body: RequestBody::Started { mut parts, .. },
            ..
        }) = self.entries.remove(&id)
        else {
            return;
        };

        for slot in &slots {
            self.slots.entry(*slot).or_default().pop_front();
        }
        parts[0].slots = slots;

        for part in parts.into_iter().rev() {
            for slot in &part.slots {
                self.slots.entry(*slot).or_default().push_front(part.id);
            }
            self.timed.insert(part.id);
            let body = RequestBody::Write {
                batch: part.batch,
                answer: part.answer,
                alone: true,
            };
            self.entries.insert(
                part.id,
                Entry {
                    slots: part.slots,
                    bytes: part.bytes,
                    queued_at,
                    body,
                },
            );
        }
        self.ready.push(id);
    }

    /// Removes a request. The next ones in its slots may be sent.
    fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.timed.remove(&id);
        self.bytes -= entry.bytes;

        for slot in &entry.slots {
            let Some(queue) = self.slots.get_mut(slot) else {
                continue;
            };
            if let Some(at) = queue.iter().position(|other| *other == id) {
                queue.remove(at);
            }
            match queue.front() {
                Some(next) => self.ready.push(*next),
                None => {
                    self.slots.remove(slot);
                    self.idle_slots.push(*slot);
                }
            }
        }

        if self.entries.is_empty() {
            for idle in self.closed.iter_mut().flat_map(std::mem::take) {
                idle.send(Ok(()));
            }
        }
        Some(entry)
    }

    /// Removes requests that have waited too long, and marks paused ones as ready.
    pub(super) fn expire(&mut self, now: Instant) -> ExpiredRequests {
        let mut over = Vec::new();
        self.is_stalled = false;

        for (id, entry) in self
            .timed
            .iter()
            .filter_map(|id| self.entries.get_key_value(id))
        {
            let is_over = entry.body.has_timeout() && now >= entry.queued_at + self.time_max;
            match &entry.body {
                RequestBody::Query(..) if now >= entry.queued_at + QUERY_TIME_MAX => over.push(*id),
                RequestBody::Write { .. } if is_over => over.push(*id),
                RequestBody::Started {
                    first_sent,
                    retry_at,
                    ..
                } => {
                    self.is_stalled |= now >= *first_sent + STALLED_AFTER;
                    match retry_at {
                        Some(_) if is_over => over.push(*id),
                        Some(until) if now >= *until => self.ready.push(*id),
                        Some(_) | None => {}
                    }
                }
                RequestBody::Query(..) | RequestBody::Write { .. } => {}
            }
        }

        let mut expired = ExpiredRequests::default();
        for id in over {
            self.fail(id, "it has not recovered in time", &mut expired);
        }
        expired
    }

    /// Removes a request, and adds its callers to `expired` with the reason `why`.
    fn fail(&mut self, id: u64, why: &str, expired: &mut ExpiredRequests) {
        let Some(entry) = self.remove(id) else { return };
        let unavailable = || StoreError::Unavailable(why.to_owned());

        match entry.body {
            RequestBody::Query(_, answer) => expired.queries.push((answer, unavailable())),
            RequestBody::Write { answer, .. } => expired.writes.push((answer, unavailable())),
            RequestBody::Started {
                parts, retry_at, ..
            } => {
                self.backing_off -= usize::from(retry_at.is_some());
                expired
                    .writes
                    .extend(parts.into_iter().map(|part| (part.answer, unavailable())));
            }
        }

        self.report.record_result(&Err(unavailable()));
    }

    /// Refuses further requests. The result completes when the queue is empty.
    pub(super) fn close(&mut self) -> Pending<()> {
        if self.entries.is_empty() {
            self.closed = Some(Vec::new());
            return Pending::ready(Ok(()));
        }

        let (answer, pending) = Pending::channel();
        self.closed.get_or_insert_default().push(answer);
        pending
    }

    /// Fails all waiting requests.
    pub(super) fn abandon(&mut self) {
        let mut expired = ExpiredRequests::default();
        for id in self.entries.keys().copied().collect::<Vec<_>>() {
            self.fail(id, "it was closed", &mut expired);
        }

        if !expired.writes.is_empty() {
            tracing::error!(
                writes = expired.writes.len(),
                "this node stops while writes wait for the store; they were not acknowledged"
            );
        }

        // Dropping the senders fails their requests as unavailable.
        drop(expired);
    }

    /// Updates the gauges, and logs the end of an outage.
    pub(super) fn report(&mut self) {
        if self.state() >= QueueState::Full {
            self.report.full(self.bytes, self.entries.len());
        } else if self.state() == QueueState::Normal {
            self.report.has_room();
        }

        let oldest = self
            .entries
            .values()
            .next()
            .map(|entry| entry.queued_at.elapsed());
        self.report
            .tick(self.bytes, oldest.unwrap_or_default(), self.backing_off);
    }
}
