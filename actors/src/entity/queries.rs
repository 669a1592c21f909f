//! Handles the answers of the store in the order of the queries.
//!
//! One future waits for the first of them: Actix polls all futures of an actor whenever the actor wakes, and a busy session has many open
//! questions.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{self, Poll, ready};

use actix::{ActorFuture, Context};
use muster_proto::store::{Reply, StoreError};

use super::{EntityActor, EntityKind};

type Answer = Result<Reply, StoreError>;
type Continuation<M> = Box<dyn FnOnce(Answer, &mut EntityActor<M>, &mut Context<EntityActor<M>>)>;

/// The queries whose answers are not handled yet, in order. Takes 8 bytes while there are none.
pub(super) struct PendingQueries<M: EntityKind>(Option<Box<QueryQueue<M>>>);

struct QueryQueue<M: EntityKind>(VecDeque<PendingQuery<M>>);

impl<M: EntityKind> Default for PendingQueries<M> {
    fn default() -> Self {
        Self(None)
    }
}

impl<M: EntityKind> PendingQueries<M> {
    /// Adds a question. Returns whether it is the first, so that [`QueriesFuture`] must be spawned.
    pub(super) fn add(&mut self, question: PendingQuery<M>) -> bool {
        let is_first = self.0.is_none();
        self.0.get_or_insert_with(|| Box::new(QueryQueue(VecDeque::new()))).0.push_back(question);
        is_first
    }

    fn first(&mut self) -> Option<&mut PendingQuery<M>> {
        self.0.as_mut()?.0.front_mut()
    }

    fn remove_first(&mut self) {
        if let Some(open) = &mut self.0 {
            open.0.pop_front();
        }
    }
}

/// A query that waits for its answer.
pub(super) struct PendingQuery<M: EntityKind> {
    answer: Pin<Box<dyn Future<Output = Answer>>>,
    then: Option<Continuation<M>>,
}

impl<M: EntityKind> PendingQuery<M> {
    /// Calls `then` with the answer.
    pub(super) fn new(
        answer: impl Future<Output = Answer> + 'static,
        then: impl FnOnce(Answer, &mut EntityActor<M>, &mut Context<EntityActor<M>>) + 'static,
    ) -> Self {
        Self { answer: Box::pin(answer), then: Some(Box::new(then)) }
    }
}

/// Ends when all queries are answered. An actor has one while it has pending queries.
pub(super) struct QueriesFuture;

impl<M: EntityKind> ActorFuture<EntityActor<M>> for QueriesFuture {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        owner: &mut EntityActor<M>,
        ctx: &mut Context<EntityActor<M>>,
        task: &mut task::Context<'_>,
    ) -> Poll<()> {
        while let Some(question) = owner.questions.first() {
            let answer = ready!(question.answer.as_mut().poll(task));
            if let Some(then) = question.then.take() {
                then(answer, owner, ctx);
            }
            // Until here the question shows those that are asked meanwhile that this future exists.
            owner.questions.remove_first();
        }
        owner.questions = PendingQueries::default();
        Poll::Ready(())
    }
}
