//! Builds trees with the parser of streams, so every accepted stanza has a tree and both
//! count the same costs.

use minidom::Element;
use minidom::rxml::{Namespace, NcName};

use super::chars;
use super::element_parser::{ElementParser, StreamNamespaces, Token};
use super::limits::{Bounds, Cost};
use super::token::{self, Tag};

/// Reads a whole element that this server has written or stored. Returns `None` if
/// the XML is malformed.
///
/// Stored XML can exceed the [limits](super::limits) for its expansion. The tree omits the
/// elements beyond them.
pub fn parse(bytes: &[u8]) -> Option<Element> {
    let mut bytes = bytes.trim_ascii_start();
    if bytes.starts_with(b"<?") {
        bytes = bytes[token::declaration(bytes).ok()??..].trim_ascii_start();
    }
    build(bytes, &StreamNamespaces::new(), |cost| {
        cost.exceeds_stored(bytes.len())
    })
}

/// Reads a stanza in transit. Filters rely on the tree, so it omits nothing of a stanza that a
/// stream has accepted.
pub(crate) fn parse_accepted(bytes: &[u8]) -> Option<Element> {
    build(
        bytes,
        &StreamNamespaces::new(),
        Cost::repeats_long_namespaces,
    )
}

/// Reads an element. Omits each descendant with which the costs would be too high.
pub(super) fn build(
    bytes: &[u8],
    outer: &StreamNamespaces,
    is_too_high: impl Fn(&Cost) -> bool,
) -> Option<Element> {
    let mut parser = ElementParser::default();
    let mut open = Vec::<Element>::new();
    // The number of open elements that the tree omits.
    let mut omitted = 0_usize;
    let mut is_complete = true;
    loop {
        let before = parser.cost;
        let token = parser.next(bytes, outer, &Bounds::LOCAL).ok()??;
        let is_omitted = match token {
            Token::Start(_) => omitted > 0 || !open.is_empty() && is_too_high(&parser.cost),
            Token::End | Token::Text(_) | Token::Cdata(_) => omitted > 0,
        };
        if is_omitted {
            (parser.cost, is_complete) = (before, false);
        }
        match token {
            Token::Start(_) if is_omitted => omitted += 1,
            Token::End if is_omitted => omitted -= 1,
            _ if is_omitted => {}
            Token::Start(tag) => open.push(element(&parser, tag, bytes, outer)?),
            Token::Text(span) => open
                .last_mut()?
                .append_text(chars::text(span.text(bytes)).ok()?),
            Token::Cdata(span) if span.is_empty() => {}
            Token::Cdata(span) => open
                .last_mut()?
                .append_text(chars::normalize_line_ends(span.text(bytes))),
            Token::End => {
                let element = open.pop()?;
                let Some(parent) = open.last_mut() else {
                    if !is_complete {
                        tracing::warn!(
                            bytes = bytes.len(),
                            "a stanza needs too much memory when parsed; some of its elements were omitted"
                        );
                    }
                    return Some(element);
                };
                parent.append_child(element);
            }
        }
    }
}

/// The element of the start tag that the parser has just read.
fn element(
    parser: &ElementParser,
    tag: Tag,
    bytes: &[u8],
    outer: &StreamNamespaces,
) -> Option<Element> {
    let (ns, _) = parser.resolve(bytes, outer, tag.name.prefix)?;
    let mut element = Element::bare(tag.name.local.text(bytes), ns);
    for attribute in parser
        .attributes()
        .iter()
        .filter(|attribute| attribute.declared(bytes).is_none())
    {
        let ns = match attribute.name.prefix.raw(bytes) {
            b"" => Namespace::NONE,
            b"xml" => Namespace::XML,
            _ => parser
                .resolve(bytes, outer, attribute.name.prefix)?
                .0
                .to_owned()
                .into(),
        };
        // The library refuses some rare characters that XML allows in names. That must not hide
        // the other content.
        let Ok(name) = NcName::try_from(attribute.name.local.text(bytes)) else {
            continue;
        };
        element.attrs_mut().insert(
            ns,
            name,
            chars::value(attribute.value.text(bytes)).ok()?.into_owned(),
        );
    }
    Some(element)
}
