//! The *entries* of the logs in which sites send stanzas to each other, and the treatment of each
//! class of entries during a cut.
//!
//! An entry has the same bytes in the store and on the link: its [`Header`] as JSON, a line feed,
//! and its [`Content`] as JSON. The children of a stanza are XML text. Readers ignore unknown
//! fields, so sites of different versions understand each other.

use std::time::Duration;

use jid::{BareJid, Jid};
use muster_ids::Slot;
use serde::{Deserialize, Serialize};

use super::SiteId;
use crate::base::datetime;
use crate::base::time::Timestamp;
use crate::model::options::Options;
use crate::model::order::Order;
use crate::model::registries::Registries;
use crate::ns;
use crate::stanza::{
    Condition, ErrorType, Facts, Kind, MessageType, PresenceType, Stanza, StanzaError,
};
use crate::store::{Write, table};
use crate::xml::{Build, el};

table! {
    /// The entries that an outbox or an inbox could not read: see [`set_aside`].
    pub SITE_UNREADABLE: Map<str, Vec<u8>> = "site-unreadable", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The maximum size of the content of an entry, in bytes.
pub const CONTENT_BYTES_MAX: usize = 8 << 20;
/// The size of a stanza times the number of its receivers in one entry, in bytes. More receivers
/// get further entries.
pub const FANOUT_BYTES_MAX: usize = 32 << 20;
/// A request that has waited for this time is answered with `remote-server-timeout`.
pub const REQUEST_AGE_MAX: Duration = Duration::from_secs(30);
/// An entry that has waited for this time is part of a backlog: it is paced, and gets a time stamp.
pub const BACKLOG_AGE_MIN: Duration = Duration::from_secs(2);
/// The number of unreadable entries that an outbox or an inbox keeps.
const SET_ASIDE_MAX: u64 = 64;
/// The number of bytes that are kept of an unreadable entry.
const SET_ASIDE_BYTES_MAX: usize = 256 * 1024;

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Content {
    /// A stanza for the address in its `to`.
    Stanza(#[serde(with = "portable")] Stanza),
    /// A stanza for many addresses.
    Fanout {
        /// The stanza. Its own `to` is ignored.
        #[serde(with = "portable")]
        stanza: Stanza,
        /// The receivers at the other site.
        to: Vec<Jid>,
    },
    /// An order for an entity.
    Order {
        /// The address of the entity.
        to: BareJid,
        /// The order.
        order: Order,
    },
    /// A notice for the other site itself.
    Notice {
        /// The name of its type.
        name: String,
        /// Its fields.
        notice: serde_json::Value,
    },
    /// Nothing. The entry only advances the cursor.
    Empty,
}

/// The treatment of an entry during a cut, in a full outbox, and at the end of its lifetime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// A chat state. It is dropped while the link is down.
    Typing,
    /// Presence between two hosted accounts. It is dropped while the link is down, and
    /// sent again afterwards.
    Broadcast,
    /// Other presence, and the messages that a room sends to its occupants. They wait. After a
    /// loss, the sites compare their state.
    Presence,
    /// A request. It is refused while the link is down, and waits at most [`REQUEST_AGE_MAX`].
    Request,
    /// A message, a notification or a subscription. It waits, or returns as an error.
    Message,
    /// An error, a result or the end of a subscription. It can exceed the limit of the link by a
    /// factor of two, and never expires.
    Answer,
    /// An order or a notice. It is never refused and never expires.
    #[default]
    #[serde(other)]
    Reserved,
}

/// The number and the size of all entries up to a position in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    /// The number of entries.
    pub entries: u64,
    /// The bytes of their contents.
    pub bytes: u64,
}

impl Totals {
    /// The totals after one more entry of this size.
    pub fn with(self, bytes: u64) -> Self {
        Self {
            entries: self.entries.saturating_add(1),
            bytes: self.bytes.saturating_add(bytes),
        }
    }
}

/// The first line of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// When the entry was written, by the clock of the sending site.
    pub at: Timestamp,
    /// Its class.
    pub class: Class,
    /// The slot of its sender.
    pub slot: Slot,
    /// The totals of all earlier entries. So the size of a backlog follows from its first
    /// and its last entry.
    pub before: Totals,
}

impl Header {
    /// The entry with this header and this encoded content.
    pub fn encode(&self, content: &str) -> Vec<u8> {
        let mut entry = Vec::with_capacity(content.len() + 96);
        // A header is plain data, and a vector takes all bytes.
        let _ = serde_json::to_writer(&mut entry, self);
        entry.push(b'\n');
        entry.extend_from_slice(content.as_bytes());
        entry
    }

    /// The header of an entry, and its encoded content. `None`: the header is unreadable.
    pub fn split(entry: &[u8]) -> Option<(Self, &[u8])> {
        let end = memchr::memchr(b'\n', entry)?;
        Some((
            serde_json::from_slice(&entry[..end]).ok()?,
            &entry[end + 1..],
        ))
    }
}

/// Why a link has not carried an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The link is down.
    Down,
    /// The outbox is full.
    Full,
    /// The sender has used its share of the outbox.
    Share,
    /// The outbox cannot write to its store, or its node is overloaded.
    Busy,
    /// The entry exceeds [`CONTENT_BYTES_MAX`].
    Oversized,
    /// The entry has waited too long.
    Expired,
    /// The site was removed.
    Removed,
    /// The entry has reached a site that is not the home of its receiver.
    Misdirected,
}

impl Refusal {
    /// All reasons.
    pub const ALL: [Self; 8] = [
        Self::Down,
        Self::Full,
        Self::Share,
        Self::Busy,
        Self::Oversized,
        Self::Expired,
        Self::Removed,
        Self::Misdirected,
    ];

    /// The label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Full => "full",
            Self::Share => "share",
            Self::Busy => "busy",
            Self::Oversized => "oversized",
            Self::Expired => "expired",
            Self::Removed => "removed",
            Self::Misdirected => "misdirected",
        }
    }

    /// The error for the sender of an entry for that site. Its type is always `wait`, so a room
    /// keeps the occupant.
    pub fn error(self, site: SiteId, registries: &Registries) -> StanzaError {
        let table = registries.sites.table();
        let site = table.as_ref().map_or("unknown", |table| table.name(site));
        let text = match self {
            Self::Down => return site_unreachable(site),
            Self::Full => {
                format!(
                    "This was not sent: too many messages wait for the site {site}. Please try again later."
                )
            }
            Self::Share => format!(
                "This was not sent: too many of your messages wait for the site {site}. Please try again later."
            ),
            Self::Busy => format!(
                "This was not sent: the server cannot save it for the site {site} now. Please try again later."
            ),
            Self::Oversized => {
                format!("This was not sent: it is too large for the link to the site {site}.")
            }
            Self::Expired => {
                format!("The site {site} has not confirmed this in time. Please try again later.")
            }
            Self::Removed => format!("This was not sent: the recipient's site {site} was removed."),
            Self::Misdirected => {
                format!(
                    "This was not delivered: the recipient's home is now the site {site}. Please try again."
                )
            }
        };
        let condition = match self {
            Self::Expired | Self::Removed => Condition::RemoteServerTimeout,
            _ => Condition::ResourceConstraint,
        };
        condition.text(text).of_type(ErrorType::Wait)
    }
}

/// The error for a request that needs a site which cannot be reached. Its application condition
/// names the site. The web chat reads that name to mark the messages that wait.
pub fn site_unreachable(site: &str) -> StanzaError {
    let text = format!("The site {site} cannot be reached now. Please try again later.");
    Condition::RemoteServerTimeout
        .text(text)
        .of_type(ErrorType::Wait)
        .detail("site-unreachable", ns::MUSTER_ERRORS)
        .attribute("site", site)
}

fn is_room(address: &Jid, registries: &Registries) -> bool {
    address.node().is_some() && registries.conference(address.domain().as_str()).is_some()
}

pub(super) fn is_account(address: &Jid, registries: &Registries) -> bool {
    address.node().is_some() && registries.domain(address.domain().as_str()).is_some()
}

/// Whether the stanza is a request that waits at most [`REQUEST_AGE_MAX`].
///
/// Only the server sends a request from the bare address of an account to a room. Such a request
/// waits like a message, because nobody repeats it.
pub fn is_urgent_request(stanza: &Stanza, options: &Options) -> bool {
    let is_of_account = stanza
        .from
        .as_ref()
        .is_some_and(|from| from.is_bare() && is_account(from, options))
        && stanza.to.as_ref().is_some_and(|to| is_room(to, options));
    stanza.is_request() && !is_of_account
}

impl Class {
    /// The class of a stanza for this receiver.
    pub fn of(stanza: &Stanza, to: &Jid, options: &Options) -> Self {
        let is_from = |is_kind: fn(&Jid, &Registries) -> bool| {
            stanza
                .from
                .as_ref()
                .is_some_and(|from| is_kind(from, options))
        };
        match stanza.kind {
            _ if stanza.is_answer() || crate::model::classify::ends_subscription(stanza) => {
                Self::Answer
            }
            Kind::Iq(_) if is_urgent_request(stanza, options) => Self::Request,
            Kind::Message(_) if stanza.facts.only_chat_state() => Self::Typing,
            Kind::Message(MessageType::Groupchat) if is_from(is_room) => Self::Presence,
            Kind::Presence(
                PresenceType::Available | PresenceType::Unavailable | PresenceType::Probe,
            ) => {
                if is_from(is_account) && is_account(to, options) {
                    Self::Broadcast
                } else {
                    Self::Presence
                }
            }
            Kind::Message(_) | Kind::Presence(_) | Kind::Iq(_) => Self::Message,
        }
    }

    /// Whether a loss of the entry leaves wrong presence or wrong occupants behind.
    pub fn needs_repair(self) -> bool {
        matches!(self, Self::Broadcast | Self::Presence)
    }

    /// Whether a stanza of this class is dropped while the link is down.
    ///
    /// A probe is kept, because only its session can repeat it. That session skips its
    /// probes during a cut.
    pub fn is_transient(self, stanza: &Stanza) -> bool {
        matches!(self, Self::Typing | Self::Broadcast)
            && stanza.kind != Kind::Presence(PresenceType::Probe)
    }
}

impl Content {
    /// The content as JSON.
    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Reads the content of an entry. `None`: it is damaged, or only a newer version knows it.
    pub fn decode(json: &[u8]) -> Option<Self> {
        jid::untrusted(|| serde_json::from_slice(json)).ok()
    }

    /// The stanza, if the content has one.
    pub fn stanza(&self) -> Option<&Stanza> {
        match self {
            Self::Stanza(stanza) | Self::Fanout { stanza, .. } => Some(stanza),
            Self::Order { .. } | Self::Notice { .. } | Self::Empty => None,
        }
    }

    /// The receivers.
    pub fn receivers(&self) -> &[Jid] {
        match self {
            Self::Stanza(stanza) => stanza.to.as_slice(),
            Self::Fanout { to, .. } => to,
            Self::Order { to, .. } => std::slice::from_ref(&**to),
            Self::Notice { .. } | Self::Empty => &[],
        }
    }

    /// The address that selects the partition: the sender of a stanza, or else the first receiver.
    pub fn sender(&self) -> Option<&Jid> {
        self.stanza()
            .and_then(|stanza| stanza.from.as_ref())
            .or(self.receivers().first())
    }

    /// The class. A stanza for many receivers is a broadcast only if it is one for each of them.
    pub fn class(&self, options: &Options) -> Class {
        let Some(stanza) = self.stanza() else {
            return Class::Reserved;
        };
        let mut classes = self
            .receivers()
            .iter()
            .map(|to| Class::of(stanza, to, options));
        classes
            .find(|class| *class != Class::Broadcast)
            .unwrap_or(Class::Broadcast)
    }

    /// The error that the sender gets if this content is not delivered. Broadcasts and
    /// notifications get none.
    pub fn error(&self, class: Class, error: StanzaError) -> Option<Stanza> {
        let Self::Stanza(stanza) = self else {
            return None;
        };
        let is_awaited = match class {
            Class::Request | Class::Message => stanza.kind != Kind::Message(MessageType::Headline),
            // A client that enters a room waits for the result.
            Class::Presence => stanza.facts.contains(Facts::MUC),
            Class::Typing | Class::Broadcast | Class::Answer | Class::Reserved => false,
        };
        if is_awaited {
            stanza.error(error)
        } else {
            None
        }
    }

    /// Removes the repeated body from an error for a room. Otherwise it would cross the link again
    /// for each occupant that has left.
    pub fn shorten_error(&mut self, options: &Options) {
        if let Self::Stanza(stanza) = self
            && stanza.kind == Kind::Message(MessageType::Error)
            && stanza.to.as_ref().is_some_and(|to| is_room(to, options))
        {
            stanza.remove(Facts::BODY, |child| child.name() == "body");
        }
    }

    /// Adds the time of writing to a late message (XEP-0203).
    pub fn stamp(&mut self, written_at: Timestamp, options: &Options) {
        let Some(to) = self.receivers().first() else {
            return;
        };
        let is_for_room = is_room(to, options);
        let hosted = options
            .domains
            .find(to.domain().as_str())
            .map(|(domain, _)| domain);
        let Some(domain) = hosted.or_else(|| options.domains.first()) else {
            return;
        };
        let (Self::Stanza(stanza) | Self::Fanout { stanza, .. }) = self else {
            return;
        };
        let needs_stamp = match stanza.kind {
            _ if stanza.is_answer() => false,
            // The history of a room and results from archives have an earlier time already.
            Kind::Message(_) => {
                is_for_room || !stanza.facts.intersects(Facts::DELAY | Facts::RESULT)
            }
            Kind::Presence(_) | Kind::Iq(_) => false,
        };
        if needs_stamp {
            let delay = el("delay", ns::DELAY).with("from", domain.name.as_str());
            stanza.push(&delay.with("stamp", datetime::stamp(written_at)));
        }
    }
}

/// The write that keeps an unreadable entry for the operator. It can replace an older one of the
/// same outbox or inbox.
pub fn set_aside(owner: &str, number: u64, entry: &[u8]) -> Write {
    let kept = entry[..entry.len().min(SET_ASIDE_BYTES_MAX)].to_vec();
    SITE_UNREADABLE.set(owner, &(number % SET_ASIDE_MAX).to_string(), &kept)
}

/// The form of a stanza in an entry. It depends on no name or position in the types of one version.
mod portable {
    use std::borrow::Cow;

    use jid::Jid;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::stanza::{Kind, Payload, Stanza, Trace};

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Fields<'a> {
        name: Cow<'a, str>,
        #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
        kind: Option<Cow<'a, str>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        to: Option<Cow<'a, str>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        from: Option<Cow<'a, str>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<Cow<'a, str>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        lang: Option<Cow<'a, str>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        attributes: Option<Cow<'a, str>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        payload: Option<Payload>,
        facts: u32,
        trace: u64,
        children: Cow<'a, str>,
    }

    pub(super) fn serialize<S: Serializer>(
        stanza: &Stanza,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let fields = Fields {
            name: stanza.kind.name().into(),
            kind: stanza.kind.type_name().map(Into::into),
            to: stanza.to.as_ref().map(|to| to.as_str().into()),
            from: stanza.from.as_ref().map(|from| from.as_str().into()),
            id: stanza.id.as_deref().map(Into::into),
            lang: stanza.lang.as_deref().map(Into::into),
            attributes: stanza.extra.as_deref().map(Into::into),
            payload: stanza.payload.clone(),
            facts: stanza.facts.bits(),
            trace: stanza.trace.0,
            children: String::from_utf8_lossy(&stanza.inner),
        };
        fields.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Stanza, D::Error> {
        let fields = Fields::deserialize(deserializer)?;
        let kind = Kind::parse(&fields.name, fields.kind.as_deref());
        let mut stanza =
            Stanza::new(kind.ok_or_else(|| D::Error::custom("an unknown kind of stanza"))?);
        let jid = |text: Option<Cow<'_, str>>| {
            text.map(|text| Jid::stored(&text))
                .transpose()
                .map_err(D::Error::custom)
        };
        let parts = &mut *stanza;
        (parts.to, parts.from) = (jid(fields.to)?, jid(fields.from)?);
        (parts.id, parts.lang) = (fields.id.map(Into::into), fields.lang.map(Into::into));
        (parts.extra, parts.trace) = (fields.attributes.map(Into::into), Trace(fields.trace));
        parts.inner = fields.children.into_owned().into();
        stanza.checked().map_err(D::Error::custom)
    }
}
