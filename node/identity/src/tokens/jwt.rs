//! Tokens that the operator's own service signs.

use muster_config::accounts::Jwt;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::bearer::BearerError;

use super::claims::{Capitals, Claims};
use super::keys::{self, CLOCK_SKEW_SECONDS_MAX, Expected, KeyError, Keys, UnusableKeys};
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

    pub(super) fn opens_local_accounts(&self) -> bool {
        self.settings.local_accounts
    }

    /// The earliest time at which the service can have issued a token, if that is known.
    fn issued(&self, claims: &Claims) -> Option<Timestamp> {
        let lifetime = self.settings.lifetime_seconds_max.saturating_mul(1_000);
        let expiry = claims.date("exp").filter(|_| lifetime > 0);
        let by_expiry = expiry.map(|expiry| Timestamp(expiry.0.saturating_sub(lifetime)));

        // A date in the future, such as one in milliseconds, would follow each revocation.
        let latest = muster_actors::now().0 + CLOCK_SKEW_SECONDS_MAX * 1_000;
        let mut dates = claims.issued().into_iter().chain(by_expiry);
        dates.find(|date| date.0 <= latest)
    }

    /// The user of a valid token.
    pub(super) async fn verify(&self, token: &str, domain: &str) -> Result<User, BearerError> {
        let Jwt {
            issuer,
            audience,
            jwks_url,
            name_claim,
            local_accounts,
            ..
        } = &self.settings;
        let expected = Expected {
            issuer: issuer.as_deref(),
            audience: audience.as_deref(),
        };
        let header = keys::header(token)?;
        let mut claims = match self.local_keys() {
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

        // A service that was written for ejabberd sends any form of an address, and often no subject.
        let (capitals, subject) = if *local_accounts {
            claims.remove_resource(name_claim);
            (Capitals::InAddresses, claims.subject().ok())
        } else {
            (Capitals::Nowhere, Some(claims.subject()?))
        };
        Ok(User {
            account: claims.account(name_claim, domain, capitals)?,
            subject,
            alias: None,
            issued: self.issued(&claims),
        })
    }
}
