//! The two clusters do not reach each other. Connections between them are black holes.

use super::{Fault, Injection};

pub(super) const APART: Fault = Fault {
    name: "apart",
    description: "two clusters that federate do not reach each other for some seconds",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    injection.step(format!(
        "nothing passes to {}",
        injection.testbed.config.domain
    ));
    for balancer in injection.testbed.balancer.iter() {
        balancer.hold(true);
    }
    injection.wait_fault_duration()?;
    injection.step("it does again");
    for balancer in injection.testbed.balancer.iter() {
        balancer.hold(false);
    }
    injection.healed();
    Ok(())
}
