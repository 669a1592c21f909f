//! Conditions for nodes of accounts and services: failures of the store, pages, expiry, limits.

use muster_proto::pubsub::PUBSUB;

use super::*;

#[test]
fn a_publication_that_is_not_stored_leaves_nothing() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    world.store.is_unavailable = true;
    assert!(asks(&mut world, juliet, "set", "", &publish("current", "1")).contains("type='wait'"));
    world.store.is_unavailable = false;
    assert!(
        asks(&mut world, juliet, "get", "", &items()).contains("item-not-found"),
        "no node is left"
    );
    asks(&mut world, juliet, "set", "", &publish("old", "1"));
    world.store.is_unavailable = true;
    assert!(asks(&mut world, juliet, "set", "", &publish("new", "2")).contains("type='error'"));
    let delete = format!("<delete node='{NODE}'/>");
    assert!(owns(&mut world, juliet, "set", "", &delete).contains("type='error'"));
    world.store.is_unavailable = false;
    let found = asks(&mut world, juliet, "get", "", &items());
    assert!(
        found.contains("id='old'") && !found.contains("id='new'"),
        "{found}"
    );
}

#[test]
fn items_come_in_pages() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    for id in ["a", "b", "c", "d"] {
        let publish = publish(id, id) + &options("open", "max");
        assert!(asks(&mut world, juliet, "set", "", &publish).contains("type='result'"));
    }
    let mut page = |set: &str| {
        let set = format!(
            "{}<set xmlns='http://jabber.org/protocol/rsm'>{set}</set>",
            items()
        );
        let found = asks(&mut world, juliet, "get", "", &set);
        let ids: String = found
            .split("<item id='")
            .skip(1)
            .map(|item| &item[..1])
            .collect();
        assert!(
            found.contains("<count>4</count>") || found.contains("type='error'"),
            "{found}"
        );
        ids
    };
    assert_eq!(page("<max>2</max>"), "ab");
    assert_eq!(page("<max>2</max><after>b</after>"), "cd");
    assert_eq!(page("<max>1</max><before/>"), "d");
    assert_eq!(page("<max>2</max><before>d</before>"), "bc");
    assert_eq!(page("<max>0</max>"), "");
    assert_eq!(page("<max>2</max><after>x</after>"), "");
    let newest = items().replace("/>", " max_items='2'/>");
    let found = asks(&mut world, juliet, "get", "", &newest);
    assert!(
        found.contains("id='c'") && found.contains("id='d'") && !found.contains("id='b'"),
        "{found}"
    );
}

#[test]
fn items_expire() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let options = form(&[("item_expire", "60"), ("max_items", "max")]);
    let publish = |id| publish(id, "1") + &format!("<publish-options>{options}</publish-options>");
    asks(&mut world, juliet, "set", "", &publish("old"));
    world.now.0 += 40_000;
    asks(&mut world, juliet, "set", "", &publish("new"));
    assert!(asks(&mut world, juliet, "get", "", &items()).contains("'old'"));
    world.now.0 += 30_000;
    let found = asks(&mut world, juliet, "get", "", &items());
    assert!(
        found.contains("'new'") && !found.contains("'old'"),
        "{found}"
    );
    asks(&mut world, juliet, "set", "", &publish("next"));
    let stored = world
        .store
        .writes()
        .into_iter()
        .filter(|write| write.key().collection == PUBSUB.name);
    assert_eq!(
        stored.count(),
        2,
        "expired items are removed from the store"
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_user_has_a_bounded_number_of_nodes() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    for number in 0..muster_proto::pubsub::quota::NODES_MAX {
        let create = format!("<create node='{number}'/>");
        assert!(asks(&mut world, juliet, "set", "", &create).contains("type='result'"));
    }
    let heard = asks(&mut world, juliet, "set", "", &publish("current", "1"));
    assert!(
        heard.contains("<resource-constraint") && heard.contains("You may have"),
        "{heard}"
    );
    owns(&mut world, juliet, "set", "", "<delete node='1'/>");
    assert!(
        asks(&mut world, juliet, "set", "", &publish("current", "1")).contains("type='result'")
    );
}

#[test]
fn a_node_can_notify_without_items() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let form = form(&[("persist_items", "0"), ("deliver_payloads", "0")]);
    asks(
        &mut world,
        juliet,
        "set",
        "",
        &format!("<create node='{NODE}'/><configure>{form}</configure>"),
    );
    let empty = format!("<publish node='{NODE}'/>");
    assert!(asks(&mut world, juliet, "set", "", &empty).contains("type='result'"));
    assert!(asks(&mut world, juliet, "set", "", &publish("x", "1")).contains("<item-forbidden"));
}
