//! A panic in a task of the cluster is reported as [`Liveness::Stopped`], which ends the node.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::simulation::{BoxedFuture, Environment, Pipe};
use muster_cluster::{Cluster, Config, Epoch, GossipReport, Liveness, MemoryRegister, NodeId};
use tokio::task::LocalSet;
use tokio::time::timeout;

use crate::fixture::{PATIENCE, TestInbox};

/// A network that makes the task with this name panic.
struct FaultyNetwork(&'static str);

impl Environment for FaultyNetwork {
    fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], 1).into()
    }

    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn wall_clock(&self) -> Duration {
        Duration::ZERO
    }

    fn random(&self) -> u64 {
        0
    }

    fn dial(&self, _: SocketAddr) -> BoxedFuture<std::io::Result<Box<dyn Pipe>>> {
        Box::pin(pending())
    }

    fn accept(&self) -> BoxedFuture<Box<dyn Pipe>> {
        assert_ne!(self.0, "listener");
        Box::pin(pending())
    }

    fn commits(&self, _: &'static str, _: &str, _: Epoch) {}

    fn gossip(&self, _: GossipReport) -> Vec<(NodeId, GossipReport)> {
        assert_ne!(self.0, "gossip");
        vec![]
    }
}

#[tokio::test(start_paused = true)]
async fn the_panic_of_a_task_stops_the_cluster() {
    for task in ["listener", "gossip", "none"] {
        let has_stopped = async {
            let config = Config::stand_alone(NodeId::new("a").unwrap());
            let register = Arc::<MemoryRegister>::default();
            let inbox = Arc::<TestInbox>::default();
            let cluster =
                Cluster::<u64>::simulate(config, register, inbox, Arc::new(FaultyNetwork(task)))
                    .unwrap();
            timeout(
                PATIENCE,
                cluster.liveness().wait_for(|it| *it == Liveness::Stopped),
            )
            .await
            .is_ok()
        };
        assert_eq!(
            LocalSet::new().run_until(has_stopped).await,
            task != "none",
            "{task}"
        );
    }
}
