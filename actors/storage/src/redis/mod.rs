//! The shared store: Redis, alone, behind sentinels, or as a Redis Cluster.
//!
//! Each group of requests is one pipeline. A Redis Cluster has several lanes, so that an unreachable part of it does not
//! delay the others.

mod cluster_slot;
mod commands;
mod faults;
mod lane;
mod master_check;
mod recent_writes;
mod register;
mod script;
mod server;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::StartError;
use super::config::Config;
use super::remote::{Lane, Lanes, RemoteStore};
use server::Server;

/// Lanes to a Redis Cluster. Each has its own connections. While a lane looks for a server that is gone, it serves nothing.
const CLUSTER_LANES: usize = 16;

type Started = Result<(Lanes, Handle), StartError>;

/// Connects, and starts the thread.
///
/// # Errors
/// The settings are invalid, or Redis refuses the log-in or cannot be reached. The error names the fix.
pub async fn open(config: &Config) -> Result<RemoteStore, StartError> {
    let server = Server::new(config)?;
    let (started, ready) = oneshot::channel();
    thread::Builder::new()
        .name("store-redis".to_owned())
        .spawn(move || serve(server, started))
        .map_err(StartError::Thread)?;
    let (lanes, runtime) = ready.await.expect("the thread answers before it ends")?;
    Ok(RemoteStore::new(lanes, runtime, config.queue_bytes_max))
}

/// The thread: connects, then runs all lanes to their ends.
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
        let count = if whole { 1 } else { CLUSTER_LANES };
        let (mut all, mut running) = (Vec::new(), Vec::new());
        for number in 0..count {
            let (lane, queue, reachable) = Lane::new();
            all.push(lane);
            let slot = cluster_slot::slot_of_lane(number, count);
            running.push(tokio::spawn(lane::run(Arc::clone(&server), slot, queue, reachable)));
        }
        let _ = started.send(Ok((Lanes { all, of_slot: cluster_slot::lane, whole }, Handle::current())));
        for lane in running {
            let _ = lane.await;
        }
    });
}
