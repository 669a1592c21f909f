//! The home registry: the site that stores and runs each account and room.
//!
//! The registrar of a name grants it to one site. From then on only that home changes the record,
//! until it moves or releases it.

pub mod decisions;
pub mod movers;
pub mod moves;
mod registry;
pub mod stored;

use jid::BareJid;
use serde::{Deserialize, Serialize};

pub use self::registry::{BUCKETS, HomeCounts, HomeRegistry};
use super::{SiteId, SiteTable};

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

#[cfg(test)]
mod tests;
