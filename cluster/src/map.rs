//! Hash maps with a random key for each process. A simulation uses a fixed key, so that it can repeat the order of
//! iteration.

use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};
use std::sync::OnceLock;

use crate::simulation;

/// As the standard library's.
pub type HashMap<K, V> = std::collections::HashMap<K, V, KeyedHasher>;
/// As the standard library's.
pub type HashSet<K> = std::collections::HashSet<K, KeyedHasher>;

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
