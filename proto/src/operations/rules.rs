//! The stored lists. Nodes read them together with the shared groups, and other sites
//! [copy](crate::site::copy) them.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::accounts::{AccountEnvironment, AccountError, Outcome};
use crate::model::names::Name;
use crate::model::revisions::{Revision, Snapshot, Stored, Subject};
use crate::model::rule_evaluation::{owners_exempting, without_exemption};
use crate::model::rules::{Rule, RuleList};
use crate::operations::lock::with_lock;
use crate::store::{CLUSTER, StoreError, Write, table};

table! {
    /// The list of each domain, and that of [`ALL_DOMAINS`](crate::rules::ALL_DOMAINS).
    pub RULES: Map<str, Vec<Rule>> = "rules", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: All, damaged: Fail, flags: [Access];
    /// For each list, a value that differs after each change. It is written in one
    /// batch with the list.
    pub RULE_REVISIONS: Map<str, Vec<u8>> = "rule-revisions", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: All, damaged: Fail, flags: [Access];
}

/// Replaces a damaged list of which the node knows no earlier value. That list can have
/// stopped any stanza.
const REFUSE_ALL: &[u8] = br#"[{"name":"damaged list","action":"refuse"}]"#;

/// Stores a list at the primary site. Each node applies it at its next [`reload`].
///
/// # Errors
/// The store failed.
pub async fn store(host: &impl AccountEnvironment, list: &RuleList) -> Result<(), StoreError> {
    host.write(writes(host, list)).await
}

/// As [`store`], and completes the draft of the change's revision.
///
/// # Errors
/// See [`Revision::writes`] and [`with_lock`].
pub async fn replace(
    host: &impl AccountEnvironment,
    list: &RuleList,
    draft: &mut Revision,
) -> Outcome {
    edit(host, &list.owner, draft, |_| list.rules.clone()).await
}

/// Removes a name from the rules that let its traffic pass. Returns whether there were any.
pub(crate) async fn revoke(
    host: &impl AccountEnvironment,
    name: &Name,
) -> Result<bool, AccountError> {
    if !host.has_cluster() {
        reload(host).await?;
    }

    let owners = owners_exempting(name, &host.options().rules);
    for owner in &owners {
        let rest = |old: &[Rule]| {
            let rules = old.iter().cloned();
            rules.filter_map(|it| without_exemption(it, name)).collect()
        };
        edit(host, owner, &mut Revision::by(Revision::REMOVAL), rest).await?;
    }
    Ok(!owners.is_empty())
}

/// Changes a list under its lock. `change` returns checked rules.
async fn edit(
    host: &impl AccountEnvironment,
    owner: &str,
    draft: &mut Revision,
    change: impl Fn(&[Rule]) -> Vec<Rule>,
) -> Outcome {
    let domain = Some(owner).filter(|owner| *owner != crate::model::rules::ALL_DOMAINS);
    (draft.subject, draft.domain) = (Subject::Rules, domain.map(str::to_owned));
    let write = async |condition| {
        let (old, damage) = match RULES.get(CLUSTER, owner).read(host).await {
            Err(damage @ StoreError::Damaged(_)) => (vec![], Some(damage)),
            old => (old?.unwrap_or_default(), None),
        };
        // Only an administrator replaces a damaged list.
        if let Some(damage) = damage.filter(|_| draft.author == Revision::REMOVAL) {
            return Err(damage.into());
        }

        let new = change(&old);
        let values = [snapshot(&old), snapshot(&new)];
        let history = draft.writes(host, domain.unwrap_or(CLUSTER), values);
        let writes = [
            vec![condition],
            history.await?,
            rule_writes(host, owner, new),
        ];
        Ok(host.write(writes.concat()).await?)
    };
    with_lock(host, &format!("rules of {owner}"), write).await?
}

/// Each rule has a key, so a revision contains only the changed rules. The key
/// `order` has their names.
fn snapshot(rules: &[Rule]) -> Snapshot {
    let order = (
        "order".to_owned(),
        rules.iter().map(|rule| &*rule.name).collect(),
    );
    let rules = rules
        .iter()
        .map(|rule| (format!("rule.{}", rule.name), serde_json::json!(rule)));
    rules
        .chain([order])
        .map(|(key, value)| (key, Stored::Plain(value)))
        .collect()
}

/// The list after the draft of an undo. The error is for administrators.
///
/// # Errors
/// A rule has changed since that revision, or the earlier rules are malformed.
pub fn reverted(rules: &[Rule], draft: &Revision) -> Result<Vec<Rule>, String> {
    let values = draft.applied_to(snapshot(rules))?;
    let value = |key: &str| values.get(key).map(Stored::shown).unwrap_or_default();
    let rules = |names: Vec<String>| {
        names
            .iter()
            .map(|name| value(&format!("rule.{name}")))
            .collect()
    };
    serde_json::from_value(value("order"))
        .map(rules)
        .and_then(serde_json::from_value)
        .map_err(|it| it.to_string())
}

/// The writes of [`store`], for a batch with further writes.
pub fn writes(host: &impl AccountEnvironment, list: &RuleList) -> Vec<Write> {
    rule_writes(host, &list.owner, list.rules.clone())
}

fn rule_writes(host: &impl AccountEnvironment, owner: &str, rules: Vec<Rule>) -> Vec<Write> {
    let rules = Some(rules).filter(|rules| !rules.is_empty());
    let revision = rules
        .as_ref()
        .map(|_| format!("{:016x}", host.random()).into_bytes());
    let revision = RULE_REVISIONS.set_or_remove(CLUSTER, owner, revision.as_ref());
    vec![
        RULES.set_or_remove(CLUSTER, owner, rules.as_ref()),
        revision,
    ]
}

/// Reads the changed lists into the copy of the node, and returns their owners. Without a change
/// this takes one query.
///
/// # Errors
/// The store failed. The copy keeps its state.
pub async fn reload(host: &impl AccountEnvironment) -> Result<BTreeSet<String>, StoreError> {
    let live = &host.options().rules;
    let mut lists = vec![];
    let revisions = BTreeMap::from_iter(RULE_REVISIONS.all(CLUSTER).read(host).await?);
    let owners = crate::model::groups::differing(&live.revisions(), &revisions);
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
    *live.revisions() = revisions;
    Ok(owners)
}
