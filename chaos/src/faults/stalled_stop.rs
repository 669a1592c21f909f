//! The messages from one node to another stall while the receiving node stops in order (SIGTERM).
//!
//! Pings still pass, so both nodes stay members. Newer messages for the moved slots must not
//! overtake the stalled ones.

use std::time::Duration;

use rand::RngExt;

use super::{Fault, Injection};

/// The duration of the stall after the signal.
const STALL_SECONDS: std::ops::Range<f64> = 5.0..8.0;
const END_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) const STALLED_STOP: Fault = Fault {
    name: "stalled-stop",
    description: "a node is asked to end (SIGTERM) while one connection with messages for it stalls; pings pass",
    nodes_min: 3,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    let sender = injection.another(node);
    let seconds = injection.rng.random_range(STALL_SECONDS);
    injection.record_affected(node);
    injection.record_affected(sender);

    injection.step(format!(
        "messages from {} to {} stall",
        injection.name(sender),
        injection.name(node)
    ));
    injection.testbed.network.stall_messages(sender, node)?;
    injection.wait(1.0)?;

    injection.step(format!(
        "{} is asked to end; the stall lasts {seconds:.1} s more",
        injection.name(node)
    ));
    let network = &injection.testbed.network;
    let process = &mut injection.testbed.nodes[node];
    let stopped = std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_secs_f64(seconds));
            network.heal();
        });
        let stopped = process.stop(END_TIME_MAX);
        network.process(node, None);
        stopped
    });
    if let Err(error) = stopped {
        injection.record_violation("ends-when-asked", format!("{error:#}"));
    }

    injection.step(format!("{} is started again", injection.name(node)));
    injection.testbed.start_node(node)?;
    injection.healed();
    Ok(())
}
