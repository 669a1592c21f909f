//! The storage of accounts, rosters, messages and rooms: one trait, and its back ends for SQLite,
//! PostgreSQL, Redis and memory.
//!
//! `muster_store` defines queries and writes as data, and this crate executes them. It sees only
//! names and bytes, and knows nothing about XMPP sessions. `muster_actors` and the commands of
//! `muster` are its callers.
//!
//! Requests take effect in the order in which [`Storage::query`] and [`Storage::write`]
//! are *called*. When their answers are awaited does not matter. [`Flag::Unordered`] describes the
//! one exception.
//!
//! Begin with the trait [`Storage`], and then read `memory.rs`, its simplest implementation.
//! [`open`] wraps the configured backend in layers that repeat failed writes, record metrics and
//! compress archives. SQLite has its own threads, while PostgreSQL and Redis share the workers of
//! `remote/`. The tests in `contract/` state what every backend must do.

mod bounds;
mod budget;
mod clock;
mod compression;
mod condition_tokens;
mod config;
#[cfg(test)]
mod contract;
mod durability;
mod error;
mod group_limit;
mod layer;
mod measured;
mod memory;
mod outage;
mod packing;
#[cfg(test)]
mod panic_tests;
mod pending;
mod postgres;
mod redis;
pub mod redis_stream;
mod remote;
pub mod restore_marker;
mod retrying;
mod scan;
mod search;
mod slots;
mod split;
mod sqlite;
mod watched;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use muster_cluster::{Epoch, Slot, ViewRegister};
use muster_store::catalogue::{Flag, has_flag};
use muster_store::{Query, QueueState, Reply, StoreError, Write};

pub use clock::{ClockOffset, clock_offset};
pub use compression::{CompressedArchives, compress_frame, decompress_frame};
pub use condition_tokens::lock_in_slot;
pub use config::{Config, Kind, Synchronous, Topology};
pub use durability::{Risk, RiskKind, check_durability, risks};
pub use error::StartError;
pub use measured::MeteredStorage;
pub use memory::Memory;
pub use muster_libpq::Url as PostgresUrl;
pub use outage::{has_outage, wait_for_store};
pub use pending::Pending;
pub use postgres::{Standbys, standbys};
pub use remote::RemoteStore;
pub use remote::access_log::{AccessChange, AccessLog};
pub use remote::recent_writes::muster_storage_missing_writes_total;
pub use retrying::RetryingStorage;
pub use scan::{Position, Record, ScanError, Visitor, scan, scan_map};
pub use split::SplitStorage;
pub use sqlite::Sqlite;
pub use watched::ListChanges;

/// A store. No call blocks, and every answer comes within a limited time, except with
/// [`Retry::UntilWritten`].
#[async_trait]
pub trait Storage: Send + Sync + 'static {
    /// Runs a query. Requests of one slot are served and answered in the order of the calls.
    fn query(&self, query: Query) -> Pending<Reply>;

    /// Runs several queries, and answers with their replies in the same order, or
    /// with the first error.
    ///
    /// Queries of one slot are one request: they take one place in the queue, and one
    /// round trip to a server.
    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        query_each(self, queries)
    }

    /// Writes a batch atomically. The answer means that it is durable.
    ///
    /// A batch is atomic within each slot. If slots lie on several servers (Redis Cluster, Citus),
    /// the slot of the fence is written first, and the others only if the fence holds. The same
    /// applies to the slot of each [`Write::Require`]. A late part never follows a part in its slot
    /// whose fence has the same slot and a higher epoch. A late part of a batch with a condition
    /// never follows a later batch with a condition on the same document.
    fn write(&self, batch: Batch) -> Pending<()>;

    /// The register that holds the view of the cluster.
    fn register(&self) -> Arc<dyn ViewRegister>;

    /// Whether the last attempt to reach the store succeeded.
    fn is_reachable(&self) -> bool;

    /// The number of requests that wait for their answers.
    fn waiting(&self) -> usize;

    /// The state of the queue of writes.
    fn queue_state(&self) -> QueueState {
        QueueState::Normal
    }

    /// The time for which the oldest unfinished write has waited.
    fn write_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Reports that the store had lost recent writes, as after a failover of the database, and that
    /// this process has repeated them. Returns the earliest time to which the store may have gone
    /// back. `None`: this has not happened since the last call.
    fn take_rollback(&self) -> Option<std::time::Instant> {
        None
    }

    /// A number that rises whenever the store lacks acknowledged writes of this process that
    /// cannot be repeated.
    fn losses(&self) -> u64 {
        0
    }

    /// The recent changes of access. `None`: the store has no server that could lose them.
    fn access_log(&self) -> Option<AccessLog> {
        None
    }

    /// The fields of lists that this process has written since the last call. Only a store from
    /// [`open`] notes them.
    fn take_list_changes(&self) -> ListChanges {
        ListChanges::new()
    }

    /// Serves earlier requests, then closes. Later calls are answered with
    /// [`muster_store::StoreError::Unavailable`].
    async fn close(&self);
}

/// Lets typed tables use a store directly. Writes through this trait have no fencing token.
impl muster_store::Store for dyn Storage + '_ {
    fn query(&self, query: Query) -> impl Future<Output = Result<Reply, StoreError>> {
        Storage::query(self, query)
    }

    fn write(&self, writes: Vec<Write>) -> impl Future<Output = Result<(), StoreError>> {
        Storage::write(self, Batch::unfenced(writes))
    }
}

/// Runs each query as a request of its own.
fn query_each(store: &(impl Storage + ?Sized), queries: Vec<Query>) -> Pending<Vec<Reply>> {
    Pending::all(
        queries
            .into_iter()
            .map(|query| store.query(query))
            .collect(),
    )
}

/// A store that recognises repeated batches. [`RetryingStorage`] needs this to repeat them.
pub trait Backend: Storage {
    /// Writes a batch like [`Storage::write`], but idempotently. The store remembers the highest
    /// number of each writer in each slot for an hour. A batch whose number is not higher has no
    /// effect and succeeds.
    ///
    /// Later requests can pass a batch with [`Retry::UntilWritten`], so the caller holds
    /// them until its answer.
    fn write_once(&self, batch_id: BatchId, batch: Arc<Batch>) -> Pending<()>;

    /// The time in which the caller should collect the records of messages. `None`: each
    /// write is sent at once.
    fn commit_delay(&self) -> Option<&CommitDelay> {
        None
    }

    /// Whether the slots are on several servers.
    fn is_sharded(&self) -> bool {
        false
    }
}

/// The time in which the records of messages are collected, so that they share one transaction.
#[derive(Clone, Debug)]
pub struct CommitDelay {
    /// The longest wait of a message at a quiet node.
    pub time: Duration,
    /// The same while many accounts or rooms have messages.
    pub time_under_load: Duration,
    /// The runtime of the store's thread. Writes that one of its tasks sends without a
    /// pause form one group.
    pub runtime: tokio::runtime::Handle,
}

/// Identifies a batch that may be repeated. The numbers of a writer rise within each slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchId {
    /// A random id of the writing process.
    pub writer: u64,
    /// The number of the batch. Below 2^53.
    pub number: u64,
    /// A time before the first attempt.
    created_at: std::time::Instant,
}

impl BatchId {
    /// The id for all attempts to write a batch.
    pub fn new(writer: u64, number: u64) -> Self {
        Self {
            writer,
            number,
            created_at: std::time::Instant::now(),
        }
    }
}

/// Writes that take effect together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The fencing token of the writer. None for administration, which is always allowed.
    pub fence: Option<FencingToken>,
    /// The writes, in order.
    pub writes: Vec<Write>,
    /// How long the batch is repeated while the store is unavailable.
    pub retry: Retry,
}

/// How long a batch is repeated while the store is unavailable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retry {
    /// For [`Config::QUEUE_TIME_MAX`]. A full queue refuses the batch.
    #[default]
    UntilTimeout,
    /// Without a time limit, also if the queue is full. The writer has checked
    /// [`Storage::queue_state`] before.
    UntilWritten {
        /// Other memory that the writer holds until then. It counts for `storage.queue_bytes_max`.
        held_bytes: usize,
    },
}

impl Batch {
    /// About how many bytes the batch keeps in memory while it waits.
    pub fn bytes(&self) -> usize {
        let held_bytes = if let Retry::UntilWritten { held_bytes } = self.retry {
            held_bytes
        } else {
            0
        };
        64 + held_bytes + budget::bytes_of(&self.writes)
    }

    /// Writes of the owner of a slot.
    pub fn fenced(slot: Slot, epoch: Epoch, writes: Vec<Write>) -> Self {
        Self {
            fence: Some(FencingToken {
                slot,
                epoch,
                source: None,
            }),
            writes,
            retry: Retry::UntilTimeout,
        }
    }

    /// Writes of an administrator.
    pub fn unfenced(writes: Vec<Write>) -> Self {
        Self {
            fence: None,
            writes,
            retry: Retry::UntilTimeout,
        }
    }

    /// The document and the value of each [`Write::Require`].
    fn conditions(&self) -> impl Iterator<Item = (&muster_store::Key, &Vec<u8>)> {
        debug_assert!(
            self.writes.is_sorted_by_key(|write| !write.is_condition()),
            "conditions come first"
        );
        self.writes.iter().map_while(|write| match write {
            Write::Require(key, value) => Some((key, value)),
            _ => None,
        })
    }

    fn is_conditional(&self) -> bool {
        self.conditions().next().is_some()
    }

    /// Whether the batch only records accepted messages, in archives or in tables with
    /// [`Flag::Collected`]. Their delivery does not wait for it.
    fn only_records_messages(&self) -> bool {
        let is_message = |write: &Write| match write {
            Write::Append(log, ..) if compression::ARCHIVES.contains(&log.collection) => true,
            Write::Append(key, ..) | Write::SetField(key, ..) => {
                has_flag(key.collection, Flag::Collected)
            }
            _ => false,
        };
        self.fence.is_some()
            && self.retry != Retry::UntilTimeout
            && self.writes.iter().all(is_message)
    }
}

/// A fencing token. A batch is refused with [`muster_store::StoreError::Stale`] if the store has
/// seen a higher epoch for this slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FencingToken {
    /// The slot that the writer owns.
    pub slot: Slot,
    /// The epoch of the writer's view. Below 2^53.
    pub epoch: Epoch,
    /// Set only when a batch is split into one part for each slot, and only in the parts outside
    /// the writer's own slot. `slot` is then the slot of the part, and `source` is the slot that
    /// the writer owns. The slot of the part keeps a separate epoch for each source.
    source: Option<Slot>,
}

/// Opens the configured store, and the store for archives if there is one. Adds retries,
/// metrics and compression.
///
/// # Errors
/// A store cannot be used; the error names the setting to fix. [`StartError::is_temporary`] tells
/// whether trying again later may help.
pub fn open(config: &Config) -> BoxFuture<'_, Result<Arc<dyn Storage>, StartError>> {
    // The box makes this crate compile the workers: see the profile `release` in the
    // workspace's manifest.
    Box::pin(open_all(config))
}

/// Opens the main store and the store for archives, and adds the layers that both share.
async fn open_all(config: &Config) -> Result<Arc<dyn Storage>, StartError> {
    let store = match config.archive.as_deref() {
        None => open_one(config).await?,
        Some(archive) => {
            let main = Config {
                indexes_archives: false,
                ..config.clone()
            };
            let archive = Config {
                indexes_archives: config.indexes_archives,
                ..archive.clone()
            };
            Arc::new(SplitStorage::new(
                open_one(&main).await?,
                open_one(&archive).await?,
            ))
        }
    };

    Ok(Arc::new(watched::WatchedLists::new(
        CompressedArchives::new(store, config.compresses_archives),
    )))
}

/// Opens one backend, and adds retries and metrics.
async fn open_one(config: &Config) -> Result<Arc<dyn Storage>, StartError> {
    let store: Arc<dyn Backend> = match config.kind {
        Kind::Memory => Arc::new(Memory::default()),
        Kind::Sqlite => Arc::new(Sqlite::open(config)?),
        Kind::Redis => Arc::new(redis::open(config).await?),
        Kind::Postgres => Arc::new(postgres::open(config).await?),
    };

    let retrying = RetryingStorage::new(store, config.queue_bytes_max, Config::QUEUE_TIME_MAX)?;
    retrying.report_to(outage::observer(config));
    Ok(Arc::new(MeteredStorage::new(Arc::new(retrying))))
}

/// Opens the store of a starting node, and waits as long as it cannot be reached. Refuses a store
/// that can lose acknowledged writes.
///
/// # Errors
/// The error is permanent, so a retry cannot help.
pub async fn open_when_reachable(config: &Config) -> Result<Arc<dyn Storage>, StartError> {
    let outage = muster_metrics::Outage::of("start", "");
    loop {
        let opened = match check_durability(config).await {
            Ok(()) => open(config).await,
            Err(error) => Err(error),
        };
        match opened {
            Err(error) if error.is_temporary() => outage::pause_start(&outage, error).await,
            opened => return opened.inspect(|_| outage::record_success(&outage)),
        }
    }
}
