//! A worker with one connection. It serves groups of requests in order, and reconnects when the connection is lost.

use std::sync::Arc;

use muster_store::{Query, Reply, StoreError};
use tokio::time::{self, Instant};
use tokio_postgres::{Client, Error, Row};

use super::super::remote::worker::{BACKOFF, Worker};
use super::super::remote::{Request, RequestBody};
use super::errors::{self, RetryAction};
use super::server::Server;
use super::session::PostgresSession;
use super::{plan, queries, register, search, writes};

/// The result of a request.
pub(super) enum Outcome {
    Rows(Vec<Row>),
    Found(Result<Vec<(u64, Vec<u8>)>, StoreError>),
    Written(Result<(), StoreError>),
    View(Option<Vec<u8>>),
    Succeeded(bool),
}

/// The state of one connection.
pub(super) struct StoreWorker {
    server: Arc<Server>,
    session: Option<PostgresSession>,
}

impl Worker for StoreWorker {
    type Outcome = Outcome;
    const SERVER: &str = "PostgreSQL";

    async fn execute(&mut self, group: &[Request], deadline: Instant) -> Result<Vec<Outcome>, String> {
        let (mut pause, longest) = BACKOFF;
        let mut reason = "PostgreSQL has not answered in time".to_owned();
        loop {
            match time::timeout_at(deadline, self.attempt(group)).await {
                Ok(Ok(outcomes)) => return Ok(outcomes),
                Ok(Err(error)) => {
                    reason = errors::text(&error);
                    // `attempt` has already handled errors that a single request caused.
                    if errors::retry_action(&error) != RetryAction::Retry {
                        self.session = None;
                    }
                }
                Err(_) => {
                    self.session = None;
                    return Err(reason);
                }
            }
            if Instant::now() + pause >= deadline {
                return Err(reason);
            }
            time::sleep(pause).await;
            pause = longest.min(pause * 2);
        }
    }

    fn answer(&mut self, group: Vec<Request>, outcomes: Vec<Outcome>) {
        for (request, outcome) in group.into_iter().zip(outcomes) {
            match (request.into_body(), outcome) {
                (RequestBody::Query(query, answer), Outcome::Rows(rows)) => {
                    answer.send(queries::reply(&query, &rows));
                }
                (RequestBody::Query(_, answer), Outcome::Found(entries)) => {
                    answer.send(entries.map(Reply::Page));
                }
                (RequestBody::Write(_, _, answer), Outcome::Written(written)) => answer.send(written),
                (RequestBody::Load(answer), Outcome::View(view)) => answer.send(Ok(view)),
                (
                    RequestBody::Swap { answer, .. } | RequestBody::Claim { answer, .. },
                    Outcome::Succeeded(held),
                ) => answer.send(Ok(held)),
                // The outcome always has the form that the request expects.
                _ => {}
            }
        }
    }

    async fn probe(&mut self) -> Result<(), String> {
        let check = async { register::load(&connected(&self.server, &mut self.session).await?.client).await };
        let outcome = match time::timeout(self.server.timeout(), check).await {
            Ok(outcome) => outcome.map(drop).map_err(|error| errors::text(&error)),
            Err(_) => Err("PostgreSQL has not answered in time".to_owned()),
        };
        if outcome.is_err() {
            self.session = None;
        }
        outcome
    }
}

impl StoreWorker {
    /// A worker that connects when it is first used.
    pub(super) fn new(server: Arc<Server>) -> Self {
        Self { server, session: None }
    }

    async fn attempt(&mut self, group: &[Request]) -> Result<Vec<Outcome>, Error> {
        let session = connected(&self.server, &mut self.session).await?;
        let mut outcomes: Vec<Option<Outcome>> = group.iter().map(|_| None).collect();
        let (rounds, register) = plan::rounds(group);
        for at in register {
            outcomes[at] = Some(register_call(&session.client, &group[at].body).await?);
        }
        for mut round in rounds {
            // A search has several statements of its own.
            for at in &round.queries {
                if let RequestBody::Query(Query::Search(archive, page, terms), _) = &group[*at].body {
                    let found = match search::find(session, archive, page, terms).await {
                        Err(error) if is_invalid(&error) => Err(StoreError::Failed(errors::text(&error))),
                        found => Ok(found?),
                    };
                    outcomes[*at] = Some(Outcome::Found(found));
                }
            }
            round.queries.retain(|at| outcomes[*at].is_none());
            let asked = round.queries.iter().filter_map(|at| match &group[*at].body {
                RequestBody::Query(query, _) => Some(query),
                _ => None,
            });
            let asked: Vec<_> = asked.collect();
            let rows = queries::read(session, &asked).await?;
            round.queries.iter().zip(rows).for_each(|(at, rows)| outcomes[*at] = Some(Outcome::Rows(rows)));
            let written = write(session, group, &round.writes).await?;
            round
                .writes
                .iter()
                .zip(written)
                .for_each(|(at, done)| outcomes[*at] = Some(Outcome::Written(done)));
        }
        Ok(outcomes.into_iter().map(|outcome| outcome.expect("each request is in one round")).collect())
    }
}

async fn connected<'a>(
    server: &Server,
    session: &'a mut Option<PostgresSession>,
) -> Result<&'a PostgresSession, Error> {
    if session.as_ref().is_none_or(|session| session.client.is_closed()) {
        *session = Some(PostgresSession::new(server.connect().await?).await?);
    }
    Ok(session.as_ref().expect("it was connected"))
}

/// Whether the error concerns only its request, so that a retry cannot help.
fn is_invalid(error: &Error) -> bool {
    errors::retry_action(error) == RetryAction::None
}

/// Writes the batches at these indices in one statement. If one batch is invalid, each gets its own statement.
async fn write(
    session: &PostgresSession,
    group: &[Request],
    places: &[usize],
) -> Result<Vec<Result<(), StoreError>>, Error> {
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
            written => written?.into_iter().collect(),
        });
    }
    Ok(outcomes)
}

async fn register_call(client: &Client, body: &RequestBody) -> Result<Outcome, Error> {
    Ok(match body {
        RequestBody::Swap { expected, epoch, view, .. } => {
            Outcome::Succeeded(register::swap(client, *expected, *epoch, view).await?)
        }
        RequestBody::Claim { holder, epoch, time, .. } => {
            Outcome::Succeeded(register::claim(client, *holder, *epoch, *time).await?)
        }
        _ => Outcome::View(register::load(client).await?),
    })
}
