//! Each node of a service is an entity: lists from the store, and quotas across nodes.

use std::sync::Arc;

use muster_proto::hooks::FEATURES;
use muster_proto::ns;
use muster_proto::pubsub::quota::NODES_MAX;

use super::*;
use crate::testing::new_world;

const SERVICE: &str = "pubsub.capulet.lit";
const JULIET: &str = "juliet@capulet.lit";
const ROMEO: &str = "romeo@montague.lit";

fn succeeds(world: &mut World, client: Client, request: &str) -> bool {
    asks(world, client, "set", SERVICE, request).contains("type='result'")
}

fn create(name: &str, fields: &[(&str, &str)]) -> String {
    format!(
        "<create node='{name}'/><configure>{}</configure>",
        form(fields)
    )
}

fn disco(world: &mut World, client: Client, set: &str) -> String {
    world.hears(client);
    let query = format!("<query xmlns='{}'>{set}</query>", ns::DISCO_ITEMS);
    world.says(
        client,
        &format!("<iq id='d' type='get' to='{SERVICE}'>{query}</iq>"),
    );
    world.hears_xml(client).concat()
}

fn names(answer: &str) -> Vec<&str> {
    answer
        .split(" node='")
        .skip(1)
        .filter_map(|rest| rest.split('\'').next())
        .collect()
}

fn is_stored(world: &World, text: &str) -> bool {
    world.store.writes().iter().any(|write| match write {
        Write::SetField(key, field, value) => {
            format!("{key:?}{field}{}", String::from_utf8_lossy(value)).contains(text)
        }
        _ => false,
    })
}

/// Creates a node that stays in memory, because its rate limit for events is in use.
fn world_with_busy_node(fields: &[(&str, &str)]) -> (World, Client) {
    let mut world = new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    assert!(succeeds(&mut world, juliet, &create(NODE, fields)));
    for resource in 0..4 {
        assert!(succeeds(
            &mut world,
            juliet,
            &format!("<subscribe node='{NODE}' jid='{JULIET}/{resource}'/>")
        ));
    }
    assert!(succeeds(
        &mut world,
        juliet,
        &publish("a", &"x".repeat(40_000))
    ));
    (world, juliet)
}

#[test]
fn events_without_items_need_no_store() {
    let (mut world, juliet) = world_with_busy_node(&[("persist_items", "0")]);
    world.now.0 += 1_500;
    world.store.is_unavailable = true;
    world.store_waits();
    assert!(succeeds(&mut world, juliet, &publish("a", "1")));
    assert_eq!(world.store_answers(), 0);
}

#[test]
fn a_right_that_was_stored_without_its_index_is_removed() {
    let grant = format!(
        "<affiliations node='{NODE}'><affiliation jid='{ROMEO}' affiliation='owner'/></affiliations>"
    );
    let [(mut whole, first), (mut world, second)] = [(); 2].map(|()| world_with_busy_node(&[]));
    assert!(owns(&mut whole, first, "set", SERVICE, &grant).contains("type='result'"));
    let mut of_node = whole.store.writes();
    of_node.retain(|write| write.key().collection == FEATURES.name);
    world.store.persist(&of_node);
    let right = format!("\nm{ROMEO}");
    assert!(is_stored(&world, &right));
    world.store.is_unavailable = true;
    assert!(owns(&mut world, second, "set", SERVICE, &grant).contains("type='wait'"));
    assert!(!is_stored(&world, &right));
}

/// Sends a request whose first access to the store fails. The failure arrives with
/// [`World::store_answers`].
fn fails_later(world: &mut World, client: Client, ns: &str, request: &str) {
    world.hears(client);
    world.store_waits();
    world.store.is_unavailable = true;
    world.says(
        client,
        &format!(
            "<iq id='f' type='set' to='{SERVICE}'><pubsub xmlns='{ns}'>{request}</pubsub></iq>"
        ),
    );
    world.store.is_unavailable = false;
}

#[test]
fn an_existing_node_uses_its_last_known_quota_during_an_outage() {
    let (mut world, juliet) = world_with_busy_node(&[]);
    world.now.0 += 1_500;
    fails_later(&mut world, juliet, ns::PUBSUB, &publish("b", "1"));
    assert_eq!(
        world.store_answers(),
        1,
        "the query for the usage has failed"
    );
    assert!(world.hears_xml(juliet).concat().contains("type='result'"));
}

#[test]
fn a_failed_change_that_a_later_one_keeps_is_indexed() {
    let (mut world, juliet) = world_with_busy_node(&[]);
    let grant = |jid: &str| {
        format!(
            "<affiliations node='{NODE}'><affiliation jid='{jid}' affiliation='member'/></affiliations>"
        )
    };
    fails_later(&mut world, juliet, ns::PUBSUB_OWNER, &grant(ROMEO));
    let pubsub = format!(
        "<pubsub xmlns='{}'>{}</pubsub>",
        ns::PUBSUB_OWNER,
        grant("nurse@capulet.lit")
    );
    world.says(
        juliet,
        &format!("<iq id='2' type='set' to='{SERVICE}'>{pubsub}</iq>"),
    );
    world.store_answers();
    let romeo = world.enter(ROMEO);
    assert_eq!(
        names(&asks(&mut world, romeo, "get", SERVICE, "<affiliations/>")),
        [NODE]
    );
}

#[test]
fn lists_follow_the_nodes_and_hide_closed_ones() {
    let mut world = new_world();
    let juliet = world.enter(JULIET);
    let romeo = world.enter(ROMEO);
    assert!(succeeds(
        &mut world,
        juliet,
        &create("open", &[("title", "News")])
    ));
    assert!(succeeds(
        &mut world,
        juliet,
        &create("closed", &[("access_model", "whitelist")])
    ));
    assert!(succeeds(
        &mut world,
        romeo,
        &format!("<subscribe node='open' jid='{ROMEO}/a'/>")
    ));
    world.lose(Arc::new(|address| address.domain().as_str() == SERVICE));
    assert_eq!(names(&disco(&mut world, juliet, "")), ["closed", "open"]);
    let listed = disco(&mut world, romeo, "");
    assert!(
        names(&listed) == ["open"] && listed.contains("name='News'"),
        "{listed}"
    );
    assert_eq!(
        names(&asks(&mut world, romeo, "get", SERVICE, "<subscriptions/>")),
        ["open"]
    );
    assert_eq!(
        names(&asks(&mut world, romeo, "get", SERVICE, "<affiliations/>")),
        [""; 0]
    );
    assert_eq!(
        asks(&mut world, juliet, "get", SERVICE, "<affiliations/>")
            .matches("'owner'")
            .count(),
        2
    );
    for (node, affiliation) in [("closed", "member"), ("open", "outcast")] {
        let change = format!("<affiliation jid='{ROMEO}' affiliation='{affiliation}'/>");
        owns(
            &mut world,
            juliet,
            "set",
            SERVICE,
            &format!("<affiliations node='{node}'>{change}</affiliations>"),
        );
    }
    assert_eq!(names(&disco(&mut world, romeo, "")), ["closed"]);
    assert_eq!(
        names(&asks(&mut world, romeo, "get", SERVICE, "<subscriptions/>")),
        [""; 0]
    );
    assert_eq!(
        names(&asks(&mut world, romeo, "get", SERVICE, "<affiliations/>")),
        ["closed", "open"]
    );
    assert!(owns(&mut world, juliet, "get", SERVICE, "<default/>").contains("pubsub#access_model"));
    for node in ["closed", "open"] {
        owns(
            &mut world,
            juliet,
            "set",
            SERVICE,
            &format!("<delete node='{node}'/>"),
        );
    }
    assert!(
        !is_stored(&world, SERVICE),
        "deleted nodes leave no entry in an index"
    );
}

#[test]
fn instant_nodes_get_different_names_and_are_listed_in_pages() {
    let mut world = new_world();
    let juliet = world.enter(JULIET);
    // All three requests have the same id.
    let mut created: Vec<_> = (0..3)
        .map(|_| names(&asks(&mut world, juliet, "set", SERVICE, "<create/>"))[0].to_owned())
        .collect();
    let set = |after: &str| format!("<set xmlns='{}'><max>2</max>{after}</set>", ns::RSM);
    let first = disco(&mut world, juliet, &set(""));
    let last = first
        .split("<last>")
        .nth(1)
        .unwrap()
        .split('<')
        .next()
        .unwrap();
    let second = disco(&mut world, juliet, &set(&format!("<after>{last}</after>")));
    let mut listed = [names(&first), names(&second)].concat();
    listed.sort_unstable();
    created.sort_unstable();
    assert!(
        names(&first).len() == 2 && listed == created,
        "{first} {second}"
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn accounts_at_their_quota_do_not_fill_the_service_for_others() {
    let mut world = new_world();
    world.options.limits.work_per_minute_max = 10_000_000;
    let members = |number: usize| {
        let one = |index| {
            format!(
                "<affiliation jid='{number}-{index}{}@a.lit' affiliation='member'/>",
                "u".repeat(1_000)
            )
        };
        format!(
            "<affiliations node='{number}'>{}</affiliations>",
            (0..120).map(one).collect::<String>()
        )
    };
    // Together these accounts use more than the 8 MiB that a whole service had.
    for account in 0..20 {
        let client = world.enter(&format!("u{account}@capulet.lit"));
        let is_filled = |number: &usize| {
            succeeds(&mut world, client, &format!("<create node='{number}'/>"))
                && owns(&mut world, client, "set", SERVICE, &members(*number))
                    .contains("type='result'")
        };
        assert_eq!(
            (account * 5..account * 5 + 5).filter(is_filled).count(),
            4,
            "125 KB each, of 512 KiB"
        );
    }
    let juliet = world.enter(JULIET);
    let is_created =
        |number: &usize| succeeds(&mut world, juliet, &format!("<create node='j{number}'/>"));
    assert_eq!((0..=NODES_MAX).filter(is_created).count(), NODES_MAX);
    owns(&mut world, juliet, "set", SERVICE, "<delete node='j0'/>");
    assert!(succeeds(&mut world, juliet, "<create node='again'/>"));
}

#[test]
fn the_share_of_one_stranger_covers_all_nodes_of_a_creator() {
    let mut world = new_world();
    world.options.limits.work_per_minute_max = 10_000_000;
    let [juliet, romeo, nurse] = [JULIET, ROMEO, "nurse@capulet.lit"].map(|jid| world.enter(jid));
    let publish = |node: &str| {
        let item = |index| {
            format!(
                "<item id='{index}{}'><a xmlns='urn:a'/></item>",
                "i".repeat(1_000)
            )
        };
        format!(
            "<publish node='{node}'>{}</publish>",
            (0..80).map(item).collect::<String>()
        )
    };
    for node in ["a", "b"] {
        assert!(succeeds(
            &mut world,
            juliet,
            &create(node, &[("publish_model", "open"), ("max_items", "max")])
        ));
    }
    assert!(succeeds(&mut world, romeo, &publish("a")));
    assert!(!succeeds(&mut world, romeo, &publish("b")));
    assert!(succeeds(&mut world, nurse, &publish("b")));
}

#[test]
fn a_request_waits_behind_one_that_waits_for_the_quota() {
    let mut world = new_world();
    let juliet = world.enter(JULIET);
    world.store_waits();
    for (kind, request) in [("set", publish("a", "1")), ("get", items())] {
        let pubsub = format!("<pubsub xmlns='{}'>{request}</pubsub>", ns::PUBSUB);
        world.says(
            juliet,
            &format!("<iq id='{kind}' type='{kind}' to='{SERVICE}'>{pubsub}</iq>"),
        );
    }
    world.store_answers();
    let heard = world.hears_xml(juliet);
    assert!(
        heard.len() == 2 && heard[1].contains("<devices"),
        "{heard:?}"
    );
}
