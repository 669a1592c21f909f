//! Takes an accepted connection through the [admission queue](crate::overload::admission). Its actor starts only afterwards, and
//! reports the progress of the login to its permit.

use std::io::Write;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_cluster::simulation;
use muster_proto::ns;
use muster_proto::options::HostKind;
use muster_proto::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};
use muster_proto::stream::{Input, Profile, StreamCondition, StreamError};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::listener::ListenerTls;
use super::registry::SocketRegistry;
use super::{AcceptedStream, Connection, Socket, State, new_stream};
use crate::context::NodeContext;
use crate::delivery::input::is_response;
use crate::overload::admission::{LoginPermit, NotAdmitted, PeerClass};

/// The interval at which a waiting connection without a TCP socket is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the actor of a connection when the queue admits it. A drain waits for the connection meanwhile.
pub fn admit(context: &Arc<NodeContext>, mut connection: Connection) {
    // A site that relays a client has applied the rate of its address.
    let is_relayed = matches!(connection.transport, AcceptedStream::Relay(..));
    let is_rate_limited = connection.listener.rate_limited && !is_relayed;
    connection.admission.login.take_if(|permit| is_rate_limited && !permit.take_token());
    if connection.admission.login.is_some() {
        return SocketRegistry::open(context, connection);
    }
    let executor = context.executors[simulation::random() as usize % context.executors.len()].clone();
    let (context, guard) = (context.clone(), context.lifecycle.connection_guard());
    let admitted = async move {
        let (class, address) = (class_of(&connection), connection.admission.address);
        let turn = context.overload.admission.acquire(
            class,
            address,
            is_rate_limited,
            closed(&mut connection.transport),
        );
        let outcome = match connection.admission.evictable() {
            Some(holder) => holder.run(turn).await,
            None => Ok(turn.await),
        };
        match outcome {
            Ok(Ok(permit)) => {
                connection.admission.login = Some(Box::new(permit));
                SocketRegistry::open(&context, connection);
            }
            Ok(Err(NotAdmitted::Left)) => {}
            Ok(Err(NotAdmitted::TimedOut)) | Err(_) => refuse(&context, connection),
        }
        drop(guard);
    };
    executor.run(|| drop(actix_rt::spawn(admitted)));
}

fn class_of(connection: &Connection) -> PeerClass {
    match (&connection.transport, connection.listener.profile) {
        (AcceptedStream::Relay(link, _), _) => PeerClass::Relayed(link.peer),
        (_, Profile::Client) if connection.listener.tls == ListenerTls::WebSocket => PeerClass::Web,
        (_, Profile::Client) => PeerClass::Client,
        (_, Profile::Server) => PeerClass::Server,
        (_, Profile::Component) => PeerClass::Component,
    }
}

/// Completes when the peer has closed the connection.
async fn closed(transport: &mut AcceptedStream) {
    loop {
        match transport {
            AcceptedStream::Tcp(tcp) => return closed_by_peer(tcp).await,
            AcceptedStream::Simulated(pipe) | AcceptedStream::Bosh(pipe) if pipe.is_closed_by_peer() => {
                return;
            }
            AcceptedStream::Relay(link, _) if link.is_closed_by_peer() => return,
            _ => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}

/// Completes when the peer has closed a connection, without reading from it. The socket must not be registered with this runtime.
pub async fn closed_by_peer(tcp: &std::net::TcpStream) {
    #[expect(deprecated, reason = "the borrowed descriptor stays open, and the successor is unsafe")]
    let Ok(events) = AsyncFd::with_interest(tcp.as_fd(), Interest::READABLE) else { return };
    while let Ok(mut event) = events.readable().await
        && !event.ready().is_read_closed()
    {
        event.clear_ready();
    }
}

/// Tells a peer that expects XML why its connection ends (RFC 6120 §4.9.3.17). Other peers would need a TLS handshake for that.
fn refuse(context: &NodeContext, Connection { transport, listener, .. }: Connection) {
    let (AcceptedStream::Tcp(mut tcp), ListenerTls::StartTls | ListenerTls::None) = (transport, listener.tls)
    else {
        return;
    };
    let (mut stream, mut effects) =
        (new_stream(&listener, None, muster_proto::stream::Channel::Clear), Vec::new());
    stream.handle(Input::End(too_many_logins()), &context.env(&context.options.load()), &mut effects);
    for effect in effects {
        if let muster_proto::stream::Effect::Write(bytes) = effect {
            // The buffer of a new connection has room, and the connection ends in any case.
            drop(tcp.write(&bytes));
        }
    }
}

fn too_many_logins() -> StreamError {
    StreamError::with_text(StreamCondition::ResourceConstraint, "too many logins; please try again later")
}

impl Socket {
    /// Closes the connection if another one evicts it before it has a session.
    pub(super) fn watch_eviction(&mut self, ctx: &mut Context<Self>) {
        let Some(holder) = self.admission.evictable() else { return };
        ctx.spawn(holder.evicted().into_actor(self).map(|eviction, socket, ctx| match socket.state {
            _ if eviction.is_none() || socket.admission.evictable().is_none() => {}
            State::Open => {
                socket.end(too_many_logins(), ctx);
                socket.wake();
            }
            _ => socket.close_now(ctx),
        }));
    }

    /// Calls a function with the permit, while the connection logs in.
    pub(super) fn with_permit(&mut self, call: impl FnOnce(&mut LoginPermit)) {
        self.admission.login.as_deref_mut().map(call);
    }

    /// Counts a first request of a session, or the join of a room, if an entity of this cluster answers it.
    /// A peer could delay any other answer.
    pub(super) fn note_request(&mut self, stanza: &Stanza) {
        let Some(permit) = &mut self.admission.login else { return };
        let is_join =
            stanza.kind == Kind::Presence(PresenceType::Available) && stanza.facts.contains(Facts::MUC);
        let is_answered_here = match &stanza.to {
            None => stanza.is_request(),
            Some(to) => self.context.options.domains.find(to.domain().as_str()).is_some_and(|(_, host)| {
                stanza.is_request() && to.is_bare()
                    || is_join && host == HostKind::Rooms && to.node().is_some()
            }),
        };
        if is_answered_here {
            permit.begin_request();
        }
    }

    /// Counts an answer. A join ends with the subject of the room, or with an error (XEP-0045 §7.2).
    pub(super) fn note_answer(&mut self, stanza: &Stanza) {
        let Some(permit) = &mut self.admission.login else { return };
        let is_answer = match stanza.kind {
            Kind::Message(MessageType::Groupchat) => {
                !stanza.facts.contains(Facts::BODY) && stanza.child("subject", ns::CLIENT).is_some()
            }
            Kind::Presence(PresenceType::Error) => true,
            _ => is_response(stanza),
        };
        if is_answer {
            permit.end_request();
        }
    }

    /// Counts the work since `began` for the login. Drops the permit when the first requests have ended.
    pub(super) fn record_login_work(&mut self, began: Duration) {
        let has_input = self.stream.has_unparsed();
        self.with_permit(|permit| permit.record(began, has_input));
        self.admission.login.take_if(|permit| permit.is_over());
    }
}
