//! Checks the bearer token of a client within the limits for failed logins.

use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_proto::sasl::bearer::{BearerCheck, BearerError, BearerVerdict};
use muster_proto::stream::Input;

use super::Socket;
use crate::diagnostics::RATE_LIMITED;

impl Socket {
    /// The attempt counts against the address before the check, because a client can leave after the error challenge.
    pub(super) fn verify_bearer(&mut self, check: BearerCheck, ctx: &mut Context<Self>) {
        let is_counted = self.listener.rate_limited && !check.token.is_empty();
        let wait =
            match is_counted.then(|| self.context.overload.rate_limits.attempt(self.login_source(), None)) {
                None => Duration::ZERO,
                Some(Ok(wait)) => wait,
                Some(Err(_)) => {
                    crate::runtime::metrics::muster_logins_throttled_total().increment(1);
                    let outcome = Err(BearerError::Unavailable(RATE_LIMITED.into()));
                    let verdict = BearerVerdict { outcome, discovery_url: None };
                    return self.feed(Input::BearerVerified(Box::new(verdict)), ctx);
                }
            };
        let (host, revision) = (self.context.accounts(), self.context.providers.cache.revision());
        let context = self.context.clone();
        // The check has its own task. Otherwise a client that leaves could stop the creation of its account halfway.
        let verdict = actix_rt::spawn(async move {
            tokio::time::sleep(wait).await;
            host.verify_bearer(check, &context.options.load_full()).await
        });
        ctx.spawn(verdict.into_actor(self).map(move |verdict, socket, ctx| {
            let Ok(verdict) = verdict else { return };
            if is_counted && !matches!(verdict.outcome, Err(BearerError::Invalid(_))) {
                socket.context.overload.rate_limits.refund(socket.login_source(), None);
            }
            if let Ok((account, found)) = &verdict.outcome {
                socket.note_credentials(revision, account.clone(), found);
            }
            socket.feed(Input::BearerVerified(Box::new(verdict)), ctx);
            socket.wake();
        }));
    }
}
