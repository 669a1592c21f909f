//! A node is cut off from all other nodes, links and gossip. Clients and the store still reach it.

use super::{Fault, Injection};
use crate::testbed::network::LinkState;

pub(super) const ISOLATE: Fault = Fault {
    name: "isolate",
    what: "all wires between a node and the others are black holes for some seconds",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    injection.hits(node);
    injection.step(format!("{} is cut off from all others", injection.name(node)));
    injection.testbed.around(node, LinkState::Held);
    injection.last()?;
    injection.step(format!("{} is reached again", injection.name(node)));
    injection.testbed.around(node, LinkState::Open);
    injection.healed();
    Ok(())
}
