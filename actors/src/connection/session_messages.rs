//! Handles messages from the session to its connection.
//!
//! The session runs on the node that owns the account, and sends `ToSocket` messages. In the other
//! direction, the socket sends numbered [events](crate::connection::unacked_events), and keeps them
//! until the session confirms them.
//!
//! For another server or a component, the session is the entity of its domain. Such a peer always
//! gets its session by `Resumed`, and its stanzas always have numbers.

use std::time::Duration;

use actix::Context;
use jid::FullJid;
use muster_proto::machine::{Resumption, SessionId, ToSocket};
use muster_proto::session::SmEvent;
use muster_proto::stanza::{Condition, Stanza, StanzaError};
use muster_proto::stream::{Input, Profile, StreamError, WriteOutcome};

use super::Socket;
use super::unacked_events::SessionEvent;
use crate::delivery::input::is_response;
use crate::federation::peer_metrics::ConnectionMetrics;
use crate::overload::read_gate::WaitReason;
use crate::runtime::sabotage;

/// A gap in the numbered stanzas from the session.
#[derive(Default)]
pub(super) struct Gap {
    is_open: bool,
}

impl Gap {
    /// A stanza is missing. Returns whether the gap is new.
    fn open(&mut self) -> bool {
        !std::mem::replace(&mut self.is_open, true)
    }

    /// The next stanza in order has arrived.
    fn close(&mut self) {
        self.is_open = false;
    }
}

impl Socket {
    /// Ends the login of a connection that has got its session. The connection stops counting for
    /// the limit of its IP address, leaves the admission queue, and stops its login timer. `how` is
    /// the text for the log.
    fn open_session(
        &mut self,
        sid: SessionId,
        jid: &FullJid,
        how: &'static str,
        ctx: &mut Context<Self>,
    ) {
        self.attachment.attach(sid);
        // If a directory has confirmed the password, the session keeps a check value for it. The
        // client can then resume while that directory is unavailable.
        self.keep_verifier(sid);

        self.admission.release_permit();
        if let Some(turn) = self.admission.login.take() {
            turn.complete();
        }

        self.record_resource(jid);
        if let Some(login) = self.login.take() {
            login.stop_timer(ctx);
        }

        let stream = self.stream.id();
        let peer = self.peer();
        tracing::debug!(jid = %self.context.redacted(jid), sid = sid.0, socket = self.id.number, %stream, %peer, "{how}");
    }

    /// Makes the system reset the connection of a managed client if this node is killed, so that
    /// the client notices at once. After a connection that ends without a TLS alert, Dino waits two
    /// minutes. Data that a reset discards is sent again, because the stream is managed.
    fn reset_if_killed(&mut self) {
        if self.stream.is_client() && self.stream.last_written().is_some() {
            self.io.reset_unless_shut_down();
        }
    }

    /// Writes a numbered stanza, and asks for acknowledgements now and then.
    fn write_counted(&mut self, number: u32, stanza: &Stanza, ctx: &mut Context<Self>) {
        match self
            .stream
            .write_counted(number, stanza, self.unsent.buffer())
        {
            WriteOutcome::Written => {
                self.gap.close();
                if let Some(measured) = &self.peer_metrics {
                    measured.sent();
                }
            }
            // The stanza exceeds a limit of the other server or the component, and counts as
            // written. The error goes to the session as if the peer had sent it.
            WriteOutcome::Refused(error) => {
                self.gap.close();
                crate::runtime::metrics::muster_stanzas_over_limit_total("out").increment(1);
                tracing::debug!(peer = %self.peer(), trace = stanza.trace.0, "a stanza over a limit of the peer was not sent");
                if let Some(error) = error {
                    self.send_event(SessionEvent::Client(error));
                }
            }
            WriteOutcome::Duplicate => return,
            // An earlier stanza is missing. `reattach` asks the session, only once, to send
            // everything after the last written stanza. That includes this one.
            WriteOutcome::OutOfOrder if self.gap.open() => return self.reattach(),
            WriteOutcome::OutOfOrder => return,
        }

        self.request_ack_for(stanza, ctx);
    }

    /// Receives a message of the session. Drops a stanza that was already written, and keeps the
    /// message for later if the client reads slowly.
    pub(super) fn on_session_message(&mut self, message: ToSocket, ctx: &mut Context<Self>) {
        let message = match message {
            // A stanza for a client without stream management can have a key. `record_written`
            // returns `true` if a former owner has sent the same stanza.
            ToSocket::KeyedStanza(key, _) if self.record_written(key) => {
                return crate::runtime::metrics::muster_deliveries_duplicate_total().increment(1);
            }
            ToSocket::KeyedStanza(_, stanza) => ToSocket::Stanza(stanza),
            message => message,
        };

        // A request that has got its response must not be repeated after a failover.
        if let ToSocket::Stanza(stanza) | ToSocket::SmStanza(_, stanza) = &message
            && is_response(stanza)
            && self.stream.is_client()
            && let Some(account) = self.stream.account()
        {
            self.events.answered(account, stanza);
        }

        if let Some(message) = self.hold_back(message, ctx) {
            self.handle_session_message(message, ctx);
        }
    }

    /// Acts on a message of the session, either at once or when it leaves the backlog.
    pub(super) fn handle_session_message(&mut self, message: ToSocket, ctx: &mut Context<Self>) {
        match message {
            // RFC 6120 §4.4: nothing follows the end of a stream.
            ToSocket::Stanza(_) | ToSocket::SmStanza(..) | ToSocket::Ack(_)
                if self.stream.is_closed() || self.stream.has_sent_end() => {}
            // A planned close has begun, or a server or a component has closed its stream. The
            // session keeps the stanza for the next connection.
            ToSocket::SmStanza(..) if self.stream.is_closing() || self.is_external_done() => {}
            // Another server has answered a ping, perhaps on another connection.
            ToSocket::Stanza(answer) if self.listener.profile == Profile::Server => {
                let number = self.stream.confirm_answered(&answer);
                self.report_confirmed(number);
            }
            ToSocket::Stanza(stanza) | ToSocket::KeyedStanza(_, stanza) => {
                tracing::trace!(
                    trace = stanza.trace.0,
                    socket = self.id.number,
                    stream = %self.stream.id(),
                    kind = stanza.kind.name(),
                    "written"
                );
                self.stream.write(&stanza, self.unsent.buffer());
            }
            ToSocket::Handled(number) => {
                self.events.confirm(number);
                self.close_if_safe(ctx);
            }
            ToSocket::Received(number) => self.events.note_received(number),
            // `SocketRegistry::receive_output` handles these, so they do not reach the socket.
            ToSocket::Unreplicated(_) => {}
            // The session lacks a stanza of the client, from this number on.
            ToSocket::Repeat(next) => self.repeat(next, ctx),
            // Another connection has the requested session.
            ToSocket::HeldBy(holder) => self.repeat_session_request(holder, ctx),
            ToSocket::ReportWritten(id) => self.report_written(id, ctx),
            ToSocket::SlowDown(millis) => self.slow_down(millis, ctx),
            #[cfg(feature = "next-version")]
            ToSocket::Steps(_) => {}
            // The next owner has repeated the answer.
            ToSocket::Bound { .. } | ToSocket::Resumed(_) if self.attachment.has_session() => {}
            // The report of this connection's end can overtake its request, which waits at the
            // entity. Without a second report, the session would never learn of that end.
            ToSocket::Bound { .. } | ToSocket::Resumed(_) if !self.attachment.awaits_answer() => {
                self.context.undo_attach(self.id, &message);
            }
            ToSocket::Bound { sid, jid, inline } => {
                // The admission queue has paced this login, so the first requests of the session
                // are not paced again.
                if self.admission.login.is_some() {
                    self.gate.begin_session();
                }
                self.open_session(sid, &jid, "bound", ctx);
                self.feed(Input::Bound(jid, inline), ctx);
                self.reset_if_killed();
            }
            // The answer to a repeated request: the present owner of the session does not
            // know this connection.
            ToSocket::Refused(_) | ToSocket::NotResumed(_) if self.attachment.has_session() => {
                self.end(StreamError::session_ended(), ctx);
            }
            ToSocket::Refused(error) => self.refused(error, ctx),
            // The session has ended. After `Interrupt` below, it continues without this connection.
            ToSocket::End(error) => {
                self.clear_session();
                self.end(error, ctx);
            }
            ToSocket::Enabled { id, max } => {
                self.feed(Input::Enabled { id, max }, ctx);
                self.reset_if_killed();
            }
            ToSocket::NotEnabled(condition) => self.feed(Input::NotEnabled(condition), ctx),
            ToSocket::Resumed(how) => self.resumed(*how, ctx),
            ToSocket::NotResumed(h) => self.not_resumed(h, ctx),
            ToSocket::Ack(h) => self.stream.write_handled(h, self.unsent.delayed_buffer()),
            ToSocket::SmStanza(number, stanza) => {
                tracing::trace!(
                    trace = stanza.trace.0,
                    socket = self.id.number,
                    stream = %self.stream.id(),
                    kind = stanza.kind.name(),
                    number,
                    "written"
                );
                self.write_counted(number, &stanza, ctx);
            }
            ToSocket::Interrupt(error) => self.end(error, ctx),
        }
    }

    /// Pauses the reads. If the account still exceeds its rate limit afterwards, the session asks
    /// for another pause.
    fn slow_down(&mut self, millis: u32, ctx: &mut Context<Self>) {
        self.pause(
            WaitReason::AccountRateLimit,
            Duration::from_millis(millis.into()),
            ctx,
        );
    }

    /// The session continues on this connection.
    fn resumed(&mut self, how: Resumption, ctx: &mut Context<Self>) {
        // This node has dialled another server with success, so no failure must be reported.
        if let Some(mut attempt) = self.attempt.take() {
            attempt.dismiss();
        }

        if self.stream.is_client() {
            crate::runtime::metrics::muster_resumptions_total().increment(1);
            self.open_session(how.sid, &how.jid, "resumed", ctx);
        } else {
            if self.listener.profile == Profile::Server {
                self.peer_metrics =
                    Some(Box::new(ConnectionMetrics::new(how.jid.domain().as_str())));
            }
            // Many users share this connection.
            self.open_session(how.sid, &how.jid, "serves a remote domain", ctx);
        }

        self.feed(Input::Resumed(how), ctx);
        self.reset_if_killed();
    }

    /// The entity has refused the connection.
    /// `dismiss` keeps an outgoing attempt from reporting its domain as unreachable.
    fn refused(&mut self, error: StanzaError, ctx: &mut Context<Self>) {
        // The remote domain has another connection, for example one that its former owner has made.
        if error.condition == Condition::Conflict
            && let Some(attempt) = &mut self.attempt
        {
            attempt.dismiss();
        }

        self.record_no_session(error.text.as_deref().unwrap_or(error.condition.name()));
        self.clear_session();
        self.feed(Input::Refused(error), ctx);
    }

    /// The session cannot continue. The client may bind a new resource. `h` is the number of the
    /// client's stanzas that the session had handled, if the entity still knows it. The login
    /// history then says that the session has expired.
    fn not_resumed(&mut self, h: Option<u32>, ctx: &mut Context<Self>) {
        crate::runtime::metrics::muster_resumption_failures_total().increment(1);
        self.record_no_resumption(h.is_some());
        self.clear_session();
        self.feed(Input::NotResumed(h), ctx);
    }

    /// Called when all output is flushed. If the peer sends no acknowledgements, the flush counts
    /// as one, so that the session can drop the stanzas.
    pub(super) fn on_flushed(&mut self) {
        let number = match self.stream.last_unanswered() {
            Some(number) if sabotage::is_on(sabotage::FLUSH_CONFIRMS) => {
                self.stream.confirm_survived(number)
            }
            _ => self.stream.confirm_flushed(),
        };
        self.report_confirmed(number);
    }

    /// Tells the session the number up to which a peer without acknowledgements has its stanzas.
    pub(super) fn report_confirmed(&mut self, number: Option<u32>) {
        if let Some(number) = number {
            self.send_event(SessionEvent::SmEvent(SmEvent::Acked(number)));
        }
    }
}
