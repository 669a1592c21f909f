//! Assigns ports and files to the nodes of a development cluster.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;

use jid::BareJid;
use muster_ldap::slapd::Ports;

use super::{Failure, Up, to_failure};

/// The distance between the port ranges that are tried when the wanted one is in use.
const RANGE_STEP: u16 = 1000;
/// The lowest port that a cluster starts at; with `--plaintext` it uses the port below, too.
const PORT_MIN: u16 = 1025;

/// The cluster to start.
pub(super) struct Plan {
    pub(super) dir: PathBuf,
    port: u16,
    pub(super) domain: String,
    pub(super) plaintext: bool,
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
}

impl Plan {
    /// Lays out ports and directories.
    pub(super) fn new(up: &Up) -> Result<Self, Failure> {
        if up.nodes == 0 || up.nodes > 64 {
            return Err(to_failure("--nodes must be between 1 and 64"));
        }
        if !ports_fit(up.port, usize::from(up.nodes)) {
            return Err(to_failure(format!(
                "--port {} leaves no room for {} nodes: use 5222",
                up.port, up.nodes
            )));
        }
        let domain = match BareJid::new(&up.domain) {
            Ok(jid) if jid.node().is_none() => jid.domain().to_string(),
            _ => return Err(to_failure(format!("--domain {:?} is not the name of a domain", up.domain))),
        };
        let dir = std::path::absolute(&up.dir).map_err(to_failure)?;
        let nodes = (0..up.nodes).map(|number| NodePlan::new(&dir, up.port, number)).collect();
        let full = |name: &str| if name.contains('.') { name.to_owned() } else { format!("{name}.{domain}") };
        let names = up.components.iter().flat_map(|names| names.split_whitespace());
        let components = names.map(full).collect();
        let peers = up.peers.iter().flat_map(|peers| peers.split_whitespace()).map(peer);
        let peers = peers.collect::<Result<_, _>>()?;
        let settings = up.settings.as_deref().map(|file| {
            std::fs::read_to_string(file)
                .map_err(|error| to_failure(format!("--settings {}: {error}", file.display())))
        });
        let settings = settings.transpose()?.unwrap_or_default();
        let (port, plaintext, upload) = (up.port, up.plaintext, upload_at(up.port));
        // The last digit of these ports differs from that of all other ports.
        let ldap = up.directory.map(|_| Ports { ldap: port + 15, ldaps: port + 5 });
        Ok(Self { ldap, dir, port, domain, plaintext, components, peers, settings, upload, nodes })
    }

    /// Fails before anything is started if a port is in use, and names ports that are free.
    pub(super) fn check_ports(&self) -> Result<(), Failure> {
        let of_slapd =
            self.ldap.into_iter().flat_map(|ports| [("slapd", ports.ldaps), ("slapd", ports.ldap)]);
        let mut shared = [("all nodes", self.upload.port())].into_iter().chain(of_slapd);
        let of_all = shared.find_map(|(user, port)| {
            Some((user, port, TcpListener::bind((Ipv4Addr::LOCALHOST, port)).err()?))
        });
        let in_use = || self.nodes.iter().find_map(|node| node.port_in_use(self.plaintext));
        let Some((node, port, error)) = of_all.or_else(in_use) else { return Ok(()) };
        let other = match self.free_port() {
            Some(free) => format!("Use other ports, which are free: PORT={free} (--port {free}). Or stop"),
            None => "Stop".to_owned(),
        };
        Err(to_failure(format!(
            "port {port} of {node} cannot be used: {error}. {other} the program that uses port {port}: \
             `ss -lntup sport = :{port}` shows it"
        )))
    }

    /// The first port of another range in which every port of this cluster is free.
    pub(super) fn free_port(&self) -> Option<u16> {
        let above = (self.port..=u16::MAX).step_by(usize::from(RANGE_STEP)).skip(1);
        let below = (PORT_MIN..=self.port).rev().step_by(usize::from(RANGE_STEP)).skip(1);
        let is_free = |port: u16, number: u16| {
            NodePlan::new(&self.dir, port, number).port_in_use(self.plaintext).is_none()
        };
        let count = self.nodes.len();
        above
            .chain(below)
            .filter(|port| ports_fit(*port, count) && TcpListener::bind(upload_at(*port)).is_ok())
            .find(|port| (0..).take(count).all(|number| is_free(*port, number)))
    }
}

/// Parses `DOMAIN=HOST:PORT`.
fn peer(text: &str) -> Result<(String, String), Failure> {
    match text.split_once('=') {
        Some((domain, address)) => Ok((domain.to_owned(), address.to_owned())),
        None => Err(to_failure(format!("--peers {text:?} is not like other.example=127.0.0.1:6229"))),
    }
}

/// Whether all ports of this number of nodes are valid if the first node starts at `port`.
fn ports_fit(port: u16, nodes: usize) -> bool {
    port >= PORT_MIN && usize::from(port) + nodes * 10 + 58 <= usize::from(u16::MAX)
}

/// The upload address that all nodes share. Its last digit differs from that of all other ports.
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
        }
    }

    /// The first of the node's ports that cannot be used, with the node's name and the reason.
    fn port_in_use(&self, plaintext: bool) -> Option<(&str, u16, std::io::Error)> {
        let tcp = [self.starttls, self.direct, self.component, self.server, self.link, self.http];
        let mut tcp = tcp.into_iter().chain(plaintext.then_some(self.plain));
        let failed = |address: SocketAddr, error| (self.id.as_str(), address.port(), error);
        tcp.find_map(|address| Some(failed(address, TcpListener::bind(address).err()?)))
            .or_else(|| Some(failed(self.gossip, UdpSocket::bind(self.gossip).err()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listener_has_a_port_of_its_own() {
        let ports_of = |number| {
            let node = NodePlan::new(std::path::Path::new(""), 5222, number);
            let NodePlan {
                id: _,
                directory: _,
                plain,
                starttls,
                direct,
                component,
                server,
                link,
                gossip,
                http,
            } = node;
            [plain, starttls, direct, component, server, link, gossip, http]
        };
        let mut ports: Vec<_> = (0..64).flat_map(ports_of).chain([upload_at(5222)]).collect();
        let count = ports.len();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), count);
    }
}
