//! Limits for the cost that one account causes for others.

use muster_proto::machine::ToSocket;
use muster_proto::session::roster::ROSTER;
use muster_proto::stanza::{Condition, IqType, Kind, MessageType};
use muster_proto::store::Write;
use muster_proto::stream::error::StreamCondition;

use super::{JULIET, ROMEO, condition, hears, refusal};
use crate::testing::{Client, World};

const SEARCH: &str = "<iq type='set' id='1'><query xmlns='urn:xmpp:mam:2'/></iq>";

/// So many requests were answered, and the connection was told to pause for so
/// long, in milliseconds.
fn asks(world: &mut World, who: Client, what: &str, times: usize) -> (usize, u32) {
    let mut answered = 0;
    let mut pause = 0;
    for _ in 0..times {
        world.says(who, what);
        for told in world.takes(who) {
            match told {
                ToSocket::SlowDown(millis) => pause += millis,
                ToSocket::Stanza(stanza) => {
                    answered += usize::from(stanza.kind == Kind::Iq(IqType::Result))
                }
                _ => {}
            }
        }
    }
    (answered, pause)
}

#[test]
fn searches_wait_for_the_budget() {
    let mut world = crate::testing::new_world();
    world.options.limits.work_per_minute_max = 6_000;
    let romeo = world.enter(ROMEO);
    let juliet = world.enter(JULIET);
    // Five seconds of work are there at once: 500 points are ten searches.
    assert_eq!(asks(&mut world, romeo, SEARCH, 9), (9, 0));
    let (answered, pause) = asks(&mut world, romeo, SEARCH, 50);
    assert!(answered <= 1 && pause > 0, "{answered} {pause}");
    assert_eq!(
        asks(&mut world, juliet, SEARCH, 9),
        (9, 0),
        "another account has its own budget"
    );
    world.wait(40);
    assert_eq!(world.hears(romeo).len(), 50 - answered);
    assert_eq!(asks(&mut world, romeo, SEARCH, 9), (9, 0));
}

#[test]
fn an_exempt_account_has_no_budgets_and_more_directed_presence() {
    let mut world = crate::testing::new_world();
    let limits = &mut world.options.limits;
    (limits.work_per_minute_max, limits.directed_presence_max) = (600, 1);
    (
        limits.sent_bytes_per_minute_max,
        limits.sent_bytes_per_day_max,
    ) = (100, 100);
    limits.exempt_accounts = vec!["romeo@montague.lit".parse().unwrap()];
    let romeo = world.enter(ROMEO);
    let juliet = world.enter(JULIET);
    assert_eq!(asks(&mut world, romeo, SEARCH, 50), (50, 0));
    for _ in 0..30 {
        world.says(
            romeo,
            &format!("<message to='{JULIET}'><body>Hist!</body></message>"),
        )
    }
    assert_eq!(world.hears(juliet).len(), 30);
    for number in 0..20 {
        world.says(
            romeo,
            &format!("<presence to='juliet@capulet.lit/{number}'/>"),
        )
    }
    assert!(world.hears(romeo).is_empty());
    world.says(romeo, "<presence to='juliet@capulet.lit/20'/>");
    assert_eq!(refusal(&mut world, romeo), Condition::ResourceConstraint);
    assert!(
        asks(&mut world, juliet, SEARCH, 50).0 < 50,
        "other accounts keep their limits"
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_client_is_disconnected_after_thousands_of_refusals() {
    let mut world = crate::testing::new_world();
    world.options.limits.work_per_minute_max = 60;
    let romeo = world.enter(ROMEO);
    for _ in 0..10_030 {
        world.says(romeo, SEARCH);
    }
    let ended = world.ended(romeo).map(|error| error.condition);
    assert_eq!(ended, Some(StreamCondition::PolicyViolation));
}

#[test]
fn a_long_id_and_a_large_presence_are_refused_briefly() {
    let mut world = crate::testing::new_world();
    let romeo = world.enter(ROMEO);
    let juliet = world.enter(JULIET);
    let id = "x".repeat(2_000);
    let long = "x".repeat(20_000);
    world.says(
        romeo,
        &format!("<message to='{JULIET}' id='{id}'><body>Hist!</body></message>"),
    );
    world.says(
        romeo,
        &format!("<presence to='{JULIET}'><status>{long}</status></presence>"),
    );
    assert_eq!(hears(&mut world, juliet), [""; 0]);
    let errors = world.hears(romeo);
    assert_eq!(errors.len(), 2);
    for error in errors {
        assert_eq!(condition(&error), Condition::PolicyViolation);
        assert!(
            error.content_bytes() < 3_000,
            "the error repeats what was too large"
        );
    }
}

#[test]
fn messages_of_every_type_count() {
    let mut world = crate::testing::new_world();
    world.options.limits.sent_bytes_per_minute_max = 10_000;
    let romeo = world.enter(ROMEO);
    let juliet = world.enter(JULIET);
    let message = format!(
        "<message to='{JULIET}' type='headline'><x xmlns='urn:x'>{}</x></message>",
        "x".repeat(1_000)
    );
    for _ in 0..30 {
        world.says(romeo, &message);
    }
    let heard = world.hears(juliet);
    assert!((9..=12).contains(&heard.len()), "{}", heard.len());
    assert!(
        heard
            .iter()
            .all(|stanza| stanza.kind == Kind::Message(MessageType::Headline))
    );
}

#[test]
fn a_new_log_in_gives_no_new_budget_for_the_day() {
    let mut world = crate::testing::new_world();
    world.options.limits.sent_bytes_per_minute_max = 1_000_000;
    world.options.limits.sent_bytes_per_day_max = 1_000_000;
    let message = format!(
        "<message to='{JULIET}'><body>{}</body></message>",
        "x".repeat(110_000)
    );
    let juliet = world.enter(JULIET);
    let sends = |world: &mut World, times: usize| {
        let romeo = world.enter(ROMEO);
        for _ in 0..times {
            world.says(romeo, &message);
        }
        let errors = world
            .hears(romeo)
            .iter()
            .filter(|stanza| stanza.kind == Kind::Message(MessageType::Error))
            .count();
        world.leaves(romeo);
        world.closes(romeo);
        (
            world
                .hears(juliet)
                .iter()
                .filter(|stanza| matches!(stanza.kind, Kind::Message(_)))
                .count(),
            errors,
        )
    };
    assert_eq!(sends(&mut world, 5), (5, 0));
    world.wait(60);
    assert!(
        world.session(ROMEO).is_none(),
        "the account is not in memory any more"
    );
    assert_eq!(sends(&mut world, 6), (4, 2));
    world.wait(6 * 60 * 60);
    assert_eq!(
        sends(&mut world, 6),
        (2, 4),
        "a quarter has come back after six hours"
    );
}

#[test]
fn answers_that_nobody_asked_for_count_like_messages() {
    let mut world = crate::testing::new_world();
    world.options.limits.sent_bytes_per_minute_max = 1_000;
    let romeo = world.enter(ROMEO);
    let juliet = world.enter(JULIET);
    for _ in 0..200 {
        world.says(romeo, &format!("<iq type='result' id='1' to='{JULIET}'/>"));
    }
    assert!((30..60).contains(&world.hears(juliet).len()));
    assert!(world.hears(romeo).is_empty(), "an answer is not answered");
}

#[test]
fn large_answers_are_paid_by_the_client_that_asks() {
    let mut world = crate::testing::new_world();
    world.options.limits.work_per_minute_max = 600;
    let romeo = world.enter(ROMEO);
    let note = "x".repeat(100_000);
    world.says(
        romeo,
        &format!(
            "<iq type='set' id='1'><vCard xmlns='vcard-temp'><NOTE>{note}</NOTE></vCard></iq>"
        ),
    );
    world.hears(romeo);
    world.wait(60);
    let read = "<iq type='get' id='1'><vCard xmlns='vcard-temp'/></iq>";
    let (answered, pause) = asks(&mut world, romeo, read, 100);
    assert!(
        (20..30).contains(&answered) && pause > 0,
        "each costs 7 points of 50, and 100 more on credit: {answered}"
    );
    world.wait(130);
    assert_eq!(
        world.hears(romeo).len(),
        100 - answered,
        "the others have waited"
    );
    assert_eq!(asks(&mut world, romeo, read, 1), (1, 0));
}

#[test]
fn what_goes_to_many_contacts_costs_its_size_for_each() {
    let mut world = crate::testing::new_world();
    world.options.limits.work_per_minute_max = 6_000;
    let roster = ROSTER.key("romeo@montague.lit");
    let contact = |number| {
        Write::SetField(
            roster.clone(),
            format!("c{number}@denmark.lit"),
            br#"{"from":true}"#.to_vec(),
        )
    };
    world
        .store
        .write(&(0..500).map(contact).collect::<Vec<_>>())
        .unwrap();
    let romeo = world.enter(ROMEO);
    world.outside.clear();
    let item = format!("<item><a xmlns='urn:a'>{}</a></item>", "x".repeat(50_000));
    let publish = format!("<publish node='urn:a'>{item}</publish>");
    let publish = format!(
        "<iq type='set' id='1'><pubsub xmlns='http://jabber.org/protocol/pubsub'>{publish}</pubsub></iq>"
    );
    let (answered, _) = asks(&mut world, romeo, &publish, 10);
    assert_eq!(
        (answered, world.outside.len()),
        (1, 500),
        "25 MB at once are enough for a while"
    );
}

/// An account with 32 clients; yields the first.
fn crowd(world: &mut World, account: &str) -> Client {
    let clients: Vec<_> = (0..32)
        .map(|number| world.enter(&format!("{account}/{number}")))
        .collect();
    let roster = "<iq type='get' id='r'><query xmlns='jabber:iq:roster'/></iq>";
    for client in clients.iter() {
        world.says(*client, roster);
    }
    world.wait(60);
    for client in clients.iter() {
        drop(world.takes(*client));
    }
    clients[0]
}

#[test]
fn an_account_pays_for_the_copies_of_its_many_clients() {
    let mut world = crate::testing::new_world();
    world.options.limits.work_per_minute_max = 6_000;
    let romeo = crowd(&mut world, "romeo@montague.lit");
    let juliet = world.enter(JULIET);
    let message = format!("<message to='{JULIET}' type='chat'><body>x</body></message>");
    for _ in 0..200 {
        world.says(romeo, &message);
    }
    let heard = world.hears(juliet).len();
    assert!(
        (45..60).contains(&heard),
        "28 points each, of 500 and 1,000 on credit: {heard}"
    );
    world.wait(60);
    world.hears(romeo);
    world.says(
        romeo,
        &format!(
            "<presence><status>{}</status></presence>",
            "x".repeat(5_000)
        ),
    );
    assert_eq!(refusal(&mut world, romeo), Condition::PolicyViolation);
}

#[test]
fn a_flood_of_messages_for_many_clients_is_refused_and_one_for_few_is_not() {
    let mut world = crate::testing::new_world();
    world.options.limits.work_per_minute_max = 6_000;
    let romeo = world.enter(ROMEO);
    let juliet = crowd(&mut world, "juliet@capulet.lit");
    let nurse = world.enter("nurse@capulet.lit/hall");
    for (to, who, passing) in [
        ("juliet@capulet.lit", juliet, 17),
        ("nurse@capulet.lit", nurse, 100),
    ] {
        let message = format!("<message to='{to}' type='chat'><body>x</body></message>");
        for _ in 0..100 {
            world.says(romeo, &message);
        }
        assert_eq!(world.hears(who).len(), passing);
        assert_eq!(
            world.hears(romeo).len(),
            100 - passing,
            "the sender is told"
        );
    }
}

#[test]
fn a_client_cannot_resume_a_large_session_all_the_time() {
    let mut world = crate::testing::new_world();
    let romeo = world.enter(ROMEO);
    let juliet = world.enter(JULIET);
    let (id, _) = world.enables(juliet, true, None);
    let large = "x".repeat(200_000);
    for _ in 0..19 {
        world.says(
            romeo,
            &format!("<message to='{JULIET}' type='chat'><body>{large}</body></message>"),
        );
    }
    let resumes = |world: &mut World| {
        let client = world.resumes("juliet@capulet.lit", id.as_deref().unwrap(), 0);
        matches!(world.resumed(client), Some(Ok(_)))
    };
    let times = (0..20).filter(|_| resumes(&mut world)).count();
    assert!((6..=9).contains(&times), "32 MB, of 4 MB each: {times}");
    world.wait(10);
    assert!(resumes(&mut world));
}

#[test]
#[ignore = "slow: make test-all"]
fn a_client_that_comes_and_goes_pays_for_what_it_is_told_each_time() {
    let mut world = crate::testing::new_world();
    world.options.limits.work_per_minute_max = 6_000;
    let juliet = world.enter(JULIET);
    for number in 0..60 {
        let suitor = world.enter(&format!("suitor{number}@montague.lit/r"));
        world.says(
            suitor,
            "<presence type='subscribe' to='juliet@capulet.lit'/>",
        );
    }
    world.wait(60);
    world.hears(juliet);
    for _ in 0..500 {
        world.says(juliet, "<presence type='unavailable'/>");
        world.says(juliet, "<presence/>");
    }
    let requests = world
        .hears(juliet)
        .iter()
        .filter(|stanza| stanza.kind.type_name() == Some("subscribe"))
        .count();
    assert!(
        (60 * 100..60 * 200).contains(&requests),
        "some 10 points each, of 500 and 1,000 on credit: {requests}"
    );
}
