//! The credentials on which a login relies.
//!
//! A change of password ends the sessions of an account. A client that has authenticated
//! and not yet bound a resource has no session. Therefore its credentials are checked again
//! when it asks for one.
//!
//! The *revision* is a counter that rises whenever any node changes any credentials. If it has not
//! risen since the lookup, the second check is skipped.

use std::sync::Arc;

use jid::BareJid;
use muster_proto::accounts::LAST_REVOCATION;
use muster_proto::sasl::Credentials;
use muster_proto::sasl::bearer::{BearerCheck, BearerError};
use muster_proto::sasl::tokens::TOKENS;
use muster_proto::store::StoreError;

use crate::context::NodeContext;

/// The password and the token that must still be valid when the login asks for a session.
#[derive(Default)]
pub(super) struct UsedCredentials {
    /// A login without a lookup, such as that of a guest or a server, has nothing to check again.
    lookup: Option<Lookup>,
    /// The name of the client's stored tokens, if the client has used or received one.
    token: Option<String>,
    /// Set if the client has given up the token of this login.
    given_up: Option<GivenUp>,
}

/// The last lookup that has found an account.
struct Lookup {
    account: BareJid,
    /// The fingerprint of the account's password.
    fingerprint: Vec<u8>,
    /// The revision before the first such lookup of the login.
    revision: u64,
    /// The JWT of the login, if a revocation can end it without a change of the fingerprint.
    jwt: Option<Box<BearerCheck>>,
}

/// The value of [`LAST_REVOCATION`] while the token of a login still existed.
#[derive(Clone, Copy)]
pub(super) struct GivenUp(pub(super) Option<u64>);

impl UsedCredentials {
    /// Notes the result of a lookup that began at this revision.
    pub(super) fn note_lookup(&mut self, revision: u64, account: BareJid, found: &Credentials) {
        self.lookup = Some(Lookup {
            account,
            fingerprint: found.fingerprint(),
            revision: self.lookup.as_ref().map_or(revision, |it| it.revision),
            jwt: None,
        });
    }

    /// Notes the JWT that has caused the last lookup.
    pub(super) fn note_jwt(&mut self, jwt: Option<Box<BearerCheck>>) {
        if let Some(lookup) = &mut self.lookup {
            lookup.jwt = jwt;
        }
    }

    /// Whether this is the last account that a lookup has found.
    pub(super) fn has_found(&self, account: &BareJid) -> bool {
        self.lookup
            .as_ref()
            .is_some_and(|lookup| lookup.account == *account)
    }

    /// Notes the name of the client's stored tokens. Returns the previous name.
    pub(super) fn replace_token(&mut self, client: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.token, client)
    }

    /// The client's tokens are now stored under the name `kept`, or were removed.
    pub(super) fn note_saved_tokens(&mut self, kept: Option<String>, given_up: Option<GivenUp>) {
        self.token = kept;
        self.given_up = given_up;
    }

    /// Checks that the account, its password and the token are still valid. `device` names the
    /// password for a single device, if the client has used one. `None`: no check is needed.
    pub(super) fn check_again(
        &self,
        context: &Arc<NodeContext>,
        account: &BareJid,
        device: Option<&str>,
    ) -> Option<impl Future<Output = Result<bool, StoreError>> + use<>> {
        let revision = context.providers.cache.revision();
        let outdated = self.lookup.as_ref().filter(|it| it.revision != revision)?;

        let providers = context.providers.clone();
        let address = account.clone();
        let fingerprint = outdated.fingerprint.clone();
        let token = self.token.as_ref().map(|client| {
            context
                .storage
                .query(TOKENS.contains(account, client).query)
        });
        let given_up = self.given_up;
        let device = device.map(str::to_owned);
        let jwt = outdated.jwt.clone().map(|jwt| (jwt, context.clone()));

        Some(async move {
            if let Some((jwt, context)) = jwt {
                let options = context.options.load_full();
                let share = address.domain().as_str().into();
                let verdict = context
                    .accounts()
                    .verify_bearer(*jwt, &options, share)
                    .await;
                match verdict.outcome {
                    Ok(_) => {}
                    Err(BearerError::Unavailable(why)) => return Err(StoreError::Unavailable(why)),
                    Err(_) => return Ok(false),
                }
            }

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
            let is_unchanged = |it: Credentials| {
                !it.disabled && it.fingerprint() == fingerprint && has_device(&it)
            };
            Ok(!is_revoked && stored.is_some_and(is_unchanged))
        })
    }
}
