//! The permit of an admitted connection. It expires when its login makes no progress, so a silent peer or a dead owner blocks nobody.
//! Such a login continues, and its time still counts. Only a peer that has logged in gets its permit back without a turn, while the
//! server works on a later request. One session of an account can have a permit.
//!
//! TLS continues only with a new permit. Otherwise an attacker could collect silent connections, and start all their handshakes at once.
//! For the same reason, a turn covers only [`TURN_BYTES`] of input before the session.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{clock, hash64};
use tokio::sync::oneshot;

use super::window::CLUSTER_DELAY_MAX;
use super::{PeerClass, QueueEntry};

/// The longest wait for one answer of the store or an owner.
pub(super) const SERVER_WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest silence of a peer before its session.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The shortest silence after which a client with a session has no more first requests.
const SILENCE_MIN: Duration = Duration::from_millis(20);
/// The sum of all waits for the peer. A login has about ten round trips.
const PEER_TIME_MAX: Duration = Duration::from_secs(3);
/// The first requests of a session have ended when the server has waited this long for the next one.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// They also end after this number of answers.
const ANSWERS_MAX: u32 = 200;
/// And they end after this time, so a client cannot keep its permit with a request that gets no answer.
const SESSION_TIME_MAX: Duration = Duration::from_secs(20);
/// The batches of stanzas that a new session may send without credit of the pacer.
const BATCHES_MAX: u8 = 32;
/// The input before a session that one turn covers. A login needs about half of it.
const TURN_BYTES: usize = 4 * 1024;
/// A shorter read counts as this number of bytes.
const READ_BYTES_MIN: usize = 128;

/// Lets a login proceed. Dropping it admits the next connection.
pub struct LoginPermit {
    entry: QueueEntry,
    /// Set while the login waits for a new permit.
    turn: Option<oneshot::Receiver<Duration>>,
    answers: u32,
    /// The number of answers that the server owes.
    open_requests: u32,
    /// The last answer, or the last change between waiting for the server and waiting for the peer.
    progress_at: Duration,
    /// A directory counts as a peer, because a tenant may control it.
    awaits_server: bool,
    /// The time of all waits for the peer, and its value at the last answer.
    peer_time: (Duration, Duration),
    /// When the client got a new session.
    session_since: Option<Duration>,
    batches: u8,
    /// The rest of [`TURN_BYTES`].
    bytes_left: usize,
    /// The turns that no login has justified yet.
    turns: u64,
    has_logged_in: bool,
}

impl LoginPermit {
    pub(super) fn new(entry: QueueEntry, now: Duration) -> Self {
        let mut permit = Self {
            entry,
            turn: None,
            answers: 0,
            open_requests: 0,
            progress_at: now,
            awaits_server: false,
            peer_time: Default::default(),
            session_since: None,
            batches: 0,
            bytes_left: TURN_BYTES,
            turns: 1,
            has_logged_in: false,
        };
        permit.record(now, false);
        permit
    }

    /// The login waits for one more answer of the store or an entity.
    pub(crate) fn begin_request(&mut self) {
        self.open_requests = self.open_requests.saturating_add(1);
    }

    /// An answer has arrived.
    pub(crate) fn end_request(&mut self) {
        if self.open_requests > 0 {
            (self.open_requests, self.answers) = (self.open_requests - 1, self.answers.saturating_add(1));
            (self.progress_at, self.peer_time.1) = (clock::now(), self.peer_time.0);
        }
    }

    /// The peer has proved that it has an account. Its address gets its tokens back.
    pub(crate) fn note_login(&mut self) {
        self.has_logged_in = true;
        let turns = std::mem::take(&mut self.turns);
        self.entry.queue.update(clock::now(), |state| state.peers.count_login(self.entry.path, turns));
    }

    /// The client has a new session, and its first requests follow.
    /// Returns `false` if another session of the account has a permit. The caller then drops this one.
    pub(crate) fn begin_session(&mut self, account: &BareJid) -> bool {
        self.end_request();
        self.session_since = Some(clock::now());

        let account = hash64(account.as_str().as_bytes());
        let is_first = self.entry.queue.state.lock().accounts.insert(account);
        if is_first {
            self.entry.account = Some(account);
        }
        is_first
    }

    /// The permit of an HTTP connection continues for an XMPP stream, which needs a token of its address.
    /// Returns `false` if the address has none. The stream then takes a turn of its own.
    pub(crate) fn take_token(&mut self) -> bool {
        let path = self.entry.path.with_rate_limit(true);
        let now = clock::now();
        let peers = &mut self.entry.queue.state.lock().peers;
        if !peers.has_token(path, now) {
            return false;
        }

        peers.take_token(path, now);
        self.entry.path = path;
        true
    }

    /// The number of bytes that the peer may still send before its session. Waits for a new turn if none are left.
    pub(crate) fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<usize> {
        if self.bytes_left == 0 {
            self.enter_again();
            ready!(self.poll_turn(cx));
        }
        Poll::Ready(self.bytes_left)
    }

    /// Counts a read before the session.
    pub(crate) fn count_input(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes.max(READ_BYTES_MIN));
    }

    /// Counts a further batch of a read. Returns whether the permit covers it.
    pub(crate) fn covers_batch(&mut self) -> bool {
        self.batches = self.batches.saturating_add(1);
        self.batches <= BATCHES_MAX
    }

    /// Whether the later work of the connection is that of an online user.
    pub(crate) fn is_over(&self) -> bool {
        let is_stuck = self.awaits_server && clock::now() >= self.progress_at + SERVER_WAIT_MAX;
        let has_paused = self.peer_time.0 - self.peer_time.1 >= PAUSE_MAX;
        self.session_since.is_some_and(|since| {
            self.answers >= ANSWERS_MAX || is_stuck || has_paused || clock::now() >= since + SESSION_TIME_MAX
        })
    }

    /// Counts the work of this thread for the login from `began` until now, and extends the permit.
    /// `has_input`: stanzas of the client wait to be parsed.
    pub(crate) fn record(&mut self, began: Duration, has_input: bool) {
        let (now, awaits_server) = (clock::now(), has_input || self.open_requests > 0);
        if !std::mem::replace(&mut self.awaits_server, awaits_server) {
            self.peer_time.0 += began.saturating_sub(std::mem::replace(&mut self.progress_at, now));
        } else if !awaits_server {
            self.progress_at = now;
        }
        let has_session = self.session_since.is_some();
        // Half of the time so far is a few round trips of this client.
        let silence_max = if has_session { self.peer_time.0 / 2 + SILENCE_MIN } else { SILENCE_MAX };
        let expires_at = match awaits_server {
            true => self.progress_at + SERVER_WAIT_MAX,
            false => now + silence_max.min(PEER_TIME_MAX.saturating_sub(self.peer_time.0)),
        };
        let mut state = self.entry.queue.state.lock();
        state.window.charge(now.saturating_sub(began), has_session, now);
        let returns = self.has_logged_in && self.turn.is_none() && awaits_server && expires_at > now;
        if returns || state.held.contains_key(&self.entry.number) {
            let holder = state.hold(self.entry.number, self.entry.path.network());
            (holder.expires_at, holder.has_session) = (expires_at, has_session);
            holder.awaits_server_since = awaits_server.then_some(self.progress_at);
        }
    }

    /// Waits for a new permit if this one has expired. Returns whether it had expired.
    pub(crate) fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if !self.entry.queue.state.lock().held.contains_key(&self.entry.number) {
            self.enter_again();
        }
        let Some(turn) = &mut self.turn else { return Poll::Ready(false) };
        _ = ready!(Pin::new(turn).poll(cx));
        let now = clock::now();
        self.turn = None;
        self.progress_at = now;
        self.bytes_left = TURN_BYTES;
        self.turns += 1;
        // The delay of the thread is unknown here, so the share of a busy thread applies.
        self.entry.queue.update(now, |state| state.window.adapt(CLUSTER_DELAY_MAX, state.in_use(), now));
        Poll::Ready(true)
    }

    /// Gives up the permit and enters the queue, unless the login waits there already.
    fn enter_again(&mut self) {
        if self.turn.is_none() {
            let (entry, turn) = self.entry.queue.enter(self.entry.path.with_class(PeerClass::Known));
            self.entry = entry;
            self.turn = Some(turn);
        }
    }

    /// Runs a TLS handshake, and counts its time. The caller limits that time, which includes the waits for new permits.
    pub async fn run<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            ready!(self.poll_turn(cx));
            let (began, polled) = (clock::now(), work.as_mut().poll(cx));
            self.record(began, false);
            polled
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{USER, admitted, juliet, queue};
    use super::*;

    #[actix::test]
    async fn a_session_cannot_keep_its_permit_or_its_free_batches() {
        let mut permit = admitted(&queue(), USER).await;
        assert!(permit.begin_session(&juliet()));
        permit.begin_request();
        permit.record(clock::now(), false);
        assert_eq!((0..1_000).filter(|_| permit.covers_batch()).count(), usize::from(BATCHES_MAX));
        permit.session_since = clock::now().checked_sub(SESSION_TIME_MAX);
        assert!(permit.is_over());
    }
}
