//! The shared store in PostgreSQL 12 or later, or an engine that speaks its protocol (YugabyteDB, CockroachDB).
//!
//! A group of writes is one transaction. A few connections serve the slots in parallel; each slot always uses the same one.

mod errors;
mod plan;
mod scan;
mod schema;
mod search;
mod server;
mod session;
mod standbys;
mod statements;
#[cfg(test)]
mod tests;
mod transaction;
mod worker;

use std::sync::Arc;

use super::config::Config;
use super::remote::{self, RemoteStore};
use super::{ClockOffset, StartError};
pub(super) use scan::scan;
use server::Server;
pub use standbys::{Standbys, standbys};
use worker::StoreWorker;

/// Connections of each node.
const WORKERS: usize = 4;

/// Connects, creates or updates the schema, and starts the thread.
///
/// # Errors
/// The settings are invalid, or PostgreSQL refuses them or cannot be reached. The error names the fix.
pub async fn open(config: &Config) -> Result<RemoteStore, StartError> {
    let server = Server::new(config)?;
    let has_index = config.indexes_archives;
    let connect = move || async move {
        schema::prepare(&server, has_index).await?;
        let server = Arc::new(server);
        let workers: Vec<_> = (0..WORKERS).map(|_| StoreWorker::new(Arc::clone(&server))).collect();
        Ok::<_, StartError>((workers, true))
    };
    remote::worker::open(config, "store-postgres", |slot, workers| usize::from(slot) % workers, connect).await
}

/// Reads the clock of the primary.
pub(super) async fn clock_offset(config: &Config) -> Result<ClockOffset, String> {
    let server = Server::new(config).map_err(|error| error.to_string())?;
    let reading = async { ClockOffset::measure(server.connect().await?.time()).await };
    reading.await.map_err(|error| errors::text(&error))
}
