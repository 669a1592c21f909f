//! A store in memory, for tests. It is also the simplest reference of a store's behaviour.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use async_trait::async_trait;
use muster_cluster::{Epoch, MemoryRegister, Slot, ViewRegister};
use muster_store::{Collection, FieldRange, Key, Page, Query, Reply, Size, StoreError, Write};
use parking_lot::{Mutex, MutexGuard};

use super::scan::{Position, Record};
use super::{Backend, Batch, BatchId, Pending, Storage, compression, slots};

/// A store in memory.
#[derive(Debug, Default)]
pub struct Memory {
    state: Mutex<State>,
    register: Arc<MemoryRegister>,
}

type RecordKey = (Collection, Box<str>);

#[derive(Clone, Debug, Default)]
struct State {
    documents: HashMap<RecordKey, Vec<u8>>,
    maps: HashMap<RecordKey, BTreeMap<String, Vec<u8>>>,
    logs: HashMap<RecordKey, BTreeMap<u64, Vec<u8>>>,
    epochs: HashMap<Slot, Epoch>,
    batch_numbers: HashMap<(Slot, u64), u64>,
    closed: bool,
}

#[async_trait]
impl Storage for Memory {
    fn query(&self, query: Query) -> Pending<Reply> {
        let state = self.state();
        Pending::ready(state.check_open().map(|()| state.query(query)))
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        let mut state = self.state();
        Pending::ready(state.check_open().and_then(|()| state.write(None, batch)))
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        self.register.clone()
    }

    fn is_reachable(&self) -> bool {
        !self.state().closed
    }

    fn waiting(&self) -> usize {
        0
    }

    async fn close(&self) {
        self.state().closed = true;
    }
}

impl Backend for Memory {
    fn write_once(&self, batch_id: BatchId, batch: Arc<Batch>) -> Pending<()> {
        let mut state = self.state();
        Pending::ready(
            state
                .check_open()
                .and_then(|()| state.write(Some(batch_id), Arc::unwrap_or_clone(batch))),
        )
    }
}

impl Memory {
    /// Replaces all records and fencing epochs with those of another store. The register stays.
    pub fn copy_from(&self, other: &Memory) {
        let copy = other.state().clone();
        *self.state() = copy;
    }

    /// Visits every record, in no particular order.
    pub fn scan(&self, visit: &mut dyn FnMut(Record<'_>)) {
        let state = self.state();
        let mut visit = |(collection, owner): &RecordKey, position: Position<'_>, value: &[u8]| {
            visit(Record {
                collection,
                owner,
                position,
                value,
            });
        };

        for (key, value) in state.documents.iter() {
            visit(key, Position::Document, value);
        }
        for (key, map) in &state.maps {
            for (name, value) in map.iter() {
                visit(key, Position::Field(name), value);
            }
        }
        for (key, log) in &state.logs {
            for (id, value) in log.iter() {
                visit(key, Position::Entry(*id), value);
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn check_open(&self) -> Result<(), StoreError> {
        if self.closed {
            Err(StoreError::Unavailable("it was closed".to_owned()))
        } else {
            Ok(())
        }
    }

    fn query(&self, query: Query) -> Reply {
        match query {
            Query::Document(key) => Reply::Document(self.documents.get(&record_key(key)).cloned()),
            Query::Field(key, field) => Reply::Document(
                self.maps
                    .get(&record_key(key))
                    .and_then(|map| map.get(&field))
                    .cloned(),
            ),
            Query::Fields(key, names) => {
                let map = self.maps.get(&record_key(key));
                let field = |name: String| map?.get(&name).cloned().map(|value| (name, value));
                Reply::Map(names.into_iter().filter_map(field).collect())
            }
            Query::Map(key) => Reply::Map(
                self.maps
                    .get(&record_key(key))
                    .into_iter()
                    .flatten()
                    .map(|(k, v)| (k.clone(), v.clone()))
                    .collect(),
            ),
            Query::Names(key, names) => self.names(key, &names, false),
            Query::NamesBackwards(key, names) => self.names(key, &names, true),
            Query::Page(key, page) | Query::Search(key, page, _) => {
                Reply::Page(self.page(&record_key(key), &page, |_| true))
            }
            Query::Tagged(key, page, tag) => {
                let is_wanted =
                    |value: &[u8]| compression::tag(&key, value).is_none_or(|found| found == tag);
                Reply::Page(self.page(&record_key(key.clone()), &page, is_wanted))
            }
            Query::Size(key, page) => {
                let entries = self.page(&record_key(key), &page, |_| true);
                Reply::Size(Size::of(
                    entries.iter().map(|(id, value)| (*id, value.len())),
                ))
            }
            Query::Count(key) => {
                let place = record_key(key);
                let fields = self.maps.get(&place).map_or(0, BTreeMap::len);
                let entries = self.logs.get(&place).map_or(0, BTreeMap::len);
                Reply::Count((fields + entries) as u64)
            }
        }
    }

    fn names(&self, key: Key, names: &FieldRange, is_backwards: bool) -> Reply {
        self.maps
            .get(&record_key(key))
            .map_or(Reply::Map(vec![]), |map| names.select(map, is_backwards))
    }

    /// The entries of a log that lie within the bounds of `page` and that `is_wanted` accepts.
    fn page(
        &self,
        place: &RecordKey,
        page: &Page,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Vec<(u64, Vec<u8>)> {
        let within = self
            .logs
            .get(place)
            .into_iter()
            .flatten()
            .filter(|(id, _)| page.after.is_none_or(|after| **id > after))
            .filter(|(id, _)| page.before.is_none_or(|before| **id < before))
            .filter(|(_, value)| is_wanted(value));

        let mut entries: Vec<_> = within.map(|(id, value)| (*id, value.clone())).collect();
        if page.newest {
            entries.drain(..entries.len().saturating_sub(page.limit));
        } else {
            entries.truncate(page.limit);
        }
        entries
    }

    /// Applies a batch, unless it is a repetition, its epoch is old, or a condition fails.
    fn write(&mut self, batch_id: Option<BatchId>, batch: Batch) -> Result<(), StoreError> {
        // A repeated batch succeeds even if its epoch is old by now, so this check comes first.
        let touched = slots::of_batch(&batch);
        if let (Some(batch_id), Some(first)) = (batch_id, touched.first())
            && self
                .batch_numbers
                .get(&(*first, batch_id.writer))
                .is_some_and(|number| *number >= batch_id.number)
        {
            return Ok(());
        }

        if let Some(fence) = batch.fence {
            let seen = self.epochs.entry(fence.slot).or_default();
            if fence.epoch < *seen {
                return Err(StoreError::Stale);
            }
            *seen = fence.epoch;
        }

        if batch
            .conditions()
            .any(|(key, value)| self.documents.get(&record_key(key.clone())) != Some(value))
        {
            return Err(StoreError::Stale);
        }

        for write in batch.writes {
            self.apply(write);
        }

        if let Some(batch_id) = batch_id {
            self.batch_numbers.extend(
                touched
                    .iter()
                    .map(|slot| ((*slot, batch_id.writer), batch_id.number)),
            );
        }
        Ok(())
    }

    fn apply(&mut self, write: Write) {
        match write {
            Write::Put(key, value) => {
                self.documents.insert(record_key(key), value);
            }
            Write::Swap(swap) => {
                let place = record_key(swap.key);
                if self.documents.get(&place) == swap.expected.as_ref() {
                    self.documents.insert(place, swap.value);
                }
            }
            Write::SetField(key, field, value) => {
                self.maps
                    .entry(record_key(key))
                    .or_default()
                    .insert(field, value);
            }
            Write::RemoveField(key, field) => {
                self.maps.entry(record_key(key)).or_default().remove(&field);
            }
            Write::Append(key, id, value) => {
                self.logs
                    .entry(record_key(key))
                    .or_default()
                    .insert(id, value);
            }
            Write::Trim(key, id) => {
                self.logs
                    .entry(record_key(key))
                    .or_default()
                    .retain(|entry, _| *entry > id);
            }
            Write::RemoveEntry(key, id) => {
                self.logs.entry(record_key(key)).or_default().remove(&id);
            }
            Write::Require(..) => {}
            Write::Remove(key) => {
                let place = record_key(key);
                self.documents.remove(&place);
                self.maps.remove(&place);
                self.logs.remove(&place);
            }
        }
    }
}

fn record_key(key: Key) -> RecordKey {
    (key.collection, key.owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract;

    #[test]
    fn memory_holds_the_contract() {
        contract::run(contract::backend_holds(Arc::new(Memory::default())));
    }
}
