//! The credentials and the settings of the first node of a cluster, for `muster init` and
//! `muster cluster create`.

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;

use clap::Args;
use muster_actors::storage::{Config as Storage, Kind as StoreKind, PostgresUrl};
use muster_base::data_dir::random_secret;
use muster_base::setup;
use muster_cluster::Secret;
use muster_config::{Config, KeyFile, Kind};
use muster_fleet::credentials::{Authority, PemPair};

use super::init::files::{NewFile, Transaction};
use super::owner::FileOwner;
use super::{ConfigFile, Failure, to_failure};

const KEY_FILE: &str = "cluster/cluster.key";
const CA: &str = "cluster/ca.pem";
const CA_KEY: &str = "cluster/ca.key";
/// One file has the certificate and its key, so that a renewal replaces both at once.
const NODE: &str = "cluster/node.pem";
/// The keys of `[cluster]` that name files. The files are in the data directory, because the
/// node replaces them.
pub(super) const FILES: [(&str, &str); 5] = [
    ("key_file", KEY_FILE),
    ("ca", CA),
    ("ca_key", CA_KEY),
    ("certificate", NODE),
    ("key", NODE),
];

/// The content of the files of `[cluster]`.
pub(super) struct NodeCredentials {
    pub(super) key_file: String,
    pub(super) authority: PemPair,
    pub(super) node: PemPair,
}

impl NodeCredentials {
    /// The credentials of a new cluster. `auth` is the secret of logins, unless
    /// `auth.secret_file` has it.
    pub(super) fn generate(node: &str, auth: Option<Secret>) -> Result<Self, Failure> {
        let authority = Authority::generate().map_err(to_failure)?;
        Ok(Self {
            key_file: KeyFile {
                primary: Secret(random_secret().into()),
                accepted: Vec::new(),
                auth,
            }
            .text(),
            authority: authority.to_pem().map_err(to_failure)?,
            node: authority.issue(node).map_err(to_failure)?,
        })
    }

    pub(super) fn into_files(self, data: &Path) -> [NewFile; 4] {
        [
            NewFile::secret(data.join(KEY_FILE), self.key_file),
            NewFile::public(data.join(CA), self.authority.certificate),
            NewFile::secret(data.join(CA_KEY), self.authority.key),
            NewFile::secret(data.join(NODE), self.node.certificate + &self.node.key),
        ]
    }
}

/// How other nodes reach the first one.
#[derive(Args)]
pub(super) struct LinkOptions {
    /// The address at which other nodes reach this one [default: the address from which this
    /// machine reaches the store]
    #[arg(long, value_name = "IP")]
    pub(super) advertise: Option<IpAddr>,
    /// The TCP port for links between nodes, and for `muster join`
    #[arg(long, value_name = "PORT", default_value_t = 5270)]
    pub(super) link_port: u16,
    /// The UDP port for gossip between nodes
    #[arg(long, value_name = "PORT", default_value_t = 5271)]
    pub(super) gossip_port: u16,
}

impl LinkOptions {
    /// The given address, or the source address towards a store on another machine, or that of
    /// the default route.
    pub(super) fn address(&self, storage: &Storage) -> Result<IpAddr, Failure> {
        let source = |target: SocketAddr| {
            // Connecting a UDP socket sends nothing.
            let socket = UdpSocket::bind((unspecified(target.ip()), 0)).ok()?;
            socket.connect(target).ok()?;
            Some(socket.local_addr().ok()?.ip()).filter(|address| !address.is_loopback())
        };
        let found = || {
            let stores = store_servers(storage)
                .into_iter()
                .filter_map(|server| server.to_socket_addrs().ok());
            stores
                .flatten()
                .chain([(Ipv4Addr::new(192, 0, 2, 1), 9).into()])
                .find_map(source)
        };
        let why = "give the address at which other nodes reach this machine with --advertise";
        self.advertise
            .or_else(found)
            .filter(|address| !address.is_unspecified())
            .ok_or_else(|| to_failure(why))
    }

    /// The section `[cluster]` and its listeners. `data` is the data directory as the
    /// configuration names it.
    pub(super) fn settings(&self, advertise: IpAddr, data: &Path) -> String {
        let path = |file| toml::Value::from(data.join(file).to_string_lossy().as_ref());
        let files = FILES
            .map(|(key, file)| format!("{key} = {}\n", path(file)))
            .concat();
        let listeners =
            [("link", self.link_port), ("gossip", self.gossip_port)].map(|(kind, port)| {
                let address = SocketAddr::new(listen_address(advertise), port);
                format!("\n[[listener]]\nkind = \"{kind}\"\naddress = \"{address}\"\n")
            });
        format!(
            "# The node replaces these files when it renews or rotates them.\n\
             [cluster]\nadvertise = \"{advertise}\"\n{files}{}",
            listeners.concat()
        )
    }
}

fn unspecified(like: IpAddr) -> IpAddr {
    if like.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

/// The advertised address if this machine has it. Behind NAT, all addresses.
pub(super) fn listen_address(advertise: IpAddr) -> IpAddr {
    if UdpSocket::bind((advertise, 0)).is_ok() {
        advertise
    } else {
        unspecified(advertise)
    }
}

/// The servers of a store, as `host:port`. SQLite and Unix sockets have none.
pub(super) fn store_servers(storage: &Storage) -> Vec<String> {
    match storage.kind {
        StoreKind::Sqlite | StoreKind::Memory => Vec::new(),
        StoreKind::Redis => storage.addresses.clone(),
        StoreKind::Postgres => {
            let hosts = PostgresUrl::parse(&storage.url, &[]).and_then(|url| url.hosts());
            let remote = hosts.into_iter().flatten().filter(|host| !host.is_socket());
            remote
                .map(|host| match host.address.or(host.name.parse().ok()) {
                    Some(address) => SocketAddr::new(address, host.port).to_string(),
                    None => host.to_string(),
                })
                .collect()
        }
    }
}

/// Makes a stand-alone server the first node of a cluster. The configuration only
/// gets further lines.
pub(super) fn create(file: &ConfigFile, options: &LinkOptions) -> Result<(), Failure> {
    let path = file.absolute();
    let config = Config::load(&path)?;
    if config.listeners(Kind::Link).next().is_some() {
        return Err(to_failure(
            "this node belongs to a cluster already. `muster cluster invite` adds a machine",
        ));
    }
    // The new lines are appended in UTF-8.
    let text = std::fs::read_to_string(&path)
        .map_err(|error| to_failure(format!("{} must be in UTF-8: {error}", path.display())))?;
    if text
        .parse::<toml::Table>()
        .is_ok_and(|table| table.contains_key("cluster"))
    {
        return Err(to_failure(format!(
            "{} has a section [cluster]. Remove it first. If it has a key_file, name that file in auth.secret_file",
            path.display()
        )));
    }
    let auth = match (&config.auth.secret_file, config.secret_file().try_exists()) {
        (Some(_), _) => None,
        (None, Ok(false)) => Some(random_secret().into()),
        (None, _) => Some(setup::auth_secret(&config).map_err(to_failure)?),
    };
    let advertise = options.address(&config.storage)?;
    let data = &config.node.data;
    let owner = FileOwner::of_service();
    let files = NodeCredentials::generate(&config.node.id, auth.map(Secret))?.into_files(data);
    let transaction = Transaction::begin(data, &files, owner.as_ref())?;
    let lines = format!("\n{}", options.settings(advertise, data));
    Config::parse(
        &path,
        &format!("{text}{lines}"),
        &std::env::vars().collect::<Vec<_>>(),
    )?;
    let appended = std::fs::OpenOptions::new()
        .append(true)
        .open(&path)
        .and_then(|mut file| file.write_all(lines.as_bytes()));
    appended
        .map_err(|error| to_failure(format!("{} cannot be written: {error}", path.display())))?;
    transaction.commit();
    say!("Added these lines to {}:\n{lines}", path.display());
    say!(
        "1. Let the other nodes reach {advertise} on {}/tcp and {}/udp.",
        options.link_port,
        options.gossip_port
    );
    say!("2. Restart the server, for example with: sudo systemctl restart muster");
    say!("3. For each further machine, run: muster cluster invite");
    if config.storage.kind == StoreKind::Sqlite {
        say!(
            "warning: the store is SQLite, so only nodes on this machine can join. docs/backup.md shows the way to PostgreSQL"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_of_a_database_url_are_found() {
        for (url, servers) in [
            (
                "postgres://muster:a/b@db1,db2:6432/muster",
                "db1:5432 db2:6432",
            ),
            (
                "postgresql://[::1],[::2]:1?user=muster",
                "[::1]:5432 [::2]:1",
            ),
            ("postgres://muster@%2Frun%2Fpostgresql/muster", ""),
            ("postgres:///muster?host=/run/postgresql", ""),
        ] {
            let storage = Storage {
                kind: StoreKind::Postgres,
                url: url.to_owned(),
                ..Storage::default()
            };
            assert_eq!(store_servers(&storage).join(" "), servers);
        }
    }
}
