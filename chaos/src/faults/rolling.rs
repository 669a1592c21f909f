//! A rolling restart. Each node is stopped (SIGTERM), started again, and ready before
//! the next one's turn.

use std::time::Duration;

use super::{Fault, Injection};

/// A stalled drain ends after `node.drain_seconds_max`, and the node leaves within
/// some seconds more.
const END_TIME_MAX: Duration = Duration::from_secs(40);

pub(super) const ROLLING: Fault = Fault {
    name: "rolling",
    description: "every node in turn is asked to end (SIGTERM) and started again, as an upgrade does",
    nodes_min: 2,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    for node in injection.testbed.running() {
        injection.record_affected(node);
        injection.step(format!("{} is asked to end", injection.name(node)));
        if let Err(error) = injection.testbed.stop_node(node, END_TIME_MAX) {
            injection.record_violation("ends-when-asked", format!("{error:#}"));
        }
        injection.step(format!("{} is started again", injection.name(node)));
        injection.testbed.start_node(node)?;
        injection.wait_until_recovered()?;
    }
    injection.healed();
    Ok(())
}
