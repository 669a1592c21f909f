//! The accounts of a run, and the nodes to which their clients connect.

use std::ops::Range;
use std::time::Duration;

use muster_testbed::Testbed;
use muster_testbed::client::ClientId;

use super::{Plan, sites};
use crate::driver::TrafficDriver;
use crate::history::{History, Movable, Placement, SiteHistory};

/// The accounts of the traffic, then one new user for each node, one absent user, and the spare
/// accounts of faults.
pub(super) struct Population {
    /// The sites of each account. A client of the second cluster visits the position 1.
    pub(super) placements: Vec<Placement>,
    /// The first of the users that log in at the end.
    pub(super) newcomers: ClientId,
    /// The user to whom they write.
    pub(super) absent: ClientId,
    sites: usize,
}

impl Population {
    pub(super) fn new(plan: &Plan, driver: &TrafficDriver) -> Self {
        let mut placements = driver.placements(plan.sites);
        for id in driver.remote_clients() {
            placements[id].visited = 1;
        }
        let newcomers = placements.len();
        for site in 0..plan.sites {
            let nodes = if site > 0 && site + 1 == plan.sites {
                1
            } else {
                plan.nodes
            };
            placements.extend(std::iter::repeat_n(Placement::at(site), nodes));
        }
        let absent = placements.len();
        placements.push(Placement::at(plan.sites - 1));
        if plan.sites > 1 {
            placements.extend(sites::spare_accounts(plan.sites));
        }
        Self {
            placements,
            newcomers,
            absent,
            sites: plan.sites,
        }
    }

    /// For each client: the numbers of its nodes, among the nodes of all clusters.
    pub(super) fn targets(&self, testbeds: &[Testbed]) -> Vec<Range<usize>> {
        self.placements
            .iter()
            .map(|placement| nodes_of(testbeds, placement.visited))
            .collect()
    }

    /// As [`Self::targets`], but each client of a run with sites connects to the last
    /// home of its account.
    pub(super) fn targets_at_home(
        &self,
        testbeds: &[Testbed],
        history: &History,
    ) -> Vec<Range<usize>> {
        let site = |id: ClientId| {
            history
                .home_at(Movable::Account(id), Duration::MAX)
                .unwrap_or(self.placements[id].visited)
        };
        (0..self.placements.len())
            .map(|id| nodes_of(testbeds, site(id)))
            .collect()
    }

    /// The node of each new user.
    pub(super) fn probed_nodes(&self, testbeds: &[Testbed]) -> Vec<usize> {
        (0..self.sites)
            .flat_map(|site| nodes_of(testbeds, site))
            .collect()
    }

    /// The facts that a run with sites begins with.
    pub(super) fn site_history(&self, testbeds: &[Testbed]) -> Option<SiteHistory> {
        (self.sites > 1).then(|| SiteHistory {
            count: self.sites,
            placements: self.placements.clone(),
            site_of_node: testbeds
                .iter()
                .flat_map(|site| site.nodes.iter().map(|_| site.site()))
                .collect(),
            spare_accounts: self.absent + 1..self.placements.len(),
            ..SiteHistory::default()
        })
    }
}

/// The numbers of a cluster's nodes without the spare ones, among the nodes of all clusters.
fn nodes_of(testbeds: &[Testbed], cluster: usize) -> Range<usize> {
    let first = testbeds[..cluster]
        .iter()
        .map(|testbed| testbed.nodes.len())
        .sum();
    first..first + testbeds[cluster].config.nodes
}
