//! The threads of a store on a database server, and the request loop of its workers.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use muster_backoff::Backoff;
use muster_cluster::{Slot, critical};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{self, Instant};

use super::queue::{Closed, Queue};
use super::recent_writes::RecentWrites;
use super::worker_error::WorkerError;
use super::{RemoteStore, Request, WorkerHandle, WorkerPool, WorkerState};
use crate::budget::Budget;
use crate::group_limit::GroupLimit;
use crate::{Config, StartError, outage};

// queue: Requests to PostgreSQL or Redis | `storage.queue_bytes_max`; `storage.timeout_ms` of waiting | FIFO | reconnects: {RETRY} | The request fails unsent. Writes of accepted messages keep waiting.

/// After this idle time a worker checks whether the server is reachable.
pub(crate) const PROBE_TIME: Duration = Duration::from_secs(1);
/// The pauses before further attempts.
pub(crate) const RETRY: Backoff = Backoff::millis(10, 500);

/// One connection to the server. A worker reconnects when its connection is lost.
pub(crate) trait Worker: Send + 'static {
    /// The server's result for one request.
    type Outcome: Send;
    /// The name of the product, for log lines.
    const SERVER: &str;

    /// Runs on the thread of the worker, before its first request. An error keeps the
    /// store from opening.
    fn start(&mut self) -> impl Future<Output = Result<(), StartError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Connects if needed, and repeats the recent writes that the server lacks. The next two
    /// methods need its success.
    fn connect(&mut self) -> impl Future<Output = Result<(), WorkerError>> + Send;

    /// Checks whether the server is reachable.
    fn probe(&mut self) -> impl Future<Output = Result<(), WorkerError>> + Send;

    /// Makes one attempt. The worker limits its time.
    fn execute(
        &mut self,
        group: &[Request],
    ) -> impl Future<Output = Result<Vec<Self::Outcome>, WorkerError>> + Send;

    /// The writes that this worker checks on each new connection.
    fn recent_writes(&self) -> Arc<RecentWrites>;

    /// Sends each outcome to the sender of its request.
    fn answer(&mut self, group: Vec<Request>, outcomes: Vec<Self::Outcome>);
}

/// The workers of a store, before they run.
pub(crate) struct Workers<W> {
    /// The workers for queries and writes. There is at least one.
    pub(crate) of_slots: Vec<W>,
    /// The worker for the view register.
    pub(crate) register: W,
    /// Whether one batch may contain several slots.
    pub(crate) allows_multi_slot: bool,
}

/// Starts the threads of a store. `connect` runs on the first.
pub(crate) async fn open<
    W: Worker,
    F: Future<Output = Result<Workers<W>, StartError>> + Send + 'static,
>(
    config: &Config,
    thread_name: &str,
    of_slot: fn(Slot, usize) -> usize,
    connect: impl FnOnce() -> F + Send + 'static,
) -> Result<RemoteStore, StartError> {
    let first = Arc::new(RuntimeThread::start(thread_name).await?);
    let runtime = first.runtime.clone();
    let Workers {
        of_slots,
        register,
        allows_multi_slot,
    } = first.run(connect()).await?;

    let threads_max = std::thread::available_parallelism().map_or(1, usize::from);
    let mut threads = vec![Arc::clone(&first)];
    for _ in 1..of_slots.len().min(threads_max) {
        threads.push(Arc::new(RuntimeThread::start(thread_name).await?));
    }

    let mut all = Vec::new();
    // The last worker takes the collected messages, so it shares the first thread with the timer
    // of the commit delay.
    let in_start_order = of_slots.into_iter().rev().chain([register]);
    for (mut worker, thread) in in_start_order.zip((0..threads.len()).cycle()) {
        let thread = &threads[thread];
        let worker = thread
            .run(async move {
                let started = worker.start().await;
                started.map(|()| worker)
            })
            .await?;

        let (handle, work) = prepare(worker, config);
        all.insert(0, handle);
        // A thread ends when its last reference is dropped, so the task holds those that it needs.
        let needed_threads = [Arc::clone(thread), Arc::clone(&first)];
        thread.runtime.spawn(critical::task("store", async move {
            work.await;
            drop(needed_threads);
        }));
    }

    // Each handle was inserted at the front, and the register started last.
    let register = all.remove(0);
    let workers = WorkerPool {
        all,
        of_slot,
        allows_multi_slot,
    };
    let budget = Budget::new(config.queue_bytes_max);
    Ok(RemoteStore {
        budget,
        closed: AtomicBool::new(false),
        workers,
        register,
        runtime,
        commit_delay: None,
    })
}

/// The sending side of a worker, and its task. The task ends when the worker is closed or its
/// senders are dropped.
pub(super) fn prepare<W: Worker>(
    worker: W,
    config: &Config,
) -> (WorkerHandle, impl Future<Output = ()> + Send + use<W>) {
    let (requests, channel) = mpsc::unbounded_channel();
    let timeout = config.timeout();
    let state = Arc::new(WorkerState {
        outage: outage::observer(config),
        unanswered: AtomicUsize::new(0),
        recent: worker.recent_writes(),
    });

    let queue = Queue::new(channel, Arc::clone(&state), W::SERVER, timeout);
    let work = async move {
        let Err(Closed) = run(worker, queue, GroupLimit::new(timeout / 2)).await;
    };
    (WorkerHandle { requests, state }, work)
}

/// A thread that runs tasks until this value is dropped.
struct RuntimeThread {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl RuntimeThread {
    async fn start(name: &str) -> Result<Self, StartError> {
        let (started, ready) = oneshot::channel();
        let serve = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let (stop, stopped) = oneshot::channel();
                let _ = started.send(Ok(Self {
                    runtime: runtime.handle().clone(),
                    _stop: stop,
                }));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(started.send(Err(StartError::Thread(error)))),
        };
        critical::thread(name, serve).map_err(StartError::Thread)?;
        ready.await.expect("the thread answers before it ends")
    }

    /// Runs `work` on the thread. The connections that it opens stay there.
    async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let (done, result) = oneshot::channel();
        self.runtime.spawn(critical::task("store", async move {
            drop(done.send(work.await))
        }));
        result
            .await
            .expect("the thread runs as long as `self` exists")
    }
}

/// The loop of a worker: it waits for requests, connects, executes a group and answers it. An
/// idle worker probes the server. After a failure it pauses and tries again. It ends only when
/// the store is closed.
async fn run<W: Worker>(
    mut worker: W,
    mut queue: Queue,
    mut limit: GroupLimit,
) -> Result<Infallible, Closed> {
    let mut failures = 0_u32;
    loop {
        let is_idle = !queue.wait(PROBE_TIME).await?;
        let connected = queue.during(&[], worker.connect()).await?;

        // The group is taken after the connection, so it has no request that has expired meanwhile.
        let group = if connected.is_ok() {
            queue.take_group(limit.bytes())
        } else {
            Vec::new()
        };

        let bytes = group.iter().map(|request| request.bytes).sum();
        let began = Instant::now();
        let outcomes = match connected {
            Err(error) => Err(error),
            Ok(()) if group.is_empty() => queue
                .during(&[], worker.probe())
                .await?
                .map(|()| Vec::new()),
            Ok(()) => {
                let outcomes = queue.during(&group, worker.execute(&group)).await?;
                match outcomes {
                    Ok(_) => limit.record_success(bytes, began.elapsed()),
                    Err(_) => limit.record_failure(bytes),
                }
                outcomes
            }
        };

        match outcomes {
            Ok(outcomes) => {
                queue.record_success(group.len());
                worker.answer(group, outcomes);
                failures = 0;
            }
            Err(error) => {
                let is_probe = is_idle && group.is_empty();
                queue.record_failure(group, error.to_string());
                if is_probe {
                    queue.report_outage();
                    continue;
                }

                queue
                    .during(&[], time::sleep(RETRY.pause(failures, rand::random())))
                    .await?;
                failures = failures.saturating_add(1);
            }
        }
    }
}
