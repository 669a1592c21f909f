//! Hash maps with a random key for each process. A simulation uses a fixed key, so that it can
//! repeat the order of iteration.

use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;

use crate::simulation;

/// As the standard library's.
pub type HashMap<K, V> = std::collections::HashMap<K, V, KeyedHasher>;
/// As the standard library's.
pub type HashSet<K> = std::collections::HashSet<K, KeyedHasher>;
/// A faster map for numbers that only nodes choose, such as incarnations. Its hash has no secret
/// key, so a client must have no influence on these numbers.
pub type IdMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;

static KEY: OnceLock<u64> = OnceLock::new();

/// Hashes with the key of the process, or with a fixed key in a simulation.
#[derive(Clone, Copy, Debug)]
pub struct KeyedHasher(u64);

impl Default for KeyedHasher {
    fn default() -> Self {
        // The standard library draws its keys at random.
        let key = || *KEY.get_or_init(|| RandomState::new().hash_one(0_u8));
        Self(if simulation::is_active() { 0 } else { key() })
    }
}

impl BuildHasher for KeyedHasher {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.0);
        hasher
    }
}

/// A map or set whose hash does not depend on its order. The model checker recognises
/// states by their hashes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unordered<C>(C);

impl<C> Deref for Unordered<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.0
    }
}

impl<C> DerefMut for Unordered<C> {
    fn deref_mut(&mut self) -> &mut C {
        &mut self.0
    }
}

impl<K: Hash + Ord, V: Hash> Hash for Unordered<HashMap<K, V>> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut entries = Vec::from_iter(&self.0);
        entries.sort_unstable_by_key(|(key, _)| *key);
        entries.hash(hasher);
    }
}

impl<K: Hash + Ord> Hash for Unordered<HashSet<K>> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut keys = Vec::from_iter(&self.0);
        keys.sort_unstable();
        keys.hash(hasher);
    }
}
