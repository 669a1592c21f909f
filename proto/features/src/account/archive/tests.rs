use muster_proto::archive::ARCHIVE;

use super::*;
use crate::testing::{Client, World};

/// Asks for a page and yields ids and bodies, and the last answer.
pub(super) fn page(
    world: &mut World,
    client: Client,
    to: &str,
    query: &str,
) -> (Vec<(String, String)>, String) {
    world.hears(client);
    let to = if to.is_empty() {
        String::new()
    } else {
        format!(" to='{to}'")
    };
    world.says(
        client,
        &format!("<iq id='q' type='set'{to}><query xmlns='urn:xmpp:mam:2' queryid='f'>{query}</query></iq>"),
    );
    let mut heard = world.hears(client);
    let last = String::from_utf8(heard.pop().expect("an answer").to_xml()).unwrap();
    let read = |result: Stanza| {
        let result = result.child("result", ns::MAM).expect("a result");
        assert_eq!(result.attr("queryid"), Some("f"));
        let forwarded = result
            .get_child("forwarded", ns::FORWARD)
            .expect("a forwarded message");
        assert!(forwarded.has_child("delay", ns::DELAY));
        let message = forwarded
            .get_child("message", ns::CLIENT)
            .expect("a message");
        let body = message
            .get_child("body", ns::CLIENT)
            .map(Element::text)
            .unwrap_or_default();
        (result.attr("id").unwrap().to_owned(), body)
    };
    (heard.into_iter().map(read).collect(), last)
}

pub(super) fn filter(fields: &[(&str, &str)]) -> String {
    let fields: String = fields
        .iter()
        .map(|(var, value)| format!("<field var='{var}'><value>{value}</value></field>"))
        .collect();
    format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>")
}

pub(super) fn set(content: &str) -> String {
    format!("<set xmlns='http://jabber.org/protocol/rsm'>{content}</set>")
}

pub(super) fn bodies(found: &[(String, String)]) -> Vec<&str> {
    found.iter().map(|(_, body)| body.as_str()).collect()
}

/// Romeo and Juliet have said five things to each other, and the nurse one.
fn talk() -> (World, Client, Client) {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    let nurse = world.enter("nurse@capulet.lit/hall");
    for number in 1..=5 {
        let (from, to) = if number % 2 == 1 {
            (romeo, "juliet@capulet.lit")
        } else {
            (juliet, "romeo@montague.lit")
        };
        world.says(
            from,
            &format!("<message to='{to}' type='chat'><body>{number}</body></message>"),
        );
        world.now.0 += 1_000;
    }
    world.says(
        nurse,
        "<message to='juliet@capulet.lit' type='chat'><body>Madam!</body></message>",
    );
    (world, juliet, romeo)
}

#[test]
fn both_sides_of_a_conversation_are_archived_once_and_in_order() {
    let (mut world, juliet, romeo) = talk();
    let (found, last) = page(&mut world, juliet, "", "");
    assert_eq!(bodies(&found), ["1", "2", "3", "4", "5", "Madam!"]);
    assert!(last.contains("complete='true'"), "{last}");
    assert!(found.is_sorted(), "ids rise");
    let (found, _) = page(&mut world, romeo, "", "");
    assert_eq!(bodies(&found), ["1", "2", "3", "4", "5"]);
}

#[test]
fn pages_go_forwards_backwards_and_flipped() {
    let (mut world, juliet, _) = talk();
    let (first, last) = page(&mut world, juliet, "", &set("<max>4</max>"));
    assert_eq!(bodies(&first), ["1", "2", "3", "4"]);
    assert!(!last.contains("complete"), "{last}");
    let after = format!("<max>4</max><after>{}</after>", first[3].0);
    let (rest, last) = page(&mut world, juliet, "", &set(&after));
    assert_eq!(bodies(&rest), ["5", "Madam!"]);
    assert!(last.contains("complete='true'"));
    let (newest, _) = page(&mut world, juliet, "", &set("<max>2</max><before/>"));
    assert_eq!(bodies(&newest), ["5", "Madam!"]);
    let before = format!("<max>2</max><before>{}</before>", newest[0].0);
    let (older, _) = page(
        &mut world,
        juliet,
        "",
        &format!("{}<flip-page/>", set(&before)),
    );
    assert_eq!(bodies(&older), ["4", "3"]);
    let (none, last) = page(&mut world, juliet, "", &set("<max>0</max>"));
    assert!(
        none.is_empty() && last.contains("<count>6</count>"),
        "{last}"
    );
}

#[test]
fn filters_narrow_the_search() {
    let (mut world, juliet, _) = talk();
    let (all, _) = page(&mut world, juliet, "", "");
    let time = |id: &str| muster_proto::datetime::stamp(archive::time_of(id.parse().unwrap()));
    let cases = [
        (filter(&[("with", "nurse@capulet.lit")]), vec!["Madam!"]),
        (
            filter(&[("with", "romeo@montague.lit")]),
            vec!["1", "2", "3", "4", "5"],
        ),
        (
            filter(&[("with", "romeo@montague.lit/orchard")]),
            vec!["1", "3", "5"],
        ),
        (filter(&[("with", "juliet@capulet.lit")]), vec![]),
        (filter(&[("start", &time(&all[4].0))]), vec!["5", "Madam!"]),
        (filter(&[("end", &time(&all[1].0))]), vec!["1", "2"]),
        (
            filter(&[("after-id", &all[1].0), ("before-id", &all[4].0)]),
            vec!["3", "4"],
        ),
        (filter(&[("ids", &all[2].0)]), vec!["3"]),
    ];
    for (filter, expected) in cases {
        let (found, last) = page(&mut world, juliet, "", &filter);
        assert_eq!(bodies(&found), expected, "{filter} {last}");
    }
}

#[test]
fn bad_queries_get_errors_that_say_what_is_wrong() {
    let (mut world, juliet, romeo) = talk();
    let cases = [
        ("", set("<after>12345</after>"), "item-not-found"),
        ("", set("<after>first</after>"), "item-not-found"),
        ("", filter(&[("start", "yesterday")]), "bad-request"),
        ("", filter(&[("colour", "red")]), "feature-not-implemented"),
        ("romeo@montague.lit", String::new(), "forbidden"),
        ("nobody@montague.lit", String::new(), "forbidden"),
    ];
    for (to, query, expected) in cases {
        let (found, last) = page(&mut world, juliet, to, &query);
        assert!(
            found.is_empty() && last.contains(expected),
            "{query} {last}"
        );
    }
    assert!(!page(&mut world, romeo, "", "").0.is_empty());
}

#[test]
fn messages_carry_the_id_of_the_receivers_archive_and_no_forged_one() {
    let (mut world, juliet, romeo) = talk();
    let forged = [
        "juliet@capulet.lit",
        "Juliet@capulet.lit.",
        "JULIET@CAPULET.LIT",
    ]
    .map(|by| format!("<stanza-id xmlns='urn:xmpp:sid:0' by='{by}' id='1'/>"))
    .concat();
    world.hears(juliet);
    world.says(
        romeo,
        &format!("<message to='juliet@capulet.lit' type='chat'><body>6</body>{forged}</message>"),
    );
    let message = world.hears(juliet).remove(0);
    let ids: Vec<_> = message
        .children()
        .into_iter()
        .filter(|child| child.is("stanza-id", ns::SID))
        .collect();
    let (found, _) = page(&mut world, juliet, "", &set("<max>1</max><before/>"));
    assert_eq!(ids.len(), 1);
    assert_eq!(ids[0].attr("id"), Some(found[0].0.as_str()));
}

#[test]
fn a_forged_id_is_removed_beside_the_id_of_a_room() {
    let (mut world, juliet, _) = talk();
    let id = |by: &str| format!("<stanza-id xmlns='urn:xmpp:sid:0' by='{by}' id='1'/>");
    let forgeries = [
        String::new(),
        id("juliet@capulet.lit"),
        id("&#106;uliet@capulet.lit"),
        "<stanza-id xmlns='urn:xmpp:sid:0' id='1'/>".to_owned(),
        "<s:stanza-id\nxmlns:s='urn:xmpp:sid:0' by='juliet@capulet.lit' id='1'/>".to_owned(),
    ];
    for forged in forgeries {
        world.hears(juliet);
        let head =
            "type='groupchat' from='hall@rooms.example/Romeo' to='juliet@capulet.lit/balcony'";
        let mut message =
            crate::testing::stanza(&format!("<message {head}><body>6</body></message>"));
        message.splice(
            (forged + &id("hall@rooms.example")).as_bytes(),
            muster_proto::stanza::Facts::STANZA_ID,
        );
        world.arrives_stanza(message);
        let children = world.hears(juliet).remove(0).children();
        let archives: Vec<_> = children.iter().skip(1).map(|id| id.attr("by")).collect();
        assert_eq!(archives, [Some("hall@rooms.example")]);
    }
}

#[test]
fn stored_messages_are_archived_and_chat_states_are_not() {
    let (mut world, juliet, romeo) = talk();
    world.closes(juliet);
    let says = |world: &mut World, content: &str| {
        world.says(
            romeo,
            &format!("<message to='juliet@capulet.lit' type='chat'>{content}</message>"),
        );
    };
    says(&mut world, "<body>6</body>");
    says(
        &mut world,
        "<body>secret</body><no-store xmlns='urn:xmpp:hints'/>",
    );
    says(
        &mut world,
        "<composing xmlns='http://jabber.org/protocol/chatstates'/>",
    );
    says(
        &mut world,
        "<x xmlns='http://jabber.org/protocol/muc#user'><item affiliation='member'/></x>",
    );
    let juliet = world.bind("juliet@capulet.lit/balcony");
    let (found, _) = page(&mut world, juliet, "", &set("<max>2</max><before/>"));
    assert_eq!(bodies(&found), ["Madam!", "6"]);
}

#[test]
fn the_user_says_what_is_archived() {
    let (mut world, juliet, romeo) = talk();
    let prefers = |world: &mut World, prefs: &str| {
        world.hears(juliet);
        world.says(
            juliet,
            &format!("<iq id='p' type='set'><prefs xmlns='urn:xmpp:mam:2' {prefs}</prefs></iq>"),
        );
        world.hears_xml(juliet).pop().unwrap()
    };
    let never = "default='always'><always/><never><jid>romeo@montague.lit</jid></never>";
    assert!(prefers(&mut world, never).contains("<jid>romeo@montague.lit</jid>"));
    assert!(prefers(&mut world, "default='sometimes'>").contains("<bad-request"));
    world.says(
        romeo,
        "<message to='juliet@capulet.lit' type='chat'><body>6</body></message>",
    );
    let (found, _) = page(&mut world, juliet, "", &set("<max>1</max><before/>"));
    assert_eq!(bodies(&found), ["Madam!"]);
}

#[test]
fn a_room_has_an_archive_for_those_who_may_enter() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    let room = "hall@conference.capulet.lit";
    world.says(
        juliet,
        &format!("<presence to='{room}/J'><x xmlns='http://jabber.org/protocol/muc'/></presence>"),
    );
    let form = |fields: &[(&str, &str)]| {
        let owner = "http://jabber.org/protocol/muc#owner";
        format!(
            "<iq id='c' type='set' to='{room}'><query xmlns='{owner}'>{}</query></iq>",
            filter(fields)
        )
    };
    world.says(juliet, &form(&[("muc#roomconfig_persistentroom", "1")]));
    for body in ["1", "2"] {
        world.says(
            juliet,
            &format!("<message to='{room}' type='groupchat'><body>{body}</body></message>"),
        );
    }
    let (found, last) = page(&mut world, romeo, room, "");
    assert_eq!(bodies(&found), ["1", "2"], "{last}");
    world.says(
        juliet,
        &form(&[
            ("muc#roomconfig_persistentroom", "1"),
            ("muc#roomconfig_membersonly", "1"),
        ]),
    );
    assert!(page(&mut world, romeo, room, "").1.contains("<forbidden"));
    assert_eq!(page(&mut world, juliet, room, "").0.len(), 2);
}

#[test]
fn the_archive_of_a_temporary_room_has_its_recent_messages() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let room = "hall@conference.capulet.lit";
    let muc = "<x xmlns='http://jabber.org/protocol/muc'/>";
    world.says(juliet, &format!("<presence to='{room}/J'>{muc}</presence>"));
    for number in 1..=60 {
        let body = format!("<body>{number}</body>");
        world.says(
            juliet,
            &format!("<message to='{room}' type='groupchat'>{body}</message>"),
        );
    }
    let (all, last) = page(&mut world, juliet, room, "");
    assert!(
        all.len() == 50 && last.contains("complete='true'"),
        "{last}"
    );
    assert_eq!((all[0].1.as_str(), all[49].1.as_str()), ("11", "60"));
    let (newest, last) = page(&mut world, juliet, room, &set("<max>2</max><before/>"));
    assert!(
        bodies(&newest) == ["59", "60"] && !last.contains("complete"),
        "{last}"
    );
    let (before, _) = page(
        &mut world,
        juliet,
        room,
        &set(&format!("<max>2</max><before>{}</before>", newest[0].0)),
    );
    assert_eq!(bodies(&before), ["57", "58"]);
    let (after, last) = page(
        &mut world,
        juliet,
        room,
        &filter(&[("after-id", &before[1].0)]),
    );
    assert!(
        bodies(&after) == ["59", "60"] && last.contains("complete='true'"),
        "{last}"
    );
    assert!(
        page(&mut world, juliet, room, &set("<max>0</max>"))
            .1
            .contains("<count>50</count>")
    );
    assert!(
        page(&mut world, juliet, room, &set("<after>7</after>"))
            .1
            .contains("<item-not-found")
    );
    world.says(
        juliet,
        &format!("<iq id='m' type='get' to='{room}'><metadata xmlns='urn:xmpp:mam:2'/></iq>"),
    );
    let metadata = world.hears_xml(juliet).pop().unwrap();
    assert!(
        metadata.contains(&all[0].0) && metadata.contains(&all[49].0),
        "{metadata}"
    );
}

/// XEP-0313 §5.1.2.
#[test]
fn the_archive_of_a_room_names_authors_to_those_who_may_know_them() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    let room = "hall@conference.capulet.lit";
    let enters = |nick: &str| {
        format!(
            "<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
        )
    };
    world.says(juliet, &enters("J"));
    let whois = |who: &str| {
        let fields = filter(&[
            ("muc#roomconfig_persistentroom", "1"),
            ("muc#roomconfig_whois", who),
        ]);
        let owner = "http://jabber.org/protocol/muc#owner";
        format!("<iq id='c' type='set' to='{room}'><query xmlns='{owner}'>{fields}</query></iq>")
    };
    let archived = |world: &mut World, client| {
        world.hears(client);
        world.says(
            client,
            &format!("<iq id='q' type='set' to='{room}'><query xmlns='urn:xmpp:mam:2'/></iq>"),
        );
        let heard = world.hears_xml(client);
        heard
            .iter()
            .map(|xml| xml.contains("jid='juliet@capulet.lit/balcony'"))
            .collect::<Vec<_>>()
    };
    let says =
        |body| format!("<message to='{room}' type='groupchat'><body>{body}</body></message>");
    world.says(juliet, &whois("moderators"));
    world.says(juliet, &says("1"));
    world.says(juliet, &whois("anyone"));
    world.says(juliet, &says("2"));
    assert_eq!(
        archived(&mut world, romeo),
        [false, true, false],
        "the first message stays anonymous"
    );
    world.hears(romeo);
    world.says(romeo, &enters("R"));
    let history: Vec<_> = world
        .hears_xml(romeo)
        .into_iter()
        .filter(|xml| xml.contains("<body>"))
        .collect();
    assert!(
        history.len() == 2 && !history.concat().contains("juliet@"),
        "{history:?}"
    );
    world.says(juliet, &whois("moderators"));
    assert_eq!(archived(&mut world, romeo), [false, false, false]);
    assert_eq!(
        archived(&mut world, juliet),
        [true, true, false],
        "she is a moderator"
    );
}

#[test]
fn an_archive_is_searched_for_words_if_the_operator_allows_it() {
    let query = |text| filter(&[("{urn:xmpp:fulltext:0}fulltext", text)]);
    for allowed in [true, false] {
        let options = muster_proto::options::Options {
            archive_search: allowed,
            ..crate::testing::options()
        };
        let mut world = World::with_features(options, crate::all());
        let romeo = world.enter("romeo@montague.lit/orchard");
        for body in [
            "The lark",
            "the nightingale",
            "the herald of the morn, the LARK",
        ] {
            world.says(
                romeo,
                &format!(
                    "<message to='juliet@capulet.lit' type='chat'><body>{body}</body></message>"
                ),
            );
        }
        world.hears(romeo);
        world.says(
            romeo,
            "<iq id='f' type='get'><query xmlns='urn:xmpp:mam:2'/></iq>",
        );
        let form = String::from_utf8(world.hears(romeo).pop().unwrap().to_xml()).unwrap();
        assert_eq!(form.contains("fulltext"), allowed, "{form}");
        let (found, last) = page(&mut world, romeo, "", &query("lark the"));
        if !allowed {
            assert!(last.contains("<feature-not-implemented"), "{last}");
            continue;
        }
        assert_eq!(
            bodies(&found),
            ["The lark", "the herald of the morn, the LARK"]
        );
        assert!(last.contains("complete='true'"));
        let (found, last) = page(
            &mut world,
            romeo,
            "",
            &(query("lark") + &set("<max>0</max>")),
        );
        assert!(
            found.is_empty() && last.contains("<count>2</count>"),
            "{last}"
        );
    }
}

#[test]
fn single_messages_come_once_in_order_and_within_the_limits_of_the_page() {
    let (mut world, _, romeo) = talk();
    let (all, _) = page(&mut world, romeo, "", "");
    let wanted = |numbers: &[usize]| {
        let values: String = numbers
            .iter()
            .map(|at| format!("<value>{}</value>", all[*at].0))
            .collect();
        format!("<x xmlns='jabber:x:data' type='submit'><field var='ids'>{values}</field></x>")
    };
    let (found, last) = page(&mut world, romeo, "", &wanted(&[3, 1, 3, 0]));
    assert_eq!(bodies(&found), ["1", "2", "4"]);
    assert!(last.contains("complete='true'"));
    let (found, last) = page(
        &mut world,
        romeo,
        "",
        &(wanted(&[3, 1, 0]) + &set("<max>2</max>")),
    );
    assert_eq!(bodies(&found), ["1", "2"]);
    assert!(!last.contains("complete"), "{last}");
    let after = set(&format!("<max>2</max><after>{}</after>", all[1].0));
    assert_eq!(
        bodies(&page(&mut world, romeo, "", &(wanted(&[3, 1, 0]) + &after)).0),
        ["4"]
    );
    let (found, _) = page(
        &mut world,
        romeo,
        "",
        &(wanted(&[3, 1, 0]) + &set("<max>2</max><before/>")),
    );
    assert_eq!(bodies(&found), ["2", "4"]);
}

#[test]
fn pages_by_number_are_refused_and_the_field_for_rooms_is_accepted() {
    let (mut world, _, romeo) = talk();
    let (_, last) = page(&mut world, romeo, "", &set("<max>2</max><index>3</index>"));
    assert!(last.contains("<feature-not-implemented"), "{last}");
    for value in ["true", "0"] {
        assert_eq!(
            page(
                &mut world,
                romeo,
                "",
                &filter(&[("include-groupchat", value)])
            )
            .0
            .len(),
            5
        );
    }
    let (_, last) = page(
        &mut world,
        romeo,
        "",
        &filter(&[("include-groupchat", "perhaps")]),
    );
    assert!(last.contains("<bad-request"), "{last}");
}

#[test]
fn the_archive_of_a_room_has_its_subjects_and_can_be_asked_for_one_occupant() {
    let mut world = crate::testing::new_world();
    let romeo = world.enter("romeo@montague.lit/orchard");
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let room = "garden@conference.montague.lit";
    let enters = |nick| {
        format!(
            "<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
        )
    };
    let says = |content| format!("<message to='{room}' type='groupchat'>{content}</message>");
    world.says(romeo, &enters("R"));
    world.says(romeo, &says("<body>1</body>"));
    world.says(romeo, &says("<subject>Larks</subject>"));
    world.hears(juliet);
    world.says(juliet, &enters("J"));
    let heard = world.hears_xml(juliet).concat();
    assert_eq!(
        heard.matches("Larks").count(),
        1,
        "the subject is no part of the history: {heard}"
    );
    world.says(juliet, &says("<body>2</body>"));
    let with = |address: &str| filter(&[("with", address)]);
    let mut count = |address: String| page(&mut world, romeo, room, &with(&address)).0.len();
    assert_eq!(
        [
            count(room.into()),
            count(format!("{room}/R")),
            count(format!("{room}/J"))
        ],
        [3, 2, 1]
    );
}

#[test]
fn of_several_long_searches_of_one_user_one_goes_on() {
    let (mut world, juliet, romeo) = talk();
    for owner in ["juliet@capulet.lit", "romeo@montague.lit"] {
        let entry = "<message to='a@b' from='c@d' type='chat'><body>x</body></message>";
        let entry = |id| ARCHIVE.raw().append(owner, id, &entry.into());
        world
            .store
            .write(&(1..6_000).map(entry).collect::<Vec<_>>())
            .unwrap();
    }
    let count = filter(&[("start", "1969-01-01T00:00:00Z")]) + &set("<max>0</max>");
    let count = format!("<iq id='q' type='set'><query xmlns='urn:xmpp:mam:2'>{count}</query></iq>");
    world.hears(juliet);
    world.hears(romeo);
    for _ in 0..2 {
        world.store_waits();
        for _ in 0..3 {
            world.says(romeo, &count);
        }
        world.says(juliet, &count);
        world.store_answers();
        let heard = world.hears_xml(romeo).concat();
        assert_eq!(
            (
                heard.matches("<count>").count(),
                heard.matches("<resource-constraint").count()
            ),
            (1, 2)
        );
        assert!(
            world.hears_xml(juliet).concat().contains("<count>"),
            "another user has another search"
        );
        world.wait(120);
    }
}

#[test]
fn a_forged_event_is_not_archived() {
    let mut world = crate::testing::new_world();
    let [juliet, romeo] =
        ["juliet@capulet.lit/balcony", "romeo@montague.lit/orchard"].map(|jid| world.enter(jid));
    let event = format!(
        "<event xmlns='{}'><items node='forged'/></event>",
        ns::PUBSUB_EVENT
    );
    for content in [&*event, "<body>Hist!</body>"] {
        world.says(
            romeo,
            &format!("<message to='juliet@capulet.lit'>{content}</message>"),
        );
    }
    world.hears(juliet);
    world.says(
        juliet,
        &format!("<iq id='q' type='set'><query xmlns='{}'/></iq>", ns::MAM),
    );
    let archived = world.hears_xml(juliet).concat();
    assert!(
        archived.contains("Hist!") && !archived.contains("forged"),
        "{archived}"
    );
}
