//! A node is cut off from all other nodes, links and gossip. Clients and the store still reach it.

use muster_testbed::network::LinkState;

use super::{Fault, Injection};

pub(super) const ISOLATE: Fault = Fault {
    name: "isolate",
    description: "all wires between a node and the others are black holes for some seconds",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    injection.record_affected(node);
    injection.step(format!(
        "{} is cut off from all others",
        injection.name(node)
    ));
    injection.testbed.set_links_of(node, LinkState::Held);
    injection.wait_fault_duration()?;
    injection.step(format!("{} is reached again", injection.name(node)));
    injection.testbed.set_links_of(node, LinkState::Open);
    injection.healed();
    Ok(())
}
