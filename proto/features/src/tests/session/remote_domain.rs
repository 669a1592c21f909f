//! A domain that another server serves: connections are made when they are needed, and waiting
//! stanzas are not lost.

use muster_proto::federation::{Federation, Peer, Rule, Rules};
use muster_proto::machine::{Input, Order, ToSocket, Unreachable};
use muster_proto::remote_domain::Direction::{self, Bidirectional, Inbound, Outbound};
use muster_proto::stream::error::StreamCondition;

use super::*;

const OTHER: &str = "other.example";

fn world() -> World {
    let mut world = crate::testing::new_world();
    world.options.federation = Federation::new(Rules {
        dns: true,
        ..Rules::default()
    });
    world
}

fn writes(world: &mut World, client: Client, id: u32) {
    world.says(
        client,
        &format!("<message to='nurse@{OTHER}' type='chat' id='{id}'><body>{id}</body></message>"),
    );
}

fn ids(heard: Vec<Stanza>) -> Vec<String> {
    heard
        .into_iter()
        .map(|stanza| stanza.id.as_deref().unwrap_or_default().to_owned())
        .collect()
}

/// The connections that were asked for: from which domain, and whether after a loss.
fn connects(world: &mut World) -> Vec<(String, bool)> {
    world
        .connects
        .drain(..)
        .map(|connect| (connect.from.into(), connect.is_reconnect))
        .collect()
}

fn connects_to(world: &mut World, direction: Direction) -> Client {
    world.connect_server(OTHER, direction)
}

#[test]
fn the_first_stanza_makes_a_connection_and_all_wait_for_it_in_order() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    let romeo = world.enter(ROMEO);
    writes(&mut world, juliet, 1);
    writes(&mut world, juliet, 2);
    writes(&mut world, romeo, 3);
    let senders = [juliet, romeo].map(|client| world.jid(client).to_bare().to_string());
    assert_eq!(
        Vec::from_iter(world.connects.iter().map(|it| it.sender.to_string())),
        senders
    );
    assert_eq!(
        connects(&mut world),
        [
            ("capulet.lit".into(), false),
            ("montague.lit".into(), false)
        ]
    );
    let link = connects_to(&mut world, Outbound("capulet.lit".into()));
    assert_eq!(ids(world.hears(link)), ["1", "2"]);
    writes(&mut world, juliet, 4);
    assert_eq!(ids(world.hears(link)), ["4"]);
    let second = connects_to(&mut world, Outbound("capulet.lit".into()));
    assert!(
        world.refused(second).is_some(),
        "one connection for two domains"
    );
}

#[test]
fn a_lost_connection_is_made_again_if_something_waits() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    writes(&mut world, juliet, 1);
    writes(&mut world, juliet, 2);
    let link = connects_to(&mut world, Outbound("capulet.lit".into()));
    world.acks(link, 1);
    connects(&mut world);
    world.leaves(link);
    assert_eq!(connects(&mut world), [("capulet.lit".into(), true)]);
    let link = connects_to(&mut world, Outbound("capulet.lit".into()));
    assert_eq!(ids(world.hears(link)), ["2"]);
    world.acks(link, 2);
    world.leaves(link);
    assert!(
        connects(&mut world).is_empty() && world.remote_domain(OTHER).is_none(),
        "nothing waits"
    );
}

#[test]
fn senders_learn_that_a_server_cannot_be_reached() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    writes(&mut world, juliet, 1);
    let why = Unreachable {
        from: "capulet.lit".into(),
        error: Condition::RemoteServerNotFound.into(),
    };
    world.session_input(OTHER, Input::Order(Order::Unreachable(why)));
    assert_eq!(ids(world.hears(juliet)), ["1"]);
    world.wait(60);
    writes(&mut world, juliet, 2);
    assert_eq!(connects(&mut world).len(), 2);
    world.wait(31);
    assert_eq!(
        ids(world.hears(juliet)),
        ["2"],
        "also if nobody says anything"
    );
}

#[test]
fn a_sender_with_a_full_share_of_attempts_stops_no_other_sender() {
    let mut world = world();
    let flooder = world.enter("tybalt@capulet.lit/a");
    let juliet = world.enter(JULIET);
    for (client, id) in [flooder, juliet, flooder].into_iter().zip(1..) {
        writes(&mut world, client, id);
    }
    let why = Unreachable {
        from: "capulet.lit".into(),
        error: Condition::ResourceConstraint.into(),
    };
    world.session_input(OTHER, Input::Order(Order::Unreachable(why)));
    writes(&mut world, juliet, 4);
    assert_eq!(ids(world.hears(flooder)), ["1", "3"]);
    let senders = Vec::from_iter(world.connects.iter().map(|it| it.sender.to_string()));
    assert_eq!(senders, ["tybalt@capulet.lit", "juliet@capulet.lit"]);
    let link = connects_to(&mut world, Outbound("capulet.lit".into()));
    assert_eq!(ids(world.hears(link)), ["2", "4"]);
}

#[test]
fn the_other_server_speaks_for_its_domain_and_hears_nothing_on_that_connection() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    let inbound = connects_to(&mut world, Inbound);
    world.says(
        inbound,
        &format!(
            "<message from='nurse@{OTHER}/x' to='{JULIET}' type='chat'><body>Anon</body></message>"
        ),
    );
    assert_eq!(
        short(world.hears(juliet)),
        [format!("message chat nurse@{OTHER}/x: Anon")]
    );
    writes(&mut world, juliet, 1);
    assert!(world.hears(inbound).is_empty());
    assert_eq!(connects(&mut world).len(), 1);
}

#[test]
fn strangers_of_other_servers_learn_no_more_than_local_ones() {
    let mut world = world();
    world.enter(JULIET);
    let inbound = connects_to(&mut world, Inbound);
    let link = {
        world.says(
            inbound,
            &format!("<presence type='probe' from='nurse@{OTHER}' to='juliet@capulet.lit'/>"),
        );
        world.says(
            inbound,
            &format!("<presence type='probe' from='nurse@{OTHER}' to='nobody@capulet.lit'/>"),
        );
        connects_to(&mut world, Outbound("capulet.lit".into()))
    };
    let heard = short(world.hears(link));
    assert_eq!(
        heard,
        [
            "presence unsubscribed juliet@capulet.lit",
            "presence unsubscribed nobody@capulet.lit"
        ]
    );
}

#[test]
fn both_servers_speak_on_one_connection_also_if_both_made_one() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    writes(&mut world, juliet, 1);
    let theirs = connects_to(&mut world, Bidirectional("capulet.lit".into()));
    assert_eq!(
        ids(world.hears(theirs)),
        ["1"],
        "what waits for our connection takes theirs"
    );
    let ours = connects_to(&mut world, Bidirectional("capulet.lit".into()));
    writes(&mut world, juliet, 2);
    assert_eq!(
        (ids(world.hears(theirs)), ids(world.hears(ours))),
        (vec!["2".into()], vec![])
    );
    for link in [theirs, ours] {
        world.says(
            link,
            &format!("<message from='nurse@{OTHER}/x' to='{JULIET}' type='chat'><body>Anon</body></message>"),
        );
        assert_eq!(
            short(world.hears(juliet)),
            [format!("message chat nurse@{OTHER}/x: Anon")]
        );
    }
    world.leaves(theirs);
    connects(&mut world);
    let next = connects_to(&mut world, Bidirectional("capulet.lit".into()));
    assert_eq!(
        ids(world.hears(next)),
        ["1", "2"],
        "nothing was acknowledged"
    );
}

#[test]
fn each_connection_has_a_number_of_its_own() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    writes(&mut world, juliet, 1);
    let first = connects_to(&mut world, Bidirectional("capulet.lit".into()));
    let sid = |world: &World| {
        world
            .remote_domain(OTHER)
            .unwrap()
            .connections
            .iter()
            .map(|it| it.sid)
            .collect::<Vec<_>>()
    };
    let before = sid(&world);
    world.leaves(first);
    let second = connects_to(&mut world, Bidirectional("capulet.lit".into()));
    assert_eq!(ids(world.hears(second)), ["1"]);
    // Received stanzas are identified by this number, and counted from one on each connection.
    assert_ne!(sid(&world), before);
}

/// So many messages come over a connection. Returns how many reached their receiver, and how long
/// the connection was told to pause, in milliseconds.
fn floods(world: &mut World, link: Client, receiver: Client, messages: usize) -> (usize, u32) {
    let message = format!(
        "<message from='nurse@{OTHER}/x' to='{JULIET}' type='error'><body>Anon</body></message>"
    );
    for _ in 0..messages {
        world.says(link, &message);
    }
    let pause = |told: &ToSocket| {
        if let ToSocket::SlowDown(millis) = told {
            *millis
        } else {
            0
        }
    };
    (
        world.hears(receiver).len(),
        world.takes(link).iter().map(pause).sum(),
    )
}

#[test]
#[ignore = "slow: make test-all"]
fn a_domain_that_sends_too_much_is_slowed_down_then_refused_and_at_last_disconnected() {
    let mut world = world();
    let rule = Rule {
        stanzas_per_minute_max: 600,
        ..Rule::default()
    };
    world.options.federation.replace(Rules {
        dns: true,
        default_rule: rule,
        ..Rules::default()
    });
    let juliet = world.enter(JULIET);
    let link = connects_to(&mut world, Inbound);
    assert_eq!(floods(&mut world, link, juliet, 600), (600, 0));
    let (delivered, pause) = floods(&mut world, link, juliet, 300);
    assert!(
        (99..=101).contains(&delivered) && pause > 2_000,
        "{delivered} {pause}"
    );
    let other = world.connect_server("third.example", Inbound);
    let message = format!(
        "<message from='a@third.example/x' to='{JULIET}' type='chat'><body>Hi</body></message>"
    );
    world.says(other, &message);
    assert_eq!(
        world.hears(juliet).len(),
        1,
        "another domain has its own limits"
    );
    world.leaves(link);
    assert!(
        world.remote_domain(OTHER).is_some(),
        "a new connection brings no new budget"
    );
    let link = connects_to(&mut world, Inbound);
    assert_eq!(floods(&mut world, link, juliet, 10_000).0, 0);
    assert_eq!(
        world.ended(link).map(|error| error.condition),
        Some(StreamCondition::PolicyViolation)
    );
}

#[test]
fn a_domain_has_a_limited_number_of_connections() {
    let mut world = world();
    let peer = Peer {
        name: OTHER.into(),
        rule: Rule {
            connections_max: 2,
            ..Rule::default()
        },
        route: None,
    };
    world.options.federation.replace(Rules {
        dns: true,
        peers: vec![peer],
        ..Rules::default()
    });
    let links: Vec<_> = (0..3).map(|_| connects_to(&mut world, Inbound)).collect();
    let refused: Vec<_> = links
        .iter()
        .map(|link| world.refused(*link).map(|error| error.condition))
        .collect();
    assert_eq!(refused, [None, None, Some(Condition::ResourceConstraint)]);
}

#[test]
fn a_domain_that_is_refused_from_now_on_is_disconnected_when_it_speaks() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    let link = connects_to(&mut world, Bidirectional("capulet.lit".into()));
    world.options.federation.replace(Rules {
        dns: true,
        deny: vec![OTHER.into()],
        ..Rules::default()
    });
    assert_eq!(floods(&mut world, link, juliet, 1).0, 0);
    assert_eq!(
        world.ended(link).map(|error| error.condition),
        Some(StreamCondition::PolicyViolation)
    );
}

#[test]
fn too_much_for_a_server_causes_one_attempt_to_connect() {
    let mut world = world();
    world.options.limits.resume_queue_max = 10;
    // With a connection the session stays in memory, as it does for some seconds in a node.
    let juliet = world.enter(JULIET);
    let _inbound = connects_to(&mut world, Inbound);
    for id in 0..100 {
        writes(&mut world, juliet, id);
    }
    assert_eq!(connects(&mut world).len(), 1);
    assert_eq!(world.hears(juliet).len(), 100, "every sender is told");
}

#[test]
fn a_sender_that_fills_the_queue_for_a_server_stops_no_other_sender() {
    let mut world = world();
    world.options.limits.resume_queue_max = 40;
    let flooder = world.enter("tybalt@capulet.lit/a");
    let juliet = world.enter(JULIET);
    writes(&mut world, juliet, 1);
    for id in 100..200 {
        writes(&mut world, flooder, id);
    }
    writes(&mut world, juliet, 2);
    assert_eq!(
        (world.hears(flooder).len(), connects(&mut world).len()),
        (70, 1)
    );
    let link = connects_to(&mut world, Outbound("capulet.lit".into()));
    writes(&mut world, flooder, 3);
    let expected = [1]
        .into_iter()
        .chain(100..130)
        .chain([2, 3])
        .map(|id| id.to_string());
    assert_eq!(ids(world.hears(link)), Vec::from_iter(expected));
}

#[test]
#[ignore = "slow: make test-all"]
fn a_room_removes_the_occupants_of_an_unreachable_server_but_not_of_an_overloaded_one() {
    const ROOM: &str = "hall@conference.capulet.lit";
    for (is_connected, is_flooded) in [(false, false), (false, true), (true, true)] {
        let mut world = world();
        let juliet = world.enter(JULIET);
        let join = format!("<x xmlns='{}'/></presence>", muster_proto::ns::MUC);
        let say = format!("<message to='{ROOM}' type='groupchat'><body>Hist!</body></message>");
        world.says(juliet, &format!("<presence to='{ROOM}/Juliet'>{join}"));
        world.says(juliet, &say);
        if is_connected {
            connects_to(&mut world, Outbound("conference.capulet.lit".into()));
        }
        world.arrives(&format!(
            "<presence from='nurse@{OTHER}/hall' to='{ROOM}/Nurse'>{join}"
        ));
        if is_flooded {
            world.options.limits.resume_queue_max = 2;
            for _ in 0..200 {
                world.says(juliet, &say);
            }
            assert!(
                world
                    .remote_domain(OTHER)
                    .is_none_or(|domain| domain.unconfirmed_count() < 200),
                "the queue was full"
            );
        }
        world.wait(if is_flooded { 1 } else { 120 });
        assert_eq!(
            world.hears_xml(juliet).concat().contains("code='333'"),
            !is_flooded,
            "{is_connected}"
        );
    }
}

#[test]
fn presence_for_many_contacts_waits_for_the_connection_beside_messages() {
    let mut world = world();
    world.options.limits.resume_queue_max = 10;
    let juliet = world.enter(JULIET);
    for number in 0..30 {
        world.says(juliet, &format!("<presence to='c{number}@{OTHER}'/>"));
    }
    for id in 0..10 {
        writes(&mut world, juliet, id);
    }
    let link = connects_to(&mut world, Outbound("capulet.lit".into()));
    assert_eq!(
        (world.hears(link).len(), world.hears(juliet).len()),
        (40, 0)
    );
}

#[test]
fn an_error_of_the_stream_leaves_on_the_outgoing_connection() {
    let mut world = world();
    let inbound = connects_to(&mut world, Inbound);
    let error = format!("<message type='error' id='e' from='{JULIET}' to='nurse@{OTHER}'/>");
    world.handle_sm_event(
        inbound,
        muster_proto::session::SmEvent::Answered(1, Some(crate::testing::stanza(&error))),
    );
    assert!(world.hears(inbound).is_empty());
    let outbound = connects_to(&mut world, Outbound("capulet.lit".into()));
    assert_eq!(ids(world.hears(outbound)), ["e"]);
}

#[test]
fn a_page_of_items_fits_into_a_stanza_of_another_server() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    let request = |head: &str, content: &str| {
        format!(
            "<iq id='1' to='pubsub.capulet.lit' {head}><pubsub xmlns='{}'>{content}</pubsub></iq>",
            muster_proto::ns::PUBSUB
        )
    };
    world.says(juliet, &request("type='set'", "<create node='n'/>"));
    for id in 0..5 {
        let item = format!(
            "<item id='{id}'><t xmlns='urn:t'>{}</t></item>",
            "a".repeat(60_000)
        );
        world.says(
            juliet,
            &request("type='set'", &format!("<publish node='n'>{item}</publish>")),
        );
    }
    let link = connects_to(&mut world, Outbound("pubsub.capulet.lit".into()));
    world.arrives(&request(
        &format!("type='get' from='nurse@{OTHER}/a'"),
        "<items node='n'/>",
    ));
    assert_eq!(world.hears_xml(link).concat().matches("<item ").count(), 2);
}

#[test]
#[ignore = "slow: make test-all"]
fn our_requests_permit_small_answers_beyond_the_rate_limit() {
    // Returns how many answers to 400 requests pass one connection.
    let delivered = |partitions: u8, answers: usize, bytes: usize| {
        let mut world = world();
        let rule = Rule {
            partitions,
            stanzas_per_minute_max: 60,
            ..Rule::default()
        };
        world.options.federation.replace(Rules {
            dns: true,
            default_rule: rule,
            ..Rules::default()
        });
        let juliet = world.enter(JULIET);
        let link = connects_to(&mut world, Inbound);
        let child = format!("<x xmlns='urn:example'>{}</x>", "x".repeat(bytes));
        for user in 0..400 {
            world.arrives(&format!(
                "<iq type='get' id='p' from='u{user}@capulet.lit' to='{OTHER}'>{child}</iq>"
            ));
        }
        assert_eq!(connects(&mut world).len(), usize::from(partitions));
        let answer = format!("<iq type='result' id='p' from='{OTHER}' to='{JULIET}'>{child}</iq>");
        for _ in 0..answers {
            world.says(link, &answer);
        }
        world.hears(juliet).len()
    };
    let charged = delivered(1, 400, 1_024);
    assert!(charged < 80, "{charged}");
    assert_eq!(delivered(1, 600, 1), 400 + charged);
    assert_eq!(delivered(4, 400, 1), 400);
}

#[test]
fn a_connection_is_replaced_at_once_after_a_planned_close() {
    let mut world = world();
    let juliet = world.enter(JULIET);
    writes(&mut world, juliet, 1);
    let (from, _) = connects(&mut world).remove(0);
    let server = connects_to(&mut world, Direction::Outbound(from.as_str().into()));
    world.closes(server);
    assert_eq!(connects(&mut world), [(from, false)]);
}
