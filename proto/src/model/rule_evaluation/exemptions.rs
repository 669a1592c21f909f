//! The rules that let the traffic of a [name](crate::names) pass. Such a rule is a right, so it
//! must not outlast the holder of the name.

use crate::model::names::Name;
use crate::model::rules::{Action, LiveRules, Rule, RuleList};

/// The owners of the lists that let the traffic of a name pass.
pub(crate) fn owners_exempting(name: &Name, rules: &LiveRules) -> Vec<String> {
    let lists = rules.lists();
    let found = lists.values().filter(|list| exempts(list, name));
    found.map(|list| list.owner.clone()).collect()
}

/// Whether a rule of the list lets the traffic of this name pass.
fn exempts(list: &RuleList, name: &Name) -> bool {
    let is_indexed = match name {
        Name::Address(it) => it.node().is_none() || list.names_address(it.as_str()),
        Name::Group(id) => list.names_group(id),
    };
    let changes = |rule: &Rule| without_exemption(rule.clone(), name).as_ref() != Some(rule);
    is_indexed && list.rules.iter().any(changes)
}

/// The rule without the exemption of a name. `None`: the rule exempts nobody else.
pub(crate) fn without_exemption(mut rule: Rule, name: &Name) -> Option<Rule> {
    if rule.action != Action::Pass {
        return Some(rule);
    }

    for side in [&mut rule.from, &mut rule.to] {
        let count = side.len();
        side.retain(|entry| !name.covers(entry));
        // An empty list would match all addresses.
        if count > 0 && side.is_empty() {
            return None;
        }
    }
    Some(rule)
}
