//! Messages between a node and the others pass in one direction only.

use muster_testbed::network::LinkState;
use rand::RngExt;

use super::{Fault, Injection};

pub(super) const ONE_WAY: Fault = Fault {
    name: "one-way",
    description: "all wires to a node, or all from it, are black holes for some seconds; the other direction is open",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    let deaf = injection.rng.random_bool(0.5);
    injection.record_affected(node);
    let how = if deaf {
        "hears no other node"
    } else {
        "is heard by no other node"
    };
    injection.step(format!("{} {how}", injection.name(node)));
    for other in (0..injection.testbed.nodes.len()).filter(|other| *other != node) {
        let (from, to) = if deaf { (other, node) } else { (node, other) };
        injection.testbed.network.set(from, to, LinkState::Held);
    }
    injection.wait_fault_duration()?;
    injection.step(format!("{} hears and is heard", injection.name(node)));
    injection.testbed.network.heal();
    injection.healed();
    Ok(())
}
