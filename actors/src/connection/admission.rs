//! Takes an accepted connection through the [admission queue](crate::overload::admission). Its
//! actor starts only afterwards, and reports the progress of the login to its turn.
//!
//! The queue limits the processor time of logins. It gives a connection a turn, which covers a TLS
//! handshake within a short time, and a limited number of bytes. A login that needs more waits for
//! another turn. Until a connection has a session, a newer one can
//! [evict](crate::overload::NetworkLimit) it when too many such connections are open.

use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_cluster::simulation;
use muster_proto::machine::SessionRequest;
use muster_proto::stream::{Input, Profile, StreamCondition, StreamError, Timeout};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::listener::ListenerTls;
use super::registry::SocketRegistry;
use super::{AcceptedStream, Connection, Socket, State, new_stream};
use crate::context::NodeContext;
use crate::overload::admission::{LoginTurn, NotAdmitted, PeerClass};

/// The interval at which a waiting connection without a TCP socket is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the actor of a connection when the queue admits it. From its first input on, a drain
/// waits for the connection.
///
/// A connection that has sent nothing first waits for its first byte, for at most the time limit of
/// a login. The waiting runs in a task on a random actor thread.
pub fn admit(context: &Arc<NodeContext>, mut connection: Connection) {
    // A site that relays a client has applied the rate of its address.
    let is_relayed = matches!(connection.transport, AcceptedStream::Relay(..));
    let is_rate_limited = connection.listener.rate_limited && !is_relayed;

    // A WebSocket or BOSH stream can bring the turn of its HTTP connection with it. It keeps that
    // turn only if the rate limit of its address allows a login now.
    connection
        .admission
        .login
        .take_if(|turn| is_rate_limited && !turn.take_token());
    if let Some(turn) = connection.admission.login.take() {
        return open(context, connection, turn);
    }

    let executor =
        context.executors[simulation::random() as usize % context.executors.len()].clone();
    // A drain of the node waits while this guard exists. A silent connection must not delay it.
    let mut guard = has_input(&connection.transport).then(|| context.lifecycle.connection_guard());
    let context = context.clone();
    let admitted = async move {
        let queue = &context.overload.admission;
        let class = class_of(&connection);
        let address = connection.admission.address;

        let turn = async {
            if guard.is_none() {
                let time_max = context.options.load().limits.login_time();
                queue
                    .wait_for_input(time_max, first_input(&mut connection.transport))
                    .await?;
                guard = Some(context.lifecycle.connection_guard());
            }

            queue
                .acquire(
                    class,
                    address,
                    is_rate_limited,
                    closed(&mut connection.transport),
                )
                .await
        };
        // The outer error means that a newer connection has evicted this one while it waited. A
        // relayed connection cannot be evicted.
        let outcome = match connection.admission.evictable() {
            Some(holder) => holder.run(turn).await,
            None => Ok(turn.await),
        };

        match outcome {
            Ok(Ok(turn)) => open(&context, connection, Box::new(turn)),
            Ok(Err(NotAdmitted::Left)) => {}
            Ok(Err(NotAdmitted::Silent)) => {
                refuse(&context, connection, Input::Timeout(Timeout::Login))
            }
            Ok(Err(NotAdmitted::TimedOut)) | Err(_) => {
                refuse(&context, connection, Input::End(too_many_logins()))
            }
        }
        drop(guard);
    };

    executor.run(|| drop(actix_rt::spawn(admitted)));
}

/// Starts the actor of a connection that has got its turn.
fn open(context: &Arc<NodeContext>, mut connection: Connection, turn: Box<LoginTurn>) {
    // From now on, a new connection of the same address cannot evict this one.
    connection.admission.begin_login(turn);
    SocketRegistry::open(context, connection);
}

/// The class in which the connection waits in the admission queue.
fn class_of(connection: &Connection) -> PeerClass {
    match (&connection.transport, connection.listener.profile) {
        (AcceptedStream::Relay(link, _), _) => PeerClass::Relayed(link.peer),
        (_, Profile::Client) if connection.listener.tls == ListenerTls::WebSocket => PeerClass::Web,
        (_, Profile::Client) => PeerClass::Client,
        (_, Profile::Server) => PeerClass::Server,
        (_, Profile::Component) => PeerClass::Component,
    }
}

/// Whether the peer has sent anything. On the other transports, the peer has
/// already sent a request.
fn has_input(transport: &AcceptedStream) -> bool {
    match transport {
        AcceptedStream::Tcp(tcp) => rustix::io::ioctl_fionread(tcp) != Ok(0),
        _ => true,
    }
}

/// Completes when the peer has sent anything, or has closed the connection.
async fn first_input(transport: &mut AcceptedStream) {
    if let AcceptedStream::Tcp(tcp) = transport
        && let Some(events) = watch_input(tcp)
    {
        drop(events.readable().await);
    }
}

/// Registers a socket with this runtime, until the result is dropped.
fn watch_input(tcp: &std::net::TcpStream) -> Option<AsyncFd<BorrowedFd<'_>>> {
    #[expect(
        deprecated,
        reason = "the borrowed descriptor stays open, and the successor is unsafe"
    )]
    AsyncFd::with_interest(tcp.as_fd(), Interest::READABLE).ok()
}

/// Completes when the peer has closed the connection.
async fn closed(transport: &mut AcceptedStream) {
    loop {
        match transport {
            AcceptedStream::Tcp(tcp) => return closed_by_peer(tcp).await,
            AcceptedStream::Simulated(pipe) | AcceptedStream::Bosh(pipe)
                if pipe.is_closed_by_peer() =>
            {
                return;
            }
            AcceptedStream::Relay(link, _) if link.is_closed_by_peer() => return,
            _ => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}

/// Completes when the peer has closed a connection, without reading from it. The socket must not be
/// registered with this runtime.
pub async fn closed_by_peer(tcp: &std::net::TcpStream) {
    let Some(events) = watch_input(tcp) else {
        return;
    };
    while let Ok(mut event) = events.readable().await
        && !event.ready().is_read_closed()
    {
        event.clear_ready();
    }
}

/// Tells a peer that expects XML why its connection ends (RFC 6120 §4.9). Other peers would need a
/// TLS handshake for that.
fn refuse(
    context: &NodeContext,
    Connection {
        transport,
        listener,
        ..
    }: Connection,
    end: Input<'_>,
) {
    let (AcceptedStream::Tcp(mut tcp), ListenerTls::StartTls | ListenerTls::None) =
        (transport, listener.tls)
    else {
        return;
    };

    // A temporary stream without a socket produces the XML of the error.
    let mut stream = new_stream(&listener, None, muster_proto::stream::Channel::Clear);
    let mut effects = Vec::new();
    stream.handle(end, &context.env(&context.options.load()), &mut effects);

    for effect in effects {
        if let muster_proto::stream::Effect::Write(bytes) = effect {
            // The buffer of a new connection has room, and the connection ends in any case.
            drop(tcp.write(&bytes));
        }
    }
}

fn too_many_logins() -> StreamError {
    StreamError::with_text(
        StreamCondition::ResourceConstraint,
        "too many logins; please try again later",
    )
}

impl Socket {
    /// Closes the connection if another one evicts it before it has a session.
    pub(super) fn watch_eviction(&mut self, ctx: &mut Context<Self>) {
        let Some(holder) = self.admission.evictable() else {
            return;
        };
        ctx.spawn(holder.evicted().into_actor(self).map(
            |eviction, socket, ctx| match socket.state {
                // Nothing was evicted, or the connection has got its session meanwhile.
                _ if eviction.is_none() || socket.admission.evictable().is_none() => {}
                State::Open => {
                    socket.end(too_many_logins(), ctx);
                    socket.wake();
                }
                _ => socket.close_now(ctx),
            },
        ));
    }

    /// Calls a function with the turn, while the connection logs in.
    pub(super) fn with_turn(&mut self, call: impl FnOnce(&mut LoginTurn)) {
        if let Some(turn) = self.admission.login.as_deref_mut() {
            call(turn);
        }
    }

    /// Whether the login may take a step now. If its turn does not cover the step, it
    /// waits for another one.
    ///
    /// `covers_step` says whether the present turn permits the step. A connection without a
    /// turn, such as an outgoing one, may always go on. While this returns `false`, the task is
    /// woken at the next turn.
    pub(super) fn has_turn(
        &mut self,
        covers_step: fn(&LoginTurn) -> bool,
        cx: &mut std::task::Context<'_>,
        ctx: &mut Context<Self>,
    ) -> bool {
        let Some(turn) = self
            .admission
            .login
            .as_deref_mut()
            .filter(|turn| !covers_step(turn))
        else {
            return true;
        };

        if turn.poll_next_turn(cx).is_pending() {
            return false;
        }

        // The client may have left while it waited. Its turn then goes to the next login.
        if self.io.is_closed_by_peer() {
            turn.give_back();
            self.close_now(ctx);
            return false;
        }
        true
    }

    /// Counts the login as one that waits for this server, until [`LoginTurn::end_wait`]. If many
    /// logins wait, the queue admits fewer new connections.
    pub(super) fn begin_wait_for_server(&mut self) {
        if let Some(turn) = &mut self.admission.login {
            turn.begin_wait(self.stream.account());
        }
    }

    /// Requests a session from the owner. A new session of a client first waits for the node's rate
    /// of new sessions, because it causes much further work. A resumption does not wait.
    pub(super) fn request_session_in_turn(
        &mut self,
        request: SessionRequest,
        ctx: &mut Context<Self>,
    ) {
        self.begin_wait_for_server();

        let turn = self
            .admission
            .login
            .as_ref()
            .filter(|_| matches!(request, SessionRequest::Bind { .. }));
        // `pace_session` gives `None` if the rate permits a session at once.
        let Some(paced) = turn.and_then(|turn| turn.pace_session()) else {
            return self.request_session_if_valid(request, ctx);
        };

        // The empty closure is the action for a client that leaves during the wait.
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
