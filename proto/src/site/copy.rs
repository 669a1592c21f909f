//! The copy that each site keeps of the primary site's settings, domains and shared groups.
//!
//! The copy has the keys and revisions of the original, so nodes read it as they would read their own data. A revision is written
//! after its data, so the next pass completes an interrupted one. Revisions are compared for equality, so the copy also follows a
//! primary site that was restored.

use std::collections::{BTreeMap, BTreeSet};

use crate::groups::GroupId;
use crate::runtime_settings::NodeBroadcast;
use crate::store::{Collection, FieldRange, Key, Page, Query, Reply, StoreError, Write, collection};

/// The number of fields in one query or one batch of writes. The log of the domains has fewer entries.
const PAGE_SIZE: usize = 512;
/// The number of maps that are read from the primary site at once.
pub const READS_AT_ONCE: usize = 32;

/// The collections with the name of a domain as their owner that only the copy writes.
pub const OF_DOMAIN: [Collection; 3] =
    [collection::SETTINGS, collection::GROUPS, collection::GROUP_REVISIONS];

/// The site that keeps a copy.
pub trait CopyEnvironment {
    /// Queries the store of the primary site. The replies have the order of the queries.
    fn query_primary(&self, queries: Vec<Query>) -> impl Future<Output = Result<Vec<Reply>, StoreError>>;
    /// Queries the own store.
    fn query(&self, query: Query) -> impl Future<Output = Result<Reply, StoreError>>;
    /// Writes to the own store. Fails if another node keeps the copy now.
    fn write(&self, writes: Vec<Write>) -> impl Future<Output = Result<(), StoreError>>;
    /// Tells the nodes of this site about a changed setting.
    fn announce_setting(&self, change: NodeBroadcast) -> impl Future<Output = ()>;
    /// Lets the nodes of this site read a group.
    fn announce_group(&self, id: GroupId) -> impl Future<Output = ()>;
}

type Fields = BTreeMap<String, Vec<u8>>;

fn fields(reply: Reply) -> Fields {
    if let Reply::Map(fields) = reply { fields.into_iter().collect() } else { Fields::new() }
}

fn entries(reply: Reply) -> Vec<(u64, Vec<u8>)> {
    if let Reply::Page(entries) = reply { entries } else { vec![] }
}

async fn original(site: &impl CopyEnvironment, query: Query) -> Result<Reply, StoreError> {
    let reply = site.query_primary(vec![query]).await?.pop();
    reply.ok_or_else(|| StoreError::Failed("the primary site has sent no reply".into()))
}

/// The names that have different values, or that only one map has.
fn differing(own: &Fields, original: &Fields) -> BTreeSet<String> {
    own.keys().chain(original.keys()).filter(|name| own.get(*name) != original.get(*name)).cloned().collect()
}

/// The write that gives a field the value that it has in the original.
fn assignment(key: &Key, name: &str, original: &Fields) -> Write {
    match original.get(name) {
        Some(value) => Write::SetField(key.clone(), name.to_owned(), value.clone()),
        None => Write::RemoveField(key.clone(), name.to_owned()),
    }
}

async fn write_all(site: &impl CopyEnvironment, writes: Vec<Write>) -> Result<(), StoreError> {
    for batch in writes.chunks(PAGE_SIZE) {
        site.write(batch.to_vec()).await?;
    }
    Ok(())
}

/// Copies the settings of these domains.
///
/// # Errors
/// A store failed, or the primary site cannot be reached.
pub async fn settings(site: &impl CopyEnvironment, domains: &[String]) -> Result<(), StoreError> {
    let key = |domain: &str| Key::new(collection::SETTINGS, domain);
    for some in domains.chunks(READS_AT_ONCE) {
        let originals = site.query_primary(some.iter().map(|it| Query::Map(key(it))).collect()).await?;
        for (domain, original) in some.iter().zip(originals.into_iter().map(fields)) {
            for name in differing(&fields(site.query(Query::Map(key(domain))).await?), &original) {
                site.write(vec![assignment(&key(domain), &name, &original)]).await?;
                let json = original.get(&name).map(|json| String::from_utf8_lossy(json).into());
                site.announce_setting(NodeBroadcast::Changed(domain.as_str().into(), name.into(), json))
                    .await;
            }
        }
    }
    Ok(())
}

/// Copies the domains that were added at run time, with their settings and the log of their changes.
///
/// # Errors
/// As [`settings`].
pub async fn domains(site: &impl CopyEnvironment) -> Result<(), StoreError> {
    let [records, log] = [collection::DOMAINS, collection::DOMAIN_CHANGES].map(|it| Key::new(it, "cluster"));
    let newest = |limit| Query::Page(log.clone(), Page { limit, newest: true, ..Page::default() });
    let position = entries(site.query(newest(1)).await?);
    if position == entries(original(site, newest(1)).await?) {
        return Ok(());
    }
    // The log is read first, so the records are at least as new.
    let changes = entries(original(site, newest(PAGE_SIZE)).await?);
    let name = |(_, json): &(u64, Vec<u8>)| Some(serde_json::from_slice::<(String, u32)>(json).ok()?.0);
    let names: BTreeSet<_> = match changes.iter().position(|entry| Some(entry) == position.first()) {
        Some(known) => changes[known + 1..].iter().filter_map(name).collect(),
        None => {
            let all = Query::Names(records.clone(), FieldRange { limit: 1 << 20, ..FieldRange::default() });
            let own = fields(site.query(all.clone()).await?);
            fields(original(site, all).await?).into_keys().chain(own.into_keys()).collect()
        }
    };
    // No original has this entry. So the pass after an interruption compares all records, whatever happens to the original.
    let unfinished = position.first().map_or(1, |(id, _)| id + 1);
    site.write(vec![Write::Append(log.clone(), unfinished, b"null".to_vec())]).await?;
    for some in Vec::from_iter(names).chunks(PAGE_SIZE) {
        let query = Query::Fields(records.clone(), some.iter().cloned().collect());
        let new = fields(original(site, query.clone()).await?);
        let changed = differing(&fields(site.query(query).await?), &new);
        settings(site, some).await?;
        write_all(site, changed.iter().map(|name| assignment(&records, name, &new)).collect()).await?;
    }
    let appended = changes.into_iter().map(|(id, json)| Write::Append(log.clone(), id, json));
    site.write([Write::Remove(log.clone())].into_iter().chain(appended).collect()).await
}

/// Copies the shared groups whose revisions differ. Without a change this takes one query at each site.
///
/// # Errors
/// As [`settings`].
pub async fn groups(site: &impl CopyEnvironment) -> Result<(), StoreError> {
    let key = Key::new(collection::GROUP_DOMAINS, "cluster");
    let revisions = fields(original(site, Query::Map(key.clone())).await?);
    for domain in differing(&fields(site.query(Query::Map(key.clone())).await?), &revisions) {
        // No original has the empty revision. So the next pass returns to this domain, whatever happens to the original.
        site.write(vec![Write::SetField(key.clone(), domain.clone(), vec![])]).await?;
        if groups_of(site, &domain).await? {
            site.write(vec![assignment(&key, &domain, &revisions)]).await?;
        }
    }
    Ok(())
}

/// Copies the changed groups of a domain. Returns `false` if the settings of one have changed meanwhile.
async fn groups_of(site: &impl CopyEnvironment, domain: &str) -> Result<bool, StoreError> {
    let key = Key::new(collection::GROUP_REVISIONS, domain);
    let revisions = fields(original(site, Query::Map(key.clone())).await?);
    let own = fields(site.query(Query::Map(key.clone())).await?);
    let (mut ids, mut is_complete) = (Vec::from_iter(differing(&own, &revisions)), true);
    // A removed group may have granted a role, so it goes first.
    ids.sort_by_key(|id| revisions.contains_key(id));
    for some in ids.chunks(READS_AT_ONCE) {
        let settings = Query::Fields(Key::new(collection::GROUPS, domain), some.iter().cloned().collect());
        let before = fields(original(site, settings.clone()).await?);
        let ids: Vec<_> = some.iter().map(|id| GroupId::new(domain, id)).collect();
        let members = site.query_primary(ids.iter().map(|id| Query::Map(members_key(id))).collect()).await?;
        let after = fields(original(site, settings).await?);
        for (id, members) in ids.into_iter().zip(members) {
            // The members of a new group must not get the role of a removed group with the same id.
            if before.get(&id.id) != after.get(&id.id) {
                is_complete = false;
                continue;
            }
            site.write(vec![Write::SetField(key.clone(), id.id.clone(), vec![])]).await?;
            match revisions.contains_key(&id.id) && after.contains_key(&id.id) {
                true => store_group(site, &id, &after, &fields(members)).await?,
                false => store_group(site, &id, &Fields::new(), &Fields::new()).await?,
            }
            site.write(vec![assignment(&key, &id.id, &revisions)]).await?;
            site.announce_group(id).await;
        }
    }
    Ok(is_complete)
}

fn members_key(id: &GroupId) -> Key {
    Key::new(collection::GROUP_MEMBERS, id.to_string())
}

/// Members leave before the group gets its new settings, and join afterwards. So no account has a role that it never had.
async fn store_group(
    site: &impl CopyEnvironment,
    id: &GroupId,
    settings: &Fields,
    members: &Fields,
) -> Result<(), StoreError> {
    let key = members_key(id);
    let changed = differing(&fields(site.query(Query::Map(key.clone())).await?), members);
    let (joining, leaving): (Vec<_>, Vec<_>) = changed.iter().partition(|it| members.contains_key(*it));
    let index = |account: &str| Key::new(collection::ACCOUNT_GROUPS, account);
    let assign = |accounts: &[&String]| accounts.iter().map(|it| assignment(&key, it, members)).collect();
    write_all(site, assign(&leaving)).await?;
    write_all(site, leaving.iter().map(|it| Write::RemoveField(index(it), id.id.clone())).collect()).await?;
    site.write(vec![assignment(&Key::new(collection::GROUPS, id.domain.as_str()), &id.id, settings)]).await?;
    let indexed = joining.iter().map(|it| Write::SetField(index(it), id.id.clone(), vec![]));
    write_all(site, indexed.collect()).await?;
    write_all(site, assign(&joining)).await
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;
    use crate::testing::MemoryStore;
    use crate::testing::accounts::finish;

    const DOMAIN: &str = "capulet.lit";

    /// A site whose node dies after a number of writes.
    #[derive(Default)]
    struct Secondary {
        primary: RefCell<MemoryStore>,
        own: RefCell<MemoryStore>,
        writes_left: Cell<usize>,
    }

    impl CopyEnvironment for Secondary {
        async fn query_primary(&self, queries: Vec<Query>) -> Result<Vec<Reply>, StoreError> {
            queries.iter().map(|query| self.primary.borrow().query(query)).collect()
        }

        async fn query(&self, query: Query) -> Result<Reply, StoreError> {
            self.own.borrow().query(&query)
        }

        async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
            self.writes_left.set(self.writes_left.get().checked_sub(1).ok_or(StoreError::Stale)?);
            self.own.borrow_mut().write(&writes).map(drop)
        }

        async fn announce_setting(&self, _: NodeBroadcast) {}

        async fn announce_group(&self, _: GroupId) {}
    }

    impl Secondary {
        /// Gives the primary site one domain and one group of this name, with a member of this name.
        fn replace_original(&self, name: &str, group: &str) {
            let set = |collection, owner: &str, field: &str| {
                Write::SetField(Key::new(collection, owner), field.to_owned(), name.into())
            };
            let change = format!("[\"{name}\",7]").into_bytes();
            let writes = [
                set(collection::DOMAINS, "cluster", name),
                set(collection::SETTINGS, name, "welcome"),
                Write::Append(Key::new(collection::DOMAIN_CHANGES, "cluster"), 1, change),
                set(collection::GROUP_DOMAINS, "cluster", DOMAIN),
                set(collection::GROUP_REVISIONS, DOMAIN, group),
                set(collection::GROUPS, DOMAIN, group),
                set(collection::GROUP_MEMBERS, &format!("{DOMAIN}/{group}"), name),
            ];
            self.primary.take();
            self.primary.borrow_mut().write(&writes).unwrap();
        }

        fn pass(&self, writes_max: usize) -> bool {
            self.writes_left.set(writes_max);
            finish(domains(self)).and_then(|()| finish(groups(self))).is_ok()
        }

        fn names(&self, collection: Collection, owner: &str) -> Vec<String> {
            fields(self.own.borrow().query(&Query::Map(Key::new(collection, owner))).unwrap())
                .into_keys()
                .collect()
        }
    }

    #[test]
    fn the_next_pass_completes_a_pass_that_ends_at_any_write() {
        for writes in 0.. {
            let site = Secondary::default();
            site.replace_original("old", "staff");
            assert!(site.pass(usize::MAX));
            site.replace_original("new", "guests");
            let is_complete = site.pass(writes);
            // The primary site is restored from its backup.
            site.replace_original("old", "staff");
            assert!(site.pass(usize::MAX));
            assert_eq!(site.names(collection::DOMAINS, "cluster"), ["old"], "{writes}");
            assert_eq!(site.names(collection::SETTINGS, "old"), ["welcome"], "{writes}");
            assert_eq!(site.names(collection::GROUPS, DOMAIN), ["staff"], "{writes}");
            assert_eq!(site.names(collection::GROUP_MEMBERS, "capulet.lit/staff"), ["old"], "{writes}");
            assert_eq!(site.names(collection::ACCOUNT_GROUPS, "old"), ["staff"], "{writes}");
            assert!(site.names(collection::GROUP_MEMBERS, "capulet.lit/guests").is_empty(), "{writes}");
            assert!(site.pass(0), "an unchanged original causes no write");
            if is_complete {
                return assert!(writes > 10);
            }
        }
    }

    #[test]
    fn no_member_has_the_settings_of_another_version_of_the_group() {
        for writes in 0..20 {
            let site = Secondary::default();
            site.replace_original("old", "staff");
            site.pass(usize::MAX);
            site.replace_original("new", "staff");
            site.pass(writes);
            let settings =
                site.own.borrow().query(&Query::Field(Key::new(collection::GROUPS, DOMAIN), "staff".into()));
            for member in site.names(collection::GROUP_MEMBERS, "capulet.lit/staff") {
                assert_eq!(settings, Ok(Reply::Document(Some(member.into_bytes()))), "{writes}");
            }
        }
    }
}
