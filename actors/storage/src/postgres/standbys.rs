//! Reads the state of the standbys of PostgreSQL.

use tokio_postgres::{Client, Error};

use super::super::{AsynchronousStandby, Config};
use super::server::Server;
use super::session::{Value, run};
use super::{errors, schema};

/// PostgreSQL reports no lag for an idle standby, and no state to a role without `pg_monitor`.
const QUERY: &str = "SELECT \
    (SELECT max(coalesce(extract(epoch FROM flush_lag), 0))::float8 FROM pg_stat_replication WHERE state = 'streaming'), \
    EXISTS (SELECT 1 FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active)";

/// Whether a commit waits for a standby, and the names of the standbys for which it does not wait.
/// A role without `pg_monitor` sees no states, so the settings decide then. A replication slot
/// stands for a standby that is not connected.
const ASYNCHRONOUS: &str = "SELECT waits, ARRAY( \
        SELECT application_name FROM pg_stat_replication WHERE (NOT waits OR sync_state = 'async') \
            AND application_name NOT IN ('pg_basebackup', 'pg_receivewal') \
            AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid AND slot_type = 'logical') \
        UNION SELECT slot_name::text FROM pg_replication_slots WHERE NOT waits AND slot_type = 'physical' AND NOT active ORDER BY 1) \
    FROM (SELECT current_setting('synchronous_standby_names') <> '' \
        AND current_setting('synchronous_commit') NOT IN ('off', 'local') AS waits) AS settings";

/// The same columns for each worker of Citus that answers. `$1` is [`ASYNCHRONOUS`]
/// with a row as JSON.
const OF_WORKERS: &str = "SELECT (result::JSON -> 'waits')::TEXT::BOOL, \
        ARRAY(SELECT format('%s (Citus worker %s:%s)', name, nodename, nodeport) FROM json_array_elements_text(result::JSON -> 'array') AS name) \
    FROM run_command_on_workers($1) WHERE success";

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
    ask(config, async |client| {
        let row = client.query_typed_one(QUERY, &[]).await?;
        Ok(Standbys {
            lag_seconds: row.try_get(0)?,
            is_one_missing: row.try_get(1)?,
        })
    })
    .await
}

/// See [`crate::asynchronous_standbys`].
pub(crate) async fn asynchronous_standbys(
    config: &Config,
) -> Result<Vec<AsynchronousStandby>, String> {
    ask(config, read_asynchronous).await
}

async fn read_asynchronous(client: &Client) -> Result<Vec<AsynchronousStandby>, Error> {
    let mut servers = run(client, ASYNCHRONOUS, &[]).await?;
    if schema::exists(client, "pg_dist_node").await? {
        let as_json = format!("SELECT to_json(server) FROM ({ASYNCHRONOUS}) AS server");
        servers.extend(run(client, OF_WORKERS, &[Value::Text(&as_json)]).await?);
    }

    let mut standbys = Vec::new();
    for server in servers {
        let waits: bool = server.try_get(0)?;
        let names: Vec<String> = server.try_get(1)?;
        standbys.extend(names.into_iter().map(|name| AsynchronousStandby {
            name,
            is_avoidable: !waits,
        }));
    }
    Ok(standbys)
}

/// Runs `read` on a new connection to the primary.
async fn ask<T>(
    config: &Config,
    read: impl AsyncFnOnce(&Client) -> Result<T, Error>,
) -> Result<T, String> {
    let server = Server::new(config).map_err(|error| error.to_string())?;
    let client = server
        .connect()
        .await
        .map_err(|error| errors::text(&error))?;
    read(&client).await.map_err(|error| errors::text(&error))
}
