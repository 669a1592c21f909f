//! Decides whether a peer is silent. Time in which the peer waits for this server does not count.
//!
//! This file also has the time limits for outgoing connections to the
//! [targets](crate::connection::dialer) of other servers. `Socket::attempt` is set only for such
//! connections.

use std::time::Duration;

use actix::{AsyncContext, Context};

use super::{Socket, State};

/// The time in which another server must complete TLS, if its domain has a further target.
const TARGET_TLS_TIME_MAX: Duration = Duration::from_secs(4);
/// The same for the whole negotiation, which can include dialback.
const TARGET_LOGIN_TIME_MAX: Duration = Duration::from_secs(12);

/// Whether the peer has sent data since the last idle check.
#[derive(Default)]
pub(super) struct Activity {
    has_received: bool,
}

impl Activity {
    pub(super) fn note_input(&mut self) {
        self.has_received = true;
    }
}

impl Socket {
    /// Closes the connection to a silent server early enough to try the next target of its domain
    /// (RFC 6120 §3.2.1). Both timers do nothing once the connection has its session, or if the
    /// domain has no further target.
    pub(super) fn start_target_timeouts(&mut self, ctx: &mut Context<Self>) {
        if self.attempt.is_some() {
            ctx.run_later(TARGET_TLS_TIME_MAX, |socket, ctx| {
                if socket.io.ssl().is_none() || socket.state == State::Handshake {
                    socket.try_next_target(ctx);
                }
            });
            ctx.run_later(TARGET_LOGIN_TIME_MAX, Self::try_next_target);
        }
    }

    /// Gives this connection up if its domain has a further target. Dropping the attempt
    /// dials that target.
    fn try_next_target(&mut self, ctx: &mut Context<Self>) {
        if let Some(mut attempt) = self.attempt.take_if(|attempt| attempt.has_fallback()) {
            attempt.failed("the server does not answer in time; the next target is tried");
            self.close_now(ctx);
        }
    }

    /// Whether nothing has arrived since the last call. Data that waits to be read is not silence,
    /// nor is data that OpenSSL may hold while the session is behind.
    pub(super) fn is_silent(&mut self) -> bool {
        // A closed gate means that this server has paused the reads, or delays them under overload.
        let is_read = !self.is_window_full() && !self.gate.is_closed();
        let has_received = std::mem::take(&mut self.activity.has_received);
        !has_received && !self.has_unread() && is_read
    }

    /// Whether input waits to be read.
    pub(super) fn has_unread(&self) -> bool {
        let is_readable = |waker| {
            self.io
                .is_readable(&mut std::task::Context::from_waker(waker))
        };
        self.waker.as_ref().is_some_and(is_readable)
    }
}
