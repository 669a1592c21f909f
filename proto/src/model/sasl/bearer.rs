//! Bearer tokens that another service issues: the messages of OAUTHBEARER (RFC 7628), and the
//! request to check a token.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jid::BareJid;
use serde_json::Value;

use super::credentials::Credentials;
use super::failure::Failure;
use super::scram::sasl_name;

/// The separator of the pairs in a message (RFC 7628 §3.1).
const SEPARATOR: char = '\u{1}';

/// The mechanisms in which a domain accepts bearer tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BearerSupport {
    /// The domain accepts none.
    #[default]
    None,
    /// OAUTHBEARER.
    OAuthBearer,
    /// OAUTHBEARER, and a JWT as the password of PLAIN.
    AlsoAsPassword,
}

/// A token that the provider of a domain has to check.
#[derive(Clone)]
pub struct BearerCheck {
    /// The domain of the stream.
    pub domain: String,
    /// The token. It is empty if the client only wants the discovery URL (XEP-0493 §3).
    pub token: String,
    /// The account that the client has named. The token must be for this account.
    pub account: Option<BareJid>,
}

impl fmt::Debug for BearerCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BearerCheck")
            .field("account", &self.account)
            .finish_non_exhaustive()
    }
}

/// Why a token does not log its client in. The texts are for the log, and never contain the token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BearerError {
    /// The token is not valid for this server, or its user has no account.
    #[error("{0}")]
    Invalid(String),
    /// The token is valid, but does not have the required scope.
    #[error("the token lacks the scope {0}")]
    Scope(String),
    /// The issuer or the store is unavailable.
    #[error("{0}")]
    Unavailable(String),
    /// The token is valid, and its account has its home at another site.
    #[error("the account has its home at another site")]
    OtherHome(BareJid),
}

/// The answer to a [`BearerCheck`].
#[derive(Debug)]
pub struct BearerVerdict {
    /// The account of the token with its state.
    pub outcome: Result<(BareJid, Credentials), BearerError>,
    /// The URL of the issuer's discovery document, if the domain has one.
    pub discovery_url: Option<String>,
}

/// Whether a text has the form of a signed JWT (RFC 7519 §3): three parts, the first a
/// JSON object in Base64.
pub fn is_jwt(text: &str) -> bool {
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (text.starts_with("ey") || text.starts_with("ew"))
        && text.split('.').count() == 3
        && text.bytes().all(is_base64)
}

/// Whether a password is a JWT. A user can choose one with that form, such as `ewok.and.me`, so the
/// header must name an algorithm too.
pub(super) fn is_jwt_password(password: &str) -> bool {
    let header = || {
        let json = URL_SAFE_NO_PAD.decode(password.split('.').next()?).ok()?;
        serde_json::from_slice::<Value>(&json).ok()
    };
    is_jwt(password) && header().is_some_and(|header| header["alg"].is_string())
}

/// Reads `n,a=user,^Aauth=Bearer TOKEN^A^A` (RFC 7628 §3.1). Returns the authorisation
/// identity and the token.
pub(super) fn parse(message: &str) -> Result<(Option<String>, &str), Failure> {
    let bad = Failure::MalformedRequest;
    let (header, pairs) = message.split_once(SEPARATOR).ok_or(bad)?;
    // The mechanism has no channel binding.
    let authzid = header
        .strip_prefix(['n', 'y'])
        .and_then(|rest| rest.strip_prefix(',')?.strip_suffix(','));
    let authzid = match authzid.ok_or(bad)? {
        "" => None,
        given => Some(sasl_name(given.strip_prefix("a=").ok_or(bad)?)?),
    };
    let pairs = pairs.strip_suffix("\u{1}\u{1}").ok_or(bad)?;
    let mut values = pairs
        .split(SEPARATOR)
        .filter_map(|pair| pair.strip_prefix("auth="));
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(bad);
    };
    let (scheme, token) = value.split_once(' ').unwrap_or((value, ""));
    let is_bearer = value.is_empty() || scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then(|| (authzid, token.trim())).ok_or(bad)
}

/// The challenge that reports an error (RFC 7628 §3.2.2).
pub(super) fn error_challenge(error: &BearerError, discovery_url: Option<String>) -> Vec<u8> {
    let mut json = match error {
        BearerError::Scope(scope) => {
            serde_json::json!({ "status": "insufficient_scope", "scope": scope })
        }
        BearerError::Invalid(_) | BearerError::Unavailable(_) | BearerError::OtherHome(_) => {
            serde_json::json!({ "status": "invalid_token" })
        }
    };
    if let Some(url) = discovery_url {
        json["openid-configuration"] = url.into();
    }
    json.to_string().into_bytes()
}
