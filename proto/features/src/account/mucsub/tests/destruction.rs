//! The messages that subscribers lack when their room is destroyed.

use muster_proto::accounts::Operation;
use muster_proto::archive::{DAY, sweep};
use muster_proto::domains::DomainState;
use muster_proto::options::{Domain, HostKind};
use muster_proto::room::{DESTROYED_ROOMS, Input, MISSED_MESSAGES};
use muster_proto::stanza::MessageType;

use super::*;
use crate::testing::accounts::finish;

fn writes_numbers(hall: &mut Hall, count: usize) -> Vec<String> {
    let all: Vec<_> = (0..count).map(|it| it.to_string()).collect();
    for text in &all {
        hall.writes(text);
        hall.world.wait(1);
    }
    all
}

impl Hall {
    /// Whether the store has anything for the recipients.
    fn keeps_messages(&self) -> bool {
        let writes = self.world.store.writes();
        let tables = [MISSED_MESSAGES.name, DESTROYED_ROOMS.name];
        writes
            .iter()
            .any(|it| tables.contains(&it.key().collection))
    }

    /// Juliet creates a room of the same name.
    fn reopens(&mut self) {
        assert_has(&self.joins(self.juliet, "Juliet"), &["code='201'"]);
        self.configure(&[("allow_subscription", "1"), ("persistentroom", "1")]);
    }

    /// Days pass, and then the daily pass runs.
    fn sweeps_after(&mut self, days: u64) {
        self.world.now.0 += days * DAY / 1_000;
        self.reloads();
        let host = self.world.host();
        let name = "conference.capulet.lit";
        finish(sweep::step(&host, name, HostKind::Rooms, async |_| {
            Ok(None)
        }))
        .unwrap();
    }

    /// The room loses its memory.
    fn reloads(&mut self) {
        self.world.lose_silently(&|it| it.as_str() == HALL);
    }
}

#[test]
fn missed_messages_arrive_once_and_before_the_notice_and_a_new_room_has_none() {
    let mut hall = Hall::new();
    hall.writes("Before");
    let nurse = hall.subscriber(NURSE, "messages config");
    let romeo = hall.subscriber(ROMEO, "messages config");
    hall.writes("Read");
    hall.world.closes(romeo);
    let all = writes_numbers(&mut hall, 300);
    hall.world.hears(nurse);

    hall.destroys(hall.juliet);
    let heard = hall.heard(nurse);
    assert!(
        heard.contains("<destroy") && !heard.contains("<body"),
        "{heard}"
    );

    hall.reloads();
    hall.reopens();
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
    let whole = String::from_utf8(heard[0].to_xml()).unwrap();
    assert_eq!(whole.matches(&format!("to='{ROMEO}")).count(), 2, "{whole}");
    assert!(!whole.contains("juliet@"), "{whole}");

    hall.world.closes(romeo);
    assert!(hall.fetches(ROMEO).is_empty());
    assert!(!hall.keeps_messages());
}

#[test]
fn neither_their_size_nor_a_full_offline_store_limits_the_missed_messages() {
    let mut hall = Hall::new();
    hall.world.options.limits.offline_messages_max = 10;
    hall.offline_romeo();
    for _ in 0..10 {
        let chat = format!("<message to='{ROMEO}' type='chat'><body>Hist</body></message>");
        hall.says(hall.juliet, &chat);
    }
    let all: Vec<_> = (0..100).map(|it| format!("{it:050000}")).collect();
    for text in &all {
        hall.sends(hall.juliet, &format!("<body>{text}</body>"));
        hall.world.wait(60);
    }

    hall.destroys(hall.juliet);
    hall.reloads();
    assert!(hall.fetches(ROMEO) == all);
}

#[test]
fn a_former_subscriber_gets_only_the_messages_of_the_subscription_that_remain() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Kept");
    hall.writes("Oops");
    hall.affiliate(ROMEO, "outcast");
    hall.writes("After");
    hall.sends(hall.juliet, RETRACTION);

    hall.destroys(hall.juliet);
    assert_eq!(hall.fetches(ROMEO), ["Kept"]);
}

#[test]
fn a_repeated_destruction_repeats_no_message_and_a_late_one_is_refused() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Early");
    let desk = hall.world.enter("juliet@capulet.lit/desk");

    hall.world.store_waits();
    hall.sets(desk, &destruction());
    hall.sets(desk, &destruction());
    hall.sends(hall.juliet, "<body>Late</body>");
    hall.world.store_answers();
    assert_has(&hall.heard(hall.juliet), &["type='error'"]);
    assert_eq!(hall.fetches(ROMEO), ["Early"]);
}

#[test]
fn a_login_during_the_destruction_loses_nothing() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    let all = writes_numbers(&mut hall, 150);
    let romeo = hall.world.bind("romeo@montague.lit/phone");

    hall.world.store_waits();
    hall.world.says(romeo, "<presence/>");
    hall.sets(hall.juliet, &destruction());
    hall.world.store_answers();
    assert_eq!(hall.texts(romeo), all);
}

#[test]
fn unacknowledged_messages_outlive_their_room_and_their_session() {
    for is_occupant in [false, true] {
        let mut hall = Hall::new();
        hall.offline_romeo();
        let romeo = hall.managed_romeo();
        hall.world.says(romeo, "<presence/>");
        if is_occupant {
            hall.joins(romeo, "romeo");
        }
        hall.writes("One");
        hall.writes("Two");
        hall.destroys(hall.juliet);
        hall.world.closes(romeo);

        let romeo = hall.managed_romeo();
        hall.world.says(romeo, "<presence/>");
        assert_eq!(hall.texts(romeo), ["One", "Two"], "{is_occupant}");
        hall.world.closes(romeo);
        assert_eq!(hall.fetches(ROMEO), ["One", "Two"], "{is_occupant}");
        assert!(!hall.keeps_messages());
    }
}

#[test]
fn each_user_gets_the_messages_of_the_own_rooms_of_one_name() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("First");
    hall.destroys(hall.juliet);

    hall.reopens();
    for (user, nick) in [(ROMEO, "romeo"), (NURSE, "nurse")] {
        hall.world.account(user);
        hall.invites(user, nick);
    }
    hall.writes("Second");
    hall.destroys(hall.juliet);

    hall.reloads();
    hall.reopens();
    hall.invites(ROMEO, "romeo");
    hall.writes("Third");
    assert_eq!(hall.fetches(NURSE), ["Second"]);
    assert_eq!(hall.fetches(ROMEO), ["First", "Second", "Third"]);
    assert!(!hall.keeps_messages());
}

#[test]
fn the_removal_of_an_account_ends_its_access() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Secret");
    hall.destroys(hall.juliet);
    assert!(hall.keeps_messages());

    let romeo = ROMEO.parse().unwrap();
    hall.world.operate(&romeo, Operation::Remove).unwrap();
    assert!(!hall.keeps_messages());
}

#[test]
fn an_erasure_removes_the_missed_messages_before_and_after_the_destruction() {
    for is_before in [true, false] {
        let mut hall = Hall::new();
        hall.offline_romeo();
        hall.writes("Erased");
        if is_before {
            hall.erases();
        }
        hall.destroys(hall.juliet);
        if !is_before {
            hall.erases();
        }

        assert!(!hall.world.store.has(MISSED_MESSAGES.name, HALL));
        assert!(hall.fetches(ROMEO).is_empty());
    }
}

#[test]
fn an_administrator_leaves_only_the_notice_unless_the_room_is_the_own() {
    for is_owner in [false, true] {
        let mut hall = Hall::new();
        if is_owner {
            hall.affiliate("admin@capulet.lit", "owner");
        }
        let romeo = hall.subscriber(ROMEO, "messages config");
        hall.world.closes(romeo);
        hall.writes("Spam");

        let admin = hall.world.enter("admin@capulet.lit/desk");
        hall.destroys(admin);
        let romeo = hall.logs_in(ROMEO);
        let heard = hall.heard(romeo);
        assert_has(&heard, &["<destroy"]);
        assert_eq!(heard.contains("Spam"), is_owner, "{heard}");
    }
}

#[test]
fn the_default_limits_of_the_archive_remove_no_missed_message() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    let all = writes_numbers(&mut hall, 300);

    hall.world.step_clock(3_650 * 86_400);
    hall.world.room_input(HALL, Input::CheckArchive);
    hall.reloads();
    assert_eq!(hall.fetches(ROMEO), all);
}

#[test]
fn the_removal_of_a_later_room_leaves_the_messages_of_the_earlier_one() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Kept");
    hall.destroys(hall.juliet);
    assert!(
        !hall
            .world
            .store
            .has(muster_proto::archive::HISTORY.name, HALL)
    );

    hall.reopens();
    let admin = hall.world.enter("admin@capulet.lit/desk");
    hall.destroys(admin);
    assert_eq!(hall.fetches(ROMEO), ["Kept"]);
}

#[test]
fn no_destruction_overtakes_a_retraction() {
    let mut hall = Hall::new();
    hall.offline_romeo();
    hall.writes("Oops");
    let all = writes_numbers(&mut hall, 60);

    hall.world.store_waits();
    hall.sends(hall.juliet, RETRACTION);
    let answer = hall.sets(hall.juliet, &destruction());
    assert_has(&answer, &["<resource-constraint"]);
    hall.world.store_answers();
    hall.destroys(hall.juliet);
    assert_eq!(hall.fetches(ROMEO), all);
}

#[test]
fn the_copy_loses_its_expired_messages_and_ends_with_the_last_one() {
    for (days, rest) in [(2, vec!["New"]), (4, vec![])] {
        let mut hall = Hall::new();
        hall.world.options.archive_days_max = 3;
        hall.offline_romeo();
        hall.writes("Old");
        hall.world.now.0 += 2 * DAY / 1_000;
        hall.writes("New");
        hall.destroys(hall.juliet);

        hall.sweeps_after(days);
        assert_eq!(hall.keeps_messages(), !rest.is_empty());
        assert_eq!(hall.fetches(ROMEO), rest);
    }
}

#[test]
fn a_legal_hold_keeps_the_copy_without_recipients() {
    for is_erased in [false, true] {
        let mut hall = Hall::new();
        hall.world.options.archive_days_max = 1;
        hall.offline_romeo();
        hall.writes("Held");
        hall.destroys(hall.juliet);

        hall.world.options.legal_hold = [HALL.to_owned()].into();
        assert_eq!(hall.fetches(ROMEO), ["Held"]);
        hall.sweeps_after(2);
        assert!(hall.world.store.has(MISSED_MESSAGES.name, HALL));

        hall.world.options.legal_hold.clear();
        if is_erased {
            hall.erases();
        } else {
            hall.sweeps_after(2);
        }
        assert!(!hall.keeps_messages());
    }
}

/// The removal of a domain also sends this request.
#[test]
fn an_erasure_ends_the_recipients_and_releases_their_notices() {
    let mut hall = Hall::new();
    let romeo = hall.subscriber(ROMEO, "messages config");
    hall.world.closes(romeo);
    hall.writes("Erased");
    hall.destroys(hall.juliet);
    hall.reloads();

    hall.erases();
    assert!(!hall.keeps_messages());
    let romeo = hall.world.bind("romeo@montague.lit/phone");
    hall.world.says(romeo, "<presence/>");
    let heard = hall.heard(romeo);
    assert_has(&heard, &["<destroy"]);
    assert!(!heard.contains("Erased"), "{heard}");
}

#[test]
fn a_removed_domain_sends_other_domains_only_the_status_of_a_subscription() {
    let hall = Hall::new();
    let options = &hall.world.options;
    let domain = Domain {
        state: DomainState::Removing,
        ..Domain::clone(&options.domain("capulet.lit").unwrap())
    };
    options.domains.apply([(domain.name.clone(), Some(domain))]);

    let message = Stanza::message(MessageType::Normal)
        .with_from(jid::Jid::new(HALL).unwrap())
        .with_to(jid::Jid::new(ROMEO).unwrap());
    assert!(options.refusal_while_inactive(&message).is_some());
    let status = message.with(&el("status", ns::SUBSCRIBERS));
    assert!(options.refusal_while_inactive(&status).is_none());
}
