//! A semaphore with a second limit for each key, so that one address or domain cannot take all permits.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex};

use super::lock;

/// Limits the permits in total and for each key. It has no queue. Clones share the permits.
#[derive(Clone)]
pub struct KeyedSemaphore<K>(Arc<Mutex<Counts<K>>>);

struct Counts<K> {
    available: usize,
    /// `None`: the limit of a key is the number of available permits.
    per_key_max: Option<usize>,
    /// Has no entry for a key without permits.
    held: HashMap<K, usize>,
}

/// One permit of a [`KeyedSemaphore`]. Dropping it releases it.
pub struct Permit<K: Eq + Hash> {
    semaphore: KeyedSemaphore<K>,
    key: K,
}

impl<K: Clone + Eq + Hash> KeyedSemaphore<K> {
    /// A semaphore with a fixed limit for each key.
    pub fn new(total_max: usize, per_key_max: usize) -> Self {
        Self::with(total_max, Some(per_key_max))
    }

    /// A semaphore in which a key can hold as many permits as are still available. So one key gets half of them at most.
    pub fn fair(total_max: usize) -> Self {
        Self::with(total_max, None)
    }

    fn with(available: usize, per_key_max: Option<usize>) -> Self {
        Self(Arc::new(Mutex::new(Counts { available, per_key_max, held: HashMap::new() })))
    }

    /// A permit for this key. `None`: the key or the semaphore is at its limit.
    pub fn try_acquire(&self, key: K) -> Option<Permit<K>> {
        let mut counts = lock(&self.0);
        let held = counts.held.get(&key).copied().unwrap_or_default();
        if counts.available == 0 || held >= counts.per_key_max.unwrap_or(counts.available) {
            return None;
        }
        counts.available -= 1;
        counts.held.insert(key.clone(), held + 1);
        Some(Permit { semaphore: self.clone(), key })
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut counts = lock(&self.semaphore.0);
        counts.available += 1;
        match counts.held.get_mut(&self.key) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(counts.held.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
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
        assert!(lock(&semaphore.0).held.is_empty());
    }

    #[test]
    fn no_key_takes_all_permits_of_a_fair_semaphore() {
        let semaphore = KeyedSemaphore::fair(100);
        let permits = [1, 2, 3].map(|key| acquire_all(&semaphore, key));
        assert_eq!(permits.each_ref().map(Vec::len), [50, 25, 13]);
        drop(permits);
        assert_eq!(acquire_all(&semaphore, 4).len(), 50);
    }
}
