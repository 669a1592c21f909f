//! The operations that change groups. Each can be repeated, and writes nothing if nothing changes.
//!
//! An operation records itself, writes its data, gives the group a new revision, tells the
//! nodes, and removes the record. [`resume`] does the last steps for an operation that a
//! fault has interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jid::BareJid;

use super::invited;
use super::stored::{
    self, ACCOUNT_GROUPS, GROUP_CHANGES, GROUP_DOMAINS, GROUP_MEMBERS, GROUP_REVISIONS, GROUPS,
};
use crate::entities::machine::Timestamp;
use crate::model::accounts::stored::ACCOUNTS;
use crate::model::accounts::{AccountEnvironment, AccountError, Message, Outcome};
use crate::model::events::{self, EventKind};
use crate::model::groups::{GROUPS_MAX, Group, GroupError, GroupId, Member, clean_name, quota};
use crate::model::names::Name;
use crate::model::profile::USER_SEARCH;
use crate::operations::lock::Lock;
use crate::store::{FieldRange, Store, StoreError, Write};

/// The number of members in one query or one batch of writes.
const BATCH_SIZE: usize = 512;
/// An operation that has not renewed its record for this time has ended.
const RECORD_LIFETIME: Duration = Duration::from_secs(2 * 60);

/// The result of a change of members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberChanges {
    /// The number of new members.
    pub added: usize,
    /// The number of members with a new name.
    pub renamed: usize,
    /// The number of former members.
    pub removed: usize,
    /// The addresses that were not added, because the domain of the group has no such account.
    pub unknown: Vec<BareJid>,
}

/// An operation on one group, with its record in [`GROUP_CHANGES`].
struct Operation<'a, H> {
    host: &'a H,
    id: &'a GroupId,
    /// The field of the record. `None`: nothing was written yet.
    record: Option<String>,
    /// The bytes of the changed members before and after the operation. The copy of the node does
    /// not count them yet.
    bytes: (usize, usize),
}

impl<'a, H: AccountEnvironment> Operation<'a, H> {
    fn new(host: &'a H, id: &'a GroupId) -> Self {
        Self {
            host,
            id,
            record: None,
            bytes: (0, 0),
        }
    }

    /// Writes the record together with writes that no node reads.
    async fn record(&mut self, mut writes: Vec<Write>) -> Result<(), StoreError> {
        let field = self
            .record
            .get_or_insert_with(|| format!("{}\n{:x}", self.id.id, self.host.random()));
        writes.push(GROUP_CHANGES.set(&self.id.domain, field, &self.host.now().0));
        self.host.write(writes).await
    }

    /// Publishes the changes of this operation. Without any, it publishes those of an
    /// interrupted attempt.
    async fn finish(self) -> Result<(), StoreError> {
        let Some(record) = self.record else {
            let range = FieldRange {
                prefix: format!("{}\n", self.id.id),
                limit: 1,
                ..FieldRange::default()
            };
            let is_open = !GROUP_CHANGES
                .names(&self.id.domain, range)
                .read(self.host)
                .await?
                .is_empty();
            return if is_open {
                publish(self.host, self.id).await
            } else {
                Ok(())
            };
        };
        publish(self.host, self.id).await?;
        self.host
            .write(vec![GROUP_CHANGES.remove(&self.id.domain, &record)])
            .await
    }

    /// Adds or renames at most [`BATCH_SIZE`] members.
    async fn add(
        &mut self,
        members: &[&Member],
        changes: &mut MemberChanges,
    ) -> Result<(), GroupError> {
        let host = self.host;
        let owner = self.id.to_string();
        let addresses = members.iter().map(|member| &member.address);
        let known =
            BTreeMap::from_iter(GROUP_MEMBERS.get_many(&owner, addresses).read(host).await?);
        let mut new: Vec<_> = members
            .iter()
            .map(|it| &it.address)
            .filter(|it| !known.contains_key(*it))
            .collect();
        let unknown = missing_accounts(host, &self.id.domain, &new).await?;
        new.retain(|address| !unknown.contains(address));
        let nameless = members
            .iter()
            .filter(|it| it.name.is_none() && !known.contains_key(&it.address));
        let public = public_names(
            host,
            &self.id.domain,
            nameless.map(|it| &it.address).collect(),
        )
        .await?;
        let mut writes = vec![];
        for Member { address, name } in members
            .iter()
            .copied()
            .filter(|it| !unknown.contains(&it.address))
        {
            let name = name
                .as_ref()
                .or(public.get(address))
                .map(|it| clean_name(it));
            if known
                .get(address)
                .is_none_or(|old| name.as_ref().is_some_and(|name| name != old))
            {
                let name = name.unwrap_or_default();
                self.bytes.0 += known.get(address).map_or(0, |old| {
                    quota::member_bytes(address.as_str(), old.as_bytes())
                });
                self.bytes.1 += quota::member_bytes(address.as_str(), name.as_bytes());
                writes.push(GROUP_MEMBERS.set(&owner, address, &name));
            }
        }
        changes.unknown.extend(unknown);
        if writes.is_empty() {
            return Ok(());
        }
        check_quota(host, &self.id.domain, self.bytes.0, self.bytes.1)?;
        changes.added += new.len();
        changes.renamed += writes.len() - new.len();
        // The index comes first, so the removal of an account finds every membership.
        let index = |address: &&BareJid| ACCOUNT_GROUPS.set(address, &self.id.id, &());
        self.record(new.iter().map(index).collect()).await?;
        writes.extend(
            new.iter()
                .flat_map(|address| member_event(host, self.id, address, true)),
        );
        host.write(writes).await?;
        // An account that was removed meanwhile may have left its groups already.
        let gone = missing_accounts(host, &self.id.domain, &new).await?;
        Ok(self.remove(&gone).await.map(drop)?)
    }

    /// Removes at most [`BATCH_SIZE`] members. Returns the number of addresses that were members.
    async fn remove(&mut self, addresses: &[BareJid]) -> Result<usize, StoreError> {
        let owner = self.id.to_string();
        let known = GROUP_MEMBERS
            .raw()
            .get_many(&owner, addresses)
            .read(self.host)
            .await?;
        if known.is_empty() {
            return Ok(0);
        }
        self.bytes.0 += known
            .iter()
            .map(|(address, name)| quota::member_bytes(address.as_str(), name))
            .sum::<usize>();
        self.record(vec![]).await?;
        let removals = known
            .iter()
            .map(|(address, _)| GROUP_MEMBERS.remove(&owner, address));
        let events = known
            .iter()
            .flat_map(|(address, _)| member_event(self.host, self.id, address, false));
        self.host.write(removals.chain(events).collect()).await?;
        self.host
            .write(
                known
                    .iter()
                    .map(|(address, _)| ACCOUNT_GROUPS.remove(address, &self.id.id))
                    .collect(),
            )
            .await?;
        Ok(known.len())
    }
}

fn member_event(
    host: &impl AccountEnvironment,
    id: &GroupId,
    account: &BareJid,
    is_member: bool,
) -> Vec<Write> {
    let details = || serde_json::json!({ "group": id.id, "is_member": is_member });
    events::of_operation(host, EventKind::GroupMember, account, details)
}

/// Gives the group and its domain new revisions, and waits until the nodes have read the
/// group. A node that misses the message notices the revisions later, so the operation fails
/// and keeps its record.
async fn publish(host: &impl AccountEnvironment, id: &GroupId) -> Result<(), StoreError> {
    let revision = format!("{:x}-{:x}", host.now().0, host.random()).into_bytes();
    let of_group = stored::get(host, id).await?.map(|_| &revision);
    host.write(vec![
        GROUP_REVISIONS.set_or_remove(&id.domain, &id.id, of_group),
    ])
    .await?;
    host.write(vec![GROUP_DOMAINS.set("cluster", &id.domain, &revision)])
        .await?;

    let is_confirmed = host.deliver(vec![Message::GroupChanged(id.clone())]).await;
    if host.has_cluster() && !is_confirmed {
        let reason =
            "the change of the group is stored, but a node has not read it yet; repeat the change";
        return Err(StoreError::Unavailable(reason.into()));
    }
    Ok(())
}

/// The addresses that are no accounts of this domain at any site. One query finds all
/// listed accounts.
///
/// # Errors
/// The store failed.
pub async fn missing_accounts(
    host: &impl AccountEnvironment,
    domain: &str,
    addresses: &[&BareJid],
) -> Result<Vec<BareJid>, StoreError> {
    let listed = ACCOUNTS.get_many(domain, addresses).read(host).await?;
    let listed = BTreeMap::from_iter(listed);
    let mut missing = vec![];
    for address in addresses
        .iter()
        .copied()
        .filter(|address| !listed.contains_key(address.as_str()))
    {
        let is_elsewhere = host.options().foreign_home(address).is_some();
        if address.domain().as_str() != domain
            || (!is_elsewhere && host.exists(address).await?.is_none())
        {
            missing.push(address.clone());
        }
    }
    Ok(missing)
}

/// The names that these accounts have in the user search (XEP-0055), by address.
async fn public_names(
    host: &impl AccountEnvironment,
    domain: &str,
    addresses: Vec<&BareJid>,
) -> Result<BTreeMap<BareJid, String>, StoreError> {
    let name = |(address, entry): (BareJid, BTreeMap<String, String>)| {
        let part = |name| entry.get(name).map_or("", String::as_str);
        (address, format!("{} {}", part("first"), part("last")))
    };
    let mut by_home = BTreeMap::<_, BTreeSet<_>>::new();
    for address in addresses {
        by_home
            .entry(host.options().foreign_home(address))
            .or_default()
            .insert(address.to_string());
    }
    let mut entries = vec![];
    for (home, addresses) in by_home {
        let select = USER_SEARCH.get_many(domain, addresses);
        entries.extend(match home {
            None => select.read(host).await?,
            // A member whose home does not answer has no name.
            Some(home) => host
                .query_site(home, select.query)
                .await
                .and_then(select.decode)
                .unwrap_or_default(),
        });
    }
    Ok(entries.into_iter().map(name).collect())
}

/// Refuses a change of the copy that another site than the primary one keeps.
pub(crate) fn require_primary(host: &impl AccountEnvironment) -> Result<(), GroupError> {
    let refusal = || GroupError::Invalid("Only the primary site changes shared groups.".into());
    host.options()
        .sites
        .is_primary()
        .then_some(())
        .ok_or_else(refusal)
}

/// The name of the lock that serialises changes of the settings of a group. No
/// address has this form.
fn lock_name(id: &GroupId) -> String {
    format!("{}/group/{}", id.domain, id.id)
}

/// Removes the members of a group that does not exist. The caller holds its lock.
async fn purge(host: &impl AccountEnvironment, id: &GroupId) -> Result<(), StoreError> {
    let members = GROUP_MEMBERS.all_names(id.to_string()).read(host).await?;
    for batch in members.chunks(BATCH_SIZE) {
        let events = batch
            .iter()
            .flat_map(|address| member_event(host, id, address, false));
        host.write(
            batch
                .iter()
                .map(|address| ACCOUNT_GROUPS.remove(address, &id.id))
                .chain(events)
                .collect(),
        )
        .await?;
    }
    if members.is_empty() {
        Ok(())
    } else {
        host.write(vec![GROUP_MEMBERS.clear(id.to_string())]).await
    }
}

/// Creates a group or replaces its settings. Returns whether anything changed.
///
/// # Errors
/// [`GroupError::Invalid`], [`GroupError::Busy`], or the store failed.
pub async fn put(
    host: &impl AccountEnvironment,
    id: &GroupId,
    group: &Group,
) -> Result<bool, GroupError> {
    host.options().check_group(id, group)?;
    replace(host, id, Some(group)).await
}

/// Removes a group with its members. The caller has revoked the rights of the group's name. Returns
/// whether the group existed.
pub(crate) async fn erase(
    host: &impl AccountEnvironment,
    id: &GroupId,
) -> Result<bool, GroupError> {
    replace(host, id, None).await
}

/// Removes a group, a room or the rooms of a host from all groups that see or grant them.
pub(crate) async fn unlink(host: &impl AccountEnvironment, name: &Name) -> Outcome {
    let unlink = async |id: &GroupId, old: Group| {
        let mut new = old.clone();
        match name {
            Name::Group(seen) => new.sees.retain(|it| *it != seen.id),
            Name::Address(_) => new.rooms.retain(|room| !name.covers(room.as_str())),
        }
        if new == old {
            return Ok(());
        }
        match replace(host, id, Some(&new)).await {
            Ok(_) => Ok(()),
            Err(GroupError::Store(error)) => Err(error.into()),
            Err(_) => Err(AccountError::Busy),
        }
    };

    // The copy of a node lacks the groups of suspended domains, so the store decides.
    let options = host.options();
    let domains = match name {
        Name::Group(id) => vec![id.domain.clone()],
        Name::Address(address) if options.conference(address.domain().as_str()).is_none() => vec![],
        Name::Address(address) => {
            let granting = options.groups.domains_granting(address);
            let may_grant = |domain: &String| {
                name.host().is_some()
                    || options.unavailability(domain).is_some()
                    || granting.contains(domain)
            };
            let mut all = GROUP_DOMAINS.all_names("cluster").read(host).await?;
            all.retain(may_grant);
            all
        }
    };

    for domain in domains {
        let mut after = String::new();
        loop {
            let page = stored::list(host, &domain, &after, BATCH_SIZE).await?;
            let Some((last, _)) = page.last() else { break };
            after.clone_from(&last.id);
            for (id, group) in page {
                unlink(&id, group).await?;
            }
        }
    }
    Ok(())
}

/// Removes all groups of a domain.
///
/// # Errors
/// As [`remove`](crate::groups::remove).
pub async fn remove_all(host: &impl AccountEnvironment, domain: &str) -> Result<(), GroupError> {
    for id in GROUPS.all_names(domain).read(host).await? {
        erase(host, &GroupId::new(domain, id)).await?;
    }
    Ok(host
        .write(vec![GROUP_DOMAINS.remove("cluster", domain)])
        .await?)
}

async fn replace(
    host: &impl AccountEnvironment,
    id: &GroupId,
    new: Option<&Group>,
) -> Result<bool, GroupError> {
    require_primary(host)?;
    let mut operation = Operation::new(host, id);
    let old = stored::get(host, id).await?;
    if old.as_ref() == new {
        operation.finish().await?;
        return Ok(false);
    }
    let bytes =
        |group: Option<&Group>| group.map_or(0, |group| quota::settings_bytes(&id.id, group));
    check_quota(host, &id.domain, bytes(old.as_ref()), bytes(new))?;
    let lock = Lock::take(host, &lock_name(id)).await?;
    let written = async {
        let host = &lock.fence(host);
        if new.is_some() && stored::get(host, id).await?.is_none() {
            if GROUPS.count(&id.domain).read(host).await? >= GROUPS_MAX {
                return Err(GroupError::Invalid(format!(
                    "A domain may have {GROUPS_MAX} groups."
                )));
            }
            // A new group inherits no member of an earlier group with this id.
            purge(host, id).await?;
        }
        operation.record(vec![]).await?;
        lock.check(host)?;
        host.write(vec![GROUPS.set_or_remove(&id.domain, &id.id, new)])
            .await?;
        if new.is_none() {
            purge(host, id).await?;
        }
        Ok(())
    }
    .await;
    lock.release(host).await;
    written?;
    operation.finish().await?;
    Ok(true)
}

/// Adds and removes members. An address in both lists is a member afterwards. No account is loaded.
///
/// Only existing accounts of the group's domain become members: see [`MemberChanges::unknown`]. A
/// member without a name keeps its name, and a new one gets its name from the user search. An empty
/// name removes the name.
///
/// # Errors
/// [`GroupError::Unknown`], [`GroupError::Invalid`] at the quota, or the store failed. A part can
/// have taken effect.
pub async fn change_members(
    host: &impl AccountEnvironment,
    id: &GroupId,
    add: &[Member],
    remove: &[BareJid],
) -> Result<MemberChanges, GroupError> {
    require_primary(host)?;
    stored::get(host, id).await?.ok_or(GroupError::Unknown)?;
    let mut operation = Operation::new(host, id);
    let mut changes = MemberChanges::default();
    let add: BTreeMap<_, _> = add.iter().map(|member| (&member.address, member)).collect();
    let remove: Vec<_> = remove
        .iter()
        .filter(|address| !add.contains_key(address))
        .cloned()
        .collect();
    for batch in remove.chunks(BATCH_SIZE) {
        changes.removed += operation.remove(batch).await?;
    }
    let add: Vec<_> = add.into_values().collect();
    for batch in add.chunks(BATCH_SIZE) {
        let added = operation.add(batch, &mut changes).await;
        if let Err(refusal @ GroupError::Invalid(_)) = added {
            operation.finish().await?;
            return Err(refusal);
        }
        added?;
    }
    operation.finish().await?;
    Ok(changes)
}

/// Makes these accounts the only members of a group, as [`change_members`] does.
///
/// # Errors
/// As [`change_members`].
pub async fn set_members(
    host: &impl AccountEnvironment,
    id: &GroupId,
    members: &[Member],
) -> Result<MemberChanges, GroupError> {
    let mut others = BTreeMap::from_iter(GROUP_MEMBERS.all(id.to_string()).read(host).await?);
    let is_stored =
        |member: &Member, old: String| member.name.as_ref().is_none_or(|name| *name == old);
    let mut add = vec![];
    for member in members {
        if !others
            .remove(&member.address)
            .is_some_and(|old| is_stored(member, old))
        {
            add.push(member.clone());
        }
    }
    let remove: Vec<_> = others.into_keys().collect();
    change_members(host, id, &add, &remove).await
}

/// Removes a closed account from its groups. At another site than the primary one
/// this has no effect.
pub(crate) async fn leave_all(
    host: &impl AccountEnvironment,
    account: &BareJid,
) -> Result<(), StoreError> {
    if !host.options().sites.is_primary() {
        return Ok(());
    }
    let index = ACCOUNT_GROUPS.all_names(account).read(host).await?;
    for id in &index {
        let id = GroupId::new(account.domain().as_str(), id);
        let mut operation = Operation::new(host, &id);
        operation.remove(std::slice::from_ref(account)).await?;
        operation.finish().await?;
    }
    if index.is_empty() {
        Ok(())
    } else {
        host.write(vec![ACCOUNT_GROUPS.clear(account)]).await
    }
}

/// Publishes the groups of a domain with a recorded operation, and completes removals of groups.
pub(crate) async fn resume(host: &impl AccountEnvironment, domain: &str) -> Result<(), StoreError> {
    let mut records = vec![];
    for (field, value) in GROUP_CHANGES.raw().all(domain).read(host).await? {
        match invited::read(&field, &value) {
            Some((account, groups)) => invited::join(host, &account, &groups).await?,
            None => records.push((GROUP_CHANGES.decode_value(domain, &field, value)?, field)),
        }
    }
    let ids: BTreeSet<_> = records
        .iter()
        .filter_map(|(_, field)| field.split('\n').next())
        .collect();
    for id in ids
        .into_iter()
        .map(|id| GroupId::new(domain, id))
        .collect::<Vec<_>>()
    {
        publish(host, &id).await?;
        if stored::get(host, &id).await?.is_none()
            && let Ok(lock) = Lock::try_take(host, &lock_name(&id)).await
        {
            let purged = match stored::get(host, &id).await {
                Ok(None) => purge(&lock.fence(host), &id).await,
                other => other.map(drop),
            };
            lock.release(host).await;
            purged?;
        }
    }
    // A newer record can belong to an operation that still writes.
    records.retain(|(time, _)| {
        time.is_none_or(|time| Timestamp(time).after(RECORD_LIFETIME) < host.now())
    });
    let writes: Vec<_> = records
        .iter()
        .map(|(_, field)| GROUP_CHANGES.remove(domain, field))
        .collect();
    if writes.is_empty() {
        Ok(())
    } else {
        host.write(writes).await
    }
}

impl From<AccountError> for GroupError {
    /// Converts the error of a lock.
    fn from(error: AccountError) -> Self {
        if let AccountError::Store(error) = error {
            Self::Store(error)
        } else {
            Self::Busy
        }
    }
}

/// Refuses a change that replaces `old` bytes by more, if the groups of the domain would then
/// exceed their quota. The usage comes from the copy of this node, so a command without a
/// node has no quota.
fn check_quota(
    host: &impl AccountEnvironment,
    domain: &str,
    old: usize,
    new: usize,
) -> Result<(), GroupError> {
    let options = host.options();
    match options
        .domain(domain)
        .filter(|_| host.has_cluster())
        .map(|domain| domain.quota.group_bytes_limit())
    {
        Some(max) if new > old && (options.groups.bytes(domain) + new - old) as u64 > max => {
            Err(GroupError::Invalid(format!(
                "{domain} has reached its quota of {max} bytes for groups. \
                 Remove groups or members, or ask the operator to raise quota.group_bytes_max."
            )))
        }
        _ => Ok(()),
    }
}
