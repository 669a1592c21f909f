//! A domain that another server serves (RFC 6120 §10.4).
//!
//! For each local domain that sends to it, each partition has one connection, which its owner
//! makes. Stanzas wait until it is ready. The other server sends on connections that it has made
//! itself. Nothing is sent on those, unless both sides agreed to use one connection for both
//! directions (XEP-0288).

mod budget;

use std::time::Duration;

use jid::{BareJid, Jid};

use crate::entities::external::partition::{self, Origin, PartitionMessage};
use crate::entities::external::{
    Change, Connection, ExternalDomain, NO_SOCKET, Protocol, pings, refuse,
};
pub use crate::entities::machine::Direction;
use crate::entities::machine::{
    ClusterTime, Connect, Effect, Env, Machine, Order, SessionId, SessionRequest, SocketId, Step,
    ToSocket, Unreachable,
};
use crate::entities::session::budget::Budget;
use crate::model::options::RemoteKind;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::stream::{StreamCondition, StreamError};

// queue: Attempts to reach another server | one for each pair of domains and partition | – | the first stanza after {BACKOFF_TIME} | Stanzas are refused meanwhile.

/// The backoff after a failed connection attempt.
const BACKOFF_TIME: Duration = Duration::from_secs(10);
/// A stanza older than this is refused when its connection is lost, because the
/// stanza may be the cause.
const RETRY_AGE_MAX: Duration = Duration::from_secs(60);

/// The machine of a domain that another server serves.
pub type RemoteDomain = ExternalDomain<Direction>;

/// The state of a [`RemoteDomain`] that is not replicated.
#[derive(Clone, Default)]
pub struct ServerLimits {
    /// Failed connections: the time until which no new attempt is made, and the reason.
    failures: Vec<(ClusterTime, Unreachable)>,
    /// The bytes and the stanzas that the domain may still send.
    budget: Budget,
    /// The answers that the domain may send without a charge.
    free_answers: u32,
}

impl Protocol for Direction {
    type Change = Self;
    type Transient = ServerLimits;

    fn apply(&mut self, direction: Self) {
        *self = direction;
    }

    fn on_authenticated(
        domain: &mut RemoteDomain,
        socket: SocketId,
        request: SessionRequest,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        let accepted = match request {
            SessionRequest::Server(direction) if domain.is_allowed(step) => {
                domain.accept(socket, direction, step)
            }
            _ => Err(Condition::NotAllowed.into()),
        };
        match accepted {
            Ok(sid) => drop(domain.attach(sid, socket, step)),
            Err(error) => step.socket(socket, ToSocket::Refused(error)),
        }
    }

    /// The first stanza of a local domain opens a connection.
    fn send(domain: &mut RemoteDomain, stanza: Stanza, step: &mut Step<'_, ExternalDomain<Self>>) {
        if !domain.is_allowed(step) {
            return step.refuse(&stanza, domain.denial(step));
        }
        let Some(local) = stanza.from.as_ref().map(|from| from.domain().as_str()) else {
            return;
        };
        if let Some(sid) = domain
            .connection_from(local)
            .map(|connection| connection.sid)
        {
            domain.count_request(&stanza, step);
            return domain.write(sid, stanza, step);
        }
        let failures = &mut domain.transient.failures;
        failures.retain(|(until, _)| *until > step.now);
        if let Some((_, failure)) = failures.iter().find(|(_, failure)| *failure.from == *local) {
            return refuse(&stanza, failure.error.clone(), step);
        }
        let sid = domain.add(NO_SOCKET, Self::Outbound(local.into()), step);
        domain.detach(sid, step);
        domain.count_request(&stanza, step);
        domain.write(sid, stanza, step);
        domain.connect(sid, false, step);
    }

    /// Another server may read no stanzas on a connection that it has opened.
    fn answer(
        domain: &mut RemoteDomain,
        _: SessionId,
        stanza: Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        Self::send(domain, stanza, step);
    }

    fn admit(
        domain: &mut RemoteDomain,
        sid: SessionId,
        stanza: &mut Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) -> bool {
        if !domain.is_allowed(step) {
            let why = "this server does not federate with yours";
            domain.end(
                sid,
                StreamError::with_text(StreamCondition::PolicyViolation, why),
                step,
            );
            return false;
        }
        if let Some(origin) = pings::confirmed_by(stanza) {
            domain.pass_confirmation(origin, step);
            return false;
        }
        domain
            .charge(sid, stanza, step)
            .map_err(|error| step.refuse(stanza, error))
            .is_ok()
    }

    /// Another connection is made if stanzas wait.
    fn on_connection_lost(
        domain: &mut RemoteDomain,
        sid: SessionId,
        is_settled: bool,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        if !domain.is_allowed(step) {
            return domain.refuse_all(sid, &domain.denial(step), step);
        }
        let Some(connection) = domain.connection(sid) else {
            return;
        };
        match (connection.queue.queue.front(), connection.state.sender()) {
            (Some(oldest), _) if step.now.since(oldest.at) > RETRY_AGE_MAX => {
                Self::give_up(domain, sid, step)
            }
            (Some(_), Some(_)) => {
                domain.connect(sid, !is_settled, step);
                domain.detach(sid, step);
            }
            _ => domain.commit(Change::Removed(sid), step),
        }
    }

    fn give_up(
        domain: &mut RemoteDomain,
        sid: SessionId,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        let connection = domain.connection(sid);
        let from = connection
            .and_then(|connection| connection.state.sender())
            .unwrap_or_default();
        // If no timeout has passed, the queue is full. The error differs, so that rooms do not
        // treat the server as unreachable.
        let queue = connection
            .map(|it| &it.queue)
            .filter(|it| it.detached.is_none_or(|it| it.until > step.now));
        let oldest = queue.and_then(|it| it.queue.front());
        let error = if oldest.is_some_and(|oldest| step.now.since(oldest.at) <= RETRY_AGE_MAX) {
            Condition::ResourceConstraint.text(format!(
                "This was not delivered: too much is waiting for the server of {}.",
                domain.address
            ))
        } else if connection.is_some_and(Connection::is_in_doubt) {
            Condition::RemoteServerTimeout.text(format!(
                "This may not have been delivered: the server of {} does not answer.",
                domain.address
            ))
        } else {
            Self::unavailable(&domain.address)
        };
        let failure = Unreachable {
            from: from.into(),
            error,
        };
        domain.fail(sid, failure, step);
    }

    fn unavailable(domain: &BareJid) -> StanzaError {
        Condition::RemoteServerTimeout.text(format!(
            "This was not delivered: the server of {domain} does not answer."
        ))
    }

    fn handle_order(
        domain: &mut RemoteDomain,
        order: Order,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        if let Order::Partition(message) = &order
            && let PartitionMessage::Acked(origin) = **message
        {
            return domain.pass_confirmation(origin, step);
        }

        if let Order::Unreachable(failure) = order
            && let Some(waiting) = domain
                .connection_from(&failure.from)
                .filter(|it| !it.queue.is_attached())
        {
            match failure.error.condition {
                // An error could be false, so the attempts continue until the time limit.
                _ if waiting.is_in_doubt() => domain.connect(waiting.sid, true, step),
                Condition::ResourceConstraint => {
                    domain.refuse_first_sender(waiting.sid, &failure.error, step)
                }
                _ => domain.fail(waiting.sid, failure, step),
            }
        }
    }

    /// The new owner makes the connections that the previous one was making.
    fn on_takeover(domain: &mut RemoteDomain, step: &mut Step<'_, ExternalDomain<Self>>) {
        let waiting = domain
            .connections
            .iter()
            .filter(|connection| !connection.queue.is_attached());
        for it in waiting {
            domain.connect(it.sid, false, step);
        }
    }
}

impl RemoteDomain {
    /// Whether the present rules allow federation with the domain.
    fn is_allowed(&self, env: &Env<'_>) -> bool {
        env.options.remote(self.address.as_str()) == Some(RemoteKind::Server)
    }

    fn denial(&self, env: &Env<'_>) -> StanzaError {
        env.options
            .federation
            .rules()
            .refusal(self.address.as_str())
    }

    /// Passes the answer to a ping to the socket that has sent the ping.
    fn pass_confirmation(&self, origin: Origin, step: &mut Step<'_, Self>) {
        if origin.partition != self.partition {
            self.tell(origin.partition, PartitionMessage::Acked(origin), step);
        } else if let Some(connection) = self.connection(origin.sid).filter(|it| it.has_socket()) {
            let answer = ToSocket::Stanza(pings::answer_for(origin));
            step.socket(connection.socket, answer);
        }
    }

    /// The connection on which this local domain sends.
    fn connection_from(&self, local: &str) -> Option<&Connection<Direction>> {
        self.connections
            .iter()
            .find(|connection| connection.state.sender() == Some(local))
    }

    /// Finds or adds the connection for a socket. If both servers have opened a bidirectional
    /// connection, each sends on one of them and reads both.
    fn accept(
        &mut self,
        socket: SocketId,
        mut direction: Direction,
        step: &mut Step<'_, ExternalDomain<Direction>>,
    ) -> Result<SessionId, StanzaError> {
        // The socket repeats its request if the answer was lost in a failover.
        if let Some(known) = self
            .connections
            .iter()
            .find(|connection| connection.socket == socket)
        {
            return Ok(known.sid);
        }
        match (
            direction
                .sender()
                .and_then(|local| self.connection_from(local)),
            &direction,
        ) {
            (None, _) => {}
            (Some(waiting), _) if !waiting.queue.is_attached() => {
                let sid = waiting.sid;
                self.commit(Change::State(sid, direction), step);
                return Ok(sid);
            }
            (Some(_), Direction::Bidirectional(_)) => direction = Direction::Inbound,
            (Some(_), _) => {
                return Err(Condition::Conflict
                    .text("There is a connection between these domains already."));
            }
        }
        if self.connections.len()
            >= step
                .options
                .federation
                .rules()
                .rule_for(self.address.as_str())
                .connections_max
        {
            return Err(Condition::ResourceConstraint
                .text("There are too many connections between these servers."));
        }
        Ok(self.add(socket, direction, step))
    }

    /// Refuses the stanzas of a connection. For a while, later stanzas of its local domain
    /// are refused at once.
    fn fail(
        &mut self,
        sid: SessionId,
        failure: Unreachable,
        step: &mut Step<'_, ExternalDomain<Direction>>,
    ) {
        self.refuse_all(sid, &failure.error, step);
        self.transient
            .failures
            .push((step.now.after(BACKOFF_TIME), failure));
    }

    /// The share of the sender that has caused an attempt is full. The stanzas of other senders
    /// get a new attempt.
    fn refuse_first_sender(
        &mut self,
        sid: SessionId,
        error: &StanzaError,
        step: &mut Step<'_, Self>,
    ) {
        let waiting = self.unconfirmed(sid);
        let sender = |it: &Stanza| it.from.as_ref().map(Jid::to_bare);
        let first = waiting.first().and_then(sender);
        self.commit(Change::Removed(sid), step);
        for stanza in waiting {
            if sender(&stanza) == first {
                refuse(&stanza, error.clone(), step)
            } else {
                Direction::send(self, stanza, step)
            }
        }
    }

    fn connect(
        &self,
        sid: SessionId,
        is_reconnect: bool,
        step: &mut Step<'_, ExternalDomain<Direction>>,
    ) {
        let Some(connection) = self.connection(sid) else {
            return;
        };
        let Some(local) = connection.state.sender() else {
            return;
        };
        let sender = connection
            .queue
            .queue
            .front()
            .and_then(|oldest| oldest.stanza.from.as_ref());
        step.out.effects.push(Effect::Connect(Connect {
            from: local.into(),
            sender: sender.map_or(local, |it| it.as_bare_str()).into(),
            to: partition::address(&self.address, self.partition),
            is_reconnect,
        }));
    }
}
