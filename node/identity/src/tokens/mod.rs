//! Tokens as a source of accounts: those of an OpenID provider, and JWTs that the operator's
//! own service signs.

mod claims;
mod dialects;
mod fetched;
mod jwt;
mod keys;
mod oidc;
mod signature;
#[cfg(test)]
mod tests;

use std::time::Duration;

use async_trait::async_trait;
use jid::BareJid;
use jsonwebtoken::Header;
use muster_actors::{AccountSource, CodeFlow, Logout, Refresh, ShareKey, TokenVerifier};
use muster_config::{AccountSources, SecretSource};
use muster_proto::accounts::single_sign_on::{Identity, RefreshToken};
use muster_proto::federation::Federation;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::bearer::{BearerError, BearerSupport};
use muster_proto::sasl::{External, Failure, Hash, Refusal, Source};

use self::claims::{Capitals, Claims};
use self::fetched::Fetched;
use self::jwt::JwtIssuer;
use self::keys::{Expected, Keys, UnusableKeys};
use self::oidc::OpenIdProvider;
use super::NO_ID;
use super::web_client::WebClient;

/// The timeout of one request to an issuer.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of open requests to one issuer.
const REQUESTS_MAX: usize = 16;

/// The user of a valid token.
struct User {
    account: BareJid,
    /// With an OpenID provider, this includes the issuer. Only a JWT can lack it.
    subject: Option<String>,
    /// See [`Identity::alias`].
    alias: Option<String>,
    issued: Option<Timestamp>,
}

/// The issuers of tokens for one domain.
pub(super) struct TokenSource {
    domain: String,
    oidc: Option<OpenIdProvider>,
    jwt: Option<JwtIssuer>,
    /// The source that decides which users exist. Without one, a first login creates the account.
    directory: Option<Source>,
    has_scram: bool,
}

impl TokenSource {
    /// `None`: the domain accepts no tokens.
    ///
    /// # Errors
    /// The file of the keys cannot be used.
    pub(super) fn new(
        domain: &str,
        settings: &AccountSources,
        rules: &Federation,
    ) -> Result<Option<Self>, UnusableKeys> {
        let directory = settings
            .ldap
            .as_ref()
            .map(|_| Source::Ldap)
            .or(settings.http.as_ref().map(|_| Source::Http));
        let capitals = directory.map_or(Capitals::Everywhere, |_| Capitals::InAddresses);

        let source = Self {
            domain: domain.to_owned(),
            oidc: settings
                .oidc
                .as_ref()
                .map(|oidc| OpenIdProvider::new(oidc, rules, capitals)),
            jwt: settings.jwt.as_ref().map(JwtIssuer::new).transpose()?,
            directory,
            has_scram: settings.jwt.as_ref().is_none_or(|jwt| jwt.scram),
        };
        Ok((source.oidc.is_some() || source.jwt.is_some()).then_some(source))
    }

    fn provider(&self) -> Result<&OpenIdProvider, BearerError> {
        self.oidc
            .as_ref()
            .ok_or_else(|| invalid("the domain has no OpenID provider"))
    }

    /// The identity of a user whom this issuer has named.
    fn identity(&self, issuer: Source, user: User) -> Identity {
        let (id, subject) = match (self.directory, issuer) {
            (Some(_), _) => (None, user.subject),
            (None, Source::Oidc) => (user.subject, None),
            // An account can exist before a token binds it, so the subject cannot be the id.
            (None, _) => (Some(NO_ID.into()), user.subject),
        };

        Identity {
            account: user.account,
            source: self.directory.unwrap_or(issuer),
            id,
            subject,
            alias: user.alias,
            issued: user.issued,
            refresh_token: None,
        }
    }
}

#[async_trait]
impl AccountSource for TokenSource {
    fn kind(&self) -> Source {
        if self.oidc.is_some() {
            Source::Oidc
        } else {
            Source::Jwt
        }
    }

    /// A client chooses SCRAM if it is offered, and a JWT cannot be sent with SCRAM.
    /// Device passwords can.
    fn serves(&self, _: Hash) -> bool {
        self.has_scram
    }

    async fn authenticate(
        &self,
        _: &BareJid,
        _: &str,
        _: ShareKey,
    ) -> Result<Option<External>, Refusal> {
        match self.directory {
            Some(_) => Ok(None),
            None => Err(Failure::NotAuthorized.because(
                "no local account has this name; other users need a token or a device password",
            )),
        }
    }

    fn token_verifier(&self) -> Option<&dyn TokenVerifier> {
        Some(self)
    }
}

#[async_trait]
impl TokenVerifier for TokenSource {
    fn support(&self) -> BearerSupport {
        if self.jwt.is_some() {
            BearerSupport::AlsoAsPassword
        } else {
            BearerSupport::OAuthBearer
        }
    }

    fn opens_local_accounts(&self) -> bool {
        self.jwt
            .as_ref()
            .is_some_and(JwtIssuer::opens_local_accounts)
    }

    fn discovery_url(&self) -> Option<String> {
        self.oidc.as_ref().map(OpenIdProvider::discovery_url)
    }

    async fn verify(&self, token: &str, share: ShareKey) -> Result<Identity, BearerError> {
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid("the token is malformed"));
        }
        let is_of_provider = self
            .oidc
            .as_ref()
            .is_some_and(|oidc| oidc.may_have_issued(token));
        let Some(jwt) = self.jwt.as_ref().filter(|_| !is_of_provider) else {
            let user = self.provider()?.verify(token, &self.domain, share).await?;
            return Ok(self.identity(Source::Oidc, user));
        };
        Ok(self.identity(Source::Jwt, jwt.verify(token, &self.domain).await?))
    }

    async fn authorization_url(&self, flow: &CodeFlow) -> Result<String, BearerError> {
        self.provider()?.authorization_url(flow).await
    }

    async fn redeem(
        &self,
        flow: &CodeFlow,
        code: &str,
        issuer: Option<&str>,
        share: ShareKey,
    ) -> Result<Identity, BearerError> {
        let (user, refresh_token) = self
            .provider()?
            .redeem(flow, (code, issuer), &self.domain, share)
            .await?;
        Ok(Identity {
            refresh_token,
            ..self.identity(Source::Oidc, user)
        })
    }

    fn refresh_interval(&self) -> Option<Duration> {
        self.oidc.as_ref()?.refresh_interval()
    }

    fn confirmation_period(&self) -> Option<Duration> {
        self.oidc.as_ref()?.confirmation_period()
    }

    async fn refresh(&self, token: &RefreshToken) -> Refresh {
        match &self.oidc {
            Some(provider) => provider.refresh(token).await,
            None => Refresh::Obsolete,
        }
    }

    async fn probe(&self) -> Result<(), BearerError> {
        self.provider()?.probe().await
    }

    async fn logout(&self, token: &str) -> Result<Logout, BearerError> {
        self.provider()?.logout(token).await
    }
}

/// The keys that an issuer publishes at a URL.
#[derive(Default)]
struct PublishedKeys(Fetched<Keys>);

impl PublishedKeys {
    /// The claims of a valid token. A token of an unknown key causes a new fetch, because the
    /// issuer may have a new key.
    async fn verify(
        &self,
        client: &WebClient,
        url: &str,
        token: &str,
        header: &Header,
        expected: Expected<'_>,
    ) -> Result<Claims, BearerError> {
        let fetch = async {
            let set = client.document(url).await?;
            Keys::of_json(&set).map_err(|error| error.at(url).to_string())
        };
        let keys = self
            .0
            .get(|keys| keys.can_decide(token, header, expected), fetch)
            .await;
        keys.map_err(BearerError::Unavailable)?
            .verify(token, header, expected)
    }
}

fn web_client(source: &'static str, url: &str, ca_file: Option<&SecretSource>) -> WebClient {
    WebClient::new(source, url, ca_file, REQUEST_TIME_MAX, REQUESTS_MAX)
}

fn invalid(why: impl Into<String>) -> BearerError {
    BearerError::Invalid(why.into())
}
