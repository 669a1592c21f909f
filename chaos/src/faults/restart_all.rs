//! All nodes are stopped in order (SIGTERM) and started again. They store their sessions and rooms,
//! so all promises hold.

use std::time::Duration;

use rand::RngExt;

use super::{Fault, Injection};

/// The last nodes drain, and then store their entities.
const END_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) const RESTART_ALL: Fault = Fault {
    name: "restart-all",
    description: "all nodes are asked to end (SIGTERM), at once or in turn, and started again",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let is_at_once = injection.rng.random_bool(0.5);
    let all = injection.stop_all(is_at_once);

    injection.start_all(&all)?;
    injection.healed();
    Ok(())
}

impl Injection<'_> {
    /// Stops the running nodes of the cluster in order, at once or in turn, and returns them.
    pub(super) fn stop_all(&mut self, is_at_once: bool) -> Vec<usize> {
        let all = self.testbed.running();
        for node in all.iter() {
            self.record_affected(*node);
        }
        let how = if is_at_once { "at once" } else { "in turn" };
        self.step(format!(
            "all nodes{} are asked to end {how}",
            self.testbed.name_suffix()
        ));

        for nodes in all.chunks(if is_at_once { usize::MAX } else { 1 }) {
            for error in self
                .testbed
                .stop_nodes(nodes, END_TIME_MAX)
                .into_iter()
                .filter_map(Result::err)
            {
                self.record_violation("ends-when-asked", format!("{error:#}"));
            }
        }
        all
    }
}
