//! Accounts as files (XEP-0227).

use muster_proto::export::*;
use muster_proto::store::{Key, Page, Query, Reply, collection};
use muster_proto::{BareJid, ns, xml};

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
    world.says(romeo, "<message to='juliet@capulet.lit' type='chat'><body>Ay &lt;me&gt;</body></message>");
    let ask = |query| world.store.query(&query).unwrap();
    let key = |name| Key::new(name, "romeo@montague.lit");
    let fields = |name| match name {
        collection::VCARD => match ask(Query::Document(key(name))) {
            Reply::Document(Some(vcard)) => vec![(String::new(), vcard)],
            other => panic!("{other:?}"),
        },
        _ => match ask(Query::Map(key(name))) {
            Reply::Map(fields) => fields,
            other => panic!("{other:?}"),
        },
    };
    let mut document = begin(&BareJid::new("romeo@montague.lit").unwrap());
    document.extend(contents(COLLECTIONS.into_iter().map(|name| (name, fields(name))).collect()));
    let Reply::Page(messages) =
        ask(Query::Page(key(collection::ARCHIVE), Page { limit: 9, ..Page::default() }))
    else {
        panic!("no page")
    };
    document.extend_from_slice(ARCHIVE[0]);
    messages.iter().for_each(|(id, xml)| document.extend(archived(*id, xml)));
    document.extend_from_slice(ARCHIVE[1]);
    document.extend_from_slice(END);
    let text = String::from_utf8(document.clone()).unwrap();
    let document = xml::parse(&document).unwrap_or_else(|| panic!("not well-formed: {text}"));
    let user = document.get_child("host", ns::PIE).and_then(|host| host.get_child("user", ns::PIE)).unwrap();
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
    let result =
        user.get_child("archive", "urn:xmpp:pie:0#mam").and_then(|all| all.get_child("result", ns::MAM));
    let forwarded = result.and_then(|result| result.get_child("forwarded", ns::FORWARD)).unwrap();
    let message = forwarded.get_child("message", ns::CLIENT).unwrap();
    assert_eq!(message.get_child("body", ns::CLIENT).unwrap().text(), "Ay <me>");
}
