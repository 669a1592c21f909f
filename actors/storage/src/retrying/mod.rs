//! Retries writes while the store is unavailable, within the limit of their [`super::Retry`]. A
//! write succeeds only when the store has confirmed it.
//!
//! Each slot has one batch in progress at a time, so a failed batch is repeated before later ones.
//! Batches that wait behind it are sent together. The records of messages also wait for the store's
//! [`Backend::commit_delay`].

mod combined;
mod delay;
mod queue;
mod report;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

use async_trait::async_trait;
use muster_cluster::ViewRegister;
use muster_store::{Query, QueueState, Reply, StoreError};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::condition_tokens::{locks_of, remove_if_refused, require_tokens};
use super::{Backend, Batch, Pending, StartError, Storage, query_each, slots};
use queue::{Queue, SentRequest};

/// The interval at which waiting requests are checked.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// The interval of the checks while no request waits.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// How long closing waits for earlier requests.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(10);

/// The states of the queue, by their numbers.
const STATES: [QueueState; 4] = [
    QueueState::Normal,
    QueueState::Stalled,
    QueueState::Full,
    QueueState::Overfull,
];

/// A store that repeats failed writes.
pub struct RetryingStorage(Arc<Shared>);

struct Shared {
    store: Arc<dyn Backend>,
    queue: Mutex<Queue>,
    busy_slots: Arc<[AtomicBool]>,
    /// The state of the queue, as an index into [`STATES`]. It is read for each stanza,
    /// so it needs no lock.
    state: AtomicU8,
    /// Requests may be waiting, so the shorter interval applies.
    has_waiting: AtomicBool,
    timer_thread: Mutex<Option<Thread>>,
}

impl RetryingStorage {
    /// Repeats writes to this store. A write with a timeout waits at most `time_max`. The queue is
    /// full at `bytes_max`.
    ///
    /// # Errors
    /// The thread could not be started.
    pub fn new(
        store: Arc<dyn Backend>,
        bytes_max: usize,
        time_max: Duration,
    ) -> Result<Self, StartError> {
        let Self(shared) = Self::without_thread(store, bytes_max, time_max);

        let weak = Arc::downgrade(&shared);
        let thread = muster_cluster::critical::thread("store-wait", move || run_timer(&weak));
        *shared.timer_thread.lock() = Some(thread.map_err(StartError::Thread)?);
        Ok(Self(shared))
    }

    /// As [`RetryingStorage::new`], for a virtual clock. The caller calls
    /// [`RetryingStorage::tick`].
    pub fn without_thread(store: Arc<dyn Backend>, bytes_max: usize, time_max: Duration) -> Self {
        let queue = Queue::new(bytes_max, time_max, store.commit_delay().is_some());
        Self(Arc::new(Shared {
            store,
            busy_slots: Arc::clone(&queue.busy_slots),
            queue: Mutex::new(queue),
            state: AtomicU8::default(),
            has_waiting: AtomicBool::new(false),
            timer_thread: Mutex::new(None),
        }))
    }

    /// Makes failed writes a part of the store's outage in the log.
    pub(crate) fn report_to(&self, outage: muster_metrics::Outage) {
        self.0.queue().report.outage = outage;
    }

    /// Repeats the writes that are due, and ends the requests whose timeout has passed.
    pub fn tick(&self) {
        self.0.tick();
    }
}

#[async_trait]
impl Storage for RetryingStorage {
    fn query(&self, query: Query) -> Pending<Reply> {
        let passes = self.0.can_bypass(&query);
        if passes {
            self.0.store.query(query)
        } else {
            self.0.queue_query(query)
        }
    }

    /// Behind a write of their slot, the queries wait as single requests.
    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        let passes = queries.iter().all(|query| self.0.can_bypass(query));
        if passes {
            self.0.store.query_all(queries)
        } else {
            query_each(self, queries)
        }
    }

    fn write(&self, mut batch: Batch) -> Pending<()> {
        if let Err(error) = crate::bounds::check(&batch.writes) {
            return Pending::ready(Err(error));
        }

        // The queue keeps both batches in order, because they share slots. If the tokens are
        // missing, the second one fails.
        let tokens = (batch.is_conditional() && self.0.store.is_sharded())
            .then(|| require_tokens(&locks_of(&batch), &mut batch));

        let (answer, pending) = Pending::channel();
        let sent = {
            let mut queue = self.0.queue();
            let stored = tokens.clone().map_or(Ok(()), |tokens| {
                queue.push_write(tokens, Pending::channel().0, Instant::now())
            });
            if let Err(error) =
                stored.and_then(|()| queue.push_write(batch, answer, Instant::now()))
            {
                return Pending::ready(Err(error));
            }
            self.0.start(&mut queue)
        };
        self.0.await_results(sent);

        let Some(tokens) = tokens else { return pending };
        let shared = Arc::downgrade(&self.0);
        remove_if_refused(pending, tokens.writes, move |removal| {
            if let Some(shared) = shared.upgrade() {
                drop(Self(shared).write(removal));
            }
        })
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        self.0.store.register()
    }

    fn is_reachable(&self) -> bool {
        self.0.store.is_reachable()
    }

    fn waiting(&self) -> usize {
        self.0.queue().len() + self.0.store.waiting()
    }

    fn take_rollback(&self) -> Option<std::time::Instant> {
        self.0.store.take_rollback()
    }

    fn access_log(&self) -> Option<crate::AccessLog> {
        self.0.store.access_log()
    }

    fn losses(&self) -> u64 {
        self.0.store.losses()
    }

    fn queue_state(&self) -> QueueState {
        STATES[usize::from(self.0.state.load(Ordering::Relaxed))]
    }

    fn write_delay(&self) -> Duration {
        self.0
            .queue()
            .oldest()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    async fn close(&self) {
        let idle = self.0.queue().close();
        self.0.end_delay();

        if tokio::time::timeout(CLOSE_TIME_MAX, idle).await.is_err() {
            self.0.queue().abandon();
        }
        self.0.store.close().await;
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// As [`Queue::can_bypass`]. Takes the lock only if a request of the slot waits.
    fn can_bypass(&self, query: &Query) -> bool {
        !self.busy_slots[slots::of_query(query).index()].load(Ordering::Acquire)
            || self.queue().can_bypass(query)
    }

    /// Sends the requests that are ready, and publishes the state of the queue.
    fn start(&self, queue: &mut Queue) -> Vec<SentRequest> {
        let sent = queue.start(&*self.store);
        self.state.store(queue.state() as u8, Ordering::Relaxed);
        sent
    }

    /// Queues a query behind the waiting writes of its slot.
    fn queue_query(self: &Arc<Self>, query: Query) -> Pending<Reply> {
        let (answer, pending) = Pending::channel();
        let sent = {
            let mut queue = self.queue();
            if let Err(error) = queue.push_query(query, answer, Instant::now()) {
                return Pending::ready(Err(error));
            }
            self.start(&mut queue)
        };
        self.await_results(sent);
        pending
    }

    /// Registers for the answers of sent requests. The lock must not be held, because answers
    /// may arrive at once.
    fn await_results(self: &Arc<Self>, sent: Vec<SentRequest>) {
        for sent in sent {
            match sent {
                SentRequest::Write(id, pending) => {
                    let shared = Arc::downgrade(self);
                    pending.then(move |outcome| {
                        if let Some(shared) = shared.upgrade() {
                            shared.on_write_result(id, outcome);
                        }
                    });
                }
                SentRequest::Query(pending, answer) => {
                    pending.forward(answer, |reply, answer| answer.send(reply))
                }
                SentRequest::Delayed { is_under_load } => self.start_delay(is_under_load),
            }
        }
    }

    /// Starts the timer that ends the commit delay.
    fn start_delay(self: &Arc<Self>, is_under_load: bool) {
        let Some(delay) = self.store.commit_delay() else {
            return;
        };
        let time = if is_under_load {
            delay.time_under_load
        } else {
            delay.time
        };

        let shared = Arc::downgrade(self);

        delay
            .runtime
            .spawn(muster_cluster::critical::task("store-delay", async move {
                tokio::time::sleep(time).await;
                if let Some(shared) = shared.upgrade() {
                    shared.end_delay();
                }
            }));
    }

    /// Sends the messages that wait for the commit delay.
    fn end_delay(self: &Arc<Self>) {
        let sent = {
            let mut queue = self.queue();
            queue.end_delay();
            self.start(&mut queue)
        };
        self.await_results(sent);
    }

    /// Handles the store's answer to a batch: informs the writers, and sends the requests that
    /// waited behind the batch.
    fn on_write_result(self: &Arc<Self>, id: u64, outcome: Result<(), StoreError>) {
        let unavailable = matches!(outcome, Err(StoreError::Unavailable(_)));
        let (sent, results) = {
            let mut queue = self.queue();
            let results = queue.handle_result(id, outcome, Instant::now());
            (self.start(&mut queue), results)
        };

        // The writers' callbacks can write again, so they run after the lock is released.
        for (answer, outcome) in results {
            answer.send(outcome);
        }
        self.await_results(sent);

        // The timer may be in its long pause, which would delay the retry.
        if unavailable
            && !self.has_waiting.swap(true, Ordering::AcqRel)
            && let Some(thread) = &*self.timer_thread.lock()
        {
            thread.unpark();
        }
    }

    /// Retries the writes that are due, and fails the requests that have timed out. Returns whether
    /// any request waits.
    fn tick(self: &Arc<Self>) -> bool {
        let (sent, results, waits) = {
            let mut queue = self.queue();
            let results = queue.expire(Instant::now());
            let sent = self.start(&mut queue);
            queue.report();
            let waits = queue.len() > 0;
            self.has_waiting.store(waits, Ordering::Release);
            (sent, results, waits)
        };

        results.send_errors();
        self.await_results(sent);
        waits
    }
}

/// Calls [`Shared::tick`] periodically, until the store is dropped.
fn run_timer(shared: &Weak<Shared>) {
    let mut pause = IDLE_TICK_INTERVAL;
    loop {
        thread::park_timeout(pause);
        let Some(shared) = shared.upgrade() else {
            return;
        };

        pause = if shared.tick() {
            TICK_INTERVAL
        } else {
            IDLE_TICK_INTERVAL
        };
    }
}
