//! Stanzas: a parsed head, some facts for routing, and the children as unparsed bytes.
//!
//! Parsing XML is the largest cost of a chat server, so a stanza is parsed once, where it enters.
//! Owners route, change and store it by its head. A tree of its children is built only for
//! features that need one.

pub mod error;
mod facts;
mod internal;
mod search;
mod stored;
mod trace;
mod untrusted;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use jid::Jid;
use minidom::{Element, Node};
use serde::{Deserialize, Serialize};

pub use error::{Condition, ErrorType, StanzaError};
pub use facts::{Facts, Payload};
pub use trace::Trace;

use crate::{ns, tree, writer};

/// A message, presence or IQ. Clones share their content until one of them is changed,
/// so cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Stanza(Arc<Parts>);

impl Deref for Stanza {
    type Target = Parts;

    #[inline]
    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl DerefMut for Stanza {
    #[inline]
    fn deref_mut(&mut self) -> &mut Parts {
        Arc::make_mut(&mut self.0)
    }
}

/// The content of a stanza.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts {
    /// The kind, with the `type` attribute.
    pub kind: Kind,
    /// The receiver. Absent: the sender's own account (RFC 6120 §10.3).
    #[serde(default)]
    pub to: Option<Jid>,
    /// The sender, set by the server (RFC 6120 §8.1.2.1).
    #[serde(default)]
    pub from: Option<Jid>,
    /// Its `id`.
    pub id: Option<Box<str>>,
    /// Its `xml:lang`.
    pub lang: Option<Box<str>>,
    /// Namespace declarations and foreign attributes of the stanza element, as ` name='value'…`.
    pub extra: Option<Box<str>>,
    /// Facts about the children.
    pub facts: Facts,
    /// The first child of an IQ.
    pub payload: Option<Payload>,
    /// The serialised children. Their default namespace is `jabber:client`.
    #[serde(with = "text")]
    pub inner: Bytes,
    /// Identifies the stanza in the logs of all nodes that it passes. The receiving connection sets
    /// it; it is never sent to clients.
    pub trace: Trace,
    /// An additional field, for tests of upgrades.
    #[cfg(feature = "next-version")]
    #[serde(default, with = "muster_wire::Since::<{ muster_wire::NEXT }>")]
    pub steps: u64,
}

impl Parts {
    /// The content of an empty stanza.
    pub(crate) fn new(kind: Kind) -> Self {
        Self {
            kind,
            to: None,
            from: None,
            id: None,
            lang: None,
            extra: None,
            facts: Facts::empty(),
            payload: None,
            inner: Bytes::new(),
            trace: Trace::default(),
            #[cfg(feature = "next-version")]
            steps: 0,
        }
    }
}

impl From<Parts> for Stanza {
    fn from(parts: Parts) -> Self {
        Self(Arc::new(parts))
    }
}

/// Serialises children as text for people and as bytes between nodes.
mod text {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        bytes: &Bytes,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return bytes.serialize(serializer);
        }
        match std::str::from_utf8(bytes) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => bytes.serialize(serializer),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Bytes, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer).map(Bytes::from)
        } else {
            Bytes::deserialize(deserializer)
        }
    }
}

/// The three kinds of stanza, each with its `type` (RFC 6121 §4.7.1, §5.2.2; RFC 6120 §8.2.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Kind {
    Message(MessageType),
    Presence(PresenceType),
    Iq(IqType),
}

/// RFC 6121 §5.2.2. An unknown type is `Normal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum MessageType {
    Normal,
    Chat,
    Groupchat,
    Headline,
    Error,
}

/// RFC 6121 §4.7.1; `Available` is the absence of a type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum PresenceType {
    Available,
    Unavailable,
    Subscribe,
    Subscribed,
    Unsubscribe,
    Unsubscribed,
    Probe,
    Error,
}

/// RFC 6120 §8.2.3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum IqType {
    Get,
    Set,
    Result,
    Error,
}

impl Kind {
    /// The element's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Message(_) => "message",
            Self::Presence(_) => "presence",
            Self::Iq(_) => "iq",
        }
    }

    /// The value of the `type` attribute; `None` where it is left out.
    pub fn type_name(self) -> Option<&'static str> {
        Some(match self {
            Self::Message(MessageType::Normal) | Self::Presence(PresenceType::Available) => {
                return None;
            }
            Self::Message(MessageType::Chat) => "chat",
            Self::Message(MessageType::Groupchat) => "groupchat",
            Self::Message(MessageType::Headline) => "headline",
            Self::Presence(PresenceType::Unavailable) => "unavailable",
            Self::Presence(PresenceType::Subscribe) => "subscribe",
            Self::Presence(PresenceType::Subscribed) => "subscribed",
            Self::Presence(PresenceType::Unsubscribe) => "unsubscribe",
            Self::Presence(PresenceType::Unsubscribed) => "unsubscribed",
            Self::Presence(PresenceType::Probe) => "probe",
            Self::Iq(IqType::Get) => "get",
            Self::Iq(IqType::Set) => "set",
            Self::Iq(IqType::Result) => "result",
            Self::Message(MessageType::Error)
            | Self::Presence(PresenceType::Error)
            | Self::Iq(IqType::Error) => "error",
        })
    }

    /// Reads an element's name and `type` attribute.
    ///
    /// # Errors
    /// `None` for the type of an IQ or presence that no RFC knows: answer `bad-request`.
    pub fn parse(name: &str, kind: Option<&str>) -> Option<Self> {
        Some(match (name, kind) {
            ("message", Some("chat")) => Self::Message(MessageType::Chat),
            ("message", Some("groupchat")) => Self::Message(MessageType::Groupchat),
            ("message", Some("headline")) => Self::Message(MessageType::Headline),
            ("message", Some("error")) => Self::Message(MessageType::Error),
            ("message", _) => Self::Message(MessageType::Normal),
            ("presence", None) => Self::Presence(PresenceType::Available),
            ("presence", Some("unavailable")) => Self::Presence(PresenceType::Unavailable),
            ("presence", Some("subscribe")) => Self::Presence(PresenceType::Subscribe),
            ("presence", Some("subscribed")) => Self::Presence(PresenceType::Subscribed),
            ("presence", Some("unsubscribe")) => Self::Presence(PresenceType::Unsubscribe),
            ("presence", Some("unsubscribed")) => Self::Presence(PresenceType::Unsubscribed),
            ("presence", Some("probe")) => Self::Presence(PresenceType::Probe),
            ("presence", Some("error")) => Self::Presence(PresenceType::Error),
            ("iq", Some("get")) => Self::Iq(IqType::Get),
            ("iq", Some("set")) => Self::Iq(IqType::Set),
            ("iq", Some("result")) => Self::Iq(IqType::Result),
            ("iq", Some("error")) => Self::Iq(IqType::Error),
            _ => return None,
        })
    }
}

impl Stanza {
    /// An empty stanza.
    pub fn new(kind: Kind) -> Self {
        Parts::new(kind).into()
    }

    /// An empty presence.
    pub fn presence(kind: PresenceType) -> Self {
        Self::new(Kind::Presence(kind))
    }

    /// An empty message.
    pub fn message(kind: MessageType) -> Self {
        Self::new(Kind::Message(kind))
    }

    /// An IQ with this payload.
    pub fn iq(kind: IqType, id: &str, payload: Option<&Element>) -> Self {
        let iq = Self::new(Kind::Iq(kind)).with_id(id);
        match payload {
            Some(payload) => iq.with(payload),
            None => iq,
        }
    }

    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        const HEAD_BYTES: usize = 256;
        self.content_bytes() + HEAD_BYTES
    }

    /// The approximate size of the content that the sender wrote.
    pub fn content_bytes(&self) -> usize {
        let len = |text: &Option<Box<str>>| text.as_deref().map_or(0, str::len);
        let from = self.from.as_ref().map_or(0, |from| from.as_str().len());
        self.inner.len() + from + len(&self.id) + len(&self.lang) + len(&self.extra)
    }

    /// Sets `to`.
    pub fn with_to(mut self, to: impl Into<Jid>) -> Self {
        self.to = Some(to.into());
        self
    }

    /// Sets `from`.
    pub fn with_from(mut self, from: impl Into<Jid>) -> Self {
        self.from = Some(from.into());
        self
    }

    /// Sets `id`.
    pub fn with_id(mut self, id: &str) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Appends a child.
    pub fn with(mut self, child: &Element) -> Self {
        self.push(child);
        self
    }

    /// Appends a child. Copies the children if they are shared.
    pub fn push(&mut self, child: &Element) {
        let mut inner = Vec::with_capacity(self.inner.len() + 128);
        inner.extend_from_slice(&self.inner);
        writer::element(child, ns::CLIENT, &mut inner);
        self.inner = inner.into();
        self.record_facts(child);
    }

    /// Replaces all children.
    pub fn set_children<'a>(&mut self, children: impl IntoIterator<Item = &'a Element>) {
        let mut inner = Vec::new();
        (self.facts, self.payload, self.extra) = (Facts::empty(), None, None);
        for child in children {
            writer::element(child, ns::CLIENT, &mut inner);
            self.record_facts(child);
        }
        self.inner = inner.into();
    }

    /// Appends serialised children with their facts.
    pub fn splice(&mut self, children: &[u8], facts: Facts) {
        self.inner = [&self.inner[..], children].concat().into();
        self.facts |= facts;
    }

    /// Removes children. Only stanzas with one of these facts are searched.
    pub fn remove(&mut self, facts: Facts, is_removed: impl Fn(&Element) -> bool) {
        if !self.facts.intersects(facts) {
            return;
        }
        let children = self.children();
        if children.iter().any(&is_removed) {
            self.set_children(children.iter().filter(|child| !is_removed(child)));
        }
    }

    fn record_facts(&mut self, child: &Element) {
        let child_ns = child.ns();
        self.facts.add_child(child, &child_ns);
        if matches!(self.kind, Kind::Iq(_)) && self.payload.is_none() && child.name() != "error" {
            self.payload = Some(Payload {
                ns: child_ns.into(),
                name: child.name().into(),
            });
        }
    }

    /// The children as elements. Parses them.
    pub fn children(&self) -> Vec<Element> {
        self.to_element()
            .take_nodes()
            .into_iter()
            .filter_map(Node::into_element)
            .collect()
    }

    /// The first child of that name and namespace. Parses the children if the name occurs in them.
    pub fn child(&self, name: &str, ns: &str) -> Option<Element> {
        self.tags(name).next()?;
        self.to_element().remove_child(name, ns)
    }

    /// The text of the first child of that name in `jabber:client`, for example `body`.
    /// Parses the children.
    pub fn child_text(&self, name: &str) -> Option<String> {
        self.child(name, ns::CLIENT).map(|child| child.text())
    }

    /// The whole stanza as an element in `jabber:client`. Parses the children.
    pub fn to_element(&self) -> Element {
        let mut bytes = Vec::with_capacity(self.inner.len() + 256);
        self.write_whole(&mut bytes);
        // Stanzas were checked when they were received. If one were malformed all the same, an
        // empty stanza would be better than a panic.
        tree::parse_accepted(&bytes).unwrap_or_else(|| Element::bare(self.kind.name(), ns::CLIENT))
    }

    /// Reads an element in `jabber:client` that this server wrote.
    ///
    /// # Errors The condition for the answer: `jid-malformed` or `bad-request`.
    pub fn from_element(element: &Element) -> Result<Self, StanzaError> {
        let kind =
            Kind::parse(element.name(), element.attr("type")).ok_or(Condition::BadRequest)?;
        let jid = |name: &str| element.attr(name).map(Jid::stored).transpose();
        let mut stanza = Self::new(kind);
        stanza.to = jid("to")?;
        stanza.from = jid("from")?;
        stanza.id = element.attr("id").map(Into::into);
        stanza.lang = element.attr_ns(ns::XML, "lang").map(Into::into);
        stanza.set_children(element.children());
        Ok(stanza)
    }

    /// Reads one stanza from the text that the store contains.
    ///
    /// # Errors
    /// `bad-request` with the reason.
    pub fn parse(text: &[u8]) -> Result<Self, StanzaError> {
        let element = tree::parse(text).ok_or(Condition::BadRequest)?;
        Self::from_element(&element)
    }

    /// The whole stanza as text with its namespace, for the store.
    pub fn to_xml(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.inner.len() + 256);
        self.write_whole(&mut bytes);
        bytes
    }

    /// Writes the stanza as a separate document, with its namespace.
    pub fn write_whole(&self, out: &mut Vec<u8>) {
        self.write_with(Some(ns::CLIENT), out);
    }

    /// Writes the stanza as a child of a client stream.
    pub fn write(&self, out: &mut Vec<u8>) {
        self.write_with(None, out);
    }

    fn write_with(&self, declare: Option<&str>, out: &mut Vec<u8>) {
        use writer::attribute;
        out.push(b'<');
        out.extend_from_slice(self.kind.name().as_bytes());
        let fields = [
            ("xmlns", declare),
            ("to", self.to.as_ref().map(Jid::as_str)),
            ("from", self.from.as_ref().map(Jid::as_str)),
            ("id", self.id.as_deref()),
            ("type", self.kind.type_name()),
            ("xml:lang", self.lang.as_deref()),
        ];
        for (name, value) in fields {
            if let Some(value) = value {
                attribute(name, value, out);
            }
        }
        out.extend_from_slice(self.extra.as_deref().unwrap_or_default().as_bytes());
        if self.inner.is_empty() {
            out.extend_from_slice(b"/>");
            return;
        }
        out.push(b'>');
        out.extend_from_slice(&self.inner);
        out.extend_from_slice(b"</");
        out.extend_from_slice(self.kind.name().as_bytes());
        out.push(b'>');
    }

    /// Whether the stanza is an answer itself, so that it must not be answered (RFC 6120 §8.3.1):
    /// an error or an IQ result.
    #[inline]
    pub fn is_answer(&self) -> bool {
        matches!(
            self.kind,
            Kind::Message(MessageType::Error)
                | Kind::Presence(PresenceType::Error)
                | Kind::Iq(IqType::Result | IqType::Error)
        )
    }

    /// Whether the sender expects an answer: an IQ of type get or set.
    #[inline]
    pub fn is_request(&self) -> bool {
        matches!(self.kind, Kind::Iq(IqType::Get | IqType::Set))
    }

    /// The result for this request, addressed to its sender.
    pub fn result(&self, payload: Option<&Element>) -> Self {
        let mut reply = Self::iq(
            IqType::Result,
            self.id.as_deref().unwrap_or_default(),
            payload,
        );
        (reply.to, reply.from) = (self.from.clone(), self.to.clone());
        reply
    }

    /// As [`Stanza::result`], with the output of `content` inside the payload. `content` gets the
    /// default namespace there.
    pub fn result_enclosing(
        &self,
        payload: &Element,
        content: impl FnOnce(&str, &mut Vec<u8>),
    ) -> Self {
        let mut inner = Vec::new();
        writer::enclosing(payload, ns::CLIENT, &mut inner, content);

        let mut reply = self.result(Some(payload));
        reply.inner = inner.into();
        reply
    }

    /// The error for this stanza, addressed to its sender, with the original content
    /// (RFC 6120 §8.3.1). `None` if the stanza is an answer itself.
    pub fn error(&self, error: impl Into<StanzaError>) -> Option<Self> {
        self.error_with(&error.into().to_element())
    }

    /// The same with this `<error/>` element.
    pub fn error_with(&self, error: &Element) -> Option<Self> {
        if self.is_answer() {
            return None;
        }
        let mut reply = self.without_bulk();
        reply.kind = match self.kind {
            Kind::Message(_) => Kind::Message(MessageType::Error),
            Kind::Presence(_) => Kind::Presence(PresenceType::Error),
            Kind::Iq(_) => Kind::Iq(IqType::Error),
        };
        (reply.to, reply.from) = (self.from.clone(), self.to.clone());
        reply.push(error);
        Some(reply)
    }
}
