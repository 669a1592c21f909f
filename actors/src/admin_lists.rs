//! Sorted lists of this node for administrators: the accounts that are online, other servers and components.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::Slot;
use muster_proto::component::ComponentConnection;
use muster_proto::external::{ExternalDomain, Protocol};
use muster_proto::machine::Timestamp;
use muster_proto::remote_domain::Direction;
use muster_proto::session::Session;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::context::{NodeContext, now};
use crate::entity::Call;
use crate::entity::call::Inspector;
use crate::kinds::EntityKind;
use crate::system::System;

/// The time limit for all entities to answer.
pub(crate) const INSPECT_TIME_MAX: Duration = Duration::from_secs(1);
/// The number of other servers whose last error a node remembers. A further error replaces the oldest.
const SERVER_ERRORS_MAX: usize = 512;
/// The length of the text of an error, in characters. Other servers choose parts of it.
const ERROR_CHARS_MAX: usize = 400;
/// An error is forgotten after one day, in milliseconds.
const ERROR_MILLIS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// A page of a list that is sorted by address.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PageRange {
    /// Only addresses with this prefix.
    pub prefix: String,
    /// Only addresses after this one.
    pub after: String,
    /// The maximum number of entries.
    pub limit: usize,
    /// The domains of the accounts in a list of accounts.
    pub domains: Vec<String>,
}

impl PageRange {
    /// Whether an address has the prefix and follows the cursor.
    pub fn contains(&self, address: &str) -> bool {
        address.starts_with(&self.prefix) && address > self.after.as_str()
    }
}

/// An account with at least one session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnlineAccount {
    /// The number of its sessions.
    pub sessions: usize,
    /// The number of sessions that have no connection and can be resumed.
    pub resumable: usize,
    /// The incarnations of the nodes that hold its connections.
    pub nodes: Vec<u64>,
    /// The start of its oldest session, in seconds since 1970. `None`: the account was too busy to report details.
    pub since: Option<u64>,
    /// Whether the account is anonymous.
    pub is_guest: bool,
}

/// The number of sessions of each account that this node owns, by domain. The order keeps the cost of a page
/// independent of the number of sessions.
#[derive(Default)]
pub struct OnlineIndex(Mutex<BTreeMap<String, BTreeMap<Box<str>, usize>>>);

impl OnlineIndex {
    /// Replaces the number that one actor reported before. During a handover, two actors can report for one account.
    pub(crate) fn recount(&self, account: &BareJid, before: usize, now: usize) {
        let mut domains = self.0.lock();
        let accounts = domains.entry(account.domain().to_string()).or_default();
        let sessions = accounts.entry(account.as_str().into()).or_default();
        *sessions = (*sessions + now).saturating_sub(before);
        if *sessions == 0 {
            accounts.remove(account.as_str());
        }
    }

    /// The number of all accounts in the domains of the range, and the sessions of the accounts on the page.
    fn page(&self, range: &PageRange) -> (usize, Vec<(String, usize)>) {
        let start = match range.after < range.prefix {
            true => Bound::Included(range.prefix.as_str()),
            false => Bound::Excluded(range.after.as_str()),
        };
        let (mut total, mut page) = (0, Vec::new());
        for domain in &range.domains {
            let domains = self.0.lock();
            let Some(accounts) = domains.get(domain) else { continue };
            total += accounts.len();
            let found = accounts.range::<str, _>((start, Bound::Unbounded));
            let found = found.take_while(|(address, _)| range.contains(address)).take(range.limit);
            page.extend(found.map(|(address, sessions)| (address.to_string(), *sessions)));
        }
        page.sort_unstable();
        page.truncate(range.limit);
        (total, page)
    }
}

/// The last error of the connections to another server or a component.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PeerError {
    /// The time of the error.
    pub at: Timestamp,
    /// The reason. The peer can have written parts of it.
    pub text: String,
}

/// The state of another server or a component, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The number of established connections.
    pub connections: usize,
    /// The number of connections that are being made, or were lost and are expected back.
    pub waiting: usize,
    /// The number of stanzas that the peer has not confirmed.
    pub queued: usize,
    /// The time of the oldest of these stanzas.
    pub oldest: Option<Timestamp>,
    /// The last error.
    pub error: Option<PeerError>,
}

impl PeerStatus {
    fn of<P: Protocol>(domain: &ExternalDomain<P>) -> Option<(String, Self)> {
        let queues = || domain.connections.iter().map(|connection| &connection.queue);
        let connections = queues().filter(|queue| queue.is_attached()).count();
        let status = Self {
            connections,
            waiting: domain.connections.len() - connections,
            queued: domain.unconfirmed_count(),
            oldest: queues().filter_map(|queue| Some(queue.queue.front()?.at)).min(),
            error: None,
        };
        (!domain.connections.is_empty()).then(|| (domain.address.to_string(), status))
    }
}

/// The last errors of the connections of this node, by domain.
#[derive(Default)]
pub struct PeerErrors {
    servers: Mutex<BTreeMap<String, PeerError>>,
    /// Only configured components have an entry.
    components: Mutex<BTreeMap<String, PeerError>>,
}

impl NodeContext {
    /// Remembers why a connection to another server or a component has failed.
    pub(crate) fn record_peer_error(&self, domain: &str, why: &str) {
        let error = PeerError { at: now(), text: why.trim().chars().take(ERROR_CHARS_MAX).collect() };
        if self.options.component(domain).is_some() {
            self.peer_errors.components.lock().insert(domain.to_owned(), error);
            return;
        }
        let mut servers = self.peer_errors.servers.lock();
        servers.insert(domain.to_owned(), error);
        if servers.len() > SERVER_ERRORS_MAX
            && let Some(oldest) = servers.iter().min_by_key(|(_, it)| it.at).map(|(name, _)| name.clone())
        {
            servers.remove(&oldest);
        }
    }
}

/// A function for entities to call, and what they have reported when all copies of the function are dropped.
fn collect<M: EntityKind, T: Send + 'static>(
    describe: fn(&M) -> Option<(String, T)>,
) -> (impl Fn(&M) + Send + Sync + 'static, impl Future<Output = BTreeMap<String, T>>) {
    let (sender, mut reports) = mpsc::unbounded_channel();
    // The receiver may have gone after the time limit.
    let report = move |machine: &M| drop(describe(machine).map(|found| sender.send(found)));
    let all = async move {
        let (deadline, mut all) = (Instant::now() + INSPECT_TIME_MAX, BTreeMap::new());
        while let Ok(Some((address, found))) = timeout_at(deadline, reports.recv()).await {
            all.insert(address, found);
        }
        all
    };
    (report, all)
}

fn describe_session(session: &Session) -> Option<(String, OnlineAccount)> {
    let connected = session.resources.iter().filter(|resource| resource.is_attached());
    let nodes: Vec<_> = connected.map(|resource| resource.socket.node).collect();
    let account = OnlineAccount {
        sessions: session.resources.len(),
        resumable: session.resources.len() - nodes.len(),
        nodes,
        // The number of a session is its start in microseconds.
        since: Some(session.resources.iter().map(|resource| resource.sid / 1_000_000).min()?),
        is_guest: session.anonymous,
    };
    Some((session.address.to_string(), account))
}

impl System {
    /// The number of online accounts that this node owns, and a page of them. Only the accounts on the page are asked.
    pub async fn online_accounts(&self, range: &PageRange) -> (usize, BTreeMap<String, OnlineAccount>) {
        let (total, page) = self.context().online.page(range);
        let (report, details) = collect(describe_session);
        let inspect: Inspector =
            Arc::new(move |machine| machine.downcast_ref().into_iter().for_each(&report));
        for address in page.iter().filter_map(|(address, _)| BareJid::stored(address).ok()) {
            let (slot, call) = (Slot::of(address.as_str().as_bytes()).0, Call::Inspect(inspect.clone()));
            self.context().kinds.of::<Session>().call_if_running(slot, &address, call);
        }
        drop(inspect);
        let mut details = details.await;
        let detailed = |(address, sessions): (String, usize)| {
            let account = details.remove(&address);
            (address, account.unwrap_or(OnlineAccount { sessions, ..OnlineAccount::default() }))
        };
        (total, page.into_iter().map(detailed).collect())
    }

    /// A page of the other servers that this node owns or has had an error with.
    pub async fn servers(&self, range: &PageRange) -> BTreeMap<String, PeerStatus> {
        self.peers::<Direction>(range, &self.context().peer_errors.servers, BTreeMap::new()).await
    }

    /// A page of the configured components.
    pub async fn components(&self, range: &PageRange) -> BTreeMap<String, PeerStatus> {
        let names = self.options().components.iter().map(|component| component.name.clone());
        let known = names.map(|name| (name, PeerStatus::default())).collect();
        self.peers::<ComponentConnection>(range, &self.context().peer_errors.components, known).await
    }

    async fn peers<P: Protocol>(
        &self,
        range: &PageRange,
        errors: &Mutex<BTreeMap<String, PeerError>>,
        mut peers: BTreeMap<String, PeerStatus>,
    ) -> BTreeMap<String, PeerStatus>
    where
        ExternalDomain<P>: EntityKind,
    {
        let (report, found) = collect(PeerStatus::of::<P>);
        self.context().inspect(|address| range.contains(address.as_str()), report);
        peers.extend(found.await);
        let now = now();
        for (domain, error) in errors.lock().iter().filter(|(_, it)| now.0 < it.at.0 + ERROR_MILLIS_MAX) {
            peers.entry(domain.clone()).or_default().error = Some(error.clone());
        }
        peers.into_iter().filter(|(domain, _)| range.contains(domain)).take(range.limit).collect()
    }
}
