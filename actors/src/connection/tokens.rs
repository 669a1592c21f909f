//! Reads and writes the tokens with which clients log in without a password (FAST, XEP-0484). The
//! stream requests both operations during a login. Tokens are stored by account and client name.

use std::sync::Arc;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use jid::BareJid;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::tokens::{self, ClientTokens, TOKENS};
use muster_proto::store::{Select, Store, StoreError};
use muster_proto::stream::Input;
use muster_proto::write_queue::QueueState;

use super::Socket;
use crate::account_providers::AccountProviders;
use crate::runtime::sabotage;

impl Socket {
    /// Reads the tokens of a client that logs in with one.
    pub(super) fn find_tokens(
        &mut self,
        account: &BareJid,
        client: String,
        ctx: &mut Context<Self>,
    ) {
        // Before the login gets a session, it checks that the tokens of this name still exist.
        self.note_token(Some(client.clone()));
        let Select { query, decode } = TOKENS.get(account, &client);
        let found = self.context.storage.query(query);

        ctx.spawn(found.into_actor(self).map(|found, socket, ctx| {
            socket.feed(Input::Tokens(found.and_then(decode)), ctx);
            socket.wake();
        }));
    }

    /// Stores the tokens of a client that has logged in.
    /// `None` removes them. The stream gets the outcome.
    pub(super) fn save_tokens(
        &mut self,
        account: BareJid,
        client: String,
        tokens: Option<ClientTokens>,
        ctx: &mut Context<Self>,
    ) {
        // The login remembers the name of the client's tokens. Before it gets a session, it checks
        // that they were not revoked meanwhile. `used` is set if the client has logged in with one.
        let used = self.note_token(None);
        let kept = tokens.as_ref().map(|_| client.clone());
        let now = self.context.clocks().date;
        let saved = save(
            self.context.providers.clone(),
            account,
            client,
            tokens,
            used.is_some(),
            now,
        );

        ctx.spawn(saved.into_actor(self).map(|saved, socket, ctx| {
            socket.note_token(if saved.is_ok() { kept } else { used });
            socket.feed(Input::TokensSaved(saved), ctx);
            socket.wake();
        }));
    }
}

/// Writes the client's new tokens, or removes its tokens if `tokens` is `None`.
async fn save(
    providers: Arc<AccountProviders>,
    account: BareJid,
    client: String,
    tokens: Option<ClientTokens>,
    has_used_token: bool,
    now: Timestamp,
) -> Result<(), StoreError> {
    let storage = providers.storage();
    // A login does not wait for the end of an outage to store tokens, because it can continue
    // without a new token. A removal is always attempted, because the token would otherwise stay
    // valid. If a removal that the client has requested fails, the stream ends with an error.
    if tokens.is_some() && storage.queue_state() != QueueState::Normal {
        return Err(StoreError::Unavailable("it accepts no writes".to_owned()));
    }

    let stored = TOKENS.all(&account).read(&*providers).await?;
    // Only the chaos tests switch this fault on, to prove that they detect it.
    if tokens.is_none() && sabotage::is_on(sabotage::TOKENS_STAY) {
        return Ok(());
    }

    // A token that was revoked during the login must not be exchanged for a new token. If `tokens`
    // is `Some`, the login's later check finds no entry and refuses the session. If it is `None`,
    // the login does not check its token again.
    if has_used_token && stored.iter().all(|(name, _)| *name != client) {
        return Ok(());
    }

    // The writes also remove outdated tokens of other clients. There are none if the client has
    // ended its token at another node meanwhile.
    match tokens::writes(account.as_str(), client, tokens, &stored, now) {
        writes if writes.is_empty() => Ok(()),
        writes => providers.write(writes).await,
    }
}
