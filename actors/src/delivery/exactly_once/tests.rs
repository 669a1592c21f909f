//! One table of cases for each decision.

use muster_proto::machine::ClusterTime;
use muster_proto::session::{Session, SmEvent};

use super::*;
use crate::delivery::completion::Completion;

const SOCKET: SocketId = SocketId { node: 1, number: 1 };
const KEY: IdempotencyKey = IdempotencyKey { source: 7, number: 100 };
const GET: &str = "<iq type='get' id='1'><ping xmlns='urn:xmpp:ping'/></iq>";
const SET: &str = "<iq type='set' id='1'><query xmlns='jabber:iq:roster'/></iq>";
const RESULT: &str = "<iq type='result' id='1' to='juliet@capulet.lit/balcony'/>";
const CHAT: &str = "<message type='chat' to='romeo@capulet.lit'/>";
const GROUPCHAT: &str = "<message type='groupchat' to='hall@conference.capulet.lit'/>";

fn stanza(xml: &str) -> Stanza {
    Stanza::parse(xml.as_bytes()).unwrap()
}

fn time() -> TrackerTime {
    ClusterTime::from_millis(1).into()
}

fn tracker(keys: &[IdempotencyKey]) -> DeliveryTracker {
    let mut tracker = DeliveryTracker::default();
    keys.iter().for_each(|key| assert!(!tracker.record(*key, time())));
    tracker
}

fn settled() -> IdempotencyKey {
    KEY.derive(KeySource::Settled)
}

fn routed(replies: u32) -> DeliveryContext {
    DeliveryContext { replies, ..DeliveryContext::new(Completion::default(), Some(KEY)) }
}

fn request(replies: u32) -> DeliveryContext {
    DeliveryContext { is_request: true, ..routed(replies) }
}

/// Effects by their names.
fn effects(names: &str) -> Vec<Effect<Session>> {
    let effect = |name| match name {
        "counted-response" => Effect::Socket(SOCKET, ToSocket::SmStanza(1, stanza(RESULT))),
        "response" => Effect::Socket(SOCKET, ToSocket::Stanza(stanza(RESULT))),
        "message" => Effect::Route(stanza(CHAT)),
        "refusal" => Effect::Route(stanza("<message type='error' to='romeo@capulet.lit'/>")),
        "store" => Effect::Store(vec![], Box::new(|_, _, _| {})),
        "persist" => Effect::Persist(vec![], None),
        other => panic!("{other} is no effect"),
    };
    names.split_whitespace().map(effect).collect()
}

#[test]
fn each_input_has_its_turn() {
    use ClientInput::{Other, Resumption};
    let event = ClientInput::Event { sid: 1, number: None, needs_dedup: true };
    let ack = ClientInput::AckRequest { sid: 1 };
    for (input, connection, is_relocating, is_clear, expected) in [
        (Other, Connection::None, true, false, Turn::Now),
        (event, Connection::InOrder, false, false, Turn::NowForSocket),
        (event, Connection::InOrder, true, true, Turn::AfterRelocation),
        (event, Connection::None, false, false, Turn::Now),
        (event, Connection::Unknown, false, true, Turn::Never),
        (event, Connection::AfterGap, false, true, Turn::AfterRepetition),
        (ack, Connection::InOrder, false, true, Turn::AfterOwnInputs),
        (ack, Connection::Unknown, false, true, Turn::Never),
        (ack, Connection::AfterGap, false, true, Turn::AfterRepetition),
        (Resumption, Connection::None, false, true, Turn::Now),
        (Resumption, Connection::None, false, false, Turn::AfterAllInputs),
        (Resumption, Connection::None, true, true, Turn::AfterRelocation),
    ] {
        assert_eq!(turn(input, connection, is_relocating, || is_clear), expected, "{input:?} {connection:?}");
    }
}

#[test]
fn sessions_and_their_two_numberings_have_different_keys() {
    let key = |sid, number, needs_dedup| event_key(7, ClientInput::Event { sid, number, needs_dedup }, 5);
    let keys = [key(1, None, true), key(1, Some(5), true), key(2, None, true), key(1, None, false)];
    assert!((1..keys.len()).all(|at| !keys[..at].contains(&keys[at])));
    assert_eq!(keys.map(|key| key.map(|key| key.number)), [Some(5), Some(5), Some(5), None]);
}

#[test]
fn an_event_of_a_socket_has_one_effect() {
    use Treatment::{Run, RunAgain, Skip};
    let plain = |xml| Input::Client { sid: 1, stanza: stanza(xml) };
    let managed = |event| Input::SmEvent { sid: 1, socket: SOCKET, event };
    let counted = |xml| managed(SmEvent::Stanza(100, stanza(xml)));
    let overtaking = |key| IdempotencyKey { number: 200, ..key };
    let cases = [
        ("a new message", plain(CHAT), vec![], Run),
        ("a repeated message", plain(CHAT), vec![KEY], Skip),
        ("a repeated counted message", counted(CHAT), vec![KEY], Skip),
        ("a very old message", counted(CHAT), vec![overtaking(KEY)], Skip),
        ("a repeated message to a room", counted(GROUPCHAT), vec![KEY], Skip),
        ("a very old message to a room", counted(GROUPCHAT), vec![overtaking(KEY)], RunAgain),
        ("a new request", counted(SET), vec![], Run),
        ("an unfinished request", counted(SET), vec![KEY], RunAgain),
        ("a very old request", counted(SET), vec![overtaking(KEY)], Skip),
        ("an open or answered request", counted(SET), vec![KEY, settled()], Skip),
        ("a request without its stanza", managed(SmEvent::Answered(100, None)), vec![settled()], Skip),
        ("a query whose response may be lost", plain(GET), vec![KEY], RunAgain),
    ];
    for (name, input, keys, expected) in cases {
        assert_eq!(treat_event(&input, KEY, &mut tracker(&keys), time), expected, "{name}");
    }
    for (input, second) in [(plain(CHAT), Skip), (counted(CHAT), Run)] {
        let mut tracker = tracker(&[]);
        assert_eq!([(); 2].map(|()| treat_event(&input, KEY, &mut tracker, time)), [Run, second]);
    }
}

#[test]
fn a_routed_input_has_one_effect() {
    use Treatment::{Run, RunAgain, Skip};
    let mut known = tracker(&[]);
    let treatments =
        [false, false, true].map(|is_new| treat_routed(KEY, None, &mut known, time(), || is_new));
    assert_eq!(treatments, [Run, Skip, RunAgain]);
    for (replicated, expected) in [(vec![], [Run, Skip, Run]), (vec![KEY], [Skip; 3])] {
        let mut known = tracker(&replicated);
        assert_eq!(
            [1, 1, 2].map(|owner| treat_routed(KEY, Some(owner), &mut known, time(), || false)),
            expected
        );
    }
}

#[test]
fn a_request_is_settled_when_the_replica_has_it_or_its_response() {
    let query = |replies| DeliveryContext { is_query: true, ..request(replies) };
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
        keep_responses(1, &delivery, is_open, &mut effects);
        assert_eq!(step_key(&delivery, &effects, is_open), expected, "{names} {delivery:?}");
    }
}

#[test]
fn effects_for_others_need_the_backup_node() {
    for (names, is_beside_response, is_deferrable) in [
        ("response", false, true),
        ("message", false, false),
        ("response message", true, false),
        ("counted-response persist", true, false),
    ] {
        let effects = effects(names);
        assert_eq!(has_effects_beside_response(&effects), is_beside_response, "{names}");
        assert_eq!([may_defer(true, &effects), may_defer(false, &effects)], [is_deferrable, true], "{names}");
    }
}

#[test]
fn only_an_error_for_a_message_is_a_refusal() {
    assert_eq!(
        ["message response", "message refusal"].map(|it| refuses_message(&effects(it))),
        [false, true]
    );
}

#[test]
fn a_socket_keeps_a_step_only_if_a_repetition_can_complete_it() {
    let of_client = DeliveryContext { origin: Some((SOCKET, 1)), ..routed(0) };
    for (delivery, seen, is_whole_response, expected) in [
        (routed(0), Some(KEY), false, Some(KEY.derive(KeySource::Delivered { sid: 3 }))),
        (routed(0), None, false, None),
        (routed(1), Some(KEY), false, None),
        (of_client, Some(KEY), true, None),
        (request(1), Some(KEY), true, Some(KEY)),
        (request(0), Some(KEY), false, None),
    ] {
        assert_eq!(copy_key(&delivery, seen, 3, || is_whole_response), expected, "{delivery:?}");
    }
}

#[test]
fn a_repeated_step_gives_a_stanza_the_same_key() {
    let last_key = |delivery: &DeliveryContext, stanzas: &[&str]| {
        let mut names = EffectNumbering::default();
        let keys = stanzas.iter().map(|xml| names.stanza_key(1, delivery, (SOCKET, &stanza(xml)), 2));
        Vec::from_iter(keys).pop().flatten().unwrap()
    };
    let same = |one: StanzaKey, other: StanzaKey| one.source == other.source;
    assert!(same(last_key(&request(1), &[RESULT]), last_key(&request(2), &[SET, RESULT])));
    assert!(same(last_key(&routed(0), &[CHAT]), last_key(&routed(0), &[SET, CHAT])));
    assert!(!same(last_key(&routed(0), &[CHAT]), last_key(&routed(0), &[CHAT, CHAT])));
    assert!(!same(last_key(&routed(0), &[CHAT]), last_key(&routed(1), &[CHAT])));
    let again = |delivery| DeliveryContext { is_repeated: true, ..delivery };
    for (delivery, xml, failovers) in [
        (request(0), RESULT, 2),
        (again(request(1)), RESULT, StanzaKey::REPEATED),
        (again(request(0)), CHAT, StanzaKey::REPEATED),
        (again(request(1)), CHAT, 2),
        (again(routed(0)), CHAT, 2),
    ] {
        assert_eq!(last_key(&delivery, &[xml]).failovers, failovers, "{delivery:?} {xml}");
    }
}
