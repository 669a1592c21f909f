//! Reads and writes the tokens with which clients log in without a password (FAST, XEP-0484). The
//! stream requests both operations during a login. Tokens are stored by account and client name.

use std::sync::Arc;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use jid::BareJid;
use muster_proto::accounts::LAST_REVOCATION;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::tokens::{self, ClientTokens, GIVEN_UP_TOKENS, TOKENS};
use muster_proto::store::{Select, Store, StoreError};
use muster_proto::stream::Input;
use muster_proto::write_queue::QueueState;

use super::credentials::GivenUp;
use crate::account_providers::AccountProviders;
use crate::connection::Socket;
use crate::runtime::sabotage;

/// The outcome of [`save`].
enum Outcome {
    Saved(Option<GivenUp>),
    /// The token of this login was revoked meanwhile, so nothing was written.
    Revoked,
}

impl Socket {
    /// Reads the tokens of a client that logs in with one.
    pub(in crate::connection) fn find_tokens(
        &mut self,
        account: &BareJid,
        client: String,
        ctx: &mut Context<Self>,
    ) {
        // Before the login gets a session, it checks that the tokens of this name still exist.
        self.with_login(|login| login.credentials.replace_token(Some(client.clone())));
        self.read_tokens(TOKENS.get(account, &client), ctx);
    }

    /// Reads the tokens that a client has given up, after its login with a token has failed.
    pub(in crate::connection) fn find_given_up_tokens(
        &mut self,
        account: &BareJid,
        client: &str,
        ctx: &mut Context<Self>,
    ) {
        self.read_tokens(GIVEN_UP_TOKENS.get(account, client), ctx);
    }

    fn read_tokens(&mut self, select: Select<Option<ClientTokens>>, ctx: &mut Context<Self>) {
        let Select { query, decode } = select;
        let found = self.context.storage.query(query);

        ctx.spawn(found.into_actor(self).map(|found, socket, ctx| {
            socket.feed(Input::Tokens(found.and_then(decode)), ctx);
            socket.wake();
        }));
    }

    /// Stores the tokens of a client that has logged in.
    /// `None` removes them. The stream gets the outcome.
    pub(in crate::connection) fn save_tokens(
        &mut self,
        account: BareJid,
        client: String,
        tokens: Option<ClientTokens>,
        gives_up: bool,
        ctx: &mut Context<Self>,
    ) {
        // The login remembers the name of the client's tokens. Before it gets a session, it checks
        // that they were not revoked meanwhile. `used` is set if the client has logged in with one.
        let used = self
            .with_login(|login| login.credentials.replace_token(None))
            .flatten();
        let kept = tokens.as_ref().map(|_| client.clone());
        let now = self.context.clocks().date;
        let saved = save(
            self.context.providers.clone(),
            account,
            client,
            tokens,
            used.is_some(),
            gives_up,
            now,
        );

        ctx.spawn(saved.into_actor(self).map(|saved, socket, ctx| {
            socket.with_login(|login| match saved {
                Ok(Outcome::Saved(given_up)) => login.credentials.note_saved_tokens(kept, given_up),
                _ => _ = login.credentials.replace_token(used),
            });
            socket.feed(Input::TokensSaved(saved.map(drop)), ctx);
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
    gives_up: bool,
    now: Timestamp,
) -> Result<Outcome, StoreError> {
    let storage = providers.storage();
    // A login does not wait for the end of an outage to store tokens, because it can continue
    // without a new token. A removal is always attempted, because the token would otherwise stay
    // valid. If a removal that the client has requested fails, the stream ends with an error.
    if tokens.is_some() && storage.queue_state() != QueueState::Normal {
        return Err(StoreError::Unavailable("it accepts no writes".to_owned()));
    }

    // This read comes first, so each revocation either changes its value or has removed the token.
    let mut given_up = None;
    if has_used_token && tokens.is_none() {
        given_up = Some(GivenUp(
            LAST_REVOCATION.get(&account).read(&*providers).await?,
        ));
    }

    let stored = TOKENS.all(&account).read(&*providers).await?;
    // Only the chaos tests switch this fault on, to prove that they detect it.
    if tokens.is_none() && sabotage::is_on(sabotage::TOKENS_STAY) {
        return Ok(Outcome::Saved(None));
    }

    // A token that was revoked during the login must not be exchanged for a new token. The login's
    // later check finds no entry and refuses the session, also if the client invalidates the token.
    if has_used_token && stored.iter().all(|(name, _)| *name != client) {
        return Ok(Outcome::Revoked);
    }

    // The writes also remove outdated tokens of other clients. There are none if the client has
    // ended its token at another node meanwhile.
    let mut writes = tokens::writes(account.as_str(), client.clone(), tokens, &stored, now);
    if gives_up {
        let earlier = GIVEN_UP_TOKENS.all(&account).read(&*providers).await?;
        writes.extend(tokens::give_up(
            account.as_str(),
            &client,
            &stored,
            &earlier,
            now,
        ));
    }
    if !writes.is_empty() {
        providers.write(writes).await?;
    }
    Ok(Outcome::Saved(given_up))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;
    use data_encoding::BASE64;
    use futures_util::FutureExt;
    use muster_cluster::ViewRegister;
    use muster_proto::hooks::Features;
    use muster_proto::options::Limits;
    use muster_proto::sasl::Hash;
    use muster_proto::sasl::tokens::TOKENS;
    use muster_proto::store::{Query, Reply, Write};
    use tokio::io::AsyncWriteExt;

    use crate::connection::tests::{hears, stranger, words};
    use crate::storage::{Batch, Memory, Pending, Storage};
    use crate::testing;

    /// A store that removes the tokens of an account as soon as a login has read one of them.
    #[derive(Default)]
    struct RevokingStore(Memory);

    #[async_trait]
    impl Storage for RevokingStore {
        fn query(&self, query: Query) -> Pending<Reply> {
            let removal = match &query {
                Query::Field(key, _) if key.collection == TOKENS.name => {
                    Some(Write::Remove(key.clone()))
                }
                _ => None,
            };

            let reply = self.0.query(query);
            if let Some(removal) = removal {
                let removed = self.0.write(Batch::unfenced(vec![removal]));
                assert_eq!(removed.now_or_never(), Some(Ok(())));
            }
            reply
        }

        fn write(&self, batch: Batch) -> Pending<()> {
            self.0.write(batch)
        }

        fn register(&self) -> Arc<dyn ViewRegister> {
            self.0.register()
        }

        fn is_reachable(&self) -> bool {
            true
        }

        fn waiting(&self) -> usize {
            0
        }

        async fn close(&self) {}
    }

    #[actix::test]
    async fn a_client_that_invalidates_a_token_revoked_during_its_login_gets_no_session() {
        let store = Arc::new(RevokingStore::default());
        let context =
            testing::context_with_store(store, Features::new(vec![]), Limits::default()).await;
        let words = words();
        let header = &words[..words.find("<auth").unwrap()];
        let bind = &words[words.find("<iq").unwrap()..];
        let login = |mechanism: &str, response: &[u8], request: &str| {
            let response = BASE64.encode(response);
            format!(
                "{header}<authenticate xmlns='urn:xmpp:sasl:2' mechanism='{mechanism}'>\
                 <user-agent id='phone'/><initial-response>{response}</initial-response>\
                 {request}</authenticate>"
            )
        };

        let request = "<request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/>";
        let with_password = login("PLAIN", b"\0romeo\0r0m30", request);
        let mut first = stranger(&context);
        first.write_all(with_password.as_bytes()).await.unwrap();
        let heard = hears(&mut first, "</success>").await;
        let rest = heard.split_once(" token='").unwrap().1;
        let token = rest.split_once('\'').unwrap().0;

        let proof = Hash::Sha256.hmac(token.as_bytes(), b"Initiator");
        let response = [&b"romeo\0"[..], &proof[..]].concat();
        let request = "<fast xmlns='urn:xmpp:fast:0' invalidate='true'/>";
        let with_token = login("HT-SHA-256-NONE", &response[..], request);
        let mut second = stranger(&context);
        second.write_all(with_token.as_bytes()).await.unwrap();
        hears(&mut second, "</success>").await;

        context.providers.cache.evict("romeo@capulet.lit");
        second.write_all(bind.as_bytes()).await.unwrap();
        hears(&mut second, "<not-authorized").await;
    }
}
