//! The measured servers. Each has the equivalent modules, no rate limits, and its own directory.

mod ejabberd;
pub(super) mod muster;
mod prosody;

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use muster_dev::postgres::Postgres;
use muster_dev::redis::Redis;

use super::data::User;
use crate::compare::server::ChildProcess;
use crate::nodes::{Nodes, free_range};
pub(super) use muster::xep0227;

/// The domain of the accounts.
pub(super) const DOMAIN: &str = "localhost";
/// The services of [`DOMAIN`].
pub(super) const ROOMS: &str = "conference.localhost";
pub(super) const PUBSUB: &str = "pubsub.localhost";
pub(super) const UPLOAD: &str = "upload.localhost";

/// The distance between the first ports of the two domains.
const REMOTE_PORT_OFFSET: u16 = 100;
/// A free range for this number of nodes holds the ports of both domains.
const RANGE_NODES: u16 = 13;
const READY_TIME_MAX: Duration = Duration::from_secs(120);
/// PostgreSQL gets new statistics after this number of rows was written.
const ANALYZE_ROWS_MIN: usize = 2000;

/// A server and its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Kind {
    /// Muster, one node on SQLite
    Sqlite,
    /// Muster, one node on PostgreSQL
    Postgres,
    /// Muster, three nodes on PostgreSQL
    Cluster,
    /// Muster, one node on Redis
    Redis,
    /// ejabberd on PostgreSQL
    Ejabberd,
    /// Prosody with its default store of files
    Prosody,
}

impl Kind {
    /// For a feature that all servers have.
    pub(super) fn any(self) -> bool {
        true
    }

    pub(super) fn is_muster(self) -> bool {
        !matches!(self, Self::Ejabberd | Self::Prosody)
    }

    pub(super) fn nodes(self) -> u16 {
        if self == Self::Cluster { 3 } else { 1 }
    }

    /// The domain of the second server for federation. No server asks the DNS for it.
    pub(super) fn remote_domain(self) -> &'static str {
        match self {
            // ejabberd has no setting for the address of a domain.
            Self::Ejabberd => "127.0.0.1",
            _ => "remotehost",
        }
    }

    fn uses_postgres(self) -> bool {
        matches!(self, Self::Postgres | Self::Cluster | Self::Ejabberd)
    }
}

/// A column of the table: a kind of server, and for Muster its build.
#[derive(Clone)]
pub(super) struct Subject {
    pub(super) kind: Kind,
    /// The program `muster`.
    pub(super) program: PathBuf,
    pub(super) is_before: bool,
}

impl Subject {
    pub(super) fn name(&self) -> String {
        let suffix = if self.is_before { "-before" } else { "" };
        format!("{:?}{suffix}", self.kind).to_lowercase()
    }
}

/// The ports of a first node, as `muster up` derives them. The peers use the same.
#[derive(Clone, Copy)]
struct Ports(u16);

impl Ports {
    fn plain(self) -> u16 {
        self.0 - 1
    }

    fn direct(self) -> u16 {
        self.0 + 1
    }

    fn component(self) -> u16 {
        self.0 + 4
    }

    fn upload(self) -> u16 {
        self.0 + 6
    }

    fn server(self) -> u16 {
        self.0 + 7
    }

    fn http(self) -> u16 {
        self.0 + 58
    }
}

/// A domain, and the ports of its server.
#[derive(Clone, Copy)]
struct Host {
    domain: &'static str,
    ports: Ports,
}

/// A server that runs. Dropping it stops it.
pub(super) struct Server {
    pub(super) subject: Subject,
    pub(super) directory: PathBuf,
    pub(super) version: String,
    /// For each node, where clients connect without TLS, with TLS, and with HTTP.
    pub(super) plain: Vec<SocketAddr>,
    pub(super) direct: Vec<SocketAddr>,
    pub(super) http: Vec<SocketAddr>,
    /// Where the component connects, and its secret.
    pub(super) component: (SocketAddr, String),
    host: Host,
    /// The only other domain that this server can reach.
    remote: Host,
    /// Further settings of Muster, as variables of the environment.
    settings: Vec<(String, String)>,
    /// The processes of Muster, or that of a peer.
    nodes: Option<Nodes>,
    peer: Option<ChildProcess>,
    // These fields are the last, so that the databases end after the server.
    postgres: Option<Postgres>,
    redis: Option<Redis>,
}

impl Server {
    /// Starts a server with an empty store. Erases `directory` first.
    pub(super) fn start(subject: &Subject, directory: &Path) -> anyhow::Result<Self> {
        let port = free_range(RANGE_NODES)?;
        let host = Host {
            domain: DOMAIN,
            ports: Ports(port),
        };
        let remote = Host {
            domain: subject.kind.remote_domain(),
            ports: Ports(port + REMOTE_PORT_OFFSET),
        };
        Self::start_at(subject, directory, host, remote)
    }

    /// Starts an equal server for [`Kind::remote_domain`].
    pub(super) fn start_remote(&self) -> anyhow::Result<Self> {
        let directory = self.directory.join("remote");
        Self::start_at(&self.subject, &directory, self.remote, self.host)
    }

    fn start_at(
        subject: &Subject,
        directory: &Path,
        host: Host,
        remote: Host,
    ) -> anyhow::Result<Self> {
        if directory.exists() {
            std::fs::remove_dir_all(directory)?;
        }
        std::fs::create_dir_all(directory)?;

        let kind = subject.kind;
        let postgres = kind.uses_postgres().then(|| start_postgres(directory));
        let redis = (kind == Kind::Redis).then(|| start_redis(directory));
        let mut server = Self {
            subject: subject.clone(),
            directory: directory.to_owned(),
            version: String::new(),
            plain: vec![loopback(host.ports.plain())],
            direct: vec![loopback(host.ports.direct())],
            http: vec![loopback(host.ports.http())],
            component: (loopback(host.ports.component()), String::new()),
            host,
            remote,
            settings: Vec::new(),
            nodes: None,
            peer: None,
            postgres: postgres.transpose()?,
            redis: redis.transpose()?,
        };

        server.launch()?;
        Ok(server)
    }

    fn launch(&mut self) -> anyhow::Result<()> {
        drop((self.nodes.take(), self.peer.take()));
        match self.subject.kind {
            Kind::Ejabberd => self.peer = Some(ejabberd::start(self)?),
            Kind::Prosody => self.peer = Some(prosody::start(self)?),
            _ => self.nodes = Some(muster::start(self)?),
        }

        let is_ready = || self.is_listening().then_some(()).ok_or(());
        ensure!(
            muster_dev::retry(READY_TIME_MAX, is_ready).is_ok(),
            "the server does not listen: see {}",
            self.directory.display()
        );
        Ok(())
    }

    pub(super) fn is_listening(&self) -> bool {
        let mut addresses = self.plain.iter().chain(&self.http);
        addresses.all(|address| TcpStream::connect(address).is_ok())
    }

    /// Starts the server again on the same store. Only Muster reads the settings.
    pub(super) fn restart(&mut self, settings: &[(&str, &str)]) -> anyhow::Result<()> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.settings = settings.iter().map(owned).collect();
        self.launch()
    }

    /// Returns to the usual settings.
    pub(super) fn restore(&mut self) -> anyhow::Result<()> {
        if self.settings.is_empty() {
            return Ok(());
        }
        self.restart(&[])
    }

    /// Ends a peer at once. A busy one would not react to a request to end.
    pub(super) fn kill(&mut self) {
        if let Some(child) = &mut self.peer {
            // It may have ended already.
            let _ = child.0.kill();
        }
    }

    /// A command of `muster` with the configuration of the first node.
    pub(super) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.subject.program);
        command
            .args(words)
            .arg("--config")
            .arg(self.directory.join("node-0/muster.toml"))
            .envs(self.settings.iter().cloned());
        command
    }

    /// Writes accounts that the server has never seen into its store.
    pub(super) fn seed(&self, users: &[User]) -> anyhow::Result<()> {
        match self.subject.kind {
            Kind::Ejabberd => ejabberd::seed(self, users)?,
            Kind::Prosody => prosody::seed(self, users)?,
            _ => muster::seed(self, users)?,
        }

        let rows = |user: &User| 1 + user.contacts.len() + user.archive.len();
        if let Some(postgres) = &self.postgres
            && users.iter().map(rows).sum::<usize>() >= ANALYZE_ROWS_MIN
        {
            postgres.query("ANALYZE")?;
        }
        Ok(())
    }

    /// Adds a group whose members are each other's contacts. This ends all sessions of Prosody.
    pub(super) fn add_group(&mut self, name: &str, members: &[String]) -> anyhow::Result<()> {
        match self.subject.kind {
            Kind::Ejabberd => ejabberd::add_group(self, name, members),
            Kind::Prosody => prosody::add_group(self, name, members),
            _ => muster::add_group(self, name, members),
        }
    }

    fn postgres(&self) -> anyhow::Result<&Postgres> {
        self.postgres.as_ref().context("there is no PostgreSQL")
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// Starts a PostgreSQL without autovacuum, whose work would count for a later operation.
fn start_postgres(directory: &Path) -> anyhow::Result<Postgres> {
    let mut postgres = Postgres::temporary()?;
    postgres.log = directory.join("postgres.log");
    postgres.start_empty("autovacuum = off\n")?;
    Ok(postgres)
}

/// Starts a Redis that never rewrites its log, for the same reason.
fn start_redis(directory: &Path) -> anyhow::Result<Redis> {
    // `muster down` ends each Redis whose directory is directly in that of the nodes.
    let directory = directory.join("store/redis");
    let mut redis = Redis::at(&directory, "auto-aof-rewrite-percentage 0")?;
    redis.start()?;
    Ok(redis)
}
