//! A list of rules with its index. Each condition selects a set of rules by lookup, and their
//! intersection has the matches. So an evaluation visits no rule that does not match.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aho_corasick::Anchored;
use aho_corasick::automaton::Automaton;
use aho_corasick::nfa::contiguous::NFA;
use foldhash::fast::RandomState;

use super::names::NamePatterns;
use super::{ALL_DOMAINS, Party, Pattern, RULES_MAX, Rule, TrafficKind, text};
use crate::model::groups::GroupId;
use crate::stanza::{Kind, Stanza};

/// The conditions of a domain's list that an evaluation can visit without a decision: counting
/// rules, filters and block lists.
const UNDECIDED_MAX: usize = 32;

/// One bit for each position in a list.
type Bits = [u64; RULES_MAX.div_ceil(64)];

/// A set of rules: the words of its [`Bits`] that are not 0, with their positions.
#[derive(Debug, Default)]
pub(super) struct SparseBits(Vec<(usize, u64)>);

impl SparseBits {
    pub(super) fn push(&mut self, rule: usize) {
        match self.0.last_mut() {
            Some((word, bits)) if *word == rule / 64 => *bits |= 1 << (rule % 64),
            _ => self.0.push((rule / 64, 1 << (rule % 64))),
        }
    }

    fn add_to(&self, all: &mut Bits) {
        for (word, bits) in self.0.iter() {
            all[*word] |= bits;
        }
    }
}

/// The rules that have a pattern in `from`, and those that have it in `to`.
pub(super) type Sides = [SparseBits; 2];

/// The checked rules of the cluster or of one domain.
#[derive(Debug, Default)]
pub struct RuleList {
    /// The domain, or [`ALL_DOMAINS`].
    pub owner: String,
    pub(crate) rules: Vec<Rule>,
    pub(super) counters: Vec<Arc<AtomicU64>>,
    addresses: HashMap<String, Sides, RandomState>,
    hosts: HashMap<String, Sides, RandomState>,
    names: NamePatterns,
    subdomains: HashMap<String, Sides, RandomState>,
    groups: HashMap<GroupId, Sides, RandomState>,
    /// For each side, the rules that match all external addresses. Then the same
    /// for hosted addresses.
    by_hosted: [[Bits; 2]; 2],
    both_ways: Bits,
    by_kind: [Bits; TrafficKind::NewRoom as usize + 1],
    /// The rules for strangers, for contacts, and for traffic to which neither applies.
    by_contact: [Bits; 3],
    by_same_domain: [Bits; 2],
    without_text: Bits,
    /// The search for all texts, and the rules of each.
    texts: Option<(NFA, Vec<SparseBits>)>,
    without_namespace: Bits,
    namespaces: HashMap<String, SparseBits, RandomState>,
    /// The rules that [announce](Rule::announces) namespaces and name some users of a domain.
    announcing_for: HashMap<String, Sides, RandomState>,
    announces: bool,
}

/// The positions of the set bits, in order.
fn positions(words: impl Iterator<Item = u64>) -> Vec<usize> {
    let mut positions = vec![];
    for (word, mut bits) in words.enumerate() {
        while bits != 0 {
            positions.push(word * 64 + bits.trailing_zeros() as usize);
            bits &= bits - 1;
        }
    }
    positions
}

fn add_sides(sides: Option<&Sides>, all: &mut [Bits; 2]) {
    if let Some([from, to]) = sides {
        from.add_to(&mut all[0]);
        to.add_to(&mut all[1]);
    }
}

/// The numbers of the patterns in a text. The matches of a state are read once, so overlapping
/// patterns do not multiply the cost.
pub(super) fn occurring(search: &NFA, text: &[u8]) -> HashSet<usize, RandomState> {
    let mut state = search
        .start_state(Anchored::No)
        .expect("an NFA supports unanchored searches");
    let mut seen = HashSet::<_, RandomState>::default();
    let mut found = HashSet::default();
    for byte in text {
        state = search.next_state(Anchored::No, state, *byte);
        if search.is_match(state) && seen.insert(state) {
            found.extend(
                (0..search.match_len(state)).map(|it| search.match_pattern(state, it).as_usize()),
            );
        }
    }
    found
}

impl RuleList {
    /// Checks the rules and builds their index.
    ///
    /// # Errors
    /// A text for administrators that names the invalid rule or the exceeded limit.
    pub fn new(owner: &str, rules: Vec<Rule>) -> Result<Self, String> {
        if rules.len() > RULES_MAX {
            return Err(format!("a list may have {RULES_MAX} rules"));
        }
        let undecided: usize = rules
            .iter()
            .map(|it| it.on_list.len().max(usize::from(!it.decides())))
            .sum();
        if owner != ALL_DOMAINS && undecided > UNDECIDED_MAX {
            return Err(format!(
                "a domain may use `count_only`, `ask` and `on_list` {UNDECIDED_MAX} times"
            ));
        }
        let mut list = Self {
            owner: owner.to_owned(),
            ..Self::default()
        };
        let mut names = BTreeSet::new();
        let mut texts = HashMap::<Vec<u8>, SparseBits>::new();
        for (position, rule) in rules.iter().enumerate() {
            if !names.insert(&rule.name) {
                return Err(format!("two rules have the name {:?}", rule.name));
            }
            list.add(position, rule)
                .map_err(|problem| format!("rule {:?}: {problem}", rule.name))?;
            for it in rule.text.iter() {
                texts.entry(text::fold(it)).or_default().push(position);
            }
        }
        if !texts.is_empty() {
            let mut builder = NFA::builder();
            // The other kinds of automaton are slower, or need many times the memory.
            builder.ascii_case_insensitive(true);
            let search = builder
                .build(texts.keys())
                .map_err(|error| error.to_string())?;
            list.texts = Some((search, texts.into_values().collect()));
        }
        list.names.finish()?;
        Ok(Self {
            counters: rules.iter().map(|_| Arc::default()).collect(),
            rules,
            ..list
        })
    }

    /// Whether a rule has this bare address or domain as a pattern.
    pub(crate) fn names_address(&self, address: &str) -> bool {
        self.addresses.contains_key(address)
    }

    /// Whether a rule has this group as a pattern.
    pub(crate) fn names_group(&self, id: &GroupId) -> bool {
        self.groups.contains_key(id)
    }

    /// Whether a rule has a namespace.
    pub(crate) fn names_namespaces(&self) -> bool {
        !self.namespaces.is_empty()
    }

    fn add(&mut self, position: usize, rule: &Rule) -> Result<(), String> {
        rule.check()?;
        let set = |bits: &mut Bits, is_set: bool| {
            bits[position / 64] |= u64::from(is_set) << (position % 64)
        };
        for (side, patterns) in [&rule.from, &rule.to].into_iter().enumerate() {
            for sides in self.by_hosted.iter_mut() {
                set(&mut sides[side], patterns.is_empty());
            }
            for text in patterns {
                let forms = "a bare address, NAME*@DOMAIN, DOMAIN, *.DOMAIN, host:DOMAIN, \
                    group:DOMAIN/ID, any:hosted or any:external";
                let pattern =
                    Pattern::parse(text).ok_or_else(|| format!("{text:?} must be {forms}"))?;

                let domain = match &pattern {
                    Pattern::Address(it) | Pattern::Names(it) => Some(it.domain().as_str()),
                    Pattern::Group(id) => Some(id.domain.as_str()),
                    _ => None,
                };
                if let Some(domain) = domain.filter(|_| rule.announces()) {
                    self.announcing_for.entry(domain.into()).or_default()[side].push(position);
                }

                match pattern {
                    Pattern::Address(it) => {
                        self.addresses.entry(it.to_string()).or_default()[side].push(position)
                    }
                    Pattern::Names(it) => self.names.entry(&it)?[side].push(position),
                    Pattern::Host(it) => {
                        self.hosts.entry(it.to_string()).or_default()[side].push(position)
                    }
                    Pattern::Subdomains(it) => {
                        self.subdomains.entry(it.to_string()).or_default()[side].push(position)
                    }
                    Pattern::Group(id) if self.owner != ALL_DOMAINS && id.domain != self.owner => {
                        return Err(format!("{id} is a group of another domain"));
                    }
                    Pattern::Group(id) => self.groups.entry(id).or_default()[side].push(position),
                    Pattern::External => set(&mut self.by_hosted[0][side], true),
                    Pattern::Hosted => set(&mut self.by_hosted[1][side], true),
                }
            }
        }
        for (kind, bits) in self.by_kind.iter_mut().enumerate() {
            set(bits, rule.kind_bits() >> kind & 1 == 1);
        }
        for value in [false, true] {
            set(
                &mut self.by_contact[usize::from(value)],
                rule.contact != Some(!value),
            );
            set(
                &mut self.by_same_domain[usize::from(value)],
                rule.same_domain != Some(!value),
            );
        }
        set(&mut self.by_contact[2], rule.contact.is_none());
        set(&mut self.both_ways, rule.both_ways);
        set(&mut self.without_text, rule.text.is_empty());
        set(&mut self.without_namespace, rule.namespace.is_empty());
        for name in &rule.namespace {
            self.namespaces
                .entry(name.clone())
                .or_default()
                .push(position);
        }
        self.announces |= rule.announces();
        Ok(())
    }

    /// The groups that the rules name.
    pub fn groups(&self) -> impl Iterator<Item = &GroupId> {
        self.groups.keys()
    }

    /// The name of each rule, with the number of stanzas that it has matched on this node.
    pub fn counts(&self) -> impl Iterator<Item = (String, u64)> {
        self.rules
            .iter()
            .zip(&self.counters)
            .map(|(rule, it)| (rule.name.clone(), it.load(Ordering::Relaxed)))
    }

    /// The rules whose `from` matches an address, and those whose `to` does.
    pub(crate) fn sides(&self, party: &Party<'_>) -> [Bits; 2] {
        let mut found = self.by_hosted[usize::from(party.domain().is_some())];
        let mut add = |sides: Option<&Sides>| add_sides(sides, &mut found);
        let host = party.jid.domain().as_str();
        add(self.addresses.get(party.jid.as_bare_str()));
        add(self.addresses.get(host));
        add(party
            .domain()
            .filter(|name| *name != host)
            .and_then(|name| self.addresses.get(name)));
        match party.jid.node() {
            Some(name) => self
                .names
                .for_each_match(name.as_str(), host, |it| add(Some(it))),
            None => add(self.hosts.get(host)),
        }
        if !self.subdomains.is_empty() {
            for (dot, _) in host.match_indices('.') {
                add(self.subdomains.get(&host[dot + 1..]));
            }
        }
        if !self.groups.is_empty() && party.domain() == Some(host) {
            party
                .groups
                .for_each_of(&party.jid.to_bare(), |id| add(self.groups.get(id)));
            for id in party.former_groups {
                add(self.groups.get(id));
            }
        }
        found
    }

    /// The positions of the matching rules, in order. The arguments are those of a
    /// [`Traffic`](crate::rules::Traffic).
    pub(crate) fn matches(
        &self,
        kinds: u16,
        is_contact: Option<bool>,
        stanza: Option<&Stanza>,
        from: &Party<'_>,
        to: &Party<'_>,
    ) -> Vec<usize> {
        let mut found = Bits::default();
        for (_, rules) in self
            .by_kind
            .iter()
            .enumerate()
            .filter(|(kind, _)| kinds >> kind & 1 == 1)
        {
            for (found, rules) in found.iter_mut().zip(rules) {
                *found |= rules;
            }
        }
        let sender = self.sides(from);
        let receiver = self.sides(to);
        let contact = &self.by_contact[is_contact.map_or(2, usize::from)];
        let domain = &self.by_same_domain[usize::from(from.shares_domain(to))];
        let mut needs_text = 0;
        let mut needs_namespace = 0;
        for (word, found) in found.iter_mut().enumerate() {
            let reverse = self.both_ways[word] & receiver[0][word] & sender[1][word];
            *found &=
                (sender[0][word] & receiver[1][word] | reverse) & contact[word] & domain[word];
            needs_text |= *found & !self.without_text[word];
            needs_namespace |= *found & !self.without_namespace[word];
        }
        if needs_namespace != 0 {
            for (found, rules) in found.iter_mut().zip(self.by_namespace(stanza)) {
                *found &= rules;
            }
        }
        let mut by_text = self.without_text;
        if let (Some((search, rules)), Some(stanza), 1..) = (&self.texts, stanza, needs_text) {
            for it in occurring(search, &text::of(stanza, to.is_room())) {
                rules[it].add_to(&mut by_text);
            }
        }
        positions((0..self.rules.len().div_ceil(64)).map(|word| found[word] & by_text[word]))
    }

    /// The rules whose condition `namespace` holds.
    fn by_namespace(&self, stanza: Option<&Stanza>) -> Bits {
        let mut found = self.without_namespace;
        let mut add = |name: &str| {
            if let Some(rules) = self.namespaces.get(name) {
                rules.add_to(&mut found);
            }
        };

        match stanza {
            Some(iq) if matches!(iq.kind, Kind::Iq(_)) => {
                iq.payload.iter().for_each(|it| add(&it.ns))
            }
            Some(stanza) => stanza.children().iter().for_each(|it| add(&it.ns())),
            None => {}
        }
        found
    }

    /// Whether a rule [announces](Rule::announces) a namespace.
    pub(crate) fn announces(&self) -> bool {
        self.announces
    }

    /// The rules for requests to an address of the hosted `domain`, in order. A rule of the cluster
    /// is left out if it names neither that address nor senders of that domain.
    pub(crate) fn for_requests_to(
        &self,
        to: &Party<'_>,
        domain: &Party<'_>,
    ) -> impl Iterator<Item = &Rule> {
        let receiver = self.sides(to);
        let mut sender = self.sides(domain);
        add_sides(self.announcing_for.get(domain.jid.as_str()), &mut sender);

        let words = (0..self.rules.len().div_ceil(64)).map(|word| {
            let towards = |side: usize| {
                let any_sender = if self.owner == ALL_DOMAINS {
                    !self.by_hosted[1][side][word]
                } else {
                    u64::MAX
                };
                receiver[side][word] & (sender[1 - side][word] | any_sender)
            };
            (towards(1) | towards(0) & self.both_ways[word])
                & self.by_kind[TrafficKind::Request as usize][word]
        });
        positions(words).into_iter().map(|it| &self.rules[it])
    }
}
