//! A list of occupants and a page of an archive travel as bundles. Each arrives once and in order,
//! although a node dies at any moment.

use muster_cluster::marks;
use muster_proto::ns;

use super::socket_copies::around_owner;
use super::*;
use crate::network::HostId;

const OCCUPANTS: usize = 8;
const MESSAGES: usize = 20;

/// Creates a room with occupants and archived messages. The node `owner` owns it, and the occupants
/// connect to the node `place`.
async fn prepare_room(
    scene: &FaultTargets,
    owner: HostId,
    place: HostId,
) -> (String, Vec<Connection>) {
    let mut names = (0..100).map(|number| format!("hall{number}@conference.{DOMAIN}"));
    let room = names.find(|name| owner_of(scene, name) == owner).unwrap();

    let mut occupants = Vec::new();
    for number in 0..OCCUPANTS {
        let mut client = Connection::open(&scene.network, place, "u0").await.unwrap();
        ask(&mut client, "", &format!("<bind xmlns='{}'/>", ns::BIND)).await;
        client
            .send(&join(&room, &number.to_string()))
            .await
            .unwrap();
        wait_for(&mut client, "<subject").await;
        if number == 0 {
            ask(
                &mut client,
                &format!("to='{room}'"),
                &crate::client::configuration(true),
            )
            .await;
        }
        occupants.push(client);
    }

    occupants[0]
        .send(&burst(&room, "groupchat", MESSAGES))
        .await
        .unwrap();
    receives_burst(&mut occupants[0], MESSAGES).await;
    (room, occupants)
}

fn join(room: &str, nick: &str) -> String {
    format!(
        "<presence to='{room}/{nick}'><x xmlns='{}'><history maxstanzas='0'/></x></presence>",
        ns::MUC
    )
}

fn query(room: &str) -> String {
    format!(
        "<iq type='set' id='page' to='{room}'><query xmlns='{}'/></iq>",
        ns::MAM
    )
}

/// All stanzas until the client has got this text, and has then got nothing for the
/// time of a failover.
async fn stanzas_around(client: &mut Connection, text: &str) -> Vec<Element> {
    let mut stanzas: Vec<Element> = Vec::new();
    while !stanzas.last().is_some_and(|last| last.has(text)) {
        stanzas.push(wait_for(client, "<").await);
    }
    while let Ok(element) = timeout(Duration::from_secs(10), client.receive()).await {
        stanzas.push(element.unwrap());
    }

    stanzas.retain(Element::is_stanza);
    stanzas
}

fn assert_is_list(stanzas: &[Element]) {
    let nicks = stanzas.iter().map(|it| {
        it.attr("from")
            .unwrap()
            .split_once('/')
            .map_or("", |parts| parts.1)
    });
    let mut nicks = Vec::from_iter(nicks);
    assert_eq!(
        nicks.split_off(OCCUPANTS),
        ["reader", ""],
        "the own presence and the subject come last"
    );

    nicks.sort_unstable();
    assert_eq!(
        nicks,
        Vec::from_iter((0..OCCUPANTS).map(|number| number.to_string()))
    );
}

fn assert_is_page(stanzas: &[Element]) {
    assert_eq!(stanzas.len(), MESSAGES + 1);
    for (number, result) in stanzas[..MESSAGES].iter().enumerate() {
        assert!(
            result.has(&format!("<body>{number}</body>")),
            "{number}: {}",
            result.xml
        );
    }
    assert!(stanzas[MESSAGES].has("<fin"));
}

#[test]
fn a_page_is_one_bundle() {
    around_owner(0, async |scene, [_, backup, third]| {
        let (room, _occupants) = prepare_room(&scene, third, third).await;
        let mut reader = super::handovers::log_in(&scene, backup, "reader", true).await;
        sleep(Duration::from_secs(10)).await;

        marks::take_counts();
        reader.send(&query(&room)).await.unwrap();
        assert_is_page(&stanzas_around(&mut reader, "<fin").await);

        assert_eq!(marks::take_counts()["answer-is-bundled"], 1);
    });
}

/// The owner of the reader's account or the owner of the room dies so many
/// milliseconds after a request.
fn with_kills(
    test: impl AsyncFn(&mut Connection, &str, &dyn Fn()) + Copy + 'static,
    is_managed: bool,
) {
    for (millis, is_room) in (0..10).flat_map(|millis| [(millis, false), (millis, true)]) {
        around_owner(millis, async move |scene, [owner, _, third, fourth]| {
            let (room, _occupants) = prepare_room(&scene, fourth, third).await;
            let mut reader = super::handovers::log_in(&scene, third, "reader", is_managed).await;

            let kill_soon = || {
                let nodes = scene.nodes.clone();
                tokio::task::spawn_local(async move {
                    sleep(Duration::from_millis(millis)).await;
                    nodes.kill(if is_room { fourth } else { owner }, true);
                });
            };
            test(&mut reader, &room, &kill_soon).await;
        });
    }
}

#[test]
fn a_failover_amid_a_join_shows_each_occupant_once() {
    let test = async |reader: &mut Connection, room: &str, kill_soon: &dyn Fn()| {
        kill_soon();
        reader.send(&join(room, "reader")).await.unwrap();
        assert_is_list(&stanzas_around(reader, "<subject").await);
    };
    with_kills(test, true);
}

#[test]
fn a_failover_amid_a_query_gives_one_whole_page() {
    let test = async |reader: &mut Connection, room: &str, kill_soon: &dyn Fn()| {
        kill_soon();
        reader.send(&query(room)).await.unwrap();
        assert_is_page(&stanzas_around(reader, "<fin").await);
    };
    with_kills(test, true);
    with_kills(test, false);
}
