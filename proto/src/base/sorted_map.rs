//! A map for data that exists many times and rarely changes. A `BTreeMap` of the same entries needs
//! up to twice the memory.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A vector that is sorted by key. An insertion or a removal takes linear time. It is
/// serialised as a map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SortedMap<K, V>(Vec<(K, V)>);

impl<K: Ord, V> SortedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// All entries, in order of their keys.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// The entries with greater keys. `None`: all entries.
    pub(crate) fn after(&self, key: Option<&K>) -> &[(K, V)] {
        &self.0[self.0.partition_point(|entry| Some(&entry.0) <= key)..]
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.0
            .binary_search_by(|entry| entry.0.borrow().cmp(key))
            .ok()
            .map(|index| &self.0[index].1)
    }

    /// Returns the replaced value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.index_of(&key) {
            Ok(index) => Some(std::mem::replace(&mut self.0[index].1, value)),
            Err(index) => {
                if self.0.len() == self.0.capacity() {
                    self.0.reserve_exact(1 + self.0.len() / 8);
                }
                self.0.insert(index, (key, value));
                None
            }
        }
    }

    /// Returns the removed value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.index_of(key).ok().map(|index| self.0.remove(index).1)
    }

    /// Removes the values of the selected keys, while the result is iterated.
    pub fn extract_if(&mut self, is_selected: impl Fn(&K) -> bool) -> impl Iterator<Item = V> {
        self.0
            .extract_if(.., move |(key, _)| is_selected(key))
            .map(|(_, value)| value)
    }

    fn index_of(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|entry| entry.0.cmp(key))
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K, V> From<BTreeMap<K, V>> for SortedMap<K, V> {
    fn from(map: BTreeMap<K, V>) -> Self {
        let mut entries = Vec::with_capacity(map.len());
        entries.extend(map);
        Self(entries)
    }
}

impl<K: Ord + Serialize, V: Serialize> Serialize for SortedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for SortedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::<K, V>::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sorted_map_behaves_like_a_tree() {
        let mut map = SortedMap::<u32, u32>::default();
        let mut tree = BTreeMap::new();
        for step in 0..200 {
            let key = step * 7 % 23;
            match step % 3 {
                0 => assert_eq!(map.remove(&key), tree.remove(&key)),
                _ => assert_eq!(map.insert(key, step), tree.insert(key, step)),
            }
            assert_eq!(map.get(&key), tree.get(&key));
            assert_eq!(map.after(Some(&key)).len(), tree.range(key + 1..).count());
        }
        assert_eq!(
            serde_json::to_string(&map).unwrap(),
            serde_json::to_string(&tree).unwrap()
        );
    }

    #[test]
    fn a_decoded_map_is_sorted_and_has_no_spare_capacity() {
        let map: SortedMap<u32, u32> = serde_json::from_str(r#"{"2":0,"1":0,"2":5}"#).unwrap();
        assert_eq!(
            (map.after(None), map.0.capacity()),
            (&[(1, 0), (2, 5)][..], 2)
        );
    }
}
