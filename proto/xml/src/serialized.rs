//! Stored elements that go into a stanza as they are. That costs a small part of
//! the time for a tree.

use crate::chars::is_space;
use crate::element_parser::{ElementParser, StreamNamespaces};
use crate::limits::Bounds;

/// One well-formed element that declares all its namespaces. So it has the same meaning inside
/// any other element.
#[derive(Clone, Copy, Debug)]
pub struct Serialized<'a>(&'a [u8]);

impl<'a> Serialized<'a> {
    /// Checks stored XML. `None`: the XML is damaged, or only [`parse`](crate::parse) can
    /// read it correctly.
    pub fn check(xml: &'a [u8]) -> Option<Self> {
        if !xml.starts_with(b"<") {
            return None;
        }

        let mut parser = ElementParser::default();
        let end = parser
            .read(xml, &StreamNamespaces::new(), &Bounds::LOCAL)
            .ok()??;

        let declares_default = parser
            .root
            .attributes
            .iter()
            .any(|it| it.name.whole().raw(xml) == b"xmlns");
        let is_whole = end == xml.len() && !parser.cost.exceeds_stored(xml.len());
        (declares_default && is_whole).then_some(Self(xml))
    }

    /// The XML of the element.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// As [`Stanza::tags`](crate::stanza::Stanza::tags).
    pub fn tags(self, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
        tags(self.0, name)
    }
}

/// The bytes after the name of each start tag with this local name.
pub(crate) fn tags<'a>(xml: &'a [u8], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    memchr::memmem::find_iter(xml, name).filter_map(move |at| {
        let before = xml[..at].last()?;
        let rest = &xml[at + name.len()..];
        let ends_name = rest
            .first()
            .is_some_and(|next| is_space(*next) || matches!(next, b'/' | b'>'));
        (matches!(before, b'<' | b':') && ends_name).then_some(rest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_complete_element_with_its_namespaces_passes() {
        let passes = |xml: &str| Serialized::check(xml.as_bytes()).is_some();
        assert!(passes("<a xmlns='urn:a'><b>&amp;</b></a>"));
        assert!(passes("<p:a xmlns:p='urn:p' xmlns=''><b/></p:a>"));

        let without_namespace = [
            "<a/>",
            "<p:a xmlns:p='urn:p'><b/></p:a>",
            "<a xmlns='urn:a'><p:b/></a>",
        ];
        let not_one_element = [
            "",
            "<a xmlns='urn:a'>",
            "<a xmlns='urn:a'/><b/>",
            "<a xmlns='urn:a'/></item>",
        ];
        let damaged = [
            "<a xmlns='urn:a'>&x;</a>",
            "<a xmlns='urn:a'>\u{1}</a>",
            "<a xmlns='urn:a'><b></a></b>",
        ];
        for xml in [&without_namespace[..], &not_one_element, &damaged].concat() {
            assert!(!passes(xml), "{xml}");
        }
        assert!(Serialized::check(b"<a xmlns='urn:a'>\xff</a>").is_none());
        assert!(Serialized::check(b"<a xmlns='urn:a' b='\xff'/>").is_none());
    }
}
