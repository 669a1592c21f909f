//! The store as an import uses it: alone, with backpressure, and with patience during an outage.
//!
//! Running nodes keep accounts and rooms in memory, and would overwrite imported data. So no node may run. A lock in the store
//! keeps other imports out. The first write takes it, so a run without changes writes nothing.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::storage::{Batch, Pending, Retry, Storage};
use muster_actors::{AccountService, invalidate_snapshots, now};
use muster_cluster::{Epoch, RegisterError, admission};
use muster_proto::accounts::stored::{self, CREDENTIALS};
use muster_proto::sasl::Credentials;
use muster_proto::site::table::SITES;
use muster_proto::store::catalogue::Table;
use muster_proto::store::{CLUSTER, Page, Select, StoreError, Write};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::{ImportError, Installation, Result};
use crate::ledger::IMPORTS;

/// The owner of records that belong to no address. No address has a space.
pub(super) const OWNER: &str = "muster import";
/// The lock of an import that has died expires after this time, in milliseconds.
const LOCK_LIFETIME: u64 = 10_000;
/// The interval at which the lock is renewed, and a failed request is repeated.
const INTERVAL: Duration = Duration::from_secs(1);
/// The import ends if the store is unavailable for this time.
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(120);

/// The store.
pub(super) struct Target {
    /// Runs operations on accounts and groups. They may only write after [`Target::begin`].
    pub host: AccountService,
    storage: Arc<dyn Storage>,
    is_dry_run: bool,
    /// The epoch of the view while no node ran.
    epoch: Epoch,
    /// The document of the lock, as this process has last seen or written it.
    lock: Mutex<Option<Vec<u8>>>,
    is_locked: Cell<bool>,
    /// The next writes to indexes. They are stored first, because a batch is atomic only within a slot.
    indexes: RefCell<Vec<Write>>,
    /// The next batches, each for one owner.
    batches: RefCell<Vec<Vec<Write>>>,
    in_flight: RefCell<Vec<Pending<()>>>,
}

/// Repeats a request while the store is unavailable.
pub(super) async fn patiently<T>(request: impl AsyncFn() -> std::result::Result<T, StoreError>) -> Result<T> {
    let start = Instant::now();
    loop {
        match request().await {
            Err(StoreError::Unavailable(_)) if start.elapsed() < OUTAGE_TIME_MAX => sleep(INTERVAL).await,
            outcome => return Ok(outcome?),
        }
    }
}

fn unavailable(error: RegisterError) -> StoreError {
    StoreError::Unavailable(error.0)
}

fn other_import() -> ImportError {
    ImportError::Busy("another import uses this store. Wait until it ends, and run this one again".into())
}

impl Target {
    /// Checks that no node and no other import uses the store. Waits until the lock of an import that has died expires.
    pub async fn open(
        installation: &dyn Installation,
        storage: Arc<dyn Storage>,
        is_dry_run: bool,
    ) -> Result<Self> {
        let host = AccountService::of_store(storage.clone(), installation.options().clone(), None);
        let (epoch, lock, is_locked, indexes, batches, in_flight) = Default::default();
        let mut target =
            Self { host, storage, is_dry_run, epoch, lock, is_locked, indexes, batches, in_flight };
        if target.read(SITES.get(CLUSTER)).await?.is_some() {
            return Err(ImportError::Busy(
                "this store belongs to a site, and an import cannot ask the other sites whether a name is free. Import \
                 before the cluster becomes a site"
                    .into(),
            ));
        }
        if is_dry_run {
            return Ok(target);
        }
        target.epoch = target.epoch().await?;
        let (register, lock) = (target.storage.register(), installation.process_lock());
        let nodes =
            patiently(async || admission::running(&*register, lock.as_ref()).await.map_err(unavailable));
        if let Some(node) = nodes.await?.first() {
            return Err(ImportError::Busy(format!(
                "the node {node} is running, and would overwrite imported data. Stop all nodes, import, and start them \
                 again. --dry-run works beside running nodes"
            )));
        }
        let seen = target.read_lock().await?;
        let expiry = seen.as_deref().and_then(|json| serde_json::from_slice::<(u64, u64)>(json).ok());
        let millis = expiry.map_or(0, |(expiry, _)| expiry.saturating_sub(now().0).min(LOCK_LIFETIME));
        let began = std::time::Instant::now();
        while began.elapsed().as_millis() < u128::from(millis) {
            sleep(INTERVAL / 4).await;
            if target.read_lock().await? != seen {
                return Err(other_import());
            }
        }
        *target.lock.get_mut() = seen;
        Ok(target)
    }

    async fn epoch(&self) -> Result<Epoch> {
        patiently(async || admission::epoch(&*self.storage.register()).await.map_err(unavailable)).await
    }

    /// Replaces the lock, unless another import has changed it since this process saw it.
    async fn write_lock(&self, expiry: u64) -> Result {
        let mut seen = self.lock.lock().await;
        let new = format!("[{expiry},{}]", rand::random::<u64>()).into_bytes();
        let swap = Write::swap(IMPORTS.key(OWNER), seen.clone(), new.clone());
        patiently(async || self.storage.write(Batch::unfenced(vec![swap.clone()])).await).await?;
        if self.read_lock().await?.as_ref() != Some(&new) {
            self.is_locked.set(false);
            return Err(other_import());
        }
        *seen = Some(new);
        Ok(())
    }

    /// Renews the lock while this import has it. Returns only if that fails.
    pub async fn keep_lock(&self) -> ImportError {
        loop {
            sleep(INTERVAL).await;
            if self.is_locked.get()
                && let Err(error) = self.write_lock(now().0 + LOCK_LIFETIME).await
            {
                return error;
            }
        }
    }

    /// Prepares writes: takes the lock, and checks that no node has started. Returns `false` in a dry run.
    pub async fn begin(&self) -> Result<bool> {
        if self.is_dry_run {
            return Ok(false);
        }
        if !self.is_locked.get() {
            self.write_lock(now().0 + LOCK_LIFETIME).await?;
            patiently(async || invalidate_snapshots(&*self.storage).await).await?;
            self.is_locked.set(true);
        }
        if self.epoch().await? != self.epoch {
            let text = "a node has started during the import. Stop it and run the import again: it continues";
            return Err(ImportError::Busy(text.into()));
        }
        Ok(true)
    }

    /// Queues writes. Those to keys of `owner` take effect together, after all others.
    pub fn write(&self, owner: &str, writes: Vec<Write>) {
        if self.is_dry_run {
            return;
        }
        let (own, indexes): (Vec<_>, Vec<_>) =
            writes.into_iter().partition(|write| *write.key().owner == *owner);
        self.indexes.borrow_mut().extend(indexes);
        self.batches.borrow_mut().extend((!own.is_empty()).then_some(own));
    }

    /// Waits for the batches before, and sends the queued ones. So at most one chunk waits for the store.
    pub async fn flush(&self) -> Result {
        let (indexes, batches) = (self.indexes.take(), self.batches.take());
        if indexes.is_empty() && batches.is_empty() {
            return Ok(());
        }
        try_join_all(self.in_flight.take()).await?;
        self.begin().await?;
        // During a long outage the renewal of the lock fails, and ends the import.
        let retry = Retry::UntilWritten { held_bytes: 0 };
        let send = |writes| self.storage.write(Batch { fence: None, writes, retry });
        send(indexes).await?;
        self.in_flight.replace(batches.into_iter().map(send).collect());
        Ok(())
    }

    /// Waits until all queued writes are stored.
    pub async fn settle(&self) -> Result {
        self.flush().await?;
        try_join_all(self.in_flight.take()).await?;
        Ok(())
    }

    /// Releases the lock. If that fails, the lock expires.
    pub async fn close(&self) -> Result {
        if self.is_locked.get() && self.storage.is_reachable() {
            // A renewal can have been interrupted between its write and its check.
            *self.lock.lock().await = self.read_lock().await?;
            self.write_lock(0).await?;
        }
        Ok(())
    }

    /// Runs a query, and waits for a store that is unavailable.
    pub async fn read<T>(&self, select: Select<T>) -> Result<T> {
        let reply = patiently(async || self.storage.query(select.query.clone()).await).await?;
        Ok((select.decode)(reply)?)
    }

    /// The credentials of an account: see [`stored::account`].
    pub async fn account(&self, address: &BareJid) -> Result<Option<Credentials>> {
        Ok(self.read(CREDENTIALS.raw().get(address)).await?.map(|json| stored::decode(address, &json)))
    }

    async fn read_lock(&self) -> Result<Option<Vec<u8>>> {
        self.read(IMPORTS.table.document().get(OWNER)).await
    }

    /// The entry of a log with this id.
    pub async fn entry(&self, log: &'static Table, owner: &str, id: u64) -> Result<Option<Vec<u8>>> {
        let page = Page { after: id.checked_sub(1), before: Some(id + 1), limit: 1, newest: false };
        Ok(self.read(log.log().page(owner, page)).await?.pop().map(|(_, value)| value))
    }
}
