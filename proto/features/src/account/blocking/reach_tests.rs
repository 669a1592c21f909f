//! Each way by which Romeo reaches Juliet, in each state in which his stanza can wait for her.

use muster_proto::session::SmEvent;
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::roster::ROSTER;

use super::tests::{asks, verona};
use super::*;
use crate::testing::{Client, World};

const JULIET: &str = "juliet@capulet.lit";
const ROMEO: &str = "romeo@montague.lit";
const HALL: &str = "hall@conference.capulet.lit";
const FAR: &str = "hall@rooms.example";
/// Each stanza of the tables contains this text.
const MARK: &str = "insult";

fn user_x(children: &str) -> String {
    format!("<x xmlns='{}'>{children}</x>", ns::MUC_USER)
}

fn join(world: &mut World, client: Client, occupant: &str) {
    world.says(
        client,
        &format!(
            "<presence to='{occupant}'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    );
}

fn is_reached(world: &mut World, client: Client) -> bool {
    let heard = world.hears_xml(client).concat();
    assert!(
        !heard.contains(JULIET) || !heard.contains("type='error'"),
        "{heard}"
    );
    heard.contains(MARK)
}

/// Juliet owns an anonymous, moderated room in which Romeo is a visitor.
fn hall() -> (World, Client, Client) {
    let (mut world, juliet, romeo) = verona();
    join(&mut world, juliet, &format!("{HALL}/Juliet"));
    let field = "<field var='muc#roomconfig_moderatedroom'><value>1</value></field>";
    let query = format!(
        "<query xmlns='{}'><x xmlns='{}' type='submit'>{field}</x></query>",
        ns::MUC_OWNER,
        ns::DATA
    );
    world.says(
        juliet,
        &format!("<iq to='{HALL}' type='set' id='c'>{query}</iq>"),
    );
    join(&mut world, romeo, &format!("{HALL}/{MARK}"));
    world.hears(juliet);
    (world, juliet, romeo)
}

/// Messages that can wait in the offline store.
fn lasting() -> Vec<String> {
    vec![
        format!("<message to='{JULIET}' type='chat'><body>{MARK}</body></message>"),
        format!(
            "<message to='{JULIET}' type='chat'><propose xmlns='urn:xmpp:jingle-message:0' id='{MARK}'/></message>"
        ),
        format!(
            "<message to='{JULIET}'><x xmlns='{}' jid='{MARK}@rooms.example'/></message>",
            ns::CONFERENCE
        ),
        format!(
            "<message to='{HALL}'>{}</message>",
            user_x(&format!("<invite to='{JULIET}'/>"))
        ),
    ]
}

fn all_ways() -> Vec<String> {
    let role = "<field var='muc#role'><value>participant</value></field>";
    let kind = format!(
        "<field var='FORM_TYPE'><value>{}</value></field>",
        ns::MUC_REQUEST
    );
    let others = [
        format!("<message to='{HALL}/Juliet' type='chat'><body>Hist!</body></message>"),
        format!(
            "<message to='{HALL}'><x xmlns='{}' type='submit'>{kind}{role}</x></message>",
            ns::DATA
        ),
        format!("<message to='{JULIET}' type='headline'><body>{MARK}</body></message>"),
        format!(
            "<iq to='{HALL}/Juliet' type='set' id='j'><jingle xmlns='{}'/></iq>",
            ns::JINGLE
        ),
        format!("<presence><status>{MARK}</status></presence>"),
        format!("<presence to='{JULIET}/balcony'><status>{MARK}</status></presence>"),
        format!(
            "<iq to='{JULIET}/balcony' type='set' id='{MARK}'><jingle xmlns='{}'/></iq>",
            ns::JINGLE
        ),
    ];
    lasting().into_iter().chain(others).collect()
}

#[test]
fn no_way_reaches_a_connected_user() {
    for way in all_ways() {
        for (blocked, passes) in [
            ("paris@montague.lit", true),
            ("romeo@montague.lit/garden", true),
            ("romeo@montague.lit/orchard", false),
            (ROMEO, false),
            ("montague.lit", false),
        ] {
            let (mut world, juliet, romeo) = hall();
            asks(&mut world, juliet, "block", &[blocked]);
            world.says(romeo, &way);
            let heard = world.hears_xml(juliet).concat();
            assert_eq!(heard.contains(MARK), passes, "{blocked}: {way}");
            assert!(!heard.contains(ns::AUTHOR), "{heard}");
        }
    }
}

#[test]
fn nothing_that_waits_for_a_disconnected_client_is_delivered() {
    for (way, blocks) in all_ways()
        .iter()
        .flat_map(|way| [(way, false), (way, true)])
    {
        let (mut world, phone, romeo) = hall();
        let id = world.enables(phone, true, None).0.unwrap();
        world.leaves(phone);
        world.says(romeo, way);
        world.arrives(&format!(
            "<message from='nurse@far.lit' to='{JULIET}'><body>Madam!</body></message>"
        ));
        let desk = world.bind("juliet@capulet.lit/desk");
        asks(
            &mut world,
            desk,
            "block",
            &[if blocks { ROMEO } else { "paris@montague.lit" }],
        );
        let phone = world.resumes(JULIET, &id, 0);
        let heard = world.hears_xml(phone);
        assert_eq!(heard.concat().contains(MARK), !blocks, "{way}");
        assert!(heard.concat().contains("Madam!"));
        world.acks(phone, u32::try_from(heard.len()).unwrap());
        let client = world
            .session(JULIET)
            .unwrap()
            .resources
            .named("balcony")
            .unwrap();
        assert!(
            client.managed.as_ref().unwrap().queue.is_empty(),
            "both sides count the same stanzas"
        );
    }
}

#[test]
fn no_stored_or_rerouted_message_is_delivered() {
    for way in lasting() {
        for (is_rerouted, blocks) in [(false, false), (false, true), (true, false), (true, true)] {
            let (mut world, phone, romeo) = hall();
            world.enables(phone, is_rerouted, None);
            world.leaves(phone);
            world.says(romeo, &way);
            let desk = world.bind("juliet@capulet.lit/desk");
            asks(
                &mut world,
                desk,
                "block",
                &[if blocks { ROMEO } else { "paris@montague.lit" }],
            );
            world.says(desk, "<presence/>");
            world.wait(700);
            assert_eq!(is_reached(&mut world, desk), !blocks, "{way}");
            assert!(!world.store.has(OFFLINE.name, JULIET));
        }
    }
}

#[test]
fn held_presence_and_waiting_requests_are_not_delivered() {
    let (mut world, phone, romeo) = verona();
    world.arrives(&format!(
        "<presence from='{MARK}@montague.lit' to='{JULIET}' type='subscribe'/>"
    ));
    assert!(is_reached(&mut world, phone));
    world.handle_sm_event(phone, SmEvent::Active(false));
    world.says(
        romeo,
        &format!("<presence><status>{MARK}</status></presence>"),
    );
    let desk = world.bind("juliet@capulet.lit/desk");
    asks(&mut world, desk, "block", &["montague.lit"]);
    world.handle_sm_event(phone, SmEvent::Active(true));
    world.says(desk, "<presence/>");
    assert!(!is_reached(&mut world, phone) && !is_reached(&mut world, desk));
    assert!(world.session(JULIET).unwrap().requests.is_empty());
}

#[test]
fn no_way_through_a_room_of_another_server_reaches_the_user_or_causes_an_error() {
    let to = format!("to='{JULIET}/balcony' id='{MARK}'");
    let forwarded = format!(
        "<forwarded xmlns='{}'><message from='{FAR}/Paris'/></forwarded>",
        ns::FORWARD
    );
    for way in [
        format!(
            "<message from='{FAR}' {to}>{}</message>",
            user_x(&format!("<invite from='{ROMEO}/a'/>"))
        ),
        format!(
            "<message from='{FAR}' {to}>{}</message>",
            user_x(&format!("<decline from='{ROMEO}'/>"))
        ),
        format!(
            "<message from='{FAR}' {to}>{}</message>",
            user_x(&format!("<invite from='{FAR}/Romeo'/>"))
        ),
        format!(
            "<message from='{FAR}' {to}><mentions xmlns='{}'>{}</mentions></message>",
            ns::MENTIONS,
            forwarded.replace("Paris", "Romeo")
        ),
        format!("<message from='{FAR}/Romeo' {to} type='chat'><body>Hist!</body></message>"),
        format!("<message from='{FAR}/Paris' {to} type='chat'><body>Hist!</body></message>"),
        format!("<message from='{FAR}/Paris' {to} type='groupchat'><body>Hist!</body></message>"),
        format!(
            "<message from='{FAR}' {to}><mentions xmlns='{}'>{forwarded}</mentions></message>",
            ns::MENTIONS
        ),
    ] {
        let (mut world, juliet, _) = verona();
        asks(
            &mut world,
            juliet,
            "block",
            &[ROMEO, &format!("{FAR}/Paris")],
        );
        join(&mut world, juliet, &format!("{FAR}/Juliet"));
        let item = user_x(&format!("<item jid='{ROMEO}/orchard'/>"));
        world.arrives(&format!(
            "<presence from='{FAR}/Romeo' to='{JULIET}/balcony'>{item}</presence>"
        ));
        world.outside.clear();
        world.arrives(&way);
        assert!(
            !is_reached(&mut world, juliet) && world.outside.is_empty(),
            "{way}"
        );
        asks(&mut world, juliet, "unblock", &[]);
        world.arrives(&way);
        assert!(is_reached(&mut world, juliet), "{way}");
    }
}

#[test]
fn a_block_stops_new_private_messages_of_an_anonymous_occupant_and_leaves_no_trace() {
    let private = format!("<message to='{HALL}/{MARK}' type='chat'><body>Hist!</body></message>");
    for blocks_first in [true, false] {
        let (mut world, juliet, romeo) = hall();
        let id = world.enables(romeo, true, None).0.unwrap();
        world.leaves(romeo);
        let desk = world.bind("romeo@montague.lit/desk");
        if !blocks_first {
            world.says(juliet, &private);
        }
        asks(&mut world, desk, "block", &[JULIET]);
        world.hears(juliet);
        world.says(juliet, &private);
        assert!(world.hears(juliet).is_empty());
        // A message that waits must stay, or Romeo could try one address after another.
        let romeo = world.resumes(ROMEO, &id, 0);
        assert_eq!(
            world.hears_xml(romeo).concat().matches("Hist!").count(),
            usize::from(!blocks_first)
        );
        world.says(
            desk,
            &format!("<iq type='set' id='q'><query xmlns='{}'/></iq>", ns::MAM),
        );
        let archive = world.hears_xml(desk).concat();
        assert!(
            archive.contains("Hist!") != blocks_first && !archive.contains(ns::AUTHOR),
            "{archive}"
        );
    }
}

#[test]
fn a_mention_by_a_blocked_user_is_forwarded_only_if_the_room_hides_its_author() {
    for (whois, blocked, passes) in [
        ("anyone", JULIET, false),
        ("anyone", "paris@far.lit", true),
        ("moderators", JULIET, true),
    ] {
        let (mut world, juliet, romeo) = verona();
        join(&mut world, juliet, &format!("{HALL}/Juliet"));
        let field = |name, value| {
            format!("<field var='muc#roomconfig_{name}'><value>{value}</value></field>")
        };
        let form = format!(
            "<x xmlns='{}' type='submit'>{}{}</x>",
            ns::DATA,
            field("whois", whois),
            field("forwardmentions", "1")
        );
        let member = format!("<item affiliation='member' jid='{ROMEO}' nick='R'/>");
        // A block of the user who has granted the membership would silence the whole room.
        let admin = world.enter("admin@capulet.lit/desk");
        for (ns, content) in [(ns::MUC_OWNER, form), (ns::MUC_ADMIN, member)] {
            world.says(
                admin,
                &format!(
                    "<iq to='{HALL}' type='set' id='c'><query xmlns='{ns}'>{content}</query></iq>"
                ),
            );
        }
        asks(&mut world, romeo, "block", &[blocked]);
        let mention = format!(
            "<reference xmlns='{}' type='mention' uri='xmpp:{ROMEO}'/>",
            ns::REFERENCE
        );
        world.says(
            juliet,
            &format!(
                "<message to='{HALL}' type='groupchat'><body>{MARK}</body>{mention}</message>"
            ),
        );
        let heard = world.hears_xml(romeo).concat();
        assert_eq!(
            (heard.contains(MARK), heard.contains(JULIET)),
            (passes, passes && whois == "anyone"),
            "{heard}"
        );
    }
}

#[test]
fn a_blocked_resource_of_a_contact_sees_no_later_presence() {
    let (mut world, juliet, orchard) = verona();
    let garden = world.enter(&format!("{ROMEO}/garden"));
    asks(
        &mut world,
        juliet,
        "block",
        &[&format!("{ROMEO}/orchard"), "paris@far.lit/street"],
    );
    for to in [String::new(), format!("to='{ROMEO}'")] {
        world.says(
            juliet,
            &format!("<presence {to}><status>{MARK}</status></presence>"),
        );
        let heard = world.hears_xml(garden).concat();
        assert!(
            heard.contains(MARK) && !heard.contains(ns::HIDDEN),
            "{heard}"
        );
        assert!(!world.hears_xml(orchard).concat().contains(MARK));
    }
    world.says(juliet, "<presence to='paris@far.lit'/>");
    let sent: Vec<_> = world
        .outside
        .iter()
        .map(|it| (it.kind.type_name(), it.to.as_ref().unwrap().as_str()))
        .collect();
    assert_eq!(
        sent,
        [
            (None, "paris@far.lit"),
            (Some("unavailable"), "paris@far.lit/street")
        ]
    );
}

#[test]
fn a_blocked_contact_gets_no_answer_from_the_account_and_no_invitation() {
    let (mut world, juliet, romeo) = hall();
    asks(&mut world, juliet, "block", &[ROMEO]);
    world.hears(romeo);
    for (name, ns) in [
        ("query", ns::LAST),
        ("query", ns::DISCO_INFO),
        ("query", ns::DISCO_ITEMS),
        ("vCard", ns::VCARD),
        ("pubsub", ns::PUBSUB),
    ] {
        world.says(
            romeo,
            &format!("<iq to='{JULIET}' type='get' id='1'><{name} xmlns='{ns}'/></iq>"),
        );
        assert!(
            world.hears_xml(romeo)[0].contains("<service-unavailable"),
            "{ns}"
        );
    }
    world.says(
        juliet,
        &format!(
            "<message to='{HALL}'>{}</message>",
            user_x(&format!("<invite to='{ROMEO}'/>"))
        ),
    );
    assert!(
        world.hears_xml(juliet)[0].contains(ns::BLOCKING_ERRORS) && world.hears(romeo).is_empty()
    );
}

#[test]
fn unblocking_restores_presence_in_both_directions() {
    let full = "romeo@montague.lit/orchard";
    for (blocked, unblocked, is_restored) in [
        (&[ROMEO][..], &[ROMEO][..], true),
        (&[full], &[full], true),
        (&["montague.lit"], &["montague.lit"], true),
        (&[ROMEO, "montague.lit"], &[ROMEO, "montague.lit"], true),
        (&[ROMEO, full, "montague.lit"], &[], true),
        (&[ROMEO, "montague.lit"], &[ROMEO], false),
    ] {
        let (mut world, juliet, romeo) = verona();
        world.hears(romeo);
        asks(&mut world, juliet, "block", blocked);
        let heard = world.hears(romeo);
        assert!(
            heard.len() == 1 && heard[0].kind == Kind::Presence(PresenceType::Unavailable),
            "{blocked:?}"
        );
        world.says(romeo, "<presence><status>banished</status></presence>");
        world.hears(romeo);
        let heard = asks(&mut world, juliet, "unblock", unblocked).concat();
        assert_eq!(
            heard.matches("banished").count(),
            usize::from(is_restored),
            "{blocked:?}"
        );
        assert_eq!(
            world.hears(romeo).len(),
            usize::from(is_restored),
            "{blocked:?}"
        );
    }
}

#[test]
fn unblocking_a_domain_restores_the_presence_of_many_contacts() {
    use muster_proto::store::Write;

    let mut world = crate::testing::new_world();
    world.account(JULIET);
    for number in 0..=PROBES_MAX {
        let roster = ROSTER.key(JULIET);
        let item = br#"{"to":true}"#.to_vec();
        world
            .store
            .write(&[Write::SetField(roster, format!("{number}@far.lit"), item)])
            .unwrap();
    }
    let juliet = world.bind("juliet@capulet.lit/balcony");
    asks(&mut world, juliet, "block", &["far.lit"]);
    world.says(juliet, "<presence/>");
    assert!(world.outside.is_empty());
    asks(&mut world, juliet, "unblock", &[]);
    world.wait(120);
    assert_eq!(world.outside.len(), PROBES_MAX + 1);
}

#[test]
fn a_block_applies_to_an_occupant_who_is_in_a_remote_room_already() {
    let (mut world, juliet, _) = verona();
    join(&mut world, juliet, &format!("{FAR}/Juliet"));
    let to = world.session(JULIET).unwrap().resources[0].jid.to_string();
    let item = user_x(&format!(
        "<item affiliation='none' role='participant' jid='{ROMEO}/orchard'/>"
    ));
    world.arrives(&format!(
        "<presence from='{FAR}/R' to='{to}'>{item}</presence>"
    ));
    let private = format!(
        "<message from='{FAR}/R' to='{to}' type='chat'><body>{MARK}</body>{}</message>",
        user_x("")
    );
    world.arrives(&private);
    assert!(is_reached(&mut world, juliet));
    let block = format!(
        "<block xmlns='{}'><item jid='{ROMEO}'/></block>",
        ns::BLOCKING
    );
    world.says(juliet, &format!("<iq type='set' id='b'>{block}</iq>"));
    world.arrives(&private);
    assert!(!is_reached(&mut world, juliet));
}

#[test]
fn no_request_and_no_item_of_a_blocked_user_arrives_through_a_node() {
    let subscribe = |jid: &str| format!("<subscribe node='{MARK}' jid='{jid}'/>");
    let publish = format!("<publish node='{MARK}'><item><a xmlns='urn:a'/></item></publish>");
    let field = |name: &str, value: &str| {
        format!("<field var='pubsub#{name}'><value>{value}</value></field>")
    };
    let open = field("access_model", "open") + &field("publish_model", "open");
    for (fields, way, is_anonymous) in [
        (field("access_model", "authorize"), subscribe(ROMEO), false),
        (
            open.clone() + &field("notify_sub", "1"),
            subscribe(ROMEO),
            false,
        ),
        (open.clone(), publish.clone(), false),
        (open + &field("itemreply", "owner"), publish, true),
    ] {
        for blocked in [ROMEO, "paris@montague.lit"] {
            let (mut world, juliet, romeo) = verona();
            let iq = |content: &str| {
                format!(
                    "<iq to='pubsub.capulet.lit' type='set' id='p'><pubsub xmlns='{}'>{content}</pubsub></iq>",
                    ns::PUBSUB
                )
            };
            let form = format!("<x xmlns='{}' type='submit'>{fields}</x>", ns::DATA);
            world.says(
                juliet,
                &iq(&format!(
                    "<create node='{MARK}'/><configure>{form}</configure>"
                )),
            );
            world.says(juliet, &iq(&subscribe(JULIET)));
            asks(&mut world, juliet, "block", &[blocked]);
            world.says(romeo, &iq(&way));
            assert_eq!(
                is_reached(&mut world, juliet),
                is_anonymous || blocked != ROMEO,
                "{fields}"
            );
        }
    }
}

#[test]
fn an_anonymous_inviter_is_checked_only_on_arrival() {
    let invitation = format!(
        "<message to='{HALL}'>{}</message>",
        user_x(&format!("<invite to='{ROMEO}'/>"))
    );
    let (mut world, juliet, romeo) = hall();
    world.closes(romeo);
    world.says(juliet, &invitation);
    let desk = world.bind("romeo@montague.lit/desk");
    asks(&mut world, desk, "block", &[JULIET]);
    world.says(juliet, &invitation);
    world.says(desk, "<presence/>");
    assert_eq!(
        world.hears_xml(desk).concat().matches("<invite ").count(),
        1
    );
}
