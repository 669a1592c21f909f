//! Conversations while the store accepts no writes.

use muster_actors::storage;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::session::offline::OFFLINE;
use muster_proto::store::{Key, StoreError};

use super::*;

const RECEIVER: &str = "u1@verona.lit";

/// The type of a message, its address, and the archive that gets it.
fn destinations() -> [(&'static str, &'static str, Key); 2] {
    [
        ("chat", RECEIVER, ARCHIVE.key(RECEIVER)),
        ("groupchat", ROOM, HISTORY.key(ROOM)),
    ]
}

fn message(kind: &str, to: &str, number: usize) -> String {
    format!("<message to='{to}' type='{kind}' id='m{number}'><body>{number}</body></message>")
}

/// The number of stanzas that the server has acknowledged, after it had time for all.
pub(super) async fn acknowledged(client: &mut Connection) -> usize {
    client.send("<r xmlns='urn:xmpp:sm:3'/>").await.unwrap();
    let elements = drain(client).await;
    elements
        .iter()
        .rfind(|element| element.name == "a")
        .unwrap()
        .attr("h")
        .unwrap()
        .parse()
        .unwrap()
}

/// All elements that arrive until the server is silent for 15 s of simulated time.
async fn drain(client: &mut Connection) -> Vec<Element> {
    let mut elements = vec![];
    while let Ok(element) = timeout(Duration::from_secs(15), client.receive()).await {
        elements.push(element.unwrap());
    }
    elements
}

async fn meet(clients: &mut [Connection]) -> usize {
    enter_room(clients).await;
    clients[1].send("<presence/>").await.unwrap();
    acknowledged(&mut clients[0]).await
}

#[test]
fn messages_are_delivered_at_once_and_acknowledged_when_they_are_stored() {
    for nodes in [1, 3] {
        for (kind, to, archive) in destinations() {
            on_nodes(
                0,
                Script {
                    nodes: Some(nodes),
                    ..Script::default()
                },
                2,
                async move |scene, mut clients| {
                    let before = meet(&mut clients).await;
                    scene.store.set_unavailable(true);
                    // More messages than the window of a socket, for longer than the timeouts of
                    // writes and deliveries.
                    for number in 0..200 {
                        clients[0].send(&message(kind, to, number)).await.unwrap();
                        let received = timeout(
                            Duration::from_millis(200),
                            wait_for(&mut clients[1], "<body>"),
                        )
                        .await;
                        assert!(received.unwrap().has(&format!("<body>{number}<")));
                        clients[1].send(" ").await.unwrap();
                        sleep(Duration::from_millis(400)).await;
                    }
                    assert_eq!(acknowledged(&mut clients[0]).await, before);
                    scene.store.heal();
                    assert_eq!(acknowledged(&mut clients[0]).await, before + 200);
                    assert_eq!(scene.store.log(archive).await.len(), 200);
                },
            );
        }
    }
}

#[test]
fn a_full_queue_refuses_messages_before_anybody_receives_them() {
    for (seed, nodes) in [(0, 1), (1, 3)] {
        for (kind, to, archive) in destinations() {
            let storage = storage::Config {
                queue_bytes_max: 30_000,
                ..storage::Config::default()
            };
            on_nodes(
                seed,
                Script {
                    nodes: Some(nodes),
                    storage,
                    ..Script::default()
                },
                2,
                async move |scene, mut clients| {
                    meet(&mut clients).await;
                    scene.store.set_unavailable(true);
                    for number in 0..200 {
                        clients[0].send(&message(kind, to, number)).await.unwrap();
                        sleep(Duration::from_millis(200)).await;
                    }
                    let ids = |elements: Vec<Element>, text| -> Vec<String> {
                        elements
                            .iter()
                            .filter(|element| element.has(text))
                            .map(|element| element.attr("id").unwrap().to_owned())
                            .collect()
                    };
                    let refused = ids(drain(&mut clients[0]).await, "type='wait'");
                    scene.store.heal();
                    let received = ids(drain(&mut clients[1]).await, "<body>");
                    assert!(!received.is_empty() && !refused.is_empty());
                    assert_eq!(scene.store.log(archive).await.len(), received.len());
                    assert!(
                        received
                            .into_iter()
                            .chain(refused)
                            .eq((0..200).map(|number| format!("m{number}")))
                    );
                    clients[0].send(&message(kind, to, 200)).await.unwrap();
                    wait_for(&mut clients[1], "<body>200<").await;
                },
            );
        }
    }
}

#[test]
fn a_write_that_the_store_rejects_is_repeated() {
    for error in [
        StoreError::Failed("permission denied".into()),
        StoreError::Stale,
    ] {
        on_three_nodes(0, 2, 0, async move |scene, mut clients| {
            let [(kind, to, archive), _] = destinations();
            let before = meet(&mut clients).await;
            scene.store.fail_writes(Some(error));
            clients[0].send(&message(kind, to, 0)).await.unwrap();
            assert_eq!(acknowledged(&mut clients[0]).await, before);
            scene.store.heal();
            assert_eq!(acknowledged(&mut clients[0]).await, before + 1);
            assert_eq!(scene.store.log(archive).await.len(), 1);
        });
    }
}

#[test]
fn a_user_who_returns_during_an_outage_gets_the_waiting_messages() {
    on_three_nodes(0, 2, 0, async |scene, mut clients| {
        scene.store.set_unavailable(true);
        clients[0].send(&burst(RECEIVER, "chat", 20)).await.unwrap();
        drain(&mut clients[0]).await;
        clients[1].send("<presence/>").await.unwrap();
        receives_burst(&mut clients[1], 20).await;
        clients[0].send(&burst(RECEIVER, "chat", 3)).await.unwrap();
        receives_burst(&mut clients[1], 3).await;
        scene.store.heal();
        assert!(
            !drain(&mut clients[1])
                .await
                .iter()
                .any(|element| element.has("<body>"))
        );
        assert!(scene.store.log(OFFLINE.key(RECEIVER)).await.is_empty());
    });
}

#[test]
fn a_retraction_during_an_outage_reaches_the_archive() {
    on_three_nodes(0, 2, 0, async |scene, mut clients| {
        let kind = "chat";
        let to = RECEIVER;
        let archive = ARCHIVE.key("u0@verona.lit");
        meet(&mut clients).await;
        scene.store.set_unavailable(true);
        let retract = "<retract xmlns='urn:xmpp:message-retract:1' id='m0'/>";
        clients[0]
            .send(&format!(
                "{}<message to='{to}' type='chat' id='r'>{retract}</message>",
                message(kind, to, 0)
            ))
            .await
            .unwrap();
        sleep(Duration::from_secs(70)).await;
        scene.store.heal();
        acknowledged(&mut clients[0]).await;
        assert!(String::from_utf8_lossy(&scene.store.log(archive).await[0]).contains("<retracted"));
    });
}

#[test]
fn the_id_of_a_message_that_a_crash_has_lost_works_for_catching_up() {
    on_three_nodes(0, 2, 0, async |scene, mut clients| {
        meet(&mut clients).await;
        scene.store.set_unavailable(true);
        clients[0]
            .send(&message("chat", RECEIVER, 0))
            .await
            .unwrap();
        let lost = wait_for(&mut clients[1], "<body>").await.xml;
        let id = lost
            .rsplit_once(" id='")
            .unwrap()
            .1
            .split('\'')
            .next()
            .unwrap();
        for place in 0..3 {
            scene.nodes.kill(place, false);
        }
        scene.store.heal();
        sleep(Duration::from_secs(1)).await;
        for place in 0..3 {
            scene.nodes.start(place);
        }
        sleep(crate::nodes::SETTLE_LONG).await;
        let mut client = Connection::open(&scene.network, 0, "u1").await.unwrap();
        ask(
            &mut client,
            "",
            "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>",
        )
        .await;
        client.send(&message("chat", RECEIVER, 1)).await.unwrap();
        let set = format!("<set xmlns='http://jabber.org/protocol/rsm'><after>{id}</after></set>");
        assert!(
            ask(
                &mut client,
                "",
                &format!("<query xmlns='urn:xmpp:mam:2'>{set}</query>")
            )
            .await
            .has("<first>")
        );
    });
}

#[test]
fn a_node_that_cannot_write_hands_its_writes_over() {
    for place in [1, 2] {
        on_three_nodes(0, 6, 0, async move |scene, mut clients| {
            let before = meet(&mut clients).await;
            scene.store.cut(place, true);
            for number in 1..6 {
                clients[0]
                    .send(&message("chat", &format!("u{number}@{DOMAIN}/r"), number))
                    .await
                    .unwrap();
                wait_for(&mut clients[number], "<body>").await;
            }
            scene.nodes.drain(place).await;
            assert_eq!(acknowledged(&mut clients[0]).await, before + 5);
            for (number, client) in clients.iter_mut().enumerate().skip(1) {
                assert!(
                    !drain(client)
                        .await
                        .iter()
                        .any(|element| element.has("<body>"))
                );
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
fn new_messages_overtake_unreadable_offline_messages_only_in_a_long_outage() {
    for (seconds, order) in [(12, ["m0", "m1", "m2"]), (60, ["m1", "m2", "m0"])] {
        on_three_nodes(0, 2, 0, async move |scene, mut clients| {
            clients[0]
                .send(&message("chat", RECEIVER, 0))
                .await
                .unwrap();
            drain(&mut clients[0]).await;
            scene.store.set_unavailable(true);
            clients[0]
                .send(&message("chat", RECEIVER, 1))
                .await
                .unwrap();
            clients[1].send("<presence/>").await.unwrap();
            sleep(Duration::from_secs(seconds - 1)).await;
            clients[0]
                .send(&message("chat", RECEIVER, 2))
                .await
                .unwrap();
            sleep(Duration::from_secs(1)).await;
            scene.store.heal();
            let received = drain(&mut clients[1]).await;
            let messages = received.iter().filter(|element| element.has("<body>"));
            assert_eq!(
                messages
                    .filter_map(|message| message.attr("id"))
                    .collect::<Vec<_>>(),
                order
            );
        });
    }
}
