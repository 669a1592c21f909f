//! A rule asks a filter whose answers overtake each other, while the owner of the
//! sender dies or leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::rules::ask::{FilterAnswer, Question};
use muster_proto::rules::{self, ALL_DOMAINS, RuleList};
use parking_lot::Mutex;

use super::handovers::log_in;
use super::socket_copies::around_owner;
use super::*;

/// More than the window of a socket.
const COUNT: usize = 100;

/// The ids of the questions about each text.
type Asked = Arc<Mutex<BTreeMap<u64, Vec<u64>>>>;

/// Starts a filter that refuses odd numbers and halves even ones. Each answer takes
/// one to three seconds.
async fn start_filter(scene: &FaultTargets) -> Asked {
    let asked = Asked::default();
    for place in 0..scene.nodes.count() {
        let asked = asked.clone();
        scene.nodes.spawn(place, async move |system| {
            system.ask_filters_with(Box::new(move |id, question: Question| {
                let number: u64 = question.stanza.child_text("body").unwrap().parse().unwrap();
                asked.lock().entry(number).or_default().push(id);
                Box::pin(async move {
                    sleep(Duration::from_millis(1_000 + number * 130 % 2_000)).await;
                    match number % 2 {
                        0 => FilterAnswer::Change {
                            body: Some((number / 2).to_string()),
                            payload: None,
                        },
                        _ => FilterAnswer::Refuse {
                            reason: None,
                            condition: None,
                        },
                    }
                })
            }));
            let list =
                serde_json::from_str(r#"[{"name":"a","action":"ask","filter":"f"}]"#).unwrap();
            rules::store(
                &system.accounts(),
                &RuleList::new(ALL_DOMAINS, list).unwrap(),
            )
            .await
            .unwrap();
        });
    }
    sleep(Duration::from_secs(12)).await;
    asked
}

#[test]
fn filtered_messages_arrive_once_and_in_order_and_keep_their_ids() {
    for case in [0, 3, 4, 7, 9, 10] {
        around_owner(case, async move |scene, [owner, _, third, fourth]| {
            let asked = start_filter(&scene).await;
            let is_managed = case & 1 == 0;
            let mut writer = log_in(&scene, third, "writer", is_managed).await;
            let mut reader = Connection::open(&scene.network, fourth, "u0")
                .await
                .unwrap();
            ask(
                &mut reader,
                "",
                "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>f</resource></bind>",
            )
            .await;
            reader
                .send("<enable xmlns='urn:xmpp:sm:3'/>")
                .await
                .unwrap();
            let to = format!("u0@{DOMAIN}/f");
            writer.send(&burst(&to, "chat", COUNT)).await.unwrap();
            writer
                .send(&format!(
                    "<iq to='{to}' type='get' id='last'><a xmlns='b'/></iq>"
                ))
                .await
                .unwrap();
            sleep(Duration::from_millis(if case & 2 == 0 {
                100
            } else {
                1_600
            }))
            .await;
            match case / 4 {
                0 => scene.nodes.drain(owner).await,
                how => scene.nodes.kill(owner, how == 1),
            }
            receives_burst(&mut reader, COUNT / 2).await;
            assert!(wait_for(&mut reader, "/writer").await.has("last"));
            for _ in 0..COUNT / 2 {
                wait_for(&mut writer, "policy-violation").await;
            }
            let ids = Vec::from_iter(asked.lock().values().flatten().copied());
            assert!(
                ids.len() > COUNT || case / 4 == 0,
                "no question was repeated"
            );
            assert_eq!(BTreeSet::from_iter(ids).len(), COUNT);
        });
    }
}

#[test]
fn a_room_message_causes_one_question_and_is_acknowledged_after_the_answer() {
    on_three_nodes(0, 3, 0, async |scene, mut clients| {
        enter_room(&mut clients).await;
        let asked = start_filter(&scene).await;
        let since = Instant::now();
        clients[1]
            .send(&(burst(ROOM, "groupchat", 1) + "<r xmlns='urn:xmpp:sm:3'/>"))
            .await
            .unwrap();
        wait_for(&mut clients[1], "h='2'").await;
        assert!(since.elapsed() >= Duration::from_secs(1));
        receives_burst(&mut clients[2], 1).await;
        assert_eq!(asked.lock()[&0].len(), 1);
    });
}
