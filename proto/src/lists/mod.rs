//! Searches and counts in the lists of a domain, at a cost that does not depend on their length.
//!
//! Accounts and rooms write only the lists ([`collection::LISTS`]). The nodes derive an index and a count from each long list
//! ([`index`]). A short list has neither, and is read whole. The index only yields candidates: a [`Search`] checks each in the list.

mod entries;
pub mod index;
mod search;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::entries::{Entry, Occupants, has_word};
pub use self::search::{Filter, Matches, RoomFilter, Search};
use crate::store::{FieldRange, Key, Query, Reply, StoreError, collection};

/// A list with more fields than this gets a stored count.
const COUNTED_MAX: u64 = 10_000;

/// The queries of a store.
pub trait ListReader: Sync {
    /// Answers a query.
    fn query(&self, query: Query) -> impl Future<Output = Result<Reply, StoreError>> + Send;
}

/// A question about a list that takes several queries of the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListQuery {
    /// A search. [`Search::matches`] reads the reply.
    Search(Box<Search>),
    /// The number of fields of a list as [`Reply::Count`]. It can be outdated: see [`stored_count`].
    Count(Key),
}

impl ListQuery {
    /// Answers the question from one store.
    ///
    /// # Errors
    /// The store failed.
    pub async fn answer(self, store: &impl ListReader) -> Result<Reply, StoreError> {
        match self {
            Self::Search(search) => search.run(store).await,
            Self::Count(list) => match stored_count(store, &list).await? {
                Some(count) => Ok(Reply::Count(count)),
                None => store.query(Query::Count(list)).await,
            },
        }
    }
}

/// The number of fields of a long list at its last count: see [`index::recount`].
/// `None`: the list is short, and the caller must count. A quota always counts, because other processes can have added any number.
///
/// # Errors
/// The store failed.
pub async fn stored_count(store: &impl ListReader, list: &Key) -> Result<Option<u64>, StoreError> {
    state(store, &list.owner, list.collection).await
}

fn state_key(owner: &str) -> Key {
    Key::new(collection::LIST_STATE, owner)
}

/// A field of [`collection::LIST_STATE`].
async fn state<T: serde::de::DeserializeOwned>(
    store: &impl ListReader,
    owner: &str,
    name: &str,
) -> Result<Option<T>, StoreError> {
    let reply = store.query(Query::Field(state_key(owner), name.to_owned())).await?;
    Ok(if let Reply::Document(Some(json)) = reply { serde_json::from_slice(&json).ok() } else { None })
}

async fn fields(store: &impl ListReader, query: Query) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
    Ok(if let Reply::Map(fields) = store.query(query).await? { fields } else { vec![] })
}

async fn names(
    store: &impl ListReader,
    key: Key,
    range: FieldRange,
    is_backwards: bool,
) -> Result<Vec<String>, StoreError> {
    let query = if is_backwards { Query::NamesBackwards(key, range) } else { Query::Names(key, range) };
    Ok(fields(store, query).await?.into_iter().map(|(name, _)| name).collect())
}
