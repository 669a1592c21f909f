//! A store that wraps one other store, and passes on each call that it does not change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use muster_cluster::ViewRegister;
use muster_store::{Query, QueueState, Reply};

use super::{AccessLog, Batch, ListChanges, Pending, Storage};

/// The methods of [`Storage`] that a wrapper can change. The wrapped store answers all others.
///
/// Do not import this trait beside [`Storage`], because their methods have the same names.
pub(crate) trait Layer: Send + Sync + 'static {
    /// The wrapped store.
    fn inner(&self) -> &dyn Storage;

    fn query(&self, query: Query) -> Pending<Reply> {
        self.inner().query(query)
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        self.inner().query_all(queries)
    }

    fn write(&self, batch: Batch) -> Pending<()>;

    fn is_reachable(&self) -> bool {
        self.inner().is_reachable()
    }

    fn take_list_changes(&self) -> ListChanges {
        self.inner().take_list_changes()
    }
}

#[async_trait]
impl<L: Layer> Storage for L {
    fn query(&self, query: Query) -> Pending<Reply> {
        Layer::query(self, query)
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        Layer::query_all(self, queries)
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        Layer::write(self, batch)
    }

    fn is_reachable(&self) -> bool {
        Layer::is_reachable(self)
    }

    fn take_list_changes(&self) -> ListChanges {
        Layer::take_list_changes(self)
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        self.inner().register()
    }

    fn waiting(&self) -> usize {
        self.inner().waiting()
    }

    fn queue_state(&self) -> QueueState {
        self.inner().queue_state()
    }

    fn write_delay(&self) -> Duration {
        self.inner().write_delay()
    }

    fn take_rollback(&self) -> Option<Instant> {
        self.inner().take_rollback()
    }

    fn losses(&self) -> u64 {
        self.inner().losses()
    }

    fn access_log(&self) -> Option<AccessLog> {
        self.inner().access_log()
    }

    async fn close(&self) {
        self.inner().close().await;
    }
}
