//! A domain that external components serve (XEP-0114): which connection gets a stanza, and what
//! happens to stanzas when a connection is lost.

mod relay;
mod requests;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use crate::entities::external::{Change, Connection, ExternalDomain, NO_SOCKET, Protocol, refuse};
use crate::entities::machine::{
    ClusterTime, Env, Machine, Order, SessionId, SessionRequest, SocketId, Step, ToSocket,
};
use crate::model::options::Unconfirmed;
use crate::stanza::{Condition, ErrorType, Stanza, StanzaError};
use requests::Requests;
pub use requests::{Request, RequestChange};

/// The character between the name of a connection and the id of its request. The answer brings both
/// back, whichever node owns the domain by then.
const ID_SEPARATOR: char = '~';
/// A new connection takes over some pairs of addresses. During this time, a pair stays with a
/// connection that has its unconfirmed stanzas. This preserves the order.
const REBALANCE_TIME: Duration = Duration::from_secs(60);

/// The machine of a domain that external components serve.
pub type Component = ExternalDomain<ComponentConnection>;

/// The state of one connection of a component.
#[derive(Clone, Serialize, Deserialize)]
pub struct ComponentConnection {
    /// A random name. A socket that replaces a lost one keeps it.
    name: Box<str>,
    requests: Requests,
}

impl ComponentConnection {
    /// A new connection, named after a random number.
    pub fn new(random: u64) -> Self {
        Self {
            name: format!("{random:016x}").into(),
            requests: Requests::default(),
        }
    }
}

impl Protocol for ComponentConnection {
    type Change = RequestChange;
    type Transient = ();

    fn apply(&mut self, change: RequestChange) {
        self.requests.apply(change);
    }

    fn on_authenticated(
        domain: &mut Component,
        socket: SocketId,
        _: SessionRequest,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        if step.options.component(domain.address.as_str()).is_none() {
            return step.socket(socket, ToSocket::Refused(Condition::NotAllowed.into()));
        }
        // The socket repeats its request if the answer was lost in a failover.
        let known = domain
            .connections
            .iter()
            .find(|connection| connection.socket == socket);
        let lost = domain.connections.iter().find(|it| !it.queue.is_attached());
        // Other partitions repeat their stanzas themselves, so a queue that can have such
        // stanzas is not continued.
        let sid =
            match known.or(lost.filter(|it| it.holder.is_none() && domain.partitions(step) == 1)) {
                Some(connection) => connection.sid,
                None if lost.is_none()
                    && domain.connections.len() >= step.options.limits.resources_max =>
                {
                    let text = "Too many connections serve this domain already.";
                    return step.socket(
                        socket,
                        ToSocket::Refused(Condition::ResourceConstraint.text(text)),
                    );
                }
                None => domain.add(socket, Self::new(step.random), step),
            };
        let Some(sid) = domain.attach(sid, socket, step) else {
            return;
        };
        if let Some(opened) = domain.opened(sid) {
            domain.tell_others(&opened, step);
        }
        domain.replace_lost(step);
        for message in step
            .features
            .component_greetings(step, domain.address.as_str())
        {
            domain.write(sid, message, step);
        }
    }

    fn send(domain: &mut Component, mut stanza: Stanza, step: &mut Step<'_, ExternalDomain<Self>>) {
        let asked_by = stanza
            .is_answer()
            .then(|| domain.requesting_connection(&mut stanza))
            .flatten();
        let known = asked_by.or_else(|| domain.connection_for(&stanza, step));
        let Some(sid) = known.or_else(|| domain.query_connections(step)) else {
            return refuse(&stanza, Self::unavailable(&domain.address), step);
        };
        domain.send_on(sid, stanza, step);
    }

    /// The stanza waits, because the crash has also ended the connections of the component.
    fn send_again(
        domain: &mut Component,
        stanza: Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        let settings = step.options.component(domain.address.as_str());
        if settings.is_none_or(|settings| settings.unconfirmed == Unconfirmed::Refuse) {
            return refuse(&stanza, Self::unavailable(&domain.address), step);
        }

        if domain.connections.is_empty() && domain.query_connections(step).is_none() {
            let sid = domain.add(NO_SOCKET, Self::new(step.random), step);
            domain.detach(sid, step);
        }
        Self::send(domain, stanza, step);
    }

    fn answer(
        domain: &mut Component,
        sid: SessionId,
        stanza: Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        domain.write(sid, stanza, step);
    }

    /// If the component has several connections, the answer to a request must find the right one.
    ///
    /// Any stanza can be the reply to an unconfirmed one, and a component never repeats it. So it
    /// enters the replicated log before the confirmation does. After a failover, either the reply
    /// continues or the component gets its stanza again. The change must not depend on the queue.
    /// Otherwise a repetition could get another idempotency key than the first attempt.
    fn admit(
        domain: &mut Component,
        sid: SessionId,
        stanza: &mut Stanza,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) -> bool {
        if stanza.is_answer() {
            domain.commit(Change::State(sid, RequestChange::answered(stanza)), step);
        } else {
            domain.commit(Change::InputRecorded, step);
        }

        if domain.connections.len() > 1
            && stanza.is_request()
            && let (Some(id), Some(connection)) = (&stanza.id, domain.connection(sid))
        {
            stanza.id = Some(format!("{}{ID_SEPARATOR}{id}", connection.state.name).into());
        }
        true
    }

    /// The unconfirmed stanzas go to another connection, wait for one, or are refused. A request
    /// that the component has read and not answered is always refused: the component may have done
    /// what was requested.
    fn on_connection_lost(
        domain: &mut Component,
        sid: SessionId,
        is_settled: bool,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        let Some(sent) = domain
            .connection(sid)
            .map(|connection| connection.queue.sent)
        else {
            return;
        };
        let settings = step.options.component(domain.address.as_str());
        let refuses = !is_settled
            && settings.is_some_and(|settings| settings.unconfirmed == Unconfirmed::Refuse);
        let unconfirmed = domain.unconfirmed(sid);
        domain.announce_loss(sid, step);
        domain.refuse_unanswered(sid, step);
        if domain
            .connections
            .iter()
            .any(|other| other.sid != sid && other.queue.is_attached())
        {
            domain.commit(Change::Removed(sid), step);
        } else if refuses {
            domain.commit(Change::Acked(sid, sent), step);
            domain.detach(sid, step);
        } else {
            return domain.detach(sid, step);
        }
        for stanza in unconfirmed {
            if refuses {
                refuse(&stanza, Self::unavailable(&domain.address), step)
            } else {
                Self::send(domain, stanza, step)
            }
        }
    }

    fn give_up(domain: &mut Component, sid: SessionId, step: &mut Step<'_, ExternalDomain<Self>>) {
        let mut error = Self::unavailable(&domain.address);
        if domain.connection(sid).is_some_and(|it| it.is_in_doubt()) {
            let name = &domain.address;
            error = error.text(format!(
                "This may not have been delivered: {name} is not connected at the moment."
            ));
        }

        domain.announce_loss(sid, step);
        domain.refuse_all(sid, &error, step);
    }

    fn handle_order(
        domain: &mut Component,
        order: Order,
        step: &mut Step<'_, ExternalDomain<Self>>,
    ) {
        if let Order::Partition(message) = order {
            domain.handle_partition_message(*message, step);
        }
    }

    fn unavailable(domain: &BareJid) -> StanzaError {
        let text = format!("{domain} is not connected at the moment. Please try again later.");
        Condition::ServiceUnavailable
            .text(text)
            .of_type(ErrorType::Wait)
    }
}

impl Component {
    /// Sends a stanza on a connection. The partition with the socket records a request, because
    /// it reads the answer.
    fn send_on(&mut self, sid: SessionId, stanza: Stanza, step: &mut Step<'_, Self>) {
        if self.connection(sid).is_some_and(|it| it.holder.is_none())
            && let Some(request) = Request::of(&stanza)
        {
            self.commit(Change::State(sid, RequestChange::Sent(request)), step);
        }
        self.write(sid, stanza, step);
    }

    /// The connection that waits for this answer. The answer gets the original id of the request.
    fn requesting_connection(&self, answer: &mut Stanza) -> Option<SessionId> {
        let (name, id) = answer.id.as_deref()?.split_once(ID_SEPARATOR)?;
        let connection = self
            .connections
            .iter()
            .find(|connection| *connection.state.name == *name)?;
        answer.id = Some(id.into());
        connection.queue.is_attached().then_some(connection.sid)
    }

    /// The connection for a stanza: always the same one for two addresses. A lost connection
    /// gets stanzas only if there is no other. A socket of this partition comes before those
    /// of other partitions.
    fn connection_for(&self, stanza: &Stanza, env: &Env<'_>) -> Option<SessionId> {
        if let [only] = self.connections.as_slice() {
            return Some(only.sid);
        }
        let pair = pair(stanza);
        let weight = |connection: &&Connection<ComponentConnection>| {
            let mut hasher = DefaultHasher::new();
            (&pair, &connection.state.name).hash(&mut hasher);
            (
                connection.queue.is_attached(),
                connection.holder.is_none(),
                hasher.finish(),
            )
        };
        let chosen = self.connections.iter().max_by_key(weight)?;
        let connected_at = ClusterTime::from_millis(chosen.sid.start_millis());
        if env.now.since(connected_at) > REBALANCE_TIME {
            return Some(chosen.sid);
        }
        let has_some = |Connection { queue, .. }: &&Connection<ComponentConnection>| {
            queue.is_attached()
                && queue
                    .queue
                    .iter()
                    .any(|queued| self::pair(&queued.stanza) == pair)
        };
        Some(self.connections.iter().find(has_some).unwrap_or(chosen).sid)
    }

    fn refuse_unanswered(
        &mut self,
        sid: SessionId,
        step: &mut Step<'_, ExternalDomain<ComponentConnection>>,
    ) {
        let requests = self
            .connection(sid)
            .map(|it| it.state.requests.all())
            .unwrap_or_default();
        let queue = self
            .connection(sid)
            .into_iter()
            .flat_map(|it| &it.queue.queue);
        let unconfirmed: Vec<_> = queue
            .filter_map(|queued| Request::of(&queued.stanza))
            .collect();
        for request in requests
            .into_iter()
            .filter(|request| !unconfirmed.contains(request))
        {
            self.commit(
                Change::State(sid, RequestChange::Answered(request.clone())),
                step,
            );
            let text = format!(
                "{} was interrupted. It may have done what you requested.",
                self.address
            );
            if let Some(stanza) = request.to_stanza() {
                step.refuse(&stanza, Condition::RemoteServerTimeout.text(text));
            }
        }
    }
}

/// The sender and the receiver of a stanza.
fn pair(stanza: &Stanza) -> (Option<BareJid>, Option<BareJid>) {
    let bare = |jid: &Option<Jid>| jid.as_ref().map(Jid::to_bare);
    (bare(&stanza.from), bare(&stanza.to))
}
