//! The uploaded files of an account (XEP-0363): their index, and their deletion after the removal of the account.
//!
//! The removal moves the index to a queue of the domain. So an unavailable file store does not block the name.

use jid::BareJid;

use super::{AccountEnvironment, PAGE_SIZE, Pages};
use crate::store::{Key, Page, Query, Reply, StoreError, Write, collection};
use crate::upload::FileLocation;

/// A bucket accepts an upload to an open slot after the deletion. So the deletion is repeated after this many milliseconds.
const REPEAT_AFTER: u64 = 3_600_000;
/// One call deletes files for this many milliseconds at most.
const WORK_TIME_MAX: u64 = 3_000;
const MICROSECONDS_PER_DAY: u64 = 86_400_000_000;

fn index(account: &BareJid) -> Key {
    Key::new(collection::UPLOADS, account.as_str())
}

fn queue(domain: &str) -> Key {
    Key::new(collection::DISCARDED_FILES, domain)
}

/// The names of the entries begin with the due time, so the queue is sorted by time.
fn enqueue(domain: &str, due: u64, path: &str) -> Write {
    Write::SetField(queue(domain), format!("{due:016} {path}"), vec![])
}

/// Whether an entry of the queue names a file that was never deleted. These entries come first.
pub fn is_first_attempt(entry: &str) -> bool {
    entry.split(' ').next().and_then(|due| due.parse().ok()) == Some(0_u64)
}

/// The writes that add a slot to the index, and remove the slots before `first_day`. `id` is in microseconds since 1970.
pub fn record(account: &BareJid, id: u64, location: &FileLocation, first_day: u64) -> Vec<Write> {
    let expired = (first_day * MICROSECONDS_PER_DAY).saturating_sub(1);
    vec![
        Write::Trim(index(account), expired),
        Write::Append(index(account), id, location.path().into_bytes()),
    ]
}

/// Removes the expired slots from the index of an account, as [`record`] does with a new slot.
pub(crate) async fn forget_expired(
    host: &impl AccountEnvironment,
    account: &BareJid,
) -> Result<(), StoreError> {
    let Some(upload) = &host.options().upload else { return Ok(()) };
    let first_day = (host.now().0 / (MICROSECONDS_PER_DAY / 1_000)).saturating_sub(upload.days_max);
    let expired =
        Page { before: Some(first_day * MICROSECONDS_PER_DAY), limit: 1, newest: true, after: None };
    match host.query(Query::Size(index(account), expired)).await? {
        Reply::Size(size) if size.entries > 0 => {
            host.write(vec![Write::Trim(index(account), size.last)]).await
        }
        _ => Ok(()),
    }
}

/// Queues all files of an account for deletion.
pub(super) async fn discard(host: &impl AccountEnvironment, account: &BareJid) -> Result<(), StoreError> {
    let oldest = Query::Page(index(account), Page { limit: PAGE_SIZE, ..Page::default() });
    while let Reply::Page(entries) = host.query(oldest.clone()).await?
        && let Some((last, _)) = entries.last()
    {
        let paths = entries.iter().map(|(_, path)| String::from_utf8_lossy(path));
        host.write(paths.map(|path| enqueue(account.domain().as_str(), 0, &path)).collect()).await?;
        host.write(vec![Write::Trim(index(account), *last)]).await?;
    }
    Ok(())
}

/// Deletes the queued files that are due. The first failure ends the call, and that file stays in the queue.
pub(super) async fn delete_due(host: &impl AccountEnvironment, domain: &str) -> Result<(), StoreError> {
    let (start, mut pages) = (host.now().0, Pages::of(queue(domain)));
    let has_bucket = host.options().upload.as_ref().is_some_and(|upload| upload.bucket.is_some());
    while let Some(names) = pages.next(host).await? {
        for name in names {
            let (due, path) = name.split_once(' ').unwrap_or_default();
            let due: u64 = due.parse().unwrap_or_default();
            if due > start || host.now().0 > start + WORK_TIME_MAX {
                return Ok(());
            }
            if let Some(location) = FileLocation::from_path(path)
                && !host.delete_file(location).await
            {
                return Ok(());
            }
            let again = (due == 0 && has_bucket).then(|| enqueue(domain, start + REPEAT_AFTER, path));
            host.write(again.into_iter().chain([Write::RemoveField(queue(domain), name)]).collect()).await?;
        }
    }
    Ok(())
}
