//! The store of uploaded files and of journals: a directory or a bucket. This file deletes files
//! from either.
//!
//! `muster_http` has the requests that upload and download them.

mod bucket;
mod directory;
mod journal;
mod listing;
mod mark;
pub mod page_cache;
mod role;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::tasks::{Next, Outcome, Tasks};
use muster_actors::{AccountService, FileDeleter, System};
use muster_config::Config;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::accounts::files::{self, UPLOADS};
use muster_proto::archive::sweep;
use muster_proto::domains::DomainState;
use muster_proto::machine::Read;
use muster_proto::options::HostKind;
use muster_proto::store::{Store, StoreError};
use muster_proto::upload::{FileLocation, Upload};
use tokio::sync::Notify;

pub use bucket::{BucketClient, Download};
pub use directory::FileDirectory;
pub use journal::JournalFiles;
pub use mark::{FileStoreError, claim, verify};
use role::RoleClient;

/// The timeout of a node's request to the bucket.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// How often a node checks its directory or bucket.
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// How often expired files are removed.
const SWEEP_EVERY: Duration = Duration::from_secs(3_600);
/// How often a node renews the key of a role. A key usually lasts an hour, and so outlasts an outage.
const RENEW_EVERY: Duration = Duration::from_secs(300);
/// The shortest pause between two renewals of a short-lived key.
const RENEW_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause after a failed renewal.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);

/// Starts the tasks that report a wrong directory, and remove expired files from the right one. The
/// daily pass of retention removes those of a bucket.
pub fn start(system: &System, config: &Config) {
    let (checked, own) = (system.clone(), config.clone());
    system
        .tasks()
        .every("upload-store", CHECK_EVERY, async move || {
            claim(&own, &checked.accounts()).await?;
            Ok(Next::Interval)
        });

    let (swept, own) = (system.clone(), config.clone());
    system
        .tasks()
        .every("upload-expiry", SWEEP_EVERY, async move || {
            sweep(&own, &swept.accounts()).await
        });
}

/// Starts the task that renews the key of `upload.role`, and waits for its first attempt. A node
/// also starts without a key, because an outage of uploads must not stop the chat.
pub async fn follow_role(tasks: &Tasks, config: &Config) {
    if RoleClient::of(config).is_none() {
        return;
    }

    let attempts = Arc::new(Notify::new());
    let (attempted, config) = (attempts.clone(), config.clone());
    tasks.every("upload-role", RETRY_PAUSE_MAX, async move || {
        let time_left = renew_key(&config).await;
        attempted.notify_one();
        let pause = (time_left? / 3).clamp(RENEW_PAUSE_MIN, RENEW_EVERY);
        Ok(Next::After(pause))
    });
    attempts.notified().await;
}

/// Gets a new key of `upload.role`, if that is set. Returns how long the key lasts.
///
/// # Errors
/// The role gets no key. The old key stays.
pub async fn renew_key(config: &Config) -> io::Result<Duration> {
    let upload = config.options.upload.as_ref();
    let bucket = upload.and_then(|it| it.bucket.clone());
    let Some((role, bucket)) = RoleClient::of(config).zip(bucket) else {
        return Ok(Duration::MAX);
    };

    blocking(move || {
        role.renew(&bucket)?;
        Ok(bucket.key_time_left(muster_actors::now()))
    })
    .await
}

async fn sweep(config: &Config, host: &AccountService) -> Outcome {
    claim(config, host).await?;
    let first_day = files::first_day(host);
    host.write(vec![files::forget_before(first_day)]).await?;

    if config.upload.store == muster_config::Store::Directory {
        let directory = FileDirectory::at(&config.upload.directory);
        let kept = of_suspended_domains(host, first_day).await?;
        blocking(move || directory.sweep(first_day, &kept)).await?;
    }
    Ok(Next::Interval)
}

/// The names of the files before `first_day` that belong to a suspended domain.
async fn of_suspended_domains(
    host: &AccountService,
    first_day: u64,
) -> Result<HashSet<String>, StoreError> {
    let mut kept = HashSet::new();
    let mut add = async |owner: &str| {
        let mut after = None;
        while let page = UPLOADS.page(owner, files::expired_page(after, first_day))
            && let slots = host.paced(page.read(host)).await?
            && let Some((last, _)) = slots.last()
        {
            let locations = slots
                .iter()
                .filter_map(|(_, it)| FileLocation::from_path(it));
            kept.extend(locations.map(|it| it.file()));
            after = Some(*last);
        }
        Ok::<_, StoreError>(())
    };

    let domains = host.options().domains.iter();
    for domain in domains.filter(|it| it.state == DomainState::Suspended && first_day > 0) {
        add(&domain.name).await?;
        let mut position = Some(String::new());
        while let Some(after) = position {
            let read = async |read: Read| host.providers.read(read).await;
            let (accounts, next) = sweep::list(&domain.name, HostKind::Users, after, read).await?;
            for account in accounts {
                add(account.as_str()).await?;
            }
            position = next;
        }
    }
    Ok(kept)
}

/// The function that deletes a file from the configured file store.
pub fn deleter(config: &Config, upload: &Upload) -> FileDeleter {
    if let Some(bucket) = &upload.bucket {
        let client = BucketClient::new(config, bucket.clone(), REQUEST_TIME_MAX);
        return Arc::new(move |location| client.delete(location));
    }
    let directory = FileDirectory::at(&config.upload.directory);
    Arc::new(move |location| directory.delete(location))
}

/// Runs work on another thread, because a network file system or a bucket can block for long.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
