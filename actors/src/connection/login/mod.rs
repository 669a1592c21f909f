//! The state of a connection before its session.
//!
//! A change of password ends the sessions of an account. A client that has authenticated
//! and not yet bound a resource has no session. Therefore its credentials are checked again
//! when it asks for one.
//!
//! The user of a [source](crate::account_providers::AccountSource) gets an account in the store at
//! the first login. The *revision* is a counter that rises whenever any node changes any
//! credentials. If it has not risen since the lookup, the second check is skipped.
//!
//! A session keeps a [verifier](muster_proto::sasl::verifier), so that its client can resume while
//! the source is unavailable. A *share* names the client's domain and network.

mod bearer;
mod guesses;
mod history;
mod key_upgrades;
mod tokens;
mod verifiers;

use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, SpawnHandle, WrapFuture};
use jid::BareJid;
use muster_proto::accounts::LAST_REVOCATION;
use muster_proto::machine::{SessionRequest, SocketId};
use muster_proto::sasl::tokens::TOKENS;
use muster_proto::sasl::{Credentials, External, Failure, PasswordCheck, Refusal};
use muster_proto::store::StoreError;
use muster_proto::stream::{Input, Profile, StreamCondition, StreamError};

use super::{Socket, State};
use crate::overload::ShareKey;
use crate::overload::failed_logins::Secret;

/// The interval at which a socket checks whether its client still waits for slow work.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A login in progress.
#[derive(Default)]
pub(super) struct LoginState {
    /// Ends the connection if the login takes too long.
    pub(super) timer: SpawnHandle,
    /// The request for a session. The next owner gets it again.
    pub(super) session_request: Option<Box<SessionRequest>>,
    /// The last connection that had the requested session.
    pub(super) holder: Option<SocketId>,
    /// The revision of all credentials before the first look-up.
    revision: Option<u64>,
    /// The fingerprint of the password of the last account that was found.
    keys: Option<Vec<u8>>,
    /// The user whose SCRAM keys were fetched last, if that user has no account yet.
    new_user: Option<Box<External>>,
    /// The current attempt, if the listener has rate limits.
    pub(super) attempt: Option<guesses::OpenAttempt>,
    /// The current attempt tests a password against a verifier, so a temporary failure counts
    /// against the limits.
    is_guess: bool,
    /// The name of the client's stored tokens, if the client has used or received one.
    token: Option<String>,
    /// The [`LAST_REVOCATION`] before the client gave up the token of this login.
    pub(super) given_up: Option<self::tokens::GivenUp>,
    /// Set while the stream is relayed. Such a connection never gets a session here.
    pub(super) home: Option<Box<super::relay::HomeConnection>>,
    /// The facts for the login history.
    pub(super) notes: history::LoginNotes,
}

impl Socket {
    /// Notes whether the current attempt tests a password against a verifier. Returns
    /// the previous value.
    pub(super) fn note_guess(&mut self, is_guess: bool) -> bool {
        self.login
            .as_mut()
            .is_some_and(|login| std::mem::replace(&mut login.is_guess, is_guess))
    }

    /// Notes the name of the client's stored tokens. Returns the previous name.
    pub(super) fn note_token(&mut self, client: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.login.as_mut()?.token, client)
    }

    /// Applies the limits for failed logins to a component that has sent the correct secret, before
    /// it gets its session. Other peers pass.
    pub(super) fn admits_component(&self) -> bool {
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

    /// The share of this login in the queues that check passwords and tokens. The networks of a
    /// domain take turns there.
    pub(super) fn login_share(&self) -> ShareKey {
        ShareKey::of_network(self.stream.domain().unwrap_or_default(), self.peer())
    }

    /// Notes the result of a look-up that began at this revision.
    pub(super) fn note_credentials(
        &mut self,
        revision: u64,
        account: BareJid,
        found: &Credentials,
    ) {
        if let Some(login) = &mut self.login {
            login.revision.get_or_insert(revision);
            login.keys = Some(found.fingerprint());
            login.notes.found = Some(account);
        }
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

    /// Lets the provider of the account check a password.
    pub(super) fn verify_password(&mut self, check: PasswordCheck, ctx: &mut Context<Self>) {
        // From here on, the attempt counts as a failure unless it is cancelled or succeeds.
        self.note_password_test();
        let host = self.context.accounts();
        let account = check.account.clone();
        // An unknown account costs so many iterations of PBKDF2, so that timing does not reveal it.
        let iterations = self.context.options.load().sasl_iterations;
        let share = self.login_share();

        let verdict = async move {
            host.log_in(&check.account, &check.password, iterations, share)
                .await
        };
        self.await_verdict(account, verdict, ctx);
    }

    /// Creates the account of a new user whose SCRAM proof was correct.
    /// `fetch_source_keys` has noted that user. The source is asked again, in case the
    /// user or the password has changed since.
    pub(super) fn claim_account(&mut self, account: BareJid, ctx: &mut Context<Self>) {
        let host = self.context.accounts();
        let address = account.clone();
        let user = self.login.as_mut().and_then(|login| login.new_user.take());
        let share = self.login_share();

        let verdict = async move {
            host.claim(&address, &*user.ok_or(Failure::NotAuthorized)?, share)
                .await
        };
        self.await_verdict(account, verdict, ctx);
    }

    /// Gives the verdict on the client's password to the stream, and notes the credentials
    /// that it was based on.
    fn await_verdict(
        &self,
        account: BareJid,
        verdict: impl Future<Output = Result<Credentials, Refusal>> + 'static,
        ctx: &mut Context<Self>,
    ) {
        let revision = self.context.providers.cache.revision();
        // The attempt of a client that leaves still counts, because the delay of a source can
        // reveal its verdict.
        self.await_for_client(
            verdict,
            |_| (),
            ctx,
            move |verdict, socket, ctx| {
                if let Ok(found) = &verdict {
                    socket.note_credentials(revision, account, found);
                }
                socket.feed(Input::PasswordVerified(verdict.map(Box::new)), ctx);
            },
        );
    }

    /// Asks the source of the account for its SCRAM keys.
    ///
    /// The lookup gives credentials, and a user of the source if that user has no account yet. Such
    /// a user is kept for `claim_account`, which runs after a correct proof.
    pub(super) fn fetch_source_keys(&self, account: BareJid, ctx: &mut Context<Self>) {
        let host = self.context.accounts();
        let revision = self.context.providers.cache.revision();
        let address = account.clone();
        let share = self.login_share();
        let found = async move { host.with_source_keys(&address, share).await };

        self.await_for_client(
            found,
            |_| (),
            ctx,
            move |found, socket, ctx| {
                if let Ok((Some(found), None)) = &found {
                    socket.note_credentials(revision, account, found);
                }

                let (input, new_user) = match found {
                    Ok((found, new_user)) => (Input::Credentials(Ok(found)), new_user),
                    Err(refusal) => (Input::PasswordVerified(Err(refusal)), None),
                };
                if let Some(login) = &mut socket.login {
                    login.new_user = new_user.map(Box::new);
                }
                socket.feed(input, ctx);
            },
        );
    }

    /// Requests a session, unless the password, the token, the account or the domain was
    /// revoked since the lookup.
    pub(super) fn request_session_if_valid(
        &mut self,
        request: SessionRequest,
        ctx: &mut Context<Self>,
    ) {
        let domain = self
            .stream
            .account()
            .map(|account| account.domain().as_str());
        // The domain is suspended, or is being removed.
        if let Some(text) = domain.and_then(|domain| self.context.options.unavailability(domain)) {
            return self.end(
                StreamError::with_text(StreamCondition::PolicyViolation, text),
                ctx,
            );
        }

        // If no credentials have changed since the lookup, the login is still valid.
        let outdated = self
            .login
            .as_ref()
            .filter(|login| login.revision != Some(self.context.providers.cache.revision()));
        // A login without a lookup, such as that of a guest or a server, has no
        // keys to check again.
        let keys = outdated.and_then(|login| login.keys.clone());
        let (Some(keys), Some(account)) = (keys, self.stream.account()) else {
            return self.request_session(request);
        };

        let providers = self.context.providers.clone();
        let address = account.clone();
        let token = outdated.and_then(|login| login.token.clone());
        let token = token.map(|client| {
            self.context
                .storage
                .query(TOKENS.contains(account, &client).query)
        });
        let given_up = outdated.and_then(|login| login.given_up);
        // If the client has used a password for a single device, that password must still exist.
        let device = self.stream.device_password().map(str::to_owned);

        let is_valid = async move {
            let stored = providers.scram_keys(&address).await?;
            let is_revoked = match (token, given_up) {
                (Some(token), _) => token.await?.document().is_none(),
                (None, Some(seen)) => {
                    LAST_REVOCATION.get(&address).read(&*providers).await? != seen.0
                }
                (None, None) => false,
            };

            let has_device =
                |it: &Credentials| device.is_none_or(|id| it.devices.iter().any(|it| it.id == id));
            let is_unchanged =
                |it: Credentials| !it.disabled && it.fingerprint() == keys && has_device(&it);
            Ok::<_, StoreError>(!is_revoked && stored.is_some_and(is_unchanged))
        };

        ctx.spawn(is_valid.into_actor(self).map(move |is_valid, socket, ctx| {
            let (condition, why) = match is_valid {
                _ if socket.state != State::Open => return,
                Ok(true) => return socket.request_session(request),
                Ok(false) => (StreamCondition::NotAuthorized, "please log in again"),
                Err(_) => (
                    StreamCondition::ResourceConstraint,
                    "your account cannot be checked now; please try again",
                ),
            };

            socket.end(StreamError::with_text(condition, why), ctx);
            socket.wake();
        }));
    }
}
