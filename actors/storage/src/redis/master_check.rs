//! Polls the sentinels for the current master. A master that hung or was partitioned may not know
//! that it was replaced. It keeps accepting writes, and loses them when it becomes a replica. So
//! the node switches as soon as the sentinels name another master.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redis::Client;
use tokio::time;

use super::server::Sentinels;

/// Interval between two queries. Recent writes are kept much longer.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Counts the changes of the master. Without sentinels it never changes.
#[derive(Default)]
pub(super) struct MasterGeneration {
    /// The number of replaced masters.
    generation: AtomicU64,
    /// The address of the current master.
    master: Mutex<String>,
    /// These connections are separate, so a hanging sentinel does not delay other connections.
    sentinels: Option<tokio::sync::Mutex<Sentinels>>,
}

impl MasterGeneration {
    /// A master that these sentinels watch.
    pub(super) fn watched_by(sentinels: Sentinels) -> Self {
        Self {
            sentinels: Some(tokio::sync::Mutex::new(sentinels)),
            ..Self::default()
        }
    }

    /// The generation of the master. A connection from an older generation leads to
    /// a replaced master.
    pub(super) fn current(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The node uses this master from now on.
    pub(super) fn accept(&self, master: &Client) {
        self.replace(master);
    }

    /// Follows the answers of the sentinels. Never returns.
    pub(super) async fn watch(&self) {
        let Some(sentinels) = &self.sentinels else {
            return;
        };

        let mut sentinels = sentinels.lock().await;
        loop {
            time::sleep(POLL_INTERVAL).await;
            let Ok(master) = sentinels.master().await else {
                continue;
            };
            if self.replace(&master) {
                tracing::info!("Sentinel reports another master; this node switches to it");
                self.generation.fetch_add(1, Ordering::AcqRel);
            }
        }
    }

    /// Sets the master, and returns whether it has changed.
    fn replace(&self, master: &Client) -> bool {
        let named = master.get_connection_info().addr().to_string();
        let mut master = self.master.lock();
        let other = *master != named;
        *master = named;
        other
    }
}
