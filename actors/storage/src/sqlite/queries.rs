//! The queries of one request, which one thread answers together.

use muster_store::{Query, Reply, StoreError};
use rusqlite::Connection;

use super::super::pending::{AnswerSender, abandoned};
use super::statements;

/// Queries of one slot, with the sender for their answer.
pub(super) enum Queries {
    /// See [`crate::Storage::query`].
    One(Query, AnswerSender<Reply>),
    /// See [`crate::Storage::query_all`].
    Several(Vec<Query>, AnswerSender<Vec<Reply>>),
}

impl Queries {
    /// The queries, in order. There are none if the caller has gone.
    pub(super) fn all(&self) -> &[Query] {
        match self {
            Self::One(query, answer) if !answer.is_abandoned() => std::slice::from_ref(query),
            Self::Several(queries, answer) if !answer.is_abandoned() => queries,
            Self::One(..) | Self::Several(..) => &[],
        }
    }

    /// Reads one reply for each query.
    pub(super) fn execute(&self, connection: &Connection) -> rusqlite::Result<Vec<Reply>> {
        self.all()
            .iter()
            .map(|query| statements::query(connection, query))
            .collect()
    }

    /// Sends the result of [`Queries::execute`] to the caller.
    pub(super) fn answer(self, replies: Result<Vec<Reply>, StoreError>) {
        match self {
            Self::One(_, answer) => {
                answer.send(replies.and_then(|mut replies| replies.pop().ok_or_else(abandoned)))
            }
            Self::Several(_, answer) => answer.send(replies.and_then(|it| {
                if it.is_empty() {
                    Err(abandoned())
                } else {
                    Ok(it)
                }
            })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Pending, contract};

    #[test]
    fn a_query_is_not_executed_after_its_caller_has_gone() {
        // This database has no tables, so each execution fails.
        let connection = Connection::open_in_memory().unwrap();
        let (answer, pending) = Pending::channel();
        let queries = Queries::One(Query::Document(contract::document("a@x")), answer);
        assert!(queries.execute(&connection).is_err());
        drop(pending);
        assert_eq!(queries.execute(&connection), Ok(vec![]));
        queries.answer(Ok(vec![]));
    }
}
