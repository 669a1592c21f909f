//! Runs operations on accounts in the test environment.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use jid::BareJid;

use super::store::MemoryStore;
use super::{Event, World};
use crate::accounts::{self, AccountEnvironment, Change, Message, Operation, Outcome, stored};
use crate::groups::{self, Affected, GroupId};
use crate::machine::{Clocks, Input};
use crate::options::Options;
use crate::room;
use crate::sasl::Credentials;
use crate::site::SiteId;
use crate::store::{Query, Reply, Store, StoreError, Write};
use crate::upload::FileLocation;

/// A host that yields before each request to the store, so that tests can interleave and
/// interrupt operations.
pub struct TestHost<'a> {
    world: RefCell<&'a mut World>,
    options: Options,
    random: Cell<u64>,
    /// See [`AccountEnvironment::has_cluster`].
    pub has_cluster: bool,
    /// All receivers refuse their messages.
    pub is_overloaded: bool,
    /// The store of every other site. `None`: no site can be reached.
    pub other_site: Option<&'a MemoryStore>,
    /// The deleted files.
    pub deleted: RefCell<Vec<FileLocation>>,
}

impl World {
    /// Runs an operation to its end.
    ///
    /// # Errors
    /// The error of the operation.
    pub fn operate(&mut self, account: &BareJid, operation: Operation) -> Outcome {
        finish(accounts::run(&self.host(), account, operation))
    }

    /// Reads one group or all changed groups, as a node does, and tells the machines in memory.
    pub fn reload_groups(&mut self, id: Option<&GroupId>) {
        let mut affected = Affected::default();
        // After a failure the previous copy stays.
        let _ = match id {
            Some(id) => finish(groups::reload(&self.host(), id, &mut affected)),
            None => finish(groups::reload_all(&self.host(), &mut affected)),
        };
        let accounts = affected
            .accounts()
            .into_iter()
            .filter(|it| self.sessions.contains_key(*it));
        self.events
            .extend(accounts.map(|it| Event::Session(it.clone(), Input::GroupsChanged)));
        let rooms = affected
            .rooms
            .iter()
            .filter(|it| self.rooms.contains_key(*it));
        self.events
            .extend(rooms.map(|it| Event::Room(it.clone(), room::Input::GroupsChanged)));
        if !affected.rule_owners.is_empty() {
            self.wake_all();
        }
        self.run();
    }

    /// Tells all machines in memory that the registries have changed.
    pub fn wake_all(&mut self) {
        let rooms = self.rooms.keys();
        self.events
            .extend(rooms.map(|it| Event::Room(it.clone(), room::Input::GroupsChanged)));
        let accounts = self.sessions.keys();
        self.events
            .extend(accounts.map(|it| Event::Session(it.clone(), Input::GroupsChanged)));
        self.run();
    }

    /// The environment for operations on accounts.
    pub fn host(&mut self) -> TestHost<'_> {
        // The numbers of two hosts differ.
        self.random = self.random.wrapping_add(1 << 32);
        TestHost {
            options: self.options.clone(),
            random: Cell::new(self.random),
            world: RefCell::new(self),
            has_cluster: true,
            is_overloaded: false,
            other_site: None,
            deleted: RefCell::default(),
        }
    }
}

/// Polls a future until it is ready.
pub fn finish<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            return output;
        }
    }
}

async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|context| {
        // A join of many futures polls only those that were woken.
        context.waker().wake_by_ref();
        if std::mem::replace(&mut has_yielded, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

impl Store for TestHost<'_> {
    async fn query(&self, query: Query) -> Result<Reply, StoreError> {
        yield_once().await;
        self.world.borrow().store.query(&query)
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        yield_once().await;
        self.world.borrow_mut().store.write(&writes).map(drop)
    }
}

impl AccountEnvironment for TestHost<'_> {
    fn options(&self) -> &Options {
        &self.options
    }

    fn clocks(&self) -> Clocks {
        self.world.borrow().clocks()
    }

    fn random(&self) -> u64 {
        self.random.replace(self.random.get() + 1)
    }

    async fn sleep(&self, _: Duration) {}

    async fn exists(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        Ok(stored::account(
            address,
            &self.query(stored::look_up(address)).await?,
        ))
    }

    async fn change(&self, address: &BareJid, change: Change<'_>, related: Vec<Write>) -> Outcome {
        stored::apply(self, address, change, related).await
    }

    async fn query_site(&self, _: SiteId, query: Query) -> Result<Reply, StoreError> {
        self.other_site
            .ok_or_else(|| StoreError::Unavailable("the link is cut".into()))?
            .query(&query)
    }

    async fn delete_file(&self, place: FileLocation) -> bool {
        self.deleted.borrow_mut().push(place);
        true
    }

    fn has_cluster(&self) -> bool {
        self.has_cluster
    }

    async fn deliver(&self, messages: Vec<Message>) -> bool {
        let mut world = self.world.borrow_mut();
        for message in messages
            .into_iter()
            .filter(|_| self.has_cluster && !self.is_overloaded)
        {
            match message {
                Message::Order(account, order) => world.order(account, order),
                Message::Stanza(stanza) => world.route(stanza),
                Message::Broadcast(what) => world.broadcast(what),
                Message::GroupChanged(id) => world.reload_groups(Some(&id)),
                Message::Revoke(crate::names::Name::Group(_)) => {}
                Message::Revoke(crate::names::Name::Address(account)) => {
                    let domains = &world.options.domains;
                    for domain in domains
                        .administered_by(&account)
                        .iter()
                        .filter(|it| it.is_editable())
                    {
                        domains.update(&domain.name, |it| {
                            it.admins.retain(|admin| *admin != account)
                        });
                    }
                }
                Message::Barrier
                | Message::Removed(..)
                | Message::Require(_)
                | Message::AwaitLockMessages(_) => {}
            }
        }
        world.run();
        true
    }
}
