//! Reads groups from the store into the copy of a node. Only one task of a node may
//! do this at a time.
//!
//! A revision is written after its data and read before it. So a read that overlaps a change is
//! always followed by another read.

use std::collections::BTreeMap;

use super::stored::{self, GROUP_DOMAINS, GROUP_MEMBERS, GROUP_REVISIONS, read_member};
use crate::model::accounts::AccountEnvironment;
use crate::model::domains::DomainState;
use crate::model::groups::live::{Loaded, differing};
use crate::model::groups::{Affected, GroupId, MemberList};
use crate::store::StoreError;

/// Reads one group. Adds the accounts and rooms that must hear of its changes to `affected`.
///
/// # Errors
/// The store failed. The copy keeps the previous state of the group.
pub async fn reload(
    host: &impl AccountEnvironment,
    id: &GroupId,
    affected: &mut Affected,
) -> Result<(), StoreError> {
    if is_kept(host, &id.domain) {
        read(host, id, affected).await
    } else {
        Ok(())
    }
}

/// Whether the copy has the groups of a domain. An inactive domain takes no memory.
fn is_kept(host: &impl AccountEnvironment, domain: &str) -> bool {
    host.options()
        .domain(domain)
        .is_none_or(|domain| domain.state == DomainState::Active || domain.is_resuming)
}

async fn read(
    host: &impl AccountEnvironment,
    id: &GroupId,
    affected: &mut Affected,
) -> Result<(), StoreError> {
    let live = &host.options().groups;
    let revision = GROUP_REVISIONS.get(&id.domain, &id.id).read(host).await?;
    let Some((revision, group)) = revision.zip(stored::get(host, id).await?) else {
        set(host, id, None, affected);
        return Ok(());
    };
    let members = GROUP_MEMBERS.all(id.to_string()).read(host).await?;
    // The members of a new group must not get the role of a removed group with the same id.
    if stored::get(host, id).await?.as_ref() == Some(&group) {
        let members = live.shared(members.into_iter().map(read_member));
        let list = MemberList::new(id.id.clone(), group.name.clone(), members);
        set(
            host,
            id,
            Some(Loaded {
                revision,
                group,
                list,
            }),
            affected,
        );
    }
    Ok(())
}

fn set(host: &impl AccountEnvironment, id: &GroupId, new: Option<Loaded>, affected: &mut Affected) {
    let options = host.options();
    let before = host.options().generation();
    options.groups.set(id, new, affected);
    let owner = options
        .rules
        .owner_naming(id)
        .filter(|_| options.generation() != before);
    affected.rule_owners.extend(owner.map(str::to_owned));
}

/// Reads all groups and lists of rules whose revisions have changed. Without a change this
/// takes two queries.
///
/// # Errors
/// The store failed. `affected` covers the groups that were read before.
pub async fn reload_all(
    host: &impl AccountEnvironment,
    affected: &mut Affected,
) -> Result<(), StoreError> {
    // A new rule can name a new group, so the groups come first.
    let groups = reload_changed(host, affected).await;
    affected
        .rule_owners
        .extend(crate::operations::rules::reload(host).await?);
    groups
}

async fn reload_changed(
    host: &impl AccountEnvironment,
    affected: &mut Affected,
) -> Result<(), StoreError> {
    let live = &host.options().groups;
    let mut domains = BTreeMap::from_iter(GROUP_DOMAINS.all("cluster").read(host).await?);
    domains.retain(|domain, _| is_kept(host, domain));
    for domain in differing(&live.domain_revisions(), &domains) {
        let revision = domains.remove(&domain);
        let stored = BTreeMap::from_iter(GROUP_REVISIONS.all(&domain).read(host).await?);
        let stored = if revision.is_some() {
            stored
        } else {
            BTreeMap::new()
        };
        for id in differing(&live.revisions(&domain), &stored) {
            if stored.contains_key(&id) {
                read(host, &GroupId::new(&domain, id), affected).await?
            } else {
                set(host, &GroupId::new(&domain, id), None, affected)
            }
        }
        live.set_revision(&domain, revision);
    }
    Ok(())
}
