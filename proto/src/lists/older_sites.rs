//! Searches between this site and a site of record version 10, which knows no [`ListQuery`] and reads whole lists.
//!
//! This module and [`SiteRead::words`] can go when sites of version 10 are no longer supported.

use super::{Filter, ListQuery, ListReader, Search};
use crate::machine::Read;
use crate::site::reads::SiteRead;
use crate::store::{Key, Query, Reply, StoreError, collection};

/// The number of users that an older site gets for a search.
const MATCHES_MAX: usize = 1_000;

/// The replies of an older site, as a store without an index and without a stored count.
struct Replies(Vec<(Query, Reply)>);

impl ListReader for Replies {
    fn query(&self, query: Query) -> impl Future<Output = Result<Reply, StoreError>> + Send {
        let known = self.0.iter().find(|(asked, _)| *asked == query);
        std::future::ready(Ok(known.map_or(Reply::Document(None), |(_, reply)| reply.clone())))
    }
}

/// Answers a question from the lists of an older site. `read` asks that site.
///
/// # Errors
/// A read has failed.
pub async fn ask<F>(question: ListQuery, read: impl Fn(SiteRead) -> F) -> Result<Reply, StoreError>
where
    F: Future<Output = Result<Reply, StoreError>>,
{
    let (queries, words) = match &question {
        ListQuery::Count(list) => (vec![Query::Count(list.clone())], vec![]),
        ListQuery::Search(search) => {
            let map = |name| Query::Map(Key::new(name, search.owner.as_str()));
            match &search.filter {
                Filter::Users(words) => (vec![map(collection::DIRECTORY)], words.clone()),
                Filter::PublicRooms => (vec![map(collection::ROOMS)], vec![]),
                Filter::Rooms(_) => (vec![map(collection::ROOMS), map(collection::ROOM_OCCUPANTS)], vec![]),
            }
        }
    };
    let mut replies = Replies(vec![]);
    for query in queries {
        let reply = read(SiteRead { read: Read::Store(query.clone()), words: words.clone() }).await?;
        replies.0.push((query, reply));
    }
    question.answer(&replies).await
}

/// Answers an older site with the matching fields of a domain's [`collection::DIRECTORY`].
///
/// # Errors
/// The store failed.
pub async fn find_users(
    store: &impl ListReader,
    domain: &str,
    words: Vec<(String, String)>,
) -> Result<Reply, StoreError> {
    let (owner, filter) = (domain.to_owned(), Filter::Users(words));
    let search = Search { owner, filter, after: String::new(), is_backwards: false, limit: MATCHES_MAX };
    let found = search.matches(search.run(store).await?).entries;
    Ok(Reply::Map(found.into_iter().map(|(_, entry)| (entry.address, entry.json)).collect()))
}
