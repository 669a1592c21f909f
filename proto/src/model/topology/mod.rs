//! The sites and the homes of addresses, as this node knows them. The decisions of
//! [`site`](crate::site) read this data.

pub(crate) mod authentication;
pub mod homes;
mod link_limits;
pub mod membership;
pub mod table;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwapOption, Guard};
use muster_ids::Slot;
use serde::{Deserialize, Serialize};

pub use self::homes::HomeRegistry;
pub use self::link_limits::LinkLimits;
pub use self::table::{Site, SiteTable};
use crate::base::time::Timestamp;

/// The maximum number of sites, including removed ones.
pub const SITES_MAX: usize = 64;
/// The number of ordered logs from one site to another.
pub const PARTITIONS: u8 = 16;

/// The position of a site in the [`SiteTable`]. It is the same at all sites, and
/// is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SiteId(pub u8);

impl SiteId {
    /// The first site. It owns the table of sites and the publish-subscribe services.
    pub const PRIMARY: Self = Self(0);
}

/// One of the ordered logs between two sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Partition(pub u8);

impl Partition {
    /// The partition for the entries that addresses of this slot send.
    pub fn of_slot(slot: Slot) -> Self {
        Self((slot.0 % u16::from(PARTITIONS)) as u8)
    }

    /// All partitions.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..PARTITIONS).map(Self)
    }
}

/// This node's knowledge of the sites. Clones share it, and it changes while the node runs.
#[derive(Clone, Debug, Default)]
pub struct Sites(Arc<SitesState>);

#[derive(Debug, Default)]
struct SitesState {
    table: ArcSwapOption<SiteTable>,
    /// One bit for each site in the table.
    known: AtomicU64,
    /// One bit for each site whose link is down.
    down: AtomicU64,
    homes: HomeRegistry,
}

impl Sites {
    /// Whether this cluster is a site. The check is one load, so that a cluster without sites
    /// pays nothing else.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.0.known.load(Ordering::Acquire) != 0
    }

    /// The table of sites. `None`: this cluster is no site.
    pub fn table(&self) -> Option<Arc<SiteTable>> {
        self.0.table.load_full()
    }

    /// As [`Self::table`], for a short use on the path of a stanza. It counts no reference.
    #[inline]
    pub(super) fn borrow_table(&self) -> Guard<Option<Arc<SiteTable>>> {
        self.0.table.load()
    }

    /// Replaces the table of sites.
    pub fn set_table(&self, table: SiteTable) {
        let known = table.iter().fold(0, |bits, (id, _)| bits | bit(id));
        self.0.table.store(Some(Arc::new(table)));
        self.0.known.store(known, Ordering::Release);
    }

    /// The site of this node. A cluster without sites counts as the primary site.
    pub fn me(&self) -> SiteId {
        self.0
            .table
            .load()
            .as_ref()
            .map_or(SiteId::PRIMARY, |table| table.me)
    }

    /// Whether this cluster is the primary site, or no site at all.
    pub fn is_primary(&self) -> bool {
        self.me() == SiteId::PRIMARY
    }

    /// Whether this node regards the link to that site as down.
    pub fn is_down(&self, site: SiteId) -> bool {
        self.0.down.load(Ordering::Acquire) & bit(site) != 0
    }

    /// Records the state of a link. Returns whether the state has changed.
    pub fn set_down(&self, site: SiteId, is_down: bool) -> bool {
        let before = if is_down {
            self.0.down.fetch_or(bit(site), Ordering::AcqRel)
        } else {
            self.0.down.fetch_and(!bit(site), Ordering::AcqRel)
        };
        (before & bit(site) != 0) != is_down
    }

    /// The end of the second in which this site was last recovered. `None`: it was never recovered.
    pub(crate) fn recovered_at(&self) -> Option<Timestamp> {
        let seconds = self.table()?.get(self.me())?.generation;
        (seconds > 0).then_some(Timestamp(seconds.saturating_add(1).saturating_mul(1_000)))
    }

    /// The homes of all accounts and rooms.
    pub fn homes(&self) -> &HomeRegistry {
        &self.0.homes
    }
}

fn bit(site: SiteId) -> u64 {
    1_u64.checked_shl(site.0.into()).unwrap_or(0)
}
