//! A map with slots as keys. A view can move all slots, so the map is an array and
//! computes no hashes.

use muster_cluster::{Role, Slot};

use super::SlotKey;

/// A value for some slots. An empty map has no memory.
pub(crate) struct SlotMap<V> {
    entries: Vec<Option<Box<V>>>,
    len: usize,
}

/// Some slots.
pub(crate) type SlotSet = SlotMap<()>;

fn index_of((role, slot): SlotKey) -> usize {
    usize::from(slot.0) * Role::ALL.len() + role as usize
}

fn key_at(index: usize) -> SlotKey {
    (
        Role::ALL[index % Role::ALL.len()],
        Slot((index / Role::ALL.len()) as u16),
    )
}

impl<V> Default for SlotMap<V> {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            len: 0,
        }
    }
}

impl<V> SlotMap<V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn contains(&self, key: SlotKey) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn get(&self, key: SlotKey) -> Option<&V> {
        self.entries.get(index_of(key))?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, key: SlotKey) -> Option<&mut V> {
        self.entries.get_mut(index_of(key))?.as_deref_mut()
    }

    /// Returns the value of a slot, which gets the default value if it has none. The slot must be
    /// below [`Slot::COUNT`].
    pub(crate) fn add(&mut self, key: SlotKey) -> &mut V
    where
        V: Default,
    {
        self.entries
            .resize_with(usize::from(Slot::COUNT) * Role::ALL.len(), || None);

        let entry = &mut self.entries[index_of(key)];
        self.len += usize::from(entry.is_none());
        entry.get_or_insert_default()
    }

    pub(crate) fn remove(&mut self, key: SlotKey) {
        if self
            .entries
            .get_mut(index_of(key))
            .and_then(Option::take)
            .is_some()
        {
            self.len -= 1;
        }
        if self.is_empty() {
            self.entries = Vec::new();
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SlotKey, &V)> {
        self.entries
            .iter()
            .enumerate()
            .filter_map(|(index, it)| Some((key_at(index), it.as_deref()?)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (SlotKey, &mut V)> {
        self.entries
            .iter_mut()
            .enumerate()
            .filter_map(|(index, it)| Some((key_at(index), it.as_deref_mut()?)))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = SlotKey> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl FromIterator<SlotKey> for SlotSet {
    fn from_iter<I: IntoIterator<Item = SlotKey>>(keys: I) -> Self {
        let mut set = Self::default();
        for key in keys {
            set.add(key);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slots_of_each_role_are_separate_keys() {
        let keys = Role::ALL.map(|role| (role, Slot(Slot::COUNT - 1)));
        let mut set = SlotSet::from_iter(keys.into_iter().chain(keys));
        assert_eq!(Vec::from_iter(set.keys()), keys);
        assert!(!set.contains((Role::Sessions, Slot(u16::MAX))));

        for key in keys {
            assert!(!set.is_empty());
            set.remove(key);
        }
        assert!(set.is_empty());
    }
}
