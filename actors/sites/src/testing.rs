//! Fixtures for the tests of this crate.

use std::sync::Arc;

use muster_actors::extension::NodeContext;
use muster_actors::storage::Memory;
use muster_proto::hooks::Features;
use muster_proto::site::{Site, SiteId, SiteTable};

use crate::{LocalSite, SITES};

/// A single node on this thread, with two accounts. Its cluster is no site yet.
pub async fn context() -> Arc<NodeContext> {
    let storage = Arc::new(Memory::default());
    let features = Features::new(vec![]);
    muster_actors::testing::context_with_kinds(storage, features, Default::default(), SITES.kinds)
        .await
}

/// The parts for sites on a new [`context`].
pub async fn node() -> Arc<LocalSite> {
    LocalSite::attach(&context().await)
}

/// As [`node`], at the first of two sites. The node has not loaded the home registry, and
/// reaches no other site.
pub async fn site() -> Arc<LocalSite> {
    let local = node().await;
    let site = |name: &str| Site {
        name: name.into(),
        prefix: format!("{name}-"),
        ..Site::default()
    };
    let sites = vec![site("verona"), site("mantua")];
    local.options.sites.set_table(SiteTable {
        me: SiteId::PRIMARY,
        version: 1,
        sites,
    });
    local
}
