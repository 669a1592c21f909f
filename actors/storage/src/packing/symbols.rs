//! The symbols of a packed message, and estimates of their frequency. Stored entries depend on each
//! text and number here.
//!
//! The symbols below 256 stand for bytes.

use std::sync::LazyLock;

use super::bits::HuffmanCode;

/// A length and so many hexadecimal digits follow.
pub(super) const HEX_RUN: usize = 256;
/// A length, so many digits of Base64, and a bit for their padding follow.
pub(super) const BASE64_RUN: usize = 257;
/// The 32 digits of a UUID in lower case follow.
pub(super) const UUID: usize = 258;
/// The length and the position of an earlier text follow.
pub(super) const REPEAT: usize = 259;
/// The owner of the archive.
pub(super) const OWNER: usize = 260;
/// The domain of the owner, with its `@`.
pub(super) const DOMAIN: usize = 261;
/// The end of a received message, with the id of its entry.
pub(super) const STANZA_ID: usize = 262;
/// The phrase that follows the latest markup in [`PHRASES`].
pub(super) const NEXT_MARKUP: usize = 263;
/// The first of the [`PHRASES`].
pub(super) const PHRASE: usize = 264;
/// The first phrase that is not a part of an address.
pub(super) const MARKUP: usize = PHRASE + 6;

/// Frequent texts with their weights. Markup is in its usual order, and a weight counts only the
/// uses out of this order.
pub(super) const PHRASES: &[(u32, &str)] = &[
    (4, "@conference."),
    (16, "/Conversations."),
    (8, "/Monal-iOS."),
    (4, "/converse.js-"),
    (8, "/dino."),
    (8, "/gajim."),
    (1, "<message xmlns='jabber:client' to='"),
    (1, "' from='"),
    (4, "' id='"),
    (1, "' type='chat'><received xmlns='urn:xmpp:receipts' id='"),
    (
        16,
        "' type='chat'><displayed xmlns='urn:xmpp:chat-markers:0' id='",
    ),
    (16, "'/><store xmlns='urn:xmpp:hints'/>"),
    (16, "</message>"),
    (4, "<message xmlns='jabber:client' from='"),
    (2, "' to='"),
    (8, "' type='chat'>"),
    (8, "' type='chat'><body>"),
    (8, "</body>"),
    (8, "<request xmlns='urn:xmpp:receipts'/>"),
    (8, "<markable xmlns='urn:xmpp:chat-markers:0'/>"),
    (8, "<origin-id xmlns='urn:xmpp:sid:0' id='"),
    (16, "'/>"),
    (8, "<active xmlns='http://jabber.org/protocol/chatstates'/>"),
    (8, "<store xmlns='urn:xmpp:hints'/>"),
    (16, "' type='chat' xml:lang='"),
    (4, "' type='groupchat' xml:lang='"),
    (1, "' type='normal'>"),
    (1, "' xml:lang='"),
    (4, "' type='groupchat'>"),
    (8, "<body>"),
    (2, "='urn:xmpp:"),
    (1, "='http://jabber.org/protocol/"),
    (1, " xmlns"),
    (2, "<thread>"),
    (1, "</thread>"),
    (8, "<received xmlns='urn:xmpp:receipts' id='"),
    (2, "<received xmlns='urn:xmpp:chat-markers:0' id='"),
    (8, "<displayed xmlns='urn:xmpp:chat-markers:0' id='"),
    (2, "<stanza-id xmlns='urn:xmpp:sid:0' by='"),
    (4, "<occupant-id xmlns='urn:xmpp:occupant-id:0' id='"),
    (4, "<x xmlns='http://jabber.org/protocol/muc#user'"),
    (1, "><item jid='"),
    (1, "'/></x>"),
    (1, "<x xmlns='jabber:x:oob'><url>https://"),
    (1, "</url></x>"),
    (1, "<replace xmlns='urn:xmpp:message-correct:0' id='"),
    (1, "<reply xmlns='urn:xmpp:reply:0' "),
    (1, "<fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:"),
    (1, "'/></fallback>"),
    (1, "<reactions xmlns='urn:xmpp:reactions:0' id='"),
    (1, "'><reaction>"),
    (1, "</reaction></reactions>"),
    (
        8,
        "<encrypted xmlns='eu.siacs.conversations.axolotl'><header sid='",
    ),
    (1, "'><key rid='"),
    (32, "'>"),
    (2, "</key><key rid='"),
    (1, "' prekey='true'>"),
    (8, "</key><iv>"),
    (1, "</iv></header><payload>"),
    (1, "</payload></encrypted>"),
    (4, "<encryption xmlns='urn:xmpp:eme:0"),
    (2, "' name='OMEMO"),
    (2, "' namespace='eu.siacs.conversations.axolotl"),
    (
        4,
        "<body>I sent you an OMEMO encrypted message but your client doesn’t seem to support that.",
    ),
];

/// The weights of `a` to `z`. They are flatter than in English, for other languages and for names.
const LETTERS: [u32; 26] = [
    16, 4, 7, 8, 24, 4, 5, 9, 14, 2, 4, 9, 7, 14, 14, 6, 1, 13, 14, 16, 8, 3, 4, 1, 4, 2,
];

/// A class of symbols. The class of one symbol selects the code for the next.
#[derive(Clone, Copy)]
pub(super) enum Class {
    Lower,
    Upper,
    Digit,
    Punctuation,
    /// The first byte of a longer character in UTF-8.
    Leading,
    Continuation,
    /// A run, or a part of the owner's address.
    Value,
    Phrase,
    /// A phrase that ends with `>`. Its weight counts as that of a [`Class::Phrase`].
    Tag,
}

/// A row for each class, with the percentage of each class after it.
const TRANSITIONS: [[u32; 8]; 9] = [
    [72, 1, 2, 14, 1, 0, 2, 8],
    [50, 25, 8, 8, 1, 0, 1, 7],
    [4, 2, 76, 4, 0, 0, 2, 12],
    [58, 9, 14, 8, 4, 0, 2, 5],
    [0, 0, 0, 0, 0, 100, 0, 0],
    [8, 0, 0, 12, 48, 28, 0, 4],
    [1, 1, 1, 20, 0, 0, 3, 74],
    [32, 5, 22, 1, 0, 0, 36, 4],
    [3, 6, 1, 2, 1, 0, 25, 62],
];

/// The class of a symbol, and its weight within that class.
fn estimate(symbol: usize) -> (Class, u32) {
    let Ok(byte) = u8::try_from(symbol) else {
        return match symbol {
            HEX_RUN | REPEAT => (Class::Value, 1),
            BASE64_RUN | UUID | OWNER | DOMAIN => (Class::Value, 4),
            STANZA_ID => (Class::Phrase, 32),
            NEXT_MARKUP => (Class::Phrase, 400),
            _ => (Class::Phrase, PHRASES[symbol - PHRASE].0),
        };
    };
    match byte {
        b'a'..=b'z' => (Class::Lower, LETTERS[usize::from(byte - b'a')]),
        b'A'..=b'Z' => (Class::Upper, 1),
        b'0'..=b'9' => (Class::Digit, 1),
        b' ' => (Class::Punctuation, 128),
        b'.' | b'/' | b'-' => (Class::Punctuation, 32),
        b',' | b':' | b'?' | b'!' | b'\'' | b'@' | b'_' | b'=' | b'<' | b'>' | b'\n' => {
            (Class::Punctuation, 6)
        }
        0..0x80 => (Class::Punctuation, byte.is_ascii_graphic().into()),
        0x80..0xc0 => (Class::Continuation, 1),
        // Accents, Greek, Cyrillic, Hebrew, Arabic, Asian scripts and emoji.
        0xc3..=0xc5 | 0xce..=0xd1 | 0xd7..=0xd9 | 0xe0..=0xed | 0xf0 => (Class::Leading, 8),
        0xc0.. => (Class::Leading, 1),
    }
}

/// The class of each symbol.
pub(super) static CLASSES: LazyLock<Vec<Class>> = LazyLock::new(|| {
    let phrases = PHRASES.iter().map(|(_, text)| {
        if text.ends_with('>') {
            Class::Tag
        } else {
            Class::Phrase
        }
    });
    (0..PHRASE)
        .map(|symbol| estimate(symbol).0)
        .chain(phrases)
        .collect()
});

/// The code after each class. Each code has all symbols.
pub(super) static CODES: LazyLock<[HuffmanCode; 9]> = LazyLock::new(|| {
    let estimates = (0..PHRASE + PHRASES.len())
        .map(estimate)
        .map(|(class, weight)| (class as usize, weight));
    let mut totals = [0; 8];
    for (class, weight) in estimates.clone() {
        totals[class] += weight;
    }
    TRANSITIONS.map(|row| {
        HuffmanCode::new(
            estimates
                .clone()
                .map(|(class, weight)| 1 + 1_000 * row[class] * weight / totals[class]),
        )
    })
});
