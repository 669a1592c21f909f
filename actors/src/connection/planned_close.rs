//! Runs the planned close of a connection, for example during a drain of the node.
//!
//! A planned close lets a login finish and waits for the last acknowledgements, so that no stanza
//! is lost or repeated. The stream, which is the protocol logic without I/O, decides when that wait
//! is over. This file supplies its timers.

use std::time::Duration;

use actix::{AsyncContext, Context};
use muster_proto::stream::{Input, Profile, StreamError};

use super::{Socket, State};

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

impl Socket {
    /// Begins a planned close, unless one has begun.
    pub(super) fn close(&mut self, why: StreamError, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.is_close_planned, true) {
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
        if self.sid.is_none() && !self.stream.is_relayed() && !wait_max.is_zero() {
            ctx.run_later(LOGIN_CHECK_INTERVAL, move |socket, ctx| {
                socket.close_after_login(why, wait_max.saturating_sub(LOGIN_CHECK_INTERVAL), ctx);
                socket.wake();
            });
            return;
        }

        if !matches!(
            self.state,
            State::Open | State::Handshake | State::Upgrading
        ) {
            // The connection ends by itself.
            return;
        }

        // For a client, the stanzas that were already read go to its session, and its waiting
        // output is written. The socket reads nothing more from a client once the close has begun.
        if self.stream.is_client() {
            self.parse_last_messages(ctx);
            self.write_all_waiting(ctx);
        }

        self.feed(Input::Close(why), ctx);
        self.watch_close(ctx);
    }

    /// Starts the timers of a stream that has just begun to close.
    /// It does nothing unless a planned close is in progress.
    pub(super) fn watch_close(&mut self, ctx: &mut Context<Self>) {
        if self.stream.is_closing() {
            self.is_close_planned = true;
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
