//! `[domain.accounts.jwt]`: JSON Web Tokens that the operator's own service signs.

use muster_secret::SecretSource;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{check_ca_file, check_secret_file, check_url};
use crate::error::ConfigErrors;

/// The length of the shortest shared secret, in bytes (RFC 7518 §3.2).
pub const SECRET_BYTES_MIN: usize = 32;

muster_proto::with_defaults! {
    /// The settings of logins with a JWT. Exactly one of the first three is set.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Jwt {
        /// The file with shared secrets, one on each line. Or a JWK or a JWK set, as ejabberd's
        /// `jwt_key` has.
        pub secret_file: Option<SecretSource>,
        /// The file with public keys, as PEM or as a JWK set.
        pub public_key_file: Option<SecretSource>,
        /// The URL of a JWK set.
        pub jwks_url: Option<String>,
        /// The value that the claim `iss` must have.
        pub issuer: Option<String>,
        /// The value that the claim `aud` must have. `None`: a token must have no audience.
        pub audience: Option<String>,
        /// The claim that names the account: a user name, or an address of this domain.
        pub name_claim: String = "jid".into(),
        /// Whether a token also opens a local account, which keeps its password. A token then needs
        /// no claim `sub`.
        pub local_accounts: bool = false,
        /// The longest time between the issue and the expiry of a token. It dates a token without
        /// the claim `iat`. 0: unknown.
        pub lifetime_seconds_max: u64 = 0,
        /// Whether the domain still offers SCRAM. Clients with a token must then choose their
        /// mechanism themselves.
        pub scram: bool = false,
        /// The certificate authorities of `jwks_url`, as PEM. `None`: those of the system.
        pub ca_file: Option<SecretSource>,
    }
}

/// The content of a secret file, if it is a JWK or a JWK set (RFC 7517).
pub fn json_web_keys(content: &[u8]) -> Option<Value> {
    let json: Value = serde_json::from_slice(content).ok()?;
    (json["kty"].is_string() || json["keys"].is_array()).then_some(json)
}

impl Jwt {
    pub(super) fn check(&self, path: &str, errors: &mut ConfigErrors) {
        let key = |name: &str| format!("{path}.{name}");
        let given = [
            self.secret_file.is_some(),
            self.public_key_file.is_some(),
            self.jwks_url.is_some(),
        ];
        if given.into_iter().filter(|is_given| *is_given).count() != 1 {
            errors.at(
                path,
                "needs one source of keys",
                "set exactly one of secret_file, public_key_file and jwks_url",
            );
        }
        // The lines of JSON can be short. The identity crate checks such keys when it reads them.
        let has_lines =
            |file: &&SecretSource| !file.read().is_ok_and(|it| json_web_keys(&it).is_some());
        check_secret_file(
            self.secret_file.as_ref().filter(has_lines),
            SECRET_BYTES_MIN,
            &key("secret_file"),
            errors,
        );
        if let Some(Err(error)) = self.public_key_file.as_ref().map(SecretSource::read_public) {
            errors.at(
                &key("public_key_file"),
                format!("cannot be read: {error}"),
                "name a file with PEM or a JWK set",
            );
        }
        if let Some(url) = &self.jwks_url {
            check_url(
                url,
                &key("jwks_url"),
                "https://app.example.org/jwks.json",
                errors,
            );
        }
        if self.name_claim.is_empty() {
            errors.at(&key("name_claim"), "is empty", "write \"jid\" or \"sub\"");
        }
        check_ca_file(self.ca_file.as_ref(), &key("ca_file"), errors);
    }
}
