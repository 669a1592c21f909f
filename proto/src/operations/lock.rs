//! Locks in the store. They serialise operations on one name across nodes and processes.
//!
//! A lock holds while either clock says so. The cluster time excludes nodes with a wrong date. The
//! date excludes the command line.
//!
//! A paused holder can outlast its lock. So each of its batches has a [condition](Write::Require):
//! the store still has this lock. Its messages to accounts and rooms have
//! [the same condition](Message::Require).

use std::time::Duration;

use jid::BareJid;
use muster_backoff::Backoff;

use crate::entities::machine::{Clocks, ClusterTime, SKEW_MAX, Timestamp};
use crate::model::accounts::{
    AccountEnvironment, AccountError, Change, Message, Operation, Outcome,
};
use crate::model::authorization::IssuingToken;
use crate::model::options::Options;
use crate::model::sasl::Credentials;
use crate::model::site::SiteId;
use crate::model::upload::FileLocation;
use crate::store::{Query, Reply, Store, StoreError, Write, table};

// queue: Operations that wait for a lock in the store | {WAIT_MAX} | none | {RETRY} | The operation fails.

table! {
    /// The lock of a name: its expiry by both clocks, and a random number.
    pub LOCK: Document<(Timestamp, ClusterTime, u64)> = "lock", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// A lock expires after this time, because its holder may have died.
const LIFETIME: Duration = Duration::from_secs(60);
/// The time for which an operation waits for a lock.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The pauses between its attempts.
const RETRY: Backoff = Backoff::millis(50, 200);

/// A held lock.
pub(crate) struct Lock {
    /// Holds until the lock is released or has another holder.
    condition: Write,
    expires: ClusterTime,
}

impl Lock {
    /// Takes the lock of this name. Waits for another holder, and then fails with
    /// [`AccountError::Busy`].
    pub(crate) async fn take(
        host: &impl AccountEnvironment,
        name: &str,
    ) -> Result<Self, AccountError> {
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
    pub(crate) async fn try_take(
        host: &impl AccountEnvironment,
        name: &str,
    ) -> Result<Self, AccountError> {
        let take = |holder: Option<&(Timestamp, ClusterTime, u64)>| {
            let Clocks { now, date } = host.clocks();
            // A later time belongs to an earlier run of the cluster.
            let latest = now.after(LIFETIME + SKEW_MAX);
            if holder.is_some_and(|(until, time, _)| {
                until.is_pending(date, LIFETIME) || (now < *time && *time <= latest)
            }) {
                return Err(AccountError::Busy);
            }
            Ok(Some((
                date.after(LIFETIME),
                now.after(LIFETIME),
                host.random(),
            )))
        };
        let taken = LOCK
            .update(host, name, take)
            .await?
            .ok_or(AccountError::Busy)?;
        Ok(Self {
            condition: LOCK.require(name, &taken),
            expires: taken.1,
        })
    }

    /// The environment for the work under this lock.
    pub(crate) fn fence<'a>(
        &'a self,
        host: &'a impl AccountEnvironment,
    ) -> impl AccountEnvironment {
        FencedEnvironment {
            host,
            condition: &self.condition,
        }
    }

    /// Fails after half of the lifetime, so that a step that begins now usually ends
    /// before the lock expires.
    pub(crate) fn check(&self, host: &impl AccountEnvironment) -> Result<(), AccountError> {
        (host.clocks().now.after(LIFETIME / 2) < self.expires)
            .then_some(())
            .ok_or(AccountError::Busy)
    }

    /// Releases the lock, unless it has another holder.
    pub(crate) async fn release(self, host: &impl AccountEnvironment) {
        let removal = Write::Remove(self.condition.key().clone());
        if let Err(error) = host.write(vec![self.condition, removal]).await {
            tracing::debug!(%error, "a lock was not released; it expires within a minute");
        }
    }
}

/// Does some work while no other node or process holds the lock of this name.
///
/// The work gets a condition, and must begin each of its batches with it. After a minute, another
/// holder can make it fail.
///
/// # Errors
/// [`AccountError::Busy`]: the lock was not free for five seconds. Or the store failed.
pub async fn with_lock<T>(
    host: &impl AccountEnvironment,
    name: &str,
    work: impl AsyncFnOnce(Write) -> T,
) -> Result<T, AccountError> {
    let lock = Lock::take(host, name).await?;
    let result = work(lock.condition.clone()).await;
    lock.release(host).await;
    Ok(result)
}

/// Adds the condition of a lock to all writes. They fail with [`StoreError::Stale`] after another
/// holder has taken the lock.
struct FencedEnvironment<'a, H> {
    host: &'a H,
    condition: &'a Write,
}

impl<H: Store> Store for FencedEnvironment<'_, H> {
    fn query(&self, query: Query) -> impl Future<Output = Result<Reply, StoreError>> {
        self.host.query(query)
    }

    fn write(&self, mut writes: Vec<Write>) -> impl Future<Output = Result<(), StoreError>> {
        writes.insert(0, self.condition.clone());
        self.host.write(writes)
    }
}

impl<H: AccountEnvironment> AccountEnvironment for FencedEnvironment<'_, H> {
    fn change(
        &self,
        address: &BareJid,
        change: Change<'_>,
        mut related: Vec<Write>,
    ) -> impl Future<Output = Outcome> {
        related.insert(0, self.condition.clone());
        self.host.change(address, change, related)
    }

    fn options(&self) -> &Options {
        self.host.options()
    }

    fn clocks(&self) -> Clocks {
        self.host.clocks()
    }

    fn random(&self) -> u64 {
        self.host.random()
    }

    fn has_cluster(&self) -> bool {
        self.host.has_cluster()
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        self.host.sleep(time)
    }

    fn exists(
        &self,
        address: &BareJid,
    ) -> impl Future<Output = Result<Option<Credentials>, StoreError>> {
        self.host.exists(address)
    }

    fn claim_name(&self, address: &BareJid) -> impl Future<Output = Outcome> {
        self.host.claim_name(address)
    }

    fn release_name(&self, address: &BareJid) -> impl Future<Output = ()> {
        self.host.release_name(address)
    }

    fn has_token(&self, token: &IssuingToken) -> impl Future<Output = Result<bool, StoreError>> {
        self.host.has_token(token)
    }

    fn query_site(
        &self,
        site: SiteId,
        query: Query,
    ) -> impl Future<Output = Result<Reply, StoreError>> {
        self.host.query_site(site, query)
    }

    fn operate(&self, account: &BareJid, operation: Operation) -> impl Future<Output = Outcome> {
        self.host.operate(account, operation)
    }

    fn delete_file(&self, place: FileLocation) -> impl Future<Output = bool> {
        self.host.delete_file(place)
    }

    fn deliver(&self, mut messages: Vec<Message>) -> impl Future<Output = bool> {
        if messages
            .iter()
            .any(|it| matches!(it, Message::Order(..) | Message::Stanza(_)))
        {
            messages.insert(0, Message::Require(self.condition.clone()));
        }
        self.host.deliver(messages)
    }
}
