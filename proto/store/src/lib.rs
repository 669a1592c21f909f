//! The interface of the store, as data: three shapes (document, map, log), queries and writes.
//!
//! This crate does no I/O, so the state machines of `muster_proto` can use it. The back ends in
//! `muster_storage` execute the queries and writes, and see only names and bytes.
//!
//! Begin with `Query` and `Write`. Then read [`table!`], with which a feature declares a typed
//! table that builds its queries and writes. `catalogue` lists all tables, for example for
//! backups and removals.

pub mod catalogue;
pub mod collection;
pub mod conversation;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use muster_wire::byte_list;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, de::Error};

pub use tables::{Codec, Document, Field, Log, Map, Pages, Select, Store, Typed, TypedShape};

/// A named set of records of one shape, one record for each owner.
pub type Collection = &'static str;

/// The owner of the records that a cluster has once.
pub const CLUSTER: &str = "cluster";

/// The key of a stored document, map or log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Key {
    /// The collection.
    #[serde(deserialize_with = "deserialize_collection")]
    pub collection: Collection,
    /// The owner: a bare JID or a domain. Its slot decides where the data is stored and which
    /// node may write it.
    pub owner: Box<str>,
}

/// The maximum number of unknown collection names. They come from newer versions, and stay
/// in memory for ever.
const UNKNOWN_COLLECTIONS_MAX: usize = 256;

/// Reads the name of a collection. An unknown name is interned, because writes from newer versions
/// must still be executed.
fn deserialize_collection<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Collection, D::Error> {
    static NEWER: Mutex<Vec<Collection>> = Mutex::new(Vec::new());
    let name = String::deserialize(deserializer)?;
    if let Some(known) = catalogue::find(&name) {
        return Ok(known.name);
    }
    let mut newer = NEWER.lock();
    if let Some(known) = newer.iter().find(|known| **known == name) {
        return Ok(known);
    }
    if newer.len() >= UNKNOWN_COLLECTIONS_MAX {
        return Err(D::Error::custom("too many unknown collections"));
    }
    newer.push(name.leak());
    Ok(newer[newer.len() - 1])
}

impl Key {
    /// The key of the record that `owner` has in this collection.
    pub fn new(collection: Collection, owner: impl Into<Box<str>>) -> Self {
        Self {
            collection,
            owner: owner.into(),
        }
    }

    /// The tag of an entry of this log. A store finds the entries with one tag without reading the
    /// others. Only archives of accounts have tags, one for each contact.
    pub fn tag(&self, entry: &[u8]) -> Option<u32> {
        (self.collection == collection::ARCHIVE).then(|| conversation::of_entry(&self.owner, entry))
    }
}

/// A query to the store. Answers arrive in the order of one owner's queries and writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The value of a document.
    Document(Key),
    /// A field of a map, answered as [`Reply::Document`].
    Field(Key, String),
    /// Some fields of a map, answered as [`Reply::Map`]. A field that does not
    /// exist is missing there.
    Fields(Key, BTreeSet<String>),
    /// All fields of a map.
    Map(Key),
    /// Names of the fields of a map, answered as [`Reply::Map`] with empty values.
    Names(Key, FieldRange),
    /// As [`Query::Names`], in descending order. [`FieldRange::after`] refers to that order.
    NamesBackwards(Key, FieldRange),
    /// Entries of a log.
    Page(Key, Page),
    /// Entries of a log with this tag ([`Key::tag`]). A store without an index
    /// of tags answers with all entries.
    Tagged(Key, Page, u32),
    /// The number of fields of a map or entries of a log.
    Count(Key),
    /// The size of some entries of a log. The store reads them all, so ask for a
    /// few thousand at once.
    Size(Key, Page),
    /// Entries of an archive that can match a search: all that match, and some others. A store
    /// without a full-text index answers with all entries. This query does not cross links.
    #[serde(skip)]
    Search(Key, Page, Arc<Search>),
}

/// A full-text search. An entry matches if its text contains all terms, also as
/// parts of longer words.
#[derive(Debug)]
pub struct Search {
    /// The terms. They contain no white space.
    pub terms: Vec<String>,
    /// Returns the text of an entry. Stores keep an index of the results, so all searches of a log
    /// must use the same function.
    pub text_of: fn(&[u8]) -> String,
}

impl Search {
    /// Whether the text of an entry contains all terms.
    pub fn matches(&self, entry: &[u8]) -> bool {
        let text = (self.text_of)(entry);
        self.terms.iter().all(|term| text.contains(term))
    }
}

impl PartialEq for Search {
    fn eq(&self, other: &Self) -> bool {
        self.terms == other.terms
    }
}

impl Eq for Search {}

/// A range of the entries of a log. The reply has them in ascending order of id, also
/// if `newest` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Only entries with a greater id.
    pub after: Option<u64>,
    /// Only entries with a smaller id.
    pub before: Option<u64>,
    /// The maximum number of results.
    pub limit: usize,
    /// Whether the limit keeps the newest entries instead of the oldest.
    pub newest: bool,
}

/// The size of some entries of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Their number.
    pub entries: u64,
    /// The bytes of their values.
    pub bytes: u64,
    /// The lowest id, or 0 if there are none.
    pub first: u64,
    /// The highest id, or 0 if there are none.
    pub last: u64,
}

impl Size {
    /// The size of these entries, in rising order of id. Each is an id and the bytes of its value.
    pub fn of(entries: impl IntoIterator<Item = (u64, usize)>) -> Self {
        entries
            .into_iter()
            .fold(Self::default(), |size, (id, bytes)| Self {
                entries: size.entries + 1,
                bytes: size.bytes + bytes as u64,
                first: if size.entries == 0 { id } else { size.first },
                last: id,
            })
    }

    /// Adds the size of later entries.
    pub fn extend(&mut self, later: Self) {
        *self = Self {
            entries: self.entries + later.entries,
            bytes: self.bytes + later.bytes,
            first: if self.entries == 0 {
                later.first
            } else {
                self.first
            },
            last: self.last.max(later.last),
        };
    }
}

/// A range of the fields of a map, in the order of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldRange {
    /// Only names with this prefix.
    pub prefix: String,
    /// Only names that come after this one.
    pub after: String,
    /// The maximum number of results.
    pub limit: usize,
}

impl FieldRange {
    /// Whether a name lies in the range. The limit is ignored.
    pub fn contains(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) && (self.after.is_empty() || name > self.after.as_str())
    }

    /// The lower bound of the names, and their upper bound, which is excluded.
    pub fn bounds(&self, is_backwards: bool) -> (Bound<&str>, String) {
        // No name contains U+10FFFF, so this bound sorts after all names with the prefix.
        let start = Bound::Included(self.prefix.as_str());
        let end = format!("{}\u{10ffff}", self.prefix);
        match (self.after.is_empty(), is_backwards) {
            (false, true) => (start, end.min(self.after.clone())),
            (false, false) if self.after >= self.prefix => (Bound::Excluded(&self.after), end),
            _ => (start, end),
        }
    }

    /// The reply to [`Query::Names`] or [`Query::NamesBackwards`] for a map in memory.
    pub fn select<V>(&self, map: &BTreeMap<String, V>, is_backwards: bool) -> Reply {
        let (start, end) = self.bounds(is_backwards);
        if matches!(start, Bound::Included(name) | Bound::Excluded(name) if name >= end.as_str()) {
            return Reply::Map(vec![]);
        }
        let names = map.range::<str, _>((start, Bound::Excluded(end.as_str())));
        let names = names.map(|(name, _)| (name.clone(), vec![]));
        Reply::Map(if is_backwards {
            names.rev().take(self.limit).collect()
        } else {
            names.take(self.limit).collect()
        })
    }
}

/// An answer of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A write is durable.
    Done,
    /// A document or a field, if there is one.
    Document(Option<Vec<u8>>),
    /// Fields in order of their names.
    Map(Vec<(String, Vec<u8>)>),
    /// Entries in rising order of id.
    Page(Vec<(u64, Vec<u8>)>),
    /// A number.
    Count(u64),
    /// A size.
    Size(Size),
}

impl Reply {
    /// The value of a document or a field, if it exists.
    pub fn document(&self) -> Option<&[u8]> {
        if let Self::Document(value) = self {
            value.as_deref()
        } else {
            None
        }
    }
}

/// A change to the store. All are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// Sets a document.
    Put(Key, #[serde(with = "byte_list")] Vec<u8>),
    /// Sets one field of a map.
    SetField(Key, String, #[serde(with = "byte_list")] Vec<u8>),
    /// Removes one field of a map.
    RemoveField(Key, String),
    /// Adds an entry to a log. Ids rise (microseconds since 1970, made unique by the owner)
    /// and stay below 2^53.
    Append(Key, u64, #[serde(with = "byte_list")] Vec<u8>),
    /// Removes the entries of a log up to and including this id.
    Trim(Key, u64),
    /// Removes one entry of a log.
    RemoveEntry(Key, u64),
    /// Removes a whole document, map or log.
    Remove(Key),
    /// Sets a document if it has the expected value. The other writes of the batch take
    /// effect in both cases.
    Swap(Box<Swap>),
    /// A condition: the batch fails with [`StoreError::Stale`] unless the document has this value.
    /// Conditions precede the other writes of their batch. They do not cross links.
    #[serde(skip)]
    Require(Key, Vec<u8>),
}

/// An atomic compare-and-set of a document. The writer reads the document afterwards
/// to learn the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Swap {
    /// The document.
    pub key: Key,
    /// The value that the document must have. `None`: the document must not exist.
    pub expected: Option<Vec<u8>>,
    /// The new value.
    pub value: Vec<u8>,
}

impl Write {
    /// A compare-and-set: see [`Swap`].
    pub fn swap(key: Key, expected: Option<Vec<u8>>, value: Vec<u8>) -> Self {
        Self::Swap(Box::new(Swap {
            key,
            expected,
            value,
        }))
    }

    /// Whether this is a [`Write::Require`].
    pub fn is_condition(&self) -> bool {
        matches!(self, Self::Require(..))
    }

    /// The key that the write changes.
    pub fn key(&self) -> &Key {
        match self {
            Self::Put(key, _)
            | Self::SetField(key, ..)
            | Self::RemoveField(key, _)
            | Self::Append(key, ..)
            | Self::Trim(key, _)
            | Self::RemoveEntry(key, _)
            | Self::Require(key, _)
            | Self::Remove(key) => key,
            Self::Swap(swap) => &swap.key,
        }
    }
}

impl Query {
    /// The key of the query.
    pub fn key(&self) -> &Key {
        match self {
            Self::Document(key)
            | Self::Field(key, _)
            | Self::Fields(key, _)
            | Self::Map(key)
            | Self::Names(key, _)
            | Self::NamesBackwards(key, _)
            | Self::Page(key, _)
            | Self::Tagged(key, ..)
            | Self::Search(key, ..)
            | Self::Size(key, _)
            | Self::Count(key) => key,
        }
    }
}

/// The reason why a request to the store failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store cannot be reached, or its queue is full. Trying again later may help.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// A newer owner of the slot has written, or a [`Write::Require`] has failed.
    /// The writer must stop.
    #[error("the slot or the lock has a newer owner")]
    Stale,
    /// The store answered with an error.
    #[error("the store failed: {0}")]
    Failed(String),
    /// A value of this table cannot be decoded. The log names its owner.
    #[error("a stored value of the table {0} is damaged")]
    Damaged(Collection),
}

/// The state of a queue of writes, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QueueState {
    /// The store accepts writes.
    #[default]
    Normal,
    /// The store does not accept writes, and the queue has room.
    Stalled,
    /// The queue has reached its limit. New messages are refused.
    Full,
    /// The queue has reached twice its limit. Everything that can cause a write is refused,
    /// except for leaving.
    Overfull,
}
