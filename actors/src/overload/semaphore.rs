//! Semaphores with a second limit for each key, so that one address or domain cannot take all permits.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use muster_cluster::hash64;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits the permits in total and for each key. It has no queue. Clones share the permits.
#[derive(Clone)]
pub struct KeyedSemaphore<K>(Arc<Mutex<Counts<K>>>);

struct Counts<K> {
    available: usize,
    per_key_max: usize,
    /// Has no entry for a key without permits.
    held: HashMap<K, usize>,
}

/// One permit of a [`KeyedSemaphore`]. Dropping it releases it.
pub struct Permit<K: Eq + Hash> {
    semaphore: KeyedSemaphore<K>,
    key: K,
}

impl<K: Clone + Eq + Hash> KeyedSemaphore<K> {
    /// A semaphore with these limits.
    pub fn new(total_max: usize, per_key_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Counts { available: total_max, per_key_max, held: HashMap::new() })))
    }

    /// Whether this key has a permit.
    pub fn is_held(&self, key: &K) -> bool {
        self.0.lock().held.contains_key(key)
    }

    /// A permit for this key. `None`: the key or the semaphore is at its limit.
    pub fn try_acquire(&self, key: K) -> Option<Permit<K>> {
        let mut counts = self.0.lock();
        let held = counts.held.get(&key).copied().unwrap_or_default();
        if counts.available == 0 || held >= counts.per_key_max {
            return None;
        }
        counts.available -= 1;
        counts.held.insert(key.clone(), held + 1);
        Some(Permit { semaphore: self.clone(), key })
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut counts = self.semaphore.0.lock();
        counts.available += 1;
        match counts.held.get_mut(&self.key) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(counts.held.remove(&self.key)),
        }
    }
}

/// Limits the permits in total and for each domain. Waiting domains take turns.
///
/// A request waits for a permit of its domain first. So the shared queue has only a few requests of each domain.
pub struct FairSemaphore {
    total: Arc<Semaphore>,
    per_domain_max: usize,
    /// By the hash of the name. Unused entries are removed before the table grows.
    domains: Mutex<HashMap<u64, Weak<Semaphore>>>,
}

/// One permit of a [`FairSemaphore`]. Dropping it releases it.
pub type FairPermit = [OwnedSemaphorePermit; 2];

impl FairSemaphore {
    /// A semaphore with these limits.
    pub fn new(total_max: usize, per_domain_max: usize) -> Self {
        let total = Arc::new(Semaphore::new(total_max.min(Semaphore::MAX_PERMITS)));
        Self { total, per_domain_max, domains: Mutex::default() }
    }

    /// Waits for a permit. The caller must limit the number of requests that wait.
    pub fn acquire(&self, domain: &str) -> impl Future<Output = FairPermit> + Send + use<> {
        let mut domains = self.domains.lock();
        if domains.len() == domains.capacity() {
            domains.retain(|_, own| own.strong_count() > 0);
        }
        let entry = domains.entry(hash64(domain.as_bytes())).or_default();
        let own = entry.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(self.per_domain_max)));
        *entry = Arc::downgrade(&own);
        let total = self.total.clone();
        async move {
            [own.acquire_owned().await, total.acquire_owned().await]
                .map(|it| it.expect("no semaphore is closed"))
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn acquire_all(semaphore: &KeyedSemaphore<u8>, key: u8) -> Vec<Permit<u8>> {
        std::iter::from_fn(|| semaphore.try_acquire(key)).collect()
    }

    #[test]
    fn each_key_and_the_total_are_limited() {
        let semaphore = KeyedSemaphore::new(10, 4);
        let permits = [1, 2, 3, 4].map(|key| acquire_all(&semaphore, key));
        assert_eq!(permits.each_ref().map(Vec::len), [4, 4, 2, 0]);
        drop(permits);
        assert_eq!(acquire_all(&semaphore, 4).len(), 4);
        assert!(semaphore.0.lock().held.is_empty());
    }

    #[test]
    fn a_domain_with_a_backlog_takes_neither_all_permits_nor_all_turns() {
        let semaphore = FairSemaphore::new(2, 1);
        let first = semaphore.acquire("a").now_or_never().unwrap();
        let mut backlog = [(); 9].map(|()| semaphore.acquire("a").boxed());
        assert!(backlog.iter_mut().all(|turn| turn.now_or_never().is_none()));
        let _second = semaphore.acquire("b").now_or_never().unwrap();
        let mut late = semaphore.acquire("c").boxed();
        assert!((&mut late).now_or_never().is_none());
        drop(first);
        assert!(backlog.iter_mut().all(|turn| turn.now_or_never().is_none()));
        assert!(late.now_or_never().is_some() && (&mut backlog[0]).now_or_never().is_some());
    }
}
