//! Keeps the last stanzas of a peer that has closed its stream, until they are safe.
//!
//! The server's closing tag (RFC 6120 §4.4) is the only confirmation that a peer without stream
//! management gets. So the socket writes it after the session has confirmed all events. Meanwhile
//! the socket repeats these after a failover, also if the peer is gone.
//!
//! A waiting socket reads nothing and keeps its session. So it holds no more than an open
//! connection, and counts for the same limits.
//!
//! The session confirms an [event](crate::connection::unacked_events) when it is safe.

use std::time::Duration;

use actix::{AsyncContext, Context};
use muster_proto::session::SmEvent;
use muster_proto::stream::{Input, StreamCondition, StreamError};

use super::unacked_events::SessionEvent;
use super::{Socket, State};

// queue: Stanzas of a peer that has closed its stream | {SAFE_WAIT_MAX} | FIFO | once after each failover | The stream ends with `resource-constraint`.

/// The time limit for the confirmation. It exceeds a failover among nodes that lack processor time.
const SAFE_WAIT_MAX: Duration = Duration::from_secs(30);

impl Socket {
    /// Begins to wait for the unconfirmed events. Returns `false` if there are none, if the
    /// connection has no session, or if it is no longer open.
    pub(super) fn await_safe(&mut self, ctx: &mut Context<Self>) -> bool {
        if self.state != State::Open
            || !self.attachment.has_session()
            || self.events.are_all_confirmed()
        {
            return false;
        }

        // This last event tells the session that the socket waits for the confirmation.
        self.send_event(SessionEvent::SmEvent(SmEvent::Closing));
        self.state = State::AwaitingSafe;

        ctx.run_later(SAFE_WAIT_MAX, |socket, ctx| {
            if socket.state == State::AwaitingSafe {
                let peer = socket.peer();
                let jid = socket.redacted_jid();
                tracing::info!(%peer, jid, "the last stanzas of a closed stream were not confirmed in time, and may be lost");
                let why = "the last stanzas may not have been delivered";
                socket.end(StreamError::with_text(StreamCondition::ResourceConstraint, why), ctx);
                socket.wake();
            }
        });

        true
    }

    /// Ends the wait if the session has confirmed all events.
    pub(super) fn close_if_safe(&mut self, ctx: &mut Context<Self>) {
        if self.state == State::AwaitingSafe && self.events.are_all_confirmed() {
            self.write_all_waiting(ctx);
            // The stream now writes its closing tag. `false`: the session cannot be resumed.
            self.feed(Input::Safe, ctx);
            self.begin_close(false, ctx);
        }
    }

    /// Whether a server or a component has closed its stream, and so would confirm
    /// no further stanza.
    pub(super) fn is_external_done(&self) -> bool {
        self.state == State::AwaitingSafe && !self.stream.is_client()
    }

    /// Whether the socket still takes input after a write has failed. A peer that has left can have
    /// sent further stanzas.
    pub(super) fn reads_after_write_error(&self) -> bool {
        let has_session = self.attachment.has_session() || self.stream.is_relayed();
        self.stream.has_unparsed()
            || self.state == State::Open && has_session && !self.is_output_full()
    }
}
