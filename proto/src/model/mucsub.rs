//! MucSub, ejabberd's protocol for rooms: its subscriptions, its events, and the internal stanzas
//! between a room and the accounts of its subscribers.
//!
//! A subscriber gets each stanza of the room inside a publish-subscribe event, the *wrapper*.
//! `room/subscribers.rs` and `session/subscribed_rooms.rs` explain the two sides.

use jid::{BareJid, Jid};
use memchr::memmem;
use minidom::Element;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::codecs;
use crate::base::time::Timestamp;
use crate::model::archive::attribute;
use crate::model::author;
use crate::model::registries::Registries;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::store::Page;
use crate::xml::{Build, el, writer};

/// The field in the configuration form of a room.
pub const ALLOW_FIELD: &str = "allow_subscription";

const NODE_PREFIX: &str = "urn:xmpp:mucsub:nodes:";
/// The start of the element that makes a message a member copy.
const COPY_TAG: &[u8] = b"<member xmlns='urn:muster:conversations'";
const AFTER_TAG: &[u8] = b"<after xmlns='urn:muster:mucsub'";
const PASSED_TAG: &[u8] = b"<passed xmlns='urn:muster:mucsub'";
const REMOVED_TAG: &[u8] = b"<removed xmlns='urn:muster:mucsub'";
const STATUS_TAG: &[u8] = b"<status xmlns='urn:muster:mucsub'";

crate::store::table! {
    /// The subscriptions of other servers' users at a conference service. A field is the user, a
    /// line feed, and the room. That room removes the field.
    pub FOREIGN_SUBSCRIPTIONS: Map<str, Subscription> = "foreign-subscriptions", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: All, damaged: Skip, flags: [Paged]
}

/// A kind of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Node {
    /// Messages to all.
    Messages,
    /// The presence of occupants.
    Presence,
    /// Changes of affiliations and roles.
    Affiliations,
    /// Changes of the subject.
    Subject,
    /// Changes of the configuration, and the destruction of the room.
    Config,
    /// Occupants who enter or leave.
    Participants,
    /// New and former subscribers.
    Subscribers,
}

impl Node {
    /// All nodes.
    pub const ALL: [Self; 7] = [
        Self::Messages,
        Self::Presence,
        Self::Affiliations,
        Self::Subject,
        Self::Config,
        Self::Participants,
        Self::Subscribers,
    ];

    /// The last part of its name, such as `messages`.
    pub fn short_name(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::Presence => "presence",
            Self::Affiliations => "affiliations",
            Self::Subject => "subject",
            Self::Config => "config",
            Self::Participants => "participants",
            Self::Subscribers => "subscribers",
        }
    }

    fn name(self) -> String {
        [NODE_PREFIX, self.short_name()].concat()
    }

    fn parse(name: &str) -> Option<Self> {
        let short_name = name.strip_prefix(NODE_PREFIX)?;
        Self::ALL
            .into_iter()
            .find(|it| it.short_name() == short_name)
    }

    /// The node of a message to all. Only a message without a body changes the subject.
    pub fn of(message: &Stanza) -> Self {
        if message.facts & (Facts::SUBJECT | Facts::BODY | Facts::THREAD) == Facts::SUBJECT {
            Self::Subject
        } else {
            Self::Messages
        }
    }
}

/// The nodes of a subscription, each once and in the order of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nodes(Vec<Node>);

impl Nodes {
    /// The nodes with these full names. ejabberd ignores unknown names, among them the node
    /// `system` of its document.
    pub fn named<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        names.into_iter().filter_map(Node::parse).collect()
    }

    /// Whether the node is one of them.
    pub fn contains(&self, node: Node) -> bool {
        self.0.contains(&node)
    }

    /// The nodes, in order.
    pub fn iter(&self) -> impl Iterator<Item = Node> {
        self.0.iter().copied()
    }
}

impl FromIterator<Node> for Nodes {
    fn from_iter<I: IntoIterator<Item = Node>>(all: I) -> Self {
        let mut nodes = Self::default();
        for node in all {
            if !nodes.contains(node) {
                nodes.0.push(node);
            }
        }
        nodes
    }
}

/// The choices of a subscriber.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The nickname under which the subscriber writes.
    pub nick: String,
    /// The events that the subscriber gets.
    pub nodes: Nodes,
}

impl Subscription {
    /// Reads `<subscribe/>` or `<subscription/>`. `None`: the element has no nickname.
    pub fn of(element: &Element) -> Option<Self> {
        let events = element.children().filter(|it| it.is("event", ns::MUCSUB));
        Some(Self {
            nick: element.attr("nick")?.to_owned(),
            nodes: Nodes::named(events.filter_map(|it| it.attr("node"))),
        })
    }

    /// The element with this name, and with the address of the user or the room.
    pub fn to_element(&self, name: &'static str, jid: Option<&str>) -> Element {
        let event = |node: Node| el("event", ns::MUCSUB).with("node", node.name());
        el(name, ns::MUCSUB)
            .with_some("jid", jid)
            .with("nick", &self.nick)
            .children_of(self.nodes.iter().map(event))
    }
}

/// The wrapper of a payload, which is XML with its namespace. It has no receiver yet.
pub fn wrap(room: &BareJid, node: Node, id: &str, payload: &[u8]) -> Stanza {
    let mut xml = Vec::with_capacity(payload.len() + 192);
    xml.extend_from_slice(b"<event xmlns='http://jabber.org/protocol/pubsub#event'><items");
    writer::attribute("node", &node.name(), &mut xml);
    xml.extend_from_slice(b"><item");
    writer::attribute("id", id, &mut xml);
    xml.push(b'>');
    xml.extend_from_slice(payload);
    xml.extend_from_slice(b"</item></items></event>");

    let mut wrapper = Stanza::message(MessageType::Normal)
        .with_from(room.clone())
        .with_id(id);
    wrapper.inner = xml.into();
    wrapper.facts = Facts::PUBSUB_EVENT;
    wrapper
}

/// The result of [`wrap`] for one subscriber, whom the stanza inside names too.
pub fn addressed(wrapper: &Stanza, user: &BareJid) -> Stanza {
    let mut addressed = wrapper.clone().with_to(user.clone());

    // The payload follows the tags of the event, the items and the item.
    let xml = &wrapper.inner[..];
    let name_end = memchr::memchr_iter(b'<', xml).nth(3).and_then(|start| {
        let mut names = [&b"<message"[..], b"<presence"].into_iter();
        let name = names.find(|name| xml[start..].starts_with(name))?;
        Some(start + name.len())
    });
    if let Some((before, after)) = name_end.map(|at| xml.split_at(at)) {
        let mut to = Vec::new();
        writer::attribute("to", user.as_str(), &mut to);
        addressed.inner = [before, &to, after].concat().into();
    }
    addressed
}

/// The message to all inside a wrapper, with the wrapper's [authors](crate::author). `None`: the
/// stanza is no such wrapper, or its message is not from the same room.
pub fn unwrap(wrapper: &Stanza) -> Option<Stanza> {
    let may_wrap = wrapper.kind == Kind::Message(MessageType::Normal)
        && wrapper.facts.contains(Facts::PUBSUB_EVENT)
        && memmem::find(&wrapper.inner, NODE_PREFIX.as_bytes()).is_some();
    let children = may_wrap.then(|| wrapper.children())?;

    let event = children
        .iter()
        .find(|it| it.is("event", ns::PUBSUB_EVENT))?;
    let items = event.get_child("items", ns::PUBSUB_EVENT)?;
    let item = items.get_child("item", ns::PUBSUB_EVENT)?;
    let element = item.get_child("message", ns::CLIENT)?;
    // Another server can have written the address.
    let from = Jid::new(element.attr("from")?).ok()?;
    let message = Stanza::from_element(element).ok()?;
    let is_of_room = message.kind == Kind::Message(MessageType::Groupchat)
        && wrapper.from.as_ref()?.as_str() == from.as_bare_str();

    let authors = children.iter().filter(|it| it.has_ns(ns::AUTHOR));
    is_of_room.then(|| authors.fold(message.with_from(from), Stanza::with))
}

/// The room of this server that has sent a stanza.
pub fn sending_room(stanza: &Stanza, registries: &Registries) -> Option<BareJid> {
    let from = stanza.from.as_ref()?;
    let is_room = from.node().is_some() && registries.conference(from.domain().as_str()).is_some();
    is_room.then(|| from.to_bare())
}

/// Whether a stanza of a room is a wrapper that only present clients get. It travels as a headline.
pub fn is_live_event(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Message(MessageType::Headline)
        && stanza.facts.contains(Facts::PUBSUB_EVENT)
        && stanza.from.as_ref().is_some_and(Jid::is_bare)
}

/// Makes the account deliver a wrapper after the archived message with this id. No element may
/// follow.
pub(crate) fn add_predecessor(wrapper: &mut Stanza, id: u64) {
    wrapper.splice(&codecs::to_xml(&pack("after", &id)), Facts::empty());
}

/// Removes and returns the id of [`add_predecessor`].
pub(crate) fn take_predecessor(wrapper: &mut Stanza) -> Option<u64> {
    let may_have = wrapper.kind == Kind::Message(MessageType::Normal)
        && wrapper.facts.contains(Facts::PUBSUB_EVENT);
    let start = may_have.then(|| memmem::rfind(&wrapper.inner, AFTER_TAG))??;
    let id = unpack(wrapper, "after")?;
    wrapper.inner.truncate(start);
    Some(id)
}

/// Tells an account that the archive has lost the text of these messages.
pub(crate) fn removal_notice(room: &BareJid, ids: &[u64]) -> Stanza {
    Stanza::message(MessageType::Headline)
        .with_from(room.clone())
        .with(&pack("removed", &ids))
}

/// Reads [`removal_notice`].
pub(crate) fn removed_ids(stanza: &Stanza) -> Option<Vec<u64>> {
    let is_notice = stanza.kind == Kind::Message(MessageType::Headline)
        && stanza.inner.starts_with(REMOVED_TAG);
    is_notice.then(|| unpack(stanza, "removed"))?
}

/// The place of a message in the archive of its room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    /// The id of the message before it.
    pub(crate) previous: u64,
    pub(crate) id: u64,
}

impl Link {
    fn element(self, name: &'static str, namespace: &'static str) -> Element {
        el(name, namespace)
            .with("previous", self.previous.to_string())
            .with("entry", self.id.to_string())
    }

    fn of(tag: &[u8]) -> Option<Self> {
        Some(Self {
            previous: attribute(tag, "previous")?.parse().ok()?,
            id: attribute(tag, "entry")?.parse().ok()?,
        })
    }

    /// The element that makes a message a [`SubscriberCopy`]. Only authors may follow it.
    pub(crate) fn mark(self) -> Element {
        self.element("member", ns::CONVERSATIONS)
    }

    /// Tells an account that its client has got the message as an occupant. At the bare address, it
    /// says that the user has not subscribed to the node of the message.
    pub(crate) fn passed(self, room: &BareJid) -> Stanza {
        Stanza::message(MessageType::Headline)
            .with_from(room.clone())
            .with(&self.element("passed", ns::SUBSCRIBERS))
    }

    /// Reads [`Link::passed`].
    pub(crate) fn of_passed(stanza: &Stanza) -> Option<Self> {
        let is_notice = stanza.kind == Kind::Message(MessageType::Headline)
            && stanza.inner.starts_with(PASSED_TAG);
        is_notice.then(|| Self::of(&stanza.inner))?
    }
}

/// The member copy of an archived message for the account of a subscriber. An account that is not
/// loaded skips it like any member copy.
pub struct SubscriberCopy<'a> {
    copy: &'a Stanza,
    pub(crate) room: BareJid,
    pub(crate) link: Link,
    /// The start of the elements that the room has added for the account.
    marks: usize,
}

impl<'a> SubscriberCopy<'a> {
    /// Recognises a copy without parsing it.
    pub fn of(copy: &'a Stanza, registries: &Registries) -> Option<Self> {
        let may_be_copy =
            copy.kind == Kind::Message(MessageType::Groupchat) && copy.to.as_ref()?.is_bare();
        let marks = may_be_copy.then(|| memmem::rfind(&copy.inner, COPY_TAG))??;
        Some(Self {
            copy,
            room: sending_room(copy, registries)?,
            link: Link::of(&copy.inner[marks..])?,
            marks,
        })
    }

    /// Whether the receiver has written the message.
    pub fn is_own(&self) -> bool {
        attribute(&self.copy.inner[self.marks..], "silent").is_some()
    }

    /// The wrapper for the receiver. Like one from a [`Batch`], it names its authors.
    pub(crate) fn wrapper(&self) -> Stanza {
        // The message has its receiver already.
        let mut message = self.copy.clone();
        message.inner.truncate(self.marks);
        let id = self.link.id.to_string();
        let mut wrapper = wrap(&self.room, Node::of(&message), &id, &message.to_xml());

        wrapper.to.clone_from(&self.copy.to);
        if let Some(occupant) = &self.copy.from {
            author::add(&mut wrapper, occupant);
        }
        let marks = &self.copy.inner[self.marks..];
        if let Some(authors) = memmem::find(marks, b"<author ") {
            wrapper.splice(&marks[authors..], Facts::AUTHOR);
        }
        wrapper
    }
}

/// The state of one user's subscription at a room. `newest` is an id of the room's archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Status {
    /// The user is subscribed.
    Active {
        subscription: Subscription,
        /// The other user or domain that has subscribed the user.
        inviter: Option<BareJid>,
        newest: u64,
    },
    /// The subscription has ended. The user can still read its messages.
    Ended { newest: u64 },
    /// The room has nothing for the user.
    Gone,
}

impl Status {
    /// Tells the account of a change.
    pub(crate) fn notice(&self, room: &BareJid, user: &BareJid) -> Stanza {
        Stanza::message(MessageType::Normal)
            .with_from(room.clone())
            .with_to(user.clone())
            .with(&pack("status", self))
    }

    /// Reads [`Status::notice`].
    pub(crate) fn of_notice(stanza: &Stanza) -> Option<Self> {
        let is_notice = stanza.kind == Kind::Message(MessageType::Normal)
            && stanza.inner.starts_with(STATUS_TAG);
        is_notice.then(|| unpack(stanza, "status"))?
    }
}

/// An account's request for the messages of its subscription.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Read {
    pub(crate) after: Option<u64>,
    pub(crate) before: Option<u64>,
    pub(crate) limit: usize,
    /// Whether the newest messages of the range come first.
    pub(crate) newest: bool,
    /// The account delivers the messages, so it must miss none, and needs no tombstones.
    pub(crate) is_delivery: bool,
}

impl Read {
    /// The request for a page of the user's archive.
    pub(crate) fn of(page: &Page) -> Self {
        Self {
            after: page.after,
            before: page.before,
            limit: page.limit,
            newest: page.newest,
            is_delivery: false,
        }
    }
}

/// The answer to a [`Read`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) status: Status,
    /// The start of the request.
    pub(crate) after: u64,
    /// The newest id of the room when the read began. For a query of the archive, it is the id
    /// before the one that a new message would have got then.
    pub(crate) end: u64,
    /// The id behind which the next read continues. `None`: the range has no further messages.
    pub(crate) next: Option<u64>,
    pub(crate) messages: Vec<Wrapped>,
}

/// An archived message for one subscriber.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Wrapped {
    pub(crate) id: u64,
    pub(crate) at: Timestamp,
    /// The XML of the wrapper.
    pub(crate) xml: String,
}

/// An internal element with a value as JSON.
pub(crate) fn pack(name: &'static str, value: &impl Serialize) -> Element {
    el(name, ns::SUBSCRIBERS).text_of(serde_json::json!(value).to_string())
}

/// Reads the child that [`pack`] has built.
pub(crate) fn unpack<T: DeserializeOwned>(stanza: &Stanza, name: &str) -> Option<T> {
    serde_json::from_str(&stanza.child(name, ns::SUBSCRIBERS)?.text()).ok()
}
