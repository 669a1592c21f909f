//! The command line of `muster-chaos`.

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Parser, Subcommand};
use muster_testbed::Store;

use crate::trial::{self, Overload, Plan, TrialPaths};
use crate::{faults, invariants, self_test, traffic, verdict};

/// Injects faults into a cluster of real processes, and reports every broken promise.
#[derive(Parser)]
#[command(name = "muster-chaos", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Inject faults under load, remove them, and check all invariants
    Run(Run),
    /// Repeat the run of a report.json, or a run with default settings and a seed
    Replay(Replay),
    /// Check that each server that is broken on purpose is caught. The server must have the build
    /// feature `sabotage`
    Prove(Prove),
    /// Put load on a cluster that another program starts and breaks, and check all invariants.
    /// `make test-long T=deployment` uses it
    Attach(Attach),
    /// List all faults, loads and invariants
    List,
}

#[derive(Args)]
struct Run {
    /// The seed of all random decisions; random if absent
    #[arg(long)]
    seed: Option<u64>,
    /// Nodes of the cluster
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Minutes of faults. Without `mix`, each named fault happens at least once
    #[arg(long, default_value_t = 2.0)]
    minutes: f64,
    /// The store of accounts and messages
    #[arg(long, value_enum, default_value = "sqlite")]
    store: Store,
    /// Faults, separated by commas; `mix` selects all short single faults that fit
    #[arg(long, value_delimiter = ',', default_value = "mix")]
    fault: Vec<String>,
    /// Loads, separated by commas; `all` selects all
    #[arg(long, value_delimiter = ',', default_value = "all")]
    load: Vec<String>,
    /// The amount of load: 1 is for a machine of two cores
    #[arg(long, default_value_t = 1.0)]
    factor: f64,
    /// The limit for the p99 latency in milliseconds while there are hostile clients but no faults.
    /// Also raises the shorter time limits of other invariants, for busy machines
    #[arg(long, default_value_t = trial::latency_ms_max())]
    latency: u64,
    /// Start a second cluster of as many nodes, whose users write to those of the first.
    /// Faults happen in both
    #[arg(long)]
    federated: bool,
    /// Join this number of clusters as sites, with round trips of 80 and 150 ms. The last site is a
    /// single node on SQLite
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    sites: u8,
    /// Keep the accounts in two replicated OpenLDAP servers, so that `mix` has their faults. Naming
    /// such a fault does the same
    #[arg(long)]
    directory: bool,
    /// The duration of the faults with `outage` in their names, and of `site-long-cut`,
    /// `overload-slow` and `overload-store`
    #[arg(long, default_value_t = 60)]
    outage_seconds: u32,
    #[command(flatten)]
    overload: Overload,
    #[command(flatten)]
    place: PathArgs,
}

#[derive(Args)]
struct PathArgs {
    /// The server
    #[arg(long, default_value = "target/release/muster")]
    muster: PathBuf,
    /// Another build of the server, to which the fault `upgrade` changes and back
    #[arg(long)]
    other: Option<PathBuf>,
    /// Where reports and logs are written
    #[arg(long, default_value = "var/chaos")]
    out: PathBuf,
}

#[derive(Args)]
struct Attach {
    /// The STARTTLS port of the cluster: a loopback address, or one that is reserved for
    /// documentation (RFC 5737)
    target: SocketAddr,
    /// The domain of the cluster
    domain: String,
    #[command(flatten)]
    run: Run,
}

#[derive(Args)]
struct Replay {
    /// A report.json, or a seed
    what: String,
    #[command(flatten)]
    place: PathArgs,
}

#[derive(Args)]
struct Prove {
    /// The seed of all random decisions
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Minutes of faults in each run
    #[arg(long, default_value_t = 0.5)]
    minutes: f64,
    /// Check the servers whose sites are broken, in place of the others
    #[arg(long)]
    sites: bool,
    #[command(flatten)]
    place: PathArgs,
}

/// Executes the command line. Exit status 0: all promises held. 1: a promise was broken. 2: the
/// run was not possible.
pub fn harness() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Run(run) => run_plan(&run.plan(), run.place),
        Command::Replay(replay) => {
            plan_of(&replay.what).and_then(|plan| run_plan(&plan, replay.place))
        }
        Command::Prove(Prove {
            seed,
            minutes,
            sites,
            place,
        }) => self_test::prove(&place.muster, &place.out, seed, minutes, sites),
        Command::Attach(attach) => run_attached(&attach),
        Command::List => {
            // A closed pipe is not an error.
            let _ = list(&mut std::io::stdout().lock());
            Ok(true)
        }
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("muster-chaos: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run_plan(plan: &Plan, place: PathArgs) -> anyhow::Result<bool> {
    eprintln!(
        "seed {}: {} nodes, {} minutes, {}",
        plan.seed,
        plan.nodes,
        plan.minutes,
        plan.faults.join(", ")
    );
    anyhow::ensure!(
        plan.sites == 1 || !(plan.federated || plan.directory),
        "a run with sites has no second domain and no LDAP directory"
    );
    anyhow::ensure!(
        plan.overload.is_none() || plan.sites == 1 && !(plan.federated || plan.directory),
        "a run with overload has one cluster and no LDAP directory"
    );
    let place = TrialPaths {
        muster: place.muster,
        other: place.other,
        out: place.out,
    };
    std::fs::create_dir_all(&place.out).with_context(|| place.out.display().to_string())?;
    let history = trial::run(plan, &place)?;
    Ok(verdict::judge_and_report(plan, &history, &place.out)?.is_empty())
}

fn run_attached(
    Attach {
        target,
        domain,
        run,
    }: &Attach,
) -> anyhow::Result<bool> {
    let plan = run.plan();
    let out = &run.place.out;
    let history = trial::external::run(&plan, domain, *target, out)?;
    Ok(verdict::judge_and_report(&plan, &history, out)?.is_empty())
}

impl Run {
    fn plan(&self) -> Plan {
        let has_overload = self
            .fault
            .iter()
            .any(|fault| fault.starts_with(faults::OVERLOAD_PREFIX));
        let all = traffic::ALL.iter().filter(|kind| {
            if has_overload {
                traffic::OF_OVERLOAD.contains(&kind.name)
            } else {
                !kind.by_name || self.sites > 1 && traffic::OF_SITES.contains(&kind.name)
            }
        });
        let has_usage = self
            .fault
            .iter()
            .any(|fault| fault == faults::IMPORT_RESTORE.name);
        let all = all.filter(|kind| !has_usage || !traffic::UNRECORDED.contains(&kind.name));
        let has_all = self.load.iter().any(|load| load == "all");
        let all = Vec::from_iter(all.filter(|_| has_all).map(|kind| kind.name.to_owned()));
        let named = self
            .load
            .iter()
            .filter(|load| *load != "all" && !all.contains(load));
        let mut loads = Vec::from_iter(all.iter().chain(named).cloned());
        if self.federated {
            loads.push("domains".to_owned());
        }
        let mut environment = Vec::new();
        if self.fault.iter().any(|fault| fault == faults::POISON.name) {
            loads.push("poison".to_owned());
            environment.push(("MUSTER_SABOTAGE".to_owned(), "poison".to_owned()));
        }
        if self
            .fault
            .iter()
            .any(|fault| fault == faults::OUTBOX_FULL.name)
        {
            environment.push((
                faults::SMALL_OUTBOX.0.to_owned(),
                faults::SMALL_OUTBOX.1.to_owned(),
            ));
        }
        Plan {
            sites: self.sites.into(),
            seed: self
                .seed
                .unwrap_or_else(|| u64::from(rand::random::<u32>())),
            nodes: self.nodes,
            minutes: self.minutes,
            store: self.store,
            faults: self.fault.clone(),
            loads,
            factor: self.factor,
            latency_ms_max: self.latency,
            environment,
            outage_seconds: self.outage_seconds.into(),
            overload: has_overload.then_some(self.overload),
            federated: self.federated,
            directory: self.directory
                || self
                    .fault
                    .iter()
                    .any(|fault| fault.starts_with(faults::DIRECTORY_PREFIX)),
        }
    }
}

fn plan_of(what: &str) -> anyhow::Result<Plan> {
    if let Ok(seed) = what.parse() {
        let run = Run::parse_default(seed);
        return Ok(run.plan());
    }
    let text = std::fs::read_to_string(what).with_context(|| what.to_owned())?;
    let report: serde_json::Value = serde_json::from_str(&text)?;
    Ok(serde_json::from_value(report["plan"].clone())?)
}

impl Run {
    fn parse_default(seed: u64) -> Self {
        let line = [
            "muster-chaos".to_owned(),
            "run".to_owned(),
            format!("--seed={seed}"),
        ];
        match Cli::parse_from(line).command {
            Command::Run(run) => run,
            _ => unreachable!("the line says run"),
        }
    }
}

fn list(out: &mut impl Write) -> std::io::Result<()> {
    writeln!(out, "Faults:")?;
    for fault in faults::all() {
        writeln!(out, "  {:<18} {}", fault.name, fault.description)?;
    }
    writeln!(out, "\nLoads:")?;
    for kind in &traffic::ALL {
        writeln!(out, "  {:<18} {}", kind.name, kind.description)?;
    }
    writeln!(out, "\nInvariants:")?;
    for invariant in [
        invariants::ALL,
        invariants::OF_PLATFORM,
        invariants::OF_PROVIDER,
        invariants::OF_SITES,
        invariants::OF_OVERLOAD,
    ]
    .into_iter()
    .flatten()
    {
        writeln!(
            out,
            "  {:<24} {}\n  {:<24} ({})",
            invariant.name, invariant.description, "", invariant.source
        )?;
    }
    Ok(())
}
