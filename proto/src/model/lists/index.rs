//! Keeps the search index and the count of a long list equal to the list. Any number of nodes can
//! do this at the same time.
//!
//! A node or an import calls [`update`] after it has written a list. [`check`] builds the index, and
//! finds the changes of a process that has died before its update.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::tables::{ROOM_OCCUPANTS, ROOMS};
use super::{COUNTED_MAX, LIST_ENTRIES, LIST_STATE, LIST_TERMS, entries, names, stored_count};
use crate::base::time::Timestamp;
use crate::model::profile::USER_SEARCH;
use crate::store::catalogue::{self, Flag};
use crate::store::{Codec, FieldRange, Key, Query, Store, StoreError, Write};

/// A searchable list with more fields than this gets an index.
const UNINDEXED_MAX: u64 = 1_000;
/// A list with more fields than this is checked only once an hour.
const CHECKED_AT_ONCE_MAX: u64 = 100_000;
/// The number of addresses that are compared at once.
const PAGE_SIZE: usize = 256;
/// A batch ends after the entry with which it reaches this number of writes.
const BATCH_WRITES_MAX: usize = 512;
/// An entry that keeps changing is written this many times. The writer of its last
/// change updates it again.
const ROUNDS_MAX: usize = 8;
/// The field of [`LIST_STATE`] with the [`IndexState`].
const INDEX: &str = "index";

/// The terms of some entries, by address.
type Terms = BTreeMap<String, BTreeSet<String>>;

/// The store of a node that maintains indexes.
pub trait ListWriter: Store {
    /// The current time.
    fn now(&self) -> Timestamp;
    /// Waits between two pages, so that requests of clients come first.
    fn pause(&self) -> impl Future<Output = ()>;
}

/// The state of an index that exists.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum IndexState {
    /// Changes are applied, but searches still read the list.
    Building,
    Complete,
}

/// The result of [`recount`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recount {
    /// The number of fields.
    pub count: u64,
    /// The list needs an index, and no node has begun it. [`check`] builds it.
    pub lacks_index: bool,
}

/// The list that a write to this map changes. The numbers of occupants belong to the list of rooms.
pub fn list_of(map: &Key) -> Key {
    let is_number = map.collection == ROOM_OCCUPANTS.name;
    Key::new(
        if is_number {
            ROOMS.name
        } else {
            map.collection
        },
        map.owner.clone(),
    )
}

/// The lists of a domain with this name and this conference domain.
pub fn lists_of(domain: &str, conference: &str) -> impl Iterator<Item = Key> {
    let indexed = catalogue::all().filter(|table| table.flags.contains(&Flag::Indexed));
    let lists = indexed
        .map(|table| table.name)
        .filter(|name| *name != ROOM_OCCUPANTS.name);
    lists.map(move |name| {
        Key::new(
            name,
            if name == ROOMS.name {
                conference
            } else {
                domain
            },
        )
    })
}

fn is_searchable(list: &Key) -> bool {
    [USER_SEARCH.name, ROOMS.name].contains(&list.collection)
}

async fn index_state(store: &impl Store, list: &Key) -> Result<Option<IndexState>, StoreError> {
    if is_searchable(list) {
        LIST_STATE
            .with(Codec::JSON)
            .get(&list.owner, INDEX)
            .read(store)
            .await
    } else {
        Ok(None)
    }
}

/// Whether searches can use the index of a list.
pub(super) async fn is_complete(store: &impl Store, list: &Key) -> Result<bool, StoreError> {
    Ok(index_state(store, list).await? == Some(IndexState::Complete))
}

/// Whether a [`check`] of this list is so costly that a change of the view must not cause it.
pub async fn is_very_long(store: &impl Store, list: &Key) -> bool {
    stored_count(store, list)
        .await
        .is_ok_and(|count| count > Some(CHECKED_AT_ONCE_MAX))
}

/// Counts the fields of a list, and stores the number if the list is long.
///
/// # Errors
/// The store failed.
pub async fn recount(store: &impl ListWriter, list: &Key) -> Result<Recount, StoreError> {
    let count = store
        .query(Query::Count(list.clone()))
        .await?
        .into_count()?;
    let wanted = Some(count).filter(|count| *count > COUNTED_MAX);
    if wanted != stored_count(store, list).await? {
        store
            .write(vec![LIST_STATE.set_or_remove(
                &list.owner,
                list.collection,
                wanted.as_ref(),
            )])
            .await?;
    }
    let needs_index = is_searchable(list) && count > UNINDEXED_MAX;
    Ok(Recount {
        count,
        lacks_index: needs_index && index_state(store, list).await?.is_none(),
    })
}

/// Counts a list, and compares each of its entries with the index. Builds the index of a long
/// list that has none.
///
/// # Errors
/// The store failed. The next call continues the work.
pub async fn check(store: &impl ListWriter, list: &Key) -> Result<(), StoreError> {
    let set = |new: IndexState| vec![LIST_STATE.with(Codec::JSON).set(&list.owner, INDEX, &new)];
    if recount(store, list).await?.lacks_index {
        store.write(set(IndexState::Building)).await?;
    }
    if index_state(store, list).await?.is_none() {
        return Ok(());
    }
    let mut after = String::new();
    loop {
        let range = FieldRange {
            after,
            limit: PAGE_SIZE,
            ..FieldRange::default()
        };
        let listed = names(store, list.clone(), range.clone(), false).await?;
        let indexed = LIST_ENTRIES.names(&list.owner, range).read(store).await?;
        let both = BTreeSet::from_iter(listed.into_iter().chain(indexed));
        let page = BTreeSet::from_iter(both.into_iter().take(PAGE_SIZE));
        let Some(last) = page.last() else { break };
        after = last.clone();
        update_page(store, list, page).await?;
        store.pause().await;
    }
    // The removal of a domain can have erased the index meanwhile.
    match index_state(store, list).await? {
        Some(IndexState::Building) => store.write(set(IndexState::Complete)).await,
        _ => Ok(()),
    }
}

/// Updates the terms of these addresses, if the list has an index.
///
/// # Errors
/// The store failed. The list then needs a [`check`].
pub async fn update(
    store: &impl ListWriter,
    list: &Key,
    addresses: BTreeSet<String>,
) -> Result<(), StoreError> {
    if index_state(store, list).await?.is_some() {
        for page in Vec::from_iter(addresses).chunks(PAGE_SIZE) {
            update_page(store, list, page.iter().cloned().collect()).await?;
        }
    }
    Ok(())
}

/// Writes the differences, and reads the entries again. If an entry has changed
/// meanwhile, the write can have undone the work of another node. So the next round
/// writes all terms of that entry.
async fn update_page(
    store: &impl ListWriter,
    list: &Key,
    mut addresses: BTreeSet<String>,
) -> Result<(), StoreError> {
    let mut written = Terms::new();
    let none = BTreeSet::new();
    for _ in 0..ROUNDS_MAX {
        let indexed = Terms::from_iter(
            LIST_ENTRIES
                .get_many(&list.owner, &addresses)
                .read(store)
                .await?,
        );
        let listed = entries::read(store, list, Some(&addresses), Some(store.now())).await?;
        let mut writes = vec![];
        for address in std::mem::take(&mut addresses) {
            let old = indexed.get(&address).unwrap_or(&none);
            let new = listed
                .get(&address)
                .map(|entry| entry.terms(list))
                .unwrap_or_default();
            match written.get(&address) {
                own if *old == new && own.is_none_or(|own| *own == new) => continue,
                Some(own) => writes.extend(replacement(list, &address, &(old | own), &none, &new)),
                None => writes.extend(replacement(list, &address, old, old, &new)),
            }
            written.insert(address.clone(), new);
            addresses.insert(address);
            if writes.len() >= BATCH_WRITES_MAX {
                store.write(std::mem::take(&mut writes)).await?;
            }
        }
        if !writes.is_empty() {
            store.write(writes).await?;
        }
        if addresses.is_empty() {
            break;
        }
    }
    Ok(())
}

/// The writes that give an address the terms `new`. The index may have the terms `possible`, and
/// has the terms `certain`.
fn replacement(
    list: &Key,
    address: &str,
    possible: &BTreeSet<String>,
    certain: &BTreeSet<String>,
    new: &BTreeSet<String>,
) -> Vec<Write> {
    let remove = |term| LIST_TERMS.remove(&list.owner, &format!("{term}{address}"));
    let add = |term| LIST_TERMS.set(&list.owner, &format!("{term}{address}"), &());
    let entry = LIST_ENTRIES.set_or_remove(
        &list.owner,
        address,
        Some(new).filter(|new| !new.is_empty()),
    );
    possible
        .difference(new)
        .map(remove)
        .chain(new.difference(certain).map(add))
        .chain([entry])
        .collect()
}
