//! Blocks of rooms, authors and inviters, and their end.

use super::*;

const JULIET: &str = "juliet@capulet.lit";

impl Hall {
    /// Sends `<block/>` or `<unblock/>`.
    pub(super) fn changes_block(&mut self, client: Client, name: &str, jid: &str) {
        let item = format!("<item jid='{jid}'/>");
        let payload = format!("<{name} xmlns='{}'>{item}</{name}>", ns::BLOCKING);
        let request = format!("<iq type='set' id='b'>{payload}</iq>");
        self.world.says(client, &request);
    }
}

#[test]
fn the_end_of_a_block_delivers_no_message_of_its_time() {
    for blocked in [HALL, JULIET] {
        let mut hall = Hall::new();
        hall.configure(&[("whois", "anyone")]);
        let romeo = hall.subscriber(ROMEO, "messages");

        hall.changes_block(romeo, "block", blocked);
        hall.writes("Blocked");
        hall.changes_block(romeo, "unblock", blocked);
        hall.writes("After");
        assert_eq!(hall.texts(romeo), ["After"], "{blocked}");
    }
}

#[test]
fn a_block_stops_only_the_missed_messages_of_its_time() {
    for blocked in [HALL, JULIET, "capulet.lit"] {
        for is_lifted in [false, true] {
            let mut hall = Hall::new();
            hall.configure(&[("whois", "anyone")]);
            hall.offline_romeo();
            let writes_then = |hall: &mut Hall, text, name| {
                hall.writes(text);
                hall.world.wait(1);
                let romeo = hall.world.bind("romeo@montague.lit/phone");
                hall.changes_block(romeo, name, blocked);
                hall.world.closes(romeo);
                hall.world.lose_silently(&|it| it.as_str() == ROMEO);
                hall.world.wait(1);
            };

            writes_then(&mut hall, "Before", "block");
            writes_then(
                &mut hall,
                "Blocked",
                if is_lifted { "unblock" } else { "block" },
            );
            hall.writes("After");
            let expected = &["Before", "After"][..=usize::from(is_lifted)];
            assert_eq!(hall.fetches(ROMEO), expected, "{blocked}");
        }
    }
}

#[test]
fn a_block_of_the_inviter_silences_nobody_else() {
    let mut hall = Hall::new();
    hall.configure(&[("whois", "anyone")]);
    let nurse = hall.subscriber(NURSE, "messages");
    let romeo = hall.world.bind("romeo@montague.lit/phone");
    hall.invites(ROMEO, "romeo");
    hall.writes("Before");
    hall.world.wait(1);

    hall.changes_block(romeo, "block", JULIET);
    hall.writes("Blocked");
    hall.sends(nurse, "<body>Missed</body>");
    hall.world.says(romeo, "<presence/>");
    hall.writes("Blocked");
    hall.sends(nurse, "<body>Live</body>");
    assert_eq!(hall.texts(romeo), ["Before", "Missed", "Live"]);

    // The blocked user cannot renew the subscription.
    hall.unsubscribes(romeo, "");
    hall.invites(ROMEO, "romeo");
    hall.sends(nurse, "<body>Unwanted</body>");
    assert!(hall.texts(romeo).is_empty());
    assert!(!hall.lists(hall.juliet, HALL).contains(ROMEO));
}

#[test]
fn a_block_does_not_keep_a_temporary_room() {
    let mut hall = Hall::new();
    hall.configure(&[("persistentroom", "0")]);
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.changes_block(romeo, "block", HALL);
    hall.world.closes(romeo);
    hall.writes("Blocked");
    hall.unsubscribes(hall.juliet, &format!("jid='{ROMEO}'"));
    hall.leaves(hall.juliet, "Juliet");

    let query = format!("<query xmlns='{}'/>", ns::DISCO_INFO);
    let query = format!("<iq to='{HALL}' type='get' id='d'>{query}</iq>");
    assert_has(&hall.says(hall.juliet, &query), &["type='result'"]);
    assert!(hall.fetches(ROMEO).is_empty());
    assert_has(&hall.says(hall.juliet, &query), &["<item-not-found"]);
}

#[test]
fn a_blocked_user_or_room_adds_no_subscription_to_an_account() {
    for blocked in [JULIET, HALL] {
        let mut hall = Hall::new();
        hall.world.account(ROMEO);
        let nurse = hall.world.enter("nurse@capulet.lit/phone");
        hall.changes_block(nurse, "block", blocked);
        hall.invites(NURSE, "nurse");
        hall.invites(ROMEO, "romeo");

        let of_room = hall.lists(hall.juliet, HALL);
        assert!(
            of_room.contains(ROMEO) && !of_room.contains(NURSE),
            "{of_room}"
        );
        let own = hall.lists(nurse, "conference.capulet.lit");
        assert!(
            own.contains("<subscriptions") && !own.contains(HALL),
            "{own}"
        );
    }
}

#[test]
fn a_blocked_message_is_neither_unread_nor_the_last_one() {
    let nickname = format!("{HALL}/Juliet");
    let list = format!("<iq type='get' id='i'><inbox xmlns='{}'/></iq>", ns::INBOX);
    for (whois, blocked, expected) in [
        (
            "moderators",
            nickname.as_str(),
            ["all-unread='1'", "Before"],
        ),
        ("anyone", JULIET, ["all-unread='1'", "Before"]),
        // The list must not identify an anonymous author.
        ("moderators", JULIET, ["all-unread='2'", "During"]),
    ] {
        let mut hall = Hall::new();
        hall.world.options.inbox = true;
        hall.configure(&[("whois", whois)]);
        let romeo = hall.subscriber(ROMEO, "messages");
        hall.writes("Before");
        hall.world.wait(1);
        hall.changes_block(romeo, "block", blocked);
        hall.writes("During");
        assert_has(&hall.says(romeo, &list), &expected);

        hall.world.wait(1);
        hall.changes_block(romeo, "unblock", blocked);
        assert_has(&hall.says(romeo, &list), &expected);
    }
}
