//! Users who share an IP address with each other, and with peers that do not log in. All limits
//! have their defaults.

use std::net::IpAddr;

use muster_actors::AddressLimit;
use muster_actors::storage::Batch;
use muster_proto::accounts::familiar_addresses::FAMILIAR_ADDRESSES;

use super::*;
use crate::client::connection::{PASSWORD, address_of};
use crate::network::Port;
use crate::rng::Rng;

async fn add_accounts(scene: &FaultTargets, users: impl Iterator<Item = String>) {
    let writes = users.map(|user| crate::runner::account(&format!("{user}@{DOMAIN}")));
    scene.store.put(Batch::unfenced(writes.collect())).await;
}

async fn logs_in(
    scene: &FaultTargets,
    address: IpAddr,
    place: usize,
    user: &str,
    password: &str,
) -> bool {
    Connection::open_from(address, &scene.network, place, user, password)
        .await
        .is_ok()
}

fn limits_of(scene: &FaultTargets, place: usize) -> Vec<AddressLimit> {
    let listed = scene
        .nodes
        .ask(place, |system| system.limited_addresses())
        .unwrap();
    listed.into_iter().map(|entry| entry.limit).collect()
}

#[test]
fn a_crowd_behind_one_address_logs_in_at_the_first_attempt() {
    const USERS: usize = 700;
    on_three_nodes(0, 0, 0, async |scene, _| {
        let users = || (0..USERS).map(|number| format!("n{number}"));
        add_accounts(&scene, users()).await;

        let log_in = |user: String| {
            let scene = scene.clone();
            tokio::task::spawn_local(async move {
                logs_in(&scene, address_of("u0"), 0, &user, PASSWORD).await
            })
        };
        for login in Vec::from_iter(users().map(log_in)) {
            assert!(login.await.unwrap());
        }
    });
}

#[test]
fn devices_with_an_old_password_do_not_keep_new_users_of_their_address_out() {
    on_three_nodes(0, 0, 0, async |scene, _| {
        let users = || (0..50).map(|number| format!("n{number}"));
        add_accounts(&scene, users()).await;
        crate::wrong_passwords::start(&scene, 0, &mut Rng::new(0)).await;
        sleep(Duration::from_secs(25)).await;

        for user in users() {
            assert!(
                logs_in(&scene, address_of("u0"), 0, &user, PASSWORD).await,
                "{user}"
            );
            sleep(Duration::from_millis(200)).await;
        }
        assert!(limits_of(&scene, 0).contains(&AddressLimit::FailuresPerAddressMax));
    });
}

#[test]
fn an_address_that_one_node_has_seen_is_familiar_at_the_others_after_its_death() {
    on_three_nodes(0, 0, 0, async |scene, _| {
        add_accounts(&scene, ["juliet".to_owned()].into_iter()).await;
        let home = IpAddr::from([192, 0, 2, 1]);
        assert!(logs_in(&scene, home, 0, "juliet", PASSWORD).await);
        sleep(Duration::from_millis(200)).await;
        scene.nodes.kill(0, false);

        for host in 0..25 {
            assert!(!logs_in(&scene, [198, 51, 100, host].into(), 1, "juliet", "guess").await);
        }

        assert!(
            !logs_in(&scene, [203, 0, 113, 1].into(), 1, "juliet", PASSWORD).await,
            "the limit is reached"
        );
        assert!(logs_in(&scene, home, 1, "juliet", PASSWORD).await);
        scene.store.scan(|record| {
            let is_familiar = record.collection == FAMILIAR_ADDRESSES.name;
            assert!(!is_familiar || !format!("{:?}", record.position).contains("192.0.2.1"));
        });
    });
}

/// Opens streams from this address, and sends this text on each again and again.
fn flood(scene: &FaultTargets, address: IpAddr, text: String, pause: Duration) {
    let network = scene.network.clone();
    tokio::task::spawn_local(async move {
        loop {
            let Ok(mut stranger) = Connection::dial_from(address, &network, 0, Port::Clients).await
            else {
                continue;
            };
            if stranger.header().await.is_ok() {
                while stranger.send(&text).await.is_ok() {
                    sleep(pause).await;
                }
            }
        }
    });
}

#[test]
fn strangers_of_one_network_neither_delay_other_networks_nor_raise_the_load() {
    on_three_nodes(0, 0, 0, async |scene, _| {
        add_accounts(&scene, ["juliet".to_owned()].into_iter()).await;
        for number in 0..300_u32 {
            let address = IpAddr::from([198, 51, 100, (number % 100) as u8]);
            flood(&scene, address, " ".into(), Duration::from_millis(800));
        }

        for _ in 0..10 {
            sleep(Duration::from_millis(700)).await;
            let began = Instant::now();
            assert!(logs_in(&scene, [192, 0, 2, 1].into(), 0, "juliet", PASSWORD).await);
            assert!(
                began.elapsed() < Duration::from_millis(200),
                "{:?}",
                began.elapsed()
            );
            assert!(scene.nodes.status(0).unwrap().load.level() < 0.1);
        }
        assert!(
            scene.nodes.status(0).unwrap().load.connections >= 300,
            "the strangers are still connected"
        );
    });
}

#[test]
fn input_before_a_login_uses_up_the_rate_of_its_address() {
    on_three_nodes(0, 0, 0, async |scene, _| {
        for _ in 0..10 {
            flood(
                &scene,
                [198, 51, 100, 1].into(),
                " ".repeat(4_096),
                Duration::from_millis(20),
            );
        }

        sleep(Duration::from_secs(5)).await;

        assert_eq!(
            limits_of(&scene, 0),
            [AddressLimit::ConnectionsPerAddressPerSecondMax]
        );
    });
}
