//! Clusters so large that pings are rarer and their answers are delayed.

use std::time::Duration;

use muster_cluster::State;
use tokio::time::{sleep, timeout};

use crate::fixture::{Fixture, Node, PATIENCE, serve_for};
use crate::proxy::LATENCY;

const NODES: usize = 18;
/// Longer than a lease lasts that is not renewed.
const WHILE: Duration = Duration::from_secs(3);
/// The time on the network, without the time for which an answer is held.
const ROUND_TRIP_MAX: Duration = LATENCY.saturating_mul(4);

impl Node {
    /// The round trips to all peers, or nothing if one is not known yet.
    fn round_trips(&self) -> Option<Vec<Duration>> {
        let status = self.cluster.status();
        let peers = status
            .members
            .iter()
            .filter(|seen| seen.member.node != status.me);
        peers.map(|seen| seen.rtt).collect()
    }
}

#[tokio::test(flavor = "local")]
async fn many_keep_their_leases_and_know_their_round_trips_and_put_down_who_dies() {
    let stage = Fixture::simulated();
    let mut nodes = Vec::new();
    for number in 0..NODES {
        nodes.push(stage.start(&format!("n{number}")).await);
    }
    for node in &nodes {
        node.join().await;
    }
    for node in &nodes {
        node.until("all up", |table| {
            table
                .view()
                .members
                .iter()
                .filter(|m| m.state == State::Up)
                .count()
                == NODES
        })
        .await;
        node.holds_its_lease().await;
    }
    serve_for(&nodes, WHILE).await;
    let round_trips = nodes[0].round_trips().unwrap();
    assert!(
        round_trips.iter().all(|rtt| *rtt <= ROUND_TRIP_MAX),
        "{round_trips:?}"
    );

    let dead = nodes.pop().unwrap();
    dead.cluster.stop();
    for node in &nodes {
        node.sees(dead.cluster.me().as_str(), State::Down).await;
        assert!(node.serves());
    }
}

#[tokio::test]
async fn gossip_reaches_all_of_many_nodes() {
    let stage = Fixture::new();
    let mut nodes = Vec::new();
    // Gossip counts all members of the view. These do not ask for slots, so the
    // test needs no lease.
    for number in 0..NODES {
        nodes.push(stage.start(&format!("n{number}")).await);
        for node in &nodes {
            node.sees(&format!("n{number}"), State::Joining).await;
        }
    }
    nodes[0].cluster.report_load(muster_cluster::Load {
        rooms: 5,
        ..Default::default()
    });
    let knows = |node: &Node| {
        let mut reports = node
            .cluster
            .status()
            .members
            .into_iter()
            .filter_map(|seen| seen.gossip);
        reports.any(|report| report.alive && report.load.rooms == 5)
    };
    let spread = async {
        while !nodes.iter().all(knows) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, spread)
        .await
        .expect("gossip reaches all nodes although it skips exchanges");
}
