//! An OpenID provider: its access tokens, and the authorisation code flow (OpenID
//! Connect Core §3.1).

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;
use muster_actors::{CodeFlow, ShareKey, now};
use muster_proto::federation::Federation;
use muster_proto::sasl::bearer::BearerError::{self, Unavailable};
use muster_proto::sasl::bearer::is_jwt;
use serde::Deserialize;
use url::{Url, form_urlencoded};

use super::claims::Claims;
use super::fetched::Fetched;
use super::keys::{self, Expected};
use super::{PublishedKeys, invalid, web_client};
use crate::accounts::web_client::{Request, Response, WebClient, basic, secret_text};
use muster_config::accounts::Oidc;
use muster_config::is_confidential;

/// The provider of `[domain.accounts.oidc]`.
pub(super) struct OpenIdProvider {
    settings: Oidc,
    metadata: Fetched<Metadata>,
    published: PublishedKeys,
    client: WebClient,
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
}

/// The answer of the token endpoint.
#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: String,
}

/// An account, and the issuer with the subject.
type User = (BareJid, String);

impl OpenIdProvider {
    pub(super) fn new(settings: &Oidc, rules: &Federation) -> Self {
        let client =
            web_client("oidc", &settings.issuer, settings.ca_file.as_ref()).with_other_hosts(rules);
        Self {
            settings: settings.clone(),
            metadata: Fetched::default(),
            published: Default::default(),
            client,
        }
    }

    pub(super) fn discovery_url(&self) -> String {
        format!(
            "{}/.well-known/openid-configuration",
            self.settings.issuer.trim_end_matches('/')
        )
    }

    /// Whether a token claims to be from this provider, or is opaque.
    pub(super) fn may_have_issued(&self, token: &str) -> bool {
        let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Claims>(token);
        claims
            .ok()
            .is_none_or(|claims| claims.text("iss") == Some(&self.settings.issuer))
    }

    async fn metadata(&self) -> Result<Arc<Metadata>, BearerError> {
        let fetch = async {
            let url = self.discovery_url();
            let issuer = &self.settings.issuer;
            let found: Metadata = self
                .client
                .send(Request {
                    url: &url,
                    ..Request::default()
                })
                .await?
                .json(&url)?;
            if found.issuer != *issuer {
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
        self.metadata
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
                let expected = Expected {
                    issuer: Some(issuer),
                    audience: Some(audience),
                };
                self.published
                    .verify(&self.client, &metadata.jwks_uri, token, header, expected)
                    .await?
            }
            None => self.introspect(&metadata, token, audience, share).await?,
        };
        claims.check_access(header.as_ref(), required_scope.as_deref())?;
        self.user(&metadata, &claims, token, domain, share).await
    }

    /// Asks the provider about an opaque token (RFC 7662).
    async fn introspect(
        &self,
        metadata: &Metadata,
        token: &str,
        audience: &str,
        share: ShareKey,
    ) -> Result<Claims, BearerError> {
        let url = metadata
            .introspection_endpoint
            .as_ref()
            .filter(|_| self.settings.client_secret_file.is_some());
        let url = url.ok_or_else(|| {
            invalid("an opaque token needs client_secret_file and a provider with introspection")
        })?;
        let response = self
            .post(
                url,
                &[("token", token), ("token_type_hint", "access_token")],
                share,
            )
            .await?;
        let claims: Claims = response
            .json("the introspection of a token")
            .map_err(Unavailable)?;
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

    /// Sends a form with the credentials of the client (RFC 6749 §2.3.1).
    async fn post(
        &self,
        url: &str,
        form: &[(&str, &str)],
        share: ShareKey,
    ) -> Result<Response, BearerError> {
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
            .map_err(Unavailable)?;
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
        match self.client.send(request).await.map_err(Unavailable)? {
            Response { status: 401, .. } => {
                self.client.count_unusable();
                Err(Unavailable(
                    "the provider refuses client_id or its secret".into(),
                ))
            }
            response => Ok(response),
        }
    }

    /// The user of verified claims. If they lack the name, the UserInfo endpoint has it (OpenID
    /// Connect Core §5.3).
    async fn user(
        &self,
        metadata: &Metadata,
        claims: &Claims,
        token: &str,
        domain: &str,
        share: ShareKey,
    ) -> Result<User, BearerError> {
        let Oidc { name_claim, .. } = &self.settings;
        let subject = claims
            .subject()?
            .ok_or_else(|| invalid("the token lacks the claim sub"))?;
        let account = match metadata
            .userinfo_endpoint
            .as_ref()
            .filter(|_| claims.text(name_claim).is_none())
        {
            None => claims.account(name_claim, domain)?,
            Some(url) => {
                let authorization = format!("Bearer {token}");
                let request = Request {
                    url,
                    form: None,
                    authorization: Some(&authorization),
                    share,
                };
                let response = self.client.send(request).await.map_err(Unavailable)?;
                let info = response
                    .json::<Claims>("UserInfo")
                    .ok()
                    .filter(|it| it.text("sub") == Some(&subject));
                info.as_ref()
                    .unwrap_or(claims)
                    .account(name_claim, domain)?
            }
        };
        Ok((account, self.settings.user_id(&subject)))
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
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &flow.redirect_uri),
            ("scope", &self.settings.scopes.join(" ")),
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
    ) -> Result<User, BearerError> {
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
        let tokens: Tokens = self
            .post(url, &form, share)
            .await?
            .json("the tokens of a code")
            .map_err(invalid)?;
        let header = keys::header(&tokens.id_token)?;
        let expected = Expected {
            issuer: Some(issuer),
            audience: Some(client_id),
        };
        let claims = self
            .published
            .verify(
                &self.client,
                &metadata.jwks_uri,
                &tokens.id_token,
                &header,
                expected,
            )
            .await?;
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
        self.user(&metadata, &claims, &tokens.access_token, domain, share)
            .await
    }
}
