//! The table of sites. The primary site changes it, and every site stores a copy.

use serde::{Deserialize, Serialize};

use super::SiteId;
use crate::store::{CLUSTER, Write, table};

table! {
    /// The table of sites, with the owner [`CLUSTER`]. Other owners hold the keys of
    /// this site as bytes.
    pub SITES: Document<SiteTable> = "sites", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
}

/// The owner in [`SITES`] of the random bytes with which the primary site proves a recovery.
pub const RECOVERY_KEY: &str = "recovery";

/// All sites, as one site knows them. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteTable {
    /// The site that stores this copy.
    pub me: SiteId,
    /// Rises with each change by the primary site.
    pub version: u64,
    /// The sites. The position of each is its [`SiteId`].
    pub sites: Vec<Site>,
}

/// One site: a cluster with its own view, leases and store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// Its name: lower-case letters, digits and hyphens.
    pub name: String,
    /// The site is the registrar of all names that begin with this text, such as
    /// `tokyo-`. It never changes.
    pub prefix: String,
    /// Where other sites reach its nodes, each as `host:port`.
    pub addresses: Vec<String>,
    /// Rises with each recovery. Peers refuse a lower one.
    pub generation: u64,
    /// Shows the old nodes of the primary site that a copy of their store has this generation: see
    /// [`Site::proof_of`].
    #[serde(default)]
    pub proof: u64,
    /// The site was removed. Its position stays in use.
    pub is_removed: bool,
    /// The version of the table in which the primary site has set `addresses`.
    pub revision: u64,
    /// Peers refuse a certificate of this site with a lower serial number.
    pub certificate: u64,
    /// Only in the own entry: the higher generation that runs elsewhere, or 0.
    pub superseded_by: u64,
}

impl SiteTable {
    /// The write that stores the table.
    pub fn write(&self) -> Write {
        SITES.put(CLUSTER, self)
    }

    /// The sites that are not removed, including this one.
    pub fn iter(&self) -> impl Iterator<Item = (SiteId, &Site)> {
        (0..=u8::MAX)
            .map(SiteId)
            .zip(&self.sites)
            .filter(|(_, site)| !site.is_removed)
    }

    /// The other sites that are not removed.
    pub fn peers(&self) -> impl Iterator<Item = (SiteId, &Site)> {
        self.iter().filter(|(id, _)| *id != self.me)
    }

    /// The site at that position, even if it is removed.
    pub fn get(&self, id: SiteId) -> Option<&Site> {
        self.sites.get(usize::from(id.0))
    }

    /// The name of a site, for messages.
    pub fn name(&self, id: SiteId) -> &str {
        self.get(id).map_or("unknown", |site| &site.name)
    }

    /// The site of that name.
    pub fn find(&self, name: &str) -> Option<SiteId> {
        self.iter()
            .find(|(_, site)| site.name == name)
            .map(|(id, _)| id)
    }

    /// The *registrar* of a local part, which decides which site gets that name. It is the site
    /// whose prefix the name has, or else the primary site.
    pub fn registrar(&self, localpart: &str) -> SiteId {
        let has_prefix =
            |site: &Site| !site.prefix.is_empty() && localpart.starts_with(&site.prefix);
        self.iter()
            .find(|(_, site)| has_prefix(site))
            .map_or(SiteId::PRIMARY, |(id, _)| id)
    }
}
