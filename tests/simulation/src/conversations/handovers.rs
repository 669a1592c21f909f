//! The handover of `u1` meets the death of its old owner, or further handovers.

use muster_proto::ns::{BIND, SM};

use super::socket_copies::around_owner;
use super::*;
use crate::network::HostId;

async fn request_session(client: &mut Connection, resource: &str) {
    let bind = format!("<bind xmlns='{BIND}'><resource>{resource}</resource></bind>");
    client
        .send(&format!("<iq type='set' id='b'>{bind}</iq>"))
        .await
        .unwrap();
}

pub(super) async fn log_in(
    scene: &FaultTargets,
    place: HostId,
    resource: &str,
    is_managed: bool,
) -> Connection {
    let mut client = Connection::open(&scene.network, place, "u1").await.unwrap();
    request_session(&mut client, resource).await;
    wait_for(&mut client, "<jid>").await;
    if is_managed {
        client
            .send(&format!("<enable xmlns='{SM}'/>"))
            .await
            .unwrap();
        wait_for(&mut client, "<enabled").await;
    }
    client
}

async fn send(client: &mut Connection, numbers: std::ops::Range<usize>) {
    let message =
        |it| format!("<message to='u1@{DOMAIN}/reader' type='chat'><body>{it}</body></message>");
    client
        .send(&numbers.map(message).collect::<String>())
        .await
        .unwrap();
    sleep(Duration::from_millis(50)).await;
}

/// Drains the owner until the node at `place` routes to the next one.
async fn begin_handover(scene: &FaultTargets, owner: HostId, place: HostId) {
    let route = || {
        scene.nodes.ask(place, |system| {
            system.ring(&format!("u1@{DOMAIN}").parse().unwrap()).owner
        })
    };
    let before = route();
    scene.nodes.spawn(owner, async |system| {
        _ = system.drain(Duration::from_secs(20)).await
    });
    while route() == before {
        sleep(Duration::from_millis(10)).await;
    }
    sleep(Duration::from_millis(50)).await;
}

#[test]
fn the_stanzas_that_the_old_owner_has_lost_precede_those_at_the_new_owner() {
    for case in 0..8 {
        around_owner(case, async move |scene, [owner, backup, third, fourth]| {
            let place = if case & 1 == 0 { third } else { backup };
            let count = if case & 2 == 0 { 6 } else { 3 };
            let mut writer = log_in(&scene, place, "writer", case & 4 != 0).await;
            let mut reader = log_in(&scene, fourth, "reader", true).await;
            scene.network.cut(place, owner, true);
            send(&mut writer, 0..3).await;
            begin_handover(&scene, owner, place).await;
            send(&mut writer, 3..count).await;
            scene.nodes.kill(owner, true);
            receives_burst(&mut reader, count).await;
            // A duplicate would arrive before this message.
            send(&mut writer, 9..10).await;
            assert!(wait_for(&mut reader, "<body>").await.has("<body>9"));
        });
    }
}

#[test]
fn a_socket_gets_the_answers_and_stanzas_that_the_old_owner_has_lost() {
    around_owner(0, async |scene, [owner, _, third, fourth]| {
        let mut writer = log_in(&scene, fourth, "writer", true).await;
        let mut reader = log_in(&scene, third, "reader", true).await;
        let mut late = Connection::open(&scene.network, third, "u1").await.unwrap();
        scene.network.cut(owner, third, true);
        request_session(&mut late, "late").await;
        send(&mut writer, 0..3).await;
        begin_handover(&scene, owner, third).await;
        scene.nodes.kill(owner, true);
        receives_burst(&mut reader, 3).await;
        wait_for(&mut late, "/late</jid>").await;
    });
}

/// One commit for each request would take over 15 s of simulated time.
#[test]
fn waiting_requests_for_acknowledgements_do_not_delay_a_handover() {
    around_owner(0, async |scene, [owner, backup, third]| {
        const COUNT: usize = 40;
        let mut writer = log_in(&scene, owner, "writer", true).await;
        let mut reader = log_in(&scene, third, "reader", true).await;
        scene
            .network
            .slow(owner, backup, Duration::from_millis(500));

        let message = |number| {
            format!(
                "<message to='u1@{DOMAIN}/reader' type='chat'><body>{number}</body></message>\
                 <r xmlns='{SM}'/>"
            )
        };
        let since = Instant::now();
        writer
            .send(&(0..COUNT).map(message).collect::<String>())
            .await
            .unwrap();
        begin_handover(&scene, owner, third).await;

        // The last messages exceed the window of the socket, so they wait for the new owner.
        receives_burst(&mut reader, COUNT).await;
        wait_for(&mut writer, &format!("h='{COUNT}'")).await;
        assert!(
            since.elapsed() < Duration::from_secs(8),
            "{:?}",
            since.elapsed()
        );
    });
}

#[test]
fn no_socket_repeats_anything_after_a_finished_handover() {
    around_owner(0, async |scene, [owner, _, third]| {
        let _client = log_in(&scene, third, "reader", false).await;
        sleep(Duration::from_secs(10)).await;
        crate::environment::take_received();
        scene.nodes.drain(owner).await;
        sleep(Duration::from_secs(10)).await;
        let received = crate::environment::take_received();
        assert!(
            received.contains_key("Handover") && !received.contains_key("Input"),
            "{received:?}"
        );
    });
}

#[test]
fn messages_keep_their_order_if_the_slot_moves_twice_before_its_first_arrival() {
    on_nodes(
        0,
        Script {
            nodes: Some(4),
            ..Script::default()
        },
        24,
        async |scene, _| {
            let preference = |user: &str| {
                let ring = scene.nodes.ask(0, |system| {
                    system.ring(&format!("{user}@{DOMAIN}").parse().unwrap())
                });
                let place = |node: &String| {
                    (0..4).find(|it| crate::environment::name(*it).to_string() == *node)
                };
                Vec::from_iter(ring.unwrap().preference.iter().filter_map(place))
            };
            let owners = preference("u1");
            let last = owners[3];
            let sender = (2..24)
                .map(|it| format!("u{it}"))
                .find(|it| preference(it)[0] == last)
                .unwrap();
            let mut writer = Connection::open(&scene.network, last, &sender)
                .await
                .unwrap();
            request_session(&mut writer, "writer").await;
            wait_for(&mut writer, "<jid>").await;
            let mut reader = log_in(&scene, last, "reader", true).await;
            scene
                .network
                .slow(owners[0], owners[1], Duration::from_millis(1_500));
            for (number, owner) in owners[..3].iter().enumerate() {
                begin_handover(&scene, *owner, last).await;
                send(&mut writer, 3 * number..3 * number + 3).await;
            }
            scene.network.heal();
            receives_burst(&mut reader, 9).await;
        },
    );
}
