//! The store that all nodes share, and the connection of each node to it: delayed, in order, and
//! sometimes interrupted. Each node has the real queue of writes and the real credential cache in
//! front of its connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use muster_actors::storage::Record;
use muster_actors::storage::{
    Backend, Batch, BatchId, Config, Memory, Pending, RetryingStorage, Storage,
};
use muster_cluster::{Epoch, Incarnation, MemoryRegister, RegisterError, ViewRegister};
use muster_proto::store::{Key, Page, Query, Reply, Select, StoreError, Write};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::commits::Commits;
use crate::network::HostId;
use crate::rng::Rng;

/// The time after which a query to an unreachable store fails.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// The interval at which the queue of a node repeats writes.
const TICK: Duration = Duration::from_millis(250);

/// The store.
#[derive(Clone)]
pub struct Store(Arc<Shared>);

struct Shared {
    memory: Memory,
    register: MemoryRegister,
    away: AtomicBool,
    /// The answer to all writes.
    write_error: Mutex<Option<StoreError>>,
    /// When a request last failed.
    failed_at: Mutex<Option<Instant>>,
    /// The nodes that do not reach the store.
    cut: Mutex<BTreeSet<HostId>>,
    /// All agreed views, for a rollback.
    views: Mutex<Vec<(Epoch, Vec<u8>)>>,
    /// The number of calls of [`Store::lose_writes`].
    losses: AtomicU64,
    /// The writers of each slot.
    writers: Commits,
    /// The entries that nodes have appended to logs, with the times of their commits. `None`: the
    /// store does not record them.
    appends: Mutex<Option<Vec<(Instant, Write)>>>,
    /// The tables of [`Store::record_batches`], and the batches that have written to them.
    recorded: Mutex<(Vec<&'static str>, Vec<Batch>)>,
    /// The number of batches that nodes have written.
    batches: AtomicUsize,
    /// The number of queries that nodes have sent.
    queries: AtomicUsize,
    /// The answered queries, also those of combined requests.
    reads: AtomicUsize,
    /// The documents, fields and entries in their answers.
    rows: AtomicUsize,
    /// The longest time that a request takes, in milliseconds.
    jitter_max: AtomicU64,
    /// The shortest time from a request to its answer.
    latency: Mutex<Duration>,
}

/// The content of a store at one moment, as a standby or a backup has it.
pub struct Snapshot {
    memory: Memory,
    views: Vec<(Epoch, Vec<u8>)>,
}

impl Default for Store {
    fn default() -> Self {
        Self(Arc::new(Shared {
            memory: Memory::default(),
            register: MemoryRegister::default(),
            away: AtomicBool::new(false),
            write_error: Mutex::default(),
            failed_at: Mutex::default(),
            cut: Mutex::default(),
            views: Mutex::default(),
            losses: AtomicU64::new(0),
            writers: Commits::default(),
            appends: Mutex::default(),
            recorded: Mutex::default(),
            batches: AtomicUsize::new(0),
            queries: AtomicUsize::new(0),
            reads: AtomicUsize::new(0),
            rows: AtomicUsize::new(0),
            jitter_max: AtomicU64::new(2),
            latency: Mutex::default(),
        }))
    }
}

impl Store {
    /// Stops or restores the answers of the store.
    pub fn set_unavailable(&self, away: bool) {
        self.0.away.store(away, Ordering::Relaxed);
        self.0.register.set_unavailable(away);
    }

    /// Lets all writes fail with this error, or succeed again. Queries are still answered.
    pub fn fail_writes(&self, error: Option<StoreError>) {
        *self.0.write_error.lock() = error;
    }

    /// When a request last failed.
    pub fn failed_at(&self) -> Option<Instant> {
        *self.0.failed_at.lock()
    }

    /// Stops or restores the answers to one node.
    pub fn cut(&self, from: HostId, cut: bool) {
        if cut {
            self.0.cut.lock().insert(from)
        } else {
            self.0.cut.lock().remove(&from)
        };
    }

    /// Restores the answers to all nodes.
    pub fn heal(&self) {
        self.set_unavailable(false);
        self.fail_writes(None);
        self.0.cut.lock().clear();
    }

    /// Removes the newest views from the register, as an asynchronous failover of a store can do.
    /// Returns their number.
    pub fn roll_back(&self, most: usize) -> usize {
        let mut views = self.0.views.lock();
        let keep = views.len().saturating_sub(most).max(1).min(views.len());
        let lost = views.len() - keep;
        views.truncate(keep);
        if let Some((epoch, view)) = views.last() {
            self.0.register.roll_back(*epoch, Some(view.clone()));
        }
        lost
    }

    /// Copies all records and the view.
    pub fn snapshot(&self) -> Snapshot {
        let memory = Memory::default();
        memory.copy_from(&self.0.memory);
        Snapshot {
            memory,
            views: self.0.views.lock().clone(),
        }
    }

    /// The allocated bytes of the process without those of the records. The store
    /// forgets its writers.
    pub(crate) fn other_bytes(&self, live_bytes: fn() -> usize) -> usize {
        self.0.writers.reset();
        let copy = self.snapshot();
        // Only a copy has exactly the size of another copy.
        self.0.memory.copy_from(&copy.memory);
        let with_copy = live_bytes();
        drop(copy);
        2 * live_bytes() - with_copy
    }

    /// Replaces all records and the view.
    pub fn restore(&self, snapshot: &Snapshot) {
        self.0.memory.copy_from(&snapshot.memory);
        let (epoch, view) = snapshot.views.last().cloned().unzip();
        self.0.register.roll_back(epoch.unwrap_or_default(), view);
        self.0.views.lock().clone_from(&snapshot.views);
        self.0.writers.clear();
    }

    /// Replaces all records while the nodes run. The nodes notice the loss, and cannot
    /// repeat their writes.
    pub fn lose_writes(&self, since: &Snapshot) {
        self.0.memory.copy_from(&since.memory);
        self.0.losses.fetch_add(1, Ordering::Relaxed);
    }

    /// Visits every record, in no particular order.
    pub fn scan(&self, mut visit: impl FnMut(Record<'_>)) {
        self.0.memory.scan(&mut visit);
    }

    /// The collection and the owner of each record that contains this text, sorted.
    pub fn find(&self, text: &str) -> Vec<(String, String)> {
        let mut found = vec![];
        self.scan(|record| {
            if String::from_utf8_lossy(record.value).contains(text) {
                found.push((record.collection.to_owned(), record.owner.to_owned()));
            }
        });
        found.sort();
        found
    }

    /// The register of views, without the connection of a node.
    pub fn register(&self) -> &dyn ViewRegister {
        &self.0.register
    }

    /// Reads directly, like an administrator.
    pub async fn select<T>(&self, select: Select<T>) -> T {
        self.0
            .memory
            .query(select.query)
            .await
            .and_then(select.decode)
            .expect("it is open and intact")
    }

    /// Writes directly, like an administrator.
    pub async fn put(&self, batch: Batch) {
        self.0.memory.write(batch).await.expect("it is open");
    }

    /// The entries of a log, oldest first.
    pub async fn log(&self, key: Key) -> Vec<Vec<u8>> {
        let page = Page {
            limit: usize::MAX,
            ..Page::default()
        };
        let entries = self
            .select(Select::new(Query::Page(key, page), Reply::into_page))
            .await;
        entries.into_iter().map(|(_, xml)| xml).collect()
    }

    /// Records the appends of the nodes from now on.
    pub(crate) fn record_appends(&self) {
        *self.0.appends.lock() = Some(Vec::new());
    }

    /// Ends the recording. Returns the appends with the times of their commits, oldest first.
    pub(crate) fn take_appends(&self) -> Vec<(Instant, Write)> {
        self.0.appends.lock().take().unwrap_or_default()
    }

    /// Records the batches that nodes write to these tables from now on.
    pub fn record_batches(&self, tables: &[&'static str]) {
        self.0.recorded.lock().0 = tables.to_vec();
    }

    /// Ends that recording, and returns the batches.
    pub fn take_batches(&self) -> Vec<Batch> {
        std::mem::take(&mut *self.0.recorded.lock()).1
    }

    /// Writes a recorded batch, as if it arrived only now. Returns whether the store accepts it.
    pub async fn write_late(&self, batch: Batch) -> bool {
        self.0.memory.write(batch).await.is_ok()
    }

    fn record_batch(&self, batch: &Batch) {
        let (tables, batches) = &mut *self.0.recorded.lock();
        if batch
            .writes
            .iter()
            .any(|write| tables.contains(&write.key().collection))
        {
            batches.push(batch.clone());
        }
    }

    /// The number of batches that nodes have written.
    pub fn batches(&self) -> usize {
        self.0.batches.load(Ordering::Relaxed)
    }

    /// The number of queries that nodes have sent.
    pub fn queries(&self) -> usize {
        self.0.queries.load(Ordering::Relaxed)
    }

    /// The number of answered queries, also those of combined requests.
    pub fn reads(&self) -> usize {
        self.0.reads.load(Ordering::Relaxed)
    }

    /// The number of documents, fields and entries that nodes have read.
    pub fn rows(&self) -> usize {
        self.0.rows.load(Ordering::Relaxed)
    }

    fn count_read(&self, reply: &Reply) {
        let rows = match reply {
            Reply::Document(value) => usize::from(value.is_some()),
            Reply::Map(fields) => fields.len(),
            Reply::Page(entries) => entries.len(),
            _ => 0,
        };
        self.0.reads.fetch_add(1, Ordering::Relaxed);
        self.0.rows.fetch_add(rows, Ordering::Relaxed);
    }

    /// Lets all requests take the same time.
    pub fn remove_jitter(&self) {
        self.0.jitter_max.store(0, Ordering::Relaxed);
    }

    /// Lets each request take this time at least. The waits of requests overlap.
    pub fn set_latency(&self, latency: Duration) {
        *self.0.latency.lock() = latency;
    }

    /// The writers of each slot.
    pub fn writers(&self) -> Commits {
        self.0.writers.clone()
    }

    fn is_away(&self, from: HostId) -> bool {
        self.0.away.load(Ordering::Relaxed) || self.0.cut.lock().contains(&from)
    }

    async fn write(&self, by: HostId, batch: Batch) -> Result<(), StoreError> {
        let fence = batch
            .fence
            .filter(|_| !muster_actors::is_batch_of_stop(&batch));
        self.0.batches.fetch_add(1, Ordering::Relaxed);
        let is_recorded =
            |write: &&Write| matches!(write, Write::Append(..)) && self.0.appends.lock().is_some();
        let appends = Vec::from_iter(batch.writes.iter().filter(is_recorded).cloned());
        self.record_batch(&batch);

        self.0.memory.write(batch).await?;

        if let Some(fence) = fence {
            self.0
                .writers
                .note("slot", &fence.slot.to_string(), by, fence.epoch);
        }
        if let Some(recorded) = &mut *self.0.appends.lock() {
            recorded.extend(appends.into_iter().map(|write| (Instant::now(), write)));
        }
        Ok(())
    }

    /// The connection of a node to the store, and the task that runs it. The task
    /// ends with the node.
    pub fn connect(
        &self,
        of: HostId,
        config: &Config,
        mut rng: Rng,
    ) -> (Arc<dyn Storage>, impl Future<Output = ()> + use<>) {
        let (jobs, mut todo) = mpsc::unbounded_channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        let line = Arc::new(StoreConnection {
            of,
            jobs,
            waiting: waiting.clone(),
            store: self.clone(),
        });
        let queue = Arc::new(RetryingStorage::without_thread(
            line,
            config.queue_bytes_max,
            Config::QUEUE_TIME_MAX,
        ));
        let storage = queue.clone();
        let store = self.clone();
        let serve = async move {
            while let Some((sent, job)) = todo.recv().await {
                sleep(rng.millis(0, store.0.jitter_max.load(Ordering::Relaxed))).await;
                let latency = if store.is_away(of) {
                    ANSWER_TIME_MAX
                } else {
                    *store.0.latency.lock()
                };
                if !latency.is_zero() {
                    sleep_until(sent + latency).await;
                }
                store.serve(of, job).await;
                waiting.fetch_sub(1, Ordering::Relaxed);
            }
        };
        let tick = async move {
            loop {
                sleep(TICK).await;
                queue.tick();
            }
        };
        (storage, async move {
            tokio::select! { biased; () = serve => {}, () = tick => {} }
        })
    }

    async fn serve(&self, of: HostId, job: Job) {
        let is_away = self.is_away(of);
        let away = || StoreError::Unavailable("it does not answer".into());
        let write_error = is_away
            .then(away)
            .or_else(|| self.0.write_error.lock().clone());
        if write_error.is_some() {
            *self.0.failed_at.lock() = Some(Instant::now());
        }
        // The asking node may have ended.
        match job {
            Job::Query(query, answer) => {
                self.0.queries.fetch_add(1, Ordering::Relaxed);
                let reply = if is_away {
                    Err(away())
                } else {
                    self.0.memory.query(query).await
                };
                answer(reply.inspect(|reply| self.count_read(reply)));
            }
            Job::Queries(queries, answer) => {
                answer(if is_away {
                    Err(away())
                } else {
                    let replies = self.0.memory.query_all(queries).await;
                    for reply in replies.iter().flatten() {
                        self.count_read(reply);
                    }
                    replies
                });
            }
            Job::Write(batch, answer) => answer(match write_error {
                Some(error) => Err(error),
                None => self.write(of, batch).await,
            }),
            Job::Load(answer) if is_away => drop(answer.send(unreached())),
            Job::Set(.., answer) if write_error.is_some() => drop(answer.send(unreached())),
            Job::Claim(.., answer) if write_error.is_some() => drop(answer.send(unreached())),
            Job::Load(answer) => {
                let _ = answer.send(self.0.register.load().await);
            }
            Job::Set(expected, epoch, view, answer) => {
                let set = self
                    .0
                    .register
                    .compare_and_set(expected, epoch, view.clone())
                    .await;
                if set == Ok(true) {
                    self.0.views.lock().push((epoch, view));
                }
                let _ = answer.send(set);
            }
            Job::Claim(holder, epoch, time, answer) => {
                let _ = answer.send(self.0.register.claim(holder, epoch, time).await);
            }
        }
    }
}

fn unreached<T>() -> Result<T, RegisterError> {
    Err(RegisterError("it does not answer".into()))
}

type AnswerCallback<T> = Box<dyn FnOnce(Result<T, StoreError>) + Send>;
type Answer<T> = oneshot::Sender<Result<T, RegisterError>>;

enum Job {
    Query(Query, AnswerCallback<Reply>),
    Queries(Vec<Query>, AnswerCallback<Vec<Reply>>),
    Write(Batch, AnswerCallback<()>),
    Load(Answer<Option<Vec<u8>>>),
    Set(Epoch, Epoch, Vec<u8>, Answer<bool>),
    Claim(Incarnation, Epoch, Duration, Answer<bool>),
}

/// The connection of a node to the store.
#[derive(Clone)]
struct StoreConnection {
    of: HostId,
    jobs: mpsc::UnboundedSender<(Instant, Job)>,
    waiting: Arc<AtomicUsize>,
    store: Store,
}

impl StoreConnection {
    fn send(&self, job: Job) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        // The receiver ends with the node. Then no caller waits for an answer.
        let _ = self.jobs.send((Instant::now(), job));
    }

    async fn ask<T>(&self, job: impl FnOnce(Answer<T>) -> Job) -> Result<T, RegisterError> {
        let (answer, answered) = oneshot::channel();
        self.send(job(answer));
        answered
            .await
            .unwrap_or_else(|_| Err(RegisterError("closed".into())))
    }
}

#[async_trait]
impl Storage for StoreConnection {
    fn query(&self, query: Query) -> Pending<Reply> {
        let (answer, pending) = Pending::later();
        self.send(Job::Query(query, Box::new(answer)));
        pending
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        let (answer, pending) = Pending::later();
        self.send(Job::Queries(queries, Box::new(answer)));
        pending
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        let (answer, pending) = Pending::later();
        self.send(Job::Write(batch, Box::new(answer)));
        pending
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        Arc::new(self.clone())
    }

    fn is_reachable(&self) -> bool {
        !self.store.is_away(self.of)
    }

    fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    fn losses(&self) -> u64 {
        self.store.0.losses.load(Ordering::Relaxed)
    }

    async fn close(&self) {}
}

impl Backend for StoreConnection {
    /// A failed write has no effect here, so the mark is not needed.
    fn write_once(&self, _: BatchId, batch: Arc<Batch>) -> Pending<()> {
        self.write(Batch::clone(&batch))
    }
}

#[async_trait]
impl ViewRegister for StoreConnection {
    async fn load(&self) -> Result<Option<Vec<u8>>, RegisterError> {
        self.ask(Job::Load).await
    }

    async fn compare_and_set(
        &self,
        expected: Epoch,
        epoch: Epoch,
        view: Vec<u8>,
    ) -> Result<bool, RegisterError> {
        self.ask(|answer| Job::Set(expected, epoch, view, answer))
            .await
    }

    async fn claim(
        &self,
        holder: Incarnation,
        epoch: Epoch,
        time: Duration,
    ) -> Result<bool, RegisterError> {
        self.ask(|answer| Job::Claim(holder, epoch, time, answer))
            .await
    }
}
