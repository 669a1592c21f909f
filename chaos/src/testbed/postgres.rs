//! PostgreSQL for the harness: a primary and its standby. Acknowledged writes survive the death of each.

use std::fs::File;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::process::Signal;
use toml::{Table, Value};

use super::StoreServer;
use super::process::{Command, Process};

const START_TIME_MAX: Duration = Duration::from_secs(30);

/// A primary and its standby, which has each write before it is acknowledged. Their data is in the directory for temporary files, which
/// their own user can read.
pub struct Postgres {
    primary: Server,
    standby: Server,
    directory: PathBuf,
    log: PathBuf,
    is_paused: bool,
}

/// One of the servers.
struct Server {
    address: SocketAddr,
    data: PathBuf,
    process: Option<Process>,
}

impl Postgres {
    /// Starts the primary with these additional lines of `postgresql.conf`. It has no standby yet, and its log is in `testbed`.
    ///
    /// # Errors
    /// PostgreSQL is missing or does not start.
    pub fn start(testbed: &Path, settings: &str) -> anyhow::Result<Self> {
        // Each cluster of a run has its own servers.
        let name = format!("muster-chaos-{}-{:08x}", std::process::id(), rand::random::<u32>());
        let directory = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&directory)?;
        if is_root() {
            run(Command::new("chown").arg("postgres").arg(&directory))?;
        }
        let server = |name| -> anyhow::Result<Server> {
            let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
            Ok(Server { address, data: directory.join(name), process: None })
        };
        let (primary, standby) = (server("a")?, server("b")?);
        let mut create = program("initdb")?;
        create.arg("-D").arg(&primary.data);
        create.args(["-U", "muster", "-A", "trust", "--locale=C", "-E", "UTF8"]);
        run(create.current_dir(&directory))?;
        File::options()
            .append(true)
            .open(primary.data.join("postgresql.conf"))?
            .write_all(settings.as_bytes())?;
        let log = testbed.join("postgres.log");
        let mut server = Self { primary, standby, directory, log, is_paused: false };
        server.primary.run(&server.directory, &server.log)?;
        // The server listens before it accepts queries.
        server.primary.wait_until_ready()?;
        Ok(server)
    }

    /// The address of the primary. Its user is `muster` without a password, and its database is `postgres`.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.primary.address
    }

    /// The process of the primary, if it runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.primary.process.as_ref().map(Process::pid)
    }

    /// Executes statements on the primary. Returns a line for each row, with `|` between its columns.
    ///
    /// # Errors
    /// A statement fails.
    pub fn query(&self, sql: &str) -> anyhow::Result<String> {
        let url = format!("postgres://muster@{}/postgres", self.address());
        run(program("psql")?.args(["-XAtq", "-c", sql, &url]).current_dir(&self.directory))
    }

    /// The `[storage]` section of the nodes.
    pub(super) fn storage(&self) -> Table {
        let mut storage = Table::new();
        storage.insert("kind".into(), Value::String("postgres".into()));
        let hosts = format!("{},{}", self.primary.address, self.standby.address);
        storage.insert("url".into(), Value::String(format!("postgres://muster@{hosts}/postgres")));
        storage
    }
}

impl Server {
    /// Signals the server and the processes of its connections.
    fn signal_all(&mut self, signal: Signal) -> anyhow::Result<()> {
        let Some(process) = &mut self.process else { return Ok(()) };
        let pid = process.pid();
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        process.signal(signal)?;
        for child in children.split_whitespace().filter_map(|pid| pid.parse().ok()) {
            // A connection may have ended meanwhile.
            let _ = rustix::process::Pid::from_raw(child)
                .map(|child| rustix::process::kill_process(child, signal));
        }
        Ok(())
    }

    /// Starts the server unless it runs, and waits until it answers.
    fn run(&mut self, directory: &Path, log: &Path) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIME_MAX;
        loop {
            // Until the connections of a killed server have ended, a new one does not start.
            if self.process.as_mut().is_none_or(|process| process.ended().is_some()) {
                let mut server = program("postgres")?;
                server.arg("-D").arg(&self.data).current_dir(directory);
                server.args(["-h", "127.0.0.1", "-p", &self.address.port().to_string(), "-k", ""]);
                self.process = Some(Process::start(server, log)?);
            }
            if TcpStream::connect(self.address).is_ok() {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("PostgreSQL does not answer: see {}", log.display());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until the server accepts queries.
    fn wait_until_ready(&self) -> anyhow::Result<()> {
        let (deadline, port) = (Instant::now() + START_TIME_MAX, self.address.port().to_string());
        while let Err(error) = run(program("pg_isready")?.args(["-h", "127.0.0.1", "-p", &port])) {
            anyhow::ensure!(Instant::now() < deadline, error);
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Sets whether writes wait for a standby.
    fn waits_for_standby(&mut self, waits: bool) -> anyhow::Result<()> {
        let mut settings = File::options().append(true).open(self.data.join("postgresql.conf"))?;
        writeln!(settings, "synchronous_standby_names = '{}'", if waits { "*" } else { "" })?;
        self.process.as_mut().map_or(Ok(()), |process| process.signal(Signal::HUP))
    }
}

impl StoreServer for Postgres {
    fn kill(&mut self) -> anyhow::Result<()> {
        self.is_paused = false;
        self.primary.process.take().map_or(Ok(()), |mut process| process.kill())
    }

    fn pause(&mut self) -> anyhow::Result<()> {
        self.is_paused = true;
        self.primary.signal_all(Signal::STOP)
    }

    fn heal(&mut self) -> anyhow::Result<()> {
        if std::mem::take(&mut self.is_paused) {
            return self.primary.signal_all(Signal::CONT);
        }
        self.primary.run(&self.directory, &self.log)
    }

    fn promote(&mut self) -> anyhow::Result<()> {
        self.standby.waits_for_standby(false)?;
        run(program("pg_ctl")?
            .args(["promote", "-w", "-D"])
            .arg(&self.standby.data)
            .current_dir(&self.directory))?;
        std::mem::swap(&mut self.primary, &mut self.standby);
        Ok(())
    }

    fn add_standby(&mut self) -> anyhow::Result<()> {
        if self.standby.data.exists() {
            std::fs::remove_dir_all(&self.standby.data)?;
        }
        let mut copy = program("pg_basebackup")?;
        copy.args(["-U", "muster", "-h", "127.0.0.1", "-p", &self.primary.address.port().to_string()]);
        copy.args(["-R", "-X", "stream", "--checkpoint=fast", "-D"]).arg(&self.standby.data);
        run(copy.current_dir(&self.directory))?;
        self.standby.run(&self.directory, &self.log)?;
        self.primary.waits_for_standby(true)
    }

    fn detach_standby(&mut self) -> anyhow::Result<()> {
        self.primary.waits_for_standby(false)?;
        self.standby.process.take().map_or(Ok(()), |mut process| process.kill())
    }

    fn swap_with_standby(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        self.standby.run(&self.directory, &self.log)?;
        // The server listens before it has replayed its log.
        self.standby.wait_until_ready()?;
        if self.standby.data.join("standby.signal").exists() {
            return self.promote();
        }
        std::mem::swap(&mut self.primary, &mut self.standby);
        Ok(())
    }

    fn data(&self) -> PathBuf {
        self.primary.data.clone()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self.primary.signal_all(Signal::CONT);
        // Their connections end with them.
        drop((self.primary.process.take(), self.standby.process.take()));
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

fn is_root() -> bool {
    rustix::process::getuid().is_root()
}

/// Runs a command, and returns its output.
fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("{command:?} cannot be run"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A program of the newest installed version, run by the user `postgres` if this process belongs to root.
fn program(name: &str) -> anyhow::Result<Command> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let paths = versions.map(|version| version.path().join("bin").join(name)).filter(|path| path.is_file());
    let path = paths
        .max()
        .context("PostgreSQL is not installed: `make chaos STORE=postgres` installs it on Debian")?;
    if !is_root() {
        return Ok(Command::new(path));
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--"]).arg(path);
    Ok(command)
}
