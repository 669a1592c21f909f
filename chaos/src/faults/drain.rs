//! A node is drained (`muster node drain`), stays empty for a while, and is started again.

use std::time::Duration;

use super::{Fault, Injection};

const END_TIME_MAX: Duration = Duration::from_secs(40);

pub(super) const DRAIN: Fault = Fault {
    name: "drain",
    description: "a node is emptied (`muster node drain`), then stopped and started again",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    injection.record_affected(node);
    injection.step(format!("{} is drained", injection.name(node)));
    if let Err(error) = injection.testbed.nodes[node].run(&["node", "drain"]) {
        injection.record_violation("ends-when-asked", format!("{error:#}"));
    }
    injection.step(format!("{} is empty", injection.name(node)));
    injection.wait(2.0)?;
    if let Err(error) = injection.testbed.stop_node(node, END_TIME_MAX) {
        injection.record_violation("ends-when-asked", format!("{error:#}"));
    }
    injection.step(format!("{} is started again", injection.name(node)));
    injection.testbed.start_node(node)?;
    injection.healed();
    Ok(())
}
