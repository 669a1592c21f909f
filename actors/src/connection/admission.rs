//! Takes an accepted connection through the [admission queue](crate::overload::admission). Its actor starts only afterwards, and
//! reports the progress of the login to its turn.

use std::io::Write;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_cluster::simulation;
use muster_proto::machine::SessionRequest;
use muster_proto::stream::{Input, Profile, StreamCondition, StreamError};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::listener::ListenerTls;
use super::registry::SocketRegistry;
use super::{AcceptedStream, Connection, Socket, State, new_stream};
use crate::context::NodeContext;
use crate::overload::admission::{LoginTurn, NotAdmitted, PeerClass};

/// The interval at which a waiting connection without a TCP socket is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the actor of a connection when the queue admits it. A drain waits for the connection meanwhile.
pub fn admit(context: &Arc<NodeContext>, mut connection: Connection) {
    // A site that relays a client has applied the rate of its address.
    let is_relayed = matches!(connection.transport, AcceptedStream::Relay(..));
    let is_rate_limited = connection.listener.rate_limited && !is_relayed;
    connection.admission.login.take_if(|turn| is_rate_limited && !turn.take_token());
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
            Ok(Ok(turn)) => {
                connection.admission.login = Some(Box::new(turn));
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

    /// Calls a function with the turn, while the connection logs in.
    pub(super) fn with_turn(&mut self, call: impl FnOnce(&mut LoginTurn)) {
        self.admission.login.as_deref_mut().map(call);
    }

    /// Whether the login may take a step now. If its turn does not cover the step, it waits for another one.
    pub(super) fn has_turn(
        &mut self,
        covers_step: fn(&LoginTurn) -> bool,
        cx: &mut std::task::Context<'_>,
        ctx: &mut Context<Self>,
    ) -> bool {
        let Some(turn) = self.admission.login.as_deref_mut().filter(|turn| !covers_step(turn)) else {
            return true;
        };
        if turn.poll_next_turn(cx).is_pending() {
            return false;
        }

        if self.io.is_closed_by_peer() {
            turn.give_back();
            self.close_now(ctx);
            return false;
        }
        true
    }

    /// Counts the login as one that waits for this server, until [`LoginTurn::end_wait`].
    pub(super) fn begin_wait_for_server(&mut self) {
        if let Some(turn) = &mut self.admission.login {
            turn.begin_wait(self.stream.account());
        }
    }

    /// Requests a session from the owner. A new session of a client first waits for its turn.
    pub(super) fn request_session_in_turn(&mut self, request: SessionRequest, ctx: &mut Context<Self>) {
        self.begin_wait_for_server();

        let turn = self.admission.login.as_ref().filter(|_| matches!(request, SessionRequest::Bind { .. }));
        let Some(paced) = turn.and_then(|turn| turn.pace_session()) else {
            return self.request_session_if_valid(request, ctx);
        };

        self.await_for_client(
            paced,
            |_| (),
            ctx,
            |(), socket, ctx| {
                if socket.state == State::Open && socket.check_connected(ctx) {
                    socket.request_session_if_valid(request, ctx);
                }
            },
        );
    }
}
