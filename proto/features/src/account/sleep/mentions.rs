//! Finds a mention of a user in a room message: a reference (XEP-0372 §3.2), or the nickname as
//! a word in the body.

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::stanza::Stanza;
use muster_proto::{ns, uri};

/// Whether the message mentions this account, or its nickname in the room.
pub(crate) fn is_mentioned(
    message: &Stanza,
    account: &BareJid,
    room: &BareJid,
    nick: &str,
) -> bool {
    let is_user = |jid: Jid| match jid.to_bare() {
        bare if bare == *room => jid.resource().is_some_and(|it| it.as_str() == nick),
        bare => bare == *account,
    };
    message.children().iter().any(|child| {
        if child.is("body", ns::CLIENT) {
            has_word(&child.text().to_lowercase(), &nick.to_lowercase())
        } else {
            referenced(child).is_some_and(is_user)
        }
    })
}

/// A test without parsing. `false`: [`is_mentioned`] is false, too.
pub(super) fn may_be_mentioned(message: &Stanza, nick: &str) -> bool {
    let xml = String::from_utf8_lossy(&message.inner).to_lowercase();
    nick.contains(['<', '>', '&', '\'', '"'])
        || [nick.to_lowercase().as_str(), "mention", "&#", "<!["]
            .iter()
            .any(|text| xml.contains(*text))
}

/// The address that a reference of type `mention` names.
fn referenced(child: &Element) -> Option<Jid> {
    let is_mention = child.is("reference", ns::REFERENCE) && child.attr("type") == Some("mention");
    let address = child
        .attr("uri")
        .filter(|_| is_mention)?
        .strip_prefix("xmpp:")?;
    Jid::new(&uri::decode(address.split('?').next()?)?).ok()
}

fn has_word(text: &str, word: &str) -> bool {
    let joins = |left: &str, right: &str| {
        left.chars().next_back().is_some_and(is_letter)
            && right.chars().next().is_some_and(is_letter)
    };
    text.match_indices(word)
        .any(|(at, _)| !joins(&text[..at], word) && !joins(word, &text[at + word.len()..]))
}

/// Whether a character continues a word. Thai, Lao and East Asian scripts put no
/// spaces around a name.
fn is_letter(c: char) -> bool {
    (c.is_alphanumeric() || c == '_')
        && !matches!(c, '\u{e00}'..='\u{eff}' | '\u{2e80}'..='\u{d7ff}')
}

#[cfg(test)]
mod tests {
    use muster_proto::testing::stanza;

    use super::*;

    #[test]
    fn a_mention_is_a_reference_to_the_user_or_the_nickname_as_a_word() {
        let body = |text: &str| format!("<body>{text}</body>");
        let reference = |kind: &str, uri: &str| {
            format!(
                "<body>you</body><reference xmlns='{}' type='{kind}' uri='{uri}'/>",
                ns::REFERENCE
            )
        };
        let account = "juliet@capulet.lit".parse().unwrap();
        let room = "hall@muc.lit".parse().unwrap();
        for (nick, content, expected) in [
            ("Jul", body("Jul"), true),
            ("Jul", body("jul: come down"), true),
            ("Jul", body("is that @JUL's?"), true),
            ("Jul", body("in July, Jul"), true),
            ("Jul", body("in July"), false),
            ("Jul", body("Raoul_Jul Jul2 éJul"), false),
            ("Jul", body("Julさん"), true),
            ("田中", body("田中さん"), true),
            ("Zoë C.", body("ask ZOË C. first"), true),
            ("Jul", "<subject>Jul</subject>".into(), false),
            ("Jul", reference("mention", "xmpp:juliet@capulet.lit"), true),
            (
                "Jul",
                reference("mention", "xmpp:Juliet@capulet.lit?message"),
                true,
            ),
            (
                "Zoë C.",
                reference("mention", "xmpp:hall@muc.lit/Zo%C3%AB%20C."),
                true,
            ),
            (
                "Jul",
                reference("mention", "xmpp:hall@muc.lit/Nurse"),
                false,
            ),
            ("Jul", reference("mention", "xmpp:tomb@muc.lit/Jul"), false),
            ("Jul", reference("data", "xmpp:juliet@capulet.lit"), false),
        ] {
            let message = stanza(&format!("<message type='groupchat'>{content}</message>"));
            assert_eq!(
                is_mentioned(&message, &account, &room, nick),
                expected,
                "{nick} in {content}"
            );
            assert!(
                !expected || may_be_mentioned(&message, nick),
                "{nick} in {content}"
            );
        }
    }
}
