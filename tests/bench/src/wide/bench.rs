//! The tools of a feature: a running server, names, data, clients and the measurement.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use muster_testbed::client::BlockingClient;
use muster_testbed::interrupt;
use muster_testbed::measure::Meter;
use ureq::tls::{TlsConfig, TlsProvider};

use super::Feature;
use super::client::{Client, Deadline};
use super::data::{PASSWORD, User};
use super::report::{Cost, Operation, Outcome};
use super::server::{DOMAIN, Server, Subject};

/// The preparation of a feature may take this multiple of an operation's time.
const PREPARATION_FACTOR: u32 = 6;
/// The server has finished if it is quiet for this time.
const QUIET_TIME: Duration = Duration::from_millis(40);
/// A quiet server uses at most this share of a core, in addition to twice its idle work.
const QUIET_SHARE_MAX: f64 = 0.03;
const SETTLE_TIME_MAX: Duration = Duration::from_secs(10);
/// The idle work is the median of three intervals of this length.
const IDLE_INTERVAL: Duration = Duration::from_millis(300);
/// A server that uses a larger share of a core is not idle.
const IDLE_SHARE_MAX: f64 = 0.1;
const IDLE_WAIT_MAX: Duration = Duration::from_secs(60);

/// A server that is measured.
pub(super) struct Bench<'a> {
    pub(super) server: Server,
    meter: &'a Meter,
    time_max: Duration,
    deadline: Deadline,
    /// The share of a core that the server uses without clients.
    idle_share: f64,
    /// The beginning of all names of the running feature.
    prefix: String,
    logins: Cell<usize>,
    operations: RefCell<Vec<Operation>>,
    /// Whether the running feature has changed the settings or the number of servers.
    is_changed: bool,
}

impl<'a> Bench<'a> {
    /// Starts a server with an empty store.
    pub(super) fn start(
        subject: &Subject,
        directory: &Path,
        meter: &'a Meter,
        time_max: Duration,
    ) -> anyhow::Result<Self> {
        let mut bench = Self {
            server: Server::start(subject, directory)?,
            meter,
            time_max,
            deadline: Deadline::default(),
            idle_share: 0.0,
            prefix: String::new(),
            logins: Cell::new(0),
            operations: RefCell::default(),
            is_changed: false,
        };
        bench.calibrate()?;
        bench.is_changed = false;
        Ok(bench)
    }

    /// Runs a feature at one size.
    pub(super) fn run(&mut self, feature: &Feature, size: usize) -> Outcome {
        self.prefix = format!("{}{size}", feature.name);
        self.logins.set(0);
        self.deadline.set(self.time_max * PREPARATION_FACTOR);

        let result = (feature.run)(self, size);
        Outcome::new(self.operations.take(), result)
    }

    /// Whether the next feature can use this server. It must have the usual settings, and must not
    /// be busy with an operation that has failed.
    pub(super) fn is_usable(&mut self, outcome: &Outcome) -> bool {
        if outcome.has_failed() && !(self.server.is_listening() && self.settle().is_ok()) {
            self.server.kill();
            return false;
        }
        let is_restored = !self.is_changed
            || self
                .server
                .restore()
                .and_then(|()| self.calibrate())
                .is_ok();
        self.is_changed = false;
        is_restored
    }

    /// Times an operation, which must check its result. An error is recorded in its cell.
    ///
    /// The cost includes all programs that this process has started, until they are quiet again.
    pub(super) fn time(&self, name: &str, work: impl FnOnce() -> anyhow::Result<()>) {
        let cost = self.cost(work).map_err(|error| format!("{error:#}"));
        self.deadline.set(self.time_max * PREPARATION_FACTOR);

        match &cost {
            Ok(cost) => eprintln!("    {name}: {:.1} ms", cost.cpu_ms),
            Err(error) => eprintln!("    {name} FAILED: {error}"),
        }
        self.operations.borrow_mut().push(Operation {
            name: name.to_owned(),
            cost,
        });
    }

    fn cost(&self, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Cost> {
        self.settle().context("before the operation")?;
        self.deadline.set(self.time_max);
        let began = Instant::now();
        let before = self.meter.cpu_seconds()?;

        let (elapsed, memory_bytes) = self.meter.memory_growth(|| {
            work()?;
            let elapsed = began.elapsed();
            self.settle().map(|()| elapsed)
        });

        let used = self.meter.cpu_seconds()? - before;
        let idle = self.idle_share * began.elapsed().as_secs_f64();
        Ok(Cost {
            cpu_ms: (used - idle).max(0.0) * 1000.0,
            elapsed_ms: elapsed?.as_secs_f64() * 1000.0,
            memory_bytes,
        })
    }

    fn calibrate(&mut self) -> anyhow::Result<()> {
        self.calibrate_beside(0)
    }

    /// Measures the idle work again. Call it after starting this number of further servers.
    pub(super) fn calibrate_beside(&mut self, servers: u8) -> anyhow::Result<()> {
        let share_max = IDLE_SHARE_MAX * f64::from(1 + servers);
        self.is_changed = true;
        let began = Instant::now();

        // The work after a start can take seconds, and must not count as idle work.
        let mut shares = Vec::new();
        while shares.len() < 3 {
            ensure!(began.elapsed() < IDLE_WAIT_MAX, "the server is never idle");
            match self.share_during(IDLE_INTERVAL)? {
                share if share < share_max => shares.push(share),
                _ => shares.clear(),
            }
        }

        shares.sort_by(f64::total_cmp);
        self.idle_share = shares[1];
        Ok(())
    }

    /// Waits until the server is quiet. Fails if it stays busy, because a figure would be wrong.
    fn settle(&self) -> anyhow::Result<()> {
        let began = Instant::now();
        while began.elapsed() < SETTLE_TIME_MAX {
            if self.share_during(QUIET_TIME)? < 2.0 * self.idle_share + QUIET_SHARE_MAX {
                return Ok(());
            }
        }
        bail!("the server stays busy")
    }

    fn share_during(&self, time: Duration) -> anyhow::Result<f64> {
        let began = Instant::now();
        let before = self.meter.cpu_seconds()?;
        interrupt::sleep(time)?;
        Ok((self.meter.cpu_seconds()? - before) / began.elapsed().as_secs_f64())
    }

    /// Restarts Muster on the same store, with further settings as variables of the environment.
    /// The next feature gets the usual settings again.
    pub(super) fn restart_with(&mut self, settings: &[(&str, &str)]) -> anyhow::Result<()> {
        self.server.restart(settings)?;
        self.calibrate()
    }

    /// The end of the running operation's time, or of the preparation's.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline.get()
    }

    /// A name that no other feature and no other size uses.
    pub(super) fn name(&self, role: &str) -> String {
        format!("{}-{role}", self.prefix)
    }

    /// The address of an account with such a name.
    pub(super) fn address(&self, role: &str) -> String {
        format!("{}@{DOMAIN}", self.name(role))
    }

    /// The addresses of `count` accounts with such names.
    pub(super) fn addresses(&self, role: &str, count: usize) -> Vec<String> {
        let address = |number| self.address(&format!("{role}{number}"));
        (0..count).map(address).collect()
    }

    /// A path with such a name in the server's directory.
    pub(super) fn path(&self, role: &str) -> PathBuf {
        self.server.directory.join(self.name(role))
    }

    /// Writes new accounts into the store. The server has none of them in memory afterwards.
    pub(super) fn seed(&self, users: impl IntoIterator<Item = User>) -> anyhow::Result<()> {
        self.server.seed(&users.into_iter().collect::<Vec<_>>())
    }

    /// Creates `count` accounts without data, and logs them in.
    pub(super) fn clients(&self, role: &str, count: usize) -> anyhow::Result<Vec<Client>> {
        let addresses = self.addresses(role, count);
        self.seed(addresses.iter().map(User::new))?;
        addresses.iter().map(|it| self.log_in(it)).collect()
    }

    /// Logs in without a presence. Successive logins use the nodes in turn.
    pub(super) fn log_in(&self, address: &str) -> anyhow::Result<Client> {
        let nodes = &self.server.plain;
        let node = nodes[self.logins.replace(self.logins.get() + 1) % nodes.len()];
        Ok(self.adopt(BlockingClient::log_in(node, address, PASSWORD)?))
    }

    /// Gives the deadlines of this benchmark to a client of any server, or to a component.
    pub(super) fn adopt(&self, client: BlockingClient) -> Client {
        Client::new(client, self.deadline.clone())
    }

    /// An HTTP client that keeps its connections, and accepts the server's own certificate.
    pub(super) fn http(&self) -> ureq::Agent {
        let tls = TlsConfig::builder()
            .provider(TlsProvider::NativeTls)
            .disable_verification(true);
        let config = ureq::Agent::config_builder()
            .proxy(None)
            .tls_config(tls.build())
            .timeout_global(Some(self.time_max));
        config.build().into()
    }

    /// Runs a command of `muster` with the configuration of the first node. Returns its output.
    pub(super) fn muster(&self, words: &[&str]) -> anyhow::Result<String> {
        self.execute(self.server.command(words))
    }

    /// Runs a program until the deadline. Returns its output if it succeeds.
    pub(super) fn execute(&self, mut command: Command) -> anyhow::Result<String> {
        let output = tempfile::tempfile()?;
        let errors = tempfile::tempfile()?;
        let mut child = command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(errors.try_clone()?)
            .spawn()
            .context("the command cannot be run")?;

        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if Instant::now() > self.deadline() {
                child.kill()?;
                child.wait()?;
                bail!("the command has not ended in time");
            }
            std::thread::sleep(Duration::from_millis(2));
        };

        ensure!(status.success(), "{status}: {}", content(errors)?);
        content(output)
    }
}

fn content(mut file: File) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
