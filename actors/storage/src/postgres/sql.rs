//! Runs single statements, and has the pieces of SQL that several modules share.

use futures_util::TryStreamExt;
use tokio_postgres::types::private::BytesMut;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Error, Row};

/// The start time of the server in microseconds. It identifies the server behind a pooler, where a
/// failover ends no connection.
pub(super) const STARTED: &str =
    "(date_part('epoch', pg_postmaster_start_time()) * 1000000)::BIGINT";

/// After `SELECT` or `PERFORM`, this keeps other nodes from creating functions or partitions until
/// the transaction ends.
pub(super) const SCHEMA_LOCK: &str = "FROM register WHERE key = 'schema' FOR UPDATE";

/// Columns that make the commit of their transaction wait for the disk and the synchronous
/// standbys, and let the warning of a cancelled wait arrive. Both settings end with the
/// transaction, so they work behind a pooler.
pub(super) const DURABLE_COMMIT: &str = "set_config('client_min_messages', 'warning', true), \
    CASE WHEN current_setting('synchronous_commit') IN ('off', 'local') THEN set_config('synchronous_commit', 'on', true) END";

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

/// Whether a table or an index with this name exists.
pub(super) async fn exists(client: &Client, name: &str) -> Result<bool, Error> {
    run(
        client,
        "SELECT to_regclass($1) IS NOT NULL",
        &[Value::Text(name)],
    )
    .await?[0]
        .try_get(0)
}
