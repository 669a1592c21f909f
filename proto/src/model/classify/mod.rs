//! The classification of stanzas for push, client state, archives, offline storage and carbons.
//!
//! [`classify`] looks at the content of a stanza. Ids, threads, hints, chat states and requests for
//! receipts do not change the class of that content. Text, encrypted messages, receipts and typing
//! are classified by their [`Facts`], without parsing.

use jid::Jid;
use minidom::Element;

use crate::ns;
use crate::stanza::{Facts, IqType, Kind, MessageType, PresenceType, Stanza};

/// The namespace of encryption markers (XEP-0380), without its version.
const EME: &str = "urn:xmpp:eme:";

/// Payloads that some clients send with an empty body. Without one of them, an empty
/// body counts as text.
const SIGNALS: Facts = Facts::CHAT_STATE
    .union(Facts::RECEIPT)
    .union(Facts::MARKER)
    .union(Facts::KEY_TRANSPORT);

/// The class of a stanza's content. A stanza with several payloads has the class of the
/// most important one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Content that a client shows: a body, an encrypted payload, a file or a mention. A
    /// correction has a body, too.
    Text,
    /// The start of a call (XEP-0166, XEP-0353, XEP-0482).
    Call,
    /// A later step of a call. It can stop the ringing.
    CallUpdate,
    /// An invitation to a room, or its refusal (XEP-0045 §7.8.2, XEP-0249).
    Invitation,
    /// A request for a presence subscription (RFC 6121 §3.1).
    ContactRequest,
    /// A reaction to an earlier message, or its retraction (XEP-0444, XEP-0424).
    Amendment,
    /// An OMEMO message without a payload (XEP-0384 §5.5.3).
    KeyTransport,
    /// The subject of a room (XEP-0045 §8.1).
    Subject,
    /// A delivery receipt or a chat marker (XEP-0184, XEP-0333).
    Receipt,
    /// Only a chat state (XEP-0085).
    Typing,
    /// A notification of a publish-subscribe node (XEP-0060, XEP-0163).
    Event,
    /// Available or unavailable presence.
    Presence,
    /// A status message of a room (XEP-0045 §10.2.1).
    RoomStatus,
    /// A carbon copy (XEP-0280).
    Carbon,
    /// A result of an archive query (XEP-0313).
    ArchiveResult,
    /// A stanza of type `error`.
    Error,
    /// A message without a payload.
    Empty,
    /// Any other payload.
    Other,
}

impl Content {
    /// Whether the content belongs to a conversation between users, so that all devices
    /// of a user need it.
    pub fn is_conversation(self) -> bool {
        let is_call = matches!(self, Self::Call | Self::CallUpdate);
        is_call
            || matches!(
                self,
                Self::Text
                    | Self::Invitation
                    | Self::Amendment
                    | Self::KeyTransport
                    | Self::Receipt
            )
    }
}

/// The push notification that a stanza needs (XEP-0357).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wake {
    /// No notification.
    No,
    /// A notification without a text. The app updates what it shows, for example to stop ringing.
    Silent,
    /// A notification that the user sees.
    Alert,
}

/// When an inactive client gets a stanza (XEP-0352 §3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The client does not get the stanza.
    Never,
    /// The stanza can wait until an urgent one follows.
    Later,
    /// The client gets the stanza at once.
    Now,
}

/// A stanza with the class of its content.
#[derive(Clone, Copy, Debug)]
pub struct Class<'a> {
    /// The class of the content.
    pub content: Content,
    pub(crate) stanza: &'a Stanza,
}

/// Whether the stanza is `unsubscribe` or `unsubscribed` (RFC 6121 §3.2, §3.3).
#[inline]
pub fn ends_subscription(stanza: &Stanza) -> bool {
    matches!(
        stanza.kind,
        Kind::Presence(PresenceType::Unsubscribe | PresenceType::Unsubscribed)
    )
}

/// Whether a refusal would mislead a user. Without a bounce, its receiver takes a message for
/// delivered. The sender of the end of a subscription has already changed its own roster.
#[inline]
pub fn is_unrefusable(stanza: &Stanza) -> bool {
    ends_subscription(stanza)
        || stanza.kind == Kind::Message(MessageType::Error) && classify(stanza).is_bounce()
}

/// Classifies a stanza.
pub fn classify(stanza: &Stanza) -> Class<'_> {
    let content = match stanza.kind {
        Kind::Message(MessageType::Error)
        | Kind::Presence(PresenceType::Error)
        | Kind::Iq(IqType::Error) => Content::Error,
        Kind::Message(kind) => message_content(stanza, kind),
        Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => Content::Presence,
        Kind::Presence(PresenceType::Subscribe) => Content::ContactRequest,
        Kind::Iq(IqType::Set) => jingle_content(stanza),
        Kind::Presence(_) | Kind::Iq(_) => Content::Other,
    };
    Class { content, stanza }
}

fn message_content(message: &Stanza, kind: MessageType) -> Content {
    let facts = payload_facts(message);
    let has = |wanted| facts.intersects(wanted);
    match kind {
        _ if has(Facts::RESULT) => Content::ArchiveResult,
        _ if has(Facts::CARBON) => Content::Carbon,
        _ if has(Facts::CALL) && message.children().iter().any(starts_call) => Content::Call,
        _ if has(Facts::INVITE) => Content::Invitation,
        // The body of a retraction is only for clients that do not know retractions (XEP-0424 §3).
        _ if has(Facts::RETRACT) => Content::Amendment,
        _ if has(Facts::BODY | Facts::VISIBLE) => Content::Text,
        _ if has(Facts::CALL) => Content::CallUpdate,
        _ if has(Facts::ENCRYPTED) && !has(Facts::KEY_TRANSPORT) => Content::Text,
        MessageType::Groupchat if has(Facts::SUBJECT) => Content::Subject,
        _ if has(Facts::AMENDMENT) => Content::Amendment,
        _ if has(Facts::KEY_TRANSPORT) => Content::KeyTransport,
        _ if has(Facts::PUBSUB_EVENT) => Content::Event,
        _ if has(Facts::RECEIPT | Facts::MARKER) => Content::Receipt,
        _ if facts.only_chat_state() => Content::Typing,
        _ if !Facts::INCIDENTAL.contains(facts) => Content::Other,
        _ if has(Facts::MUC_USER) => Content::RoomStatus,
        _ => Content::Empty,
    }
}

/// The facts of a message without an empty body, and without an encryption marker (XEP-0380) that
/// has no payload beside it.
fn payload_facts(message: &Stanza) -> Facts {
    let mut facts = message.facts;
    let may_have_void = if facts.contains(Facts::BODY) {
        facts.intersects(SIGNALS) && !begins_with_text(message)
    } else {
        facts.contains(Facts::ENCRYPTED)
            && memchr::memmem::find(&message.inner, EME.as_bytes()).is_some()
    };
    if !may_have_void {
        return facts;
    }
    let is_void = |child: &Element| match child.name() {
        "body" => child.text().is_empty() && child.children().next().is_none(),
        _ => child.ns().starts_with(EME),
    };
    let children = message.children();
    let rest: Vec<_> = children
        .iter()
        .filter(|it| !is_void(it))
        .map(|it| Facts::of(it.name(), &it.ns()))
        .collect();
    // An unknown child can be the payload of an unknown kind of encryption.
    let marker = if rest.contains(&Facts::OTHER) {
        Facts::empty()
    } else {
        Facts::ENCRYPTED | Facts::OTHER
    };
    facts.remove((Facts::BODY | marker) - rest.into_iter().collect::<Facts>());
    facts
}

/// Whether text follows the first start tag of a body. So the usual message is not parsed.
fn begins_with_text(message: &Stanza) -> bool {
    // Most messages begin with their body.
    let start = message.inner.starts_with(b"<body").then_some(0);
    let body = start
        .or_else(|| memchr::memmem::find(&message.inner, b"<body"))
        .map(|at| &message.inner[at..]);
    body.and_then(|body| body.get(memchr::memchr(b'>', body)? - 1..))
        .is_some_and(
            |rest| matches!(rest, [before, b'>', after, ..] if *before != b'/' && *after != b'<'),
        )
}

fn starts_call(child: &Element) -> bool {
    matches!(child.name(), "propose" | "invite")
        && Facts::of(child.name(), &child.ns()).contains(Facts::CALL)
}

/// XEP-0166 §7.2.
fn jingle_content(iq: &Stanza) -> Content {
    let is_jingle = iq
        .payload
        .as_ref()
        .is_some_and(|payload| *payload.ns == *ns::JINGLE);
    let jingle = is_jingle.then(|| iq.child("jingle", ns::JINGLE)).flatten();
    match jingle.as_ref().and_then(|jingle| jingle.attr("action")) {
        Some("session-initiate") => Content::Call,
        Some("session-terminate") => Content::CallUpdate,
        _ => Content::Other,
    }
}

impl Class<'_> {
    /// The name of a message's content in events.
    pub fn name(self) -> &'static str {
        let has = |name, ns| {
            self.stanza.facts.contains(Facts::AMENDMENT) && self.stanza.child(name, ns).is_some()
        };
        match self.content {
            Content::Error => "error",
            _ if self.stanza.facts.contains(Facts::RETRACT) => "retraction",
            _ if has("replace", "urn:xmpp:message-correct:0") => "correction",
            _ if has("reactions", "urn:xmpp:reactions:0") => "reaction",
            Content::Text => "text",
            Content::Subject => "subject",
            Content::Invitation => "invitation",
            Content::Call | Content::CallUpdate => "call",
            Content::Receipt if !self.stanza.facts.contains(Facts::OTHER) => "receipt",
            _ => "other",
        }
    }

    /// Whether the archive of an account takes the stanza (XEP-0313 §6.1.1, XEP-0334 §4).
    pub fn is_for_account_archive(self) -> bool {
        self.is_normal_or_chat() && self.is_for_archive()
    }

    /// Whether the history and the archive of a room take the stanza (XEP-0313 §6.1.2). Each
    /// occupant sends receipts for each message, so a room keeps only those that ask for it.
    pub fn is_for_room_archive(self) -> bool {
        self.is_for_archive()
            && (self.content != Content::Receipt || self.stanza.facts.contains(Facts::STORE))
    }

    /// Whether the stanza waits in the store for an absent user (XEP-0160 §3, XEP-0334 §4.2).
    pub fn is_for_offline_store(self) -> bool {
        self.is_normal_or_chat()
            && !self.may_be_discarded()
            && !self.stanza.facts.contains(Facts::NO_STORE)
    }

    /// Whether the stanza tells a client that its message has failed. Errors for chat states and
    /// receipts do not count. An account also sends events from its bare address, and answers its
    /// own clients there.
    #[inline]
    pub fn is_bounce(self) -> bool {
        let facts = self.stanza.facts;
        let signals = Facts::CHAT_STATE | Facts::RECEIPT | Facts::MARKER;
        let is_for_user = |to: &Jid| {
            let from = self.stanza.from.as_ref().map(|from| from.as_bare_str());
            to.is_full()
                || to.node().is_some()
                    && from != Some(to.as_str())
                    && !facts.contains(Facts::PUBSUB_EVENT)
        };
        self.stanza.kind == Kind::Message(MessageType::Error)
            && facts.contains(Facts::ERROR)
            && self.stanza.to.as_ref().is_some_and(is_for_user)
            && (self.stanza.id.is_some() || facts.contains(Facts::BODY))
            && !(facts.intersects(signals)
                && (Facts::INCIDENTAL | Facts::ERROR | signals).contains(facts))
    }

    /// Whether the message can be discarded without an error if no client takes it.
    pub fn may_be_discarded(self) -> bool {
        self.content == Content::Typing
            || self.content == Content::Empty && !self.stanza.facts.contains(Facts::STORE)
    }

    fn is_normal_or_chat(self) -> bool {
        matches!(
            self.stanza.kind,
            Kind::Message(MessageType::Normal | MessageType::Chat)
        )
    }

    fn is_for_archive(self) -> bool {
        !matches!(
            self.content,
            Content::RoomStatus | Content::ArchiveResult | Content::Error
        ) && !self.may_be_discarded()
            && self.stanza.facts.may_be_archived()
    }

    /// Whether a room repeats the message for a new occupant (XEP-0045 §7.2.13). A time stamp of
    /// the author does not count.
    pub(crate) fn is_room_history(self) -> bool {
        let Some(from) = &self.stanza.from else {
            return false;
        };
        let is_stamp_of_room = |child: &Element| {
            let by = child.attr("from").and_then(|by| Jid::new(by).ok());
            child.is("delay", ns::DELAY) && by.is_some_and(|by| by == from.to_bare())
        };
        self.stanza.kind == Kind::Message(MessageType::Groupchat)
            && self.stanza.facts.contains(Facts::DELAY)
            && self.stanza.children().iter().any(is_stamp_of_room)
    }

    /// Whether a room tells a client about its own occupant (XEP-0045 §7.2.2).
    pub fn is_self_presence(self) -> bool {
        let stanza = self.stanza;
        stanza.facts.contains(Facts::MUC_USER)
            && self.contains_text("110")
            && stanza.has_grandchild(("x", ns::MUC_USER), "status", ("code", "110"))
    }

    /// Whether the unparsed children contain this text. The search avoids parsing most stanzas.
    fn contains_text(self, text: &str) -> bool {
        memchr::memmem::find(&self.stanza.inner, text.as_bytes()).is_some()
    }
}

#[cfg(test)]
mod tests;
