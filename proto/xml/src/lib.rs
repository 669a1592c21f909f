//! The XML of XMPP: a strict streaming reader (RFC 6120 §11), a writer, stanzas, errors,
//! namespaces and data forms.
//!
//! This crate does no I/O, and decides nothing about the delivery of a stanza.
//! `muster_proto` builds on it.
//!
//! Begin with the module `stanza`. A `Stanza` keeps its children as shared bytes, so the server can
//! route it without building a tree. `reader` parses the bytes of a stream. `el` and `Build`
//! construct elements, and `ns` has the namespaces.

mod chars;
mod element_parser;
pub mod form;
pub mod framer;
mod head;
pub mod limits;
pub mod ns;
pub mod reader;
mod rewrite;
mod serialized;
mod skip;
pub mod stanza;
pub mod stream;
mod token;
mod tree;
pub mod writer;

use minidom::rxml::{Namespace, NcName};

pub use chars::is_char;
pub use minidom::Element;
pub use rewrite::rewrite;
pub use serialized::Serialized;
pub use tree::parse;

/// Short methods that build an [`Element`].
pub trait Build: Sized {
    /// Adds an attribute without a namespace.
    fn with(self, name: &'static str, value: impl Into<String>) -> Self;
    /// Adds an attribute if there is a value.
    fn with_some(self, name: &'static str, value: Option<impl Into<String>>) -> Self;
    /// Adds a child element.
    fn child(self, child: Element) -> Self;
    /// Adds child elements.
    fn children_of(self, children: impl IntoIterator<Item = Element>) -> Self;
    /// Adds text.
    fn text_of(self, text: impl Into<String>) -> Self;
}

impl Build for Element {
    fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        let name = NcName::try_from(name).expect("attribute names are valid literals");
        self.attrs_mut().insert(Namespace::NONE, name, value.into());
        self
    }

    fn with_some(self, name: &'static str, value: Option<impl Into<String>>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    fn child(mut self, child: Element) -> Self {
        self.append_child(child);
        self
    }

    fn children_of(mut self, children: impl IntoIterator<Item = Element>) -> Self {
        for child in children {
            self.append_child(child);
        }
        self
    }

    fn text_of(mut self, text: impl Into<String>) -> Self {
        let text = text.into();
        if !text.is_empty() {
            self.append_text_node(text);
        }
        self
    }
}

/// An empty element.
pub fn el(name: &'static str, ns: &'static str) -> Element {
    Element::bare(name, ns)
}

#[cfg(test)]
mod expansion_tests;
#[cfg(test)]
mod tests;
