//! The namespaces that service discovery lists because a filter answers their requests.
//!
//! They do not depend on the requester, because clients cache them under one hash (XEP-0115).

use std::collections::BTreeSet;

use jid::Jid;

use super::{host_of, party};
use crate::model::options::{HostKind, Options};
use crate::model::rules::{ALL_DOMAINS, Rule};

/// The namespaces for a hosted address, from the list of the cluster and that of its own domain.
pub fn announced(address: &str, options: &Options) -> BTreeSet<String> {
    if !options.rules.asks() {
        return BTreeSet::new();
    }
    of_address(address, options).unwrap_or_default()
}

fn of_address(address: &str, options: &Options) -> Option<BTreeSet<String>> {
    let address = Jid::stored(address).ok()?;
    let to = party(&address, options);
    let name = to.domain()?;
    let lists = [ALL_DOMAINS, name].map(|owner| options.rules.list(owner));
    let lists = lists.iter().flatten();
    lists.clone().find(|list| list.announces())?;

    let domain = Jid::stored(name).ok()?;
    let domain = party(&domain, options);
    // Only a rule with a namespace applies to a user's own account and server.
    let is_own = to.is_server() || host_of(&address, options) == Some(HostKind::Users);

    let mut found = BTreeSet::new();
    let mut decided = BTreeSet::new();
    for rule in lists.flat_map(|list| list.for_requests_to(&to, &domain)) {
        if rule.announces() {
            let open = rule.namespace.iter().filter(|it| !decided.contains(it));
            found.extend(open.cloned());
        } else if decides_for_all(rule) {
            if rule.namespace.is_empty() && !is_own {
                break;
            }
            decided.extend(&rule.namespace);
        }
    }
    Some(found)
}

/// Whether the rule keeps the requests of all senders from later rules.
fn decides_for_all(rule: &Rule) -> bool {
    rule.decides()
        && rule.from.is_empty()
        && !rule.both_ways
        && rule.contact.is_none()
        && rule.same_domain.is_none()
        && rule.text.is_empty()
        && rule.on_list.is_empty()
}
