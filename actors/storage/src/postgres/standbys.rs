//! Reads the state of the standbys of PostgreSQL.

use tokio_postgres::{Error, Row};

use super::super::{AsynchronousStandbys, Config};
use super::errors;
use super::server::Server;

/// PostgreSQL reports no lag for an idle standby, and no state to a role without `pg_monitor`.
const QUERY: &str = "SELECT \
    (SELECT max(coalesce(extract(epoch FROM flush_lag), 0))::float8 FROM pg_stat_replication WHERE state = 'streaming'), \
    EXISTS (SELECT 1 FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active)";

/// Whether a commit waits for a standby, and the names of the standbys for which it does not wait. A role without `pg_monitor`
/// sees no states, so the settings decide then. A replication slot stands for a standby that is not connected.
const ASYNCHRONOUS: &str = "SELECT waits, ARRAY( \
        SELECT application_name FROM pg_stat_replication WHERE (NOT waits OR sync_state = 'async') \
            AND application_name NOT IN ('pg_basebackup', 'pg_receivewal') \
            AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid AND slot_type = 'logical') \
        UNION SELECT slot_name::text FROM pg_replication_slots WHERE NOT waits AND slot_type = 'physical' AND NOT active ORDER BY 1) \
    FROM (SELECT current_setting('synchronous_standby_names') <> '' \
        AND current_setting('synchronous_commit') NOT IN ('off', 'local') AS waits) AS settings";

/// The standbys of a PostgreSQL server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Standbys {
    /// The lag of the slowest connected standby, in seconds. `None`: no standby is visible.
    pub lag_seconds: Option<f64>,
    /// Whether a standby with a replication slot is not connected.
    pub is_one_missing: bool,
}

/// Asks the primary server over a new connection. The caller limits the time.
///
/// # Errors
/// The server cannot be reached, or does not have these views.
pub async fn standbys(config: &Config) -> Result<Standbys, String> {
    ask(config, QUERY, |row| Ok(Standbys { lag_seconds: row.try_get(0)?, is_one_missing: row.try_get(1)? }))
        .await
}

/// See [`crate::asynchronous_standbys`].
pub(crate) async fn asynchronous_standbys(config: &Config) -> Result<AsynchronousStandbys, String> {
    let read = |row: Row| {
        Ok(AsynchronousStandbys { is_avoidable: !row.try_get::<_, bool>(0)?, names: row.try_get(1)? })
    };
    ask(config, ASYNCHRONOUS, read).await
}

async fn ask<T>(config: &Config, query: &str, read: fn(Row) -> Result<T, Error>) -> Result<T, String> {
    let server = Server::new(config).map_err(|error| error.to_string())?;
    let reading = async { read(server.connect().await?.query_typed_one(query, &[]).await?) };
    reading.await.map_err(|error| errors::text(&error))
}
