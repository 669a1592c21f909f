//! Reads all records in one transaction with a snapshot. The server sends rows no faster than they
//! are taken. With Citus, each worker has its own snapshot.

use std::ops::ControlFlow;
use std::pin::pin;
use std::time::Duration;

use futures_util::TryStreamExt;
use muster_store::Collection;
use tokio::time::timeout;
use tokio_postgres::types::Type;
use tokio_postgres::{Error, Row};

use super::super::slots::SLOTS;
use super::super::{Config, Position, Record, ScanError, StartError, Visitor};
use super::citus;
use super::errors;
use super::long_fields;
use super::refusal;
use super::schema;
use super::server::Server;
use super::sql;

/// How long the server may send nothing. It can sort a large table before the first row.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(1_800);

/// No timeout of the user may end the scan. Only PostgreSQL 17 and later have `transaction_timeout`.
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY;
    SET LOCAL statement_timeout = 0; SET LOCAL idle_in_transaction_session_timeout = 0; SET LOCAL lock_timeout = 0;
    SELECT set_config(name, '0', true) FROM pg_settings WHERE name = 'transaction_timeout'";

/// The order keeps the records of one owner together, so they compress well and are
/// restored in few batches.
const TABLES: [&str; 4] = [
    "SELECT collection, owner, NULL::BYTEA, NULL::BIGINT, value FROM documents ORDER BY slot, owner, collection",
    "SELECT collection, owner, field, NULL::BIGINT, value FROM fields ORDER BY slot, owner, collection, field",
    "SELECT collection, owner, NULL::BYTEA, id, value FROM entries ORDER BY slot, owner, collection, id",
    "SELECT collection, owner, NULL::BYTEA, id, value FROM archives JOIN archive_keys USING (slot)
        WHERE number = archive AND number >= 0 ORDER BY slot, archive, id",
];
const ONE_MAP: &str = "SELECT collection, owner, field, NULL::BIGINT, value FROM fields
    WHERE collection = $1 ORDER BY slot";

/// The coordinator of Citus stores a whole result before it sends a row. So one statement reads
/// only so many slots.
const CITUS_SLOTS: usize = 256;

/// The statements that together read the rows of `whole`.
fn statements(whole: &[&str], is_distributed: bool) -> Vec<String> {
    if !is_distributed {
        return whole.iter().map(|sql| (*sql).to_owned()).collect();
    }

    let mut statements = Vec::new();
    for sql in whole {
        let word = if sql.contains("WHERE") {
            "AND"
        } else {
            "WHERE"
        };
        for first in (0..SLOTS).step_by(CITUS_SLOTS) {
            let range = format!(
                "{word} slot >= {first} AND slot < {} ORDER BY",
                first + CITUS_SLOTS
            );
            statements.push(sql.replace("ORDER BY", &range));
        }
    }
    statements
}

/// Visits the records of one snapshot: all, or those of `map`.
pub(crate) async fn scan(
    config: &Config,
    map: Option<Collection>,
    visit: Visitor<'_>,
) -> Result<ControlFlow<()>, ScanError> {
    let server = Server::new(config)?;
    let silent = |_| StartError::PostgresUnreachable("no answer in time".to_owned());
    let client = timeout(server.timeout() * 6, server.connect())
        .await
        .map_err(silent)?;
    let client = client.map_err(|error| refusal::of_connection(&error))?;

    answer(client.batch_execute(BEGIN)).await?;
    if !answer(sql::exists(&client, "register")).await? {
        return Ok(ControlFlow::Continue(()));
    }
    schema::check_version(&client).await?;

    let placement = answer(citus::newest_placement(&client)).await?;
    if placement.is_some() {
        // Each further connection to a worker would have another snapshot.
        answer(client.batch_execute("SET LOCAL citus.multi_shard_modify_mode = sequential"))
            .await?;
    }
    // A snapshot does not keep the rows of a partition that is dropped later.
    answer(client.batch_execute("LOCK TABLE archives IN ACCESS SHARE MODE")).await?;

    let whole: &[&str] = if map.is_some() { &[ONE_MAP] } else { &TABLES };
    for sql in statements(whole, placement.is_some()) {
        let parameters = map.map(|map| (map, Type::TEXT));
        let mut rows = pin!(answer(client.query_typed_raw(&sql, parameters)).await?);
        while let Some(row) = answer(rows.try_next()).await? {
            let malformed = || ScanError::Interrupted("a row is malformed".to_owned());
            if visit(record(&row).ok_or_else(malformed)?).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }

    if placement.is_some() {
        answer(client.batch_execute("COMMIT")).await?;
        // The snapshot of a worker lacks the rows of a shard that has arrived later.
        if answer(citus::newest_placement(&client)).await? != placement {
            return Err(ScanError::Interrupted(
                "Citus has moved a shard meanwhile".to_owned(),
            ));
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Awaits a request of the scan, at most for [`SILENCE_TIME_MAX`].
async fn answer<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, ScanError> {
    let silent = |_| ScanError::Interrupted("PostgreSQL does not answer".to_owned());
    let answer = timeout(SILENCE_TIME_MAX, request).await.map_err(silent)?;
    answer.map_err(|error| ScanError::Interrupted(errors::text(&error)))
}

/// The record in a row of one of the [`TABLES`]. `None`: the row is malformed.
fn record(row: &Row) -> Option<Record<'_>> {
    let value = row.try_get(4).ok()?;
    let (position, value) = match (
        row.try_get::<_, Option<&[u8]>>(2).ok()?,
        row.try_get::<_, Option<i64>>(3).ok()?,
    ) {
        (Some(field), _) => {
            let (name, value) = long_fields::decode(field, value);
            (Position::Field(str::from_utf8(name).ok()?), value)
        }
        (None, Some(id)) => (Position::Entry(id.unsigned_abs()), value),
        (None, None) => (Position::Document, value),
    };
    let owner = str::from_utf8(row.try_get(1).ok()?).ok()?;
    Some(Record {
        collection: row.try_get(0).ok()?,
        owner,
        position,
        value,
    })
}
