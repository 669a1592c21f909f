//! Assigns ports and files to the nodes of a development cluster.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use jid::BareJid;
use muster_demo::network::SITE_PREFIX;
use muster_demo::processes::DEMO_USERS;
use serde_json::Value;

use super::Up;
use super::server::{Response, Server};
use crate::slapd::Ports;

/// The distance between the ports of two sites, and between the ranges that are tried when the
/// wanted one is in use.
const RANGE_STEP: u16 = 1000;
/// The lowest port that a cluster starts at; with `--plaintext` it uses the port below, too.
const PORT_MIN: u16 = 1025;

/// The maximum number of sites.
const SITES_MAX: u16 = 8;

/// A cluster to start: the only one, or one site.
#[derive(Clone)]
pub(super) struct Plan {
    /// The directory of the files that all sites share.
    pub(super) root: PathBuf,
    /// The directory of the nodes and their store. Without sites it is `root`.
    pub(super) dir: PathBuf,
    /// The number of this site.
    pub(super) site: u16,
    /// The number of sites.
    sites: u16,
    /// The first client port of the first site.
    port: u16,
    pub(super) domain: String,
    pub(super) plaintext: bool,
    /// Whether the listeners limit connections, failed logins and registrations.
    pub(super) rate_limited: bool,
    /// The domains of components.
    pub(super) components: Vec<String>,
    /// Remote domains, each with the address of its server.
    pub(super) peers: Vec<(String, String)>,
    /// More settings for all nodes, in TOML.
    pub(super) settings: String,
    /// The upload address that all nodes share.
    pub(super) upload: SocketAddr,
    /// The ports of the private LDAP server, if there is one.
    pub(super) ldap: Option<Ports>,
    pub(super) nodes: Vec<NodePlan>,
}

/// A node of the cluster.
#[derive(Clone)]
pub(super) struct NodePlan {
    pub(super) id: String,
    pub(super) directory: PathBuf,
    pub(super) plain: SocketAddr,
    pub(super) starttls: SocketAddr,
    pub(super) direct: SocketAddr,
    pub(super) component: SocketAddr,
    pub(super) server: SocketAddr,
    pub(super) link: SocketAddr,
    pub(super) gossip: SocketAddr,
    pub(super) http: SocketAddr,
    /// The listener for other sites.
    pub(super) site: SocketAddr,
}

impl Plan {
    /// Lays out ports and directories, for each site. The list is not empty.
    pub(super) fn all(up: &Up) -> Result<Vec<Self>> {
        if !(1..=SITES_MAX).contains(&up.sites) {
            bail!("--sites must be between 1 and {SITES_MAX}");
        }
        if up.nodes == 0 || up.nodes > 64 {
            bail!("--nodes must be between 1 and 64");
        }
        if !ports_fit(up.port, up.sites, usize::from(up.nodes)) {
            bail!(
                "--port {} leaves no room for {} nodes: use 5222",
                up.port,
                up.nodes
            );
        }
        let domain = match BareJid::new(&up.domain) {
            Ok(jid) if jid.node().is_none() => jid.domain().to_string(),
            _ => bail!("--domain {:?} is not the name of a domain", up.domain),
        };
        let root = std::path::absolute(&up.dir)?;
        let full = |name: &str| {
            if name.contains('.') {
                name.to_owned()
            } else {
                format!("{name}.{domain}")
            }
        };
        let names = up
            .components
            .iter()
            .flat_map(|names| names.split_whitespace());
        let components = names.map(full).collect();
        let peers = up
            .peers
            .iter()
            .flat_map(|peers| peers.split_whitespace())
            .map(peer);
        let peers = peers.collect::<Result<_, _>>()?;
        let settings = up.settings.as_deref().map(|file| {
            std::fs::read_to_string(file)
                .map_err(|error| anyhow!("--settings {}: {error}", file.display()))
        });
        let settings = settings.transpose()?.unwrap_or_default();
        let port = up.port;
        let sites = up.sites;
        let plaintext = up.plaintext;
        let upload = upload_at(up.port);
        // No port of a node has the last digit of these ports.
        let ldap = up.directory.map(|_| Ports {
            ldap: port + 15,
            ldaps: port + 5,
        });
        let dir = root.clone();
        let nodes = Vec::new();
        let common = Self {
            ldap,
            root,
            dir,
            site: 0,
            sites,
            port,
            domain,
            plaintext,
            rate_limited: !up.no_rate_limits,
            components,
            peers,
            settings,
            upload,
            nodes,
        };
        Ok((0..sites)
            .map(|site| common.at(port, site, up.nodes))
            .collect())
    }

    /// The plan of one site, if the first site begins at `port`.
    fn at(&self, port: u16, site: u16, nodes: u16) -> Self {
        let mut plan = Self {
            port,
            site,
            ..self.clone()
        };
        plan.dir = if self.has_sites() {
            self.root.join(plan.name())
        } else {
            self.root.clone()
        };
        plan.upload = upload_at(plan.site_port());
        plan.nodes = (0..nodes)
            .map(|number| NodePlan::new(&plan.dir, plan.site_port(), number))
            .collect();
        plan
    }

    fn site_port(&self) -> u16 {
        self.port + self.site * RANGE_STEP
    }

    pub(super) fn has_sites(&self) -> bool {
        self.sites > 1
    }

    /// The name of the site.
    pub(super) fn name(&self) -> String {
        format!("{SITE_PREFIX}{}", self.site)
    }

    /// The numbers of the other sites.
    pub(super) fn other_sites(&self) -> impl Iterator<Item = u16> {
        (0..self.sites).filter(|site| *site != self.site)
    }

    /// Whether the account with this name has its home here.
    pub(super) fn is_home_of(&self, name: &str) -> bool {
        let position = DEMO_USERS
            .iter()
            .position(|user| *user == name && self.has_sites());
        position.unwrap_or(0) == usize::from(self.site)
    }

    /// The first node. Every plan has one.
    pub(super) fn first(&self) -> &NodePlan {
        &self.nodes[0]
    }

    /// The path from the directory of a node to `root`.
    pub(super) fn path_to_root(&self) -> &'static str {
        if self.has_sites() { "../.." } else { ".." }
    }

    /// The address at which this site reaches another one. It has the last digit of the LDAP ports,
    /// and is above them.
    pub(super) fn proxy_to(&self, site: u16) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.site_port() + 25 + site * 10))
    }

    /// Every port of this site, with its user and whether it is for UDP.
    fn ports(&self) -> Vec<(&str, SocketAddr, bool)> {
        let slapd = self
            .ldap
            .into_iter()
            .filter(|_| self.site == 0)
            .flat_map(|ports| [ports.ldaps, ports.ldap]);
        let mut ports = vec![("all nodes", self.upload, false)];
        ports.extend(slapd.map(|port| ("slapd", (Ipv4Addr::LOCALHOST, port).into(), false)));
        ports.extend(
            self.other_sites()
                .map(|site| ("the network", self.proxy_to(site), false)),
        );
        for node in &self.nodes {
            let NodePlan {
                id,
                directory: _,
                plain,
                starttls,
                direct,
                component,
                server,
                link,
                gossip,
                http,
                site,
            } = node;
            let optional = [
                self.plaintext.then_some(plain),
                self.has_sites().then_some(site),
            ];
            let tcp = [starttls, direct, component, server, link, http]
                .into_iter()
                .chain(optional.into_iter().flatten());
            ports.extend(tcp.map(|address| (id.as_str(), *address, false)));
            ports.push((id, *gossip, true));
        }
        ports
    }

    /// The first port that cannot be used, with its user and the reason.
    fn port_in_use(&self) -> Option<(&str, u16, std::io::Error)> {
        self.ports()
            .into_iter()
            .find_map(|(user, address, is_udp)| {
                let error = if is_udp {
                    UdpSocket::bind(address).err()
                } else {
                    TcpListener::bind(address).err()
                };
                Some((user, address.port(), error?))
            })
    }

    /// Fails before anything is started if a port is in use, and names ports that are free.
    pub(super) fn check_ports(&self) -> Result<()> {
        let Some((node, port, error)) = self.port_in_use() else {
            return Ok(());
        };
        let other = match self.free_port() {
            Some(free) => {
                format!("Use other ports, which are free: PORT={free} (--port {free}). Or stop")
            }
            None => "Stop".to_owned(),
        };
        Err(anyhow!(
            "port {port} of {node} cannot be used: {error}. {other} the program that uses port {port}: \
             `ss -lntup sport = :{port}` shows it"
        ))
    }

    /// The first port of another range in which every port of this cluster is free.
    pub(super) fn free_port(&self) -> Option<u16> {
        let above = (self.port..=u16::MAX)
            .step_by(usize::from(RANGE_STEP))
            .skip(1);
        let below = (PORT_MIN..=self.port)
            .rev()
            .step_by(usize::from(RANGE_STEP))
            .skip(1);
        let count = u16::try_from(self.nodes.len()).ok()?;
        let without_slapd = Self {
            ldap: None,
            ..self.clone()
        };
        let is_free =
            |port: u16, site: u16| without_slapd.at(port, site, count).port_in_use().is_none();
        above
            .chain(below)
            .filter(|port| ports_fit(*port, self.sites, self.nodes.len()))
            .find(|port| (0..self.sites).all(|site| is_free(*port, site)))
    }
}

/// Parses `DOMAIN=HOST:PORT`.
fn peer(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((domain, address)) => Ok((domain.to_owned(), address.to_owned())),
        None => Err(anyhow!(
            "--peers {text:?} is not like other.example=127.0.0.1:6229"
        )),
    }
}

/// Whether all ports of this number of sites and nodes are valid if the first
/// node starts at `port`.
fn ports_fit(port: u16, sites: u16, nodes: usize) -> bool {
    let last_site = usize::from(port) + usize::from((sites - 1) * RANGE_STEP);
    port >= PORT_MIN && last_site + nodes.max(sites.into()) * 10 + 58 <= usize::from(u16::MAX)
}

/// The upload address that all nodes share. Only the ports for other sites have its last digit, and
/// they are above it.
fn upload_at(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port + 6))
}

impl NodePlan {
    fn new(dir: &std::path::Path, first: u16, number: u16) -> Self {
        let at = |offset: i32| {
            let port = i32::from(first) + i32::from(number) * 10 + offset;
            let port = u16::try_from(port).expect("the plan leaves room for every port");
            SocketAddr::from((Ipv4Addr::LOCALHOST, port))
        };
        let id = format!("node-{number}");
        Self {
            directory: dir.join(&id),
            id,
            plain: at(-1),
            starttls: at(0),
            direct: at(1),
            component: at(4),
            server: at(7),
            link: at(52),
            gossip: at(53),
            http: at(58),
            site: at(56),
        }
    }

    /// Calls the API of the node, which must have started.
    pub(super) fn call(
        &self,
        server: &dyn Server,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Response> {
        server.call(
            self.http,
            self.directory.join("data").join("admin-token"),
            method,
            path,
            body,
        )
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        up: Up,
    }

    #[test]
    fn every_listener_of_every_site_has_a_port_of_its_own() {
        let line = format!("up --sites {SITES_MAX} --nodes 64 --plaintext --directory ldap");
        let plans = Plan::all(&Arguments::parse_from(line.split(' ')).up)
            .ok()
            .unwrap();
        assert_eq!(plans[2].nodes[1].starttls.port(), 7232);
        assert!(
            plans[2].nodes[1]
                .directory
                .ends_with("var/up/site-2/node-1")
        );
        let mut ports: Vec<_> = plans
            .iter()
            .flat_map(Plan::ports)
            .map(|(_, address, _)| address)
            .collect();
        let count = ports.len();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), count);
    }
}
