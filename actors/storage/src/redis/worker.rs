//! A worker with one connection. It sends each group of requests as a pipeline, and reconnects when the connection is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use muster_store::StoreError;
use redis::aio::ConnectionLike;
use redis::{Cmd, ErrorKind, Pipeline, RedisError, RedisResult, Value, cmd};
use tokio::sync::mpsc;
use tokio::time::{self, Instant};

use super::super::remote::{self, Request, RequestBody};
use super::commands;
use super::errors::{self, RetryAction};
use super::recent_writes::{RecentBatch, RecentWrites};
use super::script::ScriptReference;
use super::server::{Link, Server};

/// Most requests in one pipeline.
const GROUP_MAX: usize = 512;
/// After this idle time the worker checks whether the server is reachable.
const PROBE_TIME: Duration = Duration::from_secs(1);
/// The shortest and longest pause before another attempt.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// The metric of repeated writes.
const REWRITTEN: &str = "muster_storage_rewritten_total";

struct StoreWorker {
    server: Arc<Server>,
    /// A slot of this worker, to check whether its part of a cluster is reachable.
    slot: u16,
    link: Option<Link>,
    /// The number of the master at the time of the connection.
    master_check: u64,
    recent: RecentWrites,
    reachable: Arc<AtomicBool>,
}

/// Serves requests until the worker is closed or its sender is dropped.
pub(super) async fn run(
    server: Arc<Server>,
    slot: u16,
    mut queue: mpsc::UnboundedReceiver<Request>,
    reachable: Arc<AtomicBool>,
) {
    let recent = RecentWrites::new(server.config());
    let mut worker = StoreWorker { server, slot, link: None, master_check: 0, recent, reachable };
    loop {
        let first = match time::timeout(PROBE_TIME, queue.recv()).await {
            Ok(Some(first)) => first,
            Ok(None) => return,
            Err(_) => {
                worker.probe().await;
                continue;
            }
        };
        let (group, close) = remote::gather(first, &mut queue, GROUP_MAX);
        if !group.is_empty() {
            worker.serve(group).await;
        }
        if let Some(done) = close {
            let _ = done.send(());
            return;
        }
    }
}

impl StoreWorker {
    async fn serve(&mut self, group: Vec<Request>) {
        let since = group.first().map_or_else(std::time::Instant::now, |oldest| oldest.since);
        let deadline = Instant::from_std(since) + self.server.config().timeout();
        let outcome = self.settle(&group, deadline).await;
        self.note(&outcome);
        match outcome {
            Ok(values) => {
                let now = std::time::Instant::now();
                for (request, values) in group.into_iter().zip(values) {
                    if let RequestBody::Write(batch, Some(mark), _) = &request.what
                        && commands::yes(values.clone()) == Ok(true)
                    {
                        self.recent.push(request.slot, Arc::clone(batch), *mark, now);
                    }
                    answer(request, Ok(values));
                }
                self.recent.trim(now);
            }
            Err(reason) => {
                group.into_iter().for_each(|request| answer(request, Err(StoreError::Away(reason.clone()))));
            }
        }
    }

    /// Tries until the server has answered all requests or the time is over.
    async fn settle(&mut self, group: &[Request], deadline: Instant) -> Result<Vec<Vec<Value>>, String> {
        let (mut pause, longest) = PAUSE;
        let mut by = ScriptReference::Hash;
        let mut reason = "Redis has not answered in time".to_owned();
        loop {
            // Writes that the server may have lost go first, and may exceed the deadline.
            let ready = self.connect().await;
            if ready.is_ok() && Instant::now() >= deadline {
                return Err(reason);
            }
            let attempt = async {
                ready?;
                self.attempt(group, by).await
            };
            match time::timeout_at(deadline, attempt).await {
                Err(_) => {
                    self.forget();
                    return Err(reason);
                }
                Ok(Err(error)) => {
                    self.forget();
                    reason = error.to_string();
                    if !errors::is_temporary(&error) {
                        return Err(reason);
                    }
                }
                Ok(Ok(values)) => {
                    let worst = values
                        .iter()
                        .flatten()
                        .find(|value| errors::retry_action(value) != RetryAction::None);
                    match worst.map_or(RetryAction::None, errors::retry_action) {
                        RetryAction::None => return Ok(values),
                        RetryAction::SendScripts if by == ScriptReference::Hash => {
                            // The whole group is repeated to keep its order. All requests are idempotent.
                            by = ScriptReference::Text;
                            continue;
                        }
                        RetryAction::Reconnect => self.forget(),
                        RetryAction::Wait => self.recent.mark_for_replay(),
                        RetryAction::SendScripts => {}
                    }
                    reason = worst.map_or(reason, |value| errors::refusal(value).to_string());
                }
            }
            if Instant::now() + pause >= deadline {
                return Err(reason);
            }
            time::sleep(pause).await;
            pause = longest.min(pause * 2);
        }
    }

    /// Sends all requests and returns the results of their commands.
    async fn attempt(&mut self, group: &[Request], by: ScriptReference) -> RedisResult<Vec<Vec<Value>>> {
        let config = self.server.config();
        let commands =
            group.iter().map(|request| (request.slot, commands::of(request, &config.prefix, by))).collect();
        let copies = if group.iter().any(writes) { config.replicas_min } else { 0 };
        self.exchange(commands, copies).await
    }

    /// Connects if needed, and repeats recent writes that a new master may lack.
    async fn connect(&mut self) -> RedisResult<()> {
        let timeout = self.server.config().timeout();
        let late = |_| RedisError::from((ErrorKind::Io, "no answer in time"));
        let master_check = self.server.master_check().number();
        if self.master_check != master_check {
            self.forget();
        }
        if self.link.is_none() {
            self.master_check = master_check;
            let link = time::timeout(timeout, self.server.connect()).await;
            self.link = Some(link.map_err(late).flatten()?);
        }
        let prefix = self.server.config().prefix.clone();
        while let Some(due) = self.recent.due(std::time::Instant::now(), GROUP_MAX) {
            let again = |kept: &&RecentBatch| {
                (
                    kept.slot,
                    vec![commands::write(&kept.batch, Some(kept.mark), &prefix, ScriptReference::Text)],
                )
            };
            let commands: Vec<_> = due.iter().map(again).collect();
            let count = commands.len();
            let copies = self.server.config().replicas_min;
            let written = time::timeout(timeout, self.exchange(commands, copies)).await;
            for values in written.map_err(late).flatten()? {
                let outcome = commands::yes(values);
                let outcome = match outcome {
                    Ok(true) => "written",
                    Ok(false) => "stale",
                    Err(StoreError::Away(reason)) => {
                        return Err(RedisError::from((ErrorKind::Io, "the last writes are refused", reason)));
                    }
                    Err(StoreError::Stale | StoreError::Failed(_)) => "failed",
                };
                metrics::counter!(REWRITTEN, "outcome" => outcome).increment(1);
            }
            if let Some(writes) = self.recent.done(count) {
                tracing::info!(
                    writes,
                    "reconnected to Redis; the last acknowledged writes were repeated, in case a replica has taken over"
                );
            }
        }
        Ok(())
    }

    /// Sends the commands of each request, and returns their results.
    async fn exchange(
        &mut self,
        commands: Vec<(u16, Vec<Cmd>)>,
        copies: u32,
    ) -> RedisResult<Vec<Vec<Value>>> {
        let count = commands.len();
        match &mut self.link {
            Some(Link::One(connection)) => {
                let counts: Vec<_> = commands.iter().map(|(_, commands)| commands.len()).collect();
                let mut values =
                    send(connection, commands.into_iter().flat_map(|(_, commands)| commands), copies)
                        .await?
                        .into_iter();
                let mut take = |count: &usize| values.by_ref().take(*count).collect();
                Ok(counts.iter().map(&mut take).collect())
            }
            Some(Link::Cluster(connection)) => {
                // A pipeline goes to one server. Different slots have no order.
                let mut slots: BTreeMap<u16, (Vec<usize>, Vec<Cmd>)> = BTreeMap::new();
                let counts: Vec<_> = commands.iter().map(|(_, commands)| commands.len()).collect();
                for (at, (slot, commands)) in commands.into_iter().enumerate() {
                    let (places, all) = slots.entry(slot).or_default();
                    places.push(at);
                    all.extend(commands);
                }
                let sent = slots.into_values().map(|(places, commands)| {
                    let mut connection = connection.clone();
                    async move { RedisResult::Ok((places, send(&mut connection, commands, 0).await?)) }
                });
                let mut outcome = vec![Vec::new(); count];
                for (places, values) in try_join_all(sent).await? {
                    let mut values = values.into_iter();
                    for at in places {
                        outcome[at] = values.by_ref().take(counts[at]).collect();
                    }
                }
                Ok(outcome)
            }
            None => Err(RedisError::from((ErrorKind::Io, "not connected"))),
        }
    }

    /// Drops a broken connection. Connections to a cluster repair themselves.
    fn forget(&mut self) {
        self.recent.mark_for_replay();
        self.link.take_if(|link| matches!(link, Link::One(_)));
    }

    /// Checks whether the server is reachable.
    async fn probe(&mut self) {
        let timeout = self.server.config().timeout();
        let ready = self.connect().await;
        let ping = async {
            ready?;
            let mut probe = cmd("EXISTS");
            probe.arg(format!("{}:{{{}}}:epoch", self.server.config().prefix, self.slot));
            match &mut self.link {
                Some(Link::One(connection)) => probe.exec_async(connection).await,
                Some(Link::Cluster(connection)) => probe.exec_async(connection).await,
                None => Ok(()),
            }
        };
        let outcome = match time::timeout(timeout, ping).await {
            Ok(outcome) => outcome.map_err(|error| error.to_string()),
            Err(_) => Err("Redis has not answered in time".to_owned()),
        };
        match outcome {
            Ok(()) => self.recent.trim(std::time::Instant::now()),
            Err(_) => self.forget(),
        }
        self.note(&outcome);
    }

    /// Records whether the server is reachable, and logs a change.
    fn note<T>(&self, outcome: &Result<T, String>) {
        let reachable = outcome.is_ok();
        if self.reachable.swap(reachable, Ordering::Relaxed) != reachable {
            match outcome {
                Ok(_) => tracing::info!("Redis is reachable again"),
                Err(reason) => tracing::warn!(%reason, "Redis cannot be reached"),
            }
        }
    }
}

/// Sends commands as one pipeline. With `copies`, so many replicas must confirm the writes.
async fn send(
    connection: &mut impl ConnectionLike,
    commands: impl IntoIterator<Item = Cmd>,
    copies: u32,
) -> RedisResult<Vec<Value>> {
    let mut pipeline = Pipeline::new();
    for command in commands {
        pipeline.add_command(command);
    }
    if copies > 0 {
        // The deadline of the group bounds this wait, and drops the connection.
        pipeline.cmd("WAIT").arg(copies).arg(0);
    }
    let count = pipeline.len();
    connection.req_packed_commands(&pipeline, 0, count).await
}

/// Whether replicas must confirm the request.
fn writes(request: &Request) -> bool {
    matches!(request.what, RequestBody::Write(..) | RequestBody::Swap { .. })
}

fn answer(request: Request, outcome: Result<Vec<Value>, StoreError>) {
    match request.into_what() {
        RequestBody::Query(query, answer) => {
            answer.send(outcome.and_then(|values| commands::reply(&query, values)));
        }
        RequestBody::Write(_, _, answer) => {
            let held = outcome.and_then(commands::yes);
            answer.send(held.and_then(|held| if held { Ok(()) } else { Err(StoreError::Stale) }));
        }
        RequestBody::Load(answer) => {
            let value = outcome.map(|values| values.into_iter().next().unwrap_or(Value::Nil));
            answer.send(value.and_then(commands::optional));
        }
        RequestBody::Swap { answer, .. } | RequestBody::Claim { answer, .. } => {
            answer.send(outcome.and_then(commands::yes));
        }
        RequestBody::Close(_) => {}
    }
}
