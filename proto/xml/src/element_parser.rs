//! The parser for one child of a stream, whose bytes may arrive in parts. It checks
//! well-formedness, namespaces and limits, and notes the positions of the parts that routing needs.

use std::borrow::Cow;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use super::chars::{self, limit_exceeded, not_well_formed};
use super::limits::{self, Bounds, Cost, Source};
use super::reader::CONTENT;
use super::token::{self, Attribute, Kind, Name, Search, Span, Tag};
use crate::ns;
use crate::stanza::{Facts, Payload};
use crate::stream::{StreamCondition, StreamError};

/// The maximum length of the namespace of a prefixed attribute, in bytes. Attributes are
/// compared by namespace.
const URI_BYTES_MAX: usize = 1024;
/// Up to this number, declarations and attributes are searched one by one. Further ones are found
/// by hash or by order, so that the work for each byte is limited.
const LINEAR_MAX: usize = 8;
/// Hash buckets for the declarations beyond [`LINEAR_MAX`].
const BUCKETS: usize = 64;
/// The end of the chain of a bucket.
const NONE: u16 = u16::MAX;
/// Makes hashes of prefixes unpredictable for clients.
static SEED: LazyLock<RandomState> = LazyLock::new(RandomState::new);
/// A longer namespace is copied, because each use of a [`Span`] checks its encoding again.
const RAW_BYTES_MAX: usize = 128;
const XMLNS: &str = "http://www.w3.org/2000/xmlns/";

/// A checked part of an element. An empty element has a start and an end.
#[derive(Clone, Copy, Debug)]
pub(super) enum Token {
    Start(Tag),
    End,
    Text(Span),
    /// The content of a CDATA section.
    Cdata(Span),
}

/// The prefixes and namespaces that the stream header declares. The default namespace
/// has an empty prefix.
pub(super) type StreamNamespaces = Vec<(Box<str>, Box<str>)>;

/// Parses one child of a stream. Positions are relative to its first byte.
#[derive(Debug, Default)]
pub(super) struct ElementParser {
    at: usize,
    search: Search,
    open: Vec<OpenElement>,
    scopes: Vec<Scope>,
    /// The newest declaration of each hash bucket. Empty unless there are more than
    /// [`LINEAR_MAX`] declarations.
    bucket_heads: Vec<u16>,
    attributes: Vec<Attribute>,
    /// The last token was the start of an empty element.
    is_closing: bool,
    pub(super) cost: Cost,
    /// Facts about the element itself.
    pub(super) root: Root,
    /// A bit mask of the stream header's prefixes that the element uses.
    pub(super) borrowed: u64,
    /// Facts about the children.
    pub(super) facts: Facts,
    /// Facts about the newest child.
    child: Facts,
    /// The first child of an IQ that is no error.
    pub(super) payload: Option<Payload>,
    /// Whether an element at any depth has an internal namespace.
    pub(super) has_internal: bool,
    /// The number of children.
    pub(super) children: usize,
    /// The number of elements at all depths.
    pub(super) elements: usize,
    /// The offsets at which children need an added `xmlns`. Empty if their default namespace
    /// is `jabber:client`.
    pub(super) undeclared: Vec<usize>,
    /// The end of the content.
    pub(super) content_end: usize,
}

#[derive(Debug)]
struct OpenElement {
    name: Name,
    scopes: usize,
}

#[derive(Debug)]
struct Scope {
    prefix: Span,
    uri: Uri,
    /// The declaration before this one in the same hash bucket.
    previous: u16,
}

#[derive(Debug)]
enum Uri {
    Raw(Span),
    Decoded(Box<str>),
}

impl Uri {
    fn of<'a>(&'a self, bytes: &'a [u8]) -> &'a str {
        match self {
            Self::Raw(span) => span.text(bytes),
            Self::Decoded(uri) => uri,
        }
    }
}

/// Facts about the element itself.
#[derive(Debug, Default)]
pub(super) struct Root {
    pub(super) name: Name,
    pub(super) attributes: Vec<Attribute>,
    /// Whether the element is in `jabber:client`.
    pub(super) is_client: bool,
    /// The namespace, if it is another one.
    pub(super) ns: Option<Box<str>>,
    /// The default namespace of its children, unless it is `jabber:client`.
    pub(super) default: Option<Box<str>>,
    /// The start of the content.
    pub(super) content: usize,
    /// Whether the element is empty; only for a stream header.
    pub(super) is_empty: bool,
}

impl ElementParser {
    /// Prepares the parser for the next child of a stream.
    pub(super) fn reset(&mut self) {
        let open = std::mem::take(&mut self.open);
        let scopes = std::mem::take(&mut self.scopes);
        let own = std::mem::take(&mut self.attributes);
        let of_root = std::mem::take(&mut self.root.attributes);
        let root = Root {
            attributes: emptied(of_root),
            ..Root::default()
        };
        let open = emptied(open);
        let scopes = emptied(scopes);
        let attributes = emptied(own);
        *self = Self {
            open,
            scopes,
            attributes,
            root,
            ..Self::default()
        };
    }

    /// Continues with the input, and returns the end of the element once it is complete. `bytes`
    /// start with the first byte of the element, which is `<`.
    ///
    /// # Errors The input is not XML, or XML that XMPP or the limits forbid.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        outer: &StreamNamespaces,
        bounds: &Bounds,
    ) -> Result<Option<usize>, StreamError> {
        while self.next(bytes, outer, bounds)?.is_some() {
            if self.open.is_empty() {
                return Ok(Some(self.at));
            }
        }
        Ok(None)
    }

    /// Reads one token. Returns `None` if bytes are missing.
    ///
    /// # Errors As [`ElementParser::read`].
    #[inline]
    pub(super) fn next(
        &mut self,
        bytes: &[u8],
        outer: &StreamNamespaces,
        bounds: &Bounds,
    ) -> Result<Option<Token>, StreamError> {
        if std::mem::take(&mut self.is_closing) {
            self.content_end = self.at;
            self.close();
            return Ok(Some(Token::End));
        }
        let Some((kind, end)) = self.search.token(bytes, self.at)? else {
            return Ok(None);
        };
        let span = Span {
            start: self.at,
            end,
        };
        self.at = end;
        if self.open.is_empty() && kind != Kind::Start {
            return Err(StreamError::with_text(
                StreamCondition::BadFormat,
                "text between stanzas",
            ));
        }
        Ok(Some(match kind {
            Kind::Start => Token::Start(self.start(bytes, span, outer, bounds)?),
            Kind::End => {
                let name = token::end_tag(bytes, span)?;
                if self
                    .open
                    .last()
                    .is_none_or(|open| open.name.whole().raw(bytes) != name)
                {
                    return Err(not_well_formed("an end tag without its start tag"));
                }
                self.content_end = span.start;
                self.close();
                Token::End
            }
            Kind::Text => {
                chars::check_text(span.text(bytes))?;
                self.cost.text();
                Token::Text(span)
            }
            Kind::Cdata => {
                self.cost.text();
                Token::Cdata(Span {
                    start: span.start + "<![CDATA[".len(),
                    end: end - "]]>".len(),
                })
            }
        }))
    }

    /// The attributes of the start tag that was just read.
    pub(super) fn attributes(&self) -> &[Attribute] {
        if self.open.len() == 1 {
            &self.root.attributes
        } else {
            &self.attributes
        }
    }

    /// Reads only the start tag, for a stream header, and returns its end.
    ///
    /// # Errors As [`ElementParser::read`].
    pub(super) fn read_header(
        &mut self,
        bytes: &[u8],
        bounds: &Bounds,
    ) -> Result<Option<usize>, StreamError> {
        let Some((kind, end)) = self.search.token(bytes, 0)? else {
            return Ok(None);
        };
        if kind != Kind::Start {
            return Err(not_well_formed("this is not a stream"));
        }
        let tag = self.start(
            bytes,
            Span { start: 0, end },
            &StreamNamespaces::new(),
            bounds,
        )?;
        self.root.is_empty = tag.is_empty;
        Ok(Some(end))
    }

    /// The name in the start tag, without its prefix.
    pub(super) fn local_name<'a>(&self, bytes: &'a [u8]) -> &'a str {
        self.root.name.local.text(bytes)
    }

    /// Finds the end of an end tag, for the end of a stream, and reads its name.
    ///
    /// # Errors As [`ElementParser::read`].
    pub(super) fn read_footer<'a>(
        &mut self,
        bytes: &'a [u8],
    ) -> Result<Option<(usize, &'a [u8])>, StreamError> {
        let Some((_, end)) = self.search.token(bytes, 0)? else {
            return Ok(None);
        };
        Ok(Some((end, token::end_tag(bytes, Span { start: 0, end })?)))
    }

    fn close(&mut self) {
        let Some(open) = self.open.pop() else { return };
        while self.scopes.len() > open.scopes.max(LINEAR_MAX) {
            self.undeclare_last();
        }
        self.scopes.truncate(open.scopes);
    }

    /// Removes the last declaration, also from its hash bucket.
    fn undeclare_last(&mut self) {
        let Some(scope) = self.scopes.pop() else {
            return;
        };
        let index = u16::try_from(self.scopes.len()).unwrap_or(NONE);
        if let Some(newest) = self
            .bucket_heads
            .iter_mut()
            .find(|newest| **newest == index)
        {
            *newest = scope.previous;
        }
    }

    fn start(
        &mut self,
        bytes: &[u8],
        span: Span,
        outer: &StreamNamespaces,
        bounds: &Bounds,
    ) -> Result<Tag, StreamError> {
        if self.open.len() == bounds.depth_max as usize {
            return Err(limits::too_deep());
        }
        let mut attributes = std::mem::take(&mut self.attributes);
        let tag = token::start_tag(bytes, span, &mut attributes, bounds.attributes_max())?;
        self.open.push(OpenElement {
            name: tag.name,
            scopes: self.scopes.len(),
        });
        self.elements += 1;
        for attribute in &attributes {
            self.declare(bytes, attribute, bounds)?;
        }
        self.check_attributes(bytes, &attributes, outer)?;
        let name = self.resolve(bytes, outer, tag.name.prefix);
        let (ns, used) = name.ok_or_else(|| not_well_formed("a prefix that is not declared"))?;
        let is_client = ns == ns::CLIENT || (self.open.len() == 1 && is_content(ns, outer));
        let other = (self.open.len() == 1 && !is_client).then(|| ns.into());
        let mut facts = Facts::empty();
        let mut payload = None;
        let is_internal = ns.starts_with(ns::INTERNAL);
        if self.open.len() == 2 {
            let local = tag.name.local.text(bytes);
            facts = Facts::of(local, ns);
            let wants = self.payload.is_none()
                && facts != Facts::ERROR
                && self.root.name.local.raw(bytes) == b"iq";
            payload = wants.then(|| Payload {
                ns: ns.into(),
                name: local.into(),
            });
        }
        self.cost = self.cost_with(bytes, tag, ns, &attributes);
        if self.cost.repeats_long_namespaces() && bounds.source != Source::Local {
            return Err(limits::repeated_namespaces());
        }
        self.borrowed |= used;
        self.has_internal |= is_internal;
        self.is_closing = tag.is_empty;
        match self.open.len() {
            1 => {
                let default = self
                    .resolve(bytes, outer, Span::default())
                    .map_or("", |(uri, _)| uri);
                let is_usual = default == ns::CLIENT || is_content(default, outer);
                let default = (!is_usual).then(|| default.into());
                std::mem::swap(&mut self.root.attributes, &mut attributes);
                (self.root.name, self.root.content) = (tag.name, span.end);
                (self.root.is_client, self.root.ns, self.root.default) =
                    (is_client, other, default);
            }
            2 => {
                (self.facts, self.child) = (self.facts | facts, facts);
                self.children += 1;
                self.payload = self.payload.take().or(payload);
                if let Some(default) = self.root.default.as_ref().filter(|_| self.root.is_client)
                    && !self.declares(bytes, Span::default())
                {
                    self.cost.declaration(default);
                    self.undeclared.push(tag.name.local.end);
                }
            }
            3 => self
                .facts
                .add_grandchild(self.child, tag.name.local.text(bytes)),
            _ => {}
        }
        self.attributes = attributes;
        Ok(tag)
    }

    /// The costs including the element that was just opened.
    fn cost_with(&self, bytes: &[u8], tag: Tag, ns: &str, attributes: &[Attribute]) -> Cost {
        let mut cost = self.cost;
        let prefix = tag.name.prefix;
        let declarations = self.scopes.len() - self.open.last().map_or(0, |open| open.scopes);
        cost.element(
            ns,
            self.open.len(),
            attributes.len() - declarations,
            tag.is_empty,
        );
        cost.has_forwarded |= ns == ns::FORWARD;
        let has_parents_ns = match &self.open[..] {
            // A stanza is written without the prefix of its root.
            [_, _] if self.root.is_client => prefix.is_empty(),
            [.., parent, _] => parent.name.prefix.equals(prefix, bytes),
            _ => true,
        };
        if !has_parents_ns && ns != ns::XML && !self.declares(bytes, prefix) {
            cost.declaration(ns);
        }
        cost
    }

    /// Whether the innermost open element declares this prefix.
    fn declares(&self, bytes: &[u8], prefix: Span) -> bool {
        let own = &self.scopes[self.open.last().map_or(0, |open| open.scopes)..];
        own.iter().any(|scope| scope.prefix.equals(prefix, bytes))
    }

    /// Stores a namespace declaration, if the attribute is one (Namespaces in XML 1.0 §3).
    fn declare(
        &mut self,
        bytes: &[u8],
        attribute: &Attribute,
        bounds: &Bounds,
    ) -> Result<(), StreamError> {
        let Some(prefix) = attribute.declared(bytes) else {
            return Ok(());
        };
        if self.scopes.len() == bounds.scopes_max() {
            return Err(limit_exceeded("too many namespace declarations"));
        }
        let uri = chars::value(attribute.value.text(bytes))?;
        let legal = match (prefix.raw(bytes), &*uri) {
            (b"xml", uri) => uri == ns::XML,
            (b"xmlns", _) | (_, ns::XML | XMLNS) => false,
            (prefix, uri) => prefix.is_empty() || !uri.is_empty(),
        };
        if !legal {
            return Err(not_well_formed(
                "a namespace declaration that is reserved or empty",
            ));
        }
        let uri = match uri {
            Cow::Borrowed(uri) if uri.len() <= RAW_BYTES_MAX => Uri::Raw(attribute.value),
            uri => Uri::Decoded(uri.into()),
        };
        let mut previous = NONE;
        if self.scopes.len() >= LINEAR_MAX {
            self.bucket_heads.resize(BUCKETS, NONE);
            let index = u16::try_from(self.scopes.len()).unwrap_or(NONE);
            previous = std::mem::replace(&mut self.bucket_heads[bucket(prefix.raw(bytes))], index);
        }
        self.scopes.push(Scope {
            prefix,
            uri,
            previous,
        });
        Ok(())
    }

    /// Checks that the names of attributes are unique, also after their prefixes are resolved
    /// (Namespaces in XML 1.0 §6.3).
    fn check_attributes(
        &mut self,
        bytes: &[u8],
        attributes: &[Attribute],
        outer: &StreamNamespaces,
    ) -> Result<(), StreamError> {
        let mut borrowed = 0;
        let mut cost = self.cost;
        let mut previous: Option<Span> = None;
        for attribute in attributes {
            let (uri, used) = self.namespace(bytes, outer, attribute.name)?;
            if !matches!(attribute.name.prefix.raw(bytes), b"" | b"xml" | b"xmlns") {
                cost.prefixed_attribute(uri);
                // The writer puts a declaration before each such attribute.
                if !previous.is_some_and(|declared| declared.equals(attribute.name.prefix, bytes)) {
                    cost.declaration(uri);
                }
            }
            previous = attribute.declared(bytes);
            borrowed |= used;
        }
        let name = |attribute: &Attribute| {
            let (ns, _) = self.namespace(bytes, outer, attribute.name)?;
            Ok::<_, StreamError>((attribute.name.local.raw(bytes), ns))
        };
        let mut is_twice = false;
        if attributes.len() <= LINEAR_MAX {
            for (index, attribute) in attributes.iter().enumerate() {
                let local = attribute.name.local.raw(bytes);
                for other in &attributes[..index] {
                    is_twice |=
                        other.name.local.raw(bytes) == local && name(other)? == name(attribute)?;
                }
            }
        } else {
            let mut names = attributes.iter().map(name).collect::<Result<Vec<_>, _>>()?;
            names.sort_unstable();
            is_twice = names.windows(2).any(|two| two[0] == two[1]);
        }
        if is_twice {
            return Err(not_well_formed("an attribute twice"));
        }
        (self.borrowed, self.cost) = (self.borrowed | borrowed, cost);
        Ok(())
    }

    /// The namespace of an attribute. If the stream header declares it, also the bit
    /// of that declaration.
    fn namespace<'a>(
        &'a self,
        bytes: &'a [u8],
        outer: &'a StreamNamespaces,
        name: Name,
    ) -> Result<(&'a str, u64), StreamError> {
        match name.prefix.raw(bytes) {
            b"" => Ok(("", 0)),
            b"xmlns" => Ok((XMLNS, 0)),
            _ => {
                let found = self.resolve(bytes, outer, name.prefix);
                match found.ok_or_else(|| not_well_formed("a prefix that is not declared"))? {
                    (uri, _) if uri.len() > URI_BYTES_MAX => {
                        Err(limit_exceeded("the namespace of an attribute is too long"))
                    }
                    found => Ok(found),
                }
            }
        }
    }

    /// The newest declaration of a prefix in scope.
    fn scope(&self, bytes: &[u8], prefix: Span) -> Option<&Scope> {
        let is_it = |scope: &&Scope| scope.prefix.equals(prefix, bytes);
        if self.scopes.len() > LINEAR_MAX {
            let mut next = self.bucket_heads[bucket(prefix.raw(bytes))];
            while let Some(scope) = self.scopes.get(usize::from(next)) {
                if is_it(&scope) {
                    return Some(scope);
                }
                next = scope.previous;
            }
        }
        self.scopes.iter().take(LINEAR_MAX).rev().find(is_it)
    }

    /// The namespace of a prefix. If the stream header declares it, also the bit
    /// of that declaration.
    pub(super) fn resolve<'a>(
        &'a self,
        bytes: &'a [u8],
        outer: &'a StreamNamespaces,
        prefix: Span,
    ) -> Option<(&'a str, u64)> {
        if let Some(scope) = self.scope(bytes, prefix) {
            return Some((scope.uri.of(bytes), 0));
        }
        let prefix = prefix.raw(bytes);
        // Empty prefixes are common, and their comparison as slices is slow: so only their
        // lengths are compared.
        let is_it = |declared: &[u8]| {
            if prefix.is_empty() {
                declared.is_empty()
            } else {
                declared == prefix
            }
        };
        if let Some(index) = outer
            .iter()
            .position(|(declared, _)| is_it(declared.as_bytes()))
        {
            let bit = if prefix.is_empty() {
                0
            } else {
                1_u64.checked_shl(index as u32).unwrap_or_default()
            };
            return Some((&outer[index].1, bit));
        }
        match prefix {
            b"" => Some(("", 0)),
            b"xml" => Some((ns::XML, 0)),
            _ => None,
        }
    }

    /// The declared namespaces, for a stream header.
    pub(super) fn declared(&self, bytes: &[u8]) -> StreamNamespaces {
        self.scopes
            .iter()
            .map(|scope| (scope.prefix.text(bytes).into(), scope.uri.of(bytes).into()))
            .collect()
    }
}

/// The hash bucket of a prefix.
fn bucket(prefix: &[u8]) -> usize {
    usize::try_from(SEED.hash_one(prefix) % BUCKETS as u64).unwrap_or_default()
}

/// Whether this is the content namespace of a stream that is not a client's.
fn is_content(ns: &str, outer: &StreamNamespaces) -> bool {
    outer
        .last()
        .is_some_and(|(prefix, uri)| **prefix == *CONTENT && **uri == *ns)
}

/// Empties a vector, and keeps memory for at most eight entries.
fn emptied<T>(mut vector: Vec<T>) -> Vec<T> {
    vector.clear();
    vector.shrink_to(8);
    vector
}
