//! Periodic work that any node can do. It has its own connection, so requests do not wait for it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time;
use tokio_postgres::Error;

use super::errors;
use super::partitions;
use super::server::Server;
use super::session::PostgresSession;

/// The pause between two runs, and the time limit of one.
const INTERVAL: Duration = Duration::from_secs(600);

/// The pause before the first run. It is short, because each restart adds batch ids and can come
/// before the second run.
const FIRST_PAUSE: Duration = Duration::from_secs(30);

/// Deletes the batch ids of processes that have not written for an hour. So it locks no row that a
/// writer needs. The marks of writer 0 count the changes of access, and stay. So do the epochs of
/// further parts, whose time is infinite.
const FORGET_MARKS: &str = "DELETE FROM marks WHERE writer <> 0 AND at < now() - interval '1 hour'
    AND writer IN (SELECT writer FROM marks GROUP BY writer HAVING max(at) < now() - interval '1 hour')";

/// Runs until the thread of the store ends.
pub(super) async fn repeat(server: Arc<Server>) {
    let mut pause = FIRST_PAUSE;
    loop {
        time::sleep(std::mem::replace(&mut pause, INTERVAL)).await;
        if let Ok(Err(error)) = time::timeout(INTERVAL, run(&server, partitions::DROP_LIMITS)).await
            && !crate::has_outage()
        {
            tracing::info!(
                error = errors::text(&error),
                "the maintenance of PostgreSQL is postponed"
            );
        }
    }
}

/// Deletes old batch ids, creates the next partition, and drops empty ones.
pub(super) async fn run(server: &Server, drop_limits: &str) -> Result<(), Error> {
    let session = PostgresSession::new(server.connect().await?).await?;
    session.client.batch_execute(FORGET_MARKS).await?;
    partitions::create_ahead(&session).await?;
    partitions::drop_empty(&session, drop_limits).await
}
