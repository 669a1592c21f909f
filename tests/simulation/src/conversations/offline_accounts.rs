//! Logins and messages of rooms read few records of offline accounts, and load none of them.

use muster_actors::System;
use muster_actors::storage::Batch;
use muster_proto::groups::{self, Group, GroupId, Member};
use muster_proto::hooks::FEATURES;
use muster_proto::push::REGISTRATIONS;
use muster_proto::session::Item;
use muster_proto::session::roster::ROSTER;
use muster_proto::{BareJid, ns};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::spawn_local;

use super::*;
use crate::leftovers::key_retention;
use crate::network::{OUTSIDE, Port};
use crate::service_gaps::Command;

/// The capabilities of an app that wants the node `mood`.
const CAPS: &str = "<c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='app' ver='HDCTFJKClSGBlJJ8dSPgVT7bqnA='/>";
const ENABLE_PUSH: &str = "<enable xmlns='urn:xmpp:push:0' jid='mantua.lit' node='phone'/>";
/// The reads of a login for its own account, and those of background tasks in the same time.
const OTHER_READS_MAX: usize = 60;

fn user(number: usize) -> BareJid {
    BareJid::new(&format!("u{number}@{DOMAIN}")).unwrap()
}

/// Runs a test with the accounts `u0` to `u<others>`. No client is connected.
fn with_accounts(nodes: usize, others: usize, test: impl AsyncFnOnce(FaultTargets) + 'static) {
    let script = Script {
        nodes: Some(nodes),
        ..Script::default()
    };
    simulate(0, script, false, async move |scene, script, mut rng| {
        scene.nodes.configure(|options| options.inbox = true);
        start(&scene, others + 1, script.slow, &mut rng).await;
        test(scene).await;
    });
}

async fn bind(scene: &FaultTargets, number: usize) -> Connection {
    let name = format!("u{number}");
    let mut client = Connection::open(&scene.network, 0, &name).await.unwrap();
    ask(&mut client, "", &format!("<bind xmlns='{}'/>", ns::BIND)).await;
    client
}

/// Logs a user in for one request.
async fn request_as(scene: &FaultTargets, number: usize, payload: &str) {
    let mut client = bind(scene, number).await;
    ask(&mut client, "", payload).await;
}

async fn publish(scene: &FaultTargets, number: usize, mood: &str) {
    let item = format!("<item id='current'><mood xmlns='urn:a'>{mood}</mood></item>");
    let publish = format!("<publish node='mood'>{item}</publish>");
    let request = format!("<pubsub xmlns='{}'>{publish}</pubsub>", ns::PUBSUB);
    request_as(scene, number, &request).await;
}

/// The number of the accounts `u1` to `u<last>` that are in memory.
fn loaded(scene: &FaultTargets, last: usize) -> usize {
    let is_loaded = |number: &usize| {
        let has_entity = |place| scene.nodes.ask(place, |it| it.has_entity(&user(*number)));
        (0..scene.nodes.count()).any(|place| has_entity(place) == Some(true))
    };
    (1..=last).filter(is_loaded).count()
}

async fn await_unloading(scene: &FaultTargets, last: usize) {
    sleep(key_retention() + Duration::from_secs(30)).await;
    assert_eq!(loaded(scene, last), 0);
}

/// Gives `u1` to `u<last>` the mood `calm`.
async fn store_moods(scene: &FaultTargets, last: usize) {
    publish(scene, 1, "calm").await;
    await_unloading(scene, last).await;

    let fields = scene.store.select(FEATURES.all(user(1))).await;
    for number in 2..=last {
        let writes = fields
            .iter()
            .map(|(name, json)| FEATURES.set(user(number), name, json));
        scene.store.put(Batch::unfenced(writes.collect())).await;
    }
}

/// Makes `u1` to `u<last>` contacts of `u0`. Each has 200 further contacts.
async fn store_rosters(scene: &FaultTargets, last: usize) {
    let both = Item {
        to: true,
        from: true,
        ..Item::default()
    };
    for number in 1..=last {
        let contacts = (1_000..1_200).chain([0]);
        let mut writes: Vec<_> = contacts
            .map(|it| ROSTER.set(user(number), &user(it), &both))
            .collect();
        writes.push(ROSTER.set(user(0), &user(number), &both));
        scene.store.put(Batch::unfenced(writes)).await;
    }
}

async fn store_group(scene: &FaultTargets, last: usize) {
    scene.nodes.spawn(0, async move |system: System| {
        let id = GroupId::new(DOMAIN, "house");
        let members: Vec<Member> = (0..=last).map(|it| user(it).into()).collect();
        let host = system.accounts();
        groups::put(&host, &id, &Group::named("House"))
            .await
            .unwrap();
        groups::change_members(&host, &id, &members, &[])
            .await
            .unwrap();
    });
    sleep(Duration::from_secs(20)).await;
}

/// Receives until the server has been silent for this time, and answers for the capabilities.
async fn receive_all(app: &mut Connection, silence: Duration) -> String {
    let mut received = String::new();
    while let Ok(element) = timeout(silence, app.receive()).await {
        let element = element.unwrap();
        if element.has(ns::DISCO_INFO) {
            let [id, from] = ["id", "from"].map(|it| element.attr(it).unwrap_or(DOMAIN));
            let info = "<identity category='client' type='pc'/><feature var='mood+notify'/>";
            let query = format!("<query xmlns='{}'>{info}</query>", ns::DISCO_INFO);
            let result = format!("<iq type='result' id='{id}' to='{from}'>{query}</iq>");
            app.send(&result).await.unwrap();
        }
        received += &element.xml;
    }
    received
}

/// Logs the app of `u0` in and out. Returns all that it gets.
async fn log_in(scene: &FaultTargets) -> String {
    let mut app = bind(scene, 0).await;
    app.send(&format!("<presence>{CAPS}</presence>"))
        .await
        .unwrap();
    receive_all(&mut app, Duration::from_secs(1)).await
}

#[test]
fn a_login_reads_three_keys_of_each_offline_contact_and_no_roster() {
    const CONTACTS: usize = 50;
    with_accounts(3, CONTACTS, async |scene| {
        store_rosters(&scene, CONTACTS).await;
        store_moods(&scene, CONTACTS).await;
        // The first login also learns the capabilities.
        assert_eq!(log_in(&scene).await.matches(">calm<").count(), CONTACTS);

        let (reads, rows) = (scene.store.reads(), scene.store.rows());
        let received = log_in(&scene).await;
        let (reads, rows) = (scene.store.reads() - reads, scene.store.rows() - rows);

        assert_eq!(received.matches(">calm<").count(), CONTACTS);
        assert_eq!(loaded(&scene, CONTACTS), 0);
        assert!(reads <= 3 * CONTACTS + OTHER_READS_MAX, "{reads}");
        assert!(rows <= 10 * CONTACTS, "{rows}");
    });
}

#[test]
fn an_app_in_a_large_group_reads_one_key_of_each_offline_member() {
    const MEMBERS: usize = 300;
    with_accounts(3, MEMBERS, async |scene| {
        store_group(&scene, MEMBERS).await;
        store_moods(&scene, MEMBERS).await;
        log_in(&scene).await;

        let reads = scene.store.reads();
        let received = log_in(&scene).await;
        let reads = scene.store.reads() - reads;

        assert_eq!(received.matches(">calm<").count(), MEMBERS);
        assert_eq!(loaded(&scene, MEMBERS), 0);
        assert!(reads <= MEMBERS + OTHER_READS_MAX, "{reads}");
    });
}

#[test]
fn each_offline_contact_answers_while_a_node_dies_or_leaves_during_the_read() {
    const CONTACTS: usize = 30;
    for is_killed in [true, false] {
        with_accounts(3, CONTACTS, async move |scene| {
            store_rosters(&scene, CONTACTS).await;
            store_moods(&scene, CONTACTS).await;
            log_in(&scene).await;

            let mut app = bind(&scene, 0).await;
            let place = bystander(&scene, user(0).as_str());
            scene.store.set_latency(Duration::from_millis(300));
            app.send(&format!("<presence>{CAPS}</presence>"))
                .await
                .unwrap();
            sleep(Duration::from_millis(100)).await;
            if is_killed {
                scene.nodes.kill(place, false);
            } else {
                scene.nodes.drain(place).await;
            }
            let received = receive_all(&mut app, Duration::from_secs(10)).await;
            assert_eq!(received.matches(">calm<").count(), CONTACTS);

            // The new owners load nothing either, and give no former item.
            drop(app);
            scene.store.set_latency(Duration::ZERO);
            publish(&scene, 1, "sad").await;
            await_unloading(&scene, CONTACTS).await;
            let received = log_in(&scene).await;
            assert_eq!(received.matches(">calm<").count(), CONTACTS - 1);
            assert_eq!(received.matches(">sad<").count(), 1);
            assert_eq!(loaded(&scene, CONTACTS), 0);
        });
    }
}

#[test]
fn a_request_does_not_overtake_a_probe_that_waits_for_the_store() {
    with_accounts(3, 1, async |scene| {
        store_rosters(&scene, 1).await;
        let mut app = bind(&scene, 0).await;
        scene.store.set_latency(Duration::from_millis(300));

        let query = format!("<query xmlns='{}'/>", ns::DISCO_ITEMS);
        let probe = format!("<presence type='probe' to='{}'/>", user(1));
        let request = format!("<iq type='get' id='after' to='{}'>{query}</iq>", user(1));
        app.send(&format!("{probe}{request}")).await.unwrap();

        let received = receive_all(&mut app, Duration::from_secs(2)).await;
        let (before, after) = received.split_once("id='after'").unwrap();
        assert_eq!(before.matches("unavailable").count(), 1, "{received}");
        assert!(!after.contains("<presence"), "{received}");
    });
}

/// Lets `u0` create a private room with the members `u1` to `u<last>`.
async fn private_room(scene: &FaultTargets, last: usize) -> Connection {
    let mut owner = bind(scene, 0).await;
    let join = format!(
        "<presence to='{ROOM}/0'><x xmlns='{}'/></presence>",
        ns::MUC
    );
    owner.send(&join).await.unwrap();
    wait_for(&mut owner, "<subject").await;

    let to = format!("to='{ROOM}'");
    let private = crate::client::configuration(true).replace(
        "</x>",
        "<field var='muc#roomconfig_membersonly'><value>true</value></field></x>",
    );
    ask(&mut owner, &to, &private).await;
    for number in 1..=last {
        let item = format!("<item affiliation='member' jid='{}'/>", user(number));
        let query = format!("<query xmlns='{}'>{item}</query>", ns::MUC_ADMIN);
        ask(&mut owner, &to, &query).await;
    }
    owner
}

/// Waits until all members are unloaded. The owner stays connected.
async fn pause(scene: &FaultTargets, owner: &mut Connection, last: usize) {
    let end = Instant::now() + key_retention() + Duration::from_secs(600);
    while loaded(scene, last) > 0 {
        assert!(Instant::now() < end, "the members stay in memory");
        owner.send(" ").await.unwrap();
        sleep(Duration::from_secs(10)).await;
    }
}

/// Sends a burst to the room. Returns the reads of all nodes.
async fn say(scene: &FaultTargets, owner: &mut Connection) -> usize {
    let reads = scene.store.reads();
    owner.send(&burst(ROOM, "groupchat", 5)).await.unwrap();
    receives_burst(owner, 5).await;
    sleep(Duration::from_secs(1)).await;
    scene.store.reads() - reads
}

/// Confirms the notifications that the app server gets, and returns their senders.
async fn notified(scene: &FaultTargets, far: &mut UnboundedReceiver<Element>) -> Vec<String> {
    let mut senders = Vec::new();
    while let Ok(stanza) = timeout(Duration::from_secs(10), far.recv()).await {
        let stanza = stanza.unwrap();
        let [id, from] = ["id", "from"].map(|it| stanza.attr(it).unwrap());
        let result = format!("<iq from='mantua.lit' to='{from}' type='result' id='{id}'/>");
        super::sleep::far_sends(scene, &result).await;
        senders.push(from.to_owned());
    }

    senders.sort();
    senders.dedup();
    senders
}

#[test]
fn a_private_room_loads_only_the_members_with_a_push_registration() {
    const MEMBERS: usize = 90;
    with_accounts(3, MEMBERS, async |scene| {
        let (sender, mut far) = unbounded_channel();
        scene.network.listen(OUTSIDE, Port::Servers);
        spawn_local(super::sleep::listen(scene.clone(), sender));
        for place in 0..3 {
            scene
                .nodes
                .spawn(place, async |it: System| it.serve_maintenance_requests());
        }
        let mut owner = private_room(&scene, MEMBERS).await;
        pause(&scene, &mut owner, MEMBERS).await;

        let first = say(&scene, &mut owner).await;
        assert_eq!(loaded(&scene, MEMBERS), 0);
        assert!(first <= 2 * MEMBERS + OTHER_READS_MAX, "{first}");
        sleep(Duration::from_secs(30)).await;
        let later = say(&scene, &mut owner).await;
        assert!(later <= OTHER_READS_MAX, "{later}");

        // A client adds a registration. An import adds another one, after a message.
        request_as(&scene, 1, ENABLE_PUSH).await;
        let stored = scene
            .store
            .select(FEATURES.get(user(1), REGISTRATIONS))
            .await;
        let import = Command::new(&scene, user(2).as_str());
        import.begin().await;
        say(&scene, &mut owner).await;
        import
            .write(FEATURES.set(user(2), REGISTRATIONS, &stored.unwrap()))
            .await;
        import.end().await;
        assert_eq!(notified(&scene, &mut far).await, [user(1).as_str()]);

        // The second round follows the death of a node, and the third its return.
        let place = bystander(&scene, user(0).as_str());
        for round in 0..3 {
            match round {
                1 => scene.nodes.kill(place, false),
                2 => scene.nodes.start(place),
                _ => {}
            }
            sleep(Duration::from_secs(30)).await;
            request_as(&scene, 3 + round, ENABLE_PUSH).await;
            sleep(Duration::from_secs(1)).await;
            pause(&scene, &mut owner, MEMBERS).await;

            say(&scene, &mut owner).await;
            let registered = Vec::from_iter((1..=3 + round).map(|it| user(it).to_string()));
            assert_eq!(loaded(&scene, MEMBERS), registered.len());
            assert_eq!(notified(&scene, &mut far).await, registered);
        }
    });
}

#[test]
fn messages_keep_an_offline_account_in_memory() {
    with_accounts(1, 1, async |scene| {
        let mut sender = bind(&scene, 0).await;
        for _ in 0..10 {
            sender
                .send(&burst(user(1).as_str(), "chat", 1))
                .await
                .unwrap();
            sleep(Duration::from_secs(4)).await;
            assert_eq!(loaded(&scene, 1), 1);
        }

        sleep(Duration::from_secs(20)).await;
        assert_eq!(loaded(&scene, 1), 0);
    });
}
