//! A node is asked to end (SIGTERM) while its link to another node is cut. Both still
//! reach all other nodes.

use std::time::Duration;

use muster_testbed::network::LinkState;
use rand::RngExt;

use super::{Fault, Injection};

/// The time from the cut to the signal. The signal precedes the removal of either
/// node in most runs.
const DELAY_SECONDS: std::ops::Range<f64> = 0.0..2.5;
const END_TIME_MAX: Duration = Duration::from_secs(90);

pub(super) const CUT_STOP: Fault = Fault {
    name: "cut-stop",
    description: "as cut; one of the two nodes is asked to end (SIGTERM), and the cut lasts until it has ended",
    nodes_min: 3,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let node = injection.victim();
    let peer = injection.another(node);
    let delay = injection.rng.random_range(DELAY_SECONDS);
    injection.record_affected(node);
    injection.record_affected(peer);

    injection.step(format!(
        "{} and {} do not reach each other",
        injection.name(node),
        injection.name(peer)
    ));
    injection.testbed.set_link(node, peer, LinkState::Held);
    injection.wait(delay)?;

    injection.step(format!("{} is asked to end", injection.name(node)));
    if let Err(error) = injection.testbed.stop_node(node, END_TIME_MAX) {
        injection.record_violation("ends-when-asked", format!("{error:#}"));
    }

    injection.step(format!(
        "the cut ends, and {} is started again",
        injection.name(node)
    ));
    injection.testbed.network.heal();
    injection.testbed.start_node(node)?;
    injection.healed();
    Ok(())
}
