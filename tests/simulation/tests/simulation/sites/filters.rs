//! A slow filter decides on a request from another site. Another sender shares its partition.

use muster_cluster::Slot;
use muster_proto::rules::ask::FilterAnswer;
use muster_proto::rules::{self, ALL_DOMAINS, RuleList};
use muster_proto::site::Partition;

use super::*;

const ANSWER_TIME: Duration = seconds(20);

/// Makes Verona ask a filter about the namespace `slow`.
async fn start_filter(world: &World) {
    for place in 0..world.site(VERONA).nodes.count() {
        let start = world.on_node(VERONA, place, async |system| {
            system.ask_filters_with(Box::new(|_, _| {
                Box::pin(async {
                    sleep(ANSWER_TIME).await;
                    FilterAnswer::Pass
                })
            }));
            let rules = r#"[{"name":"a","namespace":["slow"],"action":"ask","filter":"f"}]"#;
            let list = RuleList::new(ALL_DOMAINS, serde_json::from_str(rules).unwrap()).unwrap();
            rules::store(&system.accounts(), &list).await.unwrap();
        });
        start.await.unwrap();
    }
    sleep(seconds(12)).await;
}

/// Two users of Padua whose stanzas share one partition.
async fn neighbours(world: &World) -> (User, User) {
    let partition = |name: &str| Partition::of_slot(Slot::of(account(name).as_bytes()));
    let mut names = (0..1_000).map(|number| format!("padua-paris{number}"));
    let paris = names.find(|it| partition(it) == partition("padua-romeo"));
    let romeo = world.user(PADUA, "padua-romeo").await;
    (romeo, world.user(PADUA, &paris.unwrap()).await)
}

fn ask_slowly(sender: &User, to: &str) {
    sender.send(&format!(
        "<iq type='get' id='slow' to='{to}'><query xmlns='slow'/></iq>"
    ));
}

/// The ids of the messages that a user has got since the last call.
fn messages(user: &User) -> Vec<String> {
    let all = user.take().into_iter().filter(|it| it.name == "message");
    all.map(|it| it.attr("id").unwrap().to_owned()).collect()
}

#[test]
fn a_waiting_request_holds_only_its_sender_also_when_a_node_dies() {
    for dead in [None, Some(1), Some(2)] {
        simulate(Layout::default(), async move |world| {
            let (romeo, paris) = neighbours(&world).await;
            // Each node owns some of them, and their messages exceed the usual window of an inbox.
            let mut readers = vec![];
            for number in 0..8 {
                readers.push(world.user(VERONA, &format!("reader{number}")).await);
            }
            start_filter(&world).await;

            let held = Vec::from_iter((0..10).map(|number| format!("held{number}")));
            for reader in &readers {
                ask_slowly(&romeo, reader.bare());
                for text in &held {
                    romeo.chat(reader.bare(), text);
                }
            }
            sleep(seconds(1) / 2).await;
            for reader in &readers {
                paris.chat(reader.bare(), "free");
            }
            sleep(seconds(1) / 2).await;
            for reader in &readers {
                assert_eq!(messages(reader), ["free"]);
            }

            if let Some(dead) = dead {
                world.site(VERONA).nodes.kill(dead, true);
            }
            sleep(6 * ANSWER_TIME).await;
            for reader in &readers {
                assert_eq!(messages(reader), held);
            }
            let answers = romeo.take().into_iter().filter(|it| it.has("id='slow'"));
            assert_eq!(answers.count(), readers.len());
        });
    }
}

#[test]
fn a_crash_of_the_site_loses_no_overtaken_message_and_repeats_no_other() {
    simulate(Layout::default(), async |world| {
        let (romeo, paris) = neighbours(&world).await;
        world.create_account(VERONA, "juliet").await.unwrap();
        start_filter(&world).await;

        let to = account("juliet");
        ask_slowly(&romeo, &to);
        romeo.chat(&to, "held");
        sleep(seconds(1)).await;
        paris.chat(&to, "free");
        sleep(seconds(2)).await;

        world.restart(VERONA).await;
        start_filter(&world).await;
        sleep(3 * ANSWER_TIME).await;

        let juliet = world.connect(VERONA, 0, "juliet", "r").await.unwrap();
        juliet.send("<presence/>");
        sleep(seconds(5)).await;
        assert_eq!(messages(&juliet), ["free", "held"]);
    });
}
