//! Subscriptions while a node or a site has an older version.

use muster_proto::site::SiteId;

use super::*;

#[test]
fn nobody_subscribes_until_all_nodes_and_sites_are_upgraded() {
    let mut hall = Hall::new();
    let romeo = hall.logs_in(ROMEO);
    let versions = hall.world.options.versions.clone();
    let request = subscription("nick='Romeo'", "messages");
    let refusal = ["type='wait'", "<resource-constraint", "are upgraded"];

    versions.set_nodes([(12, "new"), (11, "old")]);
    assert_has(&hall.sets(romeo, &request), &refusal);

    versions.set_nodes([(12, "new"), (12, "old")]);
    versions.set_site(SiteId(1), "mantua", 11);
    assert_has(&hall.sets(romeo, &request), &refusal);
    hall.writes("Before");
    assert!(hall.texts(romeo).is_empty());

    versions.set_site(SiteId(1), "mantua", 12);
    assert_has(&hall.sets(romeo, &request), &["type='result'"]);
    hall.writes("After");
    assert_eq!(hall.texts(romeo), ["After"]);
}

/// A rollback must not keep an owner from ending the subscriptions.
#[test]
fn a_subscription_continues_and_can_end_beside_an_older_node() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.world.options.versions.set_nodes([(11, "old")]);
    hall.writes("Still");
    assert_eq!(hall.texts(romeo), ["Still"]);

    hall.configure(&[("allow_subscription", "0")]);
    hall.writes("Alone");
    assert!(hall.texts(romeo).is_empty());
}
