//! Strangers use up nothing that the user and the contacts need, and guests do not
//! reach other servers.

use muster_proto::ns;

use super::*;

const BARE: &str = "juliet@capulet.lit";

fn chat(from: &str) -> String {
    format!("<message from='{from}' to='{BARE}' type='chat'><body>Hi</body></message>")
}

/// Invented users of one server send stanzas. Returns the number of refusals.
fn flood(world: &mut World, count: usize, stanza: impl Fn(&str) -> String) -> usize {
    for number in 0..count {
        world.arrives(&stanza(&format!("u{number}@d{number}.evil.lit")));
    }
    world
        .outside
        .drain(..)
        .filter(|stanza| stanza.kind.type_name() == Some("error"))
        .count()
}

#[test]
fn a_flooded_offline_store_takes_messages_of_others_and_wakes_the_phone() {
    let mut world = crate::testing::new_world();
    world.options.limits.offline_messages_max = 130;
    world.options.archive = muster_proto::archive::Preference::Never;
    let (romeo, juliet) = lovers(&mut world);
    world.says(
        juliet,
        &format!(
            "<iq type='set' id='1'><enable xmlns='{}' jid='push.lit'/></iq>",
            ns::PUSH
        ),
    );
    world.says(juliet, "<presence type='unavailable'/>");
    let _keeps_the_session = world.bind("juliet@capulet.lit/idle");
    world.closes(juliet);
    world.hears(romeo);
    assert_eq!(flood(&mut world, 135, chat), 5);
    world.arrives(&chat(ROMEO));
    assert!(
        world.hears(romeo).is_empty() && world.outside.len() == 1,
        "the push service is notified"
    );
    world.lose(std::sync::Arc::new(|address| address.as_str() == BARE));
    assert_eq!(
        flood(&mut world, 1, chat),
        1,
        "the next owner knows the origin"
    );
    assert_eq!(flood(&mut world, 1, |_| chat("paris@verona.lit")), 0);
}

#[test]
fn one_server_does_not_fill_the_subscription_requests() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter(JULIET);
    let status = "x".repeat(1_700);
    let request = |from: &str| {
        format!(
            "<presence from='{from}' to='{BARE}' type='subscribe'><status>{status}</status></presence>"
        )
    };
    assert!(flood(&mut world, 150, request) > 0);
    world.hears(juliet);
    world.arrives(&request("paris@verona.lit"));
    assert_eq!(
        hears(&mut world, juliet),
        ["presence subscribe paris@verona.lit"]
    );
}

#[test]
fn strangers_do_not_end_a_disconnected_session() {
    let mut world = crate::testing::new_world();
    world.options.limits.resume_queue_max = 3;
    let (romeo, juliet, _) = super::managed::managed_lovers(&mut world);
    world.leaves(juliet);
    assert_eq!(flood(&mut world, 10, chat), 7);
    for _ in 0..3 {
        world.arrives(&chat(ROMEO));
    }
    assert_eq!(hears(&mut world, romeo), [""; 0]);
}

#[test]
fn strangers_pay_for_the_answers_to_their_requests() {
    let mut world = crate::testing::new_world();
    world.options.limits.sent_bytes_per_minute_max = 10_000;
    let (romeo, juliet) = lovers(&mut world);
    let request = |_: &str| {
        format!("<iq from='evil.lit' to='{JULIET}' id='1' type='get'><q xmlns='urn:q'/></iq>")
    };
    assert_eq!(flood(&mut world, 30, request), 0);
    let answer = format!(
        "<iq to='evil.lit' id='1' type='result'><q xmlns='urn:q'>{}</q></iq>",
        "x".repeat(1_000)
    );
    for _ in 0..30 {
        world.says(juliet, &answer);
    }
    assert_eq!(flood(&mut world, 1, request), 1);
    world.says(
        juliet,
        &format!("<message to='{ROMEO}'><body>Hi</body></message>"),
    );
    assert_eq!(world.hears(romeo).len(), 1);
}

#[test]
fn strangers_pay_for_their_copies_to_many_clients() {
    let mut world = crate::testing::new_world();
    let (romeo, _) = lovers(&mut world);
    for number in 0..5 {
        world.bind(&format!("{BARE}/{number}"));
    }
    world.options.limits.work_per_minute_max = 120;
    assert!(flood(&mut world, 10, chat) > 0);
    world.arrives(&chat(ROMEO));
    assert_eq!(hears(&mut world, romeo), [""; 0]);
}

#[test]
fn guests_reach_other_servers_only_if_the_configuration_allows_it() {
    let mut world = crate::testing::new_world();
    let guest = world.connect(&"guest@montague.lit".parse().unwrap(), Some("r"), true);
    let message = "<message to='a@far.lit'><body>Hi</body></message>";
    for stanza in [
        message,
        "<presence to='room@far.lit/guest'/>",
        "<presence to='a@far.lit' type='subscribe'/>",
        "<iq to='far.lit' id='1' type='get'><ping xmlns='urn:xmpp:ping'/></iq>",
        &format!(
            "<iq id='1' type='set'><enable xmlns='{}' jid='far.lit'/></iq>",
            ns::PUSH
        ),
        &format!(
            "<message to='r@conference.montague.lit'><x xmlns='{}'><invite to='a@far.lit'/></x></message>",
            ns::MUC_USER
        ),
    ] {
        world.says(guest, stanza);
        assert_eq!(
            refusal(&mut world, guest),
            Condition::NotAllowed,
            "{stanza}"
        );
    }
    let report = format!(
        "<item jid='b@far.lit'><report xmlns='{}'><report-origin/></report></item>",
        ns::REPORTING
    );
    world.says(
        guest,
        &format!(
            "<iq id='1' type='set'><block xmlns='{}'>{report}</block></iq>",
            ns::BLOCKING
        ),
    );
    assert!(world.outside.is_empty());
    assert_eq!(
        flood(&mut world, 1, |from| chat(from)
            .replace(BARE, "guest@montague.lit/r")),
        1
    );
    world
        .options
        .domains
        .update("montague.lit", |domain| domain.anonymous_federation = true);
    world.says(guest, message);
    assert_eq!(world.outside.len(), 1);
}

#[test]
fn guests_do_not_register_with_rooms() {
    let mut world = crate::testing::new_world();
    let guest = world.connect(&"guest@montague.lit".parse().unwrap(), Some("r"), true);
    let query = format!("<query xmlns='{}'/>", ns::REGISTER);
    world.says(
        guest,
        &format!("<iq to='r@conference.montague.lit' id='1' type='set'>{query}</iq>"),
    );
    assert_eq!(refusal(&mut world, guest), Condition::NotAllowed);
}

#[test]
fn waiting_subscription_requests_cost_nothing_at_a_login() {
    let mut world = crate::testing::new_world();
    world.enter(JULIET);
    flood(&mut world, 200, |from| {
        format!("<presence from='{from}' to='{BARE}' type='subscribe'/>")
    });
    world.wait(60);
    world.options.limits.work_per_minute_max = 60;
    let phone = world.enter("juliet@capulet.lit/phone");
    world.hears(phone);
    world.says(
        phone,
        "<iq id='1' type='get'><query xmlns='jabber:iq:roster'/></iq>",
    );
    assert_eq!(world.hears(phone)[0].kind.type_name(), Some("result"));
}
