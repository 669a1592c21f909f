//! Handles the answers of the store in the order of the queries.
//!
//! One future waits for the oldest query. Actix polls all futures of an actor whenever the actor wakes, and a busy session has
//! many pending queries.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{self, Poll, ready};

use actix::{AsyncContext, Context};
use muster_proto::store::{Reply, StoreError};

use super::{EntityActor, EntityKind};
use crate::runtime::executor::PollFn;

type Answer = Result<Reply, StoreError>;
type Continuation<M> = Box<dyn FnOnce(Answer, &mut EntityActor<M>, &mut Context<EntityActor<M>>)>;

/// The queries whose answers are not handled yet, in order.
pub(super) struct PendingQueries<M: EntityKind>(VecDeque<PendingQuery<M>>);

struct PendingQuery<M: EntityKind> {
    answer: Pin<Box<dyn Future<Output = Answer>>>,
    then: Continuation<M>,
}

impl<M: EntityKind> EntityActor<M> {
    /// Calls `then` with the answer, after the answers to all earlier queries.
    pub(super) fn push_query(
        &mut self,
        answer: impl Future<Output = Answer> + 'static,
        then: impl FnOnce(Answer, &mut Self, &mut Context<Self>) + 'static,
        ctx: &mut Context<Self>,
    ) {
        // The future runs for as long as the queue exists, also while the queue is empty.
        let queries = self.queries.get_or_insert_with(|| {
            ctx.spawn(PollFn(Self::poll_queries));
            Box::new(PendingQueries(VecDeque::new()))
        });
        queries.0.push_back(PendingQuery { answer: Box::pin(answer), then: Box::new(then) });
    }

    fn poll_queries(&mut self, ctx: &mut Context<Self>, task: &mut task::Context<'_>) -> Poll<()> {
        while let Some(queries) = &mut self.queries
            && let Some(first) = queries.0.front_mut()
        {
            let answer = ready!(first.answer.as_mut().poll(task));
            if let Some(query) = queries.0.pop_front() {
                (query.then)(answer, self, ctx);
            }
        }
        self.queries = None;
        Poll::Ready(())
    }
}
