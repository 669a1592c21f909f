//! The link between two nodes is cut. Both still reach all other nodes.

use muster_testbed::network::LinkState;

use super::{Fault, Injection};

pub(super) const CUT: Fault = Fault {
    name: "cut",
    description: "the wires between two nodes are black holes for some seconds; all others are open",
    nodes_min: 3,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let one = injection.victim();
    let other = injection.another(one);
    injection.record_affected(one);
    injection.record_affected(other);
    injection.step(format!(
        "{} and {} do not reach each other",
        injection.name(one),
        injection.name(other)
    ));
    injection.testbed.set_link(one, other, LinkState::Held);
    injection.wait_fault_duration()?;
    injection.step("they do again");
    injection.testbed.network.heal();
    injection.healed();
    Ok(())
}
