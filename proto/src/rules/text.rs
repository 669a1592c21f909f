//! The text of a stanza that rules search: all bodies, subjects, statuses and reasons, also in XHTML-IM (XEP-0071).

use std::borrow::Cow;

use minidom::{Element, Node};

use crate::stanza::{Facts, Kind, PresenceType, Stanza};

/// The text in lower case, without the invisible characters that could hide a word.
pub(super) fn lowercase(text: &str) -> String {
    let is_visible = |it: &char| !matches!(it, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    text.chars().filter(is_visible).flat_map(char::to_lowercase).collect()
}

/// The text, in which only ASCII letters can be capitals. A message with one plain body is not parsed.
pub(super) fn of(stanza: &Stanza) -> Cow<'_, [u8]> {
    match stanza.kind {
        Kind::Message(_) if !stanza.facts.intersects(Facts::SUBJECT | Facts::INVITE) => {
            let mut bodies = stanza.tags("body");
            let Some(first) = bodies.next() else { return Cow::default() };
            match plain_content(first).filter(|_| bodies.next().is_none()) {
                Some(text) if text.is_ascii() => return text.into(),
                Some(text) => return lowercase(&String::from_utf8_lossy(text)).into_bytes().into(),
                None => {}
            }
        }
        Kind::Message(_) | Kind::Presence(PresenceType::Subscribe) => {}
        Kind::Presence(_) | Kind::Iq(_) => return Cow::default(),
    }
    let mut text = String::new();
    stanza.children().iter().for_each(|child| collect(child, false, &mut text));
    lowercase(&text).into_bytes().into()
}

/// The content of an element without attributes, children and references. `rest` follows the name in its start tag.
fn plain_content(rest: &[u8]) -> Option<&[u8]> {
    let content = rest.strip_prefix(b">")?;
    let (text, end) = content.split_at(memchr::memchr2(b'<', b'&', content)?);
    end.starts_with(b"</").then_some(text)
}

fn collect(element: &Element, is_in_text: bool, text: &mut String) {
    let is_text = is_in_text || matches!(element.name(), "body" | "subject" | "status" | "reason");
    if !is_in_text {
        // A direct invitation has its reason in an attribute (XEP-0249).
        text.extend([element.attr("reason").unwrap_or_default(), "\n"]);
    }
    for node in element.nodes() {
        match node {
            Node::Element(child) => collect(child, is_text, text),
            Node::Text(part) if is_text => text.push_str(part),
            Node::Text(_) => {}
        }
    }
}
