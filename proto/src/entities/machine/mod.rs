//! The interface of owned state machines: an input goes in; changes and effects come out.
//!
//! A change is an entry in the log of the slot. Only [`Machine::apply`] changes the state, so a
//! replica that applies the same changes has the same state. The caller performs the effects after
//! the changes are committed.

mod ask;
mod gather;
mod input;
mod replay;
mod requests;
mod sm_event;
mod socket;

use std::ops::Deref;

use jid::{BareJid, Jid};
use serde::{Serialize, de::DeserializeOwned};

use crate::base::write_queue::QueueState;
use crate::entities::hooks::Features;
use crate::model::options::Options;
use crate::model::push::PushReport;
use crate::stanza::{Stanza, StanzaError};
use crate::store::{Key, Query, Reply, Select, Size, StoreError, Write};

pub use crate::base::store_errors::{store_error, unknown_outcome};
pub use crate::base::time::{Clocks, ClusterTime, SKEW_MAX, Timestamp, millis};
pub use crate::model::ids::{SessionId, SocketId};
pub use crate::model::order::{LostAddresses, Order, Unreachable};
pub use ask::{Answer, Ask, Read, ReplyTo};
pub use input::{Arrival, Direction, Input, SessionRequest};
pub use muster_ids::Incarnation;
pub(crate) use requests::Suspension;
pub use requests::{
    CurrentRequest, OpenRequest, ReplicaEntry, ReplicaUpdate, RunningRequest, Undo,
};
pub use sm_event::SmEvent;
pub use socket::{Connect, Resumption, SocketCopy, StanzaKey, ToSocket, UnreplicatedOutput};

/// The environment of a step: time, random numbers and settings.
#[derive(Clone, Copy)]
pub struct Env<'a> {
    /// The time for limits, timers and replicated deadlines.
    pub now: ClusterTime,
    /// The wall clock, for dates that are shown or stored. It can jump in both directions.
    pub date: Timestamp,
    /// New random bits for each step.
    pub random: u64,
    /// The settings of the domain and the limits.
    pub options: &'a Options,
    /// All features.
    pub features: &'a Features,
    /// The state of the write queues that this step would add to.
    pub queue: QueueState,
    /// The entry that has brought the input of this step from another site.
    pub arrival: Option<&'a Arrival>,
}

impl Env<'_> {
    /// The time at which the input entered the backlog of another site, if it has waited there.
    /// Rate limits use this time.
    #[inline]
    pub fn backlog_time(&self) -> Option<ClusterTime> {
        self.arrival
            .filter(|it| it.is_backlog)
            .map(|it| self.clocks().time_of(it.written_at))
    }

    /// The date from which the age of new data counts.
    #[inline]
    pub fn creation_date(&self) -> Timestamp {
        self.options.retention_clock.creation_date(self.date)
    }

    /// Both clocks, which convert between dates and cluster times.
    pub fn clocks(&self) -> Clocks {
        Clocks {
            now: self.now,
            date: self.date,
        }
    }
}

/// An owned state machine, for example a session or a room. Its serialised form is its snapshot.
pub trait Machine: Serialize + DeserializeOwned + Sized + 'static {
    /// An input.
    type Input: Send + 'static;
    /// An entry of its log.
    type Change: Clone + Serialize + DeserializeOwned + Send + 'static;

    /// The queries to the store before the first input. Consecutive queries with the same
    /// owner are one request.
    fn load(_address: &BareJid) -> Vec<Query> {
        vec![]
    }

    /// A machine without stored data.
    fn new(address: BareJid) -> Self;

    /// Fills a new machine with the answers to [`Machine::load`], in the same order.
    ///
    /// # Errors
    /// A value is damaged. The caller refuses all inputs, except those for which
    /// [`Machine::is_removal`] holds.
    fn restore(&mut self, _replies: Vec<Reply>) -> Result<(), StoreError> {
        Ok(())
    }

    /// Whether the input erases the stored data, and its sender has that right whatever is stored.
    fn is_removal(&self, _input: &Self::Input, _env: &Env<'_>) -> bool {
        false
    }

    /// Handles one input.
    fn handle(&mut self, input: Self::Input, step: &mut Step<'_, Self>);

    /// Applies a change. No other code changes the state. It cannot fail, and depends only on the
    /// state and the change.
    fn apply(&mut self, change: Self::Change);

    /// The time of the next timer.
    fn next_timer(&self) -> Option<ClusterTime> {
        None
    }

    /// Handles a timer. The machine compares its times with the clock itself, because the
    /// timer can be early.
    fn on_timer(&mut self, _step: &mut Step<'_, Self>) {}

    /// Called after a failover, with the number of the former owner's writes that the new owner
    /// repeats. Called again when the number has decreased.
    fn on_takeover(&mut self, _writes: usize, _step: &mut Step<'_, Self>) {}

    /// Called after a failover for each [open request](OpenRequest) of the former owner, before its
    /// changes are reverted. Returns whether the request can run again.
    fn prepare_repetition(&mut self, _request: &Stanza) -> bool {
        true
    }

    /// Reverts a change that an open request of the former owner has made. Returns `false` if a
    /// later change has superseded it.
    fn undo(&mut self, _undo: Undo, _step: &mut Step<'_, Self>) -> bool {
        true
    }

    /// Serves an open request of the former owner again. The checks that the request passed on its
    /// arrival are not repeated.
    fn repeat_request(
        &mut self,
        _request: RunningRequest,
        _stanza: Stanza,
        _step: &mut Step<'_, Self>,
    ) {
    }

    /// Whether the machine can be unloaded and built again from the store without a difference.
    fn is_idle(&self) -> bool;

    /// Applies a change and appends it to the log.
    fn commit(&mut self, change: Self::Change, step: &mut Step<'_, Self>) {
        step.record(&change);
        self.apply(change);
    }
}

/// One step of a machine: its environment, and the result so far. A step
/// dereferences to its [`Env`].
pub struct Step<'a, M: Machine> {
    /// The time, random bits and settings.
    pub env: Env<'a>,
    /// The changes and effects.
    pub out: Out<M>,
}

impl<'a, M: Machine> Deref for Step<'a, M> {
    type Target = Env<'a>;

    fn deref(&self) -> &Env<'a> {
        &self.env
    }
}

/// The result of a step, in order.
pub struct Out<M: Machine> {
    /// Entries for the log of the slot.
    pub changes: Vec<M::Change>,
    /// Whether there were changes.
    pub changed: bool,
    /// Stanzas of clients were counted before the input was handled. The effects do not
    /// depend on these changes.
    pub counted: bool,
    /// The number of changes of clients' features that the next owner can derive again.
    pub derivable: usize,
    /// The bytes of the stanzas that a client has acknowledged.
    pub acked_bytes: usize,
    /// No other client would get these stanzas if a failover lost the acknowledgement.
    pub may_lose_ack: bool,
    /// The sessions to which a former owner has delivered this input.
    pub delivered: Vec<SessionId>,
    /// A dead owner can have passed this stanza on without a change.
    pub may_be_repeated: bool,
    /// The machine has no replica, so the changes are not kept.
    pub is_unrecorded: bool,
    /// The request that the step works on at the moment.
    pub current_request: Option<CurrentRequest>,
    /// The requests whose record at the replica can need an update.
    pub requests: Vec<RunningRequest>,
    /// The effects, to be performed after the changes are committed.
    pub effects: Vec<Effect<M>>,
    /// Continues when the effects are safe. The entity does not wait for that before it moves, and
    /// no new owner continues.
    pub when_safe: Option<Then<M, ()>>,
    /// An account or a room is over its budget.
    pub budget_excess: Option<BudgetExcess>,
    /// An archive has lost entries because of its limits.
    pub expired: Option<ExpiredEntries>,
    /// Reports about push notifications, for metrics.
    pub pushes: Vec<PushReport>,
    /// This [partition](crate::external::partition) has so much traffic that its domain needs more.
    pub is_partition_busy: bool,
}

/// Entries were removed from an archive because of its limits, for metrics and the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiredEntries {
    /// The archive.
    pub archive: Key,
    /// The size of the removed entries.
    pub size: Size,
    /// The archive has never exceeded a limit before.
    pub is_first_time: bool,
}

/// A budget was exceeded, for metrics and the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BudgetExcess {
    /// The account whose budget was exceeded.
    pub account: BareJid,
    /// The key of the budget below `limits`.
    pub limit: &'static str,
    /// The stanza was refused. Otherwise the sender is slowed down.
    pub is_refused: bool,
    /// The excess is logged, because the log has no recent entry for the sender.
    pub is_logged: bool,
}

/// Continues in a later step, with an answer of type `A`.
pub type Then<M, A> = Box<dyn FnOnce(&mut M, A, &mut Step<'_, M>) + Send>;
/// Continues with an answer of the store.
pub type OnReply<M> = Then<M, Result<Reply, StoreError>>;
/// Continues after the store has written.
pub type OnPersisted<M> = Then<M, ()>;

/// An effect: work for the caller.
pub enum Effect<M: Machine> {
    /// Route the stanza to the owner of its `to` address: an account, a room, or another server.
    Route(Stanza),
    /// Route the stanza to many addresses. Its own `to` is ignored.
    Fanout {
        /// The stanza.
        stanza: Stanza,
        /// The receivers.
        to: Vec<Jid>,
    },
    /// Send a message to a connection.
    Socket(SocketId, ToSocket),
    /// Query the store or the provider of accounts. Replies arrive in order.
    Query(Read, OnReply<M>),
    /// Write to the store for a request. The continuation reports a failure to the requester.
    Store(Vec<Write>, OnReply<M>),
    /// Write to the store for an accepted input. The write is repeated until it succeeds.
    Persist(Vec<Write>, Option<OnPersisted<M>>),
    /// Ask the node: see [`Step::ask`].
    Ask(Box<Ask>, Then<M, Answer>),
    /// Send an order to another entity.
    Order(BareJid, Order),
    /// Connect to another server. The machine of the remote domain gets either the connection or
    /// [`Order::Unreachable`].
    Connect(Connect),
}

impl<M: Machine> Default for Out<M> {
    fn default() -> Self {
        Self {
            changes: Vec::new(),
            changed: false,
            counted: false,
            derivable: 0,
            acked_bytes: 0,
            may_lose_ack: false,
            delivered: Vec::new(),
            may_be_repeated: false,
            is_unrecorded: false,
            current_request: None,
            requests: Vec::new(),
            effects: Vec::new(),
            when_safe: None,
            budget_excess: None,
            expired: None,
            pushes: Vec::new(),
            is_partition_busy: false,
        }
    }
}

impl<'a, M: Machine> Step<'a, M> {
    /// Begins a step.
    pub fn new(env: Env<'a>) -> Self {
        Self {
            env,
            out: Out::default(),
        }
    }

    /// Appends a change to the log.
    pub(crate) fn record(&mut self, change: &M::Change) {
        self.out.changed = true;
        if !self.out.is_unrecorded {
            self.out.changes.push(change.clone());
        }
    }

    /// Routes a stanza to its receiver.
    pub fn route(&mut self, stanza: Stanza) {
        self.out.effects.push(Effect::Route(stanza));
    }

    /// Sends a message to a connection.
    pub fn socket(&mut self, socket: SocketId, what: ToSocket) {
        self.out.effects.push(Effect::Socket(socket, what));
    }

    /// Answers with an error, unless the stanza is an answer itself.
    pub fn refuse(&mut self, stanza: &Stanza, error: impl Into<StanzaError>) {
        let error = if self.out.may_be_repeated {
            crate::base::doubt::in_doubt(stanza, error)
        } else {
            stanza.error(error)
        };
        if let Some(error) = error {
            self.route(error);
        }
    }

    /// Queries the store or the provider of accounts, and continues with `then`.
    pub fn query<T: 'static, F>(&mut self, select: Select<T, impl Into<Read>>, then: F)
    where
        F: FnOnce(&mut M, Result<T, StoreError>, &mut Step<'_, M>) + Send + 'static,
    {
        let Select { query, decode } = select;
        let then = self.continuation(|machine, reply: Result<Reply, _>, step| {
            then(machine, reply.and_then(decode), step)
        });

        self.out.effects.push(Effect::Query(query.into(), then));
    }

    /// Writes the data of an accepted input. The write cannot fail: it is repeated until the store
    /// has it, also by the next owner. The input is acknowledged afterwards.
    pub fn persist(&mut self, writes: Vec<Write>) {
        self.out.effects.push(Effect::Persist(writes, None));
    }

    /// As [`Step::persist`]. Continues with `then` when these writes and all earlier persisted
    /// writes are stored.
    pub fn persist_then<F>(&mut self, writes: Vec<Write>, then: F)
    where
        F: FnOnce(&mut M, &mut Step<'_, M>) + Send + 'static,
    {
        self.keep_request();
        let then = self.continuation(move |machine, (), step| then(machine, step));
        self.out.effects.push(Effect::Persist(writes, Some(then)));
    }

    /// Writes the data of a request that is not answered yet. The write can fail, and `then` must
    /// give the requester that error, an [`unknown_outcome`]. All other writes use
    /// [`Step::persist`].
    pub fn store<F>(&mut self, writes: Vec<Write>, then: F)
    where
        F: FnOnce(&mut M, Result<(), StanzaError>, &mut Step<'_, M>) + Send + 'static,
    {
        // A former owner may have completed this write. An error could then be false, so the write
        // is repeated until it succeeds.
        if self.begin_write() {
            return self.persist_then(writes, |machine, step| then(machine, Ok(()), step));
        }

        let then = self.continuation(|machine, reply: Result<Reply, _>, step| {
            then(
                machine,
                reply.map(drop).map_err(|_| unknown_outcome()),
                step,
            )
        });

        self.out.effects.push(Effect::Store(writes, then));
    }
}

/// The answers to [`Machine::load`] as an array. Another number of answers is an error.
pub(crate) fn answers<const N: usize>(replies: Vec<Reply>) -> Result<[Reply; N], StoreError> {
    replies
        .try_into()
        .map_err(|_| StoreError::Failed("the replies do not fit the queries".into()))
}
