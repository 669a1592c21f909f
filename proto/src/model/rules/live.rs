//! The copy of all lists that a node keeps in memory, and their evaluation.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use jid::{BareJid, Jid};
use parking_lot::{Mutex, MutexGuard};

use super::{ALL_DOMAINS, Rule, RuleList, TrafficKind};
use crate::model::domains::DomainRef;
use crate::model::groups::{GroupId, LiveGroups};
use crate::model::options::{HostKind, Options};
use crate::stanza::{Condition, ErrorType, Stanza, StanzaError};

/// The rules of the cluster and of all domains as this node knows them. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LiveRules(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    has_rules: AtomicBool,
    asks: AtomicBool,
    generation: AtomicU64,
    lists: ArcSwap<BTreeMap<String, Arc<RuleList>>>,
    /// The stored revision of each list that was read.
    revisions: Mutex<BTreeMap<String, Vec<u8>>>,
}

impl LiveRules {
    /// The stored revisions of the lists that this node has read.
    pub(crate) fn revisions(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.0.revisions.lock()
    }

    /// Whether no list has a rule. This is read for each stanza.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.0.has_rules.load(Ordering::Acquire)
    }

    /// Whether a rule asks a filter. This is read for each input of an entity.
    #[inline]
    pub fn asks(&self) -> bool {
        self.0.asks.load(Ordering::Acquire)
    }

    /// Whether a rule asks this filter.
    pub fn asks_filter(&self, name: &String) -> bool {
        self.0
            .lists
            .load()
            .values()
            .flat_map(|it| &it.rules)
            .any(|it| it.asks() == Some(name))
    }

    /// A number that rises with each change.
    pub(crate) fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// The list of a domain or of [`ALL_DOMAINS`], if it has rules.
    pub fn list(&self, owner: &str) -> Option<Arc<RuleList>> {
        self.0.lists.load().get(owner).cloned()
    }

    /// The owners of the lists that let the traffic of a name pass.
    pub(crate) fn owners_exempting(&self, name: &crate::model::names::Name) -> Vec<String> {
        let lists = self.0.lists.load();
        let found = lists.values().filter(|list| list.exempts(name));
        found.map(|list| list.owner.clone()).collect()
    }

    /// The owner of the widest list that names a group.
    pub fn owner_naming<'a>(&self, id: &'a GroupId) -> Option<&'a str> {
        let names = |owner: &&str| {
            self.list(owner)
                .is_some_and(|list| list.groups.contains_key(id))
        };
        [ALL_DOMAINS, &id.domain].into_iter().find(names)
    }

    /// Replaces lists. A rule keeps the counter of its name. Only one task of a node may call this.
    pub fn set(&self, new: Vec<RuleList>) {
        let mut lists = BTreeMap::clone(&self.0.lists.load());
        for mut list in new {
            if let Some(old) = lists.remove(&list.owner) {
                let known: HashMap<_, _> = old
                    .rules
                    .iter()
                    .map(|it| &it.name)
                    .zip(&old.counters)
                    .collect();
                let counter =
                    |rule: &Rule| known.get(&rule.name).copied().cloned().unwrap_or_default();
                list.counters = list.rules.iter().map(counter).collect();
            }
            lists.extend((!list.rules.is_empty()).then(|| (list.owner.clone(), Arc::new(list))));
        }
        self.0.asks.store(
            lists
                .values()
                .flat_map(|it| &it.rules)
                .any(|it| it.asks().is_some()),
            Ordering::Release,
        );
        self.0.has_rules.store(!lists.is_empty(), Ordering::Release);
        self.0.lists.store(Arc::new(lists));
        self.0.generation.fetch_add(1, Ordering::Release);
    }

    /// A hash that is equal for two users whom the rules cannot distinguish in this room.
    pub(crate) fn class_in(&self, room: &BareJid, user: &Jid, options: &Options) -> u64 {
        let room = Party::of(room, options);
        let user = Party::of(user, options);
        let mut hasher = DefaultHasher::new();
        user.domain().hash(&mut hasher);
        for owner in [Some(ALL_DOMAINS), room.domain(), user.domain()]
            .into_iter()
            .flatten()
        {
            self.list(owner)
                .map(|list| list.sides(&user))
                .hash(&mut hasher);
        }
        hasher.finish()
    }
}

/// A sender or a receiver.
pub(super) struct Party<'a> {
    pub(super) jid: &'a Jid,
    host: Option<(DomainRef, HostKind)>,
    pub(super) groups: &'a LiveGroups,
    /// Groups that count although the address may have left them.
    pub(super) former_groups: &'a [GroupId],
}

impl<'a> Party<'a> {
    fn of(jid: &'a Jid, options: &'a Options) -> Self {
        Self {
            jid,
            host: options.domains.find(jid.domain().as_str()),
            groups: &options.groups,
            former_groups: &[],
        }
    }

    /// The hosted domain to which the address belongs.
    pub(super) fn domain(&self) -> Option<&str> {
        self.host.as_ref().map(|(domain, _)| domain.name.as_str())
    }

    pub(super) fn shares_domain(&self, other: &Party<'_>) -> bool {
        self.host.is_some() && self.domain() == other.domain()
    }

    pub(super) fn is_room(&self) -> bool {
        matches!(self.host, Some((_, HostKind::Rooms)))
    }

    /// Whether the address is a host that passes no stanzas between users.
    fn is_server(&self) -> bool {
        self.jid.node().is_none()
            && self
                .host
                .as_ref()
                .is_some_and(|(_, kind)| *kind != HostKind::PubSub)
    }
}

/// The subject of a decision: one stanza, or any traffic of a kind between two addresses.
#[derive(Clone, Copy, Debug)]
pub struct Traffic<'a> {
    /// The sender.
    pub from: &'a Jid,
    /// The receiver.
    pub to: &'a Jid,
    /// One bit for each [`TrafficKind`].
    pub(crate) kinds: u8,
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
        Self {
            from,
            to,
            kinds: kind.bit(),
            stanza: None,
            is_contact: None,
            is_member: false,
            room: None,
        }
    }

    /// Evaluates the rules, and counts nothing. No rule applies within one account, or between a
    /// domain and its own addresses.
    pub fn decide(&self, options: &Options) -> Decision {
        self.decide_with(&[], options)
    }

    /// Like [`Traffic::decide`], as if the sender were still a member of these groups.
    pub(crate) fn decide_with(&self, former_groups: &[GroupId], options: &Options) -> Decision {
        if options.rules.is_empty() || self.from.as_bare_str() == self.to.as_bare_str() {
            return Decision::default();
        }
        let from = Party {
            former_groups,
            ..Party::of(self.from, options)
        };
        let to = Party::of(self.to, options);
        // The items of a removed account name its domain as their publisher.
        let is_from_server = from.is_server() && former_groups.is_empty();
        if (is_from_server || to.is_server()) && from.shares_domain(&to) {
            return Decision::default();
        }
        let mutual = self.kinds & (TrafficKind::Presence.bit() | TrafficKind::Room.bit());
        let reverse = Self {
            from: self.to,
            to: self.from,
            kinds: mutual,
            stanza: None,
            ..*self
        };
        self.evaluate(&from, &to, options)
            .and((mutual != 0).then(|| reverse.evaluate(&to, &from, options)))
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

    fn evaluate(&self, from: &Party<'_>, to: &Party<'_>, options: &Options) -> Decision {
        let lists = options.rules.0.lists.load();
        let mut matches = vec![];
        let room = self.room.map(|room| Party::of(room, options));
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
        for list in owners.into_iter().filter_map(|owner| lists.get(owner?)) {
            for position in list.matches(self, from, to) {
                let rule = &list.rules[position];
                if !rule.on_list.is_empty() && !self.is_listed(rule, options) {
                    continue;
                }
                matches.push(Match {
                    list: list.clone(),
                    position,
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

/// A rule that has matched.
#[derive(Clone, Debug)]
pub struct Match {
    /// The list of the rule.
    pub list: Arc<RuleList>,
    position: usize,
}

impl Match {
    /// The rule.
    pub fn rule(&self) -> &Rule {
        &self.list.rules[self.position]
    }
}

/// The result of an evaluation. The default lets the traffic pass.
#[derive(Clone, Debug, Default)]
pub struct Decision {
    /// The matching rules, in order. Only the last one can stop the traffic.
    pub matches: Vec<Match>,
}

impl Decision {
    /// The rule that stops the traffic.
    pub fn stopped_by(&self) -> Option<&Rule> {
        self.matches
            .last()
            .map(Match::rule)
            .filter(|rule| rule.stops())
    }

    /// Whether a rule stops the traffic.
    pub fn stops(&self) -> bool {
        self.stopped_by().is_some()
    }

    /// This decision, unless it lets the traffic pass and one of the others stops it.
    pub(crate) fn and(self, others: impl IntoIterator<Item = Self>) -> Self {
        if self.stops() {
            self
        } else {
            others.into_iter().find(Self::stops).unwrap_or(self)
        }
    }

    /// Increments the counters of the matching rules.
    pub(crate) fn count(&self) {
        for Match { list, position } in &self.matches {
            list.counters[*position].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The explanation for the user whose traffic is stopped. It does not name the rule.
    pub(crate) fn reason(&self) -> &str {
        let reason = self.stopped_by().and_then(|rule| rule.reason.as_deref());
        reason.unwrap_or("A rule of this server does not permit this.")
    }

    pub(crate) fn error(&self) -> StanzaError {
        Condition::PolicyViolation
            .text(self.reason().to_owned())
            .of_type(ErrorType::Cancel)
    }

    pub(crate) fn asks(&self, filter: &String) -> bool {
        self.matches
            .iter()
            .any(|it| it.rule().asks() == Some(filter))
    }

    /// Adds the decision for a user who gets the stanza through a room. It can stop the stanza, or
    /// ask further filters.
    pub(crate) fn and_indirect(mut self, mut other: Self) -> Self {
        if self.stops() || other.stops() {
            return self.and([other]);
        }
        other
            .matches
            .retain(|it| it.rule().asks().is_some_and(|filter| !self.asks(filter)));
        self.matches.append(&mut other.matches);
        self
    }
}
