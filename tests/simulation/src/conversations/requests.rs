//! Each request gets one response, and that response is true, although a node dies at any
//! moment of the work.

use std::collections::BTreeMap;

use muster_proto::ns;
use muster_proto::stanza::Stanza;

use super::*;

const SERVICE: &str = "pubsub.verona.lit";
const CLIENTS: usize = 6;
/// The time in which each response arrives. The lock of a dead node on an account lasts a minute.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(90);

fn room(client: usize, name: &str) -> String {
    format!("{name}{client}@conference.{DOMAIN}")
}

fn pubsub(request: &str) -> String {
    format!("<pubsub xmlns='{}'>{request}</pubsub>", ns::PUBSUB)
}

fn contact(attributes: &str) -> String {
    format!(
        "<query xmlns='{}'><item jid='x@{DOMAIN}' {attributes}/></query>",
        ns::ROSTER
    )
}

async fn prepare(client: &mut Connection, number: usize) {
    if number % 2 == 1 {
        client
            .send(&format!("<enable xmlns='{}'/>", ns::SM))
            .await
            .unwrap();
    }
    ask(client, "", &contact("")).await;
    ask(
        client,
        "",
        &pubsub("<publish node='n'><item id='i'><a xmlns='urn:a'/></item></publish>"),
    )
    .await;
    ask(
        client,
        &format!("to='{SERVICE}'"),
        &pubsub(&format!("<create node='old{number}'/>")),
    )
    .await;
    for (name, is_persistent) in [("temporary", false), ("persistent", true)] {
        let room = room(number, name);
        client
            .send(&format!(
                "<presence to='{room}/me'><x xmlns='{}'/></presence>",
                ns::MUC
            ))
            .await
            .unwrap();
        wait_for(client, "<subject").await;
        ask(
            client,
            &format!("to='{room}'"),
            &crate::client::configuration(is_persistent),
        )
        .await;
    }
}

/// Requests with their receivers. A second run of most of them would fail. Those to one room
/// wait for each other.
fn requests(number: usize) -> Vec<(String, String)> {
    let account = format!("u{number}@{DOMAIN}");
    let service = SERVICE.to_owned();
    let ban = format!(
        "<query xmlns='{}'><item jid='x@{DOMAIN}' affiliation='outcast'/></query>",
        ns::MUC_ADMIN
    );
    vec![
        (account.clone(), contact("subscription='remove'")),
        (
            account.clone(),
            pubsub("<retract node='n'><item id='i'/></retract>"),
        ),
        (account.clone(), pubsub("<create node='new'/>")),
        (
            account.clone(),
            format!(
                "<pubsub xmlns='{}'><delete node='new'/></pubsub>",
                ns::PUBSUB_OWNER
            ),
        ),
        (
            account,
            format!(
                "<block xmlns='{}'><item jid='y@{DOMAIN}'/></block>",
                ns::BLOCKING
            ),
        ),
        (
            service.clone(),
            pubsub(&format!("<create node='new{number}'/>")),
        ),
        (
            service.clone(),
            pubsub(&format!(
                "<publish node='old{number}'><item><a xmlns='urn:a'/></item></publish>"
            )),
        ),
        (service, pubsub("<create/>")),
        (
            room(number, "temporary"),
            crate::client::configuration(true),
        ),
        (room(number, "persistent"), ban),
        (
            room(number, "persistent"),
            format!("<query xmlns='{}'><destroy/></query>", ns::MUC_OWNER),
        ),
    ]
}

/// Asserts that the requests with the ids `r0`, `r1` and so on have one result each.
async fn hears_results(client: &mut Connection, count: usize) {
    let mut responses = BTreeMap::new();
    let wait = |heard| {
        if heard < count {
            RESPONSE_TIME_MAX
        } else {
            Duration::from_millis(500)
        }
    };
    while let Ok(element) = timeout(wait(responses.len()), client.receive()).await {
        let element = element.unwrap();
        if let Some(id) = element
            .attr("id")
            .filter(|id| element.name == "iq" && id.starts_with('r'))
        {
            assert_eq!(element.attr("type"), Some("result"), "{}", element.xml);
            assert_eq!(
                responses.insert(id.to_owned(), ()),
                None,
                "a second response: {}",
                element.xml
            );
        }
    }
    assert_eq!(
        responses.len(),
        count,
        "only these have a response: {:?}",
        responses.keys()
    );
}

/// The API creates a room, which fails if the room exists.
fn create_by_api(
    scene: &FaultTargets,
    number: usize,
) -> tokio::sync::oneshot::Receiver<Option<Stanza>> {
    let xml = format!(
        "<iq type='set' id='a' to='{}'><room xmlns='{}'/></iq>",
        room(number, "api"),
        ns::INSPECTION
    );
    let (sender, response) = tokio::sync::oneshot::channel();
    let request = Stanza::parse(xml.as_bytes()).unwrap();
    scene.nodes.spawn(0, async move |system| {
        drop(sender.send(system.request(request).await.ok()))
    });
    response
}

#[test]
fn changes_of_accounts_rooms_and_nodes_get_one_true_response() {
    for seed in 0..8 {
        on_three_nodes(seed, CLIENTS, 0, async move |scene, mut clients| {
            for (number, client) in clients.iter_mut().enumerate() {
                prepare(client, number).await;
            }
            let api = Vec::from_iter((0..CLIENTS).map(|number| create_by_api(&scene, number)));
            for (number, client) in clients.iter_mut().enumerate() {
                for (id, (to, payload)) in requests(number).into_iter().enumerate() {
                    client
                        .send(&format!(
                            "<iq type='set' id='r{id}' to='{to}'>{payload}</iq>"
                        ))
                        .await
                        .unwrap();
                }
            }
            sleep(Duration::from_millis(4 + 4 * seed)).await;
            scene.nodes.kill(1 + seed as usize % 2, false);
            for (number, client) in clients.iter_mut().enumerate() {
                hears_results(client, requests(number).len()).await;
                let items = pubsub(&format!("<items node='old{number}'/>"));
                client
                    .send(&format!(
                        "<iq type='get' id='q' to='{SERVICE}'>{items}</iq>"
                    ))
                    .await
                    .unwrap();
                assert_eq!(
                    wait_for(client, "id='q'")
                        .await
                        .xml
                        .matches("<item ")
                        .count(),
                    1
                );
            }
            for response in api {
                let response = response.await.unwrap().expect("the API gets a response");
                assert!(
                    response.child("error", ns::CLIENT).is_none(),
                    "{response:?}"
                );
            }
            let stored = scene.store.find("<a xmlns");
            assert_eq!(
                stored.iter().filter(|(table, _)| table == "pubsub").count(),
                CLIENTS,
                "{stored:?}"
            );
        });
    }
}

#[test]
fn a_command_that_adds_an_account_gets_one_true_response() {
    for seed in 0..8 {
        on_three_nodes(seed, 1, 0, async move |scene, mut clients| {
            let command = format!(
                "command xmlns='{}' node='http://jabber.org/protocol/admin#add-user'",
                ns::COMMANDS
            );
            let form = ask(
                &mut clients[0],
                &format!("to='{DOMAIN}'"),
                &format!("<{command}/>"),
            )
            .await
            .xml;
            let session = form
                .split_once("sessionid=")
                .unwrap()
                .1
                .split(['\'', '"'])
                .nth(1)
                .unwrap();
            let field =
                |name, value: &str| format!("<field var='{name}'><value>{value}</value></field>");
            let fields = field("accountjid", &format!("new@{DOMAIN}"))
                + &field("password", "a long password");
            let payload = format!(
                "<{command} sessionid='{session}'><x xmlns='jabber:x:data' type='submit'>{fields}</x></command>"
            );
            let victim = 3 - bystander(&scene, &format!("u0@{DOMAIN}"));
            let batches = scene.store.batches();
            clients[0]
                .send(&format!(
                    "<iq type='set' id='r' to='{DOMAIN}'>{payload}</iq>"
                ))
                .await
                .unwrap();
            // The writes take the lock, create the account, and release the lock.
            while scene.store.batches() < batches + 1 + seed as usize % 3 {
                sleep(Duration::from_millis(1)).await;
            }
            scene.nodes.kill(victim, false);
            let response = timeout(RESPONSE_TIME_MAX, clients[0].receive())
                .await
                .unwrap()
                .unwrap();
            assert!(response.has("The account was added."), "{}", response.xml);
        });
    }
}

#[test]
fn a_failover_does_not_revive_an_invitation_that_was_revoked_after_its_response() {
    super::socket_copies::around_owner(0, async |scene, [owner, _, third]| {
        let mut client = super::handovers::log_in(&scene, third, "inviter", true).await;
        let command =
            "<command xmlns='http://jabber.org/protocol/commands' node='urn:xmpp:invite#invite'/>";
        ask(&mut client, &format!("to='{DOMAIN}'"), command).await;
        scene.nodes.kill(owner, true);
        let invitations = || scene.store.find("used_by").len();
        assert_eq!(invitations(), 1);
        let revocation =
            muster_proto::invitations::INVITATIONS.clear(format!("u1@{DOMAIN}").as_str());
        let batch = muster_actors::storage::Batch::unfenced(vec![revocation]);
        super::restarts::store_of_command(&scene)
            .write(batch)
            .await
            .unwrap();
        sleep(Duration::from_secs(15)).await;
        assert_eq!(invitations(), 0);
    });
}

/// The first queries pass flow control, and the others wait. The new owner fills its
/// window with those.
#[test]
fn a_failover_amid_deferred_queries_of_a_room_gives_each_one_response() {
    const QUERIES: usize = 40;

    for is_managed in [false, true] {
        super::socket_copies::around_owner(0, async move |scene, [owner, _, third, fourth]| {
            let room = (0..100)
                .map(|it| room(it, "hall"))
                .find(|it| owner_of(&scene, it) == fourth)
                .unwrap();
            let mut client = super::handovers::log_in(&scene, third, "reader", is_managed).await;
            client
                .send(&format!(
                    "<presence to='{room}/me'><x xmlns='{}'/></presence>",
                    ns::MUC
                ))
                .await
                .unwrap();
            wait_for(&mut client, "<subject").await;
            ask(
                &mut client,
                &format!("to='{room}'"),
                &crate::client::configuration(true),
            )
            .await;

            scene.network.cut(fourth, owner, true);
            let query = |id| {
                format!(
                    "<iq type='set' id='r{id}' to='{room}'><query xmlns='{}'/></iq>",
                    ns::MAM
                )
            };
            client
                .send(&(0..QUERIES).map(query).collect::<String>())
                .await
                .unwrap();
            sleep(Duration::from_millis(100)).await;
            scene.nodes.kill(owner, true);

            hears_results(&mut client, QUERIES).await;
        });
    }
}
