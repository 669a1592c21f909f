//! A stanza counts as handled (XEP-0198 §4) only when the step that has accepted it is safe.
//!
//! In these tests the store fails, so an archived message does not become safe.

use muster_proto::ns::{BIND, MUC, SM};
use muster_proto::store::StoreError;

use super::socket_copies::around_owner;
use super::*;
use crate::network::HostId;

/// An entity reports the safe inputs of a silent client within this time.
const REPORT_TIME: Duration = Duration::from_secs(3);

/// Starts a resumable session of `u1`. Returns its connection and its id.
async fn log_in(scene: &FaultTargets, place: HostId) -> (Connection, String) {
    let mut client = Connection::open(&scene.network, place, "u1").await.unwrap();
    ask(&mut client, "", &format!("<bind xmlns='{BIND}'/>")).await;

    client
        .send(&format!("<enable xmlns='{SM}' resume='true'/>"))
        .await
        .unwrap();
    let id = wait_for(&mut client, "<enabled")
        .await
        .attr("id")
        .unwrap()
        .to_owned();
    (client, id)
}

/// The number of stanzas that the server acknowledges now.
async fn handled_count(client: &mut Connection) -> u32 {
    client.send(&format!("<r xmlns='{SM}'/>")).await.unwrap();
    wait_for(client, "<a ")
        .await
        .attr("h")
        .unwrap()
        .parse()
        .unwrap()
}

/// Regression: the session ignored the late stanza, so it was safe at once. Its number then counted
/// for the repetition.
#[test]
fn a_late_stanza_of_a_replaced_connection_does_not_acknowledge_its_repetition() {
    around_owner(0, async |scene, [owner, backup, third]| {
        let message =
            format!("<message to='u0@{DOMAIN}' type='chat' id='m'><body>hi</body></message>");
        let (mut replaced, id) = log_in(&scene, third).await;
        stall(&scene, third, owner);
        replaced.send(&message).await.unwrap();

        let mut client = Connection::open(&scene.network, backup, "u1")
            .await
            .unwrap();
        client
            .send(&format!("<resume xmlns='{SM}' previd='{id}' h='0'/>"))
            .await
            .unwrap();
        assert_eq!(wait_for(&mut client, "<resumed").await.attr("h"), Some("0"));
        scene.network.stall(third, owner, None);
        sleep(Duration::from_millis(500)).await;

        scene
            .store
            .fail_writes(Some(StoreError::Unavailable("the disk is full".into())));
        client.send(&message).await.unwrap();
        sleep(REPORT_TIME).await;

        assert_eq!(handled_count(&mut client).await, 0);
    });
}

/// Regression: the old owner's replica still knew that it had received the message. So the
/// repetition took no step, and was safe at once.
#[test]
fn an_old_owner_that_promotes_its_own_replica_handles_the_unsafe_stanzas_again() {
    around_owner(0, async |scene, [next_owner, owner, third, fourth]| {
        let mut rooms = (0..).map(|number| format!("r{number}@conference.{DOMAIN}"));
        let room = rooms.find(|room| owner_of(&scene, room) == fourth).unwrap();
        scene.nodes.spawn(next_owner, async |system| {
            _ = system.drain(Duration::from_secs(20)).await
        });
        sleep(Duration::from_secs(5)).await;

        let (mut client, _) = log_in(&scene, third).await;
        client
            .send(&format!(
                "<presence to='{room}/u1'><x xmlns='{MUC}'/></presence>"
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
        let before = handled_count(&mut client).await;

        scene.store.cut(fourth, true);
        client.send(&burst(&room, "groupchat", 1)).await.unwrap();
        wait_for(&mut client, "<body>").await;

        // The entity leaves, but never arrives.
        stall(&scene, owner, next_owner);
        scene.nodes.spawn(next_owner, async |system| {
            system.cancel_drain().await.unwrap()
        });
        sleep(Duration::from_secs(2)).await;
        assert_eq!(owner_of(&scene, &format!("u1@{DOMAIN}")), next_owner);
        scene.nodes.kill(next_owner, false);
        sleep(REPORT_TIME).await;

        assert_eq!(handled_count(&mut client).await, before);
    });
}

/// Regression: the session took the new message for the repetition, and acknowledged it.
#[test]
fn a_new_stanza_in_place_of_a_repetition_gets_an_error() {
    around_owner(0, async |scene, [_, backup, third]| {
        let message = |id| {
            format!("<message to='u0@{DOMAIN}' type='chat' id='{id}'><body>hi</body></message>")
        };
        let (mut replaced, id) = log_in(&scene, third).await;
        scene
            .store
            .fail_writes(Some(StoreError::Unavailable("the disk is full".into())));
        replaced
            .send(&[message("omitted"), message("repeated")].concat())
            .await
            .unwrap();

        let mut client = Connection::open(&scene.network, backup, "u1")
            .await
            .unwrap();
        client
            .send(&format!("<resume xmlns='{SM}' previd='{id}' h='0'/>"))
            .await
            .unwrap();
        assert_eq!(wait_for(&mut client, "<resumed").await.attr("h"), Some("0"));
        client
            .send(&[message("repeated"), message("new")].concat())
            .await
            .unwrap();

        let error = wait_for(&mut client, "<message").await;
        assert!(
            error.attr("id") == Some("new") && error.has("<unexpected-request"),
            "{}",
            error.xml
        );
    });
}
