//! Creates the tables, and checks their version.

use tokio_postgres::{Client, Error};

use super::super::error::StartError;
use super::citus;
use super::errors::{self, RetryAction};
use super::partitions::{self, IDS};
use super::refusal;
use super::search;
use super::server::Server;
use super::session::PostgresSession;
use super::sql::{exists, run};

/// The version of the tables, and of the formats of archived messages.
const VERSION: i64 = 4;

/// Attempts to create the tables. Nodes that start at the same time can conflict.
const ATTEMPTS: u32 = 10;

/// `marks` changes with each write. Free space in its pages lets PostgreSQL update a row without
/// touching the index.
///
/// `archive_keys` gives each archive a number within its slot. So the primary key of `archives` has
/// 16 bytes. Only up to this size does PostgreSQL split an index page after the newest message of
/// an archive. Longer keys leave the pages half empty. An archive grows only at its end, so its
/// older pages need no free space. No number is negative: the condition of `archive_keys_by_number`
/// only keeps lookups by owner from that index.
///
/// `archives_by_tag` has periods of 268 seconds in the place of ids. PostgreSQL 13 and later store
/// equal keys once, so a message usually shares its key with its receipt.
const TABLES: &str = "
    CREATE TABLE register (key TEXT PRIMARY KEY, epoch BIGINT NOT NULL, value BYTEA NOT NULL, until TIMESTAMPTZ);
    CREATE TABLE documents (slot INT NOT NULL, owner BYTEA NOT NULL, collection TEXT NOT NULL, value BYTEA NOT NULL,
        PRIMARY KEY (slot, owner, collection));
    CREATE TABLE fields (slot INT NOT NULL, owner BYTEA NOT NULL, collection TEXT NOT NULL, field BYTEA NOT NULL,
        value BYTEA NOT NULL, PRIMARY KEY (slot, owner, collection, field));
    CREATE TABLE entries (id BIGINT NOT NULL, slot INT NOT NULL, tag INT, owner BYTEA NOT NULL, collection TEXT NOT NULL,
        value BYTEA NOT NULL, PRIMARY KEY (slot, owner, collection, id));
    CREATE TABLE archive_keys (slot INT NOT NULL, number INT NOT NULL, owner BYTEA NOT NULL, collection TEXT NOT NULL,
        PRIMARY KEY (slot, owner, collection));
    CREATE UNIQUE INDEX archive_keys_by_number ON archive_keys (slot, number) WHERE number >= 0;
    CREATE TABLE archives (id BIGINT NOT NULL, slot INT NOT NULL, archive INT NOT NULL, tag INT, value BYTEA NOT NULL,
        PRIMARY KEY (slot, archive, id) WITH (fillfactor = 100)) PARTITION BY RANGE (id);
    CREATE INDEX archives_by_tag ON archives (slot, archive, tag, ((id >> 28)::INT)) WHERE tag IS NOT NULL;
    CREATE TABLE slots (slot INT PRIMARY KEY, epoch BIGINT NOT NULL);
    CREATE TABLE marks (slot INT NOT NULL, writer BIGINT NOT NULL, number BIGINT NOT NULL, at TIMESTAMPTZ NOT NULL,
        PRIMARY KEY (slot, writer)) WITH (fillfactor = 50);";

/// The version of the tables. 0: the table `register` has none.
async fn version(client: &Client) -> Result<i64, Error> {
    run(
        client,
        "SELECT coalesce(max(epoch), 0) FROM register WHERE key = 'schema'",
        &[],
    )
    .await?[0]
        .try_get(0)
}

/// Creates all tables in one transaction.
async fn create(client: &Client, has_index: bool) -> Result<(), Error> {
    if !exists(client, "register").await? {
        let start = IDS.start;
        let end = IDS.end;
        let distribute = citus::distribute(TABLES);
        let text = format!(
            "{TABLES}
            CREATE TABLE archives_before_2010 PARTITION OF archives FOR VALUES FROM (MINVALUE) TO ({start});
            CREATE TABLE archives_from_2100 PARTITION OF archives FOR VALUES FROM ({end}) TO (MAXVALUE);
            {distribute};
            INSERT INTO register (key, epoch, value) VALUES ('schema', {VERSION}, '')"
        );
        client.batch_execute(&text).await?;
    }

    let found = version(client).await?;
    let is_plain = found == VERSION && !citus::is_distributed(client).await?;
    if is_plain && exists(client, "pg_dist_partition").await? {
        tracing::warn!(
            "the tables are older than the extension Citus, so no worker has data; restore a backup into an empty database"
        );
    }

    // Citus does not support the triggers of the index.
    if has_index && is_plain {
        search::create(client).await
    } else {
        Ok(())
    }
}

/// Creates missing tables, functions and partitions, and the full-text index if `has_index` is set.
/// Returns whether Citus has distributed the tables.
///
/// # Errors
/// PostgreSQL cannot be reached or refuses the user, or the tables have another version.
pub(super) async fn prepare(server: &Server, has_index: bool) -> Result<bool, StartError> {
    let client = server
        .connect()
        .await
        .map_err(|error| refusal::of_connection(&error))?;

    for attempt in 1.. {
        match create(&client, has_index).await {
            Ok(()) => break,
            // Another node has created the tables meanwhile.
            Err(error)
                if attempt < ATTEMPTS
                    && !errors::is_login_refused(&error)
                    && errors::retry_action(&error) != RetryAction::Reconnect => {}
            Err(error) => return Err(refusal::of_creation(&error)),
        }
    }

    check_version(&client).await?;
    let rest = async {
        let session = PostgresSession::new(client).await?;
        partitions::create_ahead(&session)
            .await
            .map(|()| session.placement.is_some())
    };
    rest.await.map_err(|error| refusal::of_connection(&error))
}

/// Refuses tables of another version.
pub(super) async fn check_version(client: &Client) -> Result<(), StartError> {
    match version(client)
        .await
        .map_err(|error| refusal::of_connection(&error))?
    {
        found if found > VERSION => Err(StartError::PostgresNewerSchema {
            found,
            known: VERSION,
        }),
        VERSION => Ok(()),
        _ => Err(StartError::OlderLayout),
    }
}
