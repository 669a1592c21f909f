//! The machine of all nodes is overloaded, so each node runs only for moments. No session may end.

use std::time::Duration;

use rand::RngExt;

use super::{Fault, Injection};

/// A node runs for this time between two pauses, in seconds.
const SLICE: f64 = 0.02;

pub(super) const ALL_STARVED: Fault = Fault {
    name: "all-starved",
    description: "all nodes run only for moments, between random pauses of up to 4 s, for a long time",
    nodes_min: 2,
    stores: &[],
    injection: starve,
};

fn starve(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let running = injection.testbed.running();
    for node in running.iter() {
        injection.record_affected(*node);
    }
    injection.step("all nodes lack processor time");
    let end = injection.now() + Duration::from_secs_f64(injection.outage_seconds);
    let mut paused_until = vec![Duration::ZERO; injection.testbed.nodes.len()];
    while injection.now() < end {
        let due = Vec::from_iter(
            running
                .iter()
                .copied()
                .filter(|it| paused_until[*it] <= injection.now()),
        );
        due.iter()
            .try_for_each(|node| injection.testbed.nodes[*node].resume())?;
        injection.wait(SLICE)?;
        for node in due {
            injection.testbed.nodes[node].pause()?;
            let seconds = if injection.rng.random_ratio(1, 10) {
                0.6..4.0
            } else {
                0.2..0.6
            };
            paused_until[node] =
                injection.now() + Duration::from_secs_f64(injection.rng.random_range(seconds));
        }
    }
    injection.step("all nodes have processor time again");
    running
        .iter()
        .try_for_each(|node| injection.testbed.nodes[*node].resume())?;
    injection.healed();
    Ok(())
}
