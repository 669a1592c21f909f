//! The writer's thread: executes waiting requests in one transaction, and answers them after the commit.

use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use muster_store::{Query, Reply, StoreError};
use rusqlite::Connection;
use tokio::sync::oneshot;

use super::{Request, Shared, errors, search, statements};

/// The maximum number of requests in one transaction. This bounds the latency of the first one.
const GROUP_MAX: usize = 2_048;
/// The shortest and the longest commit delay. A sleep cannot be much shorter, and a fast disk needs no delay.
const COMMIT_DELAY: (Duration, Duration) = (Duration::from_micros(100), Duration::from_micros(500));

/// The result of a request, which is reported when the transaction is durable.
enum RequestResult {
    Replies(Vec<Reply>),
    /// Whether the fencing token was valid.
    Written(bool),
    Loaded(Option<Vec<u8>>),
    Swapped(bool),
}

/// Serves requests until the thread is told to close or its sender is dropped.
pub(super) fn run(
    connection: &Connection,
    requests: &Receiver<Request>,
    shared: &Shared,
    commit_interval: Duration,
) {
    let (mut group, mut commit_time, mut commit_at) = (Vec::new(), Duration::ZERO, Instant::now());
    while let Some(first) = next(requests, commit_time) {
        group.push(first);
        gather(requests, &mut group, commit_at);
        let writes = group.iter().any(|request| match request {
            Request::Query { queries, .. } => {
                queries.all().iter().any(|query| matches!(query, Query::Search(..)))
            }
            request => !matches!(request, Request::Load { .. } | Request::Close { .. }),
        });
        let begun = begin(connection, writes);
        if writes && begun.is_ok() {
            // More requests arrived while the thread waited for the lock. Adding them is cheaper than another
            // transaction.
            drain(requests, &mut group);
        }
        let close = take_close(&mut group);
        let began = Instant::now();
        serve(connection, &mut group, begun, shared);
        if writes {
            (commit_time, commit_at) = (began.elapsed(), began + commit_interval);
        }
        if let Some(done) = close {
            let _ = done.send(());
            return;
        }
    }
}

/// Waits for the next request. After a write that finds the thread idle, it waits for a quarter of the last commit's time.
///
/// One message causes writes to two archives within microseconds. With this commit delay they share one `fsync`.
fn next(requests: &Receiver<Request>, commit_time: Duration) -> Option<Request> {
    if let Ok(waiting) = requests.try_recv() {
        return Some(waiting);
    }
    let (request, delay) = (requests.recv().ok()?, commit_time / 4);
    if matches!(request, Request::Write { .. }) && delay >= COMMIT_DELAY.0 {
        std::thread::sleep(delay.min(COMMIT_DELAY.1));
    }
    Some(request)
}

/// Adds requests to the group until `commit_at`, or until it has a request that cannot wait.
fn gather(requests: &Receiver<Request>, group: &mut Vec<Request>, commit_at: Instant) {
    loop {
        drain(requests, group);
        let rest = commit_at.saturating_duration_since(Instant::now());
        if rest.is_zero() || group.len() >= GROUP_MAX || !group.iter().all(Request::can_wait) {
            return;
        }
        std::thread::park_timeout(rest);
    }
}

fn drain(requests: &Receiver<Request>, group: &mut Vec<Request>) {
    group.extend(requests.try_iter().take(GROUP_MAX.saturating_sub(group.len())));
}

/// Removes a `Close` request from the group. Later requests are dropped, so they fail as unavailable.
fn take_close(group: &mut Vec<Request>) -> Option<oneshot::Sender<()>> {
    let at = group.iter().position(|request| matches!(request, Request::Close { .. }))?;
    match group.drain(at..).next() {
        Some(Request::Close { done }) => Some(done),
        _ => None,
    }
}

/// Takes the write lock if there is a write, or else a snapshot.
fn begin(connection: &Connection, writes: bool) -> rusqlite::Result<()> {
    connection.prepare_cached(if writes { "BEGIN IMMEDIATE" } else { "BEGIN" })?.execute([]).map(drop)
}

fn serve(connection: &Connection, group: &mut Vec<Request>, begun: rusqlite::Result<()>, shared: &Shared) {
    let served = begun.and_then(|()| attempt(connection, group));
    match served {
        Ok(served) => {
            // Queries are answered even if nothing can be written.
            if !served
                .iter()
                .all(|served| matches!(served, RequestResult::Replies(_) | RequestResult::Loaded(_)))
            {
                shared.record_write(&Ok(()));
            }
            group.drain(..).zip(served).for_each(|(request, served)| answer(request, Ok(served), shared));
        }
        Err(error) if group.len() > 1 && !errors::affects_all_requests(&error) => {
            // One request caused the error, so each is executed alone.
            for request in group.drain(..) {
                let alone = begin(connection, true)
                    .and_then(|()| attempt(connection, std::slice::from_ref(&request)))
                    .map(|mut served| served.remove(0))
                    .map_err(|error| errors::request_error(&error));
                answer(request, alone, shared);
            }
        }
        Err(error) => {
            let alarm = errors::affects_all_requests(&error);
            let error = errors::request_error(&error);
            if alarm {
                shared.record_write(&Err(error.clone()));
            }
            group.drain(..).for_each(|request| answer(request, Err(error.clone()), shared));
        }
    }
}

/// Executes all requests in the open transaction and commits it, or executes none.
fn attempt(connection: &Connection, group: &[Request]) -> rusqlite::Result<Vec<RequestResult>> {
    let served = group
        .iter()
        .map(|request| execute(connection, request))
        .collect::<rusqlite::Result<Vec<_>>>()
        .and_then(|served| connection.prepare_cached("COMMIT")?.execute([]).map(|_| served));
    // Some errors have already rolled the transaction back.
    if served.is_err() && !connection.is_autocommit() {
        connection.execute_batch("ROLLBACK")?;
    }
    served
}

fn execute(connection: &Connection, request: &Request) -> rusqlite::Result<RequestResult> {
    match request {
        Request::Query { queries, .. } => {
            queries.all().iter().try_for_each(|query| search::extend(connection, query))?;
            queries.execute(connection).map(RequestResult::Replies)
        }
        Request::Write { batch, batch_id, slots, .. } => {
            let held = batch.fence.map_or(Ok(true), |fence| statements::check_fence(connection, fence))?;
            let first = match batch_id {
                Some(batch_id) if held => statements::record_batch_id(connection, *batch_id, slots)?,
                // The retry of a batch still succeeds if the batch was written before the owner changed.
                Some(batch_id) => {
                    return statements::has_batch_id(connection, *batch_id, slots)
                        .map(RequestResult::Written);
                }
                None => true,
            };
            if held && first {
                batch.writes.iter().try_for_each(|write| statements::apply(connection, write))?;
            }
            Ok(RequestResult::Written(held))
        }
        Request::Load { .. } => statements::load(connection).map(RequestResult::Loaded),
        Request::Swap { expected, epoch, view, .. } => {
            statements::swap(connection, *expected, *epoch, view).map(RequestResult::Swapped)
        }
        Request::Claim { holder, epoch, time, .. } => {
            statements::claim(connection, *holder, *epoch, *time).map(RequestResult::Swapped)
        }
        Request::Close { .. } => unreachable!("a Close request is removed from the group before"),
    }
}

fn answer(request: Request, served: Result<RequestResult, StoreError>, shared: &Shared) {
    match request {
        Request::Query { queries, slot, permit } => {
            drop(permit);
            queries.answer(served.map(RequestResult::replies));
            shared.loads.writer_done(&[slot]);
        }
        Request::Write { slots, answer, permit, .. } => {
            drop(permit);
            let written =
                served.and_then(|served| if served.succeeded() { Ok(()) } else { Err(StoreError::Stale) });
            answer.send(written);
            shared.loads.writer_done(&slots);
        }
        Request::Load { answer } => answer.send(served.map(RequestResult::stored)),
        Request::Swap { answer, .. } | Request::Claim { answer, .. } => {
            answer.send(served.map(|served| served.succeeded()));
        }
        Request::Close { .. } => {}
    }
}

impl RequestResult {
    fn replies(self) -> Vec<Reply> {
        match self {
            Self::Replies(replies) => replies,
            Self::Written(_) | Self::Loaded(_) | Self::Swapped(_) => {
                unreachable!("the result of a query is a reply")
            }
        }
    }

    fn stored(self) -> Option<Vec<u8>> {
        match self {
            Self::Loaded(stored) => stored,
            Self::Replies(_) | Self::Written(_) | Self::Swapped(_) => {
                unreachable!("the result of a load is the stored view")
            }
        }
    }

    fn succeeded(&self) -> bool {
        match self {
            Self::Written(yes) | Self::Swapped(yes) => *yes,
            Self::Replies(_) | Self::Loaded(_) => unreachable!("the result of a write is a boolean"),
        }
    }
}
