//! Delivery rules: ordered lists that decide which stanzas pass between two addresses.
//!
//! The cluster and each hosted domain have one list, in which the first matching rule decides. A
//! decision of the cluster is final. Without one, the domain of the sender and the domain of the
//! receiver can each stop the stanza.
//!
//! The first entity that has a stanza decides on it: see
//! [`of_outgoing`](crate::rules::of_outgoing), [`of_incoming`](crate::rules::of_incoming) and
//! [`of_room`](crate::rules::of_room). Presence and personal events also ask
//! [`Session::hides_presence`](crate::session::Session::hides_presence), as they do for XEP-0191.

pub mod block_lists;
mod index;
mod live;
mod names;
mod party;
mod text;

use jid::BareJid;
use serde::{Deserialize, Serialize};

pub use self::index::RuleList;
pub use self::live::{Decision, LiveRules, Match};
pub(crate) use self::party::Party;
use crate::model::groups::{GroupId, clean_name};
use crate::ns;

/// The owner of the cluster's list. The owner of each other list is the name of a domain.
pub const ALL_DOMAINS: &str = "*";
/// The number of rules in one list.
pub const RULES_MAX: usize = 2_000;
/// Bytes of one list as JSON.
pub const LIST_BYTES_MAX: usize = 512 * 1024;
/// The unconfirmed stanzas of a connection that many senders share, while a rule asks a filter. A
/// stanza that waits for its answer stays unconfirmed, and would soon fill the usual window.
pub const FILTER_WINDOW: u64 = 2_048;
/// The same for their bytes.
pub const FILTER_WINDOW_BYTES: u32 = 2 << 20;
/// Bytes of one entry of [`Rule::text`].
const TEXT_BYTES_MAX: usize = 100;
/// Bytes of one entry of [`Rule::namespace`].
const NAMESPACE_BYTES_MAX: usize = 255;

/// A rule. It matches if all its conditions hold. A list holds if it is empty, or if one of
/// its entries matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// A name that is unique in the list.
    pub name: String,
    /// The senders, each a [`Pattern`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub from: Vec<String>,
    /// The receivers, each a [`Pattern`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub to: Vec<String>,
    /// The rule also matches with `from` and `to` exchanged.
    #[serde(default, skip_serializing_if = "is_default")]
    pub both_ways: bool,
    /// The kinds of traffic.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kinds: Vec<TrafficKind>,
    /// The required value of [`Traffic::is_contact`](crate::rules::Traffic::is_contact).
    #[serde(default, skip_serializing_if = "is_default")]
    pub contact: Option<bool>,
    /// Whether both addresses belong to one hosted domain.
    #[serde(default, skip_serializing_if = "is_default")]
    pub same_domain: Option<bool>,
    /// Parts of the text of a message, a presence or a change of a room, compared by
    /// [`jid::fold_text`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub text: Vec<String>,
    /// The namespaces of the payload of an IQ, or of a child of another stanza. Such a rule also
    /// applies to requests to the sender's own account and domain.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespace: Vec<String>,
    /// The names of [shared block lists](block_lists) that can have the sender of a stanza.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_list: Vec<String>,
    /// The effect.
    pub action: Action,
    /// The name of the filter for [`Action::Ask`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub filter: Option<String>,
    /// Whether service discovery lists the namespaces of the requests that the rule asks about.
    /// By default it does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub announce: Option<bool>,
    /// The text of a refusal, which the sender sees.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reason: Option<String>,
    /// The rule only counts its matches, and later rules decide.
    #[serde(default, skip_serializing_if = "is_default")]
    pub count_only: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The effect of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// The later rules of the list do not apply.
    Pass,
    /// The sender gets the error `policy-violation` (RFC 6120 §8.3.3.12).
    Refuse,
    /// The stanza is discarded without an error.
    Drop,
    /// A filter decides on a stanza: see [`ask`](crate::rules::ask). The later rules apply unless
    /// the filter stops or answers it.
    Ask,
}

/// The subject of a question to a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// A message.
    Message,
    /// A user enters a room, changes the nickname there, or asks for its content from outside.
    Join,
    /// A user enters a room that does not exist.
    NewRoom,
    /// A request for a presence subscription.
    Subscription,
    /// An IQ of the type `get` or `set`.
    Request,
}

impl Topic {
    /// The name that a filter gets.
    pub fn name(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Join => "join",
            Self::NewRoom => "new_room",
            Self::Subscription => "subscription",
            Self::Request => "request",
        }
    }
}

/// A kind of traffic. A stanza can have several kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrafficKind {
    /// Any message except a publish-subscribe event.
    Message,
    /// A message to all occupants of a room.
    Groupchat,
    /// A step of a call (XEP-0166, XEP-0353).
    Call,
    /// An invitation to a room.
    Invitation,
    /// A request for a presence subscription, or its answer (RFC 6121 §3).
    Subscription,
    /// An IQ, such as a request for a profile.
    Request,
    /// Presence, publish-subscribe events and results of the user search. Both directions
    /// must be permitted.
    Presence,
    /// Being in a room, or in one room with another user. Both directions must be permitted.
    Room,
    /// Entering a room that does not exist, which creates it. This is also of the kind `Room`.
    NewRoom,
}

impl TrafficKind {
    pub(crate) const fn bit(self) -> u16 {
        1 << self as u16
    }
}

/// A set of addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pattern {
    /// An account, a room, or all addresses of a domain. A hosted domain includes its services.
    Address(BareJid),
    /// `NAME@HOST` with a `*` in the name, which stands for any characters.
    Names(BareJid),
    /// `host:HOST`: the address of a domain or a service itself.
    Host(BareJid),
    /// `*.DOMAIN`: all addresses of the domains below it.
    Subdomains(BareJid),
    /// `group:DOMAIN/ID`: the members of a shared group.
    Group(GroupId),
    /// `any:hosted`: the addresses of all hosted domains.
    Hosted,
    /// `any:external`: the addresses of other servers and of components.
    External,
}

impl Pattern {
    /// Reads an entry of [`Rule::from`] or [`Rule::to`]. `None`: it has none of the forms.
    pub fn parse(text: &str) -> Option<Self> {
        let address = |text: &str| {
            BareJid::new(text)
                .ok()
                .filter(|_| !text.contains(['*', ':']))
        };
        let domain = |text: &str| address(text).filter(|it| it.node().is_none());
        match (text.split_once(':'), text.strip_prefix("*.")) {
            (Some(("any", "hosted")), _) => Some(Self::Hosted),
            (Some(("any", "external")), _) => Some(Self::External),
            (Some(("host", name)), _) => domain(name).map(Self::Host),
            (Some(("group", group)), _) => {
                let (name, id) = group.split_once('/')?;
                Some(Self::Group(GroupId::new(domain(name)?.as_str(), id)))
            }
            _ if text
                .split_once('@')
                .is_some_and(|(name, host)| name.contains('*') && domain(host).is_some()) =>
            {
                BareJid::new(text).ok().map(Self::Names)
            }
            (_, Some(parent)) => domain(parent).map(Self::Subdomains),
            (_, None) => address(text).map(Self::Address),
        }
    }
}

impl Rule {
    /// The filter that a match asks.
    pub fn asks(&self) -> Option<&String> {
        self.filter.as_ref().filter(|_| !self.count_only)
    }

    /// Whether a match asks a filter about this topic.
    pub(crate) fn asks_about(&self, topic: Topic) -> bool {
        use TrafficKind::{Call, NewRoom, Request, Room, Subscription};
        let kinds = match topic {
            Topic::Message => u16::MAX,
            Topic::Join => Room.bit(),
            Topic::NewRoom => Room.bit() | NewRoom.bit(),
            Topic::Subscription => Subscription.bit(),
            Topic::Request => Request.bit() | Call.bit(),
        };
        self.asks().is_some() && self.kind_bits() & kinds != 0
    }

    /// One bit for each kind of traffic that the rule matches.
    ///
    /// Without kinds, `ask` matches only messages, because a filter must expect its questions.
    /// With a namespace it also matches requests.
    pub(crate) fn kind_bits(&self) -> u16 {
        use TrafficKind::{Groupchat, Invitation, Message, Presence, Request};
        if !self.kinds.is_empty() {
            self.kinds.iter().fold(0, |bits, it| bits | it.bit())
        } else if self.action == Action::Ask {
            // A message with a publish-subscribe event has the kind `Presence`.
            let messages = Message.bit() | Groupchat.bit() | Invitation.bit() | Presence.bit();
            messages | (Request.bit() * u16::from(!self.namespace.is_empty()))
        } else {
            u16::MAX
        }
    }

    /// Whether service discovery lists the namespaces of the rule.
    pub(crate) fn announces(&self) -> bool {
        self.asks_about(Topic::Request)
            && !self.namespace.is_empty()
            && self.announce != Some(false)
    }

    /// Whether the rule has a condition on the addresses of the sender and the receiver.
    pub(crate) fn names_parties(&self) -> bool {
        !self.from.is_empty() || !self.to.is_empty() || self.same_domain.is_some()
    }

    /// Whether the rule has a condition on the content of a stanza.
    pub(crate) fn reads_content(&self) -> bool {
        !self.text.is_empty() || !self.namespace.is_empty()
    }

    /// Whether a node of version 0.1.0 can read the rule. To that node, a list with any other
    /// rule is damaged.
    pub fn is_of_first_version(&self) -> bool {
        use TrafficKind::{Groupchat, Invitation, Message, NewRoom};
        let is_new = |text: &String| {
            matches!(
                Pattern::parse(text),
                Some(Pattern::Names(_) | Pattern::Host(_))
            )
        };
        let is_known = |kind: &TrafficKind| match self.action {
            Action::Ask => matches!(kind, Message | Groupchat | Invitation),
            _ => *kind != NewRoom,
        };

        self.namespace.is_empty()
            && self.announce.is_none()
            && self.kinds.iter().all(is_known)
            && !self.from.iter().chain(&self.to).any(is_new)
    }

    /// Whether a match stops the traffic.
    pub fn stops(&self) -> bool {
        !self.count_only && matches!(self.action, Action::Refuse | Action::Drop)
    }

    /// Whether a match ends the evaluation of its list.
    pub fn decides(&self) -> bool {
        self.stops() || !self.count_only && self.action == Action::Pass
    }

    /// Checks the texts of the rule. The error is for administrators.
    fn check(&self) -> Result<(), String> {
        if self.filter.is_some() != (self.action == Action::Ask) {
            return Err(
                "the action `ask` needs a `filter`, and no other action can have one".into(),
            );
        }
        if [&self.name]
            .into_iter()
            .chain(&self.reason)
            .any(|it| it.is_empty() || *it != clean_name(it))
        {
            return Err(
                "a name or a reason needs 1 to 255 bytes, without control characters".into(),
            );
        }
        if self
            .text
            .iter()
            .any(|it| text::fold(it).is_empty() || it.len() > TEXT_BYTES_MAX)
        {
            return Err(format!("each text needs 1 to {TEXT_BYTES_MAX} bytes"));
        }
        // `<` separates the parts of a hash of capabilities (XEP-0115 §5.4).
        let is_namespace = |it: &String| {
            (1..=NAMESPACE_BYTES_MAX).contains(&it.len())
                && it.chars().all(|c| c.is_ascii_graphic() && c != '<')
                && !it.starts_with(ns::INTERNAL)
        };
        if let Some(it) = self.namespace.iter().find(|it| !is_namespace(it)) {
            return Err(format!(
                "the namespace {it:?} needs 1 to {NAMESPACE_BYTES_MAX} ASCII characters, without \
                 spaces and `<`, and cannot begin with {}",
                ns::INTERNAL
            ));
        }
        self.contradiction().map_or(Ok(()), |why| Err(why.into()))
    }

    /// Why the rule cannot work for the traffic that it names.
    fn contradiction(&self) -> Option<&'static str> {
        use TrafficKind::{Call, Groupchat, NewRoom, Presence, Request, Room};
        let names = |kinds: &[TrafficKind]| self.kinds.iter().any(|it| kinds.contains(it));
        let names_only =
            |kinds: &[TrafficKind]| names(kinds) && self.kinds.iter().all(|it| kinds.contains(it));
        let is_external = [&self.from, &self.to]
            .iter()
            .any(|side| **side == ["any:external"]);
        if self.action == Action::Ask && names(&[Presence]) {
            Some("the action `ask` does not work for the kind presence")
        } else if !self.text.is_empty() && (names(&[Request, Room, NewRoom]) || names_only(&[Call]))
        {
            Some("`text` does not work for the kinds call, request, room and new_room")
        } else if self.contact.is_some() && names_only(&[Groupchat, Room, NewRoom]) {
            Some("`contact` does not work for the kinds groupchat, room and new_room")
        } else if self.announce.is_some()
            && (self.action != Action::Ask || self.namespace.is_empty())
        {
            Some("`announce` needs the action `ask` and a `namespace`")
        } else if self.action == Action::Pass
            && !self.namespace.is_empty()
            && self.kinds != [Request]
        {
            Some(
                "`pass` with a `namespace` needs kinds = [\"request\"], because a sender can add \
                 an element to any other stanza",
            )
        } else {
            (self.same_domain == Some(true) && is_external)
                .then_some("`same_domain` excludes any:external")
        }
    }
}
