//! Searches and counts in the lists of a domain, at a cost that does not depend on their length.
//!
//! Accounts and rooms write only the lists ([`crate::store::catalogue::Flag::Indexed`]). The nodes
//! derive an index and a count from each long list ([`index`]). A short list has neither, and is
//! read whole. The index only yields candidates: a [`Search`] checks each in the list.

mod entries;
pub mod index;
mod search;
mod tables;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use jid::BareJid;
use serde::{Deserialize, Serialize};

pub use self::entries::{Entry, Occupants, has_word};
pub use self::search::{Filter, Matches, RoomFilter, Search};
pub use self::tables::{ACCOUNTS, DISABLED, Listing, ROOM_OCCUPANTS, ROOMS};
use crate::model::node_memberships::{Affiliation, PUBSUB_MEMBERSHIPS};
use crate::store::{FieldRange, Key, Query, Reply, Select, Store, StoreError, table};

table! {
    /// The size of each long list by its name, and the state of the search index.
    pub LIST_STATE: Map<str, u64> = "list-state", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
    /// The search index. Each field is a term and an address.
    pub LIST_TERMS: Map<str, ()> = "list-terms", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false, flags: [Paged];
    /// The terms of each address in the index.
    pub LIST_ENTRIES: Map<str, BTreeSet<String>> = "list-entries", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false, flags: [Paged];
}

/// A list with more fields than this gets a stored count.
const COUNTED_MAX: u64 = 10_000;

/// A question about a list that takes several queries of the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListQuery {
    /// A search. [`Search::matches`] reads the reply.
    Search(Box<Search>),
    /// The number of fields of a list as [`Reply::Count`]. It can be outdated:
    /// see [`stored_count`].
    Count(Key),
    /// Whether a user is an owner or a publisher of the publish-subscribe node with this entity, as
    /// [`Reply::Count`]. Other sites may ask this, but may not read the user's memberships.
    Publishes(#[serde(with = "crate::wire::VariantSince::<12>")] (BareJid, BareJid)),
}

impl ListQuery {
    /// See [`ListQuery::Count`].
    pub fn count(list: Key) -> Select<u64, Self> {
        Select::new(Self::Count(list), Reply::into_count)
    }

    /// See [`ListQuery::Publishes`].
    pub(crate) fn publishes(user: BareJid, node: BareJid) -> Select<bool, Self> {
        Select::new(Self::Publishes((user, node)), Reply::into_count).map(|count| count > 0)
    }

    /// Answers the question from one store.
    ///
    /// # Errors
    /// The store failed.
    pub async fn answer(self, store: &impl Store) -> Result<Reply, StoreError> {
        match self {
            Self::Search(search) => search.run(store).await,
            Self::Count(list) => match stored_count(store, &list).await? {
                Some(count) => Ok(Reply::Count(count)),
                None => store.query(Query::Count(list)).await,
            },
            Self::Publishes((user, node)) => {
                let membership = PUBSUB_MEMBERSHIPS.get(&user, &node).read(store).await?;
                let publishes =
                    membership.is_some_and(|it| it.affiliation >= Affiliation::PublishOnly);
                Ok(Reply::Count(publishes.into()))
            }
        }
    }
}

/// The number of fields of a long list at its last count: see [`index::recount`]. `None`: the
/// list is short, and the caller must count. A quota always counts, because other processes can
/// have added any number.
///
/// # Errors
/// The store failed.
pub async fn stored_count(store: &impl Store, list: &Key) -> Result<Option<u64>, StoreError> {
    LIST_STATE
        .get(&list.owner, list.collection)
        .read(store)
        .await
}

async fn names(
    store: &impl Store,
    key: Key,
    range: FieldRange,
    is_backwards: bool,
) -> Result<Vec<String>, StoreError> {
    let query = if is_backwards {
        Query::NamesBackwards(key, range)
    } else {
        Query::Names(key, range)
    };
    Ok(store
        .query(query)
        .await?
        .into_map()?
        .into_iter()
        .map(|(name, _)| name)
        .collect())
}
