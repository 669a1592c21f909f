//! Internal elements: those in a namespace that begins with [`ns::INTERNAL`], at any depth.
//!
//! Entities add them to stanzas for each other, and trust them. So the reader removes them from
//! each stanza of a client, a component or another server, and streams write none. Nodes, sites and
//! the store keep them.

use std::borrow::Cow;
use std::sync::LazyLock;

use memchr::memmem::Finder;

use super::Stanza;
use crate::ns;
use crate::skip::Skipper;

static NAMESPACE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(ns::INTERNAL));
static CDATA_END: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("]]>"));

impl Stanza {
    /// The stanza for output, without the internal elements that [`crate::writer`] has written. The
    /// facts stay as they are.
    ///
    /// This runs for each receiver, so it builds no tree. An ordinary stanza costs one search.
    pub fn without_internal(&self) -> Cow<'_, Self> {
        let xml = &self.inner[..];
        if NAMESPACE.find(xml).is_none() {
            return Cow::Borrowed(self);
        }
        let mut kept = Vec::with_capacity(xml.len());
        let mut copied = 0;
        let mut at = 0;
        while let Some(offset) = memchr::memchr(b'<', &xml[at..]) {
            at += offset;
            let rest = &xml[at..];
            if rest.starts_with(b"<![CDATA[") {
                at += CDATA_END.find(rest).unwrap_or(rest.len());
            } else if begins_internal(rest) {
                kept.extend_from_slice(&xml[copied..at]);
                at += Skipper::default()
                    .read(rest)
                    .ok()
                    .flatten()
                    .unwrap_or(rest.len());
                copied = at;
            } else {
                at += 1;
            }
        }
        kept.extend_from_slice(&xml[copied..]);
        let mut stanza = self.clone();
        stanza.inner = kept.into();
        Cow::Owned(stanza)
    }

    /// Removes internal elements in any spelling, and their facts. Parses the children.
    pub(crate) fn remove_internal(&mut self) {
        // The writer resolves prefixes and character references.
        self.set_children(&self.children());
        let children = self.without_internal().children();
        self.set_children(&children);
    }
}

/// Whether the bytes begin with the start tag of an internal element. The writer puts `xmlns`
/// directly after the name.
fn begins_internal(tag: &[u8]) -> bool {
    let name_end = tag
        .iter()
        .take_while(|byte| !matches!(byte, b' ' | b'>'))
        .count();
    let value = tag[name_end..]
        .strip_prefix(b" xmlns=")
        .and_then(|quoted| quoted.get(1..));
    value.is_some_and(|value| value.starts_with(ns::INTERNAL.as_bytes()))
}
