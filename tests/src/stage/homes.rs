//! The stages with sites. The accounts of a scene alternate between two homes, so most
//! conversations cross a link.

use std::collections::HashMap;

use muster_kit::client::Pipe;

use super::{SharedGroup, StageBackend};

/// The number of nodes of each site.
pub(super) const NODES: [usize; 2] = [2, 1];

/// Sites as the back end of one scene.
pub(super) struct SitesBackend {
    /// The primary site, and the other one.
    sites: [Box<dyn StageBackend>; 2],
    /// The home of each account.
    homes: HashMap<String, usize>,
    /// The home of the first account.
    first: usize,
    /// The home of the account that the scene has named last. The next player connects there.
    current: usize,
}

impl SitesBackend {
    /// The name of the scene selects the first home, so each run has the same homes.
    pub(super) fn new(scene: &str, sites: [Box<dyn StageBackend>; 2]) -> Self {
        let first = scene.len() % NODES.len();
        Self {
            sites,
            homes: HashMap::new(),
            first,
            current: first,
        }
    }
}

impl StageBackend for SitesBackend {
    fn name(&self) -> String {
        format!("two sites, the first of {}", self.sites[0].name())
    }

    fn account(&mut self, jid: &str) {
        // Only an administrator of the primary site has rights at both sites.
        let next = if jid.starts_with("admin") {
            0
        } else {
            (self.first + self.homes.len()) % NODES.len()
        };
        self.current = *self.homes.entry(jid.to_owned()).or_insert(next);
        self.sites[self.current].account(jid);
    }

    fn dial(&mut self) -> Box<dyn Pipe> {
        self.sites[self.current].dial()
    }

    fn group(&mut self, group: &SharedGroup) {
        for site in self.sites.iter_mut() {
            site.group(group);
        }
    }

    fn wait_until_quiet(&mut self) {
        self.sites[0].wait_until_quiet();
    }

    fn has_real_time(&self) -> bool {
        self.sites[0].has_real_time()
    }
}
