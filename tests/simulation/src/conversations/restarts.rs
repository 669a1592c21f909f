//! All nodes stop in order, and start again.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use muster_actors::storage::Storage;
use muster_actors::{AccountService, IncompleteStop};
use muster_proto::accounts::{AccountEnvironment, Change};
use muster_proto::ns::{MUC, SM};

use super::*;
use crate::fault::{stop_each, wait_ready};

const MESSAGE: &str = "<message to='u1@verona.lit/r' type='chat'><body>Hist!</body></message>";

/// `u0`, `u1` and `u2` are in a temporary room, and `u2` has no stream management. `u1` is
/// disconnected, and an acknowledged message of `u0` waits for it. The test gets the ids with which
/// `u0` and `u1` resume.
fn with_waiting_message(
    seed: u64,
    script: Script,
    test: impl AsyncFnOnce(FaultTargets, Vec<String>) + 'static,
) {
    on_nodes(seed, script, 3, async |scene, mut clients| {
        let mut ids = Vec::new();
        for (number, client) in clients.iter_mut().enumerate() {
            if number < 2 {
                client
                    .send(&format!("<enable xmlns='{SM}' resume='true'/>"))
                    .await
                    .unwrap();
                ids.push(
                    wait_for(client, "<enabled")
                        .await
                        .attr("id")
                        .unwrap()
                        .to_owned(),
                );
            }
            client
                .send(&format!(
                    "<presence to='{ROOM}/{number}'><x xmlns='{MUC}'/></presence>"
                ))
                .await
                .unwrap();
            wait_for(client, "<subject").await;
            if number == 0 {
                ask(
                    client,
                    &format!("to='{ROOM}'"),
                    &crate::client::configuration(false),
                )
                .await;
            }
        }
        drop(clients.remove(1));
        sleep(Duration::from_secs(1)).await;
        clients[0]
            .send(&format!("{MESSAGE}<r xmlns='{SM}'/>"))
            .await
            .unwrap();
        wait_for(&mut clients[0], "h='3'").await;
        test(scene, ids).await;
    });
}

fn nodes(count: usize) -> Script {
    Script {
        nodes: Some(count),
        ..Script::default()
    }
}

async fn stop_all(scene: &FaultTargets) {
    stop_each(
        &scene.nodes,
        &Vec::from_iter(0..scene.nodes.count()),
        Duration::ZERO,
        false,
    )
    .await;
}

async fn start_node(scene: &FaultTargets, place: usize) {
    scene.nodes.start(place);
    wait_ready(&scene.nodes, place).await;
}

/// Returns the connection and the answer.
async fn resume(scene: &FaultTargets, place: usize, user: &str, id: &str) -> (Connection, Element) {
    let mut client = Connection::open(&scene.network, place, user).await.unwrap();
    client
        .send(&format!("<resume xmlns='{SM}' h='0' previd='{id}'/>"))
        .await
        .unwrap();
    let answer = client.answer().await.unwrap();
    (client, answer)
}

/// The number of stanzas with this text that arrive before the connection is silent.
async fn count(client: &mut Connection, text: &str) -> usize {
    let mut count = 0;
    while let Ok(element) = client.answer().await {
        count += usize::from(element.has(text));
    }
    count
}

/// Both clients resume with the exact count, and are still in the room. The third one has left it.
async fn sessions_continue(scene: &FaultTargets, place: usize, ids: &[String]) {
    let (mut sender, resumed) = resume(scene, place, "u0", &ids[0]).await;
    assert_eq!(
        (resumed.name.as_str(), resumed.attr("h")),
        ("resumed", Some("3"))
    );
    assert!(
        wait_for(&mut sender, "type='unavailable'")
            .await
            .has(&format!("{ROOM}/2"))
    );
    sender.send(&burst(ROOM, "groupchat", 1)).await.unwrap();
    let (mut phone, resumed) = resume(scene, place, "u1", &ids[1]).await;
    assert_eq!(
        (resumed.name.as_str(), resumed.attr("h")),
        ("resumed", Some("1"))
    );
    wait_for(&mut phone, "Hist!").await;
    receives_burst(&mut phone, 1).await;
    assert_eq!(count(&mut phone, "<body>").await, 0);
}

/// The session of `u1` has ended, and a new one gets the message once.
async fn message_waits_offline(scene: &FaultTargets, ids: &[String]) {
    sleep(Duration::from_secs(2)).await;
    assert!(
        scene
            .store
            .find("Hist!")
            .iter()
            .any(|(table, _)| table == "offline")
    );
    assert_eq!(resume(scene, 0, "u1", &ids[1]).await.1.name, "failed");
    let mut phone = handovers::log_in(scene, 0, "again", false).await;
    phone.send("<presence/>").await.unwrap();
    assert_eq!(count(&mut phone, "Hist!").await, 1);
}

pub(super) fn store_of_command(scene: &FaultTargets) -> Arc<dyn Storage> {
    let (store, lane) = scene
        .store
        .connect(0, &Default::default(), crate::rng::Rng::new(0));
    tokio::task::spawn_local(lane);
    store
}

fn has_records_of_stop(scene: &FaultTargets) -> bool {
    let mut has_records = false;
    scene
        .store
        .scan(|record| has_records |= record.collection.starts_with("stop"));
    has_records
}

#[test]
fn sessions_and_a_temporary_room_continue_after_two_restarts_with_other_nodes() {
    for (seed, count) in [1, 2, 3, 3].into_iter().enumerate() {
        with_waiting_message(seed as u64, nodes(count), async move |scene, ids| {
            stop_all(&scene).await;
            sleep(Duration::from_secs(20)).await;
            let places = if count == 1 {
                vec![0]
            } else {
                vec![scene.nodes.add(), 1]
            };
            for _ in 0..2 {
                stop_all(&scene).await;
                for place in &places {
                    start_node(&scene, *place).await;
                }
            }
            sessions_continue(&scene, places[0], &ids).await;
            assert!(!has_records_of_stop(&scene));
        });
    }
}

/// Without an archive, the sender's account replicates nothing for a message. So only the receiver
/// can recognise the repetition.
#[test]
fn a_message_that_its_client_repeats_after_half_an_hour_is_stored_once() {
    for place in 0..3 {
        simulate(0, nodes(3), false, async move |scene, script, mut rng| {
            scene.nodes.configure(|options| {
                options.limits.resume_seconds_max = 3_600;
                options.archive = muster_proto::archive::Preference::Never;
            });
            start(&scene, 2, script.slow, &mut rng).await;
            let mut sender = Connection::open(&scene.network, place, "u0").await.unwrap();
            ask(
                &mut sender,
                "",
                "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>",
            )
            .await;
            sender
                .send(&format!("<enable xmlns='{SM}' resume='true'/>"))
                .await
                .unwrap();
            let id = wait_for(&mut sender, "<enabled")
                .await
                .attr("id")
                .unwrap()
                .to_owned();

            sender.send(MESSAGE).await.unwrap();
            sleep(Duration::from_millis(500)).await;
            scene.nodes.kill(place, false);
            sleep(Duration::from_secs(1_800)).await;

            let (mut sender, resumed) = resume(&scene, (place + 1) % 3, "u0", &id).await;
            let repeated = if resumed.attr("h") == Some("0") {
                MESSAGE
            } else {
                ""
            };
            sender
                .send(&format!("{repeated}<r xmlns='{SM}'/>"))
                .await
                .unwrap();
            wait_for(&mut sender, "h='1'").await;
            assert_eq!(scene.store.find("Hist!").len(), 1);
        });
    }
}

#[test]
fn a_session_that_expires_while_the_server_is_down_stores_its_messages_without_a_login() {
    with_waiting_message(0, nodes(1), async |scene, ids| {
        stop_all(&scene).await;
        sleep(Duration::from_secs(700)).await;
        start_node(&scene, 0).await;
        message_waits_offline(&scene, &ids).await;
    });
}

/// Each start changes the version: the first restart is an upgrade, and the second a downgrade.
#[test]
fn the_next_version_continues_the_sessions_and_the_previous_one_delivers_their_messages() {
    for restarts in [1, 2] {
        with_waiting_message(
            0,
            Script {
                two_versions: true,
                ..nodes(1)
            },
            async move |scene, ids| {
                for _ in 0..restarts {
                    stop_all(&scene).await;
                    start_node(&scene, 0).await;
                }
                match restarts {
                    1 => sessions_continue(&scene, 0, &ids).await,
                    _ => message_waits_offline(&scene, &ids).await,
                }
            },
        );
    }
}

/// The nodes begin with version 0.1.0. The second one counts also while it is down.
#[cfg(not(feature = "next-version"))]
#[test]
fn a_subscription_waits_for_the_upgrade_of_the_last_node() {
    let script = Script {
        two_versions: true,
        ..nodes(2)
    };
    with_waiting_message(0, script, async |scene, ids| {
        stop_all(&scene).await;
        start_node(&scene, 0).await;
        let (mut client, _) = resume(&scene, 0, "u0", &ids[0]).await;
        let request = format!(
            "<iq type='set' id='s' to='new-{ROOM}'><subscribe xmlns='urn:xmpp:mucsub:0' nick='n'/></iq>"
        );

        client.send(&request).await.unwrap();
        let answer = wait_for(&mut client, "id='s'").await;
        assert!(answer.has("are upgraded"), "{}", answer.xml);

        start_node(&scene, 1).await;
        client.send(&request).await.unwrap();
        let answer = wait_for(&mut client, "id='s'").await;
        assert_eq!(answer.attr("type"), Some("result"), "{}", answer.xml);
    });
}

#[test]
fn only_the_messages_continue_after_a_command_has_replaced_stored_data() {
    with_waiting_message(0, nodes(1), async |scene, ids| {
        stop_all(&scene).await;
        muster_actors::invalidate_snapshots(&*store_of_command(&scene))
            .await
            .unwrap();
        start_node(&scene, 0).await;
        message_waits_offline(&scene, &ids).await;
    });
}

/// The first node takes the snapshots while the others join.
#[test]
fn a_message_of_an_outdated_snapshot_is_not_archived_again_when_its_slot_moves() {
    for seed in 0..6 {
        with_waiting_message(seed, nodes(3), async move |scene, ids| {
            let archived = || {
                scene
                    .store
                    .find("Hist!")
                    .iter()
                    .filter(|it| it.0.contains("archive"))
                    .count()
            };
            stop_all(&scene).await;
            assert_eq!(archived(), 2);
            muster_actors::invalidate_snapshots(&*store_of_command(&scene))
                .await
                .unwrap();
            for place in 0..3 {
                scene.nodes.start(place);
                sleep(Duration::from_millis(40 * seed)).await;
            }
            for place in 0..3 {
                wait_ready(&scene.nodes, place).await;
            }
            message_waits_offline(&scene, &ids).await;
            assert_eq!(archived(), 2);
        });
    }
}

#[test]
fn an_account_that_a_command_removes_has_no_session_and_leaves_its_room() {
    for count in [1, 2] {
        with_waiting_message(0, nodes(1), async move |scene, ids| {
            stop_all(&scene).await;
            let command =
                AccountService::of_store(store_of_command(&scene), crate::runner::options(), None);
            for change in [
                Change::Remove,
                Change::Create(&crate::runner::credentials()),
            ]
            .into_iter()
            .take(count)
            {
                command
                    .change(&format!("u1@{DOMAIN}").parse().unwrap(), change, vec![])
                    .await
                    .unwrap();
            }
            assert_eq!(
                scene
                    .store
                    .find("Hist!")
                    .iter()
                    .find(|it| it.0 == "stop-snapshots"),
                None
            );
            start_node(&scene, 0).await;
            if count == 2 {
                assert_eq!(resume(&scene, 0, "u1", &ids[1]).await.1.name, "failed");
            }
            let (mut sender, _) = resume(&scene, 0, "u0", &ids[0]).await;
            assert!(
                wait_for(&mut sender, "code='333'")
                    .await
                    .has(&format!("{ROOM}/1"))
            );
        });
    }
}

#[test]
fn a_node_ends_only_after_the_other_one_has_stored_its_sessions() {
    with_waiting_message(0, nodes(2), async |scene, ids| {
        let delay_one = async {
            while scene.store.find("is_complete").len() < 2 {
                sleep(Duration::from_millis(1)).await;
            }
            scene.store.cut(1, true);
            sleep(Duration::from_secs(30)).await;
            assert!(scene.nodes.exists(0));
            scene.store.heal();
        };
        tokio::join!(stop_all(&scene), delay_one);
        start_node(&scene, 0).await;
        sessions_continue(&scene, 0, &ids).await;
    });
}

/// The slower node applies the view with the new node. The faster one applies no more views, so it
/// cannot acknowledge that one.
#[test]
fn a_node_that_has_stored_its_sessions_does_not_wait_for_a_handover_that_waits_for_it() {
    for seed in 0..4 {
        with_waiting_message(seed, nodes(2), async move |scene, ids| {
            let new = scene.nodes.add();
            let join = async {
                wait_until(|| complete_stops(&scene) > 0).await;
                start_node(&scene, new).await;
            };
            scene.network.slow(0, 1, Duration::from_millis(400));
            tokio::join!(
                stop_each(
                    &scene.nodes,
                    &[0, 1],
                    Duration::from_millis(100 * seed),
                    false
                ),
                join
            );

            let longest = scene.nodes.longest_drain();
            assert!(
                longest < Duration::from_secs(12),
                "seed {seed}: {longest:?}"
            );
            sessions_continue(&scene, new, &ids).await;
        });
    }
}

#[test]
fn a_snapshot_survives_a_crash_before_its_use_and_does_not_return_after_a_later_one() {
    with_waiting_message(0, nodes(1), async |scene, ids| {
        stop_all(&scene).await;
        scene.nodes.start(0);
        while scene.nodes.status(0).unwrap().slots_arriving == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        scene.nodes.kill(0, false);
        start_node(&scene, 0).await;
        sessions_continue(&scene, 0, &ids).await;
        scene.nodes.kill(0, false);
        start_node(&scene, 0).await;
        assert_eq!(resume(&scene, 0, "u1", &ids[1]).await.1.name, "failed");
    });
}

#[test]
fn a_stop_waits_for_the_store_for_a_limited_time() {
    for outage in [50, 600].map(Duration::from_secs) {
        with_waiting_message(0, nodes(1), async move |scene, ids| {
            scene.store.set_unavailable(true);
            let store = scene.store.clone();
            let since = Instant::now();
            tokio::task::spawn_local(async move {
                sleep(outage).await;
                store.set_unavailable(false);
            });
            stop_all(&scene).await;
            assert!(
                since.elapsed() < Duration::from_secs(90),
                "{:?}",
                since.elapsed()
            );
            if since.elapsed() > outage {
                start_node(&scene, 0).await;
                sessions_continue(&scene, 0, &ids).await;
            } else {
                assert!(outage > Duration::from_secs(90));
            }
        });
    }
}

/// Signals a node twice, with this time between the signals. Returns when its process has ended.
async fn signal_twice(
    scene: &FaultTargets,
    place: usize,
    interval: Duration,
) -> Result<(), IncompleteStop> {
    let (sender, outcome) = tokio::sync::oneshot::channel();
    scene.nodes.spawn(place, async move |system| {
        let second_signal = Instant::now() + interval;
        _ = tokio::time::timeout_at(second_signal, system.drain(Duration::from_secs(20))).await;
        sender
            .send(system.stop(tokio::time::sleep_until(second_signal)).await)
            .unwrap();
    });

    let outcome = outcome.await.unwrap();
    scene.nodes.kill(place, false);
    outcome
}

/// Lets virtual time pass until the condition holds.
async fn wait_until(condition: impl Fn() -> bool) {
    let since = Instant::now();
    while !condition() {
        assert!(
            since.elapsed() < Duration::from_secs(60),
            "the condition does not hold"
        );
        sleep(Duration::from_millis(1)).await;
    }
}

fn snapshots(scene: &FaultTargets) -> usize {
    scene.store.find("undelivered").len()
}

fn complete_stops(scene: &FaultTargets) -> usize {
    scene.store.find(r#""is_complete":true"#).len()
}

#[test]
fn a_stop_without_the_store_is_an_error() {
    for (count, reason) in [(1, IncompleteStop::Store), (2, IncompleteStop::NoSuccessor)] {
        with_waiting_message(0, nodes(count), async move |scene, _| {
            let place = (0..count)
                .find(|place| scene.nodes.status(*place).unwrap().load.sessions > 0)
                .unwrap();
            scene.store.set_unavailable(true);

            assert_eq!(
                signal_twice(&scene, place, Duration::ZERO).await,
                Err(reason)
            );
        });
    }
}

#[test]
fn a_stop_during_a_handover_is_not_marked_complete() {
    with_waiting_message(0, nodes(2), async |scene, _| {
        scene.nodes.spawn(1, async |system| {
            _ = system.drain(Duration::from_secs(20)).await
        });
        wait_until(|| scene.nodes.status(0).unwrap().slots_arriving > 0).await;
        scene.nodes.pause(1, true);

        let outcome = signal_twice(&scene, 0, Duration::ZERO).await;

        assert_eq!(complete_stops(&scene), 0);
        assert_eq!(outcome, Err(IncompleteStop::Handover));
    });
}

/// No view removes one of two draining nodes for their broken link. So entities stay in that link
/// until the stop gives up.
#[test]
fn a_stop_of_all_nodes_beside_a_cut_link_loses_no_waiting_message() {
    let lost_sessions = Rc::new(Cell::new(0));
    // These numbers count from the owner of the session.
    for unreachable in [1, 2] {
        for order in [[0, 1, 2], [0, 2, 1]] {
            let lost_sessions = lost_sessions.clone();
            with_waiting_message(0, nodes(3), async move |scene, ids| {
                let owner = owner_of(&scene, &format!("u1@{DOMAIN}"));
                let place = |number: usize| (owner + number) % 3;
                scene.network.cut(owner, place(unreachable), true);
                scene.network.cut(place(unreachable), owner, true);
                stop_each(
                    &scene.nodes,
                    &order.map(place),
                    Duration::from_millis(100),
                    false,
                )
                .await;

                let has_resumed = message_arrives_once_after_restart(&scene, &ids[1]).await;
                lost_sessions.set(lost_sessions.get() + usize::from(!has_resumed));
            });
        }
    }
    assert!(
        lost_sessions.get() > 0,
        "no stop has left a session in a link"
    );
}

/// The slow link delivers a session after its receiver has written its snapshots, and before its
/// sender writes any.
#[test]
fn a_session_that_arrives_late_in_a_hurried_stop_is_stored() {
    with_waiting_message(0, nodes(2), async |scene, ids| {
        let sender = owner_of(&scene, &format!("u1@{DOMAIN}"));
        let receiver = 1 - sender;
        scene
            .network
            .set_distance(sender, receiver, Duration::from_millis(800));

        let stop_receiver = async {
            wait_until(|| scene.nodes.status(receiver).unwrap().slots_arriving > 0).await;
            signal_twice(&scene, receiver, Duration::ZERO).await
        };
        let stop_sender = signal_twice(&scene, sender, Duration::from_millis(1_500));
        let (outcome, _) = tokio::join!(stop_receiver, stop_sender);

        assert_eq!(outcome, Err(IncompleteStop::Handover));
        scene.network.set_distance(sender, receiver, Duration::ZERO);
        message_arrives_once_after_restart(&scene, &ids[1]).await;
    });
}

#[test]
fn two_signals_to_all_nodes_lose_no_waiting_message() {
    for seed in 0..4 {
        with_waiting_message(seed, nodes(3), async move |scene, ids| {
            let mut rng = crate::rng::Rng::new(seed);
            for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
                scene.network.slow(from, to, rng.millis(0, 60));
            }

            let stops = [0, 1, 2].map(|place| signal_twice(&scene, place, rng.millis(20, 150)));
            let [first, second, third] = stops;
            _ = tokio::join!(first, second, third);

            message_arrives_once_after_restart(&scene, &ids[1]).await;
        });
    }
}

/// Starts all nodes, and checks the message of `u1`. Returns whether its session has continued.
async fn message_arrives_once_after_restart(scene: &FaultTargets, id: &str) -> bool {
    scene.network.heal();
    for place in 0..scene.nodes.count() {
        scene.nodes.start(place);
    }
    wait_ready(&scene.nodes, 0).await;
    wait_until(|| !has_records_of_stop(scene)).await;

    let (mut phone, answer) = resume(scene, 0, "u1", id).await;
    let has_resumed = answer.name == "resumed";
    if !has_resumed {
        phone = handovers::log_in(scene, 0, "again", false).await;
        phone.send("<presence/>").await.unwrap();
    }

    assert_eq!(
        count(&mut phone, "Hist!").await,
        1,
        "resumed: {has_resumed}"
    );
    has_resumed
}

#[test]
fn the_store_refuses_the_late_snapshots_of_a_removed_node() {
    for (late, other) in [(0, 1), (1, 0)] {
        with_waiting_message(0, nodes(2), async move |scene, _| {
            let delay_writes = async {
                wait_until(|| scene.store.find("is_complete").len() == 2).await;
                scene.store.cut(late, true);
                wait_until(|| complete_stops(&scene) == 1 && scene.store.failed_at().is_some())
                    .await;
                scene.nodes.pause(late, true);

                wait_until(|| !scene.nodes.exists(other)).await;
                start_node(&scene, other).await;
                wait_until(|| !has_records_of_stop(&scene)).await;

                scene.store.heal();
                scene.nodes.pause(late, false);
            };
            let stop = signal_twice(&scene, late, Duration::from_secs(3_600));
            let (outcome, (), ()) = tokio::join!(stop, scene.nodes.drain(other), delay_writes);

            assert!(!has_records_of_stop(&scene));
            assert_eq!(outcome, Err(IncompleteStop::Removed));
        });
    }
}

#[test]
fn a_last_owner_that_is_removed_during_its_drain_reports_an_incomplete_stop() {
    with_waiting_message(0, nodes(2), async |scene, _| {
        let last = owner_of(&scene, &format!("u1@{DOMAIN}"));
        let other = 1 - last;
        scene.nodes.spawn(other, async |system| {
            _ = system.drain(Duration::from_secs(20)).await
        });
        sleep(Duration::from_secs(5)).await;

        let freeze = async {
            wait_until(|| scene.nodes.why_not_ready(last) == Some("draining")).await;
            scene.nodes.pause(last, true);
            sleep(Duration::from_secs(10)).await;
            scene.nodes.pause(last, false);
        };
        let (outcome, ()) = tokio::join!(
            signal_twice(&scene, last, Duration::from_secs(3_600)),
            freeze
        );

        assert_eq!(outcome, Err(IncompleteStop::Removed));
    });
}

/// The owner of the room has been the only node that is up, and its snapshots have not reached
/// the returning node.
#[test]
fn a_room_that_dies_before_it_has_a_replica_again_is_reported_to_its_occupants() {
    const USERS: usize = 8;
    on_nodes(0, nodes(2), USERS, async |scene, _| {
        let owner = owner_of(&scene, ROOM);
        let other = 1 - owner;
        let user = (0..USERS)
            .find(|it| owner_of(&scene, &format!("u{it}@{DOMAIN}")) == other)
            .unwrap();
        let mut clients = [Connection::open(&scene.network, other, &format!("u{user}"))
            .await
            .unwrap()];
        ask(
            &mut clients[0],
            "",
            "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>",
        )
        .await;
        enter_room(&mut clients).await;
        sleep(Duration::from_secs(3)).await;

        stall(&scene, other, owner);
        let cut = async {
            sleep(Duration::from_millis(200)).await;
            stall(&scene, owner, other);
        };
        tokio::join!(scene.nodes.drain_for(other, Duration::from_secs(1)), cut);
        sleep(Duration::from_secs(1)).await;
        scene.nodes.kill(owner, true);

        assert!(
            wait_for(&mut clients[0], "type='unavailable'")
                .await
                .has(ROOM)
        );
    });
}

#[test]
fn two_signals_during_a_start_lose_no_session() {
    for millis in [0, 5, 20, 60, 120, 250, 500] {
        with_waiting_message(millis, nodes(1), async move |scene, ids| {
            assert_eq!(
                signal_twice(&scene, 0, Duration::from_millis(millis)).await,
                Ok(())
            );

            scene.nodes.start(0);
            sleep(Duration::from_millis(millis)).await;
            let outcome = signal_twice(&scene, 0, Duration::ZERO).await;
            assert!(
                matches!(outcome, Ok(()) | Err(IncompleteStop::Handover)),
                "{outcome:?}"
            );

            start_node(&scene, 0).await;
            sessions_continue(&scene, 0, &ids).await;
        });
    }
}

/// A session that continues must learn that its room or another occupant is lost.
#[test]
fn a_crash_during_a_restore_is_reported_to_the_remaining_sessions() {
    with_waiting_message(0, nodes(1), async |scene, ids| {
        stop_all(&scene).await;
        let stored = snapshots(&scene);
        scene.nodes.start(0);
        wait_until(|| snapshots(&scene) < stored).await;
        scene.nodes.kill(0, false);
        start_node(&scene, 0).await;

        let mut notices = 0;
        for (user, id) in ["u0", "u1"].into_iter().zip(&ids) {
            let (mut client, _) = resume(&scene, 0, user, id).await;
            while let Ok(stanza) = client.answer().await {
                notices += usize::from(
                    stanza.has("type='unavailable'") && !stanza.has(&format!("{ROOM}/2")),
                );
            }
        }
        assert!(notices > 0);
    });
}

/// The tools of a database can bring back the snapshots of an earlier stop.
#[test]
fn a_client_that_has_seen_newer_state_does_not_resume_and_loses_no_message() {
    with_waiting_message(0, nodes(1), async |scene, ids| {
        stop_all(&scene).await;
        let copy = scene.store.snapshot();
        start_node(&scene, 0).await;
        let (mut phone, _) = resume(&scene, 0, "u1", &ids[1]).await;
        let mut h = 0;
        while let Ok(element) = phone.answer().await {
            h += usize::from(["message", "presence", "iq"].contains(&element.name.as_str()));
        }
        stop_all(&scene).await;

        scene.store.restore(&copy);
        start_node(&scene, 0).await;
        let mut phone = Connection::open(&scene.network, 0, "u1").await.unwrap();
        phone
            .send(&format!(
                "<resume xmlns='{SM}' h='{h}' previd='{}'/>",
                ids[1]
            ))
            .await
            .unwrap();

        assert!(
            !phone
                .answer()
                .await
                .is_ok_and(|answer| answer.name == "resumed")
        );
        message_waits_offline(&scene, &ids).await;
    });
}
