//! Decides what happens to a statement that exceeds the timeout.
//!
//! A new connection costs a slow server more than many statements, and repeats their work. So a
//! worker first looks for its connection in `pg_stat_activity` of the present primary. It gives the
//! connection up only if the primary does not work for it. A statement that takes too long is
//! cancelled, and its connection stays.
//!
//! A commit that waits for a synchronous standby is not cancelled. That would show its writes to
//! others without a second copy. With Citus, the coordinator asks its present workers about such
//! commits. It does not ask a replaced worker, so that worker delays no statement for ever.
//!
//! A cancel request can still arrive just after a commit has begun to wait. That attempt then
//! fails, and the repeated [write](super::write_sql) waits for the standby again.

use tokio::time::{self, Instant};
use tokio_postgres::Error;

use super::super::remote::worker::RETRY;
use super::super::remote::worker_error::WorkerError;
use super::connection::{Connection, WorkerConnections};
use super::errors::{self, RetryAction};
use super::server::Server;
use super::sql::{Value, run, signed};

/// A statement whose result is needed late may take this many timeouts before it is cancelled. The
/// connection for checks is replaced after the same time.
const TIMEOUTS_MAX: u32 = 6;

/// Finds the connection `$1`, unless it has waited for its client for `$2` milliseconds. Cancels
/// its statement if `$3` is 1. The first column tells whether it waits for a standby.
const FIND: &str = "SELECT wait_event IS NOT DISTINCT FROM 'SyncRep',
    CASE WHEN $3 = 1 AND wait_event IS DISTINCT FROM 'SyncRep' THEN pg_cancel_backend(pid) END
    FROM pg_stat_activity WHERE application_name = $1
    AND (wait_event_type IS DISTINCT FROM 'Client' OR state_change > now() - $2 * interval '1 millisecond')";

/// Whether a worker of Citus waits for a standby, in a call that the connection `$1` has delegated
/// or on a connection in `$2`. `$2` has names with `|` between them. The name of a delegated call
/// ends with the process id of its caller. `NULL`: a worker with shards has not answered.
const FIND_ON_WORKERS: &str = "SELECT CASE WHEN bool_or(success AND result = 't') THEN true
        WHEN bool_and(success) IS NOT FALSE THEN false END
    FROM run_command_on_all_nodes(format(
        $$SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name ~ %L)$$,
        (SELECT '^(' || concat_ws('|', $2, string_agg('citus_internal gpid=[0-9]*' || lpad(pid::TEXT, 10, '0'), '|')) || ')$'
            FROM pg_stat_activity WHERE application_name = $1)))
    JOIN pg_dist_node USING (nodeid) WHERE groupid IN (SELECT groupid FROM pg_dist_placement)";

/// Awaits `work`, which runs on the connection with this name and on `workers`. After each timeout
/// it asks the primary whether that connection is still served. `is_needed_late` says that `work`
/// can write. Its result is still useful after the timeout, so the statement is cancelled later.
///
/// # Errors
/// The connection is lost, and the caller must drop it.
pub(super) async fn watch<T>(
    server: &Server,
    name: &str,
    workers: &WorkerConnections,
    is_needed_late: bool,
    work: impl Future<Output = T>,
) -> Result<T, WorkerError> {
    // The coordinator of Citus does not show whether a worker has been replaced.
    let timeouts = if is_needed_late && !server.is_distributed {
        TIMEOUTS_MAX
    } else {
        1
    };
    let cancel_at = Instant::now() + timeouts * server.timeout();
    let writers = (is_needed_late && server.is_distributed).then_some(workers);

    let lost = async {
        let mut pause = server.timeout();
        loop {
            time::sleep(pause).await;
            pause = match is_served(server, name, writers, cancel_at).await {
                Some(true) => server.timeout(),
                Some(false) => return,
                // No new connection is possible now, so the old one may still be the fastest.
                None => RETRY.max,
            };
        }
    };

    tokio::select! {
        biased;
        result = work => Ok(result),
        () = lost => Err(WorkerError::ConnectionLost),
    }
}

/// Whether the primary works for this connection. `None`: no primary has answered, or a worker of
/// Citus has not. `writers` exists for a write on Citus, and has its direct connections.
pub(super) async fn is_served(
    server: &Server,
    name: &str,
    writers: Option<&WorkerConnections>,
    cancel_at: Instant,
) -> Option<bool> {
    let mut monitor = server.monitor.lock().await;
    let (mut until, client) = match monitor.take().filter(|(until, _)| Instant::now() < *until) {
        Some(open) => open,
        None => {
            let client = time::timeout(server.timeout(), server.connect())
                .await
                .ok()?
                .ok()?;
            (Instant::now() + TIMEOUTS_MAX * server.timeout(), client)
        }
    };

    if let Some(workers) = writers {
        let waits = waits_on_worker(server, &client, name, workers).await?;
        if waits {
            *monitor = Some((until, client));
            return Some(true);
        }
    }

    let values = [
        Value::Text(name),
        Value::Number(Some(signed(server.timeout().as_millis() / 2))),
        Value::Int(Some((Instant::now() >= cancel_at).into())),
    ];
    let rows = time::timeout(server.timeout(), run(&client, FIND, &values))
        .await
        .ok()?;

    let is_served = match rows {
        Ok(rows) => {
            // The missing standby may have taken over, which only a new connection shows.
            if rows.iter().any(|row| row.get::<_, bool>(0)) {
                until = until.min(Instant::now() + server.timeout() / 2);
            }
            !rows.is_empty()
        }
        // A compatible engine can lack the view.
        Err(error) if is_refused(&error) => false,
        Err(_) => return None,
    };

    *monitor = Some((until, client));
    Some(is_served)
}

/// Whether a commit of this session waits for the standby of a Citus worker. `None`: a server has
/// not answered.
async fn waits_on_worker(
    server: &Server,
    coordinator: &Connection,
    name: &str,
    workers: &WorkerConnections,
) -> Option<bool> {
    let mut names = Vec::from_iter(workers.values().map(|worker| worker.name.as_str()));
    names.push(name);
    let names = names.join("|");
    let values = [Value::Text(name), Value::Text(&names)];

    let rows = time::timeout(server.timeout(), run(coordinator, FIND_ON_WORKERS, &values))
        .await
        .ok()?;
    match rows {
        Ok(rows) => rows[0].get::<_, Option<bool>>(0),
        Err(error) => is_refused(&error).then_some(false),
    }
}

fn is_refused(error: &Error) -> bool {
    errors::retry_action(error) == RetryAction::None
}
