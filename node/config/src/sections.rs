//! The sections of the configuration file, with their defaults. `muster.toml` at the root
//! documents each key.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use muster_actors::storage::Config as Storage;
use muster_proto::archive::Preference;
use muster_proto::options::Limits;
use muster_proto::room::config::Defaults;
use muster_proto::sasl::ITERATIONS;
use serde::{Deserialize, Serialize};

use super::acme::Acme;
use super::admin::Admin;
use super::calls::Calls;
use super::domain::Domain;
use super::peers::{Component, Federation, Peer};
use super::receivers::{RedisStream, Webhook};
use super::service::Service;
use super::upload::Upload;

/// The whole file.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Sections {
    pub(super) node: Node,
    pub(super) domain: Vec<Domain>,
    pub(super) component: Vec<Component>,
    pub(super) federation: Federation,
    pub(super) peer: Vec<Peer>,
    pub(super) listener: Vec<Listener>,
    pub(super) archive: Archive,
    pub(super) rooms: Defaults,
    pub(super) upload: Upload,
    pub(super) calls: Calls,
    pub(super) tls: Tls,
    pub(super) acme: Acme,
    pub(super) auth: Auth,
    pub(super) storage: Storage,
    pub(super) cluster: Cluster,
    pub(super) sites: super::Sites,
    pub(super) limits: Limits,
    pub(super) log: Log,
    pub(super) admin: Admin,
    pub(super) webhook: Vec<Webhook>,
    pub(super) redis_stream: Vec<RedisStream>,
    pub(super) filter: Vec<super::Filter>,
    pub(super) block_list: Vec<muster_proto::rules::block_lists::BlockList>,
}

muster_proto::with_defaults! {
    /// The identity of this node.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Node {
        /// Its name, stable over restarts and unique in the cluster. Empty in the
        /// file: the host name.
        pub id: String,
        /// Its failure domain. Replicas are placed in another zone if there is one.
        pub zone: String = "default".into(),
        /// The node's roles.
        pub roles: Vec<Role> = vec![Role::Edge, Role::Core],
        /// Its share of the slots, in percent of a normal node's.
        pub weight: u16 = 100,
        /// The directory of its own files.
        pub data: PathBuf = "/var/lib/muster".into(),
        /// Threads that run sessions, rooms and sockets; 0 is one per core.
        pub threads: usize = 0,
        /// The delay before a drain, in seconds. Meanwhile the node reports that it is not ready,
        /// but still serves clients.
        pub drain_delay_seconds: u64 = 0,
        /// Seconds that a drain may make no progress before the node stops anyway.
        pub drain_seconds_max: u64 = 20,
    }
}

/// A role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Accepts connections.
    Edge,
    /// Hosts sessions and rooms.
    Core,
    /// Hosts sessions.
    Sessions,
    /// Hosts rooms.
    Rooms,
}

muster_proto::with_defaults! {
    /// Which messages are archived, and for how long.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Archive {
        /// The archiving preference of accounts that have not set their own.
        pub default: Preference,
        /// Replaces `default` for accounts, and leaves the archives of rooms as they are.
        pub accounts: Option<Preference>,
        /// The number of days after which archived messages are removed; 0: never.
        pub days_max: u64 = 0,
        /// The approximate maximum number of messages in an archive; 0: no limit. The
        /// oldest are removed.
        pub messages_max: u64 = 0,
        /// The approximate maximum size of an archive, in bytes; 0: no limit. The oldest
        /// messages are removed.
        pub bytes_max: u64 = 0,
        /// The accounts, rooms and domains whose data must not be removed.
        pub legal_hold: Vec<jid::BareJid>,
        /// Whether users can search archives for words (XEP-0431).
        pub search: bool = false,
        /// Whether accounts have a list of conversations (XEP-0430), and private rooms
        /// notify absent members.
        pub inbox: bool = false,
        /// Whether messages are stored compressed.
        pub compressed: bool = true,
    }
}

muster_proto::with_defaults! {
    /// An address on which the node listens.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Listener {
        /// The purpose of the listener.
        pub kind: Kind = Kind::Client,
        /// IP address and port.
        // Validation refuses this address, so each listener must set its own.
        pub address: SocketAddr = SocketAddr::from(([0, 0, 0, 0], 0)),
        /// The TLS mode. Links and gossip are always encrypted.
        pub tls: Option<ListenerTls>,
        /// Whether the limits for each IP address apply.
        pub rate_limited: bool = true,
        /// The load balancers and reverse proxies that may name the address of a client.
        #[serde(deserialize_with = "muster_proto::networks::deserialize")]
        pub proxies: Vec<IpNet>,
        /// Whether each connection of a proxy begins with a PROXY header. Otherwise proxies use
        /// `X-Forwarded-For`.
        pub proxy_protocol: bool = false,
        /// See [`Listener::connection_limit`]. Only for HTTP and uploads.
        pub connections_max: Option<usize>,
        /// The number of threads. Only for HTTP and uploads.
        pub threads: usize = 1,
        /// The services of the listener. Only for HTTP.
        pub serves: Option<Vec<Service>>,
        /// Accepted host names in addition to the domains. Only for HTTP.
        pub hosts: Vec<String>,
        /// Other origins whose pages may connect, such as
        /// `https://chat.example.org`. Only for HTTP.
        pub origins: Vec<String>,
        /// The WebSocket URLs of other nodes, to which the web chat fails over. Only for HTTP.
        pub websockets: Vec<String>,
        /// Further [paths](crate::paths) of XMPP over WebSocket. Only for HTTP.
        pub websocket_paths: Vec<String>,
        /// Further [paths](crate::paths) of BOSH. Only for HTTP.
        pub bosh_paths: Vec<String>,
    }
}

/// The purpose of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// XMPP clients.
    Client,
    /// Metrics, health, and the admin API.
    Http,
    /// Health probes alone, on a thread of their own.
    Health,
    /// Uploads and downloads of files.
    Upload,
    /// Links of other nodes (TCP).
    Link,
    /// Gossip of other nodes (UDP).
    Gossip,
    /// External components (XEP-0114).
    Component,
    /// Other servers.
    Server,
}

/// How a client listener is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListenerTls {
    /// Connections begin without encryption and must change to TLS before login (RFC 6120 §5).
    StartTls,
    /// Connections begin with TLS (XEP-0368).
    Direct,
    /// Connections are not encrypted.
    None,
}

muster_proto::with_defaults! {
    /// Certificates for clients.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Tls {
        /// PEM file: the certificate, followed by its intermediate certificates.
        pub certificate: Option<PathBuf>,
        /// PEM file: its private key.
        pub key: Option<PathBuf>,
        /// PEM file: authorities whose client certificates are accepted (SASL EXTERNAL).
        pub client_ca: Option<PathBuf>,
        /// The minimum version of TLS.
        pub version_min: TlsVersion = TlsVersion::V1_2,
        /// The interval at which the files are checked, in seconds. Changed files are reloaded
        /// without a restart.
        pub reload_seconds: u64 = 60,
    }
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TlsVersion {
    /// RFC 5246.
    #[serde(rename = "1.2")]
    V1_2,
    /// RFC 8446.
    #[serde(rename = "1.3")]
    V1_3,
}

muster_proto::with_defaults! {
    /// The settings of authentication.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Auth {
        /// File of at least 16 bytes that makes unknown accounts look like known ones, the
        /// same on every node.
        pub secret_file: Option<PathBuf>,
        /// Rounds of PBKDF2 for passwords that are set from now on.
        pub iterations: u32 = ITERATIONS,
        /// The lifetime of a login token, in days; 0 disables tokens.
        pub token_days_max: u64 = 30,
        /// The number of accounts whose keys are cached, so that they can log in while the
        /// store is unavailable.
        pub credential_cache_max: usize = 10_000,
    }
}

muster_proto::with_defaults! {
    /// The settings of the cluster.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Cluster {
        /// The name of the cluster. Nodes with another cluster name are ignored.
        pub name: String = "muster".into(),
        /// The file of the keys that encrypt gossip, the same on every node.
        pub key_file: Option<PathBuf>,
        /// PEM file: authorities of the other nodes.
        pub ca: Option<PathBuf>,
        /// PEM file: the private key of one of these authorities. With it, the node issues and
        /// renews certificates.
        pub ca_key: Option<PathBuf>,
        /// PEM file: this node's certificate, which names its id.
        pub certificate: Option<PathBuf>,
        /// PEM file: its private key.
        pub key: Option<PathBuf>,
        /// The gossip addresses of seed nodes: `host:port`. A DNS name can resolve to many nodes.
        pub seeds: Vec<String>,
        /// The address at which other nodes reach this node. The default is the
        /// address of its listeners.
        pub advertise: Option<IpAddr>,
        /// The number of nodes that must hold acknowledged data. With 1, the cluster continues with
        /// one copy if there is no second node. With 2, it waits.
        pub copies_min: u8 = 1,
        /// The file with the ids of the nodes that the cluster should have. Other nodes are removed
        /// when they are down.
        pub members_file: Option<PathBuf>,
    }
}

muster_proto::with_defaults! {
    /// The settings of the log.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Log {
        /// Text or JSON.
        pub format: LogFormat = LogFormat::Text,
        /// A level, or a list of `target=level` with commas.
        pub level: String = "info".into(),
        /// Whether addresses of users are logged.
        pub jids: bool = true,
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object on each line.
    Json,
}

impl Listener {
    /// The maximum number of concurrent connections. WebSockets count as clients instead.
    pub fn connection_limit(&self) -> usize {
        self.connections_max
            .unwrap_or(if self.kind == Kind::Upload {
                512
            } else {
                1_024
            })
    }

    /// The TLS mode. The default is STARTTLS for clients and servers, direct TLS for uploads,
    /// and no TLS otherwise.
    pub fn encryption(&self) -> ListenerTls {
        self.tls.unwrap_or(match self.kind {
            Kind::Client | Kind::Server => ListenerTls::StartTls,
            Kind::Upload => ListenerTls::Direct,
            _ => ListenerTls::None,
        })
    }

    /// The services of this listener. The default on a loopback address is everything but the
    /// dashboard and uploads. On other addresses, and behind proxies, it is the services for users,
    /// if they are encrypted, and health.
    pub fn services(&self) -> Vec<Service> {
        let is_default = |service: &Service| {
            self.is_local() && ![Service::Dashboard, Service::Upload].contains(service)
                || *service == Service::Health
                || service.is_for_users()
                    && (self.encryption() != ListenerTls::None || self.has_http_proxies())
        };
        match &self.serves {
            Some(services) => services.clone(),
            None => Service::ALL.into_iter().filter(is_default).collect(),
        }
    }

    /// Whether the command line of this machine reaches the admin API here.
    pub fn has_admin(&self) -> bool {
        let is_plain = self.is_local() && self.encryption() == ListenerTls::None;
        self.kind == Kind::Http && is_plain && self.services().contains(&Service::Admin)
    }
}

impl Sections {
    /// Replaces an empty zone with the default. The zone can come from a label that a
    /// machine does not have.
    pub(super) fn default_empty_zone(&mut self) {
        if self.node.zone.is_empty() {
            self.node.zone = Node::default().zone;
        }
    }

    /// Gives the names of other domains their normal form. An unreadable one stays for the check.
    pub(super) fn normalise_domains(&mut self) {
        for list in [&mut self.federation.allow, &mut self.federation.deny] {
            *list = Vec::from_iter(
                list.iter()
                    .flat_map(|entry| super::addresses::of_stored(entry)),
            );
        }

        let peers = self.peer.iter_mut().map(|peer| &mut peer.name);
        for name in peers.chain(self.block_list.iter_mut().map(|list| &mut list.service)) {
            *name = super::receivers::normalised(&*name);
        }
    }

    /// Makes relative paths relative to the file's directory.
    pub(super) fn resolve_paths(&mut self, directory: &Path) {
        let optional = [
            &mut self.tls.certificate,
            &mut self.tls.key,
            &mut self.tls.client_ca,
            &mut self.acme.ca,
            &mut self.federation.ca,
            &mut self.auth.secret_file,
            &mut self.upload.secret_key_file,
            &mut self.cluster.key_file,
            &mut self.cluster.members_file,
            &mut self.cluster.ca,
            &mut self.cluster.ca_key,
            &mut self.cluster.certificate,
            &mut self.cluster.key,
        ];
        let given = [&mut self.node.data, &mut self.upload.directory];
        let secrets = self
            .component
            .iter_mut()
            .filter_map(|component| component.secret_file.as_mut());
        let keys = self
            .webhook
            .iter_mut()
            .filter_map(|webhook| webhook.secret_file.as_mut());
        let keys = keys.chain(
            self.filter
                .iter_mut()
                .filter_map(|filter| filter.secret_file.as_mut()),
        );
        let passwords = self
            .redis_stream
            .iter_mut()
            .filter_map(|stream| stream.password_file.as_mut());
        let of_domains = self
            .domain
            .iter_mut()
            .flat_map(|domain| [&mut domain.certificate, &mut domain.key]);
        let keys = keys
            .chain(passwords)
            .chain(secrets)
            .chain(&mut self.calls.secret_file);
        let keys = keys
            .filter_map(super::SecretSource::path_mut)
            .chain(of_domains.flatten());
        let admin = self.admin.paths().into_iter().flatten();
        for path in optional
            .into_iter()
            .flatten()
            .chain(given)
            .chain(admin)
            .chain(keys)
        {
            *path = directory.join(&*path);
        }
        for domain in self.domain.iter_mut() {
            domain.accounts.resolve_paths(directory);
        }
        for path in self.domain.iter_mut().flat_map(|it| it.push.files()) {
            *path = directory.join(&*path);
        }
        resolve_store_paths(&mut self.storage, directory);
    }
}

fn resolve_store_paths(store: &mut Storage, directory: &Path) {
    let optional = [
        &mut store.ca,
        &mut store.certificate,
        &mut store.key,
        &mut store.password_file,
        &mut store.sentinel_password_file,
    ];
    for path in optional.into_iter().flatten().chain([&mut store.path]) {
        *path = directory.join(&*path);
    }
    if let Some(archive) = &mut store.archive {
        resolve_store_paths(archive, directory);
    }
}
