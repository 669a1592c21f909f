//! Compares servers in one run. Each case runs on each server in turn (A B C A B C). The server and
//! the load generator use separate cores, except in the cases `sizing` and `capacity`. The second
//! gives each node a CPU quota.

mod capacity;
mod case;
mod charts;
mod machine;
mod real_use;
pub(crate) mod server;
mod sizing;
mod table;
mod workload;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, bail};
use clap::Args;
use muster_testbed::client::{Accounts, RemoteAccounts};
use muster_testbed::measure::Cores;
use muster_testbed::phones::population::Contacts;
use muster_testbed::{Quota, interrupt};
use serde::Serialize;

use crate::load::capacity::USERS_PER_NODE;
use crate::load::{Population, Report};
use case::{Case, Workload};
use machine::Machine;
pub use server::Kind;
use server::archives::{MESSAGES_MIN, READERS, SeededArchives};
use server::{Server, ServerEnvironment, conference};

/// The domain of every server that is started here.
const DOMAIN: &str = "localhost";
const SERVER_CORE: usize = 0;
const GENERATOR_CORE: usize = 1;

/// The servers and cases of a comparison, and the number of runs.
#[derive(Args)]
pub struct Options {
    /// The servers
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "muster-sqlite,muster,muster-3,muster-mam,floor"
    )]
    servers: Vec<Kind>,
    /// Only cases whose names have one of these prefixes
    #[arg(long, value_delimiter = ',')]
    cases: Vec<String>,
    /// Runs of each case on each server
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Seconds that are measured in each run, after a third of that to warm up
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Users of the cases real-use and sizing: a multiple of 20, or 4 to 19. The numbers of
    /// messages grow with it
    #[arg(long, default_value_t = 200)]
    users: usize,
    /// The contacts of the users in the cases real-use, sizing and capacity
    #[arg(long, value_enum, default_value_t = Contacts::MostlyOffline)]
    contacts: Contacts,
    /// Sessions that are held where memory is measured
    #[arg(long, default_value_t = 2_000)]
    idle: usize,
    /// Messages in the archives that are read, all together: at least 60000
    #[arg(long, default_value_t = 100_000)]
    archive: u64,
    /// Domains of the server muster-hosted, which are added one at a time
    #[arg(long, default_value_t = 100)]
    domains: usize,
    /// The program of Muster
    #[arg(long, default_value = "target/release/muster")]
    muster: PathBuf,
    /// The working directory of the servers; it is recreated
    #[arg(long, default_value = "var/bench")]
    dir: PathBuf,
    /// The directory for bench.json and the pictures
    #[arg(long, default_value = "var/bench-results")]
    out: PathBuf,
}

/// A run of a case on a server.
#[derive(Serialize)]
struct Row {
    case: &'static str,
    server: &'static str,
    run: usize,
    report: Report,
}

/// The results of all runs.
#[derive(Serialize)]
struct Results {
    machine: Machine,
    versions: BTreeMap<&'static str, String>,
    runs: usize,
    seconds: f64,
    users: usize,
    contacts: Contacts,
    idle_sessions: usize,
    rows: Vec<Row>,
}

/// Runs the comparison.
///
/// # Errors
/// A server cannot be started, or files cannot be written.
pub fn run(options: &Options) -> anyhow::Result<()> {
    let cases: Vec<Case> = case::all()
        .into_iter()
        .filter(|case| options.wants(case))
        .collect();
    let accounts_count = cases
        .iter()
        .map(|case| case.accounts(options.idle))
        .max()
        .context("there is no such case")?;
    if options.runs == 0 {
        bail!("at least one run");
    }
    let reads_archives = |case: &Case| {
        matches!(
            case.work,
            Workload::Conversation { .. } | Workload::CatchUp { .. }
        ) && options.servers.iter().any(|kind| case.is_for(*kind))
    };
    if options.archive < MESSAGES_MIN && cases.iter().any(reads_archives) {
        bail!(
            "--archive must be at least {MESSAGES_MIN} for archive-conversation and archive-catch-up"
        );
    }
    if cases
        .iter()
        .any(|case| case.has_quotas() && options.servers.iter().any(|kind| case.is_for(*kind)))
    {
        // A missing right must show before the long preparation.
        Quota::new()?;
    }
    let dir = std::path::absolute(&options.dir)?;
    if dir.join("muster-bench").exists() {
        std::fs::remove_dir_all(&dir)?;
    }
    std::fs::create_dir_all(&dir)?;
    std::fs::create_dir_all(&options.out)?;
    // This marker file allows the next run to remove the directory.
    std::fs::write(dir.join("muster-bench"), "")?;
    let accounts = Accounts {
        domain: DOMAIN.into(),
        password: "bench-password".into(),
        resource: "bench".into(),
        first: 0,
        remote: RemoteAccounts::default(),
    };
    let muster = std::path::absolute(&options.muster)?;
    let readers = Accounts {
        first: accounts_count,
        ..accounts.clone()
    };
    let history = SeededArchives::new(readers, options.archive);
    let testbed = ServerEnvironment {
        directory: dir,
        muster,
        domains: options.domains,
        has_all_cores: false,
        population: Population::new(
            accounts.clone(),
            conference(),
            options.users,
            options.contacts,
        )?,
        accounts,
        accounts_count: accounts_count + READERS,
        history,
    };

    interrupt::catch()?;
    let mut stage = RunningServers {
        testbed,
        servers: Vec::new(),
        all_cores: Cores::now()?,
    };
    let ran = stage.run(options, &cases);
    stage.servers.clear();
    let results = ran?;
    results.save(options, &cases)?;
    print!("{}", table::write(&cases, &results));
    Ok(())
}

impl Results {
    fn save(&self, options: &Options, cases: &[Case]) -> anyhow::Result<()> {
        std::fs::write(
            options.out.join("bench.json"),
            serde_json::to_string_pretty(self)?,
        )?;
        for (name, picture) in charts::all(cases, self) {
            std::fs::write(options.out.join(format!("{name}.svg")), picture)?;
        }
        std::fs::write(options.out.join("bench.md"), table::write(cases, self))?;
        Ok(())
    }
}

impl Options {
    fn wants(&self, case: &Case) -> bool {
        self.cases.is_empty()
            || self
                .cases
                .iter()
                .any(|wanted| case.name.starts_with(wanted.as_str()))
    }
}

/// How far a comparison is.
struct Progress {
    done: usize,
    all: usize,
    since: Instant,
}

impl Progress {
    fn new(cases: &[Case], kinds: &[Kind], runs: usize) -> Self {
        let of = |case: &Case| {
            runs.min(case.runs_max) * kinds.iter().filter(|kind| case.is_for(**kind)).count()
        };
        Self {
            done: 0,
            all: cases.iter().map(of).sum(),
            since: Instant::now(),
        }
    }

    /// Counts a finished run.
    fn next(&mut self) -> String {
        self.done += 1;
        let left = self.since.elapsed() / u32::try_from(self.done).unwrap_or(1)
            * u32::try_from(self.all - self.done).unwrap_or(0);
        format!(
            "[{}/{}, {} min left]",
            self.done,
            self.all,
            left.as_secs().div_ceil(60)
        )
    }
}

/// The servers that run now.
struct RunningServers {
    testbed: ServerEnvironment,
    servers: Vec<Server>,
    all_cores: Cores,
}

impl RunningServers {
    fn run(&mut self, options: &Options, cases: &[Case]) -> anyhow::Result<Results> {
        let mut results = Results {
            machine: Machine::this(),
            versions: BTreeMap::new(),
            runs: options.runs,
            seconds: options.seconds,
            users: options.users,
            contacts: options.contacts,
            idle_sessions: options.idle,
            rows: Vec::new(),
        };
        let mut kinds = options.servers.clone();
        kinds.sort();
        kinds.dedup();
        let mut progress = Progress::new(cases, &kinds, options.runs);
        for (at, case) in cases.iter().enumerate() {
            for run in 1..=options.runs.min(case.runs_max) {
                for kind in kinds.iter().filter(|kind| case.is_for(**kind)) {
                    let report = self.run_case(case, *kind, options, &mut results.versions)?;
                    let line = table::line(case, &report);
                    eprintln!(
                        "{} {} {run} {:9} {line}",
                        progress.next(),
                        case.name,
                        kind.name()
                    );
                    results.rows.push(Row {
                        case: case.name,
                        server: kind.name(),
                        run,
                        report,
                    });
                    // An interrupted comparison keeps its results so far.
                    results.save(options, cases)?;
                }
            }
            // A server without further cases is stopped, so that it uses no CPU time.
            for kind in &kinds {
                if !cases[at + 1..].iter().any(|case| case.is_for(*kind)) {
                    self.stop(*kind);
                }
            }
        }
        Ok(results)
    }

    fn run_case(
        &mut self,
        case: &Case,
        kind: Kind,
        options: &Options,
        versions: &mut BTreeMap<&'static str, String>,
    ) -> anyhow::Result<Report> {
        if case.needs_fresh() {
            self.stop(kind);
        }
        if self.servers.iter().all(|server| server.kind != kind) {
            let users = if case.has_quotas() {
                USERS_PER_NODE * usize::from(kind.nodes())
            } else {
                options.users
            };
            self.testbed.population = Population::new(
                self.testbed.accounts.clone(),
                conference(),
                users,
                options.contacts,
            )?;
            self.testbed.has_all_cores = matches!(case.work, Workload::Sizing);
            self.start(case, kind)?;
        }
        let server = self.servers.iter().find(|server| server.kind == kind);
        let server = server.context("every server has been started")?;
        versions.insert(kind.name(), server.version.clone());
        self.pin(case, GENERATOR_CORE)?;
        let report = case.run(server, &self.testbed, options.idle, options.seconds);
        self.all_cores.bind()?;
        if case.ends_server() {
            self.stop(kind);
        }
        report
    }

    fn start(&mut self, case: &Case, kind: Kind) -> anyhow::Result<()> {
        eprintln!("starting {}", kind.name());
        // Child processes inherit the core.
        self.pin(case, SERVER_CORE)?;
        let started = Server::start(kind, &self.testbed, case.has_quotas());
        self.all_cores.bind()?;
        self.servers.push(started?);
        Ok(())
    }

    fn stop(&mut self, kind: Kind) {
        self.servers.retain(|server| server.kind != kind);
    }

    /// Pins this thread to a core, if the machine has several and the case asks for that.
    fn pin(&self, case: &Case, core: usize) -> anyhow::Result<()> {
        if self.all_cores.count() > 1 && case.is_pinned() {
            Cores::one(core).bind()
        } else {
            Ok(())
        }
    }
}
