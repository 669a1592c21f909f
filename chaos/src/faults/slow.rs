//! All messages to and from a node are delayed, as on a congested network.

use std::time::Duration;

use muster_testbed::network::LinkState;
use rand::RngExt;

use super::{Fault, Injection};

pub(super) const SLOW: Fault = Fault {
    name: "slow",
    description: "all that passes between a node and the others is 20 to 150 ms late for some seconds",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    let late = Duration::from_millis(injection.rng.random_range(20..150));
    injection.record_affected(node);
    injection.step(format!(
        "the wires of {} are {} ms late",
        injection.name(node),
        late.as_millis()
    ));
    injection.testbed.set_links_of(node, LinkState::Slow(late));
    injection.wait_fault_duration()?;
    injection.step("they are as before");
    injection.testbed.network.heal();
    injection.healed();
    Ok(())
}
