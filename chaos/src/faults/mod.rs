//! The faults, one in each file. A fault begins, lasts for a while, and is removed. None needs the rights of root.

mod apart;
mod calm;
mod crash;
mod crash_all;
mod cut;
mod disk_full;
mod drain;
mod isolate;
mod join;
mod one_way;
mod outage;
mod pause;
mod poison;
mod rolling;
mod slow;
mod store_failover;
mod store_hung;
mod store_killed;
mod store_locked;
mod store_paused;
mod store_promoted;
mod strike;
mod takeover;
mod upgrade;

pub(crate) use poison::POISON;
pub use strike::Strike;

use crate::site::{Order, Store};

/// A fault.
pub struct Fault {
    /// Its name.
    pub name: &'static str,
    /// The fault in one line.
    pub what: &'static str,
    /// The number of nodes that the fault needs.
    pub nodes_min: usize,
    /// The stores with which the fault works. Empty: all.
    pub stores: &'static [Store],
    /// Injects the fault, waits, and removes it.
    pub strike: fn(&mut Strike<'_>) -> anyhow::Result<()>,
}

impl Fault {
    /// Whether the fault is possible in such a cluster.
    #[must_use]
    pub fn fits(&self, order: &Order) -> bool {
        let has_builds = self.name != upgrade::UPGRADE.name || order.other.is_some();
        let has_store = self.stores.is_empty() || self.stores.contains(&order.store);
        let has_peer = self.name != apart::APART.name || order.peer.is_some();
        has_builds && has_store && has_peer && order.nodes >= self.nodes_min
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
    upgrade::UPGRADE,
    drain::DRAIN,
    apart::APART,
    join::JOIN,
    store_killed::STORE_KILLED,
    store_promoted::STORE_PROMOTED,
    store_paused::STORE_PAUSED,
    store_failover::STORE_FAILOVER,
    store_hung::STORE_HUNG,
    store_locked::STORE_LOCKED,
    disk_full::DISK_FULL,
];

/// The faults that run only if they are named.
const BY_NAME: &[Fault] = &[
    calm::CALM,
    outage::STORE_OUTAGE,
    outage::DISK_OUTAGE,
    outage::OUTAGE_CRASH,
    outage::OUTAGE_CRASH_ALL,
    crash_all::CRASH_ALL,
    POISON,
];

/// All faults.
pub fn all() -> impl Iterator<Item = &'static Fault> {
    MIXED.iter().chain(BY_NAME)
}

/// The faults that `mix` selects for such a cluster.
pub fn mixed(order: &Order) -> impl Iterator<Item = &'static Fault> {
    MIXED.iter().filter(|fault| fault.fits(order))
}

/// The fault of that name.
#[must_use]
pub fn named(name: &str) -> Option<&'static Fault> {
    all().find(|fault| fault.name == name)
}
