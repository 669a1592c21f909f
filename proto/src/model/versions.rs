//! The oldest [version of records](crate::wire) among the nodes of all sites.
//!
//! An older node keeps the state of a newer feature, but does not enforce it. For example, it does
//! not end a subscription when it removes the account. So such a feature creates no state until
//! [`Versions::require`] succeeds.
//!
//! The view has the versions of this cluster. Other sites report theirs with each heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::model::topology::SiteId;
use crate::stanza::{Condition, ErrorType, StanzaError};
use crate::store::table;
use crate::wire::VERSION;

table! {
    /// The last report of each other site, by the number of the site. It serves a command, and a
    /// node that starts while a link is cut.
    pub SITE_VERSIONS: Map<str, u8> = "site-versions", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

/// The version of records in release 0.2.
pub const RELEASE_0_2: u8 = 12;
/// The version of a site that has reported none. A site of release 0.1 never does.
pub const UNREPORTED: u8 = 0;

/// A node or a site lacks a feature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotUpgraded {
    /// The name of a member of this cluster.
    #[error(
        "the node {0} has an older version; upgrade it, or remove it with `muster node remove` if it is gone"
    )]
    Node(String),
    /// The name of another site.
    #[error("the site {0} has not reported that all its nodes are upgraded; finish the upgrade")]
    Site(String),
}

/// Users do not learn the names of nodes and sites.
impl From<NotUpgraded> for StanzaError {
    fn from(_: NotUpgraded) -> Self {
        let text = "This is not possible until all nodes of the service are upgraded. Please try again later.";
        Condition::ResourceConstraint
            .text(text)
            .of_type(ErrorType::Wait)
    }
}

/// This node's knowledge of the versions. Clones share it. A new value knows no older node.
#[derive(Clone, Debug, Default)]
pub struct Versions(Arc<RwLock<Oldest>>);

/// Versions, each with the name of its node or site.
#[derive(Debug, Default)]
struct Oldest {
    node: Option<(u8, String)>,
    sites: BTreeMap<SiteId, (u8, String)>,
}

impl Versions {
    /// Checks that all nodes of all sites have at least this version.
    ///
    /// # Errors
    /// A node or a site has an older one.
    pub fn require(&self, version: u8) -> Result<(), NotUpgraded> {
        let oldest = self.0.read();
        let older = |(found, name): &(u8, String)| (*found < version).then(|| name.clone());

        let node = oldest.node.as_ref().and_then(older).map(NotUpgraded::Node);
        let site = || oldest.sites.values().find_map(older).map(NotUpgraded::Site);
        node.or_else(site).map_or(Ok(()), Err)
    }

    /// The oldest version in this cluster.
    pub fn of_cluster(&self) -> u8 {
        self.0.read().node.as_ref().map_or(VERSION, |it| it.0)
    }

    /// Takes the version and the name of each member of the view. A member that is down counts,
    /// because it can restart with the same program.
    pub fn set_nodes<'a>(&self, members: impl IntoIterator<Item = (u8, &'a str)>) {
        let oldest = members.into_iter().min();
        self.0.write().node = oldest.map(|(version, name)| (version, name.to_owned()));
    }

    /// Takes the oldest version among the nodes of another site.
    pub fn set_site(&self, site: SiteId, name: &str, version: u8) {
        let entry = (version, name.to_owned());
        self.0.write().sites.insert(site, entry);
    }

    /// Forgets a site that was removed.
    pub fn remove_site(&self, site: SiteId) {
        self.0.write().sites.remove(&site);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_node_or_site_decides() {
        let versions = Versions::default();
        assert_eq!(versions.require(VERSION), Ok(()));

        versions.set_nodes([(12, "a"), (11, "b"), (12, "c")]);
        versions.set_site(SiteId(1), "mantua", UNREPORTED);
        versions.set_site(SiteId(2), "padua", 11);
        assert_eq!(versions.of_cluster(), 11);
        assert_eq!(versions.require(12), Err(NotUpgraded::Node("b".into())));

        versions.set_nodes([(12, "a"), (13, "b")]);
        versions.set_site(SiteId(1), "mantua", 12);
        assert_eq!(versions.of_cluster(), 12);
        assert_eq!(versions.require(12), Err(NotUpgraded::Site("padua".into())));

        versions.remove_site(SiteId(2));
        assert_eq!(versions.require(12), Ok(()));
        assert_eq!(versions.require(13), Err(NotUpgraded::Node("a".into())));
    }
}
