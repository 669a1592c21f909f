//! XML that expands much is refused, and ordinary large stanzas pass.

use super::reader::{Event, NONZA_BYTES_MAX, Reader};
use crate::limits::Limits;
use crate::ns;
use crate::stanza::Stanza;
use crate::stream::{Profile, StreamCondition};

fn reader() -> Reader {
    let mut reader = Reader::new(&Limits::DEFAULT);
    let header = format!("<s xmlns='jabber:client' xmlns:h='{}'>", "h".repeat(120));
    reader.read(&mut header.as_bytes()).unwrap();
    reader
}

fn message(content: &str) -> String {
    format!("<message xmlns='jabber:client' id='1'><body>Hi</body>{content}</message>")
}

fn accepted(text: &str) -> Stanza {
    match reader().read(&mut text.as_bytes()) {
        Ok(Some(Event::Stanza(stanza))) => stanza,
        other => panic!("{text:.150}: {other:?}"),
    }
}

/// Messages that expand much and need no stream header.
fn hostile() -> Vec<String> {
    let long = "u".repeat(120_000);
    let short = "u".repeat(120);
    let repeated = |declaration: &str, ns: &str, child: &str, count| {
        message(&format!(
            "<x {declaration}='{ns}'>{}</x>",
            child.repeat(count)
        ))
    };
    vec![
        repeated("xmlns", &long, "<y/>", 3_000),
        repeated("xmlns:p", &long[..2_000], "<p:y/>", 300),
        repeated("xmlns:p", &short, "<p:y/>", 300),
        repeated("xmlns:p", &"&amp;".repeat(12), "<p:y/>", 300),
        repeated("xmlns:p", &short, "<y p:a=''/>", 300),
        repeated("xmlns", "u", "<y a=''/>", 9_000),
        message(&format!(
            "<p:x xmlns:p='p' xmlns='{short}'>{}</p:x>",
            "<y/>".repeat(300)
        )),
        format!(
            "<c:message id='1' xmlns:c='jabber:client' xmlns='{short}'><c:body>Hi</c:body>{}</c:message>",
            "<y/>".repeat(200)
        ),
    ]
}

#[test]
fn a_stanza_that_expands_much_is_skipped_on_every_stream() {
    let more = [
        message(&"<h:y/>".repeat(300)),
        message(&"<y/>".repeat(60_000)),
    ];
    for text in hostile().into_iter().chain(more) {
        for (profile, size) in [
            (Profile::Client, 7),
            (Profile::Component, 4_096),
            (Profile::Server, 1 << 20),
        ] {
            let mut reader = reader();
            let mut events = vec![];
            reader.skip_oversized(profile);
            for mut chunk in format!("{text}<presence/>").as_bytes().chunks(size) {
                events.extend(std::iter::from_fn(|| reader.read(&mut chunk).unwrap()));
            }
            let [Event::Skipped(head, bytes, _), Event::Stanza(_)] = &events[..] else {
                panic!("{text:.250}")
            };
            assert_eq!((head.id.as_deref(), *bytes), (Some("1"), text.len()));
        }
    }
}

#[test]
fn expansion_ends_a_stream_before_login() {
    let nonza = format!(
        "<auth xmlns='{}'>{}</auth>",
        "u".repeat(14_000),
        "<y/>".repeat(250)
    );
    for text in [nonza, message(&"<y a=''/>".repeat(1_000))] {
        let mut reader = reader();
        reader.set_bytes_max(NONZA_BYTES_MAX);
        assert_eq!(
            reader.read(&mut text.as_bytes()).unwrap_err().condition,
            StreamCondition::PolicyViolation
        );
    }
    let header = format!("<s xmlns:h='{}'>", "h".repeat(9_000));
    assert!(
        Reader::new(&Limits::DEFAULT)
            .read(&mut header.as_bytes())
            .is_err()
    );
}

#[test]
fn stored_xml_that_expands_much_keeps_its_other_content() {
    for text in hostile() {
        let stanza = Stanza::parse(text.as_bytes()).unwrap();
        assert_eq!(stanza.child_text("body").as_deref(), Some("Hi"));
        assert!(stanza.inner.len() < 6 * text.len(), "{text:.250}");
        let count = |xml: &[u8]| memchr::memchr_iter(b'y', xml).count();
        assert!(count(&stanza.inner) < count(text.as_bytes()), "{text:.250}");
    }
}

#[test]
fn ordinary_large_stanzas_pass_with_all_their_elements() {
    for (ns, child, count) in [
        (
            ns::ROSTER,
            "<item jid='u1234@example.org' name='U' subscription='both'><group>F</group></item>",
            3_000,
        ),
        (
            "urn:xmpp:blocking",
            "<item jid='user1234@example.org'/>",
            5_000,
        ),
        (
            "urn:xmpp:omemo:2",
            "<pk id='100'>BQ0TFNhTN4uW8cSsxG7cIpFc1dZr2y9bLkV3mXoPaE5j</pk>",
            1_000,
        ),
        (
            "jabber:x:data",
            "<field var='name'><value>1</value></field>",
            1_500,
        ),
        ("jabber:x:data", "<value>u1234@example.org</value>", 8_000),
        (
            "http://www.w3.org/2005/Atom",
            "<dc:subject>a</dc:subject>",
            5_000,
        ),
        ("http://www.w3.org/1999/xhtml", "a<br/>", 5_000),
    ] {
        let x = format!(
            "<x xmlns='{ns}' xmlns:dc='http://purl.org/dc/elements/1.1/'>{}</x>",
            child.repeat(count)
        );
        let stored = Stanza::parse(&accepted(&message(&x)).to_xml()).unwrap();
        assert_eq!(stored.child("x", ns).unwrap().children().count(), count);
    }
}

#[test]
fn rewriting_keeps_the_size_and_the_meaning() {
    for (element, piece) in [
        ("<x>_</x>", ">"),
        ("<x><![CDATA[_]]></x>", "&<"),
        ("<x>_</x>", ">>>>&#13;]]&gt;"),
        ("<x a='_'/>", "\">"),
        ("<x a=\"_\"/>", "'"),
        ("<xml:x><y>_</y></xml:x>", "a"),
    ] {
        let text = message(&element.replace('_', &piece.repeat(2_000)));
        let tree = accepted(&text).to_element();
        let written = String::from_utf8(Stanza::from_element(&tree).unwrap().to_xml()).unwrap();
        assert!(
            written.len() < text.len() + 32,
            "{element}: {}",
            written.len()
        );
        assert!(accepted(&written).to_element() == tree, "{element}");
    }
}

#[test]
fn a_tree_equals_that_of_another_parser() {
    let text = message(
        "<p:a xmlns:p='p' p:b='1\r\n&#9;' xml:lang='en'>a\r\n&#13;<![CDATA[\r&]]>&lt;<c xmlns=''/></p:a>",
    );
    assert_eq!(super::parse(text.as_bytes()), text.parse().ok());
}

#[test]
fn a_client_leaves_room_for_the_attributes_that_the_server_adds() {
    for (profile, count, passes) in [
        (Profile::Client, 59, true),
        (Profile::Client, 60, false),
        (Profile::Server, 64, true),
    ] {
        let text = format!(
            "<message{}/>",
            (0..count).map(|n| format!(" a{n}=''")).collect::<String>()
        );
        let mut reader = reader();
        reader.skip_oversized(profile);
        assert_eq!(
            matches!(
                reader.read(&mut text.as_bytes()),
                Ok(Some(Event::Stanza(_)))
            ),
            passes,
            "{count}"
        );
    }
}
