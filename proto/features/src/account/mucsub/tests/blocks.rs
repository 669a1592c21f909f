//! Blocks of rooms, authors and inviters, and their end.

use super::*;

const JULIET: &str = "juliet@capulet.lit";

impl Hall {
    /// Sends `<block/>` or `<unblock/>`.
    fn changes_block(&mut self, client: Client, name: &str, jid: &str) {
        let item = format!("<item jid='{jid}'/>");
        let payload = format!("<{name} xmlns='{}'>{item}</{name}>", ns::BLOCKING);
        let request = format!("<iq type='set' id='b'>{payload}</iq>");
        self.world.says(client, &request);
    }

    /// Juliet subscribes another user.
    fn invites(&mut self, user: &str, nick: &str) {
        let request = subscription(&format!("jid='{user}' nick='{nick}'"), "messages");
        assert_has(&self.sets(self.juliet, &request), &["type='result'"]);
    }
}

#[test]
fn the_end_of_a_block_delivers_no_message_of_its_time() {
    for (blocked, is_invited) in [(HALL, false), (JULIET, false), (JULIET, true)] {
        let mut hall = Hall::new();
        let romeo = if is_invited {
            let romeo = hall.world.enter("romeo@montague.lit/phone");
            hall.invites(ROMEO, "romeo");
            romeo
        } else {
            hall.configure(&[("whois", "anyone")]);
            hall.subscriber(ROMEO, "messages")
        };

        hall.changes_block(romeo, "block", blocked);
        hall.writes("Blocked");
        hall.changes_block(romeo, "unblock", blocked);
        hall.writes("After");
        assert_eq!(hall.texts(romeo), ["After"], "{blocked}, {is_invited}");
    }
}

#[test]
fn an_unblocked_room_delivers_no_message_that_came_while_the_user_was_offline() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages");
    hall.changes_block(romeo, "block", HALL);
    hall.world.closes(romeo);
    hall.writes("Blocked");

    let romeo = hall.world.bind("romeo@montague.lit/phone");
    hall.changes_block(romeo, "unblock", HALL);
    hall.world.closes(romeo);
    hall.writes("After");
    assert_eq!(hall.fetches(ROMEO), ["After"]);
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
