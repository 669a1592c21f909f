//! The uploaded files of an account (XEP-0363): their index, and their deletion after the
//! removal of the account.
//!
//! The removal moves the index to a queue of the domain. So an unavailable file store does
//! not block the name.

use std::time::Duration;

use jid::BareJid;

use super::{AccountEnvironment, PAGE_SIZE, Unfinished};
use crate::store::{Page, StoreError, Write, table};
use crate::upload::FileLocation;

table! {
    /// The paths of uploaded files. The removal of the account moves them to the queue.
    pub UPLOADS: Log<String> = "uploads", Codec::TEXT,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Skip;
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
const MICROSECONDS_PER_DAY: u64 = 86_400_000_000;

/// The names of the entries begin with the due time, so the queue is sorted by time.
fn enqueue(domain: &str, due: u64, path: &str) -> Write {
    DISCARDED_FILES.set(domain, &format!("{due:016} {path}"), &())
}

/// Whether an entry of the queue names a file that was never deleted. These entries come first.
pub fn is_first_attempt(entry: &str) -> bool {
    entry.split(' ').next().and_then(|due| due.parse().ok()) == Some(0_u64)
}

/// The writes that add a slot to the index, and remove the slots before `first_day`. `id` is in
/// microseconds since 1970.
pub fn record(account: &BareJid, id: u64, location: &FileLocation, first_day: u64) -> Vec<Write> {
    let expired = (first_day * MICROSECONDS_PER_DAY).saturating_sub(1);
    vec![
        UPLOADS.trim(account, expired),
        UPLOADS.append(account, id, &location.path()),
    ]
}

/// Removes the expired slots from the index of an account, as [`record`] does with a new slot.
pub(crate) async fn forget_expired(
    host: &impl AccountEnvironment,
    account: &BareJid,
) -> Result<(), StoreError> {
    let Some(upload) = &host.options().upload else {
        return Ok(());
    };
    if host.options().holds_files() {
        return Ok(());
    }
    let first_day = (host.now().0 / (MICROSECONDS_PER_DAY / 1_000)).saturating_sub(upload.days_max);
    let expired = Page {
        before: Some(first_day * MICROSECONDS_PER_DAY),
        limit: 1,
        newest: true,
        after: None,
    };
    match UPLOADS.size(account, expired).read(host).await? {
        size if size.entries > 0 => host.write(vec![UPLOADS.trim(account, size.last)]).await,
        _ => Ok(()),
    }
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

/// Deletes the queued files that are due. The first failure ends the call, and that file stays in
/// the queue. During a legal hold all files stay there, because a held message can link to the
/// file of any account.
pub(super) async fn delete_due(
    host: &impl AccountEnvironment,
    domain: &str,
) -> Result<Option<Unfinished>, StoreError> {
    if host.options().holds_files() {
        return Ok(None);
    }
    let start = host.clocks();
    let mut pages = DISCARDED_FILES.pages(domain, PAGE_SIZE);
    let has_bucket = host
        .options()
        .upload
        .as_ref()
        .is_some_and(|upload| upload.bucket.is_some());
    while let Some(names) = pages.next_names(host).await? {
        for name in names {
            let (due, path) = name.split_once(' ').unwrap_or_default();
            let due: u64 = due.parse().unwrap_or_default();
            if due > start.date.0 || host.clocks().now.since(start.now) > WORK_TIME_MAX {
                return Ok(None);
            }
            if let Some(location) = FileLocation::from_path(path)
                && !host.delete_file(location).await
            {
                return Ok(Some(Unfinished::FileDeletion));
            }
            let again = (due == 0 && has_bucket)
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
