//! Two clusters that federate.

use crate::client::Accounts;
use crate::history::{History, SharedHistory};
use crate::testbed::{Balancer, DOMAIN, Peer, REMOTE_DOMAIN, Testbed, TestbedConfig};

use super::monitor::Monitor;

/// Starts the configured cluster and a second one, each with the other as its peer.
pub(super) fn start(
    config: TestbedConfig,
    accounts: &Accounts,
    count: usize,
) -> anyhow::Result<Vec<Testbed>> {
    let (near, far) = (Balancer::open()?, Balancer::open()?);
    let authority = Some(config.directory.clone());
    let far_order = TestbedConfig {
        directory: config.directory.with_extension("far"),
        domain: REMOTE_DOMAIN,
        peer: Some(Peer { domain: DOMAIN, address: near.address, authority }),
        ..config.clone()
    };
    if far_order.directory.exists() {
        std::fs::remove_dir_all(&far_order.directory)?;
    }
    let peer = Some(Peer { domain: REMOTE_DOMAIN, address: far.address, authority: None });
    let first = Testbed::start(TestbedConfig { peer, ..config }, accounts, count)?;
    let second = Testbed::start(far_order, accounts, count)?;
    let join = |(mut testbed, balancer): (Testbed, Balancer)| {
        balancer.set_nodes(testbed.servers());
        testbed.balancer = Some(balancer);
        testbed
    };
    Ok([(first, near), (second, far)].into_iter().map(join).collect())
}

/// Observes the second cluster. Its nodes have a history of their own, because its views have nothing to do with those of the first.
pub(super) struct Observer {
    watch: Monitor,
    shared_history: SharedHistory,
}

impl Observer {
    pub(super) fn begin(testbed: &Testbed) -> anyhow::Result<Self> {
        let shared_history = SharedHistory::default();
        Ok(Self { watch: Monitor::begin(testbed, shared_history.clone())?, shared_history })
    }

    /// Records the samples and commits of the second cluster, and the connections between both clusters.
    pub(super) fn conclude(self, testbeds: &[Testbed], near: &SharedHistory) {
        drop(self.watch);
        let samples = std::mem::take(&mut self.shared_history.write().samples);
        let writes = testbeds.get(1).map(Testbed::commits).unwrap_or_default();
        let gates = testbeds.iter().filter_map(|testbed| testbed.balancer.as_ref());
        let mut streams: Vec<_> = gates.flat_map(Balancer::opened).map(|moment| near.at(moment)).collect();
        streams.sort_unstable();
        let mut history = near.write();
        history.streams = streams;
        history.remote = Some(Box::new(History { samples, writes, ..History::default() }));
    }
}
