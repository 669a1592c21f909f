//! The options of a node (XEP-0060 §16.4.4), and the transfer of a node to another owner.

use muster_proto::accounts::Operation;
use muster_proto::ns;
use muster_proto::pubsub::PUBSUB_USAGE;
use muster_proto::pubsub::quota::NODES_MAX;

use super::events::{JULIET, ROMEO, announces, events, puts};
use super::*;
use crate::testing::new_world;

const SERVICE: &str = "pubsub.capulet.lit";
const PLACES: [&str; 2] = [JULIET, SERVICE];

fn create(fields: &[(&str, &str)]) -> String {
    format!("<create node='n'/><configure>{}</configure>", form(fields))
}

fn subscribe(jid: &str) -> String {
    format!("<subscribe node='n' jid='{jid}'/>")
}

/// Juliet has created the open node `n`, and Romeo has subscribed.
fn scene(place: &str, fields: &[(&str, &str)]) -> (World, Client, Client) {
    let mut world = new_world();
    let juliet = world.enter(JULIET);
    let romeo = world.enter(ROMEO);
    let fields = [
        &[("access_model", "open"), ("publish_model", "open")],
        fields,
    ]
    .concat();
    assert!(asks(&mut world, juliet, "set", place, &create(&fields)).contains("type='result'"));
    asks(&mut world, romeo, "set", place, &subscribe(ROMEO));
    (world, juliet, romeo)
}

fn ids(world: &mut World, client: Client, place: &str) -> String {
    let found = asks(world, client, "get", place, "<items node='n'/>");
    found
        .split("<item id='")
        .skip(1)
        .map(|item| &item[..1])
        .collect()
}

#[test]
fn every_option_is_stored_reported_and_a_precondition() {
    let values = [
        ("itemreply", "owner"),
        ("notify_sub", "1"),
        ("notification_type", "normal"),
        ("purge_offline", "1"),
        ("node_type", "leaf"),
        ("presence_based_delivery", "1"),
        ("tempsub", "1"),
        ("subscribe", "0"),
        ("max_payload_size", "9216"),
        ("publish_node_full", "retract-oldest"),
        ("language", "nl"),
        ("contact", ROMEO),
        ("body_xslt", "https://a.lit/b"),
        ("dataform_xslt", "https://a.lit/d"),
    ];
    for (place, option) in PLACES
        .into_iter()
        .flat_map(|place| values.map(|option| (place, option)))
    {
        let mut world = new_world();
        let juliet = world.enter(JULIET);
        for path in ["n/a", "n/b"] {
            assert!(
                puts(&mut world, juliet, place, path, &[option]).contains("type='result'"),
                "{option:?}"
            );
        }
        world.lose(std::sync::Arc::new(|_| true));
        let juliet = world.enter(JULIET);
        let shown = owns(&mut world, juliet, "get", place, "<configure node='n'/>");
        let field = shown
            .split(&format!("var='pubsub#{}'", option.0))
            .nth(1)
            .unwrap();
        assert_eq!(field.split(['<', '>']).nth(3), Some(option.1), "{shown}");
        let whole = shown[shown.find("<x ").unwrap()..shown.find("</configure>").unwrap()]
            .replace("'form'", "'submit'");
        owns(
            &mut world,
            juliet,
            "set",
            place,
            &format!("<configure node='n'>{whole}</configure>"),
        );
        assert_eq!(
            owns(&mut world, juliet, "get", place, "<configure node='n'/>"),
            shown
        );
        puts(&mut world, juliet, place, "m/a", &[]);
        let is_refused =
            puts(&mut world, juliet, place, "m/a", &[option]).contains("precondition-not-met");
        assert_eq!(is_refused, option.0 != "node_type", "{option:?}");
    }
}

#[test]
fn options_change_notifications() {
    for (fields, present, absent) in [
        (
            &[("itemreply", "publisher")][..],
            "publisher='romeo@",
            "<no-store",
        ),
        (
            &[("itemreply", "owner")],
            "publisher='juliet@",
            "publisher='romeo@",
        ),
        (&[("itemreply", "none")], "type='headline'", "publisher="),
        (&[("notification_type", "normal")], "<a ", "headline"),
        (
            &[
                ("notification_type", "normal"),
                ("presence_based_delivery", "1"),
            ],
            "<no-store",
            "headline",
        ),
        (&[("deliver_payloads", "0")], "<item id='b'", "<a "),
    ] {
        for place in PLACES {
            let (mut world, _, romeo) = scene(place, fields);
            let nurse = world.enter("nurse@capulet.lit");
            asks(
                &mut world,
                nurse,
                "set",
                place,
                &subscribe("nurse@capulet.lit"),
            );
            puts(&mut world, romeo, place, "n/b", &[]);
            let live = world.hears_xml(nurse).concat();
            let again = format!(
                "<pubsub xmlns='{}'>{}</pubsub>",
                ns::PUBSUB,
                subscribe("nurse@capulet.lit")
            );
            world.says(
                nurse,
                &format!("<iq type='set' id='1' to='{place}'>{again}</iq>"),
            );
            let mut all = vec![live, world.hears_xml(nurse).concat()];
            if present.starts_with("publisher") {
                all.push(asks(&mut world, nurse, "get", place, "<items node='n'/>"));
            }
            assert!(
                all.iter()
                    .all(|it| it.contains(present) && !it.contains(absent)),
                "{fields:?} {all:?}"
            );
        }
    }
}

#[test]
fn only_subscribers_get_normal_notifications_after_a_login() {
    let (mut world, juliet, romeo) = scene(
        JULIET,
        &[
            ("notification_type", "normal"),
            ("send_last_published_item", "never"),
        ],
    );
    let nurse = world.enter("nurse@capulet.lit");
    world.says(
        nurse,
        &format!("<presence to='{JULIET}' type='subscribe'/>"),
    );
    world.says(
        juliet,
        "<presence to='nurse@capulet.lit' type='subscribed'/>",
    );
    for client in [romeo, nurse] {
        world.closes(client);
    }
    puts(&mut world, juliet, "", "n/a", &[]);
    assert!(world.hears(juliet).is_empty());
    let [romeo, nurse] = [ROMEO, "nurse@capulet.lit"].map(|jid| world.bind(jid));
    assert_eq!(
        [romeo, nurse].map(|client| announces(&mut world, client, &["n"])),
        ["n/a*", ""]
    );
}

#[test]
fn options_refuse_requests() {
    let collections =
        "<unsupported xmlns='http://jabber.org/protocol/pubsub#errors' feature='collections'/>";
    let item = "<publish node='n'><item id='b'><a xmlns='urn:a'>more than twenty bytes</a></item></publish>";
    for place in PLACES {
        for (fields, request, expected) in [
            (
                &[("max_payload_size", "20")][..],
                item.to_owned(),
                "<payload-too-big",
            ),
            (
                &[("publish_node_full", "reject"), ("max_items", "1")],
                item.to_owned(),
                "<node-full",
            ),
            (
                &[("publish_node_full", "reject"), ("max_items", "1")],
                item.replace("'b'", "'a'"),
                "'result'",
            ),
            (
                &[],
                create(&[("node_type", "collection")]).replace("'n'", "'c'"),
                collections,
            ),
            (&[], "<create type='collection'/>".to_owned(), collections),
            (
                &[],
                create(&[("title", &"t".repeat(3_000))]).replace("'n'", "'c'"),
                "<not-acceptable",
            ),
            (
                &[],
                format!("<unsubscribe node='n' jid='{ROMEO}'/>"),
                "type='auth'><forbidden",
            ),
            (
                &[],
                format!("<options node='n' jid='{ROMEO}'/>"),
                "type='auth'><forbidden",
            ),
        ] {
            let (mut world, juliet, _) = scene(place, fields);
            puts(&mut world, juliet, place, "n/a", &[]);
            let answer = asks(&mut world, juliet, "set", place, &request);
            assert!(answer.contains(expected), "{request}: {answer}");
        }
        let (mut world, _, romeo) = scene(place, &[("subscribe", "0")]);
        assert!(
            asks(&mut world, romeo, "set", place, &subscribe(ROMEO))
                .contains("feature='subscribe'")
        );
        let (mut world, juliet, romeo) = scene(
            place,
            &[("publish_node_full", "retract-oldest"), ("max_items", "1")],
        );
        for path in ["n/a", "n/b"] {
            drop(puts(&mut world, juliet, place, path, &[]));
        }
        assert!(
            world
                .hears_xml(romeo)
                .concat()
                .contains("<retract id='a'/>")
        );
    }
}

#[test]
fn owners_learn_of_subscriptions_if_they_ask() {
    for (place, notifies) in PLACES
        .into_iter()
        .flat_map(|place| [(place, "1"), (place, "0")])
    {
        let (mut world, juliet, romeo) = scene(place, &[("notify_sub", notifies)]);
        asks(
            &mut world,
            romeo,
            "set",
            place,
            &format!("<unsubscribe node='n' jid='{ROMEO}'/>"),
        );
        let heard = world.hears_xml(juliet);
        match notifies {
            "1" => {
                assert!(
                    heard.len() == 2
                        && heard[0].contains("'subscribed'")
                        && heard[1].contains("'none'")
                )
            }
            _ => assert!(heard.is_empty(), "{heard:?}"),
        }
    }
}

#[test]
fn items_and_subscriptions_end_with_the_last_client() {
    for place in PLACES {
        let (mut world, juliet, romeo) = scene(
            place,
            &[("purge_offline", "1"), ("tempsub", "1"), ("max_items", "9")],
        );
        let phone = world.enter(ROMEO);
        let nurse = world.enter("nurse@capulet.lit");
        asks(
            &mut world,
            nurse,
            "set",
            place,
            &subscribe("nurse@capulet.lit"),
        );
        puts(&mut world, juliet, place, "n/j", &[]);
        puts(&mut world, romeo, place, "n/r", &[]);
        for request in [
            subscribe("paris@verona.lit/x"),
            publish("p", "").replace(NODE, "n"),
        ] {
            let pubsub = format!("<pubsub xmlns='{}'>{request}</pubsub>", ns::PUBSUB);
            world.arrives(&format!(
                "<iq type='set' id='1' from='paris@verona.lit/x' to='{place}'>{pubsub}</iq>"
            ));
        }
        world.closes(romeo);
        assert_eq!(ids(&mut world, nurse, place), "jrp");
        world.leaves(phone);
        assert!(
            world
                .hears_xml(nurse)
                .concat()
                .contains("<retract id='r'/>")
        );
        world.arrives(&format!(
            "<presence type='unavailable' from='paris@verona.lit/x' to='{place}'/>"
        ));
        assert_eq!(ids(&mut world, nurse, place), "j");
        let left = owns(
            &mut world,
            juliet,
            "get",
            place,
            "<subscriptions node='n'/>",
        );
        assert!(
            left.matches("<subscription ").count() == 1 && left.contains("nurse@"),
            "{left}"
        );
        world.closes(juliet);
        assert_eq!(ids(&mut world, nurse, place), "");
        let juliet = world.enter(JULIET);
        puts(&mut world, juliet, place, "n/j", &[]);
        world.lose(std::sync::Arc::new(|_| true));
        let juliet = world.enter(JULIET);
        assert_eq!(ids(&mut world, juliet, place), "", "after a restart");
    }
}

#[test]
fn a_subscriber_gets_the_last_item_at_each_login_if_the_node_says_so() {
    for place in PLACES {
        let (mut world, juliet, romeo) = scene(place, &[("send_last_published_item", "on_sub")]);
        puts(&mut world, juliet, place, "n/a", &[]);
        world.closes(romeo);
        for (setting, expected) in [("on_sub_and_presence", "n/a*"), ("on_sub", "")] {
            let form = form(&[("send_last_published_item", setting)]);
            owns(
                &mut world,
                juliet,
                "set",
                place,
                &format!("<configure node='n'>{form}</configure>"),
            );
            let romeo = world.bind(ROMEO);
            world.says(romeo, "<presence/>");
            assert_eq!(events(&mut world, romeo), expected, "{place}");
        }
    }
}

#[test]
fn the_form_offers_the_roster_groups_to_the_user_only() {
    let (mut world, juliet, romeo) = scene(
        JULIET,
        &[("roster_groups_allowed", "Old"), ("notify_config", "1")],
    );
    let item = "<item jid='nurse@capulet.lit'><group>Servants</group></item>";
    world.says(
        juliet,
        &format!(
            "<iq type='set' id='1'><query xmlns='{}'>{item}</query></iq>",
            ns::ROSTER
        ),
    );
    affiliates(&mut world, juliet, JULIET, &[(ROMEO, "owner")]);
    let shown = owns(&mut world, juliet, "get", "", "<configure node='n'/>");
    let offered = "type='list-multi' var='pubsub#roster_groups_allowed'><value>Old</value><option label='Old'>\
                   <value>Old</value></option><option label='Servants'>";
    assert!(shown.contains(offered), "{shown}");
    assert!(!owns(&mut world, romeo, "get", JULIET, "<configure node='n'/>").contains("Servants"));
    owns(
        &mut world,
        juliet,
        "set",
        "",
        &format!(
            "<configure node='n'>{}</configure>",
            form(&[("title", "News")])
        ),
    );
    let event = world.hears_xml(romeo).concat();
    assert!(event.contains("News") && !event.contains("Old"), "{event}");
    let none =
        "<x xmlns='jabber:x:data' type='submit'><field var='pubsub#roster_groups_allowed'/></x>";
    owns(
        &mut world,
        juliet,
        "set",
        "",
        &format!("<configure node='n'>{none}</configure>"),
    );
    assert!(!owns(&mut world, juliet, "get", "", "<configure node='n'/>").contains("Old"));
}

fn affiliates(world: &mut World, by: Client, place: &str, changes: &[(&str, &str)]) -> String {
    let one = |(jid, affiliation): &(&str, &str)| {
        format!("<affiliation jid='{jid}' affiliation='{affiliation}'/>")
    };
    let all: String = changes.iter().map(one).collect();
    owns(
        world,
        by,
        "set",
        place,
        &format!("<affiliations node='n'>{all}</affiliations>"),
    )
}

fn counts_against(world: &World, account: &str) -> bool {
    let key = PUBSUB_USAGE.key(account);
    world.store.writes().iter().any(|write| *write.key() == key)
}

#[test]
fn the_last_local_owner_cannot_leave() {
    for (place, other) in [
        (SERVICE, None),
        (SERVICE, Some("paris@verona.lit")),
        (SERVICE, Some("nobody@capulet.lit")),
        (JULIET, Some(ROMEO)),
    ] {
        let (mut world, juliet, _) = scene(place, &[]);
        let changes: Vec<_> = other
            .map(|other| (other, "owner"))
            .into_iter()
            .chain([(JULIET, "none")])
            .collect();
        assert!(
            affiliates(&mut world, juliet, place, &changes).contains("<not-acceptable"),
            "{other:?}"
        );
        assert!(
            affiliates(&mut world, juliet, place, &[(JULIET, "owner")]).contains("type='result'")
        );
    }
}

#[test]
fn the_quota_and_the_removal_follow_the_new_owner() {
    let both = [(ROMEO, "owner"), (JULIET, "member")];
    for steps in [&[&both[..]][..], &[&both[..1], &both[1..]], &[&both[..1]]] {
        let (mut world, juliet, romeo) = scene(SERVICE, &[]);
        puts(&mut world, juliet, SERVICE, "n/a", &[]);
        for step in steps {
            assert!(affiliates(&mut world, juliet, SERVICE, step).contains("type='result'"));
        }
        if steps.concat().len() == 2 {
            assert!(!counts_against(&world, JULIET));
            assert!(
                owns(&mut world, juliet, "set", SERVICE, "<delete node='n'/>")
                    .contains("<forbidden")
            );
        }
        world
            .operate(&JULIET.parse().unwrap(), Operation::Remove)
            .unwrap();
        assert!(counts_against(&world, ROMEO) && ids(&mut world, romeo, SERVICE) == "a");
        assert!(
            affiliates(&mut world, romeo, SERVICE, &[(ROMEO, "none")]).contains("<not-acceptable")
        );
        world
            .operate(&ROMEO.parse().unwrap(), Operation::Remove)
            .unwrap();
        let nurse = world.enter("nurse@capulet.lit");
        assert!(
            asks(&mut world, nurse, "get", SERVICE, "<items node='n'/>")
                .contains("<item-not-found")
        );
    }
}

#[test]
fn a_node_must_fit_into_the_quota_of_its_new_owner() {
    let (mut world, juliet, romeo) = scene(SERVICE, &[]);
    world.options.limits.work_per_minute_max = 10_000_000;
    for number in 0..NODES_MAX {
        asks(
            &mut world,
            romeo,
            "set",
            SERVICE,
            &format!("<create node='{number}'/>"),
        );
    }
    assert!(
        affiliates(
            &mut world,
            juliet,
            SERVICE,
            &[(ROMEO, "owner"), (JULIET, "none")]
        )
        .contains("has no space")
    );
}

#[test]
fn a_node_that_is_created_during_the_removal_of_its_creator_is_deleted() {
    let mut world = new_world();
    let juliet = world.enter(JULIET);
    world
        .operate(&JULIET.parse().unwrap(), Operation::Remove)
        .unwrap();
    assert!(world.ended(juliet).is_some());
    let pubsub = format!("<pubsub xmlns='{}'>{}</pubsub>", ns::PUBSUB, create(&[]));
    world.arrives(&format!(
        "<iq type='set' id='1' from='{JULIET}/late' to='{SERVICE}'>{pubsub}</iq>"
    ));
    assert!(
        !world
            .store
            .writes()
            .iter()
            .any(|write| format!("{write:?}").contains(SERVICE))
    );
}
