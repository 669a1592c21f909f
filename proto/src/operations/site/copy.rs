//! The copy that each site keeps of the primary site's settings, domains, shared groups
//! and delivery rules.
//!
//! The copy has the keys and revisions of the original, so nodes read it as they would read their
//! own data. A revision is written after its data, so the next pass completes an interrupted one.
//! Revisions are compared for equality, so the copy also follows a primary site that was restored.

use std::collections::BTreeMap;

use crate::model::domains::{DOMAIN_CHANGES, DOMAINS, changed_names};
use crate::model::groups::{GroupId, differing};
use crate::model::runtime_settings::{NodeBroadcast, SETTINGS};
use crate::operations::groups::{
    ACCOUNT_GROUPS, GROUP_DOMAINS, GROUP_MEMBERS, GROUP_REVISIONS, GROUPS,
};
use crate::operations::rules::{RULE_REVISIONS, RULES};
use crate::store::catalogue::Table;
use crate::store::{CLUSTER, FieldRange, Page, Query, Reply, Select, Store, StoreError, Write};

/// The number of fields in one query or one batch of writes. The log of the domains
/// has fewer entries.
const PAGE_SIZE: usize = 512;
/// The number of maps that are read from the primary site at once.
pub const READS_AT_ONCE: usize = 32;

/// Whether only the copy writes the record that a domain has in this table.
pub fn is_copied(table: &str) -> bool {
    [SETTINGS.name, GROUPS.name, GROUP_REVISIONS.name].contains(&table)
}

/// The site that keeps a copy. A write to its store fails if another node keeps the copy now.
pub trait CopyEnvironment: Store {
    /// Queries the store of the primary site. The replies have the order of the queries.
    fn query_primary(
        &self,
        queries: Vec<Query>,
    ) -> impl Future<Output = Result<Vec<Reply>, StoreError>>;
    /// Tells the nodes of this site about a changed setting.
    fn announce_setting(&self, change: NodeBroadcast) -> impl Future<Output = ()>;
    /// Lets the nodes of this site read a group.
    fn announce_group(&self, id: GroupId) -> impl Future<Output = ()>;
}

type Fields = BTreeMap<String, Vec<u8>>;

/// A whole map. The copy does not decode its values, which can be of a newer version.
fn fields(table: &'static Table, owner: &str) -> Select<Fields> {
    table.map().all(owner).map(Fields::from_iter)
}

async fn originals<T>(
    site: &impl CopyEnvironment,
    selects: impl Iterator<Item = Select<T>>,
) -> Result<Vec<T>, StoreError> {
    let (queries, decoders): (_, Vec<_>) =
        selects.map(|select| (select.query, select.decode)).unzip();
    site.query_primary(queries)
        .await?
        .into_iter()
        .zip(decoders)
        .map(|(reply, decode)| decode(reply))
        .collect()
}

async fn original<T>(site: &impl CopyEnvironment, select: Select<T>) -> Result<T, StoreError> {
    let reply = originals(site, [select].into_iter()).await?.pop();
    reply.ok_or_else(|| StoreError::Failed("the primary site has sent no reply".into()))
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
    for some in domains.chunks(READS_AT_ONCE) {
        let originals = originals(
            site,
            some.iter().map(|domain| fields(SETTINGS.table, domain)),
        )
        .await?;
        for (domain, original) in some.iter().zip(originals) {
            for name in differing(&fields(SETTINGS.table, domain).read(site).await?, &original) {
                site.write(vec![SETTINGS.raw().set_or_remove(
                    domain,
                    &name,
                    original.get(&name),
                )])
                .await?;
                let json = original
                    .get(&name)
                    .map(|json| String::from_utf8_lossy(json).into());
                site.announce_setting(NodeBroadcast::Changed(
                    domain.as_str().into(),
                    name.into(),
                    json,
                ))
                .await;
            }
        }
    }
    Ok(())
}

/// Copies the domains that were added at run time, with their settings and the
/// log of their changes.
///
/// # Errors
/// As [`settings`].
pub async fn domains(site: &impl CopyEnvironment) -> Result<(), StoreError> {
    let log = DOMAIN_CHANGES.raw();
    let newest = |limit| {
        log.page(
            CLUSTER,
            Page {
                limit,
                newest: true,
                ..Page::default()
            },
        )
    };
    let position = newest(1).read(site).await?;
    if position == original(site, newest(1)).await? {
        return Ok(());
    }
    // The log is read first, so the records are at least as new.
    let changes = original(site, newest(PAGE_SIZE)).await?;
    let known = changes
        .iter()
        .position(|entry| Some(entry) == position.first());
    let names = match known.and_then(|known| changed_names(changes[known + 1..].iter())) {
        Some(names) => names,
        None => {
            let all = || {
                DOMAINS.names(
                    CLUSTER,
                    FieldRange {
                        limit: 1 << 20,
                        ..FieldRange::default()
                    },
                )
            };
            all()
                .read(site)
                .await?
                .into_iter()
                .chain(original(site, all()).await?)
                .collect()
        }
    };
    // No original has this entry. So the pass after an interruption compares all records, whatever
    // happens to the original.
    let unfinished = position.first().map_or(1, |(id, _)| id + 1);
    site.write(vec![DOMAIN_CHANGES.append(CLUSTER, unfinished, &None)])
        .await?;
    for some in Vec::from_iter(names).chunks(PAGE_SIZE) {
        let records = || DOMAINS.get_many(CLUSTER, some).map(Fields::from_iter);
        let new = original(site, records()).await?;
        let changed = differing(&records().read(site).await?, &new);
        settings(site, some).await?;
        write_all(
            site,
            changed
                .iter()
                .map(|name| DOMAINS.set_or_remove(CLUSTER, name, new.get(name)))
                .collect(),
        )
        .await?;
    }
    let appended = changes
        .into_iter()
        .map(|(id, json)| log.append(CLUSTER, id, &json));
    site.write([log.clear(CLUSTER)].into_iter().chain(appended).collect())
        .await
}

/// Copies the lists of rules whose revisions differ. The nodes read them at their next comparison.
///
/// # Errors
/// As [`settings`].
pub async fn rules(site: &impl CopyEnvironment) -> Result<(), StoreError> {
    let revisions = original(site, fields(RULE_REVISIONS.table, CLUSTER)).await?;
    for owner in differing(
        &fields(RULE_REVISIONS.table, CLUSTER).read(site).await?,
        &revisions,
    ) {
        let list = original(site, RULES.raw().get(CLUSTER, &owner)).await?;
        let revision = RULE_REVISIONS.set_or_remove(CLUSTER, &owner, revisions.get(&owner));
        site.write(vec![
            RULES.raw().set_or_remove(CLUSTER, &owner, list.as_ref()),
            revision,
        ])
        .await?;
    }
    Ok(())
}

/// Copies the shared groups whose revisions differ. Without a change this takes one
/// query at each site.
///
/// # Errors
/// As [`settings`].
pub async fn groups(site: &impl CopyEnvironment) -> Result<(), StoreError> {
    let revisions = original(site, fields(GROUP_DOMAINS.table, CLUSTER)).await?;
    for domain in differing(
        &fields(GROUP_DOMAINS.table, CLUSTER).read(site).await?,
        &revisions,
    ) {
        // No original has the empty revision. So the next pass returns to this domain, whatever
        // happens to the original.
        site.write(vec![GROUP_DOMAINS.set(CLUSTER, &domain, &vec![])])
            .await?;
        if groups_of(site, &domain).await? {
            site.write(vec![GROUP_DOMAINS.set_or_remove(
                CLUSTER,
                &domain,
                revisions.get(&domain),
            )])
            .await?;
        }
    }
    Ok(())
}

/// Copies the changed groups of a domain. Returns `false` if the settings of one have
/// changed meanwhile.
async fn groups_of(site: &impl CopyEnvironment, domain: &str) -> Result<bool, StoreError> {
    let revisions = original(site, fields(GROUP_REVISIONS.table, domain)).await?;
    let own = fields(GROUP_REVISIONS.table, domain).read(site).await?;
    let mut ids = Vec::from_iter(differing(&own, &revisions));
    let mut is_complete = true;
    // A removed group may have granted a role, so it goes first.
    ids.sort_by_key(|id| revisions.contains_key(id));
    for some in ids.chunks(READS_AT_ONCE) {
        let settings = || GROUPS.raw().get_many(domain, some).map(Fields::from_iter);
        let before = original(site, settings()).await?;
        let ids: Vec<_> = some.iter().map(|id| GroupId::new(domain, id)).collect();
        let members = originals(
            site,
            ids.iter()
                .map(|id| fields(GROUP_MEMBERS.table, &id.to_string())),
        )
        .await?;
        let after = original(site, settings()).await?;
        for (id, members) in ids.into_iter().zip(members) {
            // The members of a new group must not get the role of a removed group with the same id.
            if before.get(&id.id) != after.get(&id.id) {
                is_complete = false;
                continue;
            }
            site.write(vec![GROUP_REVISIONS.set(domain, &id.id, &vec![])])
                .await?;
            if revisions.contains_key(&id.id) && after.contains_key(&id.id) {
                store_group(site, &id, &after, &members).await?
            } else {
                store_group(site, &id, &Fields::new(), &Fields::new()).await?
            }
            site.write(vec![GROUP_REVISIONS.set_or_remove(
                domain,
                &id.id,
                revisions.get(&id.id),
            )])
            .await?;
            site.announce_group(id).await;
        }
    }
    Ok(is_complete)
}

/// Members leave before the group gets its new settings, and join afterwards. So no account has a
/// role that it never had.
async fn store_group(
    site: &impl CopyEnvironment,
    id: &GroupId,
    settings: &Fields,
    members: &Fields,
) -> Result<(), StoreError> {
    let group = id.to_string();
    let changed = differing(
        &fields(GROUP_MEMBERS.table, &group).read(site).await?,
        members,
    );
    let (joining, leaving): (Vec<_>, Vec<_>) =
        changed.iter().partition(|it| members.contains_key(*it));
    let assign = |it: &&String| {
        GROUP_MEMBERS
            .table
            .map()
            .set_or_remove(&group, it, members.get(*it))
    };
    write_all(site, leaving.iter().map(assign).collect()).await?;
    write_all(
        site,
        leaving
            .iter()
            .map(|it| ACCOUNT_GROUPS.remove(it, &id.id))
            .collect(),
    )
    .await?;
    site.write(vec![GROUPS.raw().set_or_remove(
        &id.domain,
        &id.id,
        settings.get(&id.id),
    )])
    .await?;
    write_all(
        site,
        joining
            .iter()
            .map(|it| ACCOUNT_GROUPS.set(it, &id.id, &()))
            .collect(),
    )
    .await?;
    write_all(site, joining.iter().map(assign).collect()).await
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

    impl Store for Secondary {
        async fn query(&self, query: Query) -> Result<Reply, StoreError> {
            self.own.borrow().query(&query)
        }

        async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
            self.writes_left.set(
                self.writes_left
                    .get()
                    .checked_sub(1)
                    .ok_or(StoreError::Stale)?,
            );
            self.own.borrow_mut().write(&writes).map(drop)
        }
    }

    impl CopyEnvironment for Secondary {
        async fn query_primary(&self, queries: Vec<Query>) -> Result<Vec<Reply>, StoreError> {
            queries
                .iter()
                .map(|query| self.primary.borrow().query(query))
                .collect()
        }

        async fn announce_setting(&self, _: NodeBroadcast) {}

        async fn announce_group(&self, _: GroupId) {}
    }

    impl Secondary {
        /// Gives the primary site one domain and one group of this name, with a
        /// member of this name.
        fn replace_original(&self, name: &str, group: &str) {
            let set = |table: &'static Table, owner: &str, field: &str| {
                table.map().set(owner, field, &name.into())
            };
            let writes = [
                set(DOMAINS.table, "cluster", name),
                set(SETTINGS.table, name, "welcome"),
                DOMAIN_CHANGES.append(CLUSTER, 1, &Some((name.into(), 7))),
                set(GROUP_DOMAINS.table, "cluster", DOMAIN),
                set(GROUP_REVISIONS.table, DOMAIN, group),
                set(GROUPS.table, DOMAIN, group),
                set(GROUP_MEMBERS.table, &format!("{DOMAIN}/{group}"), name),
            ];
            self.primary.take();
            self.primary.borrow_mut().write(&writes).unwrap();
        }

        fn pass(&self, writes_max: usize) -> bool {
            self.writes_left.set(writes_max);
            finish(domains(self))
                .and_then(|()| finish(groups(self)))
                .is_ok()
        }

        fn names(&self, table: &'static Table, owner: &str) -> Vec<String> {
            self.own.borrow().select(table.map().all_names(owner))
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
            assert_eq!(site.names(DOMAINS.table, "cluster"), ["old"], "{writes}");
            assert_eq!(site.names(SETTINGS.table, "old"), ["welcome"], "{writes}");
            assert_eq!(site.names(GROUPS.table, DOMAIN), ["staff"], "{writes}");
            assert_eq!(
                site.names(GROUP_MEMBERS.table, "capulet.lit/staff"),
                ["old"],
                "{writes}"
            );
            assert_eq!(
                site.names(ACCOUNT_GROUPS.table, "old"),
                ["staff"],
                "{writes}"
            );
            assert!(
                site.names(GROUP_MEMBERS.table, "capulet.lit/guests")
                    .is_empty(),
                "{writes}"
            );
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
            let settings = site.own.borrow().select(GROUPS.raw().get(DOMAIN, "staff"));
            for member in site.names(GROUP_MEMBERS.table, "capulet.lit/staff") {
                assert_eq!(settings, Some(member.into_bytes()), "{writes}");
            }
        }
    }
}
