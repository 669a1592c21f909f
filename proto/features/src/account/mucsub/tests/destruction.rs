//! The messages that subscribers lack when their room is destroyed.

use muster_proto::stanza::IqType;
use muster_proto::xml::el;

use super::*;

fn destruction() -> String {
    format!("<query xmlns='{}'><destroy/></query>", ns::MUC_OWNER)
}

fn writes_numbers(hall: &mut Hall, count: usize) -> Vec<String> {
    let all: Vec<_> = (0..count).map(|it| it.to_string()).collect();
    for text in &all {
        hall.writes(text);
        hall.world.wait(1);
    }
    all
}

#[test]
fn missed_messages_arrive_once_and_before_the_notice_and_a_new_room_has_none() {
    for destroyer in ["juliet@capulet.lit/desk", "admin@capulet.lit/desk"] {
        let mut hall = Hall::new();
        hall.writes("Before");
        let nurse = hall.subscriber(NURSE, "messages");
        let romeo = hall.subscriber(ROMEO, "messages config");
        hall.writes("Read");
        hall.world.closes(romeo);
        let all = writes_numbers(&mut hall, 300);
        hall.world.hears(nurse);

        let destroyer = hall.world.enter(destroyer);
        assert_has(&hall.sets(destroyer, &destruction()), &["type='result'"]);
        assert!(hall.texts(nurse).is_empty());

        assert_has(&hall.joins(hall.juliet, "Juliet"), &["code='201'"]);
        hall.configure(&[("allow_subscription", "1"), ("persistentroom", "1")]);
        let archive = hall.sets(hall.juliet, &format!("<query xmlns='{}'/>", ns::MAM));
        assert!(
            archive.contains("<fin") && !archive.contains("<body"),
            "{archive}"
        );
        hall.writes("Another");

        let romeo = hall.logs_in(ROMEO);
        let mut heard = hall.world.hears(romeo);
        heard.retain(|it| it.child("event", ns::PUBSUB_EVENT).is_some());
        let notice = heard.pop().unwrap().to_xml();
        assert_has(&String::from_utf8(notice).unwrap(), &["<destroy"]);
        assert_eq!(texts(&heard), all);
        let first = mucsub::unwrap(&heard[0]).unwrap().to_xml();
        let whole = String::from_utf8(heard[0].to_xml()).unwrap();
        assert_eq!(whole.matches(&format!("to='{ROMEO}")).count(), 2, "{whole}");
        assert!(!String::from_utf8(first).unwrap().contains("juliet@"));

        hall.world.closes(romeo);
        assert!(hall.fetches(ROMEO).is_empty());
    }
}

#[test]
fn a_former_subscriber_gets_only_the_messages_of_the_subscription_that_remain() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Kept");
    hall.writes("Oops");
    hall.affiliate(ROMEO, "outcast");
    hall.writes("After");
    hall.sends(
        hall.juliet,
        "<retract xmlns='urn:xmpp:message-retract:1' id='Oops'/>",
    );

    hall.sets(hall.juliet, &destruction());
    assert_eq!(hall.fetches(ROMEO), ["Kept"]);
}

#[test]
fn a_repeated_destruction_repeats_no_message_and_a_late_one_arrives() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Early");
    let desk = hall.world.enter("juliet@capulet.lit/desk");

    hall.world.store_waits();
    hall.sets(desk, &destruction());
    hall.sets(desk, &destruction());
    hall.writes("Late");
    hall.world.store_answers();
    assert_eq!(hall.fetches(ROMEO), ["Early", "Late"]);
}

#[test]
fn the_newest_messages_fill_the_offline_store() {
    let mut hall = Hall::new();
    hall.world.options.limits.offline_messages_max = 10;
    hall.offline_romeo();
    let all = writes_numbers(&mut hall, 30);

    hall.sets(hall.juliet, &destruction());
    assert_eq!(hall.fetches(ROMEO), all[20..]);
}

#[test]
fn erased_messages_do_not_arrive() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Erased");
    let erase = Stanza::iq(IqType::Set, "e", Some(&el("erase", ns::INSPECTION)));
    let room: jid::BareJid = HALL.parse().unwrap();
    hall.world.node_asks(erase.with_to(room)).unwrap();
    hall.writes("Closed");

    hall.sets(hall.juliet, &destruction());
    assert_eq!(hall.fetches(ROMEO), ["Closed"]);
}
