//! A run against a cluster that another program starts and breaks, such as the test of the
//! reference deployment.
//!
//! That program reads one word for each step from standard output, and answers with a line
//! when the step may end.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_testbed::client::{ClientSettings, Engine, Security, Targets};
use serde_json::json;

use super::probes::ProbeClients;
use super::readers::Readers;
use super::{Plan, accounts_of, settings, traffic_of};
use crate::driver::{Signals, TrafficDriver};
use crate::history::{History, SharedHistory};

/// Runs the traffic of a plan through the STARTTLS port of a load balancer, and returns what
/// happened. The steps are `import` (create the accounts in `out/accounts`), `faults` and
/// `restart`. `out/messages.json` gets the times of all messages.
///
/// # Errors
/// The harness failed, or the other program has ended.
pub fn run(plan: &Plan, domain: &str, target: SocketAddr, out: &Path) -> anyhow::Result<History> {
    let shared_history = SharedHistory::default();
    let signals = Arc::new(Signals::default());
    let began = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let traffic = traffic_of(plan, domain)?;
    let mut driver = TrafficDriver::new(traffic, plan, shared_history.clone(), signals.clone());
    let first_probe = driver.count();
    let absent = driver.count() + plan.nodes;
    let accounts = accounts_of(domain);
    let count = absent + 1;
    accounts.write(&out.join("accounts"), count, &accounts.password)?;
    step("import")?;

    let settings = ClientSettings {
        security: Security::Starttls,
        ..settings(accounts)
    };
    let targets = Targets::of(&vec![target; plan.nodes]);
    let mut engine = Engine::new(&targets, settings.clone(), count)?;
    std::thread::spawn(move || {
        while !signals.began.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(50));
        }
        let signal = if step("faults").is_ok() {
            &signals.healed
        } else {
            &signals.broken
        };
        signal.store(true, Ordering::Relaxed);
    });
    engine.run(&mut driver)?;
    let mut probes = ProbeClients::new(first_probe, (0..plan.nodes).collect(), absent);
    engine.run(&mut probes)?;
    probes.conclude(&mut shared_history.write());
    drop(engine);

    step("restart")?;
    let mut readers = Readers::new(&shared_history.write(), vec![0..plan.nodes; count], absent);
    Engine::new(&targets, settings, count)?.run(&mut readers)?;
    let mut history = std::mem::take(&mut *shared_history.write());
    readers.conclude(&mut history);
    let times = json!({ "began": began, "messages": history.messages });
    std::fs::write(out.join("messages.json"), times.to_string())?;
    Ok(history)
}

/// Names a step, and waits until the other program has done it.
fn step(name: &str) -> anyhow::Result<()> {
    println!("{name}");
    let count = std::io::stdin().read_line(&mut String::new())?;
    anyhow::ensure!(count > 0, "standard input has ended during the step {name}");
    Ok(())
}
