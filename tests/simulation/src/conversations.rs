//! Scripted clients on a simulated cluster. These tests need slow links, or a fault
//! at an exact moment.

mod ack_requests;
mod acknowledgements;
mod added_kind;
mod bundles;
mod closing;
mod components;
mod crowds;
mod fences;
mod filters;
mod groups;
mod guests;
mod handovers;
mod impaired;
mod leftovers;
mod limits;
mod links;
mod maintenance;
mod offline_accounts;
mod outages;
mod overload;
mod partitions;
mod passes;
mod pubsub;
mod refusals;
mod repetitions;
mod replication;
mod requests;
mod restarts;
mod shared_addresses;
mod sleep;
mod socket_copies;
mod storms;
mod suspension;
mod unconfirmed;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::client::connection::{Connection, DOMAIN};
use crate::fault::FaultTargets;
use crate::network::StalledConnections;
use crate::parser::Element;
use crate::runner::{Script, simulate, start};

const ROOM: &str = "hall@conference.verona.lit";

/// Runs a test on three nodes with this delay between them. All clients connect to the first node.
fn on_three_nodes(
    seed: u64,
    clients: usize,
    slow_ms: u64,
    test: impl AsyncFnOnce(FaultTargets, Vec<Connection>) + 'static,
) {
    on_nodes(
        seed,
        Script {
            nodes: Some(3),
            slow: Duration::from_millis(slow_ms),
            ..Script::default()
        },
        clients,
        test,
    );
}

fn on_nodes(
    seed: u64,
    script: Script,
    clients: usize,
    test: impl AsyncFnOnce(FaultTargets, Vec<Connection>) + 'static,
) {
    simulate(seed, script, false, async move |scene, script, mut rng| {
        start(&scene, clients, script.slow, &mut rng).await;
        let mut all = Vec::new();
        for number in 0..clients {
            let mut client = Connection::open(&scene.network, 0, &format!("u{number}"))
                .await
                .unwrap();
            ask(
                &mut client,
                "",
                "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>r</resource></bind>",
            )
            .await;
            all.push(client);
        }
        test(scene, all).await;
    });
}

/// Waits for the next element that contains this text.
async fn wait_for(client: &mut Connection, text: &str) -> Element {
    loop {
        let element = timeout(Duration::from_secs(20), client.receive())
            .await
            .expect(text)
            .unwrap();
        if element.has(text) {
            return element;
        }
    }
}

async fn ask(client: &mut Connection, attributes: &str, payload: &str) -> Element {
    client
        .send(&format!(
            "<iq type='set' id='q' {attributes}>{payload}</iq>"
        ))
        .await
        .unwrap();
    let answer = wait_for(client, "<iq").await;
    assert_eq!(answer.attr("type"), Some("result"), "{}", answer.xml);
    answer
}

/// Puts `u1` on the blacklist (XEP-0133 §4.11). Returns the answer.
async fn blacklist(admin: &mut Connection) -> Element {
    let command = "command xmlns='http://jabber.org/protocol/commands' node='http://jabber.org/protocol/admin#edit-blacklist'";
    let to = format!("to='{DOMAIN}'");
    let form = ask(admin, &to, &format!("<{command}/>")).await.xml;
    let session = form
        .split_once("sessionid=")
        .unwrap()
        .1
        .split(['\'', '"'])
        .nth(1)
        .unwrap();
    let field = format!("<field var='blacklistjids'><value>u1@{DOMAIN}</value></field>");
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
    ask(
        admin,
        &to,
        &format!("<{command} sessionid='{session}'>{form}</command>"),
    )
    .await
}

fn has_blacklist(scene: &FaultTargets, place: usize) -> bool {
    scene
        .nodes
        .ask(place, |system| {
            system.options().runtime_settings.has_lists()
        })
        .unwrap()
}

/// The node that owns this address.
fn owner_of(scene: &FaultTargets, address: &str) -> usize {
    let ring = |place| {
        scene
            .nodes
            .ask(place, |system| system.ring(&address.parse().unwrap()).owner)
            .flatten()
    };
    let owner = (0..scene.nodes.count()).find_map(ring).unwrap();
    (0..scene.nodes.count())
        .find(|place| crate::environment::name(*place).to_string() == owner)
        .unwrap()
}

/// Stalls the present connection for messages in one direction. Pings still pass.
fn stall(scene: &FaultTargets, from: usize, to: usize) {
    let connections = StalledConnections {
        opened_before: Instant::now(),
        passes_handshakes: false,
    };
    scene.network.stall(from, to, Some(connections));
}

/// A node that neither owns this address nor has the connections.
fn bystander(scene: &FaultTargets, address: &str) -> usize {
    let owner = scene
        .nodes
        .ask(0, |system| system.ring(&address.parse().unwrap()).owner)
        .flatten()
        .unwrap();
    (1..3)
        .find(|place| crate::environment::name(*place).to_string() != owner)
        .unwrap()
}

#[test]
fn a_setting_is_in_force_on_all_nodes_when_its_command_is_answered() {
    for seed in 0..12 {
        on_three_nodes(seed, 1, 200, async |scene, mut clients| {
            assert!(!blacklist(&mut clients[0]).await.has("warn"));
            assert!((0..3).all(|place| has_blacklist(&scene, place)));
        });
    }
}

#[test]
fn a_node_that_was_away_reads_the_settings_when_it_returns() {
    on_three_nodes(0, 1, 0, async |scene, mut clients| {
        let away = bystander(&scene, &format!("u0@{DOMAIN}"));
        scene.nodes.pause(away, true);
        sleep(Duration::from_secs(6)).await;
        blacklist(&mut clients[0]).await;
        scene.nodes.pause(away, false);
        sleep(Duration::from_secs(1)).await;
        crate::fault::wait_ready(&scene.nodes, away).await;
        assert!(has_blacklist(&scene, away));
    });
}

/// All clients enable stream management and enter the room.
async fn enter_room(clients: &mut [Connection]) {
    for (number, client) in clients.iter_mut().enumerate() {
        client
            .send("<enable xmlns='urn:xmpp:sm:3'/>")
            .await
            .unwrap();
        let muc = "<x xmlns='http://jabber.org/protocol/muc'/>";
        client
            .send(&format!("<presence to='{ROOM}/{number}'>{muc}</presence>"))
            .await
            .unwrap();
        wait_for(client, "<subject").await;
        if number == 0 {
            ask(
                client,
                &format!("to='{ROOM}'"),
                &crate::client::configuration(true),
            )
            .await;
        }
    }
}

fn burst(to: &str, kind: &str, count: usize) -> String {
    (0..count)
        .map(|number| format!("<message to='{to}' type='{kind}'><body>{number}</body></message>"))
        .collect()
}

async fn receives_burst(client: &mut Connection, count: usize) {
    for number in 0..count {
        let message = wait_for(client, "<body>").await;
        assert!(
            message.has(&format!("<body>{number}</body>")),
            "{number}: {}",
            message.xml
        );
    }
}

/// One batch for each round trip would take 15 s of simulated time.
#[test]
fn the_distance_between_nodes_is_not_taken_for_overload() {
    on_three_nodes(0, 2, 50, async |_, mut clients| {
        sleep(Duration::from_secs(2)).await;
        let since = Instant::now();
        clients[0]
            .send(&burst(&format!("u1@{DOMAIN}/r"), "chat", 800))
            .await
            .unwrap();
        receives_burst(&mut clients[1], 800).await;
        assert!(
            since.elapsed() < Duration::from_secs(5),
            "{:?}",
            since.elapsed()
        );
    });
}

#[test]
fn a_burst_to_a_room_arrives_once_and_in_order_while_a_node_leaves_or_dies() {
    for seed in 0..12 {
        on_three_nodes(seed, 30, 10, async move |scene, mut clients| {
            enter_room(&mut clients).await;
            clients[0]
                .send(&burst(ROOM, "groupchat", 150))
                .await
                .unwrap();
            sleep(Duration::from_millis(40 + 10 * seed)).await;
            let place = 1 + seed as usize % 2;
            match seed % 3 {
                0 => scene.nodes.drain(place).await,
                how => scene.nodes.kill(place, how == 1),
            }
            for client in &mut clients {
                receives_burst(client, 150).await;
            }
        });
    }
}
