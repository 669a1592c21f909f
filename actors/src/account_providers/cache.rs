//! Caches credentials of recently used accounts, so that they can log in while their provider is
//! unavailable. It holds SCRAM keys only, never passwords, and is bounded in number and time. When
//! credentials change, this node and all others remove them from the cache.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use muster_proto::sasl::Credentials;
use muster_proto::store::StoreError;
use parking_lot::Mutex;

use crate::overload::eviction::EvictionOrder;

/// The name that evicts all accounts.
pub(crate) const ALL_ACCOUNTS: &str = "";

/// Called with the account whose credentials have changed.
type ChangeListener = Box<dyn Fn(&str) + Send + Sync>;

/// Credentials as JSON. They take one allocation, and absent fields take no memory.
type EncodedCredentials = Box<[u8]>;

/// The limits of the credential cache. By default nothing is cached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheLimits {
    /// Number of accounts. Each takes about 900 bytes.
    pub accounts_max: usize,
    /// How long cached credentials are valid after the provider last confirmed them.
    pub time_max: Duration,
}

/// The cached credentials.
#[derive(Default)]
pub(crate) struct CredentialCache {
    limits: CacheLimits,
    entries: Mutex<CacheEntries>,
    listener: OnceLock<ChangeListener>,
    revision: AtomicU64,
}

/// The cached accounts, and the order in which a full cache evicts them.
#[derive(Default)]
struct CacheEntries {
    accounts: HashMap<Arc<str>, CacheEntry>,
    order: EvictionOrder,
    confirmations: u64,
}

/// The credentials of one account, as its provider last confirmed them.
#[derive(Clone)]
struct CacheEntry {
    json: EncodedCredentials,
    confirmed_at: Instant,
    /// The number of that confirmation, which is the entry's age in the eviction order.
    confirmation: u64,
}

/// A change of an account in progress. Dropping it removes the account from the
/// caches of all nodes.
pub(super) struct Invalidation<'a>(&'a CredentialCache, Box<str>);

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        let Self(cache, account) = self;
        cache.evict(account);
        if let Some(changed) = cache.listener.get() {
            changed(account);
        }
    }
}

impl CredentialCache {
    pub(super) fn new(limits: CacheLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Calls `changed` from now on with each account that this node changes. Only the first
    /// call has an effect.
    pub(crate) fn on_change(&self, changed: impl Fn(&str) + Send + Sync + 'static) {
        drop(self.listener.set(Box::new(changed)));
    }

    /// A number that rises whenever any node changes credentials.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// A node has changed or removed these credentials.
    pub(crate) fn evict(&self, account: &str) {
        let mut entries = self.entries.lock();
        if account == ALL_ACCOUNTS {
            *entries = CacheEntries::default();
        } else {
            entries.remove(account);
        }
        self.revision.fetch_add(1, Ordering::AcqRel);
    }

    /// Begins a change of an account. The result must live until the change has ended.
    pub(super) fn invalidate(&self, account: &str) -> Invalidation<'_> {
        self.evict(account);
        Invalidation(self, account.into())
    }

    /// The answer of a provider, or the cached answer if the provider is unavailable.
    ///
    /// The answer also updates the cache: see `record`, which gets `is_complete`.
    pub(super) async fn read(
        &self,
        account: &str,
        answer: impl Future<Output = Result<Option<Credentials>, StoreError>>,
        is_complete: fn(&Credentials) -> bool,
    ) -> Result<Option<Credentials>, StoreError> {
        let revision = self.revision();
        let answer = answer.await;

        match &answer {
            Ok(found) => self.record(account, found.as_ref(), revision, is_complete),
            Err(StoreError::Unavailable(_)) => {
                let cached = self.entries.lock().accounts.get(account).cloned();
                if let Some(cached) = cached
                    && cached.confirmed_at.elapsed() < self.limits.time_max
                    && let Ok(found) = serde_json::from_slice::<Credentials>(&cached.json)
                {
                    crate::runtime::metrics::muster_logins_with_cached_keys_total().increment(1);
                    return Ok(Some(found));
                }
            }
            Err(StoreError::Stale | StoreError::Failed(_) | StoreError::Damaged(_)) => {}
        }

        answer
    }

    /// Records the answer of a provider. `revision` is [`CredentialCache::revision`] from
    /// before the request. `is_complete` says whether the credentials suffice for a later
    /// login; others are ignored.
    /// An account that no longer exists is removed from the cache.
    pub(super) fn record(
        &self,
        account: &str,
        found: Option<&Credentials>,
        revision: u64,
        is_complete: fn(&Credentials) -> bool,
    ) {
        if self.limits.accounts_max == 0 || found.is_some_and(|found| !is_complete(found)) {
            return;
        }

        let json = found.and_then(|found| Some(serde_json::to_vec(found).ok()?.as_slice().into()));
        let mut entries = self.entries.lock();
        match json {
            // After a change in the meantime, the answer can be out of date.
            Some(json) if revision == self.revision() => {
                entries.insert(account, json, self.limits.accounts_max);
            }
            _ => entries.remove(account),
        }
    }
}

impl CacheEntries {
    fn insert(&mut self, account: &str, json: EncodedCredentials, accounts_max: usize) {
        self.remove(account);
        self.confirmations += 1;

        let name = Arc::<str>::from(account);
        self.order.insert(name.clone(), self.confirmations, 1);
        let entry = CacheEntry {
            json,
            confirmed_at: Instant::now(),
            confirmation: self.confirmations,
        };
        self.accounts.insert(name, entry);

        // A full cache evicts the least recently confirmed account of the domain that
        // has the most entries.
        if self.accounts.len() > accounts_max
            && let Some(oldest) = self.order.first()
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, account: &str) {
        if let Some((name, entry)) = self.accounts.remove_entry(account) {
            self.order.remove(name, entry.confirmation, 1);
        }
    }
}
