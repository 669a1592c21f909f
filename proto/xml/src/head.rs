//! Reads the head of a stanza from its start tag, and separates its children as bytes that are
//! valid in any stream.

use std::ops::Range;

use bytes::Bytes;
use jid::Jid;
use minidom::Element;
use minidom::rxml::{Namespace, NcName};

use super::chars;
use super::element_parser::{ElementParser, StreamNamespaces};
use super::writer;
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, Parts, PresenceType, StanzaError};
use crate::stream::{StreamCondition, StreamError};

/// Children up to this size are copied, because that is cheaper than keeping the buffer in
/// which they arrived.
const COPY_BYTES_MAX: usize = 4 * 1024;

/// A stanza without its children.
pub(super) struct Head {
    pub(super) stanza: Parts,
    /// The error in the stanza, if it can be answered.
    pub(super) error: Option<StanzaError>,
    /// The text of `from`, if it is not an address.
    pub(super) invalid_from: Option<String>,
    /// The text of `to`, if it is not an address.
    pub(super) invalid_to: Option<String>,
    pub(super) inner: Inner,
}

/// The children of a stanza.
pub(super) enum Inner {
    /// The children are these bytes of the input.
    At(Range<usize>),
    /// The children with the namespace declarations that they need.
    Declared(Vec<u8>),
}

impl Inner {
    /// The bytes of the children. They come from `buffer` if the stanza is there,
    /// otherwise from `whole`.
    pub(super) fn into_bytes(self, buffer: Vec<u8>, whole: &[u8]) -> Bytes {
        match self {
            Self::At(range) if buffer.is_empty() => Bytes::copy_from_slice(&whole[range]),
            Self::At(range) if range.len() <= COPY_BYTES_MAX => {
                Bytes::copy_from_slice(&buffer[range])
            }
            Self::At(range) => Bytes::from(buffer).slice(range),
            Self::Declared(bytes) => bytes.into(),
        }
    }
}

impl Head {
    /// Reads the start tag of a complete element. `None` if the element is not a stanza.
    ///
    /// # Errors
    /// `invalid-from` if the sender is not a JID, unless many users share the stream.
    pub(super) fn read(
        parser: &mut ElementParser,
        bytes: &[u8],
        outer: &StreamNamespaces,
        is_shared: bool,
    ) -> Result<Option<Self>, StreamError> {
        let name = parser.local_name(bytes);
        if !(parser.root.is_client || is_shared) || !matches!(name, "message" | "presence" | "iq") {
            return Ok(None);
        }
        let mut stanza = Parts::new(Kind::Iq(IqType::Get));
        let mut error = None;
        let mut invalid_from = None;
        let mut invalid_to = None;
        let mut kind = None;
        let mut extra = String::new();
        for attribute in &parser.root.attributes {
            let value = chars::value(attribute.value.text(bytes))?;
            match attribute.name.whole().raw(bytes) {
                b"to" => match Jid::new(&value) {
                    Ok(jid) => stanza.to = Some(jid),
                    Err(reason) => {
                        // The error has the original address as its sender, so that the client can
                        // see which address was wrong.
                        let mut from = Vec::new();
                        writer::attribute("from", &value, &mut from);
                        extra.push_str(&String::from_utf8_lossy(&from));
                        error = Some(StanzaError::from(reason));
                        invalid_to = Some(value.into_owned());
                    }
                },
                b"from" => match Jid::new(&value) {
                    Ok(jid) => stanza.from = Some(jid),
                    // Some libraries write an empty attribute for a missing value.
                    Err(_) if value.is_empty() => {}
                    Err(_) if is_shared => invalid_from = Some(value.into_owned()),
                    Err(_) => return Err(StreamCondition::InvalidFrom.into()),
                },
                b"id" => stanza.id = Some(value.into()),
                b"type" => kind = Some(value),
                b"xml:lang" => stanza.lang = Some(value.into()),
                b"xmlns" => {}
                _ => {
                    extra.push(' ');
                    extra.push_str(attribute.whole.text(bytes));
                }
            }
        }
        let known = Kind::parse(name, kind.as_deref());
        let fallback = fallback(name);
        stanza.kind = known.unwrap_or(fallback);
        (stanza.facts, stanza.payload) = (parser.facts, parser.payload.take());
        stanza.extra = add_stream_namespaces(extra, parser.borrowed, outer);
        let is_request = matches!(stanza.kind, Kind::Iq(IqType::Get | IqType::Set));
        // RFC 6120 §8.2.3.
        let is_bad = known.is_none() || is_request && (stanza.id.is_none() || parser.children != 1);
        let error =
            error.or((is_bad || !parser.root.is_client).then(|| Condition::BadRequest.into()));
        Ok(Some(Self {
            stanza,
            error,
            invalid_from,
            invalid_to,
            inner: inner(parser, bytes),
        }))
    }
}

/// An element that contains only text and no namespaces or references, as in SASL and stream
/// management. `None` if the element must be parsed completely.
pub(super) fn text_only_element(parser: &ElementParser, bytes: &[u8]) -> Option<Element> {
    let text = bytes
        .get(parser.root.content..parser.content_end)
        .unwrap_or_default();
    if parser.elements != 1 || text.iter().any(|byte| matches!(byte, b'&' | b'<' | b'\r')) {
        return None;
    }
    let ns = parser.root.ns.as_deref().unwrap_or(ns::CLIENT);
    let mut element = Element::bare(parser.local_name(bytes), ns);
    for attribute in &parser.root.attributes {
        match attribute.name.prefix.raw(bytes) {
            b"" if attribute.name.local.raw(bytes) == b"xmlns" => {}
            b"" => {
                let name = NcName::try_from(attribute.name.local.text(bytes)).ok()?;
                let value = chars::value(attribute.value.text(bytes)).ok()?.into_owned();
                element.attrs_mut().insert(Namespace::NONE, name, value);
            }
            b"xmlns" => {}
            _ => return None,
        }
    }
    if !text.is_empty() {
        element.append_text_node(std::str::from_utf8(text).ok()?);
    }
    Some(element)
}

/// The kind of a stanza with an unknown type, for the error.
fn fallback(name: &str) -> Kind {
    match name {
        "presence" => Kind::Presence(PresenceType::Available),
        _ => Kind::Iq(IqType::Get),
    }
}

/// Adds the namespace declarations of the stream header that the stanza uses.
fn add_stream_namespaces(
    mut extra: String,
    borrowed: u64,
    outer: &StreamNamespaces,
) -> Option<Box<str>> {
    if borrowed != 0 {
        let mut declarations = Vec::new();
        for (index, (prefix, uri)) in outer.iter().enumerate() {
            if borrowed & (1 << index) != 0 {
                writer::short_attribute(&format!("xmlns:{prefix}"), uri, &mut declarations);
            }
        }
        extra.push_str(&String::from_utf8_lossy(&declarations));
    }
    if extra.is_empty() {
        None
    } else {
        Some(extra.into())
    }
}

fn inner(parser: &ElementParser, bytes: &[u8]) -> Inner {
    let range = parser.root.content..parser.content_end;
    let Some(default) = parser
        .root
        .default
        .as_ref()
        .filter(|_| !parser.undeclared.is_empty())
    else {
        return Inner::At(range);
    };
    let mut inner = Vec::with_capacity(range.len() + 64);
    let mut at = range.start;
    for end_of_name in &parser.undeclared {
        inner.extend_from_slice(&bytes[at..*end_of_name]);
        writer::short_attribute("xmlns", default, &mut inner);
        at = *end_of_name;
    }
    inner.extend_from_slice(&bytes[at..range.end]);
    Inner::Declared(inner)
}
