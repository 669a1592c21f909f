//! The network between sites, with its delays and cuts. It records all bytes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use muster_actors::System;
use muster_proto::site::SiteId;
use muster_sites::HasSite;
use parking_lot::Mutex;

use crate::network::{HostId, Network, Port};
use crate::pipe::End;

/// The port at which nodes accept other sites.
pub const SITE_PORT: u16 = 7_300;
/// The number of hosts that are reserved for the nodes of one cluster.
const NODES_MAX: usize = 8;

/// The network between sites. A handle.
#[derive(Clone)]
pub struct Links {
    network: Network,
    /// The site of each cluster. The addresses of a site lead to its last cluster.
    clusters: Arc<Mutex<Vec<SiteId>>>,
}

/// The connection of one cluster to the network between sites.
#[derive(Clone)]
pub struct Uplink {
    links: Links,
    cluster: usize,
    site: SiteId,
}

/// The address at which other sites reach a node.
pub fn address(site: SiteId, place: HostId) -> String {
    format!("10.1.{}.{}:{SITE_PORT}", site.0, place + 1)
}

impl Links {
    pub(super) fn new(network: Network) -> Self {
        network.record();
        Self {
            network,
            clusters: Arc::default(),
        }
    }

    /// Connects a new cluster, which takes over the addresses of its site.
    pub(super) fn attach(&self, site: SiteId) -> Uplink {
        let mut clusters = self.clusters.lock();
        clusters.push(site);
        Uplink {
            links: self.clone(),
            cluster: clusters.len() - 1,
            site,
        }
    }

    fn first_host(&self, site: SiteId) -> Option<HostId> {
        Some(
            self.clusters
                .lock()
                .iter()
                .rposition(|known| *known == site)?
                * NODES_MAX,
        )
    }

    /// All pairs of a host of the first site and a host of the second.
    fn ways(&self, from: SiteId, to: SiteId) -> Vec<(HostId, HostId)> {
        let hosts = |site| {
            self.first_host(site)
                .into_iter()
                .flat_map(|first| first..first + NODES_MAX)
        };
        hosts(from)
            .flat_map(|from| hosts(to).map(move |to| (from, to)))
            .collect()
    }

    /// Sets the delay of each direction between two sites.
    pub fn set_delay(&self, one: SiteId, other: SiteId, delay: Duration) {
        for (from, to) in self.ways(one, other) {
            self.network.set_distance(from, to, delay);
            self.network.set_distance(to, from, delay);
        }
    }

    /// Interrupts or restores one direction.
    pub fn set_cut(&self, from: SiteId, to: SiteId, is_cut: bool) {
        for (from, to) in self.ways(from, to) {
            self.network.cut(from, to, is_cut);
        }
    }

    /// Interrupts the traffic between one node and another site.
    pub fn cut_node(&self, site: SiteId, place: HostId, other: SiteId) {
        let ways = self.ways(site, other).into_iter();
        for (node, peer) in ways.filter(|(node, _)| node % NODES_MAX == place) {
            self.network.cut(node, peer, true);
            self.network.cut(peer, node, true);
        }
    }

    /// Resets all connections between two sites. Data in transit is lost.
    pub fn reset(&self, one: SiteId, other: SiteId) {
        for (one, other) in self.ways(one, other) {
            self.network.reset(one, other);
        }
    }

    /// Ends all cuts, including those of replaced clusters.
    pub fn heal(&self) {
        self.network.heal();
    }

    /// The number of bytes that all sites have written.
    pub fn bytes(&self) -> usize {
        self.network.recorded_bytes()
    }

    /// All bytes that one site has written to another, as text.
    pub fn written(&self, from: SiteId, to: SiteId) -> String {
        let sites = self.clusters.lock().clone();
        let bytes = self
            .network
            .recorded(|a, b| (sites[a / NODES_MAX], sites[b / NODES_MAX]) == (from, to));
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl Uplink {
    /// The name of the site.
    pub fn name(&self) -> &'static str {
        super::name(self.site)
    }

    fn host(&self, place: HostId) -> HostId {
        assert!(place < NODES_MAX, "a site has too many nodes");
        self.cluster * NODES_MAX + place
    }

    /// Opens a connection to an [`address`].
    pub async fn dial(&self, from: HostId, to: SocketAddr) -> io::Result<End> {
        let IpAddr::V4(ip) = to.ip() else {
            return Err(io::ErrorKind::NetworkUnreachable.into());
        };
        let [_, _, site, number] = ip.octets();
        let first = self
            .links
            .first_host(SiteId(site))
            .ok_or(io::ErrorKind::NetworkUnreachable)?;
        self.links
            .network
            .dial(
                self.host(from),
                first + usize::from(number) - 1,
                Port::Sites,
            )
            .await
    }

    /// Opens the port of a node. The returned task passes connections to the node.
    pub fn listen(&self, place: HostId, system: System) -> impl Future<Output = ()> + use<> {
        let network = self.links.network.clone();
        let host = self.host(place);
        network.listen(host, Port::Sites);
        async move {
            loop {
                system
                    .site()
                    .links
                    .connect_site(Box::new(network.accept(host, Port::Sites).await));
            }
        }
    }

    /// See [`Network::gone`].
    pub fn gone(&self, place: HostId, silently: bool) {
        self.links.network.gone(self.host(place), silently);
    }
}
