//! Sites in this process. Each has its own SQLite file, and joins through the admin API. Proxies
//! carry and cut the links.

use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak};

use muster_kit::poll_until;
use muster_server::node::Running;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Nodes;

/// The names of the sites. The first one is the primary site.
pub const SITE_NAMES: [&str; 3] = ["verona", "mantua", "padua"];
/// The address of each site in the table. The nodes use the proxies in its place.
const UNUSED_ADDRESS: &str = "127.0.0.1:9";

/// Clusters that are sites of the same domains.
pub struct SiteNodes {
    sites: Vec<Arc<Nodes>>,
    /// The links, by the dialling and the accepting site.
    links: BTreeMap<(usize, usize), Arc<Mutex<ProxiedLink>>>,
}

#[derive(Default)]
struct ProxiedLink {
    is_cut: bool,
    /// The accepting site.
    target: Weak<Nodes>,
    /// The addresses of the proxies, one for each accepting node.
    addresses: Vec<SocketAddr>,
    sockets: Vec<Weak<TcpStream>>,
}

impl Nodes {
    /// Starts up to three sites with these numbers of nodes and these further settings, and waits
    /// until all links are up.
    ///
    /// # Panics
    /// A site does not start or join.
    pub fn sites(counts: &[usize], settings: &str) -> SiteNodes {
        let sites = SiteNodes::start(&Vec::from_iter(
            counts.iter().map(|count| (*count, settings)),
        ));
        sites.init();
        for site in 1..counts.len() {
            let (status, answer) = sites.join(site, &sites.token(site));
            assert_eq!(status, 200, "{answer}");
        }
        for &(from, to) in sites.links.keys() {
            drop(sites.wait_for_link(from, to, "up"));
        }
        sites
    }
}

impl SiteNodes {
    /// Starts clusters with these numbers of nodes and settings. None of them is a site yet.
    ///
    /// # Panics
    /// A cluster does not start.
    pub fn start(clusters: &[(usize, &str)]) -> Self {
        let mut sites = Vec::new();
        let mut links = BTreeMap::new();
        for (from, (count, settings)) in clusters.iter().enumerate() {
            let mut addresses = BTreeMap::new();
            for to in (0..clusters.len()).filter(|to| *to != from) {
                let link = links.entry((from, to)).or_default();
                let proxies = (0..clusters[to].0).map(|node| start_proxy(link, node).to_string());
                addresses.insert(SITE_NAMES[to].to_owned(), proxies.collect());
            }
            let mut nodes = Nodes::prepare(*count, settings);
            nodes.site_addresses = Some(addresses);
            for number in 0..*count {
                nodes.run(number);
            }
            sites.push(Arc::new(nodes));
        }
        for nodes in sites.iter() {
            nodes.wait_for(nodes.most());
        }
        for ((_, to), link) in links.iter() {
            link.lock().target = Arc::downgrade(&sites[*to]);
        }
        Self { sites, links }
    }

    /// Makes the first cluster the primary site, and waits until its nodes listen.
    ///
    /// # Panics
    /// It refuses.
    pub fn init(&self) {
        let (status, answer) = self.sites[0].api("POST", "sites/init", &description(0));
        assert_eq!(status, 200, "{answer}");
        for node in 0..self.sites[0].most() {
            let address = || self.sites[0].with_node(node, Running::site_address);
            poll_until("the primary site listens", address, |address| {
                *address != Some(None)
            });
        }
    }

    /// A token of the primary site for a site.
    ///
    /// # Panics
    /// It refuses.
    pub fn token(&self, site: usize) -> String {
        let (_, answer) = self.sites[0].api("POST", "sites/tokens", &description(site));
        answer["token"]
            .as_str()
            .unwrap_or_else(|| panic!("no token: {answer}"))
            .to_owned()
    }

    /// Presents a token at a cluster, and returns the status and the answer.
    pub fn join(&self, site: usize, token: &str) -> (u16, Value) {
        self.sites[site].api("POST", "sites/join", &json!({ "token": token }))
    }

    /// The number of sites.
    pub fn count(&self) -> usize {
        self.sites.len()
    }

    /// The nodes of a site.
    pub fn site(&self, site: usize) -> &Arc<Nodes> {
        &self.sites[site]
    }

    /// The name of a site. Its prefix is the name and a hyphen.
    pub fn name(&self, site: usize) -> &'static str {
        SITE_NAMES[site]
    }

    /// Closes all connections between two sites, and each new one.
    pub fn cut(&self, one: usize, other: usize) {
        for pair in [(one, other), (other, one)] {
            self.links[&pair].lock().cut();
        }
    }

    /// Ends a cut.
    pub fn heal(&self, one: usize, other: usize) {
        for pair in [(one, other), (other, one)] {
            self.links[&pair].lock().is_cut = false;
        }
    }

    /// The entry of the site `to` in the status of the site `from`; null if it has none.
    pub fn status(&self, from: usize, to: usize) -> Value {
        let (_, status) = self.sites[from].api("GET", "sites", &Value::Null);
        let mut sites = status["sites"].as_array().into_iter().flatten();
        sites
            .find(|site| site["name"] == SITE_NAMES[to])
            .cloned()
            .unwrap_or_default()
    }

    /// Waits until the site `from` reports its link as `up`, `down` or `refused`, and returns the
    /// entry of the status.
    ///
    /// # Panics
    /// The link does not reach the state in time.
    pub fn wait_for_link(&self, from: usize, to: usize, state: &str) -> Value {
        let what = format!("the link from {} is {state}", SITE_NAMES[from]);
        poll_until(
            &what,
            || self.status(from, to),
            |status| status["link"] == state,
        )
    }
}

impl Drop for SiteNodes {
    fn drop(&mut self) {
        for link in std::mem::take(&mut self.links).into_values() {
            let addresses = std::mem::take(&mut link.lock().addresses);
            link.lock().cut();
            drop(link);
            // A proxy ends with its next connection.
            for address in addresses {
                drop(TcpStream::connect(address));
            }
        }
    }
}

impl ProxiedLink {
    fn cut(&mut self) {
        self.is_cut = true;
        for socket in self.sockets.drain(..).filter_map(|it| it.upgrade()) {
            drop(socket.shutdown(Shutdown::Both));
        }
    }
}

fn description(site: usize) -> Value {
    json!({ "name": SITE_NAMES[site], "addresses": [UNUSED_ADDRESS] })
}

/// Starts the proxy that leads to one node, and returns its address.
fn start_proxy(link: &Arc<Mutex<ProxiedLink>>, node: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("the port is bound");
    link.lock().addresses.push(address);
    let link = Arc::downgrade(link);
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Some(link) = link.upgrade() else { return };
            let target = link.lock().target.upgrade();
            let target = target.and_then(|nodes| nodes.with_node(node, Running::site_address)?);
            let far = target.and_then(|target| TcpStream::connect(target).ok());
            let mut link = link.lock();
            let Some(far) = far.filter(|_| !link.is_cut) else {
                continue;
            };
            let near = Arc::new(near);
            let far = Arc::new(far);
            for (from, to) in [(near.clone(), far.clone()), (far, near)] {
                link.sockets.push(Arc::downgrade(&from));
                std::thread::spawn(move || forward(&from, &to));
            }
        }
    });
    address
}

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    // Either side may have closed its connection.
    drop(
        to.set_nodelay(true)
            .and_then(|()| std::io::copy(&mut from, &mut to)),
    );
    drop(to.shutdown(Shutdown::Both));
}
