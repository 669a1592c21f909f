//! A worker with one connection. It serves groups of requests in order, and reconnects when the connection is lost.

use std::sync::Arc;
use std::time::Duration;

use muster_store::{Query, Reply, Size, StoreError};
use tokio::time::{self, Instant};
use tokio_postgres::{Error, Row};

use super::super::remote::worker::{BACKOFF, Worker};
use super::super::remote::{self, Request, RequestBody};
use super::errors::{self, RetryAction};
use super::server::Server;
use super::session::{Session, Value, pipeline};
use super::statements::{self, Sql, signed};
use super::transaction;
use super::{plan, schema, search};

/// Interval at which old batch ids are deleted.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);

/// The result of a request.
pub(super) enum Outcome {
    Rows(Vec<Row>),
    Found(Vec<(u64, Vec<u8>)>),
    Written(Result<(), StoreError>),
    Succeeded(bool),
}

/// The state of one connection.
pub(super) struct StoreWorker {
    server: Arc<Server>,
    session: Option<Session>,
    cleanup_at: Instant,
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
                (RequestBody::Query(query, answer), Outcome::Rows(rows)) => answer.send(reply(&query, &rows)),
                (RequestBody::Query(_, answer), Outcome::Found(entries)) => {
                    answer.send(Ok(Reply::Page(entries)))
                }
                (RequestBody::Write(_, _, answer), Outcome::Written(written)) => answer.send(written),
                (RequestBody::Load(answer), Outcome::Rows(rows)) => {
                    answer.send(Ok(rows.first().map(|row| row.get(0))))
                }
                (
                    RequestBody::Swap { answer, .. } | RequestBody::Claim { answer, .. },
                    Outcome::Succeeded(held),
                ) => answer.send(Ok(held)),
                // The outcome always has the form that the request expects.
                _ => {}
            }
        }
    }

    /// Also deletes old batch ids.
    async fn probe(&mut self) -> Result<(), String> {
        let sql = if Instant::now() >= self.cleanup_at { Sql::ForgetMarks } else { Sql::LoadView };
        let check = async {
            let session = connected(&self.server, &mut self.session).await?;
            session.run(sql, vec![]).await
        };
        let outcome = match time::timeout(self.server.timeout(), check).await {
            Ok(outcome) => outcome.map(drop).map_err(|error| errors::text(&error)),
            Err(_) => Err("PostgreSQL has not answered in time".to_owned()),
        };
        match outcome {
            Ok(()) if sql == Sql::ForgetMarks => self.cleanup_at = Instant::now() + CLEANUP_INTERVAL,
            Ok(()) => {}
            Err(_) => self.session = None,
        }
        outcome
    }
}

impl StoreWorker {
    /// A worker that connects when it is first used.
    pub(super) fn new(server: Arc<Server>) -> Self {
        Self { server, session: None, cleanup_at: Instant::now() + CLEANUP_INTERVAL }
    }

    async fn attempt(&mut self, group: &[Request]) -> Result<Vec<Outcome>, Error> {
        let session = connected(&self.server, &mut self.session).await?;
        let mut outcomes: Vec<Option<Outcome>> = group.iter().map(|_| None).collect();
        let (rounds, register) = plan::rounds(group);
        for at in register {
            outcomes[at] = Some(register_call(session, &group[at].body).await?);
        }
        for mut round in rounds {
            // A search has several statements, so it cannot be part of the pipeline.
            for at in &round.queries {
                if let RequestBody::Query(Query::Search(archive, page, terms), _) = &group[*at].body {
                    outcomes[*at] = Some(Outcome::Found(
                        search::find(session.client(), schema::ARCHIVES, archive, page, terms).await?,
                    ));
                }
            }
            round.queries.retain(|at| outcomes[*at].is_none());
            let queries = round.queries.iter().filter_map(|at| match &group[*at].body {
                RequestBody::Query(query, _) => Some(statements::query(session, query)),
                _ => None,
            });
            let rows = pipeline(queries.collect()).await?;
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

async fn connected<'a>(server: &Server, session: &'a mut Option<Session>) -> Result<&'a Session, Error> {
    if session.as_ref().is_none_or(|session| session.client().is_closed()) {
        let mut new = server.connect().await?;
        new.prepare().await?;
        *session = Some(new);
    }
    Ok(session.as_ref().expect("it was connected"))
}

/// Writes the batches at these indices in one transaction. If one batch is invalid, each gets its own transaction.
async fn write(
    session: &Session,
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
    if batches.is_empty() {
        return Ok(vec![]);
    }
    match transaction::write(session, &batches).await {
        Ok(outcomes) => return Ok(outcomes),
        Err(error) => {
            session.command("ROLLBACK").await?;
            if errors::retry_action(&error) != RetryAction::None {
                return Err(error);
            }
        }
    }
    let mut outcomes = Vec::new();
    for batch in batches {
        outcomes.push(match transaction::write(session, &[batch]).await {
            Ok(written) => written.into_iter().collect(),
            Err(error) => {
                session.command("ROLLBACK").await?;
                match errors::retry_action(&error) {
                    RetryAction::None => Err(StoreError::Failed(errors::text(&error))),
                    RetryAction::Retry | RetryAction::Reconnect => return Err(error),
                }
            }
        });
    }
    Ok(outcomes)
}

async fn register_call(session: &Session, body: &RequestBody) -> Result<Outcome, Error> {
    let rows = match body {
        RequestBody::Swap { expected: 0, epoch, view, .. } => {
            session.run(Sql::FirstView, vec![Value::Number(signed(*epoch)), Value::Bytes(view)]).await?
        }
        RequestBody::Swap { expected, epoch, view, .. } => {
            let [expected, epoch] = [*expected, *epoch].map(|epoch| Value::Number(signed(epoch)));
            session.run(Sql::NextView, vec![expected, epoch, Value::Bytes(view)]).await?
        }
        RequestBody::Claim { holder, epoch, time, .. } => {
            let holder = holder.to_be_bytes();
            let time = i64::try_from(time.min(&remote::LEASE_KEY_TIME_MAX).as_millis()).unwrap_or(i64::MAX);
            let values = vec![Value::Number(signed(*epoch)), Value::Bytes(&holder), Value::Number(time)];
            session.run(Sql::Claim, values).await?
        }
        _ => return Ok(Outcome::Rows(session.run(Sql::LoadView, vec![]).await?)),
    };
    Ok(Outcome::Succeeded(!rows.is_empty()))
}

fn reply(query: &Query, rows: &[Row]) -> Result<Reply, StoreError> {
    let id = |row: &Row| row.get::<_, i64>(0).unsigned_abs();
    Ok(match query {
        Query::Document(_) | Query::Field(..) => Reply::Document(rows.first().map(|row| row.get(0))),
        Query::Map(_) | Query::Fields(..) | Query::Names(..) => {
            let value = |row: &Row| if matches!(query, Query::Names(..)) { vec![] } else { row.get(1) };
            let field = |row: &Row| String::from_utf8(row.get(0)).map(|name| (name, value(row)));
            let fields: Result<_, _> = rows.iter().map(field).collect();
            Reply::Map(fields.map_err(|_| StoreError::Failed("the name of a field is not UTF-8".to_owned()))?)
        }
        Query::Page(_, page) | Query::Tagged(_, page, _) | Query::Search(_, page, _) if page.newest => {
            Reply::Page(rows.iter().rev().map(|row| (id(row), row.get(1))).collect())
        }
        Query::Page(..) | Query::Tagged(..) | Query::Search(..) => {
            Reply::Page(rows.iter().map(|row| (id(row), row.get(1))).collect())
        }
        Query::Count(_) => Reply::Count(rows.first().map_or(0, id)),
        Query::Size(..) => Reply::Size(rows.first().map_or_else(Size::default, |row| {
            let [entries, bytes, first, last] =
                [0, 1, 2, 3].map(|column| row.get::<_, i64>(column).unsigned_abs());
            Size { entries, bytes, first, last }
        })),
    })
}
