//! The limits for one child of a stream: its size, its depth, and its expansion.
//!
//! A tree copies the namespace into each element, and the writer declares it again wherever it
//! changes. The parser adds up these costs without building a tree, so a stanza is refused
//! before it causes them.

use super::chars::limit_exceeded;
use crate::stream::{Profile, StreamError};

/// The configured limits for one stanza.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size, in bytes.
    pub stanza_bytes_max: usize,
}

impl Limits {
    /// The limits without a configuration.
    pub const DEFAULT: Self = Self {
        stanza_bytes_max: 256 * 1024,
    };
}

/// The maximum depth of nested elements in a stanza from a peer.
const DEPTH_MAX: u16 = 64;
/// The maximum number of attributes of one element from a peer, including namespace declarations.
const ATTRIBUTES_MAX: u32 = 64;
/// The maximum depth of stored XML, with its wrappers. Writing, cloning and dropping a
/// tree are recursive.
const LOCAL_DEPTH_MAX: u16 = 512;
/// Levels that are reserved for two wrappers of XEP-0297, for example a mention inside
/// an archive result.
const WRAPPER_DEPTH: usize = 6;
/// Bytes that addresses, stamps and wrappers may add to a forwarded stanza on a shared stream.
const WRAPPER_BYTES: usize = 32 * 1024;
/// Bytes that another server may add to the stanza of a client: addresses and stamps.
const STAMP_BYTES: usize = 8 * 1024;
/// Attributes that are reserved for the server: `from`, `to`, `id`, `xml:lang` and `xmlns`.
const STAMP_ATTRIBUTES: usize = 5;
/// The maximum number of namespace declarations in scope, over all depths.
const SCOPES_MAX: usize = 256;

/// A namespace up to this length in bytes can be used any number of times. All namespaces that
/// Muster interprets are shorter.
const NAMESPACE_BYTES_FREE: usize = 128;
/// The limit for namespace bytes beyond [`NAMESPACE_BYTES_FREE`], summed over all
/// elements and attributes.
const LONG_NAMESPACE_BYTES_MAX: usize = 64 * 1024;
/// Repeated declarations may take this multiple of the size of the content, plus
/// [`DECLARATION_BYTES_FREE`].
const DECLARATION_FACTOR: usize = 4;
const DECLARATION_BYTES_FREE: usize = 512;
/// A tree may take this multiple of the size of the content, plus [`TREE_BYTES_FREE`]. A large
/// roster takes about 30 times.
const TREE_FACTOR: usize = 32;
const TREE_BYTES_FREE: usize = 2 * 1024 * 1024;
/// The maximum size of a stanza from another site, and of its tree, in bytes.
const SITE_BYTES_MAX: u32 = 8 << 20;
const SITE_TREE_BYTES_MAX: usize = 64 << 20;

/// The memory for the parts of a [`minidom::Element`], in bytes.
mod memory {
    pub(super) const ELEMENT: usize = 180;
    pub(super) const TEXT: usize = 128;
    /// The unused capacity in the smallest list of children.
    pub(super) const CHILDREN: usize = 360;
    /// One node of a B-tree. Attributes need one, and another one for each of their namespaces.
    pub(super) const MAP: usize = 544;
    pub(super) const ATTRIBUTE: usize = 64;
}

/// The size in bytes of the largest stanza that this server accepts from another one (XEP-0478).
pub fn server_bytes_max(limits: &Limits) -> usize {
    Bounds::new(limits)
        .with_source(Source::Peer(Profile::Server))
        .bytes_max()
}

/// The origin of XML.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A stream before login. An element over a limit ends the stream.
    Unauthenticated,
    /// A stream after login. A stanza over a limit is skipped.
    Peer(Profile),
    /// This server or its store. The parser refuses no expansion.
    Local,
}

/// The limits for one child of a stream. The fields are narrow, because each
/// connection stores them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    bytes_max: u32,
    attributes_max: u32,
    pub(super) depth_max: u16,
    pub(super) source: Source,
}

impl Bounds {
    /// The limits for XML that was accepted before, under any configuration.
    pub(super) const LOCAL: Self = Self {
        bytes_max: u32::MAX,
        attributes_max: u32::MAX,
        depth_max: LOCAL_DEPTH_MAX,
        source: Source::Local,
    };

    /// The limits for a stanza from another site, which can have added wrappers and declarations.
    pub(super) const SITE: Self = Self {
        bytes_max: SITE_BYTES_MAX,
        attributes_max: 4 * ATTRIBUTES_MAX,
        depth_max: 2 * DEPTH_MAX,
        source: Source::Local,
    };

    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            bytes_max: u32::try_from(limits.stanza_bytes_max).unwrap_or(u32::MAX),
            attributes_max: ATTRIBUTES_MAX,
            depth_max: DEPTH_MAX,
            source: Source::Unauthenticated,
        }
    }

    /// The same limits for another origin.
    pub(super) fn with_source(self, source: Source) -> Self {
        Self { source, ..self }
    }

    /// The same limits with another maximum size.
    pub(super) fn with_bytes_max(self, bytes_max: usize) -> Self {
        Self {
            bytes_max: u32::try_from(bytes_max).unwrap_or(u32::MAX),
            ..self
        }
    }

    /// Whether many users share the stream.
    pub(super) fn is_shared(&self) -> bool {
        matches!(
            self.source,
            Source::Peer(Profile::Server | Profile::Component)
        )
    }

    /// The maximum size of any child of the stream, in bytes.
    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max as usize + if self.is_shared() { WRAPPER_BYTES } else { 0 }
    }

    /// The maximum number of attributes of one element.
    pub(super) fn attributes_max(&self) -> usize {
        let max = self.attributes_max as usize;
        match self.source {
            Source::Peer(Profile::Client | Profile::Component) => max - STAMP_ATTRIBUTES,
            _ => max,
        }
    }

    /// The maximum number of namespace declarations in scope. The writer can add declarations to
    /// an accepted stanza.
    pub(super) fn scopes_max(&self) -> usize {
        if self.source == Source::Local {
            usize::from(u16::MAX)
        } else {
            SCOPES_MAX
        }
    }

    /// The error for a child that exceeds the maximum size.
    pub(super) fn too_large(&self) -> StreamError {
        limit_exceeded(format!("larger than {} KiB", self.bytes_max / 1024))
    }

    /// Checks a complete child with `bytes` bytes, of which `content` lie between its tags.
    ///
    /// # Errors
    /// `policy-violation` with the reason.
    pub(super) fn check(
        &self,
        cost: &Cost,
        bytes: usize,
        content: usize,
    ) -> Result<(), StreamError> {
        if !(cost.has_forwarded && self.is_shared()) {
            let stamps = if self.source == Source::Peer(Profile::Server) {
                STAMP_BYTES
            } else {
                0
            };
            if bytes > self.bytes_max as usize + stamps {
                return Err(self.too_large());
            }
            let depth_max = usize::from(self.depth_max);
            if cost.depth > depth_max - WRAPPER_DEPTH {
                return Err(too_deep());
            }
        }
        if cost.repeats_namespaces(content) {
            return Err(repeated_namespaces());
        }
        // The maximum size is low before login, and so is the allowance.
        if cost.tree > TREE_FACTOR * content + TREE_BYTES_FREE.min(8 * self.bytes_max as usize) {
            return Err(limit_exceeded("too many small elements or attributes"));
        }
        Ok(())
    }
}

pub(super) fn too_deep() -> StreamError {
    limit_exceeded("elements are nested too deeply")
}

pub(super) fn repeated_namespaces() -> StreamError {
    limit_exceeded("namespaces are too long for the number of their uses")
}

/// The costs of an element, as far as it has been read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    /// The estimated memory of the tree, in bytes.
    tree: usize,
    /// The bytes of namespaces beyond [`NAMESPACE_BYTES_FREE`], counted for each use.
    long_namespaces: usize,
    /// The bytes of the declarations that the writer adds.
    declarations: usize,
    /// The deepest nesting.
    depth: usize,
    /// Whether the element contains a wrapper of XEP-0297.
    pub(super) has_forwarded: bool,
}

impl Cost {
    /// Counts an element at this depth, with this number of attributes that are not declarations.
    pub(super) fn element(&mut self, ns: &str, depth: usize, attributes: usize, is_empty: bool) {
        self.depth = self.depth.max(depth);
        self.tree += memory::ELEMENT + if is_empty { 0 } else { memory::CHILDREN };
        if attributes > 0 {
            self.tree += 2 * memory::MAP + (attributes - 1) * memory::ATTRIBUTE;
        }
        self.namespace(ns);
    }

    pub(super) fn text(&mut self) {
        self.tree += memory::TEXT;
    }

    /// Counts the namespace of an attribute with a declared prefix.
    pub(super) fn prefixed_attribute(&mut self, ns: &str) {
        self.tree += memory::MAP;
        self.namespace(ns);
    }

    /// Counts a declaration that the input inherits and the output repeats.
    pub(super) fn declaration(&mut self, ns: &str) {
        // Further bytes count as escaped, so that the work for each element is constant.
        let plain = ns
            .bytes()
            .take(NAMESPACE_BYTES_FREE)
            .filter(|byte| !super::writer::is_special(*byte))
            .count();
        self.declarations += " xmlns:a0=''".len() + plain + (ns.len() - plain) * "&apos;".len();
    }

    fn namespace(&mut self, ns: &str) {
        self.tree += ns.len();
        self.long_namespaces += ns.len().saturating_sub(NAMESPACE_BYTES_FREE);
    }

    pub(super) fn repeats_long_namespaces(&self) -> bool {
        self.long_namespaces > LONG_NAMESPACE_BYTES_MAX
    }

    /// Whether namespaces cost too much for content of this size in bytes.
    fn repeats_namespaces(&self, content: usize) -> bool {
        self.repeats_long_namespaces()
            || self.declarations > DECLARATION_FACTOR * content + DECLARATION_BYTES_FREE
    }

    /// Checks a stanza of this size from another site. A result can list many items, each with
    /// its own allowance.
    pub(super) fn check_for_site(&self, bytes: usize, is_result: bool) -> Result<(), StreamError> {
        if self.tree > SITE_TREE_BYTES_MAX || !is_result && self.exceeds_stored(bytes) {
            Err(limit_exceeded(
                "too many elements, attributes or namespaces",
            ))
        } else {
            Ok(())
        }
    }

    /// Whether stored XML of this size costs too much. The factor is doubled, because writing can
    /// shorten accepted XML.
    pub(super) fn exceeds_stored(&self, bytes: usize) -> bool {
        self.repeats_namespaces(bytes) || self.tree > 2 * TREE_FACTOR * bytes + TREE_BYTES_FREE
    }
}

/// The limits for stanzas that this server writes to a shared stream. The other side may end the
/// stream beyond them.
#[derive(Clone, Copy, Debug)]
pub struct Outbound(Bounds);

impl Outbound {
    /// The limits of a peer that accepts `bytes_max` bytes, and otherwise has the
    /// limits of this server.
    pub fn new(limits: &Limits, bytes_max: usize) -> Self {
        Self(Bounds::new(limits).with_bytes_max(bytes_max))
    }

    /// The same limits for a stanza of any size.
    pub fn of_any_size(self) -> Self {
        Self(self.0.with_bytes_max(usize::MAX))
    }

    /// Checks a serialised stanza.
    ///
    /// # Errors
    /// The error with which the other side could end the stream.
    pub fn check(&self, stanza: &[u8]) -> Result<(), StreamError> {
        let Self(bounds) = self;
        if stanza.len() > bounds.bytes_max() {
            return Err(bounds.too_large());
        }
        // Each level needs a `<` and each attribute a `=`, so ordinary stanzas need no parsing.
        let count = |byte| memchr::memchr_iter(byte, stanza).count();
        let is_flat = count(b'<') <= usize::from(bounds.depth_max);
        if is_flat && count(b'=') <= SCOPES_MAX.min(bounds.attributes_max()) {
            return Ok(());
        }
        super::element_parser::ElementParser::default()
            .read(stanza, &Vec::new(), bounds)
            .map(drop)
    }
}
