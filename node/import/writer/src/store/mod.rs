//! The store as an import or a restore uses it: beside running nodes, at a pace that yields to
//! users, and with patience during an outage.
//!
//! Nodes keep accounts and rooms in memory, so a command changes only addresses that are in
//! [maintenance](muster_proto::maintenance). It talks only to the store, so the death of a node
//! does not stop it. The work inside [`Target::run`] has these steps:
//!
//! 1. [`Target::begin_maintenance`]. Whatever the command has read about these addresses before can
//!    be out of date.
//! 2. [`Target::read`], [`Target::write`], [`Target::flush`] and [`Target::set_progress`].
//!    [`Target::in_lockstep`] shares the flushes of many addresses.
//! 3. [`Target::finish`], which returns the addresses to service.
//!
//! If the command fails or dies, its addresses stay in maintenance. The same command continues, or
//! [`crate::cancel`] gives the work up. A backup has the marks and the jobs, so an address with a
//! mark in a backup can be incomplete there.

mod lock;
mod lockstep;
mod maintenance;
mod pace;
mod sites;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_actors::AccountService;
use muster_actors::storage::{Batch, Storage};
use muster_cluster::Epoch;
use muster_proto::accounts::stored::{self, CREDENTIALS};
use muster_proto::hooks::FEATURES;
use muster_proto::lists::index;
use muster_proto::maintenance::{FIELD, Mark};
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteTable;
use muster_proto::site::table::SITES;
use muster_proto::store::catalogue::Table;
use muster_proto::store::{CLUSTER, Page, Select, StoreError, Write};
use muster_proto::versions::Versions;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use self::lock::CommandLock;
use self::lockstep::Lockstep;
use self::pace::Pace;
use super::{ImportError, Installation, Refusal, Result};
use crate::jobs::{Job, JobKind};

/// The owner of records that belong to no address. No address has a space.
pub(super) const OWNER: &str = "muster import";
/// The interval at which the command reports its progress, asks for the delay of users, and
/// repeats a failed request.
const INTERVAL: Duration = Duration::from_secs(1);
/// The command ends if the store is unavailable for this time.
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(120);
/// The number of writes after which a batch is full while nodes run. The writes of users can
/// wait for one batch.
const SHARED_BATCH_WRITES: usize = 256;
/// The same while no node runs.
const EXCLUSIVE_BATCH_WRITES: usize = 16_384;
/// A batch is also full at this average size of that number of writes, in bytes.
const BYTES_PER_WRITE: usize = 1024;

/// The store.
pub struct Target<'a> {
    /// Runs operations on accounts and groups. They may only write after [`Target::begin`].
    pub host: AccountService,
    installation: &'a dyn Installation,
    storage: Arc<dyn Storage>,
    kind: JobKind,
    is_dry_run: bool,
    lock: CommandLock,
    /// The epoch of a view in which no node ran. A node that starts raises it.
    idle_epoch: Cell<Option<Epoch>>,
    /// The jobs of this run, by domain.
    jobs: RefCell<BTreeMap<String, Job>>,
    percent: Cell<u8>,
    /// The confirmed marks of this run.
    marks: RefCell<HashMap<BareJid, Mark>>,
    /// The addresses that wait for their marks. Concurrent callers share one round.
    unmarked: RefCell<BTreeSet<BareJid>>,
    /// Held during such a round.
    marking: Mutex<()>,
    /// The next writes to indexes. They are stored first, because a batch is atomic
    /// only within a slot.
    indexes: RefCell<Vec<Write>>,
    /// The next batches, each for one owner.
    batches: RefCell<Vec<Vec<Write>>>,
    lockstep: Lockstep,
    pace: Pace,
    /// The table of sites, if the store belongs to a site.
    sites: Option<SiteTable>,
    /// The versions of the nodes and the sites, as the store had them when the command began.
    pub versions: Versions,
    /// The addresses that this site must not change, with the reasons.
    refusals: RefCell<HashMap<BareJid, Refusal>>,
}

/// Repeats a request while the store is unavailable.
///
/// # Errors
/// The store has answered with an error, or is still unavailable after two minutes.
pub async fn patiently<T>(
    request: impl AsyncFn() -> std::result::Result<T, StoreError>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        match request().await {
            Err(StoreError::Unavailable(_)) if start.elapsed() < OUTAGE_TIME_MAX => {
                sleep(INTERVAL).await
            }
            outcome => return Ok(outcome?),
        }
    }
}

impl<'a> Target<'a> {
    /// Checks that no other command uses the store. Writes nothing, and a dry run never does.
    ///
    /// # Errors
    /// Another command is running, or the store has failed.
    pub async fn open(
        installation: &'a dyn Installation,
        storage: Arc<dyn Storage>,
        kind: JobKind,
        is_dry_run: bool,
    ) -> Result<Self> {
        let mut target = Self {
            host: AccountService::of_store(storage.clone(), installation.options().clone(), None),
            installation,
            storage,
            kind,
            is_dry_run,
            lock: CommandLock::default(),
            idle_epoch: Cell::default(),
            jobs: RefCell::default(),
            percent: Cell::default(),
            marks: RefCell::default(),
            unmarked: RefCell::default(),
            marking: Mutex::default(),
            indexes: RefCell::default(),
            batches: RefCell::default(),
            lockstep: Lockstep::default(),
            pace: Pace::new(),
            sites: None,
            versions: Versions::default(),
            refusals: RefCell::default(),
        };

        target.sites = target.read(SITES.get(CLUSTER)).await?;
        target.versions.set_nodes(target.view().await?.versions());
        target.read_site_versions().await?;
        if !is_dry_run {
            target.await_other_command().await?;
        }
        Ok(target)
    }

    /// Does the work of the command, and stores its progress meanwhile.
    ///
    /// # Errors
    /// The error of the work. Or the store has failed, or another command has taken over.
    pub async fn run<T, E: From<ImportError>>(
        &self,
        work: impl Future<Output = std::result::Result<T, E>>,
    ) -> std::result::Result<T, E> {
        let work = async {
            let value = work.await?;
            self.update_lists().await?;
            Ok::<_, E>(value)
        };
        let outcome = tokio::select! {
            outcome = work => outcome,
            error = self.keep_reporting() => Err(error.into()),
        };
        let closed = self.close().await;
        outcome.and_then(|value| Ok(closed.map(|()| value)?))
    }

    /// Updates the search indexes and the counts of the lists that this command has changed.
    /// Running nodes follow only their own writes, and a node that starts checks all lists.
    async fn update_lists(&self) -> Result {
        if !self.has_nodes().await? {
            return Ok(());
        }

        let store = &*self.host.providers;
        for (map, addresses) in self.storage.take_list_changes() {
            let list = index::list_of(&map);
            patiently(async || {
                let Some(addresses) = addresses.clone() else {
                    return index::check(store, &list).await;
                };
                index::update(store, &list, addresses).await?;
                if index::recount(store, &list).await?.lacks_index {
                    index::check(store, &list).await?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Shows the progress of a step to the operator: see [`Installation::show_progress`].
    pub fn show_progress(&self, step: &'static str, done: u64, total: u64) {
        self.installation.show_progress(step, done, total);
    }

    /// As [`Target::show_progress`], for the main step. The API and the dashboard show it too.
    pub fn set_progress(&self, step: &'static str, done: u64, total: u64) {
        self.show_progress(step, done, total);
        let percent = (u128::from(done) * 100)
            .checked_div(total.into())
            .unwrap_or(0);
        self.percent.set(percent.min(100) as u8);
    }

    /// Queues writes. Those to keys of `owner` take effect together, after all others. They cannot
    /// change the mark of `owner`.
    ///
    /// An `owner` that is an address must be in maintenance. The other keys must be indexes, which
    /// no node keeps in memory.
    pub fn write(&self, owner: &str, writes: Vec<Write>) {
        if self.is_dry_run {
            return;
        }

        let (mut own, indexes): (Vec<_>, Vec<_>) = writes
            .into_iter()
            .partition(|write| *write.key().owner == *owner);
        let changes_mark = |write: &Write| match write {
            Write::SetField(_, field, _) | Write::RemoveField(_, field) => field == FIELD,
            _ => true,
        };
        if own
            .iter()
            .any(|write| write.key().collection == FEATURES.name && changes_mark(write))
            && let Ok(address) = BareJid::stored(owner)
        {
            own.extend(
                self.marks
                    .borrow()
                    .get(&address)
                    .map(|mark| mark.write(&address)),
            );
        }

        self.indexes.borrow_mut().extend(indexes);
        self.batches
            .borrow_mut()
            .extend((!own.is_empty()).then_some(own));
    }

    /// Stores the queued writes in small batches, and pauses while users wait. Only one call
    /// may run at a time.
    ///
    /// # Errors
    /// The store has failed, another command has taken over, or the owner of some writes is
    /// not in maintenance.
    pub async fn flush(&self) -> Result {
        let indexes = self.indexes.take();
        let batches = self.batches.take();
        if indexes.is_empty() && batches.is_empty() {
            return Ok(());
        }

        let owners = batches
            .iter()
            .filter_map(|batch| BareJid::stored(&batch[0].key().owner).ok());
        if let Some(owner) = owners
            .filter(|it| it.node().is_some())
            .find(|it| !self.may_write(it))
        {
            let text = format!(
                "{owner} is not in maintenance, so it was not changed. This is a bug; please report it"
            );
            return Err(ImportError::Refused(text));
        }

        self.begin().await?;
        self.send_paced(indexes.into_iter().map(|write| vec![write]))
            .await?;
        self.send_paced(batches.into_iter()).await
    }

    /// Joins groups of writes to batches, and stores these one after the other.
    async fn send_paced(&self, groups: impl Iterator<Item = Vec<Write>>) -> Result {
        let has_nodes = self.idle_epoch.get().is_none();
        let writes_max = if has_nodes {
            SHARED_BATCH_WRITES
        } else {
            EXCLUSIVE_BATCH_WRITES
        };
        let bytes_max = writes_max * BYTES_PER_WRITE;

        let mut groups = groups.map(Batch::unfenced).peekable();
        while let Some(first) = groups.next() {
            let mut bytes = first.bytes();
            let mut batch = first.writes;
            while let Some(group) = groups.next_if(|group| {
                batch.len() + group.writes.len() <= writes_max && bytes + group.bytes() <= bytes_max
            }) {
                bytes += group.bytes();
                batch.extend(group.writes);
            }
            let began = Instant::now();
            self.send(batch).await?;
            if has_nodes {
                // The nodes get the store for as long as the batch has taken.
                sleep(began.elapsed().min(INTERVAL)).await;
                self.yield_to_users().await;
            }
        }
        Ok(())
    }

    /// Runs a query, and waits for a store that is unavailable. The query does not
    /// see queued writes.
    ///
    /// # Errors
    /// The store has failed, or a value is damaged.
    pub async fn read<T>(&self, select: Select<T>) -> Result<T> {
        let reply = patiently(async || self.storage.query(select.query.clone()).await).await?;
        Ok((select.decode)(reply)?)
    }

    /// The credentials of an account: see [`stored::account`].
    ///
    /// # Errors
    /// The store has failed.
    pub async fn account(&self, address: &BareJid) -> Result<Option<Credentials>> {
        Ok(self
            .read(CREDENTIALS.raw().get(address))
            .await?
            .map(|json| stored::decode(address, &json)))
    }

    /// The entry of a log with this id.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn entry(
        &self,
        log: &'static Table,
        owner: &str,
        id: u64,
    ) -> Result<Option<Vec<u8>>> {
        let page = Page {
            after: id.checked_sub(1),
            before: Some(id + 1),
            limit: 1,
            newest: false,
        };
        Ok(self
            .read(log.log().page(owner, page))
            .await?
            .pop()
            .map(|(_, value)| value))
    }
}
