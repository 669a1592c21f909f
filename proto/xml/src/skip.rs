//! Finds the end of a stanza that exceeds a limit or has malformed XML. Only the attributes that an
//! error needs are kept.
//!
//! A stanza ends when all its elements are closed, or all elements with its own name. Both
//! rules agree for well-formed XML. The second rule also finds the end after an element that
//! lacks its end tag.

use memchr::{memchr, memchr2};

use super::chars::{is_space, not_well_formed, restricted};
use crate::stream::StreamError;

const CDATA: &[u8] = b"![CDATA[";
/// The maximum size of a kept name or attribute in bytes. The longest escaped address fits.
const ATTRIBUTE_BYTES_MAX: usize = 9 * 1024;
/// Names of elements are compared by this number of bytes.
const NAME_BYTES_MAX: usize = 64;

/// A stanza that is being skipped. Only bytes that can end it are examined.
#[derive(Debug, Default)]
pub(super) struct Skipper {
    /// The number of open elements.
    pub(super) depth: u32,
    /// The name of the stanza, once its start tag is complete.
    root: Vec<u8>,
    /// The number of open elements with that name.
    open_roots: u32,
    /// The name in the present tag.
    name: Vec<u8>,
    is_in_name: bool,
    /// Whether comments, processing instructions and a stray `<` in the content are skipped too.
    is_lenient: bool,
    state: ScanState,
}

#[derive(Clone, Copy, Debug, Default)]
enum ScanState {
    /// Between tags.
    #[default]
    Text,
    /// After `<`.
    Opened,
    /// In a start tag. `true`: the last byte was a slash.
    Start(bool),
    /// In an attribute value that ends with this quote.
    Value(u8),
    /// In an end tag.
    End,
    /// In the first bytes of [`CDATA`], after this number of them.
    CdataStart(usize),
    /// After `<!-`.
    CommentStart,
    /// In a CDATA section, a comment or a processing instruction. `>` ends it after `needed` times
    /// the byte `closing`.
    Section { closing: u8, needed: u8, seen: u8 },
}

impl Skipper {
    pub(super) fn new(is_lenient: bool) -> Self {
        Self {
            is_lenient,
            ..Self::default()
        }
    }

    /// Continues with these bytes. Returns the end of the stanza if it is among them.
    ///
    /// # Errors The input is not XML, or XML that XMPP forbids.
    pub(super) fn read(&mut self, bytes: &[u8]) -> Result<Option<usize>, StreamError> {
        let mut at = 0;
        while let Some(found) = self.find(&bytes[at..]) {
            at += found + 1;
            let has_closed = self.step(bytes[at - 1])?;
            if has_closed && (self.depth == 0 || self.open_roots == 0) {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Finds the next byte that changes the state.
    fn find(&mut self, rest: &[u8]) -> Option<usize> {
        if self.is_in_name {
            let len = rest
                .iter()
                .take_while(|byte| !is_space(**byte) && !b"/<>'\"".contains(byte))
                .count();
            self.name
                .extend_from_slice(&rest[..len.min(NAME_BYTES_MAX - self.name.len())]);
            self.is_in_name = len == rest.len();
        }
        match self.state {
            ScanState::Text => memchr(b'<', rest),
            ScanState::End => memchr2(b'>', b'<', rest),
            ScanState::Value(quote) => memchr2(quote, b'<', rest),
            ScanState::Start(_) => {
                let found = rest
                    .iter()
                    .position(|byte| matches!(byte, b'<' | b'>' | b'\'' | b'"'));
                if let Some(last) = rest[..found.unwrap_or(rest.len())].last() {
                    self.state = ScanState::Start(*last == b'/');
                }
                found
            }
            ScanState::Section {
                closing, seen: 0, ..
            } => memchr(closing, rest),
            ScanState::Opened
            | ScanState::CdataStart(_)
            | ScanState::CommentStart
            | ScanState::Section { .. } => (!rest.is_empty()).then_some(0),
        }
    }

    /// Handles that byte. Returns whether an element ended.
    fn step(&mut self, byte: u8) -> Result<bool, StreamError> {
        let has_closed =
            byte == b'>' && matches!(self.state, ScanState::Start(true) | ScanState::End);
        let is_lenient = self.is_lenient && self.depth > 0;
        let section = |closing, needed| ScanState::Section {
            closing,
            needed,
            seen: 0,
        };
        self.state = match (self.state, byte) {
            (ScanState::Section { needed, seen, .. }, b'>') if seen == needed => ScanState::Text,
            (
                ScanState::Section {
                    closing,
                    needed,
                    seen,
                },
                _,
            ) => ScanState::Section {
                closing,
                needed,
                seen: if byte == closing {
                    needed.min(seen + 1)
                } else {
                    0
                },
            },
            (ScanState::Text, _) => ScanState::Opened,
            (_, b'<') if is_lenient => ScanState::Opened,
            (_, b'<') => return Err(not_well_formed("< inside a tag")),
            (ScanState::Opened, b'!') => ScanState::CdataStart(1),
            (ScanState::Opened, b'?') if is_lenient => section(b'?', 1),
            (ScanState::Opened, b'?') => return Err(restricted("processing instruction")),
            (ScanState::Opened, _) => {
                self.name.clear();
                self.name.extend((byte != b'/').then_some(byte));
                self.is_in_name = true;
                if byte == b'/' {
                    ScanState::End
                } else {
                    ScanState::Start(false)
                }
            }
            (ScanState::Start(true), b'>') => ScanState::Text,
            (ScanState::Start(false), b'>') => {
                if self.depth == 0 {
                    self.root.clone_from(&self.name);
                }
                self.depth += 1;
                self.open_roots += u32::from(self.name == self.root);
                ScanState::Text
            }
            (ScanState::Start(_), quote) => ScanState::Value(quote),
            (ScanState::Value(_), _) => ScanState::Start(false),
            (ScanState::End, _) => {
                self.depth = self.depth.saturating_sub(1);
                self.open_roots = self
                    .open_roots
                    .saturating_sub(u32::from(self.name == self.root));
                ScanState::Text
            }
            (ScanState::CdataStart(count), _) if byte == CDATA[count] => {
                if count + 1 == CDATA.len() {
                    section(b']', 2)
                } else {
                    ScanState::CdataStart(count + 1)
                }
            }
            (ScanState::CdataStart(_), _) if !is_lenient => {
                return Err(restricted("comment or document type"));
            }
            (ScanState::CdataStart(1), b'-') => ScanState::CommentStart,
            (ScanState::CommentStart, b'-') => section(b'-', 2),
            (ScanState::CdataStart(_) | ScanState::CommentStart, _) => ScanState::Text,
        };
        Ok(has_closed)
    }
}

/// Reduces a start tag of any size to its name, namespace, addresses, id and type.
#[derive(Debug, Default)]
pub(super) struct StartTag {
    kept: Vec<u8>,
    /// The attributes that are still missing. Empty until the name is complete.
    wanted: Vec<Vec<u8>>,
    /// The present name or attribute, cut off at [`ATTRIBUTE_BYTES_MAX`].
    part: Vec<u8>,
    quote: Option<u8>,
}

impl StartTag {
    /// Continues with these bytes. Returns the reduced tag as an empty element, once
    /// the tag is complete.
    pub(super) fn read(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        for &byte in bytes {
            if self.quote.is_none() && (is_space(byte) || matches!(byte, b'/' | b'>')) {
                if self.kept.is_empty() {
                    self.keep_name();
                }
                if byte == b'>' {
                    return Some([&self.kept[..], b"/>"].concat());
                }
                continue;
            }
            if self.part.len() < ATTRIBUTE_BYTES_MAX {
                self.part.push(byte);
            }
            match self.quote {
                Some(quote) if quote == byte => self.end_attribute(),
                None if matches!(byte, b'\'' | b'"') => self.quote = Some(byte),
                _ => {}
            }
        }
        None
    }

    fn keep_name(&mut self) {
        self.kept = std::mem::take(&mut self.part);
        let declaration = match memchr(b':', &self.kept).and_then(|colon| self.kept.get(1..colon)) {
            Some(prefix) => [b"xmlns:", prefix, b"="].concat(),
            None => b"xmlns=".to_vec(),
        };
        self.wanted = ["to=", "from=", "id=", "type="]
            .into_iter()
            .map(Vec::from)
            .chain([declaration])
            .collect();
    }

    fn end_attribute(&mut self) {
        let found = self
            .wanted
            .iter()
            .position(|name| self.part.starts_with(name));
        if let Some(index) = found.filter(|_| self.part.len() < ATTRIBUTE_BYTES_MAX) {
            self.wanted.swap_remove(index);
            self.kept.push(b' ');
            self.kept.extend_from_slice(&self.part);
        }
        self.part.clear();
        self.quote = None;
    }
}

#[cfg(test)]
mod tests {
    use crate::limits::Limits;
    use crate::reader::{Event, Reader};
    use crate::stanza::{Kind, MessageType};
    use crate::stream::{Profile, StreamCondition, StreamError};

    const OPEN: &str =
        "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>";

    /// The events of a reader that skips `text` inside an open stream, in chunks of that size.
    fn skipped(text: &str, size: usize) -> (Vec<Event>, Option<StreamError>) {
        let mut reader = Reader::new(&Limits {
            stanza_bytes_max: 10_000,
        });
        reader.skip_oversized(Profile::Client);
        let mut events = Vec::new();
        let whole = format!("{OPEN}{text}");
        for mut chunk in whole.as_bytes().chunks(size) {
            loop {
                match reader.read(&mut chunk) {
                    Ok(Some(event)) => events.push(event),
                    Ok(None) => break,
                    Err(error) => return (events, Some(error)),
                }
            }
        }
        events.remove(0);
        (events, None)
    }

    #[test]
    fn a_stanza_over_the_limit_is_skipped_and_its_head_is_known() {
        let long = "a".repeat(10_000);
        for (text, id) in [
            (
                format!(
                    "<message to='juliet@capulet.lit' id='1' type='chat'><body>{long}</body></message>"
                ),
                Some("1"),
            ),
            (
                format!(
                    "<message to='juliet@capulet.lit' id='1'  type = \"chat\" a='{long}'><b/></message>"
                ),
                Some("1"),
            ),
            (
                format!("<message to='juliet@capulet.lit' type='chat' id='{long}'/>"),
                None,
            ),
            (
                format!(
                    "<message to='juliet@capulet.lit' type='chat' id='1'>{}</message>",
                    "<a><b c='/>'/></a>".repeat(1_000)
                ),
                Some("1"),
            ),
            (
                format!(
                    "<message to='juliet@capulet.lit' type='chat' id='1'><![CDATA[{long}]]</message>]]]></message>"
                ),
                Some("1"),
            ),
            (
                format!(
                    "<message to='juliet@capulet.lit' type='chat' id='1'>{long}{}{}</message>",
                    "<a>".repeat(4_000),
                    "</a>".repeat(4_000)
                ),
                Some("1"),
            ),
        ] {
            for size in [1, 7, 9_999, 10_001, 1_000_000] {
                let (events, error) = skipped(&format!("<presence/>{text}<presence/>"), size);
                assert_eq!(error, None, "{size}");
                let [
                    Event::Stanza(_),
                    Event::Skipped(stanza, bytes, _),
                    Event::Stanza(_),
                ] = events.as_slice()
                else {
                    panic!("{size}: {} events", events.len());
                };
                assert_eq!((*bytes, stanza.id.as_deref()), (text.len(), id));
                assert_eq!(stanza.to.as_ref().unwrap().as_str(), "juliet@capulet.lit");
                assert_eq!(
                    (stanza.kind, stanza.inner.len()),
                    (Kind::Message(MessageType::Chat), 0)
                );
            }
        }
    }

    #[test]
    fn not_everything_over_the_limit_is_skipped() {
        let long = "a".repeat(10_000);
        for (text, condition) in [
            (
                format!("<message><body>{}</body></message>", "a".repeat(5_000_000)),
                StreamCondition::PolicyViolation,
            ),
            (format!("<{long}/>"), StreamCondition::PolicyViolation),
            (
                format!("<auth xmlns='urn:other'>{long}</auth>"),
                StreamCondition::PolicyViolation,
            ),
            (
                format!("<message from='@'>{long}</message>"),
                StreamCondition::InvalidFrom,
            ),
            (
                format!("<message>{long}<!-- --></message>"),
                StreamCondition::RestrictedXml,
            ),
            (
                format!("<message>{long}<?php ?></message>"),
                StreamCondition::RestrictedXml,
            ),
            (
                format!("<message>{long}<a b='<'/></message>"),
                StreamCondition::NotWellFormed,
            ),
        ] {
            for size in [4_096, 10_001, 10_000_000] {
                let (_, error) = skipped(&text, size);
                assert_eq!(
                    error.map(|error| error.condition),
                    Some(condition),
                    "{size} {}",
                    &text[..30]
                );
            }
        }
    }
}
