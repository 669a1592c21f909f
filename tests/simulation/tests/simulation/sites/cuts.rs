//! Presence and rooms during and after a cut, and after a site has lost its live state.

use muster_proto::options::Options;
use tokio::time::timeout;

use super::*;

const UNAVAILABLE: &str = "type='unavailable'";
const PING: &str = "<ping xmlns='urn:xmpp:ping'/>";

/// Romeo at the primary site and Juliet at the site with one node, as contacts.
async fn friends(world: &World) -> (User, User) {
    let romeo = world.user(VERONA, "romeo").await;
    let juliet = world.user(PADUA, "padua-juliet").await;
    romeo.befriend(&juliet).await;
    settle(&[&romeo, &juliet]).await;
    (romeo, juliet)
}

/// Waits until the repairs after the start are over, and forgets what the users have received.
async fn settle(users: &[&User]) {
    sleep(seconds(30)).await;
    for user in users.iter() {
        drop(user.take());
    }
}

fn from(address: &str) -> String {
    format!("from='{address}'")
}

/// The presence of an address that the user has received within the next minute, in order.
/// `true`: available.
async fn presence_of(user: &User, address: &str) -> Vec<bool> {
    sleep(seconds(60)).await;
    let presences = user
        .take()
        .into_iter()
        .filter(|it| it.name == "presence" && it.has(&from(address)));
    presences.map(|it| !it.has(UNAVAILABLE)).collect()
}

#[test]
fn contacts_are_hidden_during_a_cut_and_have_their_new_state_afterwards() {
    simulate(Layout::default(), async |world| {
        let (romeo, juliet) = friends(&world).await;
        let phone = world
            .connect(PADUA, 0, "padua-juliet", "phone")
            .await
            .unwrap();
        world.cut_off(PADUA);
        // This presence enters the log before the link is down, and arrives when it is outdated.
        phone.send("<presence/>");
        romeo
            .expect_all(&[UNAVAILABLE, &from(&juliet.address)])
            .await;
        juliet
            .expect_all(&[UNAVAILABLE, &from(&romeo.address)])
            .await;
        let phone_address = phone.address.clone();
        drop(phone);
        juliet.send("<presence><status>on the balcony</status></presence>");
        sleep(seconds(30)).await;
        world.heal();
        romeo
            .expect_all(&["on the balcony", &from(&juliet.address)])
            .await;
        assert_eq!(presence_of(&romeo, &phone_address).await, [true, false]);
        let shown = presence_of(&juliet, &romeo.address).await;
        assert!(!shown.is_empty() && !shown.contains(&false), "{shown:?}");
    });
}

#[test]
fn directed_presence_returns_after_a_cut() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        romeo.send(&format!(
            "<presence to='{}'><status>in the orchard</status></presence>",
            juliet.bare()
        ));
        juliet.expect("in the orchard").await;
        settle(&[&juliet]).await;
        world.cut_off(PADUA);
        juliet
            .expect_all(&[UNAVAILABLE, &from(&romeo.address)])
            .await;
        world.heal();
        juliet.expect("in the orchard").await;
    });
}

#[test]
fn a_client_that_logs_in_during_a_cut_gets_the_last_items_afterwards() {
    const NODE: &str = "<pubsub xmlns='http://jabber.org/protocol/pubsub'>";
    simulate(Layout::default(), async |world| {
        let (romeo, juliet) = friends(&world).await;
        let item = "<item><mood xmlns='urn:example'>banished</mood></item>";
        romeo
            .ask(
                "set",
                "",
                &format!("{NODE}<publish node='mood'>{item}</publish></pubsub>"),
            )
            .await;
        let subscribe = format!(
            "{NODE}<subscribe node='mood' jid='{}'/></pubsub>",
            juliet.bare()
        );
        assert!(
            juliet
                .ask("set", romeo.bare(), &subscribe)
                .await
                .has("type='result'")
        );
        world.cut_off(PADUA);
        sleep(seconds(30)).await;
        let phone = world
            .connect(PADUA, 0, "padua-juliet", "phone")
            .await
            .unwrap();
        phone.send("<presence/>");
        assert!(phone.within(seconds(100), &["banished"]).await.is_none());
        world.heal();
        phone.expect("banished").await;
        phone
            .expect_all(&["<presence", &from(&romeo.address)])
            .await;
    });
}

/// Regression: a node repeated only the probes of a fixed time before it had
/// noticed the cut itself.
#[test]
fn a_client_gets_the_last_items_however_late_its_next_node_notices_the_cut() {
    const NODE: &str = "<pubsub xmlns='http://jabber.org/protocol/pubsub'>";
    simulate(
        Layout {
            nodes: [1, 2, 1],
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let item = "<item><mood xmlns='urn:example'>banished</mood></item>";
            romeo
                .ask(
                    "set",
                    "",
                    &format!("{NODE}<publish node='mood'>{item}</publish></pubsub>"),
                )
                .await;
            let names = Vec::from_iter((0..6).map(|number| format!("mantua-guest{number}")));
            for name in &names {
                let guest = world.user(MANTUA, name).await;
                guest.befriend(&romeo).await;
                let subscribe = format!(
                    "{NODE}<subscribe node='mood' jid='{}'/></pubsub>",
                    guest.bare()
                );
                assert!(
                    guest
                        .ask("set", romeo.bare(), &subscribe)
                        .await
                        .has("type='result'")
                );
            }
            sleep(seconds(60)).await;

            world.links.cut_node(MANTUA, 1, VERONA);
            sleep(seconds(30)).await;
            let mut phones = vec![];
            for name in &names {
                let phone = world.connect(MANTUA, 0, name, "phone").await.unwrap();
                phone.send("<presence/>");
                phones.push(phone);
            }
            sleep(seconds(90)).await;
            phones.retain(|phone| phone.take().iter().all(|it| !it.has("banished")));
            assert!(
                !phones.is_empty(),
                "no session was on the node without a link"
            );

            world.cut(MANTUA, VERONA);
            world.site(MANTUA).nodes.kill(1, false);
            sleep(seconds(30)).await;
            world.heal();

            for phone in &phones {
                phone.expect("banished").await;
            }
        },
    );
}

#[test]
fn occupants_stay_through_a_cut_and_slow_mode_accepts_their_backlog() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        let hall = room("hall");
        romeo.enter(&hall, "R").await;
        let field = "<field var='muc#roomconfig_slow_mode_duration'><value>10</value></field>";
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
        romeo
            .ask(
                "set",
                &hall,
                &format!("<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>"),
            )
            .await;
        settle(&[]).await;
        juliet.enter(&hall, "J").await;
        settle(&[&romeo, &juliet]).await;
        world.cut_off(PADUA);
        for (body, pause) in [("first", 15), ("second", 1), ("hasty", 15)] {
            juliet.say(&hall, body);
            romeo.say(&hall, &format!("after-{body}"));
            sleep(seconds(pause)).await;
        }
        assert!(
            juliet
                .ask("get", &format!("{hall}/J"), PING)
                .await
                .has("remote-server-timeout")
        );
        world.heal();
        romeo.expect("<body>second").await;
        juliet.expect("<body>after-hasty").await;
        juliet.expect_all(&["id='hasty'", "policy-violation"]).await;
        assert_eq!(presence_of(&romeo, &format!("{hall}/J")).await, [false; 0]);
        assert!(juliet.take().iter().all(|it| !it.has(UNAVAILABLE)));
    });
}

#[test]
fn a_restarted_site_leaves_no_ghosts_and_its_rooms_ask_clients_to_enter_again() {
    for is_cut_off in [false, true] {
        simulate(Layout::default(), async move |world| {
            let (romeo, juliet) = friends(&world).await;
            let hall = room("hall");
            let tomb = room("padua-tomb");
            romeo.enter(&hall, "R").await;
            juliet.enter(&tomb, "J").await;
            settle(&[]).await;
            juliet.enter(&hall, "J").await;
            romeo.enter(&tomb, "R").await;
            settle(&[&romeo]).await;
            if is_cut_off {
                world.cut_off(PADUA);
            }
            world.restart(PADUA).await;
            sleep(seconds(if is_cut_off { 60 } else { 0 })).await;
            world.heal();
            romeo
                .expect_all(&[UNAVAILABLE, &from(&format!("{hall}/J")), "code='333'"])
                .await;
            romeo
                .expect_all(&[
                    UNAVAILABLE,
                    &from(&format!("{tomb}/R")),
                    "code='333'",
                    "code='110'",
                ])
                .await;
            romeo
                .expect_all(&[UNAVAILABLE, &from(&juliet.address)])
                .await;
            romeo.enter(&tomb, "R").await;
            assert_eq!(presence_of(&romeo, &format!("{tomb}/R")).await, [false; 0]);
        });
    }
}

#[test]
fn a_client_that_enters_a_lost_room_before_the_repair_learns_of_the_loss() {
    simulate(
        Layout {
            nodes: [1, 1, 1],
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(PADUA, "padua-juliet").await;
            let hall = room("hall");
            romeo.enter(&hall, "R").await;
            assert!(world.wait_home(&hall, VERONA, seconds(10)).await);
            assert!(!juliet.enter(&hall, "J").await.has(UNAVAILABLE));
            assert!(world.wait_for_empty_backlogs(seconds(30)).await);

            world.kill(VERONA, false);
            juliet.send(&format!(
                "<presence to='{hall}/J'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
            ));
            juliet.acknowledged().await;
            world.start(VERONA);

            assert_eq!(
                presence_of(&juliet, &format!("{hall}/J")).await,
                [false, true]
            );
        },
    );
}

#[test]
fn a_client_keeps_no_occupant_from_late_presence_for_its_previous_session() {
    simulate(
        Layout {
            nodes: [1, 1, 1],
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let nurse = world.user(VERONA, "nurse").await;
            let juliet = world.user(PADUA, "padua-juliet").await;
            let hall = room("hall");
            romeo.enter(&hall, "R").await;
            settle(&[]).await;
            juliet.enter(&hall, "J").await;

            world.cut_one_way(VERONA, PADUA);
            nurse.enter(&hall, "N").await;
            for (user, nick) in [(juliet, "J"), (nurse, "N")] {
                drop(user);
                romeo
                    .expect_all(&[UNAVAILABLE, &from(&format!("{hall}/{nick}"))])
                    .await;
            }
            let juliet = world.connect(PADUA, 0, "padua-juliet", "r").await.unwrap();
            juliet.send(&format!(
                "<presence to='{hall}/J'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
            ));
            juliet.acknowledged().await;
            world.heal();
            sleep(seconds(60)).await;

            let presences =
                Vec::from_iter(juliet.take().into_iter().filter(|it| it.name == "presence"));
            let after_removal = presences
                .rsplit(|it| it.has(UNAVAILABLE) && it.has("code='110'"))
                .next();
            let shown = Vec::from_iter(
                after_removal
                    .unwrap()
                    .iter()
                    .filter_map(|it| it.attr("from")),
            );
            assert_eq!(shown, [format!("{hall}/R"), format!("{hall}/J")]);
        },
    );
}

/// Regression: the account had ignored the room's first presence, which ends earlier occupancies.
/// Its repetition ended the new one.
#[test]
fn a_new_occupant_stays_if_a_node_dies_before_the_cursor_is_stored() {
    for dead in 0..2 {
        simulate(
            Layout {
                nodes: [1, 2, 1],
                ..Layout::default()
            },
            async move |world| {
                let romeo = world.user(VERONA, "romeo").await;
                let hall = room("hall");
                romeo.enter(&hall, "R").await;
                let mut guests = vec![];
                for number in 0..6 {
                    let name = format!("mantua-guest{number}");
                    drop(world.user(MANTUA, &name).await);
                    guests.push(world.connect(MANTUA, 1 - dead, &name, "r").await.unwrap());
                }
                sleep(seconds(30)).await;

                for (number, guest) in guests.iter().enumerate() {
                    guest.send(&format!(
                    "<presence to='{hall}/{number}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
                ));
                }
                for guest in &guests {
                    guest.expect("<subject").await;
                }
                world.site(MANTUA).nodes.kill(dead, true);
                sleep(seconds(30)).await;

                assert!(
                    guests
                        .iter()
                        .flat_map(|guest| guest.take())
                        .all(|it| !it.has(UNAVAILABLE))
                );
            },
        );
    }
}

#[test]
fn a_repair_is_repeated_however_late_a_view_removes_a_dead_node() {
    simulate(
        Layout {
            nodes: [3, 1, 1],
            ..Layout::default()
        },
        async |world| {
            let juliet = world.user(PADUA, "padua-juliet").await;
            let mut contacts = vec![];
            for number in 0..8 {
                contacts.push(world.user(VERONA, &format!("guest{number}")).await);
                contacts[number].befriend(&juliet).await;
            }
            settle(&Vec::from_iter(&contacts)).await;

            // Without the store, the site gets no new view.
            let verona = world.site(VERONA);
            verona.store.set_unavailable(true);
            verona.nodes.kill(2, false);
            world.cut_off(PADUA);
            sleep(seconds(40)).await;
            verona.store.set_unavailable(false);

            for contact in &contacts {
                contact
                    .expect_all(&[UNAVAILABLE, &from(&juliet.address)])
                    .await;
            }
        },
    );
}

/// One node lacks the store before its site crashes. Returns whether a room has sent a message that
/// it has not stored.
async fn crash_with_unstored_room_messages(world: World, node: usize) -> bool {
    let romeo = world.user(VERONA, "romeo").await;
    let juliet = world.user(PADUA, "padua-juliet").await;
    let halls = Vec::from_iter((0..8).map(|number| room(&format!("hall{number}"))));
    for hall in &halls {
        romeo.enter(hall, "R").await;
        assert!(world.wait_home(hall, VERONA, seconds(10)).await);
        juliet.enter(hall, "J").await;
    }
    settle(&[&juliet]).await;

    let store = world.site(VERONA).store;
    store.cut(node, true);
    for hall in halls.iter() {
        juliet.say(hall, &format!("early-{hall}"));
    }
    sleep(seconds(1)).await;
    world.kill(VERONA, false);
    let mut received = juliet.take();
    let is_unstored = |id: &str| {
        id.starts_with("early-") && store.find(id).iter().all(|(table, _)| table == "site-log")
    };
    let has_unstored = received
        .iter()
        .filter_map(|it| it.attr("id"))
        .any(is_unstored);

    juliet.say(&halls[0], "backlog");
    store.heal();
    world.start(VERONA);
    juliet
        .expect_all(&["type='groupchat'", "<body>backlog"])
        .await;
    assert!(world.wait_for_empty_backlogs(seconds(30)).await);

    received.extend(juliet.take());
    for id in halls.iter().map(|hall| format!("early-{hall}")) {
        let count = |kind| {
            received
                .iter()
                .filter(|it| it.has(&id) && it.attr("type") == Some(kind))
                .count()
        };
        assert!(count("groupchat") <= 1, "{id} is repeated");
        assert_eq!(count("error"), usize::from(is_unstored(&id)), "{id}");
    }
    has_unstored
}

#[test]
fn a_room_does_not_send_a_message_again_after_the_crash_of_its_site() {
    let play = |node| {
        simulate(Layout::default(), async move |world| {
            crash_with_unstored_room_messages(world, node).await
        })
    };

    // The node without the store must run a room, but neither its outbox nor the inbox.
    assert!(
        (0..3).any(play),
        "each message was stored before it was sent"
    );
}

#[test]
fn lost_nodes_of_one_site_do_not_affect_the_users_of_another() {
    simulate(
        Layout {
            nodes: [5, 1, 1],
            ..Layout::default()
        },
        async |world| {
            let juliet = world.user(PADUA, "padua-juliet").await;
            let hall = room("padua-hall");
            juliet.enter(&hall, "J").await;
            let mut locals = vec![];
            for number in 0..12 {
                locals.push(world.user(VERONA, &format!("guest{number}")).await);
                locals[number].befriend(&juliet).await;
                locals[number].enter(&hall, &format!("G{number}")).await;
            }
            settle(&locals.iter().chain([&juliet]).collect::<Vec<_>>()).await;
            for node in [3, 4] {
                world.site(VERONA).nodes.kill(node, false);
            }
            sleep(seconds(90)).await;
            let seen = juliet.take();
            for (number, user) in locals.iter().enumerate() {
                let is_gone = |address: &str| {
                    seen.iter()
                        .any(|it| it.has(UNAVAILABLE) && it.has(&from(address)))
                };
                let is_lost = user.end().is_some();
                assert_eq!(
                    (
                        is_gone(&user.address),
                        is_gone(&format!("{hall}/G{number}"))
                    ),
                    (is_lost, is_lost)
                );
                let is_about_padua =
                    |it: &String| it.contains(&from(juliet.bare())) || it.contains("code='110'");
                assert!(
                    is_lost
                        || !user
                            .take()
                            .iter()
                            .any(|it| it.has(UNAVAILABLE) && is_about_padua(&it.xml))
                );
            }
            assert!(
                locals.iter().any(|user| user.end().is_some()),
                "no session had both copies on these nodes"
            );
        },
    );
}

/// One node refuses connections and is removed at once. The other is silent, and a
/// later view removes it.
#[test]
fn contacts_and_rooms_are_told_when_an_owner_and_its_backup_leave_in_separate_views() {
    const USERS: usize = 60;
    simulate(
        Layout {
            nodes: [5, 1, 1],
            table: |_| None,
            ..Layout::default()
        },
        async |world| {
            let mut users = vec![];
            for number in 0..USERS {
                users.push(world.user(VERONA, &format!("guest{number}")).await);
            }
            // Each user shares a subscription and a room with the next one.
            let pairs =
                || (1..USERS).map(|number| (number - 1, number, room(&format!("hall{number}"))));
            for (one, other, hall) in pairs() {
                users[one].befriend(&users[other]).await;
                for number in [one, other] {
                    users[number].enter(&hall, &format!("G{number}")).await;
                }
            }
            settle(&users.iter().collect::<Vec<_>>()).await;
            let nodes = world.site(VERONA).nodes;
            let epoch = || nodes.ask(0, muster_actors::System::epoch).unwrap();
            let before = epoch();
            nodes.kill(3, false);
            nodes.kill(4, true);
            sleep(seconds(30)).await;
            assert_eq!(
                epoch(),
                before.next().next(),
                "each node leaves in its own view"
            );
            let seen: Vec<_> = users.iter().map(User::take).collect();
            let mut lost_occupants = 0;
            let mut lost_rooms = 0;
            let both_ways = pairs()
                .flat_map(|(one, other, hall)| [(one, other, hall.clone()), (other, one, hall)]);
            for (me, other, hall) in both_ways.filter(|(me, ..)| users[*me].end().is_none()) {
                let is_gone = |address: &str| {
                    seen[me]
                        .iter()
                        .any(|it| it.has(UNAVAILABLE) && it.has(&from(address)))
                };
                let is_lost = users[other].end().is_some();
                assert_eq!(
                    is_gone(users[other].bare()),
                    is_lost,
                    "guest{other} at guest{me}"
                );
                let body = format!("from-{me}-to-{other}.");
                users[me].say(&hall, &body);
                let is_inside = users[me]
                    .within(seconds(5), &["type='groupchat'", &body])
                    .await
                    .is_some();
                assert_eq!(
                    is_gone(&format!("{hall}/G{me}")),
                    !is_inside,
                    "{hall} at guest{me}"
                );
                assert_eq!(
                    is_gone(&format!("{hall}/G{other}")),
                    is_lost && is_inside,
                    "G{other} at guest{me}"
                );
                lost_occupants += usize::from(is_lost && is_inside);
                lost_rooms += usize::from(!is_inside);
            }
            assert!(
                lost_occupants > 0 && lost_rooms > 0,
                "too few entities had both copies on these nodes"
            );
        },
    );
}

#[test]
fn occupants_enter_again_after_stanzas_of_their_room_have_expired() {
    let layout = Layout {
        configure: |_, options| options.links.backlog_seconds_max = 60,
        ..Layout::default()
    };
    simulate(layout, async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        let hall = room("hall");
        let nurse = world.user(VERONA, "nurse").await;
        romeo.enter(&hall, "R").await;
        nurse.enter(&hall, "N").await;
        settle(&[]).await;
        juliet.enter(&hall, "J").await;
        settle(&[&romeo, &juliet]).await;
        world.cut_off(PADUA);
        drop(nurse);
        sleep(seconds(300)).await;
        assert_eq!(presence_of(&romeo, &format!("{hall}/J")).await, [false; 0]);
        world.heal();
        juliet
            .expect_all(&[UNAVAILABLE, &from(&format!("{hall}/J")), "code='333'"])
            .await;
        juliet.enter(&hall, "J").await;
        assert_eq!(
            presence_of(&romeo, &format!("{hall}/J")).await,
            [false, true]
        );
        assert!(juliet.take().iter().all(|it| !it.has(UNAVAILABLE)));
    });
}

/// Six clients at this node of Mantua, in a room of another site. Their sessions are on both nodes.
async fn guests_in(world: &World, hall: &str, node: usize) -> Vec<User> {
    let mut guests = vec![];
    for number in 0..6 {
        let name = format!("mantua-guest{number}");
        drop(world.user(MANTUA, &name).await);
        guests.push(world.connect(MANTUA, node, &name, "r").await.unwrap());
        guests[number].enter(hall, &name).await;
    }
    settle(&Vec::from_iter(&guests)).await;
    guests
}

/// Regression: the inbox confirmed the notice of the loss before the sessions had left the room.
#[test]
fn occupants_learn_of_lost_traffic_if_their_node_dies_during_the_repair() {
    let layout = Layout {
        nodes: [1, 2, 1],
        configure: |_, options| options.links.backlog_seconds_max = 60,
        ..Layout::default()
    };
    for (dead, millis) in [(0, 42), (1, 42), (0, 200), (1, 200)] {
        simulate(layout.clone(), async move |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let hall = room("hall");
            romeo.enter(&hall, "R").await;
            assert!(world.wait_home(&hall, VERONA, seconds(10)).await);
            let guests = guests_in(&world, &hall, 1 - dead).await;

            world.cut(VERONA, MANTUA);
            sleep(seconds(20)).await;
            romeo.say(&hall, "lost");
            sleep(seconds(200)).await;
            world.heal();

            let reports_loss = || {
                let written = world.links.written(VERONA, MANTUA);
                written
                    .split("lost_senders\":[")
                    .skip(1)
                    .any(|slots| !slots.starts_with(']'))
            };
            timeout(seconds(30), async {
                while !reports_loss() {
                    sleep(Duration::from_millis(2)).await;
                }
            })
            .await
            .unwrap();
            sleep(Duration::from_millis(millis)).await;
            world.site(MANTUA).nodes.kill(dead, true);

            for guest in &guests {
                guest
                    .expect_all(&[UNAVAILABLE, "code='110'", "code='333'"])
                    .await;
            }
        });
    }
}

/// Regression: each node told only its own sessions of a recovery, and only once.
#[test]
fn occupants_learn_of_a_recovery_if_their_node_dies_during_the_repair() {
    simulate(
        Layout {
            nodes: [1, 2, 1],
            ..Layout::default()
        },
        async |world| {
            let juliet = world.user(PADUA, "padua-juliet").await;
            let tomb = room("padua-tomb");
            juliet.enter(&tomb, "J").await;
            let guests = guests_in(&world, &tomb, 0).await;
            let standby = world.site(PADUA).store.snapshot();
            let before = world.generations(MANTUA, PADUA)[0];

            world.kill(PADUA, true);
            let interrupt = async {
                let is_known = || {
                    world
                        .generations(MANTUA, PADUA)
                        .iter()
                        .all(|it| *it > before)
                };
                assert!(world.until(seconds(60), is_known).await);
                // The cut keeps the checks of the room from removing the clients.
                world.cut(MANTUA, PADUA);
                world.site(MANTUA).nodes.kill(1, true);
            };
            tokio::join!(world.recover(PADUA, &standby), interrupt);

            for guest in &guests {
                guest
                    .expect_all(&[UNAVAILABLE, "code='110'", "code='333'"])
                    .await;
            }
        },
    );
}

#[test]
fn occupants_leave_if_the_backlog_of_a_third_site_fills_their_link() {
    let configure = |site, options: &mut Options| {
        if site == VERONA {
            options.links.sender_bytes_max = 4_096;
        }
    };
    simulate(
        Layout {
            nodes: [1, 1, 1],
            configure,
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let nurse = world.user(MANTUA, "mantua-nurse").await;
            let juliet = world.user(PADUA, "padua-juliet").await;
            let hall = room("hall");
            for (user, nick) in [(&romeo, "R"), (&nurse, "N"), (&juliet, "J")] {
                user.enter(&hall, nick).await;
                settle(&[user]).await;
            }

            world.cut_off(PADUA);
            for number in 0..30 {
                juliet.say(&hall, &format!("n{number}"));
            }
            sleep(seconds(20)).await;
            world.heal();

            romeo.expect("<body>n29").await;
            nurse
                .expect_all(&[UNAVAILABLE, &from(&format!("{hall}/N")), "code='333'"])
                .await;
            assert!(nurse.take().iter().all(|it| !it.has("<body>n29")));
        },
    );
}

#[test]
fn a_client_whose_confirmation_has_expired_leaves_no_ghost() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        let hall = room("hall");
        romeo.enter(&hall, "R").await;
        settle(&[]).await;
        world.cut_one_way(VERONA, PADUA);
        juliet.send(&format!(
            "<presence to='{hall}/J'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
        ));
        romeo.expect(&from(&format!("{hall}/J"))).await;
        sleep(seconds(20)).await;
        world.skip(seconds(7 * 86_400));
        sleep(seconds(15)).await;
        world.heal();
        for user in [&romeo, &juliet] {
            user.expect_all(&[UNAVAILABLE, &from(&format!("{hall}/J")), "code='333'"])
                .await;
        }
    });
}

#[test]
fn a_replayed_request_to_enter_does_not_hide_the_loss_of_a_room() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        let tomb = room("padua-tomb");
        juliet.enter(&tomb, "J").await;
        sleep(seconds(2)).await;
        let standby = world.site(PADUA).store.snapshot();
        romeo.enter(&tomb, "R").await;
        sleep(seconds(2)).await;
        world.kill(PADUA, true);
        world.recover(PADUA, &standby).await;
        romeo
            .expect_all(&[UNAVAILABLE, &from(&format!("{tomb}/R")), "code='333'"])
            .await;
    });
}

#[test]
fn a_message_for_an_occupant_that_has_left_does_not_cross_back() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        let hall = room("hall");
        romeo.enter(&hall, "R").await;
        sleep(seconds(2)).await;
        juliet.enter(&hall, "J").await;
        romeo.say(&hall, "farewell");
        drop(juliet);
        sleep(seconds(2)).await;
        let returned = world.links.written(PADUA, VERONA);
        assert!(returned.contains("farewell") && !returned.contains("<body>farewell"));
    });
}
