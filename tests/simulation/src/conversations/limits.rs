//! Overload delays what the server owes a client, also through a failover.
//! `make test-long T=limits` runs the full sizes.

use std::collections::BTreeSet;

use muster_actors::storage::Batch;
use muster_cluster::Limits;
use muster_proto::ns;
use muster_proto::session::roster::ROSTER;
use muster_proto::store::Write;

use super::*;

/// The place of the node that owns this account.
fn owner(scene: &FaultTargets, number: usize) -> usize {
    let address = format!("u{number}@{DOMAIN}").parse().unwrap();
    let owner = scene
        .nodes
        .ask(0, |system| system.ring(&address).owner)
        .flatten()
        .unwrap();
    (0..3)
        .find(|place| crate::environment::name(*place).to_string() == owner)
        .unwrap()
}

/// Reads and acknowledges stanzas until none comes any more.
async fn read_all(client: &mut Connection) -> Vec<Element> {
    let mut stanzas = Vec::new();
    while let Ok(element) = timeout(Duration::from_secs(15), client.receive()).await {
        match element.unwrap() {
            stanza if stanza.is_stanza() => stanzas.push(stanza),
            request if request.name == "r" => {
                client
                    .send(&format!("<a xmlns='{}' h='{}'/>", ns::SM, stanzas.len()))
                    .await
                    .unwrap();
            }
            _ => {}
        }
    }
    assert_eq!(
        stanzas
            .iter()
            .find(|stanza| stanza.attr("type") == Some("error")),
        None
    );
    stanzas
}

/// The number of different senders of the stanzas that contain this text.
fn senders(stanzas: &[Element], text: &str) -> usize {
    let found = stanzas.iter().filter(|stanza| stanza.has(text));
    found
        .map(|stanza| stanza.attr("from"))
        .collect::<BTreeSet<_>>()
        .len()
}

#[test]
fn a_login_with_many_contacts_and_rooms_is_completed_by_the_next_owner() {
    const CONTACTS: usize = 600;
    const ROOMS: usize = 60;
    for (seed, (nodes, is_managed, fails)) in
        (0..).zip([(1, false, false), (3, false, false), (3, true, true)])
    {
        let script = Script {
            nodes: Some(nodes),
            slow: Duration::from_millis(40),
            ..Script::default()
        };
        on_nodes(seed, script, 0, async move |scene, _| {
            let number = (0..)
                .find(|number| nodes == 1 || owner(&scene, *number) != 0)
                .unwrap();
            let user = format!("u{number}@{DOMAIN}");
            let mut writes = vec![crate::runner::account(&user)];
            for contact in (0..CONTACTS).map(|number| format!("c{number}@{DOMAIN}")) {
                let item = |of: &str, to: &str| {
                    let both = br#"{"to":true,"from":true}"#.to_vec();
                    Write::SetField(ROSTER.key(of), to.to_owned(), both)
                };
                writes.extend([
                    crate::runner::account(&contact),
                    item(&contact, &user),
                    item(&user, &contact),
                ]);
            }
            scene.store.put(Batch::unfenced(writes)).await;
            let mut client = Connection::open(&scene.network, 0, &format!("u{number}"))
                .await
                .unwrap();
            ask(&mut client, "", &format!("<bind xmlns='{}'/>", ns::BIND)).await;
            if is_managed {
                client
                    .send(&format!("<enable xmlns='{}'/>", ns::SM))
                    .await
                    .unwrap();
                wait_for(&mut client, "<enabled").await;
            }
            let enter = |room| {
                let room = format!("r{room}@conference.{DOMAIN}");
                let query = format!("<query xmlns='{}'/>", ns::MAM);
                let join = format!(
                    "<presence to='{room}/u'><x xmlns='{}'/></presence>",
                    ns::MUC
                );
                format!("{join}<iq type='set' id='{room}' to='{room}'>{query}</iq>")
            };
            client
                .send(&format!(
                    "<presence/>{}",
                    (0..ROOMS).map(enter).collect::<String>()
                ))
                .await
                .unwrap();
            if fails {
                sleep(Duration::from_secs(2)).await;
                scene.nodes.kill(owner(&scene, number), false);
            }
            let stanzas = read_all(&mut client).await;
            let counts =
                ["type='unavailable'", "<subject", "<fin"].map(|text| senders(&stanzas, text));
            assert_eq!(
                counts,
                [CONTACTS, ROOMS, ROOMS],
                "{nodes} nodes, managed: {is_managed}"
            );
        });
    }
}

#[test]
fn presence_waits_for_a_full_link_and_keeps_its_order() {
    let limits = Limits {
        outbox_bytes_max: 64 << 10,
        ..Limits::default()
    };
    let script = Script {
        nodes: Some(3),
        slow: Duration::from_millis(200),
        limits,
        ..Script::default()
    };
    on_nodes(0, script, 12, async |scene, mut clients| {
        let [sender, receiver] =
            [0, 1].map(|place| (0..12).find(|at| owner(&scene, *at) == place).unwrap());
        let padding = "x".repeat(4_000);
        let presence = |number| {
            format!(
                "<presence to='u{receiver}@{DOMAIN}/r' id='{number}'><status>{padding}</status></presence>"
            )
        };
        clients[sender]
            .send(&(0..50).map(presence).collect::<String>())
            .await
            .unwrap();
        let received = read_all(&mut clients[receiver]).await;
        let ids: Vec<usize> = received
            .iter()
            .map(|it| it.attr("id").unwrap().parse().unwrap())
            .collect();
        assert_eq!(ids, Vec::from_iter(0..50));
    });
}

#[test]
fn a_room_with_hidden_occupants_survives_the_end_of_its_node() {
    const OCCUPANTS: usize = 12;
    for (seed, is_killed) in [(0, true), (1, false)] {
        let script = Script {
            nodes: Some(3),
            slow: Duration::from_millis(10),
            ..Script::default()
        };
        simulate(seed, script, false, async move |scene, script, mut rng| {
            scene
                .nodes
                .configure(|options| options.limits.room_presence_occupants_max = 3);
            start(&scene, OCCUPANTS, script.slow, &mut rng).await;
            let other = bystander(&scene, ROOM);
            let mut clients = Vec::new();
            for number in 0..OCCUPANTS {
                let mut client = Connection::open(&scene.network, other, &format!("u{number}"))
                    .await
                    .unwrap();
                ask(
                    &mut client,
                    "",
                    "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>",
                )
                .await;
                clients.push(client);
            }
            enter_room(&mut clients).await;
            let name = scene
                .nodes
                .ask(0, |system| system.ring(&ROOM.parse().unwrap()).owner)
                .flatten()
                .unwrap();
            let place = (0..3)
                .find(|place| crate::environment::name(*place).to_string() == name)
                .unwrap();
            clients[9]
                .send(&burst(ROOM, "groupchat", 10))
                .await
                .unwrap();
            sleep(Duration::from_millis(50)).await;
            if is_killed {
                scene.nodes.kill(place, false)
            } else {
                scene.nodes.drain(place).await
            }
            for client in &mut clients {
                receives_burst(client, 10).await;
            }
            for number in [9_usize, 1] {
                let leave = format!("<presence to='{ROOM}/{number}' type='unavailable'/>");
                clients[number].send(&leave).await.unwrap();
                wait_for(&mut clients[number], "unavailable").await;
            }
            let gone = wait_for(&mut clients[0], "unavailable").await;
            assert_eq!(gone.attr("from"), Some(&*format!("{ROOM}/1")));
        });
    }
}
