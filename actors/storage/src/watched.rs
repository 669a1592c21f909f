//! Notes the writes to the lists of domains ([`collection::LISTS`]), so that a node can update their indexes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use muster_store::{Key, Write, collection};
use parking_lot::Mutex;

use super::{Batch, Pending, Storage};

/// The number of names that are noted for one list.
const NAMES_MAX: usize = 50_000;

/// The names of the written fields of each list. `None`: there were too many.
pub type ListChanges = HashMap<Key, Option<BTreeSet<String>>>;

/// The changes that [`Storage::take_list_changes`] has not returned yet.
#[derive(Default)]
pub(super) struct WatchedLists(Arc<Mutex<ListChanges>>);

impl WatchedLists {
    /// Writes a batch, and notes its fields of lists when the store has answered.
    pub(super) fn write(&self, store: &dyn Storage, batch: Batch) -> Pending<()> {
        let fields: Vec<_> = batch.writes.iter().filter_map(list_field).collect();
        if fields.is_empty() {
            return store.write(batch);
        }
        let (changes, (answer, pending)) = (self.0.clone(), Pending::channel());
        // A write that has failed can still have taken effect.
        store.write(batch).then(move |written| {
            note(&mut changes.lock(), fields);
            answer.send(written);
        });
        pending
    }

    pub(super) fn take(&self) -> ListChanges {
        std::mem::take(&mut self.0.lock())
    }
}

fn list_field(write: &Write) -> Option<(Key, String)> {
    let (Write::SetField(key, name, _) | Write::RemoveField(key, name)) = write else { return None };
    collection::LISTS.contains(&key.collection).then(|| (key.clone(), name.clone()))
}

fn note(changes: &mut ListChanges, fields: Vec<(Key, String)>) {
    for (key, name) in fields {
        let names = changes.entry(key).or_insert_with(|| Some(BTreeSet::new()));
        names.take_if(|names| {
            names.insert(name);
            names.len() > NAMES_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CompressedArchives, Memory, contract};

    #[test]
    fn only_fields_of_lists_are_noted_and_their_number_is_limited() {
        let (store, rooms) =
            (CompressedArchives::new(Arc::new(Memory::default()), false), Key::new("rooms", "x"));
        let write = |writes| contract::run(async { store.write(Batch::unfenced(writes)).await.unwrap() });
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
            (0..NAMES_MAX + 2).map(|number| Write::RemoveField(rooms.clone(), number.to_string())).collect(),
        );
        assert_eq!(store.take_list_changes(), [(rooms.clone(), None)].into());
    }
}
