//! The machine that remote domains and components share: a domain outside this server,
//! and its connections.
//!
//! Each connection has an [`SmQueue`]. So stanzas for the domain are delivered in order, survive
//! the death of a node, and wait for a while when the connection is lost. Each stanza from or to
//! the domain passes the machine of a [`partition`]. Messages are also [`stored`].

mod connections;
mod erasure;
mod inbound;
pub mod partition;
pub(crate) mod pings;
pub mod stored;

use std::collections::VecDeque;

use jid::BareJid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::token_bucket::TokenBucket;
use crate::entities::hooks::{Budgets, Verdict};
use crate::entities::machine::{
    ClusterTime, Incarnation, Input, Machine, Order, SessionId, SessionRequest, SocketId, Step,
};
use crate::entities::rules;
use crate::entities::sm_queue::{self, Detached, PendingInbound, SmQueue, UnackedStanza};
use crate::stanza::{Stanza, StanzaError};
use crate::store::{Query, Reply, StoreError};

pub(crate) use connections::refuse;
pub use erasure::erasure_writes;
use partition::{LoadMeter, Origin};
use stored::{Entries, StoredLog};

/// A placeholder for the socket of a connection that has never had one.
pub(crate) const NO_SOCKET: SocketId = SocketId {
    node: Incarnation(0),
    number: 0,
};

/// The rules for one type of connection. The implementing type is the state that each
/// such connection has.
pub trait Protocol: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// A change of that state.
    type Change: Clone + Serialize + DeserializeOwned + Send + 'static;
    /// State of the domain that is not replicated.
    type Transient: Clone + Default + Send;

    /// Applies a change.
    fn apply(&mut self, change: Self::Change);

    /// A connection has authenticated for the domain.
    fn on_authenticated(
        domain: &mut ExternalDomain<Self>,
        socket: SocketId,
        request: SessionRequest,
        step: &mut Step<'_, ExternalDomain<Self>>,
    );

    /// Sends a stanza to the domain.
    fn send(
        domain: &mut ExternalDomain<Self>,
        stanza: Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    );

    /// Sends a stanza that a crash has left in the store. The domain may have got it already.
    fn send_again(
        domain: &mut ExternalDomain<Self>,
        stanza: Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        Self::send(domain, stanza, step);
    }

    /// Sends the answer that the stream of this connection has made to one of its stanzas.
    fn answer(
        domain: &mut ExternalDomain<Self>,
        sid: SessionId,
        stanza: Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    );

    /// Examines a stanza of the domain. Returns whether the stanza continues.
    fn admit(
        domain: &mut ExternalDomain<Self>,
        sid: SessionId,
        stanza: &mut Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) -> bool;

    /// A connection has ended. `is_settled`: this server has closed it as planned, and has written
    /// none of the queued stanzas.
    fn on_connection_lost(
        domain: &mut ExternalDomain<Self>,
        sid: SessionId,
        is_settled: bool,
        step: &mut Step<'_, ExternalDomain<Self>>,
    );

    /// No connection came in time, or too many stanzas wait. Removes the connection and
    /// refuses its stanzas.
    fn give_up(
        domain: &mut ExternalDomain<Self>,
        sid: SessionId,
        step: &mut Step<'_, ExternalDomain<Self>>,
    );

    /// The error for a sender whose stanza did not reach the domain.
    fn unavailable(domain: &BareJid) -> StanzaError;

    /// Handles an order.
    fn handle_order(
        domain: &mut ExternalDomain<Self>,
        order: Order,
        step: &mut Step<'_, ExternalDomain<Self>>,
    );

    /// The domain has a new owner.
    fn on_takeover(_domain: &mut ExternalDomain<Self>, _step: &mut Step<'_, ExternalDomain<Self>>) {
    }
}

/// A domain that another server or a component serves. Serialised, it is its own snapshot.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct ExternalDomain<P: Protocol> {
    /// The domain.
    pub address: BareJid,
    /// The number of this partition.
    pub partition: u8,
    /// Its connections, including those that are lost or being made.
    pub connections: Vec<Connection<P>>,
    /// The greatest number given to a connection so far.
    sid_last: SessionId,
    #[serde(skip)]
    pub(crate) transient: P::Transient,
    /// The machine stays in memory until its budgets have recovered, so that a new connection
    /// gets no new budget.
    #[serde(skip)]
    pub(crate) budgets: Budgets,
    /// Connections whose queue exceeds its limit. They end with this step.
    #[serde(skip)]
    overflowing: Vec<SessionId>,
    #[serde(skip)]
    load: LoadMeter,
    #[serde(skip)]
    stored: StoredLog,
    /// The budget of the searches for retracted messages.
    #[serde(skip)]
    searches: TokenBucket,
}

/// A connection of an [`ExternalDomain`].
#[derive(Clone, Serialize, Deserialize)]
pub struct Connection<P> {
    /// The number of the connection: its start time in microseconds since 1970.
    pub sid: SessionId,
    /// Its socket, or the last one.
    pub socket: SocketId,
    /// The stanzas that the peer has not confirmed.
    pub queue: SmQueue,
    /// The state that its protocol adds.
    pub state: P,
    /// The other partition that has the socket, and relays the stanzas of this queue.
    pub holder: Option<u8>,
    /// The queued stanzas that belong to other partitions, with their numbers in this queue.
    relayed: VecDeque<(u32, Origin)>,
    #[serde(skip)]
    entries: Entries,
}

impl<P> Connection<P> {
    /// Whether the connection is established, and its socket belongs to this partition.
    pub fn has_socket(&self) -> bool {
        self.holder.is_none() && self.queue.is_attached()
    }

    /// The origins of the relayed stanzas up to this number.
    fn relayed_until(&self, h: u32) -> impl Iterator<Item = Origin> {
        self.relayed
            .iter()
            .take_while(move |it| !sm_queue::is_ahead(it.0, h))
            .map(|it| it.1)
    }
}

/// Records of the log of an [`ExternalDomain`]. The first field is the number of a connection.
/// Variants are only appended.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum Change<P: Protocol> {
    /// A connection was added, with an empty queue.
    Added(SessionId, SocketId, P),
    /// A connection was removed.
    Removed(SessionId),
    /// A connection continues on this socket, under the second number.
    Attached(SessionId, SessionId, SocketId),
    /// A connection has no socket.
    Detached(SessionId, Detached),
    /// A stanza was sent at this time.
    Sent(SessionId, Stanza, ClusterTime),
    /// The peer has confirmed the stanzas up to this number.
    Acked(SessionId, u32),
    /// The stanzas of the peer were handled up to this number.
    InboundHandled(SessionId, u32),
    /// The state that the protocol adds has changed.
    State(SessionId, P::Change),
    /// The change only replicates the idempotency key and the pending effects of its step.
    InputRecorded,
    /// The socket belongs to this other partition.
    HeldBy(SessionId, u8),
    /// The last stanza in the queue belongs to another partition.
    Relayed(SessionId, Origin),
}

impl<P: Protocol> Machine for ExternalDomain<P> {
    type Input = Input;
    type Change = Change<P>;

    fn load(address: &BareJid) -> Vec<Query> {
        vec![stored::entries(address, None).query]
    }

    fn new(address: BareJid) -> Self {
        Self {
            address: address.to_domain(),
            partition: partition::number(&address),
            connections: vec![],
            sid_last: SessionId::default(),
            transient: P::Transient::default(),
            budgets: Budgets::default(),
            overflowing: vec![],
            load: LoadMeter::default(),
            stored: StoredLog::default(),
            searches: TokenBucket::default(),
        }
    }

    /// There is no reply if the store is unavailable.
    fn restore(&mut self, mut replies: Vec<Reply>) -> Result<(), StoreError> {
        let decode = stored::entries(&self.entity(), None).decode;
        self.stored = StoredLog::loaded(replies.pop().map(decode).transpose()?);
        Ok(())
    }

    fn handle(&mut self, input: Input, step: &mut Step<'_, Self>) {
        self.send_recovered(step);

        match input {
            Input::Login {
                socket, request, ..
            } => P::on_authenticated(self, socket, request, step),
            Input::Client { sid, stanza } => self.handle_inbound(sid, stanza, step),
            Input::SmEvent { sid, socket, event } => self.handle_sm_event(sid, socket, event, step),
            Input::Reattach {
                sid,
                socket,
                last_written,
            } => {
                let connection = self
                    .connection(sid)
                    .filter(|connection| connection.socket == socket);
                if !connection
                    .is_some_and(|connection| connection.queue.reattach(last_written, socket, step))
                {
                    step.socket(socket, sm_queue::interruption());
                }
            }
            Input::Closed { socket, resumable } => {
                self.handle_lost_sockets(|lost| lost == socket, !resumable, step)
            }
            Input::NodeLost(node) => {
                self.handle_lost_sockets(|lost| lost.node == node, false, step)
            }
            Input::Stanza(mut stanza) => {
                let decision = rules::of_service(&stanza, step);
                match rules::enforce(&decision, &mut stanza, step) {
                    Verdict::Pass => {
                        self.erase_retracted(&stanza, step);
                        self.send_within_share(stanza, step);
                    }
                    Verdict::Drop => {}
                    Verdict::Refuse(error) => step.refuse(&stanza, error),
                }
            }
            Input::Order(Order::CheckSessions) => self.stored.check_index(),
            Input::Order(Order::Forget(sender)) => self.erase_all(&sender, step),
            Input::Order(order) => P::handle_order(self, order, step),
            Input::Undelivered(stanza) => P::send(self, stanza, step),
            Input::AddressesLost(_) | Input::GroupsChanged | Input::Shutdown => {}
            Input::Repair(_) | Input::Outbox(_) | Input::Bundle(_) => {}
        }
        while let Some(sid) = self.overflowing.pop() {
            self.expire(sid, step);
        }

        self.update_log(Vec::new(), step);
    }

    fn apply(&mut self, change: Change<P>) {
        match change {
            Change::Added(sid, socket, state) => {
                self.sid_last = sid;
                let queue = SmQueue::default();
                let relayed = VecDeque::new();
                self.connections.push(Connection {
                    sid,
                    socket,
                    queue,
                    state,
                    holder: None,
                    relayed,
                    entries: Entries::default(),
                });
            }
            Change::Removed(sid) => {
                for connection in self.connections.extract_if(.., |it| it.sid == sid) {
                    self.stored.forget(&connection.entries);
                }
            }
            Change::Attached(old, sid, socket) => {
                self.sid_last = self.sid_last.max(sid);
                self.change(old, |connection| {
                    if sid != old {
                        (connection.queue.inbound_handled, connection.queue.pending) =
                            (0, PendingInbound::default());
                    }
                    (connection.sid, connection.socket, connection.queue.detached) =
                        (sid, socket, None);
                });
            }
            Change::Detached(sid, detached) => {
                self.change(sid, |connection| connection.queue.detached = Some(detached));
            }
            Change::Sent(sid, stanza, at) => {
                self.change(sid, |connection| {
                    connection.queue.push(UnackedStanza {
                        stanza,
                        at,
                        copy_group: 0,
                        offline_id: 0,
                    })
                });
            }
            Change::Acked(sid, h) => self.change(sid, |connection| {
                connection.queue.trim(h);
                let confirmed = connection.relayed_until(h).count();
                connection.relayed.drain(..confirmed);
            }),
            Change::InboundHandled(sid, number) => self.change(sid, |connection| {
                connection.queue.set_inbound_handled(number)
            }),
            Change::State(sid, change) => {
                self.change(sid, |connection| connection.state.apply(change))
            }
            Change::InputRecorded => {}
            Change::HeldBy(sid, holder) => {
                self.change(sid, |connection| connection.holder = Some(holder))
            }
            Change::Relayed(sid, origin) => {
                self.change(sid, |it| it.relayed.push_back((it.queue.sent, origin)))
            }
        }
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        let own = if self.connections.is_empty() {
            self.budgets.full_at
        } else {
            self.connections
                .iter()
                .filter_map(|connection| Some(connection.queue.detached?.until))
                .min()
        };
        own.into_iter().chain(self.stored.next_timer()).min()
    }

    fn on_timer(&mut self, step: &mut Step<'_, Self>) {
        self.send_recovered(step);
        self.read_log(step);

        let is_due = |connection: &Connection<P>| {
            connection
                .queue
                .detached
                .is_some_and(|it| it.until <= step.now)
        };
        for sid in self.sids(is_due) {
            self.expire(sid, step);
        }
        self.budgets.full_at.take_if(|until| *until <= step.now);

        self.update_log(Vec::new(), step);
    }

    fn on_takeover(&mut self, _: usize, step: &mut Step<'_, Self>) {
        P::on_takeover(self, step);
        self.rewrite_log(step);
    }

    fn is_idle(&self) -> bool {
        self.connections.is_empty() && self.budgets.full_at.is_none() && self.stored.is_idle()
    }
}

impl<P: Protocol> ExternalDomain<P> {
    /// The connection of that number.
    pub fn connection(&self, sid: SessionId) -> Option<&Connection<P>> {
        self.connections
            .iter()
            .find(|connection| connection.sid == sid)
    }

    /// The number of stanzas that the peer has not confirmed.
    pub fn unconfirmed_count(&self) -> usize {
        self.connections
            .iter()
            .map(|connection| connection.queue.queue.len())
            .sum()
    }

    /// The stanzas of this partition that the peer has not confirmed, and that the store lacks.
    pub fn undelivered(&self) -> Vec<Stanza> {
        self.connections
            .iter()
            .flat_map(|connection| self.unconfirmed(connection.sid))
            .filter(|stanza| !stored::is_durable(stanza))
            .collect()
    }

    pub(crate) fn sids(&self, is_wanted: impl Fn(&Connection<P>) -> bool) -> Vec<SessionId> {
        self.connections
            .iter()
            .filter(|it| is_wanted(it))
            .map(|connection| connection.sid)
            .collect()
    }

    fn change(&mut self, sid: SessionId, change: impl FnOnce(&mut Connection<P>)) {
        if let Some(connection) = self
            .connections
            .iter_mut()
            .find(|connection| connection.sid == sid)
        {
            change(connection);
        }
    }
}
