//! The logs between sites: latency, exactly-once delivery through faults, limits, and backlogs.

use muster_actors::storage::Batch;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::events::{EVENTS, Receiver};
use muster_proto::options::Options;
use muster_proto::session::offline::OFFLINE;
use muster_proto::site::entry::SITE_UNREADABLE;
use muster_proto::site::outbox::SITE_LOG;
use muster_proto::site::{Partition, outbox};
use muster_proto::store::{Key, Write};
use muster_sites::HasSite;
use tokio::time::Instant;

use super::*;

const DAY: Duration = seconds(86_400);

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// The numbers in the bodies `<body>n1</body>`, `<body>n2</body>`… of these stanzas.
fn numbers<T: AsRef<[u8]>>(stanzas: impl IntoIterator<Item = T>) -> Vec<u32> {
    let number = |xml: T| {
        String::from_utf8_lossy(xml.as_ref())
            .split_once("<body>n")?
            .1
            .split('<')
            .next()?
            .parse()
            .ok()
    };
    stanzas.into_iter().filter_map(number).collect()
}

fn received(user: &User) -> Vec<u32> {
    numbers(user.take().into_iter().map(|element| element.xml))
}

async fn stored(world: &World, site: SiteId, name: &'static str, owner: &str) -> Vec<u32> {
    numbers(world.site(site).store.log(Key::new(name, owner)).await)
}

async fn backlog(world: &World, from: SiteId, to: SiteId) -> u64 {
    world
        .on_site(from, async move |system| {
            system.site().logs.site_backlog(to).await.entries
        })
        .await
        .unwrap()
}

async fn await_empty(world: &World, from: SiteId, to: SiteId) {
    for _ in 0..120 {
        sleep(seconds(1)).await;
        if backlog(world, from, to).await == 0 {
            return;
        }
    }
    panic!("the backlog stays");
}

/// Sends numbered messages, one in each period.
async fn chat(user: &User, to: &str, numbers: std::ops::Range<u32>, period: Duration) {
    for number in numbers {
        user.chat(to, &format!("n{number}"));
        sleep(period).await;
    }
}

#[test]
fn a_message_takes_one_delay_and_crosses_once() {
    simulate(
        Layout {
            delay: millis(75),
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(MANTUA, "mantua-juliet").await;
            let nurse = world.user(MANTUA, "mantua-nurse").await;
            for (user, nick) in [(&romeo, "romeo"), (&juliet, "juliet"), (&nurse, "nurse")] {
                user.enter(&room("ball"), nick).await;
            }
            sleep(seconds(5)).await;
            let began = Instant::now();
            romeo.chat(juliet.bare(), "letter");
            assert!(!juliet.expect("letter").await.has("urn:xmpp:delay"));
            assert!(
                (millis(75)..millis(125)).contains(&began.elapsed()),
                "{:?}",
                began.elapsed()
            );
            romeo.say(&room("ball"), "speech");
            juliet.expect("speech").await;
            nurse.expect("speech").await;
            let written = world.links.written(VERONA, MANTUA);
            assert_eq!(
                ["<body>letter", "<body>speech"].map(|body| written.matches(body).count()),
                [1, 1]
            );
        },
    );
}

#[test]
fn a_link_carries_5000_messages_a_second_at_a_round_trip_of_150_ms() {
    simulate(
        Layout {
            nodes: [1, 1, 1],
            delay: millis(75),
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(MANTUA, "mantua-juliet").await;
            sleep(seconds(5)).await;
            let began = Instant::now();
            // One sender uses one partition.
            for tick in 0..100 {
                tokio::time::sleep_until(began + millis(4) * tick).await;
                for index in 0..20 {
                    romeo.chat(juliet.bare(), &format!("n{}", tick * 20 + index))
                }
            }
            sleep(millis(150)).await;
            assert_eq!(received(&juliet), Vec::from_iter(0..2_000));
        },
    );
}

#[test]
fn messages_arrive_once_and_in_order_whichever_node_dies() {
    for (seed, (site, place)) in (0..).zip([(VERONA, 1), (VERONA, 2), (MANTUA, 1), (MANTUA, 2)]) {
        simulate(
            Layout {
                seed,
                nodes: [3, 3, 1],
                ..Layout::default()
            },
            async move |world| {
                let juliet = world.user(MANTUA, "mantua-juliet").await;
                let mut senders = vec![];
                for index in 0..4 {
                    senders.push(world.user(VERONA, &format!("romeo{index}")).await);
                }
                for number in 0..100 {
                    for (index, sender) in (0..).zip(&senders) {
                        sender.chat(juliet.bare(), &format!("n{}", index * 1_000 + number));
                    }
                    sleep(millis(7)).await;
                    match number {
                        40 => world.site(site).nodes.kill(place, seed % 2 == 0),
                        70 => world.links.reset(VERONA, MANTUA),
                        _ => {}
                    }
                }
                sleep(seconds(25)).await;
                for mut numbers in [
                    received(&juliet),
                    stored(&world, MANTUA, ARCHIVE.name, juliet.bare()).await,
                ] {
                    numbers.sort_by_key(|number| number / 1_000);
                    let sent = (0..4).flat_map(|index| index * 1_000..index * 1_000 + 100);
                    assert_eq!(numbers, Vec::from_iter(sent), "seed {seed}");
                }
            },
        );
    }
}

#[test]
fn a_restarted_site_stores_no_message_twice() {
    for site in [PADUA, MANTUA] {
        simulate(Layout::default(), async move |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = format!("{}-juliet", name(site));
            world.create_account(site, &juliet).await.unwrap();
            let juliet = account(&juliet);
            let ball = room(&format!("{}-ball", name(site)));
            let host = world.user(site, &format!("{}-host", name(site))).await;
            host.enter(&ball, "host").await;
            romeo.enter(&ball, "romeo").await;
            for number in 0..40 {
                romeo.chat(&juliet, &format!("n{number}"));
                romeo.say(&ball, &format!("n{number}"));
                sleep(millis(10)).await;
            }
            world.kill(site, false);
            // The cursor is lost, so the outbox repeats all entries.
            let cursors = Partition::all().map(|partition| {
                muster_proto::site::inbox::Inbox::select(VERONA, partition)
                    .query
                    .key()
                    .clone()
            });
            world
                .site(site)
                .store
                .put(Batch::unfenced(cursors.map(Write::Remove).collect()))
                .await;
            assert!(stored(&world, site, HISTORY.name, &ball).await.len() > 20);
            world.start(site);
            world.wait_ready(site).await;
            await_empty(&world, VERONA, site).await;
            for name in [ARCHIVE.name, OFFLINE.name] {
                assert_eq!(
                    stored(&world, site, name, &juliet).await,
                    Vec::from_iter(0..40),
                    "{name}"
                );
            }
            // The repeated presence makes romeo an occupant again. A message that the room was just
            // taking is refused, because occupants can have it already.
            await_empty(&world, site, VERONA).await;
            let errors = romeo
                .take()
                .into_iter()
                .filter(|it| it.has("<internal-server-error"));
            let refused = numbers(errors.map(|it| it.xml));
            let accepted = Vec::from_iter((0..40).filter(|number| !refused.contains(number)));
            assert_eq!(stored(&world, site, HISTORY.name, &ball).await, accepted);
            assert!(accepted.contains(&39), "the backlog is not refused");
        });
    }
}

#[test]
fn a_restarted_site_records_no_room_message_twice_in_a_journal() {
    let configure =
        |_, options: &mut Options| options.receivers = vec![Receiver::journal("vault", &["*"])];
    simulate(
        Layout {
            nodes: [1, 1, 1],
            configure,
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(PADUA, "padua-juliet").await;
            let hall = room("hall");
            romeo.enter(&hall, "R").await;
            assert!(world.wait_home(&hall, VERONA, seconds(10)).await);
            juliet.enter(&hall, "J").await;
            sleep(seconds(30)).await;

            for number in 0..12 {
                romeo.say(&hall, &format!("n{number}"));
                sleep(millis(10)).await;
            }
            world.cut_off(PADUA);
            world.restart(PADUA).await;
            let _juliet = world.connect(PADUA, 0, "padua-juliet", "r").await.unwrap();
            world.heal();
            await_empty(&world, VERONA, PADUA).await;

            let records = |number| {
                let found = world.site(PADUA).store.find(&format!("<body>n{number}<"));
                found
                    .iter()
                    .filter(|(table, _)| table == EVENTS.name)
                    .count()
            };
            assert_eq!(Vec::from_iter((0..12).map(records)), [1; 12]);
        },
    );
}

/// A receiver can forget the keys of its inputs during a long cut. The restart has the same effect.
#[test]
fn an_inbox_without_a_connection_stores_the_cursor_of_all_routed_entries() {
    simulate(
        Layout {
            nodes: [1, 1, 1],
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(MANTUA, "mantua-juliet").await;
            let to = juliet.bare().to_owned();
            sleep(seconds(30)).await;

            for number in 0..12 {
                romeo.send(&format!(
                    "<message type='headline' to='{to}'><body>n{number}</body></message>"
                ));
                sleep(millis(10)).await;
            }
            world.links.reset(VERONA, MANTUA);
            world.cut_off(MANTUA);
            sleep(seconds(5)).await;
            let mut numbers = received(&juliet);

            world.restart(MANTUA).await;
            let juliet = world
                .connect(MANTUA, 0, "mantua-juliet", "r")
                .await
                .unwrap();
            juliet.send("<presence/>");
            juliet.expect("<presence").await;
            world.heal();
            await_empty(&world, VERONA, MANTUA).await;

            numbers.extend(received(&juliet));
            assert_eq!(numbers, Vec::from_iter(0..12));
        },
    );
}

/// Nothing stores a headline, so only the cursor can prevent its repetition after the restart.
#[test]
fn a_site_that_stops_in_order_stores_the_cursor_of_all_routed_entries() {
    simulate(
        Layout {
            nodes: [1, 1, 1],
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(MANTUA, "mantua-juliet").await;
            let nodes = world.site(MANTUA).nodes;
            let to = juliet.bare().to_owned();
            sleep(seconds(5)).await;
            let send = async {
                for number in 0..100 {
                    romeo.send(&format!(
                        "<message type='headline' to='{to}'><body>n{number}</body></message>"
                    ));
                    sleep(millis(7)).await;
                }
            };
            let stop = async {
                juliet.expect("<body>n20<").await;
                nodes.drain(0).await;
            };
            tokio::join!(send, stop);
            sleep(seconds(1)).await;
            let last = received(&juliet).into_iter().fold(20, u32::max);
            world.cut_off(MANTUA);
            world.start(MANTUA);
            world.wait_ready(MANTUA).await;
            let juliet = world
                .connect(MANTUA, 0, "mantua-juliet", "r")
                .await
                .unwrap();
            juliet.send("<presence/>");
            juliet.expect("<presence").await;
            world.heal();
            await_empty(&world, VERONA, MANTUA).await;
            assert_eq!(received(&juliet), Vec::from_iter(last + 1..100));
        },
    );
}

#[test]
fn a_backlog_survives_restarts_and_handovers_and_needs_no_new_input() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        world.cut_off(PADUA);
        chat(&romeo, juliet.bare(), 0..10, millis(1)).await;
        assert_eq!(
            romeo.acknowledged().await,
            11,
            "the acknowledgement does not wait for the other site"
        );
        world.restart(VERONA).await;
        let romeo = world.connect(VERONA, 0, "romeo", "r").await.unwrap();
        chat(&romeo, juliet.bare(), 10..15, millis(1)).await;
        world.site(VERONA).nodes.drain(1).await;
        chat(&romeo, juliet.bare(), 15..20, millis(1)).await;
        sleep(seconds(20)).await;
        assert!(backlog(&world, VERONA, PADUA).await >= 20);
        world.skip(2 * DAY);
        world.heal();
        await_empty(&world, VERONA, PADUA).await;
        let messages = juliet.take();
        assert!(
            messages
                .iter()
                .all(|it| !it.has("<body>") || it.xml.matches("urn:xmpp:delay").count() == 1)
        );
        assert_eq!(
            numbers(messages.into_iter().map(|element| element.xml)),
            Vec::from_iter(0..20)
        );
    });
}

#[test]
fn requests_fail_during_a_cut_and_messages_are_refused_or_expire() {
    let configure = |_, options: &mut Options| options.links.sender_bytes_max = 4_096;
    simulate(
        Layout {
            configure,
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(MANTUA, "mantua-juliet").await;
            world.cut_off(MANTUA);
            // The first request expires. The second finds that the link is down.
            for (time, is_down) in [
                (seconds(29)..seconds(32), false),
                (seconds(0)..seconds(1), true),
            ] {
                let began = Instant::now();
                let answer = romeo
                    .ask("get", juliet.bare(), "<ping xmlns='urn:xmpp:ping'/>")
                    .await;
                assert!(
                    answer.has("remote-server-timeout") && answer.has("mantua"),
                    "{}",
                    answer.xml
                );
                let detail = "<site-unreachable xmlns='muster:errors:0' site='mantua'/>";
                assert_eq!(answer.has(detail), is_down, "{}", answer.xml);
                assert!(time.contains(&began.elapsed()), "{:?}", began.elapsed());
            }
            let typing = "<composing xmlns='http://jabber.org/protocol/chatstates'/>";
            romeo.send(&format!(
                "<message to='{}' type='chat'>{typing}</message>",
                juliet.bare()
            ));
            chat(&romeo, juliet.bare(), 0..40, millis(10)).await;
            sleep(seconds(1)).await;
            let errors = romeo.take();
            assert!(
                errors
                    .iter()
                    .all(|it| it.has("type='wait'") && it.has("wait for the site mantua"))
            );
            let refused = numbers(errors.into_iter().map(|element| element.xml));
            assert!(
                refused[0] > 5 && refused == Vec::from_iter(refused[0]..40),
                "{refused:?}"
            );
            world.skip(7 * DAY);
            sleep(seconds(15)).await;
            assert_eq!(received(&romeo), Vec::from_iter(0..refused[0]));
            world.heal();
            await_empty(&world, VERONA, MANTUA).await;
            assert!(juliet.take().iter().all(|it| it.name == "presence"));
        },
    );
}

#[test]
fn an_expired_message_is_not_sent_from_memory_after_the_cut() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(MANTUA, "mantua-juliet").await;
        await_empty(&world, VERONA, MANTUA).await;
        world.cut_off(MANTUA);
        sleep(seconds(20)).await;
        chat(&romeo, juliet.bare(), 0..3, millis(100)).await;
        world.skip(7 * DAY);
        sleep(seconds(15)).await;
        assert_eq!(received(&romeo), [0, 1, 2]);
        world.heal();
        romeo.chat(juliet.bare(), "later");
        await_empty(&world, VERONA, MANTUA).await;
        assert!(received(&juliet).is_empty());
    });
}

#[test]
fn a_damaged_entry_is_set_aside_and_blocks_nothing() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(PADUA, "padua-romeo").await;
        let juliet = world.user(VERONA, "juliet").await;
        world.cut_off(PADUA);
        chat(&romeo, juliet.bare(), 0..5, millis(100)).await;
        world.kill(PADUA, false);
        let store = world.site(PADUA).store;
        for key in
            Partition::all().map(|partition| SITE_LOG.key(outbox::address(VERONA, partition)))
        {
            let page = muster_proto::store::Page {
                limit: 100,
                ..Default::default()
            };
            for (number, entry) in store.select(SITE_LOG.page(&key.owner, page)).await {
                let damaged = match numbers([&entry])[..] {
                    [1] => b"garbage".to_vec(),
                    [3] => String::from_utf8(entry)
                        .unwrap()
                        .replace("</body>", "")
                        .into_bytes(),
                    _ => continue,
                };
                let writes = vec![
                    Write::RemoveEntry(key.clone(), number),
                    Write::Append(key.clone(), number, damaged),
                ];
                store.put(Batch::unfenced(writes)).await;
            }
        }
        world.heal();
        world.start(PADUA);
        juliet.expect("<body>n4").await;
        assert_eq!(received(&juliet), [0, 2]);
        for text in ["garbage", "<body>n3"] {
            let found = world.site(VERONA).store.find(text);
            assert!(
                format!("{found:?}").contains(SITE_UNREADABLE.name),
                "{found:?}"
            );
        }
    });
}

#[test]
fn an_inbox_pauses_while_its_store_is_unavailable() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(MANTUA, "mantua-juliet").await;
        world.create_account(MANTUA, "mantua-nurse").await.unwrap();
        world.site(MANTUA).store.set_unavailable(true);
        chat(&romeo, juliet.bare(), 0..10, seconds(1)).await;
        chat(&romeo, &account("mantua-nurse"), 0..10, seconds(5)).await;
        world.site(MANTUA).store.set_unavailable(false);
        await_empty(&world, VERONA, MANTUA).await;
        assert_eq!(received(&juliet), Vec::from_iter(0..10));
        assert_eq!(
            stored(&world, MANTUA, OFFLINE.name, &account("mantua-nurse")).await,
            Vec::from_iter(0..10)
        );
        assert!(received(&romeo).is_empty());
    });
}

#[test]
fn a_site_with_an_older_store_gets_the_confirmed_messages_again() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = account("padua-juliet");
        world.create_account(PADUA, "padua-juliet").await.unwrap();
        chat(&romeo, &juliet, 0..5, millis(100)).await;
        let snapshot = world.site(PADUA).store.snapshot();
        chat(&romeo, &juliet, 5..10, millis(100)).await;
        await_empty(&world, VERONA, PADUA).await;
        world.kill(PADUA, true);
        world.site(PADUA).store.restore(&snapshot);
        world.start(PADUA);
        sleep(seconds(40)).await;
        assert_eq!(
            stored(&world, PADUA, ARCHIVE.name, &juliet).await,
            Vec::from_iter(0..10)
        );
    });
}

#[test]
fn a_backlog_larger_than_the_queue_of_a_client_does_not_end_its_session() {
    let configure = |_, options: &mut Options| {
        (
            options.limits.resume_queue_bytes_max,
            options.limits.offline_messages_max,
        ) = (1_500_000, 400);
    };
    simulate(
        Layout {
            nodes: [1, 1, 1],
            configure,
            ..Layout::default()
        },
        async |world| {
            let romeo = world.user(VERONA, "romeo").await;
            let juliet = world.user(MANTUA, "mantua-juliet").await;
            romeo.enter(&room("ball"), "romeo").await;
            juliet.enter(&room("ball"), "juliet").await;
            world.cut_off(MANTUA);
            let padding = format!("<x xmlns='urn:padding'>{}</x>", "x".repeat(4_000));
            for number in 0..700 {
                let receivers = [
                    ("chat", juliet.bare(), number),
                    ("groupchat", &room("ball"), 1_000 + number),
                ];
                for (kind, to, number) in receivers {
                    romeo.send(&format!(
                        "<message to='{to}' type='{kind}'><body>n{number}</body>{padding}</message>"
                    ));
                }
                sleep(millis(100)).await;
            }
            juliet.set_read_pause(millis(10));
            world.heal();
            await_empty(&world, VERONA, MANTUA).await;
            sleep(seconds(10)).await;
            assert_eq!(juliet.end(), None);
            let mut numbers = received(&juliet);
            numbers.sort_by_key(|number| number / 1_000);
            assert_eq!(numbers, Vec::from_iter((0..700).chain(1_000..1_700)));
        },
    );
}
