//! The [turn](crate::overload::admission) of an admitted connection, which lasts until the
//! connection has a session. It measures the cost of the login.
//!
//! A turn holds nothing that other connections need, so a silent peer delays nobody. But an
//! attacker could collect turns, and use them all at once. So the first read and the TLS handshake
//! must happen within [`TURN_TIME`], and a turn covers only [`TURN_BYTES`] of input. A connection
//! that needs more waits for another turn.
//!
//! The admission queue uses the measured cost to decide how many turns fit into its
//! [budget](crate::overload::admission::budget) of processor time. It gives fewer turns while
//! admitted logins form a [backlog](crate::overload::admission::backlog). Each turn also takes a
//! token from the rate limit of its IP address.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{clock, hash64};

use super::backlog::Wait;
use super::{AdmissionQueue, Gate, Path, PeerClass, QueueEntry};

/// The time after a turn in which the node begins to read, and works on a TLS handshake.
const TURN_TIME: Duration = Duration::from_secs(1);
/// The steps from a turn to the end of STARTTLS. At a busy node each of them waits, and that delay
/// extends [`TURN_TIME`]. Otherwise most logins would need a second turn, and their clients would
/// give up in the middle of their handshakes.
const HANDSHAKE_STEPS: u32 = 8;
/// The longest delay of a step that counts.
const STEP_DELAY_MAX: Duration = Duration::from_millis(500);
/// The longest time that one step counts for. A pause of the process is no cost of a login.
const STEP_TIME_MAX: Duration = Duration::from_millis(250);
/// The input before a session that one turn covers. A login needs about half of it.
pub(super) const TURN_BYTES: usize = 4 * 1024;
/// A shorter read counts as this number of bytes.
const READ_BYTES_MIN: usize = 128;

/// Lets a login proceed.
pub struct LoginTurn {
    queue: Arc<AdmissionQueue>,
    path: Path,
    /// Unique at this node.
    number: u64,
    /// The time at which the last turn ceases to cover a first read or a handshake.
    deadline: Duration,
    /// Set while the login waits for another turn.
    next_turn: Option<QueueEntry>,
    /// The rest of [`TURN_BYTES`].
    bytes_left: usize,
    /// The node has read from the connection, or has continued its handshake.
    has_begun: bool,
    /// The number of all its turns.
    turns: u32,
    /// The processor time of the login.
    work: Duration,
    has_logged_in: bool,
    /// Set while it waits for this server in the [backlog](super::backlog).
    wait: Option<Wait>,
}

impl LoginTurn {
    /// The first turn, which this entry has got.
    pub(super) fn new(entry: &QueueEntry) -> Self {
        Self {
            queue: entry.queue.clone(),
            path: entry.path,
            number: entry.number,
            deadline: deadline_of_turn(&entry.queue),
            next_turn: None,
            bytes_left: TURN_BYTES,
            has_begun: false,
            turns: 1,
            work: Duration::ZERO,
            has_logged_in: false,
            wait: None,
        }
    }

    /// Counts a step of the login that has occupied its thread for this time.
    ///
    /// The processor time is estimated from that, because
    /// [its clock](crate::overload::cpu_quota::thread_time) is too costly to read.
    pub(crate) fn count_step(&mut self, elapsed: Duration) {
        let mut state = self.queue.state.lock();
        let work = elapsed
            .min(STEP_TIME_MAX)
            .mul_f64(state.conditions.running_part);

        self.work += work;
        state.budget.count_work(work);
    }

    /// Counts the processor time of a password hash. It counts only if the login succeeds, so
    /// guesses do not reduce the budget.
    pub(crate) fn count_hash(&mut self, work: Duration) {
        self.work += work;
    }

    /// The login waits for this server. `account` is set if the peer has proved to have it.
    ///
    /// A wait for a directory or another server must not count, because a tenant or a
    /// stranger could prolong it.
    pub(crate) fn begin_wait(&mut self, account: Option<&BareJid>) {
        self.enter_backlog(Wait {
            key: self.key(account),
            is_for_hash: false,
        });
    }

    /// Replaces the login's present wait, if it has one, by this one.
    fn enter_backlog(&mut self, wait: Wait) {
        self.end_wait();
        self.queue.update(|state| state.backlog.begin_wait(wait));
        self.wait = Some(wait);
    }

    /// A number that is equal for the logins of one account. Without an account, it is unique.
    fn key(&self, account: Option<&BareJid>) -> u64 {
        account.map_or(self.number, |account| hash64(account.as_str().as_bytes()))
    }

    /// As [`Self::begin_wait`], for the hash of a password.
    ///
    /// That wait does not count while most passwords are wrong. Otherwise guesses from many
    /// networks would slow down all logins.
    pub(crate) fn begin_wait_for_hash(&mut self) {
        let is_guessing = self.queue.state.lock().peers.do_most_logins_fail();
        if is_guessing {
            return self.end_wait();
        }

        self.enter_backlog(Wait {
            key: self.number,
            is_for_hash: true,
        });
    }

    /// A password was wrong.
    pub(crate) fn note_failure(&mut self) {
        self.queue.state.lock().peers.count_failure();
    }

    /// The server has answered.
    pub(crate) fn end_wait(&mut self) {
        if let Some(wait) = self.wait.take() {
            self.queue.update(|state| state.backlog.end_wait(wait));
        }
    }

    /// The peer has proved that it has an account. Its address gets its tokens back.
    pub(crate) fn note_login(&mut self, account: Option<&BareJid>) {
        if !std::mem::replace(&mut self.has_logged_in, true) {
            let key = self.key(account);
            self.queue
                .update(|state| state.peers.count_login(self.path, key, self.turns.into()));
        }
    }

    /// Takes a token of the [rate of sessions](super::session_rate). `None`: the session may start
    /// at once. Otherwise the caller waits for the future.
    pub(crate) fn pace_session(&self) -> Option<impl Future<Output = ()> + use<>> {
        let mut entry = self.queue.enter(Gate::Sessions, self.path);
        let must_wait = entry.turn.try_recv().is_err();
        must_wait.then_some(async move { entry.wait().await })
    }

    /// The connection has a session.
    pub(crate) fn complete(self) {
        self.queue.update(|state| {
            state.backlog.count_completion();
            if self.has_logged_in {
                state.budget.count_login(self.work / self.turns);
            }
        });
    }

    /// The turn of an HTTP connection continues for an XMPP stream, which needs a token of its
    /// address. Returns `false` if the address has none. The stream then takes a turn of its own.
    pub(crate) fn take_token(&mut self) -> bool {
        // The turn of an HTTP connection has taken no token. From now on, the rate limit of the
        // address applies to this login.
        let path = self.path.with_rate_limit(true);
        let now = clock::now();
        let peers = &mut self.queue.state.lock().peers;
        if !peers.has_token(path, now) {
            return false;
        }

        peers.take_token(path, now);
        self.path = path;
        true
    }

    /// Whether the present turn covers a step of the TLS handshake.
    pub(crate) fn covers_handshake(&self) -> bool {
        clock::now() < self.deadline
    }

    /// Whether it covers a read of [`Self::bytes_left`].
    pub(crate) fn covers_read(&self) -> bool {
        self.bytes_left > 0 && (self.has_begun || self.covers_handshake())
    }

    /// The number of bytes that the peer may still send in this turn.
    pub(crate) fn bytes_left(&self) -> usize {
        self.bytes_left
    }

    /// Counts a read before the session.
    pub(crate) fn count_input(&mut self, bytes: usize) {
        self.has_begun = true;
        self.bytes_left = self.bytes_left.saturating_sub(bytes.max(READ_BYTES_MIN));
    }

    /// The TLS handshake has succeeded.
    pub(crate) fn note_handshake(&mut self) {
        self.has_begun = true;
    }

    /// Waits for another turn.
    pub(crate) fn poll_next_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // `Known` is the class of peers that were admitted before. Classes take turns, so this
        // login does not queue behind the new connections.
        let path = self.path.with_class(PeerClass::Known);
        let entry = self
            .next_turn
            .get_or_insert_with(|| self.queue.enter(Gate::Connections, path));
        _ = ready!(Pin::new(&mut entry.turn).poll(cx));

        self.next_turn = None;
        self.deadline = deadline_of_turn(&self.queue);
        self.bytes_left = TURN_BYTES;
        self.turns += 1;
        Poll::Ready(())
    }

    /// The peer has left while it waited for this turn. The next connection gets it.
    pub(crate) fn give_back(&mut self) {
        // This token belongs to the gate of connections, not to the address.
        self.queue.update(|state| state.connections.tokens += 1.0);
    }

    /// Runs a TLS handshake, or other work before a login, on one of the `threads` of an HTTP
    /// listener, and counts its time. The caller limits that time, which includes the waits
    /// for further turns.
    pub async fn run<T>(&mut self, threads: usize, handshake: impl Future<Output = T>) -> T {
        // The budget is a share of all cores. With this weight, it is the same share of the
        // listener's threads.
        let weight = (self.queue.state.lock().conditions.cores / threads as f64).max(1.0);

        let mut handshake = pin!(handshake);
        let result = poll_fn(|cx| {
            if !self.covers_handshake() {
                ready!(self.poll_next_turn(cx));
            }

            let before = clock::now();
            let polled = handshake.as_mut().poll(cx);
            self.count_step(clock::now().saturating_sub(before).mul_f64(weight));
            polled
        })
        .await;

        self.note_handshake();
        result
    }
}

/// The deadline of a turn that begins now. A later delay does not move it, because an attacker
/// could cause that delay.
fn deadline_of_turn(queue: &AdmissionQueue) -> Duration {
    let delay = queue.state.lock().conditions.delay;
    clock::now() + TURN_TIME + HANDSHAKE_STEPS * delay.min(STEP_DELAY_MAX)
}

impl Drop for LoginTurn {
    fn drop(&mut self) {
        self.end_wait();
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt;

    use super::super::tests::{USER, admitted, close, give_turns, queue};
    use super::*;

    #[actix::test]
    async fn a_late_handshake_waits_for_one_turn_of_a_flood() {
        let queue = queue();
        let mut turn = admitted(&queue, USER).await;
        close(&queue);
        let _flood =
            [(); 500].map(|()| queue.enter(Gate::Connections, Path::new(PeerClass::Client, USER)));

        turn.deadline = Duration::MAX;
        assert_eq!(turn.run(1, ready(1)).now_or_never(), Some(1));

        turn.deadline = Duration::ZERO;
        assert_eq!(turn.run(1, ready(2)).now_or_never(), None);

        give_turns(&queue, 2);
        assert_eq!(turn.run(1, ready(3)).now_or_never(), Some(3));
    }

    #[actix::test]
    async fn only_the_first_read_can_be_too_late() {
        let mut turn = admitted(&queue(), USER).await;
        turn.deadline = Duration::ZERO;
        assert!(!turn.covers_read());

        turn.count_input(1);
        assert!(turn.covers_read());
    }

    #[actix::test]
    async fn input_beyond_that_of_a_login_needs_another_turn() {
        let mut turn = admitted(&queue(), USER).await;

        for _ in 0..TURN_BYTES / READ_BYTES_MIN {
            turn.count_input(1);
        }
        assert!(!turn.covers_read());

        poll_fn(|cx| turn.poll_next_turn(cx)).await;
        assert_eq!(turn.bytes_left(), TURN_BYTES);
    }

    #[actix::test]
    async fn the_delay_of_a_busy_node_extends_a_turn_up_to_a_limit() {
        let queue = queue();
        for (delay_millis, seconds) in [(0, 1), (250, 3), (60_000, 5)] {
            queue.state.lock().conditions.delay = Duration::from_millis(delay_millis);

            let before = clock::now();
            let began = deadline_of_turn(&queue) - Duration::from_secs(seconds);

            assert!((before..=clock::now()).contains(&began));
        }
    }
}
