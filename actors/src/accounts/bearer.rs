//! Login with tokens that another service issues: the part of a provider that checks them.

use async_trait::async_trait;
use muster_proto::accounts::single_sign_on::{self, Identity};
use muster_proto::options::Options;
use muster_proto::sasl::bearer::{BearerCheck, BearerError, BearerSupport, BearerVerdict};
use muster_proto::sasl::{Credentials, Failure};
use muster_proto::site::Location;

use super::{AccountProviders, AccountService};

/// Checks the bearer tokens of one domain. Every method answers within a limited time.
#[async_trait]
pub trait TokenVerifier: Send + Sync {
    /// The mechanisms in which the domain accepts tokens.
    fn support(&self) -> BearerSupport;

    /// The URL of the discovery document of the domain's OpenID provider (RFC 8414). `None`: the domain has no such provider.
    fn discovery_url(&self) -> Option<String>;

    /// The user of an access token. The token is not empty.
    async fn verify(&self, token: &str) -> Result<Identity, BearerError>;

    /// The URL at which a browser begins a login at the OpenID provider.
    async fn authorization_url(&self, flow: &CodeFlow) -> Result<String, BearerError>;

    /// The user of an authorisation code. `issuer` is the parameter `iss` of the response (RFC 9207).
    async fn redeem(
        &self,
        flow: &CodeFlow,
        code: &str,
        issuer: Option<&str>,
    ) -> Result<Identity, BearerError>;
}

/// The parameters of one login in a browser (OpenID Connect Core §3.1, RFC 7636).
pub struct CodeFlow {
    /// The URL to which the browser returns.
    pub redirect_uri: String,
    /// Binds the response to the browser.
    pub state: String,
    /// Binds the ID token to this login.
    pub nonce: String,
    /// Binds the code to this login.
    pub code_verifier: String,
}

impl AccountProviders {
    pub(super) fn bearer_support(&self, domain: &str) -> BearerSupport {
        self.sources(domain)
            .iter()
            .find_map(|source| Some(source.token_verifier()?.support()))
            .unwrap_or_default()
    }

    /// See [`TokenVerifier::discovery_url`].
    pub fn discovery_url(&self, domain: &str) -> Option<String> {
        self.sources(domain).iter().find_map(|source| source.token_verifier()?.discovery_url())
    }
}

impl AccountService {
    /// Checks a token, and finds or creates its account, unless the account has another home.
    pub(crate) async fn verify_bearer(&self, check: BearerCheck, options: &Options) -> BearerVerdict {
        let sources = self.providers.sources(&check.domain);
        let outcome = async {
            let verifier = sources.iter().find_map(|source| source.token_verifier());
            let verifier = verifier.filter(|_| !check.token.is_empty());
            let verifier = verifier.ok_or_else(|| BearerError::Invalid("the client sent no token".into()))?;
            let user = verifier.verify(&check.token).await?;
            if check.account.is_some_and(|named| named != user.account) {
                return Err(BearerError::Invalid("the token is for another account".into()));
            }
            if options.location(&user.account) != Location::Here {
                return Err(BearerError::OtherHome(user.account));
            }
            let found = self.admit(&user).await?;
            Ok((user.account, found))
        };
        BearerVerdict { outcome: outcome.await, discovery_url: self.providers.discovery_url(&check.domain) }
    }

    /// The account of a token's user, which can be disabled. A directory is asked first, because its mirror can be out of date.
    /// Only while the directory is unavailable, the mirror decides.
    ///
    /// # Errors
    /// The directory has no such user, or the mirror cannot be updated. See also [`single_sign_on::admit`].
    pub async fn admit(&self, user: &Identity) -> Result<Credentials, BearerError> {
        if user.id.is_none() {
            self.confirm(&user.account, user.source).await.map_err(|refusal| match refusal.failure {
                Failure::TemporaryAuthFailure => BearerError::Unavailable(refusal.reason.into()),
                _ => BearerError::Invalid(refusal.reason.into()),
            })?;
        }
        single_sign_on::admit(self, user).await
    }
}
