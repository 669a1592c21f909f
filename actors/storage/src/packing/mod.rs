//! A lossless encoding of short messages. Zstandard saves little on them, because they consist of
//! fixed markup and random ids.
//!
//! With Zstandard alone, the archives and their indexes in PostgreSQL take 2,396 bytes for an
//! encrypted chat message with its receipt and marker, and 1,425 without encryption. This format
//! reduces that to 1,781 and 1,003 bytes. `postgres/tests/sizes.rs` has the workload.
//!
//! A message is a list of [`symbols`] in fixed Huffman codes. A symbol is a byte, a phrase, or the
//! start of a run such as a key.

mod bits;
mod symbols;

use std::cmp::Reverse;
use std::sync::LazyLock;

use bits::{BitReader, BitWriter};
use symbols::{
    BASE64_RUN, CLASSES, CODES, Class, DOMAIN, HEX_RUN, MARKUP, NEXT_MARKUP, OWNER, PHRASE,
    PHRASES, REPEAT, STANZA_ID, UUID,
};

const POSITION_BITS: usize = 12;
/// Longer messages are not packed.
const XML_BYTES_MAX: usize = 1 << POSITION_BITS;
const LENGTH_BITS: usize = 8;
/// Shorter runs save nothing.
const RUN_BYTES_MIN: usize = 6;
/// A multiple of four, so the length of the last run of Base64 determines the padding.
const RUN_BYTES_MAX: usize = 252;
/// The first bytes of a run decide whether it saves space.
const SAMPLE_BYTES_MAX: usize = 32;

const UUID_BYTES: usize = 36;
const UUID_HYPHENS: [usize; 4] = [8, 13, 18, 23];

/// A phrase with its symbol.
type Phrase<'a> = (usize, &'a [u8]);

/// For each byte, the phrases that begin with it, the longest first.
static PHRASES_BY_START: LazyLock<Vec<Vec<Phrase<'static>>>> = LazyLock::new(|| {
    let mut phrases: Vec<Phrase<'static>> = (PHRASE..)
        .zip(PHRASES.iter().map(|(_, text)| text.as_bytes()))
        .collect();
    phrases.sort_by_key(|(_, text)| Reverse(text.len()));
    (0..=u8::MAX)
        .map(|start| {
            phrases
                .iter()
                .copied()
                .filter(|(_, text)| text[0] == start)
                .collect()
        })
        .collect()
});

/// The text of [`DOMAIN`].
fn domain(owner: &str) -> &[u8] {
    &owner.as_bytes()[owner.find('@').unwrap_or_default()..]
}

/// Appends the text of [`STANZA_ID`].
fn write_stanza_id(owner: &str, id: u64, xml: &mut Vec<u8>) {
    for part in [
        "<stanza-id xmlns='urn:xmpp:sid:0' by='",
        owner,
        "' id='",
        &id.to_string(),
        "'/></message>",
    ] {
        xml.extend_from_slice(part.as_bytes());
    }
}

/// The padding after so many digits of Base64.
fn padding(digits: usize) -> &'static [u8] {
    &b"==="[..digits.next_multiple_of(4) - digits]
}

/// Digits that need fewer than eight bits.
struct Alphabet {
    digits: &'static [u8],
    bits: usize,
    /// The value of each byte that is a digit.
    values: [Option<u8>; 256],
}

static HEX: Alphabet = Alphabet::new(b"0123456789abcdef");
static BASE64: Alphabet =
    Alphabet::new(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/");

impl Alphabet {
    const fn new(digits: &'static [u8]) -> Self {
        let mut values = [None::<u8>; 256];
        let mut at = 0_usize;
        while at < digits.len() {
            values[digits[at] as usize] = Some(at as u8);
            at += 1;
        }
        Self {
            digits,
            bits: digits.len().ilog2() as usize,
            values,
        }
    }

    fn has(&self, byte: u8) -> bool {
        self.values[usize::from(byte)].is_some()
    }

    /// Writes the digits of a text. Skips all other bytes.
    fn write(&self, text: &[u8], packed: &mut BitWriter) {
        for value in text
            .iter()
            .filter_map(|byte| self.values[usize::from(*byte)])
        {
            packed.write(value.into(), self.bits);
        }
    }

    /// Reads `count` digits, four at a time. `None`: the input ends too early.
    fn read(&self, count: usize, packed: &mut BitReader<'_>, xml: &mut Vec<u8>) -> Option<()> {
        let end = xml.len() + count;
        while xml.len() < end {
            let values = packed.read(self.bits * (end - xml.len()).min(4))?;
            let digit =
                |at: usize| self.digits[(values >> (at * self.bits)) & (self.digits.len() - 1)];
            xml.extend_from_slice(&[digit(0), digit(1), digit(2), digit(3)]);
        }
        xml.truncate(end);
        Some(())
    }
}

/// The state that the earlier symbols of a message leave for the next one.
#[derive(Clone, Copy)]
struct Context {
    class: Class,
    next_markup: usize,
}

impl Context {
    const START: Self = Self {
        class: Class::Tag,
        next_markup: MARKUP,
    };

    /// The code word of the next symbol, and its length in bits.
    fn encode(&mut self, symbol: usize) -> (usize, usize) {
        let word = CODES[self.class as usize].words[if symbol == self.next_markup {
            NEXT_MARKUP
        } else {
            symbol
        }];
        self.advance(symbol);
        word
    }

    fn decode(&mut self, packed: &mut BitReader<'_>) -> Option<usize> {
        let symbol = match CODES[self.class as usize].read(packed)? {
            NEXT_MARKUP => self.next_markup,
            symbol => symbol,
        };
        self.advance(symbol);
        Some(symbol)
    }

    fn advance(&mut self, symbol: usize) {
        self.class = CLASSES[symbol];
        if (MARKUP..CLASSES.len() - 1).contains(&symbol) {
            self.next_markup = symbol + 1;
        }
    }

    /// The bits that these symbols would take.
    fn cost(mut self, symbols: impl IntoIterator<Item = usize>) -> usize {
        symbols
            .into_iter()
            .map(|symbol| self.encode(symbol).1)
            .sum()
    }
}

/// The symbol and the length of the best run at the start of a text, which may repeat `earlier`.
/// `None`: no run saves space.
fn first_run(text: &[u8], earlier: &[u8], context: Context) -> Option<(usize, usize)> {
    let bytes = || text.iter().copied().take(RUN_BYTES_MAX);
    // A repetition ends where a phrase can begin.
    let repeated = bytes()
        .zip(earlier)
        .take_while(|(a, b)| a == *b && !matches!(a, b'<' | b'\''))
        .count();
    let fits_uuid = |at: usize| {
        if UUID_HYPHENS.contains(&at) {
            text[at] == b'-'
        } else {
            HEX.has(text[at])
        }
    };
    if repeated < UUID_BYTES && text.len() >= UUID_BYTES && (0..UUID_BYTES).all(fits_uuid) {
        return Some((UUID, UUID_BYTES));
    }
    let [hex, base64] =
        [&HEX, &BASE64].map(|alphabet| bytes().take_while(|byte| alphabet.has(*byte)).count());
    let runs = [
        (HEX_RUN, hex, 0, HEX.bits),
        (BASE64_RUN, base64, 1, BASE64.bits),
        (REPEAT, repeated, POSITION_BITS, 0),
    ];
    let savings = runs
        .into_iter()
        .filter(|run| run.1 >= RUN_BYTES_MIN)
        .filter_map(|(symbol, length, fixed_bits, digit_bits)| {
            let sample = length.min(SAMPLE_BYTES_MAX);
            let as_run = context.cost([symbol]) + LENGTH_BITS + fixed_bits + sample * digit_bits;
            Some((
                context
                    .cost(bytes().take(sample).map(usize::from))
                    .checked_sub(as_run)?,
                (symbol, length),
            ))
        });
    savings.max().map(|(_, run)| run)
}

/// Encodes the entry `id` in the archive of `owner`. The entry can have any bytes. `None`: the
/// entry is too long.
pub(super) fn pack(owner: &str, id: u64, xml: &[u8]) -> Option<Vec<u8>> {
    if xml.len() > XML_BYTES_MAX {
        return None;
    }
    let mut stanza_id = Vec::with_capacity(128);
    write_stanza_id(owner, id, &mut stanza_id);
    let own = [
        (OWNER, owner.as_bytes()),
        (DOMAIN, domain(owner)),
        (STANZA_ID, &stanza_id[..]),
    ];
    let mut packed = BitWriter::default();
    let mut context = Context::START;
    let mut at = 0;
    // The latest position of a word, by a hash of its first bytes.
    let mut positions = [0; 251];
    while let rest @ [first, ..] = &xml[at..] {
        let mut phrases = own.iter().chain(&PHRASES_BY_START[usize::from(*first)]);
        let phrase =
            phrases.find(|(_, text)| text.first() == Some(first) && rest.starts_with(text));
        let mut found = phrase.map(|(symbol, text)| (*symbol, text.len()));
        let mut earlier = 0;
        let starts_word = matches!(
            context.class,
            Class::Punctuation | Class::Value | Class::Phrase | Class::Tag
        );
        if found.is_none()
            && starts_word
            && let Some(start) = rest.first_chunk()
        {
            let hash = u32::from_le_bytes(*start) as usize % positions.len();
            earlier = std::mem::replace(&mut positions[hash], at);
            found = first_run(rest, &xml[earlier..at], context);
        }
        let (symbol, length) = found.unwrap_or((usize::from(*first), 1));
        let (word, bits) = context.encode(symbol);
        packed.write(word, bits);
        if matches!(symbol, HEX_RUN | BASE64_RUN | REPEAT) {
            packed.write(length, LENGTH_BITS);
        }
        match symbol {
            HEX_RUN | UUID => HEX.write(&rest[..length], &mut packed),
            BASE64_RUN => {
                BASE64.write(&rest[..length], &mut packed);
                let is_padded = rest[length..].starts_with(padding(length));
                packed.write(is_padded.into(), 1);
                at += if is_padded { padding(length).len() } else { 0 };
            }
            REPEAT => packed.write(earlier, POSITION_BITS),
            _ => {}
        }
        at += length;
    }
    Some(packed.finish())
}

/// Reverses [`pack`]. `None`: the input is damaged.
pub(super) fn unpack(owner: &str, id: u64, packed: &[u8]) -> Option<Vec<u8>> {
    let mut xml = Vec::with_capacity(384 + 2 * packed.len());
    let mut packed = BitReader::new(packed)?;
    let mut context = Context::START;
    while !packed.is_empty() {
        let start = xml.len();
        match context.decode(&mut packed)? {
            byte @ 0..HEX_RUN => xml.push(byte as u8),
            HEX_RUN => HEX.read(packed.read(LENGTH_BITS)?, &mut packed, &mut xml)?,
            BASE64_RUN => {
                BASE64.read(packed.read(LENGTH_BITS)?, &mut packed, &mut xml)?;
                if packed.read(1)? == 1 {
                    xml.extend_from_slice(padding(xml.len() - start));
                }
            }
            UUID => {
                HEX.read(32, &mut packed, &mut xml)?;
                for at in UUID_HYPHENS.iter() {
                    xml.insert(start + at, b'-');
                }
            }
            REPEAT => {
                let length = packed.read(LENGTH_BITS)?;
                let earlier = packed.read(POSITION_BITS)?;
                xml.extend_from_within(
                    (earlier + length <= start).then_some(earlier..earlier + length)?,
                );
            }
            OWNER => xml.extend_from_slice(owner.as_bytes()),
            DOMAIN => xml.extend_from_slice(domain(owner)),
            STANZA_ID => write_stanza_id(owner, id, &mut xml),
            phrase => xml.extend_from_slice(PHRASES[phrase - PHRASE].1.as_bytes()),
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

    /// A receipt with each kind of symbol.
    const RECEIPT: &str = "<message xmlns='jabber:client' to='romeo@x/0a1b2c3d4e' from='zoë@x/Zm9vYmFyYmF6+Q==' \
        id='6f1c2a9e-03bd-4c57-9a10-e2d4b8c7f305' type='chat'><body>Ay me, good night!</body>\
        <received xmlns='urn:xmpp:receipts' id='6f1c2a9e-03bd-4c57-9a10-e2d4b8c7f305'/>\
        <stanza-id xmlns='urn:xmpp:sid:0' by='romeo@x' id='7'/></message>";

    #[test]
    fn the_packed_format_stays_readable() {
        let stored = "cfcdc24f6bf5667377877bd8c09a5730cc9b873f33fb17330b19330bdd870ef1b60f164d87d926ae4b0d70695ae4fb814ad65de631178a00c073beaee83ace3f48b4200401";
        let stored = HEXLOWER.decode(stored.as_bytes()).unwrap();
        assert_eq!(unpack("romeo@x", 7, &stored).unwrap(), RECEIPT.as_bytes());
        assert_eq!(pack("romeo@x", 7, RECEIPT.as_bytes()).unwrap(), stored);
        let words = CODES.each_ref().map(|code| &code.words);
        assert!(words.iter().copied().flatten().all(|(_, bits)| *bits < 32));
        let digest = openssl::sha::sha1(format!("{PHRASES:?}{words:?}").as_bytes());
        assert_eq!(
            HEXLOWER.encode(&digest),
            "4033f3e642b3825b42a12406e58e31845a5495cc",
            "a phrase or a code has changed"
        );
    }

    #[test]
    fn any_bytes_come_back_unchanged() {
        let check = |owner: &str, xml: &[u8]| {
            assert_eq!(
                unpack(owner, 7, &pack(owner, 7, xml).unwrap()).unwrap(),
                xml
            );
        };
        for at in 0..RECEIPT.len() {
            let (start, end) = RECEIPT.as_bytes().split_at(at);
            check("", start);
            for byte in [0, b'-', b'A', b'f', b'=', 0x80, u8::MAX] {
                check("romeo@x", &[start, &[byte][..], &end[1..]].concat());
            }
        }
        for length in (0..300).chain([XML_BYTES_MAX]) {
            for byte in [b'f', b'z', b'Z', u8::MAX].iter() {
                check("x", &vec![*byte; length]);
            }
        }
        let many_runs: Vec<_> = (0..580).map(|n| format!("{:06}", n % 290)).collect();
        check("x", many_runs.join(" ").as_bytes());
        check(
            "x",
            &Vec::from_iter(PHRASES.iter().flat_map(|(_, text)| text.bytes())),
        );
        assert_eq!(pack("x", 7, &[0; XML_BYTES_MAX + 1]), None);
    }

    #[test]
    fn a_changed_byte_causes_no_panic_and_no_long_output() {
        let packed = pack("romeo@x", 7, RECEIPT.as_bytes()).unwrap();
        for at in 0..packed.len() {
            for byte in 0..=u8::MAX {
                let changed = [&packed[..at], &[byte][..], &packed[at + 1..]].concat();
                let Some(xml) = unpack("romeo@x", 7, &changed) else {
                    continue;
                };
                assert_eq!(
                    unpack("romeo@x", 7, &pack("romeo@x", 7, &xml).unwrap()),
                    Some(xml)
                );
            }
        }
    }

    #[test]
    fn damaged_input_is_refused() {
        let stream = |symbols: &[usize], argument_bits: usize| {
            let mut packed = BitWriter::default();
            let mut context = Context::START;
            for (word, bits) in symbols.iter().map(|symbol| context.encode(*symbol)) {
                packed.write(word, bits);
            }
            packed.write((1 << argument_bits) - 1, argument_bits);
            packed.finish()
        };
        let runs = [HEX_RUN, BASE64_RUN, UUID, REPEAT]
            .map(|run| stream(&[run], LENGTH_BITS + POSITION_BITS));
        for packed in runs
            .into_iter()
            .chain([vec![], vec![0], stream(&[MARKUP; 200], 0)])
        {
            assert_eq!(unpack("x", 7, &packed), None);
        }
    }
}
