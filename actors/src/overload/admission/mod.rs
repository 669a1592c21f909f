//! The admission queue. Each new connection waits here before the node spends any time on it, so also before TLS.
//!
//! - A connection that closes leaves the queue at no cost. One that waits for [`WAIT_MAX`] is refused.
//! - Classes of peers, their networks and their addresses take [turns]. The share of each network and the rate of each address are [limited](peers).
//! - An admitted connection holds a [`LoginPermit`] until it has resumed, or its first requests are answered. It waits in no other queue.
//!   A peer takes a new turn only if it has paused before the end of TLS, or sends more than a login needs.
//! - The [window] is the number of permits. It follows the delay of the threads, so no rate or limit is configured.

mod peers;
mod permit;
#[cfg(test)]
pub(crate) mod tests;
mod turns;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::map::HashSet;
use muster_cluster::{clock, critical};
use muster_proto::site::SiteId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::address_limits::{AddressLimits, network};
use crate::runtime::executor::Executor;
use crate::runtime::sabotage;
use peers::{Peers, PeersAt};
pub use permit::LoginPermit;
use permit::SERVER_WAIT_MAX;
pub(crate) use turns::network_and_address;
use turns::{Path, Turns};
use window::{Held, Window};

// queue: New connections, before TLS | {WAIT_MAX} of waiting | classes, networks and addresses in turn; in a standing queue the newest of an address first | – | The connection is refused. One that closes costs nothing.

/// The longest wait in the queue. Most clients give up earlier, and each refusal causes another attempt.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// The number of administrators' addresses that a node remembers.
const ADMINISTRATORS_MAX: usize = 64;
/// The interval at which permits expire while connections wait.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(20);

/// A kind of peer. All classes that have waiting connections get the same number of turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerClass {
    /// A client on a listener for XMPP.
    Client,
    /// A connection to an HTTPS listener for users: for WebSocket, BOSH, the web chat or files.
    Web,
    /// The same from an address at which an administrator has authenticated.
    Administrator,
    /// Another server.
    Server,
    /// An external component.
    Component,
    /// A peer that was admitted earlier: its login has paused, or its BOSH session needs a further connection.
    Known,
    /// A client that this other site relays.
    Relayed(SiteId),
}

/// Why a connection was not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAdmitted {
    /// The connection has ended while it waited.
    Left,
    /// The connection has waited for `WAIT_MAX`.
    TimedOut,
}

/// The queue of a node, and its permits.
pub struct AdmissionQueue {
    state: Mutex<State>,
    /// Runs the task that expires permits.
    executor: Executor,
}

struct State {
    window: Window,
    /// Each connection gets the time of its turn.
    waiting: Turns<oneshot::Sender<Duration>>,
    /// The permits by their number.
    held: BTreeMap<u64, Holder>,
    /// The number of permits with [`Holder::is_over_share`].
    over_share: usize,
    peers: Peers,
    /// The hashes of the accounts that have a session with a permit.
    accounts: HashSet<u64>,
    /// The kinds of holders at the last expiry.
    counted: Held,
    /// The last addresses at which administrators have authenticated.
    administrators: VecDeque<IpAddr>,
    last_number: u64,
    is_task_running: bool,
}

/// A login that has a permit.
#[derive(Default)]
struct Holder {
    network: u64,
    /// The permit had expired, and has returned while its network had its full share. It delays only that network.
    is_over_share: bool,
    expires_at: Duration,
    /// Set while the store or an entity owes it an answer.
    awaits_server_since: Option<Duration>,
    /// An answer was slow.
    was_slow: bool,
    has_session: bool,
}

impl AdmissionQueue {
    /// The queue of a node with these actor threads.
    pub fn new(executors: &[Executor], limits: Arc<AddressLimits>) -> Arc<Self> {
        let state = State {
            window: Window::new(executors.len()),
            waiting: Turns::default(),
            held: BTreeMap::new(),
            over_share: 0,
            peers: Peers::new(limits),
            accounts: HashSet::default(),
            counted: Held::default(),
            administrators: VecDeque::new(),
            last_number: 0,
            is_task_running: false,
        };
        let executor = executors.first().cloned().unwrap_or(Executor::Local);
        Arc::new(Self { state: Mutex::new(state), executor })
    }

    /// Waits for a permit. It must run on a thread that does the work of logins, because it measures the delay of that thread.
    ///
    /// With `is_rate_limited`, the turn needs a token of the address.
    /// `leaves` completes when the connection has ended. It is polled only if the connection has to wait.
    ///
    /// # Errors
    /// The connection must be closed.
    pub async fn acquire(
        self: &Arc<Self>,
        class: PeerClass,
        address: IpAddr,
        is_rate_limited: bool,
        leaves: impl Future<Output = ()>,
    ) -> Result<LoginPermit, NotAdmitted> {
        let (entry, mut turn) = self.enter(Path::new(class, address).with_rate_limit(is_rate_limited));
        // A thread can work in long batches, between which it has no ready tasks. Only this delay shows them.
        let mut wake_delay = Duration::ZERO;
        if turn.try_recv().is_err() {
            tokio::select! {
                biased;
                () = leaves => return Err(NotAdmitted::Left),
                Ok(at) = turn => wake_delay = clock::now().saturating_sub(at),
                () = sleep(WAIT_MAX) => {
                    crate::runtime::metrics::muster_logins_refused_total().increment(1);
                    return Err(NotAdmitted::TimedOut);
                }
            }
        }
        let began = clock::now();
        // A new task runs after all tasks that are ready now.
        drop(actix_rt::spawn(std::future::ready(())).await);
        let now = clock::now();
        let delay = now.saturating_sub(began).max(wake_delay);
        self.update(now, |state| state.window.adapt(delay, state.in_use(), now));
        Ok(LoginPermit::new(entry, now))
    }

    fn enter(self: &Arc<Self>, path: Path) -> (QueueEntry, oneshot::Receiver<Duration>) {
        let ((sender, turn), now) = (oneshot::channel(), clock::now());
        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.waiting.push(path, number, now, sender);
        state.peers.network_mut(path.network()).waiting += 1;
        state.admit(now);
        let needs_task = !state.waiting.is_empty() && !std::mem::replace(&mut state.is_task_running, true);
        drop(state);
        if needs_task {
            let queue = self.clone();
            self.executor.run(|| drop(actix_rt::spawn(critical::task("admission", queue.expire_permits()))));
        }
        (QueueEntry { queue: self.clone(), path, number, account: None }, turn)
    }

    /// Runs until no connection waits.
    async fn expire_permits(self: Arc<Self>) {
        loop {
            self.expire();
            sleep(EXPIRY_INTERVAL).await;
            let mut state = self.state.lock();
            state.is_task_running = !state.waiting.is_empty();
            if !state.is_task_running {
                return;
            }
        }
    }

    /// Takes back the permits of logins that make no progress, and notices slow answers.
    fn expire(&self) {
        let now = clock::now();
        self.update(now, |state| {
            let expired = state.held.iter().filter(|(_, holder)| holder.expires_at <= now);
            for number in Vec::from_iter(expired.map(|(number, _)| *number)) {
                state.release(number);
            }

            let awaiting = || state.held.values().filter(|it| it.awaits_server_since.is_some());
            let sessions = awaiting().filter(|it| it.has_session).count();
            state.counted = Held { all: state.held.len(), awaiting_server: awaiting().count(), sessions };
            let (in_use, slow_after) = (state.counted, state.window.slow_after());
            for holder in state.held.values_mut().filter(|it| !it.was_slow) {
                holder.was_slow = holder.awaits_server_since.is_some_and(|since| now >= since + slow_after);
                if holder.was_slow {
                    state.window.note_slow_answer(in_use);
                }
            }
            if !state.waiting.is_empty() {
                state.window.note_waiting(in_use, now);
            }
        });
    }

    /// Remembers that an administrator has authenticated at this address.
    pub fn note_administrator(&self, address: IpAddr) {
        let known = &mut self.state.lock().administrators;
        known.retain(|it| *it != address);
        known.truncate(ADMINISTRATORS_MAX - 1);
        known.push_front(address);
    }

    /// The class of an HTTP connection from this address.
    pub fn web_class(&self, address: IpAddr) -> PeerClass {
        match self.state.lock().administrators.contains(&address) {
            true => PeerClass::Administrator,
            false => PeerClass::Web,
        }
    }

    /// Takes the load of the node, from 0 to 1, and the delay of online users' work in the cluster. Called periodically.
    pub(super) fn set_load(&self, utilization: f64, cluster_delay: Duration) {
        self.expire();
        let now = clock::now();
        self.update(now, |state| {
            state.window.set_load(utilization, cluster_delay, state.in_use());
            state.peers.age(now);
        });
    }

    /// Gives an address all its tokens.
    pub(super) fn release(&self, address: IpAddr) {
        self.update(clock::now(), |state| state.peers.release(network(address)));
    }

    /// The number of waiting connections.
    pub fn waiting(&self) -> usize {
        self.state.lock().waiting.len()
    }

    /// The number of waiting connections outside the networks of [strangers](peers).
    pub(crate) fn waiting_users(&self) -> usize {
        let state = self.state.lock();
        if state.waiting.is_empty() { 0 } else { state.waiting.len() - state.peers.waiting_strangers() }
    }

    /// The number of admitted logins without a session, while online users wait. Each of their many steps then waits too.
    pub(crate) fn delayed(&self) -> usize {
        let state = self.state.lock();
        let is_delayed = |it: &&Holder| !it.has_session && !state.peers.has_strangers(it.network);
        if state.window.do_users_wait { state.held.values().filter(is_delayed).count() } else { 0 }
    }

    /// The time for which the oldest connection outside the networks of [strangers](peers) has waited.
    pub fn longest_wait(&self) -> Duration {
        let state = self.state.lock();
        let oldest = state.waiting.oldest(|network| !state.peers.has_strangers(network));
        oldest.map_or(Duration::ZERO, |since| clock::now().saturating_sub(since))
    }

    fn update(&self, now: Duration, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        state.admit(now);
    }
}

impl State {
    fn in_use(&self) -> Held {
        Held { all: self.held.len(), ..self.counted }
    }

    /// Hands out the free permits.
    fn admit(&mut self, now: Duration) {
        let permits = match () {
            () if sabotage::is_on(sabotage::ADMIT_ALL) => usize::MAX / 2,
            () if self.window.is_paused(now) => 0,
            () => self.window.permits(),
        };

        while self.held.len() - self.over_share < permits
            && let Some((path, number, sender)) =
                self.waiting.pop(&PeersAt { peers: &self.peers, permits, now }, now)
        {
            self.peers.network_mut(path.network()).waiting -= 1;
            self.peers.count_turn(path, now);
            self.hold(number, path.network()).expires_at = now + SERVER_WAIT_MAX;
            // If the connection has just ended, its entry releases the permit.
            _ = sender.send(now);
        }
    }

    /// The holder of this permit. A missing one is added.
    fn hold(&mut self, number: u64, network: u64) -> &mut Holder {
        self.held.entry(number).or_insert_with(|| {
            let is_over_share = !self.peers.is_below_share(network, self.window.permits());
            self.over_share += usize::from(is_over_share);
            self.peers.network_mut(network).held += 1;
            Holder { network, is_over_share, ..Holder::default() }
        })
    }

    /// Takes a permit back. Returns whether it was held.
    fn release(&mut self, number: u64) -> bool {
        let Some(holder) = self.held.remove(&number) else { return false };
        self.over_share -= usize::from(holder.is_over_share);
        self.peers.network_mut(holder.network).held -= 1;
        true
    }
}

/// The entry of a connection, among the waiting ones or among the permits. Dropping it removes the entry.
struct QueueEntry {
    queue: Arc<AdmissionQueue>,
    path: Path,
    number: u64,
    /// Its element of [`State::accounts`].
    account: Option<u64>,
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        self.queue.update(clock::now(), |state| {
            if let Some(account) = self.account {
                state.accounts.remove(&account);
            }
            if !state.release(self.number) && state.waiting.remove(self.path, self.number).is_some() {
                state.peers.network_mut(self.path.network()).waiting -= 1;
            }
        });
    }
}
