//! Clusters so large that pings are rarer and their answers are delayed.

use std::time::Duration;

use muster_cluster::State;
use tokio::time::{sleep, timeout};

use crate::fixture::{Fixture, Node, PATIENCE};

const NODES: usize = 18;
/// Longer than a lease lasts that is not renewed.
const WHILE: Duration = Duration::from_secs(3);
/// Less than the time for which an answer may be held.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(400);

impl Node {
    /// The round trips to all peers, or nothing if one is not known yet.
    fn round_trips(&self) -> Option<Vec<Duration>> {
        let status = self.cluster.status();
        let peers = status.members.iter().filter(|seen| seen.member.node != status.me);
        peers.map(|seen| seen.rtt).collect()
    }
}

#[tokio::test]
async fn many_keep_their_leases_and_know_their_round_trips_and_put_down_who_dies() {
    let stage = Fixture::new();
    let mut nodes = Vec::new();
    for number in 0..NODES {
        nodes.push(stage.start(&format!("n{number}")).await);
    }
    for node in &nodes {
        node.join().await;
    }
    for node in &nodes {
        node.until("all up", |table| {
            table.view().members.iter().filter(|m| m.state == State::Up).count() == NODES
        })
        .await;
        node.holds_its_lease().await;
    }
    sleep(WHILE).await;
    for node in &nodes {
        node.holds_its_lease().await;
    }
    let told = async {
        while !nodes[0].round_trips().is_some_and(|all| all.iter().all(|rtt| *rtt < ROUND_TRIP_MAX)) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, told).await.expect("round trips without the time for which answers are held");

    nodes[0].cluster.report_load(muster_cluster::Load { rooms: 5, ..Default::default() });
    let knows = |node: &Node| {
        let mut reports = node.cluster.status().members.into_iter().filter_map(|seen| seen.gossip);
        reports.any(|report| report.alive && report.load.rooms == 5)
    };
    let spread = async {
        while !nodes.iter().all(knows) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, spread).await.expect("gossip reaches all nodes although it skips exchanges");

    let dead = nodes.pop().unwrap();
    dead.cluster.stop();
    for node in &nodes {
        node.sees(dead.cluster.me().as_str(), State::Down).await;
        node.holds_its_lease().await;
    }
}
