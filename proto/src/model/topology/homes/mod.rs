//! The home registry: the site that stores and runs each account and room.
//!
//! The registrar of a name grants it to one site. From then on only that home changes the record,
//! until it moves or releases it.

pub mod decisions;
pub mod movers;
pub mod moves;
mod registry;
pub mod stored;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

pub use self::registry::{BUCKETS, HomeCounts, HomeRegistry};
use super::{SiteId, SiteTable};
use crate::base::time::Timestamp;
use crate::model::options::{HostKind, Options};
use crate::store::Write;

/// The home of one address. Of two records, the greater one is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HomeRecord {
    /// Rises with each change. A grant begins at the time in milliseconds, so it also exceeds
    /// forgotten records.
    pub version: u64,
    /// The home site. Only the home changes the record.
    pub home: SiteId,
    /// The state of the address.
    pub state: HomeState,
}

/// The state of an address in the registry. Only [`HomeState::Releasing`] becomes another state
/// without a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HomeState {
    /// A move has ended, and the home runs the address. Each site delivers what it has held, and
    /// then stores the state `Active`.
    Releasing,
    /// The home runs the address.
    Active,
    /// The address is about to move. The home still runs it, and the other sites
    /// hold their stanzas.
    Moving,
    /// The home copies the data to another site. No site runs the address, and all sites
    /// hold their stanzas.
    Copying,
    /// The home has released the name.
    Removed,
}

impl HomeRecord {
    /// Whether a site has the name. The names of a removed site are free.
    pub fn is_in_use(&self, table: &SiteTable) -> bool {
        self.state != HomeState::Removed
            && !table.get(self.home).is_some_and(|site| site.is_removed)
    }

    /// The next version, in another state.
    pub fn with_state(self, state: HomeState) -> Self {
        Self {
            version: self.version.saturating_add(1),
            state,
            ..self
        }
    }
}

/// A record with its address, as sites exchange it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeEntry {
    /// The account or room.
    pub address: BareJid,
    /// Whether it is a room.
    pub is_room: bool,
    /// Its home.
    #[serde(flatten)]
    pub record: HomeRecord,
}

/// Where the stanzas for an address go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// To an entity of this site.
    Here,
    /// To another site.
    At(SiteId),
    /// They wait until the address has moved.
    Moving,
}

impl Options {
    /// Where the stanzas for an address go.
    ///
    /// An account without a record is at its registrar, which knows whether it exists. A room
    /// without a record is here: its entity asks the registrar. Every site serves the hosted
    /// domains and the other servers.
    #[inline]
    pub fn location(&self, address: &Jid) -> Location {
        if self.sites.is_enabled() {
            self.location_among_sites(address)
        } else {
            Location::Here
        }
    }

    /// The site that stores the data of an address. During a move, this is the old home.
    pub fn home(&self, address: &Jid) -> SiteId {
        self.sites
            .0
            .table
            .load()
            .as_deref()
            .map_or(SiteId::PRIMARY, |table| self.home_in(table, address).0)
    }

    /// Whether the data of an address must not change, because it is about to be
    /// copied to another site.
    pub fn is_moving(&self, address: &BareJid) -> bool {
        let is_moving =
            |record: HomeRecord| matches!(record.state, HomeState::Moving | HomeState::Copying);
        self.sites.table().is_some_and(|table| {
            self.sites
                .homes()
                .get(address.as_str())
                .is_some_and(|it| it.is_in_use(&table) && is_moving(it))
        })
    }

    /// Whether the stored record of an address can name another home, because this node knows no
    /// record with this site.
    pub fn may_be_elsewhere(&self, address: &BareJid) -> bool {
        self.sites.is_enabled()
            && self.sites.table().is_some_and(|table| {
                let record = self.sites.homes().get(address.as_str());
                !record.is_some_and(|it| it.is_in_use(&table) && it.home == table.me)
            })
    }

    /// The prefix of the names that this site grants. Empty without sites.
    pub fn own_prefix(&self) -> String {
        self.sites
            .table()
            .and_then(|table| Some(table.get(table.me)?.prefix.clone()))
            .unwrap_or_default()
    }

    /// The write that lets this site release a name that is not needed any more. `None`: this
    /// cluster is no site.
    pub(crate) fn name_check(&self, address: &BareJid, now: Timestamp) -> Option<Write> {
        self.sites
            .is_enabled()
            .then(|| stored::check(address, now.after(decisions::RETRY)))
    }

    /// The site that serves the component of this name. `None`: no component has the name.
    fn component_site(&self, table: &SiteTable, name: &str) -> Option<SiteId> {
        Some(
            table
                .find(&self.component(name)?.site)
                .unwrap_or(SiteId::PRIMARY),
        )
    }

    fn location_among_sites(&self, address: &Jid) -> Location {
        let table = self.sites.0.table.load();
        let Some(table) = table.as_deref() else {
            return Location::Here;
        };
        match self.home_in(table, address) {
            (_, HomeState::Copying | HomeState::Releasing) => Location::Moving,
            (home, _) if home == table.me => Location::Here,
            (_, HomeState::Moving) => Location::Moving,
            (home, _) => Location::At(home),
        }
    }

    fn home_in(&self, table: &SiteTable, address: &Jid) -> (SiteId, HomeState) {
        let domain = address.domain().as_str();
        let homes = self.sites.homes();
        let home = match (self.host(domain), address.node()) {
            (Some(kind @ (HostKind::Users | HostKind::Rooms)), Some(localpart)) => {
                let bare = &address.as_str()[..localpart.as_str().len() + 1 + domain.len()];
                match homes.get(bare).filter(|record| record.is_in_use(table)) {
                    Some(record) => return (record.home, record.state),
                    None if kind == HostKind::Rooms || homes.is_adopting() => table.me,
                    None => table.registrar(localpart.as_str()),
                }
            }
            (Some(HostKind::PubSub), _) => SiteId::PRIMARY,
            (Some(_), _) => table.me,
            (None, _) => self.component_site(table, domain).unwrap_or(table.me),
        };
        (home, HomeState::Active)
    }
}

#[cfg(test)]
mod tests;
