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
mod party;
mod text;

use jid::BareJid;
use serde::{Deserialize, Serialize};

pub use self::index::RuleList;
pub use self::live::{Decision, LiveRules, Match};
pub(crate) use self::party::Party;
use crate::model::groups::{GroupId, clean_name};

/// The owner of the cluster's list. The owner of each other list is the name of a domain.
pub const ALL_DOMAINS: &str = "*";
/// The number of rules in one list.
pub const RULES_MAX: usize = 2_000;
/// Bytes of one list as JSON.
pub const LIST_BYTES_MAX: usize = 512 * 1024;
/// Bytes of one entry of [`Rule::text`].
const TEXT_BYTES_MAX: usize = 100;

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
    /// The names of [shared block lists](block_lists) that can have the sender of a stanza.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_list: Vec<String>,
    /// The effect.
    pub action: Action,
    /// The name of the filter for [`Action::Ask`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub filter: Option<String>,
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
    /// A filter decides on a message: see [`ask`](crate::rules::ask). The later rules apply unless
    /// the filter stops it.
    Ask,
}

/// A kind of traffic. A stanza can have several kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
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
}

impl TrafficKind {
    pub(crate) const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// A set of addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pattern {
    /// An account, a room, or all addresses of a domain. A hosted domain includes its services.
    Address(BareJid),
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
            (Some(("group", group)), _) => {
                let (name, id) = group.split_once('/')?;
                Some(Self::Group(GroupId::new(domain(name)?.as_str(), id)))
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
        self.contradiction().map_or(Ok(()), |why| Err(why.into()))
    }

    /// Why the rule cannot work for the traffic that it names.
    fn contradiction(&self) -> Option<&'static str> {
        use TrafficKind::{Call, Groupchat, Presence, Request, Room, Subscription};
        let names = |kinds: &[TrafficKind]| self.kinds.iter().any(|it| kinds.contains(it));
        let names_only =
            |kinds: &[TrafficKind]| names(kinds) && self.kinds.iter().all(|it| kinds.contains(it));
        let is_external = [&self.from, &self.to]
            .iter()
            .any(|side| **side == ["any:external"]);
        if self.action == Action::Ask && names(&[Call, Subscription, Request, Presence, Room]) {
            Some("the action `ask` works only for the kinds message, groupchat and invitation")
        } else if !self.text.is_empty() && (names(&[Request, Room]) || names_only(&[Call])) {
            Some("`text` does not work for the kinds call, request and room")
        } else if self.contact.is_some() && names_only(&[Groupchat, Room]) {
            Some("`contact` does not work for the kinds groupchat and room")
        } else {
            (self.same_domain == Some(true) && is_external)
                .then_some("`same_domain` excludes any:external")
        }
    }
}
