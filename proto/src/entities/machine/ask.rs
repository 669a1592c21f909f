//! The questions of a machine to its node. The answer to each question starts another step.

use std::any::Any;
use std::marker::PhantomData;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::{Effect, Machine, Step, Then};
use crate::model::accounts::{AccountError, AccountQuery, Operation, Outcome};
use crate::model::lists::{ListQuery, Search};
use crate::model::push::DirectPush;
use crate::model::rules::block_lists::ListEvent;
use crate::model::runtime_settings::{NodeBroadcast, OnlineUsers};
use crate::model::sasl::Credentials;
use crate::model::site::reads::Gathered;
use crate::store::{Query, StoreError};

/// How often a repeated operation tries again while the account is locked. Each attempt waits five
/// seconds, so together they outlast the lock of a dead node.
const LOCK_WAITS_MAX: u8 = 13;

/// A query for the store or for the provider of accounts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Read {
    /// For the store.
    Store(Query),
    /// For the provider of the domain's accounts.
    Accounts(AccountQuery),
    /// For a list of a domain in the store, and its index.
    List(ListQuery),
}

impl From<ListQuery> for Read {
    fn from(query: ListQuery) -> Self {
        Self::List(query)
    }
}

impl From<Query> for Read {
    fn from(query: Query) -> Self {
        Self::Store(query)
    }
}

impl From<AccountQuery> for Read {
    fn from(query: AccountQuery) -> Self {
        Self::Accounts(query)
    }
}

impl From<Search> for Read {
    fn from(search: Search) -> Self {
        Self::List(ListQuery::Search(Box::new(search)))
    }
}

/// Work for the node, with the type of its answer. Answers arrive in any order, and a new owner
/// does not repeat the work.
pub enum Ask {
    /// Derive keys from a password, on a thread for slow work.
    DeriveKeys(Box<str>, ReplyTo<Credentials>),
    /// Run an operation on an account, at the site that has its data.
    Operate(BareJid, Operation, ReplyTo<Outcome>),
    /// Broadcast a message to the nodes of all sites. The answer is the number of nodes that have
    /// not confirmed it in time.
    Broadcast(NodeBroadcast, ReplyTo<usize>),
    /// Pass a notification of a shared block list to the nodes that store the list.
    ChangeList(ListEvent, ReplyTo<()>),
    /// Count the accounts of a domain that are online, on all nodes.
    CountOnlineUsers(Box<str>, ReplyTo<OnlineUsers>),
    /// Read from the stores of several sites. Only a failure of the own store, or of the one site
    /// that has the data, is an error.
    Gather(Read, ReplyTo<Result<Gathered, StoreError>>),
    /// Start to send a notification. The outcome arrives as a stanza, so a slow service does not
    /// keep the entity from moving.
    Push(Box<DirectPush>, ReplyTo<()>),
}

/// The only source of an [`Answer`]. It makes the compiler check that an [`Ask`] gets a
/// value of type `A`.
pub struct ReplyTo<A>(PhantomData<A>);

/// The value for the continuation of an [`Ask`].
pub struct Answer(Box<dyn Any + Send>);

impl<A: Send + 'static> ReplyTo<A> {
    /// Answers the question.
    pub fn answer(self, value: A) -> Answer {
        Answer(Box::new(value))
    }
}

impl<M: Machine> Step<'_, M> {
    /// Asks the node, and continues with its answer.
    ///
    /// # Panics
    /// The continuation panics if the node passes the answer to another kind of question.
    pub fn ask<A: 'static, F>(&mut self, ask: impl FnOnce(ReplyTo<A>) -> Ask, then: F)
    where
        F: FnOnce(&mut M, A, &mut Step<'_, M>) + Send + 'static,
    {
        let then: Then<M, Answer> = self.continuation(|machine, Answer(value), step| {
            let value = value
                .downcast::<A>()
                .expect("the answer comes from this question");
            then(machine, *value, step);
        });

        self.out
            .effects
            .push(Effect::Ask(Box::new(ask(ReplyTo(PhantomData))), then));
    }

    /// Runs an operation on an account, and continues with `then`.
    pub fn operate<F>(&mut self, account: BareJid, operation: Operation, then: F)
    where
        F: FnOnce(&mut M, Outcome, &mut Step<'_, M>) + Send + 'static,
    {
        if self.begin_write() {
            self.operate_again(account, operation, LOCK_WAITS_MAX, Box::new(then))
        } else {
            self.ask(|to| Ask::Operate(account, operation, to), then)
        }
    }

    /// Repeats an operation that a former owner has begun.
    ///
    /// That owner may have died while it held the account's lock, so a busy account is tried again
    /// up to `waits` times. It may also have completed the operation. So a creation succeeds if the
    /// account exists, and a closure succeeds if the account is gone. Their callers have checked
    /// the account before the first attempt. Other outcomes are passed on unchanged.
    fn operate_again(
        &mut self,
        account: BareJid,
        operation: Operation,
        waits: u8,
        then: Then<M, Outcome>,
    ) {
        let address = account.clone();
        let attempt = operation.clone();
        let ask = |to| Ask::Operate(address, attempt, to);

        self.ask(ask, move |machine, outcome: Outcome, step| {
            match (&operation, outcome) {
                // A session gets one attempt. A later one could overwrite the change that has ended
                // the session meanwhile.
                (Operation::SetPassword { by: Some(_), .. }, outcome) => {
                    then(machine, outcome, step)
                }
                (_, Err(AccountError::Busy)) if waits > 0 => {
                    step.operate_again(account, operation, waits - 1, then)
                }
                (Operation::Create(_), Err(AccountError::Exists))
                | (Operation::Close, Err(AccountError::Unknown)) => then(machine, Ok(()), step),
                (_, outcome) => then(machine, outcome, step),
            }
        });
    }

    /// Derives keys from a password, and continues with `then`.
    pub fn derive_keys<F>(&mut self, password: impl Into<Box<str>>, then: F)
    where
        F: FnOnce(&mut M, Credentials, &mut Step<'_, M>) + Send + 'static,
    {
        self.ask(|to| Ask::DeriveKeys(password.into(), to), then);
    }
}
