//! The stage with sites. The accounts of a scene alternate between two homes, so most conversations cross a link.

use std::collections::HashMap;
use std::sync::OnceLock;

use muster_cli::serve::Running;
use muster_kit::client::Pipe;
use muster_sites::HasSite;

use super::sites::SiteNodes;
use super::{Nodes, NodesBackend, SharedGroup, StageBackend};

/// The number of nodes of each site.
const NODES: [usize; 2] = [2, 1];

/// Sites as the back end of one scene.
pub(super) struct SitesBackend {
    sites: Vec<NodesBackend>,
    /// The home of each account.
    homes: HashMap<String, usize>,
    /// The home of the first account.
    first: usize,
    /// The home of the account that the scene has named last. The next player connects there.
    current: usize,
}

/// The sites that scenes share.
fn shared() -> &'static SiteNodes {
    static SITES: OnceLock<SiteNodes> = OnceLock::new();
    SITES.get_or_init(|| Nodes::sites(&NODES, ""))
}

impl SitesBackend {
    /// The back end of the scene with this number. The name of the test selects the first home, so each run has the same homes.
    pub(super) fn new(scene: usize) -> Self {
        let site =
            |(site, count)| NodesBackend::new(shared().site(site).clone(), (0..count).collect(), scene);
        let first = std::thread::current().name().map_or(0, str::len) % NODES.len();
        Self {
            sites: NODES.into_iter().enumerate().map(site).collect(),
            homes: HashMap::new(),
            first,
            current: first,
        }
    }
}

impl StageBackend for SitesBackend {
    fn name(&self) -> &'static str {
        "sites"
    }

    fn account(&mut self, jid: &str) {
        // Only an administrator of the primary site has rights at both sites.
        let next = if jid.starts_with("admin") { 0 } else { (self.first + self.homes.len()) % NODES.len() };
        self.current = *self.homes.entry(jid.to_owned()).or_insert(next);
        self.sites[self.current].account(jid);
    }

    fn dial(&mut self) -> Box<dyn Pipe> {
        self.sites[self.current].dial()
    }

    /// Only the primary site changes groups.
    fn group(&mut self, group: &SharedGroup) {
        self.sites[0].group(group);
        let system = shared().site(1).with_node(0, Running::system).flatten().expect("the node runs");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        assert!(runtime.block_on(system.site().copy.copy_shared()), "the other site has the group");
    }
}
