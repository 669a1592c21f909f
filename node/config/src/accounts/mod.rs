//! `[domain.accounts]`: the other systems whose users have accounts in a domain.

mod http;
mod jwt;
mod ldap;
mod oidc;

use std::path::{Path, PathBuf};

use muster_secret::SecretSource;
use openssl::x509::X509;
use serde::{Deserialize, Serialize};

pub use self::http::Http;
pub use self::jwt::{Jwt, SECRET_BYTES_MIN, json_web_keys};
pub use self::oidc::Oidc;
use super::error::ConfigErrors;
use super::secret::{self, trimmed};
use super::urls::is_confidential;

/// The sources of a domain's accounts. Local accounts can exist beside them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccountSources {
    /// An LDAP directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ldap: Option<muster_ldap::Settings>,
    /// A web service in front of a customer database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<Http>,
    /// A service that signs JSON Web Tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwt: Option<Jwt>,
    /// An OpenID provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oidc: Option<Oidc>,
}

impl AccountSources {
    /// Checks the settings and their files. `path` is the key of this table, such as
    /// `domain.0.accounts`.
    pub(super) fn check(&self, path: &str, errors: &mut ConfigErrors) {
        if let Some(settings) = &self.ldap {
            ldap::check(settings, &format!("{path}.ldap"), errors);
        }
        for it in self.http.iter() {
            it.check(&format!("{path}.http"), errors);
        }
        for it in self.jwt.iter() {
            it.check(&format!("{path}.jwt"), errors);
            if it.local_accounts && (self.ldap.is_some() || self.http.is_some()) {
                errors.at(
                    &format!("{path}.jwt.local_accounts"),
                    "cannot be combined with ldap or http",
                    "remove it: the users of these sources can already use a password and a token",
                );
            }
        }
        for it in self.oidc.iter() {
            it.check(&format!("{path}.oidc"), errors);
        }
    }

    /// The settings that name files on the node.
    pub(crate) fn files(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let ldap = self
            .ldap
            .iter_mut()
            .flat_map(|it| [&mut it.password_file, &mut it.ca_file]);
        let http = self
            .http
            .iter_mut()
            .flat_map(|it| [&mut it.secret_file, &mut it.ca_file]);
        let jwt = self.jwt.iter_mut().flat_map(|it| {
            [
                &mut it.secret_file,
                &mut it.public_key_file,
                &mut it.ca_file,
            ]
        });
        let oidc = self
            .oidc
            .iter_mut()
            .flat_map(|it| [&mut it.client_secret_file, &mut it.ca_file]);
        ldap.chain(http)
            .chain(jwt)
            .chain(oidc)
            .flatten()
            .filter_map(SecretSource::path_mut)
    }

    /// Makes the paths of files relative to this directory.
    pub(super) fn resolve_paths(&mut self, directory: &Path) {
        for path in self.files() {
            *path = directory.join(&*path);
        }
    }
}

fn check_url(url: &str, key: &str, example: &str, errors: &mut ConfigErrors) {
    if !is_confidential(url) || url.split('/').nth(2).is_some_and(|host| host.contains('@')) {
        let fix = format!(
            "write a URL such as \"{example}\", without a password; only localhost may use http"
        );
        errors.at(key, "is not an https URL", fix);
    }
}

/// Checks that only its owner can read a file, and that each of its lines is empty or has
/// `bytes_min` bytes.
fn check_secret_file(
    file: Option<&SecretSource>,
    bytes_min: usize,
    key: &str,
    errors: &mut ConfigErrors,
) {
    let is_short =
        |line: &[u8]| (1..bytes_min).contains(&line.strip_suffix(b"\r").unwrap_or(line).len());
    match file.map(|file| file.read().map(trimmed)) {
        Some(Err(error)) => errors.at(key, error.to_string(), secret::fix(&error)),
        Some(Ok(secret)) if secret.is_empty() => {
            errors.at(key, "is empty", "write the secret into the file")
        }
        Some(Ok(secret)) if secret.split(|byte| *byte == b'\n').any(is_short) => {
            errors.at(
                key,
                format!("has a secret of less than {bytes_min} bytes"),
                "use the output of: openssl rand -hex 32",
            );
        }
        Some(Ok(_)) | None => {}
    }
}

fn check_ca_file(file: Option<&SecretSource>, key: &str, errors: &mut ConfigErrors) {
    let Some(file) = file else { return };
    let problem = match file.read_public() {
        Ok(pem) if X509::stack_from_pem(&pem).is_ok_and(|roots| !roots.is_empty()) => return,
        Ok(_) => "holds no certificate in PEM format".to_owned(),
        Err(error) => format!("cannot be read: {error}"),
    };
    let fix = "name the PEM file of the certificate authority that signed the certificates of the servers";
    errors.at(key, format!("{file} {problem}"), fix);
}
