//! Accounts as files (XEP-0227).

use muster_proto::export::*;
use muster_proto::machine::Timestamp;
use muster_proto::store::Page;
use muster_proto::{BareJid, archive, ns, xml};

use crate::account::export::{Receiver, contents};
use crate::testing::World;

fn stored(world: &World, account: &str) -> Stored {
    let account = account.parse().unwrap();
    let queries = Stored::queries(&account);
    let replies = queries.iter().map(|it| world.store.query(it).unwrap());
    Stored::decode(&account, replies.collect()).unwrap()
}

#[test]
fn an_account_is_written_as_xep_0227_says() {
    let mut world = crate::testing::new_world();
    let romeo = world.enter("romeo@montague.lit/orchard");
    for iq in [
        "<query xmlns='jabber:iq:roster'><item jid='nurse@capulet.lit' name='Nurse &amp; Co'><group>Servants</group></item></query>",
        "<query xmlns='jabber:iq:private'><roominfo xmlns='example:rooms'>1</roominfo></query>",
        "<vCard xmlns='vcard-temp'><FN>Romeo</FN></vCard>",
        "<pubsub xmlns='http://jabber.org/protocol/pubsub'><publish node='http://jabber.org/protocol/nick'><item id='current'>\
             <nick xmlns='http://jabber.org/protocol/nick'>Romy</nick></item></publish></pubsub>",
    ] {
        world.says(romeo, &format!("<iq type='set' id='i'>{iq}</iq>"));
    }
    world.says(
        romeo,
        "<message to='juliet@capulet.lit' type='chat'><body>Ay &lt;me&gt;</body></message>",
    );
    let account = BareJid::new("romeo@montague.lit").unwrap();
    let [host, user] = [host("montague.lit"), user(&account)];
    let mut document = [DOCUMENT[0], &host[0], &user[0]].concat();
    document.extend(contents(
        stored(&world, "romeo@montague.lit"),
        Receiver::User,
        Timestamp(0),
    ));
    let messages = world.store.select(archive::ARCHIVE.raw().page(
        &account,
        Page {
            limit: 9,
            ..Page::default()
        },
    ));
    document.extend_from_slice(ARCHIVE[0]);
    for (id, xml) in messages.iter() {
        document.extend(archived(&account, *id, xml));
    }
    document.extend_from_slice(ARCHIVE[1]);
    document.extend([&user[1], &host[1], DOCUMENT[1]].concat());
    let text = String::from_utf8(document.clone()).unwrap();
    let document = xml::parse(&document).unwrap_or_else(|| panic!("not well-formed: {text}"));
    let user = document
        .get_child("host", ns::PIE)
        .and_then(|host| host.get_child("user", ns::PIE))
        .unwrap();
    assert_eq!(user.attr("name"), Some("romeo"));
    for part in [
        "<group>Servants</group>",
        "<roominfo xmlns='example:rooms'>1</roominfo>",
        "<FN>Romeo</FN>",
        "<configure node='http://jabber.org/protocol/nick'>",
        "<item id='current'><nick xmlns='http://jabber.org/protocol/nick'>Romy</nick></item>",
    ] {
        assert!(text.contains(part), "{part} is missing: {text}");
    }
    let result = user
        .get_child("archive", "urn:xmpp:pie:0#mam")
        .and_then(|all| all.get_child("result", ns::MAM));
    let forwarded = result
        .and_then(|result| result.get_child("forwarded", ns::FORWARD))
        .unwrap();
    let message = forwarded.get_child("message", ns::CLIENT).unwrap();
    assert_eq!(
        message.get_child("body", ns::CLIENT).unwrap().text(),
        "Ay <me>"
    );
}

#[test]
fn old_formats_are_computed_and_a_server_gets_only_the_public_part_of_a_vcard() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let publish = |node: &str, id: &str, payload: &str| {
        format!(
            "<pubsub xmlns='{}'><publish node='{node}'><item id='{id}'>{payload}</item></publish></pubsub>",
            ns::PUBSUB
        )
    };
    for request in [
            "<vCard xmlns='vcard-temp'><FN>Juliet</FN><PHOTO><TYPE>image/png</TYPE><BINVAL>cm9zZQ==</BINVAL></PHOTO></vCard>".to_owned(),
            publish(ns::NICK, "current", &format!("<nick xmlns='{}'>Jule</nick>", ns::NICK)),
            publish(ns::BOOKMARKS, "hall@rooms.lit", &format!("<conference xmlns='{}' name='Hall'/>", ns::BOOKMARKS)),
            "<block xmlns='urn:xmpp:blocking'><item jid='paris@verona.lit'/></block>".to_owned(),
        ] {
            world.says(juliet, &format!("<iq type='set' id='s'>{request}</iq>"));
            assert!(world.hears_xml(juliet).concat().contains("type='result'"), "{request}");
        }
    let [own, public] = [Receiver::User, Receiver::Server].map(|receiver| {
        String::from_utf8(contents(
            stored(&world, "juliet@capulet.lit"),
            receiver,
            Timestamp(0),
        ))
        .unwrap()
    });
    for part in [
        "<FN>Juliet</FN>",
        "<BINVAL>cm9zZQ==",
        "jid='hall@rooms.lit'",
        "value='paris@verona.lit'",
        ">Jule</nick>",
    ] {
        assert!(
            own.contains(part) && public.contains(part),
            "{part}: {public}"
        );
    }
    assert!(
        own.contains("<NICKNAME>Jule") && !public.contains("<NICKNAME>"),
        "{public}"
    );
}
