//! Caches credentials of recently used accounts, so that they can log in while the store is unreachable. It holds SCRAM
//! keys only, never passwords, and is bounded in number and time. When credentials change, this node and all others
//! remove them from the cache.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use muster_cluster::ViewRegister;
use muster_store::{Query, QueueState, Reply, StoreError, Write, collection};

use super::{Batch, Pending, Storage};

/// Called with the account whose credentials have changed.
type Changed = Box<dyn Fn(&str) + Send + Sync>;

/// A store with a cache of credentials.
pub struct CredentialCache {
    store: Arc<dyn Storage>,
    known: Arc<Known>,
}

/// The limits of the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remembered {
    /// Number of accounts. Each takes about 900 bytes.
    pub accounts_max: usize,
    /// How long cached credentials are valid after the store last confirmed them.
    pub time_max: Duration,
}

/// The cached credentials. By default the cache is empty and stays so.
#[derive(Default)]
pub struct Known {
    memory: Remembered,
    shelves: Mutex<Shelves>,
    changed: OnceLock<Changed>,
    revision: AtomicU64,
}

/// Two generations. An entry that is used moves to the young one. When that is full, the old one is cleared, and they
/// change places.
#[derive(Default)]
struct Shelves {
    young: HashMap<Box<str>, Seen>,
    old: HashMap<Box<str>, Seen>,
}

struct Seen {
    keys: Vec<u8>,
    at: Instant,
}

impl CredentialCache {
    /// Caches credentials of this store within these limits.
    pub fn new(store: Arc<dyn Storage>, memory: Remembered) -> Self {
        let known = Known { memory, ..Known::default() };
        Self { store, known: Arc::new(known) }
    }

    /// The cache.
    pub fn known(&self) -> Arc<Known> {
        self.known.clone()
    }
}

impl Known {
    /// Calls `changed` from now on with each account whose credentials are written here, so that other nodes can remove
    /// them. Can be set once.
    pub fn on_change(&self, changed: impl Fn(&str) + Send + Sync + 'static) {
        drop(self.changed.set(Box::new(changed)));
    }

    /// A number that rises whenever any node changes credentials.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// A node has changed or removed these credentials.
    pub fn forget(&self, account: &str) {
        self.remove(account);
        self.revision.fetch_add(1, Ordering::AcqRel);
    }

    fn remove(&self, account: &str) {
        let mut shelves = self.shelves();
        shelves.young.remove(account);
        shelves.old.remove(account);
    }

    fn shelves(&self) -> MutexGuard<'_, Shelves> {
        self.shelves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The store has confirmed the credentials of an account.
    fn confirm(&self, account: &str, keys: Option<&[u8]>) {
        let Some(keys) = keys else { return self.remove(account) };
        let mut shelves = self.shelves();
        if shelves.young.len() >= self.memory.accounts_max.div_ceil(2) && !shelves.young.contains_key(account)
        {
            shelves.old = std::mem::take(&mut shelves.young);
        }
        shelves.old.remove(account);
        shelves.young.insert(account.into(), Seen { keys: keys.to_vec(), at: Instant::now() });
    }

    /// The cached credentials of an account, for use while the store is unreachable.
    fn recall(&self, account: &str) -> Option<Vec<u8>> {
        let shelves = self.shelves();
        let seen = shelves.young.get(account).or_else(|| shelves.old.get(account))?;
        (seen.at.elapsed() < self.memory.time_max).then(|| seen.keys.clone())
    }

    /// The answer of the store, or the cached one if the store is unreachable.
    fn hear(&self, account: &str, reply: Result<Reply, StoreError>) -> Result<Reply, StoreError> {
        match &reply {
            Ok(Reply::Document(keys)) => self.confirm(account, keys.as_deref()),
            Err(StoreError::Away(_)) => {
                if let Some(keys) = self.recall(account) {
                    metrics::counter!("muster_keys_recalled_total").increment(1);
                    return Ok(Reply::Document(Some(keys)));
                }
            }
            Ok(_) | Err(StoreError::Stale | StoreError::Failed(_)) => {}
        }
        reply
    }
}

#[async_trait]
impl Storage for CredentialCache {
    fn query(&self, query: Query) -> Pending<Reply> {
        let Query::Document(key) = &query else { return self.store.query(query) };
        if key.collection != collection::CREDENTIALS || self.known.memory.accounts_max == 0 {
            return self.store.query(query);
        }
        let (account, known) = (key.owner.clone(), self.known.clone());
        let (answer, pending) = Pending::channel();
        self.store.query(query).then(move |reply| answer.send(known.hear(&account, reply)));
        pending
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        // Logins in progress must notice a revoked token, too.
        let changes_access = |write: &&Write| match write {
            Write::RemoveField(key, _) => key.collection == collection::TOKENS,
            write => write.key().collection == collection::CREDENTIALS,
        };
        let accounts: Vec<Box<str>> =
            batch.writes.iter().filter(changes_access).map(|write| write.key().owner.clone()).collect();
        if accounts.is_empty() {
            return self.store.write(batch);
        }
        accounts.iter().for_each(|account| self.known.forget(account));
        let known = self.known.clone();
        let (answer, pending) = Pending::channel();
        self.store.write(batch).then(move |outcome| {
            // Once more, because an earlier question may have been answered meanwhile.
            for account in &accounts {
                known.forget(account);
                known.changed.get().into_iter().for_each(|changed| changed(account));
            }
            answer.send(outcome);
        });
        pending
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        self.store.register()
    }

    fn is_reachable(&self) -> bool {
        self.store.is_reachable()
    }

    fn waiting(&self) -> usize {
        self.store.waiting()
    }

    fn queue_state(&self) -> QueueState {
        self.store.queue_state()
    }

    async fn close(&self) {
        self.store.close().await;
    }
}

#[cfg(test)]
mod tests {
    use muster_store::Key;

    use super::*;
    use crate::{self as storage, contract};

    const LONG: Duration = Duration::from_secs(60);

    fn credential_cache(accounts_max: usize, time_max: Duration) -> (Arc<storage::Memory>, CredentialCache) {
        let store = Arc::new(storage::Memory::default());
        (store.clone(), CredentialCache::new(store, Remembered { accounts_max, time_max }))
    }

    fn key(account: &str) -> Key {
        Key::new(collection::CREDENTIALS, account)
    }

    fn put(account: &str, keys: &str) -> Batch {
        Batch::unfenced(vec![Write::Put(key(account), keys.into())])
    }

    async fn keys(store: &CredentialCache, account: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match store.query(Query::Document(key(account))).await? {
            Reply::Document(keys) => Ok(keys),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_store_whose_keys_are_remembered_is_a_store() {
        let (_, credential_cache) = credential_cache(10, LONG);
        contract::run(contract::holds(Arc::new(credential_cache)));
    }

    #[test]
    fn keys_seen_lately_are_known_while_the_store_is_away_and_no_others() {
        let (store, credential_cache) = credential_cache(10, LONG);
        contract::run(async {
            for account in ["romeo@x", "juliet@x", "nurse@x"] {
                credential_cache.write(put(account, "1")).await.unwrap();
            }
            keys(&credential_cache, "romeo@x").await.unwrap();
            keys(&credential_cache, "juliet@x").await.unwrap();
            // Earlier answers do not count after a write.
            credential_cache.write(put("juliet@x", "2")).await.unwrap();
            store.close().await;
            assert_eq!(keys(&credential_cache, "romeo@x").await, Ok(Some(b"1".to_vec())));
            assert!(keys(&credential_cache, "juliet@x").await.is_err(), "its keys have changed since");
            assert!(keys(&credential_cache, "nurse@x").await.is_err(), "it was not seen");
            credential_cache.known().forget("romeo@x");
            assert!(keys(&credential_cache, "romeo@x").await.is_err(), "another node has changed them");
        });
    }

    #[test]
    fn an_account_that_is_gone_is_forgotten_when_the_store_says_so() {
        let (store, credential_cache) = credential_cache(10, LONG);
        contract::run(async {
            credential_cache.write(put("romeo@x", "1")).await.unwrap();
            keys(&credential_cache, "romeo@x").await.unwrap();
            store.write(Batch::unfenced(vec![Write::Remove(key("romeo@x"))])).await.unwrap();
            assert_eq!(keys(&credential_cache, "romeo@x").await, Ok(None));
            store.close().await;
            assert!(keys(&credential_cache, "romeo@x").await.is_err());
        });
    }

    #[test]
    fn remembered_entries_are_limited_in_number_and_time() {
        let (store, credential_cache) = credential_cache(10, LONG);
        contract::run(async {
            for n in 0..100 {
                let account = format!("{n}@x");
                credential_cache.write(put(&account, "1")).await.unwrap();
                keys(&credential_cache, &account).await.unwrap();
            }
            store.close().await;
            assert!(keys(&credential_cache, "99@x").await.is_ok());
            assert!(keys(&credential_cache, "80@x").await.is_err());
            let shelves = credential_cache.known.shelves();
            assert!(shelves.young.len() + shelves.old.len() <= 10);
        });
        let (store, credential_cache) = self::credential_cache(10, Duration::ZERO);
        contract::run(async {
            credential_cache.write(put("romeo@x", "1")).await.unwrap();
            keys(&credential_cache, "romeo@x").await.unwrap();
            store.close().await;
            assert!(keys(&credential_cache, "romeo@x").await.is_err());
        });
    }

    #[test]
    fn changes_of_keys_are_broadcast() {
        let (_, credential_cache) = credential_cache(10, LONG);
        let told = Arc::new(Mutex::new(Vec::new()));
        let hears = told.clone();
        credential_cache.known().on_change(move |account| hears.lock().unwrap().push(account.to_owned()));
        contract::run(async {
            credential_cache.write(put("romeo@x", "1")).await.unwrap();
            credential_cache
                .write(Batch::unfenced(vec![Write::Put(Key::new("roster", "nurse@x"), vec![])]))
                .await
                .unwrap();
            credential_cache.write(Batch::unfenced(vec![Write::Remove(key("juliet@x"))])).await.unwrap();
        });
        assert_eq!(*told.lock().unwrap(), ["romeo@x", "juliet@x"]);
    }
}
