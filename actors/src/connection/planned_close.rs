//! Runs the planned close of a connection, for example during a drain of the node.
//!
//! A planned close lets a login finish and waits for the last acknowledgements, so that no stanza
//! is lost or repeated. The stream, which is the protocol logic without I/O, decides when that wait
//! is over. This file supplies its timers.
//!
//! A *plain* client has no stream management, so nothing repeats a stanza in transit. Its session
//! first stops giving it messages. The client then gets the closing tag, and the socket reads until
//! the client has closed too (RFC 6120 §4.4).

use std::task::Waker;
use std::time::Duration;

use actix::{AsyncContext, Context};
use muster_proto::session::SmEvent;
use muster_proto::stream::{Framing, Input, Profile, StreamError};

use super::io::Io;
use super::unacked_events::SessionEvent;
use super::{Socket, State};

// queue: Stanzas of a client without stream management during a planned close | until {PLAIN_SILENCE_MAX} of silence, and at most {PLAIN_END_TIME_MAX} | FIFO | – | The connection closes.

/// The interval at which a closing stream checks its time limits.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The connection ends after this number of checks, also if the peer continues to send.
const CHECKS_MAX: u8 = 60;
/// The interval of the checks whether a login has completed.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which the close waits for a login. A peer takes an interrupted login for a failure
/// of the whole domain.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(3);
/// The same for another server, whose login can include dialback.
const SERVER_LOGIN_WAIT_MAX: Duration = Duration::from_secs(6);
/// The interval of the checks whether a plain client has all its stanzas.
const OUTPUT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The time for which the closing tag waits for those stanzas.
const OUTPUT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The time after which a plain client that ignores the closing tag sees the end of its input. Some
/// proxies then drop what the client still sends, so this does not happen at once.
const HALF_CLOSE_DELAY: Duration = Duration::from_secs(1);
/// The silence after which the socket no longer waits for a plain client.
const PLAIN_SILENCE_MAX: Duration = Duration::from_secs(3);
/// The time for which the socket reads from a plain client after the closing tag.
const PLAIN_END_TIME_MAX: Duration = Duration::from_secs(15);

/// The planned close of one socket. Nothing cancels it.
#[derive(Default)]
pub(super) struct ClosePlan {
    has_begun: bool,
}

impl ClosePlan {
    /// Whether the close has begun. It can still wait for the login.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }
}

impl Socket {
    /// Begins a planned close, unless one has begun.
    pub(super) fn close(&mut self, why: StreamError, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.close_plan.has_begun, true) {
            let is_server = self.listener.profile == Profile::Server;
            let wait_max = if is_server {
                SERVER_LOGIN_WAIT_MAX
            } else {
                LOGIN_WAIT_MAX
            };
            self.close_after_login(why, wait_max, ctx);
        }
    }

    /// Begins the close when the login has completed, or after `wait_max`.
    fn close_after_login(&mut self, why: StreamError, wait_max: Duration, ctx: &mut Context<Self>) {
        // The login is complete when the connection has a session, or when another site has
        // accepted the login and this socket only relays the bytes.
        if !self.attachment.has_session() && !self.stream.is_relayed() && !wait_max.is_zero() {
            ctx.run_later(LOGIN_CHECK_INTERVAL, move |socket, ctx| {
                socket.close_after_login(why, wait_max.saturating_sub(LOGIN_CHECK_INTERVAL), ctx);
                socket.wake();
            });
            return;
        }

        let is_plain = self.stream.is_client() && !self.stream.is_managed();
        if is_plain && self.stream.is_bound() && self.state == State::Open {
            // From this event on, messages go to other clients or to the offline store. Its
            // confirmation follows all messages that the session has sent here.
            self.send_event(SessionEvent::SmEvent(SmEvent::Closing));
            let last_event = self.events.last_number();
            return self.close_after_output(why, last_event, OUTPUT_WAIT_MAX, ctx);
        }

        self.close_stream(why, ctx);
    }

    /// Closes the stream when the session has confirmed `last_event` and no output waits, or after
    /// `wait_max`.
    fn close_after_output(
        &mut self,
        why: StreamError,
        last_event: u64,
        wait_max: Duration,
        ctx: &mut Context<Self>,
    ) {
        let is_written = self.events.is_confirmed(last_event) && self.unsent_bytes() == 0;
        if is_written || wait_max.is_zero() {
            return self.close_stream(why, ctx);
        }

        ctx.run_later(OUTPUT_CHECK_INTERVAL, move |socket, ctx| {
            let left = wait_max.saturating_sub(OUTPUT_CHECK_INTERVAL);
            socket.close_after_output(why, last_event, left, ctx);
            socket.wake();
        });
    }

    /// Lets the stream begin its close.
    fn close_stream(&mut self, why: StreamError, ctx: &mut Context<Self>) {
        if !matches!(
            self.state,
            State::Open | State::Handshake | State::Upgrading
        ) {
            // The connection ends by itself.
            return;
        }

        // For a client, the stanzas that were already read go to its session, and its waiting
        // output is written. The socket reads nothing more from a managed client.
        if self.stream.is_client() {
            self.parse_last_messages(ctx);
            self.write_all_waiting(ctx);
        }

        self.feed(Input::Close(why), ctx);
        self.watch_close(ctx);
        if self.is_reading_plain_end() {
            Self::check_plain_end_later(Duration::ZERO, Duration::ZERO, ctx);
        }
    }

    /// Whether a plain client has got the closing tag, and may still send stanzas.
    pub(super) fn is_reading_plain_end(&self) -> bool {
        self.state == State::Open && self.stream.has_sent_end() && !self.stream.is_closing()
    }

    /// Gives up on a plain client that does not close. `waited` is the time since the closing tag,
    /// and `silence` the time since the client's last byte.
    fn check_plain_end_later(waited: Duration, silence: Duration, ctx: &mut Context<Self>) {
        ctx.run_later(CHECK_INTERVAL, move |socket, ctx| {
            if !socket.is_reading_plain_end() {
                return;
            }

            let waited = waited + CHECK_INTERVAL;
            let silence = if socket.is_silent() {
                silence + CHECK_INTERVAL
            } else {
                Duration::ZERO
            };
            if waited == HALF_CLOSE_DELAY {
                socket.half_close();
            }

            if silence >= PLAIN_SILENCE_MAX || waited >= PLAIN_END_TIME_MAX {
                socket.feed(Input::PeerClosed, ctx);
                socket.wake();
            } else {
                Self::check_plain_end_later(waited, silence, ctx);
            }
        });
    }

    /// Closes the sending side of the connection, unless output waits. A BOSH session or a relay
    /// would take that for the end of both directions.
    fn half_close(&mut self) {
        let is_direct =
            self.stream.framing() != Framing::Elements && !matches!(self.io, Io::Relay(_));
        if is_direct && self.unsent.len() == 0 {
            let _ = self
                .io
                .poll_shutdown(&mut std::task::Context::from_waker(Waker::noop()));
        }
    }

    /// Starts the timers of a stream that has just begun to close.
    /// It does nothing unless a planned close is in progress.
    pub(super) fn watch_close(&mut self, ctx: &mut Context<Self>) {
        if self.stream.is_closing() {
            self.close_plan.has_begun = true;
            Self::check_close_later(CHECKS_MAX, ctx);
        }
    }

    /// Wakes the socket at each [`CHECK_INTERVAL`], and ends the connection after so many checks.
    fn check_close_later(checks: u8, ctx: &mut Context<Self>) {
        ctx.run_later(CHECK_INTERVAL, move |socket, ctx| {
            socket.wake();
            match checks {
                0 => socket.close_now(ctx),
                _ => Self::check_close_later(checks - 1, ctx),
            }
        });
    }

    /// Lets the stream take the next step of its close. `poll_io` calls this after the socket has
    /// read all that it may, so the stream knows whether the peer is silent.
    pub(super) fn continue_close(&mut self, ctx: &mut Context<Self>) {
        let unsent = self.unsent.len();
        let is_peer_silent = self.is_silent();
        self.feed(Input::ContinueClose { is_peer_silent }, ctx);
        // The stream has written something or has ended, so the I/O loop must run again.
        if self.unsent.len() > unsent || self.state != State::Open {
            self.wake();
        }
    }
}

#[cfg(test)]
mod tests;
