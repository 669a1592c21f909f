//! Counts the attempts of a connection against the
//! [limits for failed logins](crate::overload::failed_logins).
//!
//! The stream has the keys of an account only while the connection has an open attempt for it.
//! That attempt reserves its tokens whenever the stream can test a password, and not while the
//! server waits for the client. A login with a token waits for no limit.
//!
//! Each limit is a token bucket, and a failed attempt takes one token. An attempt that has released
//! its reserved tokens is *suspended*.
//!
//! An `Attempt` ends its reservation when it is dropped. It takes the tokens if `is_failure` is
//! set, and otherwise releases them. The tokens of a bucket are unrelated to a login token
//! (XEP-0484) or a bearer token.

use std::sync::Arc;

use actix::Context;
use jid::BareJid;
use muster_proto::sasl::{Failure, Mechanism, Refusal};
use muster_proto::store::StoreError;
use muster_proto::stream::{Input, Profile};

use crate::connection::{Socket, State};
use crate::diagnostics::RATE_LIMITED;
use crate::overload::failed_logins::{Attempt, FailedLogins, LoginSource, Secret};
use crate::overload::read_gate::WaitReason;
use crate::services::login_limits::{self, TooManyFailures};

/// The attempts of one login. At most one of them is open.
#[derive(Default)]
pub(super) struct Guesses {
    attempt: AttemptState,
    /// The password of the current attempt was compared with a verifier.
    has_verifier: bool,
    /// The limit that has refused the last lookup. The stream would name the store as the reason.
    limit: Option<&'static str>,
}

/// The attempt to guess the password of an account.
#[derive(Default)]
enum AttemptState {
    /// The last attempt has its result, or the listener has no rate limits.
    #[default]
    Closed,
    Suspended(BareJid),
    Reserved(BareJid, Attempt),
}

impl Guesses {
    /// The account of the open attempt.
    fn account(&self) -> Option<&BareJid> {
        match &self.attempt {
            AttemptState::Closed => None,
            AttemptState::Suspended(account) | AttemptState::Reserved(account, _) => Some(account),
        }
    }

    /// Prepares another lookup. The stream header can have named another account, and a limit that
    /// has refused an earlier lookup must not be logged for this one.
    fn restart(&mut self) {
        self.limit = None;
        self.cancel();
    }

    /// Opens an attempt. Without reserved tokens it is suspended.
    fn open(&mut self, account: BareJid, reserved: Option<Attempt>) {
        self.attempt = match reserved {
            Some(reserved) => AttemptState::Reserved(account, reserved),
            None => AttemptState::Suspended(account),
        };
    }

    /// Reserves the tokens of a suspended attempt. Returns `false` if a limit blocks it.
    fn resume(&mut self, logins: &Arc<FailedLogins>, source: LoginSource) -> bool {
        let AttemptState::Suspended(account) = &self.attempt else {
            return true;
        };
        let Ok(reserved) = logins.try_attempt(source, &Secret::Password(account.clone())) else {
            return false;
        };

        self.attempt = AttemptState::Reserved(account.clone(), reserved);
        true
    }

    /// Releases the tokens, unless the attempt already counts as a failure.
    fn suspend(&mut self) {
        self.attempt = match std::mem::take(&mut self.attempt) {
            AttemptState::Reserved(account, reserved) if !reserved.is_failure => {
                AttemptState::Suspended(account)
            }
            other => other,
        };
    }

    /// A key derivation or a provider tests the password. So the attempt counts as a failure even
    /// if the client leaves.
    pub(super) fn note_test(&mut self) {
        if let AttemptState::Reserved(_, reserved) = &mut self.attempt {
            reserved.is_failure = true;
        }
    }

    /// Notes whether the stream compares the password with a
    /// [verifier](muster_proto::sasl::verifier).
    pub(super) fn note_verifier(&mut self, has_verifier: bool) {
        self.has_verifier = has_verifier;
    }

    /// Whether a verifier has refused the password. That gives a temporary failure, but is still a
    /// guess. The next attempt begins without a verifier.
    fn take_mismatch(&mut self, refusal: &Refusal) -> bool {
        std::mem::take(&mut self.has_verifier) && refusal.failure == Failure::TemporaryAuthFailure
    }

    /// Ends the attempt without a failure.
    fn cancel(&mut self) {
        if let AttemptState::Reserved(_, mut reserved) = std::mem::take(&mut self.attempt) {
            reserved.is_failure = false;
        }
    }

    /// Ends the attempt, because a limit has refused it.
    fn refuse(&mut self) {
        self.limit = Some(RATE_LIMITED);
        self.cancel();
    }

    /// The limit that has refused the last lookup.
    pub(super) fn take_limit(&mut self) -> Option<&'static str> {
        self.limit.take()
    }

    /// Ends the attempt as a failure, which takes its reserved tokens. Returns whether it had any.
    fn fail(&mut self) -> bool {
        self.note_test();
        matches!(
            std::mem::take(&mut self.attempt),
            AttemptState::Reserved(..)
        )
    }
}

impl Socket {
    /// Looks up the keys of an account. For a password, the limits must allow an attempt first.
    ///
    /// The stream asks for this when its header names an account, and when a SASL exchange begins.
    /// `fetch_keys` gives the result to the stream.
    pub(in crate::connection) fn look_up(&mut self, account: BareJid, ctx: &mut Context<Self>) {
        self.with_login(|login| login.guesses.restart());

        let is_token = self
            .stream
            .login_mechanism()
            .is_some_and(|mechanism| !mechanism.tests_password());
        if is_token || !self.listener.rate_limited {
            return self.fetch_keys(account, ctx);
        }

        self.with_login(|login| login.guesses.open(account.clone(), None));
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

        let account = self
            .login
            .as_ref()
            .and_then(|login| login.guesses.account());
        let Some(account) = account.cloned() else {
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
                Ok(attempt) => {
                    socket.with_login(|login| login.guesses.open(account, Some(attempt)));
                }
                Err(TooManyFailures) => {
                    socket.stream.withdraw_credentials();
                    socket.with_login(|login| login.guesses.refuse());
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
        let logins = &self.context.overload.failed_logins;
        self.login
            .as_mut()
            .is_none_or(|login| login.guesses.resume(logins, source))
    }

    /// Releases the tokens of the attempt, unless the server works on its password.
    /// An attempt that already counts as a failure keeps its tokens too.
    pub(in crate::connection) fn suspend_attempt(&mut self) {
        if self.tests_password() && self.stream.is_waiting_for_server() {
            return;
        }

        self.with_login(|login| login.guesses.suspend());
    }

    /// Applies the limits for failed logins to a component that has sent the correct secret, before
    /// it gets its session. Other peers pass.
    pub(in crate::connection) fn admits_component(&self) -> bool {
        let is_limited = self.listener.rate_limited && self.listener.profile == Profile::Component;
        let Some(domain) = self.stream.account().filter(|_| is_limited) else {
            return true;
        };
        let logins = &self.context.overload.failed_logins;

        // The attempt only probes the limits: it is dropped at once, and counts no failure.
        // `note_login` makes later attempts from this address independent of the failures
        // of other addresses.
        let is_admitted = logins
            .try_attempt(self.login_source(), &Secret::Password(domain.clone()))
            .is_ok();
        if is_admitted {
            logins.note_login(self.login_source(), domain);
        }
        is_admitted
    }

    /// Ends the attempt of a client that has logged in to this account. A guest has proved nothing.
    pub(super) fn count_success(&mut self, account: &BareJid) {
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
    pub(super) fn count_failure(
        &mut self,
        account: Option<&BareJid>,
        mechanism: &str,
        refusal: &Refusal,
    ) {
        let is_mismatch = self.with_login(|login| login.guesses.take_mismatch(refusal));
        let is_guess = refusal.is_guess || is_mismatch == Some(true);
        if is_guess {
            crate::runtime::metrics::muster_login_failures_total().increment(1);
            self.with_turn(|turn| turn.note_failure());
        }

        // `verify_bearer` counts bearer tokens.
        if !is_guess || !self.listener.rate_limited || mechanism == Mechanism::OAuthBearer.name() {
            return self.cancel_attempt();
        }

        // A component, or a name that no account can have, fails without a lookup.
        let is_counted = self.with_login(|login| login.guesses.fail());
        if is_counted != Some(true) {
            self.count_failed_attempt(&account.cloned().map_or(Secret::Unnamed, Secret::Password));
        }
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
    pub(super) fn cancel_attempt(&mut self) {
        self.with_login(|login| login.guesses.cancel());
    }

    /// Whether a login with a password is in progress.
    fn tests_password(&self) -> bool {
        self.stream
            .login_mechanism()
            .is_some_and(Mechanism::tests_password)
    }
}
