//! The connections of a session to the workers of Citus. With them, queries and
//! writes do not pass the coordinator. It only
//! [confirms the workers](super::session::PostgresSession::confirm_workers) for
//! each group of queries.
//!
//! A task opens them, and repeats its attempt until it succeeds. Meanwhile the coordinator
//! delegates the calls.

use std::sync::Arc;

use futures_util::FutureExt;
use muster_backoff::Backoff;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::super::remote::queue::LATE;
use super::citus::Placement;
use super::connection::WorkerConnections;
use super::server::Server;

// queue: Attempts to reach the workers of Citus | one for each connection to the coordinator | – | {RETRY} | Requests pass the coordinator meanwhile.

muster_metrics::declare! {
    Gauge muster_storage_citus_detours() = 0:
        "Connections whose requests pass the coordinator of Citus, because they cannot reach a worker.";
}

/// The pauses between the attempts.
const RETRY: Backoff = Backoff::millis(500, 30_000);

/// The time in which a session lacks its connections to the workers. Dropping it ends the attempts.
pub(super) struct Detour(JoinHandle<WorkerConnections>);

impl Detour {
    /// Begins to connect. `database` is the name that the coordinator gives its database.
    pub(super) fn begin(server: Arc<Server>, placement: Arc<Placement>, database: String) -> Self {
        muster_storage_citus_detours().increment(1);
        Self(tokio::spawn(async move {
            connect(&server, &placement, &database).await
        }))
    }

    /// The connections, once they are open. The caller must then drop the detour.
    pub(super) fn try_end(&mut self) -> Option<WorkerConnections> {
        (&mut self.0).now_or_never().map(Result::unwrap_or_default)
    }
}

impl Drop for Detour {
    fn drop(&mut self) {
        self.0.abort();
        muster_storage_citus_detours().decrement(1);
    }
}

async fn connect(server: &Server, placement: &Placement, database: &str) -> WorkerConnections {
    let mut failures = 0;
    loop {
        let attempt = timeout(2 * server.timeout(), placement.connect(server, database)).await;
        let reason = match attempt {
            Ok(Ok(workers)) => return workers,
            Ok(Err(reason)) => reason,
            Err(_) => LATE.to_owned(),
        };
        if failures == 0 {
            tracing::info!(%reason, "requests pass the coordinator of Citus until this node reaches all workers");
        }

        sleep(RETRY.pause(failures, rand::random())).await;
        failures = failures.saturating_add(1);
    }
}
