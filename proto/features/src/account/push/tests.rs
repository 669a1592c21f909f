use muster_proto::session::SmEvent;
use muster_proto::stanza::Stanza;

use crate::testing::{Client, World};

const ENABLE: &str = "<iq id='e' type='set'><enable xmlns='urn:xmpp:push:0' jid='push.app.example' node='phone'>\
                      <x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'>\
                      <value>http://jabber.org/protocol/pubsub#publish-options</value></field>\
                      <field var='secret'><value>s3cret</value></field></x></enable></iq>";
const CHAT: &str = "<message to='juliet@capulet.lit' type='chat'><body>Hist!</body></message>";

/// Juliet's phone with a managed stream, and Romeo.
fn verona() -> (World, Client, Client) {
    let mut world = crate::testing::new_world();
    let phone = world.enter("juliet@capulet.lit/phone");
    let romeo = world.enter("romeo@montague.lit/orchard");
    world.enables(phone, true, None);
    enables(&mut world, phone);
    (world, phone, romeo)
}

fn enables(world: &mut World, client: Client) {
    world.hears(client);
    world.says(client, ENABLE);
    assert!(world.hears_xml(client)[0].contains("type='result'"));
}

/// The notifications that have left since.
fn pushed(world: &mut World) -> Vec<String> {
    let xml = |stanza: Stanza| String::from_utf8(stanza.to_xml()).unwrap();
    std::mem::take(&mut world.outside).into_iter().map(xml).collect()
}

/// The server of the app answers the last notification.
fn answers(world: &mut World, notification: &str, answer: &str) {
    let id = notification.split("id='").nth(1).and_then(|rest| rest.split('\'').next()).unwrap();
    world.arrives(&format!("<iq from='push.app.example' to='juliet@capulet.lit' id='{id}' {answer}"));
}

#[test]
fn a_phone_is_notified_once_of_each_message_while_it_is_inactive_or_without_connection() {
    let (mut world, phone, romeo) = verona();
    world.says(romeo, CHAT);
    assert!(pushed(&mut world).is_empty(), "the user looks at it");
    world.handle_sm_event(phone, SmEvent::Acked(2));

    world.handle_sm_event(phone, SmEvent::Active(false));
    world.says(romeo, CHAT);
    let notification = pushed(&mut world);
    assert_eq!(notification.len(), 1, "{notification:?}");
    for part in ["to='push.app.example'", "from='juliet@capulet.lit'", "node='phone'", "s3cret", ">1<"] {
        assert!(notification[0].contains(part), "{part} in {notification:?}");
    }
    assert!(!notification[0].contains("Hist") && !notification[0].contains("romeo"), "{notification:?}");

    world.leaves(phone);
    assert!(pushed(&mut world).is_empty(), "it knows already");
    world.says(romeo, CHAT);
    assert_eq!(pushed(&mut world).len(), 1);
    // Its time is over: the messages go to the offline store, and are no news.
    world.wait(700);
    assert!(world.session("juliet@capulet.lit").is_none_or(|session| session.resources.is_empty()));
    assert!(pushed(&mut world).is_empty());
    world.says(romeo, CHAT);
    assert_eq!(pushed(&mut world).len(), 1, "it is gone, and the account was loaded anew");
}

#[test]
fn a_lost_connection_is_told_if_messages_may_be_lost_with_it() {
    let (mut world, phone, romeo) = verona();
    world.says(romeo, CHAT);
    world.says(romeo, CHAT);
    world.leaves(phone);
    let notification = pushed(&mut world);
    assert!(notification.len() == 1 && notification[0].contains("<value>2</value>"), "{notification:?}");
}

#[test]
fn only_what_the_user_should_see_now_is_told() {
    let (mut world, phone, romeo) = verona();
    let desk = world.enter("juliet@capulet.lit/desk");
    world.handle_sm_event(phone, SmEvent::Active(false));
    for (content, is_news) in [
        ("<composing xmlns='http://jabber.org/protocol/chatstates'/>", false),
        ("<received xmlns='urn:xmpp:receipts' id='1'/><store xmlns='urn:xmpp:hints'/>", false),
        ("<propose xmlns='urn:xmpp:jingle-message:0' id='1'/><store xmlns='urn:xmpp:hints'/>", true),
        ("<x xmlns='http://jabber.org/protocol/muc#user'><invite from='romeo@montague.lit'/></x>", true),
        ("<body>Hist!</body>", true),
    ] {
        let message = format!("<message to='juliet@capulet.lit' type='chat'>{content}</message>");
        world.says(romeo, &message);
        assert_eq!(pushed(&mut world).len(), usize::from(is_news), "{content}");
        world.says(desk, &message);
        assert!(pushed(&mut world).is_empty(), "the user has written it");
    }
}

#[test]
fn an_app_whose_server_refuses_notifications_is_disabled() {
    let (mut world, phone, romeo) = verona();
    world.handle_sm_event(phone, SmEvent::Active(false));
    let wait = "type='error'><error type='wait'><recipient-unavailable xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></iq>";
    for _ in 0..super::FAILURES_MAX - 1 {
        world.says(romeo, CHAT);
        let notification = pushed(&mut world).pop().expect("it is still enabled");
        answers(&mut world, &notification, wait);
    }
    world.says(romeo, CHAT);
    let notification = pushed(&mut world).pop().unwrap();
    answers(&mut world, &notification, "type='result'/>");
    world.says(romeo, CHAT);
    let notification = pushed(&mut world).pop().unwrap();
    answers(&mut world, &notification, wait);
    world.says(romeo, CHAT);
    let notification = pushed(&mut world).pop().expect("errors count in a row");
    answers(
        &mut world,
        &notification,
        &wait.replace("wait", "cancel").replace("recipient-unavailable", "item-not-found"),
    );
    world.says(romeo, CHAT);
    assert!(pushed(&mut world).is_empty());
}

#[test]
fn an_outage_of_the_store_does_not_disable_an_app() {
    let (mut world, phone, romeo) = verona();
    world.handle_sm_event(phone, SmEvent::Active(false));
    let busy = "type='error'><error type='wait'><resource-constraint xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></iq>";
    for _ in 0..2 * super::FAILURES_MAX {
        world.says(romeo, CHAT);
        let notification = pushed(&mut world).pop().expect("it is still enabled");
        answers(&mut world, &notification, busy);
    }
}

#[test]
fn an_app_can_be_disabled_by_its_user_only() {
    let (mut world, phone, romeo) = verona();
    world.handle_sm_event(phone, SmEvent::Active(false));
    let disable = "<disable xmlns='urn:xmpp:push:0' jid='push.app.example'/></iq>";
    world.says(romeo, &format!("<iq id='d' type='set' to='juliet@capulet.lit'>{disable}"));
    world.says(romeo, CHAT);
    assert_eq!(pushed(&mut world).len(), 1);
    world.says(phone, &format!("<iq id='d' type='set'>{disable}"));
    world.says(romeo, CHAT);
    assert!(pushed(&mut world).is_empty());
}

#[test]
fn a_flood_of_messages_is_no_flood_of_notifications() {
    let (mut world, phone, romeo) = verona();
    world.handle_sm_event(phone, SmEvent::Active(false));
    (0..200).for_each(|_| world.says(romeo, CHAT));
    assert_eq!(pushed(&mut world).len(), 120);
    world.wait(60);
    world.says(romeo, CHAT);
    assert_eq!(pushed(&mut world).len(), 1);
}
