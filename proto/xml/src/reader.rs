//! A strict streaming reader of streams (RFC 6120 §11): it takes bytes and returns headers, stanzas
//! and other elements.
//!
//! Each byte is read once. A stanza that arrives in one piece is not copied except for its
//! children, which stay unparsed. The size of an incomplete stanza is limited.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use minidom::Element;

use super::chars::{self, is_space, limit_exceeded, not_well_formed};
use super::element_parser::{ElementParser, StreamNamespaces};
use super::head;
use super::limits::{Bounds, Limits, Source};
use super::skip::{Skipper, StartTag};
use super::{token, tree};
use crate::ns;
use crate::stanza::{Condition, Parts, Stanza, StanzaError};
use crate::stream::{Profile, StreamCondition, StreamError};

/// The maximum size of a stream header and of elements that are not stanzas, in bytes.
pub const NONZA_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of elements inside an element that is not a stanza. A tree takes some hundred
/// times the memory of its text.
const NONZA_ELEMENTS_MAX: usize = 256;
/// The reader skips this number of bytes of a stanza that exceeds the limit. A longer
/// stanza ends the stream.
const EXCESS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The same limit for a server or component stream, which many users share.
const SHARED_EXCESS_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// A client that leaves more elements open in a skipped stanza loses its stream.
const EXCESS_DEPTH_MAX: u32 = 8_192;
/// The maximum number and total bytes of the namespace declarations in a stream header. Each
/// stanza can need copies.
const HEADER_NAMESPACES_MAX: usize = 32;
const HEADER_NAMESPACE_BYTES_MAX: usize = 512;

/// An event of the stream.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The stream was opened.
    Header(Header),
    /// A message, presence or IQ.
    Stanza(Stanza),
    /// A stanza without its wrong part, the error for the answer, and the text of `to` if that
    /// is not an address.
    Malformed(Stanza, StanzaError, Option<String>),
    /// A stanza of a component or a server, and the text of its `from`, which is not an address.
    InvalidSender(Stanza, String),
    /// The head of a stanza whose content was skipped, its size in bytes, and the reason.
    /// `policy-violation` stands for an exceeded limit. Other reasons are faults in the XML of a
    /// component or a server.
    Skipped(Stanza, usize, StreamError),
    /// Another element.
    Nonza(Element),
    /// The stream was closed.
    End,
}

/// A stream header (RFC 6120 §4.7), not checked yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The local name of the element: `stream`.
    pub name: String,
    /// Its namespace: [`crate::ns::STREAM`].
    pub ns: String,
    /// The content namespace: [`crate::ns::CLIENT`].
    pub content: String,
    /// The domain that the client connects to.
    pub to: Option<String>,
    /// The address that the client gives for itself.
    pub from: Option<String>,
    /// The id of the stream. Clients send none.
    pub id: Option<String>,
    /// The version of XMPP.
    pub version: Option<String>,
    /// The default language of the client's stanzas.
    pub lang: Option<String>,
    /// Whether the element is empty, so that the stream ends with it.
    pub is_empty: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Only white space has arrived.
    Start,
    /// The XML declaration has arrived.
    Declared,
    /// The stream is open.
    Open,
    /// The stream is closed or broken.
    Closed,
}

thread_local! {
    /// The parser for one child of a stream. All readers of a thread share it, so an idle
    /// connection needs none.
    static SHARED_PARSER: Cell<Option<Box<ElementParser>>> = const { Cell::new(None) };
    /// The last start tag of a stream. Most clients send the same tag, and their readers share it.
    static LAST_TAG: RefCell<Arc<StreamTag>> = RefCell::default();
}

/// The parts of the stream's start tag that its children depend on.
#[derive(Debug, Default, PartialEq)]
struct StreamTag {
    /// The element's name with its prefix.
    name: Box<str>,
    namespaces: StreamNamespaces,
}

/// The entry of [`StreamTag::namespaces`] that names the content namespace of a stream which is not
/// a client's. No prefix can be written like this. Stanzas in that namespace are read as if they
/// were in `jabber:client` (RFC 6120 §4.8.3).
pub(super) const CONTENT: &str = "*";

/// Reads one stream.
#[derive(Debug)]
pub struct Reader {
    state: State,
    bounds: Bounds,
    /// The received part of the present child, if the child is incomplete.
    buffer: Vec<u8>,
    /// The state of the parser for this part.
    parser: Option<Box<ElementParser>>,
    tag: Arc<StreamTag>,
    /// The stanza that is being skipped.
    skipped: Option<Box<SkippedStanza>>,
}

/// A stanza that exceeds a limit or has malformed XML.
#[derive(Debug)]
struct SkippedStanza {
    tag: StartTag,
    /// The head, once the start tag is complete.
    stanza: Option<Stanza>,
    invalid_from: Option<String>,
    reason: StreamError,
    bytes: usize,
    skip: Skipper,
}

impl Reader {
    /// A reader of a new stream.
    pub fn new(limits: &Limits) -> Self {
        let bounds = Bounds::new(limits);
        let buffer = Vec::new();
        let tag = Arc::default();
        Self {
            state: State::Start,
            bounds,
            buffer,
            parser: None,
            tag,
            skipped: None,
        }
    }

    /// A reader for elements in separate messages (RFC 7395 §3.3.3), without a stream header.
    pub fn of_messages(limits: &Limits) -> Self {
        let tag = StreamTag {
            name: "".into(),
            namespaces: vec![("".into(), ns::CLIENT.into())],
        };
        Self {
            state: State::Open,
            tag: shared(tag),
            ..Self::new(limits)
        }
    }

    /// Changes the maximum size of a child of the stream. The limit is lower before login.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bounds = self.bounds.with_bytes_max(bytes_max);
    }

    /// The peer has logged in. Stanzas that exceed a limit do not end the stream: see
    /// [`Event::Skipped`].
    pub fn skip_oversized(&mut self, peer: Profile) {
        self.bounds = self.bounds.with_source(Source::Peer(peer));
    }

    /// A start tag that has the name and the namespace declarations of the stream. Another reader
    /// can continue after it.
    pub fn start_tag(&self) -> String {
        let mut tag = format!("<{}", self.tag.name).into_bytes();
        for (prefix, uri) in self
            .tag
            .namespaces
            .iter()
            .filter(|(prefix, _)| &**prefix != CONTENT)
        {
            let colon = if prefix.is_empty() { "" } else { ":" };
            crate::writer::attribute(&format!("xmlns{colon}{prefix}"), uri, &mut tag);
        }
        tag.push(b'>');
        String::from_utf8_lossy(&tag).into_owned()
    }

    /// Whether the stream is open and no part of the next child has arrived.
    #[inline]
    pub fn is_between_stanzas(&self) -> bool {
        self.state == State::Open && self.buffer.is_empty() && self.skipped.is_none()
    }

    /// The number of stored bytes of an incomplete child.
    #[inline]
    pub fn unfinished_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Reads bytes from the front of `input` until an event is complete. Returns `None` when
    /// all bytes are read.
    ///
    /// # Errors The stream cannot continue. Later input is ignored.
    pub fn read(&mut self, input: &mut &[u8]) -> Result<Option<Event>, StreamError> {
        let mut parser = self
            .parser
            .take()
            .or_else(|| SHARED_PARSER.take())
            .unwrap_or_default();
        let result = self.advance(&mut parser, input);
        if matches!(result, Err(_) | Ok(Some(Event::End))) {
            self.state = State::Closed;
            (self.buffer, self.skipped) = (Vec::new(), None);
            parser.reset();
            *input = &[];
        }
        if self.buffer.is_empty() {
            SHARED_PARSER.set(Some(parser));
        } else {
            self.parser = Some(parser);
        }
        result
    }

    fn advance(
        &mut self,
        parser: &mut ElementParser,
        input: &mut &[u8],
    ) -> Result<Option<Event>, StreamError> {
        loop {
            if self.state == State::Closed {
                *input = &[];
                return Ok(None);
            }
            if self.skipped.is_some() {
                return self.skip(parser, input);
            }
            if self.buffer.is_empty() {
                // White space between stanzas keeps the connection alive
                // (RFC 6120 §4.6.1) and is not kept.
                let space = input.iter().take_while(|byte| is_space(**byte)).count();
                *input = &input[space..];
                if input.is_empty() {
                    return Ok(None);
                }
            }
            let before = self.buffer.len();
            let bounds = self.bounds();
            let most = (bounds.bytes_max() + 1).saturating_sub(before);
            let new = &input[..most.min(input.len())];
            if before > 0 {
                self.grow(new);
            }
            let bytes = if before > 0 { &self.buffer } else { new };
            let mut is_too_large = false;
            let read =
                parse_part(self.state, parser, bytes, &bounds, &self.tag).and_then(|found| {
                    let end = found.as_ref().map_or(bytes.len(), |(end, _)| *end);
                    is_too_large = end > bounds.bytes_max();
                    if is_too_large {
                        Err(bounds.too_large())
                    } else {
                        Ok(found)
                    }
                });
            let found = match read {
                Ok(found) => found,
                Err(error) if self.may_skip(parser, bytes, &error, is_too_large) => {
                    return self.begin_to_skip(parser, before, error, input);
                }
                Err(error) => return Err(error),
            };
            let Some((end, found)) = found else {
                if before == 0 {
                    self.grow(new);
                }
                *input = &input[new.len()..];
                return Ok(None);
            };
            let event = self.finish(found, parser, end, new)?;
            *input = &input[end - before..];
            if event.is_some() {
                return Ok(event);
            }
        }
    }

    /// Whether the stream continues after this error in the present child. `is_too_large` says
    /// that the child's size is its only fault so far.
    fn may_skip(
        &self,
        parser: &ElementParser,
        bytes: &[u8],
        error: &StreamError,
        is_too_large: bool,
    ) -> bool {
        if error.condition != StreamCondition::PolicyViolation {
            return self.bounds().is_shared()
                && matches!(bytes, [b'<', first, ..] if first.is_ascii_alphabetic());
        }
        // A client loses its stream for a start tag with too many attributes.
        let has_head = parser.elements > 0 || is_too_large || self.bounds.is_shared();
        self.bounds().source != Source::Unauthenticated && has_head && !bytes.starts_with(b"</")
    }

    /// Starts to skip the present child. `before` bytes of it arrived before `input`.
    fn begin_to_skip(
        &mut self,
        parser: &mut ElementParser,
        before: usize,
        reason: StreamError,
        input: &mut &[u8],
    ) -> Result<Option<Event>, StreamError> {
        let buffer = std::mem::take(&mut self.buffer);
        parser.reset();
        let tag = StartTag::default();
        let skip = Skipper::new(self.bounds.is_shared());
        self.skipped = Some(Box::new(SkippedStanza {
            tag,
            stanza: None,
            invalid_from: None,
            reason,
            bytes: 0,
            skip,
        }));
        if self.skip(parser, &mut &buffer[..before])?.is_some() {
            return Err(not_well_formed("not a start tag"));
        }
        self.skip(parser, input)
    }

    /// Continues to skip a stanza.
    fn skip(
        &mut self,
        parser: &mut ElementParser,
        input: &mut &[u8],
    ) -> Result<Option<Event>, StreamError> {
        let Some(mut excess) = self.skipped.take() else {
            return Ok(None);
        };
        let end = excess.skip.read(input)?;
        let (taken, rest) = input.split_at(end.unwrap_or(input.len()));
        *input = rest;
        excess.bytes += taken.len();
        if excess.stanza.is_none()
            && let Some(tag) = excess.tag.read(taken)
        {
            let Some(head) = self.skipped_head(parser, &tag)? else {
                return Err(excess.reason);
            };
            excess.invalid_from = head.invalid_from;
            excess.stanza = Some(
                Parts {
                    extra: None,
                    ..head.stanza
                }
                .into(),
            );
        }
        let (bytes_max, depth_max) = match self.bounds.is_shared() {
            // Malformed XML may have no end, and the following stanzas would count as its content.
            true if excess.reason.condition != StreamCondition::PolicyViolation => (0, u32::MAX),
            true => (SHARED_EXCESS_BYTES_MAX, u32::MAX),
            false => (EXCESS_BYTES_MAX, EXCESS_DEPTH_MAX),
        };
        if excess.bytes > self.bounds.bytes_max() + bytes_max || excess.skip.depth > depth_max {
            return Err(limit_exceeded("far larger or deeper than a stanza may be"));
        }
        if end.is_some() {
            let Some(stanza) = excess.stanza else {
                return Err(excess.reason);
            };
            return Ok(Some(match excess.invalid_from {
                Some(sender) => Event::InvalidSender(stanza, sender),
                None => Event::Skipped(stanza, excess.bytes, excess.reason),
            }));
        }
        self.skipped = Some(excess);
        Ok(None)
    }

    /// Reads the reduced start tag of a skipped child. On a shared stream, U+FFFD replaces
    /// malformed parts of its values.
    fn skipped_head(
        &self,
        parser: &mut ElementParser,
        tag: &[u8],
    ) -> Result<Option<head::Head>, StreamError> {
        let outer = &self.tag.namespaces;
        let is_shared = self.bounds.is_shared();
        let mut read = |tag: &[u8]| {
            let head = parser
                .read(tag, outer, &Bounds::LOCAL)
                .and_then(|end| match end {
                    Some(_) => head::Head::read(parser, tag, outer, is_shared),
                    None => Ok(None),
                });
            parser.reset();
            head
        };
        match read(tag) {
            Err(_) if is_shared => {
                let is_malformed = |c: char| c == '&' || !chars::is_char(c);
                read(
                    String::from_utf8_lossy(tag)
                        .replace(is_malformed, "\u{fffd}")
                        .as_bytes(),
                )
            }
            head => head,
        }
    }

    fn bounds(&self) -> Bounds {
        let header = self.bounds.with_source(Source::Unauthenticated);
        match self.state {
            State::Start | State::Declared => {
                header.with_bytes_max(header.bytes_max().min(NONZA_BYTES_MAX))
            }
            State::Open | State::Closed => self.bounds,
        }
    }

    /// Stores bytes of an incomplete child. The buffer doubles its size up to the limit.
    fn grow(&mut self, new: &[u8]) {
        let len = self.buffer.len();
        if self.buffer.capacity() - len < new.len() {
            let double = len.min((self.bounds.bytes_max() + 1).saturating_sub(len));
            self.buffer.reserve_exact(new.len().max(double));
        }
        self.buffer.extend_from_slice(new);
    }

    /// Turns a complete child into an event, and prepares the reader for the next.
    fn finish(
        &mut self,
        found: StreamPart,
        parser: &mut ElementParser,
        end: usize,
        new: &[u8],
    ) -> Result<Option<Event>, StreamError> {
        let buffer = std::mem::take(&mut self.buffer);
        let bytes = if buffer.is_empty() {
            &new[..end]
        } else {
            &buffer[..end]
        };
        let event = match found {
            StreamPart::Declaration => {
                self.state = State::Declared;
                None
            }
            StreamPart::Header => {
                self.state = State::Open;
                Some(Event::Header(self.header(parser, bytes)?))
            }
            StreamPart::Footer => Some(Event::End),
            StreamPart::Child => {
                match head::Head::read(
                    parser,
                    bytes,
                    &self.tag.namespaces,
                    self.bounds.is_shared(),
                )? {
                    Some(head) => Some(stanza_event(head, buffer, new, parser.has_internal)),
                    None => Some(Event::Nonza(self.nonza(parser, bytes)?)),
                }
            }
        };
        parser.reset();
        Ok(event)
    }

    fn header(&mut self, parser: &ElementParser, bytes: &[u8]) -> Result<Header, StreamError> {
        let root = &parser.root;
        let mut namespaces = parser.declared(bytes);
        let declared: usize = namespaces
            .iter()
            .map(|(prefix, uri)| prefix.len() + uri.len())
            .sum();
        if namespaces.len() > HEADER_NAMESPACES_MAX || declared > HEADER_NAMESPACE_BYTES_MAX {
            return Err(limit_exceeded(
                "the stream header declares too many or too long namespaces",
            ));
        }
        let default = namespaces.iter_mut().find(|(prefix, _)| prefix.is_empty());
        let content = default.map(|(_, uri)| match &**uri {
            ns::SERVER | ns::COMPONENT => std::mem::replace(uri, ns::CLIENT.into()),
            _ => uri.clone(),
        });
        let content = content.unwrap_or_default();
        if matches!(&*content, ns::SERVER | ns::COMPONENT) {
            namespaces.push((CONTENT.into(), content.clone()));
        }
        self.tag = shared(StreamTag {
            name: root.name.whole().text(bytes).into(),
            namespaces,
        });
        let uri = |prefix: &str| {
            self.tag
                .namespaces
                .iter()
                .find(|(declared, _)| **declared == *prefix)
        };
        let uri = |prefix: &str| {
            uri(prefix)
                .map(|(_, uri)| uri.to_string())
                .unwrap_or_default()
        };
        let mut header = Header {
            name: parser.local_name(bytes).to_owned(),
            ns: uri(root.name.prefix.text(bytes)),
            content: content.into(),
            is_empty: root.is_empty,
            ..Header::default()
        };
        for attribute in &root.attributes {
            let field = match attribute.name.whole().text(bytes) {
                "to" => &mut header.to,
                "from" => &mut header.from,
                "id" => &mut header.id,
                "version" => &mut header.version,
                "xml:lang" => &mut header.lang,
                _ => continue,
            };
            *field = Some(chars::value(attribute.value.text(bytes))?.into_owned());
        }
        Ok(header)
    }

    fn nonza(&self, parser: &ElementParser, bytes: &[u8]) -> Result<Element, StreamError> {
        if bytes.len() > NONZA_BYTES_MAX || parser.elements > NONZA_ELEMENTS_MAX {
            return Err(limit_exceeded(
                "larger than an element may be that is not a stanza",
            ));
        }
        let element = head::text_only_element(parser, bytes)
            .or_else(|| tree::build(bytes, &self.tag.namespaces, |_| false));
        element.ok_or_else(|| {
            StreamError::with_text(StreamCondition::BadFormat, "this cannot be read")
        })
    }
}

/// The event for a complete stanza, which loses its internal elements. Its bytes are in
/// `buffer`, or else in `new`.
fn stanza_event(head: head::Head, buffer: Vec<u8>, new: &[u8], has_internal: bool) -> Event {
    let head::Head {
        mut stanza,
        mut error,
        invalid_from,
        invalid_to,
        inner,
    } = head;
    stanza.inner = inner.into_bytes(buffer, new);
    let mut stanza = Stanza::from(stanza);
    if has_internal {
        stanza.remove_internal();
        if stanza.is_request() && stanza.payload.is_none() {
            // The answer to any unknown namespace (RFC 6120 §8.4).
            error.get_or_insert_with(|| Condition::ServiceUnavailable.into());
        }
    }
    match (invalid_from, error) {
        (Some(sender), _) => Event::InvalidSender(stanza, sender),
        (None, Some(error)) => Event::Malformed(stanza, error, invalid_to),
        (None, None) => Event::Stanza(stanza),
    }
}

/// The same tag, shared with the previous stream if both are equal.
fn shared(tag: StreamTag) -> Arc<StreamTag> {
    LAST_TAG.with_borrow_mut(|last| {
        if **last != tag {
            *last = Arc::new(tag);
        }
        last.clone()
    })
}

/// A complete part of the stream.
enum StreamPart {
    Declaration,
    Header,
    Footer,
    Child,
}

/// Continues to parse a child, the header or the end of the stream. Returns the part and its
/// end, once complete.
fn parse_part(
    state: State,
    parser: &mut ElementParser,
    bytes: &[u8],
    bounds: &Bounds,
    tag: &StreamTag,
) -> Result<Option<(usize, StreamPart)>, StreamError> {
    if bytes[0] != b'<' {
        chars::check(&bytes[..1])?;
        return Err(match state {
            State::Start | State::Declared => not_well_formed("this is not XML"),
            State::Open | State::Closed => {
                StreamError::with_text(StreamCondition::BadFormat, "text between stanzas")
            }
        });
    }
    let Some(second) = bytes.get(1) else {
        return Ok(None);
    };
    Ok(match (state, second) {
        (State::Start, b'?') => {
            token::declaration(bytes)?.map(|end| (end, StreamPart::Declaration))
        }
        (State::Start | State::Declared, b'/') => {
            return Err(not_well_formed("this is not a stream"));
        }
        (State::Start | State::Declared, _) => parser
            .read_header(bytes, bounds)?
            .map(|end| (end, StreamPart::Header)),
        (State::Open | State::Closed, b'/') => match parser.read_footer(bytes)? {
            Some((end, closed)) if closed == tag.name.as_bytes() => Some((end, StreamPart::Footer)),
            Some(_) => {
                return Err(not_well_formed(
                    "the end of another element than the stream",
                ));
            }
            None => None,
        },
        (State::Open | State::Closed, _) => {
            let Some(end) = parser.read(bytes, &tag.namespaces, bounds)? else {
                return Ok(None);
            };
            bounds.check(&parser.cost, end, parser.content_end - parser.root.content)?;
            Some((end, StreamPart::Child))
        }
    })
}
