//! Logins with the token of an identity provider.
//!
//! The user of a directory logs in to its [mirrored](muster_proto::accounts::mirror) account. With
//! several sites, only the home site of an account logs it in.

use muster_proto::accounts::single_sign_on::{self, Identity};
use muster_proto::options::Options;
use muster_proto::sasl::bearer::{BearerCheck, BearerError, BearerVerdict};
use muster_proto::sasl::{Credentials, Failure, Source};
use muster_proto::site::Location;

use super::AccountService;
use crate::overload::ShareKey;

impl AccountService {
    /// Checks a token, and finds or creates its account, unless the account has another home.
    ///
    /// `check.account` is the account that the client has named, if any. `share` names the
    /// party, usually a network, whose permit the check uses. The verdict has the provider's
    /// discovery URL in any case.
    pub(crate) async fn verify_bearer(
        &self,
        check: BearerCheck,
        options: &Options,
        share: ShareKey,
    ) -> BearerVerdict {
        let sources = self.providers.sources(&check.domain);
        let outcome = async {
            let verifier = sources.iter().find_map(|source| source.token_verifier());
            let verifier = verifier.filter(|_| !check.token.is_empty());
            let verifier =
                verifier.ok_or_else(|| BearerError::Invalid("the client sent no token".into()))?;
            let user = verifier.verify(&check.token, share).await?;

            if check.account.is_some_and(|named| named != user.account) {
                return Err(BearerError::Invalid(
                    "the token is for another account".into(),
                ));
            }
            if options.location(&user.account) != Location::Here {
                return Err(BearerError::OtherHome(user.account));
            }

            let found = if user.source == Source::Jwt && verifier.opens_local_accounts() {
                single_sign_on::admit_also_local(self, &user).await?
            } else {
                self.admit(&user, share).await?
            };
            Ok((user.account, found))
        };

        BearerVerdict {
            outcome: outcome.await,
            discovery_url: self.providers.discovery_url(&check.domain),
        }
    }

    /// The account of a token's user, which can be disabled. A directory is asked first, because
    /// its mirror can be out of date. Only while the directory is unavailable, the mirror decides.
    ///
    /// # Errors
    /// The directory has no such user, or the mirror cannot be updated. See also
    /// [`single_sign_on::admit`].
    pub async fn admit(
        &self,
        user: &Identity,
        share: ShareKey,
    ) -> Result<Credentials, BearerError> {
        // Without an id of its own, the token names a user of a directory. `confirm` asks that
        // directory, and updates the mirror.
        if user.id.is_none() {
            self.confirm(&user.account, user.source, share)
                .await
                .map_err(|refusal| match refusal.failure {
                    Failure::TemporaryAuthFailure => {
                        BearerError::Unavailable(refusal.reason.into())
                    }
                    _ => BearerError::Invalid(refusal.reason.into()),
                })?;
        }

        // This finds the account, or creates it for a user with an id. It refuses an account that
        // belongs to another source or another user.
        single_sign_on::admit(self, user).await
    }
}
