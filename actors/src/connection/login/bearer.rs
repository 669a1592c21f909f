//! Checks the bearer token of a client within the limits for failed logins.
//!
//! A bearer token comes from an OAuth or OpenID provider. An
//! [attempt](crate::overload::failed_logins::Attempt) reserves capacity in those limits, and uses
//! it up only if the token is invalid.

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_cluster::hash64;
use muster_proto::sasl::bearer::{BearerCheck, BearerError, BearerVerdict, is_jwt};
use muster_proto::stream::Input;

use crate::connection::{Socket, State};
use crate::diagnostics::RATE_LIMITED;
use crate::overload::failed_logins::{Attempt, Secret};
use crate::services::login_limits::{self, TooManyFailures};

impl Socket {
    /// Checks a bearer token. An opaque token must pass the limits for failed logins first,
    /// because it costs a request to its provider. This node checks a JWT by itself, so no
    /// limit applies to a JWT.
    pub(in crate::connection) fn verify_bearer(
        &mut self,
        check: BearerCheck,
        ctx: &mut Context<Self>,
    ) {
        // The stream header can have named an account, whose password is not tested.
        // `cancel_attempt` releases what was reserved for that password, without
        // counting a failure.
        self.cancel_attempt();

        let is_counted =
            self.listener.rate_limited && !check.token.is_empty() && !is_jwt(&check.token);
        if !is_counted {
            return self.check_bearer_token(check, None, ctx);
        }

        let context = self.context.clone();
        let source = self.login_source();
        let secret = Secret::OpaqueToken(hash64(check.token.as_bytes()));
        let allowed = async move { login_limits::attempt(&context, source, &secret).await };

        let on_result = move |allowed: Result<Attempt, TooManyFailures>,
                              socket: &mut Self,
                              ctx: &mut Context<Self>| {
            if socket.state != State::Open {
                return;
            }

            match allowed {
                Ok(attempt) => socket.check_bearer_token(check, Some(attempt), ctx),
                Err(TooManyFailures) => {
                    let outcome = Err(BearerError::Unavailable(RATE_LIMITED.into()));
                    let verdict = BearerVerdict {
                        outcome,
                        discovery_url: None,
                    };
                    socket.feed(Input::BearerVerified(Box::new(verdict)), ctx);
                }
            }
        };
        // The empty closure is the action for a client that leaves during the wait.
        self.await_for_client(allowed, |_| (), ctx, on_result);
    }

    /// Lets the issuer check the token. An invalid token makes the attempt a failure.
    fn check_bearer_token(
        &self,
        check: BearerCheck,
        attempt: Option<Attempt>,
        ctx: &mut Context<Self>,
    ) {
        // If this revision of all credentials rises before the client requests its session, the
        // account is checked again.
        let revision = self.context.providers.cache.revision();
        let context = self.context.clone();
        let share = self.login_share();
        let is_revocable =
            is_jwt(&check.token) && context.providers.opens_local_accounts(&check.domain);
        let revocable = is_revocable.then(|| Box::new(check.clone()));

        // The check has its own task. Otherwise a client that leaves could stop the creation of
        // its account halfway.
        let verdict = actix_rt::spawn(async move {
            let verdict = context
                .accounts()
                .verify_bearer(check, &context.options.load_full(), share)
                .await;
            // The attempt is dropped at the end of this block, which counts it if it is a failure.
            if let Some(mut attempt) = attempt {
                attempt.is_failure = matches!(verdict.outcome, Err(BearerError::Invalid(_)));
            }

            verdict
        });

        ctx.spawn(verdict.into_actor(self).map(move |verdict, socket, ctx| {
            let Ok(verdict) = verdict else { return };
            if let Ok((account, found)) = &verdict.outcome {
                socket.with_login(|login| {
                    let credentials = &mut login.credentials;
                    credentials.note_lookup(revision, account.clone(), found);
                    credentials.note_jwt(revocable);
                });
            }
            socket.feed(Input::BearerVerified(Box::new(verdict)), ctx);
            socket.wake();
        }));
    }
}
