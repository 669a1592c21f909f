//! The events of subscribers who are online, offline, or in the room.

use muster_proto::archive::Preference;
use muster_proto::hooks::FEATURES;

use super::*;
use crate::account::push::tests::accept;

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|it| it.to_string()).collect()
}

#[test]
fn a_subscriber_writes_without_joining_and_gets_whole_stanzas() {
    let mut hall = Hall::new();
    let nurse = hall.subscriber(NURSE, "messages");
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.sends(
        romeo,
        "<body>Hist</body><data xmlns='example:app' kind='rose'/>",
    );
    assert_has(
        &hall.heard(hall.juliet),
        &[&format!("from='{HALL}/romeo'"), "Hist"],
    );

    let [wrapper] = &hall.world.hears(nurse)[..] else {
        panic!("one event");
    };
    let id = wrapper.id.as_deref().unwrap();
    let xml = String::from_utf8(wrapper.to_xml()).unwrap();
    let start = format!(
        "<message xmlns='jabber:client' to='{NURSE}' from='{HALL}' id='{id}'>\
         <event xmlns='{}'><items node='urn:xmpp:mucsub:nodes:messages'><item id='{id}'>\
         <message xmlns='jabber:client' to='{NURSE}' from='{HALL}/romeo'",
        ns::PUBSUB_EVENT
    );
    let stanza_id = |by| format!("<stanza-id xmlns='{}' by='{by}' id='{id}'/>", ns::SID);
    let payload = "<data xmlns='example:app' kind='rose'/>";
    assert_has(
        &xml,
        &[&start, payload, &stanza_id(HALL), &stanza_id(NURSE)],
    );
    assert!(!xml.contains(ROMEO), "the room is anonymous: {xml}");
}

#[test]
fn an_unwanted_subject_causes_no_second_copy_for_a_subscriber_who_joins() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.sends(hall.juliet, "<subject>Unwanted</subject>");
    hall.joins(romeo, "romeo");

    hall.writes("Once");
    assert_eq!(hall.heard(romeo).matches("<body>Once").count(), 1);
}

#[test]
fn an_offline_subscriber_is_not_loaded_and_gets_each_message_once_and_in_order() {
    let mut hall = Hall::new();
    hall.world.options.limits.offline_messages_max = 10;
    hall.writes("Before");
    let romeo = hall.subscriber(ROMEO, "messages presence");
    hall.writes("Live");
    assert_eq!(hall.texts(romeo), ["Live"]);
    hall.world.closes(romeo);

    let stored = |hall: &Hall| {
        let all = hall.world.store.writes().into_iter();
        all.filter(|it| &*it.key().owner == ROMEO)
            .collect::<Vec<_>>()
    };
    let before = stored(&hall);
    let all = numbers(250);
    for text in &all {
        hall.writes(text);
        hall.world.wait(1);
    }
    assert_eq!(stored(&hall), before);

    // The world panics if it loads an account from an unavailable store.
    hall.world.store.is_unavailable = true;
    hall.sends(
        hall.juliet,
        "<composing xmlns='http://jabber.org/protocol/chatstates'/>",
    );
    hall.says(
        hall.juliet,
        &format!("<presence to='{HALL}/Juliet'><show>away</show></presence>"),
    );
    hall.world.store.is_unavailable = false;

    let romeo = hall.logs_in(ROMEO);
    let heard = hall.world.hears(romeo);
    assert_eq!(texts(&heard), all);
    let wrappers = heard
        .iter()
        .filter(|it| it.child("event", ns::PUBSUB_EVENT).is_some());
    assert_eq!(
        wrappers
            .filter(|it| it.child("delay", ns::DELAY).is_some())
            .count(),
        all.len()
    );
    hall.writes("Again");
    assert_eq!(hall.texts(romeo), ["Again"]);
    hall.world.closes(romeo);
    assert!(hall.fetches(ROMEO).is_empty());
}

#[test]
fn a_message_does_not_load_an_account_without_a_push_registration() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("First");
    hall.world.store.take_cost();
    hall.writes("Second");
    // The one query asks for push registrations, and a node remembers its answer.
    assert_eq!(hall.world.store.take_cost().queries, 1);
}

#[test]
fn messages_that_arrive_during_the_catching_up_follow_the_missed_ones() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    let all = numbers(62);
    for text in &all[..60] {
        hall.writes(text);
    }

    let romeo = hall.world.bind("romeo@montague.lit/phone");
    hall.world.store_waits();
    hall.world.says(romeo, "<presence/>");
    hall.writes(&all[60]);
    // The account repeats its request, and gets two answers.
    hall.world.wait(11);
    hall.writes(&all[61]);
    assert!(hall.texts(romeo).is_empty());
    hall.world.store_answers();
    assert_eq!(hall.texts(romeo), all);
}

#[test]
fn only_the_messages_from_the_times_of_the_subscription_arrive() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("One");
    hall.sends(hall.juliet, "<subject>Unwanted</subject>");
    hall.unsubscribes(hall.juliet, &format!("jid='{ROMEO}'"));
    hall.writes("Between");
    let again = subscription(&format!("jid='{ROMEO}' nick='R'"), "messages subject");
    hall.sets(hall.juliet, &again);
    hall.sends(hall.juliet, "<subject>Two</subject>");
    hall.writes("Three");
    hall.affiliate(ROMEO, "outcast");
    hall.writes("After");

    assert_eq!(hall.fetches(ROMEO), ["One", "Two", "Three"]);
    assert!(hall.fetches(ROMEO).is_empty());
}

#[test]
fn an_occupant_gets_plain_messages_and_none_of_them_again() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.joins(romeo, "romeo");
    hall.writes("Plain");
    let heard = hall.heard(romeo);
    assert!(
        heard.matches("<message").count() == 1 && !heard.contains("<event"),
        "{heard}"
    );

    hall.leaves(romeo, "romeo");
    hall.writes("Wrapped");
    assert_eq!(hall.texts(romeo), ["Wrapped"]);
    hall.joins(romeo, "romeo");
    hall.writes("Plain");
    hall.world.closes(romeo);
    hall.writes("Missed");
    assert_eq!(hall.fetches(ROMEO), ["Missed"]);
}

#[test]
fn unacknowledged_messages_return_without_those_that_were_retracted() {
    for is_occupant in [false, true] {
        let mut hall = Hall::new();
        let romeo = hall.subscriber(ROMEO, "messages");
        hall.writes("Read");
        if is_occupant {
            hall.joins(romeo, "romeo");
        }
        let (_, seconds) = hall.world.enables(romeo, true, None);
        hall.world.leaves(romeo);
        hall.writes("One");
        hall.writes("Oops");
        hall.writes("Two");
        hall.world.wait(2 * u64::from(seconds));
        hall.sends(hall.juliet, RETRACTION);

        let romeo = hall.logs_in(ROMEO);
        let heard = hall.world.hears(romeo);
        assert_eq!(texts(&heard), ["One", "Two"], "occupant: {is_occupant}");
        assert_eq!(heard.iter().filter_map(mucsub::unwrap).count(), 3);
    }
}

#[test]
fn a_retraction_removes_the_message_from_the_queue_of_a_disconnected_client() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.world.enables(romeo, true, None);
    hall.world.leaves(romeo);
    let state = |hall: &Hall| serde_json::to_string(hall.world.session(ROMEO).unwrap()).unwrap();

    hall.writes("Oops");
    assert_has(&state(&hall), &["<body>Oops"]);
    hall.sends(hall.juliet, RETRACTION);
    assert!(!state(&hall).contains("<body>Oops"));
}

#[test]
fn all_available_devices_get_a_message_and_a_later_one_gets_no_repetition() {
    let mut hall = Hall::new();
    let phone = hall.subscriber(ROMEO, "messages");
    let desk = hall.world.enter("romeo@montague.lit/desk");
    hall.world.enables(phone, true, None);
    hall.writes("Both");
    assert_eq!(hall.texts(phone), ["Both"]);
    assert_eq!(hall.texts(desk), ["Both"]);

    hall.world.closes(desk);
    hall.world.closes(phone);
    assert!(hall.fetches(ROMEO).is_empty());
}

#[test]
fn without_an_archive_the_accounts_store_the_messages() {
    let mut world = new_world();
    world.options.archive = Preference::Never;
    let mut hall = Hall::with(world, &[("allow_subscription", "1")]);
    hall.offline_romeo();
    let all = numbers(80);
    for text in &all {
        hall.writes(text);
    }
    assert_eq!(hall.fetches(ROMEO), all);
    assert!(hall.fetches(ROMEO).is_empty());
}

#[test]
fn the_hints_of_a_message_decide_whether_it_waits() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    let nurse = hall.subscriber(NURSE, "messages");
    for hint in ["no-store", "no-permanent-store"] {
        hall.sends(
            hall.juliet,
            &format!("<body>{hint}</body><{hint} xmlns='{}'/>", ns::HINTS),
        );
    }
    assert_eq!(hall.texts(nurse), ["no-store", "no-permanent-store"]);
    assert_eq!(hall.fetches(ROMEO), ["no-permanent-store"]);
}

#[test]
fn a_message_without_a_permanent_copy_precedes_the_missed_ones() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("One");
    let hint = format!("<no-permanent-store xmlns='{}'/>", ns::HINTS);
    hall.sends(hall.juliet, &format!("<body>Two</body>{hint}"));
    hall.writes("Three");
    assert_eq!(hall.fetches(ROMEO), ["Two", "One", "Three"]);
}

#[test]
fn each_node_has_its_events_and_an_anonymous_room_shows_no_address() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "presence affiliations config subscribers subject");
    let event = |node: &str| format!("<items node='urn:xmpp:mucsub:nodes:{node}'>");

    let nurse = hall.subscriber(NURSE, "participants");
    let new = format!("<subscribe xmlns='{}' nick='nurse'/>", ns::MUCSUB);
    assert_has(&hall.heard(romeo), &[&event("subscribers"), &new]);

    let paris = hall.world.enter("paris@capulet.lit/garden");
    hall.joins(paris, "Count");
    let presence = format!("<presence to='{ROMEO}' xmlns='jabber:client' from='{HALL}/Count'");
    let joined = hall.heard(romeo);
    assert_has(&joined, &[&event("presence"), &presence]);
    assert_has(&hall.heard(nurse), &[&event("participants")]);

    hall.affiliate("paris@capulet.lit", "member");
    hall.affiliate("tybalt@capulet.lit", "member");
    let promoted = hall.heard(romeo);
    assert_has(&promoted, &[&event("affiliations"), "affiliation='member'"]);
    let all = joined + &promoted;
    assert!(
        !all.contains("paris@") && !all.contains("tybalt@") && !all.contains("headline"),
        "{all}"
    );

    hall.writes("Unwanted");
    hall.sends(hall.juliet, "<subject>Masks</subject>");
    assert_eq!(hall.texts(romeo), ["Masks"]);
    hall.configure(&[("whois", "anyone")]);
    assert_has(&hall.heard(romeo), &[&event("config"), "code='172'"]);
    assert_eq!(hall.heard(nurse), "");

    hall.world.closes(romeo);
    hall.unsubscribes(nurse, "");
    hall.affiliate(ROMEO, "outcast");
    let romeo = hall.logs_in(ROMEO);
    let former = format!(
        "<unsubscribe xmlns='{}' jid='{NURSE}' nick='nurse'/>",
        ns::MUCSUB
    );
    assert_has(&hall.heard(romeo), &[&former, "affiliation='outcast'"]);
}

#[test]
fn subscribers_exchange_private_messages_also_while_offline() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    let nurse = hall.subscriber(NURSE, "messages");
    let private =
        |nick: &str| format!("<message to='{HALL}/{nick}' type='chat'><body>Hist</body></message>");
    assert_eq!(hall.says(nurse, &private("romeo")), "");
    assert_has(&hall.says(nurse, &private("nobody")), &["<item-not-found"]);

    let romeo = hall.logs_in(ROMEO);
    let heard = hall.heard(romeo);
    assert_has(&heard, &[&format!("from='{HALL}/nurse'"), "Hist"]);
    assert!(
        !heard.contains(NURSE) && !heard.contains("<event"),
        "{heard}"
    );
    hall.says(romeo, &private("Juliet"));
    assert_has(&hall.heard(hall.juliet), &[&format!("from='{HALL}/romeo'")]);
}

#[test]
fn an_absent_device_gets_one_push_for_each_message_of_others() {
    for (archive, has_inbox) in [
        (Preference::Always, false),
        (Preference::Always, true),
        (Preference::Never, false),
    ] {
        let mut world = new_world();
        (world.options.archive, world.options.inbox) = (archive, has_inbox);
        let mut hall = Hall::with(world, &[("allow_subscription", "1")]);
        hall.affiliate(ROMEO, "member");
        hall.configure(&[("membersonly", if has_inbox { "1" } else { "0" })]);

        // A device that has joined must not stay in the room, where only mentions would wake it.
        let phone = hall.subscriber(ROMEO, "messages");
        let enable = format!(
            "<enable xmlns='{}' jid='push.example' node='phone'/>",
            ns::PUSH
        );
        hall.says(phone, &format!("<iq type='set' id='e'>{enable}</iq>"));
        hall.joins(phone, "romeo");
        hall.world.closes(phone);

        hall.writes("Wake");
        assert_eq!(accept(&mut hall.world).len(), 1, "{archive:?}, {has_inbox}");
        let desk = hall.world.bind("romeo@montague.lit/desk");
        hall.sends(desk, "<body>Own</body>");
        assert!(accept(&mut hall.world).is_empty());
        assert_eq!(hall.fetches(ROMEO), ["Wake", "Own"]);
    }
}

#[test]
fn a_blocked_author_or_inviter_reaches_no_subscriber() {
    let mut hall = Hall::new();
    hall.configure(&[("whois", "anyone")]);
    let block = format!(
        "<iq type='set' id='b'><block xmlns='{}'><item jid='juliet@capulet.lit'/></block></iq>",
        ns::BLOCKING
    );
    let romeo = hall.subscriber(ROMEO, "messages");
    let nurse = hall.world.enter("nurse@capulet.lit/phone");
    hall.says(romeo, &block);
    hall.says(nurse, &block);
    hall.sets(
        hall.juliet,
        &subscription(&format!("jid='{NURSE}' nick='N'"), "messages"),
    );

    hall.writes("Blocked");
    assert_eq!(
        texts(&{
            hall.world.says(
                romeo,
                &format!("<message to='{HALL}' type='groupchat'><body>Own</body></message>"),
            );
            hall.world.hears(romeo)
        }),
        ["Own"]
    );
    assert!(hall.texts(nurse).is_empty());
    hall.world.closes(nurse);
    assert!(hall.fetches(NURSE).is_empty());
}

#[test]
fn an_account_that_has_lost_the_notice_of_a_subscription_learns_it_from_the_room() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Early");
    hall.world
        .store
        .persist(&[FEATURES.remove(ROMEO, &format!("subscribed-rooms\n{HALL}"))]);

    let romeo = hall.logs_in(ROMEO);
    hall.writes("Late");
    assert_eq!(hall.texts(romeo), ["Early", "Late"]);
    assert_has(&hall.lists(romeo, "conference.capulet.lit"), &[HALL]);
}

#[test]
fn a_subscribed_room_has_an_unread_count() {
    let mut hall = Hall::new();
    hall.world.options.inbox = true;
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.writes("One");
    hall.writes("Two");
    let list = hall.says(
        romeo,
        &format!("<iq type='get' id='i'><inbox xmlns='{}'/></iq>", ns::INBOX),
    );
    assert_has(&list, &[&format!("jid='{HALL}'"), "unread='2'"]);
}
