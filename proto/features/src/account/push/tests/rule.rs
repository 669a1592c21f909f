//! Which stanzas cause a notification, and when.

use muster_proto::events::{self, EVENTS, EventKind, Events, QUEUES, Receiver};
use muster_proto::machine::{Input, Order};
use serde_json::{Value, json};

use super::*;

type Step = fn(&mut Verona);

/// What can happen to a connection.
const CHANGES: [(&str, Step); 8] = [
    ("nothing", |_| {}),
    ("it becomes inactive", Verona::becomes_inactive),
    ("it breaks", |verona| verona.world.leaves(verona.phone)),
    ("it is closed", |verona| verona.world.closes(verona.phone)),
    ("it becomes inactive and breaks", |verona| {
        verona.becomes_inactive();
        verona.world.leaves(verona.phone);
    }),
    ("another connection resumes", |verona| {
        verona.world.resumes(JULIET, &verona.session, 0);
    }),
    ("a new login replaces it", |verona| {
        verona.world.enter(PHONE);
    }),
    ("an administrator ends it", |verona| {
        verona
            .world
            .session_input(JULIET, Input::Order(Order::EndStreams))
    }),
];

#[test]
fn an_unconfirmed_stanza_causes_one_notification_whatever_happens_to_the_connection() {
    let delayed = CHAT.replace(
        "<body>",
        "<delay xmlns='urn:xmpp:delay' stamp='2020-01-01T00:00:00Z'/><body>",
    );
    let request = "<presence to='juliet@capulet.lit' type='subscribe'/>";
    for (name, change) in CHANGES {
        for (is_managed, is_before) in [(true, true), (true, false), (false, true), (false, false)]
        {
            for stanza in [CHAT, CALL, &delayed, request] {
                let case = format!("{name}, managed: {is_managed}, before: {is_before}, {stanza}");
                let mut verona = Verona::new(is_managed);
                if is_before {
                    change(&mut verona);
                }
                verona.sends(stanza);
                if !is_before {
                    change(&mut verona);
                }
                assert_eq!(
                    verona.pushes_within(if stanza == CALL { 2 } else { 5 }),
                    1,
                    "{case}"
                );
                // The session expires, and its messages go to the offline store.
                verona.world.wait(3_600);
                assert!(verona.pushed().is_empty(), "{case}");
            }
        }
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_confirmed_stanza_causes_no_notification() {
    for (name, change) in CHANGES {
        for is_managed in [true, false] {
            let mut verona = Verona::new(is_managed);
            for _ in 0..50 {
                verona.sends(CHAT);
            }
            verona.world.wait(4);
            verona.confirms();
            change(&mut verona);
            assert_eq!(verona.pushes_within(10), 0, "{name}, managed: {is_managed}");
        }
    }
}

#[test]
fn each_stanza_has_its_own_deadline_and_one_notification_counts_all() {
    let mut verona = Verona::new(true);
    verona.sends(CHAT);
    verona.confirms();
    verona.world.wait(3);
    for _ in 0..50 {
        verona.sends(CHAT);
    }
    assert_eq!(verona.pushes_within(4), 0);
    verona.world.wait(1);
    let [notification] = &verona.pushed()[..] else {
        panic!("one notification")
    };
    for part in [
        "from='juliet@capulet.lit'",
        "node='phone'",
        "s3cret",
        ">50<",
        "last-message-body",
    ] {
        assert!(notification.contains(part), "{part} in {notification}");
    }
    assert!(
        !notification.contains("Hist") && !notification.contains("romeo"),
        "{notification}"
    );
}

#[test]
fn a_stanza_wakes_the_devices_that_can_get_it() {
    let jingle = "<jingle xmlns='urn:xmpp:jingle:1' action='session-initiate' sid='s'/>";
    let call = |to: &str| format!("<iq to='{JULIET}/{to}' type='set' id='j'>{jingle}</iq>");
    let message = |to: &str, kind: &str, content: &str| {
        format!("<message to='{JULIET}{to}' type='{kind}'>{content}</message>")
    };
    let (body, private) = (
        "<body>Hist!</body>",
        format!("<body>Hist!</body><x xmlns='{}'/>", ns::MUC_USER),
    );
    // The number of notifications for a phone without a connection, and for one without a session.
    for (stanza, expected) in [
        (call("phone"), [1, 0]),
        (call("desk"), [0, 0]),
        (message("/desk", "chat", body), [1, 1]),
        (message("/phone", "groupchat", body), [1, 0]),
        (message("/desk", "groupchat", body), [0, 0]),
        (message("/desk", "chat", &private), [0, 0]),
        (message("/phone", "chat", &private), [1, 0]),
        (message("/nobody", "normal", body), [0, 0]),
        (
            message(
                "",
                "normal",
                "<x xmlns='jabber:x:conference' jid='hall@conference.capulet.lit'/>",
            ),
            [1, 1],
        ),
        (
            message(
                "",
                "chat",
                "<composing xmlns='http://jabber.org/protocol/chatstates'/>",
            ),
            [0, 0],
        ),
    ] {
        let counts = [World::leaves, World::closes].map(|end| {
            let mut verona = Verona::new(true);
            verona.world.enter("juliet@capulet.lit/desk");
            end(&mut verona.world, verona.phone);
            verona.sends(&stanza);
            verona.pushes_within(10)
        });
        assert_eq!(counts, expected, "{stanza}");
    }
}

#[test]
fn an_unconfirmed_carbon_copy_wakes_the_phone_unless_the_user_wrote_it() {
    let mut verona = Verona::new(true);
    let desk = verona.world.enter("juliet@capulet.lit/desk");
    verona.world.says(
        verona.phone,
        &format!(
            "<iq id='c' type='set'><enable xmlns='{}'/></iq>",
            ns::CARBONS
        ),
    );
    verona.confirms();
    verona
        .world
        .says(desk, &CHAT.replace(JULIET, "romeo@montague.lit"));
    assert_eq!(verona.pushes_within(10), 0);
    verona.sends(&CHAT.replace(JULIET, "juliet@capulet.lit/desk"));
    assert_eq!(verona.pushes_within(5), 1);
}

#[test]
fn a_repeated_contact_request_wakes_nobody_and_the_end_of_a_call_is_silent() {
    let mut verona = Verona::new(false);
    verona.world.closes(verona.phone);
    for expected in [1, 0] {
        verona.sends("<presence to='juliet@capulet.lit' type='subscribe'/>");
        assert_eq!(verona.pushes_within(1), expected);
    }
    verona.sends(&CALL.replace("propose", "retract"));
    let [notification] = &verona.pushed()[..] else {
        panic!("one notification")
    };
    assert!(
        !notification.contains("last-message-body"),
        "{notification}"
    );
}

#[test]
fn a_flood_is_delayed_and_does_not_delay_the_call_of_a_contact() {
    let mut verona = Verona::new(false);
    let tybalt = verona.world.enter("tybalt@capulet.lit/street");
    verona.world.says(
        verona.phone,
        "<presence to='romeo@montague.lit' type='subscribe'/>",
    );
    verona.becomes_inactive();
    for (sender, stanza) in [(tybalt, CHAT), (tybalt, CALL), (verona.romeo, CHAT)] {
        for _ in 0..130 {
            verona.world.says(sender, stanza);
        }
        assert_eq!(verona.pushed().len(), 120);
    }
    verona.sends(CALL);
    assert_eq!(verona.pushed().len(), 1);
    for _ in 0..5 {
        verona.world.says(tybalt, CHAT);
    }
    assert_eq!((verona.pushes_within(9), verona.pushes_within(60)), (0, 1));
}

/// The client and the reason of each event in the queues.
fn events(world: &World) -> Vec<Value> {
    let fields =
        (0..QUEUES).flat_map(|number| world.store.select(EVENTS.all(events::queue("app", number))));
    let summary = |(_, event): (String, Vec<u8>)| {
        let event: Value = serde_json::from_slice(&event).unwrap();
        let common =
            ["event", "address", "kind", "from", "id"].map(|name| event[name].as_str().unwrap());
        assert_eq!(
            common,
            [
                "push_needed",
                JULIET,
                "message",
                "romeo@montague.lit/orchard",
                "m"
            ]
        );
        json!([event["client"], event["reason"]])
    };
    fields.map(summary).collect()
}

#[test]
fn a_program_is_told_although_the_user_has_no_registration() {
    let cases: [(Step, Step, &str, Value); 6] = [
        (|_| {}, Verona::confirms, JULIET, json!([])),
        (|_| {}, |_| {}, JULIET, json!([["phone", "unacknowledged"]])),
        (
            Verona::becomes_inactive,
            |_| {},
            JULIET,
            json!([["phone", "asleep"]]),
        ),
        (
            |verona| verona.world.leaves(verona.phone),
            |_| {},
            JULIET,
            json!([["phone", "asleep"]]),
        ),
        (
            |verona| verona.world.closes(verona.phone),
            |_| {},
            JULIET,
            json!([[null, "offline"]]),
        ),
        (
            |verona| verona.world.closes(verona.phone),
            |_| {},
            "montague.lit",
            json!([]),
        ),
    ];
    for (before, after, address, expected) in cases {
        let kinds = vec![EventKind::PushNeeded];
        let addresses = vec![address.to_owned()];
        let mut features = crate::all();
        features.push(Box::new(Events));
        let mut options = crate::testing::options();
        options.receivers = vec![Receiver {
            name: "app".into(),
            kinds,
            addresses,
            journal_max: None,
            has_push_content: false,
        }];
        let mut verona = Verona::with(World::with_features(options, features), true);
        before(&mut verona);
        verona.sends(CHAT);
        after(&mut verona);
        verona.world.wait(3_600);
        assert_eq!(json!(events(&verona.world)), expected);
    }
}

#[test]
fn an_account_without_a_registration_or_a_program_has_no_deadline_and_gets_no_ping() {
    let mut verona = Verona::with(crate::testing::new_world(), false);
    verona.sends(CHAT);
    assert_eq!(verona.world.hears(verona.phone).len(), 1);
    assert_eq!(
        verona.world.session(JULIET).unwrap().resources[0].features,
        Default::default()
    );
}

#[test]
fn the_copies_of_a_message_for_each_client_cause_one_notification() {
    for end in [World::leaves, World::closes] {
        let mut verona = Verona::new(true);
        verona.world.enter("juliet@capulet.lit/desk");
        verona.world.enter("juliet@capulet.lit/tablet");
        end(&mut verona.world, verona.phone);
        for _ in 0..2 {
            for client in ["desk", "tablet", "phone"] {
                verona.sends(&CHAT.replace(JULIET, &format!("{JULIET}/{client}")));
            }
            assert_eq!(verona.pushes_within(10), 1);
        }
    }
}
