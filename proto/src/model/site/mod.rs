//! The decisions of [sites](Site), such as those about [homes]. `docs/sites.md` describes sites for
//! operators.
//!
//! A *cut* is a time in which two sites cannot reach each other. A *backlog* consists of the
//! stanzas that have waited at another site, for example during a cut.

mod answers;
pub mod attempts;
pub mod entry;
pub mod greeting;
pub mod inbox;
pub mod link;
#[cfg(test)]
pub(crate) mod link_tests;
mod location;
pub(crate) mod outbox_input;
pub mod reads;
pub mod repair;
pub mod replay;
pub mod trust;

use crate::model::registries::Registries;
pub use crate::model::topology::homes::Location;
pub use crate::model::topology::{
    HomeRegistry, LinkLimits, PARTITIONS, Partition, SITES_MAX, Site, SiteId, SiteTable, Sites,
    homes, membership, table,
};

impl Registries {
    /// The name of a site, or of this site for `None`. A cluster without sites
    /// has the name `local`.
    pub fn site_name(&self, site: impl Into<Option<SiteId>>) -> String {
        let table = self.sites.table();
        table
            .as_ref()
            .map_or("local", |table| table.name(site.into().unwrap_or(table.me)))
            .to_owned()
    }
}
