//! The process of a node is suspended (SIGSTOP) and continues a while later (SIGCONT).

use super::{Fault, Injection};

pub(super) const PAUSE: Fault = Fault {
    name: "pause",
    description: "a node stands still (SIGSTOP), and goes on some seconds later",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    injection.record_affected(node);
    injection.step(format!("{} stands still", injection.name(node)));
    injection.testbed.nodes[node].pause()?;
    injection.wait_fault_duration()?;
    injection.step(format!("{} goes on", injection.name(node)));
    injection.testbed.nodes[node].resume()?;
    injection.healed();
    Ok(())
}
