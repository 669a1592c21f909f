//! The tests that every store must pass.

pub(crate) mod access;
mod batched_reads;
pub(crate) mod events;
pub(crate) mod external;
mod fencing;
mod idempotence;
mod order;
pub(crate) mod outcomes;
pub(crate) mod random;
mod register;
pub(crate) mod scan;
pub(crate) mod search;
mod shapes;

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_store::{Key, Page, Query, Reply, StoreError, Write};

use super::{Backend, Batch, Storage};

// The tests do not link the crate that declares these tables.
muster_store::table! {
    _ARCHIVE: Log<()> = "archive", Codec::EMPTY,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [WithArchives];
    _HISTORY: Log<()> = "history", Codec::EMPTY,
    owner: Room, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [WithArchives];
    _ROOMS: Map<str, ()> = "rooms", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Indexed, Paged];
    _LIST_TERMS: Map<str, ()> = "list-terms", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
    _EVENTS: Map<str, ()> = "test-events", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip,
    flags: [Paged, Collected, Unordered];
    _HEADS: Map<str, ()> = "test-heads", Codec::EMPTY,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Collected];
    _UNCONFIRMED: Log<()> = "test-unconfirmed", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Collected];
}

/// A store under test.
#[derive(Clone)]
pub(crate) struct StoreUnderTest(pub(crate) Arc<dyn Storage>);

/// Runs all tests. Each has its own owners, so one store serves all.
pub(crate) async fn holds(store: Arc<dyn Storage>) {
    let subject = StoreUnderTest(store);
    shapes::play(&subject).await;
    random::play(&subject).await;
    search::play(&subject).await;
    order::play(&subject).await;
    batched_reads::play(&subject).await;
    fencing::play(&subject).await;
    register::play(&subject).await;
}

/// Runs all tests, and those of repeated writes.
pub(crate) async fn backend_holds(store: Arc<dyn Backend>) {
    idempotence::play(&store).await;
    events::play(&store).await;
    holds(store).await;
}

/// Runs a future on a current-thread runtime, like an arbiter does.
pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

pub(crate) const DOCUMENT: &str = "test-document";
pub(crate) const MAP: &str = "test-map";
pub(crate) const LOG: &str = "test-log";

/// Waits until the store has found its server again.
pub(crate) async fn until_reachable(store: &dyn Backend) {
    let until = Instant::now() + muster_kit::WAIT_TIME_MAX;
    while !store.is_reachable() {
        assert!(Instant::now() < until, "the store is not found again");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) fn document(owner: &str) -> Key {
    Key::new(DOCUMENT, owner)
}

pub(crate) fn map(owner: &str) -> Key {
    Key::new(MAP, owner)
}

pub(crate) fn log(owner: &str) -> Key {
    Key::new(LOG, owner)
}

pub(crate) fn all() -> Page {
    Page {
        limit: usize::MAX,
        ..Page::default()
    }
}

impl StoreUnderTest {
    pub(crate) async fn write(&self, writes: impl Into<Vec<Write>>) {
        self.try_write(Batch::unfenced(writes.into()))
            .await
            .unwrap();
    }

    pub(crate) async fn try_write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch).await
    }

    pub(crate) async fn document(&self, owner: &str) -> Option<Vec<u8>> {
        match self
            .0
            .query(Query::Document(document(owner)))
            .await
            .unwrap()
        {
            Reply::Document(value) => value,
            other => panic!("a document was asked for: {other:?}"),
        }
    }

    pub(crate) async fn field(&self, owner: &str, field: &str) -> Option<Vec<u8>> {
        match self
            .0
            .query(Query::Field(map(owner), field.to_owned()))
            .await
            .unwrap()
        {
            Reply::Document(value) => value,
            other => panic!("a field was asked for: {other:?}"),
        }
    }

    pub(crate) async fn map(&self, owner: &str) -> Vec<(String, Vec<u8>)> {
        match self.0.query(Query::Map(map(owner))).await.unwrap() {
            Reply::Map(fields) => fields,
            other => panic!("a map was asked for: {other:?}"),
        }
    }

    pub(crate) async fn page(&self, owner: &str, page: Page) -> Vec<(u64, Vec<u8>)> {
        match self.0.query(Query::Page(log(owner), page)).await.unwrap() {
            Reply::Page(entries) => entries,
            other => panic!("a page was asked for: {other:?}"),
        }
    }

    pub(crate) async fn count(&self, key: Key) -> u64 {
        match self.0.query(Query::Count(key)).await.unwrap() {
            Reply::Count(count) => count,
            other => panic!("a count was asked for: {other:?}"),
        }
    }
}
