//! The home registry at work: its storage, the grants of names, and the exchange of
//! records between sites.
//!
//! [`muster_proto::site::homes`] has the decisions and the stored forms.

mod adoption;
pub(crate) mod claims;
pub(crate) mod exchange;
mod follow;
pub(crate) mod indexes;
pub(crate) mod invitations;
pub(crate) mod lost;
pub(crate) mod moves;
pub(crate) mod records;
mod routing;
mod subscriptions;
mod trust;
mod unlocated;
pub(crate) mod upkeep;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jid::BareJid;
use muster_actors::tasks::Refresher;
use muster_cluster::{Role, Slot};
use muster_proto::site::homes::stored::{LogEnd, Progress};
use muster_proto::site::{SiteId, SiteTable};
use muster_proto::token_bucket::TokenBucket;
use parking_lot::Mutex;

use crate::copy::PrimaryCopy;
use crate::error::HomeError;
use crate::links::Links;
use crate::links::table::RETRY_INTERVAL;
use crate::logs::Logs;
use crate::repair::Repairs;

/// The interval at which a task looks at a condition that it waits for.
const POLL: Duration = Duration::from_millis(50);

crate::parts::part! {
    /// The state of one node's work on the registry.
    pub struct Homes(links: Arc<Links>, logs: Arc<Logs>, repairs: Arc<Repairs>, copy: Arc<PrimaryCopy>)
    uses accounts, cluster, executors, handovers, kinds, membership, options, providers, requests, router,
        sites, storage, tasks {
        is_started: AtomicBool,
        is_loaded: AtomicBool,
        position: tokio::sync::Mutex<follow::ReadPosition>,
        progress: Mutex<Progress>,
        /// The name and the end of this node's log of changes.
        log: Mutex<(String, LogEnd)>,
        /// One bit for each site whose records this node must compare with its own.
        outdated: AtomicU64,
        /// One bit for each site that has sent an entry since the last round of [`moves::release`].
        heard: AtomicU64,
        exchange_due: Refresher<()>,
        /// Limits the queries to other registrars about unknown rooms.
        lookups: Mutex<TokenBucket>,
        /// The addresses with a running task for their move, and whether the task must look
        /// at the store again.
        moves: Mutex<BTreeMap<BareJid, bool>>,
        gates: Mutex<BTreeMap<BareJid, moves::held::Gate>>,
        unlocated: Mutex<muster_cluster::map::HashMap<BareJid, unlocated::UnlocatedAddress>>,
    }
}

/// The node of a task, while that node runs.
fn running(homes: &Weak<Homes>) -> Option<Arc<Homes>> {
    homes.upgrade().filter(|homes| !homes.tasks.is_stopped())
}

impl Homes {
    /// Starts the tasks of the registry if this cluster is a site, and reads all records that
    /// the store has now.
    pub(crate) async fn load_homes(self: &Arc<Self>) {
        self.start_homes();
        while self.options.sites.is_enabled() && self.read_changes().await.is_err() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits until the records are in memory. A cluster that is no site does not wait.
    pub async fn homes_loaded(&self) {
        while self.options.sites.is_enabled() && !self.is_loaded.load(Ordering::Acquire) {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Starts the tasks of the registry, if this cluster is a site and they do not run yet.
    pub(crate) fn start_homes(self: &Arc<Self>) {
        self.exchange_due.request(None);
        if self.options.sites.is_enabled() && !self.is_started.swap(true, Ordering::AcqRel) {
            follow::start(self.clone());
            exchange::start(self.clone());
            upkeep::start(self.clone());
            lost::start(self.clone());
            subscriptions::start(self.clone());
            moves::release::start(self.clone());
        }
    }

    /// Whether this site may run accounts and rooms: see [`Progress::is_serving`].
    pub(crate) fn knows_homes(&self) -> bool {
        !self.options.sites.is_enabled()
            || self
                .options
                .sites
                .table()
                .is_none_or(|table| self.progress.lock().is_serving(&table))
    }

    /// Whether this site was recovered, and has not read the records of all other sites yet.
    pub(crate) fn is_recovering(&self) -> bool {
        let is_incomplete = |table: Arc<SiteTable>| {
            Progress::generation(&table) > 0 && !self.progress.lock().is_complete(&table)
        };
        self.is_loaded.load(Ordering::Acquire)
            && self.options.sites.table().is_some_and(is_incomplete)
    }

    /// Starts a task from any thread.
    fn spawn_home_task<F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce() -> F + Send + 'static,
    ) {
        self.executors[0].run(move || drop(actix_rt::spawn(task())));
    }

    fn table_of_sites(&self) -> Result<Arc<SiteTable>, HomeError> {
        self.options
            .sites
            .table()
            .ok_or_else(|| HomeError::Busy("This cluster is no site.".into()))
    }

    fn other_sites(&self) -> Vec<SiteId> {
        self.options
            .sites
            .table()
            .map_or(vec![], |table| table.peers().map(|(id, _)| id).collect())
    }

    /// Reads the table of sites. A step that must reach all sites needs this, because the store can
    /// know a new site before this node does.
    async fn refresh_sites(&self) -> Result<(), HomeError> {
        let is_read = self.links.refresh_site_table().await;
        is_read
            .then_some(())
            .ok_or_else(|| HomeError::busy("The list of sites could not be read."))
    }

    /// Whether the link to any other site is down.
    fn is_cut(&self) -> bool {
        self.other_sites()
            .into_iter()
            .any(|site| self.options.sites.is_down(site))
    }

    /// Whether this node has a lease and all entities of this slot.
    fn holds_slot(&self, (role, slot): (Role, Slot)) -> bool {
        self.membership.owns(role, slot)
            && !self.cluster.is_fenced()
            && !self.handovers.awaits(role, slot)
    }

    fn holds_address(&self, address: &BareJid) -> bool {
        self.holds_slot(self.router.slot_of(address))
    }
}
