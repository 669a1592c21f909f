//! Messages that a client gets out of order, or does not confirm.

use jid::BareJid;
use muster_proto::session::offline::OFFLINE;
use muster_proto::store::Page;

use super::*;

impl Hall {
    /// Whether Romeo's account has this text, in memory or in the store.
    fn romeo_keeps(&self, text: &str) -> bool {
        let state = serde_json::to_string(&self.world.session(ROMEO)).unwrap();
        let account = BareJid::new(ROMEO).unwrap();
        let page = Page {
            limit: 10,
            ..Page::default()
        };
        let stored = self.world.store.select(OFFLINE.raw().page(&account, page));
        state.contains(text)
            || stored
                .iter()
                .any(|it| String::from_utf8_lossy(&it.1).contains(text))
    }
}

#[test]
fn an_occupant_who_is_behind_gets_each_message_once() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    let romeo = hall.world.bind("romeo@montague.lit/phone");
    for missed in ["One", "Two"] {
        hall.writes(missed);
        hall.joins(romeo, "romeo");
        hall.writes("Plain");
        assert_has(&hall.heard(romeo), &["<body>Plain"]);
        hall.leaves(romeo, "romeo");
    }

    hall.world.says(romeo, "<presence/>");
    hall.writes("Three");
    assert_eq!(hall.texts(romeo), ["One", "Two", "Three"]);
    hall.world.closes(romeo);
    assert!(hall.fetches(ROMEO).is_empty());
}

#[test]
fn an_occupant_who_is_behind_loses_no_unacknowledged_message() {
    for catches_up in [false, true] {
        let mut hall = Hall::new();
        hall.offline_romeo();
        hall.writes("Missed");
        let romeo = hall.managed_romeo();
        hall.joins(romeo, "romeo");
        hall.writes("Plain");
        if catches_up {
            hall.world.says(romeo, "<presence/>");
            assert_eq!(hall.texts(romeo), ["Missed"]);
        }

        hall.world.closes(romeo);
        assert_eq!(hall.fetches(ROMEO), ["Missed", "Plain"], "{catches_up}");
        assert!(hall.fetches(ROMEO).is_empty());
    }
}

#[test]
fn a_retraction_reaches_the_missed_messages_that_a_session_has_not_acknowledged() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    for text in ["Read", "One", "Oops", "Two"] {
        hall.writes(text);
    }

    let romeo = hall.managed_romeo();
    hall.world.says(romeo, "<presence/>");
    let heard = hall.world.hears(romeo);
    assert_eq!(texts(&heard), ["Read", "One", "Oops", "Two"]);
    let first = heard.iter().position(|it| mucsub::unwrap(it).is_some());
    let count = u32::try_from(first.unwrap() + 1).unwrap();
    hall.world.acks(romeo, count);
    hall.world.closes(romeo);

    hall.sends(hall.juliet, RETRACTION);
    assert_eq!(hall.fetches(ROMEO), ["One", "Two"]);
    assert!(hall.fetches(ROMEO).is_empty());
}

#[test]
fn an_erasure_reaches_the_disconnected_client_of_a_present_or_former_subscriber() {
    for is_former in [false, true] {
        let mut hall = Hall::new();
        hall.offline_romeo();
        if !is_former {
            hall.writes("Secret");
        }
        let romeo = hall.managed_romeo();
        hall.world.says(romeo, "<presence/>");
        hall.world.leaves(romeo);
        if is_former {
            hall.writes("Secret");
            hall.unsubscribes(hall.juliet, &format!("jid='{ROMEO}'"));
        }
        assert!(hall.romeo_keeps("<body>Secret"));

        hall.erases();
        assert!(!hall.romeo_keeps("<body>Secret"), "former: {is_former}");
    }
}

#[test]
fn an_administrators_destruction_erases_at_occupants_who_never_subscribed() {
    for (destroyer, is_kept) in [("juliet", true), ("admin", false)] {
        let mut hall = Hall::new();
        let nurse = hall.subscriber(NURSE, "messages");
        hall.world.closes(nurse);
        let romeo = hall.managed_romeo();
        hall.joins(romeo, "romeo");
        hall.world.leaves(romeo);
        hall.writes("Secret");
        assert!(hall.romeo_keeps("<body>Secret"));

        let desk = hall.world.enter(&format!("{destroyer}@capulet.lit/desk"));
        hall.destroys(desk);
        assert_eq!(hall.romeo_keeps("<body>Secret"), is_kept, "{destroyer}");
        assert_eq!(hall.fetches(NURSE) == ["Secret"], is_kept, "{destroyer}");
    }
}

/// Romeo has fetched two messages, and has acknowledged neither.
fn with_fetched_messages(is_former: bool) -> (Hall, Client) {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Oops");
    hall.writes("Kept");
    if is_former {
        hall.unsubscribes(hall.juliet, &format!("jid='{ROMEO}'"));
    }

    let romeo = hall.managed_romeo();
    hall.world.says(romeo, "<presence/>");
    assert_eq!(hall.texts(romeo), ["Oops", "Kept"]);
    (hall, romeo)
}

#[test]
fn removals_reach_fetched_messages_after_the_subscription_the_session_or_the_node() {
    for (is_former, is_crash) in [(true, false), (false, true), (true, true)] {
        for is_erasure in [false, true] {
            let (mut hall, romeo) = with_fetched_messages(is_former);
            if is_crash {
                hall.world.lose_silently(&|it| it.as_str() == ROMEO);
            } else {
                hall.world.closes(romeo);
            }

            let case = format!("former: {is_former}, crash: {is_crash}");
            if is_erasure {
                hall.erases();
                assert!(!hall.romeo_keeps("<body>"), "{case}");
                assert!(hall.fetches(ROMEO).is_empty(), "{case}");
            } else {
                hall.sends(hall.juliet, RETRACTION);
                assert_eq!(hall.fetches(ROMEO), ["Kept"], "{case}");
            }
        }
    }
}

#[test]
fn a_retraction_reaches_the_disconnected_client_of_a_present_or_former_subscriber() {
    for is_former in [false, true] {
        let (mut hall, romeo) = with_fetched_messages(is_former);
        hall.world.leaves(romeo);
        hall.sends(hall.juliet, RETRACTION);
        assert!(hall.romeo_keeps("<body>Kept"));
        assert!(!hall.romeo_keeps("<body>Oops"), "former: {is_former}");
    }
}

#[test]
fn a_disconnected_occupant_who_is_banned_gets_the_earlier_messages() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    let romeo = hall.managed_romeo();
    hall.joins(romeo, "romeo");
    hall.world.leaves(romeo);
    hall.writes("Early");
    hall.affiliate(ROMEO, "outcast");
    hall.writes("Late");

    let desk = hall.world.bind("romeo@montague.lit/desk");
    hall.world.says(desk, "<presence/>");
    assert_eq!(hall.texts(desk), ["Early"]);
}
