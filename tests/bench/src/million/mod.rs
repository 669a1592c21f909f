//! Long runs with up to millions of sessions, which several generator processes hold
//! while messages flow.
//!
//! Without a target, the run starts nodes on this machine, ends one of them and adds another. It
//! fails if anything is lost, or if the cluster does not recover.

mod capacity;
mod cluster;
mod copies;
mod fleet;
mod generator;
mod limits;
mod report;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use muster_testbed::client::PairPlacement;
use muster_testbed::interrupt;
use muster_testbed::measure::Processes;
use muster_testbed::phones::population::MEMBERS;
use rustix::process::{Pid, Signal, kill_process};

use crate::load::{Phase, Status};
use crate::nodes::Nodes;
use cluster::Cluster;
use fleet::Fleet;
pub use generator::Generator;
use generator::Users;
use limits::{NODE_FILES, OsLimits, SessionDistribution};
use report::{Outcome, PeriodReport, ProcessMemory, ThreadReport};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of characters that are shown of a disconnect reason.
const REASON_CHARS_MAX: usize = 80;
const PRINT_EVERY: u32 = 10;
/// A run fails after this time without progress.
const STALL_MAX: Duration = Duration::from_secs(180);
/// The time in which an ending node must close its first or its next connection.
const CLOSE_PAUSE_MAX: Duration = Duration::from_secs(600);
/// The time limit for the recovery from the death of a node. The server ends a session that has
/// been away for this time.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(600);
/// A message that has not arrived this long after the last one counts as lost.
const QUIET_MAX: Duration = Duration::from_secs(30);
/// Concurrent logins for each node. So a node finds several logins each time it is scheduled.
const CONCURRENCY: usize = 40;
/// Concurrent logins of phone-like users, for each generator.
const PHONES_CONCURRENCY: usize = 32;

/// The number of sessions and the duration of a run.
#[derive(Args)]
pub struct Options {
    /// Sessions
    #[arg(long, default_value_t = 1_000_000)]
    sessions: usize,
    /// Minutes of messages before a node is killed
    #[arg(long, default_value_t = 5.0)]
    minutes: f64,
    /// Messages in a second, all together
    #[arg(long, default_value_t = 1_000.0)]
    rate: f64,
    /// Measure the highest rate without a fault, beginning at --rate, and then send
    /// this percentage of it
    #[arg(long, conflicts_with = "phones", value_parser = clap::value_parser!(u8).range(1..=100))]
    capacity_percent: Option<u8>,
    #[command(flatten)]
    users: Users,
    /// Addresses of any running XMPP server that has the accounts. No nodes are started or ended
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["nodes", "sleepers", "drain", "postgres"])]
    target: Vec<SocketAddr>,
    /// Processes of that server on this machine, whose time and memory are measured
    #[arg(long, value_delimiter = ',', requires = "target")]
    pids: Vec<u32>,
    /// A command that starts this program on another machine, such as "ssh load1
    /// muster-bench"; can be repeated
    #[arg(long, requires = "target")]
    via: Vec<String>,
    /// Further accounts, each with a sleeping phone in five rooms of 20
    #[arg(long, default_value_t = 0)]
    sleepers: usize,
    /// Connect all clients to one node, and drain that node instead of killing it
    #[arg(long)]
    drain: bool,
    /// Use a private PostgreSQL instead of SQLite
    #[arg(long)]
    postgres: bool,
    /// Worker threads of each node
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Fail if a thread uses more than this percentage of the CPU time of its process
    #[arg(long, default_value_t = 100.0)]
    thread_percent_max: f64,
    /// Nodes, instead of as many as the limits ask for
    #[arg(long)]
    nodes: Option<usize>,
    /// Only check the limits
    #[arg(long)]
    check: bool,
    /// Continue although a limit is too low
    #[arg(long)]
    anyway: bool,
    /// The program of Muster
    #[arg(long, default_value = "target/release/muster")]
    muster: PathBuf,
    /// The working directory of the nodes; it is recreated
    #[arg(long, default_value = "var/million")]
    dir: PathBuf,
    /// The directory for run.json and run.md
    #[arg(long, default_value = "var/bench-results")]
    out: PathBuf,
}

impl Options {
    /// The number of the first account that is no user of the load, and no contact.
    fn first_sleeper(&self) -> usize {
        self.users.accounts_for(self.sessions)
    }

    /// Checks that this machine can run all nodes and generators.
    fn check_limits(&self, machine: &OsLimits, nodes: usize) -> anyhow::Result<()> {
        let mut faults = machine.faults(self.sessions);
        let needed = self.sessions + NODE_FILES;
        let allowed = machine.files_of_process;
        if self.drain && allowed < needed {
            faults.push(format!(
                "files of the drained node: {needed} are needed, {allowed} allowed; raise ulimit -Hn"
            ));
        }
        for fault in faults.iter() {
            println!("{fault}");
        }
        println!(
            "memory allows about {} bare sessions",
            machine.sessions_for_memory(nodes)
        );
        ensure!(
            faults.is_empty() || self.anyway,
            "a limit is too low; --anyway tries nevertheless"
        );
        Ok(())
    }

    /// Divides the sessions among `count` generators. Users write only to users of
    /// their own generator.
    fn parts(&self, count: usize, targets: &[SocketAddr]) -> Vec<Generator> {
        let group = self.users.group_sessions(self.sessions);
        let mut users = self.users.clone();
        users.prepared |= self.target.is_empty();
        let first = |part: usize| group * (self.sessions / group * part / count);
        let part = |part: usize| {
            let clients = first(part + 1) - first(part);
            Generator {
                users: users.clone(),
                targets: targets.to_vec(),
                placement: if self.drain {
                    PairPlacement::Last
                } else {
                    PairPlacement::Apart
                },
                first: self.users.accounts_for(first(part)),
                clients,
                rate: self.rate * clients as f64 / self.sessions as f64,
                concurrency: if self.users.phones {
                    PHONES_CONCURRENCY
                } else {
                    (CONCURRENCY * targets.len()).div_ceil(count)
                },
            }
        };
        (0..count)
            .map(part)
            .filter(|part| part.clients > 0)
            .collect()
    }
}

/// Runs the benchmark.
///
/// # Errors
/// A limit is too low, something cannot be started, the run was interrupted, or a session or
/// a message was lost.
pub fn run(options: &Options) -> anyhow::Result<()> {
    let machine = OsLimits::this();
    let sessions = options.sessions;
    let group = options.users.group_sessions(options.sessions);
    ensure!(
        sessions > 0 && sessions.is_multiple_of(group),
        "--sessions must be a multiple of {group}"
    );
    ensure!(
        options.sleepers.is_multiple_of(MEMBERS),
        "--sleepers must be a multiple of {MEMBERS}"
    );
    ensure!(
        options.rate.is_finite() && options.rate >= 1.0,
        "--rate must be at least 1"
    );
    let mut division = machine.divide(sessions);
    let is_local = options.target.is_empty();
    division.nodes = if is_local {
        options.nodes.unwrap_or(division.nodes)
    } else {
        options.target.len()
    };
    division.generators = division
        .generators
        .next_multiple_of(options.via.len().max(1));
    println!(
        "{sessions} sessions: {} nodes, {} generators",
        division.nodes, division.generators
    );
    if is_local {
        options.check_limits(&machine, division.nodes)?;
    }
    if options.check {
        return Ok(());
    }
    std::fs::create_dir_all(&options.out)?;
    interrupt::catch()?;
    let mut cluster = is_local
        .then(|| Cluster::start(options, division.nodes))
        .transpose()?;
    let outcome = MillionRun { options, division }.run(cluster.as_mut())?;
    let text = outcome.text();
    std::fs::write(
        options.out.join("run.json"),
        serde_json::to_string_pretty(&outcome)?,
    )?;
    std::fs::write(options.out.join("run.md"), &text)?;
    print!("{text}");
    outcome.check(options.thread_percent_max)
}

struct MillionRun<'a> {
    options: &'a Options,
    division: SessionDistribution,
}

impl MillionRun<'_> {
    fn run(&self, mut cluster: Option<&mut Cluster<'_>>) -> anyhow::Result<Outcome> {
        let options = self.options;
        let (targets, servers) = match &cluster {
            Some(cluster) => (
                cluster.targets().to_vec(),
                Processes::new(cluster.nodes.pids.clone()),
            ),
            None => (options.target.clone(), Processes::new(options.pids.clone())),
        };
        let mut outcome = Outcome::new(options.sessions, self.division, options.rate);
        outcome.sleepers = options.sleepers;
        outcome.empty = ProcessMemory::now(&servers, &Processes::default());

        let began = Instant::now();
        let busy = servers.cpu();
        let mut fleet = Fleet::start(
            &options.parts(self.division.generators, &targets),
            &options.via,
        )?;
        let generators = Processes::new(fleet.pids());
        wait(&mut fleet, "log in", |status| {
            status.came + usize_of(status.gone) >= options.sessions
        })?;
        outcome.log_in_seconds = began.elapsed().as_secs_f64();
        outcome.log_in_cpu_seconds = (servers.cpu().saturating_sub(busy)).as_secs_f64();
        outcome.held = ProcessMemory::now(&servers, &generators);
        outcome.came = fleet.status()?.came;

        if let Some(percent) = options.capacity_percent {
            let (capacity, rate) = capacity::calibrate(options, percent, &mut fleet)?;
            (outcome.capacity, outcome.rate) = (Some(capacity), rate);
        }
        fleet.set_phase(Phase::Talk)?;
        let threads = servers.threads();
        outcome.talk = Self::talk(&mut fleet, &servers, &generators, options.minutes * 60.0)?;
        outcome.threads = ThreadReport::between(&threads, servers.threads());
        if let Some(cluster) = cluster.as_mut().filter(|_| self.division.nodes > 1) {
            self.end_node(&cluster.nodes, &mut fleet, &mut outcome)?;
            cluster.add_node()?;
            let servers = Processes::new(cluster.nodes.pids.clone());
            outcome.after = Self::talk(&mut fleet, &servers, &generators, 30.0)?;
        }
        fleet.set_phase(Phase::Hold)?;
        let mut last = (0, Instant::now());
        wait(&mut fleet, "wait for what is missing", |status| {
            if status.delivered > last.0 {
                last = (status.delivered, Instant::now());
            }
            let is_complete = status.delivered >= status.sent && status.connected == status.clients;
            !status.is_talking && (is_complete || last.1.elapsed() > QUIET_MAX)
        })?;
        outcome.sleepers_fault = cluster
            .and_then(|it| it.check_sleepers().err())
            .map(|it| format!("{it:#}"));
        outcome.finish(fleet.status()?, fleet.end()?);
        Ok(outcome)
    }

    fn talk(
        fleet: &mut Fleet,
        servers: &Processes,
        generators: &Processes,
        seconds: f64,
    ) -> anyhow::Result<PeriodReport> {
        let began = Instant::now();
        let before = fleet.status()?;
        let busy = servers.cpu();
        let own = generators.cpu();
        let status = wait(fleet, "talk", |_| began.elapsed().as_secs_f64() >= seconds)?;
        Ok(PeriodReport::between(
            began.elapsed(),
            status.delivered - before.delivered,
            servers.cpu().saturating_sub(busy),
            generators.cpu().saturating_sub(own),
        ))
    }

    /// Kills or drains the last node, and waits until its clients are back and the other
    /// nodes carry the rate.
    fn end_node(
        &self,
        nodes: &Nodes,
        fleet: &mut Fleet,
        outcome: &mut Outcome,
    ) -> anyhow::Result<()> {
        let victim = nodes
            .pids
            .last()
            .and_then(|pid| Pid::from_raw(i32::try_from(*pid).ok()?));
        let victim = victim.context("there is a node")?;
        let began = Instant::now();
        let before = fleet.status()?.broken;
        let (signal, clients_min) = if self.options.drain {
            (Signal::TERM, self.options.sessions)
        } else {
            (Signal::KILL, 1)
        };
        eprintln!("ending process {victim:?}");
        kill_process(victim, signal)?;
        let mut last = (0, began);
        let is_late = || !self.options.drain && began.elapsed() > RECOVERY_TIME_MAX;
        wait(fleet, "come back", |status| {
            let back = status.connected + usize_of(status.gone) >= status.clients;
            let broken = usize_of(status.broken - before);
            if broken > last.0 {
                last = (broken, Instant::now());
            }
            is_late() || back && (broken >= clients_min || last.1.elapsed() > CLOSE_PAUSE_MAX)
        })?;
        let broken = usize_of(fleet.status()?.broken - before);
        ensure!(
            broken >= clients_min,
            "the end of the node has closed only {broken} connections"
        );
        outcome.back_seconds = began.elapsed().as_secs_f64();
        // The server holds back messages for inactive phones, so their backlog says
        // nothing about its load.
        let is_prompt = |status: &Status| {
            self.options.users.phones || capacity::backlog_seconds(status, outcome.rate) <= 1.0
        };
        let status = wait(fleet, "catch up", |status| is_late() || is_prompt(status))?;
        ensure!(
            !is_late(),
            "the cluster has not recovered within {RECOVERY_TIME_MAX:?}: {status:?}"
        );
        outcome.recovered_seconds = began.elapsed().as_secs_f64();
        Ok(())
    }
}

/// Polls the generators until `done` holds, and prints the progress. Fails if the run
/// makes no progress.
fn wait(
    fleet: &mut Fleet,
    what: &str,
    mut done: impl FnMut(&Status) -> bool,
) -> anyhow::Result<Status> {
    let mut seen = (0, 0, 0);
    let mut moved_at = Instant::now();
    for round in 0u32.. {
        let status = fleet.status()?;
        if done(&status) {
            return Ok(status);
        }
        let now = (status.stanzas, status.connected, status.delivered);
        if now != seen {
            (seen, moved_at) = (now, Instant::now());
        }
        if interrupt::is_interrupted() {
            bail!("interrupted");
        }
        if moved_at.elapsed() > STALL_MAX {
            bail!("nothing moves any more: {what}: {status:?}");
        }
        if round.is_multiple_of(PRINT_EVERY) {
            print_progress(what, &status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    unreachable!("a wait ends by a return")
}

fn usize_of(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn print_progress(what: &str, status: &Status) {
    eprintln!(
        "{what}: {} of {} came, {} connected; {} sent, {} delivered; {} broken, {} resumed, {} ended, {} refused{}",
        status.came,
        status.clients,
        status.connected,
        status.sent,
        status.delivered,
        status.broken,
        status.resumed,
        status.ended,
        status.refused,
        status.why.as_ref().map_or_else(String::new, |why| format!(
            " ({})",
            why.chars().take(REASON_CHARS_MAX).collect::<String>()
        )),
    );
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    #[test]
    fn generators_get_whole_groups_and_separate_accounts() {
        let line = "run --phones --sessions 2000 --rate 50".split(' ');
        let matches = Options::augment_args(clap::Command::new("run")).get_matches_from(line);
        let options = Options::from_arg_matches(&matches).unwrap();
        let parts: Vec<_> = options
            .parts(2, &[])
            .iter()
            .map(|it| (it.first, it.clients, it.rate))
            .collect();
        assert_eq!(parts, [(0, 800, 20.0), (1200, 1200, 30.0)]);
        assert_eq!(
            (options.parts(9, &[]).len(), options.first_sleeper()),
            (5, 3000)
        );
    }
}
