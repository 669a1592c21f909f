//! The permit of an admitted connection. It expires when its login makes no progress, so a silent peer or a dead owner blocks nobody.
//! A login whose permit has expired continues, and its time still counts for the share of logins.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use muster_cluster::clock;

use super::QueueEntry;

/// The longest wait for one answer of the store or an owner.
pub(super) const SERVER_WAIT_MAX: Duration = Duration::from_secs(1);
/// The longest silence of a peer before its session.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The shortest silence after which a client with a session has no more first requests.
const SILENCE_MIN: Duration = Duration::from_millis(20);
/// The sum of all waits for the peer. A login has about ten round trips.
const PEER_TIME_MAX: Duration = Duration::from_secs(3);
/// The longest life of a permit.
const HOLD_MAX: Duration = Duration::from_secs(10);
/// The first requests of a session cause work in its entity, its rooms and the sockets of its contacts.
/// That work is not measured, so the time of the socket counts with this factor.
const SESSION_COST_FACTOR: u32 = 8;

/// For whom a login waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaits {
    /// The store or an entity of this cluster.
    Server,
    /// The peer, or a system whose speed a stranger or a tenant controls, such as a directory.
    Peer,
}

/// Lets a login proceed. Dropping it admits the next connection.
pub struct LoginPermit {
    entry: QueueEntry,
    admitted_at: Duration,
    /// The number of answers that the server owes.
    open_requests: u32,
    /// When the last request was answered, or the first one was made.
    answered_at: Duration,
    /// The result of the last record, and its time.
    awaits: (Awaits, Duration),
    peer_time: Duration,
    has_session: bool,
}

impl LoginPermit {
    pub(super) fn new(entry: QueueEntry, now: Duration) -> Self {
        let mut permit = Self {
            entry,
            admitted_at: now,
            open_requests: 0,
            answered_at: now,
            awaits: (Awaits::Peer, now),
            peer_time: Duration::ZERO,
            has_session: false,
        };
        permit.record(now);
        permit
    }

    /// The login waits for one more answer of the store or an entity.
    pub(crate) fn begin_request(&mut self) {
        if self.open_requests == 0 {
            self.answered_at = clock::now();
        }
        self.open_requests = self.open_requests.saturating_add(1);
    }

    /// An answer has arrived.
    pub(crate) fn end_request(&mut self) {
        (self.open_requests, self.answered_at) = (self.open_requests.saturating_sub(1), clock::now());
    }

    /// The client has a new session, and its first requests follow.
    pub(crate) fn begin_session(&mut self) {
        self.end_request();
        self.has_session = true;
    }

    /// Whether the later work of the connection is that of an online user.
    pub(crate) fn is_over(&self) -> bool {
        self.has_session && clock::now() >= self.admitted_at + HOLD_MAX
    }

    /// Counts the work of this thread for the login from `began` until now, and extends the permit.
    pub(crate) fn record(&mut self, began: Duration) {
        let now = clock::now();
        let awaits = if self.open_requests > 0 { Awaits::Server } else { Awaits::Peer };
        if let (Awaits::Peer, since) = std::mem::replace(&mut self.awaits, (awaits, now)) {
            self.peer_time += began.saturating_sub(since);
        }
        // Half of the time so far is a few round trips of this client.
        let silence_max = if self.has_session { self.peer_time / 2 + SILENCE_MIN } else { SILENCE_MAX };
        let expires_at = match awaits {
            Awaits::Server => self.answered_at + SERVER_WAIT_MAX,
            Awaits::Peer => now + silence_max.min(PEER_TIME_MAX.saturating_sub(self.peer_time)),
        };
        let mut state = self.entry.queue.state.lock();
        let factor = if self.has_session { SESSION_COST_FACTOR } else { 1 };
        state.window.charge(now.saturating_sub(began) * factor, now);
        if let Some(held) = state.held.get_mut(&self.entry.number) {
            *held = (expires_at.min(self.admitted_at + HOLD_MAX), awaits);
        }
    }

    /// Runs work of the login, such as a TLS handshake, and counts its time.
    pub async fn run<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let (began, polled) = (clock::now(), work.as_mut().poll(cx));
            self.record(began);
            polled
        })
        .await
    }
}
