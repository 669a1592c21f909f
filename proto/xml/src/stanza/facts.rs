//! Facts about the children of a stanza that routing needs. The reader collects them while it parses the stanza.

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
        /// A delivery receipt or a request for one (XEP-0184).
        const RECEIPT = 1 << 4;
        /// A chat marker (XEP-0333).
        const MARKER = 1 << 5;
        /// `<private/>` of XEP-0280.
        const PRIVATE = 1 << 6;
        /// `<no-copy/>` of XEP-0334.
        const NO_COPY = 1 << 7;
        /// `<no-store/>` of XEP-0334: no server stores the message, not even until the receiver connects.
        const NO_STORE = 1 << 8;
        /// `<store/>` of XEP-0334.
        const STORE = 1 << 9;
        /// A carbon copy, `<sent/>` or `<received/>` (XEP-0280).
        const CARBON = 1 << 10;
        /// `<x/>` of XEP-0045, as an entering client sends it.
        const MUC = 1 << 11;
        /// `<x/>` of XEP-0045 for users: invitations, statuses.
        const MUC_USER = 1 << 12;
        /// A direct invitation (XEP-0249).
        const INVITE = 1 << 13;
        /// A delay stamp (XEP-0203).
        const DELAY = 1 << 14;
        /// `<error/>`.
        const ERROR = 1 << 15;
        /// `<no-permanent-store/>` of XEP-0334: the message can wait for its receiver, but is not archived.
        const NO_PERMANENT_STORE = 1 << 16;
        /// `<stanza-id/>` of XEP-0359.
        const STANZA_ID = 1 << 24;
        /// A result of an archive query (XEP-0313). Only the requesting client can use it.
        const RESULT = 1 << 25;
        /// `<event/>` of XEP-0060.
        const PUBSUB_EVENT = 1 << 26;
        /// `<c/>` of XEP-0115.
        const CAPS = 1 << 27;
        /// Elements about occupants that only a room can add: `<occupant-id/>` (XEP-0421) and `<hats/>` (XEP-0317).
        const OCCUPANT = 1 << 28;
        /// `<retract/>` of XEP-0424.
        const RETRACT = 1 << 29;
        /// A child of another kind.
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
    /// The facts about one child.
    pub fn of(name: &str, child_ns: &str) -> Self {
        match (name, child_ns) {
            ("body", ns::CLIENT | ns::SERVER) => Self::BODY,
            ("subject", ns::CLIENT | ns::SERVER) => Self::SUBJECT,
            ("thread", ns::CLIENT | ns::SERVER) => Self::THREAD,
            ("error", ns::CLIENT | ns::SERVER) => Self::ERROR,
            (_, ns::CHAT_STATES) => Self::CHAT_STATE,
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
            _ => Self::OTHER,
        }
    }

    /// Whether archives and logs can contain the stanza (XEP-0334 §4.1, §4.2).
    #[inline]
    pub fn may_be_archived(self) -> bool {
        !self.intersects(Self::NO_STORE | Self::NO_PERMANENT_STORE)
    }

    /// Whether the stanza contains only a chat state, perhaps with a thread or hints. Absent users do not need it.
    #[inline]
    pub fn only_chat_state(self) -> bool {
        let hints = Self::NO_STORE | Self::NO_PERMANENT_STORE | Self::NO_COPY | Self::PRIVATE;
        let company = Self::THREAD | hints;
        self.contains(Self::CHAT_STATE) && (Self::CHAT_STATE | company).contains(self)
    }
}
