//! Members of a group as contacts.

use muster_proto::ns;
use muster_proto::session::roster::ROSTER;

use super::*;

const DEVICES: &str = "urn:xmpp:omemo:2:devices";

fn set(item: &str) -> String {
    format!(
        "<iq type='set' id='s'><query xmlns='{}'>{item}</query></iq>",
        ns::ROSTER
    )
}

fn version(xml: &str) -> &str {
    xml.rsplit_once("ver='")
        .unwrap()
        .1
        .split('\'')
        .next()
        .unwrap()
}

fn get(version: &str) -> String {
    format!(
        "<iq type='get' id='g'><query xmlns='{}' ver='{version}'/></iq>",
        ns::ROSTER
    )
}

#[test]
fn members_get_each_other_at_once_and_lose_each_other_at_once() {
    let mut world = house(&["juliet"]);
    let juliet = online(&mut world, "juliet");
    let nurse = online(&mut world, "nurse");
    add(&mut world, "House", &["nurse"]);
    let news = heard(&mut world, juliet);
    assert_has(
        &news,
        &[
            "name='NURSE'",
            "<group>House</group>",
            "from='nurse@capulet.lit/r'",
        ],
    );
    assert!(
        !answer(&mut world, juliet, &get(version(&news))).contains("<query"),
        "the version is current"
    );
    assert_has(
        &heard(&mut world, nurse),
        &["subscription='both'", "from='juliet@capulet.lit/r'"],
    );
    assert!(!world.store.has(ROSTER.name, "juliet@capulet.lit"));

    remove(&mut world, "House", "nurse");
    for client in [juliet, nurse] {
        assert_has(
            &heard(&mut world, client),
            &["subscription='remove'", "type='unavailable'"],
        );
    }
    assert_has(
        &answer(&mut world, juliet, &get(version(&news))),
        &["<query"],
    );
    answer(&mut world, juliet, "<presence><show>dnd</show></presence>");
    assert_eq!(heard(&mut world, nurse), "");
}

#[test]
fn a_personal_contact_survives_joining_and_leaving() {
    let mut world = house(&["juliet"]);
    let juliet = online(&mut world, "juliet");
    let nurse = online(&mut world, "nurse");
    world.says(
        juliet,
        &set("<item jid='nurse@capulet.lit' name='Angelica'><group>Dear</group></item>"),
    );
    world.says(
        juliet,
        "<presence type='subscribe' to='nurse@capulet.lit'/>",
    );
    world.says(
        nurse,
        "<presence type='subscribed' to='juliet@capulet.lit'/>",
    );
    add(&mut world, "House", &["nurse"]);
    assert_eq!(
        roster(&mut world, juliet),
        ["nurse both Angelica Dear,House"]
    );
    remove(&mut world, "House", "nurse");
    assert!(
        !heard(&mut world, juliet).contains("unavailable"),
        "her own subscription stays"
    );
    assert_has(&heard(&mut world, nurse), &["type='unavailable'"]);
    assert_eq!(roster(&mut world, juliet), ["nurse to Angelica Dear"]);
}

/// ejabberd #556.
#[test]
fn changes_of_a_shared_contact_do_not_make_its_subscription_permanent() {
    let mut world = house(&["juliet", "nurse", "peter"]);
    let juliet = online(&mut world, "juliet");
    let nurse = online(&mut world, "nurse");
    heard(&mut world, juliet);
    let moved = answer(
        &mut world,
        juliet,
        &set("<item jid='nurse@capulet.lit' name='A'><group>Dear</group></item>"),
    );
    assert_eq!(
        moved.matches("<iq").count(),
        2,
        "a push and the result: {moved}"
    );
    let same = set("<item jid='peter@capulet.lit' name='PETER'><group>House</group></item>");
    assert_has(
        &answer(&mut world, juliet, &same),
        &["type='set'", "type='result'"],
    );
    for kind in ["subscribe", "subscribed", "unsubscribe", "unsubscribed"] {
        assert_eq!(
            answer(
                &mut world,
                juliet,
                &format!("<presence type='{kind}' to='nurse@capulet.lit'/>")
            ),
            ""
        );
        assert_eq!(heard(&mut world, nurse), "");
    }
    let removal = set("<item jid='peter@capulet.lit' subscription='remove'/>");
    assert_has(&answer(&mut world, juliet, &removal), &["<not-allowed"]);
    assert_eq!(
        roster(&mut world, juliet),
        ["nurse both A Dear,House", "peter both PETER House"]
    );
    finish(groups::remove(&world.host(), &id("House"))).unwrap();
    assert_eq!(roster(&mut world, juliet), ["nurse none A Dear"]);
}

#[test]
fn a_new_member_gets_and_reads_the_device_list_of_an_offline_member() {
    let mut world = house(&["nurse"]);
    let nurse = online(&mut world, "nurse");
    let publish = format!(
        "<publish node='{DEVICES}'><item id='current'><devices xmlns='urn:x'/></item></publish>"
    );
    world.says(
        nurse,
        &format!(
            "<iq type='set' id='p'><pubsub xmlns='{}'>{publish}</pubsub></iq>",
            ns::PUBSUB
        ),
    );
    world.closes(nurse);
    let juliet = online(&mut world, "juliet");
    let presence = format!(
        "<presence><c xmlns='{}' hash='sha-1' node='app' ver='1'/></presence>",
        ns::CAPS
    );
    world.says(juliet, &presence);
    let query = world
        .hears(juliet)
        .into_iter()
        .find(|stanza| stanza.is_request())
        .unwrap()
        .id
        .clone()
        .unwrap();
    let info = format!(
        "<query xmlns='{}'><feature var='{DEVICES}+notify'/></query>",
        ns::DISCO_INFO
    );
    world.says(
        juliet,
        &format!("<iq type='result' id='{query}' to='juliet@capulet.lit'>{info}</iq>"),
    );
    let items = format!(
        "<pubsub xmlns='{}'><items node='{DEVICES}'/></pubsub>",
        ns::PUBSUB
    );
    let read = format!("<iq type='get' id='i' to='nurse@capulet.lit'>{items}</iq>");
    assert!(!answer(&mut world, juliet, &read).contains("<devices"));
    add(&mut world, "House", &["juliet"]);
    assert_has(&heard(&mut world, juliet), &["<event", "<devices"]);
    assert_has(&answer(&mut world, juliet, &read), &["<devices"]);
    remove(&mut world, "House", "juliet");
    assert!(!answer(&mut world, juliet, &read).contains("<devices"));
}

#[test]
fn a_blocked_member_gets_no_presence() {
    let mut world = house(&["juliet"]);
    let juliet = online(&mut world, "juliet");
    let tybalt = online(&mut world, "tybalt");
    let block = "<block xmlns='urn:xmpp:blocking'><item jid='tybalt@capulet.lit'/></block>";
    answer(
        &mut world,
        juliet,
        &format!("<iq type='set' id='b'>{block}</iq>"),
    );
    add(&mut world, "House", &["tybalt"]);
    world.says(juliet, "<presence><show>dnd</show></presence>");
    remove(&mut world, "House", "tybalt");
    world.wait(20);
    assert!(!heard(&mut world, tybalt).contains("<presence"));
    assert!(!heard(&mut world, juliet).contains("from='tybalt"));
}

#[test]
fn linked_groups_see_each_other_in_both_directions() {
    let mut world = house(&["juliet"]);
    put(
        &mut world,
        &Group {
            members_see_each_other: false,
            sees: ["House".into()].into(),
            ..Group::named("Guests")
        },
    );
    let juliet = online(&mut world, "juliet");
    add(&mut world, "Guests", &["paris", "romeo"]);
    let paris = online(&mut world, "paris");
    assert_eq!(roster(&mut world, paris), ["juliet both JULIET House"]);
    assert_eq!(
        roster(&mut world, juliet),
        ["paris both PARIS Guests", "romeo both ROMEO Guests"]
    );
}

#[test]
fn the_limit_of_the_roster_applies_to_shared_contacts_separately() {
    let mut world = house(&["juliet", "nurse"]);
    world.options.limits.roster_items_max = 3;
    put(&mut world, &Group::named("Town"));
    add(&mut world, "Town", &["juliet", "a", "b"]);
    let juliet = online(&mut world, "juliet");
    let a = online(&mut world, "a");
    assert_eq!(
        roster(&mut world, juliet),
        ["nurse both NURSE House"],
        "her largest group does not fit"
    );
    for name in ["x", "y", "z"] {
        assert_has(
            &answer(
                &mut world,
                juliet,
                &set(&format!("<item jid='{name}@b.c'/>")),
            ),
            &["type='result'"],
        );
    }
    assert_eq!(roster(&mut world, a).len(), 2);
    add(&mut world, "Town", &["c"]);
    assert_eq!(roster(&mut world, a).len(), 0);
    assert_eq!(world.options.count_oversized_groups(), 1);
}

#[test]
fn a_probe_waits_until_the_node_of_its_receiver_knows_the_group() {
    let mut world = house(&["juliet"]);
    let (_, nurse) = (online(&mut world, "juliet"), online(&mut world, "nurse"));
    world.arrives(
        "<presence type='probe' id='shared' from='nurse@capulet.lit/r' to='juliet@capulet.lit'/>",
    );
    world.wait(5);
    add(&mut world, "House", &["nurse"]);
    assert_eq!(
        heard(&mut world, nurse)
            .matches("from='juliet@capulet.lit/r'")
            .count(),
        2
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_disconnected_client_gets_the_changes_after_its_resumption() {
    let mut world = house(&numbered(250));
    world.options.limits.resume_queue_max = 100;
    let juliet = online(&mut world, "juliet");
    let resumption = world.enables(juliet, true, None).0.unwrap();
    world.leaves(juliet);
    add(&mut world, "House", &["juliet"]);
    let juliet = world.resumes("juliet@capulet.lit", &resumption, 0);
    let mut news = String::new();
    while let more = heard(&mut world, juliet)
        && !more.is_empty()
    {
        news += &more;
        world.acks(juliet, world.counted(juliet).unwrap().received);
    }
    assert_eq!(news.matches("subscription='both'").count(), 250);
    let first = news.split_once("</iq>").unwrap().0;
    assert!(!answer(&mut world, juliet, &get(version(&news))).contains("<query"));
    assert_has(
        &answer(&mut world, juliet, &get(version(first))),
        &["<query"],
    );
}

#[test]
fn a_new_member_of_a_large_group_costs_each_member_one_push_and_a_small_change() {
    let mut world = house(&numbered(2_000));
    let u1 = world.bind("u1@capulet.lit/r");
    assert_eq!(roster(&mut world, u1).len(), 1_999);
    let before = world.options.visible_groups(&bare("u1"));
    add(&mut world, "House", &["juliet"]);
    assert_eq!(world.hears(u1).len(), 1, "one push");
    let after = world.options.visible_groups(&bare("u1"));
    assert!(
        serde_json::to_vec(&after[0].patch_from(&before[0]))
            .unwrap()
            .len()
            < 200
    );
}

#[test]
fn presence_loads_no_offline_member_of_a_large_group() {
    let mut world = house(&numbered(101));
    add(&mut world, "House", &["juliet"]);
    let u1 = online(&mut world, "u1");
    // The world panics if it loads an account from an unavailable store.
    let juliet = world.bind("juliet@capulet.lit/r");
    world.store.is_unavailable = true;
    assert_eq!(
        answer(&mut world, juliet, "<presence/>")
            .matches("<presence")
            .count(),
        102
    );
    world.says(juliet, "<presence type='unavailable'/>");
    assert_eq!(world.hears(u1).len(), 2);
}
