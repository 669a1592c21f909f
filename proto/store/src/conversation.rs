//! The conversation of an archived message, as a number. A store has an index of these numbers, so
//! it finds the messages with one contact without reading the others.
//!
//! Two contacts can have the same number, so the caller must still compare the
//! addresses of the messages.

use std::borrow::Cow;

use sha1::{Digest, Sha1};

/// The number of the conversation with a contact, whose address is bare. Stores keep it,
/// so it never changes.
pub fn with(contact: &str) -> u32 {
    let [a, b, c, d, ..]: [u8; 20] = Sha1::digest(contact).into();
    u32::from_be_bytes([a, b, c, d])
}

/// The number of the conversation in the archive of `owner` that has messages between
/// these bare addresses.
pub fn between(owner: &str, from: &str, to: &str) -> u32 {
    with(if from == owner { to } else { from })
}

/// The number of the conversation that an entry in the archive of `owner` belongs to. Messages to
/// oneself are a conversation with one's own address.
pub(crate) fn of_entry(owner: &str, xml: &[u8]) -> u32 {
    let [from, to] =
        ["from", "to"].map(|name| attribute(xml, name).unwrap_or(Cow::Borrowed(owner)));
    let bare = |address| str::split(address, '/').next().unwrap_or_default();
    between(owner, bare(&from), bare(&to))
}

/// An attribute of a stored stanza, found without parsing the stanza.
pub fn attribute<'a>(xml: &'a [u8], name: &str) -> Option<Cow<'a, str>> {
    let head = &xml[..xml.iter().position(|byte| *byte == b'>')?];
    let head = std::str::from_utf8(head).ok()?;
    let ends_with_name = |part: &str| {
        let before = part.strip_suffix('=').and_then(|it| it.strip_suffix(name));
        before.is_some_and(|it| it.ends_with(' '))
    };
    let mut parts = head.split('\'');
    parts.find(|part| ends_with_name(part))?;
    let value = parts.next().filter(|_| parts.next().is_some())?;
    if !value.contains('&') {
        return Some(value.into());
    }
    let entities = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&apos;", "'"),
        ("&quot;", "\""),
        ("&amp;", "&"),
    ];
    Some(
        entities
            .iter()
            .fold(value.to_owned(), |text, (from, to)| text.replace(from, to))
            .into(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_are_one_conversation_whatever_the_resources_are() {
        let of = |head: &str| {
            of_entry(
                "romeo@x",
                format!("<message {head}><body>to='a@b'</body></message>").as_bytes(),
            )
        };
        let juliet = with("juliet@x");
        assert_eq!(juliet, 0xb95f_4299);
        assert_eq!(of(" to='romeo@x/garden' from='juliet@x/balcony'"), juliet);
        assert_eq!(of(" to='juliet@x' from='romeo@x/garden'"), juliet);
        assert_eq!(of(" from='juliet@x'"), juliet);
        assert_eq!(of(" to='romeo@x' from='romeo@x/garden'"), with("romeo@x"));
        assert_eq!(
            of(" to='d&apos;artagnan@x' from='romeo@x/garden'"),
            with("d'artagnan@x")
        );
        assert_eq!(of(""), with("romeo@x"));
    }
}
