//! Creates the tables, and checks their version.

use tokio_postgres::{Client, Error};

use super::super::error::StartError;
use super::errors::{self, RetryAction};
use super::search::{self, ArchiveTable};
use super::server::Server;

/// The version of the tables that this build uses.
const VERSION: i64 = 1;

/// Attempts to create the tables. Nodes that start at the same time can conflict.
const ATTEMPTS: u32 = 10;

/// The table that has the archives. The subquery keeps the planner from `entries_by_tag`, which would read all entries of an archive.
pub(super) const ARCHIVES: ArchiveTable =
    ArchiveTable { name: "entries", key: "owner = $2 AND collection = (SELECT $3)" };

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS documents (owner BYTEA NOT NULL, collection TEXT NOT NULL, value BYTEA NOT NULL,
        PRIMARY KEY (owner, collection));
    CREATE TABLE IF NOT EXISTS fields (owner BYTEA NOT NULL, collection TEXT NOT NULL, field BYTEA NOT NULL,
        value BYTEA NOT NULL, PRIMARY KEY (owner, collection, field));
    CREATE TABLE IF NOT EXISTS entries (owner BYTEA NOT NULL, collection TEXT NOT NULL, id BIGINT NOT NULL,
        value BYTEA NOT NULL, PRIMARY KEY (owner, collection, id));
    CREATE TABLE IF NOT EXISTS slots (slot INT PRIMARY KEY, epoch BIGINT NOT NULL);
    CREATE TABLE IF NOT EXISTS marks (slot INT NOT NULL, writer BIGINT NOT NULL, number BIGINT NOT NULL,
        at TIMESTAMPTZ NOT NULL, PRIMARY KEY (slot, writer));
    CREATE TABLE IF NOT EXISTS register (key TEXT PRIMARY KEY, epoch BIGINT NOT NULL, value BYTEA NOT NULL,
        until TIMESTAMPTZ);
    INSERT INTO register (key, epoch, value) VALUES ('schema', 1, '') ON CONFLICT (key) DO NOTHING;";

/// Adds the tag column and its index. Both statements lock the table, so they run only once.
const TAGS: &str = "
    ALTER TABLE entries ADD COLUMN IF NOT EXISTS tag INT;
    CREATE INDEX IF NOT EXISTS entries_by_tag ON entries (owner, tag, id) WHERE collection = 'archive';";

async fn create(client: &Client, has_index: bool) -> Result<(), Error> {
    client.batch_execute(TABLES).await?;
    let has_tags = client.query_one("SELECT to_regclass('entries_by_tag') IS NOT NULL", &[]).await?;
    if !has_tags.get::<_, bool>(0) {
        client.batch_execute(TAGS).await?;
    }
    if has_index { search::create(client, ARCHIVES).await } else { Ok(()) }
}

/// Creates missing tables, with the full-text index if `has_index` is set.
///
/// # Errors
/// PostgreSQL cannot be reached or refuses the user, or a newer version has written the tables.
pub(super) async fn prepare(server: &Server, has_index: bool) -> Result<(), StartError> {
    let session = server.connect().await.map_err(|error| unavailable(&error))?;
    let client = session.client();
    for attempt in 1.. {
        match create(client, has_index).await {
            Ok(()) => break,
            // A concurrent `CREATE TABLE IF NOT EXISTS` can fail with a duplicate name.
            Err(error)
                if attempt < ATTEMPTS
                    && !errors::is_login_refused(&error)
                    && errors::retry_action(&error) != RetryAction::Reconnect => {}
            Err(error) => return Err(unavailable(&error)),
        }
    }
    check_version(client).await
}

/// The error of a connection that cannot be used.
pub(super) fn unavailable(error: &Error) -> StartError {
    match errors::is_login_refused(error) {
        true => StartError::PostgresLoginRefused(errors::text(error)),
        false => StartError::PostgresUnreachable(errors::text(error)),
    }
}

/// Refuses tables that a newer version has written.
pub(super) async fn check_version(client: &Client) -> Result<(), StartError> {
    let row = client.query_one("SELECT epoch FROM register WHERE key = 'schema'", &[]).await;
    let found: i64 = row.map_err(|error| unavailable(&error))?.get(0);
    if found > VERSION { Err(StartError::PostgresNewerSchema { found, known: VERSION }) } else { Ok(()) }
}
