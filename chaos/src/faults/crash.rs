//! A node's process is killed (SIGKILL) and started again a while later.

use super::{Fault, Injection};

pub(super) const CRASH: Fault = Fault {
    name: "crash",
    description: "a node is killed (SIGKILL), and started again some seconds later",
    nodes_min: 2,
    stores: &[],
    injection: |injection| {
        let node = injection.victim();
        crash(injection, node)
    },
};

pub(super) const CRASH_EACH: Fault = Fault {
    name: "crash-each",
    description: "all nodes crash, one at a time, so that each room and account loses its owner",
    nodes_min: 2,
    stores: &[],
    injection: crash_each,
};

fn crash_each(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    for (turn, node) in injection.testbed.running().into_iter().enumerate() {
        if turn > 0 {
            injection.wait_until_recovered()?;
            injection.begin_next(CRASH_EACH.name);
        }
        crash(injection, node)?;
    }
    Ok(())
}

fn crash(injection: &mut Injection<'_>, node: usize) -> anyhow::Result<()> {
    injection.record_affected(node);
    injection.step(format!("{} is killed", injection.name(node)));
    injection.testbed.kill_node(node)?;
    injection.wait_fault_duration()?;
    injection.step(format!("{} is started again", injection.name(node)));
    injection.testbed.start_node(node)?;
    injection.healed();
    Ok(())
}
