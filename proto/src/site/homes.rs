//! The home registry: the site that stores and runs each account and room.

use std::collections::HashMap;
use std::sync::{PoisonError, RwLock};

use jid::Jid;
use serde::{Deserialize, Serialize};

use super::SiteId;
use crate::options::Options;

/// The home of one address. Of two records, the one with the higher version is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeRecord {
    /// The home site. Only the home changes the record.
    pub home: SiteId,
    /// Rises with each change.
    pub version: u32,
    /// The state of the address.
    pub state: HomeState,
}

/// The state of an address in the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HomeState {
    /// The home runs the address.
    Active,
    /// The address moves to another site.
    Moving,
    /// The account or room was removed.
    Removed,
}

/// All records, in the memory of one node.
#[derive(Debug, Default)]
pub struct HomeRegistry(RwLock<HashMap<Box<str>, HomeRecord>>);

impl HomeRegistry {
    /// The record of a bare address.
    pub fn get(&self, address: &str) -> Option<HomeRecord> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(address).copied()
    }

    /// Keeps the record if it is newer than the known one. Returns whether it was.
    pub fn merge(&self, address: &str, record: HomeRecord) -> bool {
        let mut records = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let is_newer = records.get(address).is_none_or(|known| known.version < record.version);
        if is_newer {
            records.insert(address.into(), record);
        }
        is_newer
    }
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
    /// Where the stanzas for an address go. An account without a record is at its registrar, which knows whether it exists.
    #[inline]
    pub fn location(&self, address: &Jid) -> Location {
        if self.sites.is_enabled() { self.location_among_sites(address) } else { Location::Here }
    }

    fn location_among_sites(&self, address: &Jid) -> Location {
        let (Some(table), Some(localpart)) = (self.sites.table(), address.node()) else {
            return Location::Here;
        };
        let domain = address.domain().as_str();
        let home = match self.sites.homes().get(address.to_bare().as_str()) {
            Some(HomeRecord { state: HomeState::Moving, .. }) => return Location::Moving,
            Some(record) => record.home,
            None if self.domain(domain).is_some() => table.registrar(localpart.as_str()),
            None => table.me,
        };
        if home == table.me { Location::Here } else { Location::At(home) }
    }
}
