//! One run: a cluster with traffic, faults, recovery, a restart of all nodes, and the verdict.

mod archives;
pub mod external;
mod federation;
mod injector;
mod monitor;
mod probes;
mod readers;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use probes::ProbeClients;
use readers::Readers;
use serde::{Deserialize, Serialize};

use crate::client::{
    Accounts, ClientSettings, Engine, Mechanism, Purpose, RemoteAccounts, Security, Targets,
};
use crate::driver::{Signals, TrafficDriver};
use crate::history::{History, SharedHistory, Violation};
use crate::interrupt;
use crate::testbed::{DOMAIN, REMOTE_DOMAIN, Store, Testbed, TestbedConfig};
use crate::traffic::{self, Size, Traffic};

/// The time limit for a node to stop.
const END_TIME_MAX: Duration = Duration::from_secs(40);

/// The plan of a run. The same plan has the same faults in the same order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The seed of all random decisions.
    pub seed: u64,
    /// Nodes.
    pub nodes: usize,
    /// The duration of the fault injection.
    pub minutes: f64,
    /// The kind of store.
    pub store: Store,
    /// Faults, by name; `mix` is any that fits.
    pub faults: Vec<String>,
    /// Kinds of traffic, by name.
    pub loads: Vec<String>,
    /// How much traffic.
    pub factor: f64,
    /// The limit for the p99 latency in milliseconds while there are hostile clients but no faults.
    #[serde(default = "latency_ms_max")]
    pub latency_ms_max: u64,
    /// Environment variables of all nodes.
    #[serde(default)]
    pub environment: Vec<(String, String)>,
    /// Whether a second cluster of as many nodes federates with the first.
    #[serde(default)]
    pub federated: bool,
    /// Whether the accounts are in two replicated LDAP servers.
    #[serde(default)]
    pub directory: bool,
    /// The duration of a long outage of the store.
    #[serde(default)]
    pub outage_seconds: f64,
}

/// The latency that two idle cores achieve with an optimised build.
pub fn latency_ms_max() -> u64 {
    250
}

/// The programs and the directory of a run.
#[derive(Clone, Debug)]
pub struct TrialPaths {
    /// The program.
    pub muster: PathBuf,
    /// Another build of it, for upgrades.
    pub other: Option<PathBuf>,
    /// The output directory.
    pub out: PathBuf,
}

/// Runs a plan and returns what happened.
///
/// # Errors
/// The harness failed, or a node ended unexpectedly.
pub fn run(plan: &Plan, place: &TrialPaths) -> anyhow::Result<History> {
    interrupt::catch()?;
    let directory = place.out.join("site");
    if directory.exists() {
        std::fs::remove_dir_all(&directory).with_context(|| directory.display().to_string())?;
    }
    let mut accounts = accounts_of(DOMAIN);
    let (shared_history, signals) = (SharedHistory::default(), Arc::new(Signals::default()));
    let mut driver = TrafficDriver::new(
        traffic_of(plan, DOMAIN)?,
        plan.nodes,
        plan.seed,
        shared_history.clone(),
        signals.clone(),
    );
    accounts.remote =
        RemoteAccounts { domain: REMOTE_DOMAIN.into(), numbers: driver.remote_clients(), odd: false };
    let config = TestbedConfig {
        muster: place.muster.clone(),
        other: place.other.clone(),
        directory,
        nodes: plan.nodes,
        spare: 1,
        store: plan.store,
        has_directory: plan.directory,
        environment: plan.environment.clone(),
        domain: DOMAIN,
        peer: None,
    };
    // At the end, one new client for each node logs in. All of them write to one offline account.
    let (newcomers, absent) = (driver.count(), driver.count() + plan.nodes);
    let count = absent + 1;
    let testbeds = match plan.federated {
        false => Testbed::start(config, &accounts, count).map(|testbed| vec![testbed]),
        true => federation::start(config, &accounts, count),
    };
    let testbeds = testbeds.context("the cluster could not be started")?;
    driver.set_remote_first(testbeds[0].nodes.len());
    let targets: Vec<_> =
        testbeds.iter().flat_map(|testbed| &testbed.nodes).map(|node| node.clients).collect();
    let settings = settings(accounts);
    let watch = monitor::Monitor::begin(&testbeds[0], shared_history.clone())?;
    let far = testbeds.get(1).map(federation::Observer::begin).transpose()?;
    let breaking = injector::begin(testbeds, plan.clone(), shared_history.clone(), signals.clone())?;
    let mut engine = Engine::new(&Targets::of(&targets), settings.clone(), count)?;
    let played = engine.run(&mut driver);
    signals.broken.store(played.is_err(), std::sync::atomic::Ordering::Relaxed);
    let broke = breaking.join().map_err(|_| anyhow::anyhow!("the thread of faults panicked"))?;
    drop(watch);
    played?;
    let mut testbeds = broke?;
    if let Some(far) = far {
        far.conclude(&testbeds, &shared_history);
    }
    testbeds.truncate(1);
    let mut testbed = testbeds.remove(0);
    let mut newcomers = ProbeClients::new(newcomers, plan.nodes, absent);
    engine.run(&mut newcomers)?;
    newcomers.conclude(&mut shared_history.write());
    drop(engine);
    eprintln!("{:8.2}  everything is restarted", shared_history.now().as_secs_f64());
    restart(&mut testbed, &shared_history)?;
    let mut engine = Engine::new(&Targets::of(&targets), settings, count)?;
    let mut readers = Readers::new(&shared_history.write(), plan.nodes, absent);
    engine.run(&mut readers)?;
    readers.conclude(&mut shared_history.write());
    shared_history.write().writes = testbed.commits();
    let history = std::mem::take(&mut *shared_history.write());
    Ok(history)
}

fn accounts_of(domain: &str) -> Accounts {
    Accounts {
        domain: domain.into(),
        password: "chaos-password".into(),
        resource: "here".into(),
        ..Accounts::default()
    }
}

/// How all clients behave.
fn settings(accounts: Accounts) -> ClientSettings {
    ClientSettings {
        accounts,
        security: Security::Plain,
        mechanism: Mechanism::ScramSha1,
        managed: true,
        resumes: true,
        ack_request_interval: u32::MAX,
        purpose: Purpose::Session,
        pipelines: false,
    }
}

/// Stops every node, one after the other, and starts them all.
fn restart(testbed: &mut Testbed, shared_history: &SharedHistory) -> anyhow::Result<()> {
    let all = testbed.running();
    for node in &all {
        if let Err(error) = testbed.stop_node(*node, END_TIME_MAX) {
            let violation = Violation {
                at: shared_history.now(),
                invariant: "ends-when-asked",
                what: format!("{error:#}"),
            };
            shared_history.write().violations.push(violation);
        }
    }
    for node in &all {
        testbed.start_node(*node)?;
    }
    testbed.wait_until_ready(&all)
}

fn traffic_of(plan: &Plan, domain: &str) -> anyhow::Result<Vec<Box<dyn Traffic>>> {
    let size =
        Size { conference: format!("conference.{domain}"), domain: domain.into(), factor: plan.factor };
    let (mut all, mut first) = (Vec::new(), 0);
    for name in &plan.loads {
        let kind = traffic::ALL.iter().find(|kind| kind.name == name);
        let kind = kind.with_context(|| format!("there is no load {name:?}: see `muster-chaos list`"))?;
        let made = (kind.make)(first, &size);
        first += made.clients();
        all.push(made);
    }
    Ok(all)
}
