//! XEP-0045 §7.10, and rooms that the operator wants to begin in another way.

use muster_proto::room::MEMBERSHIPS;

use super::*;

fn query(inner: &str) -> String {
    format!("<query xmlns='{}'>{inner}</query>", ns::REGISTER)
}

pub(super) fn register(nick: &str) -> String {
    query(&format!(
        "<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>{}</value></field>\
         <field var='muc#register_roomnick'><value>{nick}</value></field></x>",
        ns::MUC_REGISTER
    ))
}

#[test]
fn registered_users_are_members_with_a_reserved_nickname() {
    let mut scene = Scene::open(&[("muc#roomconfig_persistentroom", "1")]);
    scene.enter(HAG, "third");
    assert!(
        scene
            .asks(HAG, "get", &query(""))
            .contains("muc#register_roomnick")
    );
    assert_eq!(scene.asks(HAG, "set", &query("")), "iq error bad-request");
    assert_eq!(
        scene.asks(HAG, "set", &register("first")),
        "iq error conflict",
        "somebody uses it"
    );
    assert_eq!(scene.asks(HAG, "set", &register("third")), "result q");
    assert_eq!(
        scene.hears(CRONE),
        [format!("+third member/participant {HAG} actor=third")]
    );
    assert!(
        scene
            .asks(HAG, "get", &query(""))
            .contains("<registered/><username>third</username>")
    );
    scene.says(HAG, "<presence to='{room}/third' type='unavailable'/>");
    scene.forget();
    scene.says(WITCH, &join("Third"));
    assert_eq!(scene.hears(WITCH), ["presence error conflict"]);
    assert_eq!(scene.asks(HAG, "set", &query("<remove/>")), "result q");
    assert_eq!(
        scene.asks(HAG, "set", &query("<remove/>")),
        "iq error registration-required"
    );
    scene.enter(WITCH, "third");
}

#[test]
fn membership_that_gives_rights_is_for_administrators_to_give() {
    let mut scene = Scene::open(&[("muc#roomconfig_membersonly", "1")]);
    assert_eq!(scene.asks(HAG, "get", &query("")), "iq error not-allowed");
    assert_eq!(
        scene.asks(HAG, "set", &register("third")),
        "iq error not-allowed"
    );
    assert_eq!(
        scene.sets(
            CRONE,
            "<item affiliation='member' jid='hag66@shakespeare.lit'/>"
        ),
        "result q"
    );
    assert_eq!(scene.asks(HAG, "set", &register("third")), "result q");
    assert_eq!(
        scene.sets(
            CRONE,
            "<item affiliation='outcast' jid='wiccarocks@shakespeare.lit'/>"
        ),
        "result q"
    );
    assert_eq!(
        scene.asks(WITCH, "set", &query("<remove/>")),
        "iq error forbidden",
        "a ban stays"
    );
}

#[test]
fn new_rooms_begin_as_the_operator_wants() {
    let mut scene = Scene::default();
    scene.world.options.rooms.persistent = true;
    scene.world.options.rooms.whois = muster_proto::room::config::Whois::Anyone;
    scene.enter(CRONE, "first");
    let form = scene.asks(CRONE, "get", &format!("<query xmlns='{}'/>", ns::MUC_OWNER));
    assert!(
        form.contains("var='muc#roomconfig_persistentroom'><value>1</value>"),
        "{form}"
    );
    assert_eq!(scene.configures(CRONE, &[]), "result q");
    scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
    assert!(scene.world.store.has(muster_proto::room::ROOM.name, ROOM));
    scene.enter(HAG, "third");
    assert_eq!(
        scene.configures(CRONE, &[]),
        "result q",
        "it knows its owner"
    );
}

#[test]
fn a_deleted_account_leaves_nothing_to_the_next_of_that_name() {
    use muster_proto::accounts::Operation;
    let mut scene = Scene::open(&[("muc#roomconfig_persistentroom", "1")]);
    let romeo = "romeo@capulet.lit";
    let tybalt = "tybalt@capulet.lit";
    for (jid, affiliation) in [(romeo, "admin"), (tybalt, "outcast")] {
        scene.world.account(jid);
        assert_eq!(
            scene.sets(
                CRONE,
                &format!("<item affiliation='{affiliation}' jid='{jid}'/>")
            ),
            "result q"
        );
    }
    let client = scene.world.enter("romeo@capulet.lit/orchard");
    scene.world.says(
        client,
        &format!("<presence to='{ROOM}' type='unsubscribed'/>"),
    );
    let list = |affiliation: &str| {
        format!(
            "<query xmlns='{}'><item affiliation='{affiliation}'/></query>",
            ns::MUC_ADMIN
        )
    };
    assert!(
        scene.asks(CRONE, "get", &list("admin")).contains(romeo),
        "a client cannot say that"
    );
    for jid in [romeo, tybalt] {
        scene
            .world
            .operate(&jid.parse().unwrap(), Operation::Remove)
            .unwrap();
    }
    assert!(!scene.asks(CRONE, "get", &list("admin")).contains(romeo));
    assert!(
        scene.asks(CRONE, "get", &list("outcast")).contains(tybalt),
        "a ban stays"
    );
    assert!(!scene.world.store.has(MEMBERSHIPS.name, romeo));
}

#[test]
fn a_ban_holds_however_the_address_is_written() {
    let mut scene = Scene::open(&[]);
    assert_eq!(
        scene.sets(
            CRONE,
            "<item affiliation='outcast' jid='Hag66@SHAKESPEARE.lit.'/>"
        ),
        "result q"
    );
    scene.says(HAG, &join("third"));
    assert_eq!(scene.hears(HAG), ["presence error forbidden"]);
}
