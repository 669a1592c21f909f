//! The stored copy of the audit log. The logger queues each line of `audit!`, and a task writes the
//! queue to the store.
//!
//! The node's own log stays the complete record: a killed node loses its queue, and the store keeps
//! only recent entries.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::LazyLock;
use std::time::Duration;

use jid::BareJid;
use muster_actors::tasks::Next;
use muster_actors::{ShareKey, Shares, System};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::audit::SITE_CERTIFICATE;
use muster_proto::authorization::{Principal, Scope, Target};
use muster_proto::options::Options;
use muster_proto::share::Share;
use muster_proto::site::SiteId;
use muster_proto::store::{FieldRange, Store, StoreError, Write, table};
use muster_proto::uri;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::author::{self, COMMAND_LINE, NODE_TOKEN};

// queue: Audit entries that wait for the store | {QUEUED_MAX}, in shares | FIFO | by its task | Further entries are only in the log of the node, and one entry says so.

table! {
    /// The entries of each of the [`PARTITIONS`], by id.
    pub AUDIT_LOG: Map<str, AuditEntry> = "audit-log", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged]
}

/// Changes, accesses and reads: first of the cluster's administrators, then of all others. Branch
/// sites have the last partition.
const PARTITIONS: [&str; 7] = [
    "audit/cluster",
    "audit/access",
    "audit/content",
    "audit/domains",
    "audit/domain-access",
    "audit/domain-content",
    "audit/sites",
];
/// The number of entries that a full partition keeps. It is trimmed after each further [`BATCH`].
const ENTRIES_MAX: u64 = 10_000;
/// The age at which an entry is removed.
const AGE_MILLIS_MAX: u64 = 90 * 24 * 3_600 * 1_000;
/// The length at which a stored value is cut.
pub(super) const VALUE_CHARS_MAX: usize = 4_096;
/// The number of entries that wait for the store.
const QUEUED_MAX: usize = 16_384;
/// The number of entries in one request to the store.
const BATCH: usize = 500;
/// The number of addresses in one entry. A larger change has several entries.
const SUBJECTS_PER_ENTRY: usize = 100;
/// The number of batches that one search examines.
const SEARCHED_BATCHES_MAX: usize = 10;

/// A process has one logger, so it has one queue.
static QUEUE: LazyLock<Mutex<Queue>> = LazyLock::new(Mutex::default);

/// An entry of the audit log.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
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
    /// `done`, `refused`, `failed`, or `attempted` if the entry was written before the work. A
    /// change that has failed may still have taken effect.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    result: String,
    /// The request, such as `DELETE /tokens/shop`, or else the command or the event.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    action: String,
}

/// A page of the audit log, newest first.
#[derive(Serialize, ToSchema)]
pub struct AuditPage {
    /// The entries. A page of a search can be short or empty before the end.
    entries: Vec<AuditEntry>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

/// The share of the author of an entry. A stranger chooses the name in a failed login, so its
/// IP address counts.
fn author(fields: &BTreeMap<String, String>) -> ShareKey {
    let field = |name: &str| fields.get(name).map(String::as_str);
    if field("right") == Some("false") || field("error").is_some() {
        return Share {
            domain: "all strangers",
            account: field("peer").unwrap_or_default(),
        }
        .into();
    }
    // The holder of the node's token chooses its name, too.
    let who = field("credential")
        .filter(|it| *it == NODE_TOKEN)
        .or(field("who"));
    let account = who
        .or(field("requester"))
        .or(field("account"))
        .unwrap_or_default();
    let domain = field("token_domain")
        .or(account.split_once('@').map(|it| it.1))
        .unwrap_or_default();
    Share { domain, account }.into()
}

/// The [`author()`] at the end of an id.
fn author_in(id: &str) -> ShareKey {
    let mut hashes = id
        .rsplit('-')
        .map(|it| u64::from_str_radix(it, 16).unwrap_or_default());
    ShareKey {
        domain: hashes.next().unwrap_or_default(),
        account: hashes.next().unwrap_or_default(),
    }
}

impl AuditEntry {
    fn partition(&self, options: &Options) -> &'static str {
        let field = |name: &str| self.fields.get(name).map(String::as_str);
        let account = field("who")
            .or(field("requester"))
            .and_then(|who| BareJid::new(who).ok());
        let has_fewer_rights = account
            .filter(|it| it.node().is_some())
            .is_some_and(|account| {
                !options.allows(
                    Principal::Account(&account, SiteId::PRIMARY),
                    Scope::Nodes,
                    Target::Cluster,
                )
            });
        let is_of_other_site = field("site").is_some_and(|site| {
            site != options.site_name(None) && site != options.site_name(SiteId::PRIMARY)
        });
        // Logins have the field `right`, and failed joins have `error`. Changes by users
        // name no administrator.
        let is_of_user = field("right").or(field("error")).is_some()
            || (field("account").is_some() && field("who").is_none());
        let is_access = is_of_user
            || field("status").is_some_and(|status| status.starts_with('4'))
            || field("path").is_some_and(|path| {
                ["/v1/messages", "/v1/session"]
                    .iter()
                    .any(|end| path.ends_with(end))
                    || path.contains("/conversations/")
            });
        if is_of_other_site || field("credential") == Some(SITE_CERTIFICATE) {
            return PARTITIONS[6];
        }
        let is_read = field("method") == Some("GET") || self.event == "access to content";
        let class = if is_access {
            1
        } else {
            2 * usize::from(is_read)
        };
        PARTITIONS[class
            + 3 * usize::from(is_of_user || has_fewer_rights || field("token_domain").is_some())]
    }

    /// Adds the result and the action, which the store does not have. All interfaces show them, and
    /// a search finds them.
    fn described(mut self) -> Self {
        let field = |name: &str| self.fields.get(name).map(String::as_str);
        let status_class = field("status").and_then(|status| status.chars().next());
        let result = if status_class == Some('4')
            || field("right") == Some("false")
            || field("refused") == Some("true")
            || self.event.ends_with("refused")
        {
            "refused"
        } else if status_class == Some('5')
            || field("confirmed") == Some("false")
            || field("error").is_some()
        {
            "failed"
        } else if field("credential") == Some(COMMAND_LINE) || field("may_read").is_some() {
            "attempted"
        } else {
            "done"
        };

        self.result = result.to_owned();
        self.action = match field("method").zip(field("path")) {
            Some((method, path)) => format!("{method} {}", readable(path)),
            None => field("command").unwrap_or(&self.event).to_owned(),
        };
        self
    }

    /// Whether the entry contains each word. A word such as `subject:` names a field.
    fn contains(&self, lowercase: &str) -> bool {
        let texts = [&self.event, &self.node, &self.result, &self.action];
        lowercase.split_whitespace().all(|word| {
            let name = word.strip_suffix(':');
            name.is_some_and(|name| self.fields.contains_key(name))
                || (self.fields.values().chain(texts))
                    .any(|text| text.to_lowercase().contains(word))
        })
    }
}

/// A path of the API as the reference writes it. A segment stays encoded if it could imitate
/// another path.
fn readable(path: &str) -> String {
    let is_plain = |char: char| char.is_alphanumeric() || "@.-_+".contains(char);
    let segments = path
        .trim_start_matches("/api/v1")
        .split('/')
        .map(|segment| {
            uri::decode(segment)
                .filter(|text| text.chars().all(is_plain))
                .unwrap_or_else(|| segment.to_owned())
        });
    Vec::from_iter(segments).join("/")
}

/// The entries that wait for the store, oldest first.
#[derive(Default)]
struct Queue {
    shares: Shares,
    entries: VecDeque<AuditEntry>,
    /// Orders the entries of one millisecond.
    sequence: u32,
}

impl Queue {
    /// Adds an entry. Beyond the share of its author, one waiting entry reports the gap.
    fn push(&mut self, at: u64, node: &str, mut fields: BTreeMap<String, String>) {
        const GAP: &str =
            "later entries are only in the log of this node, because too many waited for the store";
        let mut event = fields.remove("message").unwrap_or_default();
        if !self.shares.admits(author(&fields), QUEUED_MAX) {
            (event, fields) = (
                GAP.to_owned(),
                [("error".to_owned(), "a share is full".to_owned())].into(),
            );
            if self.shares.held(author(&fields))[1] > 0 {
                return;
            }
        }
        let key = author(&fields);
        self.shares.add(key, 1);
        self.sequence = self.sequence.wrapping_add(1);
        let id = format!(
            "{:016x}{:08x}-{node}-{:x}-{:x}",
            !at, !self.sequence, key.account, key.domain
        );
        self.entries.push_back(AuditEntry {
            id,
            at,
            node: node.to_owned(),
            event,
            fields,
            result: String::new(),
            action: String::new(),
        });
    }
}

/// Queues a line of the audit log, which is a JSON object.
pub(super) fn record(node: &str, line: &str) {
    let fields: BTreeMap<String, Value> = serde_json::from_str(line).unwrap_or_default();
    let text = |value: Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let fields = fields
        .into_iter()
        .map(|(name, value)| (name, text(value)))
        .collect();
    let at = muster_actors::now().0;
    QUEUE.lock().push(at, node, fields);
}

/// Stores the entry of a command that reads content directly from the store.
///
/// # Errors
/// The store has failed.
pub async fn record_command(
    config: &muster_config::Config,
    store: &(impl Store + ?Sized),
    command: &str,
    subject: &str,
) -> Result<(), StoreError> {
    let writes = command_writes(config, "access to content", command, &[subject]);
    store.write(writes).await
}

/// Stores the entries of a command that is about to change these subjects directly in the store.
///
/// # Errors
/// The store has failed.
pub async fn record_change(
    config: &muster_config::Config,
    store: &(impl Store + ?Sized),
    command: &str,
    subjects: &[impl Borrow<str>],
) -> Result<(), StoreError> {
    for write in command_writes(config, "administration", command, subjects) {
        store.write(vec![write]).await?;
    }
    Ok(())
}

/// The writes that store the entries of a command.
fn command_writes(
    config: &muster_config::Config,
    event: &str,
    command: &str,
    subjects: &[impl Borrow<str>],
) -> Vec<Write> {
    let who = author::of_command();
    let mut queue = Queue::default();

    for chunk in subjects.chunks(SUBJECTS_PER_ENTRY) {
        let subject: String = chunk.join(", ");
        let fields = [
            ("message", event),
            ("credential", COMMAND_LINE),
            ("who", who.as_str()),
            ("command", command),
            ("subject", subject.as_str()),
        ];
        let fields = fields.map(|(name, it)| (name.to_owned(), it.to_owned()));
        // The command waits for the store itself, so no share limits its entries.
        queue.shares = Shares::default();
        queue.push(muster_actors::now().0, &config.node.id, fields.into());
    }

    let entries = queue.entries.iter();
    entries
        .map(|it| AUDIT_LOG.set(it.partition(&config.options), &it.id, it))
        .collect()
}

/// Stores new entries and removes old ones, as long as the node runs.
pub fn start(system: &System) {
    let writer = system.clone();
    let expirer = system.clone();
    system
        .tasks()
        .every("audit-log", Duration::from_millis(200), async move || {
            store_queue(&QUEUE, &writer.accounts(), &writer.options()).await?;
            Ok(Next::Interval)
        });
    system.on_owner().every(
        "audit-expiry",
        Duration::from_secs(3_600),
        async move || {
            let date = expirer
                .options()
                .retention_clock
                .date(expirer.accounts().clocks());
            let oldest = date.0.saturating_sub(AGE_MILLIS_MAX);
            for partition in PARTITIONS {
                expire(&expirer.accounts(), partition, oldest).await?;
            }
            Ok(Next::Interval)
        },
    );
}

/// Tries for a second to store the entries that wait on this node. The task reports a failure, and
/// repeats the write.
pub async fn flush(system: &System) {
    let store = system.accounts();
    let _ = tokio::time::timeout(
        Duration::from_secs(1),
        store_queue(&QUEUE, &store, &system.options()),
    )
    .await;
}

/// An entry leaves the queue only after its write, so a failed or cancelled call loses nothing.
async fn store_queue(
    queue: &Mutex<Queue>,
    store: &impl Store,
    options: &Options,
) -> Result<(), StoreError> {
    loop {
        let mut ids = BTreeSet::new();
        let mut writes = BTreeMap::<_, Vec<_>>::new();
        for entry in queue.lock().entries.iter().take(BATCH) {
            let partition = entry.partition(options);
            writes
                .entry(partition)
                .or_default()
                .push(AUDIT_LOG.set(partition, &entry.id, entry));
            ids.insert(entry.id.clone());
        }
        for (partition, writes) in writes {
            store.write(writes).await?;
            trim(store, partition).await?;
        }
        let Queue {
            entries, shares, ..
        } = &mut *queue.lock();
        while let Some(entry) = entries.pop_front_if(|entry| ids.contains(&entry.id)) {
            shares.add(author_in(&entry.id), -1);
        }
        if ids.len() < BATCH {
            return Ok(());
        }
    }
}

/// Removes the entries above the limit: each time the oldest one of the largest share. Two nodes
/// choose the same entries.
async fn trim(store: &impl Store, partition: &str) -> Result<(), StoreError> {
    if AUDIT_LOG.count(partition).read(store).await? < ENTRIES_MAX + BATCH as u64 {
        return Ok(());
    }
    let mut shares = Shares::default();
    let mut by_author = BTreeMap::<_, Vec<_>>::new();
    let mut pages = AUDIT_LOG.pages(partition, BATCH);
    while let Some(ids) = pages.next_names(store).await? {
        for id in ids {
            shares.add(author_in(&id), 1);
            by_author.entry(author_in(&id)).or_default().push(id);
        }
    }
    let excess = (ENTRIES_MAX as usize..by_author.values().map(Vec::len).sum()).filter_map(|_| {
        let largest = shares.largest()?;
        shares.add(largest, -1);
        by_author.get_mut(&largest)?.pop()
    });
    remove(store, partition, &Vec::from_iter(excess)).await
}

/// Removes the entries up to this time.
async fn expire(store: &impl Store, partition: &str, millis: u64) -> Result<(), StoreError> {
    let mut pages = AUDIT_LOG
        .pages(partition, BATCH)
        .after(&format!("{:016x}", !millis));
    while let Some(ids) = pages.next_names(store).await? {
        remove(store, partition, &ids).await?;
    }
    Ok(())
}

async fn remove(store: &impl Store, partition: &str, ids: &[String]) -> Result<(), StoreError> {
    if ids.is_empty() {
        return Ok(());
    }
    store
        .write(
            ids.iter()
                .map(|id| AUDIT_LOG.remove(partition, id))
                .collect(),
        )
        .await
}

/// At most `limit` entries after an id that contain each word of a text, in any case.
///
/// # Errors
/// The store has failed.
pub async fn read(
    store: &impl Store,
    search: &str,
    after: &str,
    limit: usize,
) -> Result<AuditPage, StoreError> {
    let search = search.to_lowercase();
    let mut page = AuditPage {
        entries: vec![],
        next: Some(after.to_owned()),
    };
    let batch = if search.is_empty() { limit + 1 } else { BATCH };
    for _ in 0..SEARCHED_BATCHES_MAX {
        let Some(after) = page.next.take() else { break };
        let mut ids = Vec::new();
        let mut found = Vec::new();
        for partition in PARTITIONS {
            let range = FieldRange {
                after: after.clone(),
                limit: batch,
                ..FieldRange::default()
            };
            let names = AUDIT_LOG.names(partition, range).read(store).await?;
            ids.extend(names.into_iter().map(|id| (id, partition)));
        }
        ids.sort();
        ids.truncate(batch);
        for partition in PARTITIONS {
            let own = ids
                .iter()
                .filter(|(_, of)| *of == partition)
                .map(|(id, _)| id);
            found.extend(AUDIT_LOG.get_many(partition, own).read(store).await?);
        }
        page.entries.extend(
            BTreeMap::from_iter(found)
                .into_values()
                .map(AuditEntry::described)
                .filter(|entry| entry.contains(&search)),
        );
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
    async fn an_author_displaces_only_its_own_entries_and_a_gap_is_reported() {
        let options = muster_proto::testing::options();
        let queue = Mutex::new(Queue::default());
        let store = AccountService::of_store(Arc::new(Memory::default()), options.clone(), None);
        let push = |at, who: &str| {
            queue
                .lock()
                .push(at, "a", [("who".to_owned(), who.to_owned())].into())
        };
        let times = async |search: &str, limit| {
            let mut times = vec![];
            let mut next = Some(String::new());
            while let Some(after) = next {
                let page = read(&store, search, &after, limit).await.unwrap();
                times.extend(page.entries.iter().map(|entry| entry.at));
                next = page.next;
            }
            times
        };
        push(1, "node token");
        push(1, "calm@capulet.lit");
        for at in 2..6 {
            for _ in 0..QUEUED_MAX + 9 {
                push(at, "admin@capulet.lit");
            }
            push(at, "calm@montague.lit");
            store_queue(&queue, &store, &options).await.unwrap();
        }
        assert_eq!(times("calm@", 9).await, [5, 4, 3, 2, 1]);
        let all = times("", 1_000).await;
        assert!((ENTRIES_MAX..ENTRIES_MAX + BATCH as u64).contains(&(all.len() as u64 - 5)));
        assert!(all.iter().rev().is_sorted());
        assert_eq!(times("Node Token", 1).await, [1]);
        for partition in PARTITIONS {
            expire(&store, partition, 2).await.unwrap();
        }
        assert_eq!(times("too many waited", 1).await, [5, 4, 3]);
    }
}
