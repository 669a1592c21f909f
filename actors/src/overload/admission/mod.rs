//! The admission queue. A login waits at two gates, and both follow the delay of online users.
//!
//! | gate | what waits | rate |
//! |---|---|---|
//! | [`Gate::Connections`] | each new connection, before TLS | what the [budget] of logins pays for |
//! | [`Gate::Sessions`] | each new session, at its bind | that of a [controller](session_rate) |
//!
//! At both gates, classes of peers, their networks and their addresses take [turns]. The rate of
//! each address is [limited](peers) too. A connection enters the queue when its peer has sent
//! something. One that closes leaves the queue at no cost.
//!
//! A *turn* is the permission for one connection to pass a gate. At the first gate, it lets the
//! connection run its TLS handshake and its login. Each gate has a token bucket, and each turn
//! takes one token. The queue also watches its [backlog], and the networks of
//! [strangers](crate::overload::admission::peers). Online users can
//! [wait](muster_cluster::Load::DELAY_TARGET) at this node or at its busier peers.

mod backlog;
mod budget;
mod login_turn;
mod peers;
mod session_rate;
#[cfg(test)]
pub(crate) mod tests;
mod turns;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::{Load, clock, critical};
use muster_proto::site::SiteId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::address_limits::{AddressLimits, network};
use super::load::LoadMeter;
use crate::runtime::executor::Executor;
use crate::runtime::sabotage;
use backlog::Backlog;
use budget::Budget;
pub use login_turn::LoginTurn;
use peers::Peers;
use session_rate::SessionRate;
pub use turns::network_and_address;
use turns::{Path, Turns};

// queue: New connections, before TLS | {WAIT_MAX} of waiting | classes, networks and addresses in turn; in a standing queue the newest of an address first | – | The connection is refused. One that closes costs nothing.
// queue: New sessions, at their bind | one for each admitted connection | that of new connections | – | The login times out.

/// The longest wait of a new connection. Most clients give up earlier, and each refusal
/// causes another attempt.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// The number of administrators' addresses that a node remembers.
const ADMINISTRATORS_MAX: usize = 64;
/// The interval at which the gates give turns while logins wait.
const TURN_INTERVAL: Duration = Duration::from_millis(10);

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
    /// A peer that was admitted earlier: its login has paused, or its BOSH session needs a
    /// further connection.
    Known,
    /// A client that this other site relays.
    Relayed(SiteId),
}

/// Why a connection was not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAdmitted {
    /// The connection has ended while it waited.
    Left,
    /// The peer has sent nothing in the time for a login.
    Silent,
    /// The connection has waited for `WAIT_MAX`.
    TimedOut,
}

/// A place at which logins wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gate {
    Connections,
    Sessions,
}

/// The measurements from which the gates derive their rates.
#[derive(Clone, Copy)]
struct Conditions {
    /// See [`LoadMeter::cluster_delay`].
    delay: Duration,
    /// See [`LoadMeter::utilization`].
    utilization: f64,
    /// The number of actor threads.
    threads: usize,
    /// The cores that those threads can use.
    cores: f64,
    /// See [`LoadMeter::running_part`]. It is at least the share of each thread in the cores.
    running_part: f64,
}

impl Conditions {
    const fn idle(threads: usize) -> Self {
        Self {
            delay: Duration::ZERO,
            utilization: 0.0,
            threads,
            cores: threads as f64,
            running_part: 1.0,
        }
    }

    fn do_users_wait(self) -> bool {
        self.delay > Load::DELAY_TARGET
    }
}

/// How fast a gate gives turns.
#[derive(Clone, Copy)]
struct Rate {
    per_second: f64,
    /// The number of turns that the gate gives at once after a quiet time.
    burst: f64,
}

/// The logins that wait at one gate, and its token bucket.
struct GateQueue {
    waiting: Turns<oneshot::Sender<()>>,
    /// Each turn takes one token, and needs only a positive number.
    tokens: f64,
}

impl GateQueue {
    fn new() -> Self {
        Self {
            waiting: Turns::default(),
            tokens: f64::INFINITY,
        }
    }

    fn refill(&mut self, rate: Rate, passed: Duration) {
        self.tokens = (self.tokens + rate.per_second * passed.as_secs_f64()).min(rate.burst);
    }

    /// Gives one turn if the gate has a token. Returns the path that has got it.
    fn give_turn(&mut self, is_eligible: impl Fn(Path) -> bool, now: Duration) -> Option<Path> {
        if self.tokens <= 0.0 && !sabotage::is_on(sabotage::ADMIT_ALL) {
            return None;
        }

        let (path, turn) = self.waiting.pop(&is_eligible, now)?;
        self.tokens -= 1.0;
        _ = turn.send(());
        Some(path)
    }
}

/// The queue of a node.
pub struct AdmissionQueue {
    state: Mutex<State>,
    load: Arc<LoadMeter>,
    /// Each connection that waits for its first input has a clone.
    silent: Arc<()>,
    /// Runs the task that gives turns.
    executor: Executor,
}

struct State {
    connections: GateQueue,
    sessions: GateQueue,
    budget: Budget,
    backlog: Backlog,
    session_rate: SessionRate,
    peers: Peers,
    conditions: Conditions,
    /// The time up to which the tokens and the rates are computed.
    advanced_at: Duration,
    /// The last addresses at which administrators have authenticated.
    administrators: VecDeque<IpAddr>,
    last_number: u64,
    is_task_running: bool,
}

impl AdmissionQueue {
    /// The queue of a node with these actor threads.
    pub fn new(
        executors: &[Executor],
        limits: Arc<AddressLimits>,
        load: Arc<LoadMeter>,
    ) -> Arc<Self> {
        let state = State {
            connections: GateQueue::new(),
            sessions: GateQueue::new(),
            budget: Budget::default(),
            backlog: Backlog::default(),
            session_rate: SessionRate::default(),
            peers: Peers::new(limits),
            conditions: Conditions::idle(executors.len().max(1)),
            advanced_at: Duration::ZERO,
            administrators: VecDeque::new(),
            last_number: 0,
            is_task_running: false,
        };

        let executor = executors.first().cloned().unwrap_or(Executor::Local);
        Arc::new(Self {
            state: Mutex::new(state),
            load,
            silent: Arc::default(),
            executor,
        })
    }

    /// Waits until `input` completes. A silent connection takes no turn and no token of its
    /// address, so it delays nobody.
    pub(crate) async fn wait_for_input(
        &self,
        time_max: Duration,
        input: impl Future<Output = ()>,
    ) -> Result<(), NotAdmitted> {
        let _counted = self.silent.clone();
        timeout(time_max, input)
            .await
            .map_err(|_| NotAdmitted::Silent)
    }

    /// Waits for the turn of a new connection.
    ///
    /// With `is_rate_limited`, the turn needs a token of the address. `leaves` completes when the
    /// connection has ended. It is polled only if the connection has to wait.
    ///
    /// # Errors
    /// The connection must be closed.
    pub async fn acquire(
        self: &Arc<Self>,
        class: PeerClass,
        address: IpAddr,
        is_rate_limited: bool,
        leaves: impl Future<Output = ()>,
    ) -> Result<LoginTurn, NotAdmitted> {
        let mut entry = self.enter(
            Gate::Connections,
            Path::new(class, address).with_rate_limit(is_rate_limited),
        );

        if entry.turn.try_recv().is_err() {
            tokio::select! {
                biased;
                () = leaves => return Err(NotAdmitted::Left),
                () = entry.wait() => {}
                () = sleep(WAIT_MAX) => {
                    crate::runtime::metrics::muster_logins_refused_total().increment(1);
                    return Err(NotAdmitted::TimedOut);
                }
            }
        }

        Ok(LoginTurn::new(&entry))
    }

    /// Waits for the turns that cover an HTTP request with this number of bytes of XML.
    /// Returns the last one.
    ///
    /// A large BOSH request before a login uses this. Its turns take no token of the address.
    ///
    /// # Errors
    /// The request must be refused.
    pub async fn acquire_for_request(
        self: &Arc<Self>,
        address: IpAddr,
        bytes: usize,
    ) -> Result<LoginTurn, NotAdmitted> {
        let next_turn = || self.acquire(PeerClass::Web, address, false, std::future::pending());
        for _ in 1..bytes.div_ceil(login_turn::TURN_BYTES) {
            next_turn().await?;
        }
        next_turn().await
    }

    /// Queues a login at a gate, and starts the task that gives turns unless it runs. The login can
    /// get its turn at once.
    fn enter(self: &Arc<Self>, gate: Gate, path: Path) -> QueueEntry {
        let (sender, turn) = oneshot::channel();
        let number = self.update(|state| state.push(gate, path, sender));

        let mut state = self.state.lock();
        let needs_task =
            state.has_waiting() && !std::mem::replace(&mut state.is_task_running, true);
        drop(state);
        if needs_task {
            let queue = self.clone();
            self.executor.run(|| {
                drop(actix_rt::spawn(critical::task(
                    "admission",
                    queue.give_turns(),
                )))
            });
        }

        QueueEntry {
            queue: self.clone(),
            gate,
            path,
            number,
            turn,
        }
    }

    /// Runs until no login waits.
    async fn give_turns(self: Arc<Self>) {
        loop {
            self.tick();
            sleep(TURN_INTERVAL).await;

            let mut state = self.state.lock();
            state.is_task_running = state.has_waiting();
            if !state.is_task_running {
                return;
            }
        }
    }

    /// Reads the load of the node. Called periodically.
    pub(super) fn tick(&self) {
        let threads = self.state.lock().conditions.threads;
        let cores = self.load.cores(threads);
        let conditions = Conditions {
            delay: self.load.cluster_delay(),
            utilization: self.load.utilization(),
            threads,
            cores,
            running_part: self.load.running_part().max(cores / threads as f64),
        };

        self.update(|state| {
            state.conditions = conditions;
            state.peers.age(state.advanced_at);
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
        let is_administrator = self.state.lock().administrators.contains(&address);
        if is_administrator {
            PeerClass::Administrator
        } else {
            PeerClass::Web
        }
    }

    /// Gives an address all its tokens.
    pub(super) fn release(&self, address: IpAddr) {
        self.update(|state| state.peers.release(network(address)));
    }

    /// The number of connections that wait for their first input or for their turn.
    pub fn waiting(&self) -> usize {
        let silent = Arc::strong_count(&self.silent) - 1;
        silent + self.state.lock().connections.waiting.len()
    }

    /// The number of logins that wait at a gate, which the node reports as a part of its load.
    /// Connections from networks of [strangers](peers) do not count. While online users wait, each
    /// step of an admitted login waits too, so those logins then count as well.
    pub(crate) fn waiting_users(&self) -> usize {
        let state = self.state.lock();
        let connections = match state.connections.waiting.len() {
            0 => 0,
            all => all - state.peers.waiting_strangers(),
        };
        let delayed = if state.conditions.do_users_wait() {
            state.backlog.len()
        } else {
            0
        };

        // A login that waits at the gate of sessions can be in the backlog too, so the two
        // numbers are not added.
        connections + delayed.max(state.sessions.waiting.len())
    }

    /// The longest present wait at a gate, outside the networks of strangers.
    /// The wait for a password hash counts too, unless most passwords are wrong.
    pub fn longest_wait(&self) -> Duration {
        let state = self.state.lock();
        let oldest_at = |gate: &GateQueue| {
            gate.waiting
                .oldest(|network| !state.peers.has_strangers(network))
        };

        let oldest = [&state.connections, &state.sessions]
            .into_iter()
            .filter_map(oldest_at)
            .min();
        let at_gates = oldest.map_or(Duration::ZERO, |since| clock::now().saturating_sub(since));
        if state.peers.do_most_logins_fail() {
            return at_gates;
        }

        let for_hashes = state.backlog.expected_hash_wait(state.conditions.threads);
        at_gates.max(for_hashes.min(WAIT_MAX))
    }

    /// Changes the state at the present time, and gives the turns that are due.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        state.advance(clock::now());
        let result = change(&mut state);
        state.give_turns();
        result
    }
}

impl State {
    fn gate_mut(&mut self, gate: Gate) -> &mut GateQueue {
        match gate {
            Gate::Connections => &mut self.connections,
            Gate::Sessions => &mut self.sessions,
        }
    }

    fn has_waiting(&self) -> bool {
        !self.connections.waiting.is_empty() || !self.sessions.waiting.is_empty()
    }

    /// Adds a waiting login, and returns its number.
    fn push(&mut self, gate: Gate, path: Path, turn: oneshot::Sender<()>) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        let now = self.advanced_at;

        self.gate_mut(gate).waiting.push(path, number, now, turn);
        if gate == Gate::Connections {
            self.peers.network_mut(path.network()).waiting += 1;
        }
        number
    }

    /// Removes a login if it still waits.
    fn remove(&mut self, gate: Gate, path: Path, number: u64) {
        if self.gate_mut(gate).waiting.remove(path, number).is_some() && gate == Gate::Connections {
            self.peers.network_mut(path.network()).waiting -= 1;
        }
    }

    /// Adjusts the rates, and adds the tokens for the time since the last call.
    fn advance(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.advanced_at);
        self.advanced_at += passed;

        // A long backlog reduces the budget: more logins wait than have completed
        // in the last seconds.
        self.backlog.advance(passed);
        let has_backlog = self.backlog.is_too_long(self.conditions.threads);
        self.connections
            .refill(self.budget.rate(self.conditions, has_backlog), passed);

        self.session_rate
            .advance(passed, self.conditions, !self.sessions.waiting.is_empty());
        self.sessions
            .refill(self.session_rate.rate(self.conditions), passed);
    }

    /// Gives turns at both gates until their tokens are used up, or no eligible login waits.
    fn give_turns(&mut self) {
        let now = self.advanced_at;

        // A connection whose address has no token skips its turn, and keeps its place.
        while let Some(path) = self
            .connections
            .give_turn(|path| self.peers.has_token(path, now), now)
        {
            self.peers.network_mut(path.network()).waiting -= 1;
            self.peers.count_turn(path, now);
            self.budget.count_turn();
        }

        while self.sessions.give_turn(|_| true, now).is_some() {}
    }
}

/// The place of a login at a gate. Dropping it gives the place up.
struct QueueEntry {
    queue: Arc<AdmissionQueue>,
    gate: Gate,
    path: Path,
    number: u64,
    turn: oneshot::Receiver<()>,
}

impl QueueEntry {
    async fn wait(&mut self) {
        // The queue keeps the sender for as long as this entry exists.
        _ = (&mut self.turn).await;
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        self.queue
            .state
            .lock()
            .remove(self.gate, self.path, self.number);
    }
}
