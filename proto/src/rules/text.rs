//! The text of a stanza that rules search: all [`SHOWN`] elements of a message or a presence, also in XHTML-IM (XEP-0071).

use std::borrow::Cow;

use minidom::{Element, Node};

use crate::stanza::{Facts, Kind, PresenceType, Stanza};

/// The elements whose text apps show.
const SHOWN: [&str; 8] = ["body", "subject", "status", "reason", "nick", "desc", "url", "reaction"];

/// [`jid::fold_text`] without control characters, which apps do not show.
fn fold(text: &str) -> Vec<u8> {
    jid::fold_text(&text.replace(|c| matches!(c, '\u{7f}'..='\u{9f}'), "")).into_bytes()
}

/// The text, in which only ASCII letters can be capitals. A message with one plain body is not parsed.
pub(super) fn of(stanza: &Stanza) -> Cow<'_, [u8]> {
    match stanza.kind {
        Kind::Message(_) | Kind::Presence(_) if stanza.tags("nick").next().is_some() => {}
        Kind::Message(_)
            if !stanza
                .facts
                .intersects(Facts::SUBJECT | Facts::INVITE | Facts::VISIBLE | Facts::AMENDMENT) =>
        {
            let mut bodies = stanza.tags("body");
            let Some(first) = bodies.next() else { return Cow::default() };
            match plain_content(first).filter(|_| bodies.next().is_none()) {
                Some(text) if text.is_ascii() => return text.into(),
                Some(text) => return fold(&String::from_utf8_lossy(text)).into(),
                None => {}
            }
        }
        Kind::Message(_) | Kind::Presence(PresenceType::Subscribe) => {}
        Kind::Presence(_) if stanza.tags("status").next().is_some() => {}
        Kind::Presence(_) | Kind::Iq(_) => return Cow::default(),
    }
    let mut text = String::new();
    stanza.children().iter().for_each(|child| collect(child, false, &mut text));
    fold(&text).into()
}

/// The content of an element without attributes, children, references and DEL. `rest` follows the name in its start tag.
fn plain_content(rest: &[u8]) -> Option<&[u8]> {
    let content = rest.strip_prefix(b">")?;
    let (text, end) = content.split_at(memchr::memchr3(b'<', b'&', 0x7f, content)?);
    end.starts_with(b"</").then_some(text)
}

fn collect(element: &Element, is_in_text: bool, text: &mut String) {
    let is_text = is_in_text || SHOWN.contains(&element.name());
    if !is_in_text {
        // A direct invitation has its reason in an attribute (XEP-0249).
        text.extend([element.attr("reason").unwrap_or_default(), "\n"]);
    }
    if is_text && !is_in_text && element.children().next().is_some() {
        // Some apps skip the children.
        text.extend(element.texts().chain(["\n"]));
    }
    for node in element.nodes() {
        match node {
            Node::Element(child) => collect(child, is_text, text),
            Node::Text(part) if is_text => text.push_str(part),
            Node::Text(_) => {}
        }
    }
}
