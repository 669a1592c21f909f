//! The text of a stanza that rules search: all [`SHOWN`] parts of a message, a presence or
//! a change of a room.

use std::borrow::Cow;

use minidom::{Element, Node};

use crate::stanza::{Facts, IqType, Kind, PresenceType, Stanza};

/// The elements whose text apps show. Names in capitals belong to the profile of a room.
const SHOWN: [&str; 12] = [
    "body", "subject", "status", "reason", "nick", "desc", "url", "reaction", "FN", "NICKNAME",
    "DESC", "URL",
];
/// The ends of the names of the form fields whose text a room shows.
const SHOWN_FIELDS: [&str; 5] = ["_roomname", "_roomdesc", "_lang", "_roomnick", "#title"];
/// Separates the parts, so that no match spans two. XML cannot contain this character.
const END: &str = "\0";
/// Characters that are no white space, and that fonts show as a space or not at all.
const BLANKS: [char; 6] = [
    '\u{115f}',
    '\u{1160}',
    '\u{2800}',
    '\u{3164}',
    '\u{ffa0}',
    '\u{1d159}',
];

/// [`jid::fold_text`] without control characters, which apps do not show. Each run of white space
/// becomes one space.
pub(super) fn fold(text: &str) -> Vec<u8> {
    let folded = jid::fold_text(&text.replace(|c| matches!(c, '\u{7f}'..='\u{9f}'), ""));
    let mut bytes = folded.replace(char::is_whitespace, " ").into_bytes();
    bytes.dedup_by(|next, last| [*last, *next] == *b"  ");
    bytes
}

/// As [`fold`]. A text with [`BLANKS`] is repeated with spaces in their place.
fn readings(text: &str) -> Vec<u8> {
    if text.contains(BLANKS) {
        fold(&[text, END, &text.replace(BLANKS, " ")].concat())
    } else {
        fold(text)
    }
}

/// The text, in which only ASCII letters can be capitals. A message with one plain
/// body is not parsed.
pub(super) fn of(stanza: &Stanza, is_to_room: bool) -> Cow<'_, [u8]> {
    let mut text = String::new();
    let nick = stanza.to.as_ref().and_then(|to| to.resource());
    match stanza.kind {
        Kind::Presence(PresenceType::Available) if is_to_room => {
            text.extend(nick.map(|it| it.as_str()))
        }
        Kind::Iq(IqType::Set) if is_to_room && nick.is_none() => {}
        Kind::Message(_) | Kind::Presence(_) if stanza.tags("nick").next().is_some() => {}
        Kind::Message(_)
            if !stanza
                .facts
                .intersects(Facts::SUBJECT | Facts::INVITE | Facts::VISIBLE | Facts::AMENDMENT) =>
        {
            let mut bodies = stanza.tags("body");
            let Some(first) = bodies.next() else {
                return Cow::default();
            };
            match plain_content(first).filter(|_| bodies.next().is_none()) {
                Some(text) if is_folded(text) => return text.into(),
                Some(text) => return readings(&String::from_utf8_lossy(text)).into(),
                None => {}
            }
        }
        Kind::Message(_) | Kind::Presence(PresenceType::Subscribe) => {}
        Kind::Presence(_) if stanza.tags("status").next().is_some() => {}
        Kind::Presence(_) | Kind::Iq(_) => return Cow::default(),
    }
    for child in stanza.children().iter() {
        collect(child, false, &mut text);
    }
    readings(&text).into()
}

/// Whether [`fold`] would change only the case.
fn is_folded(text: &[u8]) -> bool {
    text.iter().all(|byte| (b' '..=b'~').contains(byte))
        && memchr::memmem::find(text, b"  ").is_none()
}

/// The content of an element without attributes, children and references. `rest` follows the
/// name in its start tag.
fn plain_content(rest: &[u8]) -> Option<&[u8]> {
    let content = rest.strip_prefix(b">")?;
    let (text, end) = content.split_at(memchr::memchr2(b'<', b'&', content)?);
    end.starts_with(b"</").then_some(text)
}

fn collect(element: &Element, is_in_text: bool, text: &mut String) {
    let is_field = element
        .attr("var")
        .is_some_and(|var| SHOWN_FIELDS.iter().any(|end| var.ends_with(end)));
    let is_text = is_in_text || is_field || SHOWN.contains(&element.name());
    if !is_in_text {
        // A grant can reserve a nickname. Other items only name an occupant, whom a moderator must
        // be able to remove.
        let is_grant = matches!(
            element.attr("affiliation"),
            Some("member" | "admin" | "owner")
        );
        let nick = element
            .attr("nick")
            .filter(|_| is_grant)
            .unwrap_or_default();
        // A direct invitation has its reason in an attribute (XEP-0249).
        text.extend([
            END,
            element.attr("reason").unwrap_or_default(),
            END,
            nick,
            END,
        ]);
    }
    if is_text && !is_in_text && element.children().next().is_some() {
        // Some apps skip the children.
        text.extend(element.texts().chain([END]));
    }
    for node in element.nodes() {
        match node {
            Node::Element(child) => collect(child, is_text, text),
            Node::Text(part) if is_text => text.push_str(part),
            Node::Text(_) => {}
        }
    }
}
