//! Notes the writes to the lists of domains ([`Flag::Indexed`]), so that a node can
//! update their indexes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use muster_store::catalogue::{Flag, has_flag};
use muster_store::{Key, Write};
use parking_lot::Mutex;

use super::{Batch, Pending, Storage, layer};

/// The number of names that are noted for one list.
const NAMES_MAX: usize = 50_000;

/// The names of the written fields of each list. `None`: there were too many.
pub type ListChanges = HashMap<Key, Option<BTreeSet<String>>>;

/// A store that implements [`Storage::take_list_changes`].
pub(super) struct WatchedLists<S> {
    store: S,
    changes: Arc<Mutex<ListChanges>>,
}

impl<S> WatchedLists<S> {
    pub(super) fn new(store: S) -> Self {
        Self {
            store,
            changes: Arc::default(),
        }
    }
}

/// The list and the field that a write changes. `None`: the write changes no indexed list.
fn list_field(write: &Write) -> Option<(Key, String)> {
    let (Write::SetField(key, name, _) | Write::RemoveField(key, name)) = write else {
        return None;
    };
    has_flag(key.collection, Flag::Indexed).then(|| (key.clone(), name.clone()))
}

/// Adds written fields to `changes`. A list with more than [`NAMES_MAX`] names becomes `None`.
fn note(changes: &mut ListChanges, fields: Vec<(Key, String)>) {
    for (key, name) in fields {
        let names = changes.entry(key).or_insert_with(|| Some(BTreeSet::new()));
        names.take_if(|names| {
            names.insert(name);
            names.len() > NAMES_MAX
        });
    }
}

impl<S: Storage> layer::Layer for WatchedLists<S> {
    fn inner(&self) -> &dyn Storage {
        &self.store
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        let fields: Vec<_> = batch.writes.iter().filter_map(list_field).collect();
        if fields.is_empty() {
            return self.store.write(batch);
        }

        let changes = self.changes.clone();
        let (answer, pending) = Pending::channel();
        // A write that has failed can still have taken effect.
        self.store.write(batch).then(move |written| {
            note(&mut changes.lock(), fields);
            answer.send(written);
        });
        pending
    }

    fn take_list_changes(&self) -> ListChanges {
        std::mem::take(&mut self.changes.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Memory, contract};

    #[test]
    fn only_fields_of_lists_are_noted_and_their_number_is_limited() {
        let store = WatchedLists::new(Memory::default());
        let rooms = Key::new("rooms", "x");
        let write =
            |writes| contract::run(async { store.write(Batch::unfenced(writes)).await.unwrap() });
        write(vec![
            Write::SetField(rooms.clone(), "a".into(), vec![]),
            Write::RemoveField(rooms.clone(), "b".into()),
            Write::SetField(Key::new("roster", "x"), "c".into(), vec![]),
        ]);
        assert_eq!(
            store.take_list_changes(),
            [(rooms.clone(), Some(["a".into(), "b".into()].into()))].into()
        );
        assert!(store.take_list_changes().is_empty());
        write(
            (0..NAMES_MAX + 2)
                .map(|number| Write::RemoveField(rooms.clone(), number.to_string()))
                .collect(),
        );
        assert_eq!(store.take_list_changes(), [(rooms.clone(), None)].into());
    }
}
