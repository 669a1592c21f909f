//! The shared store: Redis, alone, behind sentinels, or as a Redis Cluster.
//!
//! Each group of requests is one pipeline. A Redis Cluster has several workers, so that an unreachable part of it does not
//! delay the others.

mod cluster_slot;
mod commands;
mod errors;
mod master_check;
mod recent_writes;
mod register;
mod script;
mod server;
#[cfg(test)]
pub(crate) mod tests;
mod worker;

use std::sync::Arc;
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::StartError;
use super::config::Config;
use super::remote::{RemoteStore, WorkerHandle, WorkerPool};
use server::Server;

/// Workers for a Redis Cluster. Each has its own connections. While a worker looks for a server that is gone, it serves nothing.
const CLUSTER_WORKERS: usize = 16;

type Started = Result<(WorkerPool, Handle), StartError>;

/// Connects, and starts the thread.
///
/// # Errors
/// The settings are invalid, or Redis refuses the login or cannot be reached. The error names the fix.
pub async fn open(config: &Config) -> Result<RemoteStore, StartError> {
    let server = Server::new(config)?;
    let (started, ready) = oneshot::channel();
    thread::Builder::new()
        .name("store-redis".to_owned())
        .spawn(move || serve(server, started))
        .map_err(StartError::Thread)?;
    let (workers, runtime) = ready.await.expect("the thread answers before it ends")?;
    Ok(RemoteStore::new(workers, runtime, config.queue_bytes_max))
}

/// The thread: connects, then runs all workers to their ends.
fn serve(mut server: Server, started: oneshot::Sender<Started>) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(started.send(Err(StartError::Thread(error)))),
    };
    runtime.block_on(async move {
        if let Err(error) = server.start().await {
            return drop(started.send(Err(error)));
        }
        let whole = !server.is_cluster();
        let server = Arc::new(server);
        let watched = Arc::clone(&server);
        tokio::spawn(async move { watched.master_check().watch().await });
        let count = if whole { 1 } else { CLUSTER_WORKERS };
        let (mut all, mut running) = (Vec::new(), Vec::new());
        for number in 0..count {
            let (worker, queue, reachable) = WorkerHandle::new();
            all.push(worker);
            let slot = cluster_slot::slot_of_worker(number, count);
            running.push(tokio::spawn(worker::run(Arc::clone(&server), slot, queue, reachable)));
        }
        let _ =
            started.send(Ok((WorkerPool { all, of_slot: cluster_slot::worker, whole }, Handle::current())));
        for worker in running {
            let _ = worker.await;
        }
    });
}
