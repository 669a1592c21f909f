//! The faults, one in each file. A fault begins, lasts for a while, and is removed. Only the faults
//! of overload need root.

mod backup_restore;
mod cluster_partition;
mod crash;
mod crash_all;
mod cut;
mod cut_stop;
mod directory;
mod disk_full;
mod drain;
mod drain_crash;
mod external_crash;
mod impaired;
mod import_restore;
mod injection;
mod isolate;
mod join;
mod no_fault;
mod one_way;
mod outage;
mod overload;
mod pause;
mod poison;
mod restart_all;
mod rolling;
mod rotate;
mod sites;
mod slow;
mod stalled_stop;
mod starve_all;
mod store_failover;
mod store_hung;
mod store_killed;
mod store_locked;
mod store_paused;
mod store_promoted;
mod store_resharded;
mod takeover;
mod upgrade;

pub(crate) use directory::PREFIX as DIRECTORY_PREFIX;
pub(crate) use external_crash::{COMPONENT_CRASH, SERVER_CRASH};
pub(crate) use import_restore::IMPORT_RESTORE;
pub use injection::{Injection, RunSettings};
pub(crate) use overload::PREFIX as OVERLOAD_PREFIX;
pub(crate) use poison::POISON;
pub(crate) use sites::{OUTBOX_FULL, SMALL_OUTBOX};

use muster_testbed::{Store, TestbedConfig};

/// A fault.
pub struct Fault {
    /// Its name.
    pub name: &'static str,
    /// The fault in one line.
    pub description: &'static str,
    /// The number of nodes that the fault needs.
    pub nodes_min: usize,
    /// The stores with which the fault works. Empty: all.
    pub stores: &'static [Store],
    /// Injects the fault, waits, and removes it.
    pub injection: fn(&mut Injection<'_>) -> anyhow::Result<()>,
}

impl Fault {
    /// Whether the fault is possible in such a cluster.
    #[must_use]
    pub fn fits(&self, config: &TestbedConfig) -> bool {
        let has_builds = !self.name.starts_with(upgrade::UPGRADE.name) || config.other.is_some();
        let has_store = self.stores.is_empty() || self.stores.contains(&config.store);
        let needs_peer = [cluster_partition::APART, SERVER_CRASH, COMPONENT_CRASH];
        let has_peer = needs_peer.iter().all(|it| it.name != self.name) || config.peer.is_some();
        let has_directory = !self.name.starts_with(DIRECTORY_PREFIX) || config.has_directory;
        let has_sites = !self.name.starts_with(sites::PREFIX) || config.site.is_some();
        let has_spare = !matches!(self.name, "join" | "overload-pause") || config.spare > 0;
        // The nodes of a run with overload connect to each other directly, so the other faults
        // cannot reach their links.
        let has_quotas = self.name.starts_with(OVERLOAD_PREFIX) == config.is_measured;
        has_directory
            && has_quotas
            && has_builds
            && has_store
            && has_peer
            && has_sites
            && has_spare
            && config.nodes >= self.nodes_min
    }
}

/// The short single faults, from which `mix` selects.
const MIXED: &[Fault] = &[
    crash::CRASH,
    pause::PAUSE,
    isolate::ISOLATE,
    one_way::ONE_WAY,
    cut::CUT,
    slow::SLOW,
    rolling::ROLLING,
    restart_all::RESTART_ALL,
    upgrade::UPGRADE,
    drain::DRAIN,
    cluster_partition::APART,
    join::JOIN,
    store_killed::STORE_KILLED,
    store_promoted::STORE_PROMOTED,
    store_paused::STORE_PAUSED,
    store_failover::STORE_FAILOVER,
    store_hung::STORE_HUNG,
    store_resharded::STORE_RESHARDED,
    store_locked::STORE_LOCKED,
    disk_full::DISK_FULL,
    directory::KILLED,
    directory::PAUSED,
    directory::LOST,
];

/// The faults that run only if they are named.
const BY_NAME: &[Fault] = &[
    no_fault::CALM,
    outage::STORE_OUTAGE,
    outage::DISK_OUTAGE,
    outage::OUTAGE_CRASH,
    outage::OUTAGE_CRASH_ALL,
    impaired::DISK_FULL,
    impaired::NO_DESCRIPTORS,
    impaired::NO_STORE,
    impaired::STARVED,
    starve_all::ALL_STARVED,
    crash::CRASH_EACH,
    crash_all::CRASH_ALL,
    upgrade::UPGRADE_ALL,
    SERVER_CRASH,
    COMPONENT_CRASH,
    stalled_stop::STALLED_STOP,
    cut_stop::CUT_STOP,
    drain_crash::DRAIN_CRASH,
    backup_restore::BACKUP_RESTORE,
    IMPORT_RESTORE,
    rotate::ROTATE,
    POISON,
];

/// All faults.
pub fn all() -> impl Iterator<Item = &'static Fault> {
    MIXED
        .iter()
        .chain(BY_NAME)
        .chain(sites::MIXED)
        .chain(sites::BY_NAME)
        .chain(overload::ALL)
}

/// The faults from which `mix` selects those that fit.
pub fn mixed() -> impl Iterator<Item = &'static Fault> {
    MIXED.iter().chain(sites::MIXED)
}

/// The fault of that name.
#[must_use]
pub fn named(name: &str) -> Option<&'static Fault> {
    all().find(|fault| fault.name == name)
}
