//! The copy of all lists that a node keeps in memory, and the results of
//! [their evaluation](crate::rules::Traffic::decide).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::{Mutex, MutexGuard};

use super::{ALL_DOMAINS, Rule, RuleList, Topic};
use crate::model::groups::GroupId;
use crate::stanza::{Condition, ErrorType, StanzaError};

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

    /// All lists that have rules, by owner.
    #[inline]
    pub(crate) fn lists(&self) -> Guard<Arc<BTreeMap<String, Arc<RuleList>>>> {
        self.0.lists.load()
    }

    /// The owner of the widest list that names a group.
    pub fn owner_naming<'a>(&self, id: &'a GroupId) -> Option<&'a str> {
        let names = |owner: &&str| self.list(owner).is_some_and(|list| list.names_group(id));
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
}

/// A rule that has matched.
#[derive(Clone, Debug)]
pub struct Match {
    /// The list of the rule.
    pub list: Arc<RuleList>,
    pub(crate) position: usize,
    /// Another evaluation of the same stanza has counted the match.
    pub(crate) is_counted: bool,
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
        for it in self.matches.iter().filter(|it| !it.is_counted) {
            it.list.counters[it.position].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The same decision at the receiver of a stanza whose sender has counted all matches but the
    /// one that stops it.
    pub(crate) fn counted(mut self) -> Self {
        for it in &mut self.matches {
            it.is_counted = !it.rule().stops();
        }
        self
    }

    /// The matches that ask a filter about a topic.
    ///
    /// If a later rule stops the stanza, only a changed message or an answer to a request can avoid
    /// that. The filter of one domain cannot answer a request that another domain stops.
    pub(crate) fn asking(&self, topic: Topic) -> impl Iterator<Item = &Match> {
        let stopping = self.matches.last().filter(|it| it.rule().stops());
        let can_matter = move |it: &Match| match (stopping, topic) {
            (None, _) | (_, Topic::Message) => true,
            (Some(last), Topic::Request) => {
                it.list.owner == ALL_DOMAINS || it.list.owner == last.list.owner
            }
            (Some(_), _) => false,
        };

        self.matches
            .iter()
            .filter(move |it| it.rule().asks_about(topic) && can_matter(it))
    }

    /// The decision on a request whose receiver asks the filters. If one of them can answer it,
    /// then only the receiver can stop it.
    pub(crate) fn before_questions(mut self) -> Self {
        if self.stops() && self.asking(Topic::Request).next().is_some() {
            self.matches.pop();
        }
        self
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
