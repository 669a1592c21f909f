//! A store in memory, for tests: documents, maps and logs as they are, and failures on demand.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::accounts::finish;
use crate::accounts::stored;
use crate::lists::index::{self, ListWriter};
use crate::machine::{Read, Timestamp};
use crate::store::catalogue::Table;
use crate::store::{Collection, Key, Page, Query, Reply, Select, Size, Store, StoreError, Write};

/// A store in memory.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    values: BTreeMap<(Collection, Box<str>), StoredValue>,
    /// Whether every query and write fails with [`StoreError::Unavailable`].
    pub is_unavailable: bool,
    /// The number of batches that were written.
    pub batches: usize,
    cost: Arc<Mutex<QueryCost>>,
}

/// The work of some queries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryCost {
    /// The number of queries.
    pub queries: usize,
    /// The fields and entries that were returned or counted.
    pub records: u64,
    /// The bytes of the returned names and values.
    pub bytes: usize,
}

impl QueryCost {
    fn add(&mut self, reply: &Reply) {
        let (records, bytes) = match reply {
            Reply::Done => (0, 0),
            Reply::Document(value) => (1, value.as_ref().map_or(0, Vec::len)),
            Reply::Map(all) => (
                all.len() as u64,
                all.iter().map(|(name, it)| name.len() + it.len()).sum(),
            ),
            Reply::Page(all) => (
                all.len() as u64,
                all.iter().map(|(_, value)| value.len()).sum(),
            ),
            Reply::Count(count) => (*count, 0),
            Reply::Size(size) => (size.entries, 0),
        };
        *self = Self {
            queries: self.queries + 1,
            records: self.records + records,
            bytes: self.bytes + bytes,
        };
    }
}

/// A store for searches and exports.
pub struct ReadOnly<'a>(pub &'a MemoryStore);

impl Store for ReadOnly<'_> {
    async fn query(&self, query: Query) -> Result<Reply, StoreError> {
        self.0.query(&query)
    }

    async fn write(&self, _: Vec<Write>) -> Result<(), StoreError> {
        panic!("a search writes nothing")
    }
}

/// A store for the maintenance of indexes, and the time.
struct IndexedStore<'a>(Mutex<&'a mut MemoryStore>, Timestamp);

impl Store for IndexedStore<'_> {
    async fn query(&self, query: Query) -> Result<Reply, StoreError> {
        MemoryStore::query(&self.0.lock(), &query)
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        self.0.lock().write(&writes).map(drop)
    }
}

impl ListWriter for IndexedStore<'_> {
    fn now(&self) -> Timestamp {
        self.1
    }

    async fn pause(&self) {}
}

/// A stored document, map or log.
#[derive(Clone, Debug)]
enum StoredValue {
    Document(Vec<u8>),
    Map(BTreeMap<String, Vec<u8>>),
    Log(BTreeMap<u64, Vec<u8>>),
}

impl MemoryStore {
    /// Answers a query of a machine. This store is the provider of all accounts.
    ///
    /// # Errors
    /// As [`MemoryStore::query`].
    pub fn read(&self, read: Read) -> Result<Reply, StoreError> {
        match read {
            Read::Store(query) => self.query(&query),
            Read::Accounts(query) => self.query(&stored::query(query)),
            Read::List(query) => finish(query.answer(&ReadOnly(self))),
        }
    }

    /// The work of the queries since the last call.
    pub fn take_cost(&self) -> QueryCost {
        std::mem::take(&mut self.cost.lock())
    }

    /// Runs [`index::check`] for a list, as a node does in the background.
    ///
    /// # Errors
    /// As [`MemoryStore::query`].
    pub fn check_list(&mut self, list: &Key, now: Timestamp) -> Result<(), StoreError> {
        finish(index::check(&IndexedStore(Mutex::new(self), now), list))
    }

    /// Answers a query.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] if it was told to fail.
    pub fn query(&self, query: &Query) -> Result<Reply, StoreError> {
        self.check_available()?;
        let key = query.key();
        let stored = self.values.get(&(key.collection, key.owner.clone()));
        let reply = match (query, stored) {
            (Query::Document(_), Some(StoredValue::Document(value))) => {
                Reply::Document(Some(value.clone()))
            }
            (Query::Field(_, name), Some(StoredValue::Map(fields))) => {
                Reply::Document(fields.get(name).cloned())
            }
            (Query::Document(_) | Query::Field(..), _) => Reply::Document(None),
            (Query::Map(_), Some(StoredValue::Map(fields))) => Reply::Map(
                fields
                    .iter()
                    .map(|(name, value)| (name.clone(), value.clone()))
                    .collect(),
            ),
            (Query::Names(_, names), Some(StoredValue::Map(fields))) => names.select(fields, false),
            (Query::NamesBackwards(_, names), Some(StoredValue::Map(fields))) => {
                names.select(fields, true)
            }
            (Query::Fields(_, names), Some(StoredValue::Map(fields))) => {
                let wanted = names.iter().filter_map(|name| fields.get_key_value(name));
                Reply::Map(
                    wanted
                        .map(|(name, value)| (name.clone(), value.clone()))
                        .collect(),
                )
            }
            (
                Query::Map(_) | Query::Fields(..) | Query::Names(..) | Query::NamesBackwards(..),
                _,
            ) => Reply::Map(vec![]),
            (Query::Page(_, page), Some(StoredValue::Log(entries))) => {
                Reply::Page(read_page(entries, page, |_| true))
            }
            (Query::Tagged(_, page, tag), Some(StoredValue::Log(entries))) => {
                Reply::Page(read_page(entries, page, |value| {
                    key.tag(value) == Some(*tag)
                }))
            }
            (Query::Search(_, page, search), Some(StoredValue::Log(entries))) => {
                Reply::Page(read_page(entries, page, |value| search.matches(value)))
            }
            (Query::Page(..) | Query::Tagged(..) | Query::Search(..), _) => Reply::Page(vec![]),
            (Query::Size(_, page), Some(StoredValue::Log(entries))) => Reply::Size(Size::of(
                read_page(entries, page, |_| true)
                    .iter()
                    .map(|(id, value)| (*id, value.len())),
            )),
            (Query::Size(..), _) => Reply::Size(Size::default()),
            (Query::Count(_), Some(StoredValue::Map(fields))) => Reply::Count(fields.len() as u64),
            (Query::Count(_), Some(StoredValue::Log(entries))) => {
                Reply::Count(entries.len() as u64)
            }
            (Query::Count(_), _) => Reply::Count(0),
        };
        self.cost.lock().add(&reply);
        Ok(reply)
    }

    /// Does all the writes, or none.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] if it was told to fail.
    pub fn write(&mut self, writes: &[Write]) -> Result<Reply, StoreError> {
        self.check_available()?;
        for write in writes {
            if let Write::Require(key, value) = write
                && self.query(&Query::Document(key.clone()))?.document() != Some(value)
            {
                return Err(StoreError::Stale);
            }
        }

        self.persist(writes);
        Ok(Reply::Done)
    }

    /// Performs writes that are repeated until they succeed.
    pub fn persist(&mut self, writes: &[Write]) {
        self.batches += 1;
        for write in writes.iter() {
            self.write_one(write);
        }
    }

    fn check_available(&self) -> Result<(), StoreError> {
        if self.is_unavailable {
            Err(StoreError::Unavailable("a test says so".into()))
        } else {
            Ok(())
        }
    }

    fn write_one(&mut self, write: &Write) {
        let key = (write.key().collection, write.key().owner.clone());
        match write {
            Write::Put(_, value) => {
                self.values
                    .insert(key, StoredValue::Document(value.clone()));
            }
            Write::SetField(_, name, value) => {
                self.fields(key).insert(name.clone(), value.clone());
            }
            Write::RemoveField(_, name) => {
                self.fields(key).remove(name);
            }
            Write::Append(_, id, value) => {
                self.entries(key).insert(*id, value.clone());
            }
            Write::Trim(_, id) => self.entries(key).retain(|entry, _| entry > id),
            Write::RemoveEntry(_, id) => {
                self.entries(key).remove(id);
            }
            Write::Swap(swap) => {
                if Self::query(self, &Query::Document(swap.key.clone()))
                    == Ok(Reply::Document(swap.expected.clone()))
                {
                    self.values
                        .insert(key, StoredValue::Document(swap.value.clone()));
                }
            }
            Write::Require(..) => {}
            Write::Remove(_) => {
                self.values.remove(&key);
            }
        }
    }

    fn fields(&mut self, key: (Collection, Box<str>)) -> &mut BTreeMap<String, Vec<u8>> {
        match self
            .values
            .entry(key.clone())
            .or_insert_with(|| StoredValue::Map(BTreeMap::new()))
        {
            StoredValue::Map(fields) => fields,
            StoredValue::Document(_) | StoredValue::Log(_) => panic!("{key:?} is not a map"),
        }
    }

    fn entries(&mut self, key: (Collection, Box<str>)) -> &mut BTreeMap<u64, Vec<u8>> {
        match self
            .values
            .entry(key.clone())
            .or_insert_with(|| StoredValue::Log(BTreeMap::new()))
        {
            StoredValue::Log(entries) => entries,
            StoredValue::Document(_) | StoredValue::Map(_) => panic!("{key:?} is not a log"),
        }
    }

    /// The writes that recreate the content of the store.
    pub fn writes(&self) -> Vec<Write> {
        let of = |((collection, owner), stored): (&(Collection, Box<str>), &StoredValue)| {
            let key = || Key::new(collection, owner.clone());
            match stored {
                StoredValue::Document(value) => vec![Write::Put(key(), value.clone())],
                StoredValue::Map(fields) => {
                    let field = |(name, value): (&String, &Vec<u8>)| {
                        Write::SetField(key(), name.clone(), value.clone())
                    };
                    fields.iter().map(field).collect()
                }
                StoredValue::Log(entries) => entries
                    .iter()
                    .map(|(id, value)| Write::Append(key(), *id, value.clone()))
                    .collect(),
            }
        };
        self.values.iter().flat_map(of).collect()
    }

    /// Sets a document.
    pub fn put(&mut self, collection: Collection, owner: &str, value: &[u8]) {
        self.write_one(&Write::Put(Key::new(collection, owner), value.to_vec()));
    }

    /// Sets the stored bytes of a field.
    pub fn set_field(
        &mut self,
        table: &Table,
        owner: &str,
        field: &str,
        value: impl Into<Vec<u8>>,
    ) {
        self.write_one(&Write::SetField(
            table.key(owner),
            field.to_owned(),
            value.into(),
        ));
    }

    /// Runs a typed query. Panics if the query fails.
    pub fn select<T>(&self, select: Select<T>) -> T {
        Self::query(self, &select.query)
            .and_then(select.decode)
            .expect("the query succeeds")
    }

    /// Whether anything is stored there.
    pub fn has(&self, collection: Collection, owner: &str) -> bool {
        match self.values.get(&(collection, owner.into())) {
            None => false,
            Some(StoredValue::Document(_)) => true,
            Some(StoredValue::Map(fields)) => !fields.is_empty(),
            Some(StoredValue::Log(entries)) => !entries.is_empty(),
        }
    }
}

fn read_page(
    entries: &BTreeMap<u64, Vec<u8>>,
    page: &Page,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Vec<(u64, Vec<u8>)> {
    let inside = |id: &u64| {
        page.after.is_none_or(|after| *id > after) && page.before.is_none_or(|before| *id < before)
    };
    let found = entries
        .iter()
        .filter(|(id, value)| inside(id) && is_wanted(value));
    let skipped = if page.newest {
        found.clone().count().saturating_sub(page.limit)
    } else {
        0
    };
    found
        .skip(skipped)
        .take(page.limit)
        .map(|(id, value)| (*id, value.clone()))
        .collect()
}
