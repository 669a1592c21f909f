//! The shared part of the Redis and PostgreSQL stores: it passes requests to workers.
//!
//! The workers run on dedicated threads, so no arbiter blocks. A worker serves its requests in
//! order. Requests that arrive during a round trip form the next group. All requests of a slot use
//! the same worker, except collected messages. The view register has a worker of its own, so it
//! never waits behind messages.

pub(crate) mod access_log;
mod multi_slot;
pub(crate) mod queue;
pub(crate) mod recent_writes;
mod register;
#[cfg(test)]
mod tests;
pub(crate) mod worker;
pub(crate) mod worker_error;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use muster_cluster::{Epoch, Incarnation, Slot, ViewRegister};
use muster_store::{Query, Reply, StoreError};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::budget::{self, Budget, Permit};
use super::pending::AnswerSender;
use super::{Backend, Batch, BatchId, CommitDelay, Pending, Retry, Storage, query_each, slots};
pub(super) use register::SLOT as REGISTER_SLOT;

/// The longest time for which a node can hold the lease key of the view register.
pub(super) const LEASE_KEY_TIME_MAX: Duration = Duration::from_secs(10);
/// The worker for collected messages takes them until so many of its requests are unanswered. Then
/// all workers take them.
const SHARED_REQUESTS_MAX: usize = 256;

/// A store on a server.
pub struct RemoteStore {
    budget: Arc<Budget>,
    closed: AtomicBool,
    workers: WorkerPool,
    register: WorkerHandle,
    runtime: Handle,
    commit_delay: Option<CommitDelay>,
}

/// The workers of a store.
#[derive(Clone)]
struct WorkerPool {
    /// All workers for queries and writes.
    all: Vec<WorkerHandle>,
    /// Maps a slot and the number of workers to the index of a worker.
    of_slot: fn(Slot, usize) -> usize,
    /// Whether one batch may contain several slots. If not, it is split.
    allows_multi_slot: bool,
}

/// The sending side of a worker.
#[derive(Clone)]
struct WorkerHandle {
    requests: mpsc::UnboundedSender<Request>,
    state: Arc<WorkerState>,
}

/// The state that a worker shares with its senders.
struct WorkerState {
    outage: muster_metrics::Outage,
    /// The number of requests that were sent to the worker and that it has not executed yet.
    unanswered: AtomicUsize,
    recent: Arc<recent_writes::RecentWrites>,
}

/// A request to a worker.
pub(super) struct Request {
    /// Its content.
    pub(super) body: RequestBody,
    /// The slot that contains its keys.
    pub(super) slot: Slot,
    /// The further slots of a batch.
    other_slots: Vec<Slot>,
    /// The bytes that it counts for in a group. In a [`Storage::query_all`] the first query counts
    /// for all, and the others have 0.
    bytes: usize,
    /// When it was made.
    queued_at: Instant,
    /// The reserved capacity of the queue. Requests to the register have none.
    _permit: Option<Permit>,
    /// The further queries of a [`Storage::query_all`]. They join the same group.
    following: Vec<Request>,
}

/// The content of a request, with the sender for its answer.
pub(super) enum RequestBody {
    /// A query.
    Query(Query, AnswerSender<Reply>),
    /// A batch of writes.
    Write(Arc<Batch>, Option<BatchId>, AnswerSender<()>),
    /// Reads the view register.
    Load(AnswerSender<Option<Vec<u8>>>),
    /// Replaces the view in the register.
    Swap {
        expected: Epoch,
        epoch: Epoch,
        view: Vec<u8>,
        answer: AnswerSender<bool>,
    },
    /// Takes the lease key.
    Claim {
        holder: Incarnation,
        epoch: Epoch,
        time: Duration,
        answer: AnswerSender<bool>,
    },
    /// Ends the worker after all earlier requests, or after the timeout. The worker
    /// then drops the sender.
    Close(oneshot::Sender<()>),
}

impl RemoteStore {
    /// Sets the times for [`Backend::commit_delay`].
    pub(super) fn with_commit_delay(mut self, time: Duration, time_under_load: Duration) -> Self {
        self.commit_delay = Some(CommitDelay {
            time,
            time_under_load,
            runtime: self.runtime.clone(),
        });
        self
    }

    fn all_workers(&self) -> impl Iterator<Item = &WorkerHandle> {
        self.workers.all.iter().chain([&self.register])
    }

    /// Passes a batch to the worker of its first slot. If the server cannot write all its slots at
    /// once, the batch is split.
    fn send(&self, batch_id: Option<BatchId>, batch: Arc<Batch>) -> Pending<()> {
        let touched = if self.workers.allows_multi_slot {
            slots::of_batch(&batch)
        } else {
            slots::written_by(&batch)
        };
        let Some(slot) = touched.first().copied() else {
            return Pending::ready(Ok(()));
        };

        let has_timeout = batch.retry == Retry::UntilTimeout;
        let permit = match self.admit(slot, budget::bytes_of(&batch.writes), has_timeout) {
            Ok(permit) => permit,
            Err(error) => return Pending::ready(Err(error)),
        };

        let (answer, pending) = Pending::channel();
        if self.workers.allows_multi_slot || touched.len() == 1 {
            let is_collected =
                self.commit_delay.is_some() && batch_id.is_some() && batch.only_records_messages();
            let worker = if is_collected {
                self.workers.for_messages(slot)
            } else {
                self.workers.of(slot)
            };

            let request = Request::new(
                RequestBody::Write(batch, batch_id, answer),
                slot,
                Some(permit),
            );
            worker.submit(Request {
                other_slots: touched[1..].to_vec(),
                ..request
            });
        } else {
            multi_slot::write(
                &self.runtime,
                &self.workers,
                &batch,
                batch_id,
                &touched,
                answer,
                permit,
            );
        }
        pending
    }

    /// Reserves capacity for a request. Fails if the store is closed or its queue is full, or if
    /// the request has a timeout and the worker of its slot has an outage.
    fn admit(&self, slot: Slot, bytes: usize, has_timeout: bool) -> Result<Permit, StoreError> {
        if self.closed.load(Ordering::SeqCst) {
            return Err(StoreError::Unavailable("it was closed".to_owned()));
        }
        if has_timeout && !self.workers.of(slot).is_reachable() {
            // The worker reconnects by itself. Until then requests fail at once, unless they can
            // wait without a limit.
            return Err(StoreError::Unavailable(
                "the server has not been reached for a while".to_owned(),
            ));
        }
        self.budget.reserve(bytes)
    }
}

#[async_trait]
impl Storage for RemoteStore {
    fn query(&self, query: Query) -> Pending<Reply> {
        let slot = slots::of_query(&query);
        let permit = match self.admit(slot, budget::bytes_of_query(&query), true) {
            Ok(permit) => permit,
            Err(error) => return Pending::ready(Err(error)),
        };

        let (answer, pending) = Pending::channel();
        self.workers
            .of(slot)
            .send(RequestBody::Query(query, answer), slot, Some(permit));
        pending
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        let Some(slot) = slots::of_queries(&queries) else {
            return query_each(self, queries);
        };

        let bytes = queries.iter().map(budget::bytes_of_query).sum();
        let mut permit = match self.admit(slot, bytes, true) {
            Ok(permit) => Some(permit),
            Err(error) => return Pending::ready(Err(error)),
        };

        let request = |query| {
            let (answer, pending) = Pending::channel();
            (
                Request {
                    bytes: 0,
                    ..Request::new(RequestBody::Query(query, answer), slot, permit.take())
                },
                pending,
            )
        };

        let (mut following, replies): (Vec<_>, Vec<_>) = queries.into_iter().map(request).unzip();
        let first = following.remove(0);
        self.workers.of(slot).submit(Request {
            following,
            bytes,
            ..first
        });
        Pending::all(replies)
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        self.send(None, Arc::new(batch))
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        Arc::new(register::Register::new(self.register.clone()))
    }

    fn is_reachable(&self) -> bool {
        !self.closed.load(Ordering::SeqCst) && self.all_workers().all(WorkerHandle::is_reachable)
    }

    fn waiting(&self) -> usize {
        self.budget.waiting()
    }

    fn take_rollback(&self) -> Option<std::time::Instant> {
        self.workers
            .all
            .iter()
            .filter_map(|worker| worker.state.recent.take_rollback())
            .min()
    }

    fn access_log(&self) -> Option<access_log::AccessLog> {
        Some(access_log::AccessLog(self.workers.clone()))
    }

    fn losses(&self) -> u64 {
        self.workers
            .all
            .iter()
            .map(|worker| worker.state.recent.losses())
            .sum()
    }

    async fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);

        let close = |worker: &WorkerHandle| {
            let (done, ended) = oneshot::channel();
            worker.send(RequestBody::Close(done), Slot(0), None);
            ended
        };
        futures_util::future::join_all(Vec::from_iter(self.all_workers().map(close))).await;
    }
}

impl Backend for RemoteStore {
    fn write_once(&self, batch_id: BatchId, batch: Arc<Batch>) -> Pending<()> {
        self.send(Some(batch_id), batch)
    }

    fn commit_delay(&self) -> Option<&CommitDelay> {
        self.commit_delay.as_ref()
    }

    fn is_sharded(&self) -> bool {
        !self.workers.allows_multi_slot
    }
}

impl WorkerPool {
    fn of(&self, slot: Slot) -> &WorkerHandle {
        &self.all[(self.of_slot)(slot, self.all.len())]
    }

    /// Chooses the worker for messages that have waited for the commit delay. All slots prefer the
    /// last worker, so that their messages share one transaction. A slot uses its own worker if
    /// that one has unanswered requests, because the messages must not overtake them. It also does
    /// so if the last worker is busy or unreachable.
    fn for_messages(&self, slot: Slot) -> &WorkerHandle {
        let own = self.of(slot);
        let shared = self.all.last().unwrap_or(own);
        let has_room = shared.is_reachable() && shared.unanswered() < SHARED_REQUESTS_MAX;

        if has_room && own.unanswered() == 0 {
            shared
        } else {
            own
        }
    }
}

impl WorkerHandle {
    fn is_reachable(&self) -> bool {
        !self.state.outage.is_failing()
    }

    fn unanswered(&self) -> usize {
        self.state.unanswered.load(Ordering::SeqCst)
    }

    fn send(&self, body: RequestBody, slot: Slot, permit: Option<Permit>) {
        self.submit(Request::new(body, slot, permit));
    }

    /// Sends a request. If the worker has ended, the request fails as unavailable.
    fn submit(&self, request: Request) {
        self.state
            .unanswered
            .fetch_add(1 + request.following.len(), Ordering::SeqCst);
        let _ = self.requests.send(request);
    }
}

impl Request {
    fn new(body: RequestBody, slot: Slot, permit: Option<Permit>) -> Self {
        let bytes = match &body {
            RequestBody::Query(query, _) => budget::bytes_of_query(query),
            RequestBody::Write(batch, ..) => budget::bytes_of(&batch.writes).max(1),
            _ => 1,
        };

        Self {
            body,
            slot,
            other_slots: Vec::new(),
            bytes,
            queued_at: Instant::now(),
            _permit: permit,
            following: Vec::new(),
        }
    }

    /// All slots that contain its keys.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        std::iter::once(self.slot).chain(self.other_slots.iter().copied())
    }

    fn has_timeout(&self) -> bool {
        !matches!(&self.body, RequestBody::Write(batch, ..) if batch.retry != Retry::UntilTimeout)
    }

    /// Whether nobody waits for the answer any more. A write is executed even then.
    fn is_abandoned(&self) -> bool {
        match &self.body {
            RequestBody::Query(_, answer) => answer.is_abandoned(),
            RequestBody::Load(answer) => answer.is_abandoned(),
            RequestBody::Swap { answer, .. } | RequestBody::Claim { answer, .. } => {
                answer.is_abandoned()
            }
            RequestBody::Write(..) | RequestBody::Close(_) => false,
        }
    }

    /// Answers that the store is unavailable. A later answer is ignored.
    fn fail(&self, reason: &str) {
        let error = StoreError::Unavailable(reason.to_owned());
        match &self.body {
            RequestBody::Query(_, answer) => answer.complete(Err(error)),
            RequestBody::Write(_, _, answer) => answer.complete(Err(error)),
            RequestBody::Load(answer) => answer.complete(Err(error)),
            RequestBody::Swap { answer, .. } | RequestBody::Claim { answer, .. } => {
                answer.complete(Err(error))
            }
            RequestBody::Close(_) => {}
        }
    }

    /// Returns the body, and releases the reserved capacity of the queue.
    pub(super) fn into_body(self) -> RequestBody {
        self.body
    }
}
