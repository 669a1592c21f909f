//! Login with tokens that another service issues: the part of a provider that checks them.

use std::time::Duration;

use async_trait::async_trait;
use muster_proto::accounts::single_sign_on::{Identity, RefreshToken};
use muster_proto::sasl::bearer::{BearerError, BearerSupport};

use super::AccountProviders;
use crate::overload::ShareKey;

/// Checks the bearer tokens of one domain. Every method answers within a limited time.
///
/// `share` names the client's network. If requests wait in a queue, the shares
/// must take turns there.
#[async_trait]
pub trait TokenVerifier: Send + Sync {
    /// The mechanisms in which the domain accepts tokens.
    fn support(&self) -> BearerSupport;

    /// Whether a JWT of the operator's own service also opens a local account.
    fn opens_local_accounts(&self) -> bool;

    /// The URL of the discovery document of the domain's OpenID provider (RFC 8414). `None`: the
    /// domain has no such provider.
    fn discovery_url(&self) -> Option<String>;

    /// The user of an access token. The token is not empty.
    async fn verify(&self, token: &str, share: ShareKey) -> Result<Identity, BearerError>;

    /// The URL at which a browser begins a login at the OpenID provider.
    async fn authorization_url(&self, flow: &CodeFlow) -> Result<String, BearerError>;

    /// The user of an authorisation code. `issuer` is the parameter `iss` of the
    /// response (RFC 9207).
    async fn redeem(
        &self,
        flow: &CodeFlow,
        code: &str,
        issuer: Option<&str>,
        share: ShareKey,
    ) -> Result<Identity, BearerError>;

    /// The pause between two rounds of [`Self::refresh`]. `None`: the domain has no such rounds.
    fn refresh_interval(&self) -> Option<Duration>;

    /// The time after which an account needs a new [confirmation](muster_proto::accounts::confirmation).
    /// `None`: never.
    fn confirmation_period(&self) -> Option<Duration>;

    /// Asks the OpenID provider whether it still accepts a user's refresh token.
    async fn refresh(&self, token: &RefreshToken) -> Refresh;

    /// Checks that the OpenID provider answers now.
    async fn probe(&self) -> Result<(), BearerError>;

    /// The content of a valid logout token (OpenID Connect Back-Channel Logout §2.6).
    async fn logout(&self, token: &str) -> Result<Logout, BearerError>;
}

/// The result of [`TokenVerifier::refresh`].
pub enum Refresh {
    /// The user still has access. The next request must use this token.
    Accepted(RefreshToken),
    /// The provider no longer accepts the token.
    Refused,
    /// The provider asks for a new login, for example with a second factor. It can still refuse
    /// the token later.
    LoginDemanded,
    /// The token is of no further use, which says nothing about the user. For example, it belongs
    /// to an earlier provider or client.
    Obsolete,
    /// The request has failed without an effect on the token.
    Failed(String),
    /// No answer has arrived. The provider may have replaced the token.
    Unanswered(String),
}

/// A logout at the OpenID provider.
pub struct Logout {
    /// The issuer and the subject of the user.
    pub user: String,
    /// Only one of the user's sessions at the provider has ended.
    pub is_of_one_session: bool,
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
    pub(crate) fn bearer_support(&self, domain: &str) -> BearerSupport {
        self.sources(domain)
            .iter()
            .find_map(|source| Some(source.token_verifier()?.support()))
            .unwrap_or_default()
    }

    /// See [`TokenVerifier::opens_local_accounts`].
    pub(crate) fn opens_local_accounts(&self, domain: &str) -> bool {
        self.sources(domain)
            .iter()
            .filter_map(|source| source.token_verifier())
            .any(TokenVerifier::opens_local_accounts)
    }

    /// See [`TokenVerifier::discovery_url`].
    pub fn discovery_url(&self, domain: &str) -> Option<String> {
        self.sources(domain)
            .iter()
            .find_map(|source| source.token_verifier()?.discovery_url())
    }
}
