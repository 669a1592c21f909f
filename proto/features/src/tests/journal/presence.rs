//! The event `presence`.

use super::*;
use crate::tests::session::published_presence::publish;

fn webhook(kinds: &[EventKind]) -> Receiver {
    Receiver {
        name: "j".into(),
        kinds: kinds.to_vec(),
        addresses: vec!["*".into()],
        ..Receiver::default()
    }
}

/// The client, the availability, the show and the status in each event of Juliet.
fn changes(world: &World) -> Value {
    let members = |it: &Value| json!([it["client"], it["available"], it["show"], it["status"]]);
    queued(world, JULIET).iter().map(members).collect()
}

#[test]
fn each_change_has_one_event_and_a_repetition_has_none() {
    let (mut world, juliet, _) = stage(webhook(&[EventKind::Presence]));
    for xml in [
        "<presence><priority>3</priority></presence>",
        "<presence><show>away</show></presence>",
        "<presence><show>away</show><status/></presence>",
        "<presence to='romeo@montague.lit'><status>For you</status></presence>",
        "<presence><show>away</show><status>Ay me</status></presence>",
        "<presence type='unavailable'><status>Good night</status></presence>",
    ] {
        world.says(juliet, xml);
    }
    world.closes(juliet);
    // The ids of events are times, and the world ends an idle entity at once.
    world.wait(1);
    for status in ["In a call", "In a call", "In a meeting"] {
        publish(&mut world, JULIET, status);
    }
    world.wait(61);

    let expected = json!([
        ["a", true, null, null],
        ["a", true, "away", null],
        ["a", true, "away", "Ay me"],
        ["a", false, null, "Good night"],
        ["muster-api", true, "dnd", "In a call"],
        ["muster-api", true, "dnd", "In a meeting"],
        ["muster-api", false, null, null],
    ]);
    assert_eq!(changes(&world), expected);
}

#[test]
fn a_lost_presence_gets_its_last_event() {
    let (mut world, ..) = stage(webhook(&[EventKind::Presence]));
    publish(&mut world, JULIET, "In a call");

    world.lose_silently(&|_| true);
    world.wait(1);
    for _ in 0..2 {
        world.session_input(JULIET, Input::Order(Order::CheckSessions));
    }
    let expected = json!([
        ["a", true, null, null],
        ["muster-api", true, "dnd", "In a call"],
        ["muster-api", false, null, null],
        ["a", false, null, null],
    ]);
    assert_eq!(changes(&world), expected);
}

#[test]
fn other_webhooks_get_no_status_and_a_journal_records_it_once() {
    let sessions = webhook(&[EventKind::Available, EventKind::Unavailable]);
    for (receiver, events) in [
        (sessions, "available"),
        (Receiver::journal("j", &["*"]), "text"),
    ] {
        let (mut world, juliet, _) = stage(receiver);
        world.says(juliet, "<presence><show>away</show></presence>");
        for _ in 0..2 {
            publish(&mut world, JULIET, "In a call");
        }
        world.wait(61);
        assert_eq!(column(&world, JULIET, "event"), events);
    }
}
