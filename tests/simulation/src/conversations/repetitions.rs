//! A repetition meets other state than its first attempt, or comes much later.

use muster_actors::storage::Batch;
use muster_proto::ns::MUC_ADMIN;
use muster_proto::rules::{self, ALL_DOMAINS, RuleList};

use super::socket_copies::around_owner;
use super::*;
use crate::environment::name;
use crate::leftovers::key_retention;
use crate::network::HostId;
use crate::sites::User;

const NO_STORE: &str = "<no-store xmlns='urn:xmpp:hints'/>";

/// The first of these addresses whose preference list begins with these nodes: the owner, the
/// backup node and their successors.
fn address_at<const N: usize>(
    scene: &FaultTargets,
    nodes: [HostId; N],
    address: impl Fn(usize) -> String,
) -> String {
    let is_there = |address: &String| {
        let ring = scene
            .nodes
            .ask(nodes[0], |system| system.ring(&address.parse().unwrap()))
            .unwrap();
        ring.preference[..N] == nodes.map(|place| name(place).to_string())
    };
    (0..).map(address).find(is_there).unwrap()
}

/// Creates an account that has this owner and this backup node. Returns its local part.
pub(super) async fn account_at(scene: &FaultTargets, nodes: [HostId; 2], prefix: &str) -> String {
    let address = address_at(scene, nodes, |number| format!("{prefix}{number}@{DOMAIN}"));
    scene
        .store
        .put(Batch::unfenced(vec![crate::runner::account(&address)]))
        .await;
    address.split_once('@').unwrap().0.to_owned()
}

pub(super) fn room_at<const N: usize>(scene: &FaultTargets, nodes: [HostId; N]) -> String {
    address_at(scene, nodes, |number| {
        format!("r{number}@conference.{DOMAIN}")
    })
}

/// A new user enters the room. The first node has the account and the connection.
pub(super) async fn occupant(
    scene: &FaultTargets,
    nodes: [HostId; 2],
    room: &str,
    nick: &str,
) -> User {
    let account = account_at(scene, nodes, nick).await;
    let user = User::connect(scene, nodes[0], &account, "r").await.unwrap();
    user.enter(room, nick).await;
    user
}

/// No view can remove the dead node while the store fails. Its successor repeats the message after
/// more than the retention.
#[test]
fn a_receiver_keeps_its_keys_until_a_dead_sender_is_replaced() {
    around_owner(0, async |scene, [owner, backup, third]| {
        let receiver = account_at(&scene, [third, backup], "away").await;
        let sender = User::connect(&scene, backup, "u1", "r").await.unwrap();
        sleep(Duration::from_secs(5)).await;

        // The search of the archive cannot find a message without an id.
        sender.send(&format!(
            "<message to='{receiver}@{DOMAIN}' type='chat'><body>Hist!</body></message>"
        ));
        sleep(Duration::from_millis(300)).await;
        let stored = scene.store.find("Hist!").len();
        scene.store.set_unavailable(true);
        scene.nodes.kill(owner, true);

        sleep(key_retention() + Duration::from_secs(60)).await;
        scene.store.heal();
        sleep(Duration::from_secs(20)).await;

        assert_eq!((stored, scene.store.find("Hist!").len()), (3, 3));
    });
}

/// The first attempt changes nothing in the room. The step of its repetition also removes an
/// occupant, which is a change.
#[test]
fn a_private_message_arrives_once_if_the_rules_change_during_the_failover_of_its_room() {
    around_owner(0, async |scene, [owner, backup, third]| {
        let room = room_at(&scene, [owner, backup]);
        let sender = occupant(&scene, [third, backup], &room, "sender").await;
        let receiver = occupant(&scene, [third, backup], &room, "receiver").await;
        let banned = occupant(&scene, [third, backup], &room, "banned").await;
        sleep(Duration::from_secs(5)).await;

        // The room's node dies before it has confirmed the message.
        scene.network.slow(third, owner, Duration::from_millis(200));
        sender.chat(&format!("{room}/receiver"), "first");
        receiver.expect("<body>first").await;
        scene.nodes.kill(owner, true);

        // The rule comes after the takeover, and before the repetition.
        stall(&scene, third, backup);
        sleep(Duration::from_secs(5)).await;
        let rule = format!(
            r#"[{{"name":"a","action":"refuse","kinds":["room"],"from":["{}"]}}]"#,
            banned.bare()
        );
        let list = RuleList::new(ALL_DOMAINS, serde_json::from_str(&rule).unwrap()).unwrap();
        scene.nodes.spawn(backup, async move |system| {
            rules::store(&system.accounts(), &list).await.unwrap();
            rules::reload(&system.accounts()).await.unwrap();
        });
        sleep(Duration::from_millis(100)).await;
        scene.network.stall(third, backup, None);

        receiver
            .expect_all(&["type='unavailable'", "/banned"])
            .await;
        sender.chat(&format!("{room}/receiver"), "second");

        let next = receiver.expect("<body>").await;
        assert!(next.has("second"), "{}", next.xml);
    });
}

/// The user gets the right after the refusal, so the next owner could accept the repeated request.
#[test]
fn a_refused_change_stays_refused_after_the_failover_of_its_room() {
    around_owner(0, async |scene, [owner, backup, third, fourth]| {
        let room = room_at(&scene, [owner, backup]);
        let admin = occupant(&scene, [fourth, backup], &room, "admin").await;
        let user = occupant(&scene, [third, backup], &room, "user").await;
        let affiliate = |jid: &str, affiliation: &str| {
            format!(
                "<query xmlns='{MUC_ADMIN}'><item jid='{jid}' affiliation='{affiliation}'/></query>"
            )
        };
        sleep(Duration::from_secs(5)).await;

        // The room's node dies before it has confirmed the request.
        scene.network.slow(third, owner, Duration::from_millis(200));
        let refusal = user
            .ask("set", &room, &affiliate("tybalt@capulet.lit", "outcast"))
            .await;
        assert_eq!(refusal.attr("type"), Some("error"));
        let grant = admin
            .ask("set", &room, &affiliate(user.bare(), "admin"))
            .await;
        assert_eq!(grant.attr("type"), Some("result"));
        scene.nodes.kill(owner, true);

        let second = user
            .within(Duration::from_secs(10), &[refusal.attr("id").unwrap()])
            .await;
        assert_eq!(second.map(|it| it.xml), None);
        assert_eq!(scene.store.find("tybalt"), []);
    });
}

/// Expects the messages with the bodies `0.` to `5.` in this order, and then only a further
/// message of the sender.
async fn expect_in_order(sender: &User, receiver: &User) {
    for number in 0..6 {
        let message = receiver.expect("<body>").await;
        assert!(
            message.has(&format!("<body>{number}.")),
            "{number}: {}",
            message.xml
        );
    }

    sender.chat(&receiver.address, "last");
    assert!(receiver.expect("<body>").await.has("last"));
}

/// Regression: the replica had only the archived messages, so the next owner sent them first.
#[test]
fn archived_messages_do_not_overtake_others_in_the_failover_of_their_sender() {
    around_owner(0, async |scene, [owner, backup, third]| {
        let account = account_at(&scene, [third, backup], "receiver").await;
        let receiver = User::connect(&scene, third, &account, "r").await.unwrap();
        let sender = User::connect(&scene, backup, "u1", "r").await.unwrap();
        sleep(Duration::from_secs(5)).await;

        stall(&scene, owner, third);
        for number in 0..6 {
            let hint = if number % 2 == 0 { NO_STORE } else { "" };
            let to = &receiver.address;
            sender.send(&format!(
                "<message to='{to}' type='chat'><body>{number}.</body>{hint}</message>"
            ));
        }
        sleep(Duration::from_millis(200)).await;
        scene.nodes.kill(owner, false);

        expect_in_order(&sender, &receiver).await;
    });
}

/// Regression: the replica had only the messages of the room's history, so the next
/// owner sent them first.
#[test]
fn room_messages_do_not_overtake_private_or_unstored_ones_in_the_failover_of_their_room() {
    around_owner(0, async |scene, [owner, backup, third]| {
        let room = room_at(&scene, [owner, backup]);
        let sender = occupant(&scene, [backup, third], &room, "sender").await;
        let receiver = occupant(&scene, [third, backup], &room, "receiver").await;
        sleep(Duration::from_secs(5)).await;

        stall(&scene, owner, third);
        sender.chat(&format!("{room}/receiver"), "0.");
        sender.say(&room, "1.");
        for number in [2, 4] {
            sender.send(&format!(
                "<message to='{room}' type='groupchat'><body>{number}.</body>{NO_STORE}</message>"
            ));
            sender.say(&room, &format!("{}.", number + 1));
        }
        sleep(Duration::from_millis(200)).await;
        scene.nodes.kill(owner, false);

        expect_in_order(&sender, &receiver).await;
    });
}

/// Regression: the snapshot for a new backup node had the key of the message, but not its fan-out.
/// So the next owner dropped the repetition.
#[test]
fn an_unstored_room_message_survives_the_failover_after_a_snapshot() {
    around_owner(
        0,
        async |scene, [owner, backup, next_backup, fourth, fifth]| {
            let room = room_at(&scene, [owner, backup, next_backup]);
            let sender = occupant(&scene, [fourth, fifth], &room, "sender").await;
            let receiver = occupant(&scene, [fifth, fourth], &room, "receiver").await;
            sleep(Duration::from_secs(5)).await;

            stall(&scene, owner, fifth);
            sender.send(&format!(
                "<message to='{room}' type='groupchat'><body>first</body>{NO_STORE}</message>"
            ));
            sleep(Duration::from_millis(200)).await;
            scene.nodes.kill(backup, false);
            sleep(Duration::from_secs(5)).await;
            scene.nodes.kill(owner, false);
            sender.say(&room, "second");

            let next = receiver.expect("<body>").await;
            assert!(next.has("first"), "{}", next.xml);
        },
    );
}
