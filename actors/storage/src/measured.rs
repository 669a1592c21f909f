//! Measures a store: the duration of requests, failures, and waiting requests.

use std::sync::Arc;
use std::time::Instant;

use muster_metrics::{Counter, Gauge, Histogram};
use muster_store::{Query, Reply, StoreError};

use super::{Batch, Pending, Storage, layer};

muster_metrics::declare! {
    Histogram muster_storage_seconds(op): "Latency of requests to the store, by op (query, write).";
    Counter muster_storage_errors_total(kind):
        "Requests that the store did not serve, by kind (unavailable, stale, failed).";
    Gauge muster_storage_waiting(): "Requests that wait for the store.";
    Gauge muster_storage_reachable(): "1 if the store was reached by the last attempt, else 0.";
}

/// A store that records metrics.
pub struct MeteredStorage {
    store: Arc<dyn Storage>,
    meters: &'static Meters,
}

/// The metric handles are cached, because a lookup by labels costs more than a request.
struct Meters {
    query: Histogram,
    write: Histogram,
    unavailable: Counter,
    stale: Counter,
    failed: Counter,
    waiting: Gauge,
    reachable: Gauge,
}

impl MeteredStorage {
    /// Measures this store. The metrics recorder must be installed already.
    pub fn new(store: Arc<dyn Storage>) -> Self {
        let measured = Self {
            store,
            meters: Meters::shared(),
        };
        measured.update_gauges();
        measured
    }

    fn update_gauges(&self) {
        self.meters.waiting.set(self.store.waiting() as f64);
        self.meters
            .reachable
            .set(if self.store.is_reachable() { 1.0 } else { 0.0 });
    }
}

impl Meters {
    fn shared() -> &'static Self {
        static METERS: std::sync::OnceLock<Meters> = std::sync::OnceLock::new();
        METERS.get_or_init(|| Self {
            query: muster_storage_seconds("query"),
            write: muster_storage_seconds("write"),
            unavailable: muster_storage_errors_total("unavailable"),
            stale: muster_storage_errors_total("stale"),
            failed: muster_storage_errors_total("failed"),
            waiting: muster_storage_waiting(),
            reachable: muster_storage_reachable(),
        })
    }

    fn count<T>(&self, answer: &Result<T, StoreError>) {
        match answer {
            Ok(_) => {}
            Err(StoreError::Unavailable(_)) => self.unavailable.increment(1),
            Err(StoreError::Stale) => self.stale.increment(1),
            Err(StoreError::Failed(_) | StoreError::Damaged(_)) => self.failed.increment(1),
        }
    }
}

fn observe_query<T>(since: Instant, answer: &Result<T, StoreError>) {
    let meters = Meters::shared();
    meters.query.record(since.elapsed());
    meters.count(answer);
}

fn observe_write(since: Instant, answer: &Result<(), StoreError>) {
    let meters = Meters::shared();
    meters.write.record(since.elapsed());
    meters.count(answer);
}

impl layer::Layer for MeteredStorage {
    fn inner(&self) -> &dyn Storage {
        &*self.store
    }

    fn query(&self, query: Query) -> Pending<Reply> {
        let since = Instant::now();
        let pending = self.store.query(query).observed(since, observe_query);
        self.update_gauges();
        pending
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        let since = Instant::now();
        let pending = self.store.query_all(queries).observed(since, observe_query);
        self.update_gauges();
        pending
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        let since = Instant::now();
        let pending = self.store.write(batch).observed(since, observe_write);
        self.update_gauges();
        pending
    }

    fn is_reachable(&self) -> bool {
        let reachable = self.store.is_reachable();
        self.update_gauges();
        reachable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Memory, contract};

    #[test]
    fn a_metered_store_holds_the_contract() {
        contract::run(contract::holds(Arc::new(MeteredStorage::new(Arc::new(
            Memory::default(),
        )))));
    }
}
