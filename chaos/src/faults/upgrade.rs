//! Upgrades to another build. A rolling upgrade and its rollback make entities move and fail over
//! between two versions. After a stop of all nodes, the other build reads their snapshots.

use std::time::Duration;

use rand::RngExt;

use super::{Fault, Injection};

const END_TIME_MAX: Duration = Duration::from_secs(40);
/// One of this number of nodes is killed instead of stopped, so that replicas fail
/// over between versions.
const CRASHES_ONE_IN: u32 = 3;

pub(super) const UPGRADE: Fault = Fault {
    name: "upgrade",
    description: "every node in turn is replaced by the build of --other, and back; some crash instead of being stopped",
    nodes_min: 2,
    stores: &[],
    injection,
};

/// An older build cannot read the snapshots of a newer one, so a run has this fault only once.
pub(super) const UPGRADE_ALL: Fault = Fault {
    name: "upgrade-all",
    description: "all nodes are asked to end (SIGTERM), and start with the newer build of --other; once in a run",
    nodes_min: 1,
    stores: &[],
    injection: upgrade_all,
};

fn upgrade_all(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let all = injection.stop_all(true);
    for node in &all {
        injection.testbed.nodes[*node].change_build();
    }

    injection.start_all(&all)?;
    injection.healed();
    Ok(())
}

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    for what in ["upgraded", "downgraded"] {
        for node in injection.testbed.running() {
            injection.record_affected(node);
            replace(injection, node, what)?;
            injection.wait_until_recovered()?;
        }
        // The whole site now has one version, which differs from that of its peers
        // after the first round.
        injection.wait_until_sites_converge()?;
    }
    injection.healed();
    Ok(())
}

fn replace(injection: &mut Injection<'_>, node: usize, what: &str) -> anyhow::Result<()> {
    if injection.rng.random_ratio(1, CRASHES_ONE_IN) {
        injection.step(format!("{} crashes and is {what}", injection.name(node)));
        injection.testbed.kill_node(node)?;
    } else {
        injection.step(format!(
            "{} is asked to end and {what}",
            injection.name(node)
        ));
        if let Err(error) = injection.testbed.stop_node(node, END_TIME_MAX) {
            injection.record_violation("ends-when-asked", format!("{error:#}"));
        }
    }
    injection.testbed.nodes[node].change_build();
    injection.testbed.start_node(node)
}
