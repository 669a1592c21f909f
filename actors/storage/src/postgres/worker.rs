//! A worker with one connection. It serves groups of requests in order, and reconnects when the
//! connection is lost.
//!
//! Several workers write to one slot, so they share their recent writes. When one has found another
//! server, all follow it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_store::{Query, Reply, StoreError};
use tokio::time;
use tokio_postgres::{Error, Row};

use super::super::StartError;
use super::super::remote::access_log::ChangeId;
use super::super::remote::recent_writes::{MarkKey, RecentWrites, Replay};
use super::super::remote::worker::{PROBE_TIME, Worker};
use super::super::remote::worker_error::WorkerError;
use super::super::remote::{Request, RequestBody};
use super::connection::WorkerConnections;
use super::durability::DurabilityWatch;
use super::errors::{self, RetryAction};
use super::late;
use super::plan;
use super::queries;
use super::register;
use super::search;
use super::server::Server;
use super::session::PostgresSession;
use super::sql::started;
use super::writes;

/// The time limit for the first connection. Several attempts can go to a silent host.
const FIRST_CONNECT_TIME_MAX: Duration = Duration::from_secs(60);

/// The result of a request.
pub(super) enum Outcome {
    Rows(Vec<Row>),
    Found(Result<Vec<(u64, Vec<u8>)>, StoreError>),
    Written(Result<Vec<ChangeId>, StoreError>),
    View(Option<Vec<u8>>),
    Succeeded(bool),
}

/// The state of one connection.
pub(super) struct StoreWorker {
    server: Arc<Server>,
    recent: Arc<RecentWrites>,
    /// A connection whose server has all recent writes.
    session: Option<PostgresSession>,
    /// `None`: the operator accepts the loss of writes.
    durability: Option<Arc<DurabilityWatch>>,
    /// Whether the server of the session has passed a check of its durability.
    is_checked: bool,
}

impl Worker for StoreWorker {
    type Outcome = Outcome;
    const SERVER: &str = "PostgreSQL";

    /// Each slot uses one connection, so a node must not start with only some of them.
    async fn start(&mut self) -> Result<(), StartError> {
        self.open_session(FIRST_CONNECT_TIME_MAX)
            .await
            .map_err(|error| StartError::PostgresUnreachable(error.to_string()))
    }

    async fn connect(&mut self) -> Result<(), WorkerError> {
        if let Some(session) = &mut self.session {
            session.end_detour();
        }

        if let Some(session) = self
            .session
            .as_ref()
            .filter(|it| !it.client.is_closed() && self.is_current(it))
            && self.has_same_workers(session).await
        {
            return self.check_durability().await;
        }
        self.open_session(self.server.timeout()).await?;
        self.check_durability().await
    }

    async fn probe(&mut self) -> Result<(), WorkerError> {
        // The session is taken out and put back only on success, so an error drops the connection.
        let session = self.session.take().ok_or(WorkerError::Replaced)?;
        let found = late::watch(
            &self.server,
            &session.client.name,
            &session.workers,
            false,
            started(&session.client),
        )
        .await?;

        if found? != session.started {
            drop(session);
            return self.connect().await;
        }

        if self.is_current(&session) {
            self.recent.trim(Instant::now());
            self.session = Some(session);
        }
        Ok(())
    }

    async fn execute(&mut self, group: &[Request]) -> Result<Vec<Outcome>, WorkerError> {
        let session = self.session.take().ok_or(WorkerError::Replaced)?;
        let writes = group
            .iter()
            .any(|request| matches!(request.body, RequestBody::Write(..)));
        let served = late::watch(
            &self.server,
            &session.client.name,
            &session.workers,
            writes,
            serve(&session, group),
        )
        .await?;

        let needs_copy = writes
            || group
                .iter()
                .any(|request| matches!(request.body, RequestBody::Swap { .. }));
        if let Some(durability) = self.durability.as_ref().filter(|_| needs_copy)
            && served.is_ok()
        {
            // An error drops the connection, because the standby may have taken over.
            let time_max = self.server.timeout();
            durability.await_standby(&session.client, time_max).await?;
        }

        self.record(&session, group, served.as_deref().unwrap_or_default())?;
        // `serve` has already handled errors that a single request caused.
        if served
            .as_ref()
            .err()
            .is_none_or(|error| errors::retry_action(error) == RetryAction::Retry)
        {
            self.session = Some(session);
        }
        Ok(served?)
    }

    fn recent_writes(&self) -> Arc<RecentWrites> {
        self.recent.clone()
    }

    fn answer(&mut self, group: Vec<Request>, outcomes: Vec<Outcome>) {
        let now = Instant::now();
        // Only these requests prove that the server is still the same.
        let is_confirmed = outcomes.iter().any(|it| {
            matches!(it, Outcome::Written(Ok(_)))
                || matches!(it, Outcome::Rows(rows) if !rows.is_empty())
        });

        for (request, outcome) in group.into_iter().zip(outcomes) {
            match (request.into_body(), outcome) {
                (RequestBody::Query(query, answer), Outcome::Rows(rows)) => {
                    answer.send(queries::reply(&query, &rows));
                }
                (RequestBody::Query(_, answer), Outcome::Found(entries)) => {
                    answer.send(entries.map(Reply::Page));
                }
                (RequestBody::Write(_, _, answer), Outcome::Written(written)) => {
                    answer.send(written.map(drop))
                }
                (RequestBody::Load(answer), Outcome::View(view)) => answer.send(Ok(view)),
                (
                    RequestBody::Swap { answer, .. } | RequestBody::Claim { answer, .. },
                    Outcome::Succeeded(held),
                ) => answer.send(Ok(held)),
                // The outcome always has the form that the request expects.
                _ => {}
            }
        }

        if is_confirmed {
            self.recent.trim(now);
        }
    }
}

impl StoreWorker {
    /// A worker that connects when it is first used.
    pub(super) fn new(
        server: Arc<Server>,
        recent: Arc<RecentWrites>,
        durability: Option<Arc<DurabilityWatch>>,
    ) -> Self {
        Self {
            server,
            recent,
            session: None,
            durability,
            is_checked: false,
        }
    }

    /// Fails while the server can lose writes by itself.
    async fn check_durability(&mut self) -> Result<(), WorkerError> {
        let Some(durability) = &self.durability else {
            return Ok(());
        };
        if self.is_checked && !durability.claim_check() {
            return Ok(());
        }

        let session = self.session.take().ok_or(WorkerError::Replaced)?;
        let name = &session.client.name;
        let check = durability.check(&session.client);
        late::watch(&self.server, name, &session.workers, false, check).await??;

        self.session = Some(session);
        self.is_checked = true;
        Ok(())
    }

    /// Checks once in [`PROBE_TIME`] that each worker of Citus is still the same server. Otherwise
    /// the recent writes of a worker without requests would expire unnoticed after its failover.
    async fn has_same_workers(&self, session: &PostgresSession) -> bool {
        let Some(placement) = &session.placement else {
            return true;
        };
        if self.server.checked_at.lock().elapsed() < PROBE_TIME {
            return true;
        }

        *self.server.checked_at.lock() = Instant::now();
        let keys: Vec<MarkKey> = placement
            .sample_slots()
            .into_iter()
            .map(|slot| (slot, 0))
            .collect();
        let is_same = within(self.server.timeout(), queries::marks(session, &keys))
            .await
            .is_ok();

        if !is_same {
            // All connections stop until they have checked the recent writes.
            *self.server.identity.write() = 0;
        }
        is_same
    }

    /// Whether the session leads to the server that the workers have found last.
    fn is_current(&self, session: &PostgresSession) -> bool {
        session.identity == *self.server.identity.read()
    }

    /// Replaces the connection. The server must accept the new one within `time_max`.
    async fn open_session(&mut self, time_max: Duration) -> Result<(), WorkerError> {
        self.session = None;
        self.is_checked = false;
        let client = within(time_max, self.server.connect()).await?;
        let name = client.name.clone();

        let prepare = async {
            let mut session = PostgresSession::new(client).await?;
            session.connect_to_workers(&self.server).await?;
            *self.server.identity.write() = session.identity;
            self.recent
                .replay(&mut session, Instant::now())
                .await
                .map(|()| session)
        };

        // A new session begins with a detour.
        let workers = WorkerConnections::new();
        self.session = Some(late::watch(&self.server, &name, &workers, true, prepare).await??);
        Ok(())
    }

    /// Adds the written batches to the recent writes. Fails if a replay to another server has
    /// begun without them.
    fn record(
        &self,
        session: &PostgresSession,
        group: &[Request],
        outcomes: &[Outcome],
    ) -> Result<(), WorkerError> {
        // The lock keeps a replay on another thread from beginning between the check
        // and the last batch.
        let identity = self.server.identity.read();
        if session.identity != *identity {
            return Err(WorkerError::Replaced);
        }

        let now = Instant::now();
        for (request, outcome) in group.iter().zip(outcomes) {
            if let (RequestBody::Write(batch, Some(id), _), Outcome::Written(Ok(changes))) =
                (&request.body, outcome)
            {
                self.recent
                    .push(request.slot, batch.clone(), *id, changes.clone(), now);
            }
        }
        Ok(())
    }
}

impl Replay for PostgresSession {
    async fn marks(&mut self, keys: &[MarkKey]) -> Result<Vec<u64>, WorkerError> {
        Ok(queries::marks(self, keys).await?)
    }

    async fn repeat(
        &mut self,
        group: &[Request],
    ) -> Result<Vec<Result<(), StoreError>>, WorkerError> {
        let outcomes = serve(self, group).await?;
        let written = |outcome| {
            if let Outcome::Written(written) = outcome {
                Some(written.map(drop))
            } else {
                None
            }
        };
        Ok(outcomes.into_iter().filter_map(written).collect())
    }
}

async fn within<T>(
    time_max: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, WorkerError> {
    Ok(time::timeout(time_max, work).await??)
}

/// Executes a group, and returns one outcome for each request, in the same order. Requests to the
/// register come first. The others run in [rounds](plan::rounds).
async fn serve(session: &PostgresSession, group: &[Request]) -> Result<Vec<Outcome>, Error> {
    let mut outcomes: Vec<Option<Outcome>> = group.iter().map(|_| None).collect();
    let (rounds, register) = plan::rounds(group);

    for at in register {
        outcomes[at] = Some(register_call(session, &group[at].body).await?);
    }

    for mut round in rounds {
        // A search has several statements of its own.
        for at in &round.queries {
            if let RequestBody::Query(Query::Search(archive, page, terms), _) = &group[*at].body {
                let found = match search::find(session, archive, page, terms).await {
                    Err(error) if is_invalid(&error) => {
                        Err(StoreError::Failed(errors::text(&error)))
                    }
                    found => Ok(found?),
                };
                outcomes[*at] = Some(Outcome::Found(found));
            }
        }
        round.queries.retain(|at| outcomes[*at].is_none());

        let asked = round
            .queries
            .iter()
            .filter_map(|at| match &group[*at].body {
                RequestBody::Query(query, _) => Some(query),
                _ => None,
            });
        let asked: Vec<_> = asked.collect();
        let rows = queries::read(session, &asked).await?;
        for (at, rows) in round.queries.iter().zip(rows) {
            outcomes[*at] = Some(Outcome::Rows(rows));
        }

        let written = write(session, group, &round.writes).await?;
        for (at, done) in round.writes.iter().zip(written) {
            outcomes[*at] = Some(Outcome::Written(done));
        }
    }

    Ok(outcomes
        .into_iter()
        .map(|outcome| outcome.expect("each request is in one round"))
        .collect())
}

/// Whether the error concerns only its request, so that a retry cannot help.
fn is_invalid(error: &Error) -> bool {
    errors::retry_action(error) == RetryAction::None
}

/// Writes the batches at these indices in one statement. If one batch is invalid, each gets
/// its own statement.
async fn write(
    session: &PostgresSession,
    group: &[Request],
    places: &[usize],
) -> Result<Vec<Result<Vec<ChangeId>, StoreError>>, Error> {
    let batches: Vec<_> = places
        .iter()
        .filter_map(|at| match &group[*at].body {
            RequestBody::Write(batch, batch_id, _) => Some((batch.as_ref(), *batch_id)),
            _ => None,
        })
        .collect();

    match writes::write(session, &batches).await {
        Err(error) if is_invalid(&error) => {}
        written => return written,
    }

    let mut outcomes = Vec::new();
    for batch in batches {
        outcomes.push(match writes::write(session, &[batch]).await {
            Err(error) if is_invalid(&error) => Err(StoreError::Failed(errors::text(&error))),
            written => written?.remove(0),
        });
    }
    Ok(outcomes)
}

async fn register_call(session: &PostgresSession, body: &RequestBody) -> Result<Outcome, Error> {
    let client = &session.client;
    Ok(match body {
        RequestBody::Swap {
            expected,
            epoch,
            view,
            ..
        } => Outcome::Succeeded(register::swap(client, *expected, *epoch, view).await?),
        RequestBody::Claim {
            holder,
            epoch,
            time,
            ..
        } => Outcome::Succeeded(register::claim(client, *holder, *epoch, *time).await?),
        _ => Outcome::View(register::load(session).await?),
    })
}
