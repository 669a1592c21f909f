//! Bind, and what a bound client sends.

use super::*;
use crate::stanza::{Condition, Kind, PresenceType};

fn error(attributes: &str, inner: &str, kind: &str, condition: &str) -> String {
    let ns = crate::ns::STANZAS;
    let text = Condition::parse(condition)
        .expect("a condition")
        .usual_text();
    let text = format!("<text xmlns='{ns}' xml:lang='en'>{text}</text>");
    format!(
        "<iq {attributes}>{inner}<error type='{kind}'><{condition} xmlns='{ns}'/>{text}</error></iq>"
    )
}

/// The same error with a text that explains the fault of an address.
fn because(error: &str, condition: Condition, why: &str) -> String {
    error.replace(
        condition.usual_text(),
        &format!("This address is not valid: {why}."),
    )
}

#[test]
fn a_resource_is_bound_as_the_account_says() {
    let mut scene = Scene::logged_in();
    let bind = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>balcony</resource><required/></bind>";
    scene.says(&format!("<iq type='set' id='b'>{bind}</iq><presence/>"));
    match scene.next() {
        Effect::RequestSession(SessionRequest::Bind {
            resource,
            anonymous,
            ..
        }) => {
            assert!(
                scene
                    .stream
                    .account()
                    .is_some_and(|it| is_account(it, "juliet@capulet.lit"))
                    && !anonymous
            );
            assert_eq!(resource.as_deref(), Some("balcony"));
        }
        other => panic!("{other:?}"),
    }
    assert!(!scene.stream.wants_bytes() && scene.effects.is_empty());
    scene.answers(Input::Bound(
        "juliet@capulet.lit/balcony".parse().unwrap(),
        None,
    ));
    let jid = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><jid>juliet@capulet.lit/balcony</jid></bind>";
    assert_eq!(
        scene.hears(),
        format!("<iq id='b' type='result'>{jid}</iq>")
    );
    assert!(scene.stream.is_bound());
    let Effect::Stanza(presence) = scene.next() else {
        panic!()
    };
    assert_eq!(presence.kind, Kind::Presence(PresenceType::Available));
}

#[test]
fn a_resource_that_is_refused_may_be_asked_for_again() {
    let mut scene = Scene::logged_in();
    let bind = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>";
    scene.says(&format!("<iq type='set' id='b'>{bind}</iq>"));
    assert!(matches!(
        scene.next(),
        Effect::RequestSession(SessionRequest::Bind { resource: None, .. })
    ));
    scene.answers(Input::Refused(Condition::ResourceConstraint.into()));
    assert_eq!(
        scene.hears(),
        error("id='b' type='error'", bind, "wait", "resource-constraint")
    );
    let long = "x".repeat(2000);
    let bad = format!(
        "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>{long}</resource></bind>"
    );
    scene.says(&format!("<iq type='set' id='c'>{bad}</iq>"));
    let refusal = error("id='c' type='error'", &bad, "modify", "bad-request");
    assert_eq!(
        scene.hears(),
        because(
            &refusal,
            Condition::BadRequest,
            "the name after the / is longer than 1023 bytes"
        )
    );
    scene.says(&format!("<iq type='set' id='d'>{bind}</iq>"));
    assert!(matches!(
        scene.next(),
        Effect::RequestSession(SessionRequest::Bind { .. })
    ));
}

#[test]
fn stanzas_are_refused_before_a_resource_is_bound() {
    for stanza in [
        "<presence/>",
        "<message/>",
        "<iq type='get' id='1'><query xmlns='jabber:iq:roster'/></iq>",
    ] {
        let mut scene = Scene::logged_in();
        scene.says(stanza);
        scene.ends_with(StreamCondition::NotAuthorized);
    }
}

#[test]
fn a_second_bind_is_refused_and_a_session_request_has_no_effect() {
    let mut scene = Scene::bound();
    let bind = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>";
    scene.says(&format!("<iq type='set' id='b'>{bind}</iq>"));
    let head = "to='juliet@capulet.lit/balcony' id='b' type='error'";
    assert_eq!(scene.hears(), error(head, bind, "cancel", "not-allowed"));
    scene.says("<iq type='set' id='s'><session xmlns='urn:ietf:params:xml:ns:xmpp-session'/></iq>");
    assert_eq!(
        scene.hears(),
        "<iq to='juliet@capulet.lit/balcony' id='s' type='result'/>"
    );
}

#[test]
fn a_client_cannot_send_from_another_account() {
    for from in [
        "juliet@capulet.lit",
        "juliet@capulet.lit/balcony",
        "juliet@capulet.lit/chamber",
        "capulet.lit",
        "",
    ] {
        let mut scene = Scene::bound();
        scene.says(&format!("<message from='{from}' to='romeo@montague.lit'/>"));
        let Effect::Stanza(message) = scene.next() else {
            panic!()
        };
        assert_eq!(message.from, None);
    }
    for from in [
        "romeo@montague.lit",
        "nurse@capulet.lit/chamber",
        "montague.lit",
        "@",
    ] {
        for to in ["romeo@montague.lit", "@"] {
            let mut scene = Scene::bound();
            scene.says(&format!("<message from='{from}' to='{to}'/>"));
            scene.ends_with(StreamCondition::InvalidFrom);
        }
    }
}

#[test]
fn malformed_stanzas_are_answered_with_an_error() {
    let mut scene = Scene::bound();
    scene.says("<iq type='get' id='1' to='@'><ping xmlns='urn:xmpp:ping'/></iq>");
    assert!(matches!(scene.next(), Effect::Refused { invalid: Some(text), .. } if text == "@"));
    let head = "to='juliet@capulet.lit/balcony' id='1' type='error' from='@'";
    let refusal = error(
        head,
        "<ping xmlns='urn:xmpp:ping'/>",
        "modify",
        "jid-malformed",
    );
    assert_eq!(
        scene.hears(),
        because(&refusal, Condition::JidMalformed, "the domain is empty")
    );
    scene.says("<iq type='get' id='1' to='romeo@montague.lit'/>");
    let head = "to='juliet@capulet.lit/balcony' from='romeo@montague.lit' id='1' type='error'";
    assert_eq!(scene.hears(), error(head, "", "modify", "bad-request"));
    scene.says("<iq type='result' id='1' to='@'/>");
    assert!(matches!(scene.effects[..], [Effect::Refused { .. }]));
}

#[test]
fn the_language_of_the_stream_is_that_of_its_stanzas() {
    let mut scene = Scene::logged_in();
    scene.stream.restart();
    scene.stream.state = State::Reopening;
    scene.says(&HEADER.replace("to=", "xml:lang='it' to="));
    scene.says("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>");
    scene.answers(Input::Bound(
        "juliet@capulet.lit/balcony".parse().unwrap(),
        None,
    ));
    scene.effects.clear();
    scene.says("<message/><message xml:lang='de'/>");
    for expected in ["it", "de"] {
        let Effect::Stanza(message) = scene.next() else {
            panic!()
        };
        assert_eq!(message.lang.as_deref(), Some(expected));
    }
    let mut scene = Scene::bound();
    scene.says("<message/>");
    assert!(matches!(scene.next(), Effect::Stanza(message) if message.lang.is_none()));
}

#[test]
fn unknown_elements_end_the_stream() {
    for element in [
        "<talk/>",
        "<message xmlns='jabber:server'/>",
        "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'/>",
    ] {
        let mut scene = Scene::bound();
        scene.says(element);
        scene.ends_with(StreamCondition::UnsupportedStanzaType);
    }
}

#[test]
fn an_idle_client_is_pinged_once() {
    let mut scene = Scene::bound();
    scene.answers(Input::Timeout(Timeout::Login));
    assert!(scene.effects.is_empty());
    scene.answers(Input::Timeout(Timeout::Idle));
    let Effect::Write(bytes) = scene.next() else {
        panic!()
    };
    let ping = crate::stanza::Stanza::parse(
        &String::from_utf8(bytes)
            .unwrap()
            .replace("<iq", "<iq xmlns='jabber:client'")
            .into_bytes(),
    );
    let id = ping.unwrap().id.clone().unwrap();
    // The answer does not reach any other account.
    scene.says(&format!("<iq type='result' id='{id}' to='capulet.lit'/>"));
    assert!(scene.effects.is_empty());
    scene.answers(Input::Timeout(Timeout::Idle));
    assert!(scene.hears().contains("urn:xmpp:ping"));
    scene.says(" ");
    scene.answers(Input::Timeout(Timeout::Idle));
    assert!(scene.hears().contains("urn:xmpp:ping"));
    scene.answers(Input::Timeout(Timeout::Idle));
    scene.ends_with(StreamCondition::ConnectionTimeout);
}

#[test]
fn stanzas_come_out_in_the_order_they_went_in_however_their_bytes_arrive() {
    let text: String = (0..50)
        .map(|n| format!("<message id='{n}'><body>&lt;{n}</body></message>\n"))
        .collect();
    for size in [1, 7, 64, 1000] {
        let mut scene = Scene::bound();
        for chunk in text.as_bytes().chunks(size) {
            scene.answers(Input::Bytes(chunk));
        }
        let ids = scene.effects.iter().map(|effect| match effect {
            Effect::Stanza(stanza) => stanza.id.as_deref().unwrap().to_owned(),
            other => panic!("{other:?}"),
        });
        assert_eq!(
            ids.collect::<Vec<_>>(),
            (0..50).map(|n| n.to_string()).collect::<Vec<_>>()
        );
    }
}

#[test]
fn a_stanza_over_the_limit_is_refused_and_the_stream_goes_on() {
    let mut scene = Scene::bound();
    let body = "a".repeat(300 * 1024);
    scene.says(&format!(
        "<message to='romeo@montague.lit' id='m1'><body>{body}</body></message>"
    ));
    assert!(matches!(scene.next(), Effect::TooLarge { bytes, .. } if bytes > body.len()));
    let heard = scene.hears();
    for part in [
        "<message ",
        "from='romeo@montague.lit'",
        "id='m1'",
        "type='error'",
        "<policy-violation",
        "256 KiB",
    ] {
        assert!(heard.contains(part), "{part} in {heard}");
    }
    // The requester does not wait without end.
    scene.says(&format!(
        "<iq type='result' to='romeo@montague.lit/orchard' id='i1'><a xmlns='b'>{body}</a></iq><presence/>"
    ));
    assert!(matches!(scene.next(), Effect::TooLarge { .. }));
    let Effect::Stanza(answer) = scene.next() else {
        panic!()
    };
    assert_eq!(
        (answer.kind.type_name(), answer.id.as_deref()),
        (Some("error"), Some("i1"))
    );
    assert!(matches!(scene.next(), Effect::Stanza(_)));
}

#[test]
fn pending_input_is_limited() {
    let mut scene = Scene::logged_in();
    scene.says("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>");
    scene.next();
    for _ in 0..3 {
        scene.says(&" ".repeat(100_000));
    }
    scene.ends_with(StreamCondition::PolicyViolation);
}

#[test]
fn internal_elements_are_not_read_in_any_spelling() {
    for forged in [
        "<a xmlns='urn:muster:a'><body xmlns='jabber:client'/></a>",
        "<a b='1' xmlns = \"urn:&#109;uster:a\"/>",
        "<m:a/>",
    ] {
        let mut scene = Scene::bound();
        scene.says(&format!(
            "<message xmlns:m='urn:muster:a'>{forged}<thread>{forged}t</thread></message>"
        ));
        let Effect::Stanza(message) = scene.next() else {
            panic!()
        };
        assert_eq!(&message.inner[..], b"<thread>t</thread>");
        assert_eq!(message.facts, crate::stanza::Facts::THREAD);
        scene.says(&format!(
            "<iq type='get' id='1' xmlns:m='urn:muster:a'>{forged}</iq>"
        ));
        assert!(scene.hears().contains("<service-unavailable") && scene.effects.is_empty());
    }
}

#[test]
fn the_closing_tag_waits_until_the_stanzas_are_safe_or_follows_an_error() {
    for is_safe in [true, false] {
        let mut scene = Scene::bound();
        scene.says("<message/></stream:stream><message/>");
        assert!(matches!(scene.next(), Effect::Stanza(_)) && !scene.stream.wants_bytes());
        for input in [
            Input::PeerClosed,
            Input::Timeout(Timeout::Idle),
            Input::Bytes(b"<message/>"),
        ] {
            scene.answers(input);
        }
        if is_safe {
            scene.becomes_safe();
            assert_eq!(scene.hears(), "</stream:stream>");
        } else {
            assert!(matches!(scene.next(), Effect::AwaitSafe));
            scene.answers(Input::End(StreamCondition::ResourceConstraint.into()));
            scene.ends_with(StreamCondition::ResourceConstraint);
        }
    }
}
