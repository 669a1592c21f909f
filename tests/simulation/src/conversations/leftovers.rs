//! Deaths of nodes leave no session, entity or open event behind.

use muster_proto::ns;

use super::*;
use crate::fault::wait_ready;
use crate::leftovers::{count, unpaired_events};

async fn log_in(scene: &FaultTargets, node: usize, user: usize) -> Connection {
    let mut client = Connection::open(&scene.network, node, &format!("u{user}"))
        .await
        .unwrap();
    ask(
        &mut client,
        "",
        &format!("<bind xmlns='{}'><resource>r</resource></bind>", ns::BIND),
    )
    .await;
    client.send("<presence/>").await.unwrap();
    wait_for(&mut client, "<presence").await;
    client
}

/// The first client returns at once, with the same resource. The others never do, and a message
/// loads one of them.
#[test]
fn sessions_that_are_lost_with_both_copies_or_with_all_nodes_get_their_last_events() {
    for killed in [2, 4] {
        let script = Script {
            nodes: Some(4),
            ends_empty: true,
            ..Script::default()
        };
        simulate(0, script, false, async move |scene, _, mut rng| {
            start(&scene, 24, Duration::ZERO, &mut rng).await;
            let mut clients = vec![];
            for user in 0..24 {
                clients.push(log_in(&scene, user % 4, user).await);
            }
            sleep(Duration::from_secs(6)).await;
            for place in 0..killed {
                scene.nodes.kill(place, false);
            }
            for place in 0..killed {
                scene.nodes.start(place);
            }
            wait_ready(&scene.nodes, 0).await;
            let mut first = log_in(&scene, 0, 0).await;
            first
                .send(&burst(&format!("u1@{DOMAIN}"), "chat", 1))
                .await
                .unwrap();
            drop((first, clients));
            sleep(Duration::from_secs(15)).await;
            assert_eq!(unpaired_events(&scene).await, [""; 0], "{killed} nodes");
        });
    }
}

#[test]
fn idle_accounts_end_although_their_owners_keep_dying() {
    on_three_nodes(0, 6, 0, async |scene, mut clients| {
        for client in &mut clients {
            client
                .send(&burst(&format!("u0@{DOMAIN}"), "chat", 1))
                .await
                .unwrap();
        }
        drop(clients);
        let end = Instant::now() + crate::leftovers::key_retention() + Duration::from_secs(60);

        for round in 0..12 {
            sleep(Duration::from_secs(60)).await;
            assert!(
                round >= 11 || count(&scene).0 > 0,
                "an account keeps its keys for eleven minutes"
            );
            scene.nodes.kill(round % 3, false);
            scene.nodes.start(round % 3);
        }

        tokio::time::sleep_until(end).await;
        assert_eq!(count(&scene), (0, 0));
    });
}

/// The node of the connections dies while sessions move between two other nodes.
#[test]
fn a_session_that_is_between_two_owners_learns_that_its_connection_is_lost() {
    for millis in [0, 100, 200, 300, 400, 600] {
        let script = Script {
            nodes: Some(4),
            edges: 1,
            ..Script::default()
        };
        simulate(0, script, false, async move |scene, _, mut rng| {
            start(&scene, 12, Duration::ZERO, &mut rng).await;
            let mut clients = vec![];
            for user in 0..12 {
                clients.push(log_in(&scene, 3, user).await);
            }
            for place in 1..3 {
                scene.network.slow(0, place, Duration::from_millis(400));
            }
            let nodes = scene.nodes.clone();
            tokio::task::spawn_local(async move { nodes.drain(0).await });
            sleep(Duration::from_millis(millis)).await;
            scene.nodes.kill(3, false);
            scene.nodes.start(3);
            sleep(Duration::from_secs(15)).await;
            let sessions = (0..3)
                .filter_map(|place| scene.nodes.status(place))
                .map(|it| it.load.sessions);
            assert_eq!(sessions.sum::<u64>(), 0, "{millis} ms");
        });
    }
}
