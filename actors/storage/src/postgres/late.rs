//! Decides what happens to a statement that exceeds the timeout.
//!
//! A new connection costs a slow server more than many statements, and repeats their work. So a
//! worker first looks for its connection in `pg_stat_activity` of the present primary. It gives the
//! connection up only if the primary does not work for it. A statement that takes too long is
//! cancelled, and its connection stays.
//!
//! A commit that waits for a synchronous standby is not cancelled. That would show its writes to
//! others without a second copy.

use tokio::time::{self, Instant};
use tokio_postgres::Error;

use super::super::remote::worker::RETRY;
use super::connection::Connection;
use super::errors::{self, RetryAction};
use super::server::Server;
use super::session::{Value, run, signed};

/// A statement whose result is needed late may take this many timeouts before it is cancelled. The
/// connection for checks is replaced after the same time.
const TIMEOUTS_MAX: u32 = 6;
const LOST: &str = "the primary of PostgreSQL does not serve the connection";

/// Finds the connection `$1`, unless it has waited for its client for `$2` milliseconds. Cancels
/// its statement if `$3` is 1. The first column tells whether it waits for a standby.
const FIND: &str = "SELECT wait_event IS NOT DISTINCT FROM 'SyncRep',
    CASE WHEN $3 = 1 AND wait_event IS DISTINCT FROM 'SyncRep' THEN pg_cancel_backend(pid) END
    FROM pg_stat_activity WHERE application_name = $1
    AND (wait_event_type IS DISTINCT FROM 'Client' OR state_change > now() - $2 * interval '1 millisecond')";

/// The connection for the checks of all workers, and the time until which they use it. The first
/// late statement opens it.
pub(super) type Monitor = tokio::sync::Mutex<Option<(Instant, Connection)>>;

/// Awaits `work`, which runs on the connection with this name. After each timeout it asks the
/// primary whether that connection is still served. `is_needed_late` says that the result is still
/// useful after the timeout, so the statement is cancelled later.
///
/// # Errors
/// The connection is lost, and the caller must drop it.
pub(super) async fn watch<T>(
    server: &Server,
    name: &str,
    is_needed_late: bool,
    work: impl Future<Output = T>,
) -> Result<T, String> {
    // The coordinator of Citus does not show whether a worker has been replaced.
    let timeouts = if is_needed_late && !server.is_distributed {
        TIMEOUTS_MAX
    } else {
        1
    };
    let cancel_at = Instant::now() + timeouts * server.timeout();

    let lost = async {
        let mut pause = server.timeout();
        loop {
            time::sleep(pause).await;
            pause = match is_served(server, name, cancel_at).await {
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
        () = lost => Err(LOST.to_owned()),
    }
}

/// Whether the primary works for this connection. `None`: no primary has answered.
async fn is_served(server: &Server, name: &str, cancel_at: Instant) -> Option<bool> {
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

    let values = [
        Value::Text(name),
        Value::Number(Some(signed(server.timeout().as_millis() / 2))),
        Value::Int(Some((Instant::now() >= cancel_at).into())),
    ];
    let rows = time::timeout(server.timeout(), run(&client, FIND, &values))
        .await
        .ok()?;

    let is_refused = |error: &Error| errors::retry_action(error) == RetryAction::None;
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
