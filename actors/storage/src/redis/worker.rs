//! A worker with one connection. It sends each group of requests as a pipeline, and reconnects when
//! the connection is lost.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use muster_cluster::Slot;
use muster_store::StoreError;
use redis::aio::ConnectionLike;
use redis::{Cmd, ErrorKind, Pipeline, RedisError, RedisResult, Value, cmd};
use tokio::time;

use super::super::Risk;
use super::super::remote::recent_writes::{MarkKey, RecentWrites, Replay};
use super::super::remote::worker::{PROBE_TIME, Worker};
use super::super::remote::worker_error::WorkerError;
use super::super::remote::{Request, RequestBody};
use super::cluster_slot::hash_slot_of;
use super::errors::{self, RetryAction};
use super::script::ScriptReference;
use super::server::{Link, Server};
use super::{commands, durability};

/// The interval at which a worker asks the masters of a cluster for the slots whose recent
/// writes have expired.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one connection.
pub(super) struct StoreWorker {
    server: Arc<Server>,
    /// A slot of this worker, to check whether its part of a cluster is reachable.
    slot: Slot,
    link: Option<Link>,
    /// The generation of the master when the connection was opened.
    master_generation: u64,
    recent: Arc<RecentWrites>,
    /// The server may lack recent writes.
    needs_replay: bool,
    /// The view that this worker has read last.
    view: Arc<[u8]>,
    /// In a cluster: the time at which the masters of all expired writes have last answered.
    confirmed_at: Instant,
    /// When the server of this connection has last passed the check of its settings.
    checked_at: Option<Instant>,
    /// The hash slots that have got a replica although `replicas_min` is 0. A cluster promotes such
    /// a replica by itself, so writes wait for it.
    replicated_slots: Vec<RangeInclusive<u16>>,
}

impl Worker for StoreWorker {
    type Outcome = Vec<Value>;
    const SERVER: &str = "Redis";

    async fn connect(&mut self) -> Result<(), WorkerError> {
        let generation = self.server.master_generation().current();
        if self.master_generation != generation {
            self.disconnect();
        }

        if self.link.is_none() {
            self.master_generation = generation;
            self.link = Some(within(self.server.config().timeout(), self.server.connect()).await?);
        }

        self.check_durability().await?;

        if self.needs_replay {
            let replayed = self.recent_writes().replay(self, Instant::now()).await;
            replayed.inspect_err(|_| self.disconnect())?;
            self.needs_replay = false;
        }

        self.confirm_expired().await
    }

    async fn probe(&mut self) -> Result<(), WorkerError> {
        self.probe_slots([self.slot]).await
    }

    async fn execute(&mut self, group: &[Request]) -> Result<Vec<Vec<Value>>, WorkerError> {
        let mut by = ScriptReference::Hash;
        loop {
            let values = self.attempt(group, by).await?;
            let Some(refusal) = refusal(&values) else {
                return Ok(values);
            };

            match errors::retry_action(refusal) {
                RetryAction::SendScripts if by == ScriptReference::Hash => {
                    // The whole group is repeated to keep its order. All requests are idempotent.
                    by = ScriptReference::Text;
                    continue;
                }
                RetryAction::Reconnect => self.disconnect(),
                RetryAction::Wait => self.needs_replay = true,
                RetryAction::SendScripts | RetryAction::None => {}
            }
            return Err(errors::store_error(refusal).into());
        }
    }

    fn recent_writes(&self) -> Arc<RecentWrites> {
        self.recent.clone()
    }

    fn answer(&mut self, group: Vec<Request>, outcomes: Vec<Vec<Value>>) {
        let now = Instant::now();
        let known_view = Arc::clone(&self.view);

        for (request, values) in group.into_iter().zip(outcomes) {
            let slot = request.slot;
            match request.into_body() {
                RequestBody::Query(query, answer) => answer.send(commands::reply(&query, values)),
                RequestBody::Write(batch, batch_id, answer) => {
                    answer.send(commands::written(&batch, batch_id, values).map(|changes| {
                        if let Some(batch_id) = batch_id {
                            self.recent.push(slot, batch, batch_id, changes, now);
                        }
                    }));
                }
                RequestBody::Load(answer) => {
                    let view = match values.into_iter().next().unwrap_or(Value::Nil) {
                        Value::Int(_) => Ok(Some(known_view.to_vec())),
                        value => commands::optional(value),
                    };
                    if let Ok(Some(view)) = &view {
                        self.view = view.as_slice().into();
                    }
                    answer.send(view);
                }
                RequestBody::Swap { answer, .. } | RequestBody::Claim { answer, .. } => {
                    answer.send(commands::succeeded(values))
                }
                RequestBody::Close(_) => {}
            }
        }

        self.trim();
    }
}

impl Replay for StoreWorker {
    async fn marks(&mut self, keys: &[MarkKey]) -> Result<Vec<u64>, WorkerError> {
        let mut reads = Vec::new();
        for (slot, writer) in keys {
            let mut read = cmd("GET");
            read.arg(commands::mark_key(
                &self.server.config().prefix,
                *slot,
                *writer,
            ));
            reads.push((*slot, vec![read]));
        }

        let values = self.exchange(reads, false).await?;
        let number = |value| {
            let text = commands::optional(value)?;
            Ok(String::from_utf8_lossy(&text.unwrap_or_default())
                .parse::<u64>()
                .unwrap_or(0))
        };
        values.into_iter().flatten().map(number).collect()
    }

    async fn repeat(
        &mut self,
        group: &[Request],
    ) -> Result<Vec<Result<(), StoreError>>, WorkerError> {
        let values = self.attempt(group, ScriptReference::Text).await?;
        if let Some(refusal) = refusal(&values) {
            return Err(errors::store_error(refusal).into());
        }

        let outcome = |values| {
            commands::succeeded(values)?
                .then_some(())
                .ok_or(StoreError::Stale)
        };
        Ok(values.into_iter().map(outcome).collect())
    }
}

impl StoreWorker {
    /// A worker that connects when it is first used.
    pub(super) fn new(server: Arc<Server>, slot: Slot) -> Self {
        Self {
            recent: RecentWrites::new(server.config(), 1),
            needs_replay: true,
            view: Arc::default(),
            server,
            slot,
            link: None,
            master_generation: 0,
            confirmed_at: Instant::now(),
            checked_at: None,
            replicated_slots: Vec::new(),
        }
    }

    /// Fails while the master of this worker's slot can lose writes by itself.
    async fn check_durability(&mut self) -> Result<(), WorkerError> {
        let is_checked = self.checked_at.is_some_and(|at| at.elapsed() < PROBE_TIME);
        if is_checked || self.server.config().accept_data_loss {
            return Ok(());
        }

        let risks = within(self.server.config().timeout(), self.read_risks()).await;
        let heeded = risks.and_then(|risks| self.recent.heed(&risks));
        // The next connection can lead to another server.
        heeded.inspect_err(|_| self.disconnect())?;
        self.checked_at = Some(Instant::now());
        Ok(())
    }

    /// Reads the risks of the master, and decides which writes wait for a new replica.
    async fn read_risks(&mut self) -> RedisResult<Vec<Risk>> {
        let config = self.server.config();
        let link = self.link.as_mut().ok_or_else(not_connected)?;
        let hash_slot = hash_slot_of(self.slot);

        if self.server.is_cluster() && config.replicas_min == 0 {
            self.replicated_slots = durability::replicated_slots(link, hash_slot).await?;
        }
        durability::of_master(link, hash_slot, "Redis", config).await
    }

    /// Sends all requests and returns the results of their commands.
    async fn attempt(
        &mut self,
        group: &[Request],
        by: ScriptReference,
    ) -> Result<Vec<Vec<Value>>, WorkerError> {
        let config = self.server.config();
        let commands = group
            .iter()
            .map(|request| {
                (
                    request.slot,
                    commands::of_request(request, &config.prefix, by, &self.view),
                )
            })
            .collect();

        self.exchange(commands, group.iter().any(is_write)).await
    }

    /// Asks the masters of a cluster for the slots whose recent writes have expired. A
    /// worker can serve several masters, so the answer to another request does not show that
    /// these writes are safe.
    async fn confirm_expired(&mut self) -> Result<(), WorkerError> {
        let now = Instant::now();
        if self.server.is_cluster() && now.duration_since(self.confirmed_at) >= CONFIRM_INTERVAL {
            self.probe_slots(self.recent.expired_slots(now)).await?;
            self.confirmed_at = now;
        }
        Ok(())
    }

    /// Removes the recent writes that are safe, after an answer.
    fn trim(&mut self) {
        self.recent.trim(if self.server.is_cluster() {
            self.confirmed_at
        } else {
            Instant::now()
        });
    }

    /// Checks that the master of each slot answers.
    async fn probe_slots(
        &mut self,
        slots: impl IntoIterator<Item = Slot>,
    ) -> Result<(), WorkerError> {
        let probe = |slot| {
            let mut probe = cmd("EXISTS");
            probe.arg(format!("{}:{{{slot}}}:epoch", self.server.config().prefix));
            (slot, vec![probe])
        };
        let probes = slots.into_iter().map(probe).collect();

        let values = self.exchange(probes, false).await?;
        let Some(error) = values
            .iter()
            .flatten()
            .find(|it| matches!(it, Value::ServerError(_)))
        else {
            return Ok(());
        };

        self.disconnect();
        Err(errors::store_error(error).into())
    }

    /// Sends the commands of each request, and returns their results. An error or the timeout
    /// ends the connection.
    async fn exchange(
        &mut self,
        commands: Vec<(Slot, Vec<Cmd>)>,
        has_writes: bool,
    ) -> Result<Vec<Vec<Value>>, WorkerError> {
        let values = within(
            self.server.config().timeout(),
            self.round_trip(commands, has_writes),
        )
        .await;
        values.inspect_err(|_| self.disconnect())
    }

    /// Sends the commands as one pipeline, or in a cluster as one pipeline for each slot. Returns
    /// the results of each request, in the order of `commands`.
    async fn round_trip(
        &mut self,
        commands: Vec<(Slot, Vec<Cmd>)>,
        has_writes: bool,
    ) -> RedisResult<Vec<Vec<Value>>> {
        let count = commands.len();
        let replicas_min = if has_writes {
            self.server.config().replicas_min
        } else {
            0
        };
        match &mut self.link {
            Some(Link::Single(connection)) => {
                let counts: Vec<_> = commands
                    .iter()
                    .map(|(_, commands)| commands.len())
                    .collect();
                let mut values = send(
                    connection,
                    commands.into_iter().flat_map(|(_, commands)| commands),
                    replicas_min,
                )
                .await?
                .into_iter();
                let mut take = |count: &usize| values.by_ref().take(*count).collect();
                Ok(counts.iter().map(&mut take).collect())
            }
            Some(Link::Cluster(connection)) => {
                // A pipeline goes to one server. Different slots have no order.
                let mut slots: BTreeMap<Slot, (Vec<usize>, Vec<Cmd>)> = BTreeMap::new();
                let counts: Vec<_> = commands
                    .iter()
                    .map(|(_, commands)| commands.len())
                    .collect();

                for (at, (slot, commands)) in commands.into_iter().enumerate() {
                    let (places, all) = slots.entry(slot).or_default();
                    places.push(at);
                    all.extend(commands);
                }

                let sent = slots.into_iter().map(|(slot, (places, commands))| {
                    let has_slot =
                        |range: &RangeInclusive<u16>| range.contains(&hash_slot_of(slot));
                    let has_new_replica = has_writes && self.replicated_slots.iter().any(has_slot);
                    let replicas = replicas_min.max(has_new_replica.into());
                    let mut connection = connection.clone();
                    async move {
                        RedisResult::Ok((places, send(&mut connection, commands, replicas).await?))
                    }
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
            None => Err(not_connected()),
        }
    }

    /// Drops a broken connection, and schedules a replay. The client library's own recovery of a
    /// cluster is not used. It stays with a silent master, and can loop forever after all
    /// servers were down.
    fn disconnect(&mut self) {
        self.needs_replay = true;
        self.checked_at = None;
        self.link = None;
    }
}

fn not_connected() -> RedisError {
    RedisError::from((ErrorKind::Io, "not connected"))
}

async fn within<T>(
    time_max: Duration,
    work: impl Future<Output = RedisResult<T>>,
) -> Result<T, WorkerError> {
    time::timeout(time_max, work)
        .await?
        .map_err(|error| WorkerError::Server(error.to_string()))
}

/// The first answer after which the group must be repeated.
fn refusal(values: &[Vec<Value>]) -> Option<&Value> {
    values
        .iter()
        .flatten()
        .find(|value| errors::retry_action(value) != RetryAction::None)
}

/// Sends commands as one pipeline, and waits until the given number of replicas have
/// confirmed the writes.
async fn send(
    connection: &mut impl ConnectionLike,
    commands: impl IntoIterator<Item = Cmd>,
    replicas: u32,
) -> RedisResult<Vec<Value>> {
    let mut pipeline = Pipeline::new();
    for command in commands {
        pipeline.add_command(command);
    }
    if replicas > 0 {
        // The timeout of the attempt bounds this wait, and drops the connection.
        pipeline.cmd("WAIT").arg(replicas).arg(0);
    }

    let count = pipeline.len();
    let mut values = connection.req_packed_commands(&pipeline, 0, count).await?;

    // `WAIT` fails if the user lacks the right, or if the master has become a replica.
    if replicas > 0 {
        let answer = values.pop().unwrap_or(Value::Nil).extract_error();
        if !matches!(answer, Ok(Value::Int(copies)) if copies >= i64::from(replicas)) {
            let reason = answer.map_or_else(|error| error.to_string(), |it| format!("{it:?}"));
            return Err((ErrorKind::Io, "WAIT has not confirmed the replicas", reason).into());
        }
    }
    Ok(values)
}

/// Whether replicas must confirm the request.
fn is_write(request: &Request) -> bool {
    matches!(
        request.body,
        RequestBody::Write(..) | RequestBody::Swap { .. }
    )
}
