//! The service of a domain: nodes of ordinary users, subscriptions, approval by owners.

use std::sync::Arc;

use muster_proto::accounts::Operation;

use super::*;

const SERVICE: &str = "pubsub.capulet.lit";

fn subscribe(jid: &str) -> String {
    format!("<subscribe node='{NODE}' jid='{jid}'/>")
}

fn events(world: &mut World, client: Client) -> Vec<String> {
    world
        .hears_xml(client)
        .into_iter()
        .filter(|heard| heard.contains("pubsub#event"))
        .collect()
}

#[test]
fn users_make_nodes_and_subscribe_to_those_of_others() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    assert!(
        asks(
            &mut world,
            romeo,
            "set",
            SERVICE,
            &subscribe("romeo@montague.lit")
        )
        .contains("item-not-found")
    );
    let create = format!("<create node='{NODE}'/>");
    assert!(asks(&mut world, juliet, "set", SERVICE, &create).contains("type='result'"));
    assert!(asks(&mut world, juliet, "set", SERVICE, &create).contains("<conflict"));
    assert!(
        asks(
            &mut world,
            romeo,
            "set",
            SERVICE,
            &subscribe("juliet@capulet.lit")
        )
        .contains("invalid-jid")
    );
    let heard = asks(
        &mut world,
        romeo,
        "set",
        SERVICE,
        &subscribe("romeo@montague.lit"),
    );
    assert!(heard.contains("subscription='subscribed'"), "{heard}");
    asks(&mut world, juliet, "set", SERVICE, &publish("a", "1"));
    let heard = events(&mut world, romeo);
    assert!(
        heard.len() == 1 && heard[0].contains("publisher='juliet@capulet.lit'"),
        "{heard:?}"
    );
    // All state is in the store, so another owner continues with the same state.
    world.lose(Arc::new(|address| address.domain().as_str() == SERVICE));
    assert!(asks(&mut world, romeo, "get", SERVICE, &items()).contains("<devices xmlns='urn:d'>1"));
    assert!(asks(&mut world, romeo, "set", SERVICE, &publish("b", "2")).contains("<forbidden"));
    let delete = format!("<delete node='{NODE}'/>");
    assert!(owns(&mut world, romeo, "set", SERVICE, &delete).contains("<forbidden"));
    let publisher = "<affiliation jid='romeo@montague.lit' affiliation='publisher'/>";
    let affiliations = format!("<affiliations node='{NODE}'>{publisher}</affiliations>");
    assert!(owns(&mut world, juliet, "set", SERVICE, &affiliations).contains("type='result'"));
    assert!(asks(&mut world, romeo, "set", SERVICE, &publish("b", "2")).contains("type='result'"));
    let retract = |id: &str| format!("<retract node='{NODE}'><item id='{id}'/></retract>");
    assert!(asks(&mut world, romeo, "set", SERVICE, &retract("a")).contains("<forbidden"));
    assert!(asks(&mut world, romeo, "set", SERVICE, &retract("b")).contains("type='result'"));
    events(&mut world, romeo);
    owns(&mut world, juliet, "set", SERVICE, &delete);
    assert!(events(&mut world, romeo)[0].contains("<delete"));
}

#[test]
fn an_owner_approves_subscriptions() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    for service in [SERVICE, "juliet@capulet.lit"] {
        asks(
            &mut world,
            juliet,
            "set",
            service,
            &(publish("a", "1") + &options("authorize", "1")),
        );
        let heard = asks(
            &mut world,
            romeo,
            "set",
            service,
            &subscribe("romeo@montague.lit"),
        );
        assert!(heard.contains("subscription='pending'"), "{heard}");
        assert!(asks(&mut world, romeo, "get", service, &items()).contains("not-subscribed"));
        let question = world.hears_xml(juliet).pop().unwrap();
        assert!(
            question.contains("subscribe_authorization") && question.contains("romeo"),
            "{question}"
        );
        let allow = |node: &str| {
            let fields = form(&[
                ("node", node),
                ("subscriber_jid", "romeo@montague.lit"),
                ("allow", "true"),
            ]);
            let kind = "http://jabber.org/protocol/pubsub#subscribe_authorization";
            let kind = format!("<field var='FORM_TYPE'><value>{kind}</value></field>");
            format!(
                "<message to='{service}'>{}</message>",
                fields.replace("</x>", &(kind + "</x>"))
            )
        };
        world.says(romeo, &allow(NODE));
        assert!(
            asks(&mut world, romeo, "get", service, &items()).contains("type='error'"),
            "not by oneself"
        );
        world.hears(romeo);
        world.says(juliet, &allow(NODE));
        let heard = events(&mut world, romeo);
        assert!(heard[0].contains("subscription='subscribed'"), "{heard:?}");
        assert!(
            heard[1].contains("<devices"),
            "the last item follows: {heard:?}"
        );
        assert!(asks(&mut world, romeo, "get", service, &items()).contains("<devices"));
        world.hears(juliet);
    }
}

#[test]
fn a_removed_account_leaves_no_data() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    asks(&mut world, juliet, "set", SERVICE, &publish("a", "1"));
    asks(
        &mut world,
        romeo,
        "set",
        SERVICE,
        &publish("a", "1").replace(NODE, "other"),
    );
    let subscribe = subscribe("juliet@capulet.lit").replace(NODE, "other");
    asks(&mut world, juliet, "set", SERVICE, &subscribe);
    world
        .operate(&"juliet@capulet.lit".parse().unwrap(), Operation::Remove)
        .unwrap();
    assert!(asks(&mut world, romeo, "get", SERVICE, &items()).contains("item-not-found"));
    let subscribers = owns(
        &mut world,
        romeo,
        "get",
        SERVICE,
        "<subscriptions node='other'/>",
    );
    assert!(
        subscribers.contains("type='result'") && !subscribers.contains("juliet"),
        "{subscribers}"
    );
}

#[test]
fn one_user_does_not_use_up_what_an_owner_may_have() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    let create = format!("<create node='{NODE}'/>");
    assert!(asks(&mut world, juliet, "set", SERVICE, &create).contains("type='result'"));
    for client in 0..8 {
        let heard = asks(
            &mut world,
            romeo,
            "set",
            SERVICE,
            &subscribe(&format!("romeo@montague.lit/{client}")),
        );
        assert!(heard.contains("subscription='subscribed'"), "{heard}");
    }
    let heard = asks(
        &mut world,
        romeo,
        "set",
        SERVICE,
        &subscribe("romeo@montague.lit/8"),
    );
    assert!(heard.contains("<too-many-subscriptions"), "{heard}");
    assert!(
        asks(
            &mut world,
            romeo,
            "set",
            SERVICE,
            &subscribe("romeo@montague.lit/7")
        )
        .contains("type='result'")
    );
}

#[test]
fn subscribers_turn_notifications_off_and_on() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    asks(&mut world, juliet, "set", SERVICE, "<create node='n'/>");
    let publish = "<publish node='n'><item id='a'><x xmlns='y'/></item></publish>";
    let hears = |world: &mut World| {
        world.hears(romeo);
        asks(world, juliet, "set", SERVICE, publish);
        world.hears_xml(romeo).concat().contains("<item id='a'")
    };
    let whom = "node='n' jid='romeo@montague.lit'";
    let get = format!("<options {whom}/>");
    let set = |value: &str| format!("<options {whom}>{}</options>", form(&[("deliver", value)]));
    let missing = asks(&mut world, romeo, "get", SERVICE, &get);
    assert!(
        missing.contains("type='modify'><unexpected-request")
            && missing.contains("<not-subscribed"),
        "{missing}"
    );
    let silent = format!("<subscribe {whom}/>{}", set("0").replace(whom, ""));
    assert!(asks(&mut world, romeo, "set", SERVICE, &silent).contains("subscription='subscribed'"));
    assert!(!hears(&mut world));
    assert!(asks(&mut world, romeo, "get", SERVICE, &get).contains("<value>0</value>"));
    assert!(asks(&mut world, romeo, "set", SERVICE, &set("maybe")).contains("<invalid-options"));
    assert!(asks(&mut world, romeo, "set", SERVICE, &set("1")).contains("type='result'"));
    assert!(hears(&mut world));
    assert!(asks(&mut world, romeo, "get", SERVICE, "<default/>").contains("pubsub#deliver"));
    // A new subscription begins with notifications.
    asks(&mut world, romeo, "set", SERVICE, &set("0"));
    asks(
        &mut world,
        romeo,
        "set",
        SERVICE,
        &format!("<unsubscribe {whom}/>"),
    );
    asks(
        &mut world,
        romeo,
        "set",
        SERVICE,
        &format!("<subscribe {whom}/>"),
    );
    assert!(hears(&mut world));
    let none = format!(
        "<unsubscribe {}/>",
        whom.replace("romeo@montague.lit", "romeo@montague.lit/x")
    );
    let none = asks(&mut world, romeo, "set", SERVICE, &none);
    assert!(none.contains("type='cancel'><unexpected-request"), "{none}");
}

#[test]
fn a_deleted_node_names_its_replacement_and_unknown_options_are_refused() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    let options = "<publish-options>".to_owned() + &form(&[("bogus", "1")]) + "</publish-options>";
    let publish = "<publish node='n'><item id='a'><x xmlns='y'/></item></publish>".to_owned();
    assert!(
        asks(
            &mut world,
            juliet,
            "set",
            SERVICE,
            &(publish.clone() + &options)
        )
        .contains("precondition-not-met")
    );
    asks(&mut world, juliet, "set", SERVICE, &publish);
    asks(
        &mut world,
        romeo,
        "set",
        SERVICE,
        "<subscribe node='n' jid='romeo@montague.lit'/>",
    );
    events(&mut world, romeo);
    owns(
        &mut world,
        juliet,
        "set",
        SERVICE,
        "<delete node='n'><redirect uri='xmpp:a@b'/></delete>",
    );
    let heard = events(&mut world, romeo);
    assert!(
        heard[0].contains("<delete node='n'><redirect uri='xmpp:a@b'/></delete>"),
        "{heard:?}"
    );
}

#[test]
fn an_owner_subscribes_nobody_who_has_not_asked() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    asks(
        &mut world,
        juliet,
        "set",
        SERVICE,
        &format!("<create node='{NODE}'/>"),
    );
    let change = |state: &str| {
        let subscription =
            format!("<subscription jid='romeo@montague.lit' subscription='{state}'/>");
        format!("<subscriptions node='{NODE}'>{subscription}</subscriptions>")
    };
    assert!(
        owns(&mut world, juliet, "set", SERVICE, &change("subscribed")).contains("<not-allowed")
    );
    asks(
        &mut world,
        romeo,
        "set",
        SERVICE,
        &subscribe("romeo@montague.lit"),
    );
    assert!(owns(&mut world, juliet, "set", SERVICE, &change("pending")).contains("type='result'"));
    assert!(
        owns(&mut world, juliet, "set", SERVICE, &change("subscribed")).contains("type='result'")
    );
}

#[test]
fn large_items_for_many_subscribers_are_bounded() {
    let mut world = crate::testing::new_world();
    world.options.limits.room_sent_bytes_per_minute_max = 4_800_000;
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    asks(
        &mut world,
        juliet,
        "set",
        SERVICE,
        &format!("<create node='{NODE}'/>"),
    );
    asks(
        &mut world,
        romeo,
        "set",
        SERVICE,
        &subscribe("romeo@montague.lit"),
    );
    let large = publish("a", &"x".repeat(90_000));
    for expected in ["type='result'", "type='result'", "<resource-constraint"] {
        assert!(asks(&mut world, juliet, "set", SERVICE, &large).contains(expected));
    }
    assert_eq!(events(&mut world, romeo).len(), 2);
    assert!(asks(&mut world, juliet, "set", SERVICE, &publish("a", "1")).contains("type='result'"));
    world.wait(5);
    assert!(asks(&mut world, juliet, "set", SERVICE, &large).contains("type='result'"));
}

#[test]
fn the_texts_of_a_configuration_use_up_memory() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let group = (0..32)
        .map(|number| format!("<value>{number:g>200}</value>"))
        .collect::<String>();
    let group = format!("<field var='pubsub#roster_groups_allowed'>{group}</field>");
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{group}</x>");
    let create = |number| format!("<create node='{number}'/><configure>{form}</configure>");
    let is_made = |number: &i32| {
        asks(&mut world, juliet, "set", SERVICE, &create(*number)).contains("result")
    };
    let made = (0..100).filter(is_made).count();
    assert!((60..80).contains(&made), "7 KB each, of 512 KB: {made}");
}
