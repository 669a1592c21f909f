//! Stores SCRAM keys that an account did not have yet (XEP-0480).

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use jid::BareJid;
use muster_proto::accounts::{AccountError, Change};
use muster_proto::sasl::upgrade::NewKeys;
use muster_proto::stream::Input;

use crate::connection::Socket;

impl Socket {
    /// Adds keys to the credentials of the account that logs in.
    /// The stream then learns whether they were added, or that the store has failed.
    pub(in crate::connection) fn save_keys(
        &self,
        account: BareJid,
        keys: NewKeys,
        ctx: &mut Context<Self>,
    ) {
        let providers = self.context.providers.clone();
        let saved = async move {
            match providers
                .change(&account, Change::AddKeys(&keys), vec![])
                .await
            {
                Err(AccountError::Store(error)) => Err(error),
                // Another error means that the password has changed since the login.
                outcome => Ok(outcome.is_ok()),
            }
        };

        ctx.spawn(saved.into_actor(self).map(|saved, socket, ctx| {
            if let Err(error) = &saved {
                tracing::warn!(%error, "new keys of an account could not be stored; its next login tries again");
            }
            socket.feed(Input::KeysSaved(saved), ctx);
            socket.wake();
        }));
    }
}
