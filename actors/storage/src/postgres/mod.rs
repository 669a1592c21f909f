//! The shared store in PostgreSQL 12 or later, or an engine that speaks its protocol (YugabyteDB, CockroachDB).
//!
//! A group of writes is one transaction. A few connections serve the slots in parallel; each slot always uses the same one.

mod errors;
mod plan;
mod schema;
mod server;
mod session;
mod statements;
#[cfg(test)]
mod tests;
mod transaction;
mod worker;

use std::sync::Arc;
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::StartError;
use super::config::Config;
use super::remote::{RemoteStore, WorkerHandle, WorkerPool};
use server::Server;

/// Connections of each node.
const WORKERS: usize = 4;

type Started = Result<(WorkerPool, Handle), StartError>;

/// Connects, creates or updates the schema, and starts the thread.
///
/// # Errors
/// The settings are invalid, or PostgreSQL refuses them or cannot be reached. The error names the fix.
pub async fn open(config: &Config) -> Result<RemoteStore, StartError> {
    let server = Server::new(config)?;
    let (started, ready) = oneshot::channel();
    thread::Builder::new()
        .name("store-postgres".to_owned())
        .spawn(move || serve(server, started))
        .map_err(StartError::Thread)?;
    let (workers, runtime) = ready.await.expect("the thread answers before it ends")?;
    Ok(RemoteStore::new(workers, runtime, config.queue_bytes_max))
}

/// The thread: prepares the schema, then runs all workers to their ends.
fn serve(server: Server, started: oneshot::Sender<Started>) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(started.send(Err(StartError::Thread(error)))),
    };
    runtime.block_on(async move {
        if let Err(error) = schema::prepare(&server).await {
            return drop(started.send(Err(error)));
        }
        let server = Arc::new(server);
        let (mut all, mut running) = (Vec::new(), Vec::new());
        for _ in 0..WORKERS {
            let (worker, queue, reachable) = WorkerHandle::new();
            all.push(worker);
            running.push(tokio::spawn(worker::run(Arc::clone(&server), queue, reachable)));
        }
        let of_slot = |slot, workers| usize::from(slot) % workers;
        let _ = started.send(Ok((WorkerPool { all, of_slot, whole: true }, Handle::current())));
        for worker in running {
            let _ = worker.await;
        }
    });
}
