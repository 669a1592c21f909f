//! One table of cases for each decision.

use std::collections::BTreeSet;

use muster_cluster::Incarnation;
use muster_proto::machine::{ClusterTime, SessionId};
use muster_proto::session::Session;

use super::*;
use crate::delivery::completion::Completion;

const SOCKET: SocketId = SocketId {
    node: Incarnation(1),
    number: 1,
};
const KEY: IdempotencyKey = IdempotencyKey::from_parts(7, 100);
const NOW: ClusterTime = ClusterTime::from_millis(1);
const WEEKS_LATER: ClusterTime = ClusterTime::from_millis(14 * 86_400_000);
const GET: &str = "<iq type='get' id='1'><ping xmlns='urn:xmpp:ping'/></iq>";
const SET: &str = "<iq type='set' id='1'><query xmlns='jabber:iq:roster'/></iq>";
const RESULT: &str = "<iq type='result' id='1' to='juliet@capulet.lit/balcony'/>";
const CHAT: &str = "<message type='chat' to='romeo@capulet.lit'/>";
const PRIVATE: &str =
    "<message type='chat' from='hall@conference.capulet.lit/J' to='romeo@capulet.lit/r'/>";
const GROUPCHAT: &str = "<message type='groupchat' to='hall@conference.capulet.lit'/>";

fn stanza(xml: &str) -> Stanza {
    Stanza::parse(xml.as_bytes()).unwrap()
}

fn tracker(keys: &[IdempotencyKey]) -> DeliveryTracker {
    let mut tracker = DeliveryTracker::default();
    for key in keys.iter() {
        assert!(!tracker.record(*key, NOW));
    }
    tracker
}

fn settled() -> IdempotencyKey {
    KEY.derive(KeySource::Settled)
}

fn routed(replies: u32) -> DeliveryContext {
    DeliveryContext {
        replies,
        ..DeliveryContext::new(Completion::default(), Some(KEY))
    }
}

fn routed_as(input: RoutedInput, replies: u32) -> DeliveryContext {
    DeliveryContext {
        routed: input,
        ..routed(replies)
    }
}

fn request(replies: u32) -> DeliveryContext {
    DeliveryContext {
        is_request: true,
        ..routed(replies)
    }
}

/// Effects by their names.
fn effects(names: &str) -> Vec<Effect<Session>> {
    let effect = |name| match name {
        "counted-response" => Effect::Socket(SOCKET, ToSocket::SmStanza(1, stanza(RESULT))),
        "response" => Effect::Socket(SOCKET, ToSocket::Stanza(stanza(RESULT))),
        "message" => Effect::Route(stanza(CHAT)),
        "refusal" => Effect::Route(stanza("<message type='error' to='romeo@capulet.lit'/>")),
        "private" => Effect::Route(stanza(PRIVATE)),
        "presence" => Effect::Route(stanza("<presence to='romeo@capulet.lit/r'/>")),
        "routed-response" => Effect::Route(stanza(RESULT)),
        "error" => Effect::Route(stanza("<iq type='error' id='1' to='romeo@capulet.lit/r'/>")),
        "store" => Effect::Store(vec![], Box::new(|_, _, _| {})),
        "persist" => Effect::Persist(vec![], None),
        other => panic!("{other} is no effect"),
    };
    names.split_whitespace().map(effect).collect()
}

#[test]
fn each_input_has_its_schedule() {
    use ClientInput::{Other, Resumption};
    let event = ClientInput::Event {
        sid: SessionId(1),
        number: None,
        needs_dedup: true,
    };
    let ack = ClientInput::AckRequest { sid: SessionId(1) };
    for (input, connection, is_relocating, is_clear, expected) in [
        (Other, Connection::None, true, false, Schedule::Now),
        (
            event,
            Connection::InOrder,
            false,
            false,
            Schedule::NowForSocket,
        ),
        (
            event,
            Connection::InOrder,
            true,
            true,
            Schedule::AfterRelocation,
        ),
        (event, Connection::None, false, false, Schedule::Now),
        (event, Connection::Unknown, false, true, Schedule::Never),
        (
            event,
            Connection::AfterGap,
            false,
            true,
            Schedule::AfterRepetition,
        ),
        (
            ack,
            Connection::InOrder,
            false,
            true,
            Schedule::AfterOwnInputs,
        ),
        (ack, Connection::Unknown, false, true, Schedule::Never),
        (
            ack,
            Connection::AfterGap,
            false,
            true,
            Schedule::AfterRepetition,
        ),
        (Resumption, Connection::None, false, true, Schedule::Now),
        (
            Resumption,
            Connection::None,
            false,
            false,
            Schedule::AfterAllInputs,
        ),
        (
            Resumption,
            Connection::None,
            true,
            true,
            Schedule::AfterRelocation,
        ),
    ] {
        assert_eq!(
            schedule(input, connection, is_relocating, || is_clear),
            expected,
            "{input:?} {connection:?}"
        );
    }
}

#[test]
fn sessions_and_their_two_numberings_have_different_keys() {
    let key = |sid, number, needs_dedup| {
        event_key(
            7,
            ClientInput::Event {
                sid: SessionId(sid),
                number,
                needs_dedup,
            },
            5,
            5,
        )
    };
    let keys = [
        key(1, None, true),
        key(1, Some(5), true),
        key(2, None, true),
        key(1, None, false),
    ];
    assert!((1..keys.len()).all(|at| !keys[..at].contains(&keys[at])));
    assert_eq!(
        keys.map(|key| key.map(|key| key.number)),
        [Some(5), Some(5), Some(5), None]
    );
}

#[test]
fn an_event_of_a_socket_has_one_effect() {
    use Treatment::{Run, RunAgain, Skip};
    let plain = |xml| Input::Client {
        sid: SessionId(1),
        stanza: stanza(xml),
    };
    let managed = |event| Input::SmEvent {
        sid: SessionId(1),
        socket: SOCKET,
        event,
    };
    let counted = |xml| managed(SmEvent::Stanza(100, stanza(xml)));
    let overtaking = |watermark| IdempotencyKey::from_parts(7, 200).with_watermark(watermark);
    let cases = [
        ("a new message", plain(CHAT), vec![], Run),
        ("a repeated message", plain(CHAT), vec![KEY], Skip),
        ("a repeated counted message", counted(CHAT), vec![KEY], Skip),
        (
            "a confirmed message",
            counted(CHAT),
            vec![overtaking(200)],
            Skip,
        ),
        (
            "a repeated message to a room",
            counted(GROUPCHAT),
            vec![KEY],
            Skip,
        ),
        (
            "an overtaken message",
            counted(GROUPCHAT),
            vec![overtaking(100)],
            Run,
        ),
        ("a new request", counted(SET), vec![], Run),
        ("an unfinished request", counted(SET), vec![KEY], RunAgain),
        (
            "a confirmed request",
            counted(SET),
            vec![overtaking(200)],
            Skip,
        ),
        (
            "an open or answered request",
            counted(SET),
            vec![KEY, settled()],
            Skip,
        ),
        (
            "a request without its stanza",
            managed(SmEvent::Answered(100, None)),
            vec![settled()],
            Skip,
        ),
        (
            "a query whose response may be lost",
            plain(GET),
            vec![KEY],
            RunAgain,
        ),
    ];
    for (name, input, keys, expected) in cases {
        assert_eq!(
            treat_event(&input, KEY, &tracker(&keys)).0,
            expected,
            "{name}"
        );
    }
    for (input, keys, record) in [
        (plain(CHAT), vec![], Some(KEY)),
        (plain(CHAT), vec![KEY], Some(KEY)),
        (plain(SET), vec![settled()], None),
        (counted(CHAT), vec![], None),
    ] {
        assert_eq!(
            treat_event(&input, KEY, &tracker(&keys)).1,
            record,
            "{keys:?}"
        );
    }
}

#[test]
fn a_routed_input_has_one_effect() {
    use Treatment::{Run, RunAgain, Skip};
    let received = |owner| {
        KEY.derive(KeySource::Received {
            owner: Incarnation(owner),
        })
    };
    for (name, owner, keys, now, is_new_attempt, expected) in [
        ("a new message", None, vec![], NOW, true, (Run, Some(KEY))),
        (
            "a repeated message",
            None,
            vec![KEY],
            NOW,
            false,
            (Skip, Some(KEY)),
        ),
        (
            "a new attempt",
            None,
            vec![KEY],
            NOW,
            true,
            (RunAgain, Some(KEY)),
        ),
        (
            "a number that has become void",
            None,
            vec![KEY],
            WEEKS_LATER,
            false,
            (Run, Some(KEY)),
        ),
        (
            "a new request",
            Some(1),
            vec![],
            NOW,
            false,
            (Run, Some(received(1))),
        ),
        (
            "a request of this owner",
            Some(1),
            vec![received(1)],
            NOW,
            false,
            (Skip, Some(received(1))),
        ),
        (
            "a request of a former owner",
            Some(2),
            vec![received(1)],
            NOW,
            false,
            (Run, Some(received(2))),
        ),
        (
            "a replicated request",
            Some(2),
            vec![KEY],
            NOW,
            false,
            (Skip, None),
        ),
    ] {
        assert_eq!(
            treat_routed(
                KEY,
                owner.map(Incarnation),
                &tracker(&keys),
                now.into(),
                || is_new_attempt
            ),
            expected,
            "{name}"
        );
    }
}

#[test]
fn a_new_owner_skips_the_sessions_that_have_the_input() {
    for (key, deaths, now, expected) in [
        (Some(KEY), 1, NOW, vec![SessionId(2)]),
        (Some(KEY), 0, NOW, vec![]),
        (Some(KEY), 1, WEEKS_LATER, vec![]),
        (Some(IdempotencyKey::from_parts(7, 101)), 1, NOW, vec![]),
        (None, 1, NOW, vec![]),
    ] {
        let mut tracker = tracker(&Vec::from_iter(copy_key(
            &routed(0),
            Some(KEY),
            SessionId(2),
            || false,
        )));
        for _ in 0..deaths {
            tracker.count_death();
        }
        assert_eq!(
            delivered_before(key, &tracker, (1..=3).map(SessionId), || now.into()),
            expected,
            "{key:?} {deaths}"
        );
    }
}

#[test]
fn a_refusal_frees_only_the_key_of_an_api_client() {
    let single = Some(IdempotencyKey::single(7));
    for (key, origin, expected) in [
        (single, None, single),
        (
            single,
            Some(InputOrigin {
                socket: SOCKET,
                number: 1,
            }),
            None,
        ),
        (Some(KEY), None, None),
    ] {
        assert_eq!(
            retry_key(&DeliveryContext {
                key,
                origin,
                ..routed(0)
            }),
            expected,
            "{key:?} {origin:?}"
        );
    }
}

#[test]
fn a_repeated_input_keeps_its_identity() {
    let counted = |number| Input::SmEvent {
        sid: SessionId(1),
        socket: SOCKET,
        event: SmEvent::Stanza(number, stanza(CHAT)),
    };
    let plain = Input::Stanza(stanza(CHAT));
    let event = |number| DeliveryContext::of_socket(SOCKET, number);
    for (one, other, is_same) in [
        (
            identity(&counted(1), &event(1)),
            identity(&counted(1), &event(2)),
            true,
        ),
        (
            identity(&counted(1), &event(1)),
            identity(&counted(2), &event(1)),
            false,
        ),
        (
            identity(&plain, &event(1)),
            identity(&plain, &event(2)),
            false,
        ),
        (
            identity(&plain, &routed(0)),
            identity(&plain, &routed(1)),
            true,
        ),
        (identity(&plain, &routed(0)), None, false),
        (identity(&plain, &DeliveryContext::default()), None, true),
    ] {
        assert_eq!(one == other, is_same, "{one:?} {other:?}");
    }
}

#[test]
fn a_response_has_the_key_of_its_input_unless_it_can_end_an_open_request() {
    for (delivery, has_open_request, indexes, is_random) in [
        (request(0), false, vec![1, 3], false),
        (request(0), true, vec![1, 3], true),
        (routed(0), true, vec![1, 3], false),
        (routed(1), true, vec![1, 3], true),
        (DeliveryContext::default(), false, vec![1, 3], true),
        (
            DeliveryContext {
                is_query: true,
                ..request(0)
            },
            false,
            vec![],
            false,
        ),
        (
            DeliveryContext {
                is_query: true,
                ..request(0)
            },
            true,
            vec![1, 3],
            true,
        ),
    ] {
        let effects = effects("message response counted-response response");
        let keys = |random| {
            let keyed = keyed_responses(1, &delivery, has_open_request, random, &effects);
            BTreeMap::from_iter(keyed.into_iter().map(|(index, effect)| match effect {
                Effect::Socket(SOCKET, ToSocket::KeyedStanza(key, _)) => (key.source, index),
                _ => panic!("a response lacks its key"),
            }))
        };
        assert_eq!(
            BTreeSet::from_iter(keys(8).into_values()),
            BTreeSet::from_iter(indexes),
            "{delivery:?}"
        );
        assert_eq!(keys(8) != keys(16), is_random, "{delivery:?}");
    }
}

#[test]
fn a_request_is_settled_when_the_replica_has_it_or_its_response() {
    let query = |replies| DeliveryContext {
        is_query: true,
        ..request(replies)
    };
    for (delivery, names, is_open, expected) in [
        (DeliveryContext::default(), "response", false, None),
        (routed(0), "response", false, Some(KEY)),
        (request(0), "message", false, Some(settled())),
        (request(0), "store", false, Some(KEY)),
        (request(0), "store", true, Some(settled())),
        (request(1), "message", false, Some(KEY)),
        (query(1), "counted-response store", false, Some(settled())),
        (request(1), "response", false, Some(settled())),
        (query(0), "response", false, Some(KEY)),
    ] {
        let mut effects = effects(names);
        for (at, it) in keyed_responses(1, &delivery, is_open, 0, &effects) {
            effects[at] = it;
        }
        assert_eq!(
            step_key(&delivery, &effects, is_open),
            expected,
            "{names} {delivery:?}"
        );
    }
}

#[test]
fn effects_for_others_need_the_backup_node() {
    for (names, is_deferrable) in [
        ("response", true),
        ("response message", false),
        ("persist", false),
    ] {
        assert_eq!(
            [true, false].map(|it| may_defer(it, &effects(names))),
            [is_deferrable, true],
            "{names}"
        );
    }
}

#[test]
fn a_step_without_changes_is_replicated_if_no_repetition_has_its_effects() {
    for (delivery, names, exists, expected) in [
        (request(0), "response", true, false),
        (request(0), "message", true, false),
        (request(0), "response message", false, true),
        (request(0), "counted-response persist", true, true),
        (routed(0), "response message", true, false),
        (routed(0), "message refusal", true, true),
        (routed(0), "refusal", false, false),
        (DeliveryContext::default(), "refusal", true, false),
        (routed_as(RoutedInput::Change, 1), "error", true, true),
        (
            routed_as(RoutedInput::Change, 0),
            "routed-response",
            true,
            false,
        ),
        (routed_as(RoutedInput::Passing, 0), "error", true, false),
    ] {
        assert_eq!(
            must_replicate(&delivery, &effects(names), || exists),
            expected,
            "{names} {delivery:?}"
        );
    }
}

#[test]
fn a_replicated_step_keeps_the_key_of_an_input_that_it_passes_on_or_answers() {
    use RoutedInput::{Change, Other, Passing};
    for (delivery, names, expected) in [
        (
            DeliveryContext {
                origin: Some(InputOrigin {
                    socket: SOCKET,
                    number: 1,
                }),
                ..routed(0)
            },
            "private",
            Some(KEY),
        ),
        (routed_as(Passing, 0), "presence private", Some(KEY)),
        (routed_as(Passing, 0), "routed-response", Some(KEY)),
        (routed_as(Passing, 0), "presence", None),
        (routed_as(Passing, 1), "private", None),
        (routed_as(Change, 0), "routed-response", None),
        (routed_as(Other, 0), "private", None),
    ] {
        assert_eq!(
            inherited_key(&delivery, &effects(names)),
            expected,
            "{names} {delivery:?}"
        );
    }
}

#[test]
fn a_further_presence_does_not_take_the_key_of_a_private_message() {
    let sources = |names| {
        let mut numbering = EffectNumbering::default();
        Vec::from_iter(
            effects(names)
                .iter()
                .map(|it| numbering.next(7, &routed(0), Item::receiver_of(it))),
        )
    };

    assert_eq!(sources("presence private")[1], sources("private")[0]);
}

#[test]
fn a_socket_keeps_a_step_only_if_a_repetition_can_complete_it() {
    let of_client = DeliveryContext {
        origin: Some(InputOrigin {
            socket: SOCKET,
            number: 1,
        }),
        ..routed(0)
    };
    for (delivery, seen, is_whole_response, expected) in [
        (
            routed(0),
            Some(KEY),
            false,
            Some(KEY.derive(KeySource::Delivered { sid: SessionId(3) })),
        ),
        (routed(0), None, false, None),
        (routed(1), Some(KEY), false, None),
        (of_client, Some(KEY), true, None),
        (request(1), Some(KEY), true, Some(KEY)),
        (request(0), Some(KEY), false, None),
    ] {
        assert_eq!(
            copy_key(&delivery, seen, SessionId(3), || is_whole_response),
            expected,
            "{delivery:?}"
        );
    }
}

#[test]
fn a_repeated_step_gives_a_stanza_the_same_key() {
    let last_key = |delivery: &DeliveryContext, stanzas: &[&str]| {
        let mut names = EffectNumbering::default();
        let keys = stanzas
            .iter()
            .map(|xml| names.stanza_key(1, delivery, SOCKET, &stanza(xml), 2));
        Vec::from_iter(keys).pop().flatten().unwrap()
    };
    let same = |one: StanzaKey, other: StanzaKey| one.source == other.source;
    assert!(same(
        last_key(&request(1), &[RESULT]),
        last_key(&request(2), &[SET, RESULT])
    ));
    assert!(same(
        last_key(&routed(0), &[CHAT]),
        last_key(&routed(0), &[SET, CHAT])
    ));
    assert!(!same(
        last_key(&routed(0), &[CHAT]),
        last_key(&routed(0), &[CHAT, CHAT])
    ));
    assert!(!same(
        last_key(&routed(0), &[CHAT]),
        last_key(&routed(1), &[CHAT])
    ));
    let again = |delivery| DeliveryContext {
        is_repeated: true,
        ..delivery
    };
    for (delivery, xml, failovers) in [
        (request(0), RESULT, 2),
        (again(request(1)), RESULT, StanzaKey::REPEATED),
        (again(request(0)), CHAT, StanzaKey::REPEATED),
        (again(request(1)), CHAT, 2),
        (again(routed(0)), CHAT, 2),
    ] {
        assert_eq!(
            last_key(&delivery, &[xml]).failovers,
            failovers,
            "{delivery:?} {xml}"
        );
    }
}

#[test]
fn an_effect_is_numbered_among_those_for_its_receiver() {
    let name = |receiver: &str, uses: u64| hash64(receiver.as_bytes()).wrapping_add(uses);
    // So many effects for other receivers precede each of the two earlier effects for "a".
    for others in [
        0,
        LINEAR_NAMES_MAX / 2 - 1,
        LINEAR_NAMES_MAX - 1,
        LINEAR_NAMES_MAX,
        1_000,
    ] {
        for (delivery, receiver, name) in [
            (routed(0), Some("a"), name("a", 2)),
            (routed(0), Some("b"), name("b", 0)),
            (routed(0), None, 0),
            (DeliveryContext::default(), Some("a"), 0),
        ] {
            let mut names = EffectNumbering::default();
            let earlier = (0..others).map(|it| it.to_string()).chain(["a".into()]);
            for it in earlier.clone().chain(earlier) {
                _ = names.next(7, &delivery, Some(Sequence::to(&it)));
            }
            assert_eq!(
                names.next(7, &delivery, receiver.map(Sequence::to)),
                KeySource::Effect { actor: 7, name },
                "{others} {receiver:?}"
            );
        }
    }
}
