//! Tokens that the operator's own service signs.

use muster_config::accounts::Jwt;
use muster_proto::sasl::bearer::BearerError;

use super::claims::Capitals;
use super::keys::{self, Expected, KeyError, Keys, UnusableKeys};
use super::{PublishedKeys, User, invalid, web_client};
use crate::web_client::{WebClient, secret_text};

/// The service of `[domain.accounts.jwt]`.
pub(super) struct JwtIssuer {
    settings: Jwt,
    published: PublishedKeys,
    client: WebClient,
}

impl JwtIssuer {
    /// # Errors
    /// The file of the keys cannot be used.
    pub(super) fn new(settings: &Jwt) -> Result<Self, UnusableKeys> {
        let client = web_client(
            "jwt",
            settings.jwks_url.as_deref().unwrap_or_default(),
            settings.ca_file.as_ref(),
        );
        let issuer = Self {
            settings: settings.clone(),
            published: PublishedKeys::default(),
            client,
        };
        issuer.local_keys().transpose()?;
        Ok(issuer)
    }

    /// The keys of the secret file or the key file. Each login reads the file, so new
    /// keys need no restart.
    fn local_keys(&self) -> Option<Result<Keys, UnusableKeys>> {
        let Jwt {
            secret_file,
            public_key_file,
            ..
        } = &self.settings;
        let file = secret_file.as_ref().or(public_key_file.as_ref())?;
        let keys = match secret_file {
            Some(_) => secret_text(file)
                .map_err(KeyError::Secret)
                .and_then(|text| Keys::of_secrets(&text)),
            None => file
                .read_public()
                .map_err(KeyError::Read)
                .and_then(|it| Keys::of_public(&String::from_utf8_lossy(&it))),
        };
        Some(keys.map_err(|error| error.at(file)))
    }

    /// The user of a valid token.
    pub(super) async fn verify(&self, token: &str, domain: &str) -> Result<User, BearerError> {
        let Jwt {
            issuer,
            audience,
            jwks_url,
            name_claim,
            ..
        } = &self.settings;
        let expected = Expected {
            issuer: issuer.as_deref(),
            audience: audience.as_deref(),
        };
        let header = keys::header(token)?;
        let claims = match self.local_keys() {
            Some(keys) => keys
                .map_err(|error| BearerError::Unavailable(error.to_string()))?
                .verify(token, &header, expected)?,
            None => {
                let url = jwks_url.as_deref().unwrap_or_default();
                self.published
                    .verify(&self.client, url, token, &header, expected)
                    .await?
            }
        };
        if claims.is_marked_for_access(Some(&header)) == Some(false) {
            return Err(invalid("the token is not an access token"));
        }
        Ok(User {
            account: claims.account(name_claim, domain, Capitals::Nowhere)?,
            subject: claims.subject()?,
            alias: None,
            issued: claims.issued(),
        })
    }
}
