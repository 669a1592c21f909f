//! Counts the reads of searches, counts and removals. Each way to read must find the same messages.

use muster_proto::archive::{ARCHIVE, SENDER_ID};
use muster_proto::testing::QueryCost;

use super::tests::{bodies, filter, page, set};
use super::*;
use crate::testing::{Client, World, options, stanza};

const JULIET: &str = "juliet@capulet.lit";
const ROMEO: &str = "romeo@verona.lit";
const NURSE: &str = "nurse@verona.lit";
const WORDS: &str = "{urn:xmpp:fulltext:0}fulltext";
/// The start of the year 2021, as an id.
const FIRST_ID: u64 = 1_609_459_200_000_000;

/// Juliet's archive has one message a second. `message` gives the sender and the text of each.
fn with_archive(size: u64, message: impl Fn(u64) -> (&'static str, String)) -> (World, Client) {
    let mut world = World::with_features(options(), crate::all());
    world.options.archive_search = true;
    world.options.limits.work_per_minute_max = 100_000_000;
    world.account(JULIET);

    let entry = |number| {
        let (from, text) = message(number);
        let head = format!("to='{JULIET}' from='{from}/r' id='m{number}' type='chat'");
        let xml = format!("<message xmlns='jabber:client' {head}><body>{text}</body></message>");
        ARCHIVE
            .raw()
            .append(JULIET, FIRST_ID + number * 1_000_000, &xml.into_bytes())
    };
    world.store.persist(&Vec::from_iter((0..size).map(entry)));
    let juliet = world.enter("juliet@capulet.lit/balcony");
    (world, juliet)
}

/// All messages have the same text, and only the first is from the nurse.
fn with_short_chat(size: u64) -> (World, Client) {
    with_archive(size, |number| {
        (if number == 0 { NURSE } else { ROMEO }, "lark".into())
    })
}

fn cost_of(world: &mut World, act: impl FnOnce(&mut World)) -> QueryCost {
    world.store.take_cost();
    act(world);
    world.store.take_cost()
}

fn request_of_node(world: &mut World, payload: &str) {
    let head = format!("type='set' id='n' from='capulet.lit/node' to='{JULIET}'");
    world.arrives_stanza(
        Stanza::parse(format!("<iq xmlns='jabber:client' {head}>{payload}</iq>").as_bytes())
            .unwrap(),
    );
}

#[test]
fn a_search_in_a_short_chat_reads_only_that_chat() {
    for size in [500, 5_000] {
        let (mut world, juliet) = with_short_chat(size);
        let query = filter(&[("with", NURSE), (WORDS, "lark")]);
        let cost = cost_of(&mut world, |world| {
            assert_eq!(bodies(&page(world, juliet, "", &query).0), ["lark"]);
        });
        assert_eq!((cost.queries, cost.records), (1, 1));
    }
}

#[test]
fn a_search_in_a_long_chat_reads_little_of_other_chats_and_uses_the_index_for_a_rare_word() {
    let [small, large] = [3_000, 30_000].map(|size| {
        let message = |number| match number % (size / 1_500) {
            0 => (NURSE, "madam".to_owned()),
            _ => (ROMEO, "lark".to_owned()),
        };
        let (mut world, juliet) = with_archive(size, message);
        ["lark", "absent"].map(|word| {
            let query = filter(&[("with", NURSE), (WORDS, word)]);
            let search = |world: &mut World| assert_eq!(page(world, juliet, "", &query).0, []);
            cost_of(&mut world, search).records
        })
    });
    assert!(small[0].max(large[0]) <= 1_500 + 256, "{small:?} {large:?}");
    assert!(
        small[1] == large[1] && large[1] < 1_500,
        "{small:?} {large:?}"
    );
}

#[test]
fn a_count_between_dates_reads_no_message() {
    for size in [1_000, 10_000] {
        let (mut world, juliet) = with_short_chat(size);
        let start = ("start", "2021-01-01T00:00:10Z");
        let end = ("end", "2021-01-01T00:01:00Z");
        for (fields, count) in [(&[start][..], size - 10), (&[end], 61), (&[start, end], 51)] {
            let query = filter(fields) + &set("<max>0</max>");
            let cost = cost_of(&mut world, |world| {
                let (_, last) = page(world, juliet, "", &query);
                assert!(last.contains(&format!("<count>{count}</count>")), "{last}");
            });
            assert!(cost.bytes == 0 && cost.queries <= 2, "{cost:?}");
        }

        let query = filter(&[("with", NURSE), end]) + &set("<max>0</max>");
        let cost = cost_of(&mut world, |world| {
            assert!(page(world, juliet, "", &query).1.contains("<count>1<"));
        });
        assert_eq!(cost.records, 1);
    }
}

#[test]
fn a_temporary_room_counts_between_dates() {
    let (mut world, juliet) = with_short_chat(0);
    let room = "hall@conference.capulet.lit";
    world.says(
        juliet,
        &format!(
            "<presence to='{room}/J'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    );
    let message = format!("<message to='{room}' type='groupchat'><body>x</body></message>");
    for _ in 0..3 {
        world.says_stanza(juliet, stanza(&message));
    }

    let (all, _) = page(&mut world, juliet, room, "");
    let query = filter(&[("after-id", &all[0].0)]) + &set("<max>0</max>");
    assert!(
        page(&mut world, juliet, room, &query)
            .1
            .contains("<count>2<")
    );
}

#[test]
fn the_search_for_an_id_reads_each_entry_once_and_an_erasure_reads_none() {
    for size in [500, 5_000] {
        let (mut world, _) = with_short_chat(size);
        let fields = filter(&[(SENDER_ID, "m0")]) + &set("<before/>");
        let query = format!("<query xmlns='{}'>{fields}</query>", ns::MAM);
        let cost = cost_of(&mut world, |world| request_of_node(world, &query));
        assert_eq!(cost.records, size);

        let erase = format!("<erase xmlns='{}'/>", ns::INSPECTION);
        let cost = cost_of(&mut world, |world| request_of_node(world, &erase));
        assert!(cost.records < 10, "{cost:?}");
        assert_eq!(world.store.select(ARCHIVE.count(JULIET)), 0);
    }
}

/// The results of all pages, oldest first.
fn all_pages(world: &mut World, client: Client, form: &str, side: &str) -> Vec<(String, String)> {
    let mut all = Vec::<(String, String)>::new();
    loop {
        let edge = if side == "after" {
            all.last()
        } else {
            all.first()
        };
        let id = edge.map_or("", |(id, _)| id);
        let query = form.to_owned() + &set(&format!("<max>70</max><{side}>{id}</{side}>"));
        let (found, last) = page(world, client, "", &query);
        let at = if side == "after" { all.len() } else { 0 };
        all.splice(at..at, found);
        if last.contains("complete='true'") {
            return all;
        }
    }
}

#[test]
fn scans_and_the_index_find_the_same_messages() {
    const TEXTS: [&str; 5] = [
        "The LARK",
        "Ночи, Ромео",
        "明日は東京",
        "Ärger &amp; ΟΔΟΣ",
        "larkspur",
    ];
    let message = |number: u64| {
        let from = if number.is_multiple_of(7) {
            NURSE
        } else {
            ROMEO
        };
        let rare = TEXTS.get(number as usize % 331).unwrap_or(&"");
        (from, format!("{rare} n{}", number % 11))
    };
    let (mut world, juliet) = with_archive(2_000, message);
    let replace = "<replace xmlns='urn:xmpp:message-correct:0' id='m4'/>";
    for content in [
        format!("<body>a corrected lark</body>{replace}"),
        format!("<retract xmlns='{}' id='m1655'/>", ns::RETRACT),
    ] {
        let head = format!("from='{ROMEO}/r' to='{JULIET}' type='chat'");
        world.arrives(&format!("<message {head}>{content}</message>"));
    }

    for with in ["", ROMEO, "romeo@verona.lit/r", NURSE] {
        let chat = all_pages(&mut world, juliet, &filter(&[("with", with)]), "after");
        assert!(
            chat.iter().all(|(_, text)| text != "The LARK n5"),
            "it is retracted"
        );
        for words in ["lark", "РОМЕО ноч", "京", "ärger οδος", "n10", "absent"] {
            let has_words = |(_, text): &&(String, String)| {
                let words = words.to_lowercase();
                words.split(' ').all(|it| text.to_lowercase().contains(it))
            };
            let expected = Vec::from_iter(chat.iter().filter(has_words).cloned());
            assert!(words == "absent" || with == NURSE || !expected.is_empty());

            let form = filter(&[("with", with), (WORDS, words)]);
            for side in ["after", "before"] {
                let found = all_pages(&mut world, juliet, &form, side);
                assert_eq!(found, expected, "{with} {words} {side}");
            }
        }
    }
}
