//! The nodes of a run on this machine, with their database and their sleeping accounts.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use muster_dev::postgres::{CONNECTIONS_MAX, Postgres};
use muster_testbed::client::{Security, Targets};
use muster_testbed::interrupt;
use muster_testbed::phones::population::{MEMBERS, phone};
use muster_testbed::phones::stanzas;
use rustix::process::{Signal, kill_process};

use super::copies::{Group, multiply};
use super::{Options, POLL_INTERVAL, STALL_MAX};
use crate::load::{RealUse, Relay};
use crate::nodes::{Nodes, free_range};

/// The tasks that build the indexes and check the sleeping accounts after a restore.
const CHECK_TASKS: [&str; 2] = ["list-checks", "sleeping-accounts"];
/// The longest wait for a step of such a task grows by a second for so many accounts.
const ACCOUNTS_PER_SECOND_MIN: usize = 100;
/// The rooms of sleeping accounts that get a message at the end.
const ROOMS_CHECKED_MAX: usize = 20;
/// The time in which an added node must have received its slots.
const JOIN_TIME_MAX: Duration = Duration::from_secs(900);
const POSTGRES_SETTINGS: &str = "shared_buffers = 1GB\nmax_wal_size = 4GB\n";

/// A running cluster. Dropping it kills the nodes, and then stops the database.
pub(super) struct Cluster<'a> {
    options: &'a Options,
    pub(super) nodes: Nodes,
    settings: Vec<(&'static str, String)>,
    directory: PathBuf,
    push_service: Relay,
    _database: Option<Postgres>,
}

fn borrowed<'a>(settings: &'a [(&'static str, String)]) -> Vec<(&'a str, &'a str)> {
    settings
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect()
}

impl<'a> Cluster<'a> {
    /// Creates the accounts, and starts the nodes.
    pub(super) fn start(options: &'a Options, count: usize) -> anyhow::Result<Self> {
        let program = std::path::absolute(&options.muster)?;
        let dir = prepare(&options.dir)?;
        let count = u16::from(u8::try_from(count).context("too many nodes")?);
        let domain = options.users.domain.as_str();
        let mut settings = vec![
            ("MUSTER_NODE__THREADS", options.threads.to_string()),
            // The default, which `muster up` shortens.
            ("MUSTER_NODE__DRAIN_SECONDS_MAX", "20".into()),
            ("MUSTER_LOG__LEVEL", "warn".into()),
        ];
        let mut database = options.postgres.then(Postgres::temporary).transpose()?;
        if let Some(database) = &mut database {
            database.start_empty(&format!(
                "{POSTGRES_SETTINGS}max_connections = {CONNECTIONS_MAX}"
            ))?;
            settings.push(("MUSTER_STORAGE__KIND", "postgres".into()));
            settings.push(("MUSTER_STORAGE__URL", database.url()));
        }
        let backup = create_accounts(options, &program, &dir.join("originals"))?;
        let port = free_range(count + 1)?.to_string();
        let variables = borrowed(&settings);
        let arguments = [
            "--port",
            port.as_str(),
            "--components",
            "relay",
            "--no-demo",
        ];
        // The node that joins later needs its files, too.
        let mut up = Command::new(&program);
        up.args([
            "up",
            "--prepare",
            "--plaintext",
            "--no-rate-limits",
            "--domain",
            domain,
            "--nodes",
        ])
        .arg((count + 1).to_string());
        execute(up.args(arguments).arg("--dir").arg(&dir))?;
        let began = Instant::now();
        let mut restore = Command::new(&program);
        restore
            .arg("restore")
            .arg(backup)
            .arg("--config")
            .arg(dir.join("node-0/muster.toml"));
        execute(restore.envs(variables.iter().copied()))?;
        eprintln!("the store was filled in {} s", began.elapsed().as_secs());
        let nodes = Nodes::start_with(&program, &dir, count, domain, &variables, &arguments)?;
        let name = format!("relay.{domain}");
        let secret = nodes.component_secret()?;
        let push_service =
            Relay::connect(nodes.component, &name, &secret, &options.users.accounts(0))?;
        wait_for_checks(&nodes, options.first_sleeper() + options.sleepers)?;
        Ok(Self {
            options,
            nodes,
            settings,
            directory: dir,
            push_service,
            _database: database,
        })
    }

    /// The addresses for the clients.
    pub(super) fn targets(&self) -> &[SocketAddr] {
        match self.options.users.security {
            Security::Plain => &self.nodes.plain,
            Security::Starttls | Security::StarttlsTickets => &self.nodes.starttls,
            Security::Direct | Security::Tickets => &self.nodes.direct,
            Security::WebSocket => &self.nodes.websockets,
        }
    }

    /// Starts one more node, and waits until it is ready.
    pub(super) fn add_node(&mut self) -> anyhow::Result<()> {
        let address = self.nodes.add(&borrowed(&self.settings))?;
        wait_until(JOIN_TIME_MAX, || fetch(address, "/ready").is_ok())
            .context("the added node is not ready")
    }

    /// Writes to a sample of the rooms of sleeping phones. Fails unless each occupant gets a
    /// notification, and no phone got one before.
    pub(super) fn check_sleepers(&self) -> anyhow::Result<()> {
        let options = self.options;
        let groups = self.options.sleepers / MEMBERS;
        let arrived = || self.push_service.notifications.load(Ordering::Relaxed);
        ensure!(arrived() == 0, "{} were woken without a message", arrived());
        let first = options.first_sleeper();
        let rooms = groups.min(ROOMS_CHECKED_MAX);
        let guests = options.users.sleepers(first + options.sleepers)?;
        let mut load = RealUse::with(&guests, Targets::of(&self.nodes.plain), Security::Plain, 1)?;
        for at in 0..rooms {
            let room = options
                .users
                .sleepers(first + at * groups / rooms * MEMBERS)?
                .room(0);
            load.play(std::iter::once(phone(0)), |_, _| stanzas::visit(&room))?;
        }
        load.log_out()?;
        let expected = rooms * MEMBERS;
        wait_until(STALL_MAX, || arrived() >= expected)
            .with_context(|| format!("{} of {expected} notifications", arrived()))
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        // An orderly stop would hand all sessions from node to node.
        for (pid, _) in muster_demo::processes::running(&self.directory) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Returns a backup with the accounts of the load, the sleeping accounts, and one guest. A
/// separate node creates one group of each through XMPP, and the others are copies.
fn create_accounts(options: &Options, program: &Path, dir: &Path) -> anyhow::Result<PathBuf> {
    let users = &options.users;
    let first_sleeper = options.first_sleeper();
    let sessions = users.group_sessions(options.sessions);
    let size = users.accounts_for(sessions);
    let guest = first_sleeper + options.sleepers;
    let groups = [
        Group {
            numbers: 0..size,
            copies: first_sleeper / size,
        },
        Group {
            numbers: first_sleeper..first_sleeper + MEMBERS,
            copies: options.sleepers / MEMBERS,
        },
        Group {
            numbers: guest..guest + 1,
            copies: 1,
        },
    ];
    eprintln!("creating {guest} accounts");
    let node = Nodes::start_with(
        program,
        dir,
        1,
        &users.domain,
        &[],
        &["--components", "relay", "--no-demo"],
    )?;
    for Group { numbers, .. } in groups.iter().filter(|group| group.copies > 0) {
        Nodes::import(program, dir, &users.accounts(numbers.start), numbers.len())?;
    }
    if users.phones {
        RealUse::new(&users.population(0, sessions)?, &node.starttls)?.prepare()?;
    }
    if options.sleepers > 0 {
        let sleepers = users.sleepers(first_sleeper)?;
        let service = format!("relay.{}", users.domain);
        let mut load = RealUse::new(&sleepers, &node.starttls)?;
        load.play_on_phones(stanzas::create_rooms)?;
        load.play_on_phones(|population, id| stanzas::register_for_push(population, id, &service))?;
        load.wait_until_quiet()?;
        load.log_out()?;
    }
    drop(node);
    let backup = dir.join("backup");
    let config = dir.join("node-0/muster.toml");
    execute(
        Command::new(program)
            .args(["backup", "--no-files"])
            .arg(&backup)
            .arg("--config")
            .arg(config),
    )?;
    std::fs::write(&backup, multiply(&std::fs::read(&backup)?, &groups)?)?;
    Ok(backup)
}

fn execute(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    ensure!(
        output.status.success(),
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// The response to a GET request. Fails unless its status is 200.
fn fetch(address: SocketAddr, path: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    let mut response = String::new();
    stream.set_read_timeout(Some(STALL_MAX))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    stream.read_to_string(&mut response)?;
    ensure!(
        response.split(' ').nth(1) == Some("200"),
        "{address}{path}: {response}"
    );
    Ok(response)
}

fn wait_until(time_max: Duration, is_done: impl Fn() -> bool) -> anyhow::Result<()> {
    let began = Instant::now();
    while !is_done() {
        ensure!(
            began.elapsed() < time_max,
            "{} s have passed",
            time_max.as_secs()
        );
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

/// Waits until each node has finished a whole step of each of [`CHECK_TASKS`].
fn wait_for_checks(nodes: &Nodes, accounts: usize) -> anyhow::Result<()> {
    eprintln!("waiting for the indexes and for the check of the sleeping accounts");
    let time_max = STALL_MAX + Duration::from_secs((accounts / ACCOUNTS_PER_SECOND_MIN) as u64);
    // The first step that ends may have begun before the last node joined.
    for task in CHECK_TASKS.repeat(2) {
        let since = std::time::UNIX_EPOCH.elapsed()?.as_secs_f64();
        for address in &nodes.websockets {
            let is_done = || {
                fetch(*address, "/metrics").is_ok_and(|it| last_success(&it, task) > Some(since))
            };
            wait_until(time_max, is_done)
                .with_context(|| format!("{address} has not finished {task}"))?;
        }
    }
    Ok(())
}

/// The end of a task's last successful step, in seconds since 1970.
fn last_success(metrics: &str, task: &str) -> Option<f64> {
    let series = format!("muster_task_last_success_seconds{{task=\"{task}\"}} ");
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(&series)?.parse().ok())
}
