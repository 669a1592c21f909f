//! Late work of one node meets the later work of another.

use muster_actors::System;
use muster_actors::storage::Batch;
use muster_proto::BareJid;
use muster_proto::accounts::{AccountEnvironment, LOCK, Operation};
use muster_proto::session::roster::ROSTER;
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::socket_copies::around_owner;
use super::*;
use crate::fault::{Stall, stop_each, wait_ready};
use crate::network::HostId;
use crate::runner::credentials;
use crate::sites::User;

const ADD_CONTACT: &str = "<query xmlns='jabber:iq:roster'><item jid='nurse@verona.lit'/></query>";

fn account() -> BareJid {
    format!("u1@{DOMAIN}").parse().unwrap()
}

/// Runs an operation on the account at that node. Returns whether it has succeeded.
pub(super) async fn operate(scene: &FaultTargets, place: HostId, operation: Operation) -> bool {
    let (answer, answered) = oneshot::channel();
    scene.nodes.spawn(place, async move |system: System| {
        answer
            .send(
                system
                    .accounts()
                    .operate(&account(), operation)
                    .await
                    .is_ok(),
            )
            .unwrap();
    });
    answered.await.unwrap()
}

async fn contacts(scene: &FaultTargets) -> usize {
    scene.store.select(ROSTER.all_names(account())).await.len()
}

fn creation() -> Operation {
    Operation::Create(Box::new(credentials()))
}

#[test]
fn a_new_owner_does_not_repeat_the_erasure_of_the_previous_account() {
    around_owner(0, async |scene, [owner, _, third]| {
        assert!(operate(&scene, third, Operation::Close).await);
        assert!(operate(&scene, third, creation()).await);
        let contact = ROSTER.set(
            account(),
            &"nurse@verona.lit".parse().unwrap(),
            &Default::default(),
        );
        scene.store.put(Batch::unfenced(vec![contact])).await;

        scene.nodes.kill(owner, false);
        sleep(Duration::from_secs(10)).await;

        assert_eq!(contacts(&scene).await, 1);
    });
}

#[test]
fn a_name_stays_blocked_while_a_notice_of_its_removal_is_on_its_way() {
    around_owner(0, async |scene, [owner, backup, third]| {
        assert!(operate(&scene, third, Operation::Close).await);
        let network = scene.network.clone();
        let stall = Stall::new(third, owner);
        let stall = spawn_local(async move { stall.play(&network, Duration::from_secs(8)).await });

        // The purge sends its order after a barrier of three seconds. Then it loses its lock.
        scene.nodes.spawn(third, async |system| {
            _ = system
                .accounts()
                .operate(&account(), Operation::Purge)
                .await;
        });
        sleep(Duration::from_secs(4)).await;
        scene
            .store
            .put(Batch::unfenced(vec![LOCK.clear(account())]))
            .await;

        assert!(
            !operate(&scene, backup, creation()).await,
            "the late order would erase this account"
        );
        stall.await.unwrap();
        sleep(Duration::from_secs(1)).await;

        assert!(operate(&scene, backup, creation()).await);
        let user = User::connect(&scene, backup, "u1", "r").await.unwrap();
        user.ask("set", user.bare(), ADD_CONTACT).await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(contacts(&scene).await, 1);
    });
}

#[test]
fn all_nodes_stop_promptly_at_any_moment_of_their_start() {
    for seed in 0..24 {
        on_three_nodes(seed, 6, 0, async move |scene, mut clients| {
            enter_room(&mut clients).await;
            stop_each(&scene.nodes, &[0, 1, 2], Duration::ZERO, false).await;
            scene.nodes.start(1);
            scene.nodes.start(2);
            if seed % 2 == 0 {
                wait_ready(&scene.nodes, 2).await;
            }
            scene.nodes.start(0);
            sleep(Duration::from_millis(seed * seed / 2)).await;

            let since = Instant::now();
            stop_each(&scene.nodes, &[0, 1, 2], Duration::ZERO, false).await;
            assert!(
                since.elapsed() < Duration::from_secs(5),
                "seed {seed}: {:?}",
                since.elapsed()
            );
        });
    }
}

/// A journal makes the sender's account replicate its message. Both copies of
/// that step can be lost.
#[test]
fn a_room_message_with_a_journal_is_not_acknowledged_before_its_room_has_it() {
    let script = Script {
        nodes: Some(3),
        platform: true,
        ..Script::default()
    };
    on_nodes(0, script, 12, async |scene, mut clients| {
        let mut rooms = (0..).map(|number| format!("r{number}@conference.{DOMAIN}"));
        let room = rooms.find(|room| owner_of(&scene, room) == 1).unwrap();
        for client in &mut clients {
            client
                .send("<enable xmlns='urn:xmpp:sm:3'/>")
                .await
                .unwrap();
            wait_for(client, "<enabled").await;
        }

        stall(&scene, 0, 1);
        stall(&scene, 2, 1);
        for client in &mut clients {
            client
                .send(&(burst(&room, "groupchat", 1) + "<r xmlns='urn:xmpp:sm:3'/>"))
                .await
                .unwrap();
        }

        for client in &mut clients {
            let acknowledged = timeout(Duration::from_millis(300), wait_for(client, "h='1'")).await;
            assert!(acknowledged.is_err());
        }

        scene.network.stall(0, 1, None);
        scene.network.stall(2, 1, None);
        for client in &mut clients {
            wait_for(client, "h='1'").await;
        }
    });
}

/// The first attempt changes nothing in the sender's account. Its repetition writes a carbon,
/// which is a change.
#[test]
fn a_message_arrives_once_if_only_its_repetition_is_replicated() {
    around_owner(0, async |scene, [owner, backup, third]| {
        let mut clients = Vec::new();
        for (user, resource) in [("u0", "peer"), ("u1", "phone"), ("u1", "desk")] {
            let place = if user == "u0" { backup } else { third };
            let mut client = Connection::open(&scene.network, place, user).await.unwrap();
            let bind = format!(
                "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>{resource}</resource></bind>"
            );
            ask(&mut client, "", &bind).await;
            client
                .send("<enable xmlns='urn:xmpp:sm:3'/>")
                .await
                .unwrap();
            wait_for(&mut client, "<enabled").await;
            clients.push(client);
        }
        let [peer, phone, desk] = &mut clients[..] else {
            unreachable!()
        };
        let hint = "<no-store xmlns='urn:xmpp:hints'/>";
        let message = |body| {
            format!(
                "<message type='chat' to='u0@{DOMAIN}/peer'><body>{body}</body>{hint}</message>"
            )
        };

        phone.send(&message("first")).await.unwrap();
        wait_for(peer, "<body>first").await;
        ask(desk, "", "<enable xmlns='urn:xmpp:carbons:2'/>").await;
        scene.nodes.kill(owner, false);
        wait_for(desk, "<body>first").await;
        phone.send(&message("second")).await.unwrap();

        let next = wait_for(peer, "<body>").await;
        assert!(next.has("second"), "{}", next.xml);
    });
}
