//! The queries of one request, which one thread answers together.

use muster_store::{Query, Reply, StoreError};
use rusqlite::Connection;

use super::super::pending::AnswerSender;
use super::statements;

/// Queries of one slot, with the sender for their answer.
pub(super) enum Queries {
    /// See [`crate::Storage::query`].
    One(Query, AnswerSender<Reply>),
    /// See [`crate::Storage::query_all`].
    Several(Vec<Query>, AnswerSender<Vec<Reply>>),
}

impl Queries {
    /// The queries, in order.
    pub(super) fn all(&self) -> &[Query] {
        match self {
            Self::One(query, _) => std::slice::from_ref(query),
            Self::Several(queries, _) => queries,
        }
    }

    /// Reads one reply for each query.
    pub(super) fn execute(&self, connection: &Connection) -> rusqlite::Result<Vec<Reply>> {
        self.all().iter().map(|query| statements::query(connection, query)).collect()
    }

    /// Sends the result of [`Queries::execute`] to the caller.
    pub(super) fn answer(self, replies: Result<Vec<Reply>, StoreError>) {
        match self {
            Self::One(_, answer) => answer.send(replies.map(|mut replies| replies.remove(0))),
            Self::Several(_, answer) => answer.send(replies),
        }
    }
}
