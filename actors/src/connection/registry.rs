//! The connections of this node by number, distributed over the actor threads.
//!
//! The registry also keeps the [copy](crate::connection::copies) of each connection. After a
//! failover, the new owner reads the copy and *seals* it against late output of the dead owner.

use std::any::Any;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use muster_cluster::map::IdMap;
use muster_cluster::{Incarnation, Slot};
use muster_proto::machine::{Connect, SocketCopy, SocketId, ToSocket, UnreplicatedOutput};
use muster_proto::options::Limits;
use muster_proto::stream::{StreamCondition, StreamError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

use super::copies::KeptCopy;
use super::dialer::{self, Dialer};
use super::failover::Failover;
use super::fence::Fence;
use super::listener::ClientListener;
use crate::connection::{Connection, Socket};
use crate::context::{NodeContext, Sockets};
use crate::delivery::completion::Completion;
use crate::runtime::executor::Executor;
use crate::runtime::mailbox::Mailbox;

/// The mailbox size of a connection. Its client reads, or is disconnected, long before
/// the mailbox is full.
const MAILBOX_MAX: usize = 65_536;

/// A message to a connection.
pub enum SocketCall {
    /// From the session of its account.
    Owner(ToSocket),
    /// The owner of some slots has died. The socket drops the receiver when it has
    /// repeated its events.
    Failover(Arc<Failover>, watch::Receiver<()>),
    /// The node ends the connection at once.
    End(StreamError),
    /// The same, but only if input of the peer waits for this node. A slow node that was removed
    /// from the cluster sends this first, so that active clients reconnect before idle ones.
    EndIfWaiting(StreamError),
    /// The node closes the connection as planned: after its login, and after the
    /// last acknowledgements.
    Close(StreamError),
    /// Check whether the client has been silent since the last check.
    CheckIdle,
}

/// The connections of this node.
pub struct SocketRegistry {
    shards: Vec<SocketShard>,
    last: AtomicU64,
    count: AtomicUsize,
    idle_checks: Mutex<CheckSchedule>,
    /// Has a receiver for each [`SocketCall::Failover`] that waits.
    open_failovers: watch::Sender<()>,
    /// Handles the clients of this node while it has no lease.
    pub fence: Fence,
    /// The listeners whose ports close while the node takes no connections.
    pub(crate) listeners: Mutex<Vec<Arc<ClientListener>>>,
    /// How other servers are reached, if they are.
    pub(crate) dialer: OnceLock<Dialer>,
}

/// The schedule of checks. Each tick checks some connections, so none needs its own timer.
struct CheckSchedule {
    interval: Duration,
    next: Instant,
    bucket: u64,
}

/// A tick that is later than this was missed.
const LATE_MAX: Duration = Duration::from_secs(2);
/// The number of ticks in which all connections are checked once.
const BUCKETS: u64 = 64;

/// The time between two ticks, so that each connection is checked once in
/// `limits.idle_seconds_max`.
fn check_interval(limits: &Limits) -> Duration {
    let idle_time_max = Duration::from_secs(limits.idle_seconds_max);
    (idle_time_max / u32::try_from(BUCKETS).unwrap_or(u32::MAX)).max(Duration::from_millis(1))
}

/// The actor of a connection.
struct OpenSocket {
    mailbox: Mailbox<Socket>,
    /// The slot of the entity that the connection has asked for a session.
    slot: Option<Slot>,
}

/// The connections of one actor thread.
struct SocketShard {
    executor: Executor,
    sockets: Mutex<IdMap<u64, OpenSocket>>,
    /// It is locked before `sockets`.
    copies: Mutex<IdMap<u64, Box<KeptCopy>>>,
    /// It is locked before all others.
    last_failover: Mutex<Arc<Failover>>,
}

/// Keeps the copy of a connection until the report of the connection's end is safe.
struct CopyGuard {
    context: Weak<NodeContext>,
    number: u64,
}

impl Drop for CopyGuard {
    fn drop(&mut self) {
        let Some(context) = self.context.upgrade() else {
            return;
        };

        let registry = SocketRegistry::of(&context);
        registry.with_copy(self.number, |kept| kept.open_reports -= 1);
        registry.drop_unused_copy(self.number);
    }
}

impl SocketShard {
    fn sockets(&self) -> MutexGuard<'_, IdMap<u64, OpenSocket>> {
        self.sockets.lock()
    }
}

impl SocketRegistry {
    /// A registry without connections.
    pub fn new(executors: &[Executor], limits: &Limits) -> Self {
        let shard = |executor: &Executor| SocketShard {
            executor: executor.clone(),
            sockets: Mutex::default(),
            copies: Mutex::default(),
            last_failover: Mutex::default(),
        };
        Self {
            shards: executors.iter().map(shard).collect(),
            open_failovers: watch::Sender::new(()),
            fence: Fence::default(),
            listeners: Mutex::default(),
            dialer: OnceLock::new(),
            last: AtomicU64::new(0),
            count: AtomicUsize::new(0),
            idle_checks: Mutex::new(CheckSchedule {
                interval: check_interval(limits),
                next: Instant::now(),
                bucket: 0,
            }),
        }
    }

    /// The connections of a node.
    pub fn of(context: &NodeContext) -> &Self {
        (&*context.sockets as &dyn Any)
            .downcast_ref()
            .expect("each node is built with a registry of sockets")
    }

    pub(crate) fn set_limits(&self, limits: &Limits) {
        let mut schedule = self.idle_checks.lock();
        schedule.interval = check_interval(limits);
        schedule.next = schedule.next.min(Instant::now() + schedule.interval);
    }

    /// Sends the idle check to the connections that are due. The node's periodic tick
    /// calls this. Connections are divided into buckets by their numbers, and one bucket
    /// is due in each interval.
    pub fn check_idle(&self) {
        let mut schedule = self.idle_checks.lock();
        let now = Instant::now();
        let every = schedule.interval;

        // The node itself was paused, so its clients only seem idle.
        if now.saturating_duration_since(schedule.next) > every * 16 + LATE_MAX {
            schedule.next = now;
        }

        while schedule.next <= now {
            schedule.next += every;
            schedule.bucket = (schedule.bucket + 1) % BUCKETS;
            for shard in &self.shards {
                for (_, OpenSocket { mailbox, .. }) in shard
                    .sockets()
                    .iter()
                    .filter(|(number, _)| *number % BUCKETS == schedule.bucket)
                {
                    drop(mailbox.send(SocketCall::CheckIdle, usize::MAX));
                }
            }
        }
    }

    /// Starts the actor of a new connection.
    pub fn open(context: &Arc<NodeContext>, connection: Connection) {
        let registry = Self::of(context);
        let number = registry.last.fetch_add(1, Ordering::Relaxed) + 1;
        let shard = registry.shard(number);
        // The lock is taken before the actor starts, so the actor cannot end
        // before its entry exists.
        let mut sockets = shard.sockets();

        let id = SocketId {
            node: context.membership.me(),
            number,
        };
        let context = context.clone();
        let mailbox = Mailbox::start(&shard.executor, move |_| {
            Socket::new(context, id, connection)
        });

        sockets.insert(
            number,
            OpenSocket {
                mailbox,
                slot: None,
            },
        );
        registry.count.fetch_add(1, Ordering::Relaxed);
    }

    /// A connection has ended.
    pub fn closed(&self, number: u64) {
        if self.shard(number).sockets().remove(&number).is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        self.drop_unused_copy(number);
    }

    /// Edits the copy of a connection. `None`: the connection has ended, and its
    /// session needs no copy.
    pub(super) fn with_copy<R>(
        &self,
        number: u64,
        edit: impl FnOnce(&mut KeptCopy) -> R,
    ) -> Option<R> {
        let shard = self.shard(number);
        let mut copies = shard.copies.lock();
        let exists = copies.contains_key(&number) || shard.sockets().contains_key(&number);
        exists.then(|| edit(copies.entry(number).or_default()))
    }

    /// Frees the copy of a connection that has ended, once all reports of that end are safe.
    fn drop_unused_copy(&self, number: u64) {
        let shard = self.shard(number);
        let mut copies = shard.copies.lock();
        if copies
            .get(&number)
            .is_some_and(|kept| kept.open_reports == 0)
            && !shard.sockets().contains_key(&number)
        {
            copies.remove(&number);
        }
    }

    /// The last failover that has begun for the connection with this number. The next one
    /// waits for the guard.
    pub(super) fn last_failover(&self, number: u64) -> MutexGuard<'_, Arc<Failover>> {
        self.shard(number).last_failover.lock()
    }

    /// From now on, the connection with this number is told of the failovers of that slot.
    pub(super) fn set_slot(&self, number: u64, slot: Slot) {
        self.shard(number)
            .sockets()
            .entry(number)
            .and_modify(|socket| socket.slot = Some(slot));
    }

    /// Sends a message to the connections for whose slot the function returns one. A connection
    /// that has not asked for a session has no slot. A connection whose mailbox has `waiting_max`
    /// messages is skipped.
    pub(super) fn broadcast(
        &self,
        waiting_max: usize,
        call: impl Fn(Option<Slot>) -> Option<SocketCall>,
    ) {
        for shard in &self.shards {
            for OpenSocket { mailbox, slot } in shard.sockets().values() {
                if let Some(call) = call(*slot) {
                    drop(mailbox.send(call, waiting_max));
                }
            }
        }
    }

    /// The numbers of all connections, oldest first. Consecutive numbers belong to
    /// different threads.
    pub fn numbers(&self) -> Vec<u64> {
        let mut numbers: Vec<u64> = Vec::new();
        for shard in &self.shards {
            numbers.extend(shard.sockets().keys());
        }
        numbers.sort_unstable();
        numbers
    }

    /// Begins the planned close of the connection with this number, unless it has ended.
    pub fn close(&self, number: u64, why: &StreamError) {
        if let Some(OpenSocket { mailbox, .. }) = self.shard(number).sockets().get(&number) {
            drop(mailbox.send(SocketCall::Close(why.clone()), usize::MAX));
        }
    }

    /// Ends the connections whose mailboxes have fewer than `waiting_max` messages.
    pub fn close_all(&self, why: &StreamError, waiting_max: usize) {
        self.broadcast(waiting_max, |_| Some(SocketCall::End(why.clone())));
    }

    /// Ends the connections whose input waits for this node.
    pub fn close_waiting(&self, why: &StreamError) {
        self.broadcast(usize::MAX, |_| Some(SocketCall::EndIfWaiting(why.clone())));
    }

    /// The number of connections.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    fn shard(&self, number: u64) -> &SocketShard {
        &self.shards[usize::try_from(number).unwrap_or_default() % self.shards.len()]
    }
}

impl Sockets for SocketRegistry {
    fn send(&self, context: &Arc<NodeContext>, socket: SocketId, message: ToSocket) {
        let sent = match self
            .shard(socket.number)
            .sockets()
            .get(&socket.number)
            .map(|it| &it.mailbox)
        {
            // A client must not miss a stanza without notice. The mailbox has room for one more
            // message, which ends the stream.
            Some(mailbox) => mailbox
                .send(SocketCall::Owner(message), MAILBOX_MAX)
                .inspect_err(|_| {
                    drop(mailbox.send(
                        SocketCall::End(StreamCondition::ResourceConstraint.into()),
                        MAILBOX_MAX + 1,
                    ));
                }),
            None => Err(SocketCall::Owner(message)),
        };

        // If the undelivered message gave the connection its session, that session must learn that
        // the connection is gone. Other messages need no action.
        if let Err(SocketCall::Owner(message)) = sent {
            context.undo_attach(socket, &message);
        }
    }

    fn receive_output(
        &self,
        context: &Arc<NodeContext>,
        owner: Incarnation,
        socket: SocketId,
        output: UnreplicatedOutput,
    ) {
        let now = context.now();
        // The copy refuses the output if its owner has died and the successor has read the copy.
        // `None` means that the connection has ended. Its stanzas are then dropped below, and the
        // delivery is still confirmed.
        if self.with_copy(socket.number, |kept| kept.add(owner, &output, now)) == Some(false) {
            return;
        }

        for (number, stanza) in output.stanzas {
            self.send(context, socket, ToSocket::SmStanza(number, stanza));
        }

        // The node that sent this delivery keeps it until it is confirmed. It is safe now, because
        // this node has the second copy.
        if let Some((number, is_urgent)) = output.receipt {
            context.link(owner).confirm(number, is_urgent);
        }
    }

    fn seal_copy(&self, socket: SocketId, dead_owner: Incarnation) -> SocketCopy {
        self.with_copy(socket.number, |kept| kept.seal(dead_owner))
            .unwrap_or_default()
    }

    fn is_sealed(&self, socket: SocketId, owner: Incarnation) -> bool {
        self.shard(socket.number)
            .copies
            .lock()
            .get(&socket.number)
            .is_some_and(|kept| kept.is_sealed(owner))
    }

    fn retain_copy(&self, context: &Arc<NodeContext>, socket: SocketId) -> Completion {
        // A single node has no failover, and the copy of another node's socket is not here.
        if context.membership.is_alone() || socket.node != context.membership.me() {
            return Completion::default();
        }

        self.shard(socket.number)
            .copies
            .lock()
            .entry(socket.number)
            .or_default()
            .open_reports += 1;

        // The caller attaches this completion to its report that the connection has ended. The
        // guard drops when that report is safe, or when the completion is abandoned.
        let guard = CopyGuard {
            context: Arc::downgrade(context),
            number: socket.number,
        };
        Completion::new(move || drop(guard))
    }

    fn begin_failover(&self, lost: Vec<bool>) {
        // The node calls this before it changes the routing table. Sockets of the lost slots hold
        // back new events from now on, so that those cannot overtake unconfirmed ones.
        // All shards have the same last failover, so the number 0 selects any.
        let failover = Arc::new(self.last_failover(0).next(lost));
        for shard in &self.shards {
            *shard.last_failover.lock() = failover.clone();
        }
    }

    fn finish_failover(&self) {
        // The routing table has the new owners now, so each affected socket can repeat its events.
        let failover = self.last_failover(0).clone();
        failover.is_finished.store(true, Ordering::Release);

        let call = || SocketCall::Failover(failover.clone(), self.open_failovers.subscribe());
        self.broadcast(usize::MAX, |slot| failover.lost[slot?.index()].then(call));
    }

    fn failovers_handled(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.open_failovers.closed())
    }

    fn connect_to_server(&self, context: &Arc<NodeContext>, connect: Connect) {
        dialer::connect_to_server(context, connect);
    }
}
