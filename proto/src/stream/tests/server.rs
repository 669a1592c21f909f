//! Two servers talk to each other: each is a stream of this module, and bytes go
//! from one to the other.

use super::*;
use crate::federation::{Certificates, Federation, Rule, Rules};
use crate::machine::{Resumption, SessionId};
use crate::stream::server::{DialbackClaim, Outgoing};

const OURS: &str = "capulet.lit";
const THEIRS: &str = "montague.lit";

/// One side of a connection, with its environment.
struct Side {
    scene: Scene,
    /// The names in the certificate of the other side, if it is valid.
    sees: &'static [&'static str],
    /// This side offers no stream management, like most other servers.
    hides_management: bool,
    happened: Vec<Effect>,
}

impl Side {
    fn new(domain_name: &str, stream: Stream) -> Self {
        let mut scene = Scene::on(Channel::Clear);
        scene.stream = stream;
        scene.options.registries.domains = vec![domain(domain_name, false)].into();
        scene.options.server_secret = vec![domain_name.len() as u8; 32].into();
        scene.options.federation = Federation::new(Rules {
            dns: true,
            deny: vec!["evil.lit".into()],
            default_rule: Rule {
                certificates: Certificates::Wanted,
                ..Rule::default()
            },
            ..Rules::default()
        });
        Self {
            scene,
            sees: &[],
            hides_management: false,
            happened: vec![],
        }
    }

    fn caller(claim: Option<DialbackClaim>) -> Self {
        let outgoing = Outgoing {
            from: OURS.into(),
            to: THEIRS.parse().unwrap(),
            claim,
        };
        Self::new(OURS, Stream::outgoing(outgoing, Channel::Clear, [1; 16]))
    }

    fn called() -> Self {
        Self::new(
            THEIRS,
            Stream::with(Profile::Server, Channel::Clear, [2; 16]),
        )
    }

    /// Performs all effects that are possible now, and returns the bytes for the other side.
    fn works(&mut self) -> Vec<u8> {
        let mut written = vec![];
        while !self.scene.effects.is_empty() {
            match self.scene.effects.remove(0) {
                Effect::Write(bytes) => written.extend(bytes),
                Effect::StartTls => {
                    // The other side has it still in clear.
                    self.happened.push(Effect::StartTls);
                }
                Effect::RequestSession(ask) => {
                    let jid = format!("{}/x", self.scene.stream.account().unwrap())
                        .parse()
                        .unwrap();
                    self.happened.push(Effect::RequestSession(ask));
                    self.scene.answers(Input::Resumed(Resumption {
                        sid: SessionId(1),
                        jid,
                        handled: 0,
                        sent: 7,
                        bytes: 0,
                    }));
                }
                Effect::AwaitSafe => self.scene.answers(Input::Safe),
                other => self.happened.push(other),
            }
        }

        if self.hides_management {
            let text = String::from_utf8(written).unwrap();
            return text.replace(ns::SM, "urn:example:other").into();
        }
        written
    }

    fn secures(&mut self) {
        if matches!(self.happened.last(), Some(Effect::StartTls)) {
            self.happened.pop();
            let names = self.sees.iter().map(|name| (*name).to_owned()).collect();
            self.scene.answers(Input::Encrypted(TlsInfo {
                server_names: names,
                ..facts()
            }));
        }
    }
}

/// Exchanges bytes until neither side has more.
fn talk(one: &mut Side, other: &mut Side) {
    loop {
        let said = one.works();
        let answered = other.works();
        if !said.is_empty() {
            other.scene.answers(Input::Bytes(&said));
        }
        if !answered.is_empty() {
            one.scene.answers(Input::Bytes(&answered));
        }
        if said.is_empty() && answered.is_empty() {
            // TLS begins when both are ready, the called side first.
            let waits = [&one.happened, &other.happened]
                .map(|it| matches!(it.last(), Some(Effect::StartTls)));
            if waits == [false, false] {
                return;
            }
            other.secures();
            one.secures();
        }
    }
}

fn meet(caller: &mut Side, called: &mut Side) {
    caller.scene.answers(Input::Connected);
    talk(caller, called);
}

fn enters(side: &Side) -> bool {
    side.happened
        .iter()
        .any(|effect| matches!(effect, Effect::RequestSession(_)))
}

#[test]
fn certificates_prove_who_they_are_and_stanzas_are_acknowledged() {
    let mut caller = Side::caller(None);
    let mut called = Side::called();
    called.sees = &["*.example", OURS];
    meet(&mut caller, &mut called);
    assert!(
        enters(&caller) && enters(&called),
        "{:?} {:?}",
        caller.happened,
        called.happened
    );
    assert_eq!(called.scene.stream.account().unwrap().as_str(), OURS);

    let message = crate::testing::stanza(&format!(
        "<message from='a@{OURS}' to='b@{THEIRS}'><body>Hi</body></message>"
    ));
    let mut bytes = vec![];
    for number in 8..=16 {
        assert_eq!(
            caller
                .scene
                .stream
                .write_counted(number, &message, &mut bytes),
            WriteOutcome::Written
        );
    }
    called.scene.answers(Input::Bytes(&bytes));
    talk(&mut caller, &mut called);
    let heard = |it: &&Effect| matches!(it, Effect::SmEvent(SmEvent::Stanza(..)));
    assert_eq!(called.happened.iter().filter(heard).count(), 9);
    let mut ack = vec![];
    called.scene.stream.write_handled(8, &mut ack);
    caller.scene.answers(Input::Bytes(&ack));
    caller.works();
    assert!(
        matches!(
            caller.happened.last(),
            Some(Effect::SmEvent(SmEvent::Acked(15)))
        ),
        "{:?}",
        caller.happened
    );
}

#[test]
fn without_a_certificate_the_server_of_the_domain_is_asked() {
    let mut caller = Side::caller(None);
    let mut called = Side::called();
    meet(&mut caller, &mut called);
    let Some(Effect::VerifyDialback(claim)) = called.happened.pop() else {
        panic!("{:?}", called.happened)
    };
    assert_eq!((claim.from.as_str(), &*claim.to), (OURS, THEIRS));

    // THEIRS asks another node of OURS.
    for (key, verdict) in [(claim.key.clone(), true), ("forged".into(), false)] {
        let ask = Outgoing {
            from: THEIRS.into(),
            to: OURS.parse().unwrap(),
            claim: Some(DialbackClaim {
                key,
                ..claim.clone()
            }),
        };
        let mut asking = Side::new(THEIRS, Stream::outgoing(ask, Channel::Clear, [3; 16]));
        let mut asked = Side::new(OURS, Stream::with(Profile::Server, Channel::Clear, [4; 16]));
        meet(&mut asking, &mut asked);
        let judged = asking
            .happened
            .iter()
            .any(|it| matches!(it, Effect::Verified(is) if *is == verdict));
        assert!(judged && !enters(&asked), "{:?}", asking.happened);
    }

    called.scene.answers(Input::Verified(Ok(true)));
    talk(&mut caller, &mut called);
    assert!(enters(&caller) && enters(&called));
    assert!(caller.scene.stream.peer_gets_acks() && called.scene.stream.peer_gets_acks());
}

#[test]
fn by_default_only_a_server_with_a_valid_certificate_gets_stanzas_or_confirms_a_key() {
    let claim = DialbackClaim {
        from: THEIRS.parse().unwrap(),
        to: OURS.into(),
        id: "id".into(),
        key: "key".into(),
        key_suffices: true,
    };
    let cases: [(&'static [&'static str], bool); 3] =
        [(&[], false), (&["verona.lit"], false), (&[THEIRS], true)];

    for (names, is_valid) in cases {
        for claim in [None, Some(claim.clone())] {
            let mut caller = Side::caller(claim);
            caller.scene.options.federation.replace(Rules {
                dns: true,
                ..Rules::default()
            });
            caller.sees = names;
            let mut called = Side::called();
            called.sees = &[OURS];
            meet(&mut caller, &mut called);

            let has_verdict = |it: &Effect| matches!(it, Effect::Verified(_));
            let is_believed = enters(&caller) || caller.happened.iter().any(has_verdict);
            let effects = format!("{:?}", caller.happened);
            assert_eq!(is_believed, is_valid, "{effects}");
            assert_eq!(effects.contains("no valid certificate"), !is_valid);
        }
    }
}

#[test]
fn a_server_without_stream_management_confirms_by_a_ping_or_by_its_closing_tag() {
    let (mut caller, _) = connected(false, 10_000);
    let write = |caller: &mut Side, number| {
        let stream = &mut caller.scene.stream;
        stream.write_counted(number, &outgoing("message", ""), &mut vec![]);
        assert_eq!(stream.confirm_flushed(), None);
    };

    write(&mut caller, 8);
    caller.scene.answers(Input::Timeout(Timeout::Ack));
    let ping = crate::testing::stanza(&String::from_utf8(caller.works()).unwrap());
    let mut answer = ping.result(None);
    let origin = crate::external::pings::confirmed_by(&answer).unwrap();
    let passed_on = crate::external::pings::answer_for(origin);
    assert_eq!(caller.scene.stream.confirm_answered(&passed_on), Some(8));

    answer.from = Some(format!("user@{THEIRS}").parse().unwrap());
    assert_eq!(crate::external::pings::confirmed_by(&answer), None);

    write(&mut caller, 9);
    assert_eq!(caller.scene.stream.confirm_survived(9), None);
    assert_eq!(caller.scene.stream.confirm_closed(), None);
    caller
        .scene
        .answers(Input::Close(StreamCondition::SystemShutdown.into()));
    caller.scene.waits(0);
    assert_eq!(caller.works(), b"</stream:stream>");
    assert_eq!(caller.scene.stream.confirm_closed(), Some(9));
}

#[test]
fn a_forged_key_is_refused() {
    let mut caller = Side::caller(None);
    let mut called = Side::called();
    meet(&mut caller, &mut called);
    called.scene.answers(Input::Verified(Ok(false)));
    talk(&mut caller, &mut called);
    assert!(called.scene.stream.is_closed() && caller.scene.stream.is_closed());
    assert!(!enters(&caller) && !enters(&called));
}

#[test]
fn a_stanza_with_a_wrong_address_is_counted_and_answered_between_the_two_domains() {
    let cases = [
        (
            "from='c@verona.lit' to='b@montague.lit'",
            "to='capulet.lit' from='b@montague.lit'",
        ),
        (
            "from='c@montague.lit' to='b@montague.lit'",
            "to='capulet.lit' from='b@montague.lit'",
        ),
        (
            "from='a b@capulet.lit' to='b@montague.lit'",
            "to='a b@capulet.lit' from='b@montague.lit'",
        ),
        (
            "from='a@capulet.lit' to='b@verona.lit'",
            "to='a@capulet.lit' from='montague.lit'",
        ),
        (
            "from='a@capulet.lit'",
            "to='a@capulet.lit' from='montague.lit'",
        ),
        (
            "to='b@montague.lit'",
            "to='capulet.lit' from='b@montague.lit'",
        ),
        ("from='@' to='@'", "to='capulet.lit' from='montague.lit'"),
    ];
    for has_certificate in [true, false] {
        let (_, Side { mut scene, .. }) = connected(has_certificate, 10_000);
        for (number, (head, answer)) in (1..).zip(cases) {
            scene.says(&format!("<message {head}/>"));
            assert!(matches!(scene.next(), Effect::Refused { .. }), "{head}");
            let Effect::SmEvent(SmEvent::Answered(counted, Some(error))) = scene.next() else {
                panic!()
            };
            let xml = String::from_utf8(error.to_xml()).unwrap();
            assert!(
                counted == number && xml.contains(&format!("{answer} type='error'>")),
                "{xml}"
            );
        }
        scene.says("<message from='☃@capulet.lit/ a' to='b@montague.lit'/>");
        assert!(matches!(
            scene.next(),
            Effect::Stanza(_) | Effect::SmEvent(SmEvent::Stanza(8, _))
        ));
    }
}

#[test]
fn refused_and_unencrypted_servers_are_disconnected() {
    let header = |from: &str, to: &str| {
        format!(
            "<stream:stream xmlns='jabber:server' xmlns:db='jabber:server:dialback' version='1.0' \
             xmlns:stream='http://etherx.jabber.org/streams' from='{from}' to='{to}'>"
        )
    };
    for (from, to) in [
        ("evil.lit", THEIRS),
        ("rooms.evil.lit", THEIRS),
        (THEIRS, THEIRS),
        (OURS, "verona.lit"),
    ] {
        let mut called = Side::called();
        called.scene.says(&header(from, to));
        assert!(called.scene.stream.is_closed(), "{from} to {to}");
    }
    let mut called = Side::called();
    called.scene.says(&header(OURS, THEIRS));
    called.scene.says(&format!(
        "<db:result from='{OURS}' to='{THEIRS}'>key</db:result>"
    ));
    assert!(called.scene.stream.is_closed());
}

#[test]
fn a_bidirectional_stream_carries_stanzas_both_ways() {
    let mut caller = Side::caller(None);
    let mut called = Side::called();
    called.sees = &[OURS];
    meet(&mut caller, &mut called);
    for (side, name) in [(&caller, "capulet.lit"), (&called, "montague.lit")] {
        let direction = side.happened.iter().find_map(|effect| match effect {
            Effect::RequestSession(SessionRequest::Server(direction)) => Some(direction.clone()),
            _ => None,
        });
        assert_eq!(
            direction,
            Some(crate::remote_domain::Direction::Bidirectional(name.into()))
        );
    }
    let message = |from: &str| {
        crate::testing::stanza(&format!(
            "<message from='{from}' to='a@{OURS}'><body>Hi</body></message>"
        ))
    };
    let mut bytes = vec![];
    called
        .scene
        .stream
        .write_counted(8, &message("b@montague.lit"), &mut bytes);
    caller.scene.answers(Input::Bytes(&bytes));
    caller.works();
    assert!(matches!(
        caller.happened.last(),
        Some(Effect::SmEvent(SmEvent::Stanza(1, _)))
    ));
    let mut ack = vec![];
    caller.scene.stream.write_handled(1, &mut ack);
    called.scene.answers(Input::Bytes(&ack));
    called.works();
    assert!(matches!(
        called.happened.last(),
        Some(Effect::SmEvent(SmEvent::Acked(8)))
    ));

    let mut bytes = vec![];
    message("c@verona.lit").write(&mut bytes);
    caller.scene.answers(Input::Bytes(&bytes));
    assert!(
        matches!(caller.scene.next(), Effect::Refused { .. }),
        "a server speaks for its domain only"
    );
}

#[test]
fn a_site_neither_offers_nor_requests_a_bidirectional_stream() {
    for is_caller in [true, false] {
        let mut caller = Side::caller(None);
        let mut called = Side::called();
        called.sees = &[OURS];
        crate::testing::enable_sites(if is_caller {
            &caller.scene.options
        } else {
            &called.scene.options
        });
        meet(&mut caller, &mut called);
        assert!(enters(&caller) && enters(&called));
        assert!(!caller.scene.stream.is_bidirectional() && !called.scene.stream.is_bidirectional());
    }
}

#[test]
fn a_server_may_not_claim_names_without_end() {
    let mut caller = Side::caller(None);
    let mut called = Side::called();
    meet(&mut caller, &mut called);
    let mut asked = 0;
    while !called.scene.stream.is_closed() {
        asked += 1;
        assert!(
            asked < 100,
            "each claim makes this server connect to another one"
        );
        called
            .scene
            .answers(Input::Verified(Err(Condition::RemoteServerTimeout)));
        called.works();
        if !called.scene.stream.is_closed() {
            called.scene.says(&format!(
                "<db:result from='x{asked}.lit' to='{THEIRS}'>key</db:result>"
            ));
        }
    }
}

/// Two connected servers. With a certificate they use stream management. The called one has
/// this limit in bytes.
fn connected(has_certificate: bool, bytes_max: usize) -> (Side, Side) {
    let mut caller = Side::caller(None);
    let mut called = Side::called();
    called.hides_management = !has_certificate;
    called.scene.options.limits.stanza_bytes_max = bytes_max;
    called.sees = if has_certificate { &[OURS] } else { &[] };
    meet(&mut caller, &mut called);
    called.scene.answers(Input::Verified(Ok(true)));
    talk(&mut caller, &mut called);
    (caller, called)
}

/// A stanza from the calling server with this name and attributes.
fn outgoing(head: &str, content: &str) -> Stanza {
    let mut stanza =
        crate::testing::stanza(&format!("<{head} id='1' from='a@{OURS}' to='b@{THEIRS}'/>"));
    stanza.inner = content.to_owned().into();
    stanza
}

#[test]
fn a_received_stanza_over_a_limit_is_counted_and_answered() {
    for has_certificate in [true, false] {
        let (_, Side { mut scene, .. }) = connected(has_certificate, 10_000);
        let attributes: String = (0..100).map(|n| format!(" a{n}=''")).collect();
        let cases = [
            (String::new(), nested(20_000)),
            (String::new(), "a".repeat(5 << 20)),
            (attributes, String::new()),
            (format!(" a='{}'", "a".repeat(99_000)), String::new()),
        ];
        for (number, (first, content)) in (1..).zip(cases) {
            let text =
                format!("<message{first} from='a@{OURS}' to='b@{THEIRS}'>{content}</message>");
            for chunk in text.as_bytes().chunks(4_096) {
                scene.answers(Input::Bytes(chunk));
            }
            assert!(matches!(scene.next(), Effect::TooLarge { .. }));
            let Effect::SmEvent(SmEvent::Answered(counted, Some(error))) = scene.next() else {
                panic!()
            };
            assert!(counted == number && is_refusal(&error, "a@capulet.lit"));
        }
        scene.answers(Input::Bytes(
            &outgoing("iq type='result'", &nested(70)).to_xml(),
        ));
        let Some(Effect::Stanza(error) | Effect::SmEvent(SmEvent::Stanza(5, error))) =
            scene.effects.pop()
        else {
            panic!()
        };
        assert!(
            is_refusal(&error, "b@montague.lit"),
            "the requester gets an answer"
        );
    }
}

#[test]
fn a_stanza_over_the_limit_of_the_peer_is_not_sent_and_the_counters_agree() {
    let (Side { mut scene, .. }, mut called) = connected(true, 10_000);
    let large = "a".repeat(50_000);
    let mut bytes = vec![];
    for (number, content) in (8..).zip([&*nested(64), "", &large, &large, ""]) {
        match scene
            .stream
            .write_counted(number, &outgoing("message", content), &mut bytes)
        {
            WriteOutcome::Refused(Some(error)) => assert!(is_refusal(&error, "a@capulet.lit")),
            wrote => assert!(wrote == WriteOutcome::Written && content.is_empty()),
        }
    }
    let result = outgoing("iq type='result'", &large);
    assert_eq!(
        scene.stream.write_counted(13, &result, &mut bytes),
        WriteOutcome::Refused(None)
    );
    called.scene.answers(Input::Bytes(&bytes));
    let [_, _, Effect::SmEvent(SmEvent::Stanza(3, error))] = &called.scene.effects[..] else {
        panic!()
    };
    assert!(is_refusal(error, "b@montague.lit"));
    for (h, number) in [(0, 8), (1, 11), (2, 12), (3, 13)] {
        scene.says(&format!("<a xmlns='urn:xmpp:sm:3' h='{h}'/>").repeat(2));
        assert!(matches!(scene.next(), Effect::SmEvent(SmEvent::Acked(acked)) if acked == number));
    }
}

#[test]
fn the_deepest_and_largest_message_reaches_an_equal_server_in_two_wrappers() {
    let mut client = Scene::bound();
    let bytes_max = client.options.limits.stanza_bytes_max;
    client.says(&format!("<message>{}</message>", nested(58)));
    assert!(
        matches!(client.next(), Effect::TooLarge { .. }) && client.hears().contains("too deeply")
    );
    let text = format!("<message>{}<body>_</body></message>", nested(57));
    client.says(&text.replace('_', &">".repeat(bytes_max + 1 - text.len())));
    let Effect::Stanza(sent) = client.next() else {
        panic!()
    };
    let mut message = outgoing("message", std::str::from_utf8(&sent.inner).unwrap());
    let (mut caller, mut called) = connected(true, bytes_max);
    for number in 8..=10 {
        let mut bytes = vec![];
        assert_eq!(
            caller
                .scene
                .stream
                .write_counted(number, &message, &mut bytes),
            WriteOutcome::Written
        );
        called.scene.answers(Input::Bytes(&bytes));
        assert!(matches!(
            called.scene.next(),
            Effect::SmEvent(SmEvent::Stanza(..))
        ));
        message = outgoing("message", "").with(&crate::archive::result(
            "",
            1,
            crate::xml::parse(&message.to_xml()),
        ));
    }
}

/// The stanzas that the session of this side has got.
fn taken(side: &Side) -> usize {
    let is_stanza =
        |it: &&Effect| matches!(it, Effect::Stanza(_) | Effect::SmEvent(SmEvent::Stanza(..)));
    side.happened.iter().filter(is_stanza).count()
}

/// A server with stream management repeats what was not acknowledged. Any other one
/// counts on its arrival.
#[test]
fn a_stanza_that_crosses_the_closing_tag_is_taken_only_without_stream_management() {
    let message = format!("<message from='a@{OURS}' to='b@{THEIRS}'/>");
    for is_managed in [true, false] {
        let (_, mut called) = connected(is_managed, 100_000);
        called
            .scene
            .answers(Input::Close(StreamCondition::SystemShutdown.into()));
        called.scene.says(&message);
        called.scene.waits(0);
        if is_managed {
            assert!(called.works().is_empty());
            assert!(matches!(
                called.happened.last(),
                Some(Effect::SmEvent(SmEvent::AckRequested(1)))
            ));
            called.scene.stream.write_handled(1, &mut vec![]);
            called.scene.waits(0);
        }
        assert_eq!(called.works(), b"</stream:stream>");
        called.scene.says(&format!("{message}</stream:stream>"));
        assert!(called.works().is_empty() && called.scene.stream.is_closed());
        assert_eq!(taken(&called), if is_managed { 1 } else { 2 });
    }
}

/// The other server would repeat each stanza that this side has taken but not acknowledged.
#[test]
fn a_close_waits_for_a_slow_session_while_it_acknowledges_stanzas() {
    let (_, mut called) = connected(true, 100_000);
    called
        .scene
        .says(&format!("<message from='a@{OURS}' to='b@{THEIRS}'/>").repeat(3));
    called
        .scene
        .answers(Input::Close(StreamCondition::SystemShutdown.into()));
    called.scene.waits(0);
    for handled in 1..=3 {
        called.scene.waits(2_500);
        assert!(!called.scene.stream.has_sent_end());
        called.scene.stream.write_handled(handled, &mut vec![]);
        called.scene.waits(0);
    }
    assert!(called.scene.stream.has_sent_end());
}

#[test]
fn a_server_that_never_pauses_or_never_confirms_cannot_delay_a_close() {
    let (mut caller, mut called) = connected(true, 100_000);
    called
        .scene
        .answers(Input::Close(StreamCondition::SystemShutdown.into()));
    for _ in 0..10 {
        called
            .scene
            .says(&format!("<message from='a@{OURS}' to='b@{THEIRS}'/>"));
        called.scene.waits(500);
    }
    assert_eq!(
        (called.works(), taken(&called)),
        (b"</stream:stream>".to_vec(), 3)
    );

    caller
        .scene
        .stream
        .write_counted(8, &outgoing("message", ""), &mut vec![]);
    for _ in 0..2 {
        caller.scene.answers(Input::Timeout(Timeout::Idle));
    }
    caller.scene.waits(4_999);
    assert_eq!(caller.works(), b"<r xmlns='urn:xmpp:sm:3'/>");
    caller.scene.waits(1);
    assert!(caller.works() == b"</stream:stream>" && !caller.scene.stream.is_settled());
}
