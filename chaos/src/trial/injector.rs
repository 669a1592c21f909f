//! The thread that injects faults. After each fault it waits until the cluster has recovered. In
//! the end it removes all faults.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use muster_testbed::Testbed;
use muster_testbed::client::Accounts;
use muster_testbed::interrupt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Plan;
use crate::driver::Signals;
use crate::faults::{self, Fault, Injection, RunSettings};
use crate::history::SharedHistory;

/// The pause before each fault, in seconds.
const CALM: std::ops::Range<f64> = 3.0..8.0;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the faults. The cluster is returned without faults.
pub(super) fn begin(
    testbeds: Vec<Testbed>,
    plan: Plan,
    accounts: Accounts,
    shared_history: SharedHistory,
    signals: Arc<Signals>,
) -> anyhow::Result<JoinHandle<anyhow::Result<Vec<Testbed>>>> {
    let faults = chosen(&plan, &testbeds)?;
    let latency_max = Duration::from_millis(plan.latency_ms_max);
    let share = plan.overload.map(|overload| overload.share);
    let settings = RunSettings {
        outage_seconds: plan.outage_seconds,
        latency_max,
        share,
        accounts,
    };
    let thread = std::thread::Builder::new()
        .name("faults".into())
        .spawn(move || {
            let done = work(
                testbeds,
                &plan,
                &settings,
                &faults,
                &shared_history,
                &signals,
            );
            signals.broken.fetch_or(done.is_err(), Ordering::Relaxed);
            signals.healed.store(true, Ordering::Relaxed);
            done
        })?;
    Ok(thread)
}

fn chosen(plan: &Plan, testbeds: &[Testbed]) -> anyhow::Result<Vec<&'static Fault>> {
    let fits = |fault: &&Fault| testbeds.iter().any(|testbed| fault.fits(&testbed.config));
    let mut chosen = Vec::new();
    for name in &plan.faults {
        if name == "mix" {
            chosen.extend(faults::mixed().filter(fits));
            continue;
        }
        let fault = faults::named(name)
            .with_context(|| format!("there is no fault {name:?}: see `muster-chaos list`"))?;
        if !fits(&fault) {
            bail!(
                "{name} needs sites, other nodes, another store, another build or a run of its own: see `muster-chaos list`"
            );
        }
        chosen.push(fault);
    }
    Ok(chosen)
}

fn work(
    mut testbeds: Vec<Testbed>,
    plan: &Plan,
    settings: &RunSettings,
    faults: &[&'static Fault],
    shared_history: &SharedHistory,
    signals: &Signals,
) -> anyhow::Result<Vec<Testbed>> {
    // The faults have their own random numbers, so that the timing of traffic does not change them.
    let mut rng = StdRng::seed_from_u64(plan.seed ^ 0x6661_756c_7473);
    while !signals.began.load(Ordering::Relaxed) {
        interrupt::sleep(POLL_INTERVAL)?;
        if signals.broken.load(Ordering::Relaxed) {
            return Ok(testbeds);
        }
    }
    Injection::new(&mut testbeds, 0, &mut rng, shared_history, settings)
        .wait_until_sites_converge()?;
    let end = Instant::now() + Duration::from_secs_f64(plan.minutes * 60.0);
    let mut bag: Vec<&Fault> = Vec::new();
    // Each named fault happens once, even if the time is over.
    let mut required = if plan.faults.iter().any(|name| name == "mix") {
        0
    } else {
        faults.len()
    };
    while !faults.is_empty()
        && (required > 0 || Instant::now() < end)
        && !signals.broken.load(Ordering::Relaxed)
    {
        required = required.saturating_sub(1);
        interrupt::sleep(Duration::from_secs_f64(rng.random_range(CALM)))?;
        // Each fault comes once before any is repeated.
        if bag.is_empty() {
            bag = faults.to_vec();
        }
        let fault = bag.swap_remove(rng.random_range(0..bag.len()));
        let fitting: Vec<_> = (0..testbeds.len())
            .filter(|at| fault.fits(&testbeds[*at].config))
            .collect();
        let at = if fitting.len() > 1 {
            fitting[rng.random_range(0..fitting.len())]
        } else {
            fitting[0]
        };
        let mut injection = Injection::new(&mut testbeds, at, &mut rng, shared_history, settings);
        injection.begin_next(fault.name);
        match (fault.injection)(&mut injection).with_context(|| format!("the fault {}", fault.name))
        {
            Err(error) if plan.sites > 1 && !interrupt::is_interrupted() => {
                injection.give_up(&error)?
            }
            done => done?,
        }
        injection.wait_until_recovered()?;
        injection.wait_until_sites_converge()?;
        injection.recovered();
    }
    interrupt::sleep(Duration::from_secs_f64(CALM.start))?;
    testbeds.iter_mut().try_for_each(Testbed::heal)?;
    Ok(testbeds)
}
