//! An OpenID provider: its access, refresh and logout tokens, and the authorisation code flow
//! (OpenID Connect Core §3.1).

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use muster_actors::{CodeFlow, Logout, Refresh, ShareKey, now};
use muster_base::lenient::{self, Lenient};
use muster_config::accounts::Oidc;
use muster_config::is_confidential;
use muster_proto::accounts::single_sign_on::RefreshToken;
use muster_proto::federation::Federation;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::bearer::BearerError::{self, Unavailable};
use muster_proto::sasl::bearer::is_jwt;
use serde::Deserialize;
use serde_json::{Map, Value};
use url::{Url, form_urlencoded};

use super::claims::{Capitals, Claims};
use super::dialects::GOOGLE_TOKEN_PREFIX;
use super::fetched::Fetched;
use super::keys::{self, Expected};
use super::{PublishedKeys, User, invalid, web_client};
use crate::web_client::{Failure, Request, Response, WebClient, basic, secret_text};

/// The scope for a refresh token that outlasts the user's session (OpenID Connect Core §11).
const OFFLINE_SCOPE: &str = "offline_access";
/// The errors with which providers refuse a refresh token or its user.
const REFUSALS: [&str; 2] = ["invalid_grant", "access_denied"];
/// The member of the claim `events` that marks a logout token.
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";

/// The provider of `[domain.accounts.oidc]`.
pub(super) struct OpenIdProvider {
    settings: Oidc,
    capitals: Capitals,
    own: Documents,
    /// See [`Claims::entra_version_1`].
    version_1: Documents,
    client: WebClient,
}

/// The documents that one issuer publishes.
#[derive(Default)]
struct Documents {
    metadata: Fetched<Metadata>,
    keys: PublishedKeys,
}

/// The discovery document (OpenID Connect Discovery §3).
#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    introspection_endpoint: Option<String>,
    scopes_supported: Option<Vec<String>>,
}

/// The members that the token endpoint must return for a code.
#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: String,
}

/// The optional members of an answer of the token endpoint (RFC 6749 §5).
#[derive(Default, Deserialize)]
pub(super) struct TokenAnswer {
    access_token: Lenient<String>,
    refresh_token: Lenient<String>,
    refresh_expires_in: Lenient<u64>,
    refresh_token_expires_in: Lenient<u64>,
    pub(super) error: Lenient<String>,
    /// Entra ID explains its errors by these numbers.
    pub(super) error_codes: Lenient<Vec<Lenient<u64>>>,
}

impl OpenIdProvider {
    pub(super) fn new(settings: &Oidc, rules: &Federation, capitals: Capitals) -> Self {
        let client =
            web_client("oidc", &settings.issuer, settings.ca_file.as_ref()).with_other_hosts(rules);
        Self {
            settings: settings.clone(),
            capitals,
            own: Documents::default(),
            version_1: Documents::default(),
            client,
        }
    }

    pub(super) fn discovery_url(&self) -> String {
        discovery_url(&self.settings.issuer)
    }

    /// Whether a token claims to be from this provider, or is opaque.
    pub(super) fn may_have_issued(&self, token: &str) -> bool {
        let issuer = &self.settings.issuer;
        Claims::unverified(token).is_none_or(|claims| {
            claims.text("iss") == Some(issuer) || claims.entra_version_1(issuer).is_some()
        })
    }

    async fn metadata(&self) -> Result<Arc<Metadata>, BearerError> {
        self.discover(&self.own, &self.settings.issuer).await
    }

    /// The discovery document below the URL `base`.
    async fn discover(
        &self,
        documents: &Documents,
        base: &str,
    ) -> Result<Arc<Metadata>, BearerError> {
        let fetch = async {
            let url = discovery_url(base);
            let issuer = &self.settings.issuer;
            let found: Metadata = self.client.document(&url).await?;
            if base == issuer && found.issuer != *issuer {
                return Err(format!(
                    "the provider's name is {:?}; set issuer to exactly this text",
                    found.issuer
                ));
            }
            let optional = [
                &found.authorization_endpoint,
                &found.token_endpoint,
                &found.userinfo_endpoint,
                &found.introspection_endpoint,
            ];
            let is_safe = |url: &String| {
                url.starts_with("https://") || issuer.starts_with("http://") && is_confidential(url)
            };
            let is_encrypted = optional
                .into_iter()
                .flatten()
                .chain([&found.jwks_uri])
                .all(is_safe);
            is_encrypted
                .then_some(found)
                .ok_or_else(|| format!("{url} names an endpoint without TLS"))
        };
        documents
            .metadata
            .get(|_| true, fetch)
            .await
            .map_err(Unavailable)
    }

    /// The user of an access token.
    pub(super) async fn verify(
        &self,
        token: &str,
        domain: &str,
        share: ShareKey,
    ) -> Result<User, BearerError> {
        let Oidc {
            issuer,
            client_id,
            audience,
            required_scope,
            ..
        } = &self.settings;
        let audience = audience.as_deref().unwrap_or(client_id);
        let header = is_jwt(token).then(|| keys::header(token)).transpose()?;
        let metadata = self.metadata().await?;
        let claims = match &header {
            Some(header) => {
                // These claims only choose among the checks, which then cover their signature.
                let claimed = Claims::unverified(token).unwrap_or_default();
                let (documents, base) = match claimed.entra_version_1(issuer) {
                    Some(base) => (&self.version_1, base),
                    None => (&self.own, issuer.as_str()),
                };
                let signer = self.discover(documents, base).await?;
                let expected = Expected {
                    issuer: Some(&signer.issuer),
                    audience: claimed.spelling_of(audience),
                };
                documents
                    .keys
                    .verify(&self.client, &signer.jwks_uri, token, header, expected)
                    .await?
            }
            None => self.introspect(&metadata, token, audience, share).await?,
        };
        claims.check_access(header.as_ref(), required_scope.as_deref())?;
        self.user(&metadata, claims, token, domain, share).await
    }

    /// Asks the provider about an opaque token (RFC 7662).
    async fn introspect(
        &self,
        metadata: &Metadata,
        token: &str,
        audience: &str,
        share: ShareKey,
    ) -> Result<Claims, BearerError> {
        let claims = match (&metadata.introspection_endpoint, &metadata.token_endpoint) {
            (Some(url), _) if self.settings.client_secret_file.is_some() => {
                let form = [("token", token), ("token_type_hint", "access_token")];
                let response = self.post(url, &form, share).await?;
                response
                    .json("the introspection of a token")
                    .map_err(Unavailable)?
            }
            (None, Some(url)) if token.starts_with(GOOGLE_TOKEN_PREFIX) => {
                self.token_info(url, token, share).await?
            }
            _ => {
                return Err(invalid(
                    "an opaque token needs client_secret_file and a provider with introspection",
                ));
            }
        };

        let time = |name: &str| claims.0.get(name).and_then(|seconds| seconds.as_u64());
        let seconds = now().0 / 1_000;
        // A token without an audience is for the client that has requested it.
        let audiences = claims.list(if claims.0.contains_key("aud") {
            "aud"
        } else {
            "client_id"
        });
        if claims.0.get("active").is_none_or(|active| active != true)
            || time("exp").is_some_and(|at| at < seconds)
        {
            Err(invalid(
                "the provider does not know the token, or the token has expired",
            ))
        } else if claims
            .text("iss")
            .is_some_and(|issuer| issuer != self.settings.issuer)
        {
            Err(invalid("the token has another issuer (iss)"))
        } else if !audiences.contains(&audience) {
            Err(invalid("the token is for another audience (aud)"))
        } else {
            Ok(claims)
        }
    }

    /// Google has `/tokeninfo` beside `/token`, in place of introspection. Returns its answer in
    /// the form of RFC 7662.
    async fn token_info(
        &self,
        token_endpoint: &str,
        token: &str,
        share: ShareKey,
    ) -> Result<Claims, BearerError> {
        let request = Request {
            url: &format!("{token_endpoint}info"),
            form: Some(&[]),
            authorization: Some(&format!("Bearer {token}")),
            share,
        };
        let response = self.client.send(request).await?;

        let mut claims: Claims = response
            .json("the information on a token")
            .map_err(invalid)?;
        claims.0.insert("active".into(), true.into());
        claims.0.insert("token_type".into(), "Bearer".into());
        Ok(claims)
    }

    /// As [`Self::attempt`], for a login.
    async fn post(
        &self,
        url: &str,
        form: &[(&str, &str)],
        share: ShareKey,
    ) -> Result<Response, BearerError> {
        match self.attempt(url, form, share).await? {
            Response { status: 401, .. } => {
                self.client.count_unusable();
                Err(Unavailable(
                    "the provider refuses client_id or its secret".into(),
                ))
            }
            response => Ok(response),
        }
    }

    /// Sends a form with the credentials of the client (RFC 6749 §2.3.1).
    async fn attempt(
        &self,
        url: &str,
        form: &[(&str, &str)],
        share: ShareKey,
    ) -> Result<Response, Failure> {
        let Oidc {
            client_id,
            client_secret_file,
            ..
        } = &self.settings;
        let encoded =
            |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        let secret = client_secret_file
            .as_ref()
            .map(secret_text)
            .transpose()
            .map_err(|error| Failure {
                reason: error.to_string(),
                is_answered: true,
            })?;
        let authorization = secret.map(|secret| basic(&encoded(client_id), &encoded(&secret)));
        let public = authorization
            .is_none()
            .then_some(("client_id", client_id.as_str()));
        let form: Vec<_> = form.iter().copied().chain(public).collect();
        let request = Request {
            url,
            form: Some(&form),
            authorization: authorization.as_deref(),
            share,
        };
        self.client.send(request).await
    }

    /// The user of verified claims. If they lack the name, the UserInfo endpoint has it (OpenID
    /// Connect Core §5.3).
    async fn user(
        &self,
        metadata: &Metadata,
        mut claims: Claims,
        token: &str,
        domain: &str,
        share: ShareKey,
    ) -> Result<User, BearerError> {
        let Oidc { name_claim, .. } = &self.settings;
        claims.standardize();
        let subject = claims.subject()?;

        let account = match metadata
            .userinfo_endpoint
            .as_ref()
            .filter(|_| claims.text(name_claim).is_none())
        {
            None => claims.account(name_claim, domain, self.capitals)?,
            Some(url) => {
                let authorization = format!("Bearer {token}");
                let request = Request {
                    url,
                    form: None,
                    authorization: Some(&authorization),
                    share,
                };
                let response = self.client.send(request).await?;
                let mut info = response
                    .json::<Claims>("UserInfo")
                    .ok()
                    .filter(|it| it.text("sub") == Some(&subject));
                // The issuer identifies the provider's dialect.
                if let Some(Claims(info)) = &mut info {
                    info.insert("iss".into(), self.settings.issuer.as_str().into());
                }
                info.as_ref()
                    .unwrap_or(&claims)
                    .account(name_claim, domain, self.capitals)?
            }
        };

        let entra_id = claims.entra_id();
        Ok(User {
            account,
            subject: Some(self.settings.user_id(entra_id.unwrap_or(&subject))),
            alias: entra_id.map(|_| self.settings.user_id(&subject)),
            issued: claims.issued(),
        })
    }

    pub(super) async fn authorization_url(&self, flow: &CodeFlow) -> Result<String, BearerError> {
        let metadata = self.metadata().await?;
        let url = metadata
            .authorization_endpoint
            .as_ref()
            .and_then(|url| Url::parse(url).ok());
        let mut url =
            url.ok_or_else(|| Unavailable("the provider has no authorization_endpoint".into()))?;
        let challenge = URL_SAFE_NO_PAD.encode(openssl::sha::sha256(flow.code_verifier.as_bytes()));
        let is_supported = |scope: &String| {
            let supported = metadata.scopes_supported.as_ref();
            scope != OFFLINE_SCOPE || supported.is_none_or(|all| all.contains(scope))
        };
        let mut scopes = self.settings.scopes.clone();
        scopes.retain(is_supported);
        // Google takes this parameter in place of the scope.
        if scopes.len() < self.settings.scopes.len() {
            url.query_pairs_mut().append_pair("access_type", "offline");
        }
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &flow.redirect_uri),
            ("scope", &scopes.join(" ")),
            ("state", &flow.state),
            ("nonce", &flow.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url.into())
    }

    /// Exchanges a code for tokens, and checks the ID token (OpenID Connect Core §3.1.3.7).
    pub(super) async fn redeem(
        &self,
        flow: &CodeFlow,
        (code, responder): (&str, Option<&str>),
        domain: &str,
        share: ShareKey,
    ) -> Result<(User, Option<RefreshToken>), BearerError> {
        let Oidc {
            issuer, client_id, ..
        } = &self.settings;
        if responder.is_some_and(|responder| responder != issuer) {
            return Err(invalid("the response comes from another provider (iss)"));
        }
        let metadata = self.metadata().await?;
        let url = metadata
            .token_endpoint
            .as_ref()
            .ok_or_else(|| Unavailable("the provider has no token_endpoint".into()))?;
        let form = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &flow.redirect_uri),
            ("code_verifier", &flow.code_verifier),
        ];
        let sent = now();
        let response = self.post(url, &form, share).await?;
        let tokens: Tokens = response.json("the tokens of a code").map_err(invalid)?;
        let header = keys::header(&tokens.id_token)?;
        let claims = self.verify_own(&tokens.id_token, &header).await?;
        let is_nonce = |nonce: &str| {
            nonce.len() == flow.nonce.len()
                && openssl::memcmp::eq(nonce.as_bytes(), flow.nonce.as_bytes())
        };
        if !claims.text("nonce").is_some_and(is_nonce)
            || claims.text("azp").is_some_and(|party| party != client_id)
        {
            return Err(invalid(
                "the ID token belongs to another login (nonce, azp)",
            ));
        }
        if claims.is_marked_for_access(Some(&header)) == Some(true) {
            return Err(invalid(
                "the provider sent an access token in place of an ID token",
            ));
        }

        let mut user = self
            .user(&metadata, claims, &tokens.access_token, domain, share)
            .await?;
        // The provider has accepted the user just now, whatever its clock says.
        user.issued = Some(sent);
        let members: Map<String, Value> = response.json("the tokens of a code").map_err(invalid)?;
        let answer = lenient::object(&Value::Object(members));
        Ok((user, self.refresh_token(&answer, sent)))
    }

    /// The claims of a valid token that is addressed to this client.
    async fn verify_own(
        &self,
        token: &str,
        header: &jsonwebtoken::Header,
    ) -> Result<Claims, BearerError> {
        let metadata = self.metadata().await?;
        let expected = Expected {
            issuer: Some(&self.settings.issuer),
            audience: Some(&self.settings.client_id),
        };

        self.own
            .keys
            .verify(&self.client, &metadata.jwks_uri, token, header, expected)
            .await
    }

    /// See [`RefreshToken::client`].
    fn client_name(&self) -> String {
        format!("{} {}", self.settings.issuer, self.settings.client_id)
    }

    /// The refresh token in the answer to a request of the time `sent`.
    fn refresh_token(&self, answer: &TokenAnswer, sent: Timestamp) -> Option<RefreshToken> {
        // No standard names the lifetime. Keycloak writes zero for an unlimited one.
        let seconds = answer
            .refresh_expires_in
            .or(*answer.refresh_token_expires_in)
            .filter(|seconds| *seconds > 0);

        Some(RefreshToken {
            secret: filled(&answer.refresh_token)?.to_owned(),
            client: self.client_name(),
            expires: seconds.map(|it| Timestamp(sent.0.saturating_add(it.saturating_mul(1_000)))),
        })
    }

    pub(super) fn refresh_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.settings.check_seconds)).filter(|pause| !pause.is_zero())
    }

    pub(super) fn confirmation_period(&self) -> Option<Duration> {
        let days = u64::from(self.settings.confirmation_days);
        (days > 0).then(|| Duration::from_secs(days * 86_400))
    }

    /// Uses a refresh token (RFC 6749 §6).
    pub(super) async fn refresh(&self, token: &RefreshToken) -> Refresh {
        if token.client != self.client_name() {
            return Refresh::Obsolete;
        }
        let url = match self.metadata().await {
            Ok(metadata) => metadata.token_endpoint.clone().unwrap_or_default(),
            Err(error) => return Refresh::Failed(error.to_string()),
        };

        let form = [
            ("grant_type", "refresh_token"),
            ("refresh_token", &token.secret),
        ];
        let sent = now();
        let response = match self.attempt(&url, &form, ShareKey::default()).await {
            Ok(response) => response,
            Err(failure) if failure.is_answered => return Refresh::Failed(failure.reason),
            Err(failure) => return Refresh::Unanswered(failure.reason),
        };

        let json = serde_json::from_str(&response.body).unwrap_or_default();
        let answer: TokenAnswer = lenient::object(&json);
        if answer.demands_login() {
            Refresh::LoginDemanded
        } else if answer
            .error
            .as_deref()
            .is_some_and(|error| REFUSALS.contains(&error))
        {
            if response.is_repeated {
                return Refresh::Unanswered("the connection broke before the answer".into());
            }
            Refresh::Refused
        } else if response.status == 200 && filled(&answer.access_token).is_some() {
            Refresh::Accepted(
                self.refresh_token(&answer, sent)
                    .unwrap_or_else(|| token.clone()),
            )
        } else {
            self.client.count_unusable();
            Refresh::Failed(format!(
                "the answer to a refresh token has HTTP status {} and no token; check client_id and its secret",
                response.status
            ))
        }
    }

    pub(super) async fn probe(&self) -> Result<(), BearerError> {
        self.client
            .document::<Metadata>(&self.discovery_url())
            .await
            .map(drop)
            .map_err(Unavailable)
    }

    /// Checks a logout token (OpenID Connect Back-Channel Logout §2.6).
    pub(super) async fn logout(&self, token: &str) -> Result<Logout, BearerError> {
        let claims = self.verify_own(token, &keys::header(token)?).await?;

        let events = claims.0.get("events");
        if !events.is_some_and(|it| it[LOGOUT_EVENT].is_object()) || claims.0.contains_key("nonce")
        {
            return Err(invalid("the token is not a logout token"));
        }
        Ok(Logout {
            user: self.settings.user_id(&claims.subject()?),
            is_of_one_session: claims.text("sid").is_some(),
        })
    }
}

/// A text that is not empty.
fn filled(member: &Lenient<String>) -> Option<&str> {
    member.as_deref().filter(|text| !text.is_empty())
}

fn discovery_url(base: &str) -> String {
    format!(
        "{}/.well-known/openid-configuration",
        base.trim_end_matches('/')
    )
}
