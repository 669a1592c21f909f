//! Asks the entities of this node for their state, and for pages of online accounts, other
//! servers and components.
//!
//! A *component* is an external program that serves a domain (XEP-0114). `inspect` and
//! `Call::Inspect` reach only entities that are in memory at this node, and load none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::Slot;
use muster_proto::component::ComponentConnection;
use muster_proto::external::{ExternalDomain, Protocol};
use muster_proto::machine::Clocks;
use muster_proto::remote_domain::Direction;
use muster_proto::session::Session;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::diagnostics::connections::{OnlineAccount, PageRange, PeerError, PeerStatus};
use crate::kinds::EntityKind;
use crate::message::call::{Call, Inspector};
use crate::requests::RequestError;
use crate::runtime::clock::now;
use crate::system::System;

/// The time limit for all entities to answer.
pub(crate) const INSPECT_TIME_MAX: Duration = Duration::from_secs(1);
/// An error is forgotten after one day.
const ERROR_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns a function for entities to call, and a future of their reports by address. The future
/// completes when all copies of the function are dropped, or after [`INSPECT_TIME_MAX`].
fn collect<M: EntityKind, T: Send + 'static>(
    describe: impl Fn(&M) -> Option<(String, T)> + Send + Sync + 'static,
) -> (
    impl Fn(&M) + Send + Sync + 'static,
    impl Future<Output = BTreeMap<String, T>>,
) {
    let (sender, mut reports) = mpsc::unbounded_channel();
    // The receiver may have gone after the time limit.
    let report = move |machine: &M| drop(describe(machine).map(|found| sender.send(found)));

    let all = async move {
        let deadline = Instant::now() + INSPECT_TIME_MAX;
        let mut all = BTreeMap::new();
        while let Ok(Some((address, found))) = timeout_at(deadline, reports.recv()).await {
            all.insert(address, found);
        }
        all
    };

    (report, all)
}

/// The address and the summary of an account. `None`: it has no session.
fn describe_session(session: &Session) -> Option<(String, OnlineAccount)> {
    // A session that is not attached has lost its connection, and waits to be resumed (XEP-0198).
    let connected = session
        .resources
        .iter()
        .filter(|resource| resource.is_attached());
    let nodes: Vec<_> = connected.map(|resource| resource.socket.node).collect();
    let account = OnlineAccount {
        sessions: session.resources.len(),
        resumable: session.resources.len() - nodes.len(),
        nodes,
        // The number of a session is its start in microseconds.
        since: Some(
            session
                .resources
                .iter()
                .map(|resource| resource.sid.started_at().0 / 1_000)
                .min()?,
        ),
        is_guest: session.anonymous,
    };

    Some((session.address.to_string(), account))
}

impl System {
    /// The number of online accounts that this node owns, and a page of them. Only the accounts on
    /// the page are asked.
    pub async fn online_accounts(
        &self,
        range: &PageRange,
    ) -> (usize, BTreeMap<String, OnlineAccount>) {
        let (total, page) = self.context().diagnostics.online.page(range);
        let mut details = self
            .sessions_of(page.iter().map(|(address, _)| address))
            .await;

        // An account that has not answered in time keeps only its number of sessions from the page.
        let detailed = |(address, sessions): (String, usize)| {
            let account = details.remove(&address);
            (
                address,
                account.unwrap_or(OnlineAccount {
                    sessions,
                    ..OnlineAccount::default()
                }),
            )
        };
        (total, page.into_iter().map(detailed).collect())
    }

    /// The sessions of those of these accounts that run on this node.
    pub async fn sessions_of(
        &self,
        accounts: impl Iterator<Item = &String>,
    ) -> BTreeMap<String, OnlineAccount> {
        let (report, details) = collect(describe_session);
        let inspect: Inspector = Arc::new(move |machine| {
            if let Some(session) = machine.downcast_ref::<Session>() {
                report(session);
            }
        });

        for address in accounts.filter_map(|address| BareJid::stored(address).ok()) {
            let slot = Slot::of(address.as_str().as_bytes());
            let call = Call::Inspect(inspect.clone());
            self.context()
                .kinds
                .of::<Session>()
                .call_if_running(slot, &address, call);
        }

        // The reports end when the last copy of the function is dropped.
        drop(inspect);
        details.await
    }

    /// Applies a function to the machine of one entity, on the thread of that entity. `None`: the
    /// entity does not run on this node.
    ///
    /// # Errors
    /// The entity has not answered within a second.
    pub async fn inspect<M: EntityKind, T: Send + 'static>(
        &self,
        address: &BareJid,
        read: impl Fn(&M, Clocks) -> T + Send + Sync + 'static,
    ) -> Result<Option<T>, RequestError> {
        let (sender, mut results) = mpsc::unbounded_channel();
        let clocks = self.context().clocks();

        let inspect: Inspector = Arc::new(move |machine| {
            if let Some(machine) = machine.downcast_ref::<M>() {
                // The receiver may have gone after the time limit.
                let _ = sender.send(read(machine, clocks));
            }
        });

        // The channel closes when the call is dropped.
        self.context()
            .call_if_running(M::ID, address, Call::Inspect(inspect));

        timeout_at(Instant::now() + INSPECT_TIME_MAX, results.recv())
            .await
            .map_err(|_| RequestError::Timeout)
    }

    /// A page of the other servers that this node owns or has had an error with.
    pub async fn servers(&self, range: &PageRange) -> BTreeMap<String, PeerStatus> {
        self.peers::<Direction>(
            range,
            &self.context().diagnostics.peer_errors.servers,
            BTreeMap::new(),
        )
        .await
    }

    /// A page of the configured components.
    pub async fn components(&self, range: &PageRange) -> BTreeMap<String, PeerStatus> {
        let options = self.options();
        let names = options
            .components
            .iter()
            .map(|component| component.name.clone());
        let known = names.map(|name| (name, PeerStatus::default())).collect();
        self.peers::<ComponentConnection>(
            range,
            &self.context().diagnostics.peer_errors.components,
            known,
        )
        .await
    }

    /// Adds the state of this node's entities and their recent errors to `peers`, and returns the
    /// page in the range.
    async fn peers<P: Protocol>(
        &self,
        range: &PageRange,
        errors: &Mutex<BTreeMap<String, PeerError>>,
        mut peers: BTreeMap<String, PeerStatus>,
    ) -> BTreeMap<String, PeerStatus>
    where
        ExternalDomain<P>: EntityKind,
    {
        let clocks = self.context().clocks();
        let (report, found) =
            collect(move |domain: &ExternalDomain<P>| PeerStatus::of(domain, clocks));
        self.context()
            .inspect(|address| range.contains(address.domain().as_str()), report);

        // A domain can be divided into several entities, its partitions. Their states are added.
        for (entity, status) in found.await {
            let domain = entity.rsplit('@').next().unwrap_or_default();
            peers.entry(domain.to_owned()).or_default().merge(&status);
        }

        let now = now();
        for (domain, error) in errors
            .lock()
            .iter()
            .filter(|(_, it)| now < it.at.after(ERROR_AGE_MAX))
        {
            peers.entry(domain.clone()).or_default().error = Some(error.clone());
        }

        peers
            .into_iter()
            .filter(|(domain, _)| range.contains(domain))
            .take(range.limit)
            .collect()
    }
}
