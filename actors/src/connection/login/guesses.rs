//! Counts the attempts of a connection against the
//! [limits for failed logins](crate::overload::failed_logins).
//!
//! The stream has the keys of an account only while the connection has an [`OpenAttempt`] for it.
//! That attempt reserves its tokens whenever the stream can test a password, and not while the
//! server waits for the client. A login with a token waits for no limit.
//!
//! Each limit is a token bucket, and a failed attempt takes one token. An attempt that has released
//! its reserved tokens is *suspended*.
//!
//! An `Attempt` ends its reservation when it is dropped. It takes the tokens if `is_failure` is
//! set, and otherwise releases them. The tokens of a bucket are unrelated to a login token
//! (XEP-0484) or a bearer token.

use actix::Context;
use jid::BareJid;
use muster_proto::sasl::{Failure, Mechanism, Refusal};
use muster_proto::store::StoreError;
use muster_proto::stream::Input;

use crate::connection::{Socket, State};
use crate::diagnostics::RATE_LIMITED;
use crate::overload::failed_logins::{Attempt, Secret};
use crate::overload::read_gate::WaitReason;
use crate::services::login_limits::{self, TooManyFailures};

/// An attempt without a result yet.
pub(in crate::connection) struct OpenAttempt {
    account: BareJid,
    /// `None`: the attempt is suspended.
    reserved: Option<Attempt>,
}

impl Socket {
    /// Looks up the keys of an account. For a password, the limits must allow an attempt first.
    ///
    /// The stream asks for this when its header names an account, and when a SASL exchange begins.
    /// `fetch_keys` gives the result to the stream.
    pub(in crate::connection) fn look_up(&mut self, account: BareJid, ctx: &mut Context<Self>) {
        // Forget which limit refused an earlier lookup, so that it is not logged for this one.
        self.take_limit();
        // The stream header can have named another account.
        self.cancel_attempt();

        let is_token = self
            .stream
            .login_mechanism()
            .is_some_and(|mechanism| !mechanism.tests_password());
        if is_token || !self.listener.rate_limited {
            return self.fetch_keys(account, ctx);
        }

        self.set_attempt(account.clone(), None);
        // After a stream header, the client can still choose a token.
        if !self.tests_password() || self.resume_attempt() {
            return self.fetch_keys(account, ctx);
        }

        self.await_attempt(account.clone(), ctx, |socket, is_allowed, ctx| {
            if is_allowed {
                return socket.fetch_keys(account, ctx);
            }
            let throttled = Err(StoreError::Unavailable("too many failed logins".into()));
            socket.feed(Input::Credentials(throttled), ctx);
        });
    }

    /// Whether the socket may read the next message of a SASL exchange. If that must wait for a
    /// limit, the socket is woken later. Reading continues then even if the limit has refused,
    /// because the stream has lost the keys and the login fails.
    pub(in crate::connection) fn may_read_response(&mut self, ctx: &mut Context<Self>) -> bool {
        if !self.tests_password() || self.resume_attempt() {
            return true;
        }

        let Some(account) = self.open_attempt().map(|attempt| attempt.account.clone()) else {
            return true;
        };

        self.gate.pause(WaitReason::Login);
        self.await_attempt(account, ctx, |socket, _, _| socket.gate.resume());
        false
    }

    /// Waits for the limits. If they refuse the attempt, the stream loses the keys. `then` learns
    /// whether the attempt is allowed. It does not run if the connection has ended meanwhile.
    fn await_attempt(
        &self,
        account: BareJid,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Self, bool, &mut Context<Self>) + 'static,
    ) {
        let context = self.context.clone();
        let source = self.login_source();
        let secret = Secret::Password(account.clone());
        let allowed = async move { login_limits::attempt(&context, source, &secret).await };

        let on_result = move |allowed: Result<Attempt, TooManyFailures>,
                              socket: &mut Self,
                              ctx: &mut Context<Self>| {
            if socket.state != State::Open {
                return;
            }

            let is_allowed = allowed.is_ok();
            match allowed {
                Ok(attempt) => socket.set_attempt(account, Some(attempt)),
                Err(TooManyFailures) => {
                    socket.note_limit(RATE_LIMITED);
                    socket.stream.withdraw_credentials();
                    socket.cancel_attempt();
                }
            }
            then(socket, is_allowed, ctx);
        };
        self.await_for_client(allowed, |_| (), ctx, on_result);
    }

    /// Reserves the tokens of a suspended attempt, without waiting. Returns whether the stream may
    /// test a password with its keys.
    /// Without a suspended attempt, that is always `true`.
    pub(in crate::connection) fn resume_attempt(&mut self) -> bool {
        let source = self.login_source();
        let attempt = self.login.as_mut().and_then(|login| login.attempt.as_mut());
        let Some(attempt) = attempt.filter(|it| it.reserved.is_none()) else {
            return true;
        };

        let secret = Secret::Password(attempt.account.clone());
        attempt.reserved = self
            .context
            .overload
            .failed_logins
            .try_attempt(source, &secret)
            .ok();
        attempt.reserved.is_some()
    }

    /// Releases the tokens of the attempt, unless the server works on its password.
    /// An attempt that already counts as a failure keeps its tokens too.
    pub(in crate::connection) fn suspend_attempt(&mut self) {
        if self.tests_password() && self.stream.is_waiting_for_server() {
            return;
        }

        if let Some(attempt) = self.open_attempt() {
            attempt.reserved.take_if(|reserved| !reserved.is_failure);
        }
    }

    /// A key derivation or a provider tests the password. So the attempt counts as a failure even
    /// if the client leaves.
    pub(in crate::connection) fn note_password_test(&mut self) {
        if let Some(reserved) = self
            .open_attempt()
            .and_then(|attempt| attempt.reserved.as_mut())
        {
            reserved.is_failure = true;
        }
    }

    /// Ends the attempt of a client that has logged in to this account. A guest has proved nothing.
    pub(in crate::connection) fn count_success(&mut self, account: &BareJid) {
        self.cancel_attempt();
        // No lookup has found the account of a guest.
        if !self.has_found(account) {
            return;
        }

        // The admission queue refunds the turns of this login to the rate limit of its address. The
        // account's later attempts from this address no longer use the counters shared with others.
        self.with_turn(|turn| turn.note_login(Some(account)));
        if self.listener.rate_limited {
            self.context
                .overload
                .failed_logins
                .note_login(self.login_source(), account);
        }
    }

    /// Ends a failed attempt. Only a guess, such as a wrong password, counts against the limits. A
    /// failure of the server does not.
    pub(in crate::connection) fn count_failure(
        &mut self,
        account: Option<&BareJid>,
        mechanism: &str,
        refusal: &Refusal,
    ) {
        // A verifier is a check value that a session keeps, so that its client can resume while
        // the account's directory is unavailable. A mismatch gives a temporary failure, but is
        // still a guess. `note_guess` returns whether this attempt was compared with a verifier,
        // and clears that flag.
        let has_verifier = self.note_guess(false);
        let is_guess =
            refusal.is_guess || (has_verifier && refusal.failure == Failure::TemporaryAuthFailure);
        if is_guess {
            crate::runtime::metrics::muster_login_failures_total().increment(1);
            self.with_turn(|turn| turn.note_failure());
        }

        // `verify_bearer` counts bearer tokens.
        if !is_guess || !self.listener.rate_limited || mechanism == Mechanism::OAuthBearer.name() {
            return self.cancel_attempt();
        }

        // A component, or a name that no account can have, fails without a lookup.
        if self
            .open_attempt()
            .is_none_or(|attempt| attempt.reserved.is_none())
        {
            self.count_failed_attempt(&account.cloned().map_or(Secret::Unnamed, Secret::Password));
        }

        // Mark the attempt as a failure and drop it, which takes its tokens.
        self.note_password_test();
        self.take_attempt();
    }

    /// Counts a failure for which no attempt is open. Returns `false`, and counts nothing, if a
    /// limit blocks the attempt.
    pub(in crate::connection) fn count_failed_attempt(&self, secret: &Secret) -> bool {
        let logins = &self.context.overload.failed_logins;
        let source = self.login_source();

        match logins.try_attempt(source, secret) {
            Ok(mut attempt) => {
                attempt.is_failure = true;
                true
            }
            Err(blocked) => {
                logins.note_blocked(source, secret, blocked);
                false
            }
        }
    }

    /// Ends the attempt without a failure.
    pub(in crate::connection) fn cancel_attempt(&mut self) {
        if let Some(mut reserved) = self.take_attempt().and_then(|attempt| attempt.reserved) {
            reserved.is_failure = false;
        }
    }

    /// Whether a login with a password is in progress.
    fn tests_password(&self) -> bool {
        self.stream
            .login_mechanism()
            .is_some_and(Mechanism::tests_password)
    }

    fn open_attempt(&mut self) -> Option<&mut OpenAttempt> {
        self.login.as_mut()?.attempt.as_mut()
    }

    fn take_attempt(&mut self) -> Option<OpenAttempt> {
        self.login.as_mut()?.attempt.take()
    }

    fn set_attempt(&mut self, account: BareJid, reserved: Option<Attempt>) {
        if let Some(login) = &mut self.login {
            login.attempt = Some(OpenAttempt { account, reserved });
        }
    }
}
