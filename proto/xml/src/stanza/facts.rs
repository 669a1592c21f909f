//! Facts about the children of a stanza that routing needs. The reader collects them while it
//! parses the stanza.

use minidom::Element;
use serde::{Deserialize, Serialize};

use crate::ns;

bitflags::bitflags! {
    /// The kinds of children in a stanza.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
    pub struct Facts: u32 {
        /// `<body/>`.
        const BODY = 1;
        /// `<subject/>`.
        const SUBJECT = 1 << 1;
        /// `<thread/>`.
        const THREAD = 1 << 2;
        /// A chat state (XEP-0085).
        const CHAT_STATE = 1 << 3;
        /// A delivery receipt (XEP-0184).
        const RECEIPT = 1 << 4;
        /// A chat marker (XEP-0333).
        const MARKER = 1 << 5;
        /// `<private/>` of XEP-0280.
        const PRIVATE = 1 << 6;
        /// `<no-copy/>` of XEP-0334.
        const NO_COPY = 1 << 7;
        /// `<no-store/>` of XEP-0334: no server stores the message, not even until the
        /// receiver connects.
        const NO_STORE = 1 << 8;
        /// `<store/>` of XEP-0334.
        const STORE = 1 << 9;
        /// A carbon copy, `<sent/>` or `<received/>` (XEP-0280).
        const CARBON = 1 << 10;
        /// `<x/>` of XEP-0045, as an entering client sends it.
        const MUC = 1 << 11;
        /// `<x/>` of XEP-0045 for users: invitations, statuses.
        const MUC_USER = 1 << 12;
        /// An invitation to a room or its refusal, direct (XEP-0249) or mediated (XEP-0045 §7.8.2).
        const INVITE = 1 << 13;
        /// A delay stamp (XEP-0203).
        const DELAY = 1 << 14;
        /// `<error/>`.
        const ERROR = 1 << 15;
        /// `<no-permanent-store/>` of XEP-0334: the message can wait for its receiver,
        /// but is not archived.
        const NO_PERMANENT_STORE = 1 << 16;
        /// An element that only describes the message or its processing, such as
        /// `<origin-id/>` of XEP-0359.
        const METADATA = 1 << 17;
        /// A request for a receipt or a marker (XEP-0184, XEP-0333).
        const RECEIPT_REQUEST = 1 << 18;
        /// An element of end-to-end encryption (XEP-0027, XEP-0373, XEP-0380, XEP-0384).
        const ENCRYPTED = 1 << 19;
        /// An OMEMO element without `<payload/>`.
        const KEY_TRANSPORT = 1 << 20;
        /// A step of a call (XEP-0353, XEP-0482).
        const CALL = 1 << 21;
        /// Content that a client shows although it is not a body, such as a file.
        const VISIBLE = 1 << 22;
        /// An addition to an earlier message, such as a reaction (XEP-0444).
        const AMENDMENT = 1 << 23;
        /// `<stanza-id/>` of XEP-0359.
        const STANZA_ID = 1 << 24;
        /// A result of an archive query (XEP-0313). Only the requesting client can use it.
        const RESULT = 1 << 25;
        /// `<event/>` of XEP-0060.
        const PUBSUB_EVENT = 1 << 26;
        /// `<c/>` of XEP-0115.
        const CAPS = 1 << 27;
        /// Elements about occupants that only a room can add: `<occupant-id/>` (XEP-0421) and
        /// `<hats/>` (XEP-0317).
        const OCCUPANT = 1 << 28;
        /// `<retract/>` of XEP-0424.
        const RETRACT = 1 << 29;
        /// The internal element that names the user for whom a service sends the stanza.
        const AUTHOR = 1 << 30;
        /// A child of another kind. The children of the facts from `ENCRYPTED` to `AMENDMENT`
        /// have this fact, too.
        const OTHER = 1 << 31;
    }
}

/// The name and namespace of the payload of an IQ.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Payload {
    /// Its namespace.
    pub ns: Box<str>,
    /// Its local name.
    pub name: Box<str>,
}

impl Facts {
    /// The children that are no payload. They accompany a payload of any kind.
    pub const INCIDENTAL: Self = Self::THREAD
        .union(Self::CHAT_STATE)
        .union(Self::PRIVATE)
        .union(Self::NO_COPY)
        .union(Self::NO_STORE)
        .union(Self::NO_PERMANENT_STORE)
        .union(Self::STORE)
        .union(Self::MUC_USER)
        .union(Self::DELAY)
        .union(Self::METADATA)
        .union(Self::RECEIPT_REQUEST)
        .union(Self::STANZA_ID)
        .union(Self::CAPS)
        .union(Self::AUTHOR)
        .union(Self::OCCUPANT);

    /// The facts about one child.
    pub fn of(name: &str, child_ns: &str) -> Self {
        match (name, child_ns) {
            ("body", ns::CLIENT | ns::SERVER) => Self::BODY,
            ("subject", ns::CLIENT | ns::SERVER) => Self::SUBJECT,
            ("thread", ns::CLIENT | ns::SERVER) => Self::THREAD,
            ("error", ns::CLIENT | ns::SERVER) => Self::ERROR,
            (_, ns::CHAT_STATES) => Self::CHAT_STATE,
            ("request", ns::RECEIPTS) | ("markable", ns::MARKERS) => Self::RECEIPT_REQUEST,
            (_, ns::RECEIPTS) => Self::RECEIPT,
            (_, ns::MARKERS) => Self::MARKER,
            ("private", ns::CARBONS) => Self::PRIVATE,
            ("sent" | "received", ns::CARBONS) => Self::CARBON,
            ("no-copy", ns::HINTS) => Self::NO_COPY,
            ("no-store", ns::HINTS) => Self::NO_STORE,
            ("no-permanent-store", ns::HINTS) => Self::NO_PERMANENT_STORE,
            ("store", ns::HINTS) => Self::STORE,
            ("x", ns::MUC) => Self::MUC,
            ("x", ns::MUC_USER) => Self::MUC_USER,
            ("x", ns::CONFERENCE) => Self::INVITE,
            ("delay", ns::DELAY) => Self::DELAY,
            ("event", ns::PUBSUB_EVENT) => Self::PUBSUB_EVENT,
            ("c", ns::CAPS) => Self::CAPS,
            ("stanza-id", ns::SID) => Self::STANZA_ID,
            ("result", ns::MAM) => Self::RESULT,
            ("occupant-id", ns::OCCUPANT_ID) | ("hats", ns::HATS) => Self::OCCUPANT,
            ("retract", ns::RETRACT) => Self::RETRACT,
            ("author", ns::AUTHOR) => Self::AUTHOR,
            _ => Self::of_namespace(child_ns),
        }
    }

    /// The facts about a child whose name does not matter. All versions of a namespace
    /// have the same facts.
    fn of_namespace(child_ns: &str) -> Self {
        let content =
            match child_ns.trim_end_matches(|last: char| last.is_ascii_digit() || last == ':') {
                ns::HINTS
                | ns::NICK
                | ns::SHIM
                | "urn:xmpp:sid"
                | "urn:xmpp:fallback"
                | "urn:xmpp:reply"
                | "jabber:x:delay"
                | "http://jabber.org/protocol/amp"
                | "http://jabber.org/protocol/address" => return Self::METADATA,
                "urn:xmpp:omemo" | "eu.siacs.conversations.axolotl" => {
                    Self::ENCRYPTED | Self::KEY_TRANSPORT
                }
                "urn:xmpp:openpgp" | "jabber:x:encrypted" | "urn:xmpp:eme" => Self::ENCRYPTED,
                "urn:xmpp:jingle-message"
                | "urn:xmpp:call-invites"
                | "urn:xmpp:call-message"
                | "tigase:meet" => Self::CALL,
                "jabber:x:oob"
                | "urn:xmpp:sfs"
                | "urn:xmpp:mmn"
                | "urn:xmpp:attention"
                | "http://jabber.org/protocol/geoloc"
                | "http://jabber.org/protocol/xhtml-im" => Self::VISIBLE,
                "urn:xmpp:reactions" | "urn:xmpp:fasten" | "urn:xmpp:message-correct" => {
                    Self::AMENDMENT
                }
                _ => Self::empty(),
            };
        content | Self::OTHER
    }

    /// Adds the facts about a child in this namespace.
    pub(super) fn add_child(&mut self, child: &Element, child_ns: &str) {
        let facts = Self::of(child.name(), child_ns);
        self.insert(facts);
        for grandchild in child.children() {
            self.add_grandchild(facts, grandchild.name());
        }
    }

    /// Adds the facts about an element with this name inside a child. `child` are the
    /// facts about that child.
    pub(crate) fn add_grandchild(&mut self, child: Self, name: &str) {
        match name {
            "payload" if child.contains(Self::KEY_TRANSPORT) => self.remove(Self::KEY_TRANSPORT),
            "invite" | "decline" if child == Self::MUC_USER => self.insert(Self::INVITE),
            // XEP-0385 puts a file inside a reference.
            "media-sharing" => self.insert(Self::VISIBLE),
            _ => {}
        }
    }

    /// Whether archives and logs can contain the stanza (XEP-0334 §4.1, §4.2).
    #[inline]
    pub fn may_be_archived(self) -> bool {
        !self.intersects(Self::NO_STORE | Self::NO_PERMANENT_STORE)
    }

    /// Whether the stanza contains a chat state and no payload. Absent users do not need it.
    #[inline]
    pub fn only_chat_state(self) -> bool {
        self.contains(Self::CHAT_STATE) && Self::INCIDENTAL.contains(self)
    }
}
