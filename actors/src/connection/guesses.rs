//! Counts the login attempts of a connection against the limits for failed logins.
//!
//! An attempt counts while the server works on it, so parallel guesses cannot exceed a limit. It does not count while the
//! server waits for the client. After its end, it counts only if a password was tested and refused.

use std::time::Duration;

use actix::{AsyncContext, Context};
use jid::BareJid;
use muster_proto::sasl::{Failure, Mechanism, Refusal};
use muster_proto::store::StoreError;
use muster_proto::stream::Input;

use super::{Socket, State};
use crate::diagnostics::RATE_LIMITED;
use crate::overload::Permit;
use crate::overload::rate_limits::{LoginSource, TooManyFailures};

// queue: Parallel logins to one account at the limit of failures | the login timeout | none | every {RETRY_PAUSE} | The connection closes.

/// The pause of a login that waits for the results of parallel ones. The login timeout ends the wait.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// An attempt without a result yet.
pub(super) struct OpenAttempt {
    account: BareJid,
    /// Set while the attempt counts.
    counted: Option<Permit<(LoginSource, BareJid)>>,
    /// The test of a password has begun. So the attempt counts even if the client leaves.
    is_tested: bool,
}

impl Socket {
    /// Counts a login attempt, and looks up the keys of the account when the rate limit allows it.
    pub(super) fn look_up(&mut self, account: BareJid, ctx: &mut Context<Self>) {
        self.take_limit();
        if !self.listener.rate_limited {
            return self.fetch_keys(account, ctx);
        }
        // The stream header can have named another account.
        self.refund_attempt();
        let undecided = &self.context.overload.rate_limits.undecided;
        let has_parallel = undecided.is_held(&(self.login_source(), account.clone()));
        let (wait, is_counted) = match self.count_attempt(&account) {
            Ok(Duration::ZERO) => return self.fetch_keys(account, ctx),
            Ok(wait) => (wait, true),
            Err(TooManyFailures) if has_parallel => (RETRY_PAUSE, false),
            Err(TooManyFailures) => {
                self.note_throttled();
                let throttled = Err(StoreError::Unavailable("too many failed logins".into()));
                return self.feed(Input::Credentials(throttled), ctx);
            }
        };
        ctx.run_later(wait, move |socket, ctx| {
            match socket.state {
                State::Closing | State::Closed => {}
                _ if is_counted => socket.fetch_keys(account, ctx),
                _ => socket.look_up(account, ctx),
            }
            socket.wake();
        });
    }

    /// Counts a suspended attempt again, because the next input can test a password. Over a limit, the stream loses the keys.
    pub(super) fn resume_attempt(&mut self) {
        let suspended =
            self.login.as_mut().and_then(|login| login.attempt.take_if(|it| it.counted.is_none()));
        if suspended.is_some_and(|it| self.count_attempt(&it.account).is_err()) {
            self.note_throttled();
            self.stream.withdraw_credentials();
        }
    }

    /// Stops counting the attempt, unless the test of its password has begun.
    pub(super) fn suspend_attempt(&mut self) {
        let source = self.login_source();
        let attempt = self.login.as_mut().and_then(|login| login.attempt.as_mut());
        if let Some(attempt) = attempt.filter(|it| !it.is_tested && it.counted.is_some()) {
            self.context.overload.rate_limits.refund(source, Some(&attempt.account));
            attempt.counted = None;
        }
    }

    /// Notes that a key derivation or a provider tests the password of the attempt.
    pub(super) fn note_password_test(&mut self) {
        if let Some(attempt) = self.login.as_mut().and_then(|login| login.attempt.as_mut()) {
            attempt.is_tested = true;
        }
    }

    /// Ends the attempt of a client that has logged in to this account.
    pub(super) fn count_success(&mut self, account: &BareJid) {
        let (attempt, source) = (self.take_counted_attempt(), self.login_source());
        let limits = &self.context.overload.rate_limits;
        match attempt {
            Some(attempt) if attempt.account == *account => limits.succeeded(source, account),
            Some(attempt) => limits.refund(source, Some(&attempt.account)),
            None => {}
        }
    }

    /// Ends a failed attempt.
    pub(super) fn count_failure(&mut self, account: Option<&BareJid>, mechanism: &str, refusal: &Refusal) {
        let has_verifier = self.note_guess(false);
        let is_guess = refusal.is_guess || (has_verifier && refusal.failure == Failure::TemporaryAuthFailure);
        if is_guess {
            crate::runtime::metrics::muster_login_failures_total().increment(1);
        }
        // `verify_bearer` has counted a bearer token.
        if !is_guess || !self.listener.rate_limited || mechanism == Mechanism::OAuthBearer.name() {
            self.refund_attempt();
        } else if self.take_counted_attempt().is_none() {
            // The login has failed without a lookup.
            _ = self.context.overload.rate_limits.attempt(self.login_source(), account);
        }
    }

    /// Returns the delay before the attempt may be checked.
    fn count_attempt(&mut self, account: &BareJid) -> Result<Duration, TooManyFailures> {
        let (limits, source) = (&self.context.overload.rate_limits, self.login_source());
        let wait = limits.attempt(source, Some(account))?;
        if let Some(login) = &mut self.login {
            let counted = limits.undecided.try_acquire((source, account.clone()));
            login.attempt = Some(OpenAttempt { account: account.clone(), counted, is_tested: false });
        }
        Ok(wait)
    }

    /// The refund goes to the account that was charged. The client can name another account in the failed attempt.
    pub(super) fn refund_attempt(&mut self) {
        if let Some(attempt) = self.take_counted_attempt() {
            self.context.overload.rate_limits.refund(self.login_source(), Some(&attempt.account));
        }
    }

    fn take_counted_attempt(&mut self) -> Option<OpenAttempt> {
        self.login.as_mut()?.attempt.take().filter(|attempt| attempt.counted.is_some())
    }

    fn note_throttled(&mut self) {
        crate::runtime::metrics::muster_logins_throttled_total().increment(1);
        self.note_limit(RATE_LIMITED);
    }
}
