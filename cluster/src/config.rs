//! The configuration of a node and its cluster. Every limit is finite.

use std::hash::{Hash, Hasher};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::{Incarnation, Keyring, Message, NodeId, Roles};

/// The first bytes of a machine that asks the link listener for credentials. No TLS handshake
/// begins with the first of them.
pub const JOIN_PREAMBLE: &[u8] = b"muster join 1\n";

/// The identity of a node, and how it reaches others.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's stable name.
    pub node: NodeId,
    /// This run of the process. None: the clock's microseconds.
    pub incarnation: Option<Incarnation>,
    /// When this process counts as started. Of two processes of one node, the later
    /// one stays. None: now.
    pub started: Option<Incarnation>,
    /// The zone of the machine. Owner and backup of a slot lie in different zones if
    /// possible. May be empty.
    pub zone: String,
    /// The roles of the node. Default: all.
    pub roles: Roles,
    /// Its share of slots, in percent of a normal node's. Default 100; 0 owns nothing.
    pub weight: u16,
    /// The software's version, published by gossip.
    pub version: String,
    /// The version of messages, see [`Message::VERSION`]. Default: that of the build. Tests of
    /// upgrades lower it.
    pub messages: u8,
    /// How the node reaches others. None: it is the only node, binds no address
    /// and does not gossip.
    pub network: Option<Network>,
    /// Limits on what peers can use.
    pub limits: Limits,
    /// The lock that shows whether an earlier process of this node is alive. None: the
    /// register is asked.
    pub lock: Option<ProcessLock>,
}

/// An exclusive lock that the operating system releases when its process ends.
#[derive(Clone, Debug)]
pub struct ProcessLock {
    /// Identifies the lock among all machines.
    pub id: String,
    /// Whether this process got the lock. Otherwise another process holds it.
    pub is_held: bool,
}

/// A configuration never changes, so the node's name identifies it within the hash
/// of a state machine.
impl Hash for Config {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.node.hash(hasher);
    }
}

impl Config {
    /// The configuration of a single node: all roles, no network.
    pub fn stand_alone(node: NodeId) -> Config {
        Config {
            node,
            incarnation: None,
            started: None,
            zone: String::new(),
            roles: Roles::all(),
            weight: 100,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            messages: u8::MAX,
            network: None,
            limits: Limits::default(),
            lock: None,
        }
    }

    /// Limits the configured version of messages to the version that this build has.
    pub(crate) fn with_messages<M: Message>(self) -> Config {
        Config {
            messages: self.messages.min(M::VERSION),
            ..self
        }
    }
}

/// How a node reaches others.
#[derive(Clone, Debug)]
pub struct Network {
    /// The cluster's name. Nodes of a cluster with another name are refused.
    pub cluster_id: String,
    /// The address of gossip (UDP).
    pub gossip: Endpoint,
    /// The address of links (TCP).
    pub link: Endpoint,
    /// Gossip addresses of other nodes, `host:port` each. Names are resolved every second until
    /// another node answers. The list may contain the node's own address.
    pub seeds: Vec<String>,
    /// The keys of the cluster, at least 32 bytes each. A node without the primary key can neither
    /// join nor read gossip.
    pub keys: Keyring,
    /// Certificates of the links.
    pub tls: TlsMaterial,
    /// Receives the unread and unauthenticated connections that begin like [`JOIN_PREAMBLE`].
    /// None: they are refused.
    pub join_requests: Option<mpsc::Sender<TcpStream>>,
}

/// An address to bind and the address that others use. Port 0 takes any free port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The address to bind.
    pub bind: SocketAddr,
    /// The address that other nodes use. None: the bound one.
    pub advertise: Option<SocketAddr>,
}

impl Endpoint {
    /// Binds the address and announces the same.
    pub fn at(bind: SocketAddr) -> Endpoint {
        Endpoint {
            bind,
            advertise: None,
        }
    }
}

/// Bytes that are never printed or logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub Vec<u8>);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// Certificates of the links, as PEM.
///
/// The node's certificate must carry its node id or the cluster's name as a DNS name in its
/// subjectAltName. It must be valid for both a server and a client. All nodes can share a
/// certificate that carries the cluster's name.
#[derive(Clone, Debug)]
pub struct TlsMaterial {
    /// The certificate authorities that issue the nodes' certificates.
    pub ca: Vec<u8>,
    /// The node's certificate, then its intermediates.
    pub chain: Vec<u8>,
    /// Its private key.
    pub key: Secret,
}

/// Limits on what peers can use. The defaults fit clusters of up to a hundred nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest message to another node, in bytes. A room with many thousands of occupants needs the
    /// most. Default and maximum: 64 MiB.
    pub message_bytes_max: usize,
    /// Bytes that wait for one peer, including those that were sent and are not confirmed. From one
    /// half on, rooms wait ([`crate::Cluster::is_congested`]). From three quarters on, new work is
    /// refused ([`crate::Cluster::offer`]). Default 128 MiB.
    pub outbox_bytes_max: usize,
    /// The same limit as a number of messages. Default 262,144.
    pub outbox_messages_max: usize,
    /// Connections to the link listener that have not authenticated yet. Default 64.
    pub handshakes_max: usize,
    /// Time limit for the authentication of such a connection. Default 5 s.
    pub handshake_time_max: Duration,
    /// Silence after which a peer counts as dead. Default 2.5 s.
    pub silence_max: Duration,
    /// A planned handover of more sessions and rooms has several steps. Default 1,000.
    pub handover_step_entities: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            message_bytes_max: 64 << 20,
            outbox_bytes_max: 128 << 20,
            outbox_messages_max: 262_144,
            handshakes_max: 64,
            handshake_time_max: Duration::from_secs(5),
            handover_step_entities: 1_000,
            silence_max: Duration::from_millis(2500),
        }
    }
}
