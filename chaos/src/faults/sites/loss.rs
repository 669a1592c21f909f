//! A site is lost with its store, and is recovered from a standby that lacks the last writes. Later
//! the old site returns.

use std::time::Duration;

use muster_testbed::{SITE_NAMES, Store};

use super::{Fault, Injection};
use crate::history::Rollback;
use crate::invariants::RECOVERY;

/// The lost site. The loads keep their tokens and phones at other sites, because a rollback may
/// lose their last changes.
const LOST: usize = 1;
/// The lag of the standby, in seconds.
const LAG_SECONDS: f64 = 5.0;
/// The time limit for the nodes of the old site to stop.
const STOP_TIME_MAX: Duration = Duration::from_secs(45);

pub(super) const LOSS: Fault = Fault {
    name: "site-loss",
    description: "a site is lost, and `muster site recover` starts it from a standby that is 5 s behind; then the old site returns. Once in a run",
    nodes_min: 1,
    stores: &[Store::Sqlite, Store::Postgres],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    if injection.with_sites(|sites| sites.rollback.is_some()) {
        return (super::calm::CALM.injection)(injection);
    }
    injection.select_site(LOST);
    recover(injection)?;
    injection.wait_until_sites_converge()?;
    injection.wait(LAG_SECONDS)?;
    injection.begin_next("site-return");
    bring_back_old_site(injection)
}

fn recover(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    injection.step(format!(
        "the standby of {} gets no more writes",
        SITE_NAMES[LOST]
    ));
    let copied = injection.now();
    injection.testbed.copy_store()?;
    injection.wait(LAG_SECONDS)?;
    let nodes = injection.kill_all()?;
    // An acknowledgement that was written before the death can be read shortly after it.
    let rollback = Rollback {
        site: LOST,
        lag: copied..injection.now(),
    };
    injection.with_sites(|sites| sites.rollback = Some(rollback));
    injection.testbed.swap_stores()?;
    injection.step("the standby is promoted, and `muster site recover` runs");
    injection.testbed.nodes[0].run(&["site", "recover"])?;
    injection.start_all(&nodes)?;
    injection.healed();
    Ok(())
}

/// Runs the old site in the place of the recovered one, so that its peers also dial it. No
/// client reaches it.
fn bring_back_old_site(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let generations = generations(injection)?;
    let nodes = injection.kill_all()?;
    injection.testbed.swap_stores()?;
    let files = nodes
        .iter()
        .map(|node| injection.testbed.nodes[*node].hide_from_clients());
    let files = files.collect::<anyhow::Result<Vec<_>>>()?;
    injection.step("the old site starts with its old store");
    nodes
        .iter()
        .try_for_each(|node| injection.testbed.start_node(*node))?;
    let running = injection.poll(STOP_TIME_MAX, |injection| {
        let node = nodes
            .iter()
            .find(|node| injection.testbed.nodes[**node].ended().is_none())?;
        Some(format!(
            "{} of the old site has not stopped",
            injection.name(*node)
        ))
    })?;
    match running {
        Some(why) => injection.record_violation(RECOVERY, why),
        None => injection.step("the old site has stopped itself"),
    }
    let after = self::generations(injection)?;
    if after != generations || generations.contains(&0) {
        let what = format!(
            "the peers knew the generations {generations:?} after the recovery, and now {after:?}"
        );
        injection.record_violation(RECOVERY, what);
    }
    for (node, file) in nodes.iter().zip(files) {
        injection.testbed.kill_node(*node)?;
        std::fs::write(&injection.testbed.nodes[*node].config, file)?;
    }
    injection.testbed.swap_stores()?;
    injection.start_all(&nodes)?;
    injection.healed();
    Ok(())
}

/// The generation of the lost site, as each other site knows it.
fn generations(injection: &Injection<'_>) -> anyhow::Result<Vec<u64>> {
    let peers = injection
        .testbeds()
        .into_iter()
        .filter(|testbed| testbed.site() != LOST);
    peers
        .map(|peer| {
            Ok(peer.nodes[0]
                .observer
                .sites()?
                .get(LOST)
                .map_or(0, |site| site.generation))
        })
        .collect()
}
