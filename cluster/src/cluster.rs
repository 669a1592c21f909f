//! The handle through which the rest of the program uses the cluster.
//!
//! The membership protocol runs on the cluster's own thread. The handle sends commands to that
//! thread, and reads its results from `Shared`.
//!
//! The `version` of a [remote](crate::link::Remote) is the version of messages that both nodes
//! support. It is `None` if their versions are too far apart for a link.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::driver::Command;
use crate::link::{Delivery, Draft, DraftLink, Lanes, Outbox, Receivers, Sink};
use crate::membership::DesiredState;
use crate::shared::{Addresses, Shared};
use crate::simulation::Environment;
use crate::tls::Tls;
use crate::wire::codec::{self, CodecError};
use crate::wire::{Body, BodyError, Unreadable};
use crate::{
    Config, Conflict, Fitness, Incarnation, Liveness, Load, NodeId, RoutingTable, SendError,
    StartError, State, Status, TlsMaterial, TransitionError, View, ViewRegister, clock, metrics,
    thread,
};

/// A message between nodes.
pub trait Message: Serialize + DeserializeOwned + Send + 'static {
    /// The version of the encoding that this build has. It also writes and reads the one before.
    const VERSION: u8 = 1;

    /// Runs `work`. Messages that it encodes or decodes have that version.
    fn with_version<R>(_version: u8, work: impl FnOnce() -> R) -> R {
        work()
    }

    /// Whether the message may arrive before earlier content of the link's [`Draft`].
    fn may_overtake_draft(&self) -> bool {
        false
    }

    /// Whether a full link still accepts the message, because its receiver waits for it without a
    /// time limit. The application bounds the number and the size of such messages.
    fn is_essential(&self) -> bool {
        false
    }
}

/// For tests.
impl Message for u64 {}

/// After a large message, the sender's buffer shrinks to this size, in bytes.
const FRAME_BUFFER_BYTES_MAX: usize = 64 << 10;
/// The interval at which the removal of a member is requested, because another view can come first.
const FORGET_EVERY: Duration = Duration::from_millis(250);

/// A message as the frames that a peer gets.
#[derive(Debug)]
pub struct Encoded {
    version: u8,
    frames: Vec<u8>,
    count: u64,
}

/// Receives messages of other nodes.
pub trait Inbox<M>: Send + Sync + 'static {
    /// Takes one message. Messages of one peer come in order. The call runs on a thread that was
    /// given for links, or on the cluster's own thread, and must not block.
    fn receive(&self, from: &Peer, message: M);

    /// Decodes the body of a message into the message, before [`Inbox::receive`]. For a large
    /// message the call runs on a thread for slow work. By default a message has no body.
    ///
    /// # Errors
    /// The body cannot be decoded. Then the whole message is unreadable.
    fn decode_body(&self, _message: &mut M, body: Body<'_>) -> Result<(), BodyError> {
        body.decode()
    }

    /// A message arrived that cannot be decoded. It was counted and logged. The application may
    /// have to inform the sender.
    fn unreadable(&self, _from: &Peer, _message: &Unreadable<'_>) {}
}

/// The sender of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// The node's stable name.
    pub node: NodeId,
    /// The run of its process.
    pub incarnation: Incarnation,
}

/// The handle of a node to its cluster. Cloning is cheap. The cluster runs on its own thread until
/// [`Cluster::leave`], [`Cluster::stop`], or the last handle is dropped.
pub struct Cluster<M> {
    shared: Arc<Shared>,
    /// The thread ends when the last sender is dropped.
    commands: mpsc::UnboundedSender<Command>,
    addresses: Option<Addresses>,
    message: std::marker::PhantomData<fn(M)>,
}

impl<M> Clone for Cluster<M> {
    fn clone(&self) -> Cluster<M> {
        Cluster {
            shared: self.shared.clone(),
            commands: self.commands.clone(),
            addresses: self.addresses,
            message: std::marker::PhantomData,
        }
    }
}

impl<M> fmt::Debug for Cluster<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("node", &self.shared.node)
            .finish_non_exhaustive()
    }
}

/// Decodes messages and passes them to the application's inbox.
struct DecodingSink<M>(Arc<dyn Inbox<M>>);

impl<M: Message> DecodingSink<M> {
    /// Decodes a message of this version. The bytes that follow the message are its body.
    fn message(&self, version: u8, payload: &[u8]) -> Result<M, CodecError> {
        M::with_version(version, || {
            let (mut message, length) = codec::decode_prefix(payload)?;
            self.0
                .decode_body(&mut message, Body(&payload[length..]))
                .map_err(|error| error.0)?;
            Ok(message)
        })
    }
}

impl<M: Message> Sink for DecodingSink<M> {
    fn deliver(
        &self,
        from: &Peer,
        version: u8,
        payload: &[u8],
    ) -> Result<(), (&'static str, String)> {
        // This only counts the message for a simulation. In production it does nothing.
        crate::simulation::receives(payload, crate::wire::variants::<M>);

        let message = self.message(version, payload).map_err(|error| {
            let unreadable = Unreadable::new::<M>(payload, error);
            self.0.unreadable(from, &unreadable);
            (unreadable.kind, unreadable.to_string())
        })?;

        self.0.receive(from, message);
        Ok(())
    }

    fn decode(&self, version: u8, payload: &[u8]) -> Option<Delivery> {
        let message = self.message(version, payload).ok()?;
        let inbox = self.0.clone();
        Some(Box::new(move |from| inbox.receive(from, message)))
    }
}

impl<M: Message> Cluster<M> {
    /// The time limit of [`Cluster::drain`] and similar calls, which wait for a new view.
    pub const AGREEMENT_TIME_MAX: Duration = Duration::from_secs(5);
    /// The time limit of [`Cluster::leave`], which may have to wait for other nodes
    /// that leave or join.
    pub const LEAVING_TIME_MAX: Duration = Duration::from_secs(20);

    /// Binds the listeners, starts the cluster's thread, and begins to enter the view as
    /// [`State::Joining`]. The call does not wait for the register; an unreachable store is tried
    /// again. Each peer's messages are read and written on `threads`, or on the cluster's own
    /// thread if the list is empty.
    ///
    /// # Errors
    /// A certificate, key or address cannot be used.
    pub async fn start(
        config: Config,
        register: Arc<dyn ViewRegister>,
        inbox: Arc<dyn Inbox<M>>,
        threads: Vec<Handle>,
    ) -> Result<Cluster<M>, StartError> {
        let config = config.with_messages::<M>();
        let shared = Arc::new(Shared::new(&config)?);
        let (commands, receiver) = mpsc::unbounded_channel();
        let receivers = Receivers {
            sink: Arc::new(DecodingSink(inbox)),
            lanes: Arc::new(Lanes::new(threads)),
        };

        let addresses =
            thread::start(config, shared.clone(), register, receivers, receiver).await?;

        Ok(Cluster {
            shared,
            commands,
            addresses,
            message: std::marker::PhantomData,
        })
    }

    /// As [`Cluster::start`], for a simulation. The node runs in the caller's local task set.
    ///
    /// # Errors
    /// The configuration cannot be used.
    pub fn simulate(
        config: Config,
        register: Arc<dyn ViewRegister>,
        inbox: Arc<dyn Inbox<M>>,
        environment: Arc<dyn Environment>,
    ) -> Result<Cluster<M>, StartError> {
        let config = config.with_messages::<M>();
        let shared = Arc::new(Shared::new(&config)?);
        let (commands, receiver) = mpsc::unbounded_channel();
        let receivers = Receivers {
            sink: Arc::new(DecodingSink(inbox)),
            lanes: Arc::new(Lanes::new(Vec::new())),
        };

        thread::simulate(
            config,
            shared.clone(),
            register,
            receivers,
            receiver,
            environment,
        );

        Ok(Cluster {
            shared,
            commands,
            addresses: None,
            message: std::marker::PhantomData,
        })
    }

    /// The node's stable name.
    pub fn me(&self) -> &NodeId {
        &self.shared.node
    }

    /// The incarnation of this process. [`Cluster::rejoin`] takes a new one.
    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation()
    }

    /// The addresses at which other nodes reach this one. None without a network.
    pub fn addresses(&self) -> Option<Addresses> {
        self.addresses
    }

    /// The current table. The call takes a few nanoseconds, so it can be made for every message.
    pub fn table(&self) -> Arc<RoutingTable> {
        self.shared.table.load_full()
    }

    /// Notifies of each new table.
    pub fn watch(&self) -> watch::Receiver<Arc<RoutingTable>> {
        self.shared.watch.subscribe()
    }

    /// When this process counts as started, see [`Config::started`].
    pub fn started(&self) -> Incarnation {
        self.shared.started
    }

    /// The cluster time: a monotonic clock that all nodes share, within the delay of a link. It
    /// starts again after all nodes have ended.
    pub fn time(&self) -> Duration {
        self.shared.time.time(crate::clock::now()) + crate::simulation::skipped_time()
    }

    /// Sets the cluster time to at least this value. The other nodes catch up.
    pub fn advance_time(&self, time: Duration) {
        self.shared.time.advance(
            time.saturating_sub(crate::simulation::skipped_time()),
            crate::clock::now(),
        );
    }

    /// Notifies when this incarnation was removed from the cluster, or stopped.
    pub fn liveness(&self) -> watch::Receiver<Liveness> {
        self.shared.liveness.subscribe()
    }

    /// The reason for [`Liveness::Refused`].
    pub fn conflict(&self) -> Option<Conflict> {
        self.shared.conflict.get().cloned()
    }

    /// Sends a message to another node. Messages to one peer arrive in order and exactly once while
    /// both incarnations live and are members, even if the link breaks meanwhile.
    ///
    /// # Errors
    /// The peer's outbox is full, the peer is not a member, its version does not know the message,
    /// or the message is too large. The message is given back.
    pub fn send(&self, to: Incarnation, message: M) -> Result<(), SendError<M>> {
        self.send_with(to, message, &())
    }

    /// As [`Cluster::send`]. The body is encoded after the message, into the same frames: see
    /// [`Inbox::decode_body`].
    ///
    /// # Errors
    /// As [`Cluster::send`].
    pub fn send_with(
        &self,
        to: Incarnation,
        message: M,
        body: &impl Serialize,
    ) -> Result<(), SendError<M>> {
        let push = if message.is_essential() {
            Outbox::push_essential
        } else {
            Outbox::push
        };
        self.push(to, message, body, push)
    }

    /// As [`Cluster::send`], for messages that may be refused. They are refused when the outbox is
    /// three quarters full; the rest is reserved for work that has begun.
    ///
    /// # Errors
    /// As [`Cluster::send`].
    pub fn offer(&self, to: Incarnation, message: M) -> Result<(), SendError<M>> {
        self.push(to, message, &(), Outbox::offer)
    }

    /// Edits the draft of the link to a peer. The draft is locked meanwhile, so `edit` must not use
    /// this handle. `None`: the peer is not a member, or its draft has another type.
    pub fn with_draft<D: Draft + Default, R>(
        &self,
        to: Incarnation,
        edit: impl FnOnce(&mut D, &mut DraftLink<'_>) -> R,
    ) -> Option<R> {
        self.shared.remotes.load().get(&to)?.with_draft(edit)
    }

    /// Encodes a message and its body for a peer. The call can take long for a large message, and
    /// can run on any thread.
    ///
    /// # Errors
    /// As [`Cluster::send`].
    pub fn encode(
        &self,
        to: Incarnation,
        message: M,
        body: &impl Serialize,
    ) -> Result<Encoded, SendError<M>> {
        let version = self
            .shared
            .remotes
            .load()
            .get(&to)
            .and_then(|remote| remote.version);
        let Some(version) = version else {
            return Err(SendError::Unreachable(message));
        };

        let mut frames = Vec::new();
        let bytes_max = self.shared.message_bytes_max;
        match codec::encode_with_body(&mut frames, version, &message, body, bytes_max) {
            Ok(count) => Ok(Encoded {
                version,
                frames,
                count,
            }),
            Err(CodecError::Oversized(_)) => Err(SendError::TooLarge(message)),
            Err(_) => Err(SendError::Unknown(message)),
        }
    }

    /// As [`Cluster::send`], for a message that was encoded for this peer.
    ///
    /// # Errors
    /// As [`Cluster::send`]. [`SendError::Unknown`]: the peer has another version now.
    pub fn send_encoded(
        &self,
        to: Incarnation,
        message: Encoded,
    ) -> Result<(), SendError<Encoded>> {
        let remotes = self.shared.remotes.load();
        let Some((remote, version)) = remotes
            .get(&to)
            .and_then(|remote| Some((remote, remote.version?)))
        else {
            return Err(SendError::Unreachable(message));
        };
        if version != message.version {
            return Err(SendError::Unknown(message));
        }

        // The draft holds earlier content. It enters the outbox first, so that the order is kept.
        // With `false`, a draft that has no urgent content may keep waiting.
        remote.flush_draft(false);
        if remote.outbox.push(&message.frames, message.count) {
            Ok(())
        } else {
            metrics::muster_link_full_total().increment(1);
            Err(SendError::Full(message))
        }
    }

    /// Encodes a message and its body for a peer, and lets `push` add the frames to
    /// the peer's outbox.
    fn push(
        &self,
        to: Incarnation,
        message: M,
        body: &impl Serialize,
        push: impl FnOnce(&Outbox, &[u8], u64) -> bool,
    ) -> Result<(), SendError<M>> {
        thread_local! {
            static FRAME: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
        }

        let remotes = self.shared.remotes.load();
        let Some((remote, version)) = remotes
            .get(&to)
            .and_then(|remote| Some((remote, remote.version?)))
        else {
            return Err(SendError::Unreachable(message));
        };

        // The draft holds earlier content. It enters the outbox first, so that the order is kept.
        // With `false`, a draft that has no urgent content may keep waiting.
        if !message.may_overtake_draft() {
            remote.flush_draft(false);
        }

        // Encoding happens before the outbox is locked, so that senders encode in parallel.
        FRAME.with_borrow_mut(|frame| {
            frame.clear();
            frame.shrink_to(FRAME_BUFFER_BYTES_MAX);
            let bytes_max = self.shared.message_bytes_max;
            let count = match codec::encode_with_body(frame, version, &message, body, bytes_max) {
                Ok(count) => count,
                Err(CodecError::Oversized(_)) => return Err(SendError::TooLarge(message)),
                Err(_) => return Err(SendError::Unknown(message)),
            };

            if push(&remote.outbox, frame, count) {
                return Ok(());
            }

            metrics::muster_link_full_total().increment(1);
            Err(SendError::Full(message))
        })
    }

    /// Whether [`Cluster::offer`] to that incarnation would fail with [`SendError::Full`] now.
    pub fn is_full(&self, to: Incarnation) -> bool {
        self.shared
            .remotes
            .load()
            .get(&to)
            .is_some_and(|remote| remote.outbox.is_nearly_full())
    }

    /// See [`Limits::message_bytes_max`](crate::Limits::message_bytes_max).
    pub fn message_bytes_max(&self) -> usize {
        self.shared.message_bytes_max
    }

    /// The round-trip time of the last ping to that incarnation. Pings do not wait behind messages.
    pub fn rtt(&self, to: Incarnation) -> Option<Duration> {
        self.shared.remotes.load().get(&to)?.rtt()
    }

    /// Whether any outbox would be half full with so many more bytes. Senders of many
    /// messages should wait then.
    pub fn is_congested(&self, more: usize) -> bool {
        self.shared
            .remotes
            .load()
            .values()
            .any(|remote| remote.outbox.is_half_full(more))
    }

    /// As [`Cluster::is_congested`], for the outbox to one incarnation.
    pub fn is_link_congested(&self, to: Incarnation, more: usize) -> bool {
        self.shared
            .remotes
            .load()
            .get(&to)
            .is_some_and(|remote| remote.outbox.is_half_full(more))
    }

    /// Waits until this node is up and owns slots. There is no time limit.
    ///
    /// # Errors
    /// The node was removed from the cluster or stopped meanwhile.
    pub async fn join(&self) -> Result<(), TransitionError> {
        // This ends a reduction of the share that `reduce_share` has begun.
        self.shared.steps.lock().is_leaving = false;
        self.send_command(Command::DesiredState(DesiredState::Up))?;
        self.wait(|view, me| view.member_of(me).is_some_and(|m| m.state == State::Up))
            .await
    }

    /// Begins to hand many slots over in steps, of which [`Cluster::drain`] is the last.
    /// [`Cluster::join`] reverses it.
    pub fn reduce_share(&self) {
        self.shared.steps.lock().is_leaving = true;
    }

    /// The share of its slots that this node still has, in percent. It is zero when only the last
    /// step remains. `None`: the node does not [reduce its share](Cluster::reduce_share).
    pub fn share_to_reduce(&self) -> Option<u8> {
        let steps = self.shared.steps.lock();
        steps
            .is_leaving
            .then(|| steps.remaining(&self.shared.status(), crate::clock::now()))
    }

    /// Asks for the state [`State::Draining`], in which other nodes take over this node's slots,
    /// and waits for a view that says so. [`Cluster::join`] reverses it.
    ///
    /// # Errors
    /// The node was removed or stopped, or no view came in time.
    pub async fn drain(&self) -> Result<(), TransitionError> {
        self.send_command(Command::DesiredState(DesiredState::Draining))?;
        self.wait_with_timeout(|view, me| {
            view.member_of(me)
                .is_some_and(|m| m.state == State::Draining)
        })
        .await
    }

    /// Leaves the cluster: waits until the peers have confirmed all messages, sets this member to
    /// [`State::Down`], closes the links and ends the thread. If many nodes leave at once, each
    /// waits for its own view. Otherwise the remaining nodes would count the ended ones as dead
    /// voters.
    ///
    /// # Errors
    /// The view could not be changed in time. The thread ends nevertheless.
    pub async fn leave(&self) -> Result<(), TransitionError> {
        self.leave_as(DesiredState::Gone).await
    }

    /// As [`Cluster::leave`], unless this node is or becomes [the last owner](View::is_last_owner)
    /// of its slots. Then the result is `None`, and the node drains.
    ///
    /// # Errors
    /// As [`Cluster::leave`], or the cluster was stopped.
    pub async fn leave_unless_last(&self) -> Option<Result<(), TransitionError>> {
        tokio::select! {
            biased;
            Ok(()) = self.wait(View::is_last_owner) => self.send_command(Command::DesiredState(DesiredState::Draining)).err().map(Err),
            left = self.leave_as(DesiredState::GoneUnlessLast) => Some(left),
        }
    }

    /// Sends all drafts, asks for the state `gone`, and waits until the cluster's
    /// thread has stopped.
    ///
    /// The wait continues while new views arrive, because other nodes may be leaving first. After a
    /// timeout, the thread is stopped.
    async fn leave_as(&self, gone: DesiredState) -> Result<(), TransitionError> {
        let mut liveness = self.liveness();
        for remote in self.shared.remotes.load().values() {
            // `true` also sends content that is not urgent.
            remote.flush_draft(true);
        }
        self.send_command(Command::DesiredState(gone))?;

        let mut views = self.watch();
        let until = Instant::now() + Self::LEAVING_TIME_MAX;

        loop {
            views.mark_unchanged();
            let time_max =
                Self::AGREEMENT_TIME_MAX.min(until.saturating_duration_since(Instant::now()));
            let has_left = timeout(time_max, liveness.wait_for(|f| *f == Liveness::Stopped))
                .await
                .is_ok();
            if has_left {
                return Ok(());
            }

            if !views.has_changed().unwrap_or(false) || Instant::now() >= until {
                self.stop();
                return Err(TransitionError::Timeout);
            }
        }
    }

    /// Asks for a view in which this incarnation of the node is down.
    /// [`Liveness::Evicted`] follows.
    pub fn resign(&self, incarnation: Incarnation) {
        // An error means that the thread has ended already.
        let _ = self.send_command(Command::Resign(incarnation));
    }

    /// After [`Liveness::Evicted`]: enters the view again as a new incarnation, and returns it. If
    /// the old incarnation had joined, the new one goes up by itself.
    ///
    /// # Errors
    /// The cluster was stopped.
    pub async fn rejoin(&self) -> Result<Incarnation, TransitionError> {
        let (reply, answer) = oneshot::channel();
        self.send_command(Command::Rejoin(reply))?;
        answer.await.map_err(|_| TransitionError::Stopped)
    }

    /// Removes a member from the view permanently. The member must be down, or unreachable without
    /// ever having been up.
    ///
    /// This is an operator's command. The request is repeated, because the cluster's thread drops
    /// it after one proposal, which can lose against another view.
    ///
    /// # Errors
    /// The node is no such member, or no view came in time.
    pub async fn forget(&self, node: &NodeId) -> Result<(), TransitionError> {
        match self
            .status()
            .members
            .iter()
            .find(|seen| seen.member.node == *node)
        {
            None => return Err(TransitionError::NoMember(node.clone())),
            Some(seen) if !seen.is_removable() => {
                return Err(TransitionError::NotDown(node.clone()));
            }
            Some(_) => {}
        }

        let until = Instant::now() + Self::AGREEMENT_TIME_MAX;
        while Instant::now() < until {
            self.send_command(Command::Forget(node.clone()))?;
            if let Ok(done) = timeout(
                FORGET_EVERY,
                self.wait(|view, _| view.member(node).is_none()),
            )
            .await
            {
                return done;
            }
        }

        Err(TransitionError::Timeout)
    }

    /// Ends the thread and closes all sockets at once without telling other nodes. To them,
    /// this process died.
    pub fn stop(&self) {
        // An error means that the thread has ended already.
        let _ = self.send_command(Command::Stop);
    }

    /// The state of the cluster as this node sees it.
    pub fn status(&self) -> Status {
        self.shared.status()
    }

    /// Reports this node's load to the others by gossip.
    pub fn report_load(&self, load: Load) {
        *self.shared.load.lock() = load;
    }

    /// The upper quartile of the [`Load::delay`] of the other members that are up. With up to four
    /// such members, that is the longest delay.
    ///
    /// Overload control uses this figure to slow down logins and drains. It is not the
    /// maximum, because a larger cluster nearly always has one busy node, which gets only a
    /// small part of that work.
    pub fn peer_delay(&self) -> Duration {
        let table = self.shared.table.load();
        let reports = self.shared.reports.load();

        let is_up = |incarnation| {
            table
                .member_of(incarnation)
                .is_some_and(|it| it.state == State::Up)
        };
        let peers = reports
            .values()
            .filter(|it| it.incarnation != self.incarnation() && is_up(it.incarnation));

        let mut delays = Vec::from_iter(peers.map(|report| report.load.delay()));
        delays.sort_unstable();
        delays
            .get(delays.len() * 3 / 4)
            .copied()
            .unwrap_or_default()
    }

    /// The additional time that the removal of a silent member can take. It is zero unless a member
    /// has lacked processor time lately. Each time limit that relies on such a removal must add it.
    pub fn grace(&self) -> Duration {
        self.shared.grace_until.lock().saturating_sub(clock::now())
    }

    /// Reports what the application has measured. After the first call, a node without a call for
    /// three seconds counts as stalled.
    pub fn report_fitness(&self, fitness: Fitness) {
        self.shared.meter.lock().report = Some((fitness, clock::now()));
    }

    /// Whether the application should test the store with a write: this node lacks the store, or a
    /// member wants to withdraw.
    ///
    /// The application's periodic fitness check calls this. A member may withdraw only if enough
    /// peers have just proven with such a write that they can take over its slots.
    pub fn needs_write_probe(&self) -> bool {
        let table = self.shared.table.load();
        let reports = self.shared.reports.load();

        // A node that does not keep up takes no slots from a slow one, so an
        // overload adds no writes.
        let load = *self.shared.load.lock();
        let takes_slots = load.has_headroom() || load.keeps_up();

        let relevant = reports
            .values()
            .filter(|it| takes_slots || it.fitness != Fitness::Slow);

        let mut members = relevant.filter_map(|it| Some((it, table.member_of(it.incarnation)?)));
        // `next_state` is the state to which an impaired member wants to withdraw. It is `None` for
        // a healthy member, and for one that is in that state already.
        let is_withdrawal_wanted = members.any(|(report, member)| {
            report.alive && report.fitness.next_state(member.state).is_some()
        });
        is_withdrawal_wanted || self.shared.meter.lock().fitness == Fitness::NoStore
    }

    /// The impairment because of which this node is not ready. It stays until the node returns.
    pub fn withdrawn_for(&self) -> Option<Fitness> {
        if self.is_ready() {
            None
        } else {
            self.shared.health.lock().withdrawn_for()
        }
    }

    /// Whether this node is up in the view, has read the register, has links to a majority,
    /// and holds its lease.
    pub fn is_ready(&self) -> bool {
        self.shared.ready.load(Ordering::Relaxed) && self.shared.holds_lease()
    }

    /// Whether this node may act as an owner now. The call is cheap enough for every message.
    pub fn holds_lease(&self) -> bool {
        self.shared.holds_lease()
    }

    /// Uses other certificates for new links. Without a network the call only checks them.
    ///
    /// # Errors
    /// The certificates cannot be used. The old ones stay in use.
    pub fn reload_tls(&self, material: &TlsMaterial) -> Result<(), StartError> {
        let tls = Tls::new(material, &self.shared.node, &self.shared.cluster)?;
        if self.addresses.is_some() {
            self.shared.tls.store(Arc::new(Some(tls)));
        }
        Ok(())
    }

    fn send_command(&self, command: Command) -> Result<(), TransitionError> {
        self.commands
            .send(command)
            .map_err(|_| TransitionError::Stopped)
    }

    async fn wait_with_timeout(
        &self,
        condition: impl Fn(&View, Incarnation) -> bool,
    ) -> Result<(), TransitionError> {
        timeout(Self::AGREEMENT_TIME_MAX, self.wait(condition))
            .await
            .unwrap_or(Err(TransitionError::Timeout))
    }

    /// Waits for a view that meets the condition. Fails if this incarnation stops
    /// being a member first.
    async fn wait(
        &self,
        condition: impl Fn(&View, Incarnation) -> bool,
    ) -> Result<(), TransitionError> {
        let mut watch = self.watch();
        let mut liveness = self.liveness();
        tokio::select! {
            biased;
            seen = watch.wait_for(|table| condition(table.view(), self.incarnation())) => {
                seen.map(|_| ()).map_err(|_| TransitionError::Stopped)
            }
            seen = liveness.wait_for(|f| *f != Liveness::Member) => Err(match seen.as_deref() {
                Ok(Liveness::Evicted) => TransitionError::Evicted,
                _ => TransitionError::Stopped,
            }),
        }
    }
}
