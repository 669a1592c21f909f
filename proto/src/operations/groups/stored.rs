//! The tables of groups, and the operations that only read.

use jid::BareJid;

use crate::model::accounts::AccountEnvironment;
use crate::model::groups::{Group, GroupId, Member};
use crate::store::{FieldRange, StoreError, table};

table! {
    /// The groups of a domain, by id.
    pub GROUPS: Map<str, Group> = "groups", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: All, damaged: Skip, flags: [Access];
    /// The members of a group with their names. The owner is the [`GroupId`].
    pub GROUP_MEMBERS: Map<BareJid, String> = "group-members", Codec::TEXT,
    owner: Domain, removal: Keep, moved: No, readers: All, damaged: Skip, flags: [Access];
    /// The ids of the groups that can have the account as a member.
    pub ACCOUNT_GROUPS: Map<str, ()> = "account-groups", Codec::EMPTY,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
    /// For each group of a domain, a value that differs after each change.
    pub GROUP_REVISIONS: Map<str, Vec<u8>> = "group-revisions", Codec::BYTES,
    owner: Domain, removal: Keep, moved: No, readers: All, damaged: Fail, flags: [Access];
    /// The same for each domain with groups.
    pub GROUP_DOMAINS: Map<str, Vec<u8>> = "group-domains", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: All, damaged: Fail, flags: [Access];
    /// Unfinished operations with their times in milliseconds. Each field is an id, a line feed
    /// and a random number.
    pub GROUP_CHANGES: Map<str, u64> = "group-changes", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Access];
}

pub(super) fn read_member((address, name): (BareJid, String)) -> Member {
    Member {
        address,
        name: Some(name).filter(|name| !name.is_empty()),
    }
}

/// A damaged group grants nothing. An administrator can replace or remove it.
fn read_group(id: &GroupId, json: Vec<u8>) -> Group {
    let group = GROUPS.decode_value(&id.domain, &id.id, json).ok().flatten();
    group.unwrap_or_else(|| Group {
        members_see_each_other: false,
        ..Group::named(&id.id)
    })
}

/// The settings of a group, if it exists.
///
/// # Errors
/// The store failed.
pub async fn get(
    host: &impl AccountEnvironment,
    id: &GroupId,
) -> Result<Option<Group>, StoreError> {
    let stored = GROUPS.raw().get(&id.domain, &id.id).read(host).await?;
    Ok(stored.map(|json| read_group(id, json)))
}

/// Up to `limit` groups of a domain whose ids follow `after`, in the order of their ids. An empty
/// `after` gives the first page.
///
/// # Errors
/// The store failed.
pub async fn list(
    host: &impl AccountEnvironment,
    domain: &str,
    after: &str,
    limit: usize,
) -> Result<Vec<(GroupId, Group)>, StoreError> {
    let page = GROUPS
        .raw()
        .pages(domain, limit)
        .after(after)
        .next(host)
        .await?;
    let read = |(id, json): (String, _)| {
        (
            GroupId::new(domain, &id),
            read_group(&GroupId::new(domain, id), json),
        )
    };
    Ok(page.into_iter().flatten().map(read).collect())
}

/// Up to `limit` members whose addresses follow `after`, in the order of their addresses. An empty
/// `after` gives the first page.
///
/// # Errors
/// The store failed.
pub async fn members(
    host: &impl AccountEnvironment,
    id: &GroupId,
    after: &str,
    limit: usize,
) -> Result<Vec<Member>, StoreError> {
    let range = FieldRange {
        prefix: String::new(),
        after: after.to_owned(),
        limit,
    };
    members_in(host, id, range).await
}

/// The first members whose addresses lie in a range, in the order of their addresses.
///
/// # Errors
/// The store failed.
pub async fn members_in(
    host: &impl AccountEnvironment,
    id: &GroupId,
    range: FieldRange,
) -> Result<Vec<Member>, StoreError> {
    let limit = range.limit;
    let mut pages = GROUP_MEMBERS.pages(id.to_string(), limit);
    pages.range = range;

    // A damaged record shortens its page.
    let mut found = vec![];
    while found.len() < limit
        && let Some(page) = pages.next(host).await?
    {
        found.extend(page.into_iter().map(read_member));
    }
    found.truncate(limit);
    Ok(found)
}

/// The number of members of a group.
///
/// # Errors
/// The store failed.
pub async fn count_members(
    host: &impl AccountEnvironment,
    id: &GroupId,
) -> Result<u64, StoreError> {
    GROUP_MEMBERS.count(id.to_string()).read(host).await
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
    for id in ACCOUNT_GROUPS.all_names(account).read(host).await? {
        let id = GroupId::new(account.domain().as_str(), id);
        if GROUP_MEMBERS
            .contains(id.to_string(), account)
            .read(host)
            .await?
            && get(host, &id).await?.is_some()
        {
            groups.push(id);
        }
    }
    Ok(groups)
}
