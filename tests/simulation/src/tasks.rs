//! Lets a test add background tasks to each node. So this library does not depend on
//! the crates of `node`.

use std::fmt::Debug;
use std::sync::Arc;

use muster_actors::System;
use muster_proto::options::Options;
use serde_json::Value;

use crate::fault::{self, FaultTargets};
use crate::network::HostId;
use crate::rng::Rng;
use crate::runner::{self, Script};

/// The background tasks that a node runs beside its actors.
pub trait NodeTasks: Debug + Send + Sync {
    /// The options with which each node starts.
    fn options(&self) -> Options;

    /// Starts the tasks in a new process. They pause and die with the process.
    fn start(&self, place: HostId, system: System);

    /// The events that this receiver has accepted, without repetitions.
    fn accepted(&self, receiver: &str) -> Vec<Value>;
}

/// Starts nodes with these tasks, and runs a test beside them. The accounts `u0` to `u7` exist.
pub fn play_with_tasks(
    seed: u64,
    nodes: usize,
    tasks: Arc<dyn NodeTasks>,
    test: impl AsyncFnOnce(FaultTargets, Rng) + 'static,
) {
    let script = Script {
        nodes: Some(nodes),
        tasks: Some(tasks),
        ..Script::default()
    };
    runner::simulate(seed, script, false, async move |scene, script, mut rng| {
        runner::start(&scene, 8, script.slow, &mut rng).await;
        test(scene, rng).await;
    });
}

impl FaultTargets {
    /// Plays random faults, and then removes all faults.
    pub async fn play_random_faults(&self, rng: &mut Rng) {
        runner::inject_faults(fault::pair(self.nodes.count(), rng), self, rng).await;
        runner::heal(self);
    }
}
