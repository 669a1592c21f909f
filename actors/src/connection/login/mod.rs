//! The login of a connection, which lasts until the connection has a session.
//!
//! The [stream](muster_proto::stream::Stream) decides each step. The socket does the slow work,
//! applies the limits for failed logins, and ends a login that takes too long.

mod bearer;
mod credentials;
mod guesses;
mod history;
mod key_upgrades;
mod passwords;
mod session_request;
mod tokens;
mod verifiers;

use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, SpawnHandle, WrapFuture};
use jid::BareJid;
use muster_proto::machine::{SessionRequest, SocketId};
use muster_proto::sasl::{External, Failure, Refusal};
use muster_proto::stream::{Input, LoginMethod, Profile, Timeout};

use super::Socket;
use super::relay::HomeConnection;
use crate::overload::ShareKey;
use credentials::UsedCredentials;
use guesses::Guesses;

/// The interval at which a socket checks whether its client still waits for slow work.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A client that still waits for this server when its login time ends gets this multiple of the
/// time. If the server closed the connection, the client would return to the end of the queue.
const LOGIN_TIME_FACTOR: u32 = 4;

/// A login in progress.
#[derive(Default)]
pub(super) struct Login {
    /// Ends the connection if the login takes too long.
    timer: SpawnHandle,
    guesses: Guesses,
    credentials: UsedCredentials,
    /// The user whose SCRAM keys were fetched last, if that user has no account yet.
    new_user: Option<Box<External>>,
    /// Set after a client with an account has authenticated. The login history shows it.
    method: Option<LoginMethod>,
    /// The request for a session. The next owner gets it again.
    session_request: Option<Box<SessionRequest>>,
    /// The last connection that had the requested session.
    holder: Option<SocketId>,
    /// Set while the stream is relayed. If the login fails at the home, the next one can be local.
    pub(super) home: Option<Box<HomeConnection>>,
}

impl Login {
    /// Lifts the time limit, because the client has a session here or at its home.
    pub(super) fn stop_timer(&self, ctx: &mut Context<Socket>) {
        ctx.cancel_future(self.timer);
    }
}

impl Socket {
    /// Calls a function with the login. `None`: the login is over.
    fn with_login<T>(&mut self, call: impl FnOnce(&mut Login) -> T) -> Option<T> {
        self.login.as_deref_mut().map(call)
    }

    /// Ends the connection if its client does not get a session in time. The time is extended once
    /// if the client has authenticated or waits for this server.
    pub(super) fn start_login_timeout(&mut self, ctx: &mut Context<Self>) {
        let limit = self.context.options.load().limits.login_time();
        self.login.get_or_insert_default().timer = ctx.run_later(limit, move |socket, ctx| {
            // `account` is set once the peer has authenticated.
            if socket.stream.account().is_some()
                || socket.stream.is_waiting_for_server()
                || socket.has_unread()
            {
                let more = limit * (LOGIN_TIME_FACTOR - 1);
                socket.login.get_or_insert_default().timer =
                    ctx.run_later(more, Self::on_login_timeout);
            } else {
                socket.on_login_timeout(ctx)
            }
        });
    }

    fn on_login_timeout(&mut self, ctx: &mut Context<Self>) {
        self.feed(Input::Timeout(Timeout::Login), ctx);
    }

    /// The share of this login in the queues that check passwords and tokens. The networks of a
    /// domain take turns there.
    fn login_share(&self) -> ShareKey {
        ShareKey::of_network(self.stream.domain().unwrap_or_default(), self.peer())
    }

    /// Gives the result of slow work to the stream. If the client leaves first, `on_leave` runs and
    /// the work is cancelled.
    ///
    /// The socket reads nothing meanwhile, so only a timer notices that the client has left.
    pub(super) fn await_for_client<T>(
        &self,
        work: impl Future<Output = T> + 'static,
        on_leave: fn(&mut Self),
        ctx: &mut Context<Self>,
        then: impl FnOnce(T, &mut Self, &mut Context<Self>) + 'static,
    ) {
        let checks = ctx.run_interval(CLIENT_CHECK_INTERVAL, move |socket, ctx| {
            if socket.io.is_closed_by_peer() {
                on_leave(socket);
                socket.on_io_error(ctx);
            }
        });

        ctx.spawn(work.into_actor(self).map(move |result, socket, ctx| {
            ctx.cancel_future(checks);
            then(result, socket, ctx);
            socket.wake();
        }));
    }

    pub(super) fn on_logged_in(&mut self, account: &BareJid, method: LoginMethod) {
        crate::runtime::metrics::muster_logins_total().increment(1);
        self.count_success(account);
        self.record_login(account, method);
    }

    /// Logs a failed login, adds it to the login history, and counts it against the limits.
    pub(super) fn on_login_failed(
        &mut self,
        account: Option<&BareJid>,
        method: LoginMethod,
        refusal: &Refusal,
    ) {
        let jid = account.map(|account| self.context.redacted(account).to_string());
        let stream = self.stream.id();
        // If a limit for failed logins has refused the lookup, the stream reports an unavailable
        // store. The name of the limit then replaces that reason.
        let limit = self
            .with_login(|login| login.guesses.take_limit())
            .flatten()
            .filter(|_| refusal.failure == Failure::TemporaryAuthFailure);
        let mechanism = &*method.mechanism;
        let reason = limit.unwrap_or(&*refusal.reason);
        tracing::info!(peer = %self.peer(), jid, mechanism, reason, %stream, "login failed");

        if let (Profile::Component, Some(domain)) = (self.listener.profile, account) {
            self.context.diagnostics.peer_errors.record(
                &self.context.options.load(),
                domain.as_str(),
                &format!("{reason} (from {})", self.peer()),
            );
        }

        self.record_login_failure(account, &method, reason);
        // Forget the login token (XEP-0484) of this attempt, because the client may
        // try another method.
        self.with_login(|login| login.credentials.replace_token(None));
        self.count_failure(account, mechanism, refusal);
    }
}
