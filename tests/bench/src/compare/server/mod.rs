//! The servers that are compared. Each runs in a scratch directory on free loopback ports.

pub(super) mod archives;
mod baseline;
mod database;
pub(crate) mod ejabberd;
mod muster;
mod prosody;

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use muster_dev::postgres::Postgres;
use muster_testbed::client::{
    Accounts, ClientSettings, Engine, Mechanism, Purpose, RemoteAccounts, Security, Targets,
};
use muster_testbed::measure::Processes;
use muster_testbed::{Metrics, interrupt};

use super::DOMAIN;
use crate::load::{LoadParameters, Population, RealUse, Register, StoreUsage};
use crate::nodes::Nodes;
use archives::SeededArchives;

/// The domain of the component that relays messages.
pub(crate) const RELAY: &str = "relay.localhost";
/// The secret of the component in the configurations of ejabberd and Prosody.
pub(crate) const RELAY_SECRET: &str = "relay-secret";
const READY_TIME_MAX: Duration = Duration::from_secs(60);
const STOP_TIME_MAX: Duration = Duration::from_secs(20);

/// A server that can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    /// Muster with default settings, one node on SQLite
    MusterSqlite,
    /// Muster with default settings, one node on PostgreSQL
    MusterPostgres,
    /// Muster with default settings, three nodes on PostgreSQL
    #[value(name = "muster-3-postgres")]
    Muster3Postgres,
    /// Muster with default settings, nine nodes on PostgreSQL
    #[value(name = "muster-9-postgres")]
    Muster9Postgres,
    /// ejabberd with the modules for real use, one node on PostgreSQL
    EjabberdPostgres,
    /// ejabberd with the modules for real use, three nodes on PostgreSQL
    #[value(name = "ejabberd-3-postgres")]
    Ejabberd3Postgres,
    /// ejabberd with the modules for real use, nine nodes on PostgreSQL
    #[value(name = "ejabberd-9-postgres")]
    Ejabberd9Postgres,
    /// Prosody with the modules for real use, and its default store of files
    ProsodyFiles,
    /// Muster, one node
    Muster,
    /// Muster, three nodes
    #[value(name = "muster-3")]
    Muster3,
    /// Two domains of Muster, with one node each
    #[value(name = "muster-domains")]
    MusterDomains,
    /// Muster, one node, with many domains that were added at run time
    #[value(name = "muster-hosted")]
    MusterHosted,
    /// A relay without XMPP
    Floor,
    /// ejabberd as Debian has it
    Ejabberd,
    /// Prosody as Debian has it
    Prosody,
    /// Muster, one node, with message archives in SQLite
    #[value(name = "muster-mam")]
    MusterMam,
    /// ejabberd with message archives in SQLite
    #[value(name = "ejabberd-mam")]
    EjabberdMam,
    /// Prosody with message archives in SQLite
    #[value(name = "prosody-mam")]
    ProsodyMam,
}

impl Kind {
    pub(super) fn is_muster(self) -> bool {
        self.name().starts_with("muster")
    }

    /// The number of nodes of one cluster.
    pub(super) fn nodes(self) -> u8 {
        match self {
            Self::Muster3 | Self::Muster3Postgres | Self::Ejabberd3Postgres => 3,
            Self::Muster9Postgres | Self::Ejabberd9Postgres => 9,
            _ => 1,
        }
    }

    pub(super) fn uses_postgres(self) -> bool {
        self.name().ends_with("-postgres")
    }

    /// Whether the server has all features that users with phones use.
    pub(super) fn is_for_real_use(self) -> bool {
        self.uses_postgres() || matches!(self, Self::MusterSqlite | Self::ProsodyFiles)
    }

    /// Its name in tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::MusterSqlite => "muster-sqlite",
            Self::MusterPostgres => "muster-postgres",
            Self::Muster3Postgres => "muster-3-postgres",
            Self::Muster9Postgres => "muster-9-postgres",
            Self::EjabberdPostgres => "ejabberd-postgres",
            Self::Ejabberd3Postgres => "ejabberd-3-postgres",
            Self::Ejabberd9Postgres => "ejabberd-9-postgres",
            Self::ProsodyFiles => "prosody-files",
            Self::Muster => "muster",
            Self::Muster3 => "muster-3",
            Self::MusterDomains => "muster-domains",
            Self::MusterHosted => "muster-hosted",
            Self::Floor => "floor",
            Self::Ejabberd => "ejabberd",
            Self::Prosody => "prosody",
            Self::MusterMam => "muster-mam",
            Self::EjabberdMam => "ejabberd-mam",
            Self::ProsodyMam => "prosody-mam",
        }
    }
}

/// The resources for starting servers.
pub(super) struct ServerEnvironment {
    pub(super) directory: PathBuf,
    pub(super) muster: PathBuf,
    /// The number of domains of `muster-hosted`.
    pub(super) domains: usize,
    /// Whether the nodes that start next may use all cores, with their default number of threads.
    pub(super) has_all_cores: bool,
    /// The users of the server for real use that starts next, or runs.
    pub(super) population: Population,
    pub(super) accounts: Accounts,
    pub(super) accounts_count: usize,
    pub(super) history: SeededArchives,
}

impl ServerEnvironment {
    /// The number of accounts that a server needs.
    fn accounts_of(&self, kind: Kind) -> usize {
        if kind.is_for_real_use() {
            self.population.persons()
        } else {
            self.accounts_count
        }
    }
}

/// A server that runs. Dropping it stops it.
pub(super) struct Server {
    pub(super) kind: Kind,
    pub(super) version: String,
    plain: Vec<SocketAddr>,
    starttls: Vec<SocketAddr>,
    direct: Vec<SocketAddr>,
    websockets: Vec<SocketAddr>,
    /// Where the component [`RELAY`] connects, and its secret.
    pub(super) component: Option<(SocketAddr, String)>,
    pub(super) processes: Processes,
    stop: ServerHandle,
    /// This field is the last, so that the database ends after the server.
    database: Option<Postgres>,
}

enum ServerHandle {
    Children(Vec<ChildProcess>),
    Muster(Vec<Nodes>),
}

/// A process that is asked to end when it is dropped.
pub(crate) struct ChildProcess(pub(crate) Child);

impl Drop for ChildProcess {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

impl Server {
    /// Starts a server on the cores of this thread, and waits until it accepts connections.
    pub(super) fn start(
        kind: Kind,
        testbed: &ServerEnvironment,
        for_capacity: bool,
    ) -> anyhow::Result<Self> {
        let directory = testbed.directory.join(kind.name());
        // Each run of real use begins with an empty store.
        if kind.is_for_real_use() && directory.exists() {
            std::fs::remove_dir_all(&directory)?;
        }
        let fresh = !directory.exists();
        std::fs::create_dir_all(&directory)?;
        let database = kind
            .uses_postgres()
            .then(|| database::start(&directory))
            .transpose()?;
        let launch = |fresh| {
            let server = Self::launch(kind, &directory, testbed, database.as_ref(), fresh);
            let server = server.with_context(|| format!("{} could not be started", kind.name()))?;
            server.wait_until_ready(&directory).map(|()| server)
        };
        let mut server = launch(fresh)?;
        if fresh && kind != Kind::Floor {
            server.fill_accounts(testbed, database.as_ref(), for_capacity)?;
            let keeps_offline_accounts = kind.is_muster()
                && kind.nodes() > 1
                && testbed.accounts_of(kind) > testbed.population.users
                && kind.is_for_real_use();
            if keeps_offline_accounts {
                server.crash()?;
            }

            // A server that has created all accounts uses more memory than one that only serves
            // them. So it is started twice.
            if !for_capacity || keeps_offline_accounts {
                drop(server);
                if !kind.is_for_real_use() {
                    testbed.history.fill(kind, &directory)?;
                }
                server = launch(false)?;
            }
        }
        server.wait_until_idle()?;
        Ok(Self { database, ..server })
    }

    fn launch(
        kind: Kind,
        directory: &Path,
        testbed: &ServerEnvironment,
        database: Option<&Postgres>,
        fresh: bool,
    ) -> anyhow::Result<Self> {
        match kind {
            Kind::MusterDomains => muster::start_domains(directory, testbed, fresh),
            Kind::MusterHosted => muster::start_hosted(directory, testbed, fresh),
            Kind::Floor => baseline::start(directory),
            Kind::Prosody | Kind::ProsodyMam | Kind::ProsodyFiles => {
                prosody::start(kind, directory)
            }
            _ if kind.is_muster() => muster::start(kind, directory, testbed, database, fresh),
            _ => ejabberd::start(kind, directory, database, fresh),
        }
    }

    /// Creates the accounts that were not imported, and the data of real use.
    ///
    /// ejabberd gets the contacts through its database, because its own preparation takes a second
    /// of CPU time for each account. `for_capacity`, it gets no keys and avatars.
    fn fill_accounts(
        &self,
        testbed: &ServerEnvironment,
        database: Option<&Postgres>,
        for_capacity: bool,
    ) -> anyhow::Result<()> {
        if !self.kind.is_muster() {
            self.register(testbed)?;
            if let Some(database) = database {
                ejabberd::add_contacts(database, &testbed.population, &testbed.directory)?;
                let mut load = RealUse::new(&testbed.population, &self.starttls)?;
                return if for_capacity {
                    load.create_rooms()
                } else {
                    load.prepare_without_contacts()
                };
            }
        }
        if self.kind.is_for_real_use() {
            eprintln!("{}: adding keys, rooms and contacts", self.kind.name());
            RealUse::new(&testbed.population, &self.starttls)?.prepare()?;
        }
        Ok(())
    }

    /// Kills the nodes when they have stored everything. A cluster keeps a changed account in
    /// memory for eleven minutes, and an orderly restart would restore it.
    fn crash(&self) -> anyhow::Result<()> {
        self.wait_until_idle()?;
        for pid in self.pids() {
            let pid = rustix::process::Pid::from_raw(pid.try_into()?).context("no process")?;
            rustix::process::kill_process(pid, rustix::process::Signal::KILL)?;
        }
        Ok(())
    }

    /// Adds a journal for all users, which keeps its records in files. The server must be Muster.
    pub(super) fn add_journal(&self, testbed: &ServerEnvironment) -> anyhow::Result<()> {
        let directory = testbed.directory.join(self.kind.name());
        let status = Command::new(&testbed.muster)
            .args(["webhook", "add", "vault", "files:", "--journal"])
            .args(["--batch-max", "100", "--addresses", DOMAIN, "--config"])
            .arg(directory.join("node-0/muster.toml"))
            .stdout(Stdio::null())
            .status()?;
        anyhow::ensure!(status.success(), "`muster webhook add` failed");
        Ok(())
    }

    /// The counters of its store.
    pub(super) fn store_usage(&self, testbed: &ServerEnvironment) -> anyhow::Result<StoreUsage> {
        database::usage(
            self.kind,
            &testbed.directory.join(self.kind.name()),
            self.database.as_ref(),
        )
    }

    /// The bytes that its nodes have sent to each other. `None`: the server does not report them.
    pub(super) fn link_bytes(&self) -> Option<f64> {
        // Each byte counts at its sender and at its receiver.
        Some(self.metric("muster_link_bytes_total")? / 2.0)
    }

    /// The accounts that its nodes have in memory. `None`: the server does not report them.
    pub(super) fn loaded_accounts(&self) -> Option<f64> {
        self.metric("muster_entities{kind=\"session\"}")
    }

    /// The sum of a metric over all nodes of Muster.
    fn metric(&self, name: &str) -> Option<f64> {
        let of = |http: &SocketAddr| Metrics::of(*http).ok()?.sum(name);
        self.kind
            .is_muster()
            .then(|| self.websockets.iter().map(of).sum())?
    }

    /// The processes of its PostgreSQL, if it has one.
    pub(super) fn database_processes(&self) -> Processes {
        Processes::new(self.database.iter().filter_map(Postgres::pid).collect())
    }

    /// The addresses for clients with this transport. Empty if the server has no such listener.
    pub(super) fn targets(&self, security: Security) -> &[SocketAddr] {
        match security {
            Security::Plain => &self.plain,
            Security::Starttls | Security::StarttlsTickets => &self.starttls,
            Security::Direct | Security::Tickets => &self.direct,
            Security::WebSocket => &self.websockets,
        }
    }

    /// The accounts of its users. With two domains, clients alternate between them as
    /// their connections do.
    pub(super) fn accounts(&self, testbed: &ServerEnvironment) -> Accounts {
        let numbers = if matches!(self.kind, Kind::MusterDomains | Kind::MusterHosted) {
            0..usize::MAX
        } else {
            0..0
        };
        Accounts {
            remote: RemoteAccounts {
                domain: muster::OTHER_DOMAIN.into(),
                numbers,
                odd: true,
            },
            ..testbed.accounts.clone()
        }
    }

    /// The processes that were started.
    pub(super) fn pids(&self) -> Vec<u32> {
        match &self.stop {
            ServerHandle::Children(children) => children.iter().map(|child| child.0.id()).collect(),
            ServerHandle::Muster(clusters) => clusters
                .iter()
                .flat_map(|nodes| nodes.pids.clone())
                .collect(),
        }
    }

    fn wait_until_ready(&self, directory: &Path) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_TIME_MAX;
        for target in self.plain.iter().chain(&self.direct) {
            while TcpStream::connect_timeout(target, Duration::from_secs(1)).is_err() {
                if Instant::now() > deadline {
                    bail!(
                        "{} does not answer on {target}: see {}",
                        self.kind.name(),
                        directory.display()
                    );
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        Ok(())
    }

    /// Waits until the server uses less than a tenth of a core, or [`READY_TIME_MAX`] has passed.
    /// ejabberd checks its installation for some seconds after it has opened its ports.
    fn wait_until_idle(&self) -> anyhow::Result<()> {
        for _ in 0..READY_TIME_MAX.as_secs() {
            let before = self.processes.cpu();
            interrupt::sleep(Duration::from_secs(1))?;
            if self.processes.cpu().saturating_sub(before) < Duration::from_millis(100) {
                break;
            }
        }
        Ok(())
    }

    /// Creates the accounts by in-band registration.
    fn register(&self, testbed: &ServerEnvironment) -> anyhow::Result<()> {
        let count = testbed.accounts_of(self.kind);
        eprintln!("{}: making {count} accounts", self.kind.name());
        let settings = ClientSettings {
            accounts: testbed.accounts.clone(),
            security: Security::Plain,
            mechanism: Mechanism::ScramSha1,
            managed: false,
            resumes: false,
            ack_request_interval: 1,
            purpose: Purpose::Register,
            pipelines: false,
        };
        let server = self.processes.clone();
        let parameters = LoadParameters {
            settings: settings.clone(),
            server,
            warm_up_seconds: 0.0,
            seconds: 0.0,
            concurrency: 8,
        };
        let mut register = Register::new(&parameters, count);
        Engine::new(&Targets::of(&self.plain), settings, count)?.run(&mut register)?;
        let report = register.report();
        if report.failed > 0 {
            bail!(
                "{} accounts could not be created: {}",
                report.failed,
                report.why.unwrap_or_default()
            );
        }
        Ok(())
    }
}

fn end(child: &mut Child) {
    let pid = i32::try_from(child.id())
        .ok()
        .and_then(rustix::process::Pid::from_raw);
    if let Some(pid) = pid {
        // A process that has ended needs no signal.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
    let deadline = Instant::now() + STOP_TIME_MAX;
    while Instant::now() < deadline {
        if matches!(child.try_wait(), Ok(Some(_)) | Err(_)) {
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    // A process that does not end by itself is killed.
    let _ = child.kill();
    let _ = child.wait();
}

/// Starts a program whose output goes to a file.
pub(crate) fn spawn(mut command: Command, directory: &Path) -> anyhow::Result<ChildProcess> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(directory.join("log"))?;
    let name = command.get_program().to_string_lossy().into_owned();
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    command
        .spawn()
        .map(ChildProcess)
        .with_context(|| format!("{name} cannot be run: is it installed?"))
}

/// Free ports of this machine.
pub(crate) fn free_ports<const N: usize>() -> anyhow::Result<[SocketAddr; N]> {
    let mut ports = [SocketAddr::from((Ipv4Addr::LOCALHOST, 0)); N];
    for port in &mut ports {
        *port = muster_dev::free_address()?;
    }
    Ok(ports)
}

/// The first line of a program's version output.
pub(crate) fn version(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    text.lines()
        .find(|line| !line.trim().is_empty())
        .unwrap_or("unknown")
        .trim()
        .to_owned()
}

pub(crate) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("{} cannot be written", path.display()))
}

/// The address of the service for rooms.
pub(super) fn conference() -> String {
    format!("conference.{DOMAIN}")
}
