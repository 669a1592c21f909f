//! The stored lists. Nodes read them together with the shared groups, and other sites [copy](crate::site::copy) them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Rule, RuleList};
use crate::accounts::AccountEnvironment;
use crate::store::{CLUSTER, StoreError, table};

table! {
    /// The list of each domain, and that of [`ALL_DOMAINS`](super::ALL_DOMAINS).
    pub RULES: Map<str, Vec<Rule>> = "rules", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: All, damaged: Fail, flags: [Access];
    /// For each list, a value that differs after each change. It is written in one batch with the list.
    pub RULE_REVISIONS: Map<str, Vec<u8>> = "rule-revisions", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: All, damaged: Fail, flags: [Access];
}

/// Replaces a damaged list of which the node knows no earlier value. That list can have stopped any stanza.
const REFUSE_ALL: &[u8] = br#"[{"name":"damaged list","action":"refuse"}]"#;

/// Stores a list at the primary site. Each node applies it at its next [`reload`].
///
/// # Errors
/// The store failed.
pub async fn store(host: &impl AccountEnvironment, list: &RuleList) -> Result<(), StoreError> {
    let rules = Some(&list.rules).filter(|rules| !rules.is_empty());
    let revision = rules.map(|_| format!("{:016x}", host.random()).into_bytes());
    let revision = RULE_REVISIONS.set_or_remove(CLUSTER, &list.owner, revision.as_ref());
    host.write(vec![RULES.set_or_remove(CLUSTER, &list.owner, rules), revision]).await
}

/// Reads the changed lists into the copy of the node, and returns their owners. Without a change this takes one query.
///
/// # Errors
/// The store failed. The copy keeps its state.
pub async fn reload(host: &impl AccountEnvironment) -> Result<BTreeSet<String>, StoreError> {
    let (live, mut lists) = (&host.options().rules, vec![]);
    let revisions = BTreeMap::from_iter(RULE_REVISIONS.all(CLUSTER).read(host).await?);
    let owners = crate::groups::differing(&live.0.revisions.lock(), &revisions);
    for owner in &owners {
        let compile = |json: &[u8]| RuleList::new(owner, serde_json::from_slice(json).ok()?).ok();
        let stored = RULES.raw().get(CLUSTER, owner).read(host).await?;
        lists.extend(compile(stored.as_deref().unwrap_or(b"[]")).or_else(|| {
            RULES.report_damage(CLUSTER, owner);
            compile(REFUSE_ALL).filter(|_| live.list(owner).is_none())
        }));
    }
    if !lists.is_empty() {
        live.set(lists);
    }
    *live.0.revisions.lock() = revisions;
    Ok(owners)
}
