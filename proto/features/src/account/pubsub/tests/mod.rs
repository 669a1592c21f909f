//! Nodes of accounts: publications, access, and what contacts hear.

mod entities;
mod events;
mod options;
mod rules;
mod service;
mod strangers;

use muster_proto::store::Write;

use crate::testing::{Client, World};

const NODE: &str = "urn:xmpp:omemo:2:devices";

fn asks(world: &mut World, client: Client, kind: &str, to: &str, content: &str) -> String {
    world.hears(client);
    asks_in(
        "http://jabber.org/protocol/pubsub",
        world,
        client,
        kind,
        to,
        content,
    )
}

/// The same of an owner.
fn owns(world: &mut World, client: Client, kind: &str, to: &str, content: &str) -> String {
    asks_in(
        "http://jabber.org/protocol/pubsub#owner",
        world,
        client,
        kind,
        to,
        content,
    )
}

fn asks_in(
    ns: &str,
    world: &mut World,
    client: Client,
    kind: &str,
    to: &str,
    content: &str,
) -> String {
    let to = if to.is_empty() {
        String::new()
    } else {
        format!(" to='{to}'")
    };
    world.says(
        client,
        &format!("<iq id='p' type='{kind}'{to}><pubsub xmlns='{ns}'>{content}</pubsub></iq>"),
    );
    let told = world
        .hears(client)
        .into_iter()
        .find(|stanza| stanza.is_answer())
        .expect("an answer");
    String::from_utf8(told.to_xml()).unwrap()
}

fn form(fields: &[(&str, &str)]) -> String {
    let field = |(var, value): &(&str, &str)| {
        format!("<field var='pubsub#{var}'><value>{value}</value></field>")
    };
    format!(
        "<x xmlns='jabber:x:data' type='submit'>{}</x>",
        fields.iter().map(field).collect::<String>()
    )
}

fn publish(id: &str, content: &str) -> String {
    format!(
        "<publish node='{NODE}'><item id='{id}'><devices xmlns='urn:d'>{content}</devices></item></publish>"
    )
}

fn options(access: &str, max: &str) -> String {
    let form = form(&[("access_model", access), ("max_items", max)]);
    format!("<publish-options>{form}</publish-options>")
}

fn items() -> String {
    format!("<items node='{NODE}'/>")
}

#[test]
fn an_item_is_there_after_a_restart_and_the_newest_wins() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    assert!(
        asks(&mut world, juliet, "set", "", &publish("current", "1"))
            .contains("<item id='current'")
    );
    assert!(asks(&mut world, juliet, "set", "", &publish("other", "2")).contains("type='result'"));
    world.closes(juliet);
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let found = asks(&mut world, juliet, "get", "", &items());
    assert!(
        found.contains("id='other'") && !found.contains("id='current'"),
        "{found}"
    );
}

#[test]
fn items_that_are_named_one_by_one_fit_a_page_too() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    for id in ["a", "b", "c", "d"] {
        let content = "x".repeat(200_000);
        asks(
            &mut world,
            juliet,
            "set",
            "",
            &(publish(id, &content) + &options("open", "9")),
        );
    }
    let named = "<item id='a'/><item id='b'/><item id='c'/><item id='d'/>";
    let found = asks(
        &mut world,
        juliet,
        "get",
        "",
        &format!("<items node='{NODE}'>{named}</items>"),
    );
    assert_eq!(found.matches("<item ").count(), 2);
}

#[test]
fn all_items_are_read_with_one_store_query() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    for id in ["b", "a", "c"] {
        asks(
            &mut world,
            juliet,
            "set",
            "",
            &(publish(id, id) + &options("open", "9")),
        );
    }
    world.store_waits();
    world.says(
        juliet,
        &format!(
            "<iq id='p' type='get'><pubsub xmlns='http://jabber.org/protocol/pubsub'>{}</pubsub></iq>",
            items()
        ),
    );
    assert_eq!(world.store_answers(), 1);
    let found = world.hears_xml(juliet).concat();
    let place = |id: &str| found.find(&format!("<item id='{id}'")).expect("an item");
    assert!(
        place("b") < place("a") && place("a") < place("c"),
        "{found}"
    );
}

#[test]
fn access_is_for_contacts_unless_the_user_says_otherwise() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let tybalt = world.enter("tybalt@capulet.lit/street");
    asks(&mut world, juliet, "set", "", &publish("current", "1"));
    assert!(
        asks(&mut world, tybalt, "get", "juliet@capulet.lit", &items())
            .contains("presence-subscription-required")
    );
    let conflict = asks(
        &mut world,
        juliet,
        "set",
        "",
        &(publish("current", "1") + &options("open", "1")),
    );
    assert!(conflict.contains("precondition-not-met"), "{conflict}");
    let form = form(&[("access_model", "open"), ("max_items", "3")]);
    let configure = format!("<configure node='{NODE}'>{form}</configure>");
    assert!(owns(&mut world, juliet, "set", "", &configure).contains("type='result'"));
    assert!(asks(&mut world, tybalt, "get", "juliet@capulet.lit", &items()).contains("<devices"));
    assert!(
        asks(
            &mut world,
            tybalt,
            "set",
            "juliet@capulet.lit",
            &publish("x", "")
        )
        .contains("<forbidden")
    );
    for id in ["a", "b", "c"] {
        asks(&mut world, juliet, "set", "", &publish(id, "1"));
    }
    let found = asks(&mut world, juliet, "get", "", &items());
    assert!(
        found.matches("<item ").count() == 3 && !found.contains("'current'"),
        "{found}"
    );
    let retract = format!("<retract node='{NODE}'><item id='b'/></retract>");
    assert!(asks(&mut world, juliet, "set", "", &retract).contains("type='result'"));
    assert!(asks(&mut world, juliet, "set", "", &retract).contains("item-not-found"));
    assert_eq!(
        asks(&mut world, juliet, "get", "", &items())
            .matches("<item ")
            .count(),
        2
    );
}

#[test]
fn a_user_who_subscribes_to_her_own_node_gets_each_event_once() {
    for jid in ["juliet@capulet.lit", "juliet@capulet.lit/balcony"] {
        let mut world = crate::testing::new_world();
        let [balcony, desk] =
            ["balcony", "desk"].map(|it| world.enter(&format!("juliet@capulet.lit/{it}")));
        asks(&mut world, desk, "set", "", &publish("a", "1"));
        for (verb, events) in [("subscribe", 1), ("unsubscribe", 0)] {
            asks(
                &mut world,
                balcony,
                "set",
                "",
                &format!("<{verb} node='{NODE}' jid='{jid}'/>"),
            );
            asks(&mut world, desk, "set", "", &publish("a", verb));
            assert_eq!(world.hears(balcony).len(), events, "{verb} {jid}");
        }
    }
}
