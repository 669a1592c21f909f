//! A node's process is killed (SIGKILL) and started again a while later.

use super::{Fault, Injection};

pub(super) const CRASH: Fault = Fault {
    name: "crash",
    description: "a node is killed (SIGKILL), and started again some seconds later",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    injection.record_affected(node);
    injection.step(format!("{} is killed", injection.name(node)));
    injection.testbed.kill_node(node)?;
    injection.wait_fault_duration()?;
    injection.step(format!("{} is started again", injection.name(node)));
    injection.testbed.start_node(node)?;
    injection.healed();
    Ok(())
}
