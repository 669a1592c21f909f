//! A connection that serves requests, and the parameters of statements.

use std::sync::Arc;

use futures_util::TryStreamExt;
use tokio_postgres::types::private::BytesMut;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Error, Row};

use super::citus::Placement;
use super::connection::Connection;
use super::direct::{Detour, WorkerConnections};
use super::function::{CitusFunctions, Function};
use super::server::Server;
use super::{queries, writes};

/// The start time of the server in microseconds. It identifies the server behind a pooler, where a
/// failover ends no connection.
pub(super) const STARTED: &str =
    "(date_part('epoch', pg_postmaster_start_time()) * 1000000)::BIGINT";

/// A connection to a database that has the tables and the functions.
pub(super) struct PostgresSession {
    pub(super) client: Connection,
    /// See [`STARTED`]. Without Citus, both functions fail on any other server.
    pub(super) started: i64,
    /// Identifies the server together with the workers of Citus.
    pub(super) identity: i64,
    /// `None`: the tables are not distributed.
    pub(super) placement: Option<Arc<Placement>>,
    /// Empty without Citus, and during a detour.
    pub(super) workers: WorkerConnections,
    detour: Option<Detour>,
    citus: Option<CitusFunctions>,
    /// The view that this connection has read last.
    pub(super) view: parking_lot::Mutex<Vec<u8>>,
    pub(super) read: Function,
    pub(super) write: Function,
}

impl PostgresSession {
    /// Creates missing functions. A standby that has taken over can lack them.
    pub(super) async fn new(client: Connection) -> Result<Self, Error> {
        let started = started(&client).await?;
        let placement = Placement::read(&client).await?.map(Arc::new);
        let identity = started ^ placement.as_deref().map_or(0, Placement::identity);

        let citus = match &placement {
            Some(placement) => Some(CitusFunctions::create(&client, placement).await?),
            None => None,
        };
        let read = Function::create(&client, &queries::SOURCE, started, placement.clone()).await?;
        let write = Function::create(&client, &writes::SOURCE, started, placement.clone()).await?;

        Ok(Self {
            client,
            started,
            identity,
            placement,
            workers: WorkerConnections::new(),
            detour: None,
            citus,
            view: parking_lot::Mutex::default(),
            read,
            write,
        })
    }

    /// With Citus, begins to connect to the workers.
    pub(super) async fn connect_to_workers(&mut self, server: &Arc<Server>) -> Result<(), Error> {
        let Some(placement) = self.placement.clone() else {
            return Ok(());
        };

        // A pooler can give the database another name.
        let database =
            run(&self.client, "SELECT current_database()::TEXT", &[]).await?[0].try_get(0)?;
        self.detour = Some(Detour::begin(server.clone(), placement, database));
        Ok(())
    }

    /// Asks the coordinator of Citus whether it has replaced one of the connected workers. Such a
    /// worker can still run, and answer with old data.
    ///
    /// Other nodes can write to its successor only after the coordinator has committed the
    /// replacement. So a query sees all earlier writes, if this check begins after its request and
    /// succeeds. The check and the query can run at the same time.
    pub(super) async fn confirm_workers(&self) -> Result<(), Error> {
        match &self.citus {
            Some(citus) if !self.workers.is_empty() => citus.confirm_workers(&self.client).await,
            _ => Ok(()),
        }
    }

    /// Uses the connections to the workers from now on, if they are open.
    pub(super) fn end_detour(&mut self) {
        if let Some(workers) = self.detour.as_mut().and_then(Detour::try_end) {
            self.workers = workers;
            self.detour = None;
        }
    }
}

/// A parameter of a statement, or an element of an array.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value<'a> {
    /// `BYTEA`.
    Bytes(&'a [u8]),
    /// `TEXT`.
    Text(&'a str),
    /// `BIGINT`.
    Number(Option<i64>),
    /// `INT`.
    Int(Option<i32>),
}

impl Value<'_> {
    /// An index into a list of calls or statements.
    pub(super) fn index(index: usize) -> Self {
        Self::Int(i32::try_from(index).ok())
    }

    fn kind(&self) -> Type {
        match self {
            Self::Bytes(_) => Type::BYTEA,
            Self::Text(_) => Type::TEXT,
            Self::Number(_) => Type::INT8,
            Self::Int(_) => Type::INT4,
        }
    }
}

impl ToSql for Value<'_> {
    fn to_sql(
        &self,
        kind: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        match self {
            Self::Bytes(bytes) => bytes.to_sql(kind, out),
            Self::Text(text) => text.to_sql(kind, out),
            Self::Number(number) => number.to_sql(kind, out),
            Self::Int(number) => number.to_sql(kind, out),
        }
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// Ids, epochs and limits stay below 2^53. A higher number can only be a bound, so
/// saturating is safe.
pub(super) fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Plans and executes a statement in one round trip. `Client::query` takes two, which a pooler can
/// send to different servers.
pub(super) async fn run(
    client: &Client,
    text: &str,
    values: &[Value<'_>],
) -> Result<Vec<Row>, Error> {
    let values: Vec<_> = values.iter().map(|value| (*value, value.kind())).collect();
    client
        .query_typed_raw(text, values)
        .await?
        .try_collect()
        .await
}

/// Reads [`STARTED`]. Fails if the tables cannot be read.
pub(super) async fn started(client: &Client) -> Result<i64, Error> {
    run(
        client,
        &format!("SELECT {STARTED}, count(*) FROM register"),
        &[],
    )
    .await?[0]
        .try_get(0)
}

/// The time of the server, in seconds since 1970.
pub(super) async fn time(client: &Client) -> Result<f64, Error> {
    run(
        client,
        "SELECT extract(epoch FROM clock_timestamp())::float8",
        &[],
    )
    .await?[0]
        .try_get(0)
}
