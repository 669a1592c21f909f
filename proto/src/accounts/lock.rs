//! Locks in the store. They serialise operations on one name across nodes and processes.
//!
//! A lock holds while either clock says so. The cluster time excludes nodes with a wrong date. The date excludes the command line.

use std::time::Duration;

use muster_backoff::Backoff;

use super::{AccountEnvironment, AccountError};
use crate::machine::{Clocks, ClusterTime, SKEW_MILLIS_MAX, Timestamp};
use crate::store::{Key, Write, table};

// queue: Operations that wait for a lock in the store | {WAIT_MAX} | none | {RETRY} | The operation fails.

table! {
    /// The lock of a name: its expiry by both clocks, and a random number.
    pub LOCK: Document<(Timestamp, ClusterTime, u64)> = "lock", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// A lock expires after this time, because its holder may have died. In milliseconds.
const LIFETIME: u64 = 60_000;
/// The time for which an operation waits for a lock.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The pauses between its attempts.
const RETRY: Backoff = Backoff::millis(50, 200);

/// A held lock.
pub(crate) struct Lock {
    key: Key,
    expires: ClusterTime,
}

impl Lock {
    /// Takes the lock of this name. Waits for another holder, and then fails with [`AccountError::Busy`].
    pub(crate) async fn take(host: &impl AccountEnvironment, name: &str) -> Result<Self, AccountError> {
        let mut waited = Duration::ZERO;
        while waited < WAIT_MAX {
            match Self::try_take(host, name).await {
                Err(AccountError::Busy) => {
                    let pause = RETRY.pause_after(waited, host.random());
                    host.sleep(pause).await;
                    waited += pause;
                }
                taken => return taken,
            }
        }
        Err(AccountError::Busy)
    }

    /// Takes the lock of this name without waiting.
    pub(crate) async fn try_take(host: &impl AccountEnvironment, name: &str) -> Result<Self, AccountError> {
        let mut expires = ClusterTime::default();
        let take = |holder: Option<&(Timestamp, ClusterTime, u64)>| {
            let Clocks { now, date } = host.clocks();
            // A later time belongs to an earlier run of the cluster.
            let pending = now.0 + 1..=now.0 + LIFETIME + SKEW_MILLIS_MAX;
            if holder
                .is_some_and(|(until, time, _)| until.is_pending(date, LIFETIME) || pending.contains(&time.0))
            {
                return Err(AccountError::Busy);
            }
            expires = ClusterTime(now.0 + LIFETIME);
            Ok(Some((Timestamp(date.0 + LIFETIME), expires, host.random())))
        };
        LOCK.update(host, name, take).await?;
        Ok(Self { key: LOCK.key(name), expires })
    }

    /// Fails after half of the lifetime, so that a step that begins now ends before the lock expires.
    pub(crate) fn check(&self, host: &impl AccountEnvironment) -> Result<(), AccountError> {
        (host.clocks().now.0 + LIFETIME / 2 < self.expires.0).then_some(()).ok_or(AccountError::Busy)
    }

    /// Releases the lock, unless the lock has expired and can have another holder.
    pub(crate) async fn release(self, host: &impl AccountEnvironment) {
        if host.clocks().now < self.expires
            && let Err(error) = host.write(vec![Write::Remove(self.key)]).await
        {
            tracing::debug!(%error, "a lock was not released; it expires within a minute");
        }
    }
}

/// Does some work while no other node or process holds the lock of this name. The work must end within a minute.
///
/// # Errors
/// [`AccountError::Busy`]: the lock was not free for five seconds. Or the store failed.
pub async fn with_lock<T>(
    host: &impl AccountEnvironment,
    name: &str,
    work: impl Future<Output = T>,
) -> Result<T, AccountError> {
    let lock = Lock::take(host, name).await?;
    let result = work.await;
    lock.release(host).await;
    Ok(result)
}
