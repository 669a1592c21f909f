//! Conversations while one node is alive but cannot do its work.

use muster_cluster::{Epoch, Fitness, State};
use muster_proto::archive::ARCHIVE;

use super::outages::acknowledged;
use super::*;
use crate::fault::{Fault, ScheduledFault};
use crate::rng::Rng;

const WITHDRAWAL_TIME_MAX: Duration = Duration::from_secs(10);
const MINUTE: Duration = Duration::from_secs(60);

/// The epoch and the state of a node, as the first node sees them.
fn view(scene: &FaultTargets, place: usize) -> (Epoch, State) {
    let status = scene.nodes.status(0).unwrap();
    (status.epoch, status.nodes[place].seen.member.state)
}

fn begin_for_a_minute(scene: &FaultTargets, fault: Fault) {
    let act = ScheduledFault {
        at: Duration::ZERO,
        lasts: MINUTE,
        fault,
    };
    tokio::task::spawn_local(act.play(scene.clone(), Rng::new(0)));
}

#[test]
fn an_impaired_node_withdraws_in_ten_seconds_and_its_peers_serve_all_accounts() {
    for (place, fault, state) in [
        (1, Fault::StoreCut(1), State::Down),
        (2, Fault::StoreCut(2), State::Down),
        (2, Fault::Exhaust(2, Fitness::NoDisk), State::Draining),
        (
            1,
            Fault::Exhaust(1, Fitness::NoDescriptors),
            State::Draining,
        ),
    ] {
        on_three_nodes(0, 8, 0, async move |scene, mut clients| {
            clients[0]
                .send("<enable xmlns='urn:xmpp:sm:3'/>")
                .await
                .unwrap();
            wait_for(&mut clients[0], "<enabled").await;
            let (epoch, _) = view(&scene, place);
            begin_for_a_minute(&scene, fault.clone());
            sleep(Duration::from_secs(1)).await;
            for number in 1..8 {
                clients[0]
                    .send(&burst(&format!("u{number}@{DOMAIN}/r"), "chat", 1))
                    .await
                    .unwrap();
            }
            sleep(WITHDRAWAL_TIME_MAX - Duration::from_secs(1)).await;
            assert_eq!(view(&scene, place), (epoch.next(), state), "{fault:?}");
            assert_eq!(acknowledged(&mut clients[0]).await, 7, "{fault:?}");
            let why = scene
                .nodes
                .ask(place, |system| system.is_ready())
                .unwrap()
                .unwrap_err();
            assert!(why.starts_with("withdrawn"), "{fault:?}: {why}");
            for number in 0..8 {
                let mut client = Connection::open(&scene.network, 0, &format!("u{number}"))
                    .await
                    .unwrap();
                ask(
                    &mut client,
                    "",
                    "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>",
                )
                .await;
            }
            assert_eq!(view(&scene, place), (epoch.next(), state), "{fault:?}");
            sleep(MINUTE).await;
            assert!(scene.nodes.is_ready(place), "{fault:?}");
            for number in 1..8 {
                assert_eq!(
                    scene
                        .store
                        .log(ARCHIVE.key(format!("u{number}@{DOMAIN}")))
                        .await
                        .len(),
                    1
                );
            }
        });
    }
}

#[test]
fn a_slow_node_drains_once_keeps_its_clients_and_returns_in_steps() {
    on_three_nodes(0, 8, 0, async move |scene, mut clients| {
        let mut own = Connection::open(&scene.network, 1, "u0").await.unwrap();
        ask(
            &mut own,
            "",
            "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>s</resource></bind>",
        )
        .await;
        let (epoch, _) = view(&scene, 1);
        let began = tokio::time::Instant::now();
        begin_for_a_minute(&scene, Fault::Starve(1));
        sleep(WITHDRAWAL_TIME_MAX).await;
        assert_eq!(view(&scene, 1), (epoch.next(), State::Draining));
        let why = scene
            .nodes
            .ask(1, |system| system.is_ready())
            .unwrap()
            .unwrap_err();
        assert!(why.starts_with("withdrawn"), "{why}");
        assert!(
            Connection::open(&scene.network, 1, "u1").await.is_err(),
            "new clients go to other nodes"
        );
        own.send(&burst(&format!("u1@{DOMAIN}/r"), "chat", 1))
            .await
            .unwrap();
        wait_for(&mut clients[1], "<body").await;

        tokio::time::sleep_until(began + MINUTE).await;
        assert_eq!(view(&scene, 1), (epoch.next(), State::Draining));
        let mut shares = Vec::new();
        for _ in 0..30 {
            sleep(Duration::from_secs(1)).await;
            let member = scene
                .nodes
                .ask(0, |system| system.members().remove(1).member)
                .unwrap();
            shares.extend((member.state == State::Up).then_some(member.share_percent));
        }
        shares.dedup();
        assert_eq!(
            (shares, view(&scene, 1).0),
            (vec![13, 26, 52, 100], Epoch(epoch.0 + 5))
        );
        clients[1]
            .send(&burst(&format!("u0@{DOMAIN}/s"), "chat", 1))
            .await
            .unwrap();
        wait_for(&mut own, "<body").await;
    });
}

#[test]
fn each_node_knows_the_delay_of_a_slow_peer() {
    on_three_nodes(0, 1, 0, async move |scene, _| {
        let delay = || scene.nodes.ask(0, |system| system.cluster_delay()).unwrap();
        assert!(delay() < Duration::from_millis(10));
        let act = ScheduledFault {
            at: Duration::ZERO,
            lasts: Duration::from_secs(3),
            fault: Fault::Starve(1),
        };
        act.play(scene.clone(), Rng::new(0)).await;
        assert!(delay() > Duration::from_millis(300), "{:?}", delay());
        sleep(Duration::from_secs(7)).await;
        assert!(delay() < Duration::from_millis(10));
    });
}

#[test]
fn no_node_withdraws_if_most_are_impaired() {
    for faults in [
        vec![Fault::StoreAway],
        vec![Fault::DiskFull],
        vec![Fault::StoreCut(1), Fault::StoreCut(2)],
        (0..3).map(Fault::Starve).collect(),
    ] {
        on_three_nodes(0, 1, 0, async move |scene, mut clients| {
            let before = view(&scene, 0);
            for fault in faults.iter() {
                begin_for_a_minute(&scene, fault.clone());
            }
            sleep(Duration::from_secs(1)).await;
            // Only one node has a write that waits.
            clients[0]
                .send(&burst(&format!("u0@{DOMAIN}/r"), "chat", 1))
                .await
                .unwrap();
            sleep(MINUTE * 3 / 2).await;
            assert_eq!(view(&scene, 0), before, "{faults:?}");
        });
    }
}

/// Regression: the node was ready with its new lease, but accepted clients only after the
/// next periodic check.
#[test]
fn a_node_that_returns_from_a_cut_is_ready_only_when_it_takes_connections() {
    on_nodes(
        0,
        Script {
            nodes: Some(3),
            ..Script::default()
        },
        0,
        async |scene, _| {
            let state = |system: &muster_actors::System| {
                (
                    system.is_ready().is_ok(),
                    system.takes_connections(muster_proto::stream::Profile::Client),
                )
            };

            // Without the store, no view removes the node. So it only loses its lease.
            scene.store.set_unavailable(true);
            let cut = ScheduledFault {
                at: Duration::ZERO,
                lasts: Duration::from_secs(8),
                fault: Fault::CutOff(0, false),
            };
            tokio::task::spawn_local(cut.play(scene.clone(), Rng::new(0)));
            sleep(Duration::from_secs(7)).await;
            assert_eq!(scene.nodes.ask(0, state), Some((false, false)));

            let mut first_ready = None;
            for _ in 0..20_000 {
                sleep(Duration::from_millis(1)).await;
                first_ready =
                    first_ready.or(scene.nodes.ask(0, state).filter(|(is_ready, _)| *is_ready));
            }
            assert_eq!(first_ready, Some((true, true)));
        },
    );
}
