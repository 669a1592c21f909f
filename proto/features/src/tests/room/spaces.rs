//! Spaces (XEP-0503): who may add a room to one, and who learns of it.

use muster_proto::ns;
use muster_proto::room::declaration::Declaration;
use muster_proto::room::space::SPACE_FIELD;
use muster_proto::stanza::{IqType, Kind, Stanza};

use crate::testing::{Client, World};

const ROOM: &str = "hall@conference.capulet.lit";
const SERVICE: &str = "pubsub.capulet.lit";
const SPACE: &str = "xmpp:pubsub.capulet.lit?;node=house";

fn form(fields: &[(&str, &str)]) -> String {
    let field =
        |(var, value): &(&str, &str)| format!("<field var='{var}'><value>{value}</value></field>");
    let fields: String = fields.iter().map(field).collect();
    format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>")
}

fn ask(world: &mut World, user: Client, kind: &str, to: &str, payload: &str) -> String {
    world.says(
        user,
        &format!("<iq type='{kind}' to='{to}' id='q'>{payload}</iq>"),
    );
    let mut heard = world.hears_xml(user).into_iter();
    heard.find(|it| it.starts_with("<iq")).expect("an answer")
}

fn assert_has(answer: &str, part: &str) {
    assert!(answer.contains(part), "{part} is not in {answer}");
}

/// Juliet's private space, as Movim creates it, and a locked room of Tybalt.
fn scene() -> (World, Client, Client) {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/r");
    let tybalt = world.enter("tybalt@capulet.lit/r");

    let options = form(&[
        ("pubsub#type", ns::SPACES),
        ("pubsub#title", "Capulets"),
        ("pubsub#access_model", "authorize"),
    ]);
    let create = format!(
        "<pubsub xmlns='{}'><create node='house'/><configure>{options}</configure></pubsub>",
        ns::PUBSUB
    );
    assert_has(
        &ask(&mut world, juliet, "set", SERVICE, &create),
        "'result'",
    );

    let join = format!(
        "<presence to='{ROOM}/T'><x xmlns='{}'/></presence>",
        ns::MUC
    );
    world.says(tybalt, &join);
    (world, juliet, tybalt)
}

fn affiliate_tybalt(world: &mut World, owner: Client, affiliation: &str) {
    let request = format!(
        "<pubsub xmlns='{}'><affiliations node='house'>\
         <affiliation jid='tybalt@capulet.lit' affiliation='{affiliation}'/></affiliations></pubsub>",
        ns::PUBSUB_OWNER
    );
    assert_has(&ask(world, owner, "set", SERVICE, &request), "'result'");
}

fn attach(world: &mut World, user: Client, uri: &str) -> String {
    let form = form(&[
        (SPACE_FIELD, uri),
        ("muc#roomconfig_persistentroom", "1"),
        ("muc#roomconfig_membersonly", "1"),
    ]);
    let request = format!("<query xmlns='{}'>{form}</query>", ns::MUC_OWNER);
    ask(world, user, "set", ROOM, &request)
}

fn room_info(world: &mut World, user: Client) -> String {
    let request = format!("<query xmlns='{}'/>", ns::DISCO_INFO);
    ask(world, user, "get", ROOM, &request)
}

#[test]
fn only_a_publisher_adds_a_room_to_a_space() {
    let (mut world, juliet, tybalt) = scene();
    affiliate_tybalt(&mut world, juliet, "member");
    for uri in [
        SPACE,
        "xmpp:PubSub.capulet.lit?pubsub;node=%68ouse",
        "xmpp:pubsub.capulet.lit?;node=unknown",
        "xmpp:juliet@capulet.lit?;node=blog",
    ] {
        assert_has(&attach(&mut world, tybalt, uri), "<forbidden");
    }
    for uri in ["house", "xmpp:other.example?;node=a;node=b"] {
        assert_has(&attach(&mut world, tybalt, uri), "<bad-request");
    }
    for uri in [
        "xmpp:tybalt@capulet.lit?;node=blog",
        "xmpp:spaces.other.example?;node=a",
    ] {
        assert_has(&attach(&mut world, tybalt, uri), "'result'");
    }

    affiliate_tybalt(&mut world, juliet, "publisher");
    assert_has(&attach(&mut world, tybalt, SPACE), "'result'");

    // Apps submit the whole form again, also for an owner who has no right in the space.
    affiliate_tybalt(&mut world, juliet, "none");
    assert_has(&attach(&mut world, tybalt, SPACE), "'result'");
}

#[test]
fn a_room_keeps_its_space_and_shows_it_only_to_its_readers() {
    let (mut world, juliet, tybalt) = scene();
    affiliate_tybalt(&mut world, juliet, "owner");
    attach(&mut world, tybalt, SPACE);
    world.lose(std::sync::Arc::new(|address| address.as_str() == ROOM));

    let info = room_info(&mut world, tybalt);
    assert_has(&info, &format!("<feature var='{}'", ns::SPACES));
    assert_has(&info, "'muc#roominfo_pubsub'");
    assert_has(&info, "'parent'");
    assert_eq!(info.matches(SPACE).count(), 2, "{info}");

    let info = room_info(&mut world, juliet);
    assert_has(&info, "muc_membersonly");
    assert!(
        !info.contains(SPACE) && !info.contains(ns::SPACES),
        "{info}"
    );

    attach(&mut world, tybalt, "");
    assert!(!room_info(&mut world, tybalt).contains(ns::SPACES));
}

#[test]
fn the_api_names_only_spaces_of_the_domain_of_the_room() {
    let (mut world, ..) = scene();
    for (service, kind) in [
        ("conference.capulet.lit", IqType::Result),
        ("conference.montague.lit", IqType::Error),
    ] {
        let declaration = Declaration {
            values: [(SPACE_FIELD.to_owned(), vec![SPACE.to_owned()])].into(),
            items: vec![],
            remove_others: false,
        };
        let room = jid::Jid::new(&format!("declared@{service}")).unwrap();
        let request = Stanza::iq(IqType::Set, "d", Some(&declaration.into_element())).with_to(room);
        assert_eq!(world.node_asks(request).unwrap().kind, Kind::Iq(kind));
    }
}

#[test]
fn a_user_who_may_apply_learns_only_that_the_node_is_a_space() {
    let (mut world, juliet, tybalt) = scene();
    let info = format!("<query xmlns='{}' node='house'/>", ns::DISCO_INFO);
    let items = format!(
        "<pubsub xmlns='{}'><items node='house'/></pubsub>",
        ns::PUBSUB
    );

    let answer = ask(&mut world, tybalt, "get", SERVICE, &info);
    assert_has(&answer, ns::SPACES);
    assert!(
        !answer.contains("Capulets") && !answer.contains("juliet"),
        "{answer}"
    );
    assert_has(
        &ask(&mut world, tybalt, "get", SERVICE, &items),
        "<not-subscribed",
    );

    affiliate_tybalt(&mut world, juliet, "outcast");
    assert_has(
        &ask(&mut world, tybalt, "get", SERVICE, &info),
        "<forbidden",
    );
    affiliate_tybalt(&mut world, juliet, "member");
    assert_has(&ask(&mut world, tybalt, "get", SERVICE, &info), "Capulets");
}
