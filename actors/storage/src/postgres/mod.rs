//! The shared store in PostgreSQL 12 or later.
//!
//! A group of writes is one statement, and so is a group of queries. A few connections serve the
//! slots in parallel; each slot always uses the same one. Only the records of messages share one
//! connection, after they were collected for a short time.

mod citus;
mod connection;
mod direct;
mod durability;
mod errors;
mod function;
mod late;
mod listed_standbys;
mod long_fields;
mod maintenance;
mod partitions;
mod plan;
mod queries;
mod query_sql;
mod refusal;
mod register;
mod scan;
mod schema;
mod search;
mod server;
mod session;
mod sql;
mod standbys;
#[cfg(test)]
pub(crate) mod tests;
mod tls;
mod worker;
mod write_sql;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use super::config::Config;
use super::remote::recent_writes::RecentWrites;
use super::remote::worker::Workers;
use super::remote::{self, RemoteStore};
use super::{ClockOffset, StartError};
use durability::DurabilityWatch;
pub(super) use durability::risks;
use muster_cluster::Slot;
pub(super) use scan::scan;
use server::Server;
pub use standbys::{Standbys, standbys};
use worker::StoreWorker;

/// The time in which a node collects messages for one transaction.
const COMMIT_DELAY: Duration = Duration::from_millis(20);
/// The same under load. With the commit, it stays below the delay from which
/// users count as waiting.
const COMMIT_DELAY_UNDER_LOAD: Duration = Duration::from_millis(60);

/// Connects, creates or updates the schema, and starts the threads.
///
/// # Errors
/// The settings are invalid, or PostgreSQL refuses them or cannot be reached. The
/// error names the fix.
pub async fn open(config: &Config) -> Result<RemoteStore, StartError> {
    let mut server = Server::new(config)?;
    let connections = config.connections.max(1);
    let has_index = config.indexes_archives;
    let recent = RecentWrites::new(config, connections);
    let none = RecentWrites::new(config, 0);
    let checked = (!config.accept_data_loss).then(|| config.clone());

    let connect = move || async move {
        server.is_distributed = schema::prepare(&server, has_index).await?;
        let server = Arc::new(server);
        let watch = checked.map(|config| DurabilityWatch::start(&config, recent.clone()));
        let watch = watch.transpose()?.map(Arc::new);
        let of_slots = (0..connections)
            .map(|_| StoreWorker::new(server.clone(), recent.clone(), watch.clone()))
            .collect();
        tokio::spawn(muster_cluster::critical::task(
            "store-maintenance",
            maintenance::repeat(server.clone()),
        ));
        let allows_multi_slot = !server.is_distributed;
        Ok(Workers {
            of_slots,
            register: StoreWorker::new(server, none, watch),
            allows_multi_slot,
        })
    };

    let of_slot = |slot: Slot, workers: usize| slot.index() % workers;
    let store = remote::worker::open(config, "store-postgres", of_slot, connect).await?;
    Ok(store.with_commit_delay(COMMIT_DELAY, COMMIT_DELAY_UNDER_LOAD))
}

/// Reads the clock of the primary.
pub(super) async fn clock_offset(config: &Config) -> Result<ClockOffset, String> {
    let server = Server::new(config).map_err(|error| error.to_string())?;
    let reading = async { ClockOffset::measure(sql::time(&*server.connect().await?)).await };
    reading.await.map_err(|error| errors::text(&error))
}
