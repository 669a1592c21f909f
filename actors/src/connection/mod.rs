//! The actor of one connection. It moves bytes between the network and its [`Stream`], and has
//! no replicated state.
//!
//! An idle connection holds no read buffer and no timer: the registry checks all
//! connections in turn.
//!
//! The *stream* is the protocol logic, without I/O. The socket *feeds* it inputs and performs its
//! effects. After the login, the socket is *attached* to a session, which can run on another node.
//! The socket sends it numbered [events](crate::connection::unacked_events), and repeats the
//! unconfirmed ones after a failover.
//!
//! A login needs a turn from the [admission queue](crate::overload::admission). With several sites,
//! a client can connect to another site than the home of its account. That site then
//! [relays](muster_proto::stream::relay) the bytes to a socket at the home.
//!
//! The peer can also be another server or a component. Its session is then the entity of its
//! domain, and `Stream::account` is that domain. An event gets confirmed when it is safe. A
//! *planned close* waits for the last acknowledgements before the stream ends.

mod ack_coalescing;
mod ack_requests;
pub(crate) mod admission;
mod attachment;
mod backlog;
pub(crate) mod certificate_selection;
mod closing;
mod copies;
pub(crate) mod dialer;
mod effects;
mod failover;
pub mod fence;
mod io;
pub mod listener;
mod login;
mod planned_close;
mod reading;
mod refusals;
pub mod registry;
pub(crate) mod relay;
mod session_messages;
mod timeouts;
pub(crate) mod tls_info;
mod unacked_events;
mod written_keys;

use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use actix::{Actor, ActorContext, AsyncContext, Context, Handler};
use muster_cluster::clock;
use muster_proto::machine::{Input as SessionInput, SocketId};
use muster_proto::stream::{
    Channel, CloseReason, Framing, Input, Profile, Stream, StreamError, Timeout,
};

use crate::account_providers::key_derivation;
use crate::connection::backlog::Backlog;
use crate::connection::dialer::Attempt;
use crate::connection::listener::{ClientListener, ListenerTls};
use crate::connection::registry::{SocketCall, SocketRegistry};
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::entity::memory::MemoryShare;
use crate::federation::peer_metrics::ConnectionMetrics;
use crate::overload::admission::LoginTurn;
use crate::overload::rate_limits::Admission;
use crate::overload::read_gate::{ReadGate, ReadRate, WaitReason};
use crate::runtime::executor::PollFn;
use crate::runtime::mailbox::{DeferredCall, Envelope};
use attachment::Attachment;
pub use io::AcceptedStream;
use io::{Io, WriteBuffer};
use login::Login;
use unacked_events::UnackedEvents;

/// The number of consecutive reads before the actor yields to other tasks.
const READS_MAX: usize = 8;
/// How long a closed stream may take to write its remaining output.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long the answer to a client's first header over TLS is delayed.
///
/// `@xmpp/client` starts to wait for the answer only after its header has left. It misses an
/// earlier answer and gives up after two seconds.
const GREETING_DELAY: Duration = Duration::from_millis(5);

/// A connection that was accepted.
pub struct Connection {
    /// The transport.
    pub transport: AcceptedStream,
    /// The listener that accepted the connection.
    pub listener: Arc<ClientListener>,
    /// The address of the peer, with the permit of this connection.
    pub admission: Admission,
    /// Set if this node has opened the connection.
    pub attempt: Option<Box<Attempt>>,
}

/// The actor of a connection.
pub struct Socket {
    context: Arc<NodeContext>,
    id: SocketId,
    listener: Arc<ClientListener>,
    io: Io,
    state: State,
    stream: Stream,
    unsent: WriteBuffer,
    attachment: Attachment,
    /// The partition of the external domain that has this connection; 0 for a client.
    partition: u8,
    failovers: failover::HandledFailovers,
    /// Data that waits because the client reads slowly.
    backlog: Option<Box<Backlog>>,
    /// Set while a large unfinished stanza counts for the quota of its domain.
    memory: Option<Box<MemoryShare>>,
    events: UnackedEvents,
    /// Set while a failover could repeat stanzas that were written without stream management.
    written: Option<Box<written_keys::WrittenKeys>>,
    gap: session_messages::Gap,
    ack_requests: ack_requests::AckRequests,
    activity: timeouts::Activity,
    close_plan: planned_close::ClosePlan,
    gate: ReadGate,
    read_rate: ReadRate,
    /// Set until the connection has a session.
    login: Option<Box<Login>>,
    waker: Option<Waker>,
    admission: Admission,
    /// The attempt to reach another server that this connection belongs to. `None` if the other
    /// side opened the connection.
    attempt: Option<Box<Attempt>>,
    /// Set while the connection serves the domain of another server.
    peer_metrics: Option<Box<ConnectionMetrics>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The TLS handshake is in progress.
    Handshake,
    /// The connection reads and writes.
    Open,
    /// TLS starts when all earlier output is written.
    Upgrading,
    /// The peer sends nothing more, and the session must confirm its last events: see [`closing`].
    AwaitingSafe,
    /// The connection ends when everything is written.
    Closing,
    /// The connection is closed.
    Closed,
}

impl Socket {
    /// The actor of a connection.
    pub fn new(context: Arc<NodeContext>, id: SocketId, connection: Connection) -> Self {
        let channel = match connection.listener.tls {
            // `Clear` requires STARTTLS before a login, and `Plain` permits a login at once.
            ListenerTls::StartTls => Channel::Clear,
            // The stream is replaced after the TLS handshake.
            ListenerTls::Direct | ListenerTls::None | ListenerTls::WebSocket => Channel::Plain,
        };
        let framing = match (&connection.transport, connection.listener.tls) {
            (AcceptedStream::Bosh(_), _) => Framing::Elements,
            (_, ListenerTls::WebSocket) => Framing::WebSocket,
            _ => Framing::Document,
        };

        let (io, stream) = match connection.transport {
            AcceptedStream::Relay(link, stream) => (Io::Relay(link), *stream),
            transport => {
                let stream =
                    new_stream(&connection.listener, connection.attempt.as_deref(), channel);
                (Io::New(transport), stream.framed(framing))
            }
        };

        Self {
            context,
            id,
            stream,
            listener: connection.listener,
            io,
            state: State::Open,
            unsent: WriteBuffer::default(),
            attachment: Attachment::Detached,
            partition: 0,
            failovers: failover::HandledFailovers::default(),
            backlog: None,
            memory: None,
            events: UnackedEvents::default(),
            written: None,
            gap: session_messages::Gap::default(),
            ack_requests: ack_requests::AckRequests::default(),
            activity: timeouts::Activity::default(),
            close_plan: planned_close::ClosePlan::default(),
            gate: ReadGate::default(),
            read_rate: ReadRate::default(),
            login: None,
            waker: None,
            admission: connection.admission,
            attempt: connection.attempt,
            peer_metrics: None,
        }
    }

    /// The IP address of the peer.
    fn peer(&self) -> IpAddr {
        self.admission.address
    }

    /// Registers the connection with the runtime of this thread, and starts TLS if the listener
    /// uses it from the first byte.
    fn open(&mut self, ctx: &mut Context<Self>) -> std::io::Result<()> {
        // At the home of a relayed stream, TLS has ended at the visited site. Only
        // heartbeats are needed.
        if let Io::Relay(_) = self.io {
            Self::watch_visited_site(ctx);
            return Ok(());
        }

        self.io.open()?;
        if self.listener.tls == ListenerTls::Direct {
            self.start_tls()?;
            self.state = State::Handshake;
        } else {
            // A WebSocket can arrive with its TLS handshake done. Without TLS this does nothing.
            self.on_tls_established(ctx);
        }

        Ok(())
    }

    /// Starts TLS: as the client if this node has dialled another server, and otherwise as the
    /// server. The handshake follows in `continue_handshake`.
    fn start_tls(&mut self) -> std::io::Result<()> {
        let context = self
            .listener
            .context()
            .ok_or(std::io::ErrorKind::NotFound)?;

        match self.attempt.as_ref().map(|attempt| &attempt.outgoing) {
            Some(ends) => {
                self.io
                    .connect_tls(&context, &ends.from, &jid::dns_name(ends.to.as_str()))
            }
            None => self.io.accept_tls(&context, self.stream.domain()),
        }
    }

    /// Whether a TLSA record matches the certificate of the server to which this node has
    /// connected. `None`: there are no records.
    fn is_pinned(&self) -> Option<bool> {
        self.attempt.as_ref()?.is_pinned(self.io.ssl()?)
    }

    /// Passes the TLS details to the stream, if the connection uses TLS.
    fn on_tls_established(&mut self, ctx: &mut Context<Self>) {
        let Some(mut facts) = self.io.ssl().map(tls_info::of) else {
            return;
        };

        // A matching TLSA record proves the domain as well as a name in the certificate does.
        if let Some(attempt) = &self.attempt
            && self.is_pinned() == Some(true)
        {
            facts
                .server_names
                .push(jid::dns_name(attempt.outgoing.to.as_str()).into_owned());
        }

        // After STARTTLS the stream restarts by itself. Otherwise it has read nothing yet, and a
        // new stream that knows the TLS details replaces it.
        if self.listener.tls == ListenerTls::StartTls {
            self.feed(Input::Encrypted(facts), ctx);
        } else {
            let framing = self.stream.framing();
            let stream = new_stream(&self.listener, self.attempt.as_deref(), Channel::tls(facts));
            self.stream = stream.framed(framing);
            self.open_outgoing_stream(ctx);
        }
    }

    /// Runs when the network, a message or a timer wakes the actor. Messages are handled first, so
    /// all their output leaves in one write.
    fn poll_io(&mut self, ctx: &mut Context<Self>, cx: &mut std::task::Context<'_>) -> Poll<()> {
        if self
            .waker
            .as_ref()
            .is_none_or(|waker| !waker.will_wake(cx.waker()))
        {
            self.waker = Some(cx.waker().clone());
        }

        // The time that a login spends on this thread counts for its turn in the admission queue.
        let time_before = self.admission.login.is_some().then(clock::now);
        self.drive(cx, ctx);
        // A planned close waits for acknowledgements, so it checks its progress after each poll.
        if self.close_plan.has_begun() && self.state == State::Open && self.stream.is_closing() {
            self.continue_close(ctx);
        }

        if let Some(before) = time_before {
            self.with_turn(|turn| turn.count_step(clock::now().saturating_sub(before)));
        }

        if self.state == State::Closed {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Moves bytes both ways until nothing more can be done now. Each round writes the waiting
    /// output, and then takes input.
    fn drive(&mut self, cx: &mut std::task::Context<'_>, ctx: &mut Context<Self>) {
        for _ in 0..READS_MAX {
            if self.state == State::Handshake && !self.continue_handshake(cx, ctx) {
                return;
            }
            match self.unsent.poll_flush(&mut self.io, cx) {
                Poll::Ready(Ok(())) if self.state == State::Upgrading => {
                    self.state = State::Handshake;
                    if self.start_tls().is_err() {
                        return self.close_now(ctx);
                    }
                    continue;
                }
                Poll::Ready(Ok(())) if self.state == State::Closing => {
                    let _ = self.io.poll_shutdown(cx);
                    return self.close_now(ctx);
                }
                Poll::Ready(Ok(())) if self.backlog.is_some() && self.write_waiting(ctx) => {
                    continue;
                }
                // For a server or a component that confirms nothing, a flush can confirm
                // stanzas. That does not hold once the peer has finished, because it may be gone.
                Poll::Ready(Ok(())) if self.state != State::AwaitingSafe => self.on_flushed(),
                Poll::Ready(Ok(())) | Poll::Pending => {}
                // A peer that has left can have sent stanzas that are still unread.
                Poll::Ready(Err(_)) if self.reads_after_write_error() => {}
                Poll::Ready(Err(_)) => return self.on_io_error(ctx),
            }

            // If this socket relays its client to another site, it also moves that site's frames.
            let has_frames = self.exchange_with_home(cx, ctx);
            if !self.take_input(cx, ctx) && !has_frames {
                return;
            }
        }

        // More input may wait. The actor yields to the other tasks of its thread,
        // and runs again soon.
        cx.waker().wake_by_ref();
    }

    /// Continues the TLS handshake. Returns whether it has succeeded.
    fn continue_handshake(
        &mut self,
        cx: &mut std::task::Context<'_>,
        ctx: &mut Context<Self>,
    ) -> bool {
        // A handshake is costly, so a client that has let its turn expire waits for another one.
        if !self.has_turn(LoginTurn::covers_handshake, cx, ctx) {
            return false;
        }

        let error = match self.io.poll_handshake(cx) {
            Poll::Pending => return false,
            Poll::Ready(Err(error)) => Some(error.to_string()),
            Poll::Ready(Ok(())) if self.is_pinned() == Some(false) => {
                Some("the certificate matches no TLSA record".to_owned())
            }
            Poll::Ready(Ok(())) => None,
        };

        if let Some(error) = error {
            crate::runtime::metrics::muster_tls_failures_total().increment(1);
            tracing::debug!(peer = %self.peer(), %error, "TLS handshake failed");
            // Dropping the attempt dials the next target of the domain, or reports
            // it as unreachable.
            if let Some(mut attempt) = self.attempt.take() {
                attempt.failed(&format!("TLS failed: {error}"));
            }
            self.close_now(ctx);
            return false;
        }

        self.state = State::Open;
        self.with_turn(LoginTurn::note_handshake);
        self.on_tls_established(ctx);

        if self.attempt.is_none() && self.listener.profile == Profile::Client {
            self.pause(WaitReason::Login, GREETING_DELAY, ctx);
        }

        true
    }

    /// Opens the stream if this node has initiated the connection.
    fn open_outgoing_stream(&mut self, ctx: &mut Context<Self>) {
        if self.attempt.is_some() && self.state == State::Open {
            self.feed(Input::Connected, ctx);
        }
    }

    /// Whether the client is still connected; if not, ends the stream. The socket does not read
    /// while its stream waits for the server, so it would miss a disconnect.
    fn check_connected(&mut self, ctx: &mut Context<Self>) -> bool {
        let is_there = !self.io.is_closed_by_peer();
        if !is_there {
            self.feed(Input::PeerClosed, ctx);
            self.wake();
        }

        is_there
    }

    /// Treats the peer as gone, and discards the output. The actor stays if its last events still
    /// await their confirmation.
    fn on_io_error(&mut self, ctx: &mut Context<Self>) {
        self.unsent = WriteBuffer::default();
        self.feed(Input::PeerClosed, ctx);
        if self.state != State::AwaitingSafe {
            self.close_now(ctx);
        }
    }

    fn close_now(&mut self, ctx: &mut Context<Self>) {
        self.state = State::Closed;
        ctx.stop();
    }

    /// Writes the waiting stanzas, and then ends the stream with this error. A client can resume
    /// its session if the condition is temporary, such as `system-shutdown` or
    /// `resource-constraint`: see `CloseReason::is_resumable`.
    fn end(&mut self, error: StreamError, ctx: &mut Context<Self>) {
        self.write_all_waiting(ctx);
        self.feed(Input::End(error), ctx);
        // For a relayed stream, the home writes the error, and this socket closes afterwards.
        if !self.stream.is_relayed() {
            self.begin_close(true, ctx);
        }
    }

    /// Detaches from the session. The connection ends when its output is written, or after
    /// [`CLOSE_TIME_MAX`].
    fn begin_close(&mut self, resumable: bool, ctx: &mut Context<Self>) {
        if matches!(self.state, State::Closing | State::Closed) {
            return;
        }

        // XEP-0198 §7: a client that has closed its stream does not resume.
        let has_closed = std::mem::replace(&mut self.state, State::Closing) == State::AwaitingSafe;
        self.detach(resumable && !has_closed);
        ctx.run_later(CLOSE_TIME_MAX, |socket, ctx| socket.close_now(ctx));
    }

    /// Tells the session that this connection is gone. Further calls send nothing.
    /// `resumable` says whether a client's session may wait for a resumption.
    fn detach(&mut self, resumable: bool) {
        // The session must get the last events and acknowledgements before it learns of the end.
        // The first call sends the events that a failover holds back, and the second one a
        // delayed acknowledgement.
        self.release_events();
        self.hasten_acks();

        let must_report = self.attachment.detach();
        self.admission.login = None;
        // Release what an unfinished login has reserved in the limits for failed logins.
        self.suspend_attempt();

        if must_report && let Some(account) = self.stream.account() {
            // The session of a server or a component must keep its stanzas, unless a planned close
            // has confirmed all of them.
            let resumable = if self.stream.is_client() {
                resumable
            } else {
                !self.stream.is_settled()
            };

            let gone = SessionInput::Closed {
                socket: self.id,
                resumable,
            };

            // This node keeps the second copy of the session's unreplicated output. That copy must
            // outlive the socket until the session has replicated the end of the connection.
            let completion = self.context.sockets.retain_copy(&self.context, self.id);
            self.call_entity(account, gone, DeliveryContext::new(completion, None));
        }
    }

    /// Detaches without telling the session, because the session has ended or
    /// refused this connection.
    fn clear_session(&mut self) {
        self.attachment.detach();
        self.with_turn(LoginTurn::end_wait);
    }

    /// Schedules another poll of the I/O. Other futures of the actor run after that poll, and may
    /// add output or allow reads.
    fn wake(&self) {
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }
}

impl Actor for Socket {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if self.open(ctx).is_err() {
            return self.close_now(ctx);
        }

        self.start_login_timeout(ctx);
        // Near the limit for connections without a session, a newer connection can
        // displace this one.
        self.watch_eviction(ctx);
        self.start_target_timeouts(ctx);

        self.open_outgoing_stream(ctx);
        ctx.spawn(PollFn(Self::poll_io));
    }
}

impl Drop for Socket {
    /// Removes the connection from the registry and informs its session, whatever
    /// the cause of the end.
    fn drop(&mut self) {
        self.detach(true);
        SocketRegistry::of(&self.context).closed(self.id.number);
    }
}

impl Handler<Envelope<SocketCall>> for Socket {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<SocketCall>, ctx: &mut Context<Self>) {
        match envelope.body {
            SocketCall::Owner(message) => self.on_session_message(message, ctx),
            SocketCall::Failover(failover, _open) => self.handle_failover(&failover, ctx),
            // The socket's input waits if it is paused, if it lacks credit of the pacer, or if the
            // session has not confirmed an event. Other sockets ignore this call.
            SocketCall::EndIfWaiting(_)
                if !self.gate.is_closed() && self.events.are_all_confirmed() => {}
            SocketCall::End(error) | SocketCall::EndIfWaiting(error) => {
                self.parse_last_messages(ctx);
                self.end(error, ctx);
            }
            SocketCall::Close(why) => self.close(why, ctx),
            // `is_silent` asks whether nothing has arrived since the last check. The stream then
            // pings a client, and ends after a second silent period. It can also begin a planned
            // close of a server's stream, whose timers `watch_close` starts.
            SocketCall::CheckIdle if !self.close_plan.has_begun() && self.is_silent() => {
                self.feed(Input::Timeout(Timeout::Idle), ctx);
                self.watch_close(ctx);
                self.wake();
            }
            // This frees the keys by which the socket recognises repeated stanzas, once
            // they have expired.
            SocketCall::CheckIdle => self.expire_written(),
        }
    }
}

impl Handler<DeferredCall<Self>> for Socket {
    type Result = ();

    fn handle(&mut self, later: DeferredCall<Self>, ctx: &mut Context<Self>) {
        later.run(self, ctx);
    }
}

/// Creates an outgoing stream for an attempt to reach another server, and
/// otherwise an incoming one.
fn new_stream(listener: &ClientListener, attempt: Option<&Attempt>, channel: Channel) -> Stream {
    let seed = key_derivation::seed();
    match attempt {
        Some(attempt) => Stream::outgoing(attempt.outgoing.clone(), channel, seed),
        None => Stream::with(listener.profile, channel, seed).in_batches(),
    }
}

/// Why a stream ended, for the log.
fn close_reason_text(ending: &CloseReason) -> String {
    match ending {
        CloseReason::Closed => "closed".into(),
        CloseReason::Lost => "lost".into(),
        CloseReason::Failed(error) => error.to_string(),
    }
}

#[cfg(test)]
pub(crate) mod tests;
