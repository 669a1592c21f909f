//! The keys of groups in the store, and the operations that only read.

use jid::BareJid;

use super::{Group, GroupId, Member};
use crate::accounts::{AccountEnvironment, fields, value};
use crate::store::{Collection, FieldRange, Key, Query, Reply, StoreError, collection};

pub(super) fn groups_key(domain: &str) -> Key {
    Key::new(collection::GROUPS, domain)
}

pub(super) fn members_key(id: &GroupId) -> Key {
    Key::new(collection::GROUP_MEMBERS, id.to_string())
}

pub(super) fn account_key(account: &BareJid) -> Key {
    Key::new(collection::ACCOUNT_GROUPS, account.as_str())
}

/// The revisions of the groups of a domain.
pub(super) fn revisions_key(domain: &str) -> Key {
    Key::new(collection::GROUP_REVISIONS, domain)
}

/// The revisions of all domains that have groups.
pub(super) fn domains_key() -> Key {
    Key::new(collection::GROUP_DOMAINS, "cluster")
}

pub(super) fn read_member((address, name): (String, Vec<u8>)) -> Option<Member> {
    let name = String::from_utf8(name).ok().filter(|name| !name.is_empty());
    Some(Member { address: BareJid::stored(&address).ok()?, name })
}

/// A damaged group grants nothing. An administrator can replace or remove it.
fn read_group(id: &str, json: &[u8]) -> Group {
    serde_json::from_slice(json).unwrap_or_else(|error| {
        tracing::error!(%error, id, "a stored group cannot be read and grants nothing");
        Group { members_see_each_other: false, ..Group::named(id) }
    })
}

/// The settings of a group, if it exists.
///
/// # Errors
/// The store failed.
pub async fn get(host: &impl AccountEnvironment, id: &GroupId) -> Result<Option<Group>, StoreError> {
    let stored = value(host, Query::Field(groups_key(&id.domain), id.id.clone())).await?;
    Ok(stored.map(|json| read_group(&id.id, &json)))
}

/// Up to `limit` groups of a domain whose ids follow `after`, in the order of their ids. An empty `after` gives the first page.
///
/// # Errors
/// The store failed.
pub async fn list(
    host: &impl AccountEnvironment,
    domain: &str,
    after: &str,
    limit: usize,
) -> Result<Vec<(GroupId, Group)>, StoreError> {
    let read = |(id, json): (String, Vec<u8>)| (GroupId::new(domain, &id), read_group(&id, &json));
    Ok(page(host, groups_key(domain), after, limit).await?.into_iter().map(read).collect())
}

/// Up to `limit` members whose addresses follow `after`, in the order of their addresses. An empty `after` gives the first page.
///
/// # Errors
/// The store failed.
pub async fn members(
    host: &impl AccountEnvironment,
    id: &GroupId,
    after: &str,
    limit: usize,
) -> Result<Vec<Member>, StoreError> {
    Ok(page(host, members_key(id), after, limit).await?.into_iter().filter_map(read_member).collect())
}

/// The number of members of a group.
///
/// # Errors
/// The store failed.
pub async fn count_members(host: &impl AccountEnvironment, id: &GroupId) -> Result<u64, StoreError> {
    count(host, members_key(id)).await
}

/// The groups of an account, in the order of their ids.
///
/// # Errors
/// The store failed.
pub async fn of_account(
    host: &impl AccountEnvironment,
    account: &BareJid,
) -> Result<Vec<GroupId>, StoreError> {
    let mut groups = vec![];
    // After an interrupted change the index can name further groups.
    for (id, _) in fields(host, Query::Map(account_key(account))).await? {
        let id = GroupId::new(account.domain().as_str(), id);
        if value(host, Query::Field(members_key(&id), account.to_string())).await?.is_some()
            && get(host, &id).await?.is_some()
        {
            groups.push(id);
        }
    }
    Ok(groups)
}

pub(super) async fn count(host: &impl AccountEnvironment, key: Key) -> Result<u64, StoreError> {
    Ok(if let Reply::Count(count) = host.query(Query::Count(key)).await? { count } else { 0 })
}

/// The entries that these accounts have in a map of their domain.
pub(super) async fn entries_of(
    host: &impl AccountEnvironment,
    (collection, domain): (Collection, &str),
    accounts: impl Iterator<Item = &BareJid>,
) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
    some_fields(host, Key::new(collection, domain), accounts.map(ToString::to_string).collect()).await
}

pub(super) async fn some_fields(
    host: &impl AccountEnvironment,
    key: Key,
    names: std::collections::BTreeSet<String>,
) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
    if names.is_empty() { Ok(vec![]) } else { fields(host, Query::Fields(key, names)).await }
}

async fn page(
    host: &impl AccountEnvironment,
    key: Key,
    after: &str,
    limit: usize,
) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
    let range = FieldRange { after: after.to_owned(), limit, ..FieldRange::default() };
    let names = fields(host, Query::Names(key.clone(), range)).await?;
    some_fields(host, key, names.into_iter().map(|(name, _)| name).collect()).await
}
