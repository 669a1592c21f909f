//! A lossless encoding of short messages. Zstandard saves little on them, because they consist of fixed markup and random ids.
//!
//! An ASCII byte stands for itself. Each other byte is a code for a phrase, or begins a run. Stored entries depend on all codes, so
//! the only permitted change is a new phrase at the end of [`PHRASES`].

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::LazyLock;

/// Longer messages are not packed.
const XML_BYTES_MAX: usize = 4_096;
/// The length of a run takes one byte.
const RUN_BYTES_MAX: usize = 255;

/// A length and so many unchanged bytes follow.
const RAW: u8 = 128;
/// A length and so many digits of [`HEX`] follow.
const HEX_RUN: u8 = 129;
/// A length and so many digits of [`BASE64`] follow.
const BASE64_RUN: u8 = 130;
/// A length and so many digits of [`WORDS`] follow.
const WORDS_RUN: u8 = 131;
/// The 16 bytes of a UUID in lower case follow.
const UUID: u8 = 132;
/// The index of an earlier run follows.
const REPEAT: u8 = 133;
/// The code of the first of the [`own_phrases`].
const OWN_PHRASE: u8 = 134;
/// The code of the first of the [`PHRASES`].
const PHRASE: u8 = 137;

const UUID_BYTES: usize = 36;
const UUID_HYPHENS: [usize; 4] = [8, 13, 18, 23];

/// Frequent markup, and the resources of common clients.
const PHRASES: &[&str] = &[
    "<message xmlns='jabber:client' to='",
    "<message xmlns='jabber:client' from='",
    "' from='",
    "' to='",
    "' id='",
    "' type='chat'>",
    "' type='chat'><body>",
    "' type='chat'><received xmlns='urn:xmpp:receipts' id='",
    "' type='chat'><displayed xmlns='urn:xmpp:chat-markers:0' id='",
    "' type='chat' xml:lang='",
    "' type='groupchat'>",
    "' type='groupchat' xml:lang='",
    "' type='normal'>",
    "' xml:lang='",
    "='urn:xmpp:",
    "='http://jabber.org/protocol/",
    "'/>",
    "'>",
    "</message>",
    "<body>",
    "</body>",
    "<thread>",
    "</thread>",
    "<request xmlns='urn:xmpp:receipts'/>",
    "<received xmlns='urn:xmpp:receipts' id='",
    "<markable xmlns='urn:xmpp:chat-markers:0'/>",
    "<received xmlns='urn:xmpp:chat-markers:0' id='",
    "<displayed xmlns='urn:xmpp:chat-markers:0' id='",
    "<store xmlns='urn:xmpp:hints'/>",
    "'/><store xmlns='urn:xmpp:hints'/>",
    "<active xmlns='http://jabber.org/protocol/chatstates'/>",
    "<origin-id xmlns='urn:xmpp:sid:0' id='",
    "<stanza-id xmlns='urn:xmpp:sid:0' by='",
    "<occupant-id xmlns='urn:xmpp:occupant-id:0' id='",
    "<x xmlns='http://jabber.org/protocol/muc#user'",
    "><item jid='",
    "'/></x>",
    "<x xmlns='jabber:x:oob'><url>https://",
    "</url></x>",
    "<replace xmlns='urn:xmpp:message-correct:0' id='",
    "<reply xmlns='urn:xmpp:reply:0' ",
    "<fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:",
    "'/></fallback>",
    "<reactions xmlns='urn:xmpp:reactions:0' id='",
    "'><reaction>",
    "</reaction></reactions>",
    "<encrypted xmlns='eu.siacs.conversations.axolotl'><header sid='",
    "'><key rid='",
    "</key><key rid='",
    "=</key><key rid='",
    "' prekey='true'>",
    "</key><iv>",
    "=</key><iv>",
    "</iv></header><payload>",
    "</payload></encrypted>",
    "<encryption xmlns='urn:xmpp:eme:0",
    "' namespace='eu.siacs.conversations.axolotl",
    "' name='OMEMO",
    "<body>I sent you an OMEMO encrypted message but your client doesn’t seem to support that.",
    "@conference.",
    "/Conversations.",
    "/Monal-iOS.",
    "/converse.js-",
    "/dino.",
    "/gajim.",
];

/// A phrase with its code.
type Phrase<'a> = (u8, &'a [u8]);

/// For each byte, the phrases that begin with it, the longest first.
static PHRASES_BY_START: LazyLock<Vec<Vec<Phrase<'static>>>> = LazyLock::new(|| {
    let mut phrases: Vec<Phrase<'static>> =
        (PHRASE..=u8::MAX).zip(PHRASES.iter().map(|text| text.as_bytes())).collect();
    phrases.sort_by_key(|(_, text)| Reverse(text.len()));
    (0..=u8::MAX)
        .map(|start| phrases.iter().copied().filter(|(_, text)| text[0] == start).collect())
        .collect()
});

/// The phrases that follow from the key of an entry.
fn own_phrases(owner: &str, id: u64) -> [String; 3] {
    let domain = owner.split_once('@').map_or(owner, |(_, domain)| domain);
    let end = format!("<stanza-id xmlns='urn:xmpp:sid:0' by='{owner}' id='{id}'/></message>");
    [owner.to_owned(), format!("@{domain}"), end]
}

/// Digits that need fewer than eight bits.
struct Alphabet {
    digits: &'static [u8],
    bits: usize,
    /// The value of each byte that is a digit.
    values: [Option<u8>; 256],
}

static HEX: Alphabet = Alphabet::new(b"0123456789abcdef");
static BASE64: Alphabet = Alphabet::new(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/");
static WORDS: Alphabet = Alphabet::new(b"abcdefghijklmnopqrstuvwxyz .,?!-");

impl Alphabet {
    const fn new(digits: &'static [u8]) -> Self {
        let (mut values, mut at) = ([None::<u8>; 256], 0_usize);
        while at < digits.len() {
            values[digits[at] as usize] = Some(at as u8);
            at += 1;
        }
        Self { digits, bits: digits.len().ilog2() as usize, values }
    }

    fn has(&self, byte: u8) -> bool {
        self.values[usize::from(byte)].is_some()
    }

    /// Writes the digits of a text, from the lowest bit on. Skips all other bytes.
    fn write(&self, text: &[u8], packed: &mut Vec<u8>) {
        let (mut buffer, mut bits) = (0_usize, 0_usize);
        for value in text.iter().filter_map(|byte| self.values[usize::from(*byte)]) {
            buffer |= usize::from(value) << bits;
            bits += self.bits;
            if bits >= 8 {
                packed.push(buffer as u8);
                (buffer, bits) = (buffer >> 8, bits - 8);
            }
        }
        if bits > 0 {
            packed.push(buffer as u8);
        }
    }

    /// Reads `count` digits. `None`: the input ends too early.
    fn read(&self, count: u8, packed: &mut impl Iterator<Item = u8>, xml: &mut Vec<u8>) -> Option<()> {
        let (mut buffer, mut bits) = (0_usize, 0_usize);
        for _ in 0..count {
            if bits < self.bits {
                buffer |= usize::from(packed.next()?) << bits;
                bits += 8;
            }
            xml.push(self.digits[buffer & (self.digits.len() - 1)]);
            (buffer, bits) = (buffer >> self.bits, bits - self.bits);
        }
        Some(())
    }
}

/// The code and the length of the run at the start of a text. `None`: the first byte is ASCII, and no run saves space.
fn first_run(text: &[u8]) -> Option<(u8, usize)> {
    let bytes = || text.iter().copied().take(RUN_BYTES_MAX);
    if !text.first()?.is_ascii() {
        return Some((RAW, bytes().take_while(|byte| !b"<'@".contains(byte)).count()));
    }
    let fits_uuid = |at: usize| if UUID_HYPHENS.contains(&at) { text[at] == b'-' } else { HEX.has(text[at]) };
    if text.len() >= UUID_BYTES && (0..UUID_BYTES).all(fits_uuid) {
        return Some((UUID, UUID_BYTES));
    }
    let [hex, base64, words] =
        [&HEX, &BASE64, &WORDS].map(|alphabet| bytes().take_while(|byte| alphabet.has(*byte)).count());
    if hex >= 6 && hex * 2 >= base64 {
        Some((HEX_RUN, hex))
    } else if words >= 8 && words >= base64 {
        Some((WORDS_RUN, words))
    } else {
        (base64 >= 12).then_some((BASE64_RUN, base64))
    }
}

fn write_run(code: u8, run: &[u8], packed: &mut Vec<u8>) {
    packed.push(code);
    if code != UUID {
        packed.push(run.len() as u8);
    }
    match code {
        RAW => packed.extend_from_slice(run),
        BASE64_RUN => BASE64.write(run, packed),
        WORDS_RUN => WORDS.write(run, packed),
        _ => HEX.write(run, packed),
    }
}

/// Encodes the entry `id` in the archive of `owner`. The entry can have any bytes. `None`: the entry is too long.
pub(super) fn pack(owner: &str, id: u64, xml: &[u8]) -> Option<Vec<u8>> {
    if xml.len() > XML_BYTES_MAX {
        return None;
    }
    let own = own_phrases(owner, id);
    let (mut packed, mut rest) = (Vec::with_capacity(xml.len()), xml);
    let mut runs: Vec<&[u8]> = Vec::new();
    while let Some(&first) = rest.first() {
        let phrase = (OWN_PHRASE..PHRASE)
            .zip(own.iter().map(String::as_bytes))
            .chain(PHRASES_BY_START[usize::from(first)].iter().copied())
            .find(|(_, text)| text.first() == Some(&first) && rest.starts_with(text));
        let length = if let Some((code, text)) = phrase {
            packed.push(code);
            text.len()
        } else if let Some((code, length)) = first_run(rest) {
            let run = &rest[..length];
            match runs.iter().take(usize::from(u8::MAX)).position(|earlier| *earlier == run) {
                Some(index) => packed.extend_from_slice(&[REPEAT, index as u8]),
                None => {
                    write_run(code, run, &mut packed);
                    runs.push(run);
                }
            }
            length
        } else {
            packed.push(first);
            1
        };
        rest = &rest[length..];
    }
    Some(packed)
}

/// Reverses [`pack`]. `None`: the input is damaged.
pub(super) fn unpack(owner: &str, id: u64, packed: &[u8]) -> Option<Vec<u8>> {
    let own = own_phrases(owner, id);
    let (mut xml, mut packed) = (Vec::<u8>::with_capacity(256 + 2 * packed.len()), packed.iter().copied());
    let mut runs: Vec<Range<usize>> = Vec::new();
    while let Some(code) = packed.next() {
        let start = xml.len();
        match code {
            0..RAW => xml.push(code),
            RAW => {
                for _ in 0..packed.next()? {
                    xml.push(packed.next()?);
                }
            }
            HEX_RUN => HEX.read(packed.next()?, &mut packed, &mut xml)?,
            BASE64_RUN => BASE64.read(packed.next()?, &mut packed, &mut xml)?,
            WORDS_RUN => WORDS.read(packed.next()?, &mut packed, &mut xml)?,
            UUID => {
                HEX.read(32, &mut packed, &mut xml)?;
                UUID_HYPHENS.iter().for_each(|at| xml.insert(start + at, b'-'));
            }
            REPEAT => xml.extend_from_within(runs.get(usize::from(packed.next()?))?.clone()),
            OWN_PHRASE..PHRASE => xml.extend_from_slice(own[usize::from(code - OWN_PHRASE)].as_bytes()),
            PHRASE..=u8::MAX => xml.extend_from_slice(PHRASES.get(usize::from(code - PHRASE))?.as_bytes()),
        }
        if (RAW..=UUID).contains(&code) {
            runs.push(start..xml.len());
        }
        if xml.len() > XML_BYTES_MAX {
            return None;
        }
    }
    Some(xml)
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    /// A receipt with each kind of code.
    const RECEIPT: &str = "<message xmlns='jabber:client' to='romeo@x/0a1b2c3' from='zoë@x/Zm9vYmFyYmF6+' \
        id='6f1c2a9e-03bd-4c57-9a10-e2d4b8c7f305' type='chat'><body>Ay me, good night!</body>\
        <received xmlns='urn:xmpp:receipts' id='6f1c2a9e-03bd-4c57-9a10-e2d4b8c7f305'/>\
        <stanza-id xmlns='urn:xmpp:sid:0' by='romeo@x' id='7'/></message>";

    #[test]
    fn the_packed_format_stays_readable() {
        let stored = "89862f8107a0b1c2038b7a6f8002c3ab87820e7f66f62f6616326616ba0f8d84f6c1a2e930dbc475a9012e4d8b7c3f508f4183115833c2b5716ee886cc991e9da185039988";
        let stored = HEXLOWER.decode(stored.as_bytes()).unwrap();
        assert_eq!(unpack("romeo@x", 7, &stored).unwrap(), RECEIPT.as_bytes());
        assert_eq!(pack("romeo@x", 7, RECEIPT.as_bytes()).unwrap(), stored);
        let digest = openssl::sha::sha1(PHRASES[..65].join("\n").as_bytes());
        assert_eq!(
            HEXLOWER.encode(&digest),
            "92eeb2c2c290cafd4f37996a0f5a26a41508dcd0",
            "a phrase has changed"
        );
    }

    #[test]
    fn any_bytes_come_back_unchanged() {
        let check = |owner: &str, xml: &[u8]| {
            assert_eq!(unpack(owner, 7, &pack(owner, 7, xml).unwrap()).unwrap(), xml);
        };
        for at in 0..RECEIPT.len() {
            let (start, end) = RECEIPT.as_bytes().split_at(at);
            check("", start);
            for byte in [0, b'-', b'A', b'f', RAW, PHRASE, u8::MAX] {
                check("romeo@x", &[start, &[byte][..], &end[1..]].concat());
            }
        }
        for length in (0..300).chain([XML_BYTES_MAX]) {
            [b'f', b'z', b'Z', u8::MAX].iter().for_each(|byte| check("x", &vec![*byte; length]));
        }
        let many_runs: Vec<_> = (0..580).map(|n| format!("{:06}", n % 290)).collect();
        check("x", many_runs.join(" ").as_bytes());
        check("x", PHRASES.concat().as_bytes());
        assert_eq!(pack("x", 7, &[0; XML_BYTES_MAX + 1]), None);
    }

    #[test]
    fn a_changed_byte_causes_no_panic_and_no_long_output() {
        let packed = pack("romeo@x", 7, RECEIPT.as_bytes()).unwrap();
        for at in 0..packed.len() {
            for byte in 0..=u8::MAX {
                let changed = [&packed[..at], &[byte][..], &packed[at + 1..]].concat();
                let Some(xml) = unpack("romeo@x", 7, &changed) else { continue };
                assert_eq!(unpack("romeo@x", 7, &pack("romeo@x", 7, &xml).unwrap()), Some(xml));
            }
        }
    }

    #[test]
    fn damaged_input_is_refused() {
        let inputs: [&[u8]; 6] =
            [&[RAW, 2, 0], &[HEX_RUN], &[UUID, 0], &[REPEAT, 0], &[u8::MAX], &[PHRASE; 200]];
        for packed in inputs {
            assert_eq!(unpack("x", 7, packed), None);
        }
    }
}
