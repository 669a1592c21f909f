//! The nodes of a run on this machine, with their database and their sleeping accounts.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use muster_dev::postgres::Postgres;
use muster_testbed::client::{Security, Targets};
use muster_testbed::interrupt;
use muster_testbed::measure::Processes;
use muster_testbed::phones::population::{MEMBERS, phone};
use muster_testbed::phones::stanzas::{self, Action};

use super::{Options, POLL_INTERVAL, STALL_MAX};
use crate::load::{RealUse, Relay};
use crate::nodes::{Nodes, free_range};

/// The nodes are idle when each uses at most this share of a core on average, in several consecutive samples.
const IDLE_CPU_MAX: f64 = 0.02;
const IDLE_SAMPLES: u32 = 3;
/// The phones that are connected together before they sleep, and those that log in at the same time.
const SLEEPERS_CONNECTED: usize = 5_000;
const SLEEPERS_CONCURRENCY: usize = 100;
/// The sleeping accounts that get a message at the end.
const SLEEPERS_CHECKED_MAX: usize = 100;

/// A running cluster. Dropping it stops the nodes, and then the database.
pub(super) struct Cluster<'a> {
    options: &'a Options,
    pub(super) nodes: Nodes,
    settings: Vec<(&'static str, String)>,
    _database: Option<Postgres>,
}

fn borrowed<'a>(settings: &'a [(&'static str, String)]) -> Vec<(&'a str, &'a str)> {
    settings.iter().map(|(name, value)| (*name, value.as_str())).collect()
}

impl<'a> Cluster<'a> {
    /// Creates the accounts, and starts the nodes. The accounts are those with sessions, the sleeping ones, and one that writes to those.
    pub(super) fn start(options: &'a Options, count: usize) -> anyhow::Result<Self> {
        let (program, dir) = (std::path::absolute(&options.muster)?, prepare(&options.dir)?);
        let (count, domain) =
            (u16::from(u8::try_from(count).context("too many nodes")?), options.users.domain.as_str());
        let mut settings = vec![
            ("MUSTER_NODE__THREADS", options.threads.to_string()),
            // The default, which `muster up` shortens.
            ("MUSTER_NODE__DRAIN_SECONDS_MAX", "20".into()),
            ("MUSTER_LOG__LEVEL", "warn".into()),
        ];
        let mut database = options.postgres.then(Postgres::temporary).transpose()?;
        if let Some(database) = &mut database {
            database.start_empty("max_connections = 1000\n")?;
            settings.push(("MUSTER_STORAGE__KIND", "postgres".into()));
            settings.push(("MUSTER_STORAGE__URL", database.url()));
        }
        let (port, variables) = (free_range(count + 1)?.to_string(), borrowed(&settings));
        let arguments = ["--port", port.as_str(), "--components", "relay"];
        // The first start creates the store.
        drop(Nodes::start_with(&program, &dir, 1, domain, &variables, &arguments)?);
        let accounts = options.first_sleeper() + options.sleepers + 1;
        Nodes::import_with(&program, &dir, &options.users.accounts(0), accounts, &variables)?;
        // The node that joins later needs its files, too.
        let mut up = Command::new(&program);
        up.args(["up", "--prepare", "--plaintext", "--domain", domain, "--nodes"])
            .arg((count + 1).to_string());
        up.args(arguments).arg("--dir").arg(&dir).stdout(Stdio::null());
        ensure!(up.status()?.success(), "`muster up --prepare` failed");
        let nodes = Nodes::start_with(&program, &dir, count, domain, &variables, &arguments)?;
        wait_until_idle(&nodes)?;
        let cluster = Self { options, nodes, settings, _database: database };
        cluster.add_sleepers()?;
        Ok(cluster)
    }

    /// The addresses for the clients.
    pub(super) fn targets(&self) -> &[SocketAddr] {
        match self.options.users.security {
            Security::Plain => &self.nodes.plain,
            Security::Starttls => &self.nodes.starttls,
            Security::Direct | Security::Tickets => &self.nodes.direct,
            Security::WebSocket => &self.nodes.websockets,
        }
    }

    /// Starts one more node, and waits until it is ready.
    pub(super) fn add_node(&mut self) -> anyhow::Result<()> {
        let address = self.nodes.add(&borrowed(&self.settings))?;
        wait_until(|| is_ready(address).unwrap_or(false)).context("the added node is not ready")
    }

    fn push_service(&self) -> String {
        format!("relay.{}", self.options.users.domain)
    }

    /// Each phone registers for push notifications, joins a room and ends its session.
    fn add_sleepers(&self) -> anyhow::Result<()> {
        let (options, service) = (self.options, self.push_service());
        for done in (0..options.sleepers).step_by(SLEEPERS_CONNECTED) {
            let count = SLEEPERS_CONNECTED.min(options.sleepers - done);
            let population = options.users.population(options.first_sleeper() + done, count)?;
            let targets = Targets::of(&self.nodes.plain);
            let mut load = RealUse::with(&population, targets, Security::Plain, SLEEPERS_CONCURRENCY)?;
            for creates_room in [true, false] {
                let phones =
                    (0..count).filter(|user| user.is_multiple_of(MEMBERS) == creates_room).map(phone);
                load.play(phones, |population, id| stanzas::register_for_push(population, id, &service))?;
            }
            load.wait_until_quiet()?;
            load.log_out()?;
            eprintln!("{} of {} phones sleep", done + count, options.sleepers);
        }
        Ok(())
    }

    /// Writes to a sample of the sleeping accounts. Fails if fewer notifications arrive.
    pub(super) fn check_sleepers(&self) -> anyhow::Result<()> {
        let (options, count) = (self.options, self.options.sleepers.min(SLEEPERS_CHECKED_MAX));
        if count == 0 {
            return Ok(());
        }
        let (sleepers, secret) =
            (options.users.accounts(options.first_sleeper()), self.nodes.component_secret()?);
        let relay = Relay::connect(self.nodes.component, &self.push_service(), &secret, &sleepers)?;
        let senders = options.users.population(sleepers.first + options.sleepers, MEMBERS)?;
        let mut load = RealUse::with(&senders, Targets::of(&self.nodes.plain), Security::Plain, 1)?;
        let message =
            |at: usize| Action::Stanza(stanzas::chat(&sleepers.bare(at * options.sleepers / count), at));
        load.play(std::iter::once(phone(0)), |senders, _| {
            vec![(0..count).map(message).collect(), vec![stanzas::ping(senders)]]
        })?;
        let arrived = || relay.notifications.load(Ordering::Relaxed);
        wait_until(|| arrived() >= count)
            .with_context(|| format!("{} of {count} notifications", arrived()))?;
        load.log_out()
    }
}

fn is_ready(address: SocketAddr) -> std::io::Result<bool> {
    let (mut stream, mut status) = (TcpStream::connect(address)?, [0_u8; 12]);
    stream.set_read_timeout(Some(STALL_MAX))?;
    stream.write_all(b"GET /ready HTTP/1.0\r\n\r\n")?;
    stream.read_exact(&mut status)?;
    Ok(status.ends_with(b"200"))
}

fn wait_until(is_done: impl Fn() -> bool) -> anyhow::Result<()> {
    let began = Instant::now();
    while !is_done() {
        ensure!(began.elapsed() < STALL_MAX, "{} s have passed", STALL_MAX.as_secs());
        interrupt::sleep(POLL_INTERVAL)?;
    }
    Ok(())
}

/// An empty directory; only one that an earlier run has made is removed.
fn prepare(dir: &Path) -> anyhow::Result<PathBuf> {
    let dir = std::path::absolute(dir)?;
    let mark = dir.join("muster-bench");
    if mark.exists() {
        std::fs::remove_dir_all(&dir)?;
    }
    std::fs::create_dir_all(&dir)?;
    std::fs::write(mark, "")?;
    Ok(dir)
}

/// Waits until the nodes are idle. Ready nodes may still be agreeing on a view and building replicas.
fn wait_until_idle(nodes: &Nodes) -> anyhow::Result<()> {
    let (servers, began) = (Processes::new(nodes.pids.clone()), Instant::now());
    let (mut busy, mut looks) = (servers.cpu(), 0);
    while looks < IDLE_SAMPLES {
        std::thread::sleep(POLL_INTERVAL);
        let now = servers.cpu();
        let used = now.saturating_sub(std::mem::replace(&mut busy, now)).as_secs_f64();
        looks = if used <= IDLE_CPU_MAX * nodes.pids.len() as f64 { looks + 1 } else { 0 };
        if interrupt::is_interrupted() || began.elapsed() > STALL_MAX {
            bail!("the nodes do not come to rest: they use {used:.2} cores");
        }
    }
    Ok(())
}
