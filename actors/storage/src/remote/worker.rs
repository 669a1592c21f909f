//! The threads of a store on a database server, and the request loop of its workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use muster_cluster::critical;
use muster_store::StoreError;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{self, Instant};

use super::recent_writes::RecentWrites;
use super::{RemoteStore, Request, RequestBody, WorkerHandle, WorkerPool, WorkerState};
use crate::budget::Budget;
use crate::{Config, StartError, outage};

/// A group ends when it has this number of requests.
const GROUP_MAX: usize = 512;
/// After this idle time a worker checks whether the server is reachable.
pub(crate) const PROBE_TIME: Duration = Duration::from_secs(1);
/// The shortest and the longest pause before another attempt.
pub(crate) const BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// One connection to the server. A worker reconnects when its connection is lost.
pub(crate) trait Worker: Send + 'static {
    /// The server's result for one request.
    type Outcome: Send;
    /// The name of the product, for log lines.
    const SERVER: &str;

    /// Runs on the thread of the worker, before its first request. An error keeps the store from opening.
    fn start(&mut self) -> impl Future<Output = Result<(), StartError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Retries until the server has answered all requests or the deadline has passed.
    fn execute(
        &mut self,
        group: &[Request],
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Self::Outcome>, String>> + Send;

    /// The writes that this worker checks on each new connection.
    fn recent_writes(&self) -> Arc<RecentWrites>;

    /// Sends each outcome to the sender of its request.
    fn answer(&mut self, group: Vec<Request>, outcomes: Vec<Self::Outcome>);

    /// Checks whether the server is reachable.
    fn probe(&mut self) -> impl Future<Output = Result<(), String>> + Send;
}

/// Starts the threads of a store. `connect` runs on the first, and returns the workers and whether a batch may contain several slots.
pub(crate) async fn open<
    W: Worker,
    F: Future<Output = Result<(Vec<W>, bool), StartError>> + Send + 'static,
>(
    config: &Config,
    thread_name: &str,
    of_slot: fn(u16, usize) -> usize,
    connect: impl FnOnce() -> F + Send + 'static,
) -> Result<RemoteStore, StartError> {
    let first = Arc::new(RuntimeThread::start(thread_name).await?);
    let runtime = first.runtime.clone();
    let (mut workers, allows_multi_slot) = first.run(connect()).await?;
    let threads_max = std::thread::available_parallelism().map_or(1, usize::from);
    let mut threads = vec![Arc::clone(&first)];
    for _ in 1..workers.len().min(threads_max) {
        threads.push(Arc::new(RuntimeThread::start(thread_name).await?));
    }
    let (mut all, timeout) = (Vec::new(), config.timeout());
    // The last worker takes the collected messages, so it shares the first thread with the timer of the commit delay.
    while let Some(mut worker) = workers.pop() {
        let thread = &threads[all.len() % threads.len()];
        let worker = thread
            .run(async move {
                let started = worker.start().await;
                started.map(|()| worker)
            })
            .await?;
        let (requests, queue) = mpsc::unbounded_channel();
        let state = Arc::new(WorkerState {
            outage: outage::observer(config),
            unanswered: AtomicUsize::new(0),
            recent: worker.recent_writes(),
        });
        all.insert(0, WorkerHandle { requests, state: Arc::clone(&state) });
        let needed_threads = [Arc::clone(thread), Arc::clone(&first)];
        thread.runtime.spawn(critical::task("store", async move {
            run(worker, queue, state, timeout).await;
            drop(needed_threads);
        }));
    }
    let (workers, budget) =
        (WorkerPool { all, of_slot, allows_multi_slot }, Budget::new(config.queue_bytes_max));
    Ok(RemoteStore { budget, closed: AtomicBool::new(false), workers, runtime, commit_delay: None })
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
                let _ = started.send(Ok(Self { runtime: runtime.handle().clone(), _stop: stop }));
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
        self.runtime.spawn(critical::task("store", async move { drop(done.send(work.await)) }));
        result.await.expect("the thread runs as long as `self` exists")
    }
}

/// Serves requests until the worker is closed or its sender is dropped.
async fn run<W: Worker>(
    mut worker: W,
    mut queue: mpsc::UnboundedReceiver<Request>,
    state: Arc<WorkerState>,
    timeout: Duration,
) {
    let record = |failure: Option<&String>| match failure {
        None => outage::record_success(&state.outage),
        Some(reason) if reason.contains(W::SERVER) => outage::record_failure(&state.outage, reason),
        Some(reason) => outage::record_failure(&state.outage, format_args!("{}: {reason}", W::SERVER)),
    };
    loop {
        let Ok(first) = time::timeout(PROBE_TIME, queue.recv()).await else {
            record(worker.probe().await.as_ref().err());
            continue;
        };
        let Some(first) = first else { return };
        let deadline = Instant::from_std(first.queued_at) + timeout;
        let (group, close) = gather(first, &mut queue);
        if !group.is_empty() {
            let outcomes = worker.execute(&group, deadline).await;
            record(outcomes.as_ref().err());
            state.unanswered.fetch_sub(group.len(), Ordering::SeqCst);
            match outcomes {
                Ok(outcomes) => worker.answer(group, outcomes),
                Err(reason) => group.into_iter().for_each(|request| fail(request, &reason)),
            }
        }
        if let Some(done) = close {
            let _ = done.send(());
            return;
        }
    }
}

/// Adds waiting requests to the first one. A `Close` request ends the group, and its sender is returned.
/// Requests after a `Close` are dropped, so they fail as unavailable.
fn gather(
    first: Request,
    queue: &mut mpsc::UnboundedReceiver<Request>,
) -> (Vec<Request>, Option<oneshot::Sender<()>>) {
    let mut group = Vec::new();
    for mut request in std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok())) {
        let following = std::mem::take(&mut request.following);
        match request.body {
            RequestBody::Close(done) => return (group, Some(done)),
            _ => group.push(request),
        }
        group.extend(following);
        if group.len() >= GROUP_MAX {
            break;
        }
    }
    (group, None)
}

fn fail(request: Request, reason: &str) {
    let error = StoreError::Unavailable(reason.to_owned());
    match request.into_body() {
        RequestBody::Query(_, answer) => answer.send(Err(error)),
        RequestBody::Write(_, _, answer) => answer.send(Err(error)),
        RequestBody::Load(answer) => answer.send(Err(error)),
        RequestBody::Swap { answer, .. } | RequestBody::Claim { answer, .. } => answer.send(Err(error)),
        RequestBody::Close(_) => {}
    }
}
