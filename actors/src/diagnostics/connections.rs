//! Sorted lists of this node for administrators: the accounts that are online, other
//! servers and components.
//!
//! An *external domain* is another server or a component. Each of its
//! [partitions](muster_proto::external::partition) has its own connections.

use std::collections::BTreeMap;
use std::ops::Bound;

use jid::BareJid;
use muster_cluster::Incarnation;
use muster_proto::external::{ExternalDomain, Protocol, partition};
use muster_proto::machine::{Clocks, Timestamp};
use muster_proto::options::Options;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::runtime::clock::now;

/// The number of other servers whose last error a node remembers. A further error
/// replaces the oldest.
const SERVER_ERRORS_MAX: usize = 512;
/// The length of the text of an error, in characters. Other servers choose parts of it.
const ERROR_CHARS_MAX: usize = 400;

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
    pub nodes: Vec<Incarnation>,
    /// The start of its oldest session, in seconds since 1970. `None`: the account was too busy
    /// to report details.
    pub since: Option<u64>,
    /// Whether the account is anonymous.
    pub is_guest: bool,
}

/// The number of sessions of each account that this node owns, by domain. The order keeps the cost
/// of a page independent of the number of sessions.
#[derive(Default)]
pub struct OnlineIndex(Mutex<BTreeMap<String, BTreeMap<Box<str>, usize>>>);

impl OnlineIndex {
    /// Replaces the number that one actor reported before. During a handover, two actors can
    /// report for one account.
    pub(crate) fn recount(&self, account: &BareJid, before: usize, now: usize) {
        let mut domains = self.0.lock();
        let accounts = domains.entry(account.domain().to_string()).or_default();
        let sessions = accounts.entry(account.as_str().into()).or_default();
        *sessions = (*sessions + now).saturating_sub(before);
        if *sessions == 0 {
            accounts.remove(account.as_str());
        }
    }

    /// The number of all accounts in the domains of the range, and the sessions of the
    /// accounts on the page.
    pub(crate) fn page(&self, range: &PageRange) -> (usize, Vec<(String, usize)>) {
        let start = if range.after < range.prefix {
            Bound::Included(range.prefix.as_str())
        } else {
            Bound::Excluded(range.after.as_str())
        };

        let mut total = 0;
        let mut page = Vec::new();
        for domain in &range.domains {
            let domains = self.0.lock();
            let Some(accounts) = domains.get(domain) else {
                continue;
            };
            total += accounts.len();
            let found = accounts.range::<str, _>((start, Bound::Unbounded));
            let found = found
                .take_while(|(address, _)| range.contains(address))
                .take(range.limit);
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
    /// The address and the state of one partition of an external domain. `None`: it
    /// has no connections.
    pub(crate) fn of<P: Protocol>(
        domain: &ExternalDomain<P>,
        clocks: Clocks,
    ) -> Option<(String, Self)> {
        // Several partitions can share one socket. The partition that has it counts the connection
        // and the relayed stanzas, so the others skip it. A queue that is not attached has no
        // connection, and counts as waiting.
        let counted = domain
            .connections
            .iter()
            .filter(|it| it.has_socket() || !it.queue.is_attached());
        let queues = || counted.clone().map(|connection| &connection.queue);
        let connections = queues().filter(|queue| queue.is_attached()).count();
        let status = Self {
            connections,
            waiting: queues().count() - connections,
            queued: queues().map(|queue| queue.queue.len()).sum(),
            oldest: queues()
                .filter_map(|queue| Some(clocks.date_of(queue.queue.front()?.at)))
                .min(),
            error: None,
        };

        (!domain.connections.is_empty()).then(|| {
            (
                partition::address(&domain.address, domain.partition).to_string(),
                status,
            )
        })
    }

    /// Adds the state of a further partition.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.connections += other.connections;
        self.waiting += other.waiting;
        self.queued += other.queued;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
    }
}

/// The last errors of the connections of this node, by domain.
#[derive(Default)]
pub struct PeerErrors {
    pub(crate) servers: Mutex<BTreeMap<String, PeerError>>,
    /// Only configured components have an entry.
    pub(crate) components: Mutex<BTreeMap<String, PeerError>>,
}

impl PeerErrors {
    /// Remembers why a connection to another server or a component has failed.
    pub(crate) fn record(&self, options: &Options, domain: &str, why: &str) {
        let error = PeerError {
            at: now(),
            text: why.trim().chars().take(ERROR_CHARS_MAX).collect(),
        };

        if options.component(domain).is_some() {
            self.components.lock().insert(domain.to_owned(), error);
            return;
        }

        let mut servers = self.servers.lock();
        servers.insert(domain.to_owned(), error);
        if servers.len() > SERVER_ERRORS_MAX
            && let Some(oldest) = servers
                .iter()
                .min_by_key(|(_, it)| it.at)
                .map(|(name, _)| name.clone())
        {
            servers.remove(&oldest);
        }
    }
}
