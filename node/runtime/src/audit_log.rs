//! The stored copy of the audit log. The logger queues each line of `audit!`, and a task writes the queue to the store.
//!
//! The node's own log stays the complete record: a killed node loses its queue, and the store keeps only recent entries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use jid::BareJid;
use muster_actors::System;
use muster_actors::tasks::Next;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::audit::SITE_CERTIFICATE;
use muster_proto::authorization::{Principal, Scope, Target};
use muster_proto::options::Options;
use muster_proto::site::SiteId;
use muster_proto::store::{FieldRange, Query, Store, StoreError, table};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

// queue: Audit entries that wait for the store | {QUEUED_MAX} | FIFO | by its task | Further entries are only in the log of the node, and one entry says so.

table! {
    /// The entries of each of the [`PARTITIONS`], by id.
    AUDIT_LOG: Map<str, AuditEntry> = "audit-log", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false, flags: [Paged]
}

/// Each partition has its own limits. So strangers and tenants cannot displace the changes of the cluster's administrators.
const PARTITIONS: [&str; 4] = ["audit/cluster", "audit/domains", "audit/access", "audit/content"];
/// The number of stored entries of a partition.
const ENTRIES_MAX: u64 = 10_000;
/// The age at which an entry is removed.
const AGE_MILLIS_MAX: u64 = 90 * 24 * 3_600 * 1_000;
/// The length at which a stored value is cut.
pub(super) const VALUE_CHARS_MAX: usize = 4_096;
/// The number of entries that wait for the store.
const QUEUED_MAX: usize = 4_096;
/// The number of entries in one request to the store.
const BATCH: usize = 500;
/// The number of batches that one search examines.
const SEARCHED_BATCHES_MAX: usize = 10;

/// A process has one logger, so it has one queue.
static QUEUE: Mutex<Queue> = Mutex::new(Queue::new());

/// An entry of the audit log.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct AuditEntry {
    /// The position in the log. A newer entry has a smaller id.
    id: String,
    /// The time, in milliseconds since 1970.
    at: u64,
    /// The node that has written the entry.
    node: String,
    /// The kind of the entry, such as `administration`.
    event: String,
    /// The other fields of the log line, such as `who`, `credential`, `subject` and `status`.
    fields: BTreeMap<String, String>,
}

/// A page of the audit log, newest first.
#[derive(Serialize, ToSchema)]
pub struct AuditPage {
    /// The entries. A page of a search can be short or empty before the end.
    entries: Vec<AuditEntry>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

impl AuditEntry {
    fn partition(&self, options: &Options) -> &'static str {
        let [cluster, domains, access, content] = PARTITIONS;
        let field = |name: &str| self.fields.get(name).map(String::as_str);
        let account = field("who").or(field("requester")).and_then(|who| BareJid::new(who).ok());
        let has_fewer_rights = account.filter(|it| it.node().is_some()).is_some_and(|account| {
            !options.allows(Principal::Account(&account, SiteId::PRIMARY), Scope::Nodes, Target::Cluster)
        });
        let is_of_other_site = field("site").is_some_and(|site| {
            site != options.site_name(None) && site != options.site_name(SiteId::PRIMARY)
        });
        // Logins have the field `right`, and failed joins have `error`. Changes by users name no administrator.
        if field("right").or(field("error")).is_some()
            || (field("account").is_some() && field("who").is_none())
            || field("credential") == Some(SITE_CERTIFICATE)
            || field("status") == Some("403")
            || field("path").is_some_and(|path| {
                ["/v1/messages", "/v1/session"].iter().any(|end| path.ends_with(end))
                    || path.contains("/conversations/")
            })
        {
            access
        } else if field("method") == Some("GET") {
            content
        } else if has_fewer_rights || field("token_domain").is_some() || is_of_other_site {
            domains
        } else {
            cluster
        }
    }

    fn contains(&self, lowercase: &str) -> bool {
        let mut texts = self.fields.values().chain([&self.event, &self.node]);
        texts.any(|text| text.to_lowercase().contains(lowercase))
    }
}

/// The entries that wait for the store, oldest first.
struct Queue {
    entries: VecDeque<AuditEntry>,
    /// Orders the entries of one millisecond.
    sequence: u32,
}

impl Queue {
    const fn new() -> Self {
        Self { entries: VecDeque::new(), sequence: 0 }
    }

    /// Adds an entry. A full queue ends with an entry that reports the gap.
    fn push(&mut self, at: u64, node: &str, mut fields: BTreeMap<String, String>) {
        const GAP: &str =
            "later entries are only in the log of this node, because too many waited for the store";
        let mut event = fields.remove("message").unwrap_or_default();
        if self.entries.len() >= QUEUED_MAX {
            if self.entries.back().is_some_and(|last| last.event == GAP) {
                return;
            }
            (event, fields) = (GAP.to_owned(), BTreeMap::new());
        }
        self.sequence = self.sequence.wrapping_add(1);
        let id = format!("{:016x}{:08x}-{node}", !at, !self.sequence);
        self.entries.push_back(AuditEntry { id, at, node: node.to_owned(), event, fields });
    }
}

/// Queues a line of the audit log, which is a JSON object.
pub(super) fn record(node: &str, line: &str) {
    let fields: BTreeMap<String, Value> = serde_json::from_str(line).unwrap_or_default();
    let text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let fields = fields.into_iter().map(|(name, value)| (name, text(value))).collect();
    let at = muster_actors::now().0;
    QUEUE.lock().push(at, node, fields);
}

/// Stores new entries and removes old ones, as long as the node runs.
pub fn start(system: &System) {
    let (writer, expirer) = (system.clone(), system.clone());
    system.tasks().every("audit-log", Duration::from_millis(200), async move || {
        store_queue(&QUEUE, &writer.accounts(), writer.options()).await?;
        Ok(Next::Interval)
    });
    system.on_owner().every("audit-expiry", Duration::from_secs(3_600), async move || {
        let date = expirer.options().retention_clock.date(expirer.accounts().clocks());
        let oldest = date.0.saturating_sub(AGE_MILLIS_MAX);
        for partition in PARTITIONS {
            expire(&expirer.accounts(), partition, oldest).await?;
        }
        Ok(Next::Interval)
    });
}

/// Tries for a second to store the entries that wait on this node. The task reports a failure, and repeats the write.
pub async fn flush(system: &System) {
    let store = system.accounts();
    let _ = tokio::time::timeout(Duration::from_secs(1), store_queue(&QUEUE, &store, system.options())).await;
}

/// An entry leaves the queue only after its write, so a failed or cancelled call loses nothing.
async fn store_queue(queue: &Mutex<Queue>, store: &impl Store, options: &Options) -> Result<(), StoreError> {
    loop {
        let (mut ids, mut writes) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
        for entry in queue.lock().entries.iter().take(BATCH) {
            let partition = entry.partition(options);
            writes.entry(partition).or_default().push(AUDIT_LOG.set(partition, &entry.id, entry));
            ids.insert(entry.id.clone());
        }
        for (partition, writes) in writes {
            store.write(writes).await?;
            trim(store, partition).await?;
        }
        queue.lock().entries.retain(|entry| !ids.contains(&entry.id));
        if ids.len() < BATCH {
            return Ok(());
        }
    }
}

/// Removes the oldest entries above the limit. It reads them before it counts, so two nodes do not both remove the excess.
async fn trim(store: &impl Store, partition: &str) -> Result<(), StoreError> {
    let range = FieldRange { limit: 2 * BATCH, ..FieldRange::default() };
    let oldest = store.query(Query::NamesBackwards(AUDIT_LOG.key(partition), range)).await?;
    let mut ids = AUDIT_LOG.decode_names(partition, oldest)?;
    let excess = AUDIT_LOG.count(partition).read(store).await?.saturating_sub(ENTRIES_MAX);
    ids.truncate(usize::try_from(excess).unwrap_or(usize::MAX));
    remove(store, partition, &ids).await
}

/// Removes the entries up to this time.
async fn expire(store: &impl Store, partition: &str, millis: u64) -> Result<(), StoreError> {
    let mut pages = AUDIT_LOG.pages(partition, BATCH).after(&format!("{:016x}", !millis));
    while let Some(ids) = pages.next_names(store).await? {
        remove(store, partition, &ids).await?;
    }
    Ok(())
}

async fn remove(store: &impl Store, partition: &str, ids: &[String]) -> Result<(), StoreError> {
    if ids.is_empty() {
        return Ok(());
    }
    store.write(ids.iter().map(|id| AUDIT_LOG.remove(partition, id)).collect()).await
}

/// At most `limit` entries after an id that contain a text, in any case.
pub async fn read(
    store: &impl Store,
    search: &str,
    after: &str,
    limit: usize,
) -> Result<AuditPage, StoreError> {
    let (search, mut page) =
        (search.to_lowercase(), AuditPage { entries: vec![], next: Some(after.to_owned()) });
    let batch = if search.is_empty() { limit + 1 } else { BATCH };
    for _ in 0..SEARCHED_BATCHES_MAX {
        let Some(after) = page.next.take() else { break };
        let (mut ids, mut found) = (Vec::new(), Vec::new());
        for partition in PARTITIONS {
            let range = FieldRange { after: after.clone(), limit: batch, ..FieldRange::default() };
            let names = AUDIT_LOG.names(partition, range).read(store).await?;
            ids.extend(names.into_iter().map(|id| (id, partition)));
        }
        ids.sort();
        ids.truncate(batch);
        for partition in PARTITIONS {
            let own = ids.iter().filter(|(_, of)| *of == partition).map(|(id, _)| id);
            found.extend(AUDIT_LOG.get_many(partition, own).read(store).await?);
        }
        page.entries.extend(BTreeMap::from_iter(found).into_values().filter(|entry| entry.contains(&search)));
        if page.entries.len() > limit {
            page.entries.truncate(limit);
            page.next = page.entries.last().map(|entry| entry.id.clone());
            break;
        }
        page.next = ids.get(batch - 1).map(|(id, _)| id.clone());
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_actors::AccountService;
    use muster_actors::storage::Memory;

    use super::*;

    #[tokio::test]
    async fn a_tenant_displaces_only_entries_of_tenants_and_a_gap_is_reported() {
        let (options, queue) = (muster_proto::testing::options(), Mutex::new(Queue::new()));
        let store = AccountService::of_store(Arc::new(Memory::default()), options.clone(), None);
        let push = |at, who: &str| queue.lock().push(at, "a", [("who".to_owned(), who.to_owned())].into());
        let times = async |search: &str, limit| {
            let (mut times, mut next) = (vec![], Some(String::new()));
            while let Some(after) = next {
                let page = read(&store, search, &after, limit).await.unwrap();
                times.extend(page.entries.iter().map(|entry| entry.at));
                next = page.next;
            }
            times
        };
        push(1, "node token");
        for at in 2..5 {
            (0..QUEUED_MAX + 9).for_each(|_| push(at, "admin@capulet.lit"));
            store_queue(&queue, &store, &options).await.unwrap();
        }
        let all = times("", 1_000).await;
        assert_eq!(all.len() as u64, ENTRIES_MAX + 4);
        assert!(all.iter().rev().is_sorted());
        assert_eq!(times("Node Token", 1).await, [1]);
        for partition in PARTITIONS {
            expire(&store, partition, 2).await.unwrap();
        }
        assert_eq!(times("too many waited", 1).await, [4, 3]);
    }
}
