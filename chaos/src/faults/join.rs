//! A node joins, takes over its slots, and leaves in order after a while.

use std::time::Duration;

use super::{Fault, Injection};

const END_TIME_MAX: Duration = Duration::from_secs(40);

pub(super) const JOIN: Fault = Fault {
    name: "join",
    description: "a node is added to the cluster, takes its share, and leaves in order some seconds later",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let spare = injection.testbed.config.nodes;
    injection.record_affected(spare);
    injection.step(format!("{} joins", injection.name(spare)));
    injection.testbed.start_node(spare)?;
    injection.wait_until_recovered()?;
    injection.step(format!("{} has its share", injection.name(spare)));
    injection.wait_fault_duration()?;
    injection.step(format!("{} is asked to end", injection.name(spare)));
    injection.testbed.nodes[spare].should_run = false;
    if let Err(error) = injection.testbed.stop_node(spare, END_TIME_MAX) {
        injection.record_violation("ends-when-asked", format!("{error:#}"));
    }
    injection.healed();
    Ok(())
}
