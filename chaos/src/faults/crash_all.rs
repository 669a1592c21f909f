//! All nodes are killed at once (SIGKILL) and started again. Only the store survives.

use super::{Fault, Injection};

pub(super) const CRASH_ALL: Fault = Fault {
    name: "crash-all",
    description: "all nodes are killed at once (SIGKILL), and started again",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let all = injection.testbed.running();
    injection.mark_multiple();
    all.iter().for_each(|node| injection.record_affected(*node));
    injection.step("all nodes are killed");
    // A suspended node cannot take over from one that is killed before it.
    all.iter().try_for_each(|node| injection.testbed.nodes[*node].pause())?;
    all.iter().try_for_each(|node| injection.testbed.kill_node(*node))?;
    injection.wait(1.0)?;
    injection.step("all nodes are started again");
    all.iter().try_for_each(|node| injection.testbed.start_node(*node))?;
    injection.healed();
    Ok(())
}
