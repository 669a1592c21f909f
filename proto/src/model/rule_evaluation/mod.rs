//! Applies the [delivery rules](crate::rules) to traffic, with this node's domains, groups and
//! block lists.

mod discovery;
mod exemptions;
mod kinds;
mod recorded;

use std::hash::{DefaultHasher, Hash, Hasher};

use jid::{BareJid, Jid};

pub use self::discovery::announced;
pub(crate) use self::exemptions::{owners_exempting, without_exemption};
pub(crate) use self::kinds::{host_of, is_mucsub};
pub(crate) use self::recorded::groups_to_record;
use crate::model::groups::GroupId;
use crate::model::options::Options;
use crate::model::rules::{ALL_DOMAINS, Decision, Match, Party, Rule, TrafficKind};
use crate::stanza::Stanza;

/// The subject of a decision: one stanza, or any traffic of a kind between two addresses.
#[derive(Clone, Copy, Debug)]
pub struct Traffic<'a> {
    /// The sender.
    pub from: &'a Jid,
    /// The receiver.
    pub to: &'a Jid,
    /// One bit for each [`TrafficKind`].
    pub(crate) kinds: u16,
    /// The stanza. Without one, no rule with a text matches.
    pub stanza: Option<&'a Stanza>,
    /// Whether the two have a presence subscription, or the receiver has asked for one. `None`: one
    /// is a room or a service.
    pub is_contact: Option<bool>,
    /// The room in which the two meet. The list of another domain applies there only if both
    /// belong to that domain.
    pub room: Option<&'a BareJid>,
    /// The sender is at least a member of the receiving room, so no shared block list applies.
    pub is_member: bool,
}

impl<'a> Traffic<'a> {
    /// Any traffic of one kind.
    pub fn new(kind: TrafficKind, from: &'a Jid, to: &'a Jid) -> Self {
        let implied = TrafficKind::Room.bit() * u16::from(kind == TrafficKind::NewRoom);
        Self {
            from,
            to,
            kinds: kind.bit() | implied,
            stanza: None,
            is_contact: None,
            is_member: false,
            room: None,
        }
    }

    /// Evaluates the rules, and counts nothing. No rule applies within one account, or between a
    /// domain and its own addresses. The exception is a rule that names the namespace of a user's
    /// request.
    pub fn decide(&self, options: &Options) -> Decision {
        self.decide_with(&[], options)
    }

    /// Like [`Traffic::decide`], as if the sender were still a member of these groups.
    pub(crate) fn decide_with(&self, former_groups: &[GroupId], options: &Options) -> Decision {
        let is_own_account = self.from.as_bare_str() == self.to.as_bare_str();
        let is_request = self.stanza.is_some_and(Stanza::is_request);
        if options.rules.is_empty() || is_own_account && !is_request {
            return Decision::default();
        }
        let mut from = party(self.from, options);
        from.former_groups = former_groups;
        let to = party(self.to, options);
        // The items of a removed account name its domain as their publisher.
        let is_from_server = from.is_server() && former_groups.is_empty();
        if is_own_account || (is_from_server || to.is_server()) && from.shares_domain(&to) {
            return if is_request && !is_from_server {
                self.evaluate(&from, &to, true, options)
            } else {
                Decision::default()
            };
        }
        let mutual = self.kinds & (TrafficKind::Presence.bit() | TrafficKind::Room.bit());
        let reverse = Self {
            from: self.to,
            to: self.from,
            kinds: mutual,
            stanza: None,
            ..*self
        };
        self.evaluate(&from, &to, false, options)
            .and((mutual != 0).then(|| reverse.evaluate(&to, &from, false, options)))
    }

    /// Lists apply to single stanzas, and not between occupants. So no entity needs to hear that
    /// a list has changed.
    fn is_listed(&self, rule: &Rule, options: &Options) -> bool {
        let has = |address| options.listed_senders.contains(&rule.on_list, address);
        self.stanza.is_some()
            && self.room.is_none()
            && !self.is_member
            && (has(self.from) || rule.both_ways && has(self.to))
    }

    /// `is_own`: the receiver is the sender's own account or server, so only the rules with a
    /// namespace apply.
    fn evaluate(
        &self,
        from: &Party<'_>,
        to: &Party<'_>,
        is_own: bool,
        options: &Options,
    ) -> Decision {
        let lists = options.rules.lists();
        let mut matches = vec![];
        let room = self.room.map(|room| party(room, options));
        let applies = |name: &&str| room.as_ref().is_none_or(|room| room.domain() == Some(name));
        let owners = if from.shares_domain(to) {
            [Some(ALL_DOMAINS), from.domain(), None]
        } else {
            [
                Some(ALL_DOMAINS),
                from.domain().filter(applies),
                to.domain().filter(applies),
            ]
        };
        let applying = owners.into_iter().filter_map(|owner| lists.get(owner?));
        for list in applying.filter(|list| !is_own || list.names_namespaces()) {
            for position in list.matches(self.kinds, self.is_contact, self.stanza, from, to) {
                let rule = &list.rules[position];
                if is_own && rule.namespace.is_empty()
                    || !rule.on_list.is_empty() && !self.is_listed(rule, options)
                {
                    continue;
                }
                matches.push(Match {
                    list: list.clone(),
                    position,
                    is_counted: false,
                });
                if rule.stops() || rule.decides() && list.owner == ALL_DOMAINS {
                    return Decision { matches };
                } else if rule.decides() {
                    break;
                }
            }
        }
        Decision { matches }
    }
}

/// A hash that is equal for two users whom the rules cannot distinguish in this room.
pub(crate) fn class_in(room: &BareJid, user: &Jid, options: &Options) -> u64 {
    let room = party(room, options);
    let user = party(user, options);
    let mut hasher = DefaultHasher::new();
    user.domain().hash(&mut hasher);
    for owner in [Some(ALL_DOMAINS), room.domain(), user.domain()]
        .into_iter()
        .flatten()
    {
        options
            .rules
            .list(owner)
            .map(|list| list.sides(&user))
            .hash(&mut hasher);
    }
    hasher.finish()
}

fn party<'a>(jid: &'a Jid, options: &'a Options) -> Party<'a> {
    Party::new(jid, &options.domains, &options.groups)
}
