//! The messages of rooms in the subscriber's own archive, and subscriptions in exports.

use muster_proto::archive::ARCHIVE;
use muster_proto::export::Stored;
use muster_proto::site::SiteId;
use muster_proto::site::homes::{HomeRecord, HomeState};

use super::*;
use crate::account::export::{Receiver, contents};
use crate::testing::{enable_sites, stanza};

/// The ids and the texts of one page, and the answer.
fn page(
    hall: &mut Hall,
    client: Client,
    fields: &[(&str, &str)],
    set: &str,
) -> (Vec<(String, String)>, String) {
    let field = |(name, value): &(&str, &str)| {
        format!("<field var='{name}'><value>{value}</value></field>")
    };
    let fields: String = fields.iter().map(field).collect();
    let query = format!(
        "<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'>{fields}</x><set xmlns='{}'>{set}</set></query>",
        ns::MAM,
        ns::RSM
    );
    hall.world.hears(client);
    hall.world
        .says(client, &format!("<iq type='set' id='q'>{query}</iq>"));

    let mut heard = hall.world.hears(client);
    let answer = String::from_utf8(heard.pop().unwrap().to_xml()).unwrap();
    let entry = |stanza: &Stanza| {
        let result = stanza.child("result", ns::MAM).unwrap();
        let forwarded = result.get_child("forwarded", ns::FORWARD).unwrap();
        let message =
            Stanza::from_element(forwarded.get_child("message", ns::CLIENT).unwrap()).unwrap();
        let text = mucsub::unwrap(&message)
            .unwrap_or(message)
            .child_text("body");
        (
            result.attr("id").unwrap().to_owned(),
            text.unwrap_or_default(),
        )
    };
    (heard.iter().map(entry).collect(), answer)
}

fn found(hall: &mut Hall, client: Client, fields: &[(&str, &str)]) -> Vec<String> {
    let (entries, _) = page(hall, client, fields, "");
    entries.into_iter().map(|(_, text)| text).collect()
}

#[test]
fn pages_in_both_directions_merge_the_chats_and_all_rooms() {
    let mut hall = Hall::new();
    hall.writes("Before");
    let romeo = hall.subscriber(ROMEO, "messages");
    let rooms = [
        HALL,
        "attic@conference.capulet.lit",
        "inn@conference.montague.lit",
    ];
    for room in &rooms[1..] {
        let request = subscription("nick='R'", "messages");
        hall.says(
            romeo,
            &format!("<iq to='{room}' type='set' id='s'>{request}</iq>"),
        );
    }

    // The first room has most of the messages, so a page must ask it again.
    let all: Vec<_> = (0..90).map(|it| it.to_string()).collect();
    for (number, text) in all.iter().enumerate() {
        let (to, kind) = match number % 30 {
            7 => ("juliet@capulet.lit", "chat"),
            8 => (rooms[1], "groupchat"),
            9 => (rooms[2], "groupchat"),
            _ => (HALL, "groupchat"),
        };
        hall.world.wait(1);
        hall.says(
            romeo,
            &format!("<message to='{to}' type='{kind}'><body>{text}</body></message>"),
        );
    }

    for is_backwards in [false, true] {
        let mut seen: Vec<(String, String)> = vec![];
        loop {
            let edge = if is_backwards {
                seen.first()
            } else {
                seen.last()
            };
            let id = edge.map_or("", |(id, _)| id);
            let name = if is_backwards { "before" } else { "after" };
            let (entries, answer) = page(
                &mut hall,
                romeo,
                &[],
                &format!("<max>11</max><{name}>{id}</{name}>"),
            );
            let is_complete = answer.contains("complete='true'");
            assert!(entries.len() == 11 || is_complete, "{answer}");
            let at = if is_backwards { 0 } else { seen.len() };
            seen.splice(at..at, entries);
            if is_complete {
                break;
            }
        }
        assert_eq!(
            Vec::from_iter(seen.iter().map(|(_, text)| text.clone())),
            all
        );
        assert_eq!(found(&mut hall, romeo, &[("ids", &seen[8].0)]), ["8"]);
    }

    assert_eq!(
        found(&mut hall, romeo, &[("with", rooms[1])]),
        ["8", "38", "68"]
    );
    assert_eq!(
        found(&mut hall, romeo, &[("with", "juliet@capulet.lit")]),
        ["7", "37", "67"]
    );
    assert_has(
        &page(&mut hall, romeo, &[], "<max>0</max>").1,
        &["<count>90</count>"],
    );
    let ago = |seconds: u64| {
        muster_proto::datetime::stamp(muster_proto::machine::Timestamp(
            hall.world.now.0 - seconds * 1_000,
        ))
    };
    let (start, end) = (ago(22), ago(20));
    assert_eq!(
        found(&mut hall, romeo, &[("start", &start), ("end", &end)]),
        ["67", "68", "69"]
    );
}

#[test]
fn messages_of_one_millisecond_have_different_ids() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.says(
        hall.juliet,
        &format!("<message to='{ROMEO}' type='chat'><body>Chat</body></message>"),
    );
    hall.writes("Room");
    hall.says(
        romeo,
        "<message to='juliet@capulet.lit' type='chat'><body>Answer</body></message>",
    );

    assert_eq!(found(&mut hall, romeo, &[]), ["Chat", "Room", "Answer"]);
    let (entries, _) = page(&mut hall, romeo, &[], "");
    assert!(
        entries.is_sorted_by(|one, next| one.0 < next.0),
        "{entries:?}"
    );
}

#[test]
fn a_banned_user_keeps_the_earlier_messages_but_no_retracted_text() {
    let mut hall = Hall::new();
    hall.configure(&[("roomsecret", "rose")]);
    let romeo = hall.world.enter("romeo@montague.lit/phone");
    hall.sets(romeo, &subscription("nick='R' password='rose'", "messages"));
    hall.writes("Kept");
    hall.writes("Oops");
    let of_room = format!("<query xmlns='{}'/>", ns::MAM);
    assert_has(&hall.sets(romeo, &of_room), &["Kept"]);

    hall.affiliate(ROMEO, "outcast");
    hall.writes("After");
    hall.sends(
        hall.juliet,
        "<retract xmlns='urn:xmpp:message-retract:1' id='Oops'/>",
    );
    assert_has(&hall.sets(romeo, &of_room), &["<forbidden"]);
    assert_eq!(found(&mut hall, romeo, &[]), ["Kept", ""]);
    let all = hall.says(romeo, &format!("<iq type='set' id='q'>{of_room}</iq>"));
    assert!(!all.contains("juliet@"), "the room is anonymous: {all}");
}

/// Romeo has one message in the room, and one in a chat.
fn with_chat_and_room() -> (Hall, Client) {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.says(
        hall.juliet,
        &format!("<message to='{ROMEO}' type='chat'><body>Chat</body></message>"),
    );
    hall.writes("Room");
    (hall, romeo)
}

#[test]
fn a_room_that_is_unavailable_at_any_site_gives_a_temporary_error_and_no_messages() {
    let with = format!(
        "<x xmlns='jabber:x:data' type='submit'><field var='with'><value>{HALL}</value></field></x>"
    );
    for (is_elsewhere, form) in [(false, ""), (true, ""), (true, with.as_str())] {
        let (mut hall, romeo) = with_chat_and_room();
        assert!(!page(&mut hall, romeo, &[], "").1.contains("stable"));
        if is_elsewhere {
            enable_sites(&hall.world.options);
            let record = HomeRecord {
                home: SiteId(1),
                version: 1,
                state: HomeState::Active,
            };
            hall.world.options.sites.homes().merge(HALL, record);
        }

        // The store fails after the account's read, and before that of the room.
        hall.world.store_waits();
        let query = format!(
            "<iq type='set' id='q'><query xmlns='{}'>{form}</query></iq>",
            ns::MAM
        );
        hall.says(romeo, &query);
        hall.world.store.is_unavailable = true;
        hall.world.store_answers();
        hall.world.wait(11);

        let heard = hall.heard(romeo);
        assert_has(&heard, &["<resource-constraint", "type='wait'"]);
        assert!(!heard.contains("<body>Chat"), "{heard}");
    }
}

#[test]
fn a_block_of_an_author_hides_only_the_messages_of_its_time() {
    for blocked in [&format!("{HALL}/Juliet"), "juliet@capulet.lit"] {
        let mut hall = Hall::new();
        hall.configure(&[("whois", "anyone")]);
        let romeo = hall.subscriber(ROMEO, "messages");
        hall.writes("Before");
        for name in ["block", "unblock"] {
            hall.world.wait(1);
            hall.changes_block(romeo, name, blocked);
            if name == "block" {
                hall.writes("Blocked");
            }
            assert_eq!(found(&mut hall, romeo, &[]), ["Before"], "{name} {blocked}");
        }
    }
}

#[test]
fn a_block_of_the_inviter_does_not_stop_the_rest_of_the_archive() {
    let mut hall = Hall::new();
    let romeo = hall.world.enter("romeo@montague.lit/phone");
    let request = subscription(&format!("jid='{ROMEO}' nick='R'"), "messages");
    hall.sets(hall.juliet, &request);
    hall.writes("Room");
    hall.world.account(NURSE);
    let chat = format!("<message to='{NURSE}' type='chat'><body>Chat</body></message>");
    hall.says(romeo, &chat);

    let item = "<item jid='juliet@capulet.lit'/>";
    let block = format!("<block xmlns='{}'>{item}</block>", ns::BLOCKING);
    hall.says(romeo, &format!("<iq type='set' id='b'>{block}</iq>"));
    assert!(found(&mut hall, romeo, &[]).contains(&"Chat".to_owned()));
}

/// The clock stands still during the pages, so one request to each room for each page would exceed
/// the budget of the account.
#[test]
#[ignore = "slow: make test-all"]
fn an_app_with_200_rooms_pages_through_its_archive_within_the_default_budget() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    let rooms: Vec<_> = (0..200)
        .map(|it| format!("room{it}@conference.montague.lit"))
        .collect();
    let writes = |hall: &mut Hall, room: usize, text: &str| {
        let to = &rooms[room];
        let message = format!("<message to='{to}' type='groupchat'><body>{text}</body></message>");
        assert_has(&hall.says(romeo, &message), &["<event"]);
    };
    for room in &rooms {
        hall.world.wait(1);
        let request = subscription("nick='R'", "messages");
        let request = format!("<iq to='{room}' type='set' id='s'>{request}</iq>");
        assert_has(&hall.says(romeo, &request), &["type='result'"]);
    }

    // Every second message is in the first room, and most rooms have none.
    let mut all: Vec<_> = (0..140).map(|it| it.to_string()).collect();
    for (number, text) in all.iter().enumerate() {
        hall.world.wait(1);
        writes(&mut hall, number % 2 * (number % 23), text);
    }

    for name in ["after", "before"] {
        hall.world.wait(60);
        let mut seen: Vec<(String, String)> = vec![];
        loop {
            let id = seen.last().map_or("", |(id, _)| id);
            let set = format!("<max>10</max><{name}>{id}</{name}>");
            let (mut entries, answer) = page(&mut hall, romeo, &[], &set);
            assert_has(&answer, &["type='result'"]);
            if name == "before" {
                entries.reverse();
            }
            seen.extend(entries);

            // A room that was silent at the first page gets a message before the last.
            if name == "after" && seen.len() == 20 {
                for (room, text) in [(199, "New"), (0, "Newer")] {
                    hall.world.wait(1);
                    writes(&mut hall, room, text);
                    all.push(text.to_owned());
                }
            }
            if answer.contains("complete='true'") {
                break;
            }
        }

        if name == "before" {
            seen.reverse();
        }
        assert_eq!(Vec::from_iter(seen.into_iter().map(|it| it.1)), all);
    }
}

#[test]
fn no_room_is_asked_whether_an_id_of_the_own_archive_exists() {
    let (mut hall, romeo) = with_chat_and_room();
    let old = stanza(&format!(
        "<message from='{NURSE}' to='{ROMEO}' type='chat'><body>Old</body></message>"
    ));
    hall.world.store.persist(&[ARCHIVE.append(ROMEO, 5, &old)]);
    let mut queries = |set| {
        hall.world.store.take_cost();
        assert_has(&page(&mut hall, romeo, &[], set).1, &["complete='true'"]);
        hall.world.store.take_cost().queries
    };

    // The account looks the id up in the index of an import, and in its archive.
    assert_eq!(queries("<after>5</after>"), queries("") + 2);
}

#[test]
fn an_export_has_the_subscriptions_of_its_account() {
    let mut hall = Hall::new();
    hall.offline_romeo();

    let user = ROMEO.parse().unwrap();
    let queries = Stored::queries(&user);
    let replies = queries.iter().map(|it| hall.world.store.query(it).unwrap());
    let stored = Stored::decode(&user, replies.collect()).unwrap();
    let export = String::from_utf8(contents(stored, Receiver::Server, hall.world.now)).unwrap();
    assert_has(
        &export,
        &[&format!("<subscription jid='{HALL}' nick='romeo'>")],
    );
}
