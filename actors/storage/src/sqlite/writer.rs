//! The writer's thread: executes waiting requests in one transaction, and answers
//! them after the commit.
//!
//! Requests to the view register pass all waiting ones, and have their own transaction.

use std::collections::VecDeque;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use muster_store::{Query, Reply, StoreError};
use rusqlite::Connection;
use tokio::sync::oneshot;

use super::super::group_limit::GroupLimit;
use super::{Request, Shared, errors, search, statements};

/// The maximum number of requests in one transaction.
const GROUP_MAX: usize = 2_048;
/// The target time of a transaction. The view register and other processes wait for its end.
const GROUP_TIME: Duration = Duration::from_millis(500);
/// A shorter commit delay is skipped: a sleep cannot be much shorter, and a fast
/// disk needs no delay.
const COMMIT_DELAY_MIN: Duration = Duration::from_micros(100);
/// The longest commit delay.
const COMMIT_DELAY_MAX: Duration = Duration::from_micros(500);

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
    let mut backlog = Backlog {
        channel: requests,
        requests: VecDeque::new(),
        register: Vec::new(),
    };
    let mut group = Vec::new();
    let mut commit_time = Duration::ZERO;
    let mut commit_at = Instant::now();
    let mut limit = GroupLimit::new(GROUP_TIME);
    let mut serves_register = false;

    while backlog.wait(commit_time) {
        backlog.gather(commit_at);

        // The register and the other requests take turns.
        serves_register =
            !backlog.register.is_empty() && (!serves_register || backlog.requests.is_empty());
        if serves_register {
            group.append(&mut backlog.register)
        } else {
            backlog.fill(&mut group, limit.bytes())
        }

        // A search counts as a write, because it can extend the index.
        let writes = group.iter().any(|request| match request {
            Request::Query { queries, .. } => queries
                .all()
                .iter()
                .any(|query| matches!(query, Query::Search(..))),
            request => !matches!(request, Request::Load { .. } | Request::Close { .. }),
        });
        let begun = begin(connection, writes);
        if writes && begun.is_ok() && !serves_register {
            // More requests arrived while the thread waited for the lock. Adding them is cheaper
            // than another transaction.
            backlog.fill(&mut group, limit.bytes());
        }

        let close = take_close(&mut group);
        let began = Instant::now();
        let bytes = group.iter().map(Request::bytes).sum();
        serve(connection, &mut group, begun, shared);

        if writes {
            commit_time = began.elapsed();
            commit_at = began + commit_interval;
        }
        if bytes > 0 {
            limit.record_success(bytes, began.elapsed());
        }

        if let Some(done) = close {
            let _ = done.send(());
            return;
        }
    }
}

/// The requests that wait for the writer. The budget of the store limits them.
struct Backlog<'a> {
    channel: &'a Receiver<Request>,
    requests: VecDeque<Request>,
    register: Vec<Request>,
}

impl Backlog<'_> {
    fn push(&mut self, request: Request) {
        if request.is_for_register() {
            self.register.push(request)
        } else {
            self.requests.push_back(request)
        }
    }

    fn receive(&mut self) {
        for request in self.channel.try_iter() {
            self.push(request);
        }
    }

    /// Waits for a request, and returns false if none can come.
    /// After a write that finds the thread idle, it waits for a quarter of the last commit's time.
    ///
    /// One message causes writes to two archives within microseconds. With this commit delay they
    /// share one `fsync`.
    fn wait(&mut self, commit_time: Duration) -> bool {
        self.receive();
        if self.requests.is_empty() && self.register.is_empty() {
            let Ok(request) = self.channel.recv() else {
                return false;
            };

            let delay = commit_time / 4;
            if matches!(request, Request::Write { .. }) && delay >= COMMIT_DELAY_MIN {
                std::thread::sleep(delay.min(COMMIT_DELAY_MAX));
            }
            self.push(request);
        }
        true
    }

    /// Waits until `commit_at`, or until a request cannot wait.
    fn gather(&mut self, commit_at: Instant) {
        loop {
            self.receive();
            let rest = commit_at.saturating_duration_since(Instant::now());
            let can_wait = self.register.is_empty() && self.requests.len() < GROUP_MAX;
            if rest.is_zero() || !can_wait || !self.requests.iter().all(Request::can_wait) {
                return;
            }
            std::thread::park_timeout(rest);
        }
    }

    /// Adds requests to the group until it has `bytes_max`.
    fn fill(&mut self, group: &mut Vec<Request>, bytes_max: usize) {
        self.receive();
        let mut bytes: usize = group.iter().map(Request::bytes).sum();
        while let Some(request) = self
            .requests
            .pop_front_if(|_| group.len() < GROUP_MAX && bytes < bytes_max)
        {
            bytes += request.bytes();
            group.push(request);
        }
    }
}

/// Removes a `Close` request from the group. Later requests are dropped, so they
/// fail as unavailable.
fn take_close(group: &mut Vec<Request>) -> Option<oneshot::Sender<()>> {
    let at = group
        .iter()
        .position(|request| matches!(request, Request::Close { .. }))?;
    match group.drain(at..).next() {
        Some(Request::Close { done }) => Some(done),
        _ => None,
    }
}

/// Takes the write lock if there is a write, or else a snapshot.
fn begin(connection: &Connection, writes: bool) -> rusqlite::Result<()> {
    let sql = if writes { "BEGIN IMMEDIATE" } else { "BEGIN" };
    statements::run(connection, sql, &[])
}

/// Executes a group in the transaction that `begun` has opened, and answers its requests. If one
/// request causes an error, each is repeated in a transaction of its own, so only that one fails.
fn serve(
    connection: &Connection,
    group: &mut Vec<Request>,
    begun: rusqlite::Result<()>,
    shared: &Shared,
) {
    let served = begun.and_then(|()| attempt(connection, group));
    match served {
        Ok(served) => {
            // Queries are answered even if nothing can be written.
            if !served.iter().all(|served| {
                matches!(served, RequestResult::Replies(_) | RequestResult::Loaded(_))
            }) {
                shared.record_write(&Ok(()));
            }
            for (request, served) in group.drain(..).zip(served) {
                answer(request, Ok(served), shared);
            }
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
            for request in group.drain(..) {
                answer(request, Err(error.clone()), shared);
            }
        }
    }
}

/// Executes all requests in the open transaction and commits it, or executes none.
fn attempt(connection: &Connection, group: &[Request]) -> rusqlite::Result<Vec<RequestResult>> {
    let served = group
        .iter()
        .map(|request| execute(connection, request))
        .collect::<rusqlite::Result<Vec<_>>>()
        .and_then(|served| statements::run(connection, "COMMIT", &[]).map(|()| served));

    // Some errors have already rolled the transaction back.
    if served.is_err() && !connection.is_autocommit() {
        connection.execute_batch("ROLLBACK")?;
    }
    served
}

/// Executes one request in the open transaction. A batch has no effect if it is stale or
/// was written before.
fn execute(connection: &Connection, request: &Request) -> rusqlite::Result<RequestResult> {
    match request {
        Request::Query { queries, .. } => {
            queries
                .all()
                .iter()
                .try_for_each(|query| search::extend(connection, query))?;
            queries.execute(connection).map(RequestResult::Replies)
        }
        Request::Write {
            batch,
            batch_id,
            slots,
            ..
        } => {
            let held = batch
                .fence
                .map_or(Ok(true), |fence| statements::check_fence(connection, fence))?
                && statements::check_conditions(connection, batch)?;

            let first = match batch_id {
                Some(batch_id) if held => {
                    statements::record_batch_id(connection, *batch_id, slots)?
                }
                // The retry of a batch still succeeds if the batch was written before
                // the owner changed.
                Some(batch_id) => {
                    return statements::has_batch_id(connection, *batch_id, slots)
                        .map(RequestResult::Written);
                }
                None => true,
            };

            if held && first {
                batch
                    .writes
                    .iter()
                    .try_for_each(|write| statements::apply(connection, write))?;
            }
            Ok(RequestResult::Written(held))
        }
        Request::Load { .. } => statements::load(connection).map(RequestResult::Loaded),
        Request::Swap {
            expected,
            epoch,
            view,
            ..
        } => statements::swap(connection, *expected, *epoch, view).map(RequestResult::Swapped),
        Request::Claim {
            holder,
            epoch,
            time,
            ..
        } => statements::claim(connection, *holder, *epoch, *time).map(RequestResult::Swapped),
        Request::Close { .. } => unreachable!("a Close request is removed from the group before"),
    }
}

/// Sends the result of a request to its caller, and releases its place in the queue.
fn answer(request: Request, served: Result<RequestResult, StoreError>, shared: &Shared) {
    match request {
        Request::Query {
            queries,
            slot,
            permit,
        } => {
            drop(permit);
            queries.answer(served.map(RequestResult::replies));
            shared.loads.writer_done(&[slot]);
        }
        Request::Write {
            slots,
            answer,
            permit,
            ..
        } => {
            drop(permit);
            let written = served.and_then(|served| {
                if served.succeeded() {
                    Ok(())
                } else {
                    Err(StoreError::Stale)
                }
            });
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
            Self::Replies(_) | Self::Loaded(_) => {
                unreachable!("the result of a write is a boolean")
            }
        }
    }
}
