//! Subscribing, the lists, and the ends of subscriptions.

use muster_proto::accounts::Operation;
use muster_proto::hooks::FEATURES;
use muster_proto::room::ROOM;

use super::*;

const SERVICE: &str = "conference.capulet.lit";

fn features(hall: &mut Hall, to: &str) -> String {
    let query = format!("<query xmlns='{}'/>", ns::DISCO_INFO);
    hall.says(
        hall.juliet,
        &format!("<iq to='{to}' type='get' id='d'>{query}</iq>"),
    )
}

#[test]
fn a_room_allows_subscriptions_only_by_its_field_or_the_default_of_the_operator() {
    let mut hall = Hall::with(new_world(), &[]);
    let request = subscription("nick='Juliet'", "messages");
    assert_has(&features(&mut hall, SERVICE), &[ns::MUCSUB]);
    assert!(!features(&mut hall, HALL).contains(ns::MUCSUB));
    assert_has(&hall.sets(hall.juliet, &request), &["<not-allowed"]);

    hall.configure(&[("muc#roomconfig_allow_subscription", "true")]);
    assert_has(&features(&mut hall, HALL), &[ns::MUCSUB]);
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.configure(&[("allow_subscription", "0")]);
    hall.writes("Alone");
    assert!(hall.texts(romeo).is_empty());
    assert!(!hall.lists(romeo, SERVICE).contains(HALL));

    let mut world = new_world();
    world.options.rooms.allow_subscription = true;
    Hall::with(world, &[]).subscriber(ROMEO, "messages");
}

#[test]
fn the_answers_and_the_lists_have_the_format_of_ejabberd() {
    let mut hall = Hall::new();
    let nurse = hall.subscriber(NURSE, "messages");
    let romeo = hall.subscriber(ROMEO, "config");
    let answer = hall.sets(
        romeo,
        &subscription("nick='Pilgrim'", "subject system messages"),
    );
    assert_has(
        &answer,
        &[&subscription("nick='Pilgrim'", "subject messages")],
    );

    let events = "<event node='urn:xmpp:mucsub:nodes:subject'/><event node='urn:xmpp:mucsub:nodes:messages'/>";
    let item = |jid: &str| format!("<subscription {jid}nick='Pilgrim'>{events}</subscription>");
    assert_has(
        &hall.lists(romeo, SERVICE),
        &[&item(&format!("jid='{HALL}' "))],
    );
    assert!(!hall.lists(romeo, "conference.montague.lit").contains(HALL));
    assert_has(
        &hall.lists(hall.juliet, HALL),
        &[&item(&format!("jid='{ROMEO}' "))],
    );
    assert_has(&hall.lists(nurse, HALL), &[&item("")]);

    for _ in 0..2 {
        assert_has(&hall.unsubscribes(romeo, ""), &["type='result'"]);
    }
    assert!(!hall.lists(romeo, SERVICE).contains(HALL));
    assert_has(&hall.lists(romeo, HALL), &["<forbidden"]);
    assert_has(
        &hall.sends(romeo, "<body>Hist</body>"),
        &["<not-acceptable"],
    );
}

#[test]
fn a_subscription_is_checked_like_a_join() {
    let mut hall = Hall::new();
    let nurse = hall.subscriber(NURSE, "messages");
    let romeo = hall.world.enter("romeo@montague.lit/phone");
    let asks =
        |hall: &mut Hall, attributes: &str| hall.sets(romeo, &subscription(attributes, "messages"));

    assert_has(&asks(&mut hall, "nick='juliet'"), &["<conflict"]);
    assert_has(&asks(&mut hall, "nick='Nurse'"), &["<conflict"]);
    assert_has(&hall.joins(romeo, "nurse"), &["<conflict"]);
    assert_has(&asks(&mut hall, ""), &["<bad-request"]);
    assert_has(&asks(&mut hall, "nick=''"), &["<jid-malformed"]);
    assert_has(
        &asks(&mut hall, "nick='P' jid='paris@capulet.lit'"),
        &["<forbidden"],
    );
    assert_has(
        &hall.unsubscribes(romeo, &format!("jid='{NURSE}'")),
        &["<forbidden"],
    );

    hall.configure(&[("roomsecret", "rose")]);
    assert_has(&asks(&mut hall, "nick='R'"), &["<not-authorized"]);
    assert_has(
        &asks(&mut hall, "nick='R' password='rose'"),
        &["type='result'"],
    );
    assert_has(&hall.sends(romeo, "<body>Hist</body>"), &["<event", "Hist"]);

    hall.affiliate(ROMEO, "outcast");
    assert_has(
        &asks(&mut hall, "nick='R' password='rose'"),
        &["<forbidden"],
    );
    hall.affiliate(ROMEO, "none");
    hall.configure(&[("membersonly", "1")]);
    assert_has(
        &asks(&mut hall, "nick='R' password='rose'"),
        &["<registration-required"],
    );
    hall.writes("Members");
    assert_eq!(hall.texts(nurse), ["Hist"]);
}

#[test]
fn a_moderator_subscribes_others_who_exist_and_gives_them_voice() {
    let mut hall = Hall::new();
    hall.configure(&[("moderatedroom", "1")]);
    let nurse = hall.subscriber(NURSE, "messages");
    hall.world.account(ROMEO);
    for (jid, nick) in [(ROMEO, "Romeo"), ("nobody@capulet.lit", "Nobody")] {
        let request = subscription(&format!("jid='{jid}' nick='{nick}'"), "messages");
        assert_has(&hall.sets(hall.juliet, &request), &["type='result'"]);
    }
    let itself = subscription(&format!("jid='{HALL}' nick='Echo'"), "messages");
    assert_has(&hall.sets(hall.juliet, &itself), &["<bad-request"]);
    assert!(!hall.lists(hall.juliet, HALL).contains("Nobody"));

    hall.writes("Come");
    let romeo = hall.logs_in(ROMEO);
    assert_eq!(hall.texts(romeo), ["Come"]);
    assert_has(&hall.sends(romeo, "<body>Ay</body>"), &["<event"]);
    assert_has(&hall.sends(nurse, "<body>Ay</body>"), &["<forbidden"]);

    hall.unsubscribes(hall.juliet, &format!("jid='{ROMEO}'"));
    hall.writes("Gone");
    assert!(hall.texts(romeo).is_empty());
}

#[test]
fn a_temporary_room_lives_until_its_last_subscriber_leaves() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    assert_eq!(hall.heard(hall.juliet), "");
    hall.configure(&[("persistentroom", "0"), ("roomname", "Hall")]);
    assert_has(&features(&mut hall, HALL), &["muc_temporary"]);

    hall.leaves(hall.juliet, "Juliet");
    hall.world.lose_silently(&|it| it.as_str() == HALL);
    assert_has(
        &hall.sends(romeo, "<body>Alone</body>"),
        &["<event", "Alone"],
    );

    assert_has(&hall.unsubscribes(romeo, ""), &["type='result'"]);
    assert_has(&features(&mut hall, HALL), &["<item-not-found"]);
    assert!(!hall.world.store.has(ROOM.name, HALL));
    assert!(!hall.world.store.has(FEATURES.name, HALL));
}

#[test]
fn a_temporary_room_waits_until_a_banned_subscriber_has_the_earlier_messages() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Farewell");
    hall.affiliate(ROMEO, "outcast");
    hall.leaves(hall.juliet, "Juliet");

    assert_eq!(hall.fetches(ROMEO), ["Farewell"]);
    assert!(!hall.world.store.has(ROOM.name, HALL));
}

#[test]
fn a_subscription_creates_a_missing_room() {
    let mut world = new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let mut hall = Hall { world, juliet };
    let answer = hall.sets(juliet, &subscription("nick='Juliet'", "messages"));
    assert_has(&answer, &["type='result'"]);

    let romeo = hall.subscriber(ROMEO, "messages");
    hall.affiliate(ROMEO, "member");
    hall.writes("Welcome");
    assert_eq!(hall.texts(romeo), ["Welcome"]);
}

#[test]
fn strangers_fill_only_half_of_the_places() {
    let mut hall = Hall::new();
    hall.world.options.limits.room_affiliations_max = 2;
    let romeo = hall.subscriber(ROMEO, "messages");
    let nurse = hall.world.enter("nurse@capulet.lit/phone");
    let request = subscription("nick='nurse'", "messages");
    assert_has(&hall.sets(nurse, &request), &["<resource-constraint"]);
    hall.affiliate(NURSE, "member");
    assert_has(&hall.sets(nurse, &request), &["type='result'"]);

    // A former subscriber takes no place from a new one.
    hall.writes("Three");
    hall.unsubscribes(romeo, "");
    let request = subscription("nick='Juliet'", "messages");
    assert_has(&hall.sets(hall.juliet, &request), &["type='result'"]);
}

#[test]
fn the_next_account_and_the_next_room_of_a_name_inherit_nothing() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    let nurse = hall.subscriber(NURSE, "messages config");
    hall.writes("Secret");
    hall.world
        .operate(&ROMEO.parse().unwrap(), Operation::Remove)
        .unwrap();
    assert!(!hall.lists(hall.juliet, HALL).contains(ROMEO));
    hall.writes("Later");
    assert!(hall.fetches(ROMEO).is_empty());

    hall.world.closes(nurse);
    let destroy = format!("<query xmlns='{}'><destroy/></query>", ns::MUC_OWNER);
    hall.sets(hall.juliet, &destroy);
    hall.joins(hall.juliet, "Juliet");
    hall.configure(&[("allow_subscription", "1"), ("persistentroom", "1")]);
    hall.writes("Another");

    let nurse = hall.logs_in(NURSE);
    let heard = hall.heard(nurse);
    let from = format!("from='{HALL}/nurse'");
    assert_has(
        &heard,
        &["nodes:config", &from, "type='unavailable'", "<destroy"],
    );
    assert!(!heard.contains("Another"), "{heard}");
    assert!(!hall.lists(nurse, SERVICE).contains(HALL));
}

#[test]
fn a_user_of_another_server_subscribes_writes_and_gets_each_event_at_once() {
    let mut hall = Hall::new();
    let mut remote = |xml: String| {
        hall.world.arrives(&xml);
        let all = std::mem::take(&mut hall.world.outside);
        String::from_utf8(all.iter().flat_map(Stanza::to_xml).collect()).unwrap()
    };
    let from = "from='friar@mantua.lit/cell'";
    let set = |payload: &str| format!("<iq {from} to='{HALL}' type='set' id='s'>{payload}</iq>");
    let list = format!(
        "<iq {from} to='{SERVICE}' type='get' id='l'><subscriptions xmlns='{}'/></iq>",
        ns::MUCSUB
    );

    assert_has(
        &remote(set(&subscription("nick='Friar'", "messages"))),
        &["type='result'"],
    );
    assert_has(
        &remote(list.clone()),
        &[&format!("<subscription jid='{HALL}' nick='Friar'>")],
    );
    let echo = remote(format!(
        "<message {from} to='{HALL}' type='groupchat'><body>Pax</body></message>"
    ));
    assert_has(&echo, &["<event", "Pax", &format!("from='{HALL}/Friar'")]);
    assert_eq!(echo.matches("to='friar@mantua.lit'").count(), 2, "{echo}");
    assert!(!echo.contains("urn:muster"), "{echo}");

    remote(set(&format!("<unsubscribe xmlns='{}'/>", ns::MUCSUB)));
    assert!(!remote(list).contains("Friar"));
}
