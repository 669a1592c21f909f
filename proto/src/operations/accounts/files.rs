//! The uploaded files of an account (XEP-0363): their index, their expiry, and their deletion
//! after the removal of the account.
//!
//! The removal moves the index to a queue of the domain. So an unavailable file store does
//! not block the name.
//!
//! A file that cannot be deleted now, as under a legal hold, moves to the queue of the first domain.
//! A link does not name its domain, so each download looks there.

use std::time::Duration;

use jid::BareJid;

use super::{AccountEnvironment, PAGE_SIZE, Unfinished};
use crate::model::archive::{DAY, time_of};
use crate::model::options::Options;
use crate::model::sasl::Hash;
pub use crate::model::upload::UPLOADS;
use crate::model::upload::{FileLocation, IMPORTED_DAY, day};
use crate::store::{CLUSTER, Page, Store, StoreError, Write, table};

table! {
    /// The ids of the files that are known to exist, in the order of their days. An empty entry
    /// stands for a slot that is known to have no file: see [`excuse`].
    pub FINISHED_UPLOADS: Log<String> = "finished-uploads", Codec::TEXT,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
    /// The newest entry has the id of the last upload of any account that has
    /// moved to another site.
    pub LEFT_UPLOADS: Log<()> = "left-uploads", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The queue of files to delete. Each field is a due time and a path.
    pub DISCARDED_FILES: Map<str, ()> = "discarded-files", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// A bucket accepts an upload to an open slot after the deletion. So the deletion is repeated after
/// this time.
const REPEAT_AFTER: Duration = Duration::from_secs(60 * 60);
/// One call deletes files for this time at most.
const WORK_TIME_MAX: Duration = Duration::from_secs(3);
/// The due time of an expired file. Its slot is closed, so its deletion is not repeated.
const DUE_EXPIRED: u64 = 1;

/// The names of the entries begin with the due time, so the queue is sorted by time.
fn enqueue(domain: &str, due: u64, path: &str) -> Write {
    DISCARDED_FILES.set(domain, &entry(due, path), &())
}

fn entry(due: u64, path: &str) -> String {
    format!("{due:016} {path}")
}

/// Whether a file belongs to a removed account or domain, and only waits for its deletion.
///
/// # Errors
/// The store has failed.
pub async fn is_discarded(
    store: &(impl Store + ?Sized),
    options: &Options,
    location: &FileLocation,
) -> Result<bool, StoreError> {
    let Some(first) = options.domains.first().map(|it| it.name.clone()) else {
        return Ok(false);
    };
    let entry = entry(0, &location.path());
    DISCARDED_FILES.contains(first, &entry).read(store).await
}

/// Ends the links of the queued files that were never deleted: see [`is_discarded`].
async fn end_links(host: &impl AccountEnvironment, domain: &str) -> Result<(), StoreError> {
    let first = host.options().domains.first().map(|it| it.name.clone());
    let Some(first) = first.filter(|first| first != domain) else {
        return Ok(());
    };

    let mut pages = DISCARDED_FILES.pages(domain, PAGE_SIZE);
    while let Some(mut names) = pages.next_names(host).await? {
        names.retain(|name| is_first_attempt(name));
        if names.is_empty() {
            break;
        }
        let added = names.iter().map(|it| DISCARDED_FILES.set(&first, it, &()));
        host.write(added.collect()).await?;
        let removed = names.iter().map(|it| DISCARDED_FILES.remove(domain, it));
        host.write(removed.collect()).await?;
    }
    Ok(())
}

/// Whether an entry of the queue names a file that was never deleted. These entries come first.
pub fn is_first_attempt(entry: &str) -> bool {
    entry.split(' ').next().and_then(|due| due.parse().ok()) == Some(0_u64)
}

/// The write that adds a slot to the index of an account or a domain. `id` is in microseconds since
/// 1970, and lies in the day of the slot or later.
pub fn record(owner: impl AsRef<str>, id: u64, location: &FileLocation) -> Write {
    UPLOADS.append(owner, id, &location.path())
}

/// The entry of a file in [`FINISHED_UPLOADS`]. It lies in the day of the file.
fn finished_id(location: &FileLocation) -> u64 {
    let digest = Hash::Sha256.digest(location.path().as_bytes());
    let hash = digest
        .iter()
        .fold(0, |hash, byte| hash << 8 | u64::from(*byte));
    location.day().min(IMPORTED_DAY) * DAY + hash % DAY
}

/// The write that records that a file exists. It may be repeated.
pub fn finish(location: &FileLocation) -> Write {
    FINISHED_UPLOADS.append(CLUSTER, finished_id(location), &location.id().to_owned())
}

/// The write that undoes [`finish`]. It precedes the deletion of the file.
pub fn forget(location: &FileLocation) -> Write {
    FINISHED_UPLOADS.remove(CLUSTER, finished_id(location))
}

/// The write that records that a slot may lack its file, for example after a cancelled upload.
/// [`finish`] overrules it.
pub fn excuse(location: &FileLocation) -> Write {
    FINISHED_UPLOADS.append(CLUSTER, finished_id(location) + 1, &String::new())
}

/// As [`forget`], for all files before this day.
pub fn forget_before(day: u64) -> Write {
    FINISHED_UPLOADS.trim(CLUSTER, (day * DAY).saturating_sub(1))
}

/// Whether a file has existed, and Muster has not deleted it. If such a file is missing, it is
/// lost.
///
/// # Errors
/// The store has failed.
pub async fn is_finished(
    store: &(impl Store + ?Sized),
    location: &FileLocation,
) -> Result<bool, StoreError> {
    has_entry(store, finished_id(location), location.id()).await
}

/// Whether [`excuse`] has recorded this slot.
///
/// # Errors
/// The store has failed.
pub async fn is_excused(
    store: &(impl Store + ?Sized),
    location: &FileLocation,
) -> Result<bool, StoreError> {
    has_entry(store, finished_id(location) + 1, "").await
}

async fn has_entry(
    store: &(impl Store + ?Sized),
    id: u64,
    value: &str,
) -> Result<bool, StoreError> {
    let page = Page {
        after: id.checked_sub(1),
        before: Some(id + 1),
        limit: 1,
        newest: false,
    };
    let entries = FINISHED_UPLOADS.page(CLUSTER, page).read(store).await?;
    Ok(entries.iter().any(|(_, found)| found == value))
}

/// The oldest day whose files have not expired. It is 0 during a legal hold, and without uploads.
pub fn first_day(host: &impl AccountEnvironment) -> u64 {
    let options = host.options();
    let today = day(options.retention_clock.date(host.clocks()));
    let upload = options.upload.as_ref().filter(|_| !options.holds_files());
    upload.map_or(0, |upload| today.saturating_sub(upload.days_max))
}

/// The page of an index that follows the entry `after`, and ends before `first_day`.
pub fn expired_page(after: Option<u64>, first_day: u64) -> Page {
    Page {
        after,
        before: Some(first_day * DAY),
        limit: PAGE_SIZE,
        newest: false,
    }
}

fn has_bucket(options: &Options) -> bool {
    options
        .upload
        .as_ref()
        .is_some_and(|it| it.bucket.is_some())
}

/// Removes the expired slots from the index of an account or a domain. Their files in a bucket
/// enter the queue of `domain`. A directory removes its expired files by itself.
pub(crate) async fn expire(
    host: &impl AccountEnvironment,
    owner: &str,
    domain: &str,
) -> Result<(), StoreError> {
    while let first_day @ 1.. = first_day(host)
        && let entries = UPLOADS
            .page(owner, expired_page(None, first_day))
            .read(host)
            .await?
        && let Some((last, _)) = entries.last()
    {
        if has_bucket(host.options()) {
            let queued = entries
                .iter()
                .map(|(_, path)| enqueue(domain, DUE_EXPIRED, path));
            host.write(queued.collect()).await?;
        }
        host.write(vec![UPLOADS.trim(owner, *last)]).await?;
    }
    Ok(())
}

/// Queues the files in a bucket for their usual date of expiry, because their account moves to
/// another site. The daily pass of this site does not visit that account any more.
///
/// # Errors
/// The store has failed.
pub async fn expire_later(
    store: &(impl Store + ?Sized),
    options: &Options,
    account: &BareJid,
) -> Result<(), StoreError> {
    let Some(upload) = options.upload.as_ref().filter(|_| has_bucket(options)) else {
        return Ok(());
    };

    let mut after = None;
    while let entries = UPLOADS
        .page(account, expired_page(after, IMPORTED_DAY))
        .read(store)
        .await?
        && let Some((last, _)) = entries.last()
    {
        let queued = entries.iter().map(|(id, path)| {
            let expiry = time_of((id / DAY + upload.days_max + 1) * DAY);
            enqueue(account.domain().as_str(), expiry.0, path)
        });
        store.write(queued.collect()).await?;
        after = Some(*last);
    }
    Ok(())
}

/// Queues all files of an account for deletion.
pub(super) async fn discard(
    host: &impl AccountEnvironment,
    account: &BareJid,
) -> Result<(), StoreError> {
    while let entries = UPLOADS
        .page(
            account,
            Page {
                limit: PAGE_SIZE,
                ..Page::default()
            },
        )
        .read(host)
        .await?
        && let Some((last, _)) = entries.last()
    {
        host.write(
            entries
                .iter()
                .map(|(_, path)| enqueue(account.domain().as_str(), 0, path))
                .collect(),
        )
        .await?;
        host.write(vec![UPLOADS.trim(account, *last)]).await?;
    }
    Ok(())
}

/// Deletes the queued files that are due. The first failure ends the call, and that file stays
/// queued. During a legal hold all files stay, because a held message can link to the file of any
/// account.
pub(super) async fn delete_due(
    host: &impl AccountEnvironment,
    domain: &str,
) -> Result<Option<Unfinished>, StoreError> {
    if host.options().holds_files() {
        end_links(host, domain).await?;
        return Ok(None);
    }
    let start = host.clocks();
    let mut pages = DISCARDED_FILES.pages(domain, PAGE_SIZE);
    let date = host.options().retention_clock.date(start);
    while let Some(names) = pages.next_names(host).await? {
        for name in names {
            let (due, path) = name.split_once(' ').unwrap_or_default();
            let due: u64 = due.parse().unwrap_or_default();
            if due > date.0 || host.clocks().now.since(start.now) > WORK_TIME_MAX {
                return Ok(None);
            }
            if let Some(location) = FileLocation::from_path(path) {
                host.write(vec![forget(&location)]).await?;
                if !host.delete_file(location).await {
                    end_links(host, domain).await?;
                    return Ok(Some(Unfinished::FileDeletion));
                }
            }
            let again = (due == 0 && has_bucket(host.options()))
                .then(|| enqueue(domain, start.date.after(REPEAT_AFTER).0, path));
            host.write(
                again
                    .into_iter()
                    .chain([DISCARDED_FILES.remove(domain, &name)])
                    .collect(),
            )
            .await?;
        }
    }
    Ok(None)
}
