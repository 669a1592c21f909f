//! The requests that wait for the store, in the order of the calls within each slot.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::simulation;
use muster_store::{Query, QueueState, Reply, StoreError};
use tokio::time::Instant;

use super::super::pending::AnswerSender;
use super::super::{Backend, Batch, BatchId, Pending, Retry, budget, slots};
use super::report::OutageReporter;
use super::{bytes_of, bytes_of_batch};

/// How long a query may wait behind a write of its slot.
const QUERY_TIME_MAX: Duration = Duration::from_secs(5);
/// The queue is stalled if the store has not written a batch in this time.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// The shortest and longest pause before a write is repeated.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// Limits for batches of one slot that are sent together: their number, and the time between their timeouts.
const TOGETHER_MAX: (usize, Duration) = (64, Duration::from_millis(500));

/// The waiting requests.
pub(super) struct Queue {
    bytes_max: usize,
    time_max: Duration,
    writer: u64,
    number: u64,
    last: u64,
    bytes: usize,
    entries: BTreeMap<u64, Entry>,
    slots: HashMap<u16, VecDeque<u64>>,
    /// Requests that may be first in all their slots now.
    ready: Vec<u64>,
    /// Requests that have a timeout or were sent. Only these need a periodic check.
    timed: BTreeSet<u64>,
    is_stalled: bool,
    resting: usize,
    closed: Option<Vec<AnswerSender<()>>>,
    report: OutageReporter,
}

struct Entry {
    slots: Vec<u16>,
    bytes: usize,
    since: Instant,
    what: RequestBody,
}

enum RequestBody {
    Query(Query, AnswerSender<Reply>),
    Write {
        batch: Arc<Batch>,
        answer: AnswerSender<()>,
        alone: bool,
    },
    /// A batch that is in flight or waits for a retry, with the original batches that it combines.
    Started {
        batch: Arc<Batch>,
        mark: BatchId,
        parts: Vec<SentBatch>,
        first_sent: Instant,
        pause: Duration,
        rests_until: Option<Instant>,
    },
}

impl RequestBody {
    fn batch(&self) -> Option<&Batch> {
        match self {
            Self::Query(..) => None,
            Self::Write { batch, .. } | Self::Started { batch, .. } => Some(batch),
        }
    }

    fn has_timeout(&self) -> bool {
        self.batch().is_none_or(|batch| batch.retry == Retry::UntilTimeout)
    }
}

/// A batch that was sent, perhaps combined with others.
struct SentBatch {
    batch: Arc<Batch>,
    answer: AnswerSender<()>,
    bytes: usize,
}

/// A sent request and its answer.
pub(super) enum SentRequest {
    Write(u64, Pending<()>),
    Query(Pending<Reply>, AnswerSender<Reply>),
}

/// Requests that have timed out.
#[derive(Default)]
pub(super) struct ExpiredRequests {
    writes: Vec<(AnswerSender<()>, StoreError)>,
    queries: Vec<(AnswerSender<Reply>, StoreError)>,
}

impl ExpiredRequests {
    /// Sends the errors to the callers.
    pub(super) fn tell(self) {
        self.writes.into_iter().for_each(|(answer, error)| answer.send(Err(error)));
        self.queries.into_iter().for_each(|(answer, error)| answer.send(Err(error)));
    }
}

impl Queue {
    /// An empty queue.
    pub(super) fn new(bytes_max: usize, time_max: Duration) -> Self {
        Self {
            bytes_max,
            time_max,
            writer: simulation::random(),
            number: 0,
            last: 0,
            bytes: 0,
            entries: BTreeMap::new(),
            slots: HashMap::new(),
            ready: Vec::new(),
            timed: BTreeSet::new(),
            is_stalled: false,
            resting: 0,
            closed: None,
            report: OutageReporter::default(),
        }
    }

    /// The number of requests.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The state of the queue.
    pub(super) fn state(&self) -> QueueState {
        match (self.bytes / self.bytes_max.max(1)).max(self.entries.len() / budget::REQUESTS_MAX) {
            0 if self.is_stalled && !self.entries.is_empty() => QueueState::Stalled,
            0 => QueueState::Normal,
            1 => QueueState::Full,
            _ => QueueState::Overfull,
        }
    }

    /// Whether a query can be sent at once, because no write of its slot waits. In a stalled queue only writes to its key
    /// count, because a store with a full disk still answers queries.
    pub(super) fn passes(&self, query: &Query) -> bool {
        if self.slots.is_empty() {
            return true;
        }
        self.slots.get(&slots::of_query(query)).is_none_or(|waiting| {
            let batches = waiting.iter().filter_map(|id| self.entries.get(id)?.what.batch());
            self.is_stalled && batches.flat_map(|batch| &batch.writes).all(|write| write.key() != query.key())
        })
    }

    /// Queues a query behind the writes of its slot.
    pub(super) fn push_query(
        &mut self,
        query: Query,
        answer: AnswerSender<Reply>,
        now: Instant,
    ) -> Result<(), StoreError> {
        let (slots, bytes) = (vec![slots::of_query(&query)], bytes_of(&query));
        self.push(slots, bytes, now, RequestBody::Query(query, answer))
    }

    /// Queues a batch behind earlier requests of its slots.
    pub(super) fn push_write(
        &mut self,
        batch: Batch,
        answer: AnswerSender<()>,
        now: Instant,
    ) -> Result<(), StoreError> {
        let (slots, bytes) = (slots::of_batch(&batch), bytes_of_batch(&batch));
        if slots.is_empty() {
            answer.send(Ok(()));
            return Ok(());
        }
        self.push(slots, bytes, now, RequestBody::Write { batch: Arc::new(batch), answer, alone: false })
    }

    fn push(
        &mut self,
        slots: Vec<u16>,
        bytes: usize,
        since: Instant,
        what: RequestBody,
    ) -> Result<(), StoreError> {
        if self.closed.is_some() {
            return Err(StoreError::Away("it was closed".to_owned()));
        }
        let full = self.bytes + bytes > self.bytes_max || self.entries.len() >= budget::REQUESTS_MAX;
        // A single large batch is accepted if no other request waits.
        if full && what.has_timeout() && !self.entries.is_empty() {
            self.report.refused(self.bytes, self.entries.len());
            return Err(StoreError::Away("its queue is full".to_owned()));
        }
        self.last += 1;
        for slot in &slots {
            self.slots.entry(*slot).or_default().push_back(self.last);
        }
        self.bytes += bytes;
        self.timed.extend(what.has_timeout().then_some(self.last));
        self.entries.insert(self.last, Entry { slots, bytes, since, what });
        self.ready.push(self.last);
        Ok(())
    }

    /// Sends each request that is first in all its slots and neither in progress nor paused.
    ///
    /// The calls happen under the lock, so that they have the order of the queue.
    pub(super) fn start(&mut self, store: &dyn Backend) -> Vec<SentRequest> {
        let mut sent = Vec::new();
        while let Some(id) = self.ready.pop() {
            let Some(entry) = self.entries.get(&id) else { continue };
            if !entry.slots.iter().all(|slot| self.slots[slot].front() == Some(&id)) {
                continue;
            }
            match &entry.what {
                RequestBody::Query(..) => sent.extend(self.ask(id, store)),
                RequestBody::Write { .. } => {
                    self.begin(id);
                    sent.extend(self.send(id, store));
                }
                RequestBody::Started { rests_until: Some(_), .. } => sent.extend(self.send(id, store)),
                RequestBody::Started { rests_until: None, .. } => {}
            }
        }
        sent
    }

    fn ask(&mut self, id: u64, store: &dyn Backend) -> Option<SentRequest> {
        match self.remove(id)?.what {
            RequestBody::Query(query, answer) => Some(SentRequest::Query(store.query(query), answer)),
            RequestBody::Write { .. } | RequestBody::Started { .. } => None,
        }
    }

    /// Combines a batch with the batches of its slot that were queued shortly after it.
    fn begin(&mut self, id: u64) {
        let Some(entry) = self.entries.get(&id) else { return };
        let mut ids = vec![id];
        if let (RequestBody::Write { alone: false, batch, .. }, [slot]) = (&entry.what, &entry.slots[..]) {
            let (fence, until) = (batch.fence, entry.since + TOGETHER_MAX.1);
            let joins = |id: &&u64| {
                self.entries.get(id).is_some_and(|next| {
                    next.slots.len() == 1
                        && next.what.has_timeout() == entry.what.has_timeout()
                        && (next.since <= until || !next.what.has_timeout())
                        && matches!(&next.what, RequestBody::Write { batch, alone: false, .. } if batch.fence == fence)
                })
            };
            ids.extend(self.slots[slot].iter().skip(1).take(TOGETHER_MAX.0 - 1).take_while(joins));
        }
        let Some(first) = self.entries.get(&id) else { return };
        let (slots, since) = (first.slots.clone(), first.since);
        let mut parts = Vec::with_capacity(ids.len());
        for id in ids {
            if let Some(Entry { bytes, what: RequestBody::Write { batch, answer, .. }, .. }) =
                self.entries.remove(&id)
            {
                self.timed.remove(&id);
                parts.push(SentBatch { batch, answer, bytes });
                if parts.len() > 1 {
                    // Both batches have a single slot, and the second one is next in its queue.
                    self.slots.get_mut(&slots[0]).and_then(|queue| queue.remove(1));
                }
            }
        }
        let batch = match &parts[..] {
            [one] => one.batch.clone(),
            parts => Arc::new(Batch {
                fence: parts.first().and_then(|part| part.batch.fence),
                retry: parts.first().map(|part| part.batch.retry).unwrap_or_default(),
                writes: parts.iter().flat_map(|part| part.batch.writes.clone()).collect(),
            }),
        };
        self.number += 1;
        let mark = BatchId { writer: self.writer, number: self.number };
        let bytes = parts.iter().map(|part| part.bytes).sum();
        let what = RequestBody::Started {
            batch,
            mark,
            parts,
            first_sent: Instant::now(),
            pause: PAUSE.0,
            rests_until: None,
        };
        self.timed.insert(id);
        self.entries.insert(id, Entry { slots, bytes, since, what });
    }

    fn send(&mut self, id: u64, store: &dyn Backend) -> Option<SentRequest> {
        let RequestBody::Started { batch, mark, rests_until, .. } = &mut self.entries.get_mut(&id)?.what
        else {
            return None;
        };
        if rests_until.take().is_some() {
            self.resting -= 1;
        }
        Some(SentRequest::Write(id, store.write_once(*mark, batch.clone())))
    }

    /// Handles the answer to a sent request. Returns the senders to inform.
    pub(super) fn settle(
        &mut self,
        id: u64,
        outcome: Result<(), StoreError>,
        now: Instant,
    ) -> Vec<(AnswerSender<()>, Result<(), StoreError>)> {
        let Some(entry) = self.entries.get_mut(&id) else { return Vec::new() };
        let is_over = entry.what.has_timeout() && now >= entry.since + self.time_max;
        let RequestBody::Started { parts, pause, rests_until, .. } = &mut entry.what else {
            return Vec::new();
        };
        match &outcome {
            Err(StoreError::Away(reason)) if !is_over => {
                *rests_until = Some(now + *pause * (50 + (simulation::random() % 50) as u32) / 100);
                *pause = PAUSE.1.min(*pause * 2);
                self.resting += 1;
                self.report.rests(reason, now);
                return Vec::new();
            }
            // One of the combined batches may have caused the error, so each is sent alone.
            Err(StoreError::Failed(_)) if parts.len() > 1 => {
                self.take_apart(id);
                return Vec::new();
            }
            _ => {}
        }
        self.report.ended(&outcome, *pause > PAUSE.0);
        match self.remove(id).map(|entry| entry.what) {
            Some(RequestBody::Started { parts, .. }) => {
                parts.into_iter().map(|part| (part.answer, outcome.clone())).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Splits a failed combined batch, and queues its parts again before later requests.
    fn take_apart(&mut self, id: u64) {
        let Some(Entry { slots, since, what: RequestBody::Started { parts, .. }, .. }) =
            self.entries.remove(&id)
        else {
            return;
        };
        let queue = self.slots.entry(slots[0]).or_default();
        queue.pop_front();
        for (at, part) in parts.into_iter().enumerate() {
            // The first part keeps the id. The others get new ones.
            let id = if at == 0 { id } else { self.last + at as u64 };
            queue.insert(at, id);
            self.timed.insert(id);
            let what = RequestBody::Write { batch: part.batch, answer: part.answer, alone: true };
            self.entries.insert(id, Entry { slots: slots.clone(), bytes: part.bytes, since, what });
        }
        self.last += TOGETHER_MAX.0 as u64;
        self.ready.push(id);
    }

    /// Removes a request. The next ones in its slots may be sent.
    fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.timed.remove(&id);
        self.bytes -= entry.bytes;
        for slot in &entry.slots {
            let Some(queue) = self.slots.get_mut(slot) else { continue };
            if let Some(at) = queue.iter().position(|other| *other == id) {
                queue.remove(at);
            }
            match queue.front() {
                Some(next) => self.ready.push(*next),
                None => drop(self.slots.remove(slot)),
            }
        }
        if self.entries.is_empty() {
            self.closed.iter_mut().flat_map(std::mem::take).for_each(|idle| idle.send(Ok(())));
        }
        Some(entry)
    }

    /// Removes requests that have waited too long, and marks paused ones as ready.
    pub(super) fn expire(&mut self, now: Instant) -> ExpiredRequests {
        let mut over = Vec::new();
        self.is_stalled = false;
        for (id, entry) in self.timed.iter().filter_map(|id| self.entries.get_key_value(id)) {
            let is_over = entry.what.has_timeout() && now >= entry.since + self.time_max;
            match &entry.what {
                RequestBody::Query(..) if now >= entry.since + QUERY_TIME_MAX => over.push(*id),
                RequestBody::Write { .. } if is_over => over.push(*id),
                RequestBody::Started { first_sent, rests_until, .. } => {
                    self.is_stalled |= now >= *first_sent + STALLED_AFTER;
                    match rests_until {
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
            self.give_up(id, "it has not recovered in time", &mut expired);
        }
        expired
    }

    fn give_up(&mut self, id: u64, why: &str, expired: &mut ExpiredRequests) {
        let Some(entry) = self.remove(id) else { return };
        let away = || StoreError::Away(why.to_owned());
        match entry.what {
            RequestBody::Query(_, answer) => expired.queries.push((answer, away())),
            RequestBody::Write { answer, .. } => expired.writes.push((answer, away())),
            RequestBody::Started { parts, rests_until, .. } => {
                self.resting -= usize::from(rests_until.is_some());
                expired.writes.extend(parts.into_iter().map(|part| (part.answer, away())));
            }
        }
        self.report.ended(&Err(away()), true);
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
            self.give_up(id, "it was closed", &mut expired);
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

    /// Updates the gauges, and logs the state of an outage from time to time.
    pub(super) fn report(&mut self) {
        if self.state() >= QueueState::Full {
            self.report.full(self.bytes, self.entries.len());
        }
        let oldest = self.entries.values().next().map(|entry| entry.since.elapsed());
        self.report.look(self.entries.len(), self.bytes, oldest.unwrap_or_default(), self.resting);
    }
}
