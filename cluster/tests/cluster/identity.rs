//! Identity of nodes: processes with one name, certificates, and how nodes find each other.

use muster_cluster::{Cluster, Liveness, State};
use tokio::time::timeout;

use crate::fixture::{Fixture, Node, PATIENCE};

pub(crate) async fn ends_as(node: &Node, expected: Liveness) {
    let mut liveness = node.cluster.liveness();
    timeout(
        PATIENCE,
        liveness.wait_for(|liveness| *liveness == expected),
    )
    .await
    .expect("in time")
    .unwrap();
}

#[tokio::test]
async fn of_two_processes_with_one_name_the_later_remains() {
    let stage = Fixture::new();
    let [a, b] = stage.form(["a", "b"]).await;
    let later = stage.start("b").await;
    later.join().await;
    ends_as(&b, Liveness::Replaced).await;
    a.until("the later process", |t| {
        t.member_of(later.cluster.incarnation()).is_some()
    })
    .await;
    assert!(!b.cluster.is_ready());

    // A supervisor starts the replaced process again.
    let mut config = stage.config("b");
    config.started = Some(b.cluster.started());
    let again = stage.start_with(config.clone()).await;
    ends_as(&again, Liveness::Replaced).await;
    assert_eq!(*later.cluster.liveness().borrow(), Liveness::Member);
    assert!(
        a.cluster
            .table()
            .member_of(later.cluster.incarnation())
            .is_some()
    );

    later.cluster.leave().await.unwrap();
    let last = stage.start_with(config).await;
    last.join().await;
    a.until("the first process", |t| {
        t.member_of(last.cluster.incarnation()).is_some()
    })
    .await;
}

#[tokio::test]
async fn gossip_finds_nodes_by_the_addresses_in_the_view() {
    let stage = Fixture::new();
    let [a] = stage.form(["a"]).await;
    let mut config = stage.config("b");
    let network = config.network.as_mut().unwrap();
    // As a DNS name that leads nowhere yet.
    network.seeds = vec!["muster-peers.invalid:5271".to_owned()];
    let b = stage.start_with(config).await;
    b.join().await;
    let hears = |from: &Cluster<u64>, of: &Cluster<u64>| {
        from.status()
            .members
            .iter()
            .any(|m| m.member.node == *of.me() && m.gossip.is_some())
    };
    let heard = async {
        while !hears(&a.cluster, &b.cluster) || !hears(&b.cluster, &a.cluster) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, heard)
        .await
        .expect("both hear each other");
}

#[tokio::test]
async fn nodes_can_share_a_certificate_with_the_name_of_the_cluster() {
    let stage = Fixture::new();
    let shared = stage.authority.issue("test");
    let mut nodes = Vec::new();
    for name in ["a", "b"] {
        let mut config = stage.config(name);
        config.network.as_mut().unwrap().tls = shared.clone();
        nodes.push(stage.start_with(config).await);
    }
    for node in &nodes {
        node.join().await;
    }
    nodes[0].sees("b", State::Up).await;
    nodes[0].send(&nodes[1], 1).await;
    assert_eq!(nodes[1].inbox.of(1).await, [1]);
}
