//! The two clusters do not reach each other. Connections between them are black holes.

use super::{Fault, Injection};
use crate::testbed::network::LinkState;

pub(super) const APART: Fault = Fault {
    name: "apart",
    description: "two clusters that federate do not reach each other for some seconds",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    injection.step(format!("nothing passes to {}", injection.testbed.config.domain));
    injection.testbed.balancer.iter().for_each(|balancer| balancer.set(LinkState::Held));
    injection.wait_fault_duration()?;
    injection.step("it does again");
    injection.testbed.balancer.iter().for_each(|balancer| balancer.set(LinkState::Open));
    injection.healed();
    Ok(())
}
