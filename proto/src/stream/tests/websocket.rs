//! Streams in WebSocket messages (RFC 7395), and the frames that carry them.

use super::*;

pub(super) const OPEN: &str =
    "<open xmlns='urn:ietf:params:xml:ns:xmpp-framing' to='capulet.lit' version='1.0'/>";
const CLOSE: &str = "<close xmlns='urn:ietf:params:xml:ns:xmpp-framing'/>";
const KEY: [u8; 4] = [1, 2, 3, 4];
const TEXT: u8 = 0x81;

/// A frame as a client sends it.
pub(super) fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let len = u16::try_from(payload.len()).unwrap();
    let mut bytes = vec![first];
    match len {
        ..126 => bytes.push(0x80 | len as u8),
        _ => bytes.extend([&[0x80 | 126][..], &len.to_be_bytes()].concat()),
    }
    bytes.extend(KEY);
    bytes.extend(
        payload
            .iter()
            .zip(KEY.iter().cycle())
            .map(|(byte, key)| byte ^ key),
    );
    bytes
}

/// The server's output: text unchanged, control frames as `[opcode payload]`.
pub(super) fn heard(mut bytes: &[u8]) -> Vec<String> {
    let mut messages = vec![];
    while let [first, length, rest @ ..] = bytes {
        let (length, rest) = match length {
            126 => (
                usize::from(u16::from_be_bytes([rest[0], rest[1]])),
                &rest[2..],
            ),
            127 => (
                usize::try_from(u64::from_be_bytes(rest[..8].try_into().unwrap())).unwrap(),
                &rest[8..],
            ),
            length => (usize::from(*length), rest),
        };
        messages.push(match *first {
            TEXT => without_ids(std::str::from_utf8(&rest[..length]).unwrap()),
            other => format!("[{:x} {:?}]", other & 0xf, &rest[..length]),
        });
        bytes = &rest[length..];
    }
    messages
}

impl Scene {
    fn over_websocket() -> Self {
        let mut scene = Self::on(Channel::Plain);
        scene.stream = Stream::new(Channel::Plain, [7; 16]).framed(Framing::WebSocket);
        scene
    }

    /// Juliet on her balcony, in a browser.
    fn in_browser() -> Self {
        let mut scene = Self::over_websocket();
        scene.sends(OPEN);
        scene.sends(
            "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>AGp1bGlldAByMG0zMA==</auth>",
        );
        scene.answers(Input::Credentials(Ok(juliet())));
        let Some(Effect::Derive(derivation)) = scene.effects.pop() else {
            panic!()
        };
        scene.answers(Input::Derived(derivation.run()));
        scene.sends(OPEN);
        scene.sends("<iq xmlns='jabber:client' type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>");
        scene.answers(Input::Bound(
            "juliet@capulet.lit/balcony".parse().unwrap(),
            None,
        ));
        scene.effects.clear();
        scene
    }

    fn sends(&mut self, text: &str) {
        self.answers(Input::Bytes(&frame(TEXT, text.as_bytes())));
    }

    fn hears_messages(&mut self) -> Vec<String> {
        match self.next() {
            Effect::Write(bytes) => heard(&bytes),
            other => panic!("{other:?}"),
        }
    }

    /// The stream ended with this condition, and the client was informed in the correct order.
    #[track_caller]
    fn breaks_with(&mut self, condition: StreamCondition) {
        let heard = self.hears_messages();
        let [.., error, close, end] = &heard[..] else {
            panic!("{heard:?}")
        };
        let expected = format!(
            "<stream:error xmlns:stream='http://etherx.jabber.org/streams'><{} xmlns=",
            condition.name()
        );
        assert!(error.starts_with(&expected), "{error}");
        assert_eq!((close.as_str(), end.as_str()), (CLOSE, "[8 [3, 232]]"));
        assert!(matches!(self.next(), Effect::Close(CloseReason::Failed(_))));
        assert!(self.stream.is_closed() && self.effects.is_empty());
    }
}

#[test]
fn each_element_is_a_document_in_a_message() {
    let mut scene = Scene::over_websocket();
    scene.sends(OPEN);
    let features = MECHANISMS.replace(
        "<stream:features>",
        "<stream:features xmlns:stream='http://etherx.jabber.org/streams'>",
    );
    let open = "<open xmlns='urn:ietf:params:xml:ns:xmpp-framing' id='ID' from='capulet.lit' version='1.0' xml:lang='en'/>";
    assert_eq!(scene.hears_messages(), [open, &features]);

    let mut scene = Scene::in_browser();
    scene.sends(
        "<message xmlns='jabber:client' to='romeo@montague.lit'><body>Ay me!</body></message>",
    );
    let Effect::Stanza(message) = scene.next() else {
        panic!()
    };
    let mut bytes = vec![];
    scene.stream.write(&message, &mut bytes);
    let text =
        "<message xmlns='jabber:client' to='romeo@montague.lit'><body>Ay me!</body></message>";
    assert_eq!(heard(&bytes), [text]);
    scene.sends(CLOSE);
    scene.becomes_safe();
    assert_eq!(scene.hears_messages(), [CLOSE, "[8 [3, 232]]"]);
    assert!(matches!(scene.next(), Effect::Close(CloseReason::Closed)));
}

#[test]
fn a_managed_stream_asks_and_answers_in_messages() {
    let mut scene = Scene::in_browser();
    scene.sends("<enable xmlns='urn:xmpp:sm:3' resume='true'/>");
    assert!(matches!(
        scene.next(),
        Effect::SmEvent(SmEvent::Enable { .. })
    ));
    scene.answers(Input::Enabled { id: None, max: 0 });
    assert_eq!(scene.hears_messages(), ["<enabled xmlns='urn:xmpp:sm:3'/>"]);
    let mut bytes = vec![];
    let message = Stanza::parse(b"<message xmlns='jabber:client'/>").unwrap();
    for number in 1..=8 {
        scene.stream.write_counted(number, &message, &mut bytes);
    }
    scene.stream.write_handled(1, &mut bytes);
    let heard = heard(&bytes);
    assert_eq!(heard.len(), 10);
    assert_eq!(
        heard[7..],
        [
            "<message xmlns='jabber:client'/>",
            "<r xmlns='urn:xmpp:sm:3'/>",
            "<a xmlns='urn:xmpp:sm:3' h='1'/>"
        ]
    );
    // A browser that closes the WebSocket leaves a stream that can be resumed (§3.6).
    scene.answers(Input::Bytes(&frame(0x88, &[3, 233])));
    assert_eq!(scene.hears_messages(), ["[8 [3, 232]]"]);
    assert!(matches!(scene.next(), Effect::Close(CloseReason::Lost)));
}

#[test]
fn frames_are_read_wherever_their_bytes_are_cut() {
    let body = "a".repeat(300);
    let text = format!("<message xmlns='jabber:client'><body>{body}</body></message>");
    let (first, rest) = text.as_bytes().split_at(40);
    let pieces = [
        frame(0x01, first),
        frame(0x89, b"there?"),
        frame(0x00, rest),
        frame(0x80, b""),
        frame(0x8a, b""),
        frame(TEXT, b"<presence xmlns='jabber:client'/>\n"),
    ];
    let bytes = pieces.concat();
    for size in [1, 2, 3, 7, 50, bytes.len()] {
        let mut scene = Scene::in_browser();
        for chunk in bytes.chunks(size) {
            scene.answers(Input::Bytes(chunk));
        }
        assert_eq!(scene.hears_messages(), [format!("[a {:?}]", b"there?")]);
        let Effect::Stanza(message) = scene.next() else {
            panic!()
        };
        assert_eq!(message.inner.len(), body.len() + "<body></body>".len());
        assert!(matches!(scene.next(), Effect::Stanza(_)) && scene.effects.is_empty());
    }
}

#[test]
fn protocol_violations_end_the_stream() {
    let element = b"<presence xmlns='jabber:client'/>";
    let cases = [
        (
            "two elements",
            frame(TEXT, &[&element[..], element].concat()),
        ),
        ("no element", frame(TEXT, b"")),
        ("half an element", frame(TEXT, b"<presence")),
        ("white space first", frame(TEXT, b" <presence/>")),
        ("binary", frame(0x82, element)),
        ("an extension", frame(0xc1, element)),
        (
            "no mask",
            [&[TEXT, element.len() as u8], &element[..]].concat(),
        ),
        (
            "a message in a message",
            [frame(0x01, b"<"), frame(TEXT, element)].concat(),
        ),
        ("a continuation of nothing", frame(0x80, element)),
        ("a long ping", frame(0x89, &[0; 126])),
        ("a ping in pieces", frame(0x09, b"")),
    ];
    for (name, bytes) in cases {
        let mut scene = Scene::in_browser();
        scene.answers(Input::Bytes(&bytes));
        assert!(!scene.effects.is_empty(), "{name}");
        scene
            .effects
            .retain(|effect| !matches!(effect, Effect::Stanza(_)));
        scene.breaks_with(StreamCondition::BadFormat);
    }
    let mut scene = Scene::over_websocket();
    scene.sends("<open xmlns='jabber:client' to='capulet.lit' version='1.0'/>");
    scene.breaks_with(StreamCondition::InvalidNamespace);
    let mut scene = Scene::over_websocket();
    scene.sends("<enable xmlns='urn:xmpp:sm:3'/>");
    scene.breaks_with(StreamCondition::BadFormat);
}

#[test]
fn a_message_without_end_is_bounded_as_a_stanza_is() {
    let mut scene = Scene::in_browser();
    scene.answers(Input::Bytes(&frame(
        0x01,
        b"<message xmlns='jabber:client'><body>",
    )));
    // A frame that claims to be larger than any memory.
    scene.answers(Input::Bytes(
        &[
            &[0x00, 0xff, 0x7f, 255, 255, 255, 255, 255, 255, 255][..],
            &[0; 4],
        ]
        .concat(),
    ));
    let text = [b'a'; 16 * 1024];
    let most = (scene.options.limits.stanza_bytes_max + 4 * 1024 * 1024) / text.len() + 1;
    for _ in 0..=most {
        scene.answers(Input::Bytes(&text));
    }
    scene.breaks_with(StreamCondition::PolicyViolation);

    let mut scene = Scene::in_browser();
    scene.answers(Input::Bytes(&frame(0x01, b"<message ")));
    for _ in 0..16 {
        scene.answers(Input::Bytes(&frame(0x00, b"")));
        assert!(scene.effects.is_empty());
    }
    scene.answers(Input::Bytes(&frame(0x00, b"")));
    scene.breaks_with(StreamCondition::BadFormat);
}

#[test]
fn a_silent_browser_is_pinged_without_its_page() {
    let mut scene = Scene::in_browser();
    scene.answers(Input::Timeout(Timeout::Idle));
    assert_eq!(scene.hears_messages(), ["[9 []]"]);
    scene.answers(Input::Bytes(&frame(0x8a, b"")));
    scene.answers(Input::Timeout(Timeout::Idle));
    assert_eq!(scene.hears_messages(), ["[9 []]"]);
    scene.answers(Input::Timeout(Timeout::Idle));
    scene.breaks_with(StreamCondition::ConnectionTimeout);
}

#[test]
fn answers_to_keep_alives_do_not_end_an_idle_stream() {
    let mut scene = Scene::in_browser();
    for _ in 0..300 {
        scene.answers(Input::Timeout(Timeout::Idle));
        assert_eq!(scene.hears_messages(), ["[9 []]"]);
        scene.answers(Input::Bytes(&frame(0x8a, b"")));
        assert!(scene.effects.is_empty());
    }
}

#[test]
fn an_idle_stream_of_a_bosh_session_is_neither_pinged_nor_ended() {
    let mut scene = Scene::in_browser();
    scene.stream.framing = Framing::Elements;
    for _ in 0..3 {
        scene.answers(Input::Timeout(Timeout::Idle));
        assert!(scene.effects.is_empty());
    }
}

#[test]
fn a_repeated_namespace_costs_only_its_message() {
    let mut scene = Scene::in_browser();
    scene.sends(&format!(
        "<message><x xmlns='{}'>{}</x></message>",
        "u".repeat(9_000),
        "<y/>".repeat(99)
    ));
    assert!(matches!(scene.next(), Effect::TooLarge { .. }));
    assert!(scene.hears_messages()[0].contains("<policy-violation"));
    scene.sends("<presence/>");
    assert!(matches!(scene.next(), Effect::Stanza(_)));
}
