//! The tokens of XML: their ends, independent of how the bytes arrive, and the
//! content of start tags.

use memchr::{memchr, memchr2};

use super::chars::{self, is_space, limit_exceeded, not_well_formed, restricted};
use crate::stream::{StreamCondition, StreamError};

/// The maximum length of an XML declaration, in bytes.
const DECLARATION_BYTES_MAX: usize = 256;

/// The bytes `start..end` of the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) start: usize,
    pub(super) end: usize,
}

impl Span {
    /// The bytes as text. This checks again that they are UTF-8, so comparisons use [`Span::raw`].
    pub(super) fn text(self, bytes: &[u8]) -> &str {
        text(self.raw(bytes))
    }

    /// The bytes of the span.
    pub(super) fn raw(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.start..self.end]
    }

    /// Whether both have the same bytes. Empty prefixes are common, and their comparison
    /// as slices is slow.
    pub(super) fn equals(self, other: Self, bytes: &[u8]) -> bool {
        self.is_empty() && other.is_empty() || self.raw(bytes) == other.raw(bytes)
    }

    pub(super) fn is_empty(self) -> bool {
        self.start == self.end
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("bytes of a token are checked when its end is found")
}

/// The kind of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Start,
    End,
    Text,
    Cdata,
}

/// The progress in the search for the end of the present token. So each byte is examined once, also
/// if bytes arrive one by one.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// The token does not end before this position.
    scanned: usize,
    /// The bytes before this position are legal characters.
    checked: usize,
    /// The open quote in a tag.
    quote: Option<u8>,
}

impl Search {
    /// Finds the token that starts at `at`: its kind and its end. `None` if bytes are missing.
    ///
    /// # Errors The bytes cannot become a token.
    pub(super) fn token(
        &mut self,
        bytes: &[u8],
        at: usize,
    ) -> Result<Option<(Kind, usize)>, StreamError> {
        self.scanned = self.scanned.max(at);
        let found = self.delimit(bytes, at);
        // All bytes are checked before the token is used, and before the reader waits for more.
        let end = match found {
            Ok(Some((_, end))) => end,
            Ok(None) => bytes.len(),
            Err(_) => self.scanned,
        };
        let from = self.checked.max(at).min(end);
        self.checked = from + chars::check(&bytes[from..end])?;
        if let Ok(Some((_, end))) = found {
            chars::check_complete(end - self.checked)?;
            (self.scanned, self.quote) = (end, None);
        }
        found
    }

    fn delimit(&mut self, bytes: &[u8], at: usize) -> Result<Option<(Kind, usize)>, StreamError> {
        const CDATA: &[u8] = b"<![CDATA[";
        let token = &bytes[at..];
        Ok(match token {
            [] | [b'<'] => None,
            [b'<', b'?', ..] => return Err(restricted("processing instruction")),
            [b'<', b'!', ..] if token.starts_with(CDATA) => {
                // The two brackets may have arrived before.
                let from = (at + CDATA.len()).max(self.scanned.saturating_sub(2));
                let end = bytes[from..]
                    .windows(3)
                    .position(|three| three == b"]]>")
                    .map(|found| from + found + 3);
                self.scanned = bytes.len();
                end.map(|end| (Kind::Cdata, end))
            }
            [b'<', b'!', ..] if CDATA.starts_with(token) => None,
            [b'<', b'!', b'[', ..] => return Err(not_well_formed("not a CDATA section")),
            [b'<', b'!', ..] => return Err(restricted("comment or document type")),
            [b'<', second, ..] => {
                let kind = if *second == b'/' {
                    Kind::End
                } else {
                    Kind::Start
                };
                self.tag_end(bytes, at)?.map(|end| (kind, end))
            }
            _ => {
                let end = memchr(b'<', &bytes[self.scanned..]).map(|found| self.scanned + found);
                self.scanned = bytes.len();
                end.map(|end| (Kind::Text, end))
            }
        })
    }

    fn tag_end(&mut self, bytes: &[u8], at: usize) -> Result<Option<usize>, StreamError> {
        let mut from = self.scanned.max(at + 1);
        loop {
            let rest = &bytes[from..];
            let next = match self.quote {
                Some(quote) => memchr2(quote, b'<', rest),
                None => rest
                    .iter()
                    .position(|byte| matches!(byte, b'<' | b'>' | b'\'' | b'"')),
            };
            self.scanned = next.map_or(bytes.len(), |offset| from + offset);
            let Some(byte) = bytes.get(self.scanned) else {
                return Ok(None);
            };
            from = self.scanned + 1;
            match (byte, self.quote) {
                (b'<', _) => return Err(not_well_formed("< inside a tag")),
                (b'>', _) => return Ok(Some(from)),
                (_, Some(_)) => self.quote = None,
                (quote, None) => self.quote = Some(*quote),
            }
        }
    }
}

/// A name with its prefix, which may be empty.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Name {
    pub(super) prefix: Span,
    pub(super) local: Span,
}

impl Name {
    /// Prefix, colon and local name as written.
    pub(super) fn whole(self) -> Span {
        let start = if self.prefix.is_empty() {
            self.local.start
        } else {
            self.prefix.start
        };
        Span {
            start,
            end: self.local.end,
        }
    }
}

/// An attribute as written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attribute {
    pub(super) name: Name,
    /// The value between the quotes, not normalised yet.
    pub(super) value: Span,
    /// The attribute from the first byte of its name to its closing quote.
    pub(super) whole: Span,
}

impl Attribute {
    /// The prefix that the attribute declares, if it is a declaration. The default namespace
    /// has an empty prefix.
    pub(super) fn declared(&self, bytes: &[u8]) -> Option<Span> {
        match (self.name.prefix.raw(bytes), self.name.local.raw(bytes)) {
            (b"", b"xmlns") => Some(Span::default()),
            (b"xmlns", _) => Some(self.name.local),
            _ => None,
        }
    }
}

/// The content of a start tag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tag {
    pub(super) name: Name,
    /// Whether it ends with `/>`.
    pub(super) is_empty: bool,
}

/// Reads the start tag at `span`. Its attributes replace the content of `attributes`.
///
/// # Errors
/// `not-well-formed`, `restricted-xml` for entities, or `policy-violation` for too many attributes.
pub(super) fn start_tag(
    bytes: &[u8],
    span: Span,
    attributes: &mut Vec<Attribute>,
    attributes_max: usize,
) -> Result<Tag, StreamError> {
    attributes.clear();
    let is_empty = bytes[..span.end].ends_with(b"/>") && span.end - span.start > 2;
    let end = span.end - if is_empty { 2 } else { 1 };
    let name = name(bytes, span.start + 1, end)?;
    let mut at = name.local.end;
    loop {
        let next = skip_space(bytes, at, end);
        if next == end {
            return Ok(Tag { name, is_empty });
        }
        if next == at {
            return Err(not_well_formed("no space before an attribute"));
        }
        if attributes.len() == attributes_max {
            return Err(limit_exceeded("too many attributes"));
        }
        let attribute = attribute(bytes, next, end)?;
        at = attribute.whole.end;
        attributes.push(attribute);
    }
}

/// Reads the end tag at `span`. Returns its name as written.
///
/// # Errors
/// `not-well-formed`.
pub(super) fn end_tag(bytes: &[u8], span: Span) -> Result<&[u8], StreamError> {
    let name = name(bytes, span.start + 2, span.end - 1)?;
    if skip_space(bytes, name.local.end, span.end - 1) != span.end - 1 {
        return Err(not_well_formed("attributes in an end tag"));
    }
    Ok(name.whole().raw(bytes))
}

/// Reads the attribute that starts at `at`.
///
/// # Errors
/// As [`start_tag`].
pub(super) fn attribute(bytes: &[u8], at: usize, end: usize) -> Result<Attribute, StreamError> {
    let name = name(bytes, at, end)?;
    let equals = skip_space(bytes, name.local.end, end);
    if equals == end || bytes[equals] != b'=' {
        return Err(not_well_formed("an attribute without a value"));
    }
    let open = skip_space(bytes, equals + 1, end);
    let quote = *bytes[..end]
        .get(open)
        .ok_or_else(|| not_well_formed("an attribute without a value"))?;
    if !matches!(quote, b'\'' | b'"') {
        return Err(not_well_formed("an attribute's value without quotes"));
    }
    let start = open + 1;
    let len = memchr(quote, &bytes[start..end]);
    let close = start + len.ok_or_else(|| not_well_formed("a quote that does not close"))?;
    let value = Span { start, end: close };
    if bytes[start..close].contains(&b'&') {
        chars::value(value.text(bytes))?;
    }
    Ok(Attribute {
        name,
        value,
        whole: Span {
            start: at,
            end: close + 1,
        },
    })
}

fn name(bytes: &[u8], at: usize, end: usize) -> Result<Name, StreamError> {
    let first = name_part(bytes, at, end)?;
    if first.end == end || bytes[first.end] != b':' {
        return Ok(Name {
            prefix: Span { start: at, end: at },
            local: first,
        });
    }
    Ok(Name {
        prefix: first,
        local: name_part(bytes, first.end + 1, end)?,
    })
}

/// The ASCII bytes that a name can contain. One table access replaces six
/// comparisons for each byte.
const ASCII_NAME: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    while byte < 0x80 {
        table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        byte += 1;
    }
    table
};

fn name_part(bytes: &[u8], at: usize, end: usize) -> Result<Span, StreamError> {
    let ascii = bytes[at..end]
        .iter()
        .take_while(|byte| ASCII_NAME[usize::from(**byte)])
        .count();
    // Nearly every name is ASCII.
    let starts_well = ascii > 0 && !matches!(bytes[at], b'-' | b'.' | b'0'..=b'9');
    let len = match bytes[..end].get(at + ascii) {
        Some(next) if !next.is_ascii() => chars::name_len(text(&bytes[at..end])),
        _ if starts_well => ascii,
        _ => 0,
    };
    if len == 0 {
        Err(not_well_formed("not a name"))
    } else {
        Ok(Span {
            start: at,
            end: at + len,
        })
    }
}

/// The first byte from `at` on that is not white space.
pub(super) fn skip_space(bytes: &[u8], at: usize, end: usize) -> usize {
    at + bytes[at..end]
        .iter()
        .take_while(|byte| is_space(**byte))
        .count()
}

/// Checks the XML declaration (XML 1.0 §2.8). Returns its end, once complete.
pub(super) fn declaration(bytes: &[u8]) -> Result<Option<usize>, StreamError> {
    const OPEN: &[u8] = b"<?xml";
    let start = &bytes[..bytes.len().min(OPEN.len())];
    if !OPEN.starts_with(start) || bytes.get(OPEN.len()).is_some_and(|byte| !is_space(*byte)) {
        return Err(restricted("processing instruction"));
    }
    let bytes = &bytes[..bytes.len().min(DECLARATION_BYTES_MAX)];
    let Some(end) = bytes.windows(2).position(|two| two == b"?>") else {
        chars::check(bytes)?;
        return match bytes.len() {
            DECLARATION_BYTES_MAX => Err(limit_exceeded("a long XML declaration")),
            _ => Ok(None),
        };
    };
    chars::check_complete(end - chars::check(&bytes[..end])?)?;
    let mut at = OPEN.len();
    for (name, required) in [
        ("version", true),
        ("encoding", false),
        ("standalone", false),
    ] {
        let next = skip_space(bytes, at, end);
        let is_here = bytes[next..end].starts_with(name.as_bytes()) && next > at;
        if !is_here && !required {
            continue;
        }
        let attribute = attribute(bytes, next, end)?;
        let value = attribute.value.text(bytes);
        match attribute.name.whole().text(bytes) {
            other if other != name => return Err(not_well_formed("not an XML declaration")),
            "version" if value == "1.0" => {}
            "encoding" if value.eq_ignore_ascii_case("utf-8") => {}
            "encoding" => return Err(StreamCondition::UnsupportedEncoding.into()),
            "standalone" if matches!(value, "yes" | "no") => {}
            _ => return Err(not_well_formed("not an XML declaration of version 1.0")),
        }
        at = attribute.whole.end;
    }
    if skip_space(bytes, at, end) != end {
        return Err(not_well_formed("not an XML declaration"));
    }
    Ok(Some(end + 2))
}
