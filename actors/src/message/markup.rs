//! Replaces repeated markup and addresses in one frame with references.
//!
//! The unit is a *token*: an address, whole numbers of a record, or a part of a tag with a whole attribute value.
//! Text between tags is never replaced.
//! As in HPACK (RFC 7541 §7.1), the size of a frame does not show whether somebody has guessed a part of a value.
//!
//! A shortened payload is [`MARK`] and a list of segments. A segment has a length and so many literal bytes. Then it has the
//! length and the position of a copy, unless it is the last one. Positions count from the start of [`COMMON`], which the
//! expanded payload follows. Numbers are LEB128.

use std::cell::Cell;
use std::ops::Range;
use std::sync::LazyLock;

use memchr::{memchr2, memchr3_iter};

/// No other payload begins with this byte, because it is not the number of a variant.
const MARK: u8 = 0xff;
/// The sizes of the payloads that are shortened, in bytes.
const PAYLOAD_BYTES: Range<usize> = 256..1 << 20;
/// A shorter token does not begin a copy.
const TOKEN_BYTES_MIN: usize = 6;
/// After a large payload, the buffer of a thread shrinks to this size, in bytes.
const BUFFER_BYTES_MAX: usize = 32 << 10;
/// Numbers are searched in so many bytes after a tag or an address.
const NUMBER_BYTES_MAX: usize = 64;
const INDEX_BITS: u32 = 11;

/// Frequent markup. It is a part of the format, so a change needs a new version of the records.
const COMMON: &[u8] = include_bytes!("markup.txt");

/// The position of each token of [`COMMON`], by its hash.
static COMMON_INDEX: LazyLock<[u32; 1 << INDEX_BITS]> = LazyLock::new(|| {
    let mut index = [0; 1 << INDEX_BITS];
    for_each_token(COMMON, |token| index[hash(&COMMON[token.clone()])] = token.start as u32);
    index
});

/// Calls `work` with a buffer that contains [`COMMON`].
fn with_buffer<R>(work: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    thread_local! {
        static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    let mut buffer = BUFFER.take();
    if buffer.is_empty() {
        buffer.extend_from_slice(COMMON);
    }
    let result = work(&mut buffer);
    buffer.truncate(COMMON.len());
    buffer.shrink_to(BUFFER_BYTES_MAX);
    BUFFER.set(buffer);
    result
}

/// Shortens the payload that begins at `start`, if possible.
pub(super) fn shorten(frame: &mut Vec<u8>, start: usize) {
    if !PAYLOAD_BYTES.contains(&(frame.len() - start)) {
        return;
    }
    with_buffer(|all| {
        all.extend_from_slice(&frame[start..]);
        frame.truncate(start);
        frame.push(MARK);
        write_segments(all, frame);
        if frame.len() - start >= all.len() - COMMON.len() {
            frame.truncate(start);
            frame.extend_from_slice(&all[COMMON.len()..]);
        }
    });
}

/// Calls `read` with the original payload. A damaged payload is passed unchanged, and cannot be decoded.
pub(super) fn with_expanded<R>(payload: &[u8], read: impl FnOnce(&[u8]) -> R) -> R {
    let Some((&MARK, segments)) = payload.split_first() else { return read(payload) };
    with_buffer(|all| match read_segments(segments, all) {
        Some(()) => read(&all[COMMON.len()..]),
        None => read(payload),
    })
}

fn write_segments(all: &[u8], out: &mut Vec<u8>) {
    let (payload, mut index) = (&all[COMMON.len()..], *COMMON_INDEX);
    // The last copy is not written yet, because the next token can extend it. It ends at `done` in the payload.
    let (mut copy, mut done) = (0..0, 0);
    let mut write = |copy: &Range<usize>, literal: &[u8]| {
        if !copy.is_empty() {
            write_number(copy.len(), out);
            write_number(copy.start, out);
        }
        write_number(literal.len(), out);
        out.extend_from_slice(literal);
    };
    for_each_token(payload, |Range { start, end }| {
        let token = &payload[start..end];
        // A copy must not overlap its source.
        if start == done
            && !copy.is_empty()
            && all[copy.end..COMMON.len() + done - copy.len()].starts_with(token)
        {
            (copy.end, done) = (copy.end + token.len(), end);
        } else if token.len() >= TOKEN_BYTES_MIN {
            let position = COMMON.len() + start;
            let earlier = std::mem::replace(&mut index[hash(token)], position as u32) as usize;
            if all[earlier..position].starts_with(token) {
                write(&copy, &payload[done..start]);
                (copy, done) = (earlier..earlier + token.len(), end);
            }
        }
    });
    write(&copy, &payload[done..]);
}

fn read_segments(mut segments: &[u8], all: &mut Vec<u8>) -> Option<()> {
    loop {
        let length = read_number(&mut segments)?;
        all.extend_from_slice(segments.split_off(..length)?);
        if segments.is_empty() {
            return Some(());
        }
        let (length, start) = (read_number(&mut segments)?, read_number(&mut segments)?);
        if start + length > all.len() || all.len() + length > COMMON.len() + PAYLOAD_BYTES.end {
            return None;
        }
        all.extend_from_within(start..start + length);
    }
}

/// Finds tokens in any bytes. They are in order and do not overlap.
fn for_each_token(bytes: &[u8], mut take: impl FnMut(Range<usize>)) {
    let mut done = 0;
    for_each_tag_or_address(bytes, |token| {
        if done < token.start && number_length(bytes[done]).is_some() {
            split_numbers(&bytes[..token.start.min(done + NUMBER_BYTES_MAX)], done, &mut take);
        }
        done = token.end;
        take(token);
    });
}

/// The length of the number that begins with this byte in a record. `None`: the byte can belong to XML.
fn number_length(first: u8) -> Option<usize> {
    match first {
        0..b'\t' => Some(1),
        0xfb..=0xfd => Some(1 + (2 << (first - 0xfb))),
        _ => None,
    }
}

/// Finds adjacent numbers from `start` on. A number of 64 bits is a time or an id, and begins a new token.
fn split_numbers(bytes: &[u8], mut start: usize, take: &mut impl FnMut(Range<usize>)) {
    let after = |at: usize| Some(at + number_length(*bytes.get(at)?)?).filter(|end| *end <= bytes.len());
    while start < bytes.len() {
        let Some(mut end) = after(start) else {
            start += 1;
            continue;
        };
        while let Some(next) = after(end).filter(|next| next - end <= size_of::<u64>()) {
            end = next;
        }
        take(start..end);
        start = end;
    }
}

fn for_each_tag_or_address(bytes: &[u8], mut take: impl FnMut(Range<usize>)) {
    let mut done = 0;
    while let Some(found) = memchr2(b'<', b'@', &bytes[done..]).map(|offset| done + offset) {
        if bytes[found] == b'<' {
            done = split_tag(bytes, found, &mut take);
            continue;
        }
        // An address and its length lie between the tags of two options. XML has neither of these bytes.
        let is_bound = |byte: &u8| matches!(byte, 0 | 1 | b'<' | b'>');
        let start = bytes[done..found].iter().rposition(is_bound).map(|offset| done + offset);
        let Some(length) = bytes[found..].iter().position(is_bound) else { return };
        done = found + length;
        if let Some(start) = start.filter(|start| bytes[*start] <= 1 && bytes[done] <= 1) {
            take(start..done);
        }
    }
}

/// Cuts the tag at `tag` before each attribute value, except for a namespace. Returns the end of the tag.
fn split_tag(bytes: &[u8], tag: usize, take: &mut impl FnMut(Range<usize>)) -> usize {
    let mut start = tag;
    for found in memchr3_iter(b'<', b'>', b'=', &bytes[tag + 1..]).map(|offset| tag + 1 + offset) {
        match bytes[found..] {
            [b'<', ..] => return found,
            [b'>', ..] => {
                take(start..found + 1);
                return found + 1;
            }
            [b'=', b'\'' | b'"', ..] if !bytes[..found].ends_with(b"xmlns") => {
                take(start..found + 2);
                start = found + 2;
            }
            _ => {}
        }
    }
    bytes.len()
}

/// Only the length and three samples count. A collision costs some bytes.
fn hash(token: &[u8]) -> usize {
    let samples = [token.first_chunk(), token[token.len() / 2..].first_chunk(), token.last_chunk()];
    let mix = |hash: u32, sample: &[u8; 4]| {
        (hash.rotate_left(5) ^ u32::from_le_bytes(*sample)).wrapping_mul(0x9e37_79b1)
    };
    (samples.into_iter().flatten().fold(token.len() as u32, mix) >> (u32::BITS - INDEX_BITS)) as usize
}

fn write_number(mut number: usize, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_number(bytes: &mut &[u8]) -> Option<usize> {
    let last = bytes.iter().take(3).position(|byte| *byte < 0x80)?;
    Some(bytes.split_off(..=last)?.iter().rfold(0, |number, byte| number << 7 | usize::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shortens a payload, and checks that a receiver restores it.
    fn shortened(payload: &impl AsRef<[u8]>) -> Vec<u8> {
        let mut frame = [&b"header"[..], payload.as_ref()].concat();
        shorten(&mut frame, 6);
        with_expanded(&frame[6..], |read| assert_eq!(read, payload.as_ref()));
        frame.split_off(6)
    }

    #[test]
    fn repeated_tags_and_addresses_cross_once() {
        let stanza =
            "\x01\x12juliet@capulet.lit\0<mood xmlns='urn:example' since='yesterday'><happy/></mood>";
        assert!(shortened(&stanza.repeat(50)).len() < stanza.len() + 50 * 10);
    }

    #[test]
    fn repeated_numbers_cross_once_and_strings_between_them_stay() {
        let size = |record: &[u8]| shortened(&record.repeat(50)).len();
        assert!(size(b"<photo/>\xfd12345678\0\x05\xfdabcdefgh\xfc1234") < 50 * 10);
        assert!(size(b"<photo/>\x01\x1aabcdefghijklmnopqrstuvwxyz\0") > 50 * 26);
    }

    #[test]
    fn the_format_is_stable() {
        let read = with_expanded(b"\xff\x01a\x02\x00\x01b\x03\xf2\x3b\x00", <[u8]>::to_vec);
        assert_eq!(read, b"a<fba<f");
    }

    #[test]
    fn the_size_confirms_no_guess_of_a_text_or_of_a_part_of_a_value() {
        let size = |value: &str, text: &str| {
            let secret = "<slot token='0123456789'/><body>it='s romeo@montague.lit</body>".repeat(5);
            shortened(&format!("\0{secret}\0<slot token='{value}'/><body>{text}</body>\0")).len()
        };
        assert_eq!(size("012345678x", "it='s romeo@montague.lit"), size("xxxxxxxxxx", &"x".repeat(24)));
    }

    #[test]
    fn any_payload_is_restored_and_damage_causes_no_panic() {
        let parts = ["<", ">", "='", "@", "\0", "\x01", "xmlns", "abcdef", "<photo>", "</item></items>"];
        let mut state = 1_u64;
        let mut below = |limit: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % limit
        };
        for _ in 0..1_000 {
            let mut bytes = shortened(&(0..200).map(|_| parts[below(parts.len())]).collect::<String>());
            let at = below(bytes.len());
            bytes[at] = below(256) as u8;
            with_expanded(&bytes, |_| ());
        }
    }

    #[test]
    fn a_payload_cannot_expand_beyond_the_limit() {
        shortened(&"<photo>".repeat(PAYLOAD_BYTES.end / 7));
        let bomb = [&[MARK, 0][..], &[127, 0, 0].repeat(10_000)].concat();
        with_expanded(&bomb, |read| assert_eq!(read, bomb));
    }
}
