//! One domain with a million sessions. The limits of the machine determine the number of nodes and generators. Messages
//! flow, a node is killed, and its clients return.

mod fleet;
mod generator;
mod limits;
mod report;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use muster_testbed::client::Accounts;
use muster_testbed::interrupt;
use muster_testbed::measure::Processes;
use rustix::process::{Pid, Signal, kill_process};

use crate::load::{Phase, Status};
use crate::nodes::Nodes;
use fleet::Fleet;
pub use generator::Generator;
use limits::{OsLimits, SessionDistribution};
use report::{Outcome, PeriodReport, ProcessMemory};

const DOMAIN: &str = "localhost";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of characters that are shown of a disconnect reason.
const REASON_CHARS_MAX: usize = 80;
const PRINT_EVERY: u32 = 10;
/// A run fails after this time without progress.
const STALL_MAX: Duration = Duration::from_secs(180);
/// A message that has not arrived this long after the last one counts as lost.
const QUIET_MAX: Duration = Duration::from_secs(30);
/// The nodes are idle when each uses at most this share of a core on average, in several consecutive samples.
const IDLE_CPU_MAX: f64 = 0.02;
const IDLE_SAMPLES: u32 = 3;
/// Concurrent logins of all generators. The number is high, so that a node finds several logins each time it is scheduled.
const CONCURRENCY: usize = 2_160;

/// The number of sessions and the duration of a run.
#[derive(Args)]
pub struct Options {
    /// Sessions
    #[arg(long, default_value_t = 1_020_000)]
    sessions: usize,
    /// Minutes of messages before a node is killed
    #[arg(long, default_value_t = 5.0)]
    minutes: f64,
    /// Messages in a second, all together
    #[arg(long, default_value_t = 16_000.0)]
    rate: f64,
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
    /// The directory for million.json and million.md
    #[arg(long, default_value = "var/bench-results")]
    out: PathBuf,
}

/// Runs the benchmark.
///
/// # Errors
/// A limit is too low, something cannot be started, or it was interrupted.
pub fn run(options: &Options) -> anyhow::Result<()> {
    let machine = OsLimits::this();
    let sessions = options.sessions - options.sessions % 2;
    let mut division = machine.divide(sessions);
    division.nodes = options.nodes.unwrap_or(division.nodes);
    println!("{sessions} sessions: {} nodes, {} generators", division.nodes, division.generators);
    let faults = machine.faults(sessions);
    faults.iter().for_each(|fault| println!("{fault}"));
    if !faults.is_empty() {
        println!("memory allows about {} sessions", machine.sessions_for_memory(division.nodes));
    }
    if options.check {
        return Ok(());
    }
    if !faults.is_empty() && !options.anyway {
        bail!("a limit is too low; --anyway tries nevertheless");
    }
    let dir = prepare(&options.dir)?;
    std::fs::create_dir_all(&options.out)?;
    interrupt::catch()?;
    let outcome = MillionRun { options, sessions, division, dir }.run()?;
    let text = outcome.text();
    std::fs::write(options.out.join("million.json"), serde_json::to_string_pretty(&outcome)?)?;
    std::fs::write(options.out.join("million.md"), &text)?;
    print!("{text}");
    Ok(())
}

/// The accounts from this number on.
fn accounts(first: usize) -> Accounts {
    Accounts {
        domain: DOMAIN.into(),
        password: "bench-password".into(),
        resource: "bench".into(),
        first,
        remote: Default::default(),
    }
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

struct MillionRun<'a> {
    options: &'a Options,
    sessions: usize,
    division: SessionDistribution,
    dir: PathBuf,
}

impl MillionRun<'_> {
    fn run(&self) -> anyhow::Result<Outcome> {
        let nodes = self.start()?;
        let servers = Processes::new(nodes.pids.clone());
        let mut outcome = Outcome::new(self.sessions, self.division, self.options.rate);
        outcome.empty = ProcessMemory::now(&servers, &Processes::default());

        let (began, busy) = (Instant::now(), servers.cpu());
        let mut fleet = Fleet::start(&self.parts(&nodes))?;
        let generators = Processes::new(fleet.pids());
        self.wait(&mut fleet, "log in", |status| {
            // A generator that has not reported yet counts no clients.
            status.clients >= self.sessions && status.came + usize_of(status.gone) >= status.clients
        })?;
        outcome.log_in_seconds = began.elapsed().as_secs_f64();
        outcome.log_in_cpu_seconds = (servers.cpu().saturating_sub(busy)).as_secs_f64();
        outcome.held = ProcessMemory::now(&servers, &generators);
        outcome.came = fleet.status()?.came;

        fleet.set_phase(Phase::Talk)?;
        outcome.talk = self.talk(&mut fleet, &servers, &generators, self.options.minutes * 60.0)?;
        self.kill(&nodes, &mut fleet, &mut outcome)?;
        outcome.after = self.talk(&mut fleet, &servers, &generators, 30.0)?;
        fleet.set_phase(Phase::Hold)?;
        let mut last = (0, Instant::now());
        self.wait(&mut fleet, "wait for what is missing", |status| {
            if status.delivered > last.0 {
                last = (status.delivered, Instant::now());
            }
            status.delivered >= status.sent || last.1.elapsed() > QUIET_MAX
        })?;
        outcome.finish(fleet.status()?, fleet.end()?);
        drop(nodes);
        Ok(outcome)
    }

    /// Makes the accounts before the first node runs, and starts all nodes.
    fn start(&self) -> anyhow::Result<Nodes> {
        let program = std::path::absolute(&self.options.muster)?;
        let count = u16::try_from(self.division.nodes).context("too many nodes")?;
        // One connection thread for each node, because there are more nodes than cores.
        let settings = [("MUSTER_NODE__THREADS", "1"), ("MUSTER_LOG__LEVEL", "warn")];
        drop(Nodes::start(&program, &self.dir, 1, DOMAIN, &settings)?);
        let began = Instant::now();
        Nodes::import(&program, &self.dir, &accounts(0), self.sessions)?;
        eprintln!("{} accounts in {:.0} s", self.sessions, began.elapsed().as_secs_f64());
        let began = Instant::now();
        let nodes = Nodes::start(&program, &self.dir, count, DOMAIN, &settings)?;
        wait_until_idle(&nodes)?;
        eprintln!("{count} nodes at rest in {:.0} s", began.elapsed().as_secs_f64());
        Ok(nodes)
    }

    fn parts(&self, nodes: &Nodes) -> Vec<Generator> {
        let parts = self.division.generators;
        let pairs = self.sessions / 2;
        let first = |part: usize| 2 * (pairs * part / parts);
        let part = |part: usize| {
            let clients = first(part + 1) - first(part);
            let rate = self.options.rate * clients as f64 / self.sessions.max(1) as f64;
            let targets = nodes.plain.clone();
            Generator::new(targets, first(part), clients, rate, CONCURRENCY.div_ceil(parts))
        };
        (0..parts).map(part).collect()
    }

    /// Polls the generators until `done` holds, and prints the progress. Fails if the run makes no progress.
    fn wait(
        &self,
        fleet: &mut Fleet,
        what: &str,
        mut done: impl FnMut(&Status) -> bool,
    ) -> anyhow::Result<Status> {
        let (mut seen, mut moved_at) = ((0, 0, 0), Instant::now());
        for round in 0u32.. {
            let status = fleet.status()?;
            if done(&status) {
                return Ok(status);
            }
            let now = (status.came, status.connected, status.delivered);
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

    fn talk(
        &self,
        fleet: &mut Fleet,
        servers: &Processes,
        generators: &Processes,
        seconds: f64,
    ) -> anyhow::Result<PeriodReport> {
        let (began, before) = (Instant::now(), fleet.status()?);
        let (busy, own) = (servers.cpu(), generators.cpu());
        let status = self.wait(fleet, "talk", |_| began.elapsed().as_secs_f64() >= seconds)?;
        Ok(PeriodReport::between(
            began.elapsed(),
            status.delivered - before.delivered,
            servers.cpu().saturating_sub(busy),
            generators.cpu().saturating_sub(own),
        ))
    }

    /// Ends the last node without a warning, and waits until its clients are back.
    fn kill(&self, nodes: &Nodes, fleet: &mut Fleet, outcome: &mut Outcome) -> anyhow::Result<()> {
        let victim = nodes.pids.last().and_then(|pid| Pid::from_raw(i32::try_from(*pid).ok()?));
        let victim = victim.context("there is a node")?;
        let began = Instant::now();
        let before = fleet.status()?.broken;
        eprintln!("killing process {victim:?}");
        kill_process(victim, Signal::KILL)?;
        self.wait(fleet, "come back", |status| {
            let broken = status.broken > before;
            let back = status.connected + usize_of(status.gone) >= status.clients;
            (broken && back) || (!broken && began.elapsed() > STALL_MAX)
        })?;
        outcome.back_seconds = began.elapsed().as_secs_f64();
        Ok(())
    }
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
            " (first: {})",
            why.chars().take(REASON_CHARS_MAX).collect::<String>()
        )),
    );
}
